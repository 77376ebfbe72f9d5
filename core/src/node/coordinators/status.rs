//! The groups that this gateway coordinates, for status and console.

use super::super::{GroupStatus, Node, OffsetStatus};
use super::CoordinatorState;
use crate::group::{GroupView, Groups};
use alloc::vec::Vec;
use weir_protocol::small::OrderBy;
use weir_protocol::types::TopicId;

impl Node {
    pub(in crate::node) fn groups_status(&self) -> Vec<GroupStatus> {
        let coordinators = self.coordinators.by_number.values();
        let groups = coordinators.filter_map(|one| match one.machine() {
            CoordinatorState::Groups(groups) => Some(groups),
            CoordinatorState::Transactions(_) => None,
        });
        let all =
            groups.flat_map(|groups| groups.views().map(|view| self.group_status(groups, view)));
        let mut all: Vec<GroupStatus> = all.collect();
        all.order_by(|one, other| one.id.cmp(&other.id));
        all
    }

    fn group_status(&self, groups: &Groups, view: GroupView<'_>) -> GroupStatus {
        let offset = |(topic, partition, committed): (&str, i32, i64)| {
            let number = self.image.topic(topic).and_then(|topic| topic.partition(partition));
            let end = number.map(|number| self.replicas.high_watermark(number));
            OffsetStatus {
                topic: topic.into(),
                partition,
                committed,
                lag: end.map_or(0, |end| (end.0 - committed).max(0)),
                oldest_waiting_ms: None,
            }
        };
        let share = |(topic, partition, committed, done): (TopicId, i32, i64, i32)| {
            let topic = self.image.topic_by_id(topic)?;
            let end = topic.partition(partition).map(|number| self.replicas.high_watermark(number));
            let lag = end.map_or(0, |end| (end.0 - committed - i64::from(done)).max(0));
            let topic = topic.name.clone();
            Some(OffsetStatus { topic, partition, committed, lag, oldest_waiting_ms: None })
        };
        let offsets = groups.committed(view.id).map(offset);
        GroupStatus {
            id: view.id.into(),
            state: view.state.into(),
            protocol_type: view.protocol_type.into(),
            protocol: view.protocol.into(),
            generation: view.generation,
            members: groups.members(view.id),
            offsets: offsets.chain(groups.share_offsets(view.id).filter_map(share)).collect(),
        }
    }
}
