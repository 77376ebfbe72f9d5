//! ShareGroupDescribe.

use super::ASSIGNOR;
use crate::group::consumer::{GroupError, UNAUTHORIZED_TOPICS, named};
use crate::group::{Groups, Topics};
use weir_protocol::error::ErrorCode;
use weir_protocol::wire::share_group::{self, DescribedGroup};

impl Groups {
    pub fn describe_share_group(
        &self,
        id: &str,
        topics: &impl Topics,
    ) -> Result<DescribedGroup, GroupError> {
        let group = self.shares.get(id).ok_or_else(|| self.no_share_group(id))?;
        // The client must be authorized for all topics of the group.
        let mut subscribed = group.members.values().flat_map(|member| &member.topics);
        if !subscribed.all(|topic| topics.is_allowed(topic)) {
            return Err((ErrorCode::TOPIC_AUTHORIZATION_FAILED, UNAUTHORIZED_TOPICS.into()));
        }
        let members = group.members.iter().map(|(id, member)| share_group::Member {
            member_id: id.clone(),
            rack_id: member.rack_id.clone(),
            member_epoch: member.epoch,
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            subscribed_topic_names: member.topics.iter().cloned().collect(),
            assignment: named(member.assigned.iter(), topics),
        });
        Ok(DescribedGroup {
            group_state: group.state().into(),
            group_epoch: group.epoch,
            assignment_epoch: group.epoch,
            assignor_name: ASSIGNOR.into(),
            members: members.collect(),
            ..DescribedGroup::default()
        })
    }
}
