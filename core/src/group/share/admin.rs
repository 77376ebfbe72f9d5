//! ShareGroupDescribe.

use super::heartbeat::by_topic;
use super::{ASSIGNOR, Member, ShareGroup};
use crate::group::{Groups, Topics};
use alloc::string::String;
use alloc::vec::Vec;
use weir_protocol::wire::share_group::{
    DescribedGroup, MemberAssignment, NamedTopicPartitions, TopicPartitions,
};

impl Groups {
    pub fn describe_share_group(&self, id: &str, topics: &impl Topics) -> DescribedGroup {
        match self.shares.get(id) {
            Some(group) => group.described_to(topics),
            None => {
                let (error_code, why) = self.no_share_group(id);
                let error_message = Some(why);
                DescribedGroup { error_code, error_message, ..DescribedGroup::default() }
            }
        }
    }
}

impl ShareGroup {
    fn described_to(&self, topics: &impl Topics) -> DescribedGroup {
        // The client must be authorized for all topics of the group.
        let mut subscribed = self.members.values().flat_map(|member| &member.topics);
        if !subscribed.all(|topic| topics.is_allowed(topic)) {
            let why =
                "The group has described topic(s) that the client is not authorized to describe.";
            return DescribedGroup {
                error_code: weir_protocol::error::ErrorCode::TOPIC_AUTHORIZATION_FAILED,
                error_message: Some(why.into()),
                ..DescribedGroup::default()
            };
        }
        let members = self.members.iter().map(|(id, member)| member.described(id, topics));
        DescribedGroup {
            group_state: self.state().into(),
            group_epoch: self.epoch,
            assignment_epoch: self.epoch,
            assignor_name: ASSIGNOR.into(),
            members: members.collect(),
            ..DescribedGroup::default()
        }
    }
}

impl Member {
    fn described(
        &self,
        id: &str,
        topics: &impl Topics,
    ) -> weir_protocol::wire::share_group::Member {
        let named = |topic: TopicPartitions| {
            let known = topics.by_id(topic.topic_id)?;
            Some(NamedTopicPartitions {
                topic_id: topic.topic_id,
                topic_name: known.name.into(),
                partitions: topic.partitions,
            })
        };
        let assigned = by_topic(self.assigned.iter()).into_iter();
        weir_protocol::wire::share_group::Member {
            member_id: id.into(),
            rack_id: self.rack_id.clone(),
            member_epoch: self.epoch,
            client_id: self.client_id.clone(),
            client_host: self.client_host.clone(),
            subscribed_topic_names: self.topics.iter().cloned().collect::<Vec<String>>(),
            assignment: MemberAssignment { topic_partitions: assigned.filter_map(named).collect() },
        }
    }
}
