//! Lets a steady stream of records that nobody waits for share flushes, where the node cannot delay
//! them itself: in replicated partitions, and in the delivery log.
//!
//! The records wait here and not at the leader, so a failover loses none. The leader says in each
//! response how long they may, which is not at all while a consumer waits for the partition.

use std::time::{Duration, Instant};

/// The requests in a row, each soon after the previous one, that are sent before records wait. So
/// a short burst is stored at once, and a consumer is noticed even between two of its fetches.
const STREAK: u8 = 8;

/// The longest wait, whatever the leader allows.
const INTERVAL_MAX: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct Patience {
    interval: Duration,
    streak: u8,
    sent: Option<Instant>,
    /// The time until which the open batch may wait.
    until: Option<Instant>,
}

impl Patience {
    pub fn until(&self) -> Option<Instant> {
        self.until
    }

    pub fn pushed(&mut self, is_first: bool, is_patient: bool) {
        if !is_patient {
            self.until = None;
        } else if is_first && self.streak >= STREAK {
            self.until = self.sent.map(|sent| sent + self.interval);
        }
    }

    pub fn sent(&mut self, now: Instant) {
        let is_steady = self.sent.is_some_and(|sent| now < sent + 2 * self.interval);
        self.streak = if is_steady { self.streak.saturating_add(1) } else { 0 };
        (self.sent, self.until) = (Some(now), None);
    }

    pub fn allowed(&mut self, interval: Duration) {
        self.interval = interval.min(INTERVAL_MAX);
        if interval.is_zero() {
            (self.streak, self.until) = (0, None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_steady_stream_that_nobody_waits_for_is_delayed() {
        let (start, mut patience) = (Instant::now(), Patience::default());
        let at = |ms: u64| start + Duration::from_millis(ms);
        for ms in 0..=u64::from(STREAK) {
            patience.pushed(true, true);
            assert_eq!(patience.until(), None);
            patience.sent(at(ms));
            patience.allowed(Duration::from_secs(60));
        }
        patience.pushed(true, true);
        assert_eq!(patience.until(), Some(at(8) + INTERVAL_MAX));
        patience.pushed(false, false);
        patience.pushed(false, true);
        assert_eq!(patience.until(), None, "a client waits for a record of the batch");

        patience.sent(at(9));
        patience.allowed(Duration::ZERO);
        patience.pushed(true, true);
        assert_eq!(patience.until(), None, "a consumer waits");
    }
}
