//! The positions that release ef738f7 has left at a centre are taken over without a duplicate or a
//! gap. Until the cluster level is raised, that release must also be able to take them back.

use crate::mirror::way::{ROUTE, TOPIC, Way, delete_records};
use std::process::Command;
use std::sync::{Mutex, PoisonError};
use weir_client::{Acks, Broker, Client, CommittedOffset};
use weir_protocol::batch::Builder;
use weir_protocol::wire::features::{FeatureUpdateKey, UpdateFeaturesRequest};
use weir_tests::numbered::{batch, create, create_with, first_timestamp};
use weir_tests::tools::run;
use weir_tests::{installed, long, release_binary, root, skipped};

/// The source offset of record 0, so that source offsets cannot pass for the target's.
const FIRST_OFFSET: i64 = 40;

/// The mark of the process that committed the old position.
const TOKEN: u8 = 7;

/// The cluster level from which the mirror commits the target's offsets.
const LEVEL: i16 = 10;

/// Copies of the fixture have the same cluster id, and would fence each other at the centre.
static FIXTURE: Mutex<()> = Mutex::new(());

pub fn an_old_position_is_taken_over_before_the_level_is_raised(mut way: Way) {
    let _alone = FIXTURE.lock().unwrap_or_else(PoisonError::into_inner);
    start_behind_an_old_position(&mut way);
    way.gateway.kill();
    way.start("");
    check_records(&way, 200);
    check_old_format(&way, FIRST_OFFSET + 200);
    raise_level(&way);
    check_new_format(&mut way, 200);
    way.gateway.kill();
    smol::block_on(way.expire_positions());
}

pub fn an_old_position_is_taken_over_after_the_level_is_raised(mut way: Way) {
    let _alone = FIXTURE.lock().unwrap_or_else(PoisonError::into_inner);
    start_behind_an_old_position(&mut way);
    raise_level(&way);
    way.gateway.kill();
    way.start("");
    check_records(&way, 200);
    check_new_format(&mut way, 200);
    way.gateway.kill();
    smol::block_on(way.expire_positions());
}

pub fn the_previous_release_hands_over_in_the_middle_of_a_stream(mut way: Way) {
    let previous = installed("previous_release").join("weir-ef738f7");
    if !long() || !previous.exists() {
        return skipped("the mirror of the previous release: `tests/run --long` builds it");
    }
    way.gateway.use_binary(&previous);
    way.start("");
    smol::block_on(create(&way.from, TOPIC, 1));
    let mut count = 0;
    // An upgrade, a rollback, and the upgrade again.
    for next in [release_binary(), previous, release_binary()] {
        way.link.throttle(200_000);
        way.write(count..count + 5_000);
        way.wait_for_route(ROUTE, "the stream is under way", |route| {
            route.partitions.iter().any(|it| it.source_position > i64::from(count))
        });
        count += 5_000;
        way.gateway.kill();
        way.link.repair();
        way.gateway.use_binary(&next);
        way.gateway.start();
        check_records(&way, count);
        check_old_format(&way, i64::from(count));
    }
    raise_level(&way);
    check_new_format(&mut way, count);
}

/// Starts a store of ef738f7 without a route. It has 200 records, of which the centre has 100.
fn start_behind_an_old_position(way: &mut Way) {
    let fixture = root().join("tests/tests/released/ef738f7.tar.xz");
    let mut unpack = Command::new("tar");
    run(unpack.arg("-C").arg(way.gateway.folder()).arg("-xJf").arg(fixture).arg("data")).success();
    way.gateway.start();
    smol::block_on(async {
        create(&way.from, TOPIC, 1).await;
        save_route(&way.from).await;
        let filler = batch(0..FIRST_OFFSET as u32, false);
        way.from.produce(TOPIC, 0, filler, Acks::All).await.unwrap();
        delete_records(&way.from, TOPIC, FIRST_OFFSET).await;
    });
    way.write(0..200);
    smol::block_on(async {
        let topic = way.target(TOPIC);
        create(&way.to, &topic, 1).await;
        way.to.produce(&topic, 0, batch(0..100, false), Acks::All).await.unwrap();
        let cluster = way.from.cluster(None).await.unwrap().cluster_id.unwrap();
        let topic_id = way.from.topic(TOPIC).await.unwrap().id;
        let offset = FIRST_OFFSET + 100;
        let pair = format!("{FIRST_OFFSET}-{}@0+100", offset - 1);
        let metadata = format!("weir1 {topic_id:?} {pair} {TOKEN:016x}");
        let position = CommittedOffset { topic, partition: 0, offset, leader_epoch: -1, metadata };
        way.to.commit(&format!("weir.{cluster}.{ROUTE}"), &[position]).await.unwrap();
    });
}

/// Writes the record that ef738f7 keeps of a route. Without it the route would count as new.
async fn save_route(client: &Client) {
    create_with(client, "__mirrors", 1, &[("cleanup.policy", "compact")]).await;
    // Version 1, no suffix, one token, and one pattern of eight bytes.
    let value = [&[1, 0, 1, TOKEN, 1, 8][..], b"plant-.*"].concat();
    let mut builder = Builder::new();
    builder.push(first_timestamp(), Some(format!("route {ROUTE}").as_bytes()), Some(&value), &[]);
    client.produce("__mirrors", 0, builder.build(None).into(), Acks::All).await.unwrap();
}

fn raise_level(way: &Way) {
    let update = FeatureUpdateKey {
        feature: "weir.level".into(),
        max_version_level: LEVEL,
        ..FeatureUpdateKey::default()
    };
    let request = UpdateFeaturesRequest { feature_updates: vec![update], ..Default::default() };
    let response = smol::block_on(way.from.request(Broker::Any, &request)).unwrap();
    assert!(!response.error_code.is_error(), "{response:?}");
}

/// The target has exactly these records, and so no gap marker.
fn check_records(way: &Way, count: u32) {
    way.check_lanes(ROUTE, 0, count);
    smol::block_on(way.records(TOPIC, count as usize));
}

fn check_old_format(way: &Way, source_position: i64) {
    let position = way.positions(ROUTE).remove(0);
    assert!(position.metadata.starts_with("weir1 "), "{position:?}");
    assert_eq!(position.offset, source_position);
}

/// A running route changes to the new format by itself, and resumes from it after a kill.
fn check_new_format(way: &mut Way, mut count: u32) {
    way.wait("the route commits the new format", || {
        way.write(count..count + 1);
        count += 1;
        check_records(way, count);
        (!way.positions(ROUTE)[0].metadata.starts_with("weir1 ")).then_some(())
    });
    way.check_no_lag(ROUTE);
    way.gateway.restart();
    way.write(count..count + 100);
    check_records(way, count + 100);
    way.check_no_lag(ROUTE);
}
