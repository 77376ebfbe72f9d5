//! Consumer group requests: joining, heartbeats, leaving and committed offsets.

use std::time::Duration;

use bytes::Bytes;
use weir_net::runtime::Boxed;
use weir_protocol::error::ErrorCode;
use weir_protocol::wire::consumer_group::ConsumerGroupDescribeRequest;
use weir_protocol::wire::group::{
    DescribeGroupsRequest, HeartbeatRequest, JoinGroupRequest, JoinGroupRequestProtocol,
    JoinGroupResponse, LeaveGroupRequest, MemberIdentity, SyncGroupRequest,
    SyncGroupRequestAssignment,
};
use weir_protocol::wire::offsets::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
    OffsetCommitResponse, OffsetFetchRequest, OffsetFetchRequestTopic,
};

use super::error::{Error, ErrorKind, Result};
use super::{Broker, Client};

/// A group's committed offset for one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedOffset {
    pub topic: String,
    pub partition: i32,
    /// The next offset to be read.
    pub offset: i64,
    pub leader_epoch: i32,
    pub metadata: String,
}

impl CommittedOffset {
    /// An offset without a leader epoch.
    pub fn new(topic: &str, partition: i32, offset: i64, metadata: String) -> CommittedOffset {
        CommittedOffset { topic: topic.into(), partition, offset, leader_epoch: -1, metadata }
    }
}

/// A member's identity in its group. Tools commit offsets with [`Membership::outside`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Membership {
    pub group: String,
    pub member_id: String,
    pub generation_id: i32,
}

impl Membership {
    pub fn outside(group: &str) -> Membership {
        Membership { group: group.to_string(), member_id: String::new(), generation_id: -1 }
    }
}

/// The timeouts that a member requests when it joins.
#[derive(Clone, Copy, Debug)]
pub struct GroupTimeouts {
    pub session: Duration,
    pub rebalance: Duration,
}

const PROTOCOL_TYPE: &str = "consumer";

impl Client {
    /// Returns a group's committed offsets, for some partitions or for all. `require_stable` waits
    /// for offsets in open transactions (KIP-447).
    pub fn committed<'a>(
        &'a self,
        group: &'a str,
        partitions: Option<&'a [(String, i32)]>,
        require_stable: bool,
    ) -> Boxed<'a, Result<Vec<CommittedOffset>>> {
        let topic = |(name, partition_indexes)| OffsetFetchRequestTopic { name, partition_indexes };
        let request = OffsetFetchRequest {
            group_id: group.to_string(),
            topics: partitions.map(|partitions| by_topic(partitions).map(topic).collect()),
            require_stable,
            ..Default::default()
        };
        self.retry_request(Broker::Group(group), request, move |response| {
            let context = || format!("fetching the offsets of group {group}");
            Error::check(response.error_code, context)?;
            let mut committed = Vec::new();
            for topic in response.topics {
                for partition in topic.partitions {
                    Error::check(partition.error_code, context)?;
                    if partition.committed_offset >= 0 {
                        committed.push(CommittedOffset {
                            topic: topic.name.clone(),
                            partition: partition.partition_index,
                            offset: partition.committed_offset,
                            leader_epoch: partition.committed_leader_epoch,
                            metadata: partition.metadata.unwrap_or_default(),
                        });
                    }
                }
            }
            Ok(committed)
        })
    }

    /// Whether a group has members, with the classic protocol or that of KIP-848.
    pub async fn has_members(&self, group: &str) -> Result<bool> {
        let to = Broker::Group(group);
        let classic = DescribeGroupsRequest { groups: vec![group.into()], ..Default::default() };
        let newer =
            ConsumerGroupDescribeRequest { group_ids: vec![group.into()], ..Default::default() };
        self.retry(to, async || {
            let found = self.request(to, &classic).await?.groups.pop().unwrap_or_default();
            // Before DescribeGroups v6, a group that is not a classic one is reported as dead.
            if found.error_code != ErrorCode::GROUP_ID_NOT_FOUND && found.group_state != "Dead" {
                Error::check(found.error_code, || format!("describing group {group}"))?;
                return Ok(!found.members.is_empty());
            }
            match self.request(to, &newer).await {
                Err(error) if error.kind == ErrorKind::Unsupported => Ok(false),
                response => Ok(response?.groups.iter().any(|found| !found.members.is_empty())),
            }
        })
        .await
    }

    /// Commits offsets for a group that currently has no members.
    pub async fn commit(&self, group: &str, offsets: &[CommittedOffset]) -> Result<()> {
        self.commit_as(&Membership::outside(group), offsets).await
    }

    pub fn commit_as<'a>(
        &'a self,
        member: &'a Membership,
        offsets: &'a [CommittedOffset],
    ) -> Boxed<'a, Result<()>> {
        Box::pin(async move {
            let group = &member.group;
            let partition = |committed: &CommittedOffset| OffsetCommitRequestPartition {
                partition_index: committed.partition,
                committed_offset: committed.offset,
                committed_leader_epoch: committed.leader_epoch,
                committed_metadata: Some(committed.metadata.clone()),
            };
            let topic = |offsets: &[CommittedOffset]| OffsetCommitRequestTopic {
                name: offsets[0].topic.clone(),
                partitions: offsets.iter().map(partition).collect(),
                ..Default::default()
            };
            let read = |response: OffsetCommitResponse| {
                for topic in &response.topics {
                    for answer in &topic.partitions {
                        let (name, partition) = (&topic.name, answer.partition_index);
                        let context = || format!("committing {name}-{partition} for group {group}");
                        Error::check(answer.error_code, context)?;
                    }
                }
                Ok(())
            };
            for offsets in offsets_requests(offsets) {
                let request = OffsetCommitRequest {
                    group_id: group.clone(),
                    generation_id_or_member_epoch: member.generation_id,
                    member_id: member.member_id.clone(),
                    topics: offsets.chunk_by(|a, b| a.topic == b.topic).map(topic).collect(),
                    ..Default::default()
                };
                self.retry_request(Broker::Group(group), request, read).await?;
            }
            Ok(())
        })
    }

    /// Sends one JoinGroup. `MEMBER_ID_REQUIRED` is returned as a response, because it carries the
    /// member id for the next attempt.
    pub fn join<'a>(
        &'a self,
        member: &'a Membership,
        timeouts: GroupTimeouts,
        protocol: &'a str,
        subscription: Bytes,
    ) -> Boxed<'a, Result<JoinGroupResponse>> {
        Box::pin(async move {
            let request = JoinGroupRequest {
                group_id: member.group.clone(),
                session_timeout_ms: timeouts.session.as_millis() as i32,
                rebalance_timeout_ms: timeouts.rebalance.as_millis() as i32,
                member_id: member.member_id.clone(),
                group_instance_id: None,
                protocol_type: PROTOCOL_TYPE.to_string(),
                protocols: vec![JoinGroupRequestProtocol {
                    name: protocol.to_string(),
                    metadata: subscription,
                }],
                reason: None,
            };
            let to = Broker::Group(&member.group);
            let response = self.request_held(to, &request, timeouts.rebalance).await?;
            if response.error_code != ErrorCode::MEMBER_ID_REQUIRED {
                self.check_member(member, response.error_code, "joining")?;
            }
            Ok(response)
        })
    }

    /// Sends SyncGroup and returns this member's assignment. Only the leader passes `assignments`.
    pub fn sync<'a>(
        &'a self,
        member: &'a Membership,
        timeouts: GroupTimeouts,
        protocol: &'a str,
        assignments: Vec<(String, Bytes)>,
    ) -> Boxed<'a, Result<Bytes>> {
        Box::pin(async move {
            let assignment =
                |(member_id, assignment)| SyncGroupRequestAssignment { member_id, assignment };
            let request = SyncGroupRequest {
                group_id: member.group.clone(),
                generation_id: member.generation_id,
                member_id: member.member_id.clone(),
                group_instance_id: None,
                protocol_type: Some(PROTOCOL_TYPE.to_string()),
                protocol_name: Some(protocol.to_string()),
                assignments: assignments.into_iter().map(assignment).collect(),
            };
            let to = Broker::Group(&member.group);
            let response = self.request_held(to, &request, timeouts.rebalance).await?;
            self.check_member(member, response.error_code, "fetching the assignment of")?;
            Ok(response.assignment)
        })
    }

    pub fn heartbeat<'a>(&'a self, member: &'a Membership) -> Boxed<'a, Result<()>> {
        Box::pin(async move {
            let request = HeartbeatRequest {
                group_id: member.group.clone(),
                generation_id: member.generation_id,
                member_id: member.member_id.clone(),
                group_instance_id: None,
            };
            let response = self.request(Broker::Group(&member.group), &request).await?;
            self.check_member(member, response.error_code, "sending a heartbeat to")
        })
    }

    pub fn leave<'a>(&'a self, member: &'a Membership) -> Boxed<'a, Result<()>> {
        Box::pin(async move {
            let member_identity =
                MemberIdentity { member_id: member.member_id.clone(), ..Default::default() };
            let request = LeaveGroupRequest {
                group_id: member.group.clone(),
                member_id: member.member_id.clone(),
                members: vec![member_identity],
            };
            let response = self.request(Broker::Group(&member.group), &request).await?;
            self.check_member(member, response.error_code, "leaving")
        })
    }

    fn check_member(&self, member: &Membership, code: ErrorCode, what: &str) -> Result<()> {
        if code.is_retriable() {
            self.forget(Broker::Group(&member.group));
        }
        Error::check(code, || format!("{what} group {}", member.group))
    }
}

/// The coordinator writes a commit as one batch of `__consumer_offsets`, which must fit that
/// topic's `max.message.bytes` (1 MiB by default). This is half of that, because record sizes are
/// only estimated.
const OFFSETS_REQUEST_BYTES: usize = 500_000;

/// The estimated size of an offset record, excluding its topic name and metadata.
const OFFSET_BYTES: usize = 200;

/// Splits offsets into chunks that each fit into one commit request.
pub(super) fn offsets_requests(
    mut offsets: &[CommittedOffset],
) -> impl Iterator<Item = &[CommittedOffset]> {
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let fits = offsets.iter().take_while(|committed| {
            bytes += OFFSET_BYTES + committed.topic.len() + committed.metadata.len();
            bytes <= OFFSETS_REQUEST_BYTES
        });
        let count = fits.count().max(1).min(offsets.len());
        let (request, rest) = offsets.split_at(count);
        offsets = rest;
        (!request.is_empty()).then_some(request)
    })
}

/// Partition indexes grouped by topic, in the order of their first appearance.
pub(super) fn by_topic(partitions: &[(String, i32)]) -> impl Iterator<Item = (String, Vec<i32>)> {
    let mut topics: Vec<(String, Vec<i32>)> = Vec::new();
    for (topic, partition) in partitions {
        match topics.iter_mut().find(|(name, _)| name == topic) {
            Some((_, indexes)) => indexes.push(*partition),
            None => topics.push((topic.clone(), vec![*partition])),
        }
    }
    topics.into_iter()
}
