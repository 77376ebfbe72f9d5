//! Tests of Produce: which batches are accepted or rejected, and when the response is sent.

use super::*;
use weir_protocol::batch::Codec;
use weir_protocol::wire::producers::InitProducerIdRequest;

fn check(topic_configs: &[(&str, &str)], batch: Vec<u8>, code: ErrorCode) {
    let mut world = World::new();
    world.create_topic("t", 1, topic_configs);
    let said = world.produce("t", batch);
    assert_eq!(said.error_code, code);
    let taken = world.fetch("t", 0).high_watermark;
    assert_eq!(taken > 0, code == ErrorCode::NONE);
}

#[test]
fn every_version_of_produce_and_fetch_passes_records_through() {
    let mut world = World::new();
    let id = world.create_topic("t", 1, &[]);
    for version in 3..=13 {
        let mut request = produce_request("t", -1, batch(&["a", "b"]));
        request.topic_data[0].topic_id = id;
        let response = world.call(version, request);
        let said = &response.responses[0].partition_responses[0];
        assert_eq!(said.error_code, ErrorCode::NONE, "version {version}");
        assert_eq!(said.base_offset, i64::from(version - 3) * 2);
    }
    for version in 4..=18 {
        let mut request = fetch_request("t", 3);
        request.topics[0].topic_id = id;
        let response = world.call(version, request);
        let data = &response.responses[0].partitions[0];
        assert_eq!((data.error_code, data.high_watermark), (ErrorCode::NONE, 22));
        // The entire batch is returned, although it starts before the requested offset.
        assert_eq!(values(data).len(), 20, "version {version}");
    }
}

#[test]
fn produced_records_are_acknowledged_and_visible_once_they_are_durable() {
    for acks in [-1, 1] {
        let mut world = World::new();
        world.create_topic("t", 1, &[]);
        world.holds_flushes = true;
        world.send(CLIENT, 12, &produce_request("t", acks, batch(&["a"])));
        world.pass_ms(10_000);
        assert!(!world.has_output(CLIENT));
        world.send(ConnId(2), 12, &fetch_request("t", 0));
        let fetched = world.response::<FetchRequest>(ConnId(2), 12);
        assert!(values(&fetched.responses[0].partitions[0]).is_empty());
        world.release_flushes();
        world.response::<ProduceRequest>(CLIENT, 12);
        assert_eq!(world.values("t", 0), ["a"]);
    }
}

#[test]
fn acks_0_gets_no_response_and_closes_the_connection_on_failure() {
    let mut world = World::new();
    world.create_topic("t", 1, &[]);
    world.send(CLIENT, 12, &produce_request("t", 0, batch(&["a"])));
    assert!(matches!(world.next(CLIENT), Received::NoReply));
    world.pass_ms(3_000);
    assert_eq!(world.values("t", 0), ["a"]);
    world.send(CLIENT, 12, &produce_request("no", 0, batch(&["a"])));
    assert!(matches!(world.next(CLIENT), Received::Closed));
}

#[test]
fn a_duplicate_batch_gets_the_original_response_and_no_earlier() {
    let mut world = World::new();
    world.create_topic("t", 1, &[]);
    let producer_id = world.call(4, InitProducerIdRequest::default()).producer_id;
    let stamp = ProducerStamp { producer_id, ..ProducerStamp::default() };
    world.holds_flushes = true;
    world.send(CLIENT, 12, &produce_request("t", -1, stamped(&["a", "b"], Some(stamp))));
    world.send(ConnId(2), 12, &produce_request("t", -1, stamped(&["a", "b"], Some(stamp))));
    world.pass_ms(1000);
    assert!(!world.has_output(CLIENT) && !world.has_output(ConnId(2)));
    world.release_flushes();
    for conn in [CLIENT, ConnId(2)] {
        let response = world.response::<ProduceRequest>(conn, 12);
        let said = &response.responses[0].partition_responses[0];
        assert_eq!((said.error_code, said.base_offset), (ErrorCode::NONE, 0));
    }
    assert_eq!(world.values("t", 0), ["a", "b"]);
    let gap = ProducerStamp { base_sequence: 9, ..stamp };
    let said = world.produce("t", stamped(&["x"], Some(gap)));
    assert_eq!(said.error_code, ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER);
    let next = ProducerStamp { base_sequence: 2, ..stamp };
    assert_eq!(world.produce("t", stamped(&["c"], Some(next))).base_offset, 2);
}

#[test]
fn invalid_batches_are_rejected_with_kafkas_codes() {
    check(&[], batch(&["a"]), ErrorCode::NONE);
    let mut corrupt = batch(&["a"]);
    *corrupt.last_mut().unwrap() ^= 1;
    check(&[], corrupt, ErrorCode::CORRUPT_MESSAGE);
    let two = [batch(&["a"]), batch(&["b"])].concat();
    check(&[], two, ErrorCode::INVALID_RECORD);
    check(&[], Vec::new(), ErrorCode::INVALID_RECORD);
    let mut old = batch(&["a"]);
    old[16] = 1;
    check(&[], old, ErrorCode::INVALID_RECORD);
    let transactional = ProducerStamp { transactional: true, ..ProducerStamp::default() };
    let unnamed = ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED;
    check(&[], stamped(&["a"], Some(transactional)), unnamed);
    check(&[("max.message.bytes", "70")], batch(&["a"]), ErrorCode::MESSAGE_TOO_LARGE);
}

/// Compresses a batch as a producer would.
fn packed(batch: Vec<u8>) -> Vec<u8> {
    let IoResult::Read(packed) = flip::compress(&batch, Codec::Gzip) else {
        panic!("a whole batch")
    };
    packed.to_vec()
}

#[test]
fn a_compacted_topic_rejects_records_without_a_key() {
    let mut builder = Builder::new();
    builder.push(1000, Some(b"k"), Some(b"a"), &[]);
    builder.push(1000, None, Some(b"b"), &[]);
    let keyless = builder.build(None);
    let compacted = [("cleanup.policy", "compact")];
    for sent in [keyless.clone(), packed(keyless)] {
        let mut world = World::new();
        world.create_topic("t", 1, &compacted);
        let said = world.produce("t", sent);
        assert_eq!(said.error_code, ErrorCode::INVALID_RECORD);
        assert_eq!(said.record_errors.len(), 1);
        assert_eq!(said.record_errors[0].batch_index, 1);
        let why = "Compacted topic cannot accept message without key in topic partition t-0.";
        assert_eq!(said.record_errors[0].batch_index_error_message.as_deref(), Some(why));
    }
    check(&compacted, batch(&["a"]), ErrorCode::NONE);
    check(&compacted, packed(batch(&["a"])), ErrorCode::NONE);
}

#[test]
fn the_status_counts_batches_that_are_rejected_without_a_response() {
    let mut world = World::new();
    world.create_topic("t", 1, &[("max.message.bytes", "100")]);
    let large = "x".repeat(200);
    assert!(world.produce("t", batch(&[&large])).error_code.is_error());
    world.send(ConnId(2), 12, &produce_request("t", 0, batch(&["a"])));
    assert_eq!(world.node.status().dropped_batches, 0);
    world.send(ConnId(2), 12, &produce_request("t", 0, batch(&[&large])));
    assert_eq!(world.node.status().dropped_batches, 1);
}

#[test]
fn the_status_counts_topics_with_fewer_replicas_than_their_minimum() {
    let mut world = World::new();
    world.create_topic("plain", 2, &[]);
    world.create_topic("careful", 2, &[("min.insync.replicas", "2")]);
    assert_eq!(world.node.status().topics_short_of_replicas, 1);
}

#[test]
fn a_batch_that_cannot_be_decompressed_for_lack_of_memory_is_not_called_corrupt() {
    let mut world = World::new();
    world.create_topic("t", 1, &[("cleanup.policy", "compact")]);
    world.holds_codecs = true;
    world.send(CLIENT, 12, &produce_request("t", -1, packed(batch(&["a"]))));
    let op = world.held_codecs.pop_front().unwrap().op();
    world.input(Input::Done { op, result: IoResult::NoMemory });
    let response = world.response::<ProduceRequest>(CLIENT, 12);
    let code = response.responses[0].partition_responses[0].error_code;
    assert_eq!(code, ErrorCode::REQUEST_TIMED_OUT);
    world.release_codecs();
    assert_eq!(world.produce("t", packed(batch(&["a"]))).base_offset, 0);
}

#[test]
fn a_batch_being_decompressed_stays_ahead_of_later_batches_on_its_connection() {
    let mut world = World::new();
    world.create_topic("t", 1, &[("cleanup.policy", "compact")]);
    let stamp = |base_sequence| ProducerStamp {
        producer_id: 1,
        producer_epoch: 0,
        base_sequence,
        transactional: false,
    };
    world.holds_codecs = true;
    let first = packed(stamped(&["a"], Some(stamp(0))));
    world.send(CLIENT, 12, &produce_request("t", -1, first));
    world.send(CLIENT, 12, &produce_request("t", -1, stamped(&["b"], Some(stamp(1)))));
    world.send(ConnId(2), 12, &produce_request("t", -1, batch(&["c"])));
    let other = world.response::<ProduceRequest>(ConnId(2), 12);
    assert_eq!(other.responses[0].partition_responses[0].base_offset, 0);
    assert!(!world.has_output(CLIENT));
    world.release_codecs();
    for base_offset in 1..3 {
        let said = world.response::<ProduceRequest>(CLIENT, 12);
        let said = &said.responses[0].partition_responses[0];
        assert_eq!((said.error_code, said.base_offset), (ErrorCode::NONE, base_offset));
    }
}

#[test]
fn only_a_trusted_clock_rejects_timestamps() {
    let mut builder = Builder::new();
    builder.push(1_000_000 + 7_200_000, None, Some(b"a"), &[]);
    let ahead = builder.build(None);
    check(&[], ahead.clone(), ErrorCode::INVALID_TIMESTAMP);
    let mut world = World::new();
    world.create_topic("t", 1, &[]);
    world.input(Input::WallClock { now: WallTime(0), trusted: false });
    assert_eq!(world.produce("t", ahead).error_code, ErrorCode::NONE);
}

#[test]
fn a_stepped_clock_rejects_no_timestamps_for_an_hour() {
    let mut builder = Builder::new();
    builder.push(1_000_000 + 40_000_000, None, Some(b"a"), &[]);
    let ahead = builder.build(None);
    let mut world = World::new();
    world.create_topic("t", 1, &[]);
    assert_eq!(world.produce("t", ahead.clone()).error_code, ErrorCode::INVALID_TIMESTAMP);
    // Step the clock back. Records with the old, later timestamps are still in flight.
    world.input(Input::WallClock { now: WallTime(500_000), trusted: true });
    assert_eq!(world.produce("t", ahead.clone()).error_code, ErrorCode::NONE);
    world.now = world.now.plus_ms(3_600_000);
    assert_eq!(world.produce("t", ahead).error_code, ErrorCode::INVALID_TIMESTAMP);
}

#[test]
fn log_append_time_is_the_gateways_time() {
    let mut world = World::new();
    world.create_topic("t", 1, &[("message.timestamp.type", "LogAppendTime")]);
    let said = world.produce("t", batch(&["a"]));
    assert!(said.log_append_time_ms >= 1_000_000);
    let fetched = world.fetch("t", 0);
    let header = weir_protocol::batch::Header::parse(&fetched.records.pieces()[0]).unwrap();
    assert_eq!(header.max_timestamp, said.log_append_time_ms);
    assert!(header.is_log_append_time());
}

#[test]
fn invalid_acks_fail_the_entire_request() {
    let mut world = World::new();
    world.create_topic("t", 1, &[]);
    let said = world.call(12, produce_request("t", 2, batch(&["a"])));
    let code = said.responses[0].partition_responses[0].error_code;
    assert_eq!(code, ErrorCode::INVALID_REQUIRED_ACKS);
}
