//! Tests oversized messages: the records that replace them, and the messages that follow.

use super::subscribing::subscribed;
use super::wire::{packet, packets, publish, text};
use super::world::{World, header};
use super::{DISCONNECT, PUBACK, PUBREC, acks_in, connected};
use crate::connection::Blocked;
use crate::delivery::LOG;
use crate::rules::settings;

/// A PUBLISH of a picture.
fn picture(flags: u8, id: u8, bytes: usize) -> Vec<u8> {
    packet(0x30 | flags, &[&text("cam/door"), &[0, id], &vec![b'x'; bytes]])
}

#[test]
fn an_oversized_payload_is_dropped_and_the_device_continues() {
    let settings = settings::Mqtt {
        packet_bytes_max: 1_000,
        default_partitions: 1,
        ..settings::Mqtt::default()
    };
    let mut world = World::with(settings);
    let device = connected(&mut world, false, "cam");
    let bytes = [picture(2, 1, 5_000), picture(4, 2, 990), publish(false, 2, "a", 3, "on")];
    let mut out = Vec::new();
    for piece in bytes.concat().chunks(700) {
        out.extend(world.send(device, piece));
    }
    assert_eq!(acks_in(&out), [(PUBACK, 1), (PUBREC, 2), (PUBACK, 3)]);
    assert_eq!(world.payloads(), ["", "", "on"]);
    let log = world.records("sensors");
    assert_eq!(header(&log[0], "mqtt.left_out_bytes").as_deref(), Some("5000"));
    assert_eq!(header(&log[1], "mqtt.left_out_bytes").as_deref(), Some("990"));
    assert_eq!(header(&log[0], "mqtt.topic").as_deref(), Some("cam/door"));
    assert_eq!(header(&log[2], "mqtt.left_out_bytes"), None);
    assert_eq!(world.status().left_out, 2);
    // An MQTT 5 client knows the limit, so it is disconnected.
    let device = connected(&mut world, true, "five");
    let out = world.send(device, &picture(0, 0, 5_000));
    assert_eq!(packets(&out), [(DISCONNECT, vec![0x95])]);
}

#[test]
fn pictures_wait_for_a_subscriber_that_reads_but_not_for_one_that_has_stalled() {
    for reads in [true, false] {
        let mut world = World::new();
        let viewer = subscribed(&mut world, "viewer", "cam/#", 1);
        let camera = connected(&mut world, false, "cam");
        (1..=20).for_each(|id| world.send_only(camera, &picture(2, id, 600_000)));
        let mut seen = 0;
        let is_waiting = world.wait_closely(std::time::Duration::from_secs(5), |world| {
            let mut hub = world.gateway(0).hub();
            hub.connections().iter_mut().any(|(_, it)| it.blocked() == Some(Blocked::Subscriber))
        });
        assert!(is_waiting, "the viewer's queue never filled up");
        for _ in 0..if reads { 200 } else { 0 } {
            seen += packets(&world.take(viewer)).len();
            world.pump();
        }
        world.passes(2);
        assert_eq!(acks_in(&world.run(camera)).len(), 20);
        assert_eq!(world.records(LOG).is_empty(), reads);
        assert_eq!(seen + packets(&world.run(viewer)).len(), 20);
    }
}

#[test]
fn the_topic_limit_is_raised_before_a_payload_is_dropped() {
    for may_raise in [true, false] {
        let mut world = World::new();
        if !may_raise {
            world.set_config("sensors", "max.message.bytes", "2000");
        }
        let device = connected(&mut world, false, "cam");
        let bytes = [publish(false, 2, "a", 1, "one"), picture(2, 2, 1_500_000)].concat();
        let mut out = world.send(device, &bytes);
        for _ in 0..4 {
            world.passes(3);
            out.extend(world.run(device));
        }
        assert_eq!(acks_in(&out), [(PUBACK, 1), (PUBACK, 2)], "{may_raise}");
        let log = world.records("sensors");
        let value = log[1].value.as_ref().unwrap();
        assert_eq!(value.len(), if may_raise { 1_500_000 } else { 0 });
        let left_out = header(&log[1], "mqtt.left_out_bytes");
        assert_eq!(left_out.as_deref(), (!may_raise).then_some("1500000"));
    }
}

#[test]
fn large_packets_of_many_devices_are_buffered_in_turn() {
    let settings = settings::Mqtt {
        packet_bytes_max: 8 << 20,
        default_partitions: 1,
        ..settings::Mqtt::default()
    };
    let mut world = World::with(settings);
    let picture = picture(2, 1, 7 << 20);
    let (begin, rest) = picture.split_at(1 << 20);
    let devices: Vec<_> =
        (0..4).map(|number| connected(&mut world, false, &format!("cam{number}"))).collect();
    for device in &devices {
        world.send(*device, begin);
    }
    let waiting = devices.iter().filter(|device| world.unsent_bytes(**device) > 0);
    assert_eq!(waiting.count(), 2, "there is room for two");
    let small = connected(&mut world, false, "small");
    let out = world.send(small, &publish(false, 2, "a", 1, "x"));
    assert_eq!(acks_in(&out), [(PUBACK, 1)]);
    for device in devices {
        assert_eq!(acks_in(&world.request(device, rest)), [(PUBACK, 1)]);
    }
}
