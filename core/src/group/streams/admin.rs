//! StreamsGroupDescribe, and the endpoints for interactive queries.

use super::{Role, sources, task_ids};
use crate::group::consumer::{ConsumerGroup, Current, GroupError, Member, Partitions, not_found};
use crate::group::{Groups, Topics};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use weir_protocol::checksum;
use weir_protocol::error::ErrorCode;
use weir_protocol::small::SmallMap;
use weir_protocol::wire::streams_group::*;
use weir_protocol::wire::{Message, Writer};

impl Groups {
    pub fn describe_streams_group(
        &self,
        id: &str,
        topics: &impl Topics,
    ) -> Result<DescribedGroup, GroupError> {
        let Some(group @ ConsumerGroup { streams: Some(streams), .. }) = self.consumer_group(id)
        else {
            let exists = self.groups.contains_key(id) || self.shares.get(id).is_some();
            return Err(not_found(id, "streams", exists));
        };
        let subtopologies = &streams.topology.subtopologies;
        let mut names = subtopologies.iter().flat_map(super::topics_of);
        if !names.all(|name| topics.is_allowed(name)) {
            let why =
                "The described group uses topics that the client is not authorized to describe.";
            return Err((ErrorCode::TOPIC_AUTHORIZATION_FAILED, why.into()));
        }
        // With the partition counts that were decided at their creation.
        let internal = |declared: &[TopicInfo]| -> Vec<TopicInfo> {
            let sized = declared.iter().map(|topic| TopicInfo {
                partitions: topics
                    .by_name(&topic.name)
                    .map_or(topic.partitions, |it| it.partitions),
                ..topic.clone()
            });
            sized.collect()
        };
        let subtopologies = subtopologies.iter().map(|it| DescribedSubtopology {
            subtopology_id: it.subtopology_id.clone(),
            source_topics: it.source_topics.clone(),
            repartition_sink_topics: it.repartition_sink_topics.clone(),
            state_changelog_topics: internal(&it.state_changelog_topics),
            repartition_source_topics: internal(&it.repartition_source_topics),
        });
        let topology = DescribedTopology {
            epoch: streams.topology.epoch,
            subtopologies: Some(subtopologies.collect()),
        };
        let none = Partitions::new();
        let members = group.members.iter().map(|(id, member)| {
            described_member(id, member, group.targets.get(id).unwrap_or(&none))
        });
        Ok(DescribedGroup {
            group_state: group.state().into(),
            group_epoch: group.epoch,
            assignment_epoch: group.assignment_epoch,
            topology: Some(topology),
            members: members.collect(),
            ..DescribedGroup::default()
        })
    }
}

impl ConsumerGroup {
    /// The partitions of each endpoint, and the endpoint information epoch: a hash of them, so that
    /// it survives a change of the coordinator.
    pub fn endpoints(&self, topics: &impl Topics) -> (i32, Vec<EndpointToPartitions>) {
        let mut all = Vec::new();
        for member in self.members.values() {
            let process = member.subscription.process.as_ref();
            let Some(user_endpoint) = process.and_then(|it| it.endpoint.clone()) else { continue };
            all.push(EndpointToPartitions {
                user_endpoint,
                active_partitions: self.partitions_of(&member.current, Role::Active, topics),
                standby_partitions: self.partitions_of(&member.current, Role::Standby, topics),
            });
        }
        if all.is_empty() {
            return (0, all);
        }
        let mut written = Writer::default();
        let endpoints = Some(all.clone());
        let response = StreamsGroupHeartbeatResponse {
            partitions_by_user_endpoint: endpoints,
            ..StreamsGroupHeartbeatResponse::default()
        };
        response.encode(&mut written, 0);
        ((checksum::crc32c(&written.into_vec()) >> 1) as i32, all)
    }

    /// The source partitions of a member's tasks.
    fn partitions_of(
        &self,
        current: &Current,
        role: Role,
        topics: &impl Topics,
    ) -> Vec<TopicPartition> {
        let subtopologies = self.streams.iter().flat_map(|it| &it.topology.subtopologies);
        let mut found: SmallMap<&str, Vec<i32>> = SmallMap::new();
        for TaskIds { subtopology_id, partitions } in task_ids(&current.tasks(), role) {
            let mut subtopologies = subtopologies.clone();
            let subtopology = subtopologies.find(|it| it.subtopology_id == subtopology_id);
            let names: BTreeSet<&str> = subtopology.into_iter().flat_map(sources).collect();
            for topic in names.into_iter().filter_map(|name| topics.by_name(name)) {
                let existing = partitions.iter().filter(|index| **index < topic.partitions);
                found.entry(topic.name).or_default().extend(existing);
            }
        }
        let topic =
            |(name, partitions): (&str, _)| TopicPartition { topic: name.into(), partitions };
        found.into_iter().map(topic).collect()
    }
}

fn described_member(
    id: &str,
    member: &Member,
    target: &Partitions,
) -> weir_protocol::wire::streams_group::Member {
    let declared = &member.subscription;
    let process = declared.process.as_deref().cloned().unwrap_or_default();
    let assignment = |tasks: &Partitions| Assignment {
        active_tasks: task_ids(tasks, Role::Active),
        standby_tasks: task_ids(tasks, Role::Standby),
        warmup_tasks: task_ids(tasks, Role::Warmup),
    };
    weir_protocol::wire::streams_group::Member {
        member_id: id.into(),
        member_epoch: member.current.epoch,
        instance_id: declared.instance_id.clone(),
        rack_id: declared.rack_id.clone(),
        client_id: declared.client_id.clone(),
        client_host: declared.client_host.clone(),
        topology_epoch: process.topology_epoch,
        process_id: process.id,
        user_endpoint: process.endpoint,
        client_tags: process.tags,
        assignment: assignment(&member.current.tasks()),
        target_assignment: assignment(target),
        ..Default::default()
    }
}
