//! The wall clock of a simulated log is wrong, jumps and is corrected, and devices send old, new or
//! missing timestamps. None of this may cause records to expire.

use crate::log_run::LogRun;
use weir_protocol::types::WallTime;

const HOUR_MS: i64 = 3_600_000;
const DAY_MS: i64 = 24 * HOUR_MS;

impl LogRun {
    /// The wall clock's reading.
    pub fn wall(&self) -> WallTime {
        WallTime((self.plan.wall(self.world.now).0 + self.wall_error_ms).max(0))
    }

    /// Sets the wall clock at random: correct, a month behind, 1970, or two hours or a year ahead.
    pub fn set_wall_clock(&mut self) {
        let errors = [0, -30 * DAY_MS, i64::MIN / 2, 2 * HOUR_MS, 365 * DAY_MS];
        self.wall_error_ms = errors[self.world.rng.below(5) as usize];
    }

    /// A device's timestamp for a reading: usually just before the gateway's clock, but sometimes
    /// missing, nine days old, or next year.
    pub fn timestamp(&mut self) -> i64 {
        let wall = self.wall().0;
        match self.world.rng.below(20) {
            0 => -1,
            1 => (wall - 9 * DAY_MS).max(0),
            2 => wall + 365 * DAY_MS,
            _ => (wall - self.world.rng.below(2_000) as i64).max(0),
        }
    }
}
