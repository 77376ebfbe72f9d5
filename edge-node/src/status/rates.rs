//! The rates of the gateway's counters over the last 10 to 20 seconds.
//!
//! The difference between two updates of a page would be zero most of the time for sensors that
//! report every few seconds, and unknown when a page opens.

use super::{Status, TopicTotals};
use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::{Duration, Instant};

/// Slightly less than the interval of the sampler, which then starts a new window every time.
const WINDOW: Duration = Duration::from_secs(9);
const WINDOW_MIN: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Hash)]
pub enum Counter<'a> {
    /// Records written to all user topics.
    Records,
    /// MQTT publishes, including those from sources.
    Publishes,
    /// MQTT publishes of the gateway's own clients.
    DevicePublishes,
    Deliveries,
    Topic(&'a str),
    SourceIn(&'a str),
    SourceOut(&'a str),
    QueryIn(&'a str),
    QueryOut(&'a str),
    /// The committed offsets of a group.
    Group(&'a str),
    Sink(&'a str),
}

/// By the hash of the counter, so that no names are stored.
#[derive(Default)]
pub struct Rates(HashMap<u64, Window>);

/// The values of a counter at three times, oldest first.
type Window = [(Instant, u64); 3];

impl Rates {
    /// Reads the counters of a status, and forgets counters that it no longer has.
    pub fn observe(&mut self, status: &Status, now: Instant) {
        let mut count = |counter: Counter<'_>, value: u64| self.count(counter, value, now);
        count(Counter::Records, status.records_written());
        for topic in status.user_topics() {
            count(Counter::Topic(&topic.name), TopicTotals::of(topic).written);
        }
        if let Some(mqtt) = &status.mqtt {
            let bridged: u64 = mqtt.sources.iter().map(|source| source.messages).sum();
            count(Counter::Publishes, status.mqtt_publishes());
            count(Counter::DevicePublishes, status.mqtt_publishes().saturating_sub(bridged));
            count(Counter::Deliveries, mqtt.delivered);
            for source in &mqtt.sources {
                count(Counter::SourceIn(&source.name), source.messages);
                count(Counter::SourceOut(&source.name), source.published);
            }
        }
        for query in &status.queries {
            count(Counter::QueryIn(&query.name), query.counters.records_in);
            count(Counter::QueryOut(&query.name), query.counters.records_out);
        }
        for group in status.user_groups().filter(|group| !group.offsets.is_empty()) {
            let committed = group.offsets.iter().map(|offset| offset.committed.max(0) as u64);
            count(Counter::Group(&group.id), committed.fold(0, u64::saturating_add));
        }
        for sink in &status.sinks {
            count(Counter::Sink(&sink.name), sink.records_sent);
        }
        self.0.retain(|_, [_, _, (latest, _)]| *latest == now);
    }

    /// The increase per second; `None` if the counter is new or has just been reset.
    pub fn of(&self, counter: Counter<'_>) -> Option<f64> {
        let [(from, first), _, (until, last)] = *self.0.get(&key(counter))?;
        let time = until - from;
        (time >= WINDOW_MIN).then(|| last.saturating_sub(first) as f64 / time.as_secs_f64())
    }

    fn count(&mut self, counter: Counter<'_>, value: u64, now: Instant) {
        let point = (now, value);
        let window = self.0.entry(key(counter)).or_insert([point; 3]);
        let [oldest, middle, _] = *window;
        *window = if value < middle.1 {
            [point; 3]
        } else if now - middle.0 >= WINDOW {
            [middle, point, point]
        } else {
            [oldest, middle, point]
        };
    }
}

fn key(counter: Counter<'_>) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(counter)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_covers_recent_seconds_and_is_unknown_after_a_reset() {
        let (mut rates, start) = (Rates::default(), Instant::now());
        let mut rate = |seconds, value| {
            rates.count(Counter::Records, value, start + Duration::from_secs(seconds));
            rates.of(Counter::Records)
        };
        assert_eq!([rate(0, 50), rate(2, 60), rate(10, 60)], [None, Some(5.0), Some(1.0)]);
        assert_eq!([rate(20, 60), rate(22, 3), rate(24, 5)], [Some(0.0), None, Some(1.0)]);
    }
}
