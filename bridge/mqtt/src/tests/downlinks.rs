//! Tests the delivery of Kafka clients' records to MQTT subscribers.

use super::listener::Listener;
use super::subscribing::{expected_message, messages, puback, subscribe, subscribed};
use super::wire::{connect, packets};
use super::world::{Device, World, record};
use super::{CONNACK, connected};
use crate::delivery::RETAINED;
use crate::rules::settings;
use std::time::Duration;
use weir_client::{ProduceTimes, ToPartition, Transaction, TransactionalId};

/// A gateway notices a new topic or partition within this time.
pub(super) const FIND_SECONDS: u64 = 12;

fn settings(retain: bool) -> settings::Mqtt {
    let (topic, to) = ("commands*".into(), "site/{key}/set".into());
    let downlink = vec![settings::Downlink { topic, to, retain, ..settings::Downlink::default() }];
    settings::Mqtt { default_partitions: 1, downlink, ..settings::Mqtt::default() }
}

/// A gateway that starts when the topic `commands` exists.
fn world(retain: bool) -> World {
    let mut world = World::without_mqtt(1, settings(retain));
    world.create_topic("commands", 1, &[]);
    world.start_mqtt();
    world
}

/// Connects a client with a persistent session, and returns the messages that it receives.
fn back(world: &mut World) -> (Device, Vec<(u8, String, u16, String)>) {
    let listener = world.connection();
    let out = world.send(listener, &connect(false, "listener", false));
    assert_eq!(out[0], CONNACK);
    (listener, messages(&out[4..]))
}

/// Subscribes the same client to `site/#`, and disconnects it.
fn leave(world: &mut World) {
    let (listener, _) = back(world);
    world.send(listener, &subscribe(false, 9, "site/#", 1));
    world.close(listener);
}

#[test]
fn a_record_of_a_kafka_client_reaches_subscribers_once() {
    let mut world = world(false);
    world.write("commands", "pump", "before anybody listened", &[]);
    world.passes(FIND_SECONDS);
    let listener = subscribed(&mut world, "listener", "site/+/set", 2);
    let v5 = connected(&mut world, true, "v5");
    world.send(v5, &subscribe(true, 9, "site/#", 0));
    world.write("commands", "pump", "on", &[("reason", "cold")]);
    // A rule may store publishes in the same Kafka topic. They are not delivered a second time.
    world.store("commands", "x", b"off", &[("mqtt.topic", "site/valve/set"), ("mqtt.qos", "1")]);
    let wanted = [expected_message(2, "site/pump/set", 1, "on")];
    assert_eq!(messages(&world.run(listener)), wanted);
    let (_, body) = &packets(&world.run(v5))[0];
    let property = [&[38, 0, 6][..], b"reason", &[0, 4], b"cold"].concat();
    assert!(body.windows(property.len()).any(|bytes| bytes == property), "{body:x?}");
}

#[test]
fn an_offline_session_gets_its_records_even_after_a_restart() {
    for restart in [false, true] {
        let mut world = world(false);
        leave(&mut world);
        world.write("commands", "pump", "on", &[]);
        world.write("commands", "pump", "off", &[]);
        if restart {
            world.restart();
        }
        let wanted = [
            expected_message(2, "site/pump/set", 1, "on"),
            expected_message(2, "site/pump/set", 2, "off"),
        ];
        let (listener, sent) = back(&mut world);
        assert_eq!(sent, wanted, "restart {restart}");
        world.send(listener, &[puback(1), puback(2)].concat());
        world.close(listener);
        assert_eq!(back(&mut world).1, []);
    }
}

#[test]
fn a_new_topic_is_read_from_its_start() {
    let mut world = world(false);
    let listener = subscribed(&mut world, "connected", "site/#", 1);
    leave(&mut world);
    world.write("commands-2", "pump", "on", &[]);
    world.passes(FIND_SECONDS);
    assert_eq!(messages(&world.run(listener)), [expected_message(2, "site/pump/set", 1, "on")]);
    // The offline client gets it too, although the gateway restarts meanwhile.
    world.restart();
    assert_eq!(back(&mut world).1, [expected_message(2, "site/pump/set", 1, "on")]);
}

#[test]
fn a_recreated_topic_is_read_from_its_start() {
    let mut world = world(false);
    let listener = subscribed(&mut world, "listener", "site/#", 1);
    world.write("commands", "pump", "on", &[]);
    assert_eq!(messages(&world.run(listener)), [expected_message(2, "site/pump/set", 1, "on")]);
    world.delete_topic("commands");
    world.write("commands", "pump", "off", &[]);
    world.passes(FIND_SECONDS);
    assert_eq!(messages(&world.run(listener)), [expected_message(2, "site/pump/set", 2, "off")]);
}

#[test]
fn a_downlink_that_is_new_in_the_configuration_sends_nothing_old() {
    let mut world = World::new();
    leave(&mut world);
    world.write("commands", "pump", "an old command", &[]);
    world.settings = settings(false);
    for _ in 0..2 {
        world.restart();
    }
    world.write("commands", "pump", "a new one", &[]);
    assert_eq!(back(&mut world).1, [expected_message(2, "site/pump/set", 1, "a new one")]);
}

#[test]
fn a_record_without_a_valid_topic_is_counted_once_and_skipped() {
    let mut world = world(false);
    let listener = subscribed(&mut world, "listener", "#", 1);
    for (key, value) in [("", "nobody"), ("#", "everybody"), ("pump", "on")] {
        world.write("commands", key, value, &[]);
    }
    assert_eq!(messages(&world.run(listener)), [expected_message(2, "site/pump/set", 1, "on")]);
    assert_eq!(world.status().downlink_nameless, 2);
}

#[test]
fn the_newest_record_is_retained_as_a_publish_is() {
    let mut world = world(true);
    for (key, value) in [("pump", "on"), ("pump", "off"), ("valve", "x"), ("valve", "")] {
        world.write("commands", key, value, &[("unit", "l/s")]);
    }
    world.passes(FIND_SECONDS);
    let listener = connected(&mut world, false, "listener");
    let out = world.send(listener, &subscribe(false, 9, "site/#", 1));
    assert_eq!(messages(&out[5..]), [expected_message(3, "site/pump/set", 1, "off")]);
    // A subscription that comes between a record and its copy waits for the copy.
    world.delays().produce_requests = true;
    world.write("commands", "pump", "on again", &[]);
    let late = connected(&mut world, false, "late");
    let mut out = world.send(late, &subscribe(false, 9, "site/#", 1));
    world.delays().produce_requests = false;
    world.passes(2);
    out.extend(world.run(late));
    assert_eq!(messages(&out[5..]).pop().map(|message| message.3).as_deref(), Some("on again"));
    let record = world.records(RETAINED).swap_remove(0);
    let names: Vec<&str> = record.headers.iter().map(|(name, _)| name.as_str()).collect();
    let own = ["mqtt.topic", "mqtt.client_id", "mqtt.qos", "mqtt.retain", "mqtt.downlink_from"];
    assert_eq!(names, [&own[..], &["unit"]].concat());
}

#[test]
fn a_partition_that_is_added_is_read_from_its_start() {
    let mut world = world(false);
    let mut listener = Listener::subscribed(&mut world, 0, "listener", "site/#");
    world.add_partitions("commands", 2);
    let (client, batch) = (world.client(), record("pump", b"on", &[], None));
    world.block_on(client.produce("commands", 1, batch, weir_client::Acks::All)).unwrap();
    world.passes(FIND_SECONDS);
    assert_eq!(listener.drain(&mut world), ["on"]);
}

#[test]
fn only_committed_records_reach_subscribers() {
    let mut world = world(false);
    let mut listener = Listener::subscribed(&mut world, 0, "connected", "site/#");
    leave(&mut world);
    let id = TransactionalId { id: "control".into(), timeout: Duration::from_secs(60) };
    let client = world.client();
    let mut transaction = world.block_on(Transaction::start(client, &id)).unwrap();
    for (value, commits) in [("aborted", false), ("committed", true)] {
        let (topic, stamp) = ("commands".to_string(), transaction.stamp("commands", 0, 1));
        world.block_on(transaction.add(&[(topic.clone(), 0)], "control")).unwrap();
        let batch = record("pump", value.as_bytes(), &[], Some(stamp));
        let batches = [ToPartition { topic, partition: 0, batch }];
        world.block_on(transaction.produce(&batches, ProduceTimes::default())).remove(0).unwrap();
        world.passes(2);
        assert_eq!(listener.drain(&mut world), [""; 0], "the transaction is open");
        world.block_on(transaction.end(commits)).unwrap();
    }
    world.passes(2);
    assert_eq!(listener.drain(&mut world), ["committed"]);
    assert_eq!(back(&mut world).1, [expected_message(2, "site/pump/set", 1, "committed")]);
}

fn with_commands() -> World {
    let (topic, to) = ("commands*".into(), "valve".into());
    let downlink = vec![settings::Downlink { topic, to, ..settings::Downlink::default() }];
    let mut world = World::with(settings::Mqtt { downlink, ..settings::Mqtt::default() });
    ["commands-1", "commands-2"].iter().for_each(|topic| world.write(topic, "", "open", &[]));
    world.passes(10);
    world
}

#[test]
fn the_position_of_a_deleted_topic_is_deleted() {
    let mut world = with_commands();
    world.delete_topic("commands-1");
    world.passes(130);
    for _ in 0..2 {
        let keys: Vec<_> = world.gateway(0).hub().notices().positions().keys().cloned().collect();
        assert_eq!(keys, ["downlink/commands-2"]);
        world.restart();
    }
}

#[test]
fn a_downlink_is_stuck_only_while_an_open_transaction_holds_it_up() {
    let mut world = with_commands();
    world.passes(60);
    assert!(!world.status().downlink_stuck);
    let id = TransactionalId { id: "control".into(), timeout: Duration::from_secs(600) };
    let client = world.client();
    let mut transaction = world.block_on(Transaction::start(client, &id)).unwrap();
    let topic = "commands-1".to_string();
    world.block_on(transaction.add(&[(topic.clone(), 0)], "control")).unwrap();
    let batch = record("", b"close", &[], Some(transaction.stamp(&topic, 0, 1)));
    let batches = [ToPartition { topic, partition: 0, batch }];
    world.block_on(transaction.produce(&batches, ProduceTimes::default())).remove(0).unwrap();
    world.passes(50);
    assert!(world.status().downlink_stuck);
    world.block_on(transaction.end(true)).unwrap();
    world.passes(10);
    assert!(!world.status().downlink_stuck);
}

#[test]
fn commands_that_were_deleted_before_they_were_sent_are_counted() {
    let mut world = with_commands();
    world.kill(0);
    world.cluster.start(0);
    world.wait("the node serves", |world| world.machine().is_ready());
    (0..3).for_each(|_| world.write("commands-1", "", "close", &[]));
    world.trim("commands-1", 0, 3);
    world.start_mqtt();
    world.passes(10);
    assert_eq!(world.status().downlink_missed, 2);
}
