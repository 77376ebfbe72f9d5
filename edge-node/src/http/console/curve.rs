//! How the log has grown in the last hour, for the curve of the first page, and when the log will
//! be full. One look in ten seconds is all that a console costs which nobody opens.

use super::super::State;
use smol::Timer;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::time::Duration;
use weir_core::log::Stats;

const EVERY: Duration = Duration::from_secs(10);
const KEPT: usize = 360;

/// From less time, and from fewer slots, nothing is forecast.
const FORECAST_FROM: Duration = Duration::from_secs(600);
const FORECAST_SLOTS: u32 = 4;

#[derive(Default)]
pub struct Curve {
    /// The newest last.
    seen: RefCell<VecDeque<Seen>>,
}

struct Seen {
    /// Bytes of records since the start.
    taken: u64,
    slots_free: u32,
}

impl Curve {
    /// Never ends.
    pub async fn draw(&self, state: &State) {
        loop {
            let log = state.parts.node.ask(|node| node.look(|it| it.log().stats())).await;
            {
                let mut seen = self.seen.borrow_mut();
                if seen.len() > KEPT {
                    seen.pop_front();
                }
                seen.push_back(Seen { taken: log.payload_bytes, slots_free: log.slots_free });
            }
            state.looked.tidy();
            state.readings.tidy();
            Timer::after(EVERY).await;
        }
    }

    /// Bytes a second.
    pub fn values(&self) -> Vec<f64> {
        let taken: Vec<u64> = self.seen.borrow().iter().map(|seen| seen.taken).collect();
        let rate = |pair: &[u64]| pair[1].saturating_sub(pair[0]) as f64 / EVERY.as_secs_f64();
        taken.windows(2).map(rate).collect()
    }
    /// Seconds until records expire early for want of space, if the log fills on as in the last
    /// hour; `None` if it does not fill.
    pub fn full_in_seconds(&self, log: &Stats) -> Option<u64> {
        let seen = self.seen.borrow();
        let elapsed = EVERY * seen.len().saturating_sub(1) as u32;
        let filled = seen.front()?.slots_free.saturating_sub(log.slots_free);
        let left = log.slots_free.saturating_sub(log.slots_expire_below);
        let is_known = elapsed >= FORECAST_FROM && filled >= FORECAST_SLOTS;
        is_known.then(|| u64::from(left) * elapsed.as_secs() / u64::from(filled))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_that_fills_is_full_after_some_time() {
        let full_in = |looks: u32, slots_a_look: u32| {
            let seen =
                (0..looks).map(|at| Seen { taken: 0, slots_free: 1_000 - at * slots_a_look });
            let curve = Curve { seen: RefCell::new(seen.collect()) };
            let slots_free = 1_000 - (looks - 1) * slots_a_look;
            let log = Stats { slots_free, slots_expire_below: 100, ..Stats::default() };
            curve.full_in_seconds(&log)
        };
        assert_eq!(full_in(101, 1), Some(8_000));
        assert_eq!((full_in(101, 0), full_in(10, 1)), (None, None));
    }
}
