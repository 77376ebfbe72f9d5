//! Tests the guarantees for clients that move between the gateways of a site.

use super::listener::Listener;
use super::seeds::for_each_seed;
use super::wire::{Connect, Will, connect, packet, packets, publish, text};
use super::world::{Device, World, defaults};
use super::{CONNACK, PUBACK, acks_in};
use crate::rules::settings;
use std::collections::BTreeSet;
use std::time::Duration;
use weir_net::runtime;
use weir_protocol::rng::Rng;

pub(super) const GATEWAYS: usize = 3;

/// Long enough for a site to notice a lost gateway and to elect new leaders.
pub(super) const FAILOVER_SECONDS: u64 = 15;

pub(super) fn site() -> World {
    let (filter, topic) = ("home/{room}/#".into(), "home-{room}".into());
    let rule = settings::Rule { filter, topic, partitions: 1, ..settings::Rule::default() };
    World::site(GATEWAYS, settings::Mqtt { rule: vec![rule], ..defaults() })
}

pub(super) fn connected_at(world: &mut World, gateway: usize, client_id: &str) -> Device {
    let device = world.connection_at(gateway);
    let out = world.request(device, &connect(false, client_id, true));
    assert_eq!(packets(&out), [(CONNACK, vec![0, 0])]);
    device
}

/// Publishes with QoS 1 on a new connection, and waits for each PUBACK.
pub(super) fn publish_at(world: &mut World, gateway: usize, topic: &str, payloads: &[String]) {
    let device = connected_at(world, gateway, "");
    for payload in payloads {
        let out = world.request(device, &publish(false, 2, topic, 1, payload));
        assert_eq!(acks_in(&out), [(PUBACK, 1)]);
    }
    world.close(device);
}

pub(super) fn numbers(range: std::ops::Range<usize>) -> Vec<String> {
    range.map(|number| number.to_string()).collect()
}

fn with_will(world: &mut World, gateway: usize) -> Device {
    let (device, will) = (world.connection_at(gateway), [text("d"), text("gone"), text("off")]);
    let out =
        world.request(device, &packet(0x10, &[&text("MQTT"), &[4, 0x0e, 0, 0], &will.concat()]));
    assert_eq!(packets(&out), [(CONNACK, vec![0, 0])]);
    device
}

#[test]
fn a_session_moves_to_the_gateway_that_its_client_comes_to() {
    for (leaves, is_lost) in [(true, false), (false, false), (true, true), (false, true)] {
        let case = format!("leaves {leaves}, gateway lost {is_lost}");
        let (mut world, mut listener) = (site(), Listener::new("listener"));
        assert!(!listener.connect(&mut world, 0, false));
        listener.subscribe(&mut world, "a");
        let (_, older) = listener.at.unwrap();
        if leaves {
            listener.close(&mut world);
        }
        publish_at(&mut world, 2, "a", &numbers(0..2));
        if is_lost {
            world.cut_power(0);
            world.passes(FAILOVER_SECONDS);
        }
        assert!(listener.connect(&mut world, 1, false), "{case}");
        world.passes(1);
        // One that it was sent before, and has not acknowledged, comes again.
        assert_eq!(listener.drain(&mut world), numbers(0..2), "{case}");
        assert!(leaves || world.has_ended(older), "{case}: the older connection is open");
        publish_at(&mut world, 2, "a", &numbers(2..3));
        assert_eq!(listener.drain(&mut world), numbers(2..3), "{case}");
    }
}

#[test]
fn a_quick_restart_of_a_gateway_loses_no_session() {
    for gateway in 0..GATEWAYS {
        let mut world = site();
        let mut listeners: Vec<_> = numbers(0..3).iter().map(|name| Listener::new(name)).collect();
        for listener in &mut listeners {
            listener.connect(&mut world, gateway, false);
            listener.subscribe(&mut world, "a");
        }
        world.kill(gateway);
        world.start(gateway);
        publish_at(&mut world, (gateway + 1) % GATEWAYS, "a", &numbers(0..1));
        for (to, listener) in listeners.iter_mut().enumerate() {
            assert!(listener.connect(&mut world, to, false), "from {gateway} to {to}");
            world.passes(1);
            assert_eq!(listener.drain(&mut world), ["0"], "from {gateway} to {to}");
        }
    }
}

#[test]
fn the_will_of_a_client_is_published_once_though_its_gateway_is_lost() {
    for gateway in 0..GATEWAYS {
        let mut world = site();
        with_will(&mut world, gateway);
        world.cut_power(gateway);
        world.passes(2 * FAILOVER_SECONDS);
        assert_eq!(world.payloads(), ["off"], "gateway {gateway}");
        world.start(gateway);
        world.passes(FAILOVER_SECONDS);
        assert_eq!(world.payloads(), ["off"], "gateway {gateway} is back");
    }
}

#[test]
fn the_delayed_will_of_an_adopted_session_is_published_on_time() {
    let mut world = site();
    let will = Will { topic: "gone".into(), payload: "off".into(), delay: 2 };
    let connect =
        Connect { name: "d", v5: true, is_clean: false, receive_maximum: 9, will: Some(&will) };
    let device = world.connection_at(1);
    world.request(device, &connect.encode());
    world.cut_power(1);
    world.passes(FAILOVER_SECONDS);
    assert_eq!(world.payloads(), ["off"]);
}

#[test]
fn a_frozen_gateway_delays_no_client_for_long_and_repeats_no_will() {
    for gateway in 0..GATEWAYS {
        let (mut world, mut listener) = (site(), Listener::new("listener"));
        let device = with_will(&mut world, gateway);
        listener.connect(&mut world, gateway, false);
        listener.subscribe(&mut world, "a");
        world.cluster.machines[gateway].is_frozen = true;
        let frozen = runtime::now();
        assert!(listener.connect(&mut world, (gateway + 1) % GATEWAYS, false));
        let waited = runtime::elapsed(frozen);
        assert!(waited < Duration::from_secs(FAILOVER_SECONDS), "gateway {gateway}: {waited:?}");
        world.close(device);
        world.passes(2 * FAILOVER_SECONDS);
        assert_eq!(world.payloads(), ["off"], "gateway {gateway}");
        world.cluster.machines[gateway].is_frozen = false;
        world.passes(FAILOVER_SECONDS);
        assert_eq!(world.payloads(), ["off"], "gateway {gateway} has woken");
        publish_at(&mut world, gateway, "a", &numbers(0..1));
        assert_eq!(listener.drain(&mut world), ["0"], "gateway {gateway}");
    }
}

#[test]
fn a_clean_session_ends_when_its_client_stays_at_another_gateway() {
    for (first, second) in [(0, 1), (1, 0)] {
        let mut world = site();
        let stored = |world: &mut World| world.records(&format!("__mqtt_sessions-{}", second + 1));
        let older = connected_at(&mut world, first, "device");
        world.passes(3);
        let before = stored(&mut world).len();
        let younger = connected_at(&mut world, second, "device");
        world.passes(1);
        assert_eq!(stored(&mut world).len(), before, "a short connection costs no write");
        world.passes(3);
        assert!(world.has_ended(older), "the older connection is open");
        world.passes(10);
        assert!(!world.has_ended(younger), "the younger connection has ended");
    }
}

#[test]
fn a_message_arrives_whose_topic_a_rule_has_just_made_at_another_gateway() {
    let mut world = site();
    let mut listener = Listener::subscribed(&mut world, 0, "listener", "home/#");
    publish_at(&mut world, 1, "home/hall/light", &numbers(0..1));
    assert_eq!(listener.drain(&mut world), ["0"]);
}

#[test]
fn the_messages_of_a_connection_arrive_in_order_at_every_gateway() {
    let mut world = site();
    let subscribed = |at: usize| Listener::subscribed(&mut world, at, &format!("at-{at}"), "#");
    let mut listeners: Vec<Listener> = (0..GATEWAYS).map(subscribed).collect();
    let device = connected_at(&mut world, 1, "device");
    for number in 0..60u16 {
        let (flags, topic) = (number as u8 % 3 * 2, format!("home/{}/x", number % 4));
        world.send_only(device, &publish(false, flags, &topic, number + 1, &number.to_string()));
    }
    world.passes(5);
    for listener in &mut listeners {
        assert_eq!(listener.drain(&mut world), numbers(0..60), "{}", listener.name);
    }
}

#[test]
fn a_gateway_that_restarts_while_its_session_is_claimed_hands_it_over() {
    for (gateway, pause_ms) in (0..GATEWAYS).flat_map(|at| [(at, 200), (at, 1_200), (at, 2_000)]) {
        let (mut world, mut listener) = (site(), Listener::new("listener"));
        listener.connect(&mut world, gateway, false);
        listener.subscribe(&mut world, "a");
        world.cut_power(gateway);
        let other = (gateway + 1) % GATEWAYS;
        let device = world.connection_at(other);
        world.send_only(device, &connect(false, "listener", false));
        world.passes_ms(pause_ms);
        world.start(gateway);
        let out = packets(&world.request(device, &[]));
        assert_eq!(out, [(CONNACK, vec![1, 0])], "gateway {gateway}, {pause_ms} ms");
        listener.at = Some((other, device));
        publish_at(&mut world, other, "a", &numbers(0..1));
        world.passes(1);
        assert_eq!(listener.drain(&mut world), ["0"], "gateway {gateway}, {pause_ms} ms");
    }
}

#[test]
fn two_gateways_do_not_fight_over_a_session() {
    let (mut world, mut listener) = (site(), Listener::new("listener"));
    listener.connect(&mut world, 2, false);
    world.cut_power(2);
    // The client gives up on one gateway, whose connection stays open, and tries the next.
    for gateway in [0, 1] {
        let device = world.connection_at(gateway);
        world.send_only(device, &connect(false, "listener", false));
    }
    world.passes(FAILOVER_SECONDS);
    let records = world.records("__mqtt_sessions-1").len();
    assert!(records < 20, "{records} records");
    assert!(listener.connect(&mut world, 1, false));
}

/// Clients go from gateway to gateway, which are killed now and then.
fn wander(seed: u64) -> Result<(), String> {
    let (mut rng, mut world) = (Rng::new(seed), site());
    let mut listeners: Vec<_> = ["a", "b", "c"].map(Listener::new).into();
    for (gateway, listener) in listeners.iter_mut().enumerate() {
        listener.connect(&mut world, gateway, false);
        listener.subscribe(&mut world, "a");
    }
    let moves = |listener: &mut Listener, world: &mut World, gateway| {
        let is_present = listener.connect(world, gateway, false);
        is_present.then_some(()).ok_or(format!("{} has lost its session", listener.name))
    };
    let mut sent = 0;
    for _ in 0..40 {
        let (gateway, listener) = (rng.below(3) as usize, rng.below(3) as usize);
        match rng.below(12) {
            0 => {
                world.cut_power(gateway);
                for listener in listeners.iter_mut().filter(|one| one.is_at(gateway)) {
                    listener.close(&mut world);
                }
                world.passes(rng.below(2) * rng.below(FAILOVER_SECONDS));
                world.start(gateway);
            }
            1 | 2 => listeners[listener].close(&mut world),
            3..6 => moves(&mut listeners[listener], &mut world, gateway)?,
            6 | 7 => _ = listeners[listener].listen(&mut world, rng.percent(70)),
            _ => {
                publish_at(&mut world, gateway, "a", &numbers(sent..sent + 1));
                sent += 1;
            }
        }
    }
    for mut listener in listeners {
        moves(&mut listener, &mut world, rng.below(3) as usize)?;
        world.passes(2);
        let (mut got, mut seen) = (listener.drain(&mut world), BTreeSet::new());
        got.retain(|payload| seen.insert(payload.clone()));
        if got != numbers(0..sent) {
            return Err(format!("{} got {got:?} of {sent} messages", listener.name));
        }
    }
    Ok(())
}

#[test]
fn a_client_that_wanders_misses_nothing_whatever_is_killed() {
    for_each_seed(6, wander);
}
