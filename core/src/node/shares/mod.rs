//! Share groups on partition leaders (KIP-932): ShareFetch and ShareAcknowledge.
//!
//! | event | result |
//! |---|---|
//! | the first member of a group fetches | the group's state is read from its coordinator |
//! | records are available | the member acquires them until the lock expires |
//! | no records are available | the request waits, up to its maximum wait time |
//! | a member acknowledges | the response is sent once the coordinator has the state on flash |
//! | a lock expires, or a session or its connection ends | the records are released |
//! | the last session of a group ends | the group's state is dropped from this gateway's memory |
//! | another gateway leads the partition | that gateway reads the state from the coordinator |
//!
//! [`crate::share`] tracks which member holds which records; this module knows members only by
//! their sessions. Every fetch or acknowledgement is a [`Call`], because a fetch may include
//! acknowledgements and is answered when both parts are done.
//!
//! Requests to coordinators are queued, and the node sends them after each handler.

mod acquire;
mod persistence;
mod requests;
mod response;
mod sessions;

use super::connections::Caller;
use super::coordinators::{ShareKey, ShareRequest};
use super::read_context::ReadContext;
use crate::metadata::{Image, group_configs as configs};
use crate::share::{AcquireLimit, Acquired, Holder, Limits, SharePartition};
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use sessions::{MemberKey, Sessions};
use weir_log::{Batches, RequestId};
use weir_protocol::error::ErrorCode;
use weir_protocol::limits::SHARE_RECORDS_MAX;
use weir_protocol::types::{ConnId, LeaderEpoch, Nanos, Offset, PartitionNumber, Time, TopicId};

#[derive(Debug, Default)]
pub(super) struct Shares {
    sessions: Sessions,
    led: BTreeMap<ShareKey, LedPartition>,
    /// Requests that have not been answered.
    calls: BTreeMap<u64, Call>,
    last_call: u64,
    last_request_id: u64,
    /// Requests for the node to send once the current handler has returned.
    outbox: VecDeque<ShareRequest>,
    /// The calls that are waiting for records, by partition.
    waiting: BTreeMap<PartitionNumber, BTreeSet<u64>>,
    reads: BTreeMap<RequestId, Read>,
    /// Partitions that have changed since their waiting calls were last checked.
    moved: BTreeSet<PartitionNumber>,
    /// The number of in-flight records, available or acquired, in all groups.
    open: usize,
    /// The records that have reached their group's delivery limit since startup.
    undeliverable: u64,
    /// A lower bound on the next deadline.
    wake: Option<Time>,
}

/// A share partition: one group's view of a partition that this gateway leads.
#[derive(Debug)]
struct LedPartition {
    topic_id: TopicId,
    index: i32,
    /// The epoch in which this gateway leads the partition.
    leader_epoch: LeaderEpoch,
    state_epoch: i32,
    /// `None` until the group's state has been read from its coordinator.
    partition: Option<SharePartition>,
    /// Whether a disk read is in flight. Other fetches wait for the records that it does not
    /// acquire.
    is_reading: bool,
    persistence: Persistence,
}

/// The progress of reading or writing a share partition's state at its coordinator.
#[derive(Debug, Default)]
struct Persistence {
    /// The id of the request in flight.
    in_flight: Option<u64>,
    /// Whether the state has changed since that request was sent.
    is_changed: bool,
    /// The calls waiting for that request, and for the next one.
    calls: Vec<u64>,
    later: Vec<u64>,
    /// The times at which to retry, and to give up.
    retry_at: Option<Time>,
    until: Option<Time>,
}

/// A ShareFetch or ShareAcknowledge request in progress.
#[derive(Debug)]
struct Call {
    caller: Caller,
    /// The group and the member.
    key: MemberKey,
    holder: Holder,
    targets: Vec<Target>,
    /// The number of partitions whose new state is not durable yet.
    pending_writes: usize,
    /// `None` if the call only acknowledges, or has finished fetching.
    demand: Option<Demand>,
    /// The number of disk reads in flight.
    reads: usize,
    /// Whether the call opens the session, so that the response lists all partitions.
    is_first: bool,
}

#[derive(Clone, Copy, Debug)]
struct Demand {
    bytes: usize,
    want: AcquireLimit,
    deadline: Time,
}

/// One partition of a call.
#[derive(Debug)]
struct Target {
    topic_id: TopicId,
    index: i32,
    partition: Result<PartitionNumber, ErrorCode>,
    /// Whether the call fetches from this partition, rather than only acknowledging.
    is_requested: bool,
    /// The result of the acknowledgements, if there were any.
    acknowledged: Option<ErrorCode>,
    error_code: ErrorCode,
    records: Batches,
    acquired: Vec<Acquired>,
}

/// A disk read in flight for a call.
#[derive(Debug)]
struct Read {
    call: u64,
    target: usize,
    share: ShareKey,
    from: Offset,
    bytes_max: usize,
}

impl Call {
    /// Whether the call is waiting for neither a state write nor a disk read.
    fn is_free(&self) -> bool {
        self.reads == 0 && self.pending_writes == 0
    }
}

impl Target {
    fn has_result(&self) -> bool {
        self.error_code.is_error() || !self.acquired.is_empty()
    }
}

impl Shares {
    pub fn is_waiting_for(&self, number: PartitionNumber) -> bool {
        self.waiting.contains_key(&number)
    }

    /// Whether a disk read was started for a share fetch.
    pub fn awaits(&self, request_id: RequestId) -> bool {
        self.reads.contains_key(&request_id)
    }

    /// Returns the next request to send. Its outcome goes to [`Shares::on_state_response`].
    pub fn poll_request(&mut self) -> Option<ShareRequest> {
        self.outbox.pop_front()
    }

    pub fn deadline(&self) -> Option<Time> {
        self.wake
    }

    pub fn undeliverable(&self) -> u64 {
        self.undeliverable
    }

    /// Expires all waiting fetches after permissions have changed, so that their members fetch
    /// again.
    pub fn end_waits(&mut self) {
        for demand in self.calls.values_mut().filter_map(|call| call.demand.as_mut()) {
            demand.deadline = Time::ZERO;
            self.wake = Some(Time::ZERO);
        }
    }

    fn wake_at(&mut self, at: Time) {
        self.wake = Some(self.wake.map_or(at, |wake| wake.min(at)));
    }

    /// Runs `step` on a share partition if its state is loaded, and updates the in-flight count and
    /// the deadline.
    fn step<T>(
        &mut self,
        image: &Image,
        share: &ShareKey,
        step: impl FnOnce(&mut SharePartition, Limits) -> T,
    ) -> Option<T> {
        let partition = self.led.get_mut(share)?.partition.as_mut()?;
        let (before, undeliverable) = (partition.open(), partition.undeliverable());
        let limits = limits(image, &share.group);
        if self.open >= SHARE_RECORDS_MAX {
            weir_protocol::limit_reached!(
                "share groups have reached their limit of {SHARE_RECORDS_MAX} records in flight: \
                 delivery pauses until some are acknowledged"
            );
        }
        let capacity = before + SHARE_RECORDS_MAX.saturating_sub(self.open);
        let limits = Limits { open_max: limits.open_max.min(capacity), ..limits };
        let done = step(partition, limits);
        self.open = self.open - before + partition.open();
        self.undeliverable += partition.undeliverable() - undeliverable;
        if let Some(at) = partition.deadline() {
            self.wake_at(at);
        }
        Some(done)
    }

    fn park(&mut self, id: u64, call: Call) {
        let wanted = call.targets.iter().filter(|target| target.is_requested);
        for number in wanted.filter_map(|target| target.partition.ok()) {
            self.waiting.entry(number).or_default().insert(id);
        }
        if let Some(demand) = call.demand {
            self.wake_at(demand.deadline);
        }
        self.calls.insert(id, call);
    }

    fn unpark(&mut self, id: u64) -> Option<Call> {
        let call = self.calls.remove(&id)?;
        for number in call.targets.iter().filter_map(|target| target.partition.ok()) {
            if let Some(waiting) = self.waiting.get_mut(&number) {
                waiting.remove(&id);
                if waiting.is_empty() {
                    self.waiting.remove(&number);
                }
            }
        }
        Some(call)
    }

    /// Expires record locks and waiting calls, and retries state requests.
    pub fn tick(&mut self, cx: &mut ReadContext<'_>, now: Time) {
        if self.wake.is_none_or(|wake| now < wake) {
            return;
        }
        self.wake = None;
        let shares: Vec<ShareKey> = self.led.keys().cloned().collect();
        for share in shares {
            let expire = |one: &mut SharePartition, limits| one.expire(now, limits);
            if self.step(cx.image, &share, expire) == Some(true) {
                self.persist(cx, now, &share, None);
                self.moved.insert(share.number);
            }
            self.retry_if_due(cx, now, &share);
        }
        let due = |(id, call): (&u64, &Call)| {
            let is_due = call.demand.is_some_and(|demand| demand.deadline <= now);
            (is_due && call.is_free()).then_some(*id)
        };
        let due: Vec<u64> = self.calls.iter().filter_map(due).collect();
        due.into_iter().for_each(|id| self.pull(cx, now, id));
        let deadlines = self.calls.values().filter(|call| call.is_free());
        let next = deadlines.filter_map(|call| Some(call.demand?.deadline)).min();
        next.into_iter().for_each(|at| self.wake_at(at));
    }

    /// Ends the calls and sessions of a closed connection, releasing their records.
    pub fn on_closed(&mut self, cx: &mut ReadContext<'_>, now: Time, conn: ConnId) {
        let calls = self.calls.iter().filter(|(_, call)| call.caller.conn == conn);
        let calls: Vec<u64> = calls.map(|(id, _)| *id).collect();
        for id in calls {
            self.unpark(id);
        }
        for key in self.sessions.of(conn) {
            self.end_session(cx, now, &key);
        }
    }
}

/// Returns the limits configured for a group.
fn limits(image: &Image, group: &str) -> Limits {
    let of = |name: &str| image.group_number(group, name).max(0);
    Limits {
        open_max: of(configs::SHARE_LOCKS) as usize,
        deliveries_max: i16::try_from(of(configs::SHARE_DELIVERIES)).unwrap_or(i16::MAX),
        lock: Nanos::from_ms(of(configs::SHARE_LOCK_DURATION) as u64),
    }
}
