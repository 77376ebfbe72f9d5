//! Per-group configs (KIP-848, KIP-932, KIP-1071), under Kafka's names. They are part of the
//! metadata because any gateway may become a group's coordinator.

use super::configs::{self, Configs};
use super::plan::{Change, ConfigOperation};
use super::{Image, MetadataError, Plan, Record};
use alloc::format;
use alloc::string::{String, ToString};
use weir_protocol::error::ErrorCode;
use weir_protocol::limits::{GROUP_CONFIGS_MAX, TOPIC_NAME_BYTES_MAX};

pub const SESSION_TIMEOUT: &str = "consumer.session.timeout.ms";
pub const HEARTBEAT_INTERVAL: &str = "consumer.heartbeat.interval.ms";
pub const ASSIGNMENT_INTERVAL: &str = "consumer.assignment.interval.ms";
pub const SHARE_SESSION_TIMEOUT: &str = "share.session.timeout.ms";
pub const SHARE_HEARTBEAT_INTERVAL: &str = "share.heartbeat.interval.ms";
pub const SHARE_LOCK_DURATION: &str = "share.record.lock.duration.ms";
pub const SHARE_DELIVERIES: &str = "share.delivery.count.limit";
pub const SHARE_LOCKS: &str = "share.partition.max.record.locks";
pub const SHARE_OFFSET_RESET: &str = "share.auto.offset.reset";
pub const SHARE_ISOLATION: &str = "share.isolation.level";
pub const SHARE_RENEW: &str = "share.renew.acknowledge.enable";
pub const STREAMS_ASSIGNMENT_INTERVAL: &str = "streams.assignment.interval.ms";
pub const STREAMS_HEARTBEAT_INTERVAL: &str = "streams.heartbeat.interval.ms";
pub const STREAMS_INITIAL_DELAY: &str = "streams.initial.rebalance.delay.ms";
pub const STREAMS_STANDBYS: &str = "streams.num.standby.replicas";
pub const STREAMS_SESSION_TIMEOUT: &str = "streams.session.timeout.ms";

/// The prefix of an ISO 8601 duration in `share.auto.offset.reset`.
const BY_DURATION: &str = "by_duration:";

#[derive(Clone, Copy, Debug)]
pub struct GroupConfig {
    pub name: &'static str,
    pub default: &'static str,
    pub values: Values,
    pub documentation: &'static str,
}

/// The type and valid values of a group config.
#[derive(Clone, Copy, Debug)]
pub enum Values {
    Number {
        min: i32,
        max: i32,
    },
    OneOf(&'static [&'static str]),
    Flag,
    /// A [`Reset`].
    Offset,
}

macro_rules! group_configs {
    ($($name:ident $default:literal $values:expr, $documentation:literal;)*) => {
        /// All group configs. The bounds are wider than Kafka's defaults, because a gateway's small
        /// groups can afford to detect a failed member sooner.
        pub const GROUP_CONFIGS: &[GroupConfig] = &[$(GroupConfig {
            name: $name, default: $default, values: $values, documentation: $documentation,
        },)*];
    };
}

group_configs! {
    ASSIGNMENT_INTERVAL "0" Values::Number { min: 0, max: 15_000 },
        "The minimum time between assignment updates.";
    HEARTBEAT_INTERVAL "5000" Values::Number { min: 100, max: 15_000 },
        "The interval between heartbeats of group members.";
    SESSION_TIMEOUT "45000" Values::Number { min: 1_000, max: 1_800_000 },
        "A member that sends no heartbeat for this long is removed from the group.";
    SHARE_OFFSET_RESET "latest" Values::Offset,
        "Where a share group starts reading: earliest, latest, or by_duration:PnDTnHnMnS.";
    SHARE_DELIVERIES "5" Values::Number { min: 2, max: 10 },
        "The maximum number of delivery attempts for a record in the share group.";
    SHARE_HEARTBEAT_INTERVAL "5000" Values::Number { min: 100, max: 15_000 },
        "The interval between heartbeats of share group members.";
    SHARE_ISOLATION "read_uncommitted" Values::OneOf(&["read_committed", "read_uncommitted"]),
        "Whether the share group receives records of aborted transactions.";
    SHARE_LOCKS "2000" Values::Number { min: 100, max: 4_000 },
        "The maximum number of records per partition that members can hold at a time.";
    SHARE_LOCK_DURATION "30000" Values::Number { min: 1_000, max: 3_600_000 },
        "A record that is not acknowledged within this time is released for redelivery.";
    SHARE_RENEW "true" Values::Flag,
        "Whether members may renew their record locks.";
    SHARE_SESSION_TIMEOUT "45000" Values::Number { min: 1_000, max: 1_800_000 },
        "A member that sends no heartbeat for this long is removed from the share group.";
    STREAMS_ASSIGNMENT_INTERVAL "0" Values::Number { min: 0, max: 15_000 },
        "The minimum time between assignment updates of the streams group.";
    STREAMS_HEARTBEAT_INTERVAL "5000" Values::Number { min: 100, max: 15_000 },
        "The interval between heartbeats of streams group members.";
    STREAMS_INITIAL_DELAY "200" Values::Number { min: 0, max: 60_000 },
        "How long the first rebalance of the streams group waits for more members.";
    STREAMS_STANDBYS "0" Values::Number { min: 0, max: 2 },
        "The number of standby copies of each task's state on other instances.";
    STREAMS_SESSION_TIMEOUT "45000" Values::Number { min: 1_000, max: 1_800_000 },
        "A member that sends no heartbeat for this long is removed from the streams group.";
}

/// The position at which a share group starts reading a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reset {
    Earliest,
    Latest,
    /// At the first record that is at most this old, in milliseconds.
    ByDuration(i64),
}

impl Reset {
    fn parse(text: &str) -> Option<Reset> {
        match text {
            "earliest" => Some(Reset::Earliest),
            "latest" => Some(Reset::Latest),
            text => duration_ms(text.strip_prefix(BY_DURATION)?).map(Reset::ByDuration),
        }
    }
}

/// Parses a non-negative ISO 8601 duration into milliseconds. Accepts `PnDTnHnMn.nS`, like Java's
/// `Duration`.
fn duration_ms(text: &str) -> Option<i64> {
    let text = text.strip_prefix('P')?;
    let (days, time) = text.split_once('T').unwrap_or((text, ""));
    let mut total = 0.0f64;
    let parts = [(days, &[('D', 86_400.0)][..]), (time, &TIMES[..])];
    for (mut rest, units) in parts {
        for (unit, seconds) in units {
            if let Some((number, after)) = rest.split_once(*unit) {
                let is_number = |c: char| c.is_ascii_digit() || (*unit == 'S' && c == '.');
                let number = Some(number).filter(|it| it.chars().all(is_number))?;
                total += number.parse::<f64>().ok()? * seconds;
                rest = after;
            }
        }
        if !rest.is_empty() {
            return None;
        }
    }
    let has_parts = !days.is_empty() || !time.is_empty();
    has_parts.then_some((total * 1_000.0) as i64)
}

const TIMES: [(char, f64); 3] = [('H', 3_600.0), ('M', 60.0), ('S', 1.0)];

impl GroupConfig {
    /// The type as DescribeConfigs writes it (`DescribeConfigsResponse.ConfigType`).
    pub fn config_type(&self) -> i8 {
        match self.values {
            Values::Flag => 1,
            Values::OneOf(_) | Values::Offset => 2,
            Values::Number { .. } => 3,
        }
    }

    /// Validates a value and returns its normalised form. The error states the valid values.
    fn check(&self, value: &str) -> Result<String, String> {
        let (name, value) = (self.name, value.trim());
        match self.values {
            Values::Number { min, max } => {
                let number = value.parse::<i32>().ok().filter(|it| (min..=max).contains(it));
                let number = number.map(|number| number.to_string());
                number.ok_or_else(|| format!("{name} must be between {min} and {max}"))
            }
            Values::OneOf(values) if !values.contains(&value) => {
                Err(format!("{name} must be one of {}", values.join(", ")))
            }
            Values::Flag if !["true", "false"].contains(&value) => {
                Err(format!("{name} must be true or false"))
            }
            Values::Offset if Reset::parse(value).is_none() => Err(format!(
                "{name} must be earliest, latest, or {BY_DURATION} followed by an ISO 8601 duration"
            )),
            _ => Ok(value.into()),
        }
    }
}

impl Image {
    /// The effective value of a group's config.
    pub fn group_config(&self, group: &str, name: &str) -> &str {
        let set = self.group_configs.get(group).and_then(|set| set.get(name));
        let default =
            || GROUP_CONFIGS.iter().find(|it| it.name == name).map_or("", |it| it.default);
        set.map_or_else(default, String::as_str)
    }

    /// The effective value of a numeric group config.
    pub fn group_number(&self, group: &str, name: &str) -> i32 {
        self.group_config(group, name).parse().unwrap_or(0)
    }

    /// The position at which a share group starts reading.
    pub fn share_reset(&self, group: &str) -> Reset {
        Reset::parse(self.group_config(group, SHARE_OFFSET_RESET)).unwrap_or(Reset::Latest)
    }

    /// The explicitly set configs, by group id.
    pub fn group_configs(&self) -> impl Iterator<Item = (&str, &Configs)> {
        self.group_configs.iter().map(|(group, set)| (group.as_str(), set))
    }

    pub(super) fn apply_group_config(&mut self, group: &str, name: &str, value: Option<&str>) {
        let set = self.group_configs.entry(group.into()).or_default();
        configs::set(set, name, value);
        if set.is_empty() {
            self.group_configs.remove(group);
        }
    }
}

impl Plan<'_> {
    /// Changes individual configs of a group, atomically.
    pub fn alter_group(&mut self, group: &str, changes: &[Change]) -> Result<(), MetadataError> {
        let image = self.image();
        let invalid = |why| Err(MetadataError::new(ErrorCode::INVALID_CONFIG, why));
        if group.is_empty() || group.len() > TOPIC_NAME_BYTES_MAX {
            let why = format!(
                "To have configs, a group must have a name of 1 to {TOPIC_NAME_BYTES_MAX} bytes."
            );
            return Err(MetadataError::new(ErrorCode::INVALID_REQUEST, why));
        }
        let is_new = !image.group_configs.contains_key(group);
        if is_new && image.group_configs.len() >= GROUP_CONFIGS_MAX {
            return invalid(format!("At most {GROUP_CONFIGS_MAX} groups can have configs."));
        }
        let mut set = image.group_configs.get(group).cloned().unwrap_or_default();
        for (name, operation, value) in changes {
            let Some(config) = GROUP_CONFIGS.iter().find(|config| config.name == name) else {
                return invalid(format!("Unknown group config name: {name}"));
            };
            match (operation, value) {
                (ConfigOperation::Delete, _) => drop(set.remove(name)),
                (ConfigOperation::Set, Some(value)) => match config.check(value) {
                    Ok(value) => drop(set.insert(name.clone(), value)),
                    Err(why) => return invalid(why),
                },
                _ => return invalid(format!("{name} can only be set or deleted")),
            }
        }
        let of = |name: &str| {
            let value = set.get(name).map_or_else(|| image.group_config("", name), String::as_str);
            value.parse().unwrap_or(0)
        };
        for (timeout, interval) in [
            (SESSION_TIMEOUT, HEARTBEAT_INTERVAL),
            (SHARE_SESSION_TIMEOUT, SHARE_HEARTBEAT_INTERVAL),
            (STREAMS_SESSION_TIMEOUT, STREAMS_HEARTBEAT_INTERVAL),
        ] {
            if of(timeout) <= of(interval) {
                return invalid(format!("{timeout} must be greater than {interval}"));
            }
        }
        let records = changes.iter().map(|(name, ..)| Record::GroupConfig {
            group: group.into(),
            name: name.clone(),
            value: set.get(name).cloned(),
        });
        self.records.extend(records);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_as_java_writes_them() {
        let read = |text: &str| Reset::parse(&format!("by_duration:{text}"));
        assert_eq!(read("PT1H30M"), Some(Reset::ByDuration(5_400_000)));
        assert_eq!(read("P2DT0.5S"), Some(Reset::ByDuration(172_800_500)));
        assert_eq!(read("P1D"), Some(Reset::ByDuration(86_400_000)));
        for wrong in ["", "P", "PT", "1H", "PT-1H", "PT1H1H", "P1Y", "PT1.5H"] {
            assert_eq!(read(wrong), None, "{wrong}");
        }
        assert_eq!(Reset::parse("sometime"), None);
    }
}
