//! A lagging client receives everything that it missed, and nothing else.

use super::site::numbers;
use super::subscribing::{puback, subscribe};
use super::wire::{Arrival, Connect, Packet, decode, packet, publish, text};
use super::world::{Device, World};
use super::{connected, packets};
use crate::delivery::LOG;
use crate::rules::settings;

/// Connects an MQTT 5 client with a persistent session. Also returns the messages that it gets
/// immediately.
pub(super) fn slow(world: &mut World, name: &str, receive_maximum: u16) -> (Device, Vec<Arrival>) {
    let connect = Connect { name, v5: true, is_clean: false, receive_maximum, will: None };
    let device = world.connection();
    let out = world.request(device, &connect.encode());
    (device, arrivals(&out))
}

pub(super) fn arrivals(out: &[u8]) -> Vec<Arrival> {
    let message = |packet| match packet {
        Packet::Publish(arrival) => Some(arrival),
        _ => None,
    };
    decode(true, out).into_iter().filter_map(message).collect()
}

/// Acknowledges `got` and all that follows; returns the payloads.
pub(super) fn take_all(world: &mut World, device: Device, mut got: Vec<Arrival>) -> Vec<String> {
    let mut all = Vec::new();
    while !got.is_empty() {
        let acks: Vec<u8> = got.iter().flat_map(|arrival| puback(arrival.identifier)).collect();
        all.extend(got.into_iter().map(|arrival| arrival.payload));
        got = arrivals(&world.send(device, &acks));
    }
    all
}

pub(super) fn publish_all(world: &mut World, flags: u8, topic: &str, payloads: &[impl AsRef<str>]) {
    let device = connected(world, false, "");
    for payload in payloads {
        let response = world.send(device, &publish(false, flags, topic, 1, payload.as_ref()));
        assert_eq!(packets(&response).len(), 1);
    }
    world.close(device);
}

/// Makes a persistent session with a subscription, whose client then disconnects.
pub(super) fn offline(world: &mut World, name: &str, filter: &str, qos: u8) {
    let (device, _) = slow(world, name, 9);
    world.request(device, &subscribe(true, 9, filter, qos));
    world.close(device);
}

/// Connects, then receives and acknowledges all messages.
pub(super) fn catch_up(world: &mut World, name: &str) -> Vec<String> {
    let (device, got) = slow(world, name, 9);
    let all = take_all(world, device, got);
    world.close(device);
    all
}

/// Payloads of `bytes` each, which arrive as their numbers.
pub(super) fn padded(numbers: std::ops::Range<usize>, bytes: usize) -> Vec<String> {
    let pad = |number: String| format!("{number} {}", "x".repeat(bytes - number.len() - 1));
    numbers.map(|number| pad(number.to_string())).collect()
}

#[test]
fn a_log_that_loses_its_start_sends_no_session_back() {
    let mut world = World::new();
    ["ahead", "behind"].iter().for_each(|name| offline(&mut world, name, "a", 1));
    publish_all(&mut world, 2, "a", &padded(0..8, 600_000));
    world.delays().small_fetches = true;
    let (ahead, mut got) = slow(&mut world, "ahead", 4);
    assert_eq!(got.len(), 4);
    // Both wait for a read, and the records that `behind` needs are deleted by then.
    world.delays().fetch_responses = true;
    let (behind, first) = slow(&mut world, "behind", 4);
    got = arrivals(&world.send(ahead, &(1..5).flat_map(puback).collect::<Vec<u8>>()));
    world.trim(LOG, 0, 3);
    world.delays().fetch_responses = false;
    got.extend(arrivals(&world.run(ahead)));
    assert_eq!(take_all(&mut world, ahead, got), numbers(4..8));
    let got = [first, arrivals(&world.run(behind))].concat();
    let all = take_all(&mut world, behind, got);
    assert!(all.is_sorted() && all.ends_with(&numbers(3..8)), "{all:?}");
}

#[test]
fn a_backlog_is_not_read_again_for_each_acknowledgement() {
    let mut world = World::new();
    let windows = [("quick", 40), ("slow", 7)];
    windows.iter().for_each(|(name, _)| offline(&mut world, name, "a", 1));
    publish_all(&mut world, 2, "a", &numbers(0..500));
    world.restart();
    let before = world.cluster.fetches_count;
    for (name, window) in windows {
        let (device, got) = slow(&mut world, name, window);
        assert_eq!(take_all(&mut world, device, got), numbers(0..500), "{name}");
    }
    let fetches = world.cluster.fetches_count - before;
    assert!(fetches <= 10, "{fetches} fetches");
}

#[test]
fn unsubscribing_stops_the_retained_messages() {
    let mut world = World::new();
    for topic in ["a/1", "a/2", "a/3"] {
        publish_all(&mut world, 3, topic, &[topic]);
    }
    let (device, _) = slow(&mut world, "slow", 1);
    let got = arrivals(&world.send(device, &subscribe(true, 9, "a/#", 1)));
    assert_eq!(got.len(), 1);
    world.send(device, &packet(0xa2, &[&[0, 9, 0], &text("a/#")]));
    assert_eq!(take_all(&mut world, device, got), ["a/1"]);
}

#[test]
fn a_new_subscription_is_not_sent_what_its_client_missed_before() {
    for restart in [false, true] {
        let mut world = World::new();
        let (mut device, _) = slow(&mut world, "slow", 1);
        world.send(device, &subscribe(true, 9, "a", 1));
        publish_all(&mut world, 2, "a", &["a0", "a1"]);
        publish_all(&mut world, 2, "b", &["too old"]);
        let mut got = arrivals(&world.send(device, &subscribe(true, 9, "b", 1)));
        publish_all(&mut world, 2, "b", &["new"]);
        publish_all(&mut world, 2, "a", &["a2"]);
        if restart {
            world.restart();
            (device, got) = slow(&mut world, "slow", 1);
        }
        let all = take_all(&mut world, device, got);
        assert_eq!(all, ["a0", "a1", "new", "a2"], "restart {restart}");
    }
}

#[test]
fn unacknowledged_messages_are_resent_after_an_unsubscribe() {
    for (qos, restart) in [(1, false), (1, true), (2, false), (2, true)] {
        let mut world = World::new();
        let (device, _) = slow(&mut world, "slow", 9);
        world.send(device, &subscribe(true, 9, "a", qos));
        publish_all(&mut world, qos << 1, "a", &["begun"]);
        assert_eq!(arrivals(&world.run(device)).len(), 1);
        world.send(device, &packet(0xa2, &[&[0, 9, 0], &text("a")]));
        publish_all(&mut world, qos << 1, "a", &["not wanted"]);
        world.close(device);
        if restart {
            world.restart();
        }
        let (_, got) = slow(&mut world, "slow", 9);
        let got: Vec<_> = got.iter().map(|one| (one.payload.as_str(), one.dup, one.qos)).collect();
        assert_eq!(got, [("begun", true, qos)], "restart {restart}");
    }
}

#[test]
fn a_retained_message_comes_again_for_each_subscription_that_it_was_sent_for() {
    for restart in [false, true] {
        let mut world = World::new();
        publish_all(&mut world, 3, "a", &["retained"]);
        let (device, _) = slow(&mut world, "slow", 9);
        for filter in ["a", "+"] {
            let got = arrivals(&world.send(device, &subscribe(true, 9, filter, 1)));
            assert_eq!(got.len(), 1);
        }
        world.close(device);
        if restart {
            world.restart();
        }
        let (_, got) = slow(&mut world, "slow", 9);
        let got: Vec<_> = got.iter().map(|one| (one.identifier, one.dup, one.retain)).collect();
        assert_eq!(got, [(1, true, true), (2, true, true)], "restart {restart}");
    }
}

/// Otherwise its client would mistake the next message with that packet identifier for this one.
#[test]
fn a_message_that_the_log_has_lost_is_released() {
    let mut world = World::new();
    let (device, _) = slow(&mut world, "slow", 9);
    world.send(device, &subscribe(true, 9, "a", 2));
    publish_all(&mut world, 4, "a", &["begun"]);
    assert_eq!(arrivals(&world.run(device)).len(), 1);
    world.close(device);
    world.trim(LOG, 0, 1);
    world.restart();
    let device = world.connection();
    let connect =
        Connect { name: "slow", v5: true, is_clean: false, receive_maximum: 9, will: None };
    let out = decode(true, &world.send(device, &connect.encode()));
    assert_eq!(out[1..], [Packet::Pubrel(1)]);
}

#[test]
fn topics_of_the_gateway_itself_are_not_read_for_subscribers() {
    let any = settings::Rule {
        filter: "{site}/#".into(),
        topic: "{site}".into(),
        ..settings::Rule::default()
    };
    let settings = settings::Mqtt { rule: vec![any], ..settings::Mqtt::default() };
    let mut world = World::with(settings);
    let (device, _) = slow(&mut world, "slow", 9);
    world.send(device, &subscribe(true, 9, "a/#", 1));
    world.close(device);
    publish_all(&mut world, 3, "a/b", &["retained"]);
    world.restart();
    let (device, got) = slow(&mut world, "slow", 9);
    assert_eq!(take_all(&mut world, device, got), ["retained"], "once");
}
