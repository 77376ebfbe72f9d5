//! Tracks how long a partition's records have been waiting. Reads no clock.
//!
//! The age of a backlog is that of its oldest record's timestamp. Timestamps come from clients, so
//! they count only once a record has outlasted the usual wait: a follower that keeps up is
//! never behind. Earlier ends of the log give a lower bound that no clock affects.

use std::time::{Duration, Instant};

use super::Bounds;

/// Number of earlier ends that are kept for a partition.
const ENDS_MAX: usize = 8;

/// The history of one partition's backlog.
#[derive(Debug, Default)]
pub struct Waiting {
    /// The first unread offset.
    position: i64,
    /// Ends beyond `position`, each with the time at which it was first seen. Oldest first.
    ends: Vec<(i64, Instant)>,
    /// The records before this offset were already there at the first measurement.
    inherited_end: i64,
    /// The last timestamp that was read, which stands in until that of `position` is known.
    timestamp: Option<i64>,
    /// The position for which it was read, and when.
    read: Option<(i64, Instant)>,
    /// The first offset of an open transaction, and when it was first seen.
    transaction: Option<(i64, Instant)>,
    /// The time at which the follower had read everything before that transaction.
    blocked_since: Option<Instant>,
}

impl Waiting {
    /// Starts the history of a partition whose records before `end` are of unknown age.
    pub(super) fn inherited(end: i64) -> Waiting {
        Waiting { inherited_end: end, ..Waiting::default() }
    }

    /// Returns the part of the history that is still valid while the bounds are unknown.
    pub(super) fn out_of_sight(self) -> Option<Waiting> {
        self.has_records().then_some(Waiting { transaction: None, blocked_since: None, ..self })
    }

    fn has_records(&self) -> bool {
        !self.ends.is_empty()
    }

    pub(super) fn observe(&mut self, position: i64, bounds: Bounds, now: Instant) {
        let Bounds { stable, end, .. } = bounds;
        let same = self.transaction.filter(|(before, _)| *before == stable);
        self.transaction = (stable.max(position) < end).then(|| same.unwrap_or((stable, now)));
        let blocked_since = same.and(self.blocked_since).unwrap_or(now);
        self.blocked_since = (stable..end).contains(&position).then_some(blocked_since);
        self.position = position;
        self.ends.retain(|(earlier, _)| position < *earlier && *earlier <= end);
        if self.ends.is_empty() {
            self.timestamp = None;
            self.read = None;
        }
        if self.ends.last().map_or(position, |(last, _)| *last) < end {
            self.ends.push((end, now));
        }
        if self.ends.len() > ENDS_MAX {
            let span = |at: &usize| self.ends[at + 1].1 - self.ends[at - 1].1;
            let closest = (1..ENDS_MAX).min_by_key(span).unwrap_or(1);
            self.ends.remove(closest);
        }
    }

    pub(super) fn blocked_since(&self) -> Option<Instant> {
        self.blocked_since
    }

    /// The time for which the same open transaction has hidden the end of the partition.
    pub fn transaction_age(&self, now: Instant) -> Option<Duration> {
        self.transaction.map(|(_, since)| now - since)
    }

    /// The offset whose timestamp should be read, and the time of the previous read.
    pub fn wanted(&self, usual_wait: Duration, now: Instant) -> Option<(Option<Instant>, i64)> {
        let is_read = self.read.is_some_and(|(position, _)| position == self.position);
        let previous = self.read.map(|(_, at)| at);
        (self.is_overdue(usual_wait, now) && !is_read).then_some((previous, self.position))
    }

    pub fn note_timestamp(&mut self, position: i64, timestamp: Option<i64>, now: Instant) {
        self.timestamp = timestamp.filter(|it| *it >= 0).or(self.timestamp);
        self.read = Some((position, now));
    }

    /// The age of the oldest unread record. `None` until that of an inherited one has been read.
    pub fn age_ms(&self, now: Instant, wall_ms: i64) -> Option<u64> {
        let by_timestamp = self.timestamp.map_or(0, |it| wall_ms.saturating_sub(it).max(0) as u64);
        let is_known = self.read.is_some() || self.position >= self.inherited_end;
        is_known.then_some(by_timestamp.max(self.waited(now).as_millis() as u64))
    }

    fn is_overdue(&self, usual_wait: Duration, now: Instant) -> bool {
        let is_inherited = self.position < self.inherited_end && self.has_records();
        is_inherited || self.waited(now) > usual_wait
    }

    fn waited(&self, now: Instant) -> Duration {
        self.ends.first().map_or(Duration::ZERO, |(_, since)| now - *since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const USUAL_WAIT: Duration = Duration::from_millis(500);
    const HOUR_MS: i64 = 3_600_000;

    /// The age in seconds at each second, given the unsent offsets and the records' timestamps.
    fn ages(unsent: impl Fn(i64) -> std::ops::Range<i64>, timestamp: i64) -> Vec<u64> {
        let start = Instant::now();
        let mut waiting = Waiting::inherited(unsent(0).end);
        let measure = |second: i64| {
            let now = start + Duration::from_secs(second as u64);
            let std::ops::Range { start: position, end } = unsent(second);
            waiting.observe(position, Bounds { start: 0, stable: end, end }, now);
            if let Some((_, position)) = waiting.wanted(USUAL_WAIT, now) {
                waiting.note_timestamp(position, Some(timestamp), now);
            }
            assert!(waiting.ends.len() <= ENDS_MAX);
            waiting.age_ms(now, 6 * HOUR_MS).expect("it was read") / 1_000
        };
        (0..3_000).map(measure).collect()
    }

    #[test]
    fn a_moving_backlog_keeps_the_age_of_its_oldest_record() {
        let ages = ages(|second| second * 10..1_000 + second * 10, 0);
        assert!(ages.iter().all(|age| *age == 6 * 3_600));
    }

    #[test]
    fn old_timestamps_do_not_make_a_follower_that_keeps_up_late() {
        let ages = ages(|second| second * 10..second * 10 + 5, 0);
        assert!(ages[1..].iter().all(|age| *age == 0));
    }

    #[test]
    fn timestamps_from_the_future_do_not_hide_a_backlog() {
        let ages = ages(|second| second..1 + second * 2, 99 * HOUR_MS);
        for (second, age) in ages.iter().enumerate().skip(100) {
            let waited = second as u64 / 2;
            assert!((waited / 2..=waited).contains(age), "{age} at {second}");
        }
    }

    #[test]
    fn only_the_same_open_transaction_grows_older() {
        let start = Instant::now();
        let mut waiting = Waiting::default();
        for (second, stable, age) in
            [(0, 5, Some(0)), (9, 5, Some(9)), (11, 8, Some(0)), (13, 9, None)]
        {
            let now = start + Duration::from_secs(second);
            waiting.observe(0, Bounds { start: 0, stable, end: 9 }, now);
            assert_eq!(waiting.transaction_age(now).map(|it| it.as_secs()), age);
        }
    }
}
