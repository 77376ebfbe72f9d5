//! Tests that QoS 0 messages share their flushes without weakening what other clients rely on.

use super::subscribing::{SUBACK, expected_message, message, messages, subscribe, subscribed};
use super::wire::{connect, packets, publish};
use super::world::{Device, World};
use super::{PUBACK, PUBREC, acks_in, connected};

const RETAIN: u8 = 1;

/// A gateway whose topics exist, and a device.
fn world() -> (World, Device) {
    let mut world = World::new();
    let device = connected(&mut world, false, "device");
    world.request(device, &publish(false, 2, "plant/a", 1, "first"));
    world.passes(5);
    (world, device)
}

#[test]
fn a_stream_of_readings_is_delivered_immediately_and_written_once_per_interval() {
    // A commit has one write for each lane, and retained messages have a lane of their own.
    for (flags, writes_max) in [(0, 10), (RETAIN, 20)] {
        let (mut world, device) = world();
        let listener = subscribed(&mut world, "listener", "plant/#", 1);
        let before = world.machine().writes_count;
        for number in 0..200 {
            let payload = number.to_string();
            world.send_only(device, &publish(false, flags, "plant/a", 0, &payload));
            assert_eq!(
                messages(&world.run(listener)),
                [expected_message(0, "plant/a", 0, &payload)]
            );
            world.passes_ms(50);
        }
        world.passes(2);
        let writes = world.machine().writes_count - before;
        assert!(writes <= writes_max, "{writes} writes with flags {flags}");
        world.restart();
        assert_eq!(world.payloads().len(), 201);
    }
}

#[test]
fn a_new_subscriber_gets_the_newest_retained_message_without_waiting_for_the_interval() {
    let (mut world, device) = world();
    for payload in ["old", "new"] {
        world.send(device, &publish(false, RETAIN, "plant/a", 0, payload));
        world.passes_ms(50);
    }
    let listener = connected(&mut world, false, "listener");
    world.send_only(listener, &subscribe(false, 9, "plant/#", 0));
    world.passes_ms(50);
    let received = packets(&world.run(listener));
    assert_eq!((received.len(), received[0].0), (2, SUBACK));
    assert_eq!(message(&received[1]), expected_message(RETAIN, "plant/a", 0, "new"));
}

#[test]
fn an_acknowledged_message_takes_the_earlier_ones_to_the_flash() {
    let (mut world, device) = world();
    world.send(device, &publish(false, 0, "plant/a", 0, "lazy"));
    world.passes_ms(50);
    let out = world.request(device, &publish(false, 2, "plant/a", 2, "last"));
    assert_eq!(acks_in(&out), [(PUBACK, 2)]);
    world.restart();
    assert_eq!(world.payloads(), ["first", "lazy", "last"]);
}

/// A session stores the offsets from which a restart searches for its QoS 2 messages. They must not
/// count records that the same power cut loses.
#[test]
fn qos_2_is_stored_once_after_a_power_cut_has_lost_lazy_records() {
    let (mut world, mut device) = world();
    let mut wanted = vec!["first".to_string()];
    for identifier in 1..4 {
        let pump = world.connection();
        world.request(pump, &connect(false, "pump", false));
        let payload = identifier.to_string();
        let exactly = |dup: u8| publish(false, 4 | dup, "plant/a", identifier, &payload);
        assert_eq!(acks_in(&world.request(pump, &exactly(0))), [(PUBREC, identifier)]);
        world.send(device, &publish(false, 0, "plant/a", 0, "lost"));
        world.passes_ms(50);
        world.restart();
        let pump = world.connection();
        world.request(pump, &connect(false, "pump", false));
        assert_eq!(acks_in(&world.request(pump, &exactly(8))), [(PUBREC, identifier)]);
        world.close(pump);
        wanted.push(payload);
        assert_eq!(world.payloads(), wanted);
        device = connected(&mut world, false, "device");
    }
}
