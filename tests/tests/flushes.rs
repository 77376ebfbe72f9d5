//! Steady QoS 0 readings share their flushes, also with shared subscriptions and on a site.

use std::ops::Range;
use std::time::Duration;
use weir_tests::mqtt::{Mqtt, packet};
use weir_tests::numbered::{client, records};
use weir_tests::{Gateway, Site, wait_for};

const READINGS: u32 = 200;
const FLUSHES_MAX: u64 = 50;
const SUBACK: u8 = 0x90;

fn flushes(gateway: &Gateway) -> u64 {
    gateway.status()["log"]["flushes"].as_u64().unwrap()
}

fn publish(sensor: &mut Mqtt, numbers: Range<u32>) {
    for number in numbers {
        sensor.publish("plant/temp", number.to_string().as_bytes(), 0, 0, false).unwrap();
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn connect(gateway: &Gateway, name: &str) -> Mqtt {
    Mqtt::connect_to(&gateway.mqtt_address(), false, name, true).unwrap().0
}

/// Expects these readings, in order.
fn receive(member: &mut Mqtt, numbers: Range<u32>) {
    for number in numbers {
        let mut packets = std::iter::repeat_with(|| member.receive().unwrap());
        let (_, body) = packets.find(|(kind, _)| *kind != SUBACK).unwrap();
        assert_eq!(String::from_utf8_lossy(&body[2..]), format!("plant/temp{number}"));
    }
}

fn join(gateway: &Gateway) -> Mqtt {
    let (mut member, filter) = (connect(gateway, "worker"), "$share/workers/plant/#");
    let body = [&[0, 1, 0, filter.len() as u8], filter.as_bytes(), &[0]].concat();
    member.send(&packet(0x82, &body)).unwrap();
    member
}

#[test]
fn a_shared_subscription_gets_every_reading_without_a_flush_for_each() {
    let gateway = Gateway::started("flushes-shared");
    let (mut sensor, mut member) = (connect(&gateway, "sensor"), join(&gateway));
    assert_eq!(member.receive().unwrap().0, SUBACK);
    publish(&mut sensor, 0..1);
    receive(&mut member, 0..1);
    let before = flushes(&gateway);
    publish(&mut sensor, 1..READINGS);
    receive(&mut member, 1..READINGS);
    let with_member = flushes(&gateway);
    assert!(with_member - before < FLUSHES_MAX, "{} with a member", with_member - before);

    drop(member);
    let has_left = || (gateway.status()["mqtt"]["connections"] == 1).then_some(());
    wait_for("the member to leave", Duration::from_secs(20), has_left);
    publish(&mut sensor, READINGS..2 * READINGS);
    let without = flushes(&gateway) - with_member;
    assert!(without < FLUSHES_MAX, "{without} without a member");
    receive(&mut join(&gateway), READINGS..2 * READINGS);
}

#[test]
fn a_site_flushes_steady_readings_together_and_stores_them_before_a_shutdown() {
    let mut site = Site::new("flushes-site", 3).started();
    let (mut sensor, bootstrap) = (connect(site.gateway(1), "sensor"), site.bootstrap());
    let stored = || {
        let client = client(&bootstrap);
        (0..4).map(|index| smol::block_on(records(&client, "sensors", index)).len()).sum::<usize>()
    };
    sensor.publish("plant/temp", b"first", 1, 1, false).unwrap();
    sensor.receive().unwrap();
    let before = [1, 2, 3].map(|number| flushes(site.gateway(number)));
    publish(&mut sensor, 0..READINGS);
    for (number, before) in (1..).zip(before) {
        let count = flushes(site.gateway(number)) - before;
        assert!(count < FLUSHES_MAX, "gateway {number} has flushed {count} times");
    }
    assert!(site.gateway(1).stop().success());
    site.gateway(1).start();
    let has_all = || (stored() == 1 + READINGS as usize).then_some(());
    wait_for("all readings", Duration::from_secs(30), has_all);
}
