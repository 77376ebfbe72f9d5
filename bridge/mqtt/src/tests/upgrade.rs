//! Sessions of earlier releases, which have an offset in each partition of the users' topics, keep
//! their waiting messages.

use super::formats::{STORED, bytes};
use super::listener::Listener;
use super::site::{GATEWAYS, publish_at};
use super::world::{World, defaults};

/// Creates the state that an earlier release has left: a session with an unacknowledged message,
/// and two more that wait for it.
fn upgraded(gateways: usize) -> World {
    let mut world = World::without_mqtt(gateways, defaults());
    let compacted = [("cleanup.policy", "compact,delete"), ("retention.ms", "-1")];
    world.create_topic("__mqtt_sessions-1", 1, &compacted);
    world.store("__mqtt_sessions-1", "d", &bytes(STORED[2]), &[]);
    for (topic, qos, payload) in [
        ("plant/a/temp", "1", "sent"),
        ("plant/a/temp", "1", "waits"),
        ("plant/a/flow", "1", "not for it"),
        ("plant/b/temp", "0", "not kept"),
        ("plant/b/temp", "2", "waits too"),
    ] {
        let headers = [("mqtt.topic", topic), ("mqtt.client_id", "pump"), ("mqtt.qos", qos)];
        world.store("sensors", topic, payload.as_bytes(), &headers);
    }
    world.start_mqtt();
    world
}

fn catch_up(world: &mut World, gateway: usize) -> Vec<String> {
    let mut listener = Listener::new("d");
    assert!(listener.connect(world, gateway, false));
    world.passes(2);
    let all = listener.drain(world);
    listener.close(world);
    all
}

#[test]
fn an_upgraded_session_gets_its_old_messages_and_then_the_new_ones_once() {
    for restarts in 0..3 {
        let mut world = upgraded(1);
        publish_at(&mut world, 0, "plant/c/temp", &["new".into()]);
        (0..restarts).for_each(|_| world.restart());
        assert_eq!(catch_up(&mut world, 0), ["sent", "waits", "waits too", "new"], "{restarts}");
        world.restart();
        assert_eq!(catch_up(&mut world, 0), [""; 0]);
    }
}

#[test]
fn an_upgraded_session_of_a_site_gets_its_messages_at_any_gateway() {
    for gateway in 0..GATEWAYS {
        let mut world = upgraded(GATEWAYS);
        publish_at(&mut world, 2, "plant/c/temp", &["new".into()]);
        let got = catch_up(&mut world, gateway);
        assert_eq!(got, ["sent", "waits", "waits too", "new"], "gateway {gateway}");
    }
}

#[test]
fn an_upgraded_session_carries_on_when_its_old_messages_are_deleted() {
    for deletes_topic in [false, true] {
        let mut world = upgraded(1);
        match deletes_topic {
            true => world.delete_topic("sensors"),
            false => world.trim("sensors", 0, -1),
        }
        world.restart();
        assert_eq!(catch_up(&mut world, 0), [""; 0], "topic deleted: {deletes_topic}");
        assert!(deletes_topic || world.status().overtaken > 0, "the loss is not counted");
        publish_at(&mut world, 0, "plant/c/temp", &["new".into()]);
        assert_eq!(catch_up(&mut world, 0), ["new"], "topic deleted: {deletes_topic}");
    }
}
