//! Decides when to ask the centre again.
//!
//! An answer stays fresh for a tenth of the time for which it has not changed, the heuristic that
//! RFC 9111, section 4.2.2, suggests for HTTP caches. A subject that is being worked on is thus
//! followed closely, and one that never changes costs a metered link almost nothing.

use std::time::{Duration, Instant};

#[derive(Clone, Debug)]
pub(super) struct Freshness<T> {
    value: T,
    /// When the centre first gave this answer, and when it last did.
    first_at: Instant,
    last_at: Instant,
}

impl<T: PartialEq> Freshness<T> {
    /// Records an answer that has just arrived.
    pub fn after(before: Option<Freshness<T>>, value: T) -> Freshness<T> {
        let now = Instant::now();
        let unchanged = before.filter(|before| before.value == value);
        Freshness { value, first_at: unchanged.map_or(now, |before| before.first_at), last_at: now }
    }

    pub fn value(&self) -> &T {
        &self.value
    }

    pub fn age(&self) -> Duration {
        self.last_at.elapsed()
    }

    pub fn unchanged_for(&self) -> Duration {
        self.last_at - self.first_at
    }

    pub fn is_fresh(&self, age_max: Duration) -> bool {
        self.age() < (self.unchanged_for() / 10).min(age_max)
    }
}
