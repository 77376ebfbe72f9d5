//! Tests that a restart needs nothing from the part of the delivery log that a full disk deletes.

use super::backlog::{catch_up, offline, padded, publish_all, slow};
use super::downlinks::FIND_SECONDS;
use super::subscribing::subscribe;
use super::wire::{connect, publish, pubrel};
use super::world::World;
use crate::mqtt::delivery::LOG;
use crate::mqtt::rules::settings;

/// Pictures in a burst, and their size. Each burst exceeds what a log of 16 MiB keeps.
const BURSTS: [(usize, usize); 3] = [(90, 10_000), (9, 100_000), (1, 900_000)];

/// A gateway that logs pictures for a session that is offline, and has a downlink.
fn world() -> World {
    let (topic, to) = ("commands".into(), "valve".into());
    let downlink = vec![settings::Downlink { topic, to, ..settings::Downlink::default() }];
    let mut world = World::without_mqtt(1, settings::Mqtt { downlink, ..Default::default() });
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

#[test]
fn a_small_queue_survives_a_burst() {
    for (burst, restarts) in BURSTS.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let mut world = world();
        offline(&mut world, "away", "valve", 1);
        let (stalled, _) = slow(&mut world, "stalled", 1);
        world.send(stalled, &subscribe(true, 9, "valve", 1));
        publish_all(&mut world, 2, "valve", &["open", "close"]);
        if restarts {
            world.restart();
        }
        lose_the_log(&mut world, burst);
        for name in ["away", "stalled"] {
            assert_eq!(catch_up(&mut world, name), ["open", "close"], "{name}, {burst:?}");
        }
    }
}

#[test]
fn a_command_is_not_copied_again_after_a_burst() {
    for (burst, restarts) in BURSTS.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let mut world = world();
        offline(&mut world, "away", "valve", 1);
        world.passes(FIND_SECONDS);
        // The position is stored after the first command, and then not for some seconds.
        world.write("commands", "", "open", &[]);
        world.write("commands", "", "close", &[]);
        if restarts {
            world.restart();
        }
        lose_the_log(&mut world, burst);
        world.passes(FIND_SECONDS);
        assert_eq!(catch_up(&mut world, "away"), ["open", "close"], "{burst:?}, {restarts}");
    }
}

#[test]
fn an_unreleased_qos_2_publish_is_not_delivered_again_after_a_burst() {
    for burst in BURSTS {
        let mut world = world();
        offline(&mut world, "away", "valve", 1);
        let device = world.connection();
        world.send(device, &connect(false, "device", false));
        world.send(device, &publish(false, 4, "valve", 7, "open"));
        lose_the_log(&mut world, burst);
        let device = world.connection();
        world.send(device, &connect(false, "device", false));
        world.send(device, &publish(false, 4 | 8, "valve", 7, "open"));
        world.send(device, &pubrel(7));
        assert_eq!(catch_up(&mut world, "away"), ["open"], "{burst:?}");
    }
}
