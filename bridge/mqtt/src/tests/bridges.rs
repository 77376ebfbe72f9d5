//! Tests the features that Mosquitto's bridges need.

use super::subscribing::{expected_message, messages, puback, subscribe, subscribed};
use super::wire::{packet, packets, publish, text};
use super::world::World;
use super::{CONNACK, PUBACK, connected};

#[test]
fn a_bridge_does_not_receive_its_own_messages() {
    let mut world = World::new();
    let bridge = world.connection();
    // Mosquitto's `try_private`: the highest bit of the protocol level.
    let introduction = packet(0x10, &[&text("MQTT"), &[0x84, 2, 0, 0], &text("bridge")]);
    assert_eq!(packets(&world.send(bridge, &introduction)), [(CONNACK, vec![0, 0])]);
    world.send(bridge, &subscribe(false, 9, "#", 1));
    for flags in [0, 2] {
        let out = world.send(bridge, &publish(false, flags, "a", 1, "its own"));
        assert!(packets(&out).iter().all(|(first, _)| *first == PUBACK), "{out:x?}");
    }
    let device = connected(&mut world, false, "device");
    world.send(device, &publish(false, 1, "a", 0, "kept"));
    assert_eq!(messages(&world.run(bridge)), [expected_message(1, "a", 0, "kept")]);
}

#[test]
fn a_client_of_3_1_1_has_20_messages_to_acknowledge_at_most() {
    let mut world = World::new();
    let listener = subscribed(&mut world, "listener", "a", 2);
    let device = connected(&mut world, false, "device");
    for number in 0..25 {
        world.send(device, &publish(false, 2, "a", 1, &number.to_string()));
    }
    assert_eq!(messages(&world.run(listener)).len(), 20);
    let acknowledgements: Vec<u8> = (1..21).flat_map(puback).collect();
    assert_eq!(messages(&world.send(listener, &acknowledgements)).len(), 5);
}
