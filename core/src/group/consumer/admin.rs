//! ConsumerGroupDescribe.

use super::{ConsumerGroup, GroupError, Member, Partition};
use crate::group::{Groups, Topics};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use weir_protocol::error::ErrorCode;
use weir_protocol::wire::consumer_group::{
    DescribedGroup, MemberAssignment, NamedTopicPartitions, TopicPartitions,
};

pub(in crate::group) const UNAUTHORIZED_TOPICS: &str =
    "The group has described topic(s) that the client is not authorized to describe.";

impl Groups {
    pub fn describe_consumer_group(
        &self,
        id: &str,
        topics: &impl Topics,
    ) -> Result<DescribedGroup, GroupError> {
        let Some(group) = self.consumer_group(id).filter(|it| it.streams.is_none()) else {
            return Err(not_found(id, "consumer", self.groups.contains_key(id)));
        };
        // The client must be authorized for all topics of the group.
        if !group.subscribed_topics().into_iter().all(|topic| topics.is_allowed(topic)) {
            return Err((ErrorCode::TOPIC_AUTHORIZATION_FAILED, UNAUTHORIZED_TOPICS.into()));
        }
        let members = group.members.iter().map(|(id, it)| group.described_member(id, it, topics));
        Ok(DescribedGroup {
            group_state: group.state().into(),
            group_epoch: group.epoch,
            assignment_epoch: group.assignment_epoch,
            assignor_name: group.assignor().into(),
            members: members.collect(),
            ..DescribedGroup::default()
        })
    }
}

impl ConsumerGroup {
    fn described_member(
        &self,
        id: &str,
        member: &Member,
        topics: &impl Topics,
    ) -> weir_protocol::wire::consumer_group::Member {
        let subscription = &member.subscription;
        // A member still owns the partitions that it must revoke.
        let mut owned: Vec<Partition> = member.current.owned().copied().collect();
        owned.sort();
        let target = self.targets.get(id).into_iter().flatten();
        weir_protocol::wire::consumer_group::Member {
            member_id: id.to_string(),
            instance_id: subscription.instance_id.clone(),
            rack_id: subscription.rack_id.clone(),
            member_epoch: member.current.epoch,
            client_id: subscription.client_id.clone(),
            client_host: subscription.client_host.clone(),
            subscribed_topic_names: subscription.topics.iter().cloned().collect::<Vec<String>>(),
            subscribed_topic_regex: subscription.regex.clone(),
            assignment: named(owned.iter(), topics),
            target_assignment: named(target, topics),
            member_type: i8::from(subscription.classic.is_none()),
        }
    }
}

/// The error for a group that does not exist, or is not of this kind.
pub(in crate::group) fn not_found(id: &str, kind: &str, exists: bool) -> GroupError {
    let why = match exists {
        true => format!("Group {id} is not a {kind} group."),
        false => format!("Group {id} not found."),
    };
    (ErrorCode::GROUP_ID_NOT_FOUND, why)
}

/// Partitions by topic, without those of deleted topics.
pub(in crate::group) fn named<'a>(
    partitions: impl Iterator<Item = &'a Partition>,
    topics: &impl Topics,
) -> MemberAssignment {
    let named = |TopicPartitions { topic_id, partitions }| {
        let topic_name = topics.by_id(topic_id)?.name.into();
        Some(NamedTopicPartitions { topic_id, topic_name, partitions })
    };
    let by_topic = super::topic_partitions(partitions).into_iter();
    MemberAssignment { topic_partitions: by_topic.filter_map(named).collect() }
}
