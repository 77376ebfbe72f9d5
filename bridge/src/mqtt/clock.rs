//! The current time, as passed to the hub by its callers. Only [`super::net`] reads the clocks.

use std::time::Instant;

/// What the clocks say when something happens.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    pub now: Instant,
    /// Milliseconds since 1970.
    pub wall_ms: i64,
}

impl Clock {
    /// What the clocks say at a later time, of which only the monotonic one is known.
    pub fn go_on(&mut self, now: Instant) {
        let passed = now.saturating_duration_since(self.now);
        self.now += passed;
        self.wall_ms += passed.as_millis() as i64;
    }
}

/// The earlier of two times, as far as there are any.
pub(crate) fn earlier(a: Option<Instant>, b: Option<Instant>) -> Option<Instant> {
    match (a, b) {
        (Some(a), Some(b)) => Some(a.min(b)),
        (a, b) => a.or(b),
    }
}
