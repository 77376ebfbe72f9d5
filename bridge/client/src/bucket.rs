//! A token bucket that stores only the time at which it is full again.

use std::time::{Duration, Instant};

/// Each use costs some time, which the passing time pays back. The default is full.
#[derive(Clone, Copy, Debug, Default)]
pub struct Bucket(Option<Instant>);

impl Bucket {
    /// The time until it is full again.
    pub fn owed(self, now: Instant) -> Duration {
        self.0.map_or(Duration::ZERO, |full_at| full_at.saturating_duration_since(now))
    }

    pub fn spend(&mut self, now: Instant, cost: Duration, owed_max: Duration) {
        self.0 = Some(now + (self.owed(now) + cost).min(owed_max));
    }
}
