//! Record arrival times, from which retention, tombstone lifetimes and compaction lags are
//! measured.
//!
//! Offsets are assigned in arrival order and never change, so a few marks per partition are enough.
//! A mark means: *by this time, everything below this offset had arrived*. It may be later than the
//! actual arrival but never earlier. Records are therefore never deleted early, and are kept too
//! long by at most the interval between two marks. That is an eighth of their age or five minutes,
//! so the bound also holds when `retention.ms` is lowered. Record timestamps are not used, because
//! a device may upload records that are nine days old, or have no clock.
//!
//! A follower that copies old records learns their age from its leader.
//!
//! On flash, marks are a separate kind of frame (`layout/arrivals`), which older releases skip. All
//! marks are written with each checkpoint. The newest mark of each partition with new records is
//! written with the first commit after [`ARRIVALS_EVERY_MS`]. If recovery finds no marks, as in a
//! store from an earlier release, all records count as having arrived at that time.

use crate::store::layout::arrivals::Mark;
use alloc::vec::Vec;
use weir_protocol::types::Offset;

/// So many marks, 16 bytes each, are kept however close they are. Ten years take about 170.
const MARKS_MIN: usize = 12;

/// Further marks may be this part of their age apart, or [`GAP_MS`].
const GAP_PER_AGE: i64 = 8;
const GAP_MS: i64 = 5 * 60_000;

/// One partition's marks, ascending in both time and offset.
#[derive(Clone, Debug, Default)]
pub struct Arrivals {
    pub marks: Vec<Mark>,
    /// The offset of the newest mark that has been written.
    pub logged: Offset,
}

impl Arrivals {
    /// Adds a mark for the present.
    pub fn note(&mut self, mark: Mark) {
        self.not_after(mark.open_ms);
        self.learn(mark, mark.open_ms);
    }

    /// Adds a mark of any age, in place of those that say less.
    pub fn learn(&mut self, mark: Mark, now_ms: i64) {
        if self.by(mark.end).is_some_and(|known_ms| known_ms <= mark.open_ms) {
            return;
        }
        let first = self.marks.partition_point(|it| it.open_ms < mark.open_ms);
        let end = self.marks.partition_point(|it| it.end <= mark.end).max(first);
        self.marks.drain(first..end);
        self.marks.reserve_exact(1);
        self.marks.insert(first, mark);
        if self.marks.len() > MARKS_MIN {
            self.thin(now_ms);
        }
    }

    /// Adds the marks of a frame that was written at `open_ms`. An interrupted checkpoint repeats
    /// old marks, which must not be mistaken for a reset of the clock.
    pub fn replay(&mut self, marks: &[Mark], open_ms: i64) {
        self.not_after(open_ms);
        marks.iter().for_each(|mark| self.learn(*mark, open_ms));
    }

    /// Moves marks that lie in the future back to `open_ms`. The clock is reset if damage destroys
    /// its state.
    pub fn not_after(&mut self, open_ms: i64) {
        let later = self.marks.iter_mut().rev().take_while(|mark| mark.open_ms > open_ms);
        later.for_each(|mark| mark.open_ms = open_ms);
    }

    /// Removes the mark whose neighbours are closest for their age, if they are close enough.
    fn thin(&mut self, now_ms: i64) {
        let per_mille = |three: &[Mark]| {
            let allowed = (now_ms.saturating_sub(three[2].open_ms) / GAP_PER_AGE).max(GAP_MS);
            three[2].open_ms.saturating_sub(three[0].open_ms).saturating_mul(1_000) / allowed
        };
        let closest = self.marks.windows(3).map(per_mille).zip(1..).min();
        if let Some((..=1_000, index)) = closest {
            self.marks.remove(index);
        }
    }

    /// The offset below which all records had arrived by `open_ms`.
    pub fn before(&self, open_ms: i64) -> Offset {
        let before = self.marks.partition_point(|mark| mark.open_ms <= open_ms);
        before.checked_sub(1).map_or(Offset::ZERO, |last| self.marks[last].end)
    }

    /// The time by which all records below `end` had arrived; `None` if some arrived after the last
    /// mark.
    pub fn by(&self, end: Offset) -> Option<i64> {
        let first = self.marks.partition_point(|mark| mark.end < end);
        self.marks.get(first).map(|mark| mark.open_ms)
    }

    /// Estimates when the record at an offset arrived, as if the rate between marks were even.
    pub fn estimate(&self, offset: Offset) -> Option<i64> {
        let next = self.marks.partition_point(|mark| mark.end <= offset);
        let (before, after) = (self.marks.get(next.saturating_sub(1))?, self.marks.get(next)?);
        let share = (after.end.0 - offset.0) as f64 / (after.end.0 - before.end.0).max(1) as f64;
        Some(after.open_ms - ((after.open_ms - before.open_ms) as f64 * share) as i64)
    }

    pub fn truncate(&mut self, from: Offset) {
        let whole = self.marks.partition_point(|mark| mark.end <= from);
        let cut = self.marks.get(whole).map(|mark| Mark { end: from, ..*mark });
        self.marks.truncate(whole);
        let more = self.marks.last().map_or(Offset::ZERO, |last| last.end) < from;
        self.marks.extend(cut.filter(|_| more));
        self.logged = self.logged.min(from);
    }

    /// Drops the marks of removed records, except for the one that [`Arrivals::estimate`] needs.
    pub fn drop_below(&mut self, log_start: Offset) {
        let below = self.marks.partition_point(|mark| mark.end <= log_start);
        let is_needed = (1..self.marks.len()).contains(&below);
        self.marks.drain(..below - usize::from(is_needed));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_that_are_replayed_twice_keep_their_times() {
        let marks = [1, 2, 3].map(|n| Mark { open_ms: n * 1_000, end: Offset(n * 10) });
        let mut arrivals = Arrivals::default();
        arrivals.replay(&marks[..2], 2_000);
        arrivals.replay(&marks, 3_000);
        assert_eq!([1_000, 2_000, 3_000].map(|ms| arrivals.before(ms).0), [10, 20, 30]);
    }

    #[test]
    fn after_ten_years_every_age_is_known_to_an_eighth() {
        let (mut arrivals, minutes) = (Arrivals::default(), 10 * 365 * 24 * 60);
        for minute in (0..=minutes).filter(|it| it % 30 == 0 || minutes - it < 600) {
            arrivals.note(Mark { open_ms: minute * 60_000, end: Offset(minute) });
        }
        assert!(arrivals.marks.len() < 200, "{}", arrivals.marks.len());
        for age in [60, 24 * 60, 7 * 24 * 60, 30 * 24 * 60, minutes / 2] {
            let kept = minutes - arrivals.before((minutes - age) * 60_000).0;
            assert!((age..=age + age / 8).contains(&kept), "{kept} instead of {age} minutes");
        }
    }

    #[test]
    fn an_earlier_arrival_replaces_the_marks_that_it_improves() {
        let mut arrivals = Arrivals::default();
        [(50, 10), (60, 20), (70, 30)].into_iter().for_each(|(open_ms, end)| {
            arrivals.note(Mark { open_ms, end: Offset(end) });
        });
        arrivals.learn(Mark { open_ms: -900, end: Offset(25) }, 70);
        assert_eq!([5, 25, 26].map(|end| arrivals.by(Offset(end))), [-900, -900, 70].map(Some));
    }
}
