//! Exponential backoff between retries. The caller sleeps, and decides what counts as a failure.

use std::time::Duration;

use weir_protocol::rng::Rng;

/// A delay that doubles with each consecutive failure, up to a maximum.
#[derive(Clone, Debug)]
pub struct Backoff {
    first: Duration,
    max: Duration,
    failures: u32,
    jitter: Option<Rng>,
}

impl Backoff {
    /// Creates a backoff without jitter. No delay exceeds `max`, not even the first.
    pub const fn new(first: Duration, max: Duration) -> Backoff {
        Backoff { first, max, failures: 0, jitter: None }
    }

    /// Varies each result of [`Backoff::next_delay`] by up to 25 % in either direction, so that
    /// the gateways behind a failed link do not all retry at the same time. The jitter is applied
    /// after the maximum.
    pub fn with_jitter(self, seed: u64) -> Backoff {
        Backoff { jitter: Some(Rng::new(seed)), ..self }
    }

    /// Counts a failure, and returns the time to wait before the next attempt.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.peek();
        self.failures = self.failures.saturating_add(1);
        match &mut self.jitter {
            Some(rng) => delay.saturating_mul(75 + rng.below(51) as u32) / 100,
            None => delay,
        }
    }

    /// Returns the next delay without jitter, and without counting a failure.
    pub fn peek(&self) -> Duration {
        self.delay_after(self.failures)
    }

    /// Returns the first delay doubled `doublings` times, up to the maximum. For callers that
    /// count failures themselves.
    pub fn delay_after(&self, doublings: u32) -> Duration {
        self.first.saturating_mul(1 << doublings.min(31)).min(self.max)
    }

    /// Returns the number of failures since the last reset.
    pub fn failures(&self) -> u32 {
        self.failures
    }

    /// Starts again from the first delay.
    pub fn reset(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backoff(first_ms: u64, max_ms: u64) -> Backoff {
        Backoff::new(Duration::from_millis(first_ms), Duration::from_millis(max_ms))
    }

    fn delays_ms(backoff: &mut Backoff, count: usize) -> Vec<u128> {
        (0..count).map(|_| backoff.next_delay().as_millis()).collect()
    }

    #[test]
    fn delays_double_up_to_the_maximum_until_a_reset() {
        let mut backoff = backoff(20, 100);
        assert_eq!(delays_ms(&mut backoff, 5), [20, 40, 80, 100, 100]);
        assert_eq!(backoff.failures(), 5);
        backoff.reset();
        assert_eq!(backoff.peek().as_millis(), 20);
        assert_eq!(delays_ms(&mut backoff, 2), [20, 40]);
    }

    #[test]
    fn no_delay_exceeds_the_maximum() {
        assert_eq!(delays_ms(&mut backoff(50, 10), 2), [10, 10]);
        assert_eq!(backoff(1, 3_600_000).delay_after(u32::MAX).as_secs(), 3_600);
    }

    #[test]
    fn jitter_stays_within_a_quarter_and_follows_the_seed() {
        let delays = |seed| delays_ms(&mut backoff(1_000, 20_000).with_jitter(seed), 12);
        for (number, delay) in delays(1).into_iter().enumerate() {
            let expected = 20_000.min(1_000 << number);
            assert!((expected * 3 / 4..=expected * 5 / 4).contains(&delay), "{number}: {delay}");
        }
        assert!(delays(1)[7..].iter().any(|delay| *delay != delays(1)[7]));
        assert_eq!(delays(1), delays(1));
        assert_ne!(delays(1), delays(2));
    }
}
