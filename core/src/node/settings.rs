//! The settings that a node is started with.

use super::{History, Release};
use crate::metadata::TopicDefaults;
use crate::metadata::controller::Healing;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use weir_log::{FlushCap, MaintenanceSettings, Start};
use weir_protocol::auth::Local;
use weir_protocol::auth::scram::Nonces;
use weir_protocol::limits::ReplicaLimits;
use weir_protocol::types::{Nanos, NodeId};

#[derive(Clone, Debug)]
pub struct Settings {
    pub node: NodeId,
    pub rack: Option<String>,
    /// The address that clients are told to connect to: `kafka.advertise`.
    pub advertised_host: String,
    pub advertised_port: u16,
    /// The same for clients of the TLS listener, if there is one.
    pub advertised_tls: Option<TlsAddress>,
    pub start: Start,
    pub history: History,
    pub medium_bytes: u64,
    pub flush_cap: Option<FlushCap>,
    pub flush_window: Nanos,
    /// The maximum time that records without an acknowledgement stay in memory. Zero disables lazy
    /// flushing.
    pub flush_interval: Nanos,
    pub upkeep: MaintenanceSettings,
    pub checkpoint_bytes: u64,
    pub tail_cache_bytes: usize,
    pub footer_cache_bytes: usize,
    pub index_runs_max: u32,
    /// `[topic_defaults]`: Kafka's topic configs by name, for topics that do not set them. Values
    /// from a user must first be checked with [`crate::metadata::configs::validate`].
    pub topic_defaults: BTreeMap<String, String>,
    /// Kafka's `num.partitions`, `default.replication.factor` (`None`: the number of gateways, at
    /// most 3) and `auto.create.topics.enable`.
    pub num_partitions: i32,
    pub default_replication_factor: Option<i16>,
    pub auto_create_topics: bool,
    /// The cluster's voters: `cluster.voters`. Empty for a standalone gateway.
    pub voters: Vec<NodeId>,
    pub healing: Healing,
    /// Whether this gateway holds partitions. A voter that does not is a witness.
    pub holds_partitions: bool,
    /// The address at which other gateways reach this one: `peer.advertise`.
    pub peer_address: (String, u16),
    pub release: Release,
    /// The users and ACLs from this gateway's configuration.
    pub local_access: Arc<Local>,
    pub replica_limits: ReplicaLimits,
    #[doc(hidden)]
    pub unguarded: Unguarded,
    /// Seed of the node's random numbers: topic ids, member ids.
    pub seed: u64,
    /// The source of server nonces for SCRAM.
    pub nonces: Nonces,
}

/// The advertised address of the TLS listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsAddress {
    /// `None`: each client is told the host that it connected to.
    pub host: Option<String>,
    pub port: u16,
}

/// Injected faults. Each disables a safeguard, so that the simulation can prove that it detects the
/// consequences. Not for production use.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Unguarded {
    /// A damaged replica reports all of its records as durable.
    pub whole_while_damaged: bool,
    /// Lost ranges are requested before the logs are known to match.
    pub unmatched_ranges: bool,
    /// Lost ranges are requested even if the feature level does not support that.
    pub ranges_at_any_level: bool,
    /// A lost range is repaired by fetching the entire partition again.
    pub whole_partitions: bool,
    /// The only in-sync replica serves past a lost range, even if another replica may have it.
    pub past_what_is_lost: bool,
    /// Deleting a topic drops all partitions that are not in the image.
    pub drops_unknown: bool,
    /// DeleteRecords responds before the deletion is durable.
    pub answers_deletions_early: bool,
    /// Transaction markers are acknowledged without being written.
    pub loses_markers: bool,
    /// A power cut may keep records of a transaction and lose the coordinator's record before them.
    pub disorders_transactions: bool,
    /// The controller drops a leaving gateway's replica although another one is out of sync.
    pub drops_replicas_early: bool,
    /// Leaders do not report the replicas that have a short history.
    pub ignores_histories: bool,
    /// The controller does not wait for gateways whose fate is in doubt.
    pub leaves_one_by_one: bool,
    /// The faults injected into the log.
    pub log: weir_log::Faults,
}

impl Settings {
    pub(super) fn new_topics(&self) -> TopicDefaults {
        let (partitions, factor) = (self.num_partitions, self.default_replication_factor);
        TopicDefaults { partitions, replication_factor: factor }
    }
}
