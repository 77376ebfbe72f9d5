//! Tests of transactions within a partition: records, markers and visibility.

use super::*;
use weir_protocol::batch::{HEADER_BYTES, next_batch, records};
use weir_protocol::wire::fetch::PartitionData;
use weir_protocol::wire::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use weir_protocol::wire::producers::{DescribeProducersRequest, ProducerState, TopicRequest};
use weir_protocol::wire::txn::{WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest};

const ABORT: bool = false;
const COMMIT: bool = true;

fn world() -> World {
    let mut world = World::new();
    world.create_topic("t", 1, &[]);
    world
}

/// Sends one record in a transaction.
fn send(
    world: &mut World,
    (producer_id, epoch, sequence): (i64, i16, i32),
    value: &str,
) -> ErrorCode {
    let stamp = ProducerStamp {
        producer_id,
        producer_epoch: epoch,
        base_sequence: sequence,
        transactional: true,
    };
    let request = produce_request("t", -1, stamped(&[value], Some(stamp)));
    let request = ProduceRequest { transactional_id: Some("id".into()), ..request };
    world.call(12, request).responses[0].partition_responses[0].error_code
}

fn markers(producer_id: i64, producer_epoch: i16, how: bool, epoch: i32) -> WriteTxnMarkersRequest {
    let topic = WritableTxnMarkerTopic { name: "t".into(), partition_indexes: vec![0] };
    let marker = WritableTxnMarker {
        producer_id,
        producer_epoch,
        transaction_result: how,
        topics: vec![topic],
        coordinator_epoch: epoch,
        ..Default::default()
    };
    WriteTxnMarkersRequest { markers: vec![marker] }
}

/// Ends a transaction as its coordinator would.
fn end(world: &mut World, producer_id: i64, producer_epoch: i16, how: bool) -> ErrorCode {
    let response = world.call(1, markers(producer_id, producer_epoch, how, 0));
    response.markers[0].topics[0].partitions[0].error_code
}

fn committed(from: i64) -> FetchRequest {
    FetchRequest { isolation_level: 1, ..fetch_request("t", from) }
}

/// Returns the values that a `read_committed` consumer takes from a response (`CompletedFetch` in
/// the Java client).
fn consumed(data: &PartitionData) -> Vec<String> {
    let mut aborted = data.aborted_transactions.clone().unwrap_or_default();
    let (mut aborting, mut seen) = (BTreeSet::new(), Vec::new());
    for piece in data.records.pieces() {
        let mut bytes = piece.clone();
        while let Some(batch) = next_batch(&mut bytes) {
            let (header, batch) = batch.unwrap();
            aborted.retain(|it| {
                let is_later = it.first_offset > header.last_offset().0;
                is_later || !aborting.insert(it.producer_id)
            });
            if let Some(marker) = header.marker {
                assert!(
                    marker.committed || aborting.remove(&header.producer_id) || seen.is_empty()
                );
                continue;
            }
            if header.is_transactional() && aborting.contains(&header.producer_id) {
                continue;
            }
            for record in records(&batch[HEADER_BYTES..], header.records_count) {
                seen.push(String::from_utf8(record.unwrap().value.unwrap().to_vec()).unwrap());
            }
        }
    }
    seen
}

fn read(world: &mut World, from: i64) -> (i64, Vec<String>) {
    let response = world.call(12, committed(from));
    let data = &response.responses[0].partitions[0];
    assert_eq!(data.error_code, ErrorCode::NONE);
    (data.last_stable_offset, consumed(data))
}

fn strings(values: &[&str]) -> Vec<String> {
    values.iter().map(|value| String::from(*value)).collect()
}

#[test]
fn committed_records_are_read_when_their_transaction_has_ended_and_aborted_ones_never() {
    let mut world = world();
    world.produce("t", batch(&["before"]));
    assert_eq!(send(&mut world, (1, 0, 0), "kept"), ErrorCode::NONE);
    assert_eq!(send(&mut world, (2, 0, 0), "dropped"), ErrorCode::NONE);
    world.produce("t", batch(&["between"]));
    assert_eq!(read(&mut world, 0), (1, strings(&["before"])));
    // A `read_uncommitted` consumer gets everything, along with the last stable offset.
    let all = world.fetch("t", 0);
    assert_eq!(values(&all), ["before", "kept", "dropped", "between"]);
    assert_eq!((all.last_stable_offset, all.high_watermark), (1, 4));
    assert_eq!(all.aborted_transactions, None);
    assert_eq!(end(&mut world, 1, 0, COMMIT), ErrorCode::NONE);
    assert_eq!(read(&mut world, 0), (2, strings(&["before", "kept"])));
    assert_eq!(end(&mut world, 2, 0, ABORT), ErrorCode::NONE);
    let after = (6, strings(&["before", "kept", "between"]));
    assert_eq!(read(&mut world, 0), after);
    // The same producer continues. A read may also start inside an aborted transaction.
    assert_eq!(send(&mut world, (2, 0, 1), "again"), ErrorCode::NONE);
    assert_eq!(end(&mut world, 2, 0, COMMIT), ErrorCode::NONE);
    assert_eq!(read(&mut world, 2), (8, strings(&["between", "again"])));
    assert_eq!(read(&mut world, 5), (8, strings(&["again"])));
    let mut world = world.restarted();
    assert_eq!(read(&mut world, 0), (8, strings(&["before", "kept", "between", "again"])));
}

#[test]
fn a_transaction_is_open_after_a_restart_with_or_without_a_checkpoint() {
    for stops in [false, true] {
        let mut world = world();
        send(&mut world, (1, 3, 0), "dropped");
        world.produce("t", batch(&["after"]));
        if stops {
            world.input(Input::Stop);
            world.until(|world| world.is_stopped);
        }
        let mut world = world.restarted();
        assert_eq!(read(&mut world, 0), (0, strings(&[])));
        assert_eq!(end(&mut world, 1, 2, ABORT), ErrorCode::INVALID_PRODUCER_EPOCH);
        assert_eq!(end(&mut world, 1, 4, ABORT), ErrorCode::NONE);
        assert_eq!(read(&mut world, 0), (3, strings(&["after"])));
        // The marker of a newer epoch has fenced the producer.
        assert_eq!(send(&mut world, (1, 3, 1), "late"), ErrorCode::INVALID_PRODUCER_EPOCH);
        assert_eq!(send(&mut world, (1, 4, 0), "new"), ErrorCode::NONE);
    }
}

#[test]
fn a_marker_takes_effect_when_it_is_durable_and_wakes_readers() {
    let mut world = world();
    send(&mut world, (1, 0, 0), "kept");
    let wait = FetchRequest { max_wait_ms: 60_000, min_bytes: 1, ..committed(0) };
    world.send(ConnId(2), 12, &wait);
    world.pass_ms(1_000);
    assert!(!world.has_output(ConnId(2)));
    world.holds_flushes = true;
    world.send(ConnId(3), 1, &markers(1, 0, COMMIT, 0));
    world.pass_ms(1_000);
    assert!(!world.has_output(ConnId(3)) && !world.has_output(ConnId(2)));
    world.holds_flushes = false;
    for op in core::mem::take(&mut world.held) {
        world.input(Input::Done { op, result: IoResult::Done });
    }
    let response = world.response::<WriteTxnMarkersRequest>(ConnId(3), 1);
    assert_eq!(response.markers[0].topics[0].partitions[0].error_code, ErrorCode::NONE);
    let response = world.response::<FetchRequest>(ConnId(2), 12);
    assert_eq!(consumed(&response.responses[0].partitions[0]), ["kept"]);
}

#[test]
fn list_offsets_returns_the_last_stable_offset_for_read_committed() {
    let mut world = world();
    world.produce("t", batch(&["before"]));
    send(&mut world, (1, 0, 0), "open");
    let mut end = |isolation_level, timestamp| {
        let partition = ListOffsetsPartition { timestamp, ..ListOffsetsPartition::default() };
        let topic = ListOffsetsTopic { name: "t".into(), partitions: vec![partition] };
        let topics = vec![topic];
        let request = ListOffsetsRequest { isolation_level, topics, ..Default::default() };
        world.call(8, request).topics[0].partitions[0].offset
    };
    assert_eq!((end(0, -1), end(1, -1)), (2, 1));
    assert_eq!((end(0, 1_000), end(1, 1_000)), (0, 0));
    assert_eq!((end(0, 1_001), end(1, 1_001)), (-1, -1));
}

#[test]
fn tools_see_a_hanging_transaction_and_can_end_it() {
    let mut world = world();
    send(&mut world, (7, 1, 0), "hangs");
    let described = |world: &mut World| -> ProducerState {
        let topic = TopicRequest { name: "t".into(), partition_indexes: vec![0] };
        let response = world.call(0, DescribeProducersRequest { topics: vec![topic] });
        response.topics[0].partitions[0].active_producers[0].clone()
    };
    let producer = described(&mut world);
    assert_eq!((producer.current_txn_start_offset, producer.coordinator_epoch), (0, -1));
    let response = world.call(1, markers(7, 1, ABORT, 5));
    assert_eq!(response.markers[0].topics[0].partitions[0].error_code, ErrorCode::NONE);
    let producer = described(&mut world);
    assert_eq!((producer.current_txn_start_offset, producer.coordinator_epoch), (-1, 5));
    // A coordinator that has been replaced.
    send(&mut world, (7, 1, 1), "more");
    let fenced = ErrorCode::TRANSACTION_COORDINATOR_FENCED;
    assert_eq!(end(&mut world, 7, 1, COMMIT), fenced);
}

#[test]
fn batches_that_violate_a_transaction_get_kafkas_codes() {
    let mut world = world();
    assert_eq!(send(&mut world, (1, 0, 0), "a"), ErrorCode::NONE);
    let stamp = ProducerStamp { producer_id: 1, base_sequence: 1, ..Default::default() };
    let plain = world.produce("t", stamped(&["b"], Some(stamp)));
    assert_eq!(plain.error_code, ErrorCode::INVALID_TXN_STATE);
    assert_eq!(send(&mut world, (1, 0, 5), "c"), ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER);
    // A batch in a transaction, and no transactional id.
    let stamp = ProducerStamp { transactional: true, ..stamp };
    let unnamed = world.produce("t", stamped(&["b"], Some(stamp)));
    assert_eq!(unnamed.error_code, ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED);
    let mut request = markers(1, 0, COMMIT, 0);
    request.markers[0].topics[0].partition_indexes = vec![9];
    request.markers[0]
        .topics
        .push(WritableTxnMarkerTopic { name: "no".into(), partition_indexes: vec![0] });
    let response = world.call(1, request);
    let codes = response.markers[0].topics.iter().map(|topic| topic.partitions[0].error_code);
    let unknown = ErrorCode::UNKNOWN_TOPIC_OR_PARTITION;
    assert_eq!(codes.collect::<Vec<_>>(), [unknown, unknown]);
}
