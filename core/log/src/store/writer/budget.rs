//! The flush budget: spreads a card's endurance over its target lifetime.
//!
//! Each commit is charged the flash pages that it programs, so a commit in three lanes counts three
//! times. While the budget is overdrawn, the next commit waits, and more records share it.
//!
//! | the next commit | waits |
//! |---|---|
//! | is hurried, because a client cannot go on without it | not at all |
//! | is large, and so fills its pages | not at all |
//! | makes room in a log that rejects writes | not at all |
//! | any other | until the debt is repaid, at most [`WAIT_MAX`] after the previous commit |
//!
//! The first three are charged as well, so they take the place of commits that nobody waits for.

use weir_protocol::types::{Nanos, Time};

/// The longest interval between commits. With the flush, an acknowledgement takes up to a second.
const WAIT_MAX: Nanos = Nanos(950_000_000);

/// A debt is forgiven beyond what this time repays, so that a burst does not slow the next hours.
/// The wear governor still counts it against the rest of the card's life.
const DEBT_MAX: Nanos = Nanos(30_000_000_000);

/// A commit of this size fills its flash pages, so delaying it would spare the card nothing.
pub const LARGE_BYTES: usize = 128 << 10;

/// The rate at which a card may be programmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Allowance {
    pub bytes_per_second: u64,
    /// The time for which an unused allowance accumulates.
    pub saves: Nanos,
}

#[derive(Debug)]
pub struct Budget {
    allowance: Allowance,
    /// The time at which everything that was spent is repaid, plus `allowance.saves`.
    full_at: Time,
    spent_at: Option<Time>,
}

impl Budget {
    pub fn new(allowance: Allowance) -> Budget {
        Budget { allowance, full_at: Time::ZERO, spent_at: None }
    }

    pub fn set(&mut self, allowance: Allowance) {
        self.allowance = allowance;
    }

    /// The time from which an ordinary commit may close.
    pub fn allows_at(&self) -> Time {
        let repaid_at = Time(self.full_at.0.saturating_sub(self.allowance.saves.0));
        self.spent_at.map_or(Time::ZERO, |at| repaid_at.min(at + WAIT_MAX))
    }

    pub fn spend(&mut self, now: Time, programmed_bytes: u64) {
        let Allowance { bytes_per_second, saves } = self.allowance;
        let cost = programmed_bytes.saturating_mul(1_000_000_000) / bytes_per_second.max(1);
        let owed = self.full_at.since(now).0.saturating_add(cost);
        (self.full_at, self.spent_at) = (now + Nanos(owed.min(saves.0 + DEBT_MAX.0)), Some(now));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;

    const PAGE: u64 = 16 << 10;

    /// The milliseconds between commits that each close as early as the budget allows.
    fn intervals(budget: &mut Budget, mut now: Time, pages: u64) -> Vec<u64> {
        let next = |_| {
            let before = now;
            now = now.max(budget.allows_at());
            budget.spend(now, pages * PAGE);
            now.since(before).0 / 1_000_000
        };
        (0..100).map(next).collect()
    }

    fn four_pages_a_second() -> Budget {
        Budget::new(Allowance { bytes_per_second: 4 * PAGE, saves: Nanos::from_ms(5_000) })
    }

    #[test]
    fn commits_wait_for_the_pages_that_they_program_once_the_savings_are_gone() {
        for (pages, saved, interval) in [(1, 21, 250), (2, 11, 500), (10, 3, 950)] {
            let found = intervals(&mut four_pages_a_second(), Time::ZERO, pages);
            assert_eq!(found.iter().filter(|ms| **ms == 0).count(), saved, "{found:?}");
            assert!(found[saved..].iter().all(|ms| *ms == interval), "{found:?}");
        }
    }

    #[test]
    fn a_large_debt_slows_commits_for_less_than_a_minute() {
        let mut budget = four_pages_a_second();
        budget.spend(Time::ZERO, 1 << 30);
        let found = intervals(&mut budget, Time::ZERO, 1);
        let slow_ms: u64 = found.iter().filter(|ms| **ms > 250).sum();
        assert!((30_000..60_000).contains(&slow_ms), "{found:?}");
    }
}
