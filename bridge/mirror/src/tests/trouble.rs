//! Tests routes whose source fails, is short of memory or storage, or cannot be measured.

use bytes::Bytes;
use weir_client::centre::Centre;
use weir_client::{Acks, Bootstrap, FetchFrom, FetchLimits, compress};
use weir_protocol::batch::{Builder, Codec, next_batch, seal};
use weir_protocol::error::ErrorCode;
use weir_protocol::wire::ApiKey;

use crate::State;
use crate::origin::Origin;
use crate::position::Position;
use crate::progress::Progress;
use crate::send::rebatch::{Rebatcher, Room, Rules, Stop};
use crate::settings::{Direction, Route};
use crate::store::{RouteStore, TopicRecord};
use crate::tests::world::{Process, RealNode, World, block_on, produce, sleep_ms};

/// A compressed batch whose records consist of zeros.
fn zeros(sizes: &[usize]) -> Bytes {
    let mut builder = Builder::new();
    sizes.iter().for_each(|size| builder.push(1_000, None, Some(&vec![0; *size]), &[]));
    let (header, section) = builder.into_section();
    seal(header, Codec::Zstd, &compress::compress(Codec::Zstd, &section).unwrap(), None).into()
}

#[test]
fn a_batch_set_stays_within_its_room_and_the_next_one_resumes_inside_the_batch() {
    const ROOM: usize = 100_000;
    let (header, batch) =
        next_batch(&mut zeros(&[[30_000; 7], [300_000; 7]].concat())).unwrap().unwrap();
    // A target without compression makes the copies as large as the records.
    let unsupported_codecs = vec![Codec::Zstd, Codec::Gzip];
    let rules =
        Rules { batch_bytes: 50_000, end: i64::MAX, unsupported_codecs, ..Rules::default() };
    let (mut position, mut stop, mut counts) = (0, None, Vec::new());
    while position < 14 {
        let has_permit = stop == Some(Stop::Oversized);
        let mut rebatcher = Rebatcher::new(Origin::default(), rules.clone(), position);
        rebatcher.room = Room::new(ROOM, has_permit);
        rebatcher.batch(&header, &batch);
        rebatcher.close();
        assert!(rebatcher.held_bytes() <= if has_permit { 301_000 } else { ROOM });
        assert!(rebatcher.batches.iter().all(|batch| !batch.is_marker));
        let count: i32 = rebatcher.batches.iter().map(|batch| batch.header.records_count).sum();
        assert_eq!(rebatcher.position, position + i64::from(count));
        (position, stop) = (rebatcher.position, rebatcher.room.stop());
        counts.extend((count > 0).then_some(count));
    }
    assert_eq!(counts, [3, 3, 1, 1, 1, 1, 1, 1, 1, 1]);
}

#[test]
fn large_records_that_compress_well_need_no_permit() {
    let (header, batch) = next_batch(&mut zeros(&[300_000; 7])).unwrap().unwrap();
    let rules = Rules { batch_bytes: 50_000, end: i64::MAX, ..Rules::default() };
    let mut rebatcher = Rebatcher::new(Origin::default(), rules, 0);
    rebatcher.room = Room::new(100_000, false);
    rebatcher.batch(&header, &batch);
    assert_eq!((rebatcher.position, rebatcher.batches.len(), rebatcher.room.stop()), (7, 7, None));
}

#[test]
fn records_that_exceed_the_share_of_memory_arrive_once() {
    let _world = World::start();
    let (source, target) = (Centre::named("site", 1), Centre::named("centre", 1));
    source.create("t", 2);
    for partition in [0, 1] {
        let batch = zeros(&[10, 7 << 20, 10]);
        block_on(source.client().produce("t", partition, batch, Acks::All)).unwrap();
    }
    let process = Process::with(&source, &target, Route::default());
    process.wait("all records", |route| route.records >= 6 && route.lag == 0);
    for partition in [0, 1] {
        let sizes: Vec<usize> = target.values("m.t", partition).iter().map(String::len).collect();
        assert_eq!(sizes, [10, 7 << 20, 10]);
    }
}

#[test]
fn a_route_that_cannot_save_sends_each_record_once_across_a_restart() {
    let _world = World::start();
    let (source, target) = (Centre::named("site", 1), Centre::named("centre", 1));
    for topic in ["t", crate::store::TOPIC] {
        source.create(topic, 1);
    }
    for round in 0..2 {
        source.script(|script| script.errors.clear());
        produce(&source, "t", "x", round * 10..round * 10 + 10);
        let refusal = (ApiKey::Produce, ErrorCode::KAFKA_STORAGE_ERROR);
        source.script(|script| script.errors.extend([refusal; 1_000]));
        let process = Process::with(&source, &target, Route::default());
        process.wait("the records", |route| route.records >= 10 && route.lag == 0);
    }
    assert!(source.records(crate::store::TOPIC, 0).is_empty());
    let expected: Vec<String> = (0..20).map(|number| format!("x:{number}")).collect();
    assert_eq!(target.values("m.t", 0), expected);
}

#[test]
fn the_lag_is_unknown_while_a_leader_does_not_respond() {
    let _world = World::start();
    let (source, target) = (Centre::named("site", 2), Centre::named("centre", 1));
    source.create("t", 2);
    source.create(crate::store::TOPIC, 1);
    source.elect(crate::store::TOPIC, 0, 1);
    let process = Process::with(&source, &target, Route::default());
    process.wait("the lag", |route| route.state == State::Streaming && route.backlog() == Some(0));
    source.stop_node(2);
    process.wait("an unknown lag", |route| route.backlog().is_none());
    source.start_node(2);
    process.wait("the lag again", |route| route.backlog() == Some(0));
}

#[test]
fn fetched_records_count_as_lag_before_the_next_measurement() {
    let _world = World::start();
    let (source, target) = (Centre::named("site", 1), Centre::named("centre", 1));
    source.create("t", 1);
    let process = Process::with(&source, &target, Route::default());
    process.wait("the start", |route| route.state == State::Streaming && route.lag == 0);
    let mut status = process.handle.snapshot().routes.remove(0);
    produce(&source, "t", "x", 0..20);
    let from = [FetchFrom::new("t", 0, 0)];
    let fetched = block_on(source.client().fetch(&from, FetchLimits::immediate(1))).unwrap();
    status.note_fetched(&fetched[0]);
    assert_eq!((status.backlog(), status.oldest_waiting_ms), (Some(20), Some(0)));
    assert!(status.backlog_bytes() > Some(0));
}

#[test]
fn records_that_are_deleted_during_an_outage_are_reported_before_their_marker() {
    let _world = World::start();
    let (source, target) = (Centre::named("site", 1), Centre::named("centre", 1));
    source.create("t", 1);
    produce(&source, "t", "x", 0..5);
    let process = Process::with(&source, &target, Route::default());
    process.wait("the first records", |route| route.records == 5);
    process.handle.pause("r").unwrap();
    process.wait("the pause", |route| route.state == State::Paused);
    produce(&source, "t", "x", 5..12);
    source.trim("t");
    produce(&source, "t", "x", 12..20);
    process.wait("the loss", |route| route.partitions[0].deleted == 7);
    process.handle.resume("r").unwrap();
    process.wait("the marker", |route| route.gaps == 1 && route.partitions[0].deleted == 0);
}

#[test]
fn a_late_save_of_the_previous_gateway_takes_no_position_back() {
    let _world = World::start();
    let source = Centre::named("site", 1);
    let [previous, current] = [(); 2].map(|()| RouteStore::new(source.client(), "centre"));
    let commit = async |store: &RouteStore, position| {
        let progress = Progress { position, ..Progress::default() };
        let (topic_id, token, epoch, shared) = Default::default();
        let position = Position { topic_id, progress, target_next: position, token, epoch, shared };
        store.confirm(&("t".into(), 0), &position);
        store.save().await.unwrap();
    };
    let read = async |store: &RouteStore| {
        store.refresh().await.unwrap();
        (store.topic("t").unwrap().progress(0).position, store.has_unsaved())
    };
    block_on(async {
        for store in [&previous, &current] {
            store.refresh().await.unwrap();
            store.set_topic("t", TopicRecord::default());
        }
        commit(&current, 3).await;
        commit(&current, 4).await;
        assert_eq!(read(&current).await, (4, false));
        commit(&previous, 2).await;
        assert_eq!(read(&current).await, (4, true));
        current.save().await.unwrap();
        assert_eq!(read(&previous).await, (4, false));
    });
}

#[test]
fn failures_on_standby_do_not_slow_the_retries_after_a_takeover() {
    for direction in [Direction::Up, Direction::Down] {
        let _world = World::start();
        let (site, centre) = (RealNode::among(3), Centre::named("centre", 1));
        centre.stop_node(1);
        let (name, bootstrap, topics) = ("r".into(), centre.bootstrap(), vec!["t".into()]);
        let route = Route { name, bootstrap, topics, direction, ..Route::default() };
        let second = Bootstrap::Local(site.with(|cluster| cluster.test_port(1)));
        let process = Process::run(second, route);
        for _ in 0..4 {
            process.wait("the standby", |route| route.state == State::Standby);
            site.with(|cluster| cluster.kill(1));
            sleep_ms(3_000);
            site.with(|cluster| cluster.start(1));
            sleep_ms(5_000);
        }
        process.wait("the standby", |route| route.state == State::Standby);
        site.power_off();
        process.wait("the failure", |route| matches!(route.state, State::BackingOff { .. }));
        let state = process.handle.snapshot().routes.remove(0).state;
        assert!(matches!(state, State::BackingOff { retry_ms: ..=1_250, .. }), "{state:?}");
    }
}
