//! The cluster image: topics, partitions, configs and allocated ids.
//!
//! As in KRaft, the image is the result of applying the records of `__cluster_metadata`. It changes
//! only in [`Image::apply`], both at startup and while running.
//!
//! A [`Plan`] validates a client's or operator's request against the image and returns the records
//! that would fulfil it, without changing anything. The [`controller`] makes the decisions about
//! gateways and partitions.

mod brokers;
pub mod configs;
pub mod controller;
pub mod group_configs;
pub mod marks;
mod partition;
mod placement;
mod plan;
pub mod quotas;
mod record;
mod redundancy;
mod restore;
mod shortness;

pub use brokers::Broker;
pub use partition::PartitionState;
pub(crate) use plan::invalid;
pub use plan::{
    Change, ConfigOperation, CreatedTopic, MetadataError, NewTopic, Plan, TopicDefaults, check_name,
};
pub(crate) use record::access_difference;
pub use record::{LEVEL_FIRST, Record};
pub use redundancy::Redundancy;
pub use restore::{RestorePoint, epoch_by_clock};

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use configs::{Configs, Policy};
use core::ops::Bound;
use quotas::Quotas;
use weir_protocol::auth::Access;
use weir_protocol::small::SmallMap;
use weir_protocol::types::{BrokerEpoch, NodeId, PartitionNumber, TopicId};

/// The topic of committed offsets, which clients may read but not change.
pub const CONSUMER_OFFSETS: &str = "__consumer_offsets";

/// The topic of transaction state.
pub const TRANSACTION_STATE: &str = "__transaction_state";

/// A read-only topic config that is described only on request: see [`Topic::was_compacted`]. The
/// mirror uses it to tell the holes of compaction from those of damage.
pub const WAS_COMPACTED: &str = "weir.was.compacted";

/// From this cluster level on, snapshots carry [`WAS_COMPACTED`] among a topic's configs. An older
/// release would take it for a real config, and fail to replace the topic's configs.
const WAS_COMPACTED_LEVEL: u16 = 10;

/// Whether the topic holds the gateway's own group or transaction state.
pub fn is_internal(name: &str) -> bool {
    name == CONSUMER_OFFSETS || name == TRANSACTION_STATE
}

#[derive(Clone, Debug, PartialEq)]
pub struct Topic {
    pub id: TopicId,
    pub name: String,
    /// Partition numbers, by partition index.
    pub partitions: Vec<PartitionNumber>,
    /// The explicitly set configs. `policy` has the effective values.
    pub configs: Configs,
    pub policy: Policy,
    /// Whether `cleanup.policy` has included `compact` and then lost it.
    stopped_compacting: bool,
    /// See [`marks::PLACED`].
    pub is_placed: bool,
}

impl Topic {
    /// Whether `cleanup.policy` includes `compact`, or once did.
    pub fn was_compacted(&self) -> bool {
        self.stopped_compacting || self.policy.is_compacted()
    }

    fn update_policy(&mut self, defaults: &Configs) {
        let policy = Policy::new(&self.configs, defaults);
        self.stopped_compacting |= self.policy.is_compacted() && !policy.is_compacted();
        self.policy = policy;
    }

    pub fn partition(&self, index: i32) -> Option<PartitionNumber> {
        self.partitions.get(usize::try_from(index).ok()?).copied()
    }
}

/// The topic and index that a partition number in the flash log refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionOf {
    pub topic: TopicId,
    pub index: i32,
}

/// The cluster's metadata: the result of applying all metadata records.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Image {
    /// Topic defaults: from `weir.toml`, from the cluster, and the two merged.
    own_defaults: Configs,
    cluster_defaults: Configs,
    defaults: Configs,
    shortness: shortness::Shortness,
    /// Explicitly set configs, by group id.
    group_configs: SmallMap<String, Configs>,
    quotas: Quotas,
    /// Users and ACLs, shared copy-on-write with the code that authorizes requests.
    access: Arc<Access>,
    cluster_id: Option<TopicId>,
    topics: BTreeMap<TopicId, Topic>,
    names: BTreeMap<String, TopicId>,
    partitions: BTreeMap<PartitionNumber, PartitionOf>,
    states: BTreeMap<PartitionNumber, PartitionState>,
    /// An index of `states`: the partitions that each gateway has a replica of.
    replicas: SmallMap<NodeId, BTreeSet<PartitionNumber>>,
    brokers: SmallMap<NodeId, Broker>,
    voters: SmallMap<NodeId, [u8; 16]>,
    /// The lowest partition number that has never been allocated.
    next_partition: u32,
    /// The lowest producer id that has never been allocated.
    next_producer_id: i64,
    level: u16,
}

impl Image {
    /// Whether a user's topic deletes records after seven days only because nobody has chosen a
    /// time.
    pub fn has_kafkas_retention(&self, topic: &Topic) -> bool {
        let is_chosen =
            [&topic.configs, &self.defaults].iter().any(|it| it.contains_key("retention.ms"));
        !is_chosen
            && !topic.name.starts_with("__")
            && topic.policy.cleanup == weir_log::Cleanup::DELETE
    }

    /// Creates an empty image. `own_defaults` are the topic defaults from this gateway's
    /// `weir.toml`.
    pub fn new(own_defaults: Configs) -> Image {
        let next_partition = PartitionNumber::METADATA.0 + 1;
        let defaults = own_defaults.clone();
        Image { own_defaults, defaults, next_partition, level: LEVEL_FIRST, ..Image::default() }
    }

    /// Applies a record, which is the only way to change the image. `index` is the record's
    /// position in the metadata log, and becomes the broker epoch if it is a registration.
    /// Replaying all records changes nothing.
    pub fn apply(&mut self, record: &Record, index: u64) {
        match record {
            Record::Cluster { id } => self.cluster_id = Some(*id),
            Record::Topic { id, name, configs } => self.apply_topic(*id, name, configs),
            Record::Partitions { topic, first_index, numbers } => {
                self.apply_partitions(*topic, *first_index, numbers);
            }
            Record::TopicConfig { topic, name, value } => {
                self.apply_config(*topic, name, value.as_deref());
            }
            Record::TopicDeleted { id } => self.apply_topic_deleted(*id),
            Record::NextPartition { number } => {
                self.next_partition = self.next_partition.max(*number);
            }
            Record::NextProducerId { id } => {
                self.next_producer_id = self.next_producer_id.max(*id);
            }
            Record::Partition { topic, index, state } => {
                let topic = self.topics.get(topic);
                if let Some(number) = topic.and_then(|topic| topic.partition(*index)) {
                    self.set_state(number, state.clone());
                }
            }
            Record::Broker { .. }
            | Record::BrokerEpoch { .. }
            | Record::BrokerState { .. }
            | Record::BrokerConfig { .. }
            | Record::BrokerRemoved { .. } => self.apply_broker(record, index),
            Record::Voter { node, directory } => drop(self.voters.insert(*node, *directory)),
            Record::VoterRemoved { node } => drop(self.voters.remove(node)),
            Record::Level { level } => self.level = self.level.max(*level),
            Record::TopicDefault { name, value } => self.apply_default(name, value.as_deref()),
            Record::ClientQuota { entity, key, value } => {
                self.quotas.set(entity, *key, value.map(f64::from_bits));
            }
            Record::Credential { user, mechanism, credential } => {
                let access = Arc::make_mut(&mut self.access);
                match credential {
                    Some(credential) => access.set_credential(user, credential.clone()),
                    None => access.remove_credential(user, *mechanism),
                }
            }
            Record::Acl { acl, exists: true } => {
                Arc::make_mut(&mut self.access).acls.insert(acl.clone());
            }
            Record::Acl { acl, exists: false } => {
                Arc::make_mut(&mut self.access).acls.remove(acl);
            }
            Record::GroupConfig { group, name, value } => {
                self.apply_group_config(group, name, value.as_deref());
            }
        }
    }

    fn apply_default(&mut self, name: &str, value: Option<&str>) {
        configs::set(&mut self.cluster_defaults, name, value);
        self.defaults = self.cluster_defaults.clone();
        self.defaults.extend(self.own_defaults.clone());
        for topic in self.topics.values_mut() {
            topic.update_policy(&self.defaults);
        }
    }

    fn apply_broker(&mut self, record: &Record, index: u64) {
        match record.clone() {
            Record::Broker { node, directory, incarnation, rack, kafka, peer, broker } => {
                let broker = Broker {
                    node,
                    epoch: BrokerEpoch(index),
                    directory,
                    incarnation,
                    rack,
                    kafka,
                    peer,
                    holds_partitions: broker,
                    fenced: true,
                    draining: false,
                    configs: self.broker(node).map_or_else(Configs::new, |it| it.configs.clone()),
                };
                self.brokers.insert(node, broker);
            }
            Record::BrokerEpoch { node, epoch } => {
                if let Some(broker) = self.brokers.get_mut(&node) {
                    broker.epoch = epoch;
                }
            }
            Record::BrokerState { node, fenced, draining } => {
                if let Some(broker) = self.brokers.get_mut(&node) {
                    (broker.fenced, broker.draining) = (fenced, draining);
                }
            }
            Record::BrokerConfig { node, name, value } => {
                if let Some(broker) = self.brokers.get_mut(&node) {
                    if name == marks::SHORT {
                        self.shortness.apply_mark(node, value.as_deref());
                    }
                    configs::set(&mut broker.configs, &name, value.as_deref());
                }
            }
            Record::BrokerRemoved { node } => {
                self.shortness.apply_mark(node, None);
                self.brokers.remove(&node);
            }
            _ => {}
        }
    }

    fn apply_topic_deleted(&mut self, id: TopicId) {
        let Some(topic) = self.topics.remove(&id) else { return };
        self.names.remove(&topic.name);
        for number in topic.partitions {
            self.partitions.remove(&number);
            self.remove_state(number);
        }
    }

    fn apply_topic(&mut self, id: TopicId, name: &str, set: &[(String, String)]) {
        let mut configs = Configs::new();
        configs.extend(set.iter().cloned());
        let stopped_compacting = configs.remove(WAS_COMPACTED).is_some();
        let is_placed = configs.remove(marks::PLACED).is_some();
        let policy = Policy::new(&configs, &self.defaults);
        let partitions = self.topics.remove(&id).map_or_else(Vec::new, |topic| topic.partitions);
        self.names.insert(name.into(), id);
        let topic = Topic {
            id,
            name: name.into(),
            partitions,
            configs,
            policy,
            stopped_compacting,
            is_placed,
        };
        self.topics.insert(id, topic);
    }

    fn apply_partitions(&mut self, id: TopicId, first: i32, numbers: &[PartitionNumber]) {
        let Some(topic) = self.topics.get_mut(&id) else { return };
        for (index, number) in (first..).zip(numbers) {
            if usize::try_from(index) == Ok(topic.partitions.len()) {
                topic.partitions.push(*number);
                self.partitions.insert(*number, PartitionOf { topic: id, index });
            }
            self.next_partition = self.next_partition.max(number.0.saturating_add(1));
        }
    }

    fn apply_config(&mut self, id: TopicId, name: &str, value: Option<&str>) {
        let Some(topic) = self.topics.get_mut(&id) else { return };
        if name == marks::PLACED {
            topic.is_placed = value.is_some();
            return;
        }
        configs::set(&mut topic.configs, name, value);
        topic.update_policy(&self.defaults);
    }

    /// Records that rebuild this image. They replace the metadata log when it has grown long.
    pub fn snapshot(&self) -> Vec<Record> {
        let mut records = Vec::new();
        let level = self.level;
        records.extend((level > LEVEL_FIRST).then_some(Record::Level { level }));
        records.extend(self.cluster_id.map(|id| Record::Cluster { id }));
        records.push(Record::NextPartition { number: self.next_partition });
        records.push(Record::NextProducerId { id: self.next_producer_id });
        let voters = self.voters();
        records.extend(voters.map(|(node, directory)| Record::Voter { node, directory }));
        records.extend(self.brokers().flat_map(Broker::records));
        let defaults = self.cluster_defaults.clone().into_iter();
        let default = |(name, value)| Record::TopicDefault { name, value: Some(value) };
        records.extend(defaults.map(default));
        for (group, configs) in &self.group_configs {
            let config = |(name, value): (&String, &String)| Record::GroupConfig {
                group: group.clone(),
                name: name.clone(),
                value: Some(value.clone()),
            };
            records.extend(configs.iter().map(config));
        }
        records.extend(self.quotas.records());
        records.extend(access_difference(&Access::default(), &self.access));
        for topic in self.topics.values() {
            let mut configs = topic.configs.clone();
            if topic.stopped_compacting && level >= WAS_COMPACTED_LEVEL {
                configs.insert(WAS_COMPACTED.into(), "true".into());
            }
            configs.extend(topic.is_placed.then(|| (marks::PLACED.into(), "true".into())));
            records.push(Record::Topic {
                id: topic.id,
                name: topic.name.clone(),
                configs: configs.into_iter().collect(),
            });
            records.push(Record::Partitions {
                topic: topic.id,
                first_index: 0,
                numbers: topic.partitions.clone(),
            });
            for (index, number) in (0..).zip(&topic.partitions) {
                let state = self.state(*number).cloned();
                let record = |state| Record::Partition { topic: topic.id, index, state };
                records.extend(state.map(record));
            }
        }
        records
    }

    /// `None` before the cluster's first record.
    pub fn cluster_id(&self) -> Option<TopicId> {
        self.cluster_id
    }

    /// The cluster's feature level, which every gateway supports.
    pub fn level(&self) -> u16 {
        self.level
    }

    /// The effective topic defaults.
    pub fn defaults(&self) -> &Configs {
        &self.defaults
    }

    /// The topic defaults from this gateway's `weir.toml`, which override the cluster's.
    pub fn own_defaults(&self) -> &Configs {
        &self.own_defaults
    }

    /// The topic defaults that were set for the cluster at runtime.
    pub fn cluster_defaults(&self) -> &Configs {
        &self.cluster_defaults
    }

    /// The site's users and ACLs.
    pub fn access(&self) -> &Arc<Access> {
        &self.access
    }

    pub fn quotas(&self) -> &Quotas {
        &self.quotas
    }

    /// All topics, in order of their random ids.
    pub fn topics(&self) -> impl Iterator<Item = &Topic> {
        self.topics.values()
    }

    /// All topics, in name order.
    pub fn topics_by_name(&self) -> impl Iterator<Item = &Topic> {
        self.names.values().filter_map(|id| self.topics.get(id))
    }

    /// The topics whose names are at or after `name`, in name order.
    pub fn topics_from(&self, name: &str) -> impl Iterator<Item = &Topic> {
        let from = (Bound::Included(name), Bound::Unbounded);
        self.names.range::<str, _>(from).filter_map(|(_, id)| self.topics.get(id))
    }

    pub fn topic(&self, name: &str) -> Option<&Topic> {
        self.topics.get(self.names.get(name)?)
    }

    pub fn topic_by_id(&self, id: TopicId) -> Option<&Topic> {
        self.topics.get(&id)
    }

    pub fn partition_of(&self, number: PartitionNumber) -> Option<PartitionOf> {
        self.partitions.get(&number).copied()
    }

    pub fn topic_of(&self, number: PartitionNumber) -> Option<&Topic> {
        self.topic_by_id(self.partition_of(number)?.topic)
    }

    pub fn partitions_count(&self) -> usize {
        self.partitions.len()
    }

    pub fn next_producer_id(&self) -> i64 {
        self.next_producer_id
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
