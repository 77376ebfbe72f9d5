//! Tests of requests from Kafka's own tools, including those for unsupported features.

use super::*;
use weir_protocol::wire::configs::{
    DescribeConfigsRequest, DescribeConfigsResource, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResource, IncrementalAlterableConfig, ListConfigResourcesRequest,
};
use weir_protocol::wire::log_dirs::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic, AlterReplicaLogDirsRequest, DescribeLogDirsRequest,
};
use weir_protocol::wire::topics::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use weir_protocol::wire::txn::ListTransactionsRequest;

#[test]
fn unsupported_features_behave_as_if_disabled_in_kafka() {
    let mut world = World::new();
    let state_filters = vec!["Ongoing".into(), "Odd".into()];
    let listed = world.call(2, ListTransactionsRequest { state_filters, ..Default::default() });
    assert_eq!((listed.error_code, &*listed.unknown_state_filters[0]), (ErrorCode::NONE, "Odd"));
}

#[test]
fn resources_with_configs_are_listed_by_kind() {
    let mut world = World::new();
    world.create_topic("t", 1, &[]);
    let mut listed = |version, resource_types: Vec<i8>| {
        let response = world.call(version, ListConfigResourcesRequest { resource_types });
        let resources = response.config_resources.into_iter();
        let named: Vec<(i8, String)> =
            resources.map(|it| (it.resource_type, it.resource_name)).collect();
        (response.error_code, named)
    };
    let (topic, broker) = ((2, String::from("t")), (4, String::from("1")));
    assert_eq!(listed(1, vec![4]), (ErrorCode::NONE, vec![broker.clone()]));
    assert_eq!(listed(1, vec![]), (ErrorCode::NONE, vec![topic, broker]));
    assert_eq!(listed(0, vec![]), (ErrorCode::NONE, vec![]));
    assert_eq!(listed(1, vec![1]).0, ErrorCode::UNSUPPORTED_VERSION);
}

#[test]
fn a_replica_cannot_move_to_another_log_directory() {
    let mut world = World::new();
    world.create_topic("t", 1, &[]);
    let here = world.call(4, DescribeLogDirsRequest::default()).results.remove(0).log_dir;
    let mut moved = |path: &str, name: &str| {
        let topic = AlterReplicaLogDirTopic { name: name.into(), partitions: vec![0] };
        let dir = AlterReplicaLogDir { path: path.into(), topics: vec![topic] };
        let response = world.call(2, AlterReplicaLogDirsRequest { dirs: vec![dir] });
        response.results[0].partitions[0].error_code
    };
    assert_eq!(moved(&here, "t"), ErrorCode::NONE);
    assert_eq!(moved("/elsewhere", "t"), ErrorCode::LOG_DIR_NOT_FOUND);
    assert_eq!(moved(&here, "no"), ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
}

#[test]
fn records_are_deleted_unless_a_topic_is_only_compacted() {
    let mut world = World::new();
    for (name, policy, code) in [
        ("a", "delete", ErrorCode::NONE),
        ("b", "compact,delete", ErrorCode::NONE),
        ("c", "", ErrorCode::NONE),
        ("d", "compact", ErrorCode::POLICY_VIOLATION),
    ] {
        world.create_topic(name, 1, &[("cleanup.policy", policy), ("retention.ms", "-1")]);
        world.produce(name, batch(&["x"]));
        let partitions = vec![DeleteRecordsPartition { partition_index: 0, offset: -1 }];
        let topic = DeleteRecordsTopic { name: name.into(), partitions };
        let request = DeleteRecordsRequest { topics: vec![topic], timeout_ms: 1000 };
        let response = world.call(2, request);
        assert_eq!(response.topics[0].partitions[0].error_code, code, "{policy}");
    }
}

/// Alters a cluster-wide default, and returns the error code and message.
fn alter(world: &mut World, name: &str, value: Option<&str>) -> (ErrorCode, Option<String>) {
    let config = IncrementalAlterableConfig {
        name: name.into(),
        config_operation: i8::from(value.is_none()),
        value: value.map(String::from),
    };
    let resource = IncrementalAlterConfigsResource {
        resource_type: 4,
        resource_name: String::new(),
        configs: vec![config],
    };
    let request =
        IncrementalAlterConfigsRequest { resources: vec![resource], validate_only: false };
    let mut response = world.call(1, request);
    let said = response.responses.remove(0);
    (said.error_code, said.error_message)
}

/// Value and source of a topic's retention, and whether there is documentation.
fn retention(world: &mut World, kind: i8, name: &str, key: &str) -> Option<(String, i8, bool)> {
    let resource = DescribeConfigsResource {
        resource_type: kind,
        resource_name: name.into(),
        configuration_keys: Some(vec![key.into()]),
    };
    let request = DescribeConfigsRequest {
        resources: vec![resource],
        include_synonyms: true,
        include_documentation: true,
    };
    let config = world.call(4, request).results.remove(0).configs.pop()?;
    assert_eq!(config.synonyms[0].source, config.config_source);
    Some((config.value?, config.config_source, config.documentation.is_some()))
}

#[test]
fn topic_defaults_can_be_changed_for_all_gateways_at_runtime() {
    let mut world = World::new();
    world.create_topic("t", 1, &[]);
    assert_eq!(alter(&mut world, "log.retention.ms", Some("5000")).0, ErrorCode::NONE);
    for _ in 0..2 {
        let altered = Some(("5000".into(), 3, true));
        assert_eq!(retention(&mut world, 2, "t", "retention.ms"), altered);
        assert_eq!(retention(&mut world, 4, "", "log.retention.ms"), altered);
        assert_eq!(retention(&mut world, 4, "1", "log.retention.ms"), altered);
        let topic = world.node.image.topic("t").unwrap();
        assert_eq!(topic.policy.retention.ms, 5000);
        world = world.restarted();
    }
    assert_eq!(alter(&mut world, "log.retention.ms", Some("soon")).0, ErrorCode::INVALID_CONFIG);
    assert_eq!(alter(&mut world, "num.partitions", Some("3")).0, ErrorCode::INVALID_REQUEST);
    assert_eq!(alter(&mut world, "log.retention.ms", None).0, ErrorCode::NONE);
    let default = Some(("604800000".into(), 5, true));
    assert_eq!(retention(&mut world, 2, "t", "retention.ms"), default);
}

#[test]
fn topic_defaults_in_weir_toml_override_dynamic_ones() {
    let mut world = World::with(|settings| {
        settings.topic_defaults.insert("retention.ms".into(), "7000".into());
    });
    let (code, why) = alter(&mut world, "log.retention.ms", Some("5000"));
    assert_eq!(code, ErrorCode::INVALID_CONFIG);
    assert!(why.unwrap().contains("weir.toml"));
    assert_eq!(alter(&mut world, "log.retention.bytes", Some("5000")).0, ErrorCode::NONE);
    world.create_topic("t", 1, &[]);
    assert_eq!(retention(&mut world, 2, "t", "retention.ms"), Some(("7000".into(), 4, true)));
}
