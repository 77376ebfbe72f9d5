//! Converts between streams group records in `__consumer_offsets` and consumer group [`Fact`]s.

use super::{Process, Role, id_of_key, subtopology_key};
use crate::coordinator::Record;
use crate::group::consumer::{
    ConsumerGroup, Current, Fact, MemberState, Owned, Partitions, Subscription,
    assignment_epoch_value, by_topic, decoded, encoded, owned,
};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use weir_protocol::bytes::{Malformed, Result};
use weir_protocol::wire::consumer_offsets::*;

/// The codes of member states begin with 1 here, and with 0 in consumer groups.
const STATE_BASE: i8 = 1;

impl ConsumerGroup {
    /// The record for a change of this group.
    pub fn record(&self, fact: &Fact, group: &str) -> Record {
        use ConsumerGroupPart::*;
        let Some(streams) = &self.streams else { return fact.record(group) };
        let epoch = |(epoch, metadata_hash): (i32, i64)| {
            let validated = if metadata_hash & 1 == 1 { streams.topology.epoch } else { -1 };
            encoded(&StreamsGroupMetadataValue {
                epoch,
                metadata_hash,
                validated_topology_epoch: validated,
                last_assignment_configs: None,
            })
        };
        let (part, name, value) = match fact {
            Fact::Epoch(said) => (StreamsGroupMetadata, "", said.map(epoch)),
            Fact::AssignmentEpoch(said) => {
                (StreamsTargetAssignmentMetadata, "", said.map(assignment_epoch_value))
            }
            Fact::Member(id, said) => {
                (StreamsMemberMetadata, &**id, said.as_ref().map(member_value))
            }
            Fact::Target(id, said) => {
                (StreamsTargetAssignmentMember, &**id, said.as_ref().map(target_value))
            }
            Fact::Current(id, said) => {
                (StreamsCurrentMemberAssignment, &**id, said.as_ref().map(current_value))
            }
            Fact::Topology(_) | Fact::Regex(..) => return fact.record(group),
        };
        let key = ConsumerGroupKey { group: group.into(), name: name.into() };
        Record { key: Key::ConsumerGroup(part, key).encode().into(), value }
    }
}

pub(in crate::group) fn decode(
    part: ConsumerGroupPart,
    name: String,
    value: Option<Bytes>,
) -> Result<Fact> {
    use ConsumerGroupPart::*;
    Ok(match part {
        StreamsGroupMetadata => {
            let said = decoded::<StreamsGroupMetadataValue>(value)?;
            Fact::Epoch(said.map(|said| (said.epoch, said.metadata_hash)))
        }
        StreamsTargetAssignmentMetadata => {
            let said = decoded::<ConsumerGroupTargetAssignmentMetadataValue>(value)?;
            Fact::AssignmentEpoch(said.map(|it| (it.assignment_epoch, it.assignment_timestamp)))
        }
        StreamsMemberMetadata => Fact::Member(name, decoded(value)?.map(subscription)),
        StreamsTargetAssignmentMember => {
            Fact::Target(name, decoded(value)?.map(target).transpose()?)
        }
        StreamsCurrentMemberAssignment => {
            Fact::Current(name, decoded(value)?.map(current).transpose()?)
        }
        StreamsTopology => Fact::Topology(decoded(value)?),
        _ => return Err(Malformed),
    })
}

fn member_value(said: &Subscription) -> Bytes {
    let process = said.process.as_deref().cloned().unwrap_or_default();
    encoded(&StreamsGroupMemberMetadataValue {
        instance_id: said.instance_id.clone(),
        rack_id: said.rack_id.clone(),
        client_id: said.client_id.clone(),
        client_host: said.client_host.clone(),
        rebalance_timeout_ms: said.rebalance_timeout_ms,
        topology_epoch: process.topology_epoch,
        process_id: process.id,
        user_endpoint: process.endpoint,
        client_tags: process.tags,
    })
}

fn subscription(said: StreamsGroupMemberMetadataValue) -> Subscription {
    let process = Process {
        id: said.process_id,
        topology_epoch: said.topology_epoch,
        endpoint: said.user_endpoint,
        tags: said.client_tags,
    };
    Subscription {
        instance_id: said.instance_id,
        rack_id: said.rack_id,
        client_id: said.client_id,
        client_host: said.client_host,
        rebalance_timeout_ms: said.rebalance_timeout_ms,
        process: Some(Box::new(process)),
        ..Subscription::default()
    }
}

fn target_value(said: &Partitions) -> Bytes {
    let all = by_topic(said.iter().map(|task| (*task, None)));
    let [active_tasks, standby_tasks, warmup_tasks] = by_role(&all);
    encoded(&StreamsGroupTargetAssignmentMemberValue { active_tasks, standby_tasks, warmup_tasks })
}

fn target(said: StreamsGroupTargetAssignmentMemberValue) -> Result<Partitions> {
    let all = [said.active_tasks, said.standby_tasks, said.warmup_tasks];
    Ok(tasks(all, 0)?.into_keys().collect())
}

fn current_value(said: &Current) -> Bytes {
    let with_epochs = |owned: &Owned| by_topic(owned.iter().map(|(it, epoch)| (*it, Some(*epoch))));
    let [active_tasks, standby_tasks, warmup_tasks] = by_role(&with_epochs(&said.assigned));
    let [active, standby, warmup] = by_role(&with_epochs(&said.revoking));
    encoded(&StreamsGroupCurrentMemberAssignmentValue {
        member_epoch: said.epoch,
        previous_member_epoch: said.previous_epoch,
        state: said.state as i8 + STATE_BASE,
        active_tasks,
        standby_tasks,
        warmup_tasks,
        active_tasks_pending_revocation: active,
        standby_tasks_pending_revocation: standby,
        warmup_tasks_pending_revocation: warmup,
    })
}

fn current(said: StreamsGroupCurrentMemberAssignmentValue) -> Result<Current> {
    let assigned = [said.active_tasks, said.standby_tasks, said.warmup_tasks];
    let revoking = [
        said.active_tasks_pending_revocation,
        said.standby_tasks_pending_revocation,
        said.warmup_tasks_pending_revocation,
    ];
    Ok(Current {
        epoch: said.member_epoch,
        previous_epoch: said.previous_member_epoch,
        state: MemberState::from_code(said.state.wrapping_sub(STATE_BASE)).ok_or(Malformed)?,
        assigned: tasks(assigned, said.member_epoch)?,
        revoking: tasks(revoking, said.member_epoch)?,
    })
}

/// Only active tasks have assignment epochs.
fn by_role(all: &[TopicPartitions]) -> [Vec<Tasks>; 3] {
    Role::ALL.map(|role| {
        let of_role = all.iter().filter(|it| it.topic_id.0[0] == role as u8);
        let tasks = of_role.map(|it| Tasks {
            subtopology_id: id_of_key(it.topic_id),
            partitions: it.partitions.clone(),
            assignment_epochs: it.assignment_epochs.clone().filter(|_| role == Role::Active),
        });
        tasks.collect()
    })
}

fn tasks(by_role: [Vec<Tasks>; 3], member_epoch: i32) -> Result<Owned> {
    let mut all = Vec::new();
    for (role, tasks) in Role::ALL.into_iter().zip(by_role) {
        for Tasks { subtopology_id, partitions, assignment_epochs } in tasks {
            let topic_id = subtopology_key(role, &subtopology_id).ok_or(Malformed)?;
            all.push(TopicPartitions { topic_id, partitions, assignment_epochs });
        }
    }
    Ok(owned(all, member_epoch))
}
