//! Tracks how much of the disk budget is left, and warns the operator in time.
//!
//! | state | effect | entered when free space falls to |
//! |---|---|---|
//! | Roomy | none | |
//! | Low | a warning | 1.5 times the next threshold |
//! | Expiring | records expire early if the topic's policy allows it | 8 % |
//! | Refusing | user data is rejected | 4 %, the reserve |
//!
//! Every change is logged. A state is left only when free space exceeds its threshold by
//! [`Space::slack`], so a log near a threshold does not report a change for every slot. Slots that
//! are waiting only for a checkpoint count as free.

use crate::stats::Pressure;
use crate::store::index::space::Space;

impl Pressure {
    /// The next state, by the number of free slots.
    fn next(self, space: &Space) -> Pressure {
        let entered = [u32::MAX, space.low(), space.pressure(), space.reserve()];
        let mut next = Pressure::Roomy;
        for (state, entered) in Pressure::ALL.into_iter().zip(entered) {
            let slack = if state <= self { space.slack() } else { 0 };
            if space.available() <= entered.saturating_add(slack) {
                next = state;
            }
        }
        next
    }
}

/// Updates the state and logs any change. The state does not rise while `is_passing` is set, which
/// means that maintenance is about to end the shortage.
pub fn note(pressure: &mut Pressure, space: &Space, is_passing: bool) {
    let next = pressure.next(space);
    if next == *pressure || next > *pressure && is_passing {
        return;
    }
    *pressure = next;
    let (free, count) = (space.available(), space.count());
    let share = free * 100 / count.max(1);
    match *pressure {
        Pressure::Roomy => log::info!("{share} % of the disk budget is free again"),
        Pressure::Low => log::warn!(
            "{share} % of the disk budget is free. If that falls to {} %, the oldest records will \
             expire early in topics that allow it. Reduce retention or raise flash.bytes",
            space.pressure() * 100 / count.max(1)
        ),
        Pressure::Expiring => log::warn!(
            "{share} % of the disk budget is free: expiring the oldest records early in topics \
             that allow it. Below {} %, produce requests will be rejected",
            space.reserve() * 100 / count.max(1)
        ),
        Pressure::Refusing => log::error!(
            "{share} % of the disk budget is free: rejecting produce requests; fetches and offset \
             commits still work. Reduce retention.ms or retention.bytes, or delete a topic"
        ),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn states(free: impl IntoIterator<Item = u32>) -> alloc::vec::Vec<Pressure> {
        let mut state = Pressure::Roomy;
        let step = |free: u32| {
            let mut space = Space::new(1000, 0, 4 << 20);
            while space.free() > free {
                space.allocate(0).unwrap();
            }
            state = state.next(&space);
            state
        };
        free.into_iter().map(step).collect()
    }

    #[test]
    fn pressure_rises_at_its_thresholds_and_falls_with_hysteresis() {
        use Pressure::{Expiring, Low, Refusing, Roomy};
        assert_eq!(
            states([1000, 121, 120, 121, 81, 80, 81, 40, 41, 60, 100, 140]),
            [
                Roomy, Roomy, Low, Low, Low, Expiring, Expiring, Refusing, Refusing, Expiring, Low,
                Roomy
            ]
        );
        assert_eq!(states([0, 1000]), [Refusing, Roomy]);
    }
}
