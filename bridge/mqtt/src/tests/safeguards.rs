//! Scenarios in which a guarantee depends on a single safeguard.

use super::backlog::{arrivals, catch_up, offline, padded, publish_all, slow, take_all};
use super::connected;
use super::listener::Listener;
use super::site::numbers;
use super::subscribing::subscribe;
use super::wire::{Packet, decode, packet, publish};
use super::world::World;
use crate::delivery::Safeguard;

/// Runs a scenario, which returns whether its guarantee held, with and without a safeguard.
#[track_caller]
pub(super) fn holds_only_with(safeguard: Safeguard, scenario: impl Fn() -> bool) {
    assert!(scenario(), "it fails with all guards");
    Safeguard::remove(Some(safeguard));
    let holds = scenario();
    Safeguard::remove(None);
    assert!(!holds, "{safeguard:?} is not missed");
}

#[test]
fn a_subscription_gets_no_older_message_that_was_logged_for_another_session() {
    holds_only_with(Safeguard::Since, || {
        let mut world = World::new();
        offline(&mut world, "other", "b", 1);
        let (device, _) = slow(&mut world, "slow", 1);
        world.send(device, &subscribe(true, 9, "a", 1));
        publish_all(&mut world, 2, "a", &["0", "1"]);
        publish_all(&mut world, 2, "b", &["too old"]);
        world.send(device, &subscribe(true, 9, "b", 1));
        world.restart();
        catch_up(&mut world, "slow") == ["0", "1"]
    });
}

#[test]
fn retained_messages_that_were_not_sent_before_a_restart_come_after_it() {
    holds_only_with(Safeguard::RetainedPending, || {
        let mut world = World::new();
        let topics = ["a/1", "a/2", "a/3"];
        topics.iter().for_each(|topic| publish_all(&mut world, 3, topic, &[topic]));
        let (device, _) = slow(&mut world, "slow", 1);
        world.send(device, &subscribe(true, 9, "a/#", 1));
        world.restart();
        let got = catch_up(&mut world, "slow");
        topics.iter().all(|topic| got.iter().any(|payload| payload == topic))
    });
}

#[test]
fn a_retained_message_that_does_not_fit_is_sent_later() {
    holds_only_with(Safeguard::RetainedRetry, || {
        let mut world = World::new();
        let device = connected(&mut world, false, "device");
        // A small one and a large one, which share a batch and so are read together.
        let payloads = [padded(0..1, 100), padded(1..2, 600_000)].concat();
        world.send(device, &publish(false, 2, "b", 1, "opens the topic"));
        world.delays().produce_requests = true;
        for number in 0..8 {
            world.send(device, &publish(false, 3, "b", 10 + number, "fills the pipeline"));
        }
        for (number, payload) in (1..).zip(&payloads) {
            world.send(device, &publish(false, 3, &format!("a/{number}"), number, payload));
        }
        world.delays().produce_requests = false;
        world.settle();
        let (listener, _) = slow(&mut world, "listener", 9);
        let got = arrivals(&world.send(listener, &subscribe(true, 9, "a/#", 1)));
        take_all(&mut world, listener, got) == numbers(0..2)
    });
}

#[test]
fn a_retained_message_replaces_the_previous_one() {
    holds_only_with(Safeguard::Newest, || {
        let mut world = World::new();
        publish_all(&mut world, 3, "a", &["old", "new"]);
        Listener::subscribed(&mut world, 0, "listener", "a").drain(&mut world) == ["new"]
    });
}

#[test]
fn a_subscription_waits_until_the_retained_messages_are_read() {
    holds_only_with(Safeguard::CopiesRead, || {
        let mut world = World::new();
        world.delays().fetch_responses = true;
        publish_all(&mut world, 3, "a", &["retained"]);
        let mut listener = Listener::subscribed(&mut world, 0, "listener", "a");
        world.delays().fetch_responses = false;
        listener.drain(&mut world) == ["retained"]
    });
}

#[test]
fn a_message_that_was_released_does_not_come_again() {
    holds_only_with(Safeguard::Release, || {
        let mut world = World::new();
        let (device, _) = slow(&mut world, "listener", 9);
        world.send(device, &subscribe(true, 9, "a", 2));
        publish_all(&mut world, 4, "a", &["once"]);
        world.run(device);
        world.delays().produce_requests = true;
        let out = world.send(device, &packet(0x50, &[&[0, 1]]));
        let is_released = decode(true, &out).contains(&Packet::Pubrel(1));
        world.restart();
        !is_released || slow(&mut world, "listener", 9).1.is_empty()
    });
}
