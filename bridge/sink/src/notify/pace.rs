//! Spaces out the messages of one sink, so that changes in between share a message. Reads no clock.

/// Each message uses up this much time. ntfy.sh accepts 250 messages a day
/// (docs.ntfy.sh/publish/#limitations), and this allows 206 besides a first burst of 30.
const COST_MS: u64 = 7 * 60_000;
const BURST: u64 = 30;
/// The pause after the first recent message, the second and so on. Slack accepts one message a
/// second (api.slack.com/docs/rate-limits).
const PAUSES_MS: [u64; 6] = [2_000, 5_000, 10_000, 20_000, 30_000, 60_000];

#[derive(Default)]
pub(super) struct Pace {
    /// The time at which no message counts as recent any more.
    rested_ms: u64,
    next_ms: u64,
}

impl Pace {
    pub fn allows(&self, now_ms: u64) -> bool {
        now_ms >= self.next_ms
    }

    pub fn on_sent(&mut self, now_ms: u64) {
        self.rested_ms = self.rested_ms.max(now_ms) + COST_MS;
        let earlier = (self.rested_ms - now_ms).div_ceil(COST_MS) - 1;
        let pause_ms = match earlier {
            BURST.. => COST_MS,
            _ => PAUSES_MS[(earlier as usize).min(PAUSES_MS.len() - 1)],
        };
        self.next_ms = now_ms + pause_ms;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endless_changes_stay_within_the_daily_limit_of_ntfy() {
        let (mut pace, mut sent) = (Pace::default(), Vec::new());
        for second in 0..86_400 {
            if pace.allows(second * 1_000) {
                pace.on_sent(second * 1_000);
                sent.push(second);
            }
        }
        assert_eq!(sent[..7], [0, 2, 7, 17, 37, 67, 127]);
        assert!(sent.len() < 250, "{}", sent.len());
        pace.on_sent(100_000_000);
        assert!(pace.allows(100_002_000), "a quiet night restores the burst");
    }
}
