//! Keeps a query's time moving when partitions are idle, and keeps one wrong clock from moving it.
//!
//! Why idle time is measured and not read from the wall clock: a gateway may have no right one, and
//! readings may be older than it for good reasons. Jumping to it would make them all late. For
//! readings that arrive as they are taken, both give the same time.

use std::time::{Duration, Instant};

use super::inputs::Inputs;

/// A partition that has had no record for this long takes on the time that the query had before.
const IDLE_AFTER: Duration = Duration::from_secs(2);

/// Times that differ by more than this cannot both be right.
const DISAGREEMENT_MS: i64 = 3_600_000;

/// This many records in a row outweigh the query's time.
const OUTWEIGHING_RECORDS: u32 = 16;

pub struct Clock {
    /// Whether time advances while all partitions are idle.
    runs: bool,
    mark: Option<Mark>,
    disagreeing: u32,
}

/// The query's time and offsets at the last tick.
struct Mark {
    at: Instant,
    time: i64,
    offsets: Vec<i64>,
    was_idle: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Plausible,
    InTheFuture,
    /// The query's time is in the future, and must be set back to the record's.
    SetBack,
}

impl Clock {
    pub fn new(runs: bool) -> Clock {
        Clock { runs, mark: None, disagreeing: 0 }
    }

    /// Judges a record's time against the query's `latest` time and the wall clock.
    pub fn classify(&mut self, time: i64, latest: i64, wall_ms: i64) -> Verdict {
        let is_ahead = time > latest.max(wall_ms) + DISAGREEMENT_MS;
        let is_behind =
            latest > time.max(wall_ms) + DISAGREEMENT_MS && time > wall_ms - DISAGREEMENT_MS;
        self.disagreeing = if is_ahead || is_behind { self.disagreeing + 1 } else { 0 };
        if self.disagreeing < OUTWEIGHING_RECORDS {
            return if is_ahead { Verdict::InTheFuture } else { Verdict::Plausible };
        }
        (self.disagreeing, self.mark) = (0, None);
        if is_behind { Verdict::SetBack } else { Verdict::Plausible }
    }

    /// Advances the idle partitions. Call it right after reading what was fetched.
    pub fn tick(&mut self, now: Instant, inputs: &mut Inputs) {
        if self.mark.as_ref().is_some_and(|mark| now < mark.at + IDLE_AFTER) {
            return;
        }
        let mut was_idle = false;
        if let Some(mark) = self.mark.take().filter(|mark| mark.time > 0) {
            let streams = inputs.streams().zip(mark.offsets.iter().chain(std::iter::repeat(&-1)));
            let are_idle: Vec<bool> = streams
                .map(|(it, offset)| it.is_idle() && it.position().offset == *offset)
                .collect();
            was_idle = !are_idle.contains(&false);
            // Time stays one period behind, so that it cannot overtake a record in flight. It does
            // not catch up after a stall, since that may have delayed records, too.
            let passed = (now - mark.at).min(2 * IDLE_AFTER).as_millis() as i64;
            let time = mark.time + if self.runs && was_idle && mark.was_idle { passed } else { 0 };
            for (cursor, _) in inputs.streams().zip(are_idle).filter(|(_, is_idle)| *is_idle) {
                cursor.set_time(time.max(cursor.position().time));
            }
        }
        let offsets = inputs.streams().map(|cursor| cursor.position().offset).collect();
        self.mark = Some(Mark { at: now, time: inputs.latest(), offsets, was_idle });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_800_000_000_000;
    const DAY: i64 = 86_400_000;

    #[test]
    fn one_wrong_clock_among_right_ones_is_never_believed() {
        let mut clock = Clock::new(true);
        for _ in 0..100 {
            assert_eq!(clock.classify(NOW + DAY, NOW, NOW), Verdict::InTheFuture);
            assert_eq!(clock.classify(NOW, NOW, NOW), Verdict::Plausible);
        }
    }

    #[test]
    fn many_records_in_a_row_move_the_time_in_either_direction() {
        let mut clock = Clock::new(true);
        let ahead: Vec<_> = (0..16).map(|_| clock.classify(NOW + DAY, NOW, NOW)).collect();
        assert_eq!(ahead[14..], [Verdict::InTheFuture, Verdict::Plausible]);
        let behind: Vec<_> = (0..16).map(|_| clock.classify(NOW, NOW + DAY, NOW)).collect();
        assert_eq!(behind[14..], [Verdict::Plausible, Verdict::SetBack]);
    }

    #[test]
    fn old_records_never_set_the_time_back() {
        let mut clock = Clock::new(true);
        assert!((0..100).all(|_| clock.classify(NOW - DAY, NOW, NOW) == Verdict::Plausible));
    }
}
