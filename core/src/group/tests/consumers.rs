//! Tests of consumer groups (KIP-848): when members receive partitions, and when they are rejected.

use super::*;
use alloc::collections::BTreeSet;
use weir_protocol::wire::consumer_group::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, DescribedGroup, TopicPartitions,
};

pub(super) const SENSORS: TopicId = TopicId([7; 16]);
const NONE: ErrorCode = ErrorCode::NONE;

/// A well-behaved client, which immediately revokes partitions that are no longer assigned to it.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Consumer {
    pub id: String,
    pub instance: Option<String>,
    pub regex: Option<String>,
    pub assignor: Option<String>,
    pub epoch: i32,
    pub has: BTreeSet<(TopicId, i32)>,
}

impl Consumer {
    pub fn new(id: &str) -> Consumer {
        Consumer { id: id.into(), ..Consumer::default() }
    }

    fn stationary(id: &str, instance: &str) -> Consumer {
        Consumer { instance: Some(instance.into()), ..Consumer::new(id) }
    }

    pub fn request(&self) -> ConsumerGroupHeartbeatRequest {
        let joins = self.epoch == 0;
        let mut topics: Vec<TopicPartitions> = Vec::new();
        for (topic_id, index) in &self.has {
            topics.push(TopicPartitions { topic_id: *topic_id, partitions: vec![*index] });
        }
        let names = if self.regex.is_some() { vec![] } else { vec!["sensors".into()] };
        ConsumerGroupHeartbeatRequest {
            group_id: GROUP.into(),
            member_id: self.id.clone(),
            member_epoch: self.epoch,
            instance_id: self.instance.clone(),
            rebalance_timeout_ms: if joins { 60_000 } else { -1 },
            subscribed_topic_names: joins.then_some(names),
            subscribed_topic_regex: self.regex.clone().filter(|_| joins),
            server_assignor: self.assignor.clone(),
            topic_partitions: Some(topics),
            ..Default::default()
        }
    }

    pub fn take(&mut self, response: &ConsumerGroupHeartbeatResponse) {
        self.epoch = response.member_epoch;
        if let Some(assignment) = &response.assignment {
            let topics = assignment.topic_partitions.iter();
            let partitions =
                topics.flat_map(|it| it.partitions.iter().map(|index| (it.topic_id, *index)));
            self.has = partitions.collect();
        }
    }

    /// Sends a heartbeat, applies the response, and returns the number of owned partitions.
    pub fn beat(&mut self, world: &mut World) -> usize {
        let response = world.consumer_beat(self.request());
        assert_eq!(response.error_code, NONE, "{response:?}");
        self.take(&response);
        self.has.len()
    }

    fn code(&self, world: &mut World) -> ErrorCode {
        world.consumer_beat(self.request()).error_code
    }
}

impl World {
    pub(super) fn ask_consumer_beat(
        &mut self,
        request: ConsumerGroupHeartbeatRequest,
    ) -> RequestToken {
        let reply_to = self.reply_to();
        let caller =
            Caller { api_version: 1, client_id: "app".into(), client_host: "/10.0.0.7".into() };
        let topics = self.topics.clone();
        self.groups.consumer_heartbeat(self.now, &caller, &request, &topics, reply_to);
        self.pump();
        reply_to
    }

    pub(super) fn consumer_beat(
        &mut self,
        request: ConsumerGroupHeartbeatRequest,
    ) -> ConsumerGroupHeartbeatResponse {
        let reply_to = self.ask_consumer_beat(request);
        match self.take(reply_to) {
            AnyResponse::ConsumerGroupHeartbeat(response) => response,
            other => panic!("{other:?}"),
        }
    }

    fn described(&self) -> DescribedGroup {
        let described = self.groups.describe_consumer_group(GROUP, &self.topics);
        described.unwrap_or_else(|(error_code, why)| DescribedGroup {
            error_code,
            error_message: Some(why),
            ..DescribedGroup::default()
        })
    }

    fn commit_as(&mut self, version: i16, consumer: &Consumer, offset: i64) -> ErrorCode {
        let partition = OffsetCommitRequestPartition {
            partition_index: consumer.has.first().map_or(0, |it| it.1),
            committed_offset: offset,
            ..OffsetCommitRequestPartition::default()
        };
        let topic = OffsetCommitRequestTopic {
            name: "sensors".into(),
            topic_id: SENSORS,
            partitions: vec![partition],
        };
        let request = OffsetCommitRequest {
            group_id: GROUP.into(),
            generation_id_or_member_epoch: consumer.epoch,
            member_id: consumer.id.clone(),
            topics: vec![topic],
            ..OffsetCommitRequest::default()
        };
        let reply_to = self.reply_to();
        let topics = self.topics.clone();
        self.groups.commit_offsets(self.now, version, request, &topics, reply_to);
        match self.take(reply_to) {
            AnyResponse::OffsetCommit(response) => response.topics[0].partitions[0].error_code,
            other => panic!("{other:?}"),
        }
    }
}

/// Two members with two partitions each.
fn pair(world: &mut World) -> (Consumer, Consumer) {
    let (mut a, mut b) = (Consumer::new("a"), Consumer::new("b"));
    assert_eq!((a.beat(world), b.beat(world)), (4, 0));
    // The second member gets two partitions only after the first has reported revoking them.
    assert_eq!((a.beat(world), b.beat(world)), (2, 0));
    assert_eq!((a.beat(world), b.beat(world)), (2, 2));
    assert!(a.has.is_disjoint(&b.has) && a.epoch == b.epoch);
    assert_eq!(world.described().group_state, "Stable");
    (a, b)
}

#[test]
fn members_share_the_partitions_and_an_unchanged_heartbeat_writes_nothing() {
    let mut world = World::new();
    let (mut a, mut b) = pair(&mut world);
    let written = world.log.len();
    for _ in 0..100 {
        world.pass(5_000);
        let (before, request) = (a.clone(), a.request());
        let response = world
            .consumer_beat(ConsumerGroupHeartbeatRequest { topic_partitions: None, ..request });
        assert_eq!(
            (response.member_epoch, response.assignment, response.heartbeat_interval_ms),
            (a.epoch, None, 5_000)
        );
        assert_eq!((a.beat(&mut world), b.beat(&mut world)), (2, 2));
        assert_eq!(a, before);
    }
    assert_eq!(world.log.len(), written);
    // One member leaves. The other gets all partitions with its next heartbeat, and revokes none.
    let left = b.clone();
    let response =
        world.consumer_beat(ConsumerGroupHeartbeatRequest { member_epoch: -1, ..b.request() });
    assert_eq!((response.error_code, response.member_epoch), (NONE, -1));
    assert_eq!(left.code(&mut world), ErrorCode::UNKNOWN_MEMBER_ID);
    assert_eq!(a.beat(&mut world), 4);
    // A silent member is removed after its session timeout.
    b = Consumer::new("c");
    assert_eq!(b.beat(&mut world), 0);
    world.pass(44_000);
    assert_eq!(a.beat(&mut world), 2);
    world.pass(2_000);
    assert_eq!((a.beat(&mut world), world.described().members.len()), (4, 1));
}

#[test]
fn a_member_that_does_not_revoke_partitions_in_time_is_removed() {
    let mut world = World::new();
    let (mut a, mut b) = (Consumer::new("a"), Consumer::new("b"));
    assert_eq!((a.beat(&mut world), b.beat(&mut world)), (4, 0));
    let stubborn = a.clone();
    a.beat(&mut world);
    for _ in 0..13 {
        world.pass(5_000);
        let _ = stubborn.code(&mut world);
        b.beat(&mut world);
    }
    assert_eq!(stubborn.code(&mut world), ErrorCode::UNKNOWN_MEMBER_ID);
    assert_eq!(b.beat(&mut world), 4);
}

#[test]
fn epochs_fence_members_as_in_kafka() {
    let mut world = World::new();
    let nobody = Consumer { epoch: 1, ..Consumer::new("a") };
    assert_eq!(nobody.code(&mut world), ErrorCode::GROUP_ID_NOT_FOUND);
    let (a, mut b) = pair(&mut world);
    let greedy = Consumer { epoch: 1, has: a.has.union(&b.has).copied().collect(), ..a.clone() };
    assert_eq!(greedy.code(&mut world), ErrorCode::FENCED_MEMBER_EPOCH);
    let ahead = Consumer { epoch: a.epoch + 1, ..a.clone() };
    assert_eq!(ahead.code(&mut world), ErrorCode::FENCED_MEMBER_EPOCH);
    let unknown = Consumer { epoch: 1, ..Consumer::new("x") };
    assert_eq!(unknown.code(&mut world), ErrorCode::UNKNOWN_MEMBER_ID);
    // The member missed the last response.
    let mut behind = Consumer { epoch: a.epoch - 1, ..a.clone() };
    assert_eq!(behind.beat(&mut world), 2);
    assert_eq!(behind, a);
    // A fenced member rejoins, and gets back the partitions that no other member has.
    b.epoch = 0;
    b.has.clear();
    assert_eq!(b.beat(&mut world), 2);
}

#[test]
fn invalid_requests_get_kafkas_codes() {
    let mut world = World::new();
    let mut code = |change: fn(&mut ConsumerGroupHeartbeatRequest)| {
        let mut request = Consumer::new("a").request();
        change(&mut request);
        world.consumer_beat(request).error_code
    };
    let invalid = ErrorCode::INVALID_REQUEST;
    assert_eq!(code(|it| it.member_id.clear()), invalid);
    assert_eq!(code(|it| it.group_id.clear()), invalid);
    assert_eq!(code(|it| it.instance_id = Some("".into())), invalid);
    assert_eq!(code(|it| it.rack_id = Some("".into())), invalid);
    assert_eq!(code(|it| it.rebalance_timeout_ms = -1), invalid);
    assert_eq!(code(|it| it.topic_partitions = None), invalid);
    assert_eq!(code(|it| it.subscribed_topic_names = None), invalid);
    assert_eq!(code(|it| it.member_epoch = -2), invalid);
    assert_eq!(code(|it| it.member_epoch = -3), invalid);
    assert_eq!(code(|it| it.subscribed_topic_names = Some(vec!["x".repeat(300_000)])), invalid);
    assert_eq!(code(|it| it.server_assignor = Some("x".into())), ErrorCode::UNSUPPORTED_ASSIGNOR);
    let regex =
        |it: &mut ConsumerGroupHeartbeatRequest| it.subscribed_topic_regex = Some("(".into());
    assert_eq!(code(regex), ErrorCode::INVALID_REGULAR_EXPRESSION);
    assert!(world.log.is_empty() && world.view().is_none());
}

#[test]
fn a_static_member_gets_its_partitions_back_and_a_second_one_is_refused() {
    let mut world = World::new();
    let mut a = Consumer::stationary("a", "pump");
    let mut b = Consumer::new("b");
    a.beat(&mut world);
    for _ in 0..3 {
        b.beat(&mut world);
        a.beat(&mut world);
    }
    assert_eq!((a.has.len(), b.beat(&mut world)), (2, 2));
    let mut twin = Consumer::stationary("a2", "pump");
    assert_eq!(twin.code(&mut world), ErrorCode::UNRELEASED_INSTANCE_ID);
    let away = ConsumerGroupHeartbeatRequest { member_epoch: -2, ..a.request() };
    assert_eq!(world.consumer_beat(away).member_epoch, -2);
    let before = b.clone();
    assert_eq!((b.beat(&mut world), &b), (2, &before));
    assert_eq!((twin.beat(&mut world), &twin.has), (2, &a.has));
    assert_eq!((b.beat(&mut world), &b), (2, &before), "nobody else has noticed");
    assert_eq!(a.code(&mut world), ErrorCode::FENCED_INSTANCE_ID);
    // A static member that is offline for longer than its session is removed.
    let away = ConsumerGroupHeartbeatRequest { member_epoch: -2, ..twin.request() };
    world.consumer_beat(away);
    world.pass(40_000);
    b.beat(&mut world);
    world.pass(10_000);
    assert_eq!(b.beat(&mut world), 4);
}

#[test]
fn new_topics_that_match_a_regular_expression_are_assigned() {
    let mut world = World::new();
    let mut a = Consumer { regex: Some("sens.*|plant-[0-9]+".into()), ..Consumer::new("a") };
    assert_eq!(a.beat(&mut world), 4);
    for (position, name) in ["plant-7", "plant-x", "xplant-1"].into_iter().enumerate() {
        world.topics.0.push((name.into(), TopicId([position as u8 + 1; 16]), 3));
    }
    assert_eq!(a.beat(&mut world), 7);
    // New partitions of a matched topic are assigned too.
    world.topics.0[0].2 = 6;
    assert_eq!(a.beat(&mut world), 9);
    world.restart();
    assert_eq!((a.beat(&mut world), world.described().members.len()), (9, 1));
    let response = &world.described().members[0];
    assert_eq!(response.subscribed_topic_regex, a.regex);
    assert_eq!(response.assignment, response.target_assignment);
}

#[test]
fn a_consumer_group_is_the_same_after_a_restart() {
    let mut world = World::new();
    let (mut a, _) = pair(&mut world);
    let mut c = Consumer { assignor: Some("range".into()), ..Consumer::stationary("c", "pump") };
    c.beat(&mut world);
    a.beat(&mut world);
    let known = |world: &World| {
        let mut group = world.groups.groups[GROUP].consumer.clone().unwrap();
        (group.checked_version, group.assigned_at) = (None, None);
        group.members.values_mut().for_each(|it| (it.expires, it.revokes) = (None, None));
        group
    };
    let before = known(&world);
    world.restart();
    assert_eq!(known(&world), before);
    // The same after the topic was compacted.
    world.log = world.groups.live_records();
    world.fail_over(0);
    assert_eq!(known(&world), before);
    assert_eq!((a.beat(&mut world), c.beat(&mut world)), (2, 0));
}

#[test]
fn offsets_are_committed_in_the_members_epoch_or_for_partitions_kept_since() {
    let mut world = World::new();
    let (a, b) = pair(&mut world);
    assert_eq!(world.commit_as(9, &a, 10), NONE);
    assert_eq!(world.commit_as(10, &a, 11), NONE);
    assert_eq!(world.commit_as(8, &a, 12), ErrorCode::UNSUPPORTED_VERSION);
    // The member has owned these since the first epoch, so no other member can have read them.
    let behind = Consumer { epoch: a.epoch - 1, ..a.clone() };
    assert_eq!(world.commit_as(9, &behind, 13), NONE);
    let stale = ErrorCode::STALE_MEMBER_EPOCH;
    let not_its = Consumer { has: b.has.clone(), ..behind.clone() };
    assert_eq!(world.commit_as(9, &not_its, 14), stale);
    let ahead = Consumer { epoch: a.epoch + 1, ..a.clone() };
    assert_eq!(world.commit_as(9, &ahead, 14), stale);
    assert_eq!(world.commit_as(9, &Consumer::new("x"), 14), ErrorCode::UNKNOWN_MEMBER_ID);
    let outside = Consumer { epoch: -1, ..Consumer::default() };
    assert_eq!(world.commit_as(9, &outside, 14), ErrorCode::UNKNOWN_MEMBER_ID);
    let index = a.has.first().unwrap().1;
    assert_eq!(world.offsets(), [(index, 13)]);
    let fetch = |member: &Consumer| {
        let group = OffsetFetchRequestGroup {
            group_id: GROUP.into(),
            member_id: Some(member.id.clone()),
            member_epoch: member.epoch,
            topics: None,
        };
        let request = OffsetFetchRequest { groups: vec![group], ..Default::default() };
        let reply = world.groups.fetch_offsets(9, &request, &world.topics).groups.remove(0);
        (reply.error_code, reply.topics.len())
    };
    assert_eq!((fetch(&a), fetch(&behind)), ((NONE, 1), (stale, 0)));
    assert_eq!(fetch(&Consumer::new("x")), (ErrorCode::UNKNOWN_MEMBER_ID, 0));
}

#[test]
fn a_group_changes_its_protocol_when_it_is_empty_and_keeps_its_offsets() {
    let mut world = World::new();
    world.commit(&[(0, 5)]);
    let old = world.stable_group(1);
    world.leave(&[(&old[0].member_id, None)]);
    assert_eq!(world.state(), State::Empty);
    let mut a = Consumer::new("a");
    assert_eq!(a.beat(&mut world), 4);
    assert_eq!(world.view().unwrap().state, "Stable");
    world.restart();
    assert_eq!((a.beat(&mut world), world.offsets()), (4, vec![(0, 5)]));
    // Convert back to a classic group.
    world.consumer_beat(ConsumerGroupHeartbeatRequest { member_epoch: -1, ..a.request() });
    world.stable_group(2);
    assert_eq!(world.offsets(), [(0, 5)]);
    assert_eq!(a.code(&mut world), ErrorCode::GROUP_ID_NOT_FOUND);
    world.restart();
    assert_eq!((world.state(), world.view().unwrap().members), (State::Stable, 2));
}

#[test]
fn an_empty_group_is_deleted_with_its_offsets() {
    let mut world = World::new();
    let mut a = Consumer::new("a");
    a.beat(&mut world);
    assert_eq!(world.commit_as(9, &a, 5), NONE);
    let delete = |world: &mut World| {
        let reply_to = world.reply_to();
        let request = DeleteGroupsRequest { groups_names: vec![GROUP.into()] };
        world.groups.delete(&request, reply_to);
        let AnyResponse::DeleteGroups(response) = world.take(reply_to) else { panic!() };
        response.results[0].error_code
    };
    assert_eq!(delete(&mut world), ErrorCode::NON_EMPTY_GROUP);
    world.consumer_beat(ConsumerGroupHeartbeatRequest { member_epoch: -1, ..a.request() });
    assert_eq!((world.described().group_state.as_str(), delete(&mut world)), ("Empty", NONE));
    assert_eq!(world.described().error_code, ErrorCode::GROUP_ID_NOT_FOUND);
    assert!(world.view().is_none() && world.groups.live_records().is_empty());
    world.restart();
    assert!(world.view().is_none());
}

#[test]
fn a_change_that_the_log_rejects_is_undone_with_those_that_depend_on_it() {
    let mut world = World::new();
    let mut a = Consumer::new("a");
    a.beat(&mut world);
    world.flushes_itself = false;
    let before = world.groups.groups[GROUP].consumer.clone();
    // Both changes are made before the log rejects the first.
    let topics = world.topics.clone();
    for (id, reply_to) in [("b", RequestToken(91)), ("c", RequestToken(92))] {
        let caller = Caller { api_version: 1, ..Caller::default() };
        let request = Consumer::new(id).request();
        world.groups.consumer_heartbeat(world.now, &caller, &request, &topics, reply_to);
    }
    let Some(Output::Append { token, .. }) = world.groups.poll(world.now) else { panic!() };
    world.groups.refused(world.now, token, ErrorCode::NOT_ENOUGH_REPLICAS);
    for reply_to in [RequestToken(91), RequestToken(92)] {
        let AnyResponse::ConsumerGroupHeartbeat(response) = world.take(reply_to) else { panic!() };
        assert_eq!(response.error_code, ErrorCode::COORDINATOR_NOT_AVAILABLE);
    }
    assert!(world.unflushed.is_empty());
    assert_eq!(world.groups.groups[GROUP].consumer.as_ref().unwrap().members.len(), 1);
    assert_eq!(world.groups.groups[GROUP].consumer.as_ref().unwrap().epoch, before.unwrap().epoch);
}

#[test]
fn members_are_answered_when_changes_are_durable() {
    let mut world = World::new();
    world.flushes_itself = false;
    let request = Consumer::new("a").request();
    let first = world.ask_consumer_beat(request.clone());
    // A retry after a lost connection changes nothing, but must still wait for the flush.
    let again = world.ask_consumer_beat(request);
    assert!(!world.is_answered(first) && !world.is_answered(again));
    world.flush();
    assert!(world.is_answered(first) && world.is_answered(again));
    let third = world.ask_consumer_beat(Consumer::new("b").request());
    world.fail_over(0);
    let AnyResponse::ConsumerGroupHeartbeat(response) = world.take(third) else { panic!() };
    assert_eq!(response.error_code, ErrorCode::NOT_COORDINATOR);
}
