//! The records of `__cluster_metadata`, encoded with postcard in the entries of the quorum's log.
//!
//! postcard encodes a variant by its index, so new variants go at the end and existing fields never
//! change; a change of meaning needs a new variant. A new variant belongs to a new cluster level,
//! and is written only once the cluster has reached that level (`node::site::level`).

use super::PartitionState;
use super::quotas::{Entity, QuotaKey};
use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use weir_protocol::auth::scram::{Credential, Mechanism};
use weir_protocol::auth::{Access, Acl};
use weir_protocol::types::{BrokerEpoch, NodeId, PartitionNumber, TopicId};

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
    /// Adds partitions to a topic from `first_index` on, with their numbers in the flash log.
    Partitions {
        topic: TopicId,
        first_index: i32,
        numbers: Vec<PartitionNumber>,
    },
    /// Sets a topic config. `None` resets it to the default.
    TopicConfig {
        topic: TopicId,
        name: String,
        value: Option<String>,
    },
    TopicDeleted {
        id: TopicId,
    },
    /// Partition numbers below this one have been allocated.
    NextPartition {
        number: u32,
    },
    /// Producer ids below this one have been allocated.
    NextProducerId {
        id: i64,
    },
    /// Registers a gateway, which is fenced until it has caught up with the metadata. Its broker
    /// epoch is this record's position in the metadata log.
    Broker {
        node: NodeId,
        /// The id of its store (KIP-858). A changed id means that its earlier data is lost.
        directory: [u8; 16],
        /// The id of its process, new at each start.
        incarnation: [u8; 16],
        rack: Option<String>,
        /// The address advertised to clients.
        kafka: (String, u16),
        /// The address for other gateways.
        peer: (String, u16),
        /// Whether it holds partitions; a witness does not.
        broker: bool,
    },
    /// A gateway's broker epoch. Used in snapshots, where the registration's position is lost.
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
    /// Replaces the entire state of one partition.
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
    /// Sets a broker config at runtime. `None` resets it to the default.
    BrokerConfig {
        node: NodeId,
        name: String,
        value: Option<String>,
    },
    /// Level 2: raises the cluster's feature level, which every present and future gateway must
    /// support.
    Level {
        level: u16,
    },
    /// Level 3: sets a cluster-wide topic default, which `weir.toml` overrides. `None` removes it.
    TopicDefault {
        name: String,
        value: Option<String>,
    },
    /// Level 3: sets a client quota. `None` removes it.
    ClientQuota {
        entity: Entity,
        key: QuotaKey,
        /// The bits of an `f64`, because the float itself is not `Eq`.
        value: Option<u64>,
    },
    /// Level 4: sets a user's credential for one mechanism. `None` removes it.
    Credential {
        user: String,
        mechanism: Mechanism,
        credential: Option<Credential>,
    },
    /// Level 4: creates or deletes an ACL.
    Acl {
        acl: Acl,
        exists: bool,
    },
    /// Level 7: sets a group config. `None` resets it to the default.
    GroupConfig {
        group: String,
        name: String,
        value: Option<String>,
    },
}

/// The feature level of a cluster that has no [`Record::Level`].
pub const LEVEL_FIRST: u16 = 1;

/// The records that turn the users and ACLs `from` into `to`.
pub(crate) fn access_difference(from: &Access, to: &Access) -> Vec<Record> {
    let mut records = Vec::new();
    // Removals come first, since a changed password is one credential in place of another.
    for (has, lacks, exists) in [(from, to, false), (to, from, true)] {
        for (user, credentials) in &has.users {
            let others = lacks.users.get(user).map_or(&[][..], Vec::as_slice);
            let record = |credential: &Credential| Record::Credential {
                user: user.clone(),
                mechanism: credential.mechanism,
                credential: exists.then(|| credential.clone()),
            };
            records.extend(credentials.iter().filter(|it| !others.contains(it)).map(record));
        }
        let acls = has.acls.difference(&lacks.acls);
        records.extend(acls.map(|acl| Record::Acl { acl: acl.clone(), exists }));
    }
    records
}
