//! A site in which one gateway's clock is wrong.

use super::endings::retain;
use super::listener::Listener;
use super::site::{GATEWAYS, numbers, publish_at};
use super::world::{World, defaults};

/// Sites with one clock that is two hours fast or slow, each with the index of that gateway.
fn sites() -> impl Iterator<Item = (World, usize)> {
    (0..GATEWAYS).flat_map(|at| [(at, 7_200_000), (at, -7_200_000)]).map(|(at, offset_ms)| {
        println!("the clock of gateway {at} is off by {offset_ms} ms");
        let mut world = World::site(GATEWAYS, defaults());
        world.cluster.machines[at].clock_offset_ms = offset_ms;
        world.passes(1);
        (world, at)
    })
}

#[test]
fn a_retained_message_lasts_until_its_expiry() {
    for (mut world, wrong) in sites() {
        assert!(retain(&mut world, "mode", 40));
        for (name, expected) in [("early", &["mode"][..]), ("late", &[])] {
            world.passes(25);
            let mut panel = Listener::subscribed(&mut world, wrong, name, "mode");
            assert_eq!(panel.drain(&mut world), expected);
        }
    }
}

#[test]
fn a_replay_has_the_messages_of_the_other_gateways() {
    for (mut world, wrong) in sites() {
        publish_at(&mut world, (wrong + 1) % GATEWAYS, "level", &numbers(0..3));
        world.passes(5);
        let mut panel = Listener::subscribed(&mut world, wrong, "panel", "$replay/1h/level");
        assert_eq!(panel.drain(&mut world), numbers(0..3));
    }
}

/// The first gateway adopts the sessions of one that is down, and deletes them in that one's topic.
#[test]
fn a_gateway_that_starts_alone_does_not_take_the_time_of_a_wrong_clock() {
    for (mut world, _) in sites().filter(|(_, wrong)| *wrong != 2) {
        let mut valve = Listener::new("valve");
        valve.connect(&mut world, 2, false);
        world.cut_power(2);
        world.passes(20);
        world.start(2);
        world.passes(10);
        assert!(retain(&mut world, "mode", 250));
        world.passes(1);
        world.cluster.isolate(&[2]);
        world.cut_power(2);
        world.start(2);
        let mut panel = Listener::subscribed(&mut world, 2, "panel", "mode");
        assert_eq!(panel.drain(&mut world), ["mode"]);
    }
}
