//! Tests that unacknowledged records share their flushes, and which readers bring a flush forward.

use super::*;
use crate::node::lazy::LAZY_BYTES_MAX;
use weir_protocol::client_ids::MQTT_CLIENT_ID;
use weir_protocol::wire::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use weir_protocol::wire::topics::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};

/// A client on the network. All other connections of these tests are the gateway's own.
const CONSUMER: ConnId = ConnId(2);
const MIRROR: ConnId = ConnId(3);

fn world_with(change: impl FnOnce(&mut Settings)) -> World {
    let mut world = World::with(change);
    world.create_topic("t", 1, &[]);
    world.create_topic("short", 1, &[("retention.ms", "60000")]);
    let (host, principal) = ("127.0.0.1".into(), Principal::Anonymous);
    world.input(Input::Opened {
        conn: CONSUMER,
        host,
        encrypted: false,
        principal,
        dialed_host: None,
    });
    world.pass_ms(5_000);
    world
}

fn world() -> World {
    world_with(|_| {})
}

pub(super) fn publish(world: &mut World, value: &str) {
    world.send(CLIENT, 12, &produce_request("t", 0, batch(&[value])));
    assert!(matches!(world.next(CLIENT), Received::NoReply));
}

fn flushes(world: &World) -> u64 {
    world.node.log.stats().flushes
}

fn waiting_fetch(from: i64, min_bytes: i32) -> FetchRequest {
    FetchRequest { max_wait_ms: 500, min_bytes, ..fetch_request("t", from) }
}

/// Publishes 20 records a second for 10 seconds while a connection, if any, fetches them. Returns
/// the flushes and the longest time until a record was fetched, in milliseconds.
fn stream(world: &mut World, reader: Option<(ConnId, i32)>) -> (u64, u64) {
    let (before, mut published, mut read, mut longest) = (flushes(world), Vec::new(), 0, 0);
    reader.into_iter().for_each(|(conn, bytes)| world.send(conn, 12, &waiting_fetch(0, bytes)));
    for tick in 0..1_000 {
        if tick % 5 == 0 {
            published.push(world.now);
            publish(world, "21.5");
        }
        while let Some((conn, min_bytes)) = reader.filter(|(conn, _)| world.has_output(*conn)) {
            let response = world.response::<FetchRequest>(conn, 12);
            for _ in values(&response.responses[0].partitions[0]) {
                longest = longest.max(world.now.since(published[read]).0 / 1_000_000);
                read += 1;
            }
            world.send(conn, 12, &waiting_fetch(read as i64, min_bytes));
        }
        world.pass_ms(10);
    }
    assert!(reader.is_none() || read >= 160, "only {read} records were fetched");
    (flushes(world) - before, longest)
}

#[test]
fn unread_records_are_flushed_once_per_interval() {
    let mut world = world();
    assert_eq!(stream(&mut world, None).0, 5);
    world.pass_ms(2_000);
    let idle = flushes(&world);
    world.pass_ms(60_000);
    assert_eq!(flushes(&world), idle);
    assert_eq!(world.restarted().values("t", 0).len(), 200);
}

#[test]
fn an_interval_of_zero_flushes_every_record() {
    assert_eq!(stream(&mut world_with(|it| it.flush_interval = Nanos(0)), None).0, 200);
}

#[test]
fn each_reader_waits_only_as_long_as_it_is_willing_to() {
    assert_eq!(stream(&mut world(), Some((CONSUMER, 1))), (200, 0));
    for (reader, flushes_max, wait_max) in [((CONSUMER, 1 << 16), 20, 500), ((MIRROR, 1), 6, 2_000)]
    {
        let (flushes, wait) = stream(&mut world(), Some(reader));
        assert!(flushes <= flushes_max && wait <= wait_max, "{reader:?}: {flushes}, {wait} ms");
    }
}

#[test]
fn a_client_that_reads_to_the_end_finds_everything_without_waiting_for_the_interval() {
    let mut world = world();
    let start = world.now;
    world.produce("t", batch(&["a"]));
    publish(&mut world, "b");
    world.send(CONSUMER, 12, &waiting_fetch(0, 1));
    let data =
        world.response::<FetchRequest>(CONSUMER, 12).responses.remove(0).partitions.remove(0);
    assert_eq!((values(&data).concat().as_str(), data.high_watermark), ("ab", 2));

    publish(&mut world, "c");
    assert_eq!(world.call(7, latest()).topics[0].partitions[0].offset, 3);

    publish(&mut world, "d");
    let partitions = vec![DeleteRecordsPartition { partition_index: 0, offset: -1 }];
    let topics = vec![DeleteRecordsTopic { name: "t".into(), partitions }];
    let deleted = world.call(2, DeleteRecordsRequest { topics, timeout_ms: 1_000 });
    assert_eq!(deleted.topics[0].partitions[0].low_watermark, 4);
    assert!(world.now < start.plus_ms(10));
}

#[test]
fn a_fetch_finds_the_records_of_all_its_partitions() {
    let mut world = world();
    let mut request = FetchRequest { max_wait_ms: 0, ..fetch_request("t", 0) };
    request.topics.extend(fetch_request("short", 0).topics);
    for topic in ["t", "short"] {
        world.send(CLIENT, 12, &produce_request(topic, 0, batch(&[topic])));
    }
    world.send(CONSUMER, 12, &request);
    let response = world.response::<FetchRequest>(CONSUMER, 12);
    let found = response.responses.iter().flat_map(|topic| values(&topic.partitions[0]));
    assert_eq!(Vec::from_iter(found), ["t", "short"]);
}

fn latest() -> ListOffsetsRequest {
    let partitions = vec![ListOffsetsPartition { timestamp: -1, ..Default::default() }];
    let topics = vec![ListOffsetsTopic { name: "t".into(), partitions }];
    ListOffsetsRequest { topics, ..Default::default() }
}

#[test]
fn readers_of_a_stalled_disk_get_only_durable_records() {
    let mut world = world();
    world.produce("t", batch(&["a"]));
    world.holds_flushes = true;
    publish(&mut world, "b");
    world.send(CONSUMER, 12, &waiting_fetch(0, 1));
    assert_eq!(world.call(7, latest()).topics[0].partitions[0].offset, 1);
    let response = world.response::<FetchRequest>(CONSUMER, 12);
    assert_eq!(values(&response.responses[0].partitions[0]), ["a"]);
}

#[test]
fn an_acknowledgement_in_any_lane_makes_all_earlier_records_durable() {
    // The records span the end of a slot at some point, and then need two groups.
    let (mut world, value) = (world(), "x".repeat(100_000));
    for round in 1..=8 {
        (0..3).for_each(|_| publish(&mut world, &value));
        world.holds_flushes = true;
        world.send(CLIENT, 12, &produce_request("short", -1, batch(&["a"])));
        world.until(|world| !world.held.is_empty());
        let op = world.held.pop_front().unwrap();
        world.input(Input::Done { op, result: IoResult::Done });
        assert!(world.has_output(CLIENT));
        world.next(CLIENT);
        assert_eq!(world.fetch("t", round * 3).high_watermark, round * 3);
        world.release_flushes();
    }
}

#[test]
fn a_producer_that_is_faster_than_the_disk_is_slowed_down() {
    let (mut world, value) = (world(), "x".repeat(LAZY_BYTES_MAX / 4));
    world.holds_flushes = true;
    (0..3).for_each(|_| publish(&mut world, &value));
    world.send(CLIENT, 12, &produce_request("t", 0, batch(&[&value])));
    world.pass_ms(1_000);
    assert!(!world.has_output(CLIENT));
    world.release_flushes();
    assert!(matches!(world.next(CLIENT), Received::NoReply));
}

#[test]
fn stopping_flushes_immediately() {
    let mut world = world();
    publish(&mut world, "a");
    let start = world.now;
    world.input(Input::Stop);
    world.until(|world| world.is_stopped);
    assert!(world.now < start.plus_ms(10));
    assert_eq!(world.restarted().values("t", 0), ["a"]);
}

#[test]
fn only_the_mqtt_broker_gets_a_response_before_the_flush() {
    let mut world = world();
    world.holds_flushes = true;
    let request = produce_request("t", 1, batch(&["a"]));
    let frame = wire::encode_request(&request, 12, 1, Some(MQTT_CLIENT_ID));
    let frame = Bytes::from_iter(frame.0.iter().flatten().copied()).slice(4..);
    for conn in [CLIENT, CONSUMER] {
        world.input(Input::Request { conn, frame: frame.clone() });
    }
    assert_eq!((world.has_output(CLIENT), world.has_output(CONSUMER)), (true, false));
}
