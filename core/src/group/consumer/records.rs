//! The records of a consumer group in `__consumer_offsets`, one for each kind of change.

use super::{
    Classic, ConsumerGroup, Current, Matched, MemberState, Owned, Partitions, Subscription,
};
use crate::coordinator::Record;
use crate::group::streams::{self, Streams};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use weir_protocol::bytes::{Malformed, Result};
use weir_protocol::types::TopicId;
use weir_protocol::wire::consumer_offsets::*;
use weir_protocol::wire::streams_group::Topology;

/// A decoded record of a consumer group. A value of `None` is a tombstone.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::group) enum Fact {
    /// The group epoch, and the hash of its topics. Its tombstone deletes the group.
    Epoch(Option<(i32, i64)>),
    /// The assignment epoch, and when it began.
    AssignmentEpoch(Option<(i32, i64)>),
    Member(String, Option<Subscription>),
    Target(String, Option<Partitions>),
    Current(String, Option<Current>),
    Regex(String, Option<Matched>),
    /// The topology, which makes the group a streams group.
    Topology(Option<Topology>),
}

impl ConsumerGroup {
    /// Applies a change. Nothing else changes the durable state of a group.
    pub fn apply(&mut self, fact: Fact) {
        match fact {
            Fact::Epoch(said) => (self.epoch, self.metadata_hash) = said.unwrap_or_default(),
            Fact::AssignmentEpoch(said) => {
                (self.assignment_epoch, self.assigned_ms) = said.unwrap_or_default();
            }
            Fact::Member(id, Some(subscription)) => {
                self.members.entry(id).or_default().subscription = subscription;
            }
            Fact::Member(id, None) => drop(self.members.remove(&id)),
            Fact::Target(id, Some(partitions)) => drop(self.targets.insert(id, partitions)),
            Fact::Target(id, None) => drop(self.targets.remove(&id)),
            Fact::Current(id, Some(current)) => {
                self.members.entry(id).or_default().current = current
            }
            Fact::Current(id, None) => {
                if let Some(member) = self.members.get_mut(&id) {
                    member.current = Current::default();
                }
            }
            Fact::Regex(regex, Some(matched)) => drop(self.regexes.insert(regex, matched)),
            Fact::Regex(regex, None) => drop(self.regexes.remove(&regex)),
            Fact::Topology(said) => self.streams = said.map(|it| Box::new(Streams::new(it))),
        }
    }

    /// All records of the group.
    pub fn facts(&self) -> Vec<Fact> {
        let member = |(id, member): (&String, &super::Member)| {
            Fact::Member(id.clone(), Some(member.subscription.clone()))
        };
        let target =
            |(id, target): (&String, &Partitions)| Fact::Target(id.clone(), Some(target.clone()));
        let current = |(id, member): (&String, &super::Member)| {
            Fact::Current(id.clone(), Some(member.current.clone()))
        };
        let regex = |(regex, matched): (&String, &Matched)| {
            Fact::Regex(regex.clone(), Some(matched.clone()))
        };
        let topology = self.streams.iter().map(|it| Fact::Topology(Some(it.topology.clone())));
        let mut facts: Vec<Fact> = topology.chain(self.members.iter().map(member)).collect();
        facts.extend(self.regexes.iter().map(regex));
        facts.push(Fact::Epoch(Some((self.epoch, self.metadata_hash))));
        facts.extend(self.targets.iter().map(target));
        facts.push(Fact::AssignmentEpoch(Some((self.assignment_epoch, self.assigned_ms))));
        facts.extend(self.members.iter().map(current));
        facts
    }

    /// The tombstones of all records, the group epoch last.
    pub fn tombstones(&self, group: &str) -> Vec<Record> {
        let mut gone: Vec<Fact> = Vec::new();
        gone.extend(self.members.keys().map(|id| Fact::Current(id.clone(), None)));
        gone.extend(self.targets.keys().map(|id| Fact::Target(id.clone(), None)));
        gone.push(Fact::AssignmentEpoch(None));
        gone.extend(self.members.keys().map(|id| Fact::Member(id.clone(), None)));
        gone.extend(self.regexes.keys().map(|regex| Fact::Regex(regex.clone(), None)));
        gone.extend(self.streams.iter().map(|_| Fact::Topology(None)));
        gone.push(Fact::Epoch(None));
        gone.iter().map(|fact| self.record(fact, group)).collect()
    }
}

impl Fact {
    pub fn record(&self, group: &str) -> Record {
        use ConsumerGroupPart::*;
        let (part, name, value) = match self {
            Fact::Epoch(said) => (GroupMetadata, "", said.map(epoch_value)),
            Fact::AssignmentEpoch(said) => {
                (TargetAssignmentMetadata, "", said.map(assignment_epoch_value))
            }
            Fact::Member(id, said) => (MemberMetadata, &**id, said.as_ref().map(member_value)),
            Fact::Target(id, said) => {
                let value = |partitions: &Partitions| {
                    let topic_partitions = by_topic(partitions.iter().map(|it| (*it, None)));
                    encoded(&ConsumerGroupTargetAssignmentMemberValue { topic_partitions })
                };
                (TargetAssignmentMember, &**id, said.as_ref().map(value))
            }
            Fact::Current(id, said) => {
                (CurrentMemberAssignment, &**id, said.as_ref().map(current_value))
            }
            Fact::Regex(regex, said) => {
                (RegularExpression, &**regex, said.as_ref().map(regex_value))
            }
            Fact::Topology(said) => (StreamsTopology, "", said.as_ref().map(encoded)),
        };
        let key = ConsumerGroupKey { group: group.into(), name: name.into() };
        Record { key: Key::ConsumerGroup(part, key).encode().into(), value }
    }

    pub fn decode(part: ConsumerGroupPart, name: String, value: Option<Bytes>) -> Result<Fact> {
        use ConsumerGroupPart::*;
        Ok(match part {
            GroupMetadata => {
                let said = decoded::<ConsumerGroupMetadataValue>(value)?;
                Fact::Epoch(said.map(|said| (said.epoch, said.metadata_hash)))
            }
            TargetAssignmentMetadata => {
                let said = decoded::<ConsumerGroupTargetAssignmentMetadataValue>(value)?;
                Fact::AssignmentEpoch(
                    said.map(|said| (said.assignment_epoch, said.assignment_timestamp)),
                )
            }
            MemberMetadata => Fact::Member(name, decoded(value)?.map(subscription)),
            TargetAssignmentMember => {
                let said = decoded::<ConsumerGroupTargetAssignmentMemberValue>(value)?;
                let partitions = |said: ConsumerGroupTargetAssignmentMemberValue| {
                    owned(said.topic_partitions, 0).into_keys().collect()
                };
                Fact::Target(name, said.map(partitions))
            }
            CurrentMemberAssignment => {
                Fact::Current(name, decoded(value)?.map(current).transpose()?)
            }
            RegularExpression => {
                let said = decoded::<ConsumerGroupRegularExpressionValue>(value)?;
                Fact::Regex(
                    name,
                    said.map(|said| Matched {
                        topics: said.topics.into_iter().collect(),
                        version: said.version,
                        matched_ms: said.timestamp,
                    }),
                )
            }
            of_streams => return streams::decode(of_streams, name, value),
        })
    }
}

pub(in crate::group) fn encoded(value: &impl Value) -> Bytes {
    encode_value(value, 0).into()
}

pub(in crate::group) fn decoded<V: Value>(value: Option<Bytes>) -> Result<Option<V>> {
    value.map(decode_value).transpose()
}

fn epoch_value((epoch, metadata_hash): (i32, i64)) -> Bytes {
    encoded(&ConsumerGroupMetadataValue { epoch, metadata_hash })
}

pub(in crate::group) fn assignment_epoch_value(
    (assignment_epoch, assignment_timestamp): (i32, i64),
) -> Bytes {
    encoded(&ConsumerGroupTargetAssignmentMetadataValue { assignment_epoch, assignment_timestamp })
}

fn member_value(said: &Subscription) -> Bytes {
    let classic = said.classic.as_ref().map(|classic| ClassicMemberMetadata {
        session_timeout_ms: classic.session_timeout_ms,
        supported_protocols: classic
            .protocols
            .iter()
            .map(|(name, metadata)| ClassicProtocol {
                name: name.clone(),
                metadata: metadata.clone(),
            })
            .collect(),
    });
    encoded(&ConsumerGroupMemberMetadataValue {
        instance_id: said.instance_id.clone(),
        rack_id: said.rack_id.clone(),
        client_id: said.client_id.clone(),
        client_host: said.client_host.clone(),
        subscribed_topic_names: said.topics.iter().cloned().collect(),
        subscribed_topic_regex: said.regex.clone(),
        rebalance_timeout_ms: said.rebalance_timeout_ms,
        server_assignor: said.assignor.clone(),
        classic_member_metadata: classic,
    })
}

fn subscription(said: ConsumerGroupMemberMetadataValue) -> Subscription {
    // Copied, because a slice would keep the entire batch in memory.
    let protocol = |it: ClassicProtocol| (it.name, Bytes::copy_from_slice(&it.metadata));
    Subscription {
        instance_id: said.instance_id,
        rack_id: said.rack_id,
        client_id: said.client_id,
        client_host: said.client_host,
        topics: said.subscribed_topic_names.into_iter().collect(),
        regex: said.subscribed_topic_regex.filter(|regex| !regex.is_empty()),
        rebalance_timeout_ms: said.rebalance_timeout_ms,
        assignor: said.server_assignor,
        classic: said.classic_member_metadata.map(|classic| Classic {
            session_timeout_ms: classic.session_timeout_ms,
            protocols: classic.supported_protocols.into_iter().map(protocol).collect(),
        }),
        process: None,
    }
}

fn current_value(said: &Current) -> Bytes {
    let with_epochs = |owned: &Owned| by_topic(owned.iter().map(|(it, epoch)| (*it, Some(*epoch))));
    encoded(&ConsumerGroupCurrentMemberAssignmentValue {
        member_epoch: said.epoch,
        previous_member_epoch: said.previous_epoch,
        state: said.state as i8,
        assigned_partitions: with_epochs(&said.assigned),
        partitions_pending_revocation: with_epochs(&said.revoking),
    })
}

fn current(said: ConsumerGroupCurrentMemberAssignmentValue) -> Result<Current> {
    Ok(Current {
        epoch: said.member_epoch,
        previous_epoch: said.previous_member_epoch,
        state: MemberState::from_code(said.state).ok_or(Malformed)?,
        assigned: owned(said.assigned_partitions, said.member_epoch),
        revoking: owned(said.partitions_pending_revocation, said.member_epoch),
    })
}

fn regex_value(said: &Matched) -> Bytes {
    encoded(&ConsumerGroupRegularExpressionValue {
        topics: said.topics.iter().cloned().collect(),
        version: said.version,
        timestamp: said.matched_ms,
    })
}

/// Partitions in the format of records, with their epochs if they have some.
pub(in crate::group) fn by_topic(
    partitions: impl Iterator<Item = (super::Partition, Option<i32>)>,
) -> Vec<TopicPartitions> {
    let mut topics: Vec<TopicPartitions> = Vec::new();
    for ((topic_id, index), epoch) in partitions {
        if topics.last().is_none_or(|topic| topic.topic_id != topic_id) {
            let assignment_epochs = epoch.map(|_| Vec::new());
            topics.push(TopicPartitions { topic_id, partitions: Vec::new(), assignment_epochs });
        }
        let Some(topic) = topics.last_mut() else { continue };
        topic.partitions.push(index);
        topic.assignment_epochs.iter_mut().for_each(|epochs| epochs.extend(epoch));
    }
    topics
}

/// The inverse of [`by_topic`]. Partitions without an epoch get the member's epoch.
pub(in crate::group) fn owned(topics: Vec<TopicPartitions>, member_epoch: i32) -> Owned {
    let partitions = topics.into_iter().flat_map(|topic| {
        let TopicPartitions { topic_id, partitions, assignment_epochs } = topic;
        let epochs = assignment_epochs.unwrap_or_default();
        let epoch = move |place: usize| epochs.get(place).copied().unwrap_or(member_epoch);
        let with_epoch = move |(place, index): (usize, i32)| -> ((TopicId, i32), i32) {
            ((topic_id, index), epoch(place))
        };
        partitions.into_iter().enumerate().map(with_epoch)
    });
    partitions.collect()
}
