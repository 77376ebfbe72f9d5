//! Tests of frames, versions and response order.

use super::*;
use weir_protocol::wire::api_versions::ApiVersionsRequest;
use weir_protocol::wire::metadata::MetadataRequest;

#[test]
fn an_api_versions_request_that_is_too_new_gets_the_supported_range() {
    let mut world = World::new();
    world.input(Input::Request { conn: CLIENT, frame: raw(18, 99, &[0, 1, 2]) });
    let Received::Reply(frame) = world.next(CLIENT) else { panic!("no reply") };
    assert_eq!(i32_at(&frame, 0), 9);
    let mut reader = Reader::new(frame.slice(4..));
    assert_eq!(reader.i16().unwrap(), ErrorCode::UNSUPPORTED_VERSION.0);
}

#[test]
fn api_versions_lists_every_api_and_rejects_a_nameless_client() {
    let mut world = World::new();
    let named = ApiVersionsRequest {
        client_software_name: "kcat".into(),
        client_software_version: "1.7".into(),
    };
    for version in 0..=4 {
        let response = world.call(version, named.clone());
        assert_eq!(response.error_code, ErrorCode::NONE);
        assert_eq!(response.api_keys.len(), wire::SUPPORTED.len());
        let said = response.supported_features.iter().find(|it| it.name == "weir.level");
        let known = Some(peer::VERSION as i16).filter(|_| version >= 3);
        assert_eq!(said.map(|it| it.max_version), known);
        assert!(response.finalized_features.iter().all(|it| it.max_version_level == 1));
    }
    let response = world.call(3, ApiVersionsRequest::default());
    assert_eq!(response.error_code, ErrorCode::INVALID_REQUEST);
    assert_eq!(world.node.status().connections[0].software, "kcat 1.7");
}

#[test]
fn an_unknown_api_an_old_version_and_malformed_bytes_close_the_connection() {
    for frame in [raw(999, 0, &[]), raw(0, 2, &[]), raw(3, 4, &[0xff; 3]), Bytes::new()] {
        let mut world = World::new();
        world.input(Input::Request { conn: CLIENT, frame });
        assert!(matches!(world.next(CLIENT), Received::Closed));
        // Requests pipelined after it get no response.
        world.send(CLIENT, 4, &MetadataRequest::default());
        assert!(!world.has_output(CLIENT));
    }
}

#[test]
fn responses_are_sent_in_request_order() {
    let mut world = World::new();
    world.create_topic("t", 1, &[]);
    world.holds_flushes = true;
    world.send(CLIENT, 12, &produce_request("t", -1, batch(&["a"])));
    world.send(CLIENT, 4, &MetadataRequest::default());
    world.send(CLIENT, 12, &produce_request("t", -1, batch(&["b"])));
    world.pass_ms(1000);
    assert!(!world.has_output(CLIENT));
    // Another connection does not wait for this one.
    world.send(ConnId(2), 4, &MetadataRequest::default());
    world.response::<MetadataRequest>(ConnId(2), 4);
    world.release_flushes();
    world.response::<ProduceRequest>(CLIENT, 12);
    world.response::<MetadataRequest>(CLIENT, 4);
    world.response::<ProduceRequest>(CLIENT, 12);
}

#[test]
fn a_response_for_a_closed_connection_is_dropped() {
    let mut world = World::new();
    world.create_topic("t", 1, &[]);
    world.holds_flushes = true;
    world.send(ConnId(2), 12, &produce_request("t", -1, batch(&["a"])));
    let waiting = FetchRequest { max_wait_ms: 500, min_bytes: 1, ..fetch_request("t", 0) };
    world.send(ConnId(2), 12, &waiting);
    world.input(Input::Closed { conn: ConnId(2) });
    world.release_flushes();
    world.pass_ms(1000);
    assert!(!world.has_output(ConnId(2)));
    let status = world.node.status();
    assert_eq!((status.produces_waiting, status.fetches_waiting), (0, 0));
    assert_eq!(world.values("t", 0), ["a"]);
}

#[test]
fn a_stop_completes_when_everything_is_durable() {
    let mut world = World::new();
    world.create_topic("t", 1, &[]);
    world.produce("t", batch(&["a"]));
    world.input(Input::Stop);
    world.until(|world| world.is_stopped);
    let mut world = world.restarted();
    assert_eq!(world.values("t", 0), ["a"]);
}

#[test]
fn a_stop_completes_even_if_the_log_is_not_open_yet() {
    let mut world = World::new();
    world.create_topic("t", 1, &[]);
    let mut settings = world.node.settings.clone();
    (settings.start, settings.medium_bytes) = (Start::Recover, world.medium.len() as u64);
    world.node = Node::new(world.now, settings);
    world.input(Input::Stop);
    world.until(|world| world.is_stopped);
}

#[test]
fn a_node_whose_flash_fails_rejects_writes_and_serves_reads() {
    let mut world = World::new();
    world.create_topic("t", 1, &[]);
    world.produce("t", batch(&["a"]));
    world.fails_writes = true;
    world.send(CLIENT, 12, &produce_request("t", -1, batch(&["b"])));
    assert!(matches!(world.next(CLIENT), Received::Closed));
    assert_eq!(world.node.status().phase, Phase::Fenced);
    world.send(ConnId(2), 12, &produce_request("t", -1, batch(&["b"])));
    let said = world.response::<ProduceRequest>(ConnId(2), 12);
    let code = said.responses[0].partition_responses[0].error_code;
    assert_eq!(code, ErrorCode::KAFKA_STORAGE_ERROR);
    world.send(ConnId(2), 12, &fetch_request("t", 0));
    let fetched = world.response::<FetchRequest>(ConnId(2), 12);
    assert_eq!(values(&fetched.responses[0].partitions[0]), ["a"]);
    world.input(Input::Stop);
    world.until(|world| world.is_stopped);
}
