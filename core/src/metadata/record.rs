//! The records of `__cluster_metadata`, encoded with postcard in the entries of the quorum's log.
//!
//! postcard encodes a variant by its index, so new variants go at the end and existing fields never
//! change; a change of meaning needs a new variant. A new variant belongs to a new cluster level,
//! and is written only once the cluster has reached that level (`node::site::level`).

use super::PartitionState;
use super::quotas::{Entity, QuotaKey};
use crate::auth::Acl;
use crate::auth::scram::{Credential, Mechanism};
use crate::types::{BrokerEpoch, NodeId, PartitionNumber, TopicId};
use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Record {
    /// The first record of a new cluster.
    Cluster {
        id: TopicId,
    },
    Topic {
        id: TopicId,
        name: String,
        configs: Vec<(String, String)>,
    },
    /// The partitions of a topic from this index on, by their numbers in the flash log.
    Partitions {
        topic: TopicId,
        first_index: i32,
        numbers: Vec<PartitionNumber>,
    },
    /// `None`: back to the default.
    TopicConfig {
        topic: TopicId,
        name: String,
        value: Option<String>,
    },
    TopicDeleted {
        id: TopicId,
    },
    /// Partition numbers below this one were given out.
    NextPartition {
        number: u32,
    },
    /// Producer ids below this one were given out.
    NextProducerId {
        id: i64,
    },
    /// A gateway has registered: it is fenced until it has shown that it follows the metadata. Its
    /// broker epoch is the position of this record in the metadata's log.
    Broker {
        node: NodeId,
        /// The store that its log is in (KIP-858). Another one than before: what it had is gone.
        directory: [u8; 16],
        /// Of the process: another one at each start.
        incarnation: [u8; 16],
        rack: Option<String>,
        /// Where clients are told to connect.
        kafka: (String, u16),
        /// Where the other gateways connect.
        peer: (String, u16),
        /// Whether it holds partitions; a witness does not.
        broker: bool,
    },
    /// The broker epoch that a gateway has, in a snapshot, where the position of its registration
    /// says nothing.
    BrokerEpoch {
        node: NodeId,
        epoch: BrokerEpoch,
    },
    BrokerState {
        node: NodeId,
        fenced: bool,
        draining: bool,
    },
    BrokerRemoved {
        node: NodeId,
    },
    /// The whole state of one partition, in place of the one before.
    Partition {
        topic: TopicId,
        index: i32,
        state: PartitionState,
    },
    /// A voter of the metadata quorum, and the store that it votes with.
    Voter {
        node: NodeId,
        directory: [u8; 16],
    },
    VoterRemoved {
        node: NodeId,
    },
    /// A config of a gateway that is changed while it runs. `None`: as by default.
    BrokerConfig {
        node: NodeId,
        name: String,
        value: Option<String>,
    },
    /// Level 2: every gateway knows what is of this level or below, and whoever joins has to.
    Level {
        level: u16,
    },
    /// Level 3: a topic config of all topics that do not set it, where `weir.toml` says nothing.
    /// `None`: as by default.
    TopicDefault {
        name: String,
        value: Option<String>,
    },
    /// Level 3: the quota of a client. `None`: it has none.
    ClientQuota {
        entity: Entity,
        key: QuotaKey,
        /// The bits of a float, which alone have an order.
        value: Option<u64>,
    },
    /// Level 4: what a user's password is checked with. `None`: not by this mechanism any more.
    Credential {
        user: String,
        mechanism: Mechanism,
        credential: Option<Credential>,
    },
    /// Level 4: an ACL that there is from now on, or is not.
    Acl {
        acl: Acl,
        exists: bool,
    },
    /// Level 7: a config of a consumer group. `None`: as by default.
    GroupConfig {
        group: String,
        name: String,
        value: Option<String>,
    },
}

/// The level of a cluster whose metadata says nothing of it.
pub const LEVEL_FIRST: u16 = 1;
