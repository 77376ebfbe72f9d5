//! With `order = "live-first"`, new records overtake a backlog, which follows in its own topic.

use crate::mirror::way::{ROUTE, TOPIC, Way};
use std::ops::Range;
use weir_client::Broker;
use weir_mirror::State;
use weir_protocol::wire::topics::{DeleteTopicState, DeleteTopicsRequest};
use weir_tests::numbered::create;

/// A backlog of this many records has about 1 MB.
const BACKLOG: u32 = 5_000;

/// At this rate, a backlog takes half a minute.
const SLOW_BYTES_PER_SECOND: u32 = 30_000;

pub fn new_records_overtake_only_a_large_backlog(mut way: Way) {
    begin(&mut way);
    outage(&way, 100..200);
    way.link.repair();
    way.resume();
    assert_eq!(way.check_lanes(ROUTE, 0, 200).backfill.len(), 0, "10 kB are not worth a split");

    let end = 200 + 4 * BACKLOG;
    outage(&way, 200..end);
    reconnect_slowly(&way);
    way.write(end..end + 1);
    let lanes = way.wait("the new record arrives", || {
        Some(way.lanes(&way.target(TOPIC), 0)).filter(|lanes| lanes.live.contains(&end))
    });
    let before = lanes.live.len() + lanes.backfill.len();
    assert!(before < end as usize / 2, "the new record has waited for {before} others");
    way.wait_for_route(ROUTE, "the status shows the backfill", |route| {
        route.backfill_lag > 0 && route.lag >= route.backfill_lag
    });

    way.link.repair();
    let lanes = way.check_lanes(ROUTE, 0, end + 1);
    assert_eq!(lanes.backfill.first(), Some(&200));
    assert_eq!(way.route(ROUTE).backfill_lag, 0);
    way.check_no_lag(ROUTE);
}

pub fn a_backfill_survives_kills_expiry_and_a_restore(mut way: Way) {
    begin(&mut way);
    let mut count = 100;
    let disturbances: [fn(&mut Way); 5] = [
        |way| way.gateway.restart(),
        // The next outage adds a second range while this one is unfinished.
        |_| {},
        |way| expire(way, |way| assert!(way.gateway.stop().success())),
        |way| expire(way, |way| way.gateway.kill()),
        restore,
    ];
    for (round, disturb) in disturbances.into_iter().enumerate() {
        println!("disturbance {round} of a backfill");
        outage(&way, count..count + BACKLOG);
        count += BACKLOG;
        reconnect_slowly(&way);
        wait_for_backfill(&way);
        disturb(&mut way);
        way.write(count..count + 10);
        count += 10;
        if round != 1 {
            way.link.repair();
            way.check_lanes(ROUTE, 0, count);
        }
    }
    // The restore's gap marker is due when the live lane jumps.
    way.link.take_down();
    restore(&mut way);
    way.write(count..count + BACKLOG);
    way.link.repair();
    way.resume();
    way.check_lanes(ROUTE, 0, count + BACKLOG);
}

pub fn a_restore_does_not_repeat_the_refill_of_a_backfill_topic(mut way: Way) {
    begin(&mut way);
    let count = 100 + BACKLOG;
    outage(&way, 100..count);
    reconnect_slowly(&way);
    wait_for_backfill(&way);
    way.link.repair();
    way.check_lanes(ROUTE, 0, count);
    restore_after(&mut way, |way| {
        assert!(way.gateway.stop().success());
        let topic = format!("{}.backfill", way.target(TOPIC));
        let topic_names = vec![topic.clone()];
        let topics = vec![DeleteTopicState { name: Some(topic.clone()), ..Default::default() }];
        let request = DeleteTopicsRequest { topics, topic_names, timeout_ms: 30_000 };
        smol::block_on(way.to.request(Broker::Any, &request)).unwrap();
        let is_gone = || smol::block_on(way.to.find_topic(&topic)).is_ok_and(|it| it.is_none());
        way.wait("the topic is deleted", || is_gone().then_some(()));
        way.gateway.start();
        way.check_lanes(ROUTE, 0, count);
    });
    way.write(count..count + 10);
    way.check_lanes(ROUTE, 0, count + 10);
}

fn begin(way: &mut Way) {
    // Only origin headers can tell what has arrived once the positions have expired.
    way.start("order = 'live-first'\ntransaction_bytes = 65536");
    smol::block_on(create(&way.from, TOPIC, 1));
    way.write(0..100);
    way.check_lanes(ROUTE, 0, 100);
}

/// Takes the link down and writes records.
fn outage(way: &Way, numbers: Range<u32>) {
    way.link.take_down();
    way.write(numbers);
    way.wait_for_route(ROUTE, "the route notices the outage", |it| it.state != State::Streaming);
}

fn reconnect_slowly(way: &Way) {
    way.link.repair();
    way.link.throttle(SLOW_BYTES_PER_SECOND);
    way.resume();
}

/// Waits until the backfill topic has grown.
fn wait_for_backfill(way: &Way) {
    let count = || way.lanes(&way.target(TOPIC), 0).backfill.len();
    let before = count();
    way.wait("the backfill advances", || (count() > before).then_some(()));
}

fn expire(way: &mut Way, stop: fn(&mut Way)) {
    stop(way);
    way.link.cut();
    smol::block_on(way.expire_positions());
    way.gateway.start();
}

/// Restores a backup that is older than the backfill's position at the centre.
fn restore(way: &mut Way) {
    restore_after(way, |way| {
        if way.route(ROUTE).backfill_lag > i64::from(BACKLOG) / 2 {
            wait_for_backfill(way);
        }
    });
}

fn restore_after(way: &mut Way, since_backup: impl FnOnce(&mut Way)) {
    let (backup, data) = (way.gateway.folder().join("backup"), way.gateway.data());
    let (backup, data) = (backup.to_str().unwrap(), data.to_str().unwrap());
    way.gateway.weir(&["backup", backup]).success();
    since_backup(way);
    way.gateway.kill();
    std::fs::remove_dir_all(data).unwrap();
    way.gateway.weir(&["restore", backup, "--data", data]).success();
    way.gateway.start();
}
