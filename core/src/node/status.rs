//! The node's status: the single source for the console, metrics and command line.
//!
//! It is built on request from the image, the log and the groups, so no duplicate counters need to
//! be maintained.

use super::Node;
use super::shrinking::{Shrinking, Shrunk};
use crate::group::MemberStatus;
use crate::metadata::{Redundancy, Topic};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use weir_protocol::error::ErrorCode;
use weir_protocol::small::SmallMap;
use weir_protocol::types::{PartitionNumber, is_reserved};
use weir_protocol::wire::ApiKey;

/// A snapshot of everything that the console, metrics and command line show.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    pub node: i32,
    /// Kafka's form of a cluster id: 22 characters of URL-safe base64. Empty until startup has
    /// finished.
    pub cluster_id: String,
    pub phase: Phase,
    /// The last wall clock reading, in milliseconds since 1970, and whether it is trusted.
    pub wall_clock_ms: Option<i64>,
    pub clock_trusted: bool,
    /// A gateway that cannot reach its site's controller leads no partitions.
    pub controller_reachable: bool,
    /// The gateways that the controller has fenced.
    pub gateways_offline: Vec<i32>,
    /// The quorum has one voter, although several are configured and the site has other gateways.
    pub lacks_voters: bool,
    /// The failures that the site can bear. `None` on a standalone gateway, and during startup.
    pub redundancy: Option<Redundancy>,
    /// Whether the site moves replicas and votes by itself.
    pub heals: bool,
    /// The records that this gateway has yet to copy for the replicas that are being added to it.
    pub records_to_copy: u64,
    /// The partitions of the site that have no leader.
    pub partitions_without_leader: u64,
    /// The under-replicated partitions among those that this gateway holds.
    pub partitions_out_of_sync: u64,
    /// The topics that have fewer replicas than their `min.insync.replicas`.
    pub topics_short_of_replicas: u64,
    pub topics: Vec<TopicStatus>,
    pub groups: Vec<GroupStatus>,
    pub connections: Vec<ConnectionStatus>,
    pub requests: Vec<ApiStatus>,
    pub fetch_sessions: u64,
    /// Delayed requests: produces waiting for a flush, and fetches waiting for records or the disk.
    pub produces_waiting: u64,
    pub fetches_waiting: u64,
    /// Counts since startup: lost ranges that were repaired from another gateway, and damaged
    /// replicas that were reset and fetched again.
    pub repairs: u64,
    pub refills: u64,
    /// Acknowledged commit groups that were damaged or missing at startup.
    pub lost_groups: u64,
    /// Batches with `acks=0` that were rejected, except by an ACL. They are not sent again.
    pub dropped_batches: u64,
    /// Places at which this start or a reader has found damaged records that have no other replica.
    pub damage_found: u64,
    /// Times that a partition has lost committed records to a new leader that lacks them.
    pub rollbacks: u64,
    /// Records that share groups have given up at their delivery limit.
    pub undeliverable_records: u64,
    /// The time that the commit in flight has taken so far, if there is one.
    pub commit_ms: Option<u64>,
    pub log: weir_log::Stats,
    pub wearers: super::Wearers,
}

/// The phase of a node's lifecycle.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// The log reads headers, the checkpoint and the tails.
    #[default]
    Opening,
    /// The internal partitions are read back into memory.
    Replaying,
    Serving,
    Stopping,
    Stopped,
    /// The log could not be opened.
    Refused,
    /// The device accepts no writes. Stored records are still served. If the cause is a full disk,
    /// the phase ends when the disk has space again.
    Fenced,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TopicStatus {
    pub name: String,
    /// Kafka's form of a topic id: 22 characters of URL-safe base64.
    pub id: String,
    /// Whether gateways use the topic for their own state.
    pub internal: bool,
    #[serde(skip)]
    pub is_compacted: bool,
    /// By partition index.
    pub partitions: Vec<PartitionStatus>,
    /// How far back this gateway's records reach, and will in the long run. `None` for a topic that
    /// is compacted or empty.
    pub history_seconds: Option<u64>,
    pub forecast_seconds: Option<u64>,
    /// Set if the log has evicted more of the topic than has arrived.
    pub shrunk: Option<Shrunk>,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PartitionStatus {
    /// The partition's number in the flash log, as `weir log dump` shows it.
    pub number: u32,
    /// This gateway is not a replica, so the figures below are unknown.
    pub remote: bool,
    pub log_start: i64,
    pub log_end: i64,
    /// Records below this offset are on flash, and visible to consumers.
    pub durable_end: i64,
    pub bytes: u64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupStatus {
    pub id: String,
    /// Kafka's name of the state: Empty, PreparingRebalance, CompletingRebalance, Stable; of a
    /// consumer group (KIP-848) Empty, Assigning, Reconciling, Stable.
    pub state: String,
    pub protocol_type: String,
    /// The assignor that the members agreed on.
    pub protocol: String,
    pub generation: i32,
    pub members: Vec<MemberStatus>,
    pub offsets: Vec<OffsetStatus>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct OffsetStatus {
    pub topic: String,
    pub partition: i32,
    pub committed: i64,
    /// Records between the committed offset and the durable end. Negative, and absent in JSON, if
    /// the end is not known.
    #[serde(default = "unknown", skip_serializing_if = "is_unknown")]
    pub lag: i64,
    /// The age of the oldest of these records. The node leaves this empty; the code that shows the
    /// status reads the record to fill it in.
    pub oldest_waiting_ms: Option<u64>,
}

fn unknown() -> i64 {
    -1
}

fn is_unknown(lag: &i64) -> bool {
    *lag < 0
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ConnectionStatus {
    pub id: u64,
    pub client_id: String,
    /// Name and version that the client stated in ApiVersions.
    pub software: String,
    pub requests: u64,
    pub requests_waiting: u64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ApiStatus {
    /// Kafka's name of the API, as `Produce`.
    pub api: String,
    pub requests: u64,
    /// Error counts by Kafka's error name. A fetch of five partitions may count five errors.
    pub errors: Vec<(String, u64)>,
}

/// Request and error counts by API.
#[derive(Debug, Default)]
pub(super) struct Counts {
    by_api: SmallMap<ApiKey, Count>,
    /// See [`Status::dropped_batches`].
    pub dropped_batches: u64,
    pub shrinking: Shrinking,
    /// See [`Status::rollbacks`].
    pub rollbacks: u64,
}

#[derive(Debug, Default)]
struct Count {
    requests: u64,
    errors: SmallMap<ErrorCode, u64>,
}

impl Counts {
    pub fn request(&mut self, api: ApiKey) {
        self.by_api.entry(api).or_default().requests += 1;
    }

    /// Counts the error code of a response. `NONE` is ignored.
    pub fn error(&mut self, api: ApiKey, code: ErrorCode) {
        if code.is_error() {
            *self.by_api.entry(api).or_default().errors.entry(code).or_default() += 1;
        }
    }

    fn status(&self) -> Vec<ApiStatus> {
        let api = |(api, count): (&ApiKey, &Count)| ApiStatus {
            api: api.name().into(),
            requests: count.requests,
            errors: count.errors.iter().map(|(code, n)| (code.name().into(), *n)).collect(),
        };
        self.by_api.iter().map(api).collect()
    }
}

impl Node {
    /// A number that changes whenever the node's metadata does.
    pub fn metadata_index(&self) -> u64 {
        self.site.applied
    }

    /// Returns the flash log, for example to copy it.
    pub fn log(&self) -> &weir_log::Log {
        &self.log
    }

    pub fn id(&self) -> weir_protocol::types::NodeId {
        self.settings.node
    }

    /// Returns the number of gateways in the site.
    pub fn gateways(&self) -> usize {
        self.image.brokers().count()
    }

    /// Returns the bytes of frames that are waiting in memory to be written to flash.
    pub fn pending_bytes(&self) -> usize {
        self.log.pending_bytes()
    }

    pub fn status(&self) -> Status {
        let held = || {
            let held = self.image.replicas_on(self.settings.node);
            held.filter_map(|number| Some((number, self.image.state(number)?)))
        };
        let out_of_sync = held().filter(|(_, state)| state.isr.len() < state.replicas.len());
        let only_copies = held().filter(|(_, state)| state.replicas.len() == 1);
        let only_copies = only_copies.filter_map(|(number, _)| self.log.partition(number));
        let without_leader = self.image.states().filter(|(_, state)| state.leader.is_none());
        let short = self.image.topics().filter(|topic| self.is_short_of_replicas(topic));
        // A gateway that is starting has not heard yet which of the others are back.
        let offline = self.image.brokers().filter(|it| it.fenced && self.start.is_joined());
        let is_site = self.start.is_joined() && self.gateways().max(self.settings.voters.len()) > 1;
        let added = held().filter(|(_, state)| state.adding.contains(&self.settings.node));
        let to_copy = added.filter_map(|(number, _)| {
            let end = self.log.partition(number)?.log_end;
            u64::try_from(self.replicas.high_watermark(number).0 - end.0).ok()
        });
        let (log, histories) = (self.log.stats(), self.log.histories());
        let topic = |topic: &Topic| {
            let history = topic.partitions.first().and_then(|first| histories.get(first));
            self.topic_status(topic, history.copied().unwrap_or_default())
        };
        let commit = self.log.committing_since().map(|since| self.timers.now().since(since));
        Status {
            node: self.settings.node.0,
            cluster_id: self.image.cluster_id().map_or_else(String::new, |id| id.to_string()),
            phase: self.phase,
            wall_clock_ms: self.clock.reading.map(|reading| reading.0),
            clock_trusted: self.clock.trusted,
            controller_reachable: !self.replicas.cut_off,
            gateways_offline: offline.map(|broker| broker.node.0).collect(),
            lacks_voters: self.lacks_voters(),
            redundancy: is_site.then(|| self.site.redundancy(&self.image)),
            heals: self.settings.healing.applies_to(&self.image),
            records_to_copy: to_copy.sum(),
            partitions_without_leader: without_leader.count() as u64,
            partitions_out_of_sync: out_of_sync.count() as u64,
            topics_short_of_replicas: short.count() as u64,
            topics: self.image.topics_by_name().map(topic).collect(),
            groups: self.groups_status(),
            connections: self.connections_status(),
            requests: self.counts.status(),
            fetch_sessions: self.fetches.sessions() as u64,
            produces_waiting: self.produces.len() as u64,
            fetches_waiting: self.fetches.len() as u64,
            repairs: self.replicas.repairs,
            refills: self.replicas.refills,
            lost_groups: log.damaged_groups + self.start.missing_groups,
            dropped_batches: self.counts.dropped_batches,
            damage_found: only_copies.map(|view| view.damage_found as u64).sum(),
            rollbacks: self.counts.rollbacks,
            undeliverable_records: self.shares.undeliverable(),
            commit_ms: commit.map(|time| time.0 / 1_000_000),
            log,
            wearers: super::Wearers::of(&self.log, &self.image),
        }
    }

    fn lacks_voters(&self) -> bool {
        let has_one = self.site.quorum().is_some_and(|quorum| quorum.members().voters.len() == 1);
        has_one && self.settings.voters.len() > 1 && self.gateways() > 1
    }

    /// Whether `acks=all` is satisfied with fewer copies than a user's topic asks for.
    fn is_short_of_replicas(&self, topic: &Topic) -> bool {
        let mut states = topic.partitions.iter().filter_map(|number| self.image.state(*number));
        !is_reserved(&topic.name)
            && states.any(|state| state.replicas.len() < topic.policy.min_insync_replicas)
    }

    fn topic_status(&self, topic: &Topic, history: weir_log::HistoryStats) -> TopicStatus {
        let partition = |&number: &PartitionNumber| {
            let state = self.image.state(number);
            let remote = state.is_some_and(|state| !state.is_replica(self.settings.node));
            let empty = PartitionStatus { number: number.0, remote, ..Default::default() };
            self.log.partition(number).map_or(empty, |view| PartitionStatus {
                log_start: view.log_start.0,
                log_end: view.log_end.0,
                durable_end: view.durable_end.0,
                bytes: view.bytes,
                ..empty
            })
        };
        TopicStatus {
            name: topic.name.clone(),
            id: topic.id.to_string(),
            internal: is_reserved(&topic.name),
            is_compacted: topic.policy.cleanup.compact.is_some(),
            partitions: topic.partitions.iter().map(partition).collect(),
            history_seconds: history.seconds,
            forecast_seconds: history.forecast_seconds,
            shrunk: self.counts.shrinking.of(topic),
        }
    }

    fn connections_status(&self) -> Vec<ConnectionStatus> {
        let connections = self.connections.iter().map(|(id, connection)| ConnectionStatus {
            id: id.0,
            client_id: connection.client_id.clone(),
            software: connection.software.clone(),
            requests: connection.requests,
            requests_waiting: connection.waiting() as u64,
        });
        connections.collect()
    }
}
