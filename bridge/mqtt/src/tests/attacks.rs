//! Regression tests for vulnerabilities of other brokers that no other test covers. tests/README.md
//! has the list.

use super::downlinks::FIND_SECONDS;
use super::permissions::{SITE, gets, log_in, world};
use super::subscribing::{SUBACK, expected_message, messages, puback, subscribe};
use super::users::{Permissions, login};
use super::wire::{packet, packets, publish, pubrel, text};
use super::world::{Device, World};
use super::{CONNACK, PUBCOMP, PUBREC, connected};
use crate::rules::settings;

/// Returns the topics and payloads of the messages in `came`, and of all that the device receives
/// after them.
fn all(world: &mut World, device: Device, came: &[u8]) -> Vec<(String, String)> {
    let first = messages(came);
    let acks: Vec<u8> = first.iter().flat_map(|one| puback(one.2)).collect();
    let mut more = messages(&world.send(device, &acks));
    more.extend(gets(world, device));
    first.into_iter().chain(more).map(|(_, topic, _, payload)| (topic, payload)).collect()
}

fn one(topic: &str, payload: &str) -> [(String, String); 1] {
    [(topic.into(), payload.into())]
}

/// NATS advisory 2026-26: replayed messages bypassed the ACLs.
#[test]
fn a_replayed_message_is_authorized_by_its_own_topic() {
    let mut world = world(&SITE);
    let ann = log_in(&mut world, false, "a", "ann");
    for (number, topic) in (1..).zip(["plant/a", "plant/open", "plant/a"]) {
        world.send(ann, &publish(false, 2, topic, number, "stored"));
    }
    let bob = log_in(&mut world, false, "b", "bob");
    let came = world.send(bob, &subscribe(false, 9, "$replay/0/plant/#", 1));
    assert_eq!(all(&mut world, bob, &came[5..]), one("plant/open", "stored"));
    // Revoking the permission also ends a replay in progress.
    world.close(bob);
    world.set_permissions(&Permissions { acls: &["deny bob all plant/#"], ..SITE });
    let bob = log_in(&mut world, false, "b", "bob");
    assert_eq!(gets(&mut world, bob), []);
}

/// The same check, for records that Kafka clients write.
#[test]
fn a_downlink_message_is_authorized_by_its_mqtt_topic() {
    let (topic, to) = ("commands".into(), "site/{key}/set".into());
    let downlink = vec![settings::Downlink { topic, to, ..settings::Downlink::default() }];
    let settings = settings::Mqtt { default_partitions: 1, downlink, ..Default::default() };
    let mut world = World::with(settings);
    let acls = &["allow ann all site/#", "allow bob read site/pump/set"];
    world.set_permissions(&Permissions { acls, ..SITE });
    world.write("commands", "pump", "before", &[]);
    world.passes(FIND_SECONDS);
    let bob = log_in(&mut world, false, "b", "bob");
    world.send(bob, &subscribe(false, 9, "#", 1));
    world.write("commands", "valve", "on", &[]);
    world.write("commands", "pump", "on", &[]);
    assert_eq!(all(&mut world, bob, &[]), one("site/pump/set", "on"));
}

/// CVE-2023-28366 (Mosquitto): repeated packet identifiers of QoS 2 filled the memory.
#[test]
fn repeated_packet_identifiers_are_one() {
    let mut world = World::new();
    let device = connected(&mut world, false, "device");
    for repeat in 0..2_000 {
        let flags = if repeat == 0 { 4 } else { 0x0c };
        let out = world.send(device, &publish(false, flags, "a", 7, "x"));
        assert_eq!(packets(&out), [(PUBREC, vec![0, 7])]);
    }
    assert_eq!(world.payloads(), ["x"]);
    assert_eq!(packets(&world.send(device, &pubrel(7))), [(PUBCOMP, vec![0, 7])]);
    world.send(device, &publish(false, 4, "a", 7, "y"));
    assert_eq!(world.payloads(), ["x", "y"], "one PUBREL has released them all");
}

/// CVE-2026-22040 (NanoMQ): a client that was taken over while it subscribed.
#[test]
fn a_takeover_during_a_subscribe_is_harmless() {
    let mut world = World::new();
    for round in 0..50u8 {
        let (old, new) = (world.connection(), world.connection());
        let hello = login(false, "c", round % 2 == 0, None, None);
        world.send(old, &hello);
        world.send_only(old, &subscribe(false, 9, "a/#", 1));
        world.send_only(new, &[hello, subscribe(false, 9, "a/#", 1)].concat());
        // Both are read in the same round, in either order.
        let (first, second) = if round % 3 == 0 { (new, old) } else { (old, new) };
        world.run(first);
        world.run(second);
        world.close(first);
        world.close(second);
        world.skips(61);
    }
    let device = connected(&mut world, false, "device");
    let last = connected(&mut world, false, "last");
    world.send(last, &subscribe(false, 9, "a/#", 0));
    world.send(device, &publish(false, 0, "a/b", 0, "x"));
    assert_eq!(messages(&world.run(last)), [expected_message(0, "a/b", 0, "x")]);
}

/// CVE-2026-32696 (NanoMQ): a CONNECT that announces a name and has none.
#[test]
fn a_connect_with_the_user_name_flag_needs_a_user_name() {
    for (level, properties) in [(4, &[][..]), (5, &[0])] {
        for flags in [0x82, 0xc2] {
            let mut world = World::new();
            let device = world.connection();
            let head = [level, flags, 0, 10];
            let connect = packet(0x10, &[&text("MQTT"), &head, properties, &text("c")]);
            let out = packets(&world.send(device, &connect));
            assert!(out.iter().all(|(kind, body)| *kind == CONNACK && body[1] == 0x81), "{out:?}");
            assert!(world.has_ended(device));
        }
    }
}

/// CVE-2026-58213 (NATS): control characters in a filter became commands between servers.
#[test]
fn a_filter_is_nothing_but_text() {
    let mut world = World::new();
    let (name, listener) = ("a\r\nPUB b 1\r\n", connected(&mut world, false, "listener"));
    for filter in [name.to_string(), format!("$share/g\r\n/{name}")] {
        let out = world.send(listener, &subscribe(false, 9, &filter, 1));
        assert_eq!(packets(&out)[0], (SUBACK, vec![0, 9, 1]));
    }
    let device = connected(&mut world, false, "device");
    world.send(device, &publish(false, 0, "b", 0, "no"));
    world.send(device, &publish(false, 0, name, 0, "yes"));
    let got = messages(&world.run(listener));
    assert!(!got.is_empty() && got.iter().all(|one| one.1 == name), "{got:?}");
    assert_eq!(world.payloads(), ["no", "yes"]);
}
