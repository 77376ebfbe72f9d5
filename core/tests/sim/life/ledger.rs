//! The record of everything acknowledged to one user: topics with their ids and configs, records,
//! deletions, and group offsets.

use crate::client::Target;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use weir_protocol::batch::ProducerStamp;
use weir_protocol::types::TopicId;

#[derive(Clone, Debug, Default)]
pub struct Ledger {
    pub topics: BTreeMap<String, Topic>,
    pub groups: BTreeMap<String, BTreeMap<Target, Committed>>,
}

#[derive(Clone, Debug, Default)]
pub struct Topic {
    /// `None` until it has been read.
    pub id: Option<TopicId>,
    /// The explicitly set configs. The others have Kafka's defaults.
    pub configs: Configs,
    pub partitions: Vec<Partition>,
}

pub type Configs = BTreeMap<String, String>;

#[derive(Clone, Debug, Default)]
pub struct Partition {
    /// The log start offset set by DeleteRecords.
    pub log_start: i64,
    /// All records by offset, including deleted ones.
    pub records: Vec<Record>,
}

#[derive(Clone, PartialEq, Eq)]
pub struct Record {
    pub key: Option<Vec<u8>>,
    /// Unique in a run, or a tombstone.
    pub value: Option<Vec<u8>>,
    /// `None` if the topic uses the gateway's append time.
    pub timestamp: Option<i64>,
    /// The earliest time at which it can have arrived, in milliseconds of true time.
    pub sent_ms: i64,
    /// Whether a policy has allowed its deletion at some point. It may still exist.
    pub may_go: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Committed {
    pub offset: i64,
    /// The earliest true time at which it can have arrived.
    pub sent_ms: i64,
}

/// A durable change that a user requests.
#[derive(Clone, Debug)]
pub enum Change {
    Create {
        topic: String,
        partitions: usize,
        configs: Configs,
    },
    Grow {
        topic: String,
        partitions: usize,
    },
    Delete {
        topic: String,
    },
    /// The topic's new configs, and whether to set them with the legacy AlterConfigs.
    Configure {
        topic: String,
        configs: Configs,
        whole: bool,
    },
    /// With the stamp of an idempotent producer, or without.
    Produce {
        to: Target,
        records: Vec<Record>,
        stamp: Option<ProducerStamp>,
    },
    DeleteRecords {
        of: Target,
        before: i64,
    },
    Commit {
        group: String,
        of: Target,
        committed: Committed,
    },
    DeleteOffset {
        group: String,
        of: Target,
    },
    DeleteGroup {
        group: String,
    },
}

/// Kafka's `offsets.retention.minutes`.
const OFFSETS_RETENTION_MS: i64 = 7 * 24 * 3_600_000;

impl Ledger {
    pub fn apply(&mut self, change: &Change) {
        match change.clone() {
            Change::Create { topic, partitions, configs } => {
                let partitions = vec![Partition::default(); partitions];
                self.topics.insert(topic, Topic { id: None, configs, partitions });
            }
            Change::Grow { topic, partitions } => {
                self.topic(&topic).partitions.resize(partitions, Partition::default());
            }
            Change::Delete { topic } => {
                self.topics.remove(&topic);
                for offsets in self.groups.values_mut() {
                    offsets.retain(|(name, _), _| *name != topic);
                }
            }
            Change::Configure { topic, configs, .. } => self.topic(&topic).configs = configs,
            Change::Produce { to, records, .. } => self.partition(&to).records.extend(records),
            Change::DeleteRecords { of, before } => self.partition(&of).log_start = before,
            Change::Commit { group, of, committed } => {
                self.groups.entry(group).or_default().insert(of, committed);
            }
            Change::DeleteOffset { group, of } => {
                self.groups.entry(group).or_default().remove(&of);
            }
            Change::DeleteGroup { group } => drop(self.groups.remove(&group)),
        }
    }

    /// Whether the change's group may have expired.
    pub fn may_lack_group(&self, change: &Change, now_ms: i64) -> bool {
        let (Change::DeleteGroup { group } | Change::DeleteOffset { group, .. }) = change else {
            return false;
        };
        self.groups[group].values().all(|committed| committed.may_go(now_ms))
    }

    fn topic(&mut self, name: &str) -> &mut Topic {
        self.topics.get_mut(name).expect("users change topics that are there")
    }

    fn partition(&mut self, (topic, index): &Target) -> &mut Partition {
        &mut self.topic(topic).partitions[*index as usize]
    }

    /// Marks the records that the topics' configs allow to be deleted by now.
    pub fn expire(&mut self, now_ms: i64) {
        self.topics.values_mut().for_each(|topic| topic.expire(now_ms));
    }
}

/// Omits the value's padding.
impl fmt::Debug for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.value.as_deref().map(|value| value.get(..8).unwrap_or(value));
        write!(f, "{:?}={value:?} at {:?}", self.key, self.timestamp)
    }
}

impl Change {
    /// Whether a gateway would still recognise a resent batch of an idempotent producer. Kafka
    /// forgets producers that were silent for `producer.id.expiration.ms`, a day.
    pub fn may_be_repeated(&self, now_ms: i64) -> bool {
        let Change::Produce { records, stamp: Some(_), .. } = self else { return false };
        records.iter().all(|record| now_ms - record.sent_ms < 24 * 3_600_000)
    }
}

impl Topic {
    pub fn number(&self, config: &str, default: i64) -> i64 {
        self.configs.get(config).map_or(default, |value| value.parse().expect("users send numbers"))
    }

    pub fn cleans_up_by(&self, policy: &str) -> bool {
        self.configs.get("cleanup.policy").map_or("delete", String::as_str).contains(policy)
    }

    pub fn is_compacted(&self) -> bool {
        self.cleans_up_by("compact")
    }

    fn expire(&mut self, now_ms: i64) {
        let retention_ms = self.number("retention.ms", 7 * 24 * 3_600_000);
        let tombstones_ms = self.number("delete.retention.ms", 24 * 3_600_000);
        let (deletes, compacts) = (self.cleans_up_by("delete"), self.is_compacted());
        for partition in &mut self.partitions {
            let mut newer = BTreeSet::new();
            for record in partition.records.iter_mut().rev() {
                let age_ms = now_ms - record.sent_ms;
                record.may_go |= deletes && retention_ms >= 0 && age_ms >= retention_ms;
                let replaced = record.key.is_none() || !newer.insert(record.key.clone());
                let tombstone = record.value.is_none() && age_ms >= tombstones_ms;
                record.may_go |= compacts && (replaced || tombstone);
            }
        }
    }
}

impl Committed {
    pub fn may_go(&self, now_ms: i64) -> bool {
        now_ms - self.sent_ms >= OFFSETS_RETENTION_MS
    }
}
