//! The wall clock of a gateway without a battery-backed clock: wrong at startup, corrected later,
//! and then adjusted again.

use weir_protocol::rng::Rng;
use weir_protocol::types::{Nanos, Time, WallTime};

/// The true time when a run begins, in milliseconds since 1970.
const BEGIN_MS: i64 = 1_750_000_000_000;
/// The program's build date, as the driver knows it. Any earlier clock reading is wrong.
const PROGRAM_MS: i64 = BEGIN_MS - 30 * DAY_MS;
const HOUR_MS: i64 = 3_600_000;
const DAY_MS: i64 = 24 * HOUR_MS;

#[derive(Clone, Copy, Debug, Default)]
pub struct WallClock {
    /// The total time that the gateway was off.
    off_ms: i64,
    /// The clock's error. Positive means ahead.
    error_ms: i64,
    /// The clock's reading at the last write to the log.
    floor_ms: i64,
    /// Whether there is a battery-backed clock, or the time service reports that it has
    /// synchronised.
    vouched: bool,
}

impl WallClock {
    pub fn true_ms(&self, now: Time) -> i64 {
        BEGIN_MS + self.off_ms + (now.0 / 1_000_000) as i64
    }

    pub fn shown(&self, now: Time) -> WallTime {
        WallTime(self.true_ms(now) + self.error_ms)
    }

    /// The driver's rule for trusting the clock.
    pub fn is_trusted(&self, now: Time) -> bool {
        let WallTime(shown) = self.shown(now);
        shown >= PROGRAM_MS && (shown > self.floor_ms || self.vouched)
    }

    /// Simulates a boot after a random time without power.
    pub fn start(&mut self, rng: &mut Rng, now: Time) {
        self.floor_ms = self.shown(now).0;
        self.off_ms += [0, 0, 60_000, 3 * HOUR_MS, 2 * DAY_MS][rng.below(5) as usize];
        self.vouched = rng.percent(50);
    }

    /// Sets the clock, correctly in half of all cases.
    pub fn set(&mut self, rng: &mut Rng, now: Time) {
        let since_1970 = self.true_ms(now);
        self.error_ms = match rng.below(10) {
            0 => 365 * DAY_MS,
            1 => -since_1970,
            2 => -30 * DAY_MS,
            3 => 2 * HOUR_MS,
            4 => -2 * HOUR_MS,
            _ => 0,
        };
    }

    /// The delay until the clock is set again.
    pub fn next_set(rng: &mut Rng) -> Nanos {
        Nanos::from_ms(500 + rng.below(30_000))
    }
}
