//! The node's view of the wall clock.

use crate::types::{Nanos, Time, WallTime};

/// The wall clock as it was said last, and when.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Clock {
    pub(super) said: Option<WallTime>,
    at: Time,
    pub(super) trusted: bool,
    /// When it was set last, ahead or back.
    set_at: Option<Time>,
}

/// What the wall clock may be away from where it should be before it counts as set.
const CLOCK_STEP_MS: u64 = 1_000;

/// How long others may go by the time as it was before the wall clock was set: what was stamped
/// then is on its way, and on a site the clocks are set one after the other.
const CLOCKS_DIFFER: Nanos = Nanos(3_600_000_000_000);

impl Clock {
    /// Milliseconds since 1970, right or wrong; 0 before it was first said.
    pub(super) fn wall_ms(&self, now: Time) -> i64 {
        self.said.map_or(0, |said| said.0 + (now.since(self.at).0 / 1_000_000) as i64)
    }

    /// What the wall clock shows, right or wrong.
    pub(super) fn shown(&self, now: Time) -> Option<WallTime> {
        self.said.map(|_| WallTime(self.wall_ms(now)))
    }

    pub(super) fn say(&mut self, now: Time, said: WallTime, trusted: bool) {
        let due = self.shown(now).unwrap_or(said);
        if said.0.abs_diff(due.0) >= CLOCK_STEP_MS {
            self.set_at = Some(now);
        }
        *self = Clock { said: Some(said), at: now, trusted, ..*self };
    }

    /// Whether the time that a producer says can be called wrong. A gateway without a trusted clock
    /// cannot, and one whose clock was set a moment ago refuses nobody for it.
    pub(super) fn judges_others(&self, now: Time) -> bool {
        self.trusted && self.set_at.is_none_or(|at| now.since(at) >= CLOCKS_DIFFER)
    }

    /// The time by which offsets and transactional ids expire. It need not be right: expiry is held
    /// to how long the log has been open, so a board that never has NTP cleans up, too. But a date
    /// that is certainly wrong would look long expired to the next coordinator of a site.
    pub(super) fn for_expiry(&self, now: Time, is_alone: bool) -> Option<WallTime> {
        self.shown(now).filter(|shown| self.trusted || is_alone || *shown >= WallTime::EARLIEST)
    }
}
