//! The current time, as passed to the hub by its callers. Only the tasks read the clocks.

use std::time::Instant;

/// Monotonic time and wall-clock time of an event.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    pub now: Instant,
    /// Milliseconds since 1970.
    pub wall_ms: i64,
}

impl Clock {
    /// Advances both clocks to the monotonic time `now`.
    pub fn advance_to(&mut self, now: Instant) {
        let passed = now.saturating_duration_since(self.now);
        self.now += passed;
        self.wall_ms += passed.as_millis() as i64;
    }
}

/// Returns the earlier of two optional times.
pub(crate) fn earlier(a: Option<Instant>, b: Option<Instant>) -> Option<Instant> {
    match (a, b) {
        (Some(a), Some(b)) => Some(a.min(b)),
        (a, b) => a.or(b),
    }
}
