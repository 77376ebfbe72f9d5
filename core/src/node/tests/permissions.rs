//! Tests of responses to clients with limited permissions, for every API family.

use super::access::ADMINISTRATOR;
use super::*;
use weir_protocol::auth::Local;
use weir_protocol::auth::scram::Mechanism;
use weir_protocol::wire::cluster::DescribeClusterRequest;
use weir_protocol::wire::configs::{
    DescribeConfigsRequest, DescribeConfigsResource, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResource,
};
use weir_protocol::wire::group::{
    DeleteGroupsRequest, DescribeGroupsRequest, FindCoordinatorRequest, HeartbeatRequest,
    JoinGroupRequest,
};
use weir_protocol::wire::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use weir_protocol::wire::metadata::{MetadataRequest, MetadataRequestTopic};
use weir_protocol::wire::offsets::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopics,
};
use weir_protocol::wire::producers::{
    DescribeProducersRequest, InitProducerIdRequest, TopicRequest,
};
use weir_protocol::wire::quorum::{DescribeQuorumRequest, RemoveRaftVoterRequest};
use weir_protocol::wire::replicas::{ElectLeadersRequest, UnregisterBrokerRequest};
use weir_protocol::wire::streams_group::{
    StreamsGroupHeartbeatRequest, Subtopology, TaskIds, TopicInfo, Topology,
};
use weir_protocol::wire::topics::{
    CreatePartitionsRequest, CreatePartitionsTopic, DeleteRecordsPartition, DeleteRecordsRequest,
    DeleteRecordsTopic, DeleteTopicsRequest, DescribeTopicPartitionsRequest,
};

const ANN: ConnId = ConnId(8);
const NONE: ErrorCode = ErrorCode::NONE;
const TOPIC: ErrorCode = ErrorCode::TOPIC_AUTHORIZATION_FAILED;
const GROUP: ErrorCode = ErrorCode::GROUP_AUTHORIZATION_FAILED;
const CLUSTER: ErrorCode = ErrorCode::CLUSTER_AUTHORIZATION_FAILED;

/// Starts a gateway where ann may read `plant` and has no access to `secret`, and `open` has no
/// ACL.
fn guarded() -> World {
    let local = Local { anonymous: false, ..Local::default() };
    let mut world = World::with(|settings| settings.local_access = local.into());
    assert_eq!(world.add_users(&["root", "ann"]), [NONE; 2]);
    for topic in ["plant", "secret", "open"] {
        world.create_topic(topic, 1, &[]);
        assert_eq!(world.produce(topic, batch(&["a"])).error_code, NONE);
    }
    let acls = [
        ADMINISTRATOR,
        "allow ann read topic plant",
        "allow root all topic secret*",
        "allow root all group secret",
    ];
    assert_eq!(world.allow(&acls), [NONE; 4]);
    let find = FindCoordinatorRequest { key: "g".into(), ..Default::default() };
    assert_eq!(world.call(3, find).error_code, NONE);
    world.open(ANN, "10.0.0.9", false);
    assert_eq!(world.log_in(ANN, Mechanism::Sha256, "ann", "right").error_code, NONE);
    world
}

impl World {
    fn as_ann<R: Request>(&mut self, version: i16, request: R) -> R::Response {
        self.send(ANN, version, &request);
        self.response::<R>(ANN, version)
    }
}

/// Sends the same request for each topic, and checks the codes for `plant`, `secret`, `open` and a
/// missing topic whose name is restricted.
fn check(
    world: &mut World,
    what: &str,
    codes: [ErrorCode; 4],
    call: impl Fn(&mut World, &str) -> ErrorCode,
) {
    let said = ["plant", "secret", "open", "secret-2"].map(|topic| call(world, topic));
    assert_eq!(said, codes, "{what}");
}

#[test]
fn reading_and_writing_records_requires_permission() {
    let world = &mut guarded();
    check(world, "Produce", [TOPIC, TOPIC, NONE, TOPIC], |world, topic| {
        let response = world.as_ann(12, produce_request(topic, -1, batch(&["b"])));
        response.responses[0].partition_responses[0].error_code
    });
    check(world, "Fetch", [NONE, TOPIC, NONE, TOPIC], |world, topic| {
        let response = world.as_ann(12, fetch_request(topic, 0));
        response.responses[0].partitions[0].error_code
    });
    check(world, "ListOffsets", [NONE, TOPIC, NONE, TOPIC], |world, topic| {
        let partitions = vec![ListOffsetsPartition { timestamp: -1, ..Default::default() }];
        let topics = vec![ListOffsetsTopic { name: topic.into(), partitions }];
        let response = world.as_ann(7, ListOffsetsRequest { topics, ..Default::default() });
        response.topics[0].partitions[0].error_code
    });
    check(world, "DeleteRecords", [TOPIC; 4], |world, topic| {
        let partitions = vec![DeleteRecordsPartition { partition_index: 0, offset: 1 }];
        let topics = vec![DeleteRecordsTopic { name: topic.into(), partitions }];
        let response = world.as_ann(2, DeleteRecordsRequest { topics, timeout_ms: 1000 });
        response.topics[0].partitions[0].error_code
    });
    check(world, "DescribeProducers", [NONE, TOPIC, NONE, TOPIC], |world, topic| {
        let topics = vec![TopicRequest { name: topic.into(), partition_indexes: vec![0] }];
        world.as_ann(0, DescribeProducersRequest { topics }).topics[0].partitions[0].error_code
    });
    let id = world.as_ann(4, InitProducerIdRequest::default());
    assert_eq!(id.error_code, NONE, "there is a topic to which she may write");
    let transactional_id = Some("x".into());
    let request = InitProducerIdRequest { transactional_id, ..Default::default() };
    assert_eq!(world.as_ann(4, request).error_code, ErrorCode::COORDINATOR_NOT_AVAILABLE);
}

#[test]
fn describing_and_changing_topics_requires_permission() {
    let world = &mut guarded();
    let seen = world.as_ann(12, MetadataRequest { topics: None, ..Default::default() }).topics;
    let names: Vec<&str> = seen.iter().filter_map(|topic| topic.name.as_deref()).collect();
    assert_eq!(names, ["open", "plant"], "neither `secret` nor what the gateway keeps");
    let operations = |world: &mut World, name: &str| {
        let topic = MetadataRequestTopic { name: Some(name.into()), ..Default::default() };
        let request = MetadataRequest {
            topics: Some(vec![topic]),
            include_topic_authorized_operations: true,
            ..Default::default()
        };
        world.as_ann(12, request).topics.remove(0)
    };
    assert_eq!(operations(world, "plant").topic_authorized_operations, 1 << 3 | 1 << 8);
    let secret = operations(world, "secret");
    assert_eq!((secret.error_code, secret.topic_id), (TOPIC, TopicId::NONE));
    let topic_id = world.node.image.topic("secret").unwrap().id;
    let topics = Some(vec![MetadataRequestTopic { topic_id, ..Default::default() }]);
    let by_id = world.as_ann(12, MetadataRequest { topics, ..Default::default() });
    assert_eq!(by_id.topics[0].error_code, ErrorCode::UNKNOWN_TOPIC_ID);
    let cluster = DescribeClusterRequest {
        include_cluster_authorized_operations: true,
        endpoint_type: 1,
        ..Default::default()
    };
    let operations = 1 << 8 | 1 << 10 | 1 << 12;
    assert_eq!(world.as_ann(2, cluster).cluster_authorized_operations, operations);
    let pages =
        DescribeTopicPartitionsRequest { response_partition_limit: 9, ..Default::default() };
    assert_eq!(world.as_ann(0, pages).topics.len(), 2);
    check(world, "CreatePartitions", [TOPIC; 4], |world, name| {
        let topics =
            vec![CreatePartitionsTopic { name: name.into(), count: 2, ..Default::default() }];
        world.as_ann(3, CreatePartitionsRequest { topics, ..Default::default() }).results[0]
            .error_code
    });
    check(world, "DeleteTopics", [TOPIC; 4], |world, topic| {
        let request = DeleteTopicsRequest { topic_names: vec![topic.into()], ..Default::default() };
        world.as_ann(5, request).responses[0].error_code
    });
    for (name, code) in [("secret-2", TOPIC), ("fresh", NONE)] {
        let topic = CreatableTopic {
            name: name.into(),
            num_partitions: 1,
            replication_factor: 1,
            ..Default::default()
        };
        let request = CreateTopicsRequest { topics: vec![topic], ..Default::default() };
        assert_eq!(world.as_ann(7, request).topics[0].error_code, code, "{name}");
    }
}

#[test]
fn describing_and_altering_configs_requires_permission() {
    let world = &mut guarded();
    let kinds = [(2, "plant", TOPIC), (2, "open", TOPIC), (4, "1", CLUSTER), (4, "", CLUSTER)];
    for (resource_type, name, code) in kinds {
        let resource_name = String::from(name);
        let resources = vec![DescribeConfigsResource {
            resource_type,
            resource_name: resource_name.clone(),
            ..Default::default()
        }];
        let described = world.as_ann(4, DescribeConfigsRequest { resources, ..Default::default() });
        let expected = if name == "open" || code == CLUSTER { NONE } else { code };
        assert_eq!(described.results[0].error_code, expected, "{resource_type} {name}");
        let configs = Vec::new();
        let resources =
            vec![IncrementalAlterConfigsResource { resource_type, resource_name, configs }];
        let request = IncrementalAlterConfigsRequest { resources, ..Default::default() };
        assert_eq!(world.as_ann(1, request).responses[0].error_code, code, "{name}");
    }
}

#[test]
fn using_groups_and_their_offsets_requires_permission() {
    let world = &mut guarded();
    for (group, code) in [("mine", NONE), ("secret", GROUP)] {
        let key = String::from(group);
        let find = FindCoordinatorRequest { key: key.clone(), ..Default::default() };
        assert_eq!(world.as_ann(3, find).error_code, code);
        let commit = |name: &str| OffsetCommitRequestTopic {
            name: name.into(),
            partitions: vec![OffsetCommitRequestPartition::default()],
            ..Default::default()
        };
        let topics = vec![commit("plant"), commit("secret")];
        let request = OffsetCommitRequest { group_id: key.clone(), topics, ..Default::default() };
        let topics = world.as_ann(8, request).topics;
        let codes: Vec<ErrorCode> =
            topics.iter().map(|topic| topic.partitions[0].error_code).collect();
        assert_eq!(codes, [code, if code == NONE { TOPIC } else { code }]);
        let fetch = OffsetFetchRequestTopics {
            name: "secret".into(),
            partition_indexes: vec![0],
            ..Default::default()
        };
        let groups = vec![OffsetFetchRequestGroup {
            group_id: key.clone(),
            topics: Some(vec![fetch]),
            ..Default::default()
        }];
        let group = world.as_ann(8, OffsetFetchRequest { groups, ..Default::default() }).groups;
        assert_eq!(group[0].error_code, code);
        assert!(group[0].topics.iter().all(|topic| topic.partitions[0].error_code == TOPIC));
        let describe = DescribeGroupsRequest {
            groups: vec![key.clone()],
            include_authorized_operations: true,
        };
        let described = world.as_ann(5, describe).groups.remove(0);
        let operations = if code == NONE { 1 << 3 | 1 << 6 | 1 << 8 | 1 << 10 } else { i32::MIN };
        assert_eq!((described.error_code, described.authorized_operations), (code, operations));
        let delete = DeleteGroupsRequest { groups_names: vec![key] };
        assert_eq!(world.as_ann(2, delete).results[0].error_code, code);
    }
    let heartbeat = HeartbeatRequest { group_id: "secret".into(), ..Default::default() };
    assert_eq!(world.as_ann(4, heartbeat).error_code, GROUP);
    let join = JoinGroupRequest { group_id: "secret".into(), ..Default::default() };
    assert_eq!(world.as_ann(5, join).error_code, GROUP);
}

#[test]
fn the_cluster_is_seen_by_all_and_changed_by_administrators() {
    let world = &mut guarded();
    assert_eq!(world.as_ann(2, DescribeQuorumRequest::default()).error_code, NONE);
    assert_eq!(world.as_ann(0, RemoveRaftVoterRequest::default()).error_code, CLUSTER);
    assert_eq!(world.as_ann(2, ElectLeadersRequest::default()).error_code, CLUSTER);
    assert_eq!(world.as_ann(0, UnregisterBrokerRequest::default()).error_code, CLUSTER);
}

#[test]
fn revoked_permissions_apply_to_connected_clients() {
    let mut world = guarded();
    let wait = |topic: &str| FetchRequest {
        max_wait_ms: 600_000,
        min_bytes: 1,
        ..fetch_request(topic, 1)
    };
    world.send(ANN, 12, &wait("plant"));
    assert!(!world.has_output(ANN), "there is nothing to read yet");
    let begun = world.now;
    assert_eq!(world.allow(&["deny ann read topic plant"]), [NONE]);
    let answer = world.response::<FetchRequest>(ANN, 12);
    assert_eq!(answer.responses[0].partitions[0].error_code, TOPIC);
    assert!(world.now.since(begun).0 < 1_000_000_000);
    world.send(ANN, 12, &wait("open"));
    assert_eq!(world.remove_user("ann"), NONE);
    assert!(world.is_closed(ANN));
}

#[test]
fn a_streams_group_needs_permissions_on_its_topics() {
    let mut world = guarded();
    assert_eq!(world.allow(&["allow ann read group counter"]), [NONE]);
    let changelog = TopicInfo { name: "secret-changelog".into(), ..TopicInfo::default() };
    let subtopology = Subtopology {
        subtopology_id: "0".into(),
        source_topics: vec!["plant".into()],
        state_changelog_topics: vec![changelog],
        ..Subtopology::default()
    };
    let none = Some(Vec::new());
    let mut request = StreamsGroupHeartbeatRequest {
        group_id: "counter".into(),
        member_id: "thread".into(),
        rebalance_timeout_ms: 60_000,
        topology: Some(Topology { epoch: 0, subtopologies: vec![subtopology] }),
        active_tasks: none.clone(),
        standby_tasks: none.clone(),
        warmup_tasks: none,
        ..StreamsGroupHeartbeatRequest::default()
    };
    assert_eq!(world.as_ann(0, request.clone()).error_code, TOPIC);
    assert_eq!(world.allow(&["allow ann describe topic secret-changelog"]), [NONE]);
    let said = world.as_ann(0, request.clone());
    let status = &said.status.as_ref().unwrap()[0];
    let want = "; Unauthorized to CREATE on topics secret-changelog.";
    assert!(status.status_code == 3 && status.status_detail.ends_with(want), "{said:?}");
    assert_eq!(world.allow(&["allow ann create topic secret-changelog"]), [NONE]);
    (request.member_epoch, request.topology) = (said.member_epoch, None);
    world.as_ann(0, request.clone());
    world.pass_ms(201);
    let said = world.as_ann(0, request.clone());
    let tasks = vec![TaskIds { subtopology_id: "0".into(), partitions: vec![0] }];
    assert_eq!((said.status, said.active_tasks), (Some(vec![]), Some(tasks)));

    let mut hidden = request.clone();
    hidden.group_id = "secret".into();
    assert_eq!(world.as_ann(0, hidden).error_code, GROUP);
    let internal = Subtopology {
        subtopology_id: "0".into(),
        source_topics: vec!["__consumer_offsets".into()],
        ..Subtopology::default()
    };
    request.topology = Some(Topology { epoch: 0, subtopologies: vec![internal] });
    request.member_epoch = 0;
    let invalid = ErrorCode::STREAMS_INVALID_TOPOLOGY;
    assert_eq!(world.as_ann(0, request).error_code, invalid);
}
