//! Wills are published after the connection ends, whatever happens to the gateway meanwhile.

use super::wire::{Connect, Will, packet, packets, publish, text};
use super::world::{Device, World, defaults};
use super::{CONNACK, PUBACK, acks_in};
use crate::rules::settings;
use std::collections::BTreeMap;
use weir_protocol::rng::Rng;

/// A CONNECT of MQTT 3.1.1 whose will says that the client is off.
fn with_will(name: &str, clean: bool) -> Vec<u8> {
    let flags = if clean { 0x0e } else { 0x0c };
    let will = [text(name), text(name), text("off")].concat();
    packet(0x10, &[&text("MQTT"), &[4, flags, 0, 0], &will])
}

fn connected(world: &mut World, name: &str, clean: bool) -> Device {
    let device = world.connection();
    let out = world.request(device, &with_will(name, clean));
    assert_eq!(packets(&out)[0].0, CONNACK);
    device
}

#[test]
fn a_will_outlives_a_gateway_that_is_killed_and_is_published_once() {
    for clean in [true, false] {
        let mut world = World::new();
        let device = connected(&mut world, "tas", clean);
        let out = world.send(device, &publish(false, 2, "tas", 1, "on"));
        assert_eq!(acks_in(&out), [(PUBACK, 1)]);
        // Killed: only the logs are left.
        for _ in 0..2 {
            world.restart();
            world.passes(3);
            assert_eq!(world.payloads(), ["on", "off"], "clean {clean}");
        }
        let device = connected(&mut world, "tas", clean);
        world.send(device, &[0xe0, 0]);
        world.passes(3);
        world.restart();
        world.passes(3);
        assert_eq!(world.payloads(), ["on", "off"], "it was taken back");
    }
}

#[test]
fn a_session_expires_on_time_after_its_will() {
    let mut world = World::with(settings::Mqtt { session_expiry_max: 20, ..defaults() });
    let device = connected(&mut world, "tas", false);
    world.passes(30);
    world.close(device);
    world.passes(22);
    assert_eq!(world.status().sessions, 0);
}

#[test]
fn a_will_stays_withdrawn_once_the_gateway_has_closed_the_connection() {
    for clean in [true, false] {
        let mut world = World::new();
        let device = connected(&mut world, "tas", clean);
        world.machine().holds_flushes = true;
        world.send(device, &[0xe0, 0]);
        assert!(!world.has_ended(device), "clean {clean}");
        world.machine().holds_flushes = false;
        world.wait("the connection is closed", |world| world.has_ended(device));
        world.restart();
        world.passes(3);
        assert_eq!(world.payloads(), [""; 0], "clean {clean}");
    }
}

#[test]
fn a_will_is_published_once_whatever_step_the_power_is_cut_at() {
    for (clean, comes_back) in [(true, true), (true, false), (false, true), (false, false)] {
        for steps in 1..20 {
            let mut world = World::new();
            let device = connected(&mut world, "tas", clean);
            world.machine().steps_left = steps;
            world.close_only(device);
            if comes_back {
                // Its next session replaces the one that has the will.
                let device = world.connection();
                world.send(device, &super::connect(false, "tas", clean));
            }
            world.passes(3);
            world.restart();
            world.passes(3);
            let sent = format!("clean {clean}, comes back {comes_back}, cut after {steps} steps");
            assert_eq!(world.payloads(), ["off"], "{sent}");
        }
    }
}

#[test]
fn a_session_that_ends_when_it_is_taken_over_does_not_wait_for_its_will_s_delay() {
    let mut world = World::new();
    let will = Will { topic: "tas".into(), payload: "off".into(), delay: 60 };
    let first =
        Connect { name: "tas", v5: true, is_clean: true, receive_maximum: 9, will: Some(&will) };
    let device = world.connection();
    world.send(device, &first.encode());
    let device = world.connection();
    world.send(device, &Connect { is_clean: false, will: None, ..first }.encode());
    world.passes(3);
    assert_eq!(world.payloads(), ["off"]);
}

#[test]
fn a_will_that_a_take_over_has_ended_is_not_published_after_a_cut() {
    let mut world = World::new();
    let will = Will { topic: "tas".into(), payload: "off".into(), delay: 60 };
    for will in [Some(&will), None] {
        let device = world.connection();
        let connect = Connect { name: "tas", v5: true, is_clean: false, receive_maximum: 9, will };
        world.send(device, &connect.encode());
    }
    world.restart();
    world.passes(61);
    world.passes(3);
    assert_eq!(world.payloads(), [""; 0]);
}

#[test]
fn a_gateway_that_stops_publishes_the_wills_of_its_clients() {
    let mut world = World::new();
    let _device = connected(&mut world, "tas", true);
    world.stop(0);
    world.cluster.start(0);
    world.wait("the node serves", |world| world.machine().is_ready());
    assert_eq!(world.payloads(), ["off"]);
    world.start_mqtt();
    world.passes(3);
    assert_eq!(world.payloads(), ["off"]);
}

#[test]
fn a_will_is_stored_before_the_next_publish_of_its_client() {
    let mut world = World::new();
    let device = connected(&mut world, "tas", true);
    world.close_only(device);
    let device = world.connection();
    let bytes = [with_will("tas", true), publish(false, 2, "tas", 1, "on")].concat();
    world.send(device, &bytes);
    assert_eq!(world.payloads(), ["off", "on"]);
}

/// Devices connect, publish "on", and leave with or without a DISCONNECT, while the gateway is
/// killed at any step. The last message of each device that left without one must be its will.
#[test]
fn the_last_message_of_a_lost_device_is_its_will() {
    for seed in 0..20 {
        let mut rng = Rng::new(seed);
        let mut world = World::new();
        let mut there: BTreeMap<String, Device> = BTreeMap::new();
        let mut expected: BTreeMap<String, &str> = BTreeMap::new();
        for _ in 0..30 {
            let name = format!("d{}", rng.below(4));
            match rng.below(5) {
                0 | 1 => {
                    let device = connected(&mut world, &name, rng.percent(50));
                    let out = world.send(device, &publish(false, 2, &name, 1, "on"));
                    assert_eq!(acks_in(&out), [(PUBACK, 1)], "seed {seed}");
                    there.insert(name.clone(), device);
                    expected.insert(name, "on");
                }
                2 => {
                    if let Some(device) = there.remove(&name) {
                        world.send(device, &[0xe0, 0]);
                        world.close(device);
                        world.passes(3);
                    }
                }
                3 => {
                    if let Some(device) = there.remove(&name) {
                        world.close_only(device);
                        world.pump();
                        expected.insert(name, "off");
                    }
                }
                _ => {
                    // Killed, perhaps before the last wills are in the log.
                    world.restart();
                    expected.extend(there.keys().map(|name| (name.clone(), "off")));
                    there.clear();
                    world.passes(3);
                }
            }
        }
        world.passes(3);
        for (name, word) in expected {
            let log = world.records("sensors");
            let last = log.iter().rev().find(|r| r.key.as_deref() == Some(name.as_bytes()));
            let last = last.and_then(|record| record.value.as_deref());
            assert_eq!(last, Some(word.as_bytes()), "seed {seed}, {name}");
        }
    }
}

#[test]
fn an_empty_session_is_evicted_for_a_new_one() {
    let settings = settings::Mqtt { sessions_max: 2, ..defaults() };
    let mut world = World::with(settings);
    let connect = |world: &mut World, name: &str, stays: bool| {
        let device = world.connection();
        let out = world.send(device, &super::connect(false, name, false));
        if !stays {
            world.passes(1);
            world.close(device);
        }
        packets(&out)[0].1.clone()
    };
    assert_eq!(connect(&mut world, "a", false), [0, 0]);
    assert_eq!(connect(&mut world, "b", false), [0, 0]);
    assert_eq!(connect(&mut world, "c", true), [0, 0], "instead of a");
    assert_eq!(connect(&mut world, "b", true), [1, 0], "it is there yet");
    assert_eq!(connect(&mut world, "d", true), [0, 3], "all are in use");
}
