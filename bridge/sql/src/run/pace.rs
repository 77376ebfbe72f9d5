//! Lets a steady stream of results share transactions, to spare a card that has a flush budget.
//!
//! A transaction is never delayed by the budget, because it may carry an alarm. So a query that
//! always has results commits less often instead. The leaders say how often, which is every round
//! while a consumer or a downlink waits for the results.

use std::time::{Duration, Instant};

use weir_client::Bucket;

/// The commits in a row that never wait, so that an alarm and its end go out at once.
const BURST: u32 = 8;

/// The longest wait, whatever the leaders allow.
const INTERVAL_MAX: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub struct Pace {
    interval: Duration,
    bucket: Bucket,
}

impl Pace {
    pub fn allows(&self, now: Instant) -> bool {
        self.interval.is_zero() || self.bucket.owed(now) <= (BURST - 1) * self.interval
    }

    /// Notes a commit of results, after which the next may wait for `interval`.
    pub fn committed(&mut self, now: Instant, interval: Duration) {
        self.interval = interval.min(INTERVAL_MAX);
        if !interval.is_zero() {
            self.bucket.spend(now, self.interval, BURST * self.interval);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds at which a query commits, if it has results every so many seconds.
    fn commits(every: usize, interval: Duration) -> Vec<u64> {
        let (start, mut pace) = (Instant::now(), Pace::default());
        let commits = |second: &u64| {
            let now = start + Duration::from_secs(*second);
            pace.allows(now).then(|| pace.committed(now, interval)).is_some()
        };
        (0..45).step_by(every).filter(commits).collect()
    }

    #[test]
    fn only_steady_results_that_nobody_waits_for_are_delayed() {
        assert_eq!(commits(1, INTERVAL_MAX), [0, 1, 2, 3, 4, 5, 6, 7, 10, 20, 30, 40]);
        assert_eq!(commits(7, INTERVAL_MAX), [0, 7, 14, 21, 28, 35, 42]);
        assert_eq!(commits(1, Duration::ZERO).len(), 45);
    }
}
