//! Tests how ACLs for Kafka topics and hosts apply to MQTT clients.

use super::downlinks::FIND_SECONDS;
use super::permissions::{gets, log_in};
use super::subscribing::{messages, subscribe};
use super::users::Permissions;
use super::wire::{packet, packets, publish, text};
use super::world::{Device, World};
use super::{CONNACK, PUBACK};
use crate::delivery::RETAINED;
use crate::rules::settings;

fn world(acls: &[&str]) -> World {
    let (filter, topic) = ("home/{room}/#".into(), "home-{room}".into());
    let rule = vec![settings::Rule { filter, topic, partitions: 1, ..Default::default() }];
    let (topic, to) = ("commands".into(), "cmd/{key}".into());
    let downlink = vec![settings::Downlink { topic, to, retain: true, ..Default::default() }];
    let settings = settings::Mqtt { default_partitions: 1, rule, downlink, ..Default::default() };
    let mut world = World::with(settings);
    world.set_permissions(&Permissions { anonymous: false, users: &["ann", "bob"], acls });
    world
}

/// A client connects from an address with a retained will, and loses its connection.
fn dies(world: &mut World, user: &str, address: [u8; 4], topic: &str) {
    let (head, name) = ([4, 0b1110_0110, 0, 10], text(user));
    let all = [&text("MQTT")[..], &head, &text("w"), &text(topic), &text("will"), &name, &name];
    let device = world.connection_from(0, address.into()).unwrap();
    assert_eq!(packets(&world.send(device, &packet(0x10, &all))), [(CONNACK, vec![0, 0])]);
    world.close(device);
    world.passes(2);
}

/// The payloads that a new subscription brings.
fn subscribes(world: &mut World, device: Device, filter: &str) -> Vec<String> {
    let mut all = messages(&world.send(device, &subscribe(false, 9, filter, 1))[5..]);
    all.extend(gets(world, device));
    all.into_iter().map(|(.., payload)| payload).collect()
}

#[test]
fn a_publish_does_not_reach_a_kafka_topic_that_is_denied() {
    let acls = ["deny bob write kafka:home-vault", "deny bob write kafka:sensors"];
    let mut world = world(&[&acls[..], &["allow ann read kafka:home-hall"]].concat());
    world.create_topic("home-top.floor", 1, &[]);
    let bob = log_in(&mut world, true, "b", "bob");
    // The top floor's topic cannot be created, so its messages would be diverted to `sensors`.
    for (room, reason) in [("vault", &[0x87][..]), ("top_floor", &[0x87]), ("hall", &[])] {
        let out = world.request(bob, &publish(true, 3, &format!("home/{room}/x"), 1, room));
        assert_eq!(packets(&out), [(PUBACK, [&[0, 1][..], reason].concat())], "{room}");
        dies(&mut world, "bob", [10, 0, 0, 7], &format!("home/{room}/will"));
    }
    let counts = ["home-vault", "sensors", "home-hall", RETAINED].map(|it| world.records(it).len());
    assert_eq!(counts, [0, 0, 2, 2]);
}

#[test]
fn a_will_is_authorized_by_the_address_of_its_client() {
    let mut world = world(&["allow bob@10.0.0.7 write valves/#"]);
    dies(&mut world, "bob", [10, 0, 0, 8], "valves/1");
    assert_eq!(world.records("sensors").len(), 0);
    dies(&mut world, "bob", [10, 0, 0, 7], "valves/1");
    assert_eq!(world.records("sensors").len(), 1);
}

#[test]
fn a_subscriber_gets_nothing_from_a_kafka_topic_that_is_denied() {
    for filter in ["home/#", "$replay/0/home/#", "$share/g/home/#"] {
        let mut world = world(&["deny bob read kafka:home-vault"]);
        let ann = log_in(&mut world, false, "a", "ann");
        let says = |world: &mut World, flags| {
            for room in ["vault", "hall"] {
                world.send(ann, &publish(false, flags, &format!("home/{room}/x"), 1, room));
            }
        };
        says(&mut world, 3);
        let bob = log_in(&mut world, false, "b", "bob");
        let mut got = subscribes(&mut world, bob, filter);
        says(&mut world, 0);
        says(&mut world, 2);
        got.extend(gets(&mut world, bob).into_iter().map(|(.., payload)| payload));
        assert!(!got.is_empty() && got.iter().all(|room| room == "hall"), "{filter}: {got:?}");
    }
}

#[test]
fn a_downlink_sends_nothing_from_a_kafka_topic_that_is_denied() {
    let mut world = world(&["deny bob read kafka:commands", "deny ann read kafka:sensors"]);
    world.write("commands", "pump", "retained", &[]);
    world.passes(FIND_SECONDS);
    let devices = ["ann", "bob"].map(|user| log_in(&mut world, false, user, user));
    let retained = devices.map(|it| subscribes(&mut world, it, "cmd/#").len());
    world.write("commands", "pump", "live", &[]);
    let live = devices.map(|device| gets(&mut world, device).len());
    assert_eq!((retained, live), ([1, 0], [1, 0]));
}

#[test]
fn the_state_of_a_bridge_needs_a_permission_too() {
    let mut world = world(&["allow ann write $SYS/broker/connection/#"]);
    for (user, reason) in [("ann", &[][..]), ("bob", &[0x87])] {
        let device = log_in(&mut world, true, user, user);
        let state = publish(true, 3, "$SYS/broker/connection/b/state", 1, "1");
        let out = world.send(device, &state);
        assert_eq!(packets(&out), [(PUBACK, [&[0, 1][..], reason].concat())], "{user}");
    }
}
