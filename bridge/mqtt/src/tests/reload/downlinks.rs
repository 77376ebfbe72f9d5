//! Downlinks are added, changed and removed, and each command is sent once.

use super::{cut_off_first_gateway, heal};
use crate::rules::settings;
use crate::tests::listener::Listener;
use crate::tests::site::{GATEWAYS, numbers};
use crate::tests::world::{World, defaults};

/// Settings with downlinks, each given by its Kafka topic and its MQTT topic.
fn with(downlinks: &[(&str, &str)]) -> settings::Mqtt {
    let downlink = |(topic, to): &(&str, &str)| settings::Downlink {
        topic: (*topic).into(),
        to: (*to).into(),
        ..settings::Downlink::default()
    };
    settings::Mqtt { downlink: downlinks.iter().map(downlink).collect(), ..defaults() }
}

fn received(world: &mut World, listener: &mut Listener) -> Vec<String> {
    world.passes(3);
    listener.drain(world)
}

#[test]
fn a_downlink_sends_what_is_written_between_its_addition_and_its_removal() {
    for count in [1, GATEWAYS] {
        let mut world = World::site(count, defaults());
        let mut valve = Listener::subscribed(&mut world, count - 1, "valve", "valve");
        for _ in 0..2 {
            world.write("commands", "", "before", &[]);
            world.reload(with(&[("commands", "valve")]));
            world.write("commands", "", "during", &[]);
            assert_eq!(received(&mut world, &mut valve), ["during"]);
            world.reload(defaults());
            world.write("commands", "", "after", &[]);
            assert_eq!(received(&mut world, &mut valve), [""; 0]);
        }
    }
}

#[test]
fn a_changed_downlink_resumes_at_its_position_and_another_is_not_disturbed() {
    for count in [1, GATEWAYS] {
        let mut world = World::site(count, defaults());
        ["pumps", "valves"].iter().for_each(|topic| world.create_topic(topic, 1, &[]));
        world.reload(with(&[("pumps", "pump"), ("valves", "valve/0")]));
        let mut pump = Listener::subscribed(&mut world, 0, "pump", "pump");
        let mut valve = Listener::subscribed(&mut world, count - 1, "valve", "valve/+");
        for (number, command) in numbers(0..6).iter().enumerate() {
            world.settings =
                with(&[("pumps", "pump"), (["valv*", "valves"][number % 2], "valve/1")]);
            // The gateways of a site differ for a while.
            world.reload_at(number % count);
            ["pumps", "valves"].iter().for_each(|topic| world.write(topic, "", command, &[]));
        }
        assert_eq!(received(&mut world, &mut pump), numbers(0..6));
        while valve.listen(&mut world, true) {}
        assert!(valve.got.iter().all(|(topic, _)| topic == "valve/1"), "{:?}", valve.got);
        assert_eq!(valve.drain(&mut world), numbers(0..6));
    }
}

#[test]
fn a_downlink_moves_between_gateways_as_they_gain_and_lose_it() {
    let mut world = World::site(GATEWAYS, defaults());
    world.create_topic("commands", 1, &[]);
    let mut valve = Listener::subscribed(&mut world, 1, "valve", "valve");
    let steps = [(2, true), (1, true), (0, true), (0, false), (2, false), (0, true), (1, false)];
    for (number, (gateway, has_it)) in steps.into_iter().enumerate() {
        world.settings = if has_it { with(&[("commands", "valve")]) } else { defaults() };
        world.reload_at(gateway);
        world.write("commands", "", &(2 * number).to_string(), &[]);
        world.passes_ms(700 * number as u64);
        world.write("commands", "", &(2 * number + 1).to_string(), &[]);
    }
    assert_eq!(received(&mut world, &mut valve), numbers(0..2 * steps.len()));
}

#[test]
fn a_command_for_a_new_downlink_survives_a_power_cut_even_for_a_clean_session() {
    let mut world = World::new();
    world.write("commands", "", "old", &[]);
    let mut valve = Listener::subscribed(&mut world, 0, "valve", "valve");
    world.reload(with(&[("commands", "valve")]));
    world.write("commands", "", "new", &[]);
    valve.listen(&mut world, false);
    world.restart();
    let mut valve = Listener::subscribed(&mut world, 0, "valve", "valve");
    assert_eq!(received(&mut world, &mut valve), ["new"]);
}

#[test]
fn a_downlink_that_is_added_during_a_cut_serves_both_sides_once_it_is_merged() {
    let mut world = World::site(GATEWAYS, defaults());
    world.write("commands", "", "old", &[]);
    let mut near = Listener::subscribed(&mut world, 0, "near", "valve");
    cut_off_first_gateway(&mut world);
    let mut far = Listener::subscribed(&mut world, 1, "far", "valve");
    world.reload(with(&[("commands", "valve")]));
    heal(&mut world);
    world.write("commands", "", "new", &[]);
    assert_eq!(received(&mut world, &mut near), ["new"]);
    assert_eq!(received(&mut world, &mut far), ["new"]);
}
