//! Kafka's topic configs, with names, types, defaults and bounds as in Apache Kafka 4.3, and the
//! log policy derived from them.
//!
//! Every config that Kafka's tools and MirrorMaker 2 set is accepted, stored and shown. If a config
//! has no effect on a gateway, its documentation says so; rejecting it would only break tools that
//! copy topics. A `max.message.bytes` above the gateway's limit is rejected, because producers
//! would rely on it. Earlier releases accepted such values, and `weir.toml` may contain one; in
//! that case the gateway's own limit applies and is shown.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use weir_log::{Cleanup, Compaction, Retention};
use weir_protocol::batch::Codec;
use weir_protocol::limits;

/// Explicitly set configs, by name.
pub type Configs = BTreeMap<String, String>;

/// The type and valid values of a config.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Kind {
    Boolean,
    Int {
        min: i64,
        max: i64,
    },
    Long {
        min: i64,
    },
    /// A ratio from 0 to 1.
    Ratio,
    OneOf(&'static [&'static str]),
    /// A comma-separated list of these elements, or of any if the slice is empty.
    ListOf(&'static [&'static str]),
}

/// One topic config.
#[derive(Clone, Copy, Debug)]
pub struct Definition {
    pub name: &'static str,
    /// The broker config whose value is the topic's default in Kafka.
    pub broker_name: &'static str,
    pub kind: Kind,
    pub default: &'static str,
    pub documentation: &'static str,
}

const INT_MAX: i64 = i32::MAX as i64;
const LONG_MAX: &str = "9223372036854775807";

macro_rules! definitions {
    ($($name:literal $broker:literal $kind:expr, $default:expr, $doc:literal;)*) => {
        &[$(Definition {
            name: $name, broker_name: $broker, kind: $kind, default: $default, documentation: $doc,
        },)*]
    };
}

/// The total rate, in bytes per second, at which a gateway fetches replicas that are moved to it.
pub const FOLLOWER_RATE: &str = "follower.replication.throttled.rate";
/// The topic config that lists the throttled replicas.
pub const FOLLOWER_THROTTLED: &str = "follower.replication.throttled.replicas";
/// A gateway's port for TLS clients. It is a broker config because the registration record has no
/// field for it, and older releases accept configs of any name.
pub const TLS_PORT: &str = "listen_tls.port";
/// The host for TLS clients, if it differs from the registered one.
pub const TLS_HOST: &str = "listen_tls.host";

/// The broker configs that Kafka's tools set for a throttled reassignment. Only the follower's rate
/// has an effect; the leader's is just stored and shown.
pub const THROTTLES: [&str; 2] = [FOLLOWER_RATE, "leader.replication.throttled.rate"];

pub const MIN_INSYNC_REPLICAS: &str = "min.insync.replicas";
pub const MAX_MESSAGE_BYTES: &str = "max.message.bytes";

/// All topic configs, sorted by name.
pub static DEFINITIONS: &[Definition] = definitions! {
    "cleanup.policy" "log.cleanup.policy" Kind::ListOf(&["compact", "delete"]), "delete",
        "delete: records expire according to retention; compact: the latest record for each key is \
         kept.";
    "compression.gzip.level" "compression.gzip.level" Kind::Int { min: -1, max: 9 }, "-1",
        "No effect: Weir stores batches as received.";
    "compression.lz4.level" "compression.lz4.level" Kind::Int { min: 1, max: 17 }, "9",
        "No effect: Weir stores batches as received.";
    "compression.type" "compression.type"
        Kind::OneOf(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]), "producer",
        "Compression of batches rewritten by compaction. Other batches are stored as received.";
    "compression.zstd.level" "compression.zstd.level" Kind::Int { min: -131_072, max: 22 }, "3",
        "No effect: Weir stores batches as received.";
    "delete.retention.ms" "log.cleaner.delete.retention.ms" Kind::Long { min: 0 }, "86400000",
        "How long a compacted topic retains tombstones.";
    "file.delete.delay.ms" "log.segment.delete.delay.ms" Kind::Long { min: 0 }, "60000",
        "No effect: partitions are not stored in separate files.";
    "flush.messages" "log.flush.interval.messages" Kind::Long { min: 1 }, LONG_MAX,
        "No effect: every record is on flash before it is acknowledged.";
    "flush.ms" "log.flush.interval.ms" Kind::Long { min: 0 }, LONG_MAX,
        "No effect: every record is on flash before it is acknowledged.";
    "follower.replication.throttled.replicas" "follower.replication.throttled.replicas"
        Kind::ListOf(&[]), "",
        "Replicas (partition:broker, or *) that are limited to their broker's throttled rate.";
    "index.interval.bytes" "log.index.interval.bytes" Kind::Int { min: 0, max: INT_MAX }, "4096",
        "No effect: the flash log has its own index.";
    "leader.replication.throttled.replicas" "leader.replication.throttled.replicas"
        Kind::ListOf(&[]), "", "No effect: followers are throttled, not leaders.";
    "local.retention.bytes" "log.local.retention.bytes" Kind::Long { min: -2 }, "-2",
        "No effect: there is no tiered storage.";
    "local.retention.ms" "log.local.retention.ms" Kind::Long { min: -2 }, "-2",
        "No effect: there is no tiered storage.";
    "max.compaction.lag.ms" "log.cleaner.max.compaction.lag.ms" Kind::Long { min: 1 }, LONG_MAX,
        "The maximum time that a record in a compacted topic remains uncompacted.";
    "max.message.bytes" "message.max.bytes" Kind::Int { min: 0, max: INT_MAX }, "1048588",
        "The maximum size of a record batch in bytes, up to 4177920 (4 MiB minus 16 KiB).";
    "message.timestamp.after.max.ms" "log.message.timestamp.after.max.ms" Kind::Long { min: 0 },
        "3600000",
        "How far a record's timestamp may be ahead of the gateway's clock, if that is trusted.";
    "message.timestamp.before.max.ms" "log.message.timestamp.before.max.ms" Kind::Long { min: 0 },
        LONG_MAX,
        "How far a record's timestamp may be behind the gateway's clock, if that is trusted.";
    "message.timestamp.type" "log.message.timestamp.type"
        Kind::OneOf(&["CreateTime", "LogAppendTime"]), "CreateTime",
        "Whether records keep the producer's timestamp or get the gateway's append time.";
    "min.cleanable.dirty.ratio" "log.cleaner.min.cleanable.ratio" Kind::Ratio, "0.5",
        "The minimum share of a partition that must be uncompacted before compaction runs.";
    "min.compaction.lag.ms" "log.cleaner.min.compaction.lag.ms" Kind::Long { min: 0 }, "0",
        "The minimum time that a record in a compacted topic remains uncompacted.";
    "min.insync.replicas" "min.insync.replicas" Kind::Int { min: 1, max: INT_MAX }, "1",
        "The minimum number of gateways that must store a record on flash for acks=all.";
    "preallocate" "log.preallocate" Kind::Boolean, "false",
        "No effect: the whole flash log is preallocated.";
    "remote.log.copy.disable" "remote.log.copy.disable" Kind::Boolean, "false",
        "No effect: there is no tiered storage.";
    "remote.log.delete.on.disable" "remote.log.delete.on.disable" Kind::Boolean, "false",
        "No effect: there is no tiered storage.";
    "remote.storage.enable" "remote.storage.enable" Kind::Boolean, "false",
        "No effect: there is no tiered storage.";
    "retention.bytes" "log.retention.bytes" Kind::Long { min: i64::MIN }, "-1",
        "The maximum bytes retained per partition. With -1, only the disk budget applies.";
    "retention.ms" "log.retention.ms" Kind::Long { min: -1 }, "604800000",
        "How long records are retained; -1 means forever. Only the gateway's running time counts.";
    "segment.bytes" "log.segment.bytes" Kind::Int { min: 1_048_576, max: INT_MAX }, "1073741824",
        "No effect: all partitions share the slots of one flash log.";
    "segment.index.bytes" "log.index.size.max.bytes" Kind::Int { min: 4, max: INT_MAX }, "10485760",
        "No effect: the flash log has its own index.";
    "segment.jitter.ms" "log.roll.jitter.ms" Kind::Long { min: 0 }, "0",
        "No effect: all partitions share the slots of one flash log.";
    "segment.ms" "log.roll.ms" Kind::Long { min: 1 }, "604800000",
        "No effect: all partitions share the slots of one flash log.";
    "unclean.leader.election.enable" "unclean.leader.election.enable" Kind::Boolean, "false",
        "Whether an out-of-sync replica may become leader as a last resort, losing records.";
};

pub fn definition(name: &str) -> Option<&'static Definition> {
    let at = DEFINITIONS.binary_search_by(|d| d.name.cmp(name)).ok()?;
    DEFINITIONS.get(at)
}

/// Checks that `name` is a topic config and `value` is valid for it. The error is Kafka's message
/// for the user.
pub fn validate(name: &str, value: &str) -> Result<(), String> {
    let Some(definition) = definition(name) else {
        return Err(format!("Unknown topic config name: {name}"));
    };
    let value = value.trim();
    let is_list = matches!(definition.kind, Kind::ListOf(_));
    if is_list && !value.is_empty() && value.split(',').any(|element| element.trim().is_empty()) {
        return Err(format!("Configuration '{name}' values must not be empty."));
    }
    let wrong =
        |wrong: &str, why: String| format!("Invalid value {wrong} for configuration {name}: {why}");
    if name == "compression.gzip.level" && value == "0" {
        let why = "Value must be between 1 and 9 or equal to -1".to_string();
        return Err(wrong(value, why));
    }
    if let Kind::ListOf(valid) = definition.kind {
        let unknown = elements(value).find(|e| !valid.is_empty() && !valid.contains(e));
        return unknown.map_or(Ok(()), |unknown| Err(wrong(unknown, one_of(valid))));
    }
    definition.kind.validate(value).map_err(|why| wrong(value, why))
}

/// Checks that a valid value is within the gateway's own limits. The error is a message for the
/// user.
pub fn check_limits(name: &str, value: &str) -> Result<(), String> {
    let max = limits::MESSAGE_BYTES_MAX;
    match name == MAX_MESSAGE_BYTES && value.trim().parse::<i32>().is_ok_and(|it| it > max) {
        true => Err(format!(
            "Invalid value {value} for configuration {name}: a gateway accepts record batches of \
             at most {max} bytes"
        )),
        false => Ok(()),
    }
}

/// Checks that a topic's configs are consistent with each other. The error is a message for the
/// user.
pub fn validate_together(configs: &Configs, defaults: &Configs) -> Result<(), String> {
    const MIN: &str = "min.compaction.lag.ms";
    const MAX: &str = "max.compaction.lag.ms";
    let number = |name| effective(name, configs, defaults).parse::<i64>().ok();
    match (number(MIN), number(MAX)) {
        (Some(min), Some(max)) if min > max => {
            Err(format!("conflict topic config setting {MIN} ({min}) > {MAX} ({max})"))
        }
        _ => Ok(()),
    }
}

fn one_of(valid: &[&str]) -> String {
    format!("String must be one of: {}", valid.join(", "))
}

impl Kind {
    /// The type as DescribeConfigs writes it (`DescribeConfigsResponse.ConfigType`).
    pub fn config_type(self) -> i8 {
        match self {
            Kind::Boolean => 1,
            Kind::OneOf(_) => 2,
            Kind::Int { .. } => 3,
            Kind::Long { .. } => 5,
            Kind::Ratio => 6,
            Kind::ListOf(_) => 7,
        }
    }

    fn validate(self, value: &str) -> Result<(), String> {
        match self {
            Kind::Boolean if ["true", "false"].iter().any(|it| value.eq_ignore_ascii_case(it)) => {
                Ok(())
            }
            Kind::Boolean => Err("Expected value to be either true or false".to_string()),
            Kind::Int { min, max } => match value.parse::<i32>() {
                Ok(number) => in_range(number.into(), min, max),
                Err(_) => Err("Not a number of type INT".to_string()),
            },
            Kind::Long { min } => match value.parse::<i64>() {
                Ok(number) => in_range(number, min, i64::MAX),
                Err(_) => Err("Not a number of type LONG".to_string()),
            },
            Kind::Ratio => match value.parse::<f64>() {
                Ok(ratio) if (0.0..=1.0).contains(&ratio) => Ok(()),
                Ok(ratio) if ratio < 0.0 => Err("Value must be at least 0".to_string()),
                Ok(_) => Err("Value must be no more than 1".to_string()),
                Err(_) => Err("Not a number of type DOUBLE".to_string()),
            },
            Kind::OneOf(valid) if valid.contains(&value) => Ok(()),
            Kind::OneOf(valid) => Err(one_of(valid)),
            // The caller validates list elements individually.
            Kind::ListOf(_) => Ok(()),
        }
    }
}

fn in_range(number: i64, min: i64, max: i64) -> Result<(), String> {
    match number {
        _ if number < min => Err(format!("Value must be at least {min}")),
        _ if number > max => Err(format!("Value must be no more than {max}")),
        _ => Ok(()),
    }
}

/// Sets a config, or removes it if `value` is `None`.
pub(super) fn set(configs: &mut Configs, name: &str, value: Option<&str>) {
    match value {
        Some(value) => configs.insert(name.into(), value.into()),
        None => configs.remove(name),
    };
}

/// The elements of a comma-separated list.
pub fn elements(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|element| !element.is_empty())
}

/// A topic's effective configs, parsed in advance for the request path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    pub max_message_bytes: usize,
    pub retention: Retention,
    pub cleanup: Cleanup,
    pub log_append_time: bool,
    pub timestamp_before_max_ms: i64,
    pub timestamp_after_max_ms: i64,
    pub min_insync_replicas: usize,
    pub unclean_leader_election: bool,
}

impl Policy {
    pub fn new(configs: &Configs, defaults: &Configs) -> Policy {
        let value = |name: &str| effective(name, configs, defaults);
        let number = |name: &str| value(name).parse::<i64>().unwrap_or(i64::MAX);
        let cleanup: Vec<&str> = elements(value("cleanup.policy")).collect();
        let deletes = cleanup.contains(&"delete");
        let (ms, bytes) = match deletes {
            true => (number("retention.ms").max(-1), number("retention.bytes").max(-1)),
            false => (-1, -1),
        };
        let compact = cleanup.contains(&"compact").then(|| Compaction {
            dirty_ratio_per_mille: per_mille(value("min.cleanable.dirty.ratio")),
            max_lag_ms: number("max.compaction.lag.ms"),
            min_lag_ms: number("min.compaction.lag.ms"),
            delete_retention_ms: number("delete.retention.ms"),
            codec: Codec::named(value("compression.type")),
        });
        Policy {
            max_message_bytes: number(MAX_MESSAGE_BYTES).max(0) as usize,
            retention: Retention { ms, bytes, yields_to_pressure: ms != -1 || bytes != -1 },
            cleanup: Cleanup { delete: deletes, compact },
            log_append_time: value("message.timestamp.type") == "LogAppendTime",
            timestamp_before_max_ms: number("message.timestamp.before.max.ms"),
            timestamp_after_max_ms: number("message.timestamp.after.max.ms"),
            min_insync_replicas: number(MIN_INSYNC_REPLICAS).clamp(1, 1 << 15) as usize,
            unclean_leader_election: value("unclean.leader.election.enable")
                .eq_ignore_ascii_case("true"),
        }
    }

    /// Whether records need a key.
    pub fn is_compacted(&self) -> bool {
        self.cleanup.compact.is_some()
    }
}

fn per_mille(ratio: &str) -> u32 {
    ratio.parse::<f64>().map_or(1000, |ratio| (ratio * 1000.0) as u32)
}

/// `limits::MESSAGE_BYTES_MAX` as text, which replaces any larger value.
const MESSAGE_BYTES_CAP: &str = "4177920";

/// The effective value of a config: the topic's own, else the node's default, else Kafka's.
pub fn effective<'a>(name: &str, configs: &'a Configs, defaults: &'a Configs) -> &'a str {
    let set = configs.get(name).or_else(|| defaults.get(name)).map(|value| value.trim());
    let capped =
        set.map(|set| if check_limits(name, set).is_ok() { set } else { MESSAGE_BYTES_CAP });
    capped.unwrap_or_else(|| definition(name).map_or("", |definition| definition.default))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn check(name: &str, value: &str, valid: bool) {
        assert_eq!(validate(name, value).is_ok(), valid, "{name}={value}");
    }

    #[test]
    fn definitions_are_sorted_and_their_defaults_are_valid() {
        assert!(DEFINITIONS.is_sorted_by(|a, b| a.name < b.name));
        for definition in DEFINITIONS {
            check(definition.name, definition.default, true);
        }
    }

    #[test]
    fn values_are_validated_as_in_kafka() {
        check("retention.ms", "-1", true);
        check("retention.ms", "-2", false);
        check("retention.ms", "soon", false);
        check("cleanup.policy", "compact,delete", true);
        check("cleanup.policy", "", true);
        check("cleanup.policy", "remove", false);
        check("compression.type", "none", false);
        check("min.insync.replicas", "0", false);
        check("min.cleanable.dirty.ratio", "1.5", false);
        check("preallocate", "TRUE", true);
        check("no.such.config", "1", false);
    }

    #[test]
    fn errors_use_kafkas_messages() {
        for (name, value, why) in [
            (
                "cleanup.policy",
                "compact,drop",
                "Invalid value drop for configuration \
                cleanup.policy: String must be one of: compact, delete",
            ),
            (
                "cleanup.policy",
                "compact,,delete",
                "Configuration 'cleanup.policy' values must not \
                be empty.",
            ),
            (
                "retention.ms",
                "x",
                "Invalid value x for configuration retention.ms: Not a number \
                of type LONG",
            ),
            (
                "min.cleanable.dirty.ratio",
                "1.5",
                "Invalid value 1.5 for configuration \
                min.cleanable.dirty.ratio: Value must be no more than 1",
            ),
            (
                "max.message.bytes",
                "3000000000",
                "Invalid value 3000000000 for configuration \
                max.message.bytes: Not a number of type INT",
            ),
        ] {
            assert_eq!(validate(name, value), Err(why.into()));
        }
        let lags = |min: &str, max: &str| {
            let lag = |name: &str, ms: &str| (name.to_string(), ms.to_string());
            let own = [lag("min.compaction.lag.ms", min), lag("max.compaction.lag.ms", max)];
            validate_together(&Configs::from(own), &Configs::new())
        };
        assert_eq!(lags("5", "5"), Ok(()));
        let why = "conflict topic config setting min.compaction.lag.ms (10) > \
            max.compaction.lag.ms (5)";
        assert_eq!(lags("10", "5"), Err(why.into()));
    }

    #[test]
    fn a_topics_own_config_beats_the_nodes_default_which_beats_kafkas() {
        let defaults = Configs::from([("retention.ms".into(), "5".into())]);
        let own = Configs::from([("retention.ms".into(), "7".into())]);
        assert_eq!(Policy::new(&own, &defaults).retention.ms, 7);
        assert_eq!(Policy::new(&Configs::new(), &defaults).retention.ms, 5);
        assert_eq!(Policy::new(&Configs::new(), &Configs::new()).retention.ms, 604_800_000);
    }

    #[test]
    fn a_value_above_the_gateways_limit_is_shown_as_that_limit() {
        let own = Configs::from([(MAX_MESSAGE_BYTES.into(), "10485760".into())]);
        let capped = effective(MAX_MESSAGE_BYTES, &own, &Configs::new()).parse();
        assert_eq!(capped, Ok(limits::MESSAGE_BYTES_MAX));
        let policy = Policy::new(&own, &Configs::new());
        assert_eq!(policy.max_message_bytes, limits::MESSAGE_BYTES_MAX as usize);
    }

    #[test]
    fn a_compacted_topic_does_not_expire() {
        let own = Configs::from([("cleanup.policy".into(), "compact".into())]);
        let policy = Policy::new(&own, &Configs::new());
        assert!(policy.is_compacted() && policy.retention.ms == -1 && policy.retention.bytes == -1);
    }
}
