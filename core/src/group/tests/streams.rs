//! Streams groups (KIP-1071): assignment and reconciliation of tasks, offsets, and error codes.

use super::consumers::SENSORS;
use super::*;
use alloc::format;
use weir_protocol::wire::consumer_group::{
    self, ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, TopicPartitions,
};
use weir_protocol::wire::streams_group::DescribedGroup;
use weir_protocol::wire::streams_group::*;
use weir_protocol::wire::topics::CreatableTopic;

const NONE: ErrorCode = ErrorCode::NONE;

/// The pseudo topic that represents a client's standby tasks in the consumer test harness.
const COPIES: TopicId = TopicId([1; 16]);

pub(super) fn topic(name: &str, partitions: i32) -> TopicInfo {
    TopicInfo { name: name.into(), partitions, ..TopicInfo::default() }
}

pub(super) fn subtopology(
    id: &str,
    reads: &[&str],
    internal: &[TopicInfo],
    writes: &[&str],
) -> Subtopology {
    let names = |names: &[&str]| names.iter().map(|name| name.to_string()).collect();
    Subtopology {
        subtopology_id: id.into(),
        source_topics: names(reads),
        repartition_source_topics: internal.to_vec(),
        repartition_sink_topics: names(writes),
        ..Subtopology::default()
    }
}

/// One stateful subtopology that counts the records of `sensors`.
pub(super) fn counting() -> Vec<Subtopology> {
    let store = vec![topic("app-store-changelog", 0)];
    vec![Subtopology { state_changelog_topics: store, ..subtopology("0", &["sensors"], &[], &[]) }]
}

fn ids(tasks: &[(&str, &[i32])]) -> Option<Vec<TaskIds>> {
    let ids = tasks.iter().filter(|(_, partitions)| !partitions.is_empty());
    let ids = ids.map(|(id, partitions)| TaskIds {
        subtopology_id: id.to_string(),
        partitions: partitions.to_vec(),
    });
    Some(ids.collect())
}

pub(super) fn joining(
    id: &str,
    process: &str,
    subtopologies: Vec<Subtopology>,
) -> StreamsGroupHeartbeatRequest {
    StreamsGroupHeartbeatRequest {
        group_id: GROUP.into(),
        member_id: id.into(),
        endpoint_information_epoch: -1,
        rebalance_timeout_ms: 60_000,
        topology: Some(Topology { epoch: 0, subtopologies }),
        active_tasks: ids(&[]),
        standby_tasks: ids(&[]),
        warmup_tasks: ids(&[]),
        process_id: Some(process.into()),
        ..StreamsGroupHeartbeatRequest::default()
    }
}

/// A consumer's heartbeat as a thread of Kafka Streams would send it.
pub(super) fn translated(
    request: &ConsumerGroupHeartbeatRequest,
    process: &str,
) -> StreamsGroupHeartbeatRequest {
    let indexes = |topic: TopicId| -> Vec<i32> {
        let topics = request.topic_partitions.iter().flatten();
        topics.filter(|it| it.topic_id == topic).flat_map(|it| it.partitions.clone()).collect()
    };
    let joins = request.member_epoch == 0;
    StreamsGroupHeartbeatRequest {
        member_epoch: request.member_epoch,
        rebalance_timeout_ms: request.rebalance_timeout_ms,
        topology: joins.then(|| Topology { epoch: 0, subtopologies: counting() }),
        active_tasks: ids(&[("0", &indexes(SENSORS))]),
        standby_tasks: ids(&[("0", &indexes(COPIES))]),
        ..joining(&request.member_id, process, vec![])
    }
}

pub(super) fn as_consumers(
    response: &StreamsGroupHeartbeatResponse,
) -> ConsumerGroupHeartbeatResponse {
    let of = |topic_id: TopicId, tasks: &Option<Vec<TaskIds>>| -> Vec<TopicPartitions> {
        let tasks = tasks.iter().flatten();
        tasks.map(|it| TopicPartitions { topic_id, partitions: it.partitions.clone() }).collect()
    };
    let topics =
        [of(SENSORS, &response.active_tasks), of(COPIES, &response.standby_tasks)].concat();
    let assignment = consumer_group::Assignment { topic_partitions: topics };
    ConsumerGroupHeartbeatResponse {
        error_code: response.error_code,
        member_epoch: response.member_epoch,
        assignment: response.active_tasks.is_some().then_some(assignment),
        ..ConsumerGroupHeartbeatResponse::default()
    }
}

/// An application thread, which immediately revokes tasks that are no longer assigned to it.
pub(super) struct Thread {
    pub request: StreamsGroupHeartbeatRequest,
}

impl Thread {
    /// Joins, and waits for the end of the initial delay.
    fn started(world: &mut World, id: &str, process: &str, of: Vec<Subtopology>) -> Thread {
        let mut thread = Thread { request: joining(id, process, of) };
        thread.beat(world);
        world.pass(201);
        thread.beat(world);
        thread
    }

    pub(super) fn beat(&mut self, world: &mut World) -> StreamsGroupHeartbeatResponse {
        let response = world.streams_beat(&self.request).0;
        assert_eq!(response.error_code, NONE, "{response:?}");
        let request = &mut self.request;
        (request.topology, request.rebalance_timeout_ms) = (None, -1);
        request.member_epoch = response.member_epoch;
        request.endpoint_information_epoch = response.endpoint_information_epoch;
        if response.active_tasks.is_some() {
            request.active_tasks = response.active_tasks.clone();
            request.standby_tasks = response.standby_tasks.clone();
        }
        response
    }

    /// Active and standby tasks.
    pub(super) fn has(&self) -> (String, String) {
        let text = |tasks: &Option<Vec<TaskIds>>| {
            let tasks = tasks.iter().flatten();
            let tasks = tasks.map(|it| format!("{}{:?}", it.subtopology_id, it.partitions));
            tasks.collect::<Vec<String>>().join(" ")
        };
        (text(&self.request.active_tasks), text(&self.request.standby_tasks))
    }
}

impl World {
    pub(super) fn prepare_streams(&mut self, standby_replicas: i32) {
        self.topics.0.push(("app-store-changelog".into(), TopicId([3; 16]), 4));
        self.topics.1 = standby_replicas;
    }

    pub(super) fn ask_streams_beat(
        &mut self,
        request: StreamsGroupHeartbeatRequest,
    ) -> RequestToken {
        let reply_to = self.reply_to();
        let (caller, topics) = (Caller::default(), self.topics.clone());
        self.groups.streams_heartbeat(self.now, &caller, &request, &topics, reply_to);
        self.pump();
        reply_to
    }

    /// Sends a heartbeat. Returns the response and the topics to create.
    pub(super) fn streams_beat(
        &mut self,
        request: &StreamsGroupHeartbeatRequest,
    ) -> (StreamsGroupHeartbeatResponse, Vec<CreatableTopic>) {
        let reply_to = self.reply_to();
        let (caller, topics) = (Caller::default(), self.topics.clone());
        let missing = self.groups.streams_heartbeat(self.now, &caller, request, &topics, reply_to);
        match self.take(reply_to) {
            AnyResponse::StreamsGroupHeartbeat(response) => (response, missing),
            other => panic!("{other:?}"),
        }
    }

    fn described_streams(&self) -> DescribedGroup {
        let described = self.groups.describe_streams_group(GROUP, &self.topics);
        described.unwrap_or_else(|(error_code, why)| DescribedGroup {
            error_code,
            error_message: Some(why),
            ..DescribedGroup::default()
        })
    }
}

pub(super) fn codes(response: &StreamsGroupHeartbeatResponse) -> Vec<i8> {
    response.status.iter().flatten().map(|status| status.status_code).collect()
}

#[test]
fn members_share_the_tasks_and_give_them_up_before_others_get_them() {
    let mut world = World::new();
    world.prepare_streams(0);
    let mut first = Thread { request: joining("a", "p", counting()) };
    let response = first.beat(&mut world);
    assert_eq!(
        (codes(&response), response.heartbeat_interval_ms, response.member_epoch),
        (vec![5], 201, 1)
    );
    world.pass(201);
    let response = first.beat(&mut world);
    assert_eq!((codes(&response), response.heartbeat_interval_ms), (vec![], 5_000));
    assert_eq!(first.has().0, "0[0, 1, 2, 3]");
    assert_eq!(world.described_streams().group_state, "Stable");

    let mut second = Thread { request: joining("b", "q", counting()) };
    second.beat(&mut world);
    assert_eq!(second.has().0, "");
    assert_eq!(world.described_streams().group_state, "Reconciling");
    // The member learns which tasks it keeps, and its next heartbeat releases the rest.
    first.beat(&mut world);
    second.beat(&mut world);
    assert_eq!((first.has().0.len(), second.has().0.as_str()), ("0[0, 1]".len(), ""));
    first.beat(&mut world);
    second.beat(&mut world);
    let both = [first.has().0, second.has().0];
    assert_eq!(both, ["0[0, 1]", "0[2, 3]"]);
    // A heartbeat that changes nothing writes nothing.
    let written = world.log.len();
    first.beat(&mut world);
    assert_eq!(world.log.len(), written);

    // All members continue after a power cut. A different topology needs a new group.
    world.restart();
    assert_eq!(first.beat(&mut world).active_tasks, None);
    let other = joining("c", "r", vec![subtopology("0", &["sensors"], &[], &[])]);
    assert_eq!(world.streams_beat(&other).0.error_code, ErrorCode::INVALID_REQUEST);
    // A silent member is removed.
    for _ in 0..12 {
        world.pass(4_000);
        second.beat(&mut world);
    }
    assert_eq!(second.has().0, "0[0, 1, 2, 3]");
    second.request.member_epoch = -1;
    assert_eq!(world.streams_beat(&second.request).0.member_epoch, -1);
    assert_eq!(world.described_streams().group_state, "Empty");
}

#[test]
fn other_instances_keep_copies_of_the_state_and_take_over() {
    let mut world = World::new();
    world.prepare_streams(1);
    let mut threads = vec![
        Thread::started(&mut world, "a", "p", counting()),
        Thread { request: joining("b", "p", counting()) },
        Thread { request: joining("c", "q", counting()) },
    ];
    for _ in 0..5 {
        threads.iter_mut().for_each(|thread| drop(thread.beat(&mut world)));
    }
    let has: Vec<_> = threads.iter().map(Thread::has).collect();
    let count = |text: &str| text.matches(|c: char| c.is_ascii_digit()).count().saturating_sub(1);
    let active: usize = has.iter().map(|it| count(&it.0)).sum();
    let copies: usize = has.iter().map(|it| count(&it.1)).sum();
    assert_eq!((active, copies), (4, 4), "{has:?}");
    // The other instance has a standby for each active task of this one, and no instance has both
    // roles.
    let removed = threads.pop().unwrap();
    let (processed, kept) = removed.has();
    assert!(!processed.is_empty() && processed != kept, "{has:?}");
    let leave = StreamsGroupHeartbeatRequest { member_epoch: -1, ..removed.request };
    world.streams_beat(&leave);
    for _ in 0..3 {
        threads.iter_mut().for_each(|thread| drop(thread.beat(&mut world)));
    }
    let has: Vec<_> = threads.iter().map(Thread::has).collect();
    let active: usize = has.iter().map(|it| count(&it.0)).sum();
    assert_eq!((active, has.iter().all(|it| it.1.is_empty())), (4, true), "{has:?}");
}

#[test]
fn applications_receive_endpoints_and_shutdown_requests() {
    let mut world = World::new();
    world.prepare_streams(0);
    let mut first = Thread { request: joining("a", "p", counting()) };
    first.request.user_endpoint = Some(Endpoint { host: "hall".into(), port: 7070 });
    first.beat(&mut world);
    world.pass(201);
    let told = first.beat(&mut world).partitions_by_user_endpoint.unwrap();
    assert_eq!(told[0].user_endpoint.host, "hall");
    let partitions = vec![0, 1, 2, 3];
    assert_eq!(told[0].active_partitions, [TopicPartition { topic: "sensors".into(), partitions }]);
    assert_eq!(first.beat(&mut world).partitions_by_user_endpoint, None);
    let mut second = Thread { request: joining("b", "q", counting()) };
    assert!(second.beat(&mut world).partitions_by_user_endpoint.is_some());
    second.request.shutdown_application = true;
    second.beat(&mut world);
    assert_eq!(codes(&first.beat(&mut world)), [4]);
}

#[test]
fn invalid_requests_get_kafkas_codes() {
    let mut world = World::new();
    world.prepare_streams(0);
    let mut thread = Thread::started(&mut world, "a", "p", counting());
    let known = thread.request.clone();
    let mut check = |want: ErrorCode, change: &dyn Fn(&mut StreamsGroupHeartbeatRequest)| {
        for request in [&known, &joining("z", "p", counting())] {
            let mut request = request.clone();
            change(&mut request);
            let response = world.streams_beat(&request).0;
            assert_eq!(response.error_code, want, "{response:?} to {request:?}");
        }
    };
    let invalid = ErrorCode::INVALID_REQUEST;
    check(invalid, &|it| it.member_id.clear());
    check(invalid, &|it| it.instance_id = Some("x".into()));
    check(invalid, &|it| it.rack_id = Some(String::new()));
    check(invalid, &|it| it.warmup_tasks = ids(&[("0", &[1])]));
    check(invalid, &|it| it.active_tasks = ids(&[("9", &[1])]));
    check(invalid, &|it| it.active_tasks = ids(&[("0", &[4])]));
    check(invalid, &|it| it.standby_tasks = None);
    check(invalid, &|it| it.member_epoch = -3);
    check(invalid, &|it| it.process_id = Some("x".repeat(300)));
    check(invalid, &|it| it.rack_id = Some("x".repeat(300_000)));
    check(ErrorCode::UNKNOWN_MEMBER_ID, &|it| {
        (it.member_id, it.member_epoch, it.topology) = ("nobody".into(), 1, None);
    });
    check(ErrorCode::GROUP_ID_NOT_FOUND, &|it| {
        (it.group_id, it.member_epoch, it.topology) = ("nothing".into(), 1, None);
    });
    check(ErrorCode::STREAMS_INVALID_TOPOLOGY, &|it| {
        let mut of = counting();
        of[0].state_changelog_topics[0].partitions = 3;
        let new = joining("z", "p", of);
        *it = new;
    });
    thread.request.member_epoch += 1;
    assert_eq!(world.streams_beat(&thread.request).0.error_code, ErrorCode::FENCED_MEMBER_EPOCH);
}

#[test]
fn other_protocols_and_offsets_find_a_streams_group() {
    let mut world = World::new();
    world.prepare_streams(0);
    let mut thread = Thread::started(&mut world, "a", "p", counting());
    let listed = world.groups.list(&ListGroupsRequest::default()).groups.remove(0);
    let kinds = (listed.group_type.as_str(), listed.protocol_type.as_str());
    assert_eq!((kinds, listed.group_state.as_str()), (("Streams", "streams"), "Stable"));
    let consumer = consumers::Consumer::new("c").request();
    assert_eq!(world.consumer_beat(consumer).error_code, ErrorCode::GROUP_ID_NOT_FOUND);

    let commit = |world: &mut World, epoch: i32, partition_index: i32, version: i16| {
        let partition = OffsetCommitRequestPartition {
            partition_index,
            committed_offset: 7,
            ..OffsetCommitRequestPartition::default()
        };
        let topic = OffsetCommitRequestTopic {
            name: "sensors".into(),
            topic_id: SENSORS,
            partitions: vec![partition],
        };
        let request = OffsetCommitRequest {
            group_id: GROUP.into(),
            generation_id_or_member_epoch: epoch,
            member_id: "a".into(),
            topics: vec![topic],
            ..OffsetCommitRequest::default()
        };
        let reply_to = world.reply_to();
        let topics = world.topics.clone();
        world.groups.commit_offsets(world.now, version, request, &topics, reply_to);
        match world.take(reply_to) {
            AnyResponse::OffsetCommit(response) => response.topics[0].partitions[0].error_code,
            other => panic!("{other:?}"),
        }
    };
    let epoch = thread.request.member_epoch;
    assert_eq!(commit(&mut world, epoch, 1, 10), NONE);
    assert_eq!(commit(&mut world, epoch, 1, 8), ErrorCode::UNSUPPORTED_VERSION);
    assert_eq!(commit(&mut world, epoch + 1, 1, 9), ErrorCode::STALE_MEMBER_EPOCH);
    // A member may commit with an earlier epoch for tasks that it has kept since.
    let mut second = Thread { request: joining("b", "q", counting()) };
    for _ in 0..4 {
        second.beat(&mut world);
        thread.beat(&mut world);
    }
    assert_eq!(thread.has().0, "0[0, 1]");
    assert_eq!(commit(&mut world, epoch, 1, 10), NONE);
    assert_eq!(commit(&mut world, epoch, 3, 10), ErrorCode::STALE_MEMBER_EPOCH);

    let delete = DeleteGroupsRequest { groups_names: vec![GROUP.into()] };
    let deleted = |world: &mut World| {
        let reply_to = world.reply_to();
        world.groups.delete(&delete, reply_to);
        match world.take(reply_to) {
            AnyResponse::DeleteGroups(response) => response.results[0].error_code,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(deleted(&mut world), ErrorCode::NON_EMPTY_GROUP);
    for id in ["a", "b"] {
        let mut request = thread.request.clone();
        (request.member_id, request.member_epoch) = (id.into(), -1);
        assert_eq!(world.streams_beat(&request).0.error_code, NONE);
    }
    assert_eq!(deleted(&mut world), NONE);
    assert!(world.groups.live_records().is_empty());
    world.restart();
    assert_eq!(world.described_streams().error_code, ErrorCode::GROUP_ID_NOT_FOUND);
}

/// A stopped application may change its protocol and resume from its offsets.
#[test]
fn offsets_stay_when_an_application_changes_its_protocol() {
    let mut world = World::new();
    world.prepare_streams(0);
    let partition = OffsetCommitRequestPartition {
        committed_offset: 7,
        ..OffsetCommitRequestPartition::default()
    };
    let topic = OffsetCommitRequestTopic {
        name: "sensors".into(),
        partitions: vec![partition],
        ..OffsetCommitRequestTopic::default()
    };
    let request = OffsetCommitRequest {
        group_id: GROUP.into(),
        generation_id_or_member_epoch: -1,
        topics: vec![topic],
        ..OffsetCommitRequest::default()
    };
    let (reply_to, topics) = (world.reply_to(), world.topics.clone());
    world.groups.commit_offsets(world.now, 8, request, &topics, reply_to);
    let mut thread = Thread::started(&mut world, "a", "p", counting());
    assert_eq!(thread.has().0, "0[0, 1, 2, 3]");
    let joining = JoinGroupRequest {
        group_id: GROUP.into(),
        session_timeout_ms: 10_000,
        protocol_type: "consumer".into(),
        protocols: vec![JoinGroupRequestProtocol { name: "range".into(), metadata: Bytes::new() }],
        ..JoinGroupRequest::default()
    };
    let reply_to = world.ask_join(3, joining.clone());
    assert_eq!(world.joined(reply_to).error_code, ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
    thread.request.member_epoch = -1;
    world.streams_beat(&thread.request);
    let reply_to = world.ask_join(3, joining);
    world.pass(1_000);
    assert_eq!(world.joined(reply_to).error_code, NONE);
    assert_eq!(world.groups.committed(GROUP).collect::<Vec<_>>(), [("sensors", 0, 7)]);
    world.restart();
    assert_eq!(world.described_streams().error_code, ErrorCode::GROUP_ID_NOT_FOUND);
    assert_eq!(world.groups.committed(GROUP).count(), 1);
}
