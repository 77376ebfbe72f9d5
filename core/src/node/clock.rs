//! The node's view of the wall clock.

use weir_protocol::types::{Nanos, Time, WallTime};

/// The most recent wall clock reading, and the monotonic time at which it was taken.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Clock {
    pub(super) reading: Option<WallTime>,
    at: Time,
    pub(super) trusted: bool,
    /// The last time that the clock was stepped, forwards or backwards.
    set_at: Option<Time>,
}

/// The deviation from the expected time at which the wall clock counts as stepped.
const CLOCK_STEP_MS: u64 = 1_000;

/// The grace period after a step, during which other clocks may still show the old time. Records
/// with old timestamps are still in flight, and the gateways of a site are not stepped
/// simultaneously.
const CLOCKS_DIFFER: Nanos = Nanos(3_600_000_000_000);

impl Clock {
    /// Returns milliseconds since 1970, whether or not the clock is trusted; 0 before the first
    /// reading.
    pub(super) fn wall_ms(&self, now: Time) -> i64 {
        self.reading.map_or(0, |reading| reading.0 + (now.since(self.at).0 / 1_000_000) as i64)
    }

    /// Returns the wall clock time, whether or not it is trusted.
    pub(super) fn wall_time(&self, now: Time) -> Option<WallTime> {
        self.reading.map(|_| WallTime(self.wall_ms(now)))
    }

    pub(super) fn update(&mut self, now: Time, reading: WallTime, trusted: bool) {
        let due = self.wall_time(now).unwrap_or(reading);
        if reading.0.abs_diff(due.0) >= CLOCK_STEP_MS {
            self.set_at = Some(now);
        }
        *self = Clock { reading: Some(reading), at: now, trusted, ..*self };
    }

    /// Whether producers' timestamps can be validated against this clock. It must be trusted, and
    /// not have been stepped recently.
    pub(super) fn validates_timestamps(&self, now: Time) -> bool {
        self.trusted && self.set_at.is_none_or(|at| now.since(at) >= CLOCKS_DIFFER)
    }

    /// Returns the time used to expire offsets and transactional ids. It need not be accurate:
    /// expiry is also bounded by how long the log has been open, so a board without NTP cleans up,
    /// too. On a site, however, an obviously wrong date is not used, because the next coordinator
    /// would treat its entries as long expired.
    pub(super) fn for_expiry(&self, now: Time, is_alone: bool) -> Option<WallTime> {
        self.wall_time(now)
            .filter(|wall_time| self.trusted || is_alone || *wall_time >= WallTime::EARLIEST)
    }
}
