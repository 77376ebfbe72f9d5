//! The counts of this month and the decisions that follow from them. Reads no clock and no meter.
//!
//! ```text
//! key in __mirrors   value
//! usage              version 1, then a Record in postcard
//! ```

use serde::{Deserialize, Serialize};
use weir_protocol::small::SmallMap;

use super::calendar::{Calendar, Change};
use super::limits::{Budgets, Used};
use crate::settings::{Route, Uplink};
use crate::status::MonthStatus;

const VERSION: u8 = 1;

/// The requests and responses of a transaction, apart from its records.
const TRANSACTION_BYTES: u64 = 3 << 10;

/// Kept free for closing the connections.
const CLOSE_BYTES: u64 = 512;

/// The routes of a named site leave this much for the fleet report that announces the spent budget.
/// It covers a new connection.
pub(crate) const LAST_REPORT_BYTES: u64 = 12 << 10;

/// A reservation is this fraction of the budget, within the bounds below. That limits both the
/// flushes in a month and the bytes that a crash counts without sending them.
const RESERVATIONS: u64 = 2_000;
const RESERVE_BYTES_MIN: u64 = 2 << 10;
const RESERVE_BYTES_MAX: u64 = 4 << 20;

/// A transfer is at most this fraction of the budget, because a crash counts all of it.
const TRANSFERS_MIN: u64 = 250;
const TRANSFER_BYTES_SMALL: u64 = 16 << 10;
const TRANSFER_BYTES_MIN: u64 = 1 << 10;

/// Smaller batches compress badly.
const BATCH_BYTES_MIN: u64 = 4 << 10;

/// Interval between saves of the running time while the end of the month may depend on it.
const RUNNING_SAVE_MS: u64 = 15 * 60_000;

#[derive(Default)]
pub(super) struct MonthlyUsage {
    record: Record,
    routes: Vec<Entry>,
    uplink: Uplink,
    now_s: i64,
    /// Changes whenever the counts are replaced, which makes earlier snapshots obsolete.
    generation: u64,
    unsaved_ms: u64,
    has_unsaved_stop: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Record {
    /// Identifies the ledger that wrote the record.
    writer: u64,
    calendar: Calendar,
    /// By route name, including routes that have been removed during the month.
    counts: SmallMap<String, Count>,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct Count {
    bytes: u64,
    /// The count before the clock jumped ahead, in case it comes back.
    before_jump: u64,
    /// The limits under which a transfer did not fit. The route stays stopped while they apply.
    stopped_by: Option<Budgets>,
}

/// A configured route.
struct Entry {
    name: String,
    limits: Budgets,
    /// The bytes of a budget that the route must leave unused.
    spare: u64,
    /// The count that a restart would find.
    saved: u64,
    /// The count that the route will have reached after its transfer in flight.
    claimed: u64,
    is_connected: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Normal,
    /// At least 80 % of a budget is used.
    Saving,
    Stopped,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    Send,
    /// The transfer may start once a snapshot has been saved.
    SaveFirst,
    /// The transfer fits only if other routes use less than they have claimed.
    Wait,
    Stop,
}

/// A record to be saved. Pass it to [`MonthlyUsage::saved`] afterwards.
pub(super) struct Snapshot {
    record: Record,
    generation: u64,
}

/// Estimates the traffic for a payload. Packet headers, acknowledgements and TLS add about 6 %.
pub(crate) fn cost(payload_bytes: u64) -> u64 {
    payload_bytes.saturating_add(payload_bytes / 12 + TRANSACTION_BYTES)
}

/// The largest batch for a route. A batch cannot be divided, so this is about the most that a
/// stopped route leaves of its budget.
pub(crate) fn batch_bytes(route: &Route) -> usize {
    let budget = Budgets::of(route, &[]).smallest().unwrap_or(u64::MAX);
    usize::try_from((budget / TRANSFERS_MIN).max(BATCH_BYTES_MIN)).unwrap_or(usize::MAX)
}

impl MonthlyUsage {
    /// `writer` must differ from that of every other ledger, past or present.
    pub fn new(routes: &[Route], writer: u64) -> MonthlyUsage {
        let entry = |route: &Route| Entry {
            name: route.name.clone(),
            limits: Budgets::of(route, routes),
            spare: CLOSE_BYTES + route.site.as_ref().map_or(0, |_| LAST_REPORT_BYTES),
            saved: 0,
            claimed: 0,
            is_connected: false,
        };
        MonthlyUsage {
            record: Record { writer, ..Record::default() },
            routes: routes.iter().map(entry).collect(),
            uplink: routes.first().map(|route| route.uplink).unwrap_or_default(),
            ..MonthlyUsage::default()
        }
    }

    /// Continues from a record that another process saved, and adds the bytes that this one has not
    /// saved yet. Ignores its own records and those of an unknown version.
    pub fn adopt(&mut self, value: &[u8]) {
        let record = value.strip_prefix(&[VERSION]).map(postcard::from_bytes::<Record>);
        let Some(Ok(mut record)) = record else { return };
        if record.writer == self.record.writer {
            return;
        }
        for entry in &mut self.routes {
            let unsaved = self.record.count(&entry.name).bytes.saturating_sub(entry.saved);
            let count = record.counts.entry(entry.name.clone()).or_default();
            entry.saved = count.bytes;
            count.bytes = count.bytes.saturating_add(unsaved);
        }
        self.record = Record { writer: self.record.writer, ..record };
        self.generation += 1;
        self.advance(self.now_s, 0);
    }

    /// Accounts for `elapsed_ms` of running time, after which the clock shows `now_s`.
    pub fn advance(&mut self, now_s: i64, elapsed_ms: u64) {
        (self.now_s, self.unsaved_ms) = (now_s, self.unsaved_ms + elapsed_ms);
        let change = self.record.calendar.advance(now_s, elapsed_ms, self.uplink.month_starts_on);
        let Some(change) = change else { return };
        for entry in &mut self.routes {
            (entry.saved, entry.claimed) = (0, 0);
        }
        self.record.counts.retain(|_, count| {
            let both = count.bytes.saturating_add(count.before_jump);
            *count = match change {
                Change::NewMonth => Count::default(),
                Change::Jump => Count { before_jump: both, ..Count::default() },
                Change::JumpUndone => Count { bytes: both, ..Count::default() },
            };
            count.bytes > 0 || count.before_jump > 0
        });
        self.generation += 1;
    }

    /// Counts traffic that has happened.
    pub fn add(&mut self, route: usize, bytes: u64) {
        let count = self.count_mut(route);
        count.bytes = count.bytes.saturating_add(bytes);
    }

    /// Decides on traffic of about `cost` bytes. Unless it must wait or stop, the route claims them
    /// until [`MonthlyUsage::release`].
    pub fn admit(&mut self, route: usize, cost: u64) -> Admission {
        let (used, limits) = (self.used(route), self.routes[route].limits);
        let needed = cost.saturating_add(self.routes[route].spare);
        if self.stage(route) == Stage::Stopped || limits.left(used) < needed {
            let before = self.count_mut(route).stopped_by.replace(limits);
            self.has_unsaved_stop |= before != Some(limits);
            return Admission::Stop;
        }
        self.release(route);
        if limits.left(self.used_or_claimed(route)) < needed {
            return Admission::Wait;
        }
        self.routes[route].claimed = used.route.saturating_add(cost);
        if self.needs_reservation(&self.routes[route]) {
            Admission::SaveFirst
        } else {
            Admission::Send
        }
    }

    pub fn release(&mut self, route: usize) {
        self.routes[route].claimed = 0;
    }

    /// Only a connected route keeps a reservation ahead of its count.
    pub fn set_connected(&mut self, route: usize, is_connected: bool) {
        self.routes[route].is_connected = is_connected;
    }

    /// Size limit of the next transfer. It leaves enough budget for a resend.
    pub fn transfer_bytes(&self, route: usize) -> u64 {
        let limits = self.routes[route].limits;
        let Some(budget) = limits.smallest() else { return u64::MAX };
        let left = limits.left(self.used_or_claimed(route));
        let left = left.saturating_sub(self.routes[route].spare - CLOSE_BYTES);
        (left / 5 * 2).clamp(TRANSFER_BYTES_MIN, (budget / TRANSFERS_MIN).max(TRANSFER_BYTES_SMALL))
    }

    pub fn stage(&self, route: usize) -> Stage {
        let (Entry { name, limits, spare, .. }, used) = (&self.routes[route], self.used(route));
        if self.record.count(name).stopped_by == Some(*limits) || limits.left(used) < *spare {
            Stage::Stopped
        } else if limits.is_short(used) {
            Stage::Saving
        } else {
            Stage::Normal
        }
    }

    pub fn limits(&self, route: usize) -> Budgets {
        self.routes[route].limits
    }

    pub fn used(&self, route: usize) -> Used {
        Used { route: self.record.count(&self.routes[route].name).bytes, all: self.total() }
    }

    /// Whether a budget depends on a save now. Never true without a budget.
    pub fn must_save(&self) -> bool {
        let has_budget = self.routes.iter().any(|entry| entry.limits.smallest().is_some());
        let is_time_due = self.unsaved_ms >= RUNNING_SAVE_MS && self.depends_on_running_time();
        self.has_unsaved_stop
            || has_budget && is_time_due
            || self.routes.iter().any(|entry| self.needs_reservation(entry))
    }

    /// Whether a restart would find less than has been used.
    pub fn has_unsaved(&self) -> bool {
        self.routes.iter().any(|entry| self.record.count(&entry.name).bytes > entry.saved)
    }

    /// Whether the saved counts are exact, so that a clean stop need not write.
    pub fn is_saved_exactly(&self) -> bool {
        let is_exact = |entry: &Entry| self.record.count(&entry.name).bytes == entry.saved;
        self.routes.iter().all(is_exact) && !self.has_unsaved_stop
    }

    /// Whether running time is worth a save. A stopped route saves nothing else, and a clock that
    /// shows the right month may still restart from the same date at every boot.
    pub fn depends_on_running_time(&self) -> bool {
        let is_stopped = (0..self.routes.len()).any(|route| self.stage(route) == Stage::Stopped);
        is_stopped || !self.record.calendar.agrees_with(self.now_s)
    }

    /// The counts with their reservations.
    pub fn snapshot(&self) -> Snapshot {
        let mut snapshot = self.exact_snapshot();
        for (index, entry) in self.routes.iter().enumerate() {
            let count = snapshot.record.counts.entry(entry.name.clone()).or_default();
            if self.needs_reservation(entry) {
                count.bytes = count.bytes.max(entry.claimed).saturating_add(entry.reserve());
            } else if entry.is_connected || self.stage(index) != Stage::Stopped {
                count.bytes = count.bytes.max(entry.saved);
            }
        }
        snapshot
    }

    /// The counts without reservations, for when all connections are closed.
    pub fn exact_snapshot(&self) -> Snapshot {
        Snapshot { record: self.record.clone(), generation: self.generation }
    }

    pub fn saved(&mut self, snapshot: &Snapshot) {
        if snapshot.generation != self.generation {
            return;
        }
        (self.unsaved_ms, self.has_unsaved_stop) = (0, false);
        for entry in &mut self.routes {
            let (saved, now) = (snapshot.record.count(&entry.name), self.record.count(&entry.name));
            entry.saved = saved.bytes;
            self.has_unsaved_stop |= saved.stopped_by != now.stopped_by;
        }
    }

    /// A route without a budget of its own shows the point at which it stops for the uplink's.
    pub fn route_status(&self, route: usize) -> MonthStatus {
        let Budgets { own, shared, .. } = self.routes[route].limits;
        self.status(self.used(route).route, own.into_iter().chain(shared).min())
    }

    pub fn uplink_status(&self) -> MonthStatus {
        self.status(self.total(), Some(self.uplink.bytes_per_month).filter(|bytes| *bytes > 0))
    }

    fn status(&self, bytes: u64, budget_bytes: Option<u64>) -> MonthStatus {
        let forecast_bytes = Some(self.record.calendar.forecast(bytes, self.now_s));
        MonthStatus { bytes, forecast_bytes, budget_bytes }
    }

    /// Half of a reservation is the margin for traffic that no transfer has claimed.
    fn needs_reservation(&self, entry: &Entry) -> bool {
        let expected = self.record.count(&entry.name).bytes.max(entry.claimed);
        let margin = if entry.is_connected { entry.reserve() / 2 } else { 0 };
        entry.limits.smallest().is_some() && expected.saturating_add(margin) > entry.saved
    }

    fn used_or_claimed(&self, route: usize) -> Used {
        let in_flight =
            |entry: &Entry| entry.claimed.saturating_sub(self.record.count(&entry.name).bytes);
        let used = self.used(route);
        Used {
            route: used.route.max(self.routes[route].claimed),
            all: self.routes.iter().map(in_flight).fold(used.all, u64::saturating_add),
        }
    }

    fn total(&self) -> u64 {
        self.record.counts.values().map(|count| count.bytes).fold(0, u64::saturating_add)
    }

    fn count_mut(&mut self, route: usize) -> &mut Count {
        self.record.counts.entry(self.routes[route].name.clone()).or_default()
    }
}

impl Record {
    fn count(&self, route: &str) -> Count {
        self.counts.get(route).copied().unwrap_or_default()
    }
}

impl Entry {
    fn reserve(&self) -> u64 {
        let budget = self.limits.smallest().filter(|_| self.is_connected);
        budget.map_or(0, |it| (it / RESERVATIONS).clamp(RESERVE_BYTES_MIN, RESERVE_BYTES_MAX))
    }
}

impl Snapshot {
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_extend(&self.record, vec![VERSION]).expect("a record has a size")
    }
}
