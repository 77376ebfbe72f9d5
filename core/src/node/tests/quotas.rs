//! Tests of storing, describing and enforcing client quotas.

use super::*;
use weir_protocol::wire::quotas::{
    AlterClientQuotasRequest, AlteredQuotas, ComponentData, DescribeClientQuotasRequest,
    EntityData, QuotaOperation,
};

type Part<'a> = (&'a str, Option<&'a str>);

fn alter(world: &mut World, entity: &[Part<'_>], key: &str, value: Option<f64>) -> ErrorCode {
    let part = |(kind, name): &Part<'_>| EntityData {
        entity_type: (*kind).into(),
        entity_name: name.map(String::from),
    };
    let operation = QuotaOperation {
        key: key.into(),
        value: value.unwrap_or_default(),
        remove: value.is_none(),
    };
    let entry = AlteredQuotas { entity: entity.iter().map(part).collect(), ops: vec![operation] };
    let request = AlterClientQuotasRequest { entries: vec![entry], validate_only: false };
    world.call(1, request).entries[0].error_code
}

fn described(world: &mut World, components: &[(&str, i8, Option<&str>)]) -> Vec<(usize, f64)> {
    let component = |(kind, match_type, name): &(&str, i8, Option<&str>)| ComponentData {
        entity_type: (*kind).into(),
        match_type: *match_type,
        match_: name.map(String::from),
    };
    let components = components.iter().map(component).collect();
    let request = DescribeClientQuotasRequest { components, strict: false };
    let entries = world.call(1, request).entries.unwrap();
    let value = |values: &[wire::quotas::QuotaValue]| values[0].value;
    entries.iter().map(|entry| (entry.entity.len(), value(&entry.values))).collect()
}

#[test]
fn quotas_are_described_and_survive_a_restart() {
    let mut world = World::new();
    assert_eq!(described(&mut world, &[]), []);
    let (pump, anybody) = (("client-id", Some("pump")), ("user", None));
    assert_eq!(alter(&mut world, &[pump], "producer_byte_rate", Some(1024.0)), ErrorCode::NONE);
    let code = alter(&mut world, &[anybody, pump], "request_percentage", Some(12.5));
    assert_eq!(code, ErrorCode::NONE);
    for _ in 0..2 {
        assert_eq!(described(&mut world, &[("client-id", 0, Some("pump"))]).len(), 2);
        assert_eq!(described(&mut world, &[("user", 1, None)]), [(2, 12.5)]);
        assert_eq!(described(&mut world, &[("ip", 2, None)]), []);
        world = world.restarted();
    }
    assert_eq!(alter(&mut world, &[pump], "producer_byte_rate", None), ErrorCode::NONE);
    assert_eq!(described(&mut world, &[]), [(2, 12.5)]);
}

#[test]
fn quotas_that_a_gateway_cannot_enforce_are_rejected() {
    let mut world = World::new();
    for (entity, key, value) in [
        (("client-id", Some("a")), "controller_mutation_rate", 1.0),
        (("client-id", Some("a")), "no_such_rate", 1.0),
        (("client-id", Some("a")), "connection_creation_rate", 1.0),
        (("client-id", Some("a")), "producer_byte_rate", 0.0),
        (("client-id", Some("a")), "producer_byte_rate", f64::NAN),
        (("client-id", Some("a")), "producer_byte_rate", 10.5),
        (("client-id", Some("")), "producer_byte_rate", 1.0),
        (("ip", Some("nowhere")), "connection_creation_rate", 1.0),
        (("rack", Some("a")), "producer_byte_rate", 1.0),
    ] {
        let code = alter(&mut world, &[entity], key, Some(value));
        assert_eq!(code, ErrorCode::INVALID_REQUEST, "{entity:?} {key} {value}");
    }
    assert_eq!(described(&mut world, &[]), []);
}

#[test]
fn a_user_quota_applies_to_every_client_id() {
    let mut world = World::with(super::logins::closed);
    world.create_topic("t", 1, &[]);
    let ann = ("user", Some("ann"));
    assert_eq!(alter(&mut world, &[ann], "producer_byte_rate", Some(1.0)), ErrorCode::NONE);
    let conn = ConnId(9);
    world.open(conn, "10.0.0.9", false);
    world.log_in(conn, weir_protocol::auth::scram::Mechanism::Sha256, "ann", "right");
    world.send(conn, 12, &produce_request("t", -1, batch(&["a"])));
    assert!(world.response::<ProduceRequest>(conn, 12).throttle_time_ms > 0);
}

/// Opens a connection that has an address.
fn connect(world: &mut World, conn: ConnId) {
    world.input(Input::Opened {
        dialed_host: None,
        conn,
        host: "10.0.0.7".into(),
        encrypted: false,
        principal: Principal::Anonymous,
    });
}

#[test]
fn a_producer_over_its_quota_is_throttled_and_muted_until_its_rate_drops() {
    let mut world = World::new();
    world.create_topic("t", 1, &[]);
    // The test clients use the client id "test".
    let client = [("client-id", Some("test"))];
    assert_eq!(alter(&mut world, &client, "producer_byte_rate", Some(1000.0)), ErrorCode::NONE);
    let request = produce_request("t", -1, batch(&["x".repeat(15_000).as_str()]));
    // The gateway's own connections have no address and no quota.
    assert_eq!(world.call(12, request.clone()).throttle_time_ms, 0);
    let conn = ConnId(2);
    connect(&mut world, conn);
    world.send(conn, 12, &request);
    let told = world.response::<ProduceRequest>(conn, 12);
    assert_eq!(told.responses[0].partition_responses[0].error_code, ErrorCode::NONE);
    assert!((5_000..6_000).contains(&told.throttle_time_ms), "{told:?}");
    assert!(world.muted.contains(&conn));
    world.pass_ms(told.throttle_time_ms as u64 - 1);
    assert!(world.muted.contains(&conn));
    world.pass_ms(2);
    assert!(world.muted.is_empty());
    // Another connection of that client shares the quota.
    connect(&mut world, ConnId(3));
    world.send(ConnId(3), 12, &produce_request("t", -1, batch(&["y"])));
    assert!(world.response::<ProduceRequest>(ConnId(3), 12).throttle_time_ms > 0);
}

#[test]
fn a_consumer_gets_no_more_than_its_rate() {
    let mut world = World::new();
    world.create_topic("t", 1, &[]);
    for _ in 0..10 {
        world.produce("t", batch(&["x".repeat(1000).as_str()]));
    }
    let anybody = [("user", None)];
    assert_eq!(alter(&mut world, &anybody, "consumer_byte_rate", Some(500.0)), ErrorCode::NONE);
    let conn = ConnId(2);
    connect(&mut world, conn);
    let mut throttled = 0;
    for _ in 0..6 {
        world.send(conn, 12, &fetch_request("t", 0));
        let response = world.response::<FetchRequest>(conn, 12);
        let bytes = response.responses[0].partitions[0].records.len();
        assert!(bytes > 0 && bytes <= 5_000, "{bytes}");
        throttled += response.throttle_time_ms;
        world.until(|world| world.muted.is_empty());
    }
    assert!(throttled >= 5_000, "{throttled}");
}

#[test]
fn request_time_and_new_connections_have_quotas_too() {
    let mut world = World::new();
    let client = [("client-id", Some("test"))];
    assert!(!world.node.meters_time());
    assert_eq!(alter(&mut world, &client, "request_percentage", Some(1.0)), ErrorCode::NONE);
    assert!(world.node.meters_time());
    let conn = ConnId(2);
    connect(&mut world, conn);
    let metadata = wire::metadata::MetadataRequest::default();
    world.send(conn, 4, &metadata);
    let first = world.response::<wire::metadata::MetadataRequest>(conn, 4);
    assert_eq!(first.throttle_time_ms, 0);
    world.input(Input::RequestTime { conn, time: Nanos::from_ms(200) });
    world.send(conn, 4, &metadata);
    let next = world.response::<wire::metadata::MetadataRequest>(conn, 4);
    assert_eq!(next.throttle_time_ms, 10_000);
    assert!(world.muted.contains(&conn));
    world.input(Input::Closed { conn });

    let address = [("ip", Some("10.0.0.7"))];
    let key = "connection_creation_rate";
    assert_eq!(alter(&mut world, &address, key, Some(1.0)), ErrorCode::NONE);
    for conn in 10..20 {
        connect(&mut world, ConnId(conn));
    }
    let before = world.muted.clone();
    connect(&mut world, ConnId(20));
    assert!(!before.contains(&ConnId(19)) && world.muted.contains(&ConnId(20)));
}
