//! The backoffs of routes: exponential from 1 s, with 25 % jitter so that the gateways behind a
//! failed link do not all reconnect at the same time.

use std::time::Duration;

use weir_net::Backoff;

const FIRST: Duration = Duration::from_secs(1);

/// With the jitter and the attempt itself, a link that is back is found within half a minute.
const LAST: Duration = Duration::from_secs(20);
const LAST_SLOW: Duration = Duration::from_secs(120);

/// The backoff for a link that is down.
pub(crate) fn for_link(seed: u64) -> Backoff {
    Backoff::new(FIRST, LAST).with_jitter(seed)
}

/// The backoff for a rejection, which usually lasts until an operator acts.
pub(crate) fn for_rejection(seed: u64) -> Backoff {
    Backoff::new(FIRST, LAST_SLOW).with_jitter(seed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_double_from_one_second_to_twenty_with_jitter() {
        let mut backoff = for_link(1);
        let mut waits = Vec::new();
        for number in 0..12 {
            let expected = 20_000.min(1_000 << number);
            let wait = backoff.next_delay().as_millis() as u64;
            assert!((expected * 3 / 4..=expected * 5 / 4).contains(&wait), "{number}: {wait}");
            waits.push(wait);
        }
        assert!(waits[7..].iter().any(|wait| *wait != waits[7]));
        backoff.reset();
        assert!(backoff.next_delay() <= Duration::from_millis(1_250));
    }
}
