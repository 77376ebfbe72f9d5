//! ListGroups, DescribeGroups and OffsetFetch, and the group list for the console.

use super::offsets::{Committed, TOPIC_IDS_FROM};
use super::state::{Group, Member, State};
use super::{Groups, Topics, share, streams};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use weir_protocol::error::ErrorCode;
use weir_protocol::types::TopicId;
use weir_protocol::wire::group::*;
use weir_protocol::wire::offsets::*;

/// Types of groups, by Kafka's names.
const CLASSIC: &str = "Classic";
const CONSUMER: &str = "Consumer";
const SHARE: &str = "Share";
const STREAMS: &str = "Streams";

/// DescribeGroups from this version on has an error for a group that does not exist (KIP-1043).
const GROUP_ID_NOT_FOUND_FROM: i16 = 6;

/// The operations that exist for groups: READ, DELETE, DESCRIBE, DESCRIBE_CONFIGS and
/// ALTER_CONFIGS, as bits by the codes of Kafka's `AclOperation`.
pub const ALL_OPERATIONS: i32 = 1 << 3 | 1 << 6 | 1 << 8 | 1 << 10 | 1 << 11;

/// The protocol type of all consumers.
pub(super) const CONSUMER_PROTOCOL: &str = "consumer";

/// OffsetFetch from this version on has several groups.
pub const GROUPS_FROM: i16 = 8;

/// A group, for status and console.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupView<'a> {
    pub id: &'a str,
    /// Kafka's name of the state.
    pub state: &'static str,
    pub protocol_type: &'a str,
    /// The assignor.
    pub protocol: &'a str,
    /// The group epoch of a consumer group (KIP-848).
    pub generation: i32,
    pub members: usize,
}

/// A member, for status and console.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberStatus {
    pub member_id: String,
    pub group_instance_id: Option<String>,
    pub client_id: String,
}

impl Groups {
    pub fn views(&self) -> impl Iterator<Item = GroupView<'_>> {
        let shares = self.shares.iter().map(|(id, group)| GroupView {
            id,
            state: group.state(),
            protocol_type: share::PROTOCOL_TYPE,
            protocol: share::ASSIGNOR,
            generation: group.epoch,
            members: group.members.len(),
        });
        let others = self.groups.values().map(|group| match &group.consumer {
            Some(consumer) => GroupView {
                id: &group.id,
                state: consumer.state(),
                protocol_type: match consumer.streams {
                    Some(_) => streams::PROTOCOL_TYPE,
                    None => CONSUMER_PROTOCOL,
                },
                protocol: consumer.assignor(),
                generation: consumer.epoch,
                members: consumer.members.len(),
            },
            None => GroupView {
                id: &group.id,
                state: group.state.name(),
                protocol_type: group.protocol_type.as_deref().unwrap_or_default(),
                protocol: match group.state {
                    State::Stable => group.protocol_name.as_deref().unwrap_or_default(),
                    _ => "",
                },
                generation: group.generation,
                members: group.members.len(),
            },
        });
        others.chain(shares)
    }

    pub fn members(&self, id: &str) -> Vec<MemberStatus> {
        let status = |id: &str, instance_id: &Option<String>, client_id: &str| MemberStatus {
            member_id: id.into(),
            group_instance_id: instance_id.clone(),
            client_id: client_id.into(),
        };
        let mut all = Vec::new();
        for (id, member) in self.groups.get(id).into_iter().flat_map(|group| &group.members) {
            all.push(status(id, &member.instance_id, &member.client_id));
        }
        for (id, member) in self.consumer_group(id).into_iter().flat_map(|group| &group.members) {
            all.push(status(id, &member.subscription.instance_id, &member.subscription.client_id));
        }
        for (id, member) in self.shares.get(id).into_iter().flat_map(|group| &group.members) {
            all.push(status(id, &None, &member.client_id));
        }
        all
    }

    /// A share group's progress: topic, partition index, start offset, and the number of completed
    /// records after it.
    pub fn share_offsets(&self, group: &str) -> impl Iterator<Item = (TopicId, i32, i64, i32)> {
        let states = self.shares.get(group).into_iter().flat_map(|group| &group.states);
        states.map(|((topic, index), state)| {
            (*topic, *index, state.start_offset, state.delivery_complete_count.max(0))
        })
    }

    /// The durable committed offsets of a group: topic, partition index, offset.
    pub fn committed(&self, group: &str) -> impl Iterator<Item = (&str, i32, i64)> {
        let offsets = self.groups.get(group).into_iter().flat_map(Group::all_offsets);
        offsets.map(|(topic, partition, committed)| (topic, partition, committed.offset))
    }

    pub fn list(&self, request: &ListGroupsRequest) -> ListGroupsResponse {
        let passes = |filter: &[String], value: &str| {
            filter.is_empty() || filter.iter().any(|wanted| wanted.eq_ignore_ascii_case(value))
        };
        let group_type = |id: &str| match self.groups.get(id) {
            Some(group) => match &group.consumer {
                Some(consumer) if consumer.streams.is_some() => STREAMS,
                Some(_) => CONSUMER,
                None => CLASSIC,
            },
            None => SHARE,
        };
        let groups = self.views().filter(|group| {
            passes(&request.states_filter, group.state)
                && passes(&request.types_filter, group_type(group.id))
        });
        let listed = groups.map(|group| ListedGroup {
            group_id: group.id.into(),
            protocol_type: group.protocol_type.into(),
            group_state: group.state.into(),
            group_type: group_type(group.id).into(),
        });
        ListGroupsResponse { groups: listed.collect(), ..ListGroupsResponse::default() }
    }

    pub fn describe(&self, api_version: i16, id: &str) -> DescribedGroup {
        match self.groups.get(id) {
            Some(group) if group.consumer.is_none() => described(group),
            Some(_) => unknown(id, api_version, "is not a classic group"),
            None => unknown(id, api_version, "not found"),
        }
    }

    /// Handles OffsetFetch. Returns only durable offsets, so that none ever goes back. With
    /// `require_stable`, offsets that an open transaction may change are errors (KIP-447). Requests
    /// have one group up to version 7, and topic ids from version 10 on.
    pub fn fetch_offsets(
        &self,
        api_version: i16,
        request: &OffsetFetchRequest,
        topics: &impl Topics,
    ) -> OffsetFetchResponse {
        let fetch = |id: &str, requested: Option<Vec<OffsetFetchRequestTopics>>| {
            let requested = requested.unwrap_or_else(|| self.with_offsets(id, api_version, topics));
            let one =
                |topic| self.fetch_topic(id, topic, api_version, request.require_stable, topics);
            requested.into_iter().map(one).collect::<Vec<_>>()
        };
        if api_version >= GROUPS_FROM {
            let groups = request.groups.iter().map(|group| {
                let consumer = self.consumer_group(&group.group_id);
                let checked = consumer.map_or(Ok(()), |consumer| consumer.check_fetch(group));
                let (topics, error_code) = match checked {
                    Ok(()) => (fetch(&group.group_id, group.topics.clone()), ErrorCode::NONE),
                    Err(code) => (Vec::new(), code),
                };
                OffsetFetchResponseGroup { group_id: group.group_id.clone(), topics, error_code }
            });
            return OffsetFetchResponse {
                groups: groups.collect(),
                ..OffsetFetchResponse::default()
            };
        }
        let requested = |topic: &OffsetFetchRequestTopic| OffsetFetchRequestTopics {
            name: topic.name.clone(),
            topic_id: TopicId::NONE,
            partition_indexes: topic.partition_indexes.clone(),
        };
        let requested = request.topics.as_ref().map(|named| named.iter().map(requested).collect());
        let topics = fetch(&request.group_id, requested).into_iter();
        let topics =
            topics.map(|it| OffsetFetchResponseTopic { name: it.name, partitions: it.partitions });
        OffsetFetchResponse { topics: topics.collect(), ..OffsetFetchResponse::default() }
    }

    /// The partitions for which a group has offsets, of the topics that the client may describe.
    fn with_offsets(
        &self,
        id: &str,
        api_version: i16,
        topics: &impl Topics,
    ) -> Vec<OffsetFetchRequestTopics> {
        let offsets = self.groups.get(id).into_iter().flat_map(|group| &group.offsets);
        let allowed = offsets.filter(|(name, _)| topics.is_allowed(name));
        let all = allowed.map(|(name, partitions)| OffsetFetchRequestTopics {
            name: name.clone(),
            topic_id: topics.by_name(name).map_or(TopicId::NONE, |known| known.id),
            partition_indexes: partitions.keys().copied().collect(),
        });
        // Newer clients know topics by id only.
        all.filter(|it| api_version < TOPIC_IDS_FROM || it.topic_id != TopicId::NONE).collect()
    }

    fn fetch_topic(
        &self,
        id: &str,
        topic: OffsetFetchRequestTopics,
        api_version: i16,
        require_stable: bool,
        topics: &impl Topics,
    ) -> OffsetFetchResponseTopics {
        let group = self.groups.get(id);
        let name = match api_version {
            TOPIC_IDS_FROM.. => topics.by_id(topic.topic_id).map(|known| known.name),
            _ => Some(topic.name.as_str()),
        };
        let is_forbidden = name.is_some_and(|name| !topics.is_allowed(name));
        let partition = |&index: &i32| match name {
            None => fetched(index, None, ErrorCode::UNKNOWN_TOPIC_ID),
            Some(_) if is_forbidden => fetched(index, None, ErrorCode::TOPIC_AUTHORIZATION_FAILED),
            Some(name) if require_stable && self.is_unstable(id, name, index) => {
                fetched(index, None, ErrorCode::UNSTABLE_OFFSET_COMMIT)
            }
            Some(name) => {
                fetched(index, group.and_then(|it| it.committed(name, index)), ErrorCode::NONE)
            }
        };
        let partitions = topic.partition_indexes.iter().map(partition).collect();
        OffsetFetchResponseTopics { name: topic.name, topic_id: topic.topic_id, partitions }
    }
}

pub(super) fn fetched(
    partition_index: i32,
    committed: Option<&Committed>,
    error_code: ErrorCode,
) -> OffsetFetchResponsePartition {
    OffsetFetchResponsePartition {
        partition_index,
        committed_offset: committed.map_or(-1, |committed| committed.offset),
        committed_leader_epoch: committed.map_or(-1, |committed| committed.leader_epoch),
        metadata: Some(committed.map_or_else(String::new, |committed| committed.metadata.clone())),
        error_code,
    }
}

/// Describes a classic group. Metadata and assignments are included only if it is stable, since
/// they otherwise belong to different generations.
fn described(group: &Group) -> DescribedGroup {
    let is_stable = group.state == State::Stable;
    let protocol = group.protocol_name.clone().filter(|_| is_stable).unwrap_or_default();
    let member = |(id, member): (&String, &Member)| DescribedGroupMember {
        member_id: id.clone(),
        group_instance_id: member.instance_id.clone(),
        client_id: member.client_id.clone(),
        client_host: member.client_host.clone(),
        member_metadata: if is_stable { member.metadata(&protocol) } else { Bytes::new() },
        member_assignment: if is_stable { member.assignment.clone() } else { Bytes::new() },
    };
    DescribedGroup {
        group_id: group.id.clone(),
        group_state: group.state.name().into(),
        protocol_type: group.protocol_type.clone().unwrap_or_default(),
        members: group.members.iter().map(member).collect(),
        protocol_data: protocol,
        ..DescribedGroup::default()
    }
}

fn unknown(id: &str, api_version: i16, why: &str) -> DescribedGroup {
    let mut described = DescribedGroup {
        group_id: id.into(),
        group_state: "Dead".into(),
        ..DescribedGroup::default()
    };
    if api_version >= GROUP_ID_NOT_FOUND_FROM {
        described.error_code = ErrorCode::GROUP_ID_NOT_FOUND;
        described.error_message = Some(format!("Group {id} {why}."));
    }
    described
}
