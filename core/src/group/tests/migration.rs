//! Tests of rolling upgrades and downgrades of a group's members.

use super::consumers::Consumer;
use super::*;
use weir_protocol::wire::consumer_group::ConsumerGroupHeartbeatRequest;
use weir_protocol::wire::consumer_protocol::{
    ConsumerProtocolAssignment, ConsumerProtocolSubscription, TopicPartition, decode, encode,
};

/// A client of the classic protocol, which revokes all partitions before it joins.
#[derive(Debug, Default)]
struct Old {
    joined: JoinGroupResponse,
    has: Vec<i32>,
}

impl Old {
    fn new(world: &mut World) -> Old {
        let reply_to = world.member("");
        Old { joined: world.joined(reply_to), has: vec![] }
    }

    fn ask_join(&mut self, world: &mut World) -> RequestToken {
        let subscription = ConsumerProtocolSubscription {
            topics: vec!["sensors".into()],
            ..ConsumerProtocolSubscription::default()
        };
        let metadata = encode(&subscription, 1);
        let protocols = vec![JoinGroupRequestProtocol { name: "range".into(), metadata }];
        self.has.clear();
        let request = JoinGroupRequest { protocols, ..join_request(&self.joined.member_id, None) };
        world.ask_join(5, request)
    }

    /// Handles the JoinGroup response and sends SyncGroup. A leader assigns two partitions to each
    /// member.
    fn sync(&mut self, world: &mut World, joined: RequestToken) -> RequestToken {
        self.joined = world.joined(joined);
        assert_eq!(self.joined.error_code, ErrorCode::NONE);
        let assign = |(position, member): (usize, &JoinGroupResponseMember)| {
            let first = position as i32 * 2;
            let topic =
                TopicPartition { topic: "sensors".into(), partitions: vec![first, first + 1] };
            let assigned =
                ConsumerProtocolAssignment { assigned_partitions: vec![topic], user_data: None };
            SyncGroupRequestAssignment {
                member_id: member.member_id.clone(),
                assignment: encode(&assigned, 1),
            }
        };
        let request = SyncGroupRequest {
            group_id: GROUP.into(),
            generation_id: self.joined.generation_id,
            member_id: self.joined.member_id.clone(),
            protocol_type: Some("consumer".into()),
            protocol_name: Some("range".into()),
            assignments: self.joined.members.iter().enumerate().map(assign).collect(),
            ..SyncGroupRequest::default()
        };
        let reply_to = world.reply_to();
        world.groups.sync(world.now, request, &world.topics.clone(), reply_to);
        reply_to
    }

    fn take(&mut self, world: &mut World, synced: RequestToken) {
        let AnyResponse::SyncGroup(response) = world.take(synced) else { panic!() };
        assert_eq!(response.error_code, ErrorCode::NONE);
        let assigned: ConsumerProtocolAssignment = decode(response.assignment).unwrap();
        self.has = assigned.assigned_partitions.into_iter().flat_map(|it| it.partitions).collect();
    }

    /// Sends a heartbeat, and rejoins if the group has changed.
    fn beat(&mut self, world: &mut World) -> ErrorCode {
        let code = world.heartbeat(&self.joined, None);
        if code == ErrorCode::REBALANCE_IN_PROGRESS {
            let joined = self.ask_join(world);
            let synced = self.sync(world, joined);
            self.take(world, synced);
        }
        code
    }
}

fn all(old: &[Old], new: &[Consumer]) -> Vec<i32> {
    let old = old.iter().flat_map(|it| it.has.iter().copied());
    let mut all: Vec<i32> =
        old.chain(new.iter().flat_map(|it| it.has.iter().map(|p| p.1))).collect();
    all.sort_unstable();
    all
}

/// Two clients of the classic protocol that share the topic.
fn classic_pair(world: &mut World) -> Vec<Old> {
    let mut old = vec![Old::new(world), Old::new(world)];
    let requested: Vec<RequestToken> = old.iter_mut().map(|it| it.ask_join(world)).collect();
    world.pass(2_000);
    let synced = old.iter_mut().zip(requested).map(|(it, reply_to)| it.sync(world, reply_to));
    let synced: Vec<RequestToken> = synced.collect();
    old.iter_mut().zip(synced).for_each(|(it, reply_to)| it.take(world, reply_to));
    assert_eq!(all(&old, &[]), [0, 1, 2, 3]);
    old
}

#[test]
fn the_clients_of_a_group_are_upgraded_and_downgraded_one_by_one() {
    let mut world = World::new();
    let mut old = classic_pair(&mut world);
    world.commit_plainly(&old[0].joined, 7);
    let mut new = vec![Consumer::new("n")];
    new[0].beat(&mut world);
    assert_eq!(world.view().unwrap().members, 3);
    for _ in 0..4 {
        for it in &mut old {
            it.beat(&mut world);
        }
        new[0].beat(&mut world);
        world.pass(1_000);
    }
    assert_eq!((world.view().unwrap().state, all(&old, &new)), ("Stable", vec![0, 1, 2, 3]));
    assert_eq!(old[0].beat(&mut world), ErrorCode::NONE);
    // A restart in between changes nothing.
    world.restart();
    assert_eq!((old[0].beat(&mut world), new[0].beat(&mut world) > 0), (ErrorCode::NONE, true));
    // A classic member leaves and returns with the new protocol. Then the new members leave.
    let removed = old.pop().unwrap();
    assert_eq!(world.leave(&[(&removed.joined.member_id, None)]), [ErrorCode::NONE]);
    for _ in 0..3 {
        new[0].beat(&mut world);
        old[0].beat(&mut world);
    }
    assert_eq!(all(&old, &new), [0, 1, 2, 3]);
    world.consumer_beat(ConsumerGroupHeartbeatRequest { member_epoch: -1, ..new[0].request() });
    assert_eq!(world.heartbeat(&old[0].joined, None), ErrorCode::REBALANCE_IN_PROGRESS);
    assert_eq!(world.state(), State::PreparingRebalance);
    let joined = old[0].ask_join(&mut world);
    let synced = old[0].sync(&mut world, joined);
    old[0].take(&mut world, synced);
    assert_eq!((old[0].has.len(), world.state()), (2, State::Stable), "as its leader assigns");
    assert_eq!(world.offsets(), [(0, 7)]);
}

#[test]
fn a_group_with_a_custom_assignor_stays_classic() {
    let mut world = World::new();
    let members = world.stable_group(1);
    let response = world.consumer_beat(Consumer::new("n").request());
    assert_eq!(response.error_code, ErrorCode::GROUP_ID_NOT_FOUND);
    assert_eq!(world.heartbeat(&members[0], None), ErrorCode::NONE);
}

impl World {
    fn commit_plainly(&mut self, joined: &JoinGroupResponse, offset: i64) {
        let partition =
            OffsetCommitRequestPartition { committed_offset: offset, ..Default::default() };
        let topic = OffsetCommitRequestTopic {
            name: "sensors".into(),
            partitions: vec![partition],
            ..OffsetCommitRequestTopic::default()
        };
        let request = OffsetCommitRequest {
            group_id: GROUP.into(),
            generation_id_or_member_epoch: joined.generation_id,
            member_id: joined.member_id.clone(),
            topics: vec![topic],
            ..OffsetCommitRequest::default()
        };
        let reply_to = self.reply_to();
        let topics = self.topics.clone();
        self.groups.commit_offsets(self.now, 8, request, &topics, reply_to);
        self.take(reply_to);
    }
}
