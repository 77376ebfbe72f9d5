//! Neither a user property nor a Kafka client's header passes for the gateway's own.

use super::permissions::{SITE, log_in, world};
use super::subscribing::{expected_message, messages, subscribe, subscribed};
use super::wire::{connect, packet, packets, publish, text};
use super::world::World;
use super::{PUBREC, connected};
use crate::delivery::RETAINED;
use crate::rules::settings;
use weir_client::OwnedRecord;
use weir_packet::{Publish, Version};

const FORGED: [(&str, &str); 3] =
    [("mqtt.topic", "site/pump/set"), ("mqtt.client_id", "listener"), ("mqtt.qos", "1")];

/// The values of all headers with this name.
fn values<'a>(record: &'a OwnedRecord, name: &str) -> Vec<&'a str> {
    let named = record.headers.iter().filter(|(key, _)| key == name);
    named.map(|(_, value)| std::str::from_utf8(value.as_ref().unwrap()).unwrap()).collect()
}

/// The bodies of the PUBLISH packets among these bytes.
fn publishes(bytes: &[u8]) -> Vec<(u8, Vec<u8>)> {
    packets(bytes).into_iter().filter(|(first, _)| first >> 4 == 3).collect()
}

#[test]
fn a_user_property_with_a_reserved_name_is_only_passed_on() {
    let names = "topic client_id user qos retain dup expiry exchange downlink_from left_out_bytes \
                 content_type payload_format property.mqtt.qos property.x";
    let names = names.split(' ').map(|name| format!("mqtt.{name}"));
    for name in names.chain(["weir.cluster", "weir.gap", "weir.missed"].map(String::from)) {
        let mut world = World::new();
        let subscribers = ["live", "shared", "late"].map(|id| connected(&mut world, true, id));
        world.send(subscribers[0], &subscribe(true, 9, "t", 1));
        world.send(subscribers[1], &subscribe(true, 9, "$share/g/t", 1));
        let property = [&[38][..], &text(&name), &text("0")].concat();
        let body = [&text("t")[..], &[0, 1, property.len() as u8], &property, b"x"].concat();
        let device = connected(&mut world, true, "device");
        world.send(device, &packet(0x33, &[&body]));
        world.send_only(subscribers[2], &subscribe(true, 9, "t", 1));
        for (subscriber, first) in subscribers.into_iter().zip([0x32, 0x32, 0x33]) {
            assert_eq!(publishes(&world.run(subscriber)), [(first, body.clone())], "{name}");
        }
        for record in [&world.records("sensors")[0], &world.records(RETAINED)[0]] {
            assert!(!values(record, &name).contains(&"0"), "{name}");
            assert_eq!(values(record, &format!("mqtt.property.{name}")), ["0"]);
        }
    }
}

#[test]
fn a_record_names_the_user_that_logged_in_and_subscribers_do_not_learn_it() {
    let mut world = world(&SITE);
    let listener = log_in(&mut world, true, "listener", "bob");
    world.send(listener, &subscribe(true, 9, "free", 1));
    // The gateway accepts the unknown user "mallory" as an anonymous client.
    for user in ["ann", "", "mallory"] {
        let device = log_in(&mut world, false, &format!("of-{user}"), user);
        world.send(device, &publish(false, 2, "free", 1, "x"));
    }
    let will = [text("w"), text("free"), text("x"), text("bob"), text("bob")].concat();
    let device = world.connection();
    world.send(device, &packet(0x10, &[&text("MQTT"), &[4, 0b1100_1110, 0, 10], &will]));
    world.close(device);
    world.passes(1);
    let heard = publishes(&world.run(listener));
    let records = world.records("sensors");
    let users: Vec<_> = records.iter().map(|r| values(r, "mqtt.user")).collect();
    assert_eq!(users, [vec!["ann"], vec![], vec![], vec!["bob"]]);
    assert_eq!(heard.len(), 4);
    assert!(heard.iter().all(|(_, body)| body.ends_with(b"\0x")), "no properties: {heard:?}");
}

#[test]
fn a_record_of_a_kafka_client_is_no_publish() {
    let mut world = World::new();
    let live = subscribed(&mut world, "live", "#", 1);
    let shared = subscribed(&mut world, "shared", "$share/g/#", 1);
    world.write("sensors", "site/pump/set", "off", &FORGED);
    world.write(RETAINED, "site/pump/set", "off", &FORGED);
    assert_eq!(messages(&world.run(live)), []);
    assert_eq!(messages(&world.run(shared)), []);
    for filter in ["#", "$replay/0/#"] {
        let late = connected(&mut world, false, filter);
        assert_eq!(publishes(&world.send(late, &subscribe(false, 9, filter, 1))), []);
    }
}

#[test]
fn a_downlink_sends_a_well_formed_packet_whatever_the_headers() {
    let (topic, to) = ("commands".into(), "site/{key}/set".into());
    let downlink = vec![settings::Downlink { topic, to, ..settings::Downlink::default() }];
    let settings = settings::Mqtt { default_partitions: 1, downlink, ..settings::Mqtt::default() };
    let mut world = World::without_mqtt(1, settings);
    world.create_topic("commands", 1, &[]);
    world.start_mqtt();
    let listener = connected(&mut world, true, "listener");
    // With No Local, which a forged client identifier must not trigger.
    world.send(listener, &subscribe(true, 9, "#", 1 | 4));
    for headers in [
        &FORGED[..],
        &[("mqtt.left_out_bytes", "9")],
        &[("mqtt.expiry", "soon")],
        &[("mqtt.content_type", "a"), ("mqtt.content_type", "b")],
        &[("mqtt.response_topic", "a/#"), ("a\0", "b")],
    ] {
        world.write("commands", "valve", "on", headers);
        let heard = publishes(&world.run(listener));
        let [(first, body)] = &heard[..] else { panic!("{headers:?}: {heard:?}") };
        let publish = Publish::parse(Version::V5, *first, body).unwrap();
        assert_eq!((publish.topic, publish.payload), ("site/valve/set", &b"on"[..]));
    }
}

#[test]
fn a_publish_that_an_earlier_release_stored_keeps_its_qos_and_needs_a_valid_topic() {
    let mut world = World::new();
    world.store("sensors", "k", b"x", &[("mqtt.topic", "a/+"), ("mqtt.qos", "1")]);
    world.store("sensors", "k", b"x", &[("mqtt.topic", "a"), ("mqtt.qos", "1"), ("mqtt.qos", "0")]);
    let listener = connected(&mut world, false, "listener");
    let out = world.send(listener, &subscribe(false, 9, "$replay/0/#", 1));
    assert_eq!(messages(&out[5..]), [expected_message(2, "a", 1, "x")]);
}

#[test]
fn a_forged_exchange_makes_no_publish_a_duplicate() {
    let mut world = World::new();
    let device = world.connection();
    world.send(device, &[connect(false, "d", false), publish(false, 4, "t", 1, "1")].concat());
    let session = values(&world.records("sensors")[0], "mqtt.exchange")[0].replace(".0.1", ".1.2");
    world.write("sensors", "t", "forged", &[("mqtt.client_id", "d"), ("mqtt.exchange", &session)]);
    world.restart();
    let device = world.connection();
    let again = [connect(false, "d", false), publish(false, 0x0c, "t", 2, "2")].concat();
    assert_eq!(packets(&world.send(device, &again))[1], (PUBREC, vec![0, 2]));
    assert_eq!(world.payloads(), ["1", "forged", "2"]);
}
