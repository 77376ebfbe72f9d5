//! Tests that heartbeats of idle group members cause no flushes, which would wear the card.

use super::shares::heartbeat;
use super::*;
use alloc::string::ToString;
use weir_protocol::wire::consumer_group::ConsumerGroupHeartbeatRequest;
use weir_protocol::wire::group::FindCoordinatorRequest;
use weir_protocol::wire::offsets::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use weir_protocol::wire::streams_group::{StreamsGroupHeartbeatRequest, Subtopology, Topology};

const MEMBERS: usize = 100;

/// The default heartbeat interval.
const INTERVAL_MS: u64 = 5_000;

/// Has a hundred group members each send a heartbeat every five seconds: for the minute that it
/// takes to assign a topic, and then for an hour. `beat` sends one member's heartbeat with the
/// given epoch, and returns the next epoch.
fn an_hour_writes_nothing(mut beat: impl FnMut(&mut World, usize, i32) -> i32) {
    let mut world = World::new();
    world.create_topic("t", MEMBERS as i32, &[]);
    let find = FindCoordinatorRequest { coordinator_keys: vec!["g".into()], ..Default::default() };
    assert_eq!(world.call(4, find).coordinators[0].error_code, ErrorCode::NONE);
    let mut epochs = [0; MEMBERS];
    let mut pass = |world: &mut World, seconds: u64| {
        for _ in 0..seconds * 1000 / INTERVAL_MS {
            world.pass_ms(INTERVAL_MS);
            for (member, epoch) in epochs.iter_mut().enumerate() {
                *epoch = beat(world, member, *epoch);
            }
        }
    };
    pass(&mut world, 60);
    let group = world.node.status().groups.remove(0);
    assert_eq!((&*group.state, group.members.len()), ("Stable", MEMBERS));
    let before = world.node.log.stats().flushes;
    pass(&mut world, 3_600);
    assert_eq!(world.node.log.stats().flushes - before, 0);
}

/// Java consumers also commit their positions with each heartbeat.
#[test]
fn an_idle_consumer_group_writes_nothing() {
    let mut has = vec![Some(vec![]); MEMBERS];
    let mut reads = vec![vec![]; MEMBERS];
    an_hour_writes_nothing(|world, member, epoch| {
        let said = world.call(
            1,
            ConsumerGroupHeartbeatRequest {
                group_id: "g".into(),
                member_id: member.to_string(),
                member_epoch: epoch,
                rebalance_timeout_ms: if epoch == 0 { 60_000 } else { -1 },
                subscribed_topic_names: (epoch == 0).then(|| vec!["t".into()]),
                // Like Kafka's clients, omit the field if it has not changed.
                topic_partitions: has[member].take(),
                ..Default::default()
            },
        );
        assert_eq!(said.error_code, ErrorCode::NONE);
        has[member] = said.assignment.map(|assignment| assignment.topic_partitions);
        if let Some(has) = &has[member] {
            reads[member] = has.iter().flat_map(|topic| topic.partitions.clone()).collect();
        }
        commit(world, member, said.member_epoch, &reads[member]);
        said.member_epoch
    });
}

fn commit(world: &mut World, member: usize, epoch: i32, partitions: &[i32]) {
    let partition = |index: &i32| OffsetCommitRequestPartition {
        partition_index: *index,
        committed_offset: 7,
        ..OffsetCommitRequestPartition::default()
    };
    let partitions = partitions.iter().map(partition).collect();
    let topic = OffsetCommitRequestTopic { name: "t".into(), partitions, ..Default::default() };
    let request = OffsetCommitRequest {
        group_id: "g".into(),
        generation_id_or_member_epoch: epoch,
        member_id: member.to_string(),
        topics: vec![topic],
        ..OffsetCommitRequest::default()
    };
    let said = world.call(9, request).topics.remove(0);
    assert!(said.partitions.iter().all(|it| it.error_code == ErrorCode::NONE), "{said:?}");
}

#[test]
fn an_idle_share_group_writes_nothing() {
    an_hour_writes_nothing(|world, member, epoch| {
        let said = heartbeat(world, &member.to_string(), epoch);
        assert_eq!(said.error_code, ErrorCode::NONE);
        said.member_epoch
    });
}

#[test]
fn an_idle_streams_group_writes_nothing() {
    let reads = Subtopology {
        subtopology_id: "0".into(),
        source_topics: vec!["t".into()],
        ..Subtopology::default()
    };
    let topology = Topology { epoch: 0, subtopologies: vec![reads] };
    let mut has = vec![Some(vec![]); MEMBERS];
    an_hour_writes_nothing(|world, member, epoch| {
        let active_tasks = has[member].take();
        let others = active_tasks.as_ref().map(|_| vec![]);
        let said = world.call(
            0,
            StreamsGroupHeartbeatRequest {
                group_id: "g".into(),
                member_id: member.to_string(),
                member_epoch: epoch,
                endpoint_information_epoch: -1,
                rebalance_timeout_ms: if epoch == 0 { 60_000 } else { -1 },
                topology: (epoch == 0).then(|| topology.clone()),
                process_id: (epoch == 0).then(|| member.to_string()),
                active_tasks,
                standby_tasks: others.clone(),
                warmup_tasks: others,
                ..Default::default()
            },
        );
        assert_eq!(said.error_code, ErrorCode::NONE, "{said:?}");
        has[member] = said.active_tasks;
        said.member_epoch
    });
}
