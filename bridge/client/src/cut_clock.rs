//! Converts the times of a cut to the site's clock.
//!
//! A cut has a clock of its own, which never steps, and the merge finds its error. Readings are
//! stamped by the system's clock instead, which a time server may set at any moment. So a gateway
//! that has started alone notes with each reading how far the two were apart.
//!
//! Why not stamp readings by the cut's clock: a restart forgets its error, and readings that the
//! system's clock had right would then stay wrong.

use std::cell::Cell;

use weir_protocol::batch::Record;

use crate::headers::LOCAL_CLOCK;

/// A smaller difference between two clocks is drift, or the error of comparing them.
const ERROR_MS_MAX: u64 = 500;

/// The error of a cut's clock. It has one if the gateway has started alone with a wrong clock, or
/// if the site's clock has been set.
#[derive(Clone, Copy, Debug, Default)]
pub struct Correction {
    /// The time at which this run began to serve alone. Earlier times were read from the site's
    /// clock, or by an earlier run.
    since_ms: i64,
    by_ms: i64,
}

/// Relates a timestamp to the cut's clock. As the header [`LOCAL_CLOCK`], it is `SINCE,AHEAD`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dating {
    /// Tells the gateway's runs apart: see [`Correction`].
    since_ms: i64,
    ahead_ms: i64,
}

/// The system's clock of a gateway that has started alone.
#[derive(Debug)]
pub struct UncheckedClock(Cell<Dating>);

impl Correction {
    pub fn new(since_ms: i64, by_ms: i64) -> Correction {
        Correction { since_ms, by_ms: unless_small(by_ms) }
    }

    pub fn by_ms(self) -> i64 {
        self.by_ms
    }

    /// Converts a time of the cut's clock.
    pub fn apply(self, time_ms: i64) -> i64 {
        if time_ms > self.since_ms { time_ms.saturating_add(self.by_ms) } else { time_ms }
    }

    /// Converts the timestamp of a reading, or of a result that it has caused.
    pub fn redate(self, timestamp: i64, dating: Option<Dating>) -> i64 {
        let dating = dating.filter(|it| it.since_ms == self.since_ms);
        let error_ms = dating.map_or(0, |it| self.by_ms.saturating_sub(it.ahead_ms));
        timestamp.saturating_add(unless_small(error_ms))
    }
}

impl Dating {
    pub fn of(record: &Record<'_>) -> Option<Dating> {
        let (_, value) = record.headers.iter().find(|(name, _)| *name == LOCAL_CLOCK)?;
        let (since, ahead) = str::from_utf8(value?).ok()?.split_once(',')?;
        Some(Dating { since_ms: since.parse().ok()?, ahead_ms: ahead.parse().ok()? })
    }

    pub fn text(self) -> String {
        format!("{},{}", self.since_ms, self.ahead_ms)
    }
}

impl UncheckedClock {
    pub fn new(since_ms: i64) -> UncheckedClock {
        UncheckedClock(Cell::new(Dating { since_ms, ahead_ms: 0 }))
    }

    /// Takes both clocks' times. The result changes only at a step, so that the merge keeps the
    /// intervals between readings.
    pub fn dating(&self, own_ms: i64, cut_ms: i64) -> Dating {
        let mut dating = self.0.get();
        dating.ahead_ms += unless_small(own_ms - cut_ms - dating.ahead_ms);
        self.0.set(dating);
        dating
    }
}

fn unless_small(error_ms: i64) -> i64 {
    if error_ms.unsigned_abs() > ERROR_MS_MAX { error_ms } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use weir_protocol::batch::Headers;

    const HOUR: i64 = 3_600_000;
    const START: i64 = 100 * HOUR;

    #[test]
    fn readings_get_the_sites_time_on_both_sides_of_a_step() {
        // The cut's clock starts no earlier than the card's last entry.
        for (own_error, cut_error) in [(2 * HOUR, 2 * HOUR), (-3 * HOUR, -HOUR), (0, 0)] {
            let clock = UncheckedClock::new(START + cut_error);
            let correction = Correction::new(START + cut_error, -cut_error);
            for (time, own_error) in [(START, own_error), (START + 9, own_error), (START + 20, 0)] {
                let dating = clock.dating(time + own_error, time + cut_error);
                assert_eq!(correction.redate(time + own_error, Some(dating)), time);
            }
        }
    }

    #[test]
    fn other_runs_and_small_errors_keep_their_timestamps() {
        let dating = Some(UncheckedClock::new(START).dating(START + 300, START));
        assert_eq!(Correction::new(START, 400).redate(7, dating), 7);
        assert_eq!(Correction::new(START + 1, HOUR).redate(7, dating), 7);
        assert_eq!(Correction::new(START, HOUR).redate(7, None), 7);
    }

    #[test]
    fn the_header_keeps_its_format() {
        let (dating, mut buffer) = (UncheckedClock::new(9).dating(10, 910), Vec::new());
        assert_eq!(dating.text(), "9,-900");
        let headers = Headers::encode(&[("mqtt.local_clock", Some(b"9,-900"))], &mut buffer);
        let record =
            Record { offset_delta: 0, timestamp_delta: 0, key: None, value: None, headers };
        assert_eq!(Dating::of(&record), Some(dating));
    }
}
