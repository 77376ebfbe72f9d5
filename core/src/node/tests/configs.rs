//! Tests of describing, altering and applying configs.

use super::*;
use weir_protocol::wire::configs::{
    AlterConfigsRequest, AlterConfigsResource, AlterableConfig, DescribeConfigsRequest,
    DescribeConfigsResource, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResource,
    IncrementalAlterableConfig,
};

fn describe(world: &mut World, kind: i8, name: &str, key: &str) -> (Option<String>, i8, ErrorCode) {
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
    let mut result = world.call(4, request).results.remove(0);
    match result.configs.pop() {
        Some(config) => {
            assert!(!config.synonyms.is_empty());
            (config.value, config.config_source, result.error_code)
        }
        None => (None, -1, result.error_code),
    }
}

fn alter(world: &mut World, name: &str, operation: i8, value: Option<&str>) -> ErrorCode {
    let config = IncrementalAlterableConfig {
        name: name.into(),
        config_operation: operation,
        value: value.map(String::from),
    };
    let resource = IncrementalAlterConfigsResource {
        resource_type: 2,
        resource_name: "t".into(),
        configs: vec![config],
    };
    let request =
        IncrementalAlterConfigsRequest { resources: vec![resource], validate_only: false };
    world.call(1, request).responses[0].error_code
}

#[test]
fn a_config_reports_the_source_of_its_value() {
    let mut world = World::with(|settings| {
        settings.topic_defaults.insert("retention.ms".into(), "5000".into());
    });
    world.create_topic("t", 1, &[("retention.bytes", "9")]);
    let value = |text: &str| Some(String::from(text));
    let said = describe(&mut world, 2, "t", "retention.bytes");
    assert_eq!(said, (value("9"), 1, ErrorCode::NONE));
    let said = describe(&mut world, 2, "t", "retention.ms");
    assert_eq!(said, (value("5000"), 4, ErrorCode::NONE));
    let said = describe(&mut world, 2, "t", "cleanup.policy");
    assert_eq!(said, (value("delete"), 5, ErrorCode::NONE));
    let said = describe(&mut world, 4, "1", "num.partitions");
    assert_eq!(said, (value("1"), 4, ErrorCode::NONE));
    let said = describe(&mut world, 2, "no", "retention.ms");
    assert_eq!(said.2, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    assert_eq!(describe(&mut world, 4, "9", "x").2, ErrorCode::INVALID_REQUEST);
}

#[test]
fn altered_configs_apply_immediately_and_after_a_restart() {
    let mut world = World::new();
    world.create_topic("t", 1, &[]);
    let wrong = alter(&mut world, "max.message.bytes", 0, Some("many"));
    assert_eq!(wrong, ErrorCode::INVALID_CONFIG);
    assert_eq!(alter(&mut world, "no.such", 0, Some("1")), ErrorCode::INVALID_CONFIG);
    assert_eq!(alter(&mut world, "max.message.bytes", 0, Some("70")), ErrorCode::NONE);
    let code = world.produce("t", batch(&["a"])).error_code;
    assert_eq!(code, ErrorCode::MESSAGE_TOO_LARGE);
    let mut world = world.restarted();
    let code = world.produce("t", batch(&["a"])).error_code;
    assert_eq!(code, ErrorCode::MESSAGE_TOO_LARGE);
    assert_eq!(alter(&mut world, "max.message.bytes", 1, None), ErrorCode::NONE);
    assert_eq!(world.produce("t", batch(&["a"])).error_code, ErrorCode::NONE);
}

#[test]
fn max_message_bytes_is_either_honoured_or_rejected() {
    const SLOT: u32 = 4 << 20;
    let start = Start::Format { store: [7; 16], slot_bytes: SLOT, slots: 32 };
    let mut world = World::start(Vec::new(), start, |_| {});
    world.create_topic("t", 1, &[]);
    let most = weir_protocol::limits::MESSAGE_BYTES_MAX as usize;
    let set = |world: &mut World, bytes: usize| {
        alter(world, "max.message.bytes", 0, Some(&alloc::format!("{bytes}")))
    };
    assert_eq!(set(&mut world, most + 1), ErrorCode::INVALID_CONFIG);
    assert_eq!(set(&mut world, most), ErrorCode::NONE);
    let beside = batch(&["x".repeat(most - 100).as_str()]).len() - (most - 100);
    for bytes in [most, most + 1] {
        let produced = world.produce("t", batch(&["x".repeat(bytes - beside).as_str()]));
        let fits = if bytes == most { ErrorCode::NONE } else { ErrorCode::MESSAGE_TOO_LARGE };
        assert_eq!(produced.error_code, fits, "{bytes}: {:?}", produced.error_message);
    }
    assert_eq!(world.values("t", 0)[0].len(), most - beside);
}

#[test]
fn a_batch_larger_than_a_slot_is_rejected_and_the_gateway_continues() {
    let start = Start::Format { store: [7; 16], slot_bytes: 64 << 10, slots: 64 };
    let mut world = World::start(Vec::new(), start, |_| {});
    world.create_topic("t", 1, &[]);
    let said = world.produce("t", batch(&["x".repeat(100_000).as_str()]));
    assert_eq!(said.error_code, ErrorCode::MESSAGE_TOO_LARGE);
    assert_eq!(world.produce("t", batch(&["a"])).error_code, ErrorCode::NONE);
}

#[test]
fn legacy_alter_configs_replaces_all_configs() {
    let mut world = World::new();
    world.create_topic("t", 1, &[("retention.ms", "5"), ("retention.bytes", "6")]);
    let config = AlterableConfig { name: "retention.ms".into(), value: Some("7".into()) };
    let resource =
        AlterConfigsResource { resource_type: 2, resource_name: "t".into(), configs: vec![config] };
    let request = AlterConfigsRequest { resources: vec![resource], validate_only: false };
    assert_eq!(world.call(2, request).responses[0].error_code, ErrorCode::NONE);
    assert_eq!(describe(&mut world, 2, "t", "retention.ms").0.as_deref(), Some("7"));
    assert_eq!(describe(&mut world, 2, "t", "retention.bytes").1, 5);
}

/// CVE-2025-27817 and -27818 (Kafka): settings that clients may change could read files and run
/// code. Here, all paths and addresses are in the gateway's own configuration file.
#[test]
fn clients_cannot_configure_where_a_gateway_connects() {
    let mut world = World::new();
    world.create_topic("t", 1, &[]);
    for name in ["sasl.oauthbearer.token.endpoint.url", "sasl.jaas.config", "mirror.bootstrap"] {
        let code = alter(&mut world, name, 0, Some("file:///etc/passwd"));
        assert_eq!(code, ErrorCode::INVALID_CONFIG, "{name}");
    }
}

#[test]
fn a_topic_reports_on_request_that_it_was_compacted() {
    use crate::metadata::{Image, Record, WAS_COMPACTED};
    let value = |world: &mut World, configuration_keys: Option<Vec<String>>| {
        let resource = DescribeConfigsResource {
            resource_type: 2,
            resource_name: "t".into(),
            configuration_keys,
        };
        let request = DescribeConfigsRequest { resources: vec![resource], ..Default::default() };
        let configs = world.call(4, request).results.remove(0).configs;
        configs.into_iter().find(|config| config.name == WAS_COMPACTED).and_then(|it| it.value)
    };
    let named = || Some(vec![WAS_COMPACTED.into()]);
    let mut world = World::new();
    world.create_topic("t", 1, &[]);
    assert_eq!(alter(&mut world, WAS_COMPACTED, 0, Some("true")), ErrorCode::INVALID_CONFIG);
    assert_eq!(value(&mut world, named()).as_deref(), Some("false"));
    assert_eq!(alter(&mut world, "cleanup.policy", 0, Some("compact")), ErrorCode::NONE);
    let resource =
        AlterConfigsResource { resource_type: 2, resource_name: "t".into(), configs: Vec::new() };
    let request = AlterConfigsRequest { resources: vec![resource], validate_only: false };
    assert_eq!(world.call(2, request).responses[0].error_code, ErrorCode::NONE);
    let mut world = world.restarted();
    assert_eq!(value(&mut world, named()).as_deref(), Some("true"));
    assert_eq!(value(&mut world, None), None);

    for (level, is_kept) in [(9, false), (10, true)] {
        let (mut image, mut rebuilt) = (world.node.image.clone(), Image::new(Default::default()));
        image.apply(&Record::Level { level }, 0);
        image.snapshot().iter().for_each(|record| rebuilt.apply(record, 0));
        let topic = rebuilt.topic("t").unwrap();
        assert_eq!((topic.was_compacted(), topic.configs.len()), (is_kept, 0));
    }
}
