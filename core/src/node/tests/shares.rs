//! Tests of share groups through the node: members fetch, acknowledge and fail, and their
//! acknowledgements are durable.

use super::coordinated::begin;
use super::*;
use weir_protocol::wire::configs::{
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsResource, IncrementalAlterableConfig,
};
use weir_protocol::wire::group::{
    DeleteGroupsRequest, FindCoordinatorRequest, JoinGroupRequest, ListGroupsRequest,
};
use weir_protocol::wire::share_fetch::{
    self, AcknowledgementBatch, ShareAcknowledgeRequest, ShareFetchRequest,
};
use weir_protocol::wire::share_group::*;

const RELEASE: i8 = 2;
const ACCEPT: i8 = 1;

/// A member on a connection of its own.
struct Member {
    conn: ConnId,
    id: &'static str,
    topic: TopicId,
    epoch: i32,
}

/// First offset, last offset and delivery count.
type Got = (i64, i64, i16);

fn set(world: &mut World, name: &str, value: &str) -> ErrorCode {
    let config = IncrementalAlterableConfig {
        name: name.into(),
        config_operation: 0,
        value: Some(value.into()),
    };
    let resource = IncrementalAlterConfigsResource {
        resource_type: 32,
        resource_name: "g".into(),
        configs: vec![config],
    };
    let request =
        IncrementalAlterConfigsRequest { resources: vec![resource], ..Default::default() };
    world.call(1, request).responses[0].error_code
}

/// Creates a topic with records, and a group that starts at the earliest offset.
fn world(batches: &[&[&str]]) -> (World, TopicId) {
    let mut world = World::new();
    let topic = world.create_topic("t", 1, &[]);
    let find = FindCoordinatorRequest { coordinator_keys: vec!["g".into()], ..Default::default() };
    assert_eq!(world.call(4, find).coordinators[0].error_code, ErrorCode::NONE);
    assert_eq!(set(&mut world, "share.auto.offset.reset", "earliest"), ErrorCode::NONE);
    for values in batches {
        assert_eq!(world.produce("t", batch(values)).error_code, ErrorCode::NONE);
    }
    (world, topic)
}

pub(super) fn heartbeat(world: &mut World, id: &str, epoch: i32) -> ShareGroupHeartbeatResponse {
    let request = ShareGroupHeartbeatRequest {
        group_id: "g".into(),
        member_id: id.into(),
        member_epoch: epoch,
        subscribed_topic_names: (epoch == 0).then(|| vec!["t".into()]),
        ..ShareGroupHeartbeatRequest::default()
    };
    world.call(1, request)
}

impl Member {
    fn new(world: &mut World, conn: u64, id: &'static str, topic: TopicId) -> Member {
        let joined = heartbeat(world, id, 0);
        assert_eq!((joined.error_code, joined.assignment.is_some()), (ErrorCode::NONE, true));
        Member { conn: ConnId(conn), id, topic, epoch: 0 }
    }

    fn request(&mut self, said: &[(i64, i64, i8)]) -> ShareFetchRequest {
        let epoch = self.epoch;
        self.epoch += 1;
        let partition = share_fetch::FetchPartition {
            partition_index: 0,
            acknowledgement_batches: acknowledgements(said),
        };
        let topic = share_fetch::FetchTopic { topic_id: self.topic, partitions: vec![partition] };
        ShareFetchRequest {
            group_id: Some("g".into()),
            member_id: Some(self.id.into()),
            share_session_epoch: epoch,
            max_wait_ms: 500,
            max_bytes: 1 << 20,
            max_records: 500,
            topics: vec![topic],
            ..ShareFetchRequest::default()
        }
    }

    /// Sends acknowledgements with a fetch, and returns the acquired records.
    fn fetch(&mut self, world: &mut World, said: &[(i64, i64, i8)]) -> Vec<Got> {
        let request = self.request(said);
        world.send(self.conn, 2, &request);
        self.got(world)
    }

    fn got(&self, world: &mut World) -> Vec<Got> {
        let response = world.response::<ShareFetchRequest>(self.conn, 2);
        assert_eq!(response.error_code, ErrorCode::NONE);
        let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        let mut got = Vec::new();
        for partition in partitions {
            let codes = (partition.error_code, partition.acknowledge_error_code);
            assert_eq!(codes, (ErrorCode::NONE, ErrorCode::NONE));
            assert_eq!(partition.records.is_empty(), partition.acquired_records.is_empty());
            let acquired = partition.acquired_records.iter();
            got.extend(acquired.map(|it| (it.first_offset, it.last_offset, it.delivery_count)));
        }
        got
    }

    fn acknowledge(&mut self, world: &mut World, said: &[(i64, i64, i8)]) -> ErrorCode {
        let partition = share_fetch::AcknowledgePartition {
            partition_index: 0,
            acknowledgement_batches: acknowledgements(said),
        };
        let partitions = vec![partition];
        let request = ShareAcknowledgeRequest {
            group_id: Some("g".into()),
            member_id: Some(self.id.into()),
            share_session_epoch: self.epoch,
            topics: vec![share_fetch::AcknowledgeTopic { topic_id: self.topic, partitions }],
            ..ShareAcknowledgeRequest::default()
        };
        self.epoch += 1;
        world.send(self.conn, 2, &request);
        let response = world.response::<ShareAcknowledgeRequest>(self.conn, 2);
        match response.error_code {
            ErrorCode::NONE => response.responses[0].partitions[0].error_code,
            code => code,
        }
    }
}

fn acknowledgements(said: &[(i64, i64, i8)]) -> Vec<AcknowledgementBatch> {
    let batch = |(first_offset, last_offset, kind): &(i64, i64, i8)| AcknowledgementBatch {
        first_offset: *first_offset,
        last_offset: *last_offset,
        acknowledge_types: vec![*kind],
    };
    said.iter().map(batch).collect()
}

/// Start offset and lag of partition 0, as tools see them.
fn described(world: &mut World) -> (i64, i64) {
    let group = DescribeShareGroupOffsetsRequestGroup { group_id: "g".into(), topics: None };
    let mut response = world.call(1, DescribeShareGroupOffsetsRequest { groups: vec![group] });
    let group = response.groups.remove(0);
    assert_eq!(group.error_code, ErrorCode::NONE, "{group:?}");
    let partition = group.topics.first().and_then(|topic| topic.partitions.first());
    partition.map_or((-2, -2), |partition| (partition.start_offset, partition.lag))
}

#[test]
fn members_share_a_partition_and_their_acknowledgements_survive_a_restart() {
    let (mut world, topic) = world(&[&["a", "b"], &["c"]]);
    let mut ann = Member::new(&mut world, 11, "ann", topic);
    let mut bob = Member::new(&mut world, 12, "bob", topic);
    assert_eq!(ann.fetch(&mut world, &[]), [(0, 1, 1), (2, 2, 1)]);
    assert_eq!(bob.fetch(&mut world, &[]), [], "Ann has all of it");
    assert_eq!(bob.acknowledge(&mut world, &[(0, 0, ACCEPT)]), ErrorCode::INVALID_RECORD_STATE);
    assert_eq!(ann.acknowledge(&mut world, &[(0, 0, ACCEPT), (1, 1, RELEASE)]), ErrorCode::NONE);
    assert_eq!(bob.fetch(&mut world, &[]), [(1, 1, 2)]);
    assert_eq!(bob.fetch(&mut world, &[(1, 1, ACCEPT)]), []);
    assert_eq!(described(&mut world), (2, 1));

    // Ann's session has been lost, so her remaining records go to other members.
    let mut world = world.restarted();
    assert_eq!(heartbeat(&mut world, "ann", 2).error_code, ErrorCode::UNKNOWN_MEMBER_ID);
    assert_eq!(ann.acknowledge(&mut world, &[(2, 2, ACCEPT)]), ErrorCode::SHARE_SESSION_NOT_FOUND);
    let mut eve = Member::new(&mut world, 13, "eve", topic);
    assert_eq!(eve.fetch(&mut world, &[]), [(2, 2, 2)]);
}

#[test]
fn a_member_waits_for_new_and_for_released_records() {
    let (mut world, topic) = world(&[&["a"]]);
    let mut ann = Member::new(&mut world, 11, "ann", topic);
    let mut bob = Member::new(&mut world, 12, "bob", topic);
    assert_eq!(ann.fetch(&mut world, &[]), [(0, 0, 1)]);
    let request = bob.request(&[]);
    world.send(bob.conn, 2, &request);
    assert!(!world.has_output(bob.conn));
    world.input(Input::Closed { conn: ann.conn });
    assert_eq!(bob.got(&mut world), [(0, 0, 2)], "its connection is gone, and so is Ann");
    let request = bob.request(&[(0, 0, ACCEPT)]);
    world.send(bob.conn, 2, &request);
    world.produce("t", batch(&["b"]));
    assert_eq!(bob.got(&mut world), [(1, 1, 1)]);
    world.pass_ms(31_000);
    assert_eq!(bob.acknowledge(&mut world, &[(1, 1, ACCEPT)]), ErrorCode::INVALID_RECORD_STATE);
    assert_eq!(bob.fetch(&mut world, &[]), [(1, 1, 2)], "the lock has timed out");
}

#[test]
fn a_member_does_not_wait_for_a_lazy_flush() {
    let (mut world, topic) = world(&[]);
    let mut ann = Member::new(&mut world, 11, "ann", topic);
    let start = world.now;
    super::lazy::publish(&mut world, "before its fetch");
    assert_eq!(ann.fetch(&mut world, &[]), [(0, 0, 1)]);
    let request = ann.request(&[]);
    world.send(ann.conn, 2, &request);
    super::lazy::publish(&mut world, "during its fetch");
    assert_eq!(ann.got(&mut world), [(1, 1, 1)]);
    assert!(world.now < start.plus_ms(10));
}

#[test]
fn an_acknowledgement_is_confirmed_once_it_is_durable() {
    let (mut world, topic) = world(&[&["a"]]);
    let mut ann = Member::new(&mut world, 11, "ann", topic);
    assert_eq!(ann.fetch(&mut world, &[]), [(0, 0, 1)]);
    world.holds_flushes = true;
    let request = ann.request(&[(0, 0, ACCEPT)]);
    world.send(ann.conn, 2, &request);
    world.pass_ms(600);
    assert!(!world.has_output(ann.conn));
    world.release_flushes();
    assert_eq!(ann.got(&mut world), []);
}

#[test]
fn waiting_members_get_a_response_when_permissions_change() {
    let (mut world, topic) = world(&[]);
    let mut ann = Member::new(&mut world, 11, "ann", topic);
    let request = ShareFetchRequest { max_wait_ms: i32::MAX, ..ann.request(&[]) };
    world.send(ann.conn, 2, &request);
    world.pass_ms(60_000);
    assert!(!world.has_output(ann.conn));
    world.input(Input::LocalAccess(Default::default()));
    assert_eq!(ann.got(&mut world), []);
}

#[test]
fn members_that_only_wait_write_nothing() {
    let (mut world, topic) = world(&[&["a"]]);
    let mut ann = Member::new(&mut world, 11, "ann", topic);
    assert_eq!(ann.fetch(&mut world, &[]), [(0, 0, 1)]);
    assert_eq!(ann.acknowledge(&mut world, &[(0, 0, ACCEPT)]), ErrorCode::NONE);
    world.pass_ms(5_000);
    world.holds_flushes = true;
    for _ in 0..20 {
        assert_eq!(heartbeat(&mut world, "ann", 1).error_code, ErrorCode::NONE);
        assert_eq!(ann.fetch(&mut world, &[]), []);
        world.pass_ms(4_000);
    }
    assert!(world.held.is_empty(), "{} flushes", world.held.len());
}

#[test]
fn a_group_that_starts_at_the_latest_offset_misses_nothing_after_a_power_cut() {
    let (mut world, topic) = world(&[&["old"]]);
    assert_eq!(set(&mut world, "share.auto.offset.reset", "latest"), ErrorCode::NONE);
    let mut ann = Member::new(&mut world, 11, "ann", topic);
    assert_eq!(ann.fetch(&mut world, &[]), []);
    world.produce("t", batch(&["new"]));
    assert_eq!(ann.fetch(&mut world, &[]), [(1, 1, 1)]);
    let mut world = world.restarted();
    let mut bob = Member::new(&mut world, 12, "bob", topic);
    assert_eq!(bob.fetch(&mut world, &[]), [(1, 1, 1)]);
}

#[test]
fn a_read_committed_group_gets_only_committed_records() {
    let mut world = super::coordinated::world();
    let topic = world.node.image.topic("t").unwrap().id;
    assert_eq!(set(&mut world, "share.auto.offset.reset", "earliest"), ErrorCode::NONE);
    assert_eq!(set(&mut world, "share.isolation.level", "read_committed"), ErrorCode::NONE);
    let mut producer = begin(&mut world);
    let mut ann = Member::new(&mut world, 11, "ann", topic);
    for (value, is_committed) in [("a", false), ("b", true)] {
        assert_eq!(producer.add_partitions(&mut world, &[0]), ErrorCode::NONE);
        assert_eq!(producer.write(&mut world, value), ErrorCode::NONE);
        assert_eq!(ann.fetch(&mut world, &[]), [], "the transaction is open");
        assert_eq!(producer.end(&mut world, is_committed), ErrorCode::NONE);
        world.pass_ms(100);
    }
    assert_eq!(ann.fetch(&mut world, &[]), [(2, 2, 1)], "0 is aborted, 1 is its marker");
    assert_eq!(ann.acknowledge(&mut world, &[(2, 2, ACCEPT)]), ErrorCode::NONE);
    assert_eq!(described(&mut world).0, 4, "behind the last marker");
}

#[test]
fn tools_list_reset_and_delete_a_share_group() {
    let (mut world, topic) = world(&[&["a", "b", "c"]]);
    let mut ann = Member::new(&mut world, 11, "ann", topic);
    assert_eq!(ann.fetch(&mut world, &[]), [(0, 2, 1)]);
    assert_eq!(ann.acknowledge(&mut world, &[(0, 2, ACCEPT)]), ErrorCode::NONE);
    let alter = |offset| AlterShareGroupOffsetsRequest {
        group_id: "g".into(),
        topics: vec![AlterShareGroupOffsetsRequestTopic {
            topic_name: "t".into(),
            partitions: vec![AlterShareGroupOffsetsRequestPartition {
                partition_index: 0,
                start_offset: offset,
            }],
        }],
    };
    assert_eq!(world.call(0, alter(1)).error_code, ErrorCode::NON_EMPTY_GROUP);
    let listed = world.call(5, ListGroupsRequest::default()).groups.remove(0);
    assert_eq!((&*listed.group_type, &*listed.group_state), ("Share", "Stable"));
    let joins = JoinGroupRequest {
        group_id: "g".into(),
        session_timeout_ms: 10_000,
        ..JoinGroupRequest::default()
    };
    assert_eq!(world.call(5, joins).error_code, ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
    assert_eq!(heartbeat(&mut world, "ann", -1).error_code, ErrorCode::NONE);
    world.input(Input::Closed { conn: ann.conn });
    assert_eq!(described(&mut world), (3, 0));
    let altered = world.call(0, alter(1));
    assert_eq!(altered.responses[0].partitions[0].error_code, ErrorCode::NONE);
    assert_eq!(described(&mut world), (1, 2));
    let mut bob = Member::new(&mut world, 12, "bob", topic);
    assert_eq!(bob.fetch(&mut world, &[]), [(1, 2, 1)]);
    assert_eq!(heartbeat(&mut world, "bob", -1).error_code, ErrorCode::NONE);
    world.input(Input::Closed { conn: bob.conn });
    let topics = vec![DeleteShareGroupOffsetsRequestTopic { topic_name: "t".into() }];
    let delete = DeleteShareGroupOffsetsRequest { group_id: "g".into(), topics };
    assert_eq!(world.call(0, delete.clone()).responses[0].error_code, ErrorCode::NONE);
    let again = world.call(0, delete).responses[0].error_code;
    assert_eq!(again, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    assert_eq!(world.call(0, alter(2)).error_code, ErrorCode::NONE);
    let delete = DeleteGroupsRequest { groups_names: vec!["g".into()] };
    assert_eq!(world.call(2, delete).results[0].error_code, ErrorCode::NONE);
    assert!(world.call(5, ListGroupsRequest::default()).groups.is_empty());
}

#[test]
fn invalid_requests_about_share_groups_get_kafkas_codes() {
    let (mut world, topic) = world(&[&["a", "b"]]);
    let mut ann = Member::new(&mut world, 11, "ann", topic);
    assert_eq!(ann.acknowledge(&mut world, &[]), ErrorCode::INVALID_SHARE_SESSION_EPOCH);
    ann.epoch = 0;
    assert_eq!(ann.fetch(&mut world, &[]), [(0, 1, 1)]);
    ann.epoch = 7;
    assert_eq!(ann.acknowledge(&mut world, &[]), ErrorCode::INVALID_SHARE_SESSION_EPOCH);
    ann.epoch = 1;
    for wrong in [[(1, 0, ACCEPT)], [(0, 1, 4)], [(0, 1, 9)], [(-5, 1, ACCEPT)]] {
        assert_eq!(ann.acknowledge(&mut world, &wrong), ErrorCode::INVALID_REQUEST, "{wrong:?}");
    }
    let unordered = [(1, 1, ACCEPT), (0, 0, ACCEPT)];
    assert_eq!(ann.acknowledge(&mut world, &unordered), ErrorCode::INVALID_REQUEST);
    assert_eq!(ann.acknowledge(&mut world, &[(0, 9, ACCEPT)]), ErrorCode::INVALID_RECORD_STATE);
    assert_eq!(ann.acknowledge(&mut world, &[(0, 1, ACCEPT)]), ErrorCode::NONE);
    let nameless = ShareFetchRequest::default();
    assert_eq!(world.call(1, nameless).error_code, ErrorCode::INVALID_REQUEST);
    assert_eq!(heartbeat(&mut world, "", 0).error_code, ErrorCode::INVALID_REQUEST);
    assert_eq!(heartbeat(&mut world, "ann", 9).error_code, ErrorCode::FENCED_MEMBER_EPOCH);
    assert_eq!(set(&mut world, "share.auto.offset.reset", "soon"), ErrorCode::INVALID_CONFIG);
}
