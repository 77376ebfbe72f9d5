//! Samples the log's growth over the last hour, to forecast when the log will be full. It takes
//! one sample every ten seconds.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::time::Duration;
use weir_log::Stats;

pub const INTERVAL: Duration = Duration::from_secs(10);
const SAMPLES_MAX: usize = 360;

/// A forecast needs at least this much history and this many newly used slots.
const FORECAST_FROM: Duration = Duration::from_secs(600);
const FORECAST_SLOTS: u32 = 4;

#[derive(Default)]
pub struct Growth {
    /// The number of free slots, oldest first.
    samples: RefCell<VecDeque<u32>>,
}

impl Growth {
    /// Call this once per [`INTERVAL`].
    pub fn sample(&self, log: &Stats) {
        let mut samples = self.samples.borrow_mut();
        if samples.len() > SAMPLES_MAX {
            samples.pop_front();
        }
        samples.push_back(log.slots_free);
    }

    /// Seconds until records expire early for lack of space, at the last hour's rate; `None` unless
    /// the log is filling up.
    pub fn full_in_seconds(&self, log: &Stats) -> Option<u64> {
        let samples = self.samples.borrow();
        let elapsed = INTERVAL * samples.len().saturating_sub(1) as u32;
        let filled = samples.front()?.saturating_sub(log.slots_free);
        let left = log.slots_free.saturating_sub(log.slots_expire_below);
        let is_known = elapsed >= FORECAST_FROM && filled >= FORECAST_SLOTS;
        // Records beyond their retention make room without any loss.
        (is_known && !log.history.has_spare)
            .then(|| u64::from(left) * elapsed.as_secs() / u64::from(filled))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_forecast_needs_history_and_growth() {
        let full_in = |count: u32, slots_each: u32| {
            let samples = (0..count).map(|at| 1_000 - at * slots_each);
            let growth = Growth { samples: RefCell::new(samples.collect()) };
            let slots_free = 1_000 - (count - 1) * slots_each;
            let log = Stats { slots_free, slots_expire_below: 100, ..Stats::default() };
            growth.full_in_seconds(&log)
        };
        assert_eq!(full_in(101, 1), Some(8_000));
        assert_eq!((full_in(101, 0), full_in(10, 1)), (None, None));
    }
}
