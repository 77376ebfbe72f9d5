//! Decides which record is fetched next for subscribers that are catching up.
//!
//! One read of the delivery log and one of another partition are in flight at a time, and each
//! serves every subscriber whose position it covers. Reads take turns: one starts at the lowest
//! position, so that subscribers merge as they advance, and the next serves the connected
//! subscribers in rotation, so that none waits for a long scan.

use super::entry::{Arrival, Origin, Source};
use super::jobs::{History, ReplayPlan, Scope, Task};
use super::{Delivery, Outputs};
use std::collections::BTreeMap;
use std::ops::{Bound, Range};
use weir_packet::slab::Key;

/// Size limit of one read. A larger batch is still returned in full.
const READ_BYTES: i32 = 256 << 10;

/// A read of retained messages, which are scattered among those of other topics.
const RETAINED_READ_BYTES: i32 = 64 << 10;

/// A fetch to perform. Its result goes to [`Delivery::read_done`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Read {
    pub from: Origin,
    pub bytes_max: i32,
}

#[derive(Debug, Default)]
pub(super) struct Reads {
    /// The record that each subscriber needs next, and whether it is connected.
    wanted: BTreeMap<Key, (Origin, bool)>,
    /// For other partitions and for the log.
    lanes: [Lane; 2],
    plans: Vec<(Key, ReplayPlan)>,
    /// Whether a subscriber has asked for a record of the log that is not durable yet.
    wants_recent: bool,
}

#[derive(Debug, Default)]
struct Lane {
    is_in_flight: bool,
    is_lowest_next: bool,
    last_served: Option<Key>,
    /// Nothing could be read when the log was durable up to here, and no request has changed since.
    idle_at: Option<i64>,
}

impl Reads {
    pub fn wanting_count(&self) -> usize {
        self.wanted.len()
    }

    pub fn forget_requests(&mut self) {
        (self.lanes, self.plans) = Default::default();
    }

    pub fn request_plan(&mut self, key: Key, plan: ReplayPlan) {
        self.plans.push((key, plan));
    }

    /// The subscribers that need a record in this range next.
    pub fn wanting(&self, source: &Source, offsets: &Range<i64>) -> impl Iterator<Item = Key> {
        let wanted = self.wanted.iter();
        let within =
            wanted.filter(|(_, (at, _))| at.source == *source && offsets.contains(&at.offset));
        within.map(|(key, _)| *key)
    }

    /// Chooses among the offsets that subscribers and shared subscriptions need.
    fn choose(&mut self, is_log: bool, durable: i64, groups: Option<i64>) -> Option<Origin> {
        let lane = &mut self.lanes[usize::from(is_log)];
        if lane.is_in_flight || lane.idle_at == Some(durable) && groups.is_none() {
            return None;
        }
        let fits = |origin: &Origin| match origin.log_offset() {
            Some(offset) => is_log && offset < durable,
            None => !is_log,
        };
        let groups = groups.map(Origin::in_log);
        let lowest = || {
            let all = self.wanted.values().map(|(origin, _)| origin).chain(&groups);
            all.filter(|origin| fits(origin)).min_by_key(|origin| origin.offset).cloned()
        };
        let after = lane.last_served.map_or(Bound::Unbounded, Bound::Excluded);
        let mut rotation = self.wanted.range((after, Bound::Unbounded));
        let is_next =
            |(_, (origin, is_online)): &(&Key, &(Origin, bool))| *is_online && fits(origin);
        lane.is_lowest_next = !lane.is_lowest_next;
        let chosen = match lane.is_lowest_next {
            true => lowest(),
            false => {
                // The shared subscriptions have their turn at the end of each rotation.
                let next = rotation.find(is_next);
                lane.last_served = next.map(|(key, _)| *key);
                next.map(|(_, (origin, _))| origin.clone()).or(groups.clone()).or_else(lowest)
            }
        };
        lane.is_in_flight = chosen.is_some();
        lane.idle_at = chosen.is_none().then_some(durable);
        chosen
    }
}

impl Delivery {
    /// Notes which record a subscriber needs next, if any.
    pub(super) fn schedule_read(&mut self, key: Key) {
        // An offline subscriber can wait for the site, which has every entry from before a cut.
        let can_wait = |(origin, _): &(Origin, bool), delivery: &Delivery| {
            delivery.subscribers.get(key).is_some_and(|it| it.online.is_none())
                && origin.log_offset().is_some_and(|offset| delivery.log.is_before_cut(offset))
        };
        let Some(wanted) = self.wanted_by(key).filter(|it| !can_wait(it, self)) else {
            self.reads.wanted.remove(&key);
            return;
        };
        if self.reads.wanted.get(&key) != Some(&wanted) {
            let offset = wanted.0.log_offset();
            self.reads.lanes[usize::from(offset.is_some())].idle_at = None;
            self.reads.wants_recent |= offset.is_some_and(|offset| offset >= self.log.durable());
            self.reads.wanted.insert(key, wanted);
        }
    }

    fn wanted_by(&mut self, key: Key) -> Option<(Origin, bool)> {
        let subscriber = self.subscribers.get(key)?;
        let (capacity, is_online) = (&self.outlet.capacity, subscriber.online.is_some());
        if let Some(origin) = subscriber.blocking_read() {
            if capacity.admits_read(subscriber, 0, subscriber.stalled_bytes as usize) {
                return Some((origin, true));
            }
            self.waiting.insert(key);
            return None;
        }
        if let Some(origin) = capacity.copy_to_restore(subscriber) {
            return Some((origin, false));
        }
        let backlog = subscriber.queue.backlog()?;
        if capacity.wants_refill(subscriber)
            || subscriber.queue.totals().bytes > self.maintenance.bytes_max
        {
            return Some((Origin::in_log(backlog.offsets.start), is_online));
        }
        if is_online && subscriber.queue.front().is_none() {
            self.waiting.insert(key);
        }
        (!backlog.uncounted.is_empty()).then(|| (Origin::in_log(backlog.uncounted.start), false))
    }

    /// The next fetch to perform.
    pub fn next_read(&mut self) -> Option<Read> {
        let durable = self.log.durable();
        let groups = self.groups.first_unread().filter(|offset| *offset < durable);
        let from = self.reads.choose(true, durable, groups);
        let from = from.or_else(|| self.reads.choose(false, 0, None))?;
        let bytes_max = match from.source {
            // The first batch is returned in any case.
            Source::Retained if self.wants_one_retained() => 1,
            Source::Retained => RETAINED_READ_BYTES,
            _ => READ_BYTES,
        };
        Some(Read { from, bytes_max })
    }

    /// Whether a single message is all that subscribers wait for, as when a device subscribes to
    /// its own settings.
    fn wants_one_retained(&mut self) -> bool {
        let key = self.reads.wanted.keys().next().filter(|_| self.reads.wanted.len() == 1);
        let job = key.and_then(|key| self.subscribers.get_mut(*key)?.queue.job_mut());
        job.is_some_and(|job| matches!(&job.task, Task::Retained(task) if task.listed.len() == 1))
    }

    /// Ends a read, so that the next one can begin.
    pub fn read_done(&mut self, read: &Read) {
        self.reads.lanes[usize::from(read.from.source == Source::Log)].is_in_flight = false;
    }

    /// Serves subscribers that have reached the entries that wait for the flush.
    pub(super) fn read_recent(&mut self, outputs: &mut Outputs) {
        while std::mem::take(&mut self.reads.wants_recent) {
            let wanted = self.reads.wanted.values().filter_map(|(origin, _)| origin.log_offset());
            let from = wanted.filter(|offset| self.log.recent_from(*offset).is_some()).min();
            let Some(from) = from else { return };
            let entries: Vec<_> =
                self.log.recent_from(from).into_iter().flatten().cloned().collect();
            let mut pass = self.start_pass(Source::Log, from..self.log.end(), outputs.clock);
            for entry in &entries {
                if !pass.is_active() {
                    break;
                }
                self.offer(&mut pass, &mut Arrival::of(entry));
            }
            self.end_pass(pass, outputs);
        }
    }

    /// Takes a replay whose offsets must be looked up. Then call [`Delivery::planned`].
    pub fn next_plan(&mut self) -> Option<(Key, ReplayPlan)> {
        self.reads.plans.pop()
    }

    /// Starts a replay with the ranges that were found for it.
    pub fn planned(
        &mut self,
        (key, planned): (Key, &ReplayPlan),
        ranges: Vec<(Source, Range<i64>)>,
        outputs: &mut Outputs,
    ) {
        let job = self.subscribers.get_mut(key).and_then(|one| one.queue.job_mut());
        if let Some(job) = job
            && matches!(&job.task, Task::Replay { plan, .. } if plan == planned)
        {
            let live = planned.subscribed_ms + 1..outputs.clock.wall_ms + 1;
            let scope = Scope::Replay { path: planned.path.clone(), live };
            job.task = Task::History(History { scope, ranges: ranges.into() });
        }
        self.flush(key, outputs);
    }
}
