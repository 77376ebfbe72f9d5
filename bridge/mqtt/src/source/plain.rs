//! Makes up for an MQTT 3.1.1 broker that treats the source as an ordinary client.
//!
//! Such a broker sends the source's own messages back, and clears the retain flag of live messages
//! (MQTT-3.3.1-9). So echoes are recognized by their digests, and after a live message the broker
//! is asked for the topic's retained value.

use super::digest::{Digest, Value, digest_of};
use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};
use weir_net::Backoff;

/// An echo that has not come by then has been lost, and must not hide an equal message.
const ECHO_TIMEOUT: Duration = Duration::from_secs(60);
const ECHOES_MAX: usize = 4_096;

/// The delay before a topic is asked for. It grows while the topic has no retained value, so that
/// a stream of ordinary readings costs next to nothing.
const DELAY: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(600));
const TOPICS_MAX: usize = 4_096;
const VALUES_MAX: usize = 8;

#[derive(Debug, Default)]
pub(crate) struct Plain {
    /// Messages that are expected back, and the times at which they were sent.
    echoes: VecDeque<(Digest, Instant)>,
    /// By the digest of the topic.
    heard: HashMap<Digest, Heard>,
}

#[derive(Debug, Default)]
struct Heard {
    /// The last payloads that were delivered since the topic was compared.
    values: VecDeque<Value>,
    /// Comparisons in a row that have found no retained value.
    misses: u32,
}

impl Plain {
    pub fn expect_echo(&mut self, topic: &str, payload: &[u8], now: Instant) {
        if self.echoes.len() == ECHOES_MAX {
            self.echoes.pop_front();
        }
        self.echoes.push_back((digest_of(topic, payload), now));
    }

    pub fn take_echo(&mut self, topic: &str, payload: &[u8], now: Instant) -> bool {
        now.checked_sub(ECHO_TIMEOUT).into_iter().for_each(|time| self.forget_echoes_until(time));
        if self.echoes.is_empty() {
            return false;
        }
        let digest = digest_of(topic, payload);
        let at = self.echoes.iter().position(|(echo, _)| *echo == digest);
        at.and_then(|at| self.echoes.remove(at)).is_some()
    }

    /// Waits again for the echoes that the broker may have queued during an outage.
    pub fn renew_echoes(&mut self, now: Instant) {
        self.echoes.iter_mut().for_each(|(_, sent)| *sent = now);
    }

    pub fn forget_echoes_until(&mut self, time: Instant) {
        self.echoes.drain(..self.echoes.partition_point(|(_, sent)| *sent <= time));
    }

    /// Notes a live message. Returns the delay before its topic should be compared.
    pub fn on_heard(&mut self, topic: &str, value: Value) -> Duration {
        if self.heard.len() == TOPICS_MAX {
            self.heard.clear();
        }
        let heard = self.heard.entry(digest_of(topic, &[])).or_default();
        if heard.values.len() == VALUES_MAX {
            heard.values.pop_front();
        }
        heard.values.push_back(value);
        DELAY.delay_after(heard.misses / 2)
    }

    /// Whether subscribers have had this value as a live message.
    pub fn was_heard(&self, topic: &str, value: Value) -> bool {
        self.heard.get(&digest_of(topic, &[])).is_some_and(|heard| heard.values.contains(&value))
    }

    /// Notes a comparison that has brought no value. Returns whether an empty message was heard.
    pub fn on_missing(&mut self, topic: &str) -> bool {
        let heard = self.heard.get_mut(&digest_of(topic, &[]));
        heard.is_some_and(|heard| {
            let was_emptied = heard.values.contains(&None);
            heard.values.retain(Option::is_some);
            heard.misses = if was_emptied { 0 } else { heard.misses + 1 };
            was_emptied
        })
    }

    /// Forgets a topic whose retained value is known.
    pub fn on_known(&mut self, topic: &str) {
        self.heard.remove(&digest_of(topic, &[]));
    }
}
