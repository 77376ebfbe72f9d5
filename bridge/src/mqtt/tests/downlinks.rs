//! What Kafka clients write, as subscribers get it.

use super::subscribing::{messages, puback, subscribe, subscribed, told};
use super::world::{Device, Logs, World, append, connect, packets, publish};
use super::{CONNACK, connected};
use crate::client::FetchFrom;
use crate::mqtt::delivery::RETAINED;
use crate::settings;

fn settings(retain: bool) -> settings::Mqtt {
    let (topic, to) = ("commands*".into(), "site/{key}/set".into());
    let downlink = vec![settings::Downlink { topic, to, retain, ..settings::Downlink::default() }];
    settings::Mqtt { default_partitions: 1, downlink, ..settings::Mqtt::default() }
}

fn world(logs: Logs) -> World {
    World::with(logs, settings(false))
}

/// A client whose session lasts connects; returns what it is sent.
fn back(world: &mut World) -> (Device, Vec<(u8, String, u16, String)>) {
    let mut listener = world.connection();
    let out = world.send(&mut listener, &connect(false, "listener", false));
    assert_eq!(out[0], CONNACK);
    (listener, messages(&out[4..]))
}

/// The same client, with a subscription to everything of the site, goes away.
fn leave(world: &mut World) {
    let (mut listener, _) = back(world);
    world.send(&mut listener, &subscribe(false, 9, "site/#", 1));
    world.hub.closed(listener.key, world.now);
    let mut other = connected(world, false, "other");
    world.run(&mut other);
}

#[test]
fn a_record_reaches_subscribers_once_whoever_wrote_it() {
    let mut world = world(Logs::new());
    world.write("commands", "pump", "before anybody listened", &[]);
    world.find_topics();
    let mut listener = subscribed(&mut world, "listener", "site/+/set", 2);
    let mut v5 = connected(&mut world, true, "v5");
    world.send(&mut v5, &subscribe(true, 9, "site/#", 0));
    world.write("commands", "pump", "on", &[("reason", "cold")]);
    // As a gateway stores what is published; a rule may send it to the same Kafka topic.
    world.write("commands", "x", "off", &[("mqtt.topic", "site/valve/set"), ("mqtt.qos", "1")]);
    world.logs.get_mut(&("commands".into(), 0)).unwrap().last_mut().unwrap().is_external = false;
    let wanted = [told(2, "site/pump/set", 1, "on"), told(2, "site/valve/set", 2, "off")];
    assert_eq!(messages(&world.run(&mut listener)), wanted);
    let (_, body) = &packets(&world.run(&mut v5))[0];
    let property = [&[38, 0, 6][..], b"reason", &[0, 4], b"cold"].concat();
    assert!(body.windows(property.len()).any(|bytes| bytes == property), "{body:x?}");
}

#[test]
fn who_was_away_gets_what_was_written_also_over_a_restart() {
    for restart in [false, true] {
        let mut logs = Logs::new();
        logs.insert(("commands".into(), 0), Vec::new());
        let mut world = world(logs);
        leave(&mut world);
        world.write("commands", "pump", "on", &[]);
        world.write("commands", "pump", "off", &[]);
        if restart {
            world = self::world(world.logs);
        }
        let wanted = [told(2, "site/pump/set", 1, "on"), told(2, "site/pump/set", 2, "off")];
        let (mut listener, sent) = back(&mut world);
        assert_eq!(sent, wanted, "restart {restart}");
        world.send(&mut listener, &[puback(1), puback(2)].concat());
        world.hub.closed(listener.key, world.now);
        assert_eq!(back(&mut world).1, []);
    }
}

#[test]
fn a_topic_that_comes_into_being_is_read_from_its_begin() {
    let mut world = world(Logs::new());
    let mut listener = subscribed(&mut world, "connected", "site/#", 1);
    leave(&mut world);
    world.write("commands-2", "pump", "on", &[]);
    assert_eq!(world.run(&mut listener), []);
    world.find_topics();
    assert_eq!(messages(&world.run(&mut listener)), [told(2, "site/pump/set", 1, "on")]);
    // The one that was away is sent it, too, though the gateway starts again meanwhile.
    let mut world = self::world(world.logs);
    assert_eq!(back(&mut world).1, [told(2, "site/pump/set", 1, "on")]);
}

#[test]
fn a_topic_that_was_deleted_and_created_again_is_read_from_its_begin() {
    let mut logs = Logs::new();
    logs.insert(("commands".into(), 0), Vec::new());
    let mut world = world(logs);
    let mut listener = subscribed(&mut world, "listener", "site/#", 1);
    world.write("commands", "pump", "on", &[]);
    assert_eq!(messages(&world.run(&mut listener)), [told(2, "site/pump/set", 1, "on")]);
    world.logs.remove(&("commands".into(), 0));
    world.write("commands", "pump", "off", &[]);
    assert_eq!(world.run(&mut listener), [], "it looks like the old one");
    let topic = world.hub.ingest.topic("commands", 1, false);
    world.hub.topic_renewed(topic);
    assert_eq!(messages(&world.run(&mut listener)), [told(2, "site/pump/set", 2, "off")]);
}

#[test]
fn a_downlink_that_is_new_in_the_configuration_sends_nothing_old() {
    let mut world = World::new(Logs::new());
    leave(&mut world);
    world.write("commands", "pump", "an old command", &[]);
    for _ in 0..2 {
        world = self::world(world.logs);
        let mut other = connected(&mut world, false, "other");
        world.run(&mut other);
    }
    world.write("commands", "pump", "a new one", &[]);
    assert_eq!(back(&mut world).1, [told(2, "site/pump/set", 1, "a new one")]);
}

#[test]
fn a_record_without_a_valid_topic_is_counted_once_and_left_out() {
    let mut world = world(Logs::new());
    world.write("commands", "", "", &[]);
    world.find_topics();
    let mut listener = subscribed(&mut world, "listener", "#", 1);
    for (key, value) in [("", "nobody"), ("#", "everybody"), ("pump", "on")] {
        world.write("commands", key, value, &[]);
    }
    assert_eq!(messages(&world.run(&mut listener)), [told(2, "site/pump/set", 1, "on")]);
    assert_eq!(world.hub.delivery.downlink.nameless, 2);
}

#[test]
fn the_newest_record_is_retained_as_a_publish_is() {
    let mut world = World::with(Logs::new(), settings(true));
    for (key, value) in [("pump", "on"), ("pump", "off"), ("valve", "x"), ("valve", "")] {
        world.write("commands", key, value, &[("unit", "l/s")]);
    }
    world.find_topics();
    let mut other = connected(&mut world, false, "other");
    world.send(&mut other, &publish(false, 1, "a", 0, "opens the topic"));
    let copy = |world: &mut World, from| {
        let records = world.logs[&("commands".to_string(), 0)][from..].to_vec();
        let copies = world.hub.copies(("commands", 0), &records, true, world.clock());
        for (index, batch) in copies {
            append(world.logs.get_mut(&(RETAINED.into(), index)).unwrap(), &batch.build(None));
        }
    };
    copy(&mut world, 0);
    world.run(&mut other);
    let at = |offset| [FetchFrom { topic: "commands".into(), partition: 0, offset }];
    world.hub.retained_to(&at(4));
    let mut listener = connected(&mut world, false, "listener");
    let out = world.send(&mut listener, &subscribe(false, 9, "site/#", 1));
    assert_eq!(messages(&out[5..]), [told(3, "site/pump/set", 1, "off")]);
    // One that comes between a record and its copy waits for that, which another gateway may write.
    world.write("commands", "pump", "on again", &[]);
    world.run(&mut listener);
    let mut late = connected(&mut world, false, "late");
    assert_eq!(world.send(&mut late, &subscribe(false, 9, "site/#", 1)).len(), 5);
    copy(&mut world, 4);
    world.run(&mut other);
    assert_eq!(messages(&world.run(&mut late)), [told(3, "site/pump/set", 1, "on again")]);
    let record = world.records("__mqtt_retained").into_iter().nth(2).unwrap();
    let names: Vec<&str> = record.headers.iter().map(|(name, _)| name.as_str()).collect();
    let own = ["mqtt.topic", "mqtt.client_id", "mqtt.qos", "mqtt.retain", "mqtt.downlink_from"];
    assert_eq!(names, [&own[..], &["unit"]].concat());
}
