//! Tests that a restart needs nothing from the part of the delivery log that a full disk deletes.

use super::backlog::{catch_up, offline, padded, publish_all, slow};
use super::downlinks::FIND_SECONDS;
use super::safeguards::holds_only_with;
use super::site::numbers;
use super::subscribing::subscribe;
use super::wire::{connect, publish, pubrel};
use super::world::World;
use crate::delivery::{LOG, Safeguard};
use crate::rules::settings;

/// Pictures in a burst, and their size. Each is about what a full log of 16 MiB keeps.
const BURSTS: [(usize, usize); 3] = [(90, 10_000), (9, 100_000), (1, 900_000)];

/// A gateway that logs pictures for a session that is offline, and has a downlink.
fn world() -> World {
    let (topic, to) = ("commands".into(), "valve".into());
    let downlink = vec![settings::Downlink { topic, to, ..settings::Downlink::default() }];
    let settings = settings::Mqtt { downlink, flash_bytes: 16 << 20, ..Default::default() };
    let mut world = World::without_mqtt(1, settings);
    world.create_topic("commands", 1, &[]);
    world.start_mqtt();
    offline(&mut world, "hoarder", "camera", 1);
    world
}

/// Before any timer fires, a burst makes the disk delete the older entries, and the power is cut.
fn lose_the_log(world: &mut World, (count, bytes): (usize, usize)) {
    let older = world.records(LOG).last().unwrap().offset + 1;
    publish_all(world, 2, "camera", &padded(0..count, bytes));
    world.trim(LOG, 0, older);
    world.restart();
}

/// Runs a scenario with each burst, and checks that it fails without safekeeping.
fn with_each_burst(scenario: impl Fn((usize, usize)) -> bool) {
    BURSTS
        .into_iter()
        .for_each(|burst| holds_only_with(Safeguard::Safekeeping, || scenario(burst)));
}

#[test]
fn a_small_queue_survives_a_burst() {
    for restarts in [false, true] {
        with_each_burst(|burst| {
            let mut world = world();
            offline(&mut world, "away", "valve", 1);
            let (stalled, _) = slow(&mut world, "stalled", 1);
            world.send(stalled, &subscribe(true, 9, "valve", 1));
            publish_all(&mut world, 2, "valve", &["open", "close"]);
            if restarts {
                world.restart();
            }
            lose_the_log(&mut world, burst);
            ["away", "stalled"].iter().all(|name| catch_up(&mut world, name) == ["open", "close"])
        });
    }
}

#[test]
fn many_small_queues_survive_a_burst_although_parking_them_writes_a_lot() {
    with_each_burst(|burst| {
        let mut world = world();
        let names: Vec<_> = (0..10).map(|number| format!("away-{number}")).collect();
        names.iter().for_each(|name| offline(&mut world, name, "valve", 1));
        publish_all(&mut world, 2, "valve", &padded(0..2, 25_000));
        lose_the_log(&mut world, burst);
        names.iter().all(|name| catch_up(&mut world, name) == numbers(0..2))
    });
}

#[test]
fn a_small_queue_survives_a_burst_although_a_restart_found_a_message_in_flight() {
    with_each_burst(|burst| {
        let mut world = world();
        let (stalled, _) = slow(&mut world, "stalled", 1);
        world.send(stalled, &subscribe(true, 9, "valve", 1));
        publish_all(&mut world, 2, "valve", &["open", "close"]);
        // This stores the session, with the offset of the first message but without a copy.
        world.send(stalled, &subscribe(true, 10, "pump", 1));
        world.restart();
        lose_the_log(&mut world, burst);
        catch_up(&mut world, "stalled") == ["open", "close"]
    });
}

#[test]
fn a_message_in_flight_that_is_too_large_to_park_is_sent_again_after_a_restart() {
    let mut world = world();
    let (stalled, _) = slow(&mut world, "stalled", 1);
    world.send(stalled, &subscribe(true, 9, "valve", 1));
    publish_all(&mut world, 2, "valve", &padded(0..3, 100_000));
    world.send(stalled, &subscribe(true, 10, "pump", 1));
    world.restart();
    world.passes(120);
    assert_eq!(catch_up(&mut world, "stalled").len(), 3);
}

#[test]
fn a_small_queue_is_parked_although_the_log_grows_little_between_restarts() {
    let mut world = world();
    offline(&mut world, "away", "valve", 1);
    publish_all(&mut world, 2, "valve", &["open", "close"]);
    world.restart();
    world.passes(120);
    world.trim(LOG, 0, 2);
    world.restart();
    assert_eq!(catch_up(&mut world, "away"), ["open", "close"]);
}

/// A gateway whose downlink has copied two commands, but has stored only the first position.
fn world_with_commands() -> World {
    let mut world = world();
    offline(&mut world, "away", "valve", 1);
    world.passes(FIND_SECONDS);
    for command in ["open", "close"] {
        world.write("commands", "", command, &[]);
        world.passes_ms(100);
    }
    world
}

#[test]
fn a_command_is_not_copied_again_after_a_burst() {
    with_each_burst(|burst| {
        let mut world = world_with_commands();
        assert_eq!(catch_up(&mut world, "away"), ["open", "close"]);
        lose_the_log(&mut world, burst);
        world.passes(FIND_SECONDS);
        catch_up(&mut world, "away").is_empty()
    });
}

#[test]
fn a_position_that_a_start_has_recovered_from_the_log_is_stored() {
    let mut world = world_with_commands();
    world.restart();
    assert_eq!(catch_up(&mut world, "away"), ["open", "close"]);
    world.trim(LOG, 0, 2);
    world.restart();
    world.passes(FIND_SECONDS);
    assert_eq!(catch_up(&mut world, "away"), [""; 0]);
}

#[test]
fn an_unreleased_qos_2_publish_is_not_delivered_again_after_a_burst() {
    with_each_burst(|burst| {
        let mut world = world();
        offline(&mut world, "away", "valve", 1);
        let device = world.connection();
        world.send(device, &connect(false, "device", false));
        world.send(device, &publish(false, 4, "valve", 7, "open"));
        assert_eq!(catch_up(&mut world, "away"), ["open"]);
        lose_the_log(&mut world, burst);
        let device = world.connection();
        world.send(device, &connect(false, "device", false));
        world.send(device, &publish(false, 4 | 8, "valve", 7, "open"));
        world.send(device, &pubrel(7));
        catch_up(&mut world, "away").is_empty()
    });
}
