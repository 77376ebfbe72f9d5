//! The commands of alarms that run during a cut. The tests play the alarms of both sides.

use super::cases::heal;
use crate::delivery::Safeguard;
use crate::rules::settings;
use crate::tests::listener::Listener;
use crate::tests::safeguards::holds_only_with;
use crate::tests::site::{GATEWAYS, connected_at};
use crate::tests::wire::publish;
use crate::tests::world::{World, defaults};
use weir_client::{Acks, LocalResult};
use weir_net::runtime;
use weir_protocol::batch::Builder;

const LONE: usize = 2;

fn site(retain: bool) -> World {
    let downlink =
        settings::Downlink { topic: "hot".into(), to: "horn/{key}".into(), qos: 1, retain };
    let settings =
        settings::Mqtt { acknowledge_alone: true, downlink: vec![downlink], ..defaults() };
    let mut world = World::site(GATEWAYS, settings);
    world.create_topic("hot", 1, &[]);
    world.passes(3);
    world
}

fn cut_off(world: &mut World) {
    world.cluster.isolate(&[LONE]);
    wait_alone(world);
    let sensor = connected_at(world, LONE, "sensor");
    world.request(sensor, &publish(false, 2, "oven", 1, "99"));
}

fn wait_alone(world: &mut World) {
    world.wait("it serves alone", |it| it.serves(LONE) && it.gateway(LONE).status().cut.is_some());
    world.passes(1);
}

fn cut_power(world: &mut World) {
    world.cut_power(LONE);
    world.switch_on(LONE);
    wait_alone(world);
}

fn result_alone(world: &mut World, timestamp: i64, value: &str) {
    let link = world.gateway(LONE).hub().counters().alarms().clone();
    let (key, value) = (Some("oven".into()), Some(value.into()));
    let cut = link.cut().map(|cut| cut.id);
    let result = LocalResult { cut, topic: "hot".into(), timestamp, dating: None, key, value };
    world.block_on(link.send(result));
    world.passes(1);
}

fn result_in_site(world: &mut World, timestamp: i64, value: &str) {
    let mut batch = Builder::new();
    batch.push(timestamp, Some(b"oven"), Some(value.as_bytes()), &[]);
    let client = world.client();
    world.block_on(client.produce("hot", 0, batch.build(None).into(), Acks::All)).unwrap();
    world.passes(3);
}

fn horn(world: &mut World, gateway: usize, name: &str, is_clean: bool) -> Listener {
    let mut horn = Listener::new(name);
    horn.connect(world, gateway, is_clean);
    horn.subscribe(world, "horn/#");
    horn
}

#[test]
fn a_command_from_a_cut_is_not_repeated_after_a_power_cut_or_at_another_gateway() {
    for (is_clean, returns_to) in [(true, LONE), (true, 0), (false, LONE)] {
        holds_only_with(Safeguard::HeardAlone, || {
            let mut world = site(false);
            let mut near = horn(&mut world, LONE, "near", is_clean);
            let mut far = horn(&mut world, 1, "far", true);
            cut_off(&mut world);
            let time = runtime::wall_ms();
            result_alone(&mut world, time, "on");
            assert_eq!(near.drain(&mut world), ["on"]);
            world.passes(1);
            cut_power(&mut world);
            near = horn(&mut world, returns_to, "near", is_clean);
            result_alone(&mut world, time, "on");
            heal(&mut world);
            assert_eq!(far.drain(&mut world), [""; 0]);
            result_in_site(&mut world, time, "on");
            result_in_site(&mut world, time + 1, "off");
            assert_eq!(far.drain(&mut world), ["on", "off"]);
            near.drain(&mut world) == ["off"]
        });
    }
}

#[test]
fn a_session_that_was_offline_during_the_cut_gets_the_command_from_the_site() {
    let mut world = site(false);
    let mut away = horn(&mut world, LONE, "away", false);
    away.close(&mut world);
    cut_off(&mut world);
    let time = runtime::wall_ms();
    result_alone(&mut world, time, "on");
    heal(&mut world);
    result_in_site(&mut world, time, "on");
    away.connect(&mut world, LONE, false);
    world.passes(1);
    assert_eq!(away.drain(&mut world), ["on"]);
}

#[test]
fn only_the_sites_results_stay_retained_and_no_older_one_overrides_a_command_from_the_cut() {
    let mut world = site(true);
    result_in_site(&mut world, runtime::wall_ms(), "off");
    cut_off(&mut world);
    let time = runtime::wall_ms();
    result_alone(&mut world, time, "on");
    let mut late = horn(&mut world, LONE, "late", true);
    let mut moving = horn(&mut world, LONE, "moving", true);
    assert_eq!([late.drain(&mut world), moving.drain(&mut world)], [["on"], ["on"]]);
    heal(&mut world);
    assert_eq!(horn(&mut world, LONE, "new", true).drain(&mut world), ["off"]);
    moving = horn(&mut world, 0, "moving", true);
    assert_eq!(moving.drain(&mut world), [""; 0]);
    result_in_site(&mut world, time, "on");
    assert_eq!(late.drain(&mut world), [""; 0]);
    assert_eq!(moving.drain(&mut world), ["on"], "it has asked for the retained command");
    assert_eq!(horn(&mut world, LONE, "new", true).drain(&mut world), ["on"]);
}

#[test]
fn an_older_command_of_the_other_side_does_not_follow_one_from_the_cut() {
    let mut world = site(false);
    let mut near = horn(&mut world, LONE, "near", true);
    cut_off(&mut world);
    world.passes(5);
    result_in_site(&mut world, runtime::wall_ms(), "off");
    result_alone(&mut world, runtime::wall_ms(), "on");
    heal(&mut world);
    assert_eq!(near.drain(&mut world), ["on"]);
}

#[test]
fn an_older_result_that_the_site_writes_after_the_merge_does_not_follow_one_from_the_cut() {
    let mut world = site(false);
    let mut near = horn(&mut world, LONE, "near", true);
    cut_off(&mut world);
    let time = runtime::wall_ms();
    result_alone(&mut world, time, "on");
    heal(&mut world);
    result_in_site(&mut world, time - 2_000, "off");
    result_in_site(&mut world, time, "on");
    assert_eq!(near.drain(&mut world), ["on"]);
}

#[test]
fn a_gateway_that_starts_alone_merges_its_readings_with_the_sites_time() {
    for offset_ms in [7_200_000, -7_200_000] {
        let mut world = site(false);
        world.cluster.isolate(&[LONE]);
        world.cut_power(LONE);
        world.cluster.machines[LONE].clock_offset_ms = offset_ms;
        world.switch_on(LONE);
        wait_alone(&mut world);
        let (sensor, mut times) = (connected_at(&mut world, LONE, "sensor"), Vec::new());
        for identifier in [1, 2] {
            times.push(runtime::wall_ms());
            world.request(sensor, &publish(false, 2, "oven", identifier, "99"));
            // A time server answers.
            world.cluster.machines[LONE].clock_offset_ms = 0;
            world.passes(2);
        }
        heal(&mut world);
        let stored = world.records("sensors");
        assert_eq!(stored.len(), 2);
        for (record, time) in stored.iter().zip(times) {
            assert!(record.timestamp.abs_diff(time) < 500, "{record:?} is from {time}");
            assert!(record.headers.iter().all(|(name, _)| !name.contains("local")));
        }
    }
}
