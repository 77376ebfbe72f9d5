//! The table that decides how space is reclaimed: from the state of the log to the steps to try.
//!
//! The steps are tried in order until one has something to do, so the least harmful comes first.

use crate::maintenance::cleaner::{HARD, LAST, SPARSE};

/// The slots that are free or need only a checkpoint, by the thresholds of `Space`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Room {
    Ample,
    Tight,
    /// A warning is due.
    Low,
    /// Records within their retention may be evicted.
    Short,
    /// Appends are about to be rejected.
    Reserve,
    /// An append was rejected.
    Starved,
}

/// The work in progress that frees slots without evicting anything more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    Idle,
    /// New log starts or a checkpoint are being written.
    Freeing,
    Packing,
    /// A mostly empty log is being compacted or defragmented.
    Compacting,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Contents {
    /// The records that would be evicted next have outlived their retention.
    Spare,
    /// Records fill less than a third of the log.
    MostlyEmpty,
    Wanted,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Cleans a slot of which at most so many sixteenths are live; by default, the more the fewer
    /// slots are free.
    Clean(Option<u64>),
    Pack,
    EvictSpare,
    /// Evicts records without a hold, where their policy allows it.
    Evict,
    /// The same for records that a mirror has not sent, the lowest priority first.
    EvictHeld,
    /// Compacts all dirty partitions, and seals open slots.
    LastResort,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct State {
    pub room: Room,
    pub work: Work,
    pub contents: Contents,
}

impl State {
    pub fn steps(self) -> &'static [Step] {
        use {Contents::*, Room::*, Step::*, Work::*};
        const USUAL: Step = Clean(None);
        const THOROUGH: Step = Clean(Some(HARD));
        const SLOW: Step = Clean(Some(LAST));
        match (self.room, self.work, self.contents) {
            (Ample, _, _) => &[USUAL],
            // Packing empties slots by itself, and would have to wait for the cleaner.
            (Tight | Low | Short, Packing, _) => &[Clean(Some(SPARSE))],
            (Tight | Low, Idle, Spare) => &[Pack, THOROUGH, EvictSpare],
            (Tight, _, MostlyEmpty | Wanted) | (Low, _, Wanted) => &[USUAL],
            (Low, Idle, MostlyEmpty) | (_, Freeing | Packing | Compacting, _) => &[THOROUGH],
            (Short, Idle, _) => &[Pack, THOROUGH, Evict, SLOW, EvictHeld],
            // A full log keeps accepting new records, so slow cleaning now comes last.
            (Reserve, Idle, _) => &[THOROUGH, Pack, Evict, EvictHeld, SLOW],
            (Starved, Idle, _) => &[THOROUGH, Pack, Evict, EvictHeld, SLOW, LastResort],
        }
    }

    /// Whether the shortage ends without a loss, so that it deserves no warning. `taken` is the
    /// step that had something to do.
    pub fn is_passing(self, taken: Option<Step>) -> bool {
        let is_working = self.work != Work::Idle || matches!(taken, Some(Step::Clean(_)));
        let is_packing = self.work == Work::Packing || taken == Some(Step::Pack);
        match self.contents {
            _ if is_packing => true,
            Contents::Spare => self.room < Room::Reserve && (is_working || taken.is_some()),
            Contents::MostlyEmpty => is_working,
            Contents::Wanted => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Contents::*, Room::*, Step::*, Work::*, *};

    fn all() -> impl Iterator<Item = State> {
        [Ample, Tight, Low, Short, Reserve, Starved].into_iter().flat_map(|room| {
            [Idle, Freeing, Packing, Compacting].into_iter().flat_map(move |work| {
                [Spare, MostlyEmpty, Wanted].map(|contents| State { room, work, contents })
            })
        })
    }

    /// Each state with each of its evictions, and the steps before that.
    fn evictions() -> impl Iterator<Item = (State, Step, &'static [Step])> {
        let steps = |state: State| {
            (0..).zip(state.steps()).map(move |(at, &step)| (state, step, &state.steps()[..at]))
        };
        all().flat_map(steps).filter(|it| matches!(it.1, EvictSpare | Evict | EvictHeld))
    }

    #[test]
    fn nothing_is_evicted_that_packing_cleaning_or_work_in_progress_would_save() {
        for (state, _, before) in evictions() {
            assert_eq!(state.work, Idle, "{state:?}");
            assert!(before.contains(&Pack) && before.contains(&Clean(Some(HARD))), "{state:?}");
        }
    }

    #[test]
    fn wanted_records_go_only_when_space_is_short_and_held_ones_last() {
        for (state, step, before) in evictions() {
            assert!(state.room >= Short || step == EvictSpare && state.contents == Spare);
            assert!(step != EvictHeld || before.contains(&Evict), "{state:?}");
        }
    }

    #[test]
    fn a_full_log_with_nothing_else_to_do_evicts() {
        for state in all().filter(|it| it.work == Idle && it.room >= Short) {
            assert!(state.steps().contains(&Evict) && state.steps().contains(&EvictHeld));
            assert_eq!(state.steps().contains(&LastResort), state.room == Starved);
        }
    }

    #[test]
    fn a_cleaning_in_progress_goes_on_in_every_state() {
        assert!(all().all(|state| state.steps().iter().any(|it| matches!(it, Clean(_)))));
    }

    #[test]
    fn the_loss_of_wanted_records_is_never_silent() {
        for (state, step, _) in evictions().filter(|it| it.0.contents != Spare) {
            assert!(!state.is_passing(Some(step)), "{state:?}");
        }
    }
}
