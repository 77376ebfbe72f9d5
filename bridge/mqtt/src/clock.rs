//! The current time, as passed to the hub by its callers. Only the tasks read the clocks.

use std::time::Instant;

/// Monotonic time and wall-clock time of an event.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    pub now: Instant,
    /// Milliseconds since 1970. In the hub they are read from the [clock that dates
    /// entries](crate::mode::Mode::clock).
    pub wall_ms: i64,
    /// The same by this gateway's own clock, which dates the users' records.
    pub own_ms: i64,
}

/// A time, and what a wall clock showed then.
pub(crate) type Reading = (Instant, i64);

impl Clock {
    pub fn new(now: Instant, wall_ms: i64) -> Clock {
        Clock { now, wall_ms, own_ms: wall_ms }
    }
}

/// Returns what a wall clock shows at another time.
pub(crate) fn time_at((read_at, time_ms): Reading, at: Instant) -> i64 {
    let between = |from, to: Instant| to.saturating_duration_since(from).as_millis() as i64;
    time_ms + between(read_at, at) - between(at, read_at)
}

/// Returns the earlier of two optional times.
pub(crate) fn earlier(a: Option<Instant>, b: Option<Instant>) -> Option<Instant> {
    match (a, b) {
        (Some(a), Some(b)) => Some(a.min(b)),
        (a, b) => a.or(b),
    }
}
