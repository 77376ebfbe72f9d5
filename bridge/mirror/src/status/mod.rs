//! The state of the mirror for console, metrics and `weir mirror status`; pause and resume.

pub(crate) mod backlog;
pub(crate) mod hold;
pub(crate) mod statistics;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_lite::FutureExt;
use serde::{Deserialize, Serialize};
use weir_client::{Fetched, Meter};
use weir_net::runtime::{self, lock};

use crate::encoded::SchemaIds;
use crate::gap::GapCause;
use crate::progress::Progress;
use crate::settings::Direction;

/// The value of a lag that is not known. Earlier releases cannot read a status with a null there.
pub(crate) const LAG_UNKNOWN: i64 = -1;

/// A snapshot of every route.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    pub routes: Vec<RouteStatus>,
    /// The traffic of all routes together.
    pub uplink: MonthStatus,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteStatus {
    pub name: String,
    pub state: State,
    /// The reason for the last backoff, until the route has recovered from it.
    pub failure: Option<String>,
    pub direction: Direction,
    /// Bootstrap addresses of the target.
    pub target: Vec<String>,
    /// The target's cluster id, once it has responded.
    pub target_cluster: Option<String>,
    /// The transactional id, which is also the group that holds the positions.
    pub transactional_id: String,
    /// The header `weir.cluster` of an upward route, once it has read its saved state.
    #[serde(skip)]
    pub origin_cluster: Option<String>,
    /// Whether an upward route sends as fast as it can, and has more to send.
    #[serde(skip)]
    pub is_catching_up: bool,
    pub priority: i32,
    /// The topic patterns, as configured.
    pub topics: Vec<String>,
    /// The patterns that select no topic.
    pub unmatched: Vec<String>,
    pub prefix: String,
    /// Whether the route has `partition = "site"`.
    pub shared: bool,
    /// The group at the centre in which a downward route notes the commands that it has taken.
    pub commands_group: Option<String>,
    /// The topic of a downward route's receipts.
    pub receipts: Option<String>,
    pub transactional: bool,
    /// The route's user name at the target, if it logs in by name.
    pub username: Option<String>,
    pub partitions: Vec<PartitionStatus>,
    /// Records mirrored since startup.
    pub records: u64,
    /// Bytes of record batches transferred since startup.
    pub bytes: u64,
    pub transactions: u64,
    /// Gap markers written since startup.
    pub gaps: u64,
    /// The part of `gaps` that marks the restore of a backup which had all that the target has.
    pub restore_gaps: u64,
    /// The distinct causes of the other gaps of an upward route.
    pub gap_causes: Vec<GapCause>,
    /// Source offsets skipped since startup because the target has a table's rows for them. This
    /// includes transaction markers.
    pub thinned: u64,
    /// Why a backlog cannot be thinned at the moment.
    pub thin_error: Option<String>,
    /// Records skipped to break a loop, because they come from the target or from this site.
    pub loops: u64,
    /// For the registry's status, which reports those that the other side may not share.
    #[serde(skip)]
    pub schema_ids: SchemaIds,
    /// Number of times that the route has backed off after an error.
    pub failures: u64,
    /// Averaged over the last few seconds.
    pub records_per_second: f64,
    pub bytes_per_second: f64,
    /// The sum over the partitions; -1 if that is not known.
    pub lag: i64,
    /// Estimated size of the unsent records at the source. Valid only if `lag` is known.
    pub bytes_waiting: u64,
    /// Age of the oldest unsent record. `None` if there is none, or if its age is not known.
    pub oldest_waiting_ms: Option<u64>,
    /// Time beyond its linger for which an upward route has had records to send, or an unknown lag,
    /// and has made no progress.
    pub stalled_seconds: u64,
    /// The part of `lag` that new records have overtaken, and that goes to the backfill topics.
    pub backfill_lag: i64,
    /// Estimated time until unsent records are deleted if the route sends nothing. `None` if no
    /// loss is expected.
    pub loss_in_seconds: Option<u64>,
    pub month: MonthStatus,
    /// Records that a downward route has dropped for their age since startup.
    pub expired: u64,
    /// Topics that the target currently rejects, or that cannot be read. The others are still
    /// mirrored.
    pub refused: Vec<RefusedTopic>,
    /// Routes that send some of the same topics to the same target: their records are sent twice.
    pub overlaps: Vec<String>,
    /// Conditions under which the route works, but keeps less than it promises.
    pub risks: Vec<String>,
    /// Records sent since startup that are so old that the target's retention deletes them early.
    pub short_lived: u64,
    pub last_error: Option<String>,
}

/// The traffic of a route in this billing month, in both directions and with all headers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MonthStatus {
    pub bytes: u64,
    pub forecast_bytes: Option<u64>,
    pub budget_bytes: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RefusedTopic {
    pub topic: String,
    pub reason: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "state")]
pub enum State {
    /// Before the first transaction: connecting, fencing, reading back the position.
    #[default]
    Connecting,
    Streaming,
    /// The next attempt follows after `retry_ms`, or immediately if the route is resumed.
    BackingOff {
        reason: String,
        retry_ms: u64,
    },
    Paused,
    /// Another gateway of the site runs the route.
    Standby,
    /// A monthly budget is used up. The route makes no connections.
    OverBudget,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PartitionStatus {
    pub topic: String,
    pub partition: i32,
    pub target_topic: String,
    /// The next source offset to mirror, as committed on the target.
    pub source_position: i64,
    /// The source's high watermark, as last reported.
    pub source_end: i64,
    /// -1 if it is not known.
    pub lag: i64,
    /// The part of `lag` before `source_position`, which goes to the backfill topic.
    pub backfill_lag: i64,
    /// The part of `lag` that the source has deleted, and whose gap marker is still to be sent.
    pub deleted: u64,
    /// The offset on the target after the last record that was mirrored; -1 before the first one.
    pub target_offset: i64,
    pub gaps: u64,
    pub bytes_waiting: u64,
    pub oldest_waiting_ms: Option<u64>,
    /// Time for which the same open transaction has hidden the end of the partition.
    pub open_transaction_ms: Option<u64>,
    pub last_error: Option<String>,
}

impl RouteStatus {
    /// The records that have not been copied yet, if that is known.
    pub fn backlog(&self) -> Option<u64> {
        u64::try_from(self.lag).ok()
    }

    /// Their size, if that is known. A downward route cannot estimate it.
    pub fn backlog_bytes(&self) -> Option<u64> {
        (self.lag == 0 || self.lag > 0 && self.bytes_waiting > 0).then_some(self.bytes_waiting)
    }

    /// Changes the state. A failure lasts through the next attempt to connect.
    pub(crate) fn enter(&mut self, state: State) {
        match &state {
            State::Connecting => {}
            State::BackingOff { reason, .. } => self.failure = Some(reason.clone()),
            _ => self.failure = None,
        }
        self.is_catching_up &= state == State::Streaming;
        self.state = state;
    }

    /// Leaves the route to another gateway, which reports its backlog and its problems.
    pub(crate) fn stand_by(&mut self) {
        self.enter(State::Standby);
        (self.partitions, self.refused, self.unmatched, self.overlaps) = Default::default();
        (self.thin_error, self.risks) = Default::default();
        self.forget_lag();
    }

    /// Marks the lag as unknown, because the source cannot be asked.
    pub(crate) fn forget_lag(&mut self) {
        for row in &mut self.partitions {
            (row.lag, row.open_transaction_ms) = (LAG_UNKNOWN, None);
        }
        self.update_totals();
        self.lag = LAG_UNKNOWN;
    }

    /// Counts the records up to the high watermark of a fetch response, so that they show before
    /// the next measurement.
    pub(crate) fn note_fetched(&mut self, fetched: &Fetched) {
        let mut rows = self.partitions.iter_mut();
        let row = rows.find(|it| it.topic == fetched.topic && it.partition == fetched.partition);
        let end = fetched.high_watermark;
        let Some(row) = row.filter(|row| row.lag != LAG_UNKNOWN && row.source_end < end) else {
            return;
        };
        if row.lag == 0 {
            (row.bytes_waiting, row.oldest_waiting_ms) = (fetched.records.len() as u64, Some(0));
        }
        (row.lag, row.source_end) = (row.lag + end - row.source_end, end);
        self.update_totals();
    }

    /// Recomputes the route's totals from its partitions.
    pub(crate) fn update_totals(&mut self) {
        let known = self.partitions.iter().map(|row| (row.lag >= 0).then_some(row.lag));
        self.lag = known.sum::<Option<i64>>().unwrap_or(LAG_UNKNOWN);
        self.backfill_lag = self.partitions.iter().map(|row| row.backfill_lag).sum();
        self.bytes_waiting = self.partitions.iter().map(|row| row.bytes_waiting).sum();
        self.oldest_waiting_ms =
            self.partitions.iter().filter_map(|row| row.oldest_waiting_ms).max();
    }
}

impl PartitionStatus {
    /// Updates the position and the lag from the progress that the target has confirmed.
    pub(super) fn moved(&mut self, progress: &Progress, target_offset: i64) {
        (self.source_position, self.target_offset) = (progress.position, target_offset);
        self.source_end = self.source_end.max(progress.position);
        self.backfill_lag = progress.backlog_count();
        if self.lag != LAG_UNKNOWN {
            self.lag = self.source_end - progress.position + self.backfill_lag;
        }
        if self.lag == 0 {
            (self.bytes_waiting, self.deleted) = (0, 0);
            (self.oldest_waiting_ms, self.open_transaction_ms) = (None, None);
        }
    }
}

/// The handle that the mirror and its observers share. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Handle(Arc<Mutex<Shared>>);

#[derive(Debug, Default)]
struct Shared {
    routes: Vec<RouteStatus>,
    controls: Vec<Control>,
    uplink: MonthStatus,
}

#[derive(Debug)]
struct Control {
    paused: bool,
    /// Whether a pause or resume was requested on this gateway and has not been saved yet.
    is_requested: bool,
    /// Whether this gateway runs the route.
    is_active: bool,
    meter: Meter,
    /// Wakes the route from a wait after a pause or resume. Holds at most one message.
    wake: (async_channel::Sender<()>, async_channel::Receiver<()>),
}

/// No such route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnknownRoute;

impl Handle {
    pub fn new() -> Handle {
        Handle::default()
    }

    pub fn snapshot(&self) -> Status {
        let shared = lock(&self.0);
        Status { routes: shared.routes.clone(), uplink: shared.uplink.clone() }
    }

    /// The meter that counts and paces a route's traffic.
    pub fn meter(&self, route: &str) -> Option<Meter> {
        let shared = lock(&self.0);
        Some(shared.controls[shared.routes.iter().position(|r| r.name == route)?].meter.clone())
    }

    /// Pauses a route after its current transaction. The route keeps its position.
    pub fn pause(&self, route: &str) -> Result<(), UnknownRoute> {
        self.set_paused(route, true)
    }

    /// Resumes a paused route, or ends the wait of one that is backing off.
    pub fn resume(&self, route: &str) -> Result<(), UnknownRoute> {
        self.set_paused(route, false)
    }

    fn set_paused(&self, route: &str, paused: bool) -> Result<(), UnknownRoute> {
        let mut shared = lock(&self.0);
        let index = shared.routes.iter().position(|r| r.name == route).ok_or(UnknownRoute)?;
        let control = &mut shared.controls[index];
        (control.paused, control.is_requested) = (paused, true);
        let _ = control.wake.0.try_send(());
        Ok(())
    }

    /// Adds a route, and returns the handle through which it reports.
    pub(crate) fn register(&self, status: RouteStatus, meter: Meter) -> RouteHandle {
        let mut shared = lock(&self.0);
        let wake = async_channel::bounded(1);
        shared.routes.push(status);
        shared.controls.push(Control {
            paused: false,
            is_requested: false,
            is_active: false,
            meter,
            wake,
        });
        self.route(shared.routes.len() - 1)
    }

    pub(super) fn route(&self, index: usize) -> RouteHandle {
        RouteHandle { handle: self.clone(), index }
    }

    pub(super) fn set_uplink(&self, uplink: MonthStatus) {
        lock(&self.0).uplink = uplink;
    }
}

/// One route's access to its status and its pause state.
#[derive(Clone, Debug)]
pub(crate) struct RouteHandle {
    handle: Handle,
    index: usize,
}

impl RouteHandle {
    pub fn update(&self, change: impl FnOnce(&mut RouteStatus)) {
        change(&mut lock(&self.handle.0).routes[self.index]);
    }

    pub fn set_state(&self, state: State) {
        self.update(|status| status.enter(state));
    }

    pub fn set_error(&self, error: String) {
        self.update(|status| status.last_error = Some(error));
    }

    pub fn paused(&self) -> bool {
        lock(&self.handle.0).controls[self.index].paused
    }

    /// The pause state that was requested on this gateway, if it has not been saved yet.
    pub fn requested_pause(&self) -> Option<bool> {
        let control = &lock(&self.handle.0).controls[self.index];
        control.is_requested.then_some(control.paused)
    }

    /// Applies the saved pause state, unless a request for the opposite is still unsaved.
    pub fn saved(&self, paused: bool) {
        let control = &mut lock(&self.handle.0).controls[self.index];
        if control.paused == paused {
            control.is_requested = false;
        } else if !control.is_requested {
            control.paused = paused;
        }
    }

    pub fn set_active(&self, is_active: bool) {
        lock(&self.handle.0).controls[self.index].is_active = is_active;
    }

    pub fn is_active(&self) -> bool {
        lock(&self.handle.0).controls[self.index].is_active
    }

    /// Whether pause or resume was called since the last time.
    pub fn was_woken(&self) -> bool {
        lock(&self.handle.0).controls[self.index].wake.1.try_recv().is_ok()
    }

    /// Waits, but returns early when the route is paused or resumed.
    pub async fn sleep(&self, time: Duration) {
        runtime::sleep(time).or(self.woken()).await;
    }

    /// Resolves when pause or resume was called.
    pub async fn woken(&self) {
        let wake = lock(&self.handle.0).controls[self.index].wake.1.clone();
        let _ = wake.recv().await;
    }
}
