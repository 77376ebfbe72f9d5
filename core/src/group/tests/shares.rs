//! Tests of the share group coordinator: assignments and progress, across restarts and partition
//! leader changes.

use super::*;
use weir_protocol::wire::share_group::{ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};
use weir_protocol::wire::share_state::*;

const TOPIC: TopicId = TopicId([7; 16]);

pub(super) fn beat(world: &mut World, id: &str, epoch: i32) -> ShareGroupHeartbeatResponse {
    let request = ShareGroupHeartbeatRequest {
        group_id: GROUP.into(),
        member_id: id.into(),
        member_epoch: epoch,
        subscribed_topic_names: (epoch == 0).then(|| vec!["sensors".into()]),
        ..ShareGroupHeartbeatRequest::default()
    };
    let topics = world.topics.clone();
    let response = world.groups.share_heartbeat(world.now, &Caller::default(), &request, &topics);
    world.pump();
    response
}

fn assigned(response: &ShareGroupHeartbeatResponse) -> Vec<i32> {
    let topics = response.assignment.iter().flat_map(|assignment| &assignment.topic_partitions);
    topics.flat_map(|topic| topic.partitions.clone()).collect()
}

fn read(world: &mut World, leader_epoch: i32) -> ReadPartitionResult {
    let partitions = vec![ReadPartition { partition: 0, leader_epoch }];
    let topics = vec![ReadStateData { topic_id: TOPIC, partitions }];
    let request = ReadShareGroupStateRequest { group_id: GROUP.into(), topics };
    world.groups.read_share_state(&request).results.remove(0).partitions.remove(0)
}

fn write(world: &mut World, leader_epoch: i32, state_epoch: i32, start: i64) -> ErrorCode {
    let partition = WritePartition {
        leader_epoch,
        state_epoch,
        start_offset: start,
        ..WritePartition::default()
    };
    let topics = vec![WriteStateData { topic_id: TOPIC, partitions: vec![partition] }];
    let request = WriteShareGroupStateRequest { group_id: GROUP.into(), topics };
    let reply_to = world.reply_to();
    world.groups.write_share_state(world.now, request, reply_to);
    world.pump();
    match world.replies.remove(&reply_to) {
        Some(AnyResponse::WriteShareGroupState(response)) => {
            response.results[0].partitions[0].error_code
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn each_partition_is_assigned_and_each_member_gets_one() {
    let mut world = World::new();
    assert_eq!(assigned(&beat(&mut world, "a", 0)), [0, 1, 2, 3]);
    let second = beat(&mut world, "b", 0);
    assert_eq!((second.member_epoch, assigned(&second)), (2, vec![1, 3]));
    assert_eq!(assigned(&beat(&mut world, "a", 1)), [0, 2]);
    assert_eq!(beat(&mut world, "a", 2).assignment, None, "nothing is new");
    for id in ["c", "d", "e", "f"] {
        assert_eq!(assigned(&beat(&mut world, id, 0)).len(), 1, "{id}");
    }
    world.pass(46_000);
    assert_eq!(assigned(&beat(&mut world, "g", 0)), [0, 1, 2, 3], "the others are gone");
    assert!(world.log.is_empty(), "members write nothing");
}

#[test]
fn a_former_leader_of_a_partition_cannot_write_its_state() {
    let mut world = World::new();
    beat(&mut world, "a", 0);
    assert_eq!(read(&mut world, 4).start_offset, -1);
    assert_eq!(write(&mut world, 4, 0, 10), ErrorCode::NONE);
    assert_eq!(read(&mut world, 5).start_offset, 10);
    assert_eq!(write(&mut world, 4, 0, 11), ErrorCode::FENCED_LEADER_EPOCH);
    assert_eq!(write(&mut world, 5, 3, 12), ErrorCode::FENCED_STATE_EPOCH);
    assert_eq!(write(&mut world, 5, 0, 13), ErrorCode::NONE);
    world.restart();
    assert_eq!(read(&mut world, 4).error_code, ErrorCode::FENCED_LEADER_EPOCH);
    assert_eq!(read(&mut world, 5).start_offset, 13);
}

#[test]
fn a_state_that_is_not_durable_is_not_returned() {
    let mut world = World::new();
    assert_eq!(write(&mut world, 1, 0, 10), ErrorCode::NONE);
    world.flushes_itself = false;
    let partition = WritePartition { leader_epoch: 1, start_offset: 20, ..Default::default() };
    let topics = vec![WriteStateData { topic_id: TOPIC, partitions: vec![partition] }];
    let request = WriteShareGroupStateRequest { group_id: GROUP.into(), topics };
    let reply_to = world.reply_to();
    world.groups.write_share_state(world.now, request, reply_to);
    world.pump();
    assert_eq!(read(&mut world, 1).error_code, ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
    assert!(!world.replies.contains_key(&reply_to));
    world.flush();
    world.pump();
    assert_eq!(read(&mut world, 1).start_offset, 20);
    assert!(world.replies.contains_key(&reply_to));
}
