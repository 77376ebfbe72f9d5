//! Measures how far a follower of topics is behind: a mirror, a sink, a query or the downlinks.
//!
//! | module | purpose |
//! |---|---|
//! | this one | the lag, the missed records and the time without progress; no I/O and no clock |
//! | `waiting` | the age of a partition's oldest unread record, and of its open transaction |
//! | `bounds` | looks up where the partitions start and end |
//! | `holds` | makes retention wait for a follower |
//!
//! The lag reaches to the high watermark, so it includes the records behind an open transaction. It
//! is unknown while a leader does not respond, and an unknown lag counts as a backlog.

mod bounds;
mod holds;
#[cfg(test)]
mod tests;
mod waiting;

pub use bounds::{Bounds, Edge};
pub use holds::{FollowerKind, hold_from};
pub use waiting::Waiting;

use std::collections::HashMap;
use std::hash::Hash;
use std::time::{Duration, Instant};

/// A follower that has stalled for this long is stuck. It is longer than an election and than the
/// default request timeout, so that a link that fails is reported as down instead.
pub const STUCK_AFTER: Duration = Duration::from_secs(40);

/// A follower's position in one partition.
#[derive(Clone, Copy, Debug)]
pub struct Place {
    /// The first unread offset.
    pub position: i64,
    /// The number of later offsets that it has read out of order.
    pub read_ahead: i64,
    /// `None` if the leader has not responded.
    pub bounds: Option<Bounds>,
}

/// The history of a follower's positions. `K` identifies a partition.
#[derive(Debug)]
pub struct Follower<K> {
    partitions: HashMap<K, Waiting>,
    lag: Option<u64>,
    missed: u64,
    /// A number that changes whenever any position does.
    mileage: Option<i64>,
    /// The last time at which it made progress or had nothing to read. A rest puts it ahead.
    moved_at: Instant,
}

impl Place {
    pub fn new(position: i64, bounds: Option<Bounds>) -> Place {
        Place { position, read_ahead: 0, bounds }
    }
}

impl<K: Hash + Eq> Follower<K> {
    pub fn new(now: Instant) -> Follower<K> {
        Follower { partitions: HashMap::new(), lag: None, missed: 0, mileage: None, moved_at: now }
    }

    /// Notes the positions in all partitions. Returns whether any has moved, or nothing is unread.
    pub fn observe(&mut self, places: impl IntoIterator<Item = (K, Place)>, now: Instant) -> bool {
        let mut earlier = std::mem::take(&mut self.partitions);
        let mut mileage = 0_i64;
        self.lag = Some(0);
        self.missed = 0;
        for (key, Place { position, read_ahead, bounds }) in places {
            mileage = mileage.wrapping_add(position).wrapping_add(read_ahead);
            let history = earlier.remove(&key);
            let Some(bounds) = bounds else {
                self.lag = None;
                self.partitions.extend(history.and_then(Waiting::out_of_sight).map(|it| (key, it)));
                continue;
            };
            let count_to = |end: i64| end.saturating_sub(position).max(0) as u64;
            self.lag = self.lag.map(|lag| lag + count_to(bounds.end - read_ahead));
            self.missed += count_to(bounds.start);
            let mut waiting = history.unwrap_or_else(|| Waiting::inherited(bounds.end));
            waiting.observe(position, bounds, now);
            self.partitions.insert(key, waiting);
        }
        let is_moving = self.mileage.replace(mileage) != Some(mileage) || self.lag == Some(0);
        if is_moving {
            self.rest_until(now);
        }
        is_moving
    }

    /// The unread offsets, including the missed ones. `None` if the end of a partition is unknown.
    pub fn lag(&self) -> Option<u64> {
        self.lag
    }

    /// The unread offsets that have been deleted, and that the follower has yet to skip.
    pub fn missed(&self) -> u64 {
        self.missed
    }

    pub fn partition(&mut self, key: &K) -> Option<&mut Waiting> {
        self.partitions.get_mut(key)
    }

    pub fn partitions(&self) -> impl Iterator<Item = (&K, &Waiting)> {
        self.partitions.iter()
    }

    /// Expects no progress before `time`, because the follower is paused or paced, or is busy with
    /// work that moves no position.
    pub fn rest_until(&mut self, time: Instant) {
        self.moved_at = self.moved_at.max(time);
    }

    /// Leaves a period that ends `now` out of the time without progress.
    pub fn disregard(&mut self, period: Duration, now: Instant) {
        self.rest_until(now.min(self.moved_at + period));
    }

    /// The time for which no position has moved, although records may be unread.
    pub fn idle_for(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.moved_at)
    }

    /// The time from which the follower counts as stalled, which may be ahead: `usual_wait` after
    /// its last progress, or since an open transaction has held back any one partition.
    pub fn stalled_from(&self, usual_wait: Duration) -> Instant {
        let due = self.moved_at.checked_add(usual_wait).unwrap_or(self.moved_at);
        self.partitions.values().filter_map(Waiting::blocked_since).fold(due, Instant::min)
    }
}
