//! The status of a gateway, and the rules that decide whether it is healthy.
//!
//! The gateway serializes [`Status`] at `/api/v1/status` and the CLI deserializes it, so the two
//! may be different releases. The JSON keys are a published interface.

mod clock;
pub mod health;
pub mod history;
pub mod losses;
pub mod outages;
mod parse;
pub mod problem_log;
mod process;
pub mod raised_alarms;
pub mod rates;
pub mod readiness;
#[cfg(test)]
mod tests;

pub use process::Process;

use serde::{Deserialize, Serialize};
use weir_admin::groups::is_bookmark;
use weir_admin::text::units::format_seconds;
use weir_core::node::{GroupStatus, Phase, TopicStatus};
use weir_log::{Stats, YEAR_SECONDS};
use weir_mirror::{Direction, RouteStatus, State};
use weir_net::text::{Replacement, first_chars, is_control_or_bidi, replace_controls};
use weir_protocol::small::SmallMap;
use weir_sink::SinkStatus;

/// A snapshot of the node, MQTT, the mirrors and the process. Read one from another gateway with
/// [`Status::from_json`].
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    pub version: String,
    /// Whether the gateway can take readings.
    pub serving: bool,
    /// True from the end of startup to the start of shutdown. Even if the gateway is not `serving`,
    /// it then delivers and mirrors what it can.
    pub accepts_clients: bool,
    /// True while a starting gateway serves its MQTT devices, and other clients wait for its site.
    pub started_alone: bool,
    /// The gateway's own verdict, which only `/api/v1/status` includes. See [`health::reported`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problems: Option<Vec<health::Problem>>,
    pub losses: Vec<losses::Loss>,
    /// The problems that may still pass by themselves. See [`health::Onsets`].
    #[serde(skip)]
    pub recent_problems: Vec<losses::Subject>,
    /// `None` unless the MQTT broker has stopped responding.
    pub mqtt_silent_seconds: Option<u64>,
    pub uptime_seconds: u64,
    pub process: Process,
    /// TCP connections of Kafka clients.
    pub kafka_connections: usize,
    /// Bytes of requests that are being received or handled.
    pub request_bytes: usize,
    #[serde(flatten)]
    pub node: weir_core::node::Status,
    pub relayed_links: Vec<RelayedLink>,
    /// One for each connected gateway of the site.
    pub clock_offsets: Vec<ClockOffset>,
    /// The gateways that have joined the site, including this one; 0 without a site.
    pub site_gateways: usize,
    /// The reasons why this gateway and others refuse each other's connections.
    pub refusals: Vec<String>,
    /// The reason why the token in `cluster.join` has not been redeemed.
    pub join_error: Option<String>,
    pub differences: Vec<Difference>,
    /// Age of each topic's newest record, by topic name. Topics with an unknown age are omitted.
    pub newest_record_ms: SmallMap<String, u64>,
    /// Time until records expire early for lack of space; `None` if none are going to.
    pub log_full_in_seconds: Option<u64>,
    pub index: IndexStatus,
    pub mqtt: Option<weir_mqtt::Status>,
    /// The `topic` of each downlink.
    pub downlinks: Vec<String>,
    pub shadowed_rules: Vec<weir_mqtt::Shadowed>,
    pub mirror: weir_mirror::Status,
    pub queries: Vec<weir_sql::QueryStatus>,
    /// The site's alarms. See [`raised_alarms`] before passing them on.
    pub raised_alarms: weir_sql::Alarms,
    /// Whether `raised_alarms` covers only the queries whose results the client may read.
    pub raised_alarms_restricted: bool,
    pub sinks: Vec<weir_sink::SinkStatus>,
    /// `None` if the schema registry is off.
    pub schemas: Option<weir_schema::Status>,
    /// `None` unless the site has a name.
    pub fleet: Option<weir_mirror::fleet::Status>,
    /// `None` unless the card waits to be approved.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub joining: Option<weir_mirror::fleet::Joining>,
    /// Describes the lines of `fleet.order_keys` that cannot be used.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub key_remarks: Vec<String>,
    pub certificates: Vec<crate::tls::Expiry>,
    /// The time since the system's CAs were updated; `None` unless a mirror trusts them.
    pub system_ca_age_seconds: Option<u64>,
    /// `None` unless the gateway runs in safe mode.
    pub safe_mode: Option<SafeMode>,
    /// `None` if the gateway runs a release that has no memory budget.
    pub memory_budget: Option<MemoryBudget>,
    /// The reason why the configuration does not fit the memory, as a clause; `None` if it fits.
    pub memory_shortfall: Option<String>,
    /// The reason for each file whose previous version has stayed in force.
    pub refused_files: Vec<String>,
    /// Whether logins are required only because they were before the configuration was lost.
    pub logins_inherited: bool,
    pub incidents: weir_net::incidents::Incidents,
    #[serde(skip)]
    pub unknown: UnknownStates,
}

/// The progress of the index that speeds up reading old records.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct IndexStatus {
    pub waiting_records: u64,
    /// The reason why it cannot be written.
    pub error: Option<String>,
}

/// A gateway whose direct link from this one is broken, and the gateway that relays its traffic.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RelayedLink {
    pub node: i32,
    pub relay: i32,
}

/// A setting that another gateway of the site does not share. A value is empty if it is not set.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Difference {
    pub node: i32,
    pub key: String,
    pub here: String,
    pub there: String,
}

/// The wall clock of another gateway, compared with this one's.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ClockOffset {
    pub node: i32,
    /// Negative if that clock is behind.
    pub ahead_ms: i64,
}

/// The state of a gateway that has paused its queries, sinks and registry after repeated crashes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SafeMode {
    /// Why the gateway started in safe mode, as a clause without a full stop.
    pub reason: String,
}

/// The memory that queries, sinks, exports, the console and the registry share.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MemoryBudget {
    pub limit_bytes: u64,
    pub reserved_bytes: u64,
    /// Reservations that are waiting for memory now.
    pub waiting: u64,
    /// How long the oldest of them has waited; `None` if none waits.
    pub longest_wait_ms: Option<u64>,
    /// Reservations that have been refused since startup.
    pub refusals: u64,
    /// The time since the last of them.
    pub since_refusal_ms: Option<u64>,
}

/// The kinds of parts that have problems or a history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// The log and the card that holds it.
    Storage,
    /// Replication between the gateways of a site.
    Site,
    Certificate,
    /// The MQTT broker.
    Mqtt,
    Source,
    Query,
    Group,
    Mirror,
    /// All mirrors together.
    Uplink,
    Sink,
    Sensor,
    /// The gateway as a whole, or a kind of a newer release.
    #[default]
    #[serde(other)]
    Gateway,
}

/// States that a newer gateway reported and this release does not know. The corresponding fields
/// of the status hold their defaults.
#[derive(Debug, Default, PartialEq)]
pub struct UnknownStates {
    phase: Option<String>,
    pressure: Option<String>,
    /// By mirror name.
    mirrors: SmallMap<String, String>,
}

impl Status {
    /// The phase, spelled as in the JSON.
    pub fn phase_name(&self) -> &str {
        self.unknown.phase.as_deref().unwrap_or(match self.node.phase {
            Phase::Opening => "opening",
            Phase::Replaying => "replaying",
            Phase::Serving => "serving",
            Phase::Stopping => "stopping",
            Phase::Stopped => "stopped",
            Phase::Refused => "refused",
            Phase::Fenced => "fenced",
        })
    }

    /// The phase for display. It says "serving" only if the gateway can take readings.
    pub fn condition(&self) -> &str {
        match self.phase_name() {
            "serving" if self.accepts_clients && !self.serving => "not taking readings",
            "serving" if self.cut().is_some_and(|cut| !cut.merging) => "serving alone",
            "replaying" if self.started_alone && self.serving => "serving alone",
            "replaying" if self.started_alone => "not taking readings",
            name => name,
        }
    }

    /// Present while MQTT devices are served without the site, and until their records are merged.
    pub fn cut(&self) -> Option<&weir_mqtt::CutStatus> {
        self.mqtt.as_ref()?.cut.as_ref()
    }

    /// `fleet.name`, if the site has one.
    pub fn site(&self) -> Option<&str> {
        self.fleet.as_ref().map(|fleet| fleet.name.as_str())
    }

    /// The state of a mirror, for display.
    pub fn mirror_state_name(&self, route: &RouteStatus) -> &str {
        let known = match route.state {
            State::Connecting => "connecting",
            State::Streaming => "streaming",
            State::BackingOff { .. } => "retrying",
            State::Paused => "paused",
            State::Standby => "standby",
            State::OverBudget => "over budget",
        };
        self.unknown.mirrors.get(&route.name).map_or(known, String::as_str)
    }

    /// All topics except the internal ones, sorted by name.
    pub fn user_topics(&self) -> impl Iterator<Item = &TopicStatus> {
        self.node.topics.iter().filter(|topic| !topic.internal)
    }

    /// All groups except those in which sinks, MQTT brokers and mirrors keep their positions.
    pub fn user_groups(&self) -> impl Iterator<Item = &GroupStatus> {
        self.node.groups.iter().filter(|group| {
            let holds_positions = is_bookmark(&group.id) || group.id.starts_with("weir.sink.");
            !(holds_positions && group.members.is_empty())
        })
    }

    /// The sink that keeps its position in a group.
    pub fn sink_of_group(&self, id: &str) -> Option<&SinkStatus> {
        let name = id.strip_prefix("weir.sink.")?;
        self.sinks.iter().find(|sink| sink.name == name)
    }

    /// Records ever written to the user topics.
    pub fn records_written(&self) -> u64 {
        self.user_topics().map(|topic| TopicTotals::of(topic).written).sum()
    }

    /// Records ever written to one topic; 0 if it does not exist.
    pub fn records_written_to(&self, name: &str) -> u64 {
        let topics = &self.node.topics;
        let found = topics.binary_search_by(|topic| topic.name.as_str().cmp(name));
        found.map_or(0, |index| TopicTotals::of(&topics[index]).written)
    }

    /// MQTT publishes accepted since startup, at any QoS.
    pub fn mqtt_publishes(&self) -> u64 {
        self.mqtt.as_ref().map_or(0, |mqtt| mqtt.publishes.iter().sum())
    }

    pub fn mqtt_connections(&self) -> u64 {
        self.mqtt.as_ref().map_or(0, |mqtt| mqtt.connections)
    }
}

/// Sums over the partitions of a topic on this gateway.
#[derive(Default)]
pub struct TopicTotals {
    /// Records ever written, including deleted ones.
    pub written: u64,
    /// Records between the log start offset and the log end offset.
    pub records: u64,
    pub bytes: u64,
    /// Whether other gateways hold partitions that the sums leave out.
    is_partial: bool,
}

impl TopicTotals {
    pub fn of(topic: &TopicStatus) -> TopicTotals {
        let mut totals = TopicTotals::default();
        for partition in &topic.partitions {
            totals.written += partition.log_end.max(0) as u64;
            totals.records += partition.log_end.saturating_sub(partition.log_start).max(0) as u64;
            totals.bytes += partition.bytes;
            totals.is_partial |= partition.remote;
        }
        totals
    }

    /// Whether the sums are those of the whole topic.
    pub fn is_complete(&self) -> bool {
        !self.is_partial
    }
}

/// The lag of a consumer group over all its partitions.
pub struct GroupLag {
    pub records: i64,
    /// Age of the oldest unread record, if it is known.
    pub oldest_waiting_ms: Option<u64>,
}

impl GroupLag {
    /// Returns `None` if the lag is unknown: on any partition, or because nothing is committed.
    pub fn of(group: &GroupStatus) -> Option<GroupLag> {
        /// An age this high says that the group is late, even if another partition is later still.
        const LATE_MS: u64 = 60_000;
        let offsets = &group.offsets;
        let has_all_ages = offsets.iter().all(|it| it.lag == 0 || it.oldest_waiting_ms.is_some());
        let oldest_ms = offsets.iter().filter_map(|offset| offset.oldest_waiting_ms).max();
        (!offsets.is_empty() && offsets.iter().all(|offset| offset.lag >= 0)).then(|| GroupLag {
            records: offsets.iter().map(|offset| offset.lag).sum(),
            oldest_waiting_ms: oldest_ms.filter(|ms| has_all_ages || *ms >= LATE_MS),
        })
    }
}

/// The records that a mirror has not copied yet; `None` if this gateway does not know.
pub fn mirror_backlog(route: &RouteStatus) -> Option<u64> {
    let is_measured = match route.direction {
        Direction::Up => route.state != State::Standby,
        // The records wait at the centre.
        Direction::Down => route.state == State::Streaming,
    };
    u64::try_from(route.lag).ok().filter(|_| is_measured && !route.partitions.is_empty())
}

/// Shortens a name or an error from outside, and replaces the characters that control a terminal or
/// the direction of text.
pub fn excerpt(text: &str, characters_max: usize) -> String {
    let start = first_chars(text, characters_max);
    let line = start.replace(['\n', '\r', '\t'], " ");
    let excerpt = replace_controls(&line, is_control_or_bidi, Replacement::MARK);
    if start.len() < text.len() { excerpt + "…" } else { excerpt }
}

/// The direction of a mirror, spelled as in the configuration.
pub fn direction_name(route: &RouteStatus) -> &'static str {
    match route.direction {
        Direction::Up => "up",
        Direction::Down => "down",
    }
}

/// The duration of the last flush, for display; `None` if there has been none.
pub fn last_flush(log: &Stats) -> Option<String> {
    (log.flushes > 0).then(|| format!("{:.1} ms", log.flush_ns_last as f64 / 1e6))
}

/// How far back the main topic's records reach, and how far they will at the present rate, for
/// display.
pub fn history_spans(log: &Stats) -> [Option<String>; 2] {
    let limit = if log.history.is_limited_by_retention { " (retention)" } else { "" };
    let forecast = log.history.forecast_seconds.map(|it| history_span(it) + limit);
    [log.history.seconds.map(history_span), forecast]
}

pub fn history_span(seconds: u64) -> String {
    match seconds as f64 / YEAR_SECONDS as f64 {
        100.0.. => "over 100 years".into(),
        years @ 2.0.. => format!("{years:.1} years"),
        _ => format_seconds(seconds),
    }
}

/// The size of the flash log.
pub fn log_bytes(log: &Stats) -> u64 {
    u64::from(log.slots).saturating_mul(log.slot_bytes)
}

/// The free space in the flash log.
pub fn log_free_bytes(log: &Stats) -> u64 {
    u64::from(log.slots_free).saturating_mul(log.slot_bytes)
}
