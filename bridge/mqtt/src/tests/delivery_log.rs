//! Tests which messages the delivery log stores, and when it is trimmed.

use super::backlog::{arrivals, catch_up, offline, padded, publish_all, slow, take_all};
use super::connected;
use super::listener::Listener;
use super::safeguards::holds_only_with;
use super::site::{connected_at, numbers, publish_at, site};
use super::subscribing::{SUBACK, subscribe};
use super::wire::{connect, packets, publish};
use super::world::World;
use crate::delivery::{LOG, Safeguard};
use weir_cluster::Delays;

/// Lets the gateways park small backlogs and trim their log.
fn run_maintenance(world: &mut World) {
    for _ in 0..3 {
        world.skips(601);
        world.passes(3);
    }
}

#[test]
fn a_gateway_logs_nothing_for_clean_sessions_that_keep_up() {
    let mut world = World::new();
    publish_all(&mut world, 2, "a", &["no subscriber"]);
    let mut listener = Listener::subscribed(&mut world, 0, "listener", "a");
    offline(&mut world, "other", "b", 1);
    publish_all(&mut world, 2, "a", &numbers(0..5));
    assert_eq!(listener.drain(&mut world), numbers(0..5));
    assert_eq!(world.records(LOG).len(), 0);
}

#[test]
fn a_publish_costs_one_write_with_or_without_a_session() {
    let mut world = World::new();
    offline(&mut world, "listener", "wanted", 1);
    let device = connected(&mut world, false, "device");
    world.send(device, &publish(false, 2, "a", 1, "opens the topic"));
    for topic in ["a", "wanted"] {
        let before = world.machine().writes_count;
        (0..20).for_each(|_| _ = world.send(device, &publish(false, 2, topic, 1, "x")));
        assert_eq!(world.machine().writes_count - before, 20, "{topic}");
    }
}

#[test]
fn a_site_logs_only_what_a_subscription_matches() {
    let mut world = site();
    let mut listener = Listener::subscribed(&mut world, 0, "listener", "a");
    world.passes(3);
    publish_at(&mut world, 1, "b", &numbers(0..5));
    publish_at(&mut world, 1, "a", &numbers(5..6));
    assert_eq!(listener.drain(&mut world), ["5"]);
    assert_eq!(world.records(LOG).len(), 1);
}

#[test]
fn the_log_is_trimmed_up_to_the_slowest_session() {
    holds_only_with(Safeguard::Pin, || {
        let mut world = World::new();
        offline(&mut world, "early", "a", 1);
        publish_all(&mut world, 2, "a", &padded(0..4, 100_000));
        assert_eq!(catch_up(&mut world, "early"), numbers(0..4));
        offline(&mut world, "late", "a", 1);
        publish_all(&mut world, 2, "a", &padded(4..8, 100_000));
        assert_eq!(catch_up(&mut world, "early"), numbers(4..8));
        run_maintenance(&mut world);
        let start = world.log_start(LOG, 0);
        world.restart();
        let is_complete = catch_up(&mut world, "late") == numbers(4..8);
        run_maintenance(&mut world);
        assert_eq!(world.log_start(LOG, 0), 8);
        is_complete && start == 4 && world.status().overtaken == 0
    });
}

#[test]
fn a_waiting_command_does_not_hold_the_log_whatever_step_the_power_is_cut_at() {
    for steps in 1.. {
        let mut world = World::new();
        let (valve, _) = slow(&mut world, "valve", 1);
        world.send(valve, &subscribe(true, 9, "valve", 1));
        publish_all(&mut world, 2, "valve", &["sent", "waits"]);
        world.close(valve);
        offline(&mut world, "logger", "a", 1);
        publish_all(&mut world, 2, "a", &padded(0..3, 10_000));
        catch_up(&mut world, "logger");
        world.machine().steps_left = steps;
        run_maintenance(&mut world);
        let is_cut = !world.machine().is_up();
        world.restart();
        assert!(is_cut || world.log_start(LOG, 0) == 5, "the log is trimmed past the commands");
        assert_eq!(catch_up(&mut world, "valve"), ["sent", "waits"], "cut after {steps} steps");
        assert_eq!(world.status().overtaken, 0, "cut after {steps} steps");
        if !is_cut {
            break;
        }
    }
}

#[test]
fn a_site_trims_its_log_only_when_all_gateways_have_passed() {
    let (mut world, mut late) = (site(), Listener::new("late"));
    let mut live = Listener::subscribed(&mut world, 0, "live", "a");
    publish_at(&mut world, 1, "a", &padded(0..4, 300_000));
    late.connect(&mut world, 2, false);
    late.subscribe(&mut world, "a");
    late.close(&mut world);
    publish_at(&mut world, 1, "a", &padded(4..8, 300_000));
    assert_eq!(live.drain(&mut world).len(), 8);
    world.passes(5);
    publish_at(&mut world, 1, "a", &padded(8..12, 300_000));
    assert_eq!(live.drain(&mut world).len(), 4);
    world.passes(5);
    assert!((1..=4).contains(&world.log_start(LOG, 0)), "{}", world.log_start(LOG, 0));
    assert!(late.connect(&mut world, 1, false));
    world.passes(1);
    assert_eq!(late.drain(&mut world), padded(4..12, 300_000));
}

/// The lost entries' offsets are used again, and the session must not skip those messages.
#[test]
fn a_session_that_was_ahead_of_the_log_skips_no_message_after_a_power_cut() {
    for steps in 1..12 {
        let mut world = World::new();
        let (listener, _) = slow(&mut world, "listener", 9);
        world.send(listener, &subscribe(true, 9, "a", 1));
        let device = connected(&mut world, false, "device");
        world.send(device, &publish(false, 2, "b", 1, "opens the topic"));
        world.machine().holds_flushes = true;
        world.send(device, &publish(false, 2, "b", 1, "occupies the flush"));
        world.send(device, &publish(false, 2, "a", 2, "may be lost"));
        let got = arrivals(&world.run(listener));
        take_all(&mut world, listener, got);
        world.close(listener);
        (world.machine().holds_flushes, world.machine().steps_left) = (false, steps);
        world.settle();
        world.restart();
        publish_all(&mut world, 2, "a", &["new"]);
        world.restart();
        assert!(catch_up(&mut world, "listener").contains(&"new".into()), "{steps} steps");
    }
}

#[test]
fn a_subscription_is_granted_when_all_gateways_log_its_messages() {
    holds_only_with(Safeguard::Announced, || {
        let mut world = site();
        let device = connected_at(&mut world, 1, "device");
        world.request(device, &publish(false, 2, "a", 1, "opens the topic"));
        // Gateway 1 is slow to hear of the new filter.
        world.cluster.machines[1].delays = Delays { fetch_responses: true, ..Delays::default() };
        let mut listener = Listener::subscribed(&mut world, 0, "listener", "a");
        world.request(device, &publish(false, 2, "a", 2, "wanted"));
        listener.drain(&mut world) == ["wanted"]
    });
}

#[test]
fn the_writes_for_subscriptions_grow_with_their_number() {
    let written = |count: usize| {
        let mut world = World::new();
        let device = world.connection();
        world.send(device, &connect(false, "hub", false));
        for number in 0..count {
            let out = world.send(device, &subscribe(false, 9, &format!("home/{number}/state"), 1));
            assert_eq!(packets(&out), [(SUBACK, vec![0, 9, 1])]);
        }
        let records = world.records("__mqtt_sessions-1");
        let bytes: usize = records.iter().flat_map(|it| &it.value).map(|value| value.len()).sum();
        world.restart();
        let topics = [0, count / 2, count - 1].map(|number| format!("home/{number}/state"));
        topics.iter().for_each(|topic| publish_all(&mut world, 2, topic, &[topic]));
        let mut listener = Listener::new("hub");
        assert!(listener.connect(&mut world, 0, false));
        assert_eq!(listener.drain(&mut world), topics);
        bytes
    };
    let (few, many) = (written(300), written(900));
    assert!(many < 4 * few, "{few} bytes for 300, {many} for 900");
}
