//! Dates events by the monotonic clock, so that setting the wall clock cannot reorder them.
//!
//! A gateway without a battery starts with a wrong date and corrects it later. Times are therefore
//! kept relative to startup, and only the date of the startup follows the wall clock.

use std::cell::Cell;
use std::time::Instant;
use weir_admin::text::moment::Moment;

/// Smaller changes of the wall clock are ignored, so that dates do not jitter.
const STEP_MS: u64 = 2_000;

pub struct Clock {
    started: Instant,
    started_ms: Cell<i64>,
}

#[derive(Clone, Copy)]
pub struct Now {
    /// The date of the startup by the current wall clock, in milliseconds since 1970.
    pub started_ms: i64,
    pub elapsed_ms: i64,
}

impl Default for Clock {
    fn default() -> Clock {
        Clock { started: Instant::now(), started_ms: Cell::new(Moment::now().0) }
    }
}

impl Clock {
    pub fn started(&self) -> Instant {
        self.started
    }

    pub fn now(&self) -> Now {
        let elapsed_ms = self.started.elapsed().as_millis() as i64;
        let started_ms = Moment::now().0 - elapsed_ms;
        if started_ms.abs_diff(self.started_ms.get()) >= STEP_MS {
            self.started_ms.set(started_ms);
        }
        Now { started_ms: self.started_ms.get(), elapsed_ms }
    }
}
