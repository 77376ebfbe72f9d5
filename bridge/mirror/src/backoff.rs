//! Exponential backoff from 1 s, with 25 % jitter so that the gateways behind a failed link do not
//! all reconnect at the same time.

use std::time::Duration;

use weir_protocol::rng::Rng;

const FIRST: Duration = Duration::from_secs(1);

/// With the jitter and the attempt itself, a link that is back is found within half a minute.
const LAST: Duration = Duration::from_secs(20);
const LAST_SLOW: Duration = Duration::from_secs(120);

#[derive(Clone, Debug)]
pub(super) struct Backoff {
    failures: u32,
    last: Duration,
    rng: Rng,
}

impl Backoff {
    /// For a link that is down.
    pub fn new(seed: u64) -> Backoff {
        Backoff { failures: 0, last: LAST, rng: Rng::new(seed) }
    }

    /// For a rejection, which usually lasts until an operator acts.
    pub fn slow(seed: u64) -> Backoff {
        Backoff { last: LAST_SLOW, ..Backoff::new(seed) }
    }

    /// The wait after one more failure.
    pub fn next(&mut self) -> Duration {
        let wait = FIRST.saturating_mul(1 << self.failures.min(16)).min(self.last);
        self.failures += 1;
        let percent = 75 + self.rng.below(51) as u32;
        wait * percent / 100
    }

    /// Something arrived: the link is good.
    pub fn reset(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_double_from_one_second_to_twenty_with_jitter() {
        let mut backoff = Backoff::new(1);
        let mut waits = Vec::new();
        for number in 0..12 {
            let expected = 20_000.min(1_000 << number);
            let wait = backoff.next().as_millis() as u64;
            assert!((expected * 3 / 4..=expected * 5 / 4).contains(&wait), "{number}: {wait}");
            waits.push(wait);
        }
        assert!(waits[7..].iter().any(|wait| *wait != waits[7]));
        backoff.reset();
        assert!(backoff.next() <= Duration::from_millis(1_250));
    }
}
