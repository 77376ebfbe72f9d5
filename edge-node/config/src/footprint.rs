//! Adds up the memory that a configuration needs when all of its limits are reached at once.
//!
//! Limits that scale with the memory, such as those of groups and retained messages, are not in the
//! sum: no setting raises them beyond their share.

use super::{Config, Tls};
use std::cmp::Reverse;
use std::path::Path;
use weir_admin::text::counted;
use weir_admin::text::units::format_bytes;
use weir_client::TopicFilter;
use weir_net::auth::files::{FileError, FileKind};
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
/// An MQTT rule, a downlink, or a filter of a source, with its copies in the broker.
const MQTT_RULE_BYTES: u64 = 2 * KIB;
/// The memory for each byte of a PEM file, at most: a parsed revocation list and its replacement.
const PEM_FACTOR: u64 = 12;

/// The memory that a configuration needs, and the memory that it has.
pub struct Footprint {
    /// Largest first.
    parts: Vec<Part>,
    memory_bytes: u64,
    /// The largest `queries.state_bytes` that the budget can grant, if the setting exceeds it.
    exceeded_state_bytes: Option<u64>,
    /// The files that a gateway would not load. They are not in the sum.
    file_errors: Vec<FileError>,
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
        let mut file_errors = Vec::new();
        for file in files(config, Memory::new(memory_bytes)) {
            match file {
                Ok(part) => parts.push(part),
                Err(error) => file_errors.push(error),
            }
        }
        parts.retain(|part| part.bytes > 0);
        parts.order_by_key(|part| Reverse(part.bytes));
        let state_bytes_max = Memory::new(memory_bytes).state_bytes() as u64;
        let exceeded_state_bytes =
            Some(state_bytes_max).filter(|it| config.queries.state_bytes > *it);
        Footprint { parts, memory_bytes, exceeded_state_bytes, file_errors }
    }

    pub fn file_errors(&self) -> &[FileError] {
        &self.file_errors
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

impl Tls {
    /// The most memory that the listeners' files take, judged by their sizes. Fails if that is more
    /// than they may take.
    pub fn memory_bytes(&self, memory: Memory) -> Result<u64, String> {
        let files = [&self.certificate, &self.client_ca, &self.crl].into_iter().flatten();
        let files = files.chain(&self.intermediates).map(|path| (PEM_FACTOR * length(path), path));
        let bytes = files.clone().map(|it| it.0).sum::<u64>();
        let bytes_max = memory.tls_files_bytes();
        match files.max() {
            Some((_, largest)) if bytes > bytes_max as u64 => Err(format!(
                "{} does not fit the memory: the files of [tls] need up to {}, and may take {}. \
                 Remove expired certificates from it, or give the gateway more memory",
                largest.display(),
                format_bytes(bytes),
                format_bytes(bytes_max as u64)
            )),
            _ => Ok(bytes),
        }
    }
}

/// The size of a file; 0 if it is missing, which its reader reports.
fn length(path: &Path) -> u64 {
    path.metadata().map_or(0, |file| file.len().min(u32::MAX.into()))
}

/// The parts for the files that the settings name.
fn files(config: &Config, memory: Memory) -> Vec<Result<Part, FileError>> {
    let auth = &config.auth;
    let mut parts = Vec::new();
    for (kind, path, name, key) in [
        (FileKind::Passwords, &auth.password_file, "passwords", "the size of auth.password_file"),
        (FileKind::Acl, &auth.acl_file, "MQTT permissions", "the size of auth.acl_file"),
    ] {
        let part = |bytes| Part { bytes: bytes as u64, name: name.into(), key };
        // Opening a pipe can block for ever, and an order is checked before its guard runs.
        let path = path.iter().filter(|path| path.is_file() || !path.exists());
        parts.extend(path.map(|path| kind.memory_bytes(path, memory).map(part)));
    }
    if config.uses_tls() {
        let key = "the size of tls.crl or tls.client_ca";
        let part = config.tls.memory_bytes(memory).map(|bytes| Part {
            bytes,
            name: "certificates".into(),
            key,
        });
        parts.push(part.map_err(|message| FileError { message, is_too_large: true }));
    }
    parts
}

fn pattern_bytes(config: &Config) -> u64 {
    let of_mirrors = || config.mirrors.iter().flat_map(|it| &it.topics);
    let mut of_sinks = config.sinks.iter().flat_map(|it| &it.topics);
    // A valid configuration is within the limits.
    let compiled = TopicFilter::memory_bytes(&mut of_mirrors()).unwrap_or(0)
        + TopicFilter::memory_bytes(&mut of_sinks).unwrap_or(0);
    // Each mirror keeps the settings of the others.
    let text_bytes: usize = of_mirrors().map(|pattern| pattern.len() + 64).sum();
    compiled as u64 + text_bytes as u64 * config.mirrors.len() as u64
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
    let filters =
        mqtt.source.iter().map(|it| it.filters.len() + it.publish.len() + it.topics.len());
    let rules = mqtt.rule.len() + mqtt.downlink.len() + filters.sum::<usize>();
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
        one(pattern_bytes(config), "topic patterns", "the number of mirror.topics or sink.topics"),
        each(rules, MQTT_RULE_BYTES, "MQTT route", "the number of rules, downlinks and filters"),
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
        check("number of rules", |it| it.mqtt.rule.resize(40_000, Default::default()));
        check("mirror.topics", |it| {
            it.mirrors[0].topics = (0..200).map(|number| format!("topic-{number}")).collect();
            it.mirrors.resize(90, it.mirrors[0].clone());
        });
        check("sink.batch_bytes", |it| {
            it.sinks[0].batch_bytes = 4 << 20;
            it.sinks.resize(8, it.sinks[0].clone());
        });
    }
}
