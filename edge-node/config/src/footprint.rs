//! Adds up the memory that a configuration needs when all of its limits are reached at once.
//!
//! Limits that scale with the memory, such as those of groups and retained messages, are not in the
//! sum: no setting raises them beyond their share.

use super::Config;
use std::cmp::Reverse;
use weir_admin::text::counted;
use weir_admin::text::units::format_bytes;
use weir_protocol::limits::Memory;
use weir_protocol::small::OrderBy;

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
/// Kafka requests, Kafka responses and MQTT packets, on the smallest board.
const BROKER_BYTES: u64 = 24 * MIB;
const KAFKA_CONNECTION_BYTES: u64 = 2 * KIB;
const MQTT_CONNECTION_BYTES: u64 = KIB;
/// The addition for a connection with TLS.
const TLS_BYTES: u64 = 8 * KIB;
const SESSION_BYTES: u64 = 800;
const SOURCE_BYTES: u64 = 256 * KIB;
const QUERY_INPUT_BYTES: u64 = 8 * MIB;

/// The memory that a configuration needs, and the memory that it has.
pub struct Footprint {
    /// Largest first.
    parts: Vec<Part>,
    memory_bytes: u64,
    /// The largest `queries.state_bytes` that the budget can grant, if the setting exceeds it.
    exceeded_state_bytes: Option<u64>,
}

struct Part {
    bytes: u64,
    name: String,
    /// The setting that makes it smaller; empty if there is none.
    key: &'static str,
}

impl Footprint {
    pub fn new(config: &Config, memory_bytes: u64) -> Footprint {
        let mut parts = parts(config);
        parts.retain(|part| part.bytes > 0);
        parts.order_by_key(|part| Reverse(part.bytes));
        let state_bytes_max = Memory::new(memory_bytes).state_bytes() as u64;
        let exceeded_state_bytes =
            Some(state_bytes_max).filter(|it| config.queries.state_bytes > *it);
        Footprint { parts, memory_bytes, exceeded_state_bytes }
    }

    /// The sum and the memory, as a clause.
    pub fn summary(&self) -> String {
        let (needed, memory) = (format_bytes(self.bytes()), format_bytes(self.memory_bytes));
        format!("needs up to {needed} of memory, and {memory} are available")
    }

    /// Says why the configuration does not fit and which setting to lower; `None` if it fits.
    pub fn shortfall(&self) -> Option<String> {
        if let Some(max) = self.exceeded_state_bytes {
            let (max, memory) = (format_bytes(max), format_bytes(self.memory_bytes));
            return Some(format!(
                "{memory} of memory allow a queries.state_bytes of at most {max}"
            ));
        }
        let largest = self.parts.iter().find(|part| !part.key.is_empty())?;
        (self.bytes() > self.memory_bytes)
            .then(|| format!("it {}; lower {} first", self.summary(), largest.key))
    }

    /// One line for each part of the sum.
    pub fn table(&self) -> String {
        let line = |Part { bytes, name, key }: &Part| {
            let key = if key.is_empty() { String::new() } else { format!(" ({key})") };
            format!("{:>10}  {name}{key}\n", format_bytes(*bytes))
        };
        let lines: String = self.parts.iter().map(line).collect();
        format!("{lines}{:>10}  in all", format_bytes(self.bytes()))
    }

    fn bytes(&self) -> u64 {
        self.parts.iter().fold(0, |sum, part| sum.saturating_add(part.bytes))
    }
}

fn parts(config: &Config) -> Vec<Part> {
    let Config { kafka, mqtt, mirrors, sinks, .. } = config;
    let one = |bytes, name: &str, key| Part { bytes, name: name.into(), key };
    let each = |count: usize, bytes: u64, noun, key| {
        one((count as u64).saturating_mul(bytes), &counted(count, noun), key)
    };
    let kafka_bytes = KAFKA_CONNECTION_BYTES + TLS_BYTES * u64::from(kafka.listen_tls.is_some());
    let has_tls = !mqtt.listen_tls.is_empty() || !mqtt.websocket_tls.is_empty();
    let mqtt_bytes = MQTT_CONNECTION_BYTES + TLS_BYTES * u64::from(has_tls);
    let mirror_bytes = weir_mirror::memory_bytes(mirrors) as u64;
    // Sinks take turns to read, but each keeps its request until the server has responded.
    let sink_bytes = sinks.iter().map(|it| (Memory::SINK_BYTES_MIN + 2 * it.batch_bytes) as u64);
    let registry_bytes = config.schemas.as_ref().map_or(0, |_| Memory::REGISTRY_BYTES_MIN as u64);
    let query_bytes = config.queries.state_bytes + QUERY_INPUT_BYTES;
    vec![
        one(BROKER_BYTES, "the broker's buffers", ""),
        each(kafka.connections_max, kafka_bytes, "Kafka connection", "kafka.connections_max"),
        each(mqtt.connections_max, mqtt_bytes, "MQTT connection", "mqtt.connections_max"),
        each(mqtt.sessions_max, SESSION_BYTES, "MQTT session", "mqtt.sessions_max"),
        one(2 * u64::from(mqtt.packet_bytes_max), "the largest packet", "mqtt.packet_bytes_max"),
        each(mqtt.source.len(), SOURCE_BYTES, "MQTT source", "the number of sources"),
        one(
            mirror_bytes,
            &counted(mirrors.len(), "mirror"),
            "mirror.transaction_bytes or the number of mirrors",
        ),
        one(
            sink_bytes.sum(),
            &counted(sinks.len(), "sink"),
            "sink.batch_bytes or the number of sinks",
        ),
        one(query_bytes, "the largest query", "queries.state_bytes"),
        one(registry_bytes, "the schema registry", ""),
    ]
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::load;

    /// The shortfall of a gateway with TLS, a registry, a mirror and a sink, after a change.
    fn shortfall(mib: u64, change: fn(&mut Config)) -> Option<String> {
        let flags = ["kafka.listen_tls=:9094", "mqtt.listen_tls=:8883", "schemas.listen=:8081"];
        let mut config = load(None, std::iter::empty(), &flags.map(String::from)).unwrap();
        config.queries.state_bytes = 2 * MIB;
        (config.mirrors, config.sinks) = (vec![Default::default()], vec![Default::default()]);
        change(&mut config);
        Footprint::new(&config, mib * MIB).shortfall()
    }

    #[test]
    fn the_defaults_fit_the_smallest_board_with_the_maximum_of_sinks() {
        assert_eq!(shortfall(128, |it| it.sinks.resize(64, Default::default())), None);
        assert_eq!(shortfall(128, |it| it.mirrors.resize(30, Default::default())), None);
        assert!(shortfall(32, |_| {}).unwrap().contains("32 MiB are available"));
    }

    #[test]
    fn the_setting_that_does_not_fit_is_named() {
        let check = |key: &str, change| {
            let message = shortfall(128, change).unwrap_or_default();
            assert!(message.contains(key), "{key}: {message}");
            assert_eq!(shortfall(2_048, change), None, "{key}");
        };
        check("kafka.connections_max", |it| it.kafka.connections_max = 20_000);
        check("mqtt.connections_max", |it| it.mqtt.connections_max = 20_000);
        check("mqtt.sessions_max", |it| it.mqtt.sessions_max = 200_000);
        check("sources", |it| it.mqtt.source.resize(400, Default::default()));
        check("number of mirrors", |it| it.mirrors.resize(400, Default::default()));
        check("queries.state_bytes of at most 16 MiB", |it| it.queries.state_bytes = 17 * MIB);
        check("sink.batch_bytes", |it| {
            it.sinks[0].batch_bytes = 4 << 20;
            it.sinks.resize(8, it.sinks[0].clone());
        });
    }
}
