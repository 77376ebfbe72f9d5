//! Tracks how long a partition's records have been waiting. Reads no clock.
//!
//! The age of a backlog is that of its oldest record's timestamp. Timestamps come from clients, so
//! they count only once a record has outlasted the usual wait: a route that keeps up is never
//! behind. The ends of the log at earlier measurements give a lower bound that no clock affects.

use std::time::{Duration, Instant};

/// Number of earlier ends that are kept for a partition.
const ENDS_MAX: usize = 8;

/// The history of one partition's backlog. It is dropped when nothing waits.
#[derive(Debug, Default)]
pub(super) struct Waiting {
    /// The first unsent offset.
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
}

impl Waiting {
    /// Notes the unsent offsets. `is_first` if the previous lag was unknown.
    pub fn observe(&mut self, unsent: std::ops::Range<i64>, is_first: bool, now: Instant) {
        self.position = unsent.start;
        self.ends.retain(|(end, _)| unsent.start < *end && *end <= unsent.end);
        if self.ends.is_empty() {
            (self.timestamp, self.read) = (None, None);
            self.inherited_end = if is_first { unsent.end } else { 0 };
        }
        if self.ends.last().is_none_or(|(end, _)| *end < unsent.end) {
            self.ends.push((unsent.end, now));
        }
        if self.ends.len() > ENDS_MAX {
            let span = |at: &usize| self.ends[at + 1].1 - self.ends[at - 1].1;
            let closest = (1..ENDS_MAX).min_by_key(span).unwrap_or(1);
            self.ends.remove(closest);
        }
    }

    /// Notes the first offset of the oldest open transaction, if there is one.
    pub fn observe_transaction(&mut self, first: Option<i64>, now: Instant) {
        let same = self.transaction.filter(|(before, _)| Some(*before) == first);
        self.transaction = same.or(first.map(|first| (first, now)));
    }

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

    /// The age of the oldest unsent record. `None` until that of an inherited one has been read.
    pub fn age_ms(&self, now: Instant, wall_ms: i64) -> Option<u64> {
        let by_timestamp = self.timestamp.map_or(0, |it| wall_ms.saturating_sub(it).max(0) as u64);
        let is_known = self.read.is_some() || self.position >= self.inherited_end;
        is_known.then_some(by_timestamp.max(self.waited(now).as_millis() as u64))
    }

    fn is_overdue(&self, usual_wait: Duration, now: Instant) -> bool {
        self.position < self.inherited_end || self.waited(now) > usual_wait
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
        let (start, mut waiting) = (Instant::now(), Waiting::default());
        let measure = |second: i64| {
            let now = start + Duration::from_secs(second as u64);
            waiting.observe(unsent(second), second == 0, now);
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
    fn old_timestamps_do_not_make_a_route_that_keeps_up_late() {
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
        let (start, mut waiting) = (Instant::now(), Waiting::default());
        for (second, first, age) in [(0, Some(5), Some(0)), (9, Some(5), Some(9))]
            .into_iter()
            .chain([(11, Some(8), Some(0)), (13, None, None)])
        {
            let now = start + Duration::from_secs(second);
            waiting.observe_transaction(first, now);
            assert_eq!(waiting.transaction_age(now).map(|it| it.as_secs()), age);
        }
    }
}
