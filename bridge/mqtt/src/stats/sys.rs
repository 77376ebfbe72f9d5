//! Publishes broker statistics under `$SYS/broker/...`, with Mosquitto's topic names, which
//! existing dashboards and exporters read.
//!
//! These messages are not stored, and clients cannot publish them, with one exception: a Mosquitto
//! bridge to this gateway reports its connection state, directly and through its will. They are
//! generated when a client subscribes, and then every ten seconds while a subscriber is connected.
//! Otherwise only the sums of [`Traffic`] are updated. A load is a moving average per minute, like
//! the Unix load average; each update covers all the time since the previous one.
//!
//! Mosquitto's `heap/...` and `store/messages/bytes` are omitted, because queued messages are in
//! the log, not in memory.

use super::Stats;
use crate::delivery::Delivery;
use crate::session::SessionStore;
use std::time::{Duration, Instant};
use weir_protocol::small::SmallMap;

const EVERY: Duration = Duration::from_secs(10);

/// The totals since startup for which load averages are published.
const LOADS: [&str; 9] = [
    "messages/received",
    "messages/sent",
    "publish/received",
    "publish/sent",
    "publish/dropped",
    "bytes/received",
    "bytes/sent",
    "sockets",
    "connections",
];

const MINUTES: [u32; 3] = [1, 5, 15];

/// Limits on the number of bridges whose state is kept, and on its size. Mosquitto sends 0 or 1.
const BRIDGES_MAX: usize = 100;
const STATE_BYTES_MAX: usize = 16;

#[derive(Debug)]
pub(crate) struct Sys {
    started: Instant,
    /// Time of the next publication, or `None` if there are no subscribers.
    due: Option<Instant>,
    loads: Loads,
    /// The connection state that each bridge has reported, by topic.
    bridges: SmallMap<String, String>,
}

/// Moving averages of the rates at which the totals grow.
#[derive(Debug)]
struct Loads {
    at: Instant,
    sums: [u64; LOADS.len()],
    averages: [[f64; MINUTES.len()]; LOADS.len()],
}

/// Whether only the gateway may publish to a topic, regardless of the ACLs.
pub fn is_read_only(topic: &str) -> bool {
    weir_packet::is_reserved(topic) && !is_of_bridge(topic)
}

/// Whether a topic is one on which a bridge reports its state.
pub(crate) fn is_of_bridge(topic: &str) -> bool {
    let name = topic.strip_prefix("$SYS/broker/connection/");
    name.and_then(|rest| rest.strip_suffix("/state")).is_some_and(|name| !name.is_empty())
}

impl Sys {
    pub fn new(now: Instant) -> Sys {
        let loads = Loads { at: now, sums: Default::default(), averages: Default::default() };
        Sys { started: now, due: None, loads, bridges: SmallMap::new() }
    }

    pub fn due(&self) -> Option<Instant> {
        self.due
    }

    /// Schedules the next publication, unless one is due already. Returns its time.
    pub fn schedule(&mut self, now: Instant) -> Option<Instant> {
        Some(*self.due.get_or_insert(now + EVERY))
    }

    /// Whether a publication is due. The next one must then be scheduled again.
    pub fn take_due(&mut self, now: Instant) -> bool {
        self.due.take_if(|due| *due <= now).is_some()
    }

    /// Keeps the state that a bridge has reported. Returns it if subscribers get it too.
    pub fn note_bridge<'a>(&mut self, topic: &str, payload: &'a [u8]) -> Option<&'a str> {
        self.bridges.remove(topic);
        let state = std::str::from_utf8(payload).ok().filter(|_| self.bridges.len() < BRIDGES_MAX);
        let state = state.filter(|it| (1..=STATE_BYTES_MAX).contains(&it.len()))?;
        self.bridges.insert(topic.into(), state.into());
        Some(state)
    }
}

impl Loads {
    fn advance_to(&mut self, now: Instant, sums: [u64; LOADS.len()]) {
        let passed = now.saturating_duration_since(self.at).as_secs_f64() / 60.0;
        if passed == 0.0 {
            return;
        }
        for ((averages, sum), before) in self.averages.iter_mut().zip(sums).zip(self.sums) {
            let rate = sum.saturating_sub(before) as f64 / passed;
            for (average, minutes) in averages.iter_mut().zip(MINUTES) {
                *average = rate + (*average - rate) * (-passed / f64::from(minutes)).exp();
            }
        }
        (self.at, self.sums) = (now, sums);
    }
}

impl Stats {
    /// Returns the topic and value of each statistic.
    pub fn statistics(
        &mut self,
        sessions: &SessionStore,
        delivery: &Delivery,
        now: Instant,
    ) -> Vec<(String, String)> {
        let sums = self.sums(delivery);
        self.sys.loads.advance_to(now, sums);
        let [received, sent, published, delivered, dropped, bytes_received, bytes_sent, ..] = sums;
        let sent_counts = delivery.counts();
        let total = sessions.current().len();
        let current = sessions.current().filter_map(|key| sessions.get(key));
        let connected = current.filter(|session| session.connection.is_some()).count();
        let retained = delivery.retained().len() as u64;
        let stored = delivery.waiting_count() + retained;
        let counts = [
            ("clients/connected", connected as u64),
            ("clients/active", connected as u64),
            ("clients/disconnected", (total - connected) as u64),
            ("clients/inactive", (total - connected) as u64),
            ("clients/total", total as u64),
            ("clients/maximum", self.traffic.clients_max),
            ("clients/expired", self.traffic.sessions_expired),
            ("messages/received", received),
            ("messages/sent", sent),
            ("messages/stored", stored),
            ("publish/messages/received", published),
            ("publish/messages/sent", delivered),
            ("publish/messages/dropped", dropped),
            ("publish/messages/overtaken", sent_counts.missed),
            ("publish/bytes/received", self.traffic.payload_bytes_received),
            ("publish/bytes/sent", sent_counts.delivered_bytes),
            ("bytes/received", bytes_received),
            ("bytes/sent", bytes_sent),
            ("subscriptions/count", delivery.subscriptions_count(false) as u64),
            ("shared_subscriptions/count", delivery.subscriptions_count(true) as u64),
            ("retained messages/count", retained),
            ("store/messages/count", stored),
        ];
        let uptime = now.saturating_duration_since(self.sys.started).as_secs();
        let version = concat!("weir version ", env!("CARGO_PKG_VERSION"));
        let mut statistics = vec![
            ("$SYS/broker/version".into(), version.into()),
            ("$SYS/broker/uptime".into(), format!("{uptime} seconds")),
        ];
        let statistic = |(name, count)| (format!("$SYS/broker/{name}"), u64::to_string(&count));
        statistics.extend(counts.map(statistic));
        statistics.extend(self.sys.bridges.clone());
        let missed = delivery.gaps().iter().map(|(client_id, records)| {
            (format!("$SYS/broker/session/{client_id}/overtaken"), records.to_string())
        });
        statistics.extend(missed.filter(|(topic, _)| !topic.contains(['+', '#', '\0'])));
        for (name, averages) in LOADS.iter().zip(&self.sys.loads.averages) {
            for (average, minutes) in averages.iter().zip(MINUTES) {
                let topic = format!("$SYS/broker/load/{name}/{minutes}min");
                statistics.push((topic, format!("{average:.2}")));
            }
        }
        statistics
    }

    /// In the order of [`LOADS`].
    fn sums(&self, delivery: &Delivery) -> [u64; LOADS.len()] {
        [
            self.traffic.packets_received,
            self.traffic.packets_sent + delivery.counts().delivered,
            self.traffic.publishes.iter().sum(),
            delivery.counts().delivered,
            delivery.counts().dropped,
            self.traffic.bytes_received,
            self.traffic.bytes_sent,
            self.counters.lock().connected,
            self.traffic.clients,
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use weir_packet::is_sys;

    #[test]
    fn a_load_average_does_not_depend_on_how_often_it_is_updated() {
        let start = Instant::now();
        let mut often = Sys::new(start).loads;
        let mut once = Sys::new(start).loads;
        let sums = |seconds: u64| [seconds * 2; LOADS.len()];
        for seconds in 1..=300 {
            often.advance_to(start + Duration::from_secs(seconds), sums(seconds));
        }
        once.advance_to(start + Duration::from_secs(300), sums(300));
        let [one, five, fifteen] = once.averages[0];
        assert!((one - 119.2).abs() < 0.1, "{one}");
        assert!((five - 75.9).abs() < 0.1, "{five}");
        assert!((fifteen - 34.0).abs() < 0.1, "{fifteen}");
        for (a, b) in often.averages[0].iter().zip(once.averages[0]) {
            assert!((a - b).abs() < 1e-6, "{a} {b}");
        }
    }

    #[test]
    fn a_bridge_has_one_topic_to_itself() {
        let all = ["connection/a/state", "connection/a.b/state", "connection//state", "uptime"];
        let all = all.map(|topic| is_of_bridge(&format!("$SYS/broker/{topic}")));
        assert_eq!(all, [true, true, false, false]);
    }

    #[test]
    fn only_topics_under_sys_belong_to_the_gateway() {
        let all = ["$SYS", "$SYS/", "$SYS/#", "$SYS/broker/uptime", "$SYSTEM", "$share/g/a", "a"];
        assert_eq!(all.map(is_sys), [true, true, true, true, false, false, false]);
    }
}
