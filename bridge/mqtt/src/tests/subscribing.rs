//! Tests the guarantees for subscribers.

use super::wire::{connect, packet, packets, publish, text};
use super::world::{Device, World};
use super::{CONNACK, PUBACK, connected};

pub(super) const SUBACK: u8 = 0x90;

/// A SUBSCRIBE to one filter; `options` are the QoS, and MQTT 5's others.
pub(super) fn subscribe(v5: bool, identifier: u16, filter: &str, options: u8) -> Vec<u8> {
    let properties: &[u8] = if v5 { &[0] } else { &[] };
    packet(0x82, &[&identifier.to_be_bytes(), properties, &text(filter), &[options]])
}

pub(super) fn puback(identifier: u16) -> Vec<u8> {
    packet(0x40, &[&identifier.to_be_bytes()])
}

/// A message as a client of MQTT 3.1.1 gets it: flags, topic, packet identifier, payload.
pub(super) fn message((first, body): &(u8, Vec<u8>)) -> (u8, String, u16, String) {
    assert_eq!(first >> 4, 3, "no PUBLISH: {first:#x} {body:x?}");
    let len = usize::from(u16::from_be_bytes([body[0], body[1]]));
    let (topic, mut rest) = body[2..].split_at(len);
    let mut identifier = 0;
    if first & 6 != 0 {
        identifier = u16::from_be_bytes([rest[0], rest[1]]);
        rest = &rest[2..];
    }
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    (first & 15, text(topic), identifier, text(rest))
}

pub(super) fn messages(out: &[u8]) -> Vec<(u8, String, u16, String)> {
    packets(out).iter().map(message).collect()
}

pub(super) fn subscribed(world: &mut World, client_id: &str, filter: &str, qos: u8) -> Device {
    let device = connected(world, false, client_id);
    let out = world.request(device, &subscribe(false, 9, filter, qos));
    assert_eq!(packets(&out)[0], (SUBACK, vec![0, 9, qos]));
    device
}

pub(super) fn expected_message(
    flags: u8,
    topic: &str,
    identifier: u16,
    payload: &str,
) -> (u8, String, u16, String) {
    (flags, topic.into(), identifier, payload.into())
}

#[test]
fn a_subscriber_gets_each_message_once_with_the_lower_qos() {
    for qos in 0..3 {
        let mut world = World::new();
        let listener = subscribed(&mut world, "listener", "plant/+/temp", qos);
        let device = connected(&mut world, false, "device");
        for (flags, identifier) in [(0, 0), (2, 1), (4, 2)] {
            let publish = publish(false, flags, "plant/a/temp", identifier, &flags.to_string());
            world.send(device, &publish);
        }
        world.send(device, &publish(false, 2, "plant/a/humidity", 3, "not for it"));
        let wanted = [0u8, 1, 2].map(|published| {
            let least = published.min(qos);
            let identifier = if least == 0 { 0 } else { u16::from(published) };
            expected_message(least << 1, "plant/a/temp", identifier, &(published << 1).to_string())
        });
        let got = messages(&world.run(listener));
        assert_eq!(got.len(), 3, "qos {qos}: {got:?}");
        for (got, wanted) in got.iter().zip(&wanted) {
            assert_eq!((got.0, &got.1, &got.3), (wanted.0, &wanted.1, &wanted.3), "qos {qos}");
        }
    }
}

#[test]
fn a_new_subscriber_gets_the_newest_retained_message() {
    let mut world = World::new();
    let device = connected(&mut world, false, "device");
    for (topic, payload) in
        [("a/1", "old"), ("a/1", "new"), ("a/2", "gone"), ("a/2", ""), ("b", "b")]
    {
        world.send(device, &publish(false, 1, topic, 0, payload));
    }
    let listener = connected(&mut world, false, "listener");
    let mut out = packets(&world.send(listener, &subscribe(false, 9, "a/#", 1)));
    assert_eq!(out.remove(0), (SUBACK, vec![0, 9, 1]));
    assert_eq!(out.iter().map(message).collect::<Vec<_>>(), [expected_message(1, "a/1", 0, "new")]);
    world.send(device, &publish(false, 1, "a/1", 0, "newer"));
    assert_eq!(messages(&world.run(listener)), [expected_message(0, "a/1", 0, "newer")]);
}

#[test]
fn a_message_acknowledged_before_a_subscription_arrives_only_as_retained() {
    let mut world = World::new();
    subscribed(&mut world, "watcher", "a", 1);
    let device = connected(&mut world, false, "device");
    let listener = connected(&mut world, false, "listener");
    // The node acknowledges the message, but its fetch responses are delayed.
    world.delays().fetch_responses = true;
    let out = world.send(device, &publish(false, 3, "a", 1, "before"));
    assert_eq!(packets(&out), [(PUBACK, vec![0, 1])]);
    let mut out = world.send(listener, &subscribe(false, 9, "a", 1));
    world.delays().fetch_responses = false;
    out.extend(world.run(listener));
    world.send(device, &publish(false, 2, "a", 2, "after"));
    out.extend(world.run(listener));
    let mut out = packets(&out);
    assert_eq!(out.remove(0), (SUBACK, vec![0, 9, 1]));
    let got: Vec<_> = out.iter().map(message).collect();
    assert_eq!(got, [expected_message(3, "a", 1, "before"), expected_message(2, "a", 2, "after")]);
}

#[test]
fn retained_messages_read_before_their_produce_response_are_delivered() {
    let mut world = World::new();
    subscribed(&mut world, "first", "b", 0);
    let device = connected(&mut world, false, "device");
    world.delays().produce_responses = true;
    world.send(device, &publish(false, 3, "a", 1, "retained"));
    let listener = connected(&mut world, false, "listener");
    let mut out = world.send(listener, &subscribe(false, 9, "a", 0));
    world.delays().produce_responses = false;
    out.extend(world.run(listener));
    assert_eq!(messages(&out[5..]), [expected_message(1, "a", 0, "retained")]);
}

#[test]
fn a_session_gets_what_it_missed_in_order_also_over_a_restart() {
    for restart in [false, true] {
        let mut world = World::new();
        let listener = world.connection();
        world.send(listener, &connect(false, "listener", false));
        let out = world.send(listener, &subscribe(false, 9, "a", 1));
        assert_eq!(packets(&out), [(SUBACK, vec![0, 9, 1])]);
        let device = connected(&mut world, false, "device");
        world.send(device, &publish(false, 2, "a", 1, "seen, not acknowledged"));
        let seen = messages(&world.run(listener));
        assert_eq!(seen, [expected_message(2, "a", 1, "seen, not acknowledged")]);
        world.close(listener);
        for number in 0..3 {
            world.send(device, &publish(false, 2, "a", 2, &number.to_string()));
        }
        if restart {
            world.restart();
        }
        let listener = world.connection();
        let mut out = packets(&world.send(listener, &connect(false, "listener", false)));
        assert_eq!(out.remove(0), (CONNACK, vec![1, 0]));
        let got: Vec<_> = out.iter().map(message).collect();
        let wanted = [
            expected_message(10, "a", 1, "seen, not acknowledged"),
            expected_message(2, "a", 2, "0"),
            expected_message(2, "a", 3, "1"),
            expected_message(2, "a", 4, "2"),
        ];
        assert_eq!(got, wanted, "restart {restart}");
        let acks: Vec<u8> = (1..5).flat_map(puback).collect();
        assert_eq!(world.send(listener, &acks), b"");
        let device = connected(&mut world, false, "device");
        let out = world.send(device, &publish(false, 2, "a", 9, "new"));
        assert_eq!(packets(&out), [(PUBACK, vec![0, 9])]);
        assert_eq!(messages(&world.run(listener)), [expected_message(2, "a", 5, "new")]);
    }
}

#[test]
fn takeovers_between_clients_with_one_identifier_are_throttled() {
    let mut world = World::new();
    let mut accept_source = 0;
    for _ in 0..60 {
        let device = world.connection();
        let out = world.send(device, &connect(false, "twin", true));
        accept_source += usize::from(!out.is_empty());
        if out.is_empty() {
            world.passes(2);
            assert_eq!(packets(&world.run(device))[0].0, CONNACK, "it only waits");
        }
    }
    // The first, and then five in each of two minutes.
    assert_eq!(accept_source, 1 + 2 * 5, "of 60 were let in at once");
}

#[test]
fn stored_messages_are_replayed_on_request() {
    let mut world = World::new();
    let device = connected(&mut world, false, "device");
    for (flags, topic, payload) in
        [(0, "a", "1"), (2, "a", "2"), (2, "b", "not for it"), (0, "a", "3")]
    {
        world.send(device, &publish(false, flags, topic, 1, payload));
    }
    let listener = subscribed(&mut world, "listener", "a", 1);
    world.send(device, &publish(false, 2, "a", 1, "4"));
    assert_eq!(messages(&world.run(listener)), [expected_message(2, "a", 1, "4")]);
    world.send(listener, &puback(1));
    let mut out = world.send(listener, &subscribe(false, 10, "$replay/0/a", 1));
    assert_eq!(packets(&out.split_off(5)).len() + packets(&out).len(), 5);
    let again = subscribe(false, 11, "$replay/soon/a", 1);
    assert_eq!(packets(&world.send(listener, &again)), [(SUBACK, vec![0, 11, 0x80])]);
    world.send(device, &publish(false, 2, "a", 1, "5"));
    let got: Vec<_> = messages(&world.run(listener)).into_iter().map(|m| m.3).collect();
    assert_eq!(got, ["5"], "once, though two subscriptions match");
}

#[test]
fn a_client_is_sent_a_long_topic_once_if_it_takes_aliases() {
    let mut world = World::new();
    let listener = world.connection();
    // Topic Alias Maximum 1.
    let head = [5, 2, 0, 0];
    let connect = packet(0x10, &[&text("MQTT"), &head, &[3, 34, 0, 1], &text("listener")]);
    world.send(listener, &connect);
    world.send(listener, &subscribe(true, 9, "#", 0));
    let device = connected(&mut world, false, "device");
    for (topic, body) in [
        ("plant/temp", [&text("plant/temp")[..], &[3, 35, 0, 1], b"x"].concat()),
        ("plant/temp", [&text("")[..], &[3, 35, 0, 1], b"x"].concat()),
        ("other", [&text("other")[..], &[0], b"x"].concat()),
    ] {
        world.send(device, &publish(false, 0, topic, 0, "x"));
        assert_eq!(packets(&world.run(listener)), [(0x30, body)]);
    }
}

#[test]
fn large_messages_go_out_as_fast_as_clients_take_them() {
    let mut world = World::new();
    let mut listeners = Vec::new();
    for number in 0..12 {
        let device = world.connection();
        world.send(device, &connect(false, &format!("listener-{number}"), true));
        world.send(device, &subscribe(false, 9, "a", 1));
        listeners.push(device);
    }
    let device = connected(&mut world, false, "device");
    let picture = "x".repeat(3_900_000);
    world.send(device, &publish(false, 2, "a", 1, &picture));
    // A listener that does not read holds its copy in the gateway's memory.
    assert_eq!(world.status().delivered, 8, "as many as fit 32 MiB");
    let mut got = 0;
    for _ in 0..3 {
        for listener in &listeners {
            got += usize::from(world.run(*listener).len() > picture.len());
        }
    }
    assert_eq!(got, 12);
}

#[test]
fn filters_that_would_fill_the_memory_are_rejected() {
    let mut world = World::new();
    let device = connected(&mut world, false, "device");
    let codes = |world: &mut World, device: Device, filter: &str| {
        let out = world.send(device, &subscribe(false, 9, filter, 0));
        packets(&out)[0].1[2]
    };
    assert_eq!(codes(&mut world, device, &"a/".repeat(127)), 0);
    assert_eq!(codes(&mut world, device, &"a/".repeat(128)), 0x80, "too many levels");
    let long = |number: usize| format!("{number}{}", "x".repeat(60_000));
    let taken = (0..200).filter(|n| codes(&mut world, device, &long(*n)) == 0).count();
    assert!((130..142).contains(&taken), "{taken} of 60 KB each");
    let out = world.send(device, &packet(0xa2, &[&[0, 1], &text(&long(0))]));
    assert_eq!(packets(&out), [(0xb0, vec![0, 1])]);
    assert_eq!(codes(&mut world, device, &long(0)), 0, "there is room again");
}
