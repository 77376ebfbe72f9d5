//! Single situations of a cut.

use super::client::Client;
use super::scene::Scene;
use crate::delivery::Safeguard;
use crate::rules::settings;
use crate::tests::listener::Listener;
use crate::tests::safeguards::holds_only_with;
use crate::tests::site::{GATEWAYS, connected_at, numbers, publish_at};
use crate::tests::subscribing::subscribe;
use crate::tests::wire::{connect, packet, packets, publish, text};
use crate::tests::world::{World, defaults};
use crate::tests::{CONNACK, DISCONNECT, PUBACK, acks_in};
use std::time::Duration;
use weir_net::runtime;

fn site(acknowledge_alone: bool) -> World {
    let mut world = World::site(GATEWAYS, settings::Mqtt { acknowledge_alone, ..defaults() });
    world.create_topic("other", 1, &[]);
    world
}

pub(super) fn heal(world: &mut World) {
    world.cluster.isolate(&[]);
    world.wait("the cuts are merged", |world| {
        (0..world.cluster.machines.len()).all(|at| world.gateway(at).status().cut.is_none())
    });
    world.passes(2);
}

#[test]
fn any_gateway_delivers_again_within_three_seconds_and_says_what_only_it_has() {
    for at in 0..GATEWAYS {
        let mut world = site(true);
        let mut pump = Listener::subscribed(&mut world, at, "pump", "level");
        let mut far = Listener::subscribed(&mut world, (at + 1) % GATEWAYS, "far", "level");
        let sensor = connected_at(&mut world, at, "sensor");
        world.request(sensor, &publish(false, 2, "level", 1, "0"));
        world.cluster.isolate(&[at]);
        world.send_only(sensor, &publish(false, 2, "level", 2, "1"));
        world.wait_at_most(Duration::from_secs(3), |_| false);
        assert_eq!(acks_in(&world.take(sensor)), [(PUBACK, 2)], "gateway {at}");
        assert_eq!(pump.drain(&mut world), numbers(0..2));
        world.passes(10);
        assert_eq!(
            world.status_at(at).cut.map(|cut| (cut.records, cut.acknowledges)),
            Some((1, true))
        );
        heal(&mut world);
        assert_eq!((world.payloads(), far.drain(&mut world)), (numbers(0..2), numbers(0..2)));
        assert_eq!(pump.drain(&mut world), [""; 0]);
    }
}

#[test]
fn a_merge_over_a_slow_link_does_not_take_round_trips_for_each_partition() {
    let mut world = World::site(GATEWAYS, settings::Mqtt { default_partitions: 24, ..defaults() });
    let mut far = Listener::subscribed(&mut world, 1, "far", "level");
    let sensor = connected_at(&mut world, 0, "sensor");
    world.request(sensor, &publish(false, 2, "level", 1, "0"));
    world.cluster.isolate(&[0]);
    world.passes(5);
    world.send_only(sensor, &publish(false, 0, "level", 0, "1"));
    world.passes(1);
    let (round_trip, healed_at) = (Duration::from_millis(100), runtime::now());
    world.delays().round_trip = round_trip;
    world.cluster.isolate(&[]);
    world.wait("the cut is merged", |world| world.gateway(0).status().cut.is_none());
    let round_trips = runtime::elapsed(healed_at).div_duration_f32(round_trip);
    assert!(round_trips < 48.0, "{round_trips} round trips for 24 partitions");
    assert_eq!(far.drain(&mut world), numbers(0..2));
}

#[test]
fn a_gateway_that_reaches_the_controller_but_not_the_delivery_log_serves_alone() {
    for (at, other) in [(0, 1), (1, 2), (2, 0)] {
        let mut world = site(true);
        let mut pumps = [at, other]
            .map(|at| Listener::subscribed(&mut world, at, &format!("pump-{at}"), &at.to_string()));
        let sensors = [at, other].map(|at| (at, connected_at(&mut world, at, "")));
        // Each gateway looks up the readings' topic with its first publish.
        for (_, sensor) in sensors {
            world.request(sensor, &publish(false, 2, "other", 1, "low"));
        }
        world.cluster.cut(&[(at, other), (other, at)]);
        for (at, sensor) in sensors {
            world.send_only(sensor, &publish(false, 0, &at.to_string(), 0, "high"));
        }
        world.passes(20);
        assert!(pumps.iter_mut().all(|pump| pump.drain(&mut world) == ["high"]), "{at}, {other}");
        heal(&mut world);
        assert_eq!(world.payloads(), ["low", "low", "high", "high"]);
    }
}

#[test]
fn a_publisher_that_waits_for_the_site_is_sent_away_and_its_resends_are_stored_once() {
    let mut world = site(false);
    let mut pump = Listener::subscribed(&mut world, 2, "pump", "level");
    world.cluster.isolate(&[2]);
    world.passes(4);
    for flags in [2, 10] {
        let sensor = world.connection_at(2);
        world.request(sensor, &connect(true, "sensor", false));
        let out = world.request(sensor, &publish(true, flags, "level", 1, "high"));
        assert_eq!(packets(&out), [(DISCONNECT, vec![0x9c])]);
    }
    assert_eq!(pump.drain(&mut world), ["high"]);
    heal(&mut world);
    assert_eq!(world.payloads(), ["high"]);
}

#[test]
fn a_resend_from_before_the_cut_is_not_the_last_word_on_its_topic() {
    for flags in [2, 3] {
        let mut world = site(false);
        let mut pump = Listener::subscribed(&mut world, 0, "pump", "level");
        let sensor = connected_at(&mut world, 0, "sensor");
        world.request(sensor, &publish(false, flags, "level", 9, "first"));
        world.cluster.isolate(&[0]);
        let both =
            |flags| [(1, "old"), (2, "new")].map(|it| publish(false, flags, "level", it.0, it.1));
        for packet in both(flags) {
            world.send_only(sensor, &packet);
            world.wait_at_most(Duration::from_secs(3), |_| false);
        }
        world.wait("the sensor is sent away", |world| world.has_ended(sensor));
        let sensor = connected_at(&mut world, 0, "sensor");
        world.send(sensor, &both(8 | flags).concat());
        heal(&mut world);
        assert_eq!(pump.drain(&mut world).last().unwrap(), "new");
        let retained = Listener::subscribed(&mut world, 1, "late", "level").drain(&mut world);
        assert_eq!(retained, ["new"][..usize::from(flags & 1)]);
    }
}

#[test]
fn a_resent_publish_is_delivered_once_if_only_its_record_reached_the_site() {
    const TOPICS: [&str; 4] = ["level/a", "level/b", "level/c", "level/d"];
    for (at, other) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
        let mut world = site(true);
        let mut pump = Listener::subscribed(&mut world, at, "pump", "level/+");
        let send = |world: &mut World, cart, flags, first: u16| {
            for (id, topic) in (first..).zip(TOPICS) {
                world.send_only(cart, &publish(false, flags, topic, id, &id.to_string()));
            }
            world.passes(1);
        };
        let cart = world.connection_at(at);
        world.request(cart, &connect(false, "cart", false));
        send(&mut world, cart, 4, 1);
        world.cluster.cut(&[(at, other), (other, at)]);
        send(&mut world, cart, 4, 5);
        world.cluster.isolate(&[at]);
        world.passes(10);
        let cart = world.connection_at(other);
        world.request(cart, &connect(false, "cart", false));
        send(&mut world, cart, 12, 5);
        heal(&mut world);
        assert_eq!(pump.drain(&mut world), numbers(1..9), "from {at} to {other}");
    }
}

#[test]
fn a_gateway_that_starts_alone_has_its_sessions_and_retained_messages_also_the_second_time() {
    let mut world = site(true);
    let mut valve = Listener::new("valve");
    valve.connect(&mut world, 2, false);
    valve.subscribe(&mut world, "valve");
    valve.close(&mut world);
    publish_at(&mut world, 0, "valve", &numbers(0..1));
    let boss = connected_at(&mut world, 0, "boss");
    world.request(boss, &publish(false, 3, "mode/a", 1, "auto"));
    world.cluster.isolate(&[2]);
    for (round, modes) in [(1, &["auto"][..]), (2, &["auto", "manual"])] {
        world.cut_power(2);
        world.start(2);
        assert_eq!(Listener::subscribed(&mut world, 2, "panel", "mode/#").drain(&mut world), modes);
        let boss = connected_at(&mut world, 2, "local");
        world.request(boss, &publish(false, 3, "mode/b", 1, "manual"));
        publish_at(&mut world, 2, "valve", &numbers(round..round + 1));
    }
    assert!(valve.connect(&mut world, 2, false));
    assert_eq!(valve.drain(&mut world), numbers(0..3));
    publish_at(&mut world, 0, "valve", &numbers(3..4));
    heal(&mut world);
    assert_eq!(valve.drain(&mut world), numbers(3..4));
    let modes = Listener::subscribed(&mut world, 1, "panel", "mode/#").drain(&mut world);
    assert_eq!(modes, ["auto", "manual"]);
}

#[test]
fn a_shared_subscription_gets_a_message_from_a_cut_once() {
    let mut world = site(true);
    let mut near = Listener::subscribed(&mut world, 2, "near", "$share/g/job");
    let mut far = Listener::subscribed(&mut world, 0, "far", "$share/g/job");
    world.cluster.isolate(&[2]);
    world.passes(15);
    publish_at(&mut world, 2, "job", &numbers(0..2));
    assert_eq!(near.drain(&mut world), numbers(0..2));
    near.close(&mut world);
    publish_at(&mut world, 2, "job", &numbers(2..4));
    heal(&mut world);
    world.passes(10);
    assert_eq!(far.drain(&mut world), numbers(2..4));
}

#[test]
fn the_will_of_a_connection_that_a_device_has_left_behind_does_not_replace_its_new_state() {
    let mut world = site(true);
    let mut panel = Listener::subscribed(&mut world, 0, "panel", "state");
    let will = [text("device"), text("state"), text("offline")].concat();
    let online = |world: &mut World, at| {
        let device = world.connection_at(at);
        let out = world.request(device, &packet(0x10, &[&text("MQTT"), &[4, 0x2e, 0, 0], &will]));
        assert_eq!(packets(&out)[0].0, CONNACK);
        world.request(device, &publish(false, 3, "state", 1, "online"));
        device
    };
    let old = online(&mut world, 2);
    world.cluster.isolate(&[2]);
    world.passes(15);
    online(&mut world, 0);
    world.passes(15);
    world.close(old);
    heal(&mut world);
    assert_eq!(panel.drain(&mut world), ["online", "offline", "online"]);
    assert_eq!(Listener::subscribed(&mut world, 2, "new", "state").drain(&mut world), ["online"]);
}

#[test]
fn a_subscription_at_the_site_gets_no_earlier_reading_from_a_cut() {
    let mut world = site(true);
    world.cluster.isolate(&[2]);
    world.passes(15);
    publish_at(&mut world, 2, "a", &numbers(0..1));
    world.passes(1);
    let mut listener = Listener::subscribed(&mut world, 0, "late", "a");
    publish_at(&mut world, 2, "a", &numbers(1..2));
    heal(&mut world);
    assert_eq!(listener.drain(&mut world), numbers(1..2));
}

#[test]
fn a_new_subscriber_does_not_get_a_retained_publish_again_when_its_entry_arrives() {
    holds_only_with(Safeguard::Exclusions, || {
        let mut world = site(false);
        let _other = Listener::subscribed(&mut world, 0, "other", "count");
        let meter = connected_at(&mut world, 1, "meter");
        world.request(meter, &publish(false, 3, "count", 1, "0"));
        // The copies are stored, and their entries wait for that response.
        world.cluster.machines[1].delays.produce_responses = true;
        let burst = [2, 3].map(|id| publish(false, 3, "count", id, &(id - 1).to_string()));
        world.send(meter, &burst.concat());
        let mut listener = Listener::new("new");
        listener.connect(&mut world, 0, true);
        world.send_only(listener.at.unwrap().1, &subscribe(false, 9, "count", 1));
        world.passes(1);
        world.cluster.machines[1].delays.produce_responses = false;
        world.request(meter, &publish(false, 3, "count", 4, "3"));
        listener.drain(&mut world) == numbers(2..4)
    });
}

/// A sensor publishes at a gateway that does not acknowledge, resends at another, and goes on.
fn moves_during_a_cut() -> bool {
    let mut scene = Scene::new(1, false);
    let topic = Scene::topic(GATEWAYS, "state");
    let step = |scene: &mut Scene, gateway, qos| {
        scene.sensors[GATEWAYS].connect(&mut scene.world, gateway);
        scene.until("it is connected", |it| it.sensors[GATEWAYS].at.is_some());
        scene.passes_ms(1_000);
        assert!(scene.sensors[GATEWAYS].publish(&mut scene.world, &topic, qos, true));
        scene.passes_ms(1_000);
    };
    step(&mut scene, 2, 1);
    scene.isolate(&[2]);
    scene.passes_ms(15_000);
    step(&mut scene, 2, 0);
    step(&mut scene, 2, 2);
    step(&mut scene, 0, 1);
    scene.heal();
    assert!(scene.sensors.iter().all(Client::is_idle));
    scene.check().inspect_err(|why| println!("{why}")).is_ok()
}

#[test]
fn the_checker_notices_each_missing_safeguard_of_a_merge() {
    for safeguard in [Safeguard::Exclusions, Safeguard::Conflicts, Safeguard::Duplicates] {
        holds_only_with(safeguard, moves_during_a_cut);
    }
}

/// On a site of five, two gateways have no replica of the delivery log. One whose replica is behind
/// is in the same position.
#[test]
fn a_resend_is_not_delivered_again_by_a_gateway_whose_replica_lacks_the_original() {
    for at in 0..5 {
        let mut world = World::site(5, settings::Mqtt { acknowledge_alone: true, ..defaults() });
        let mut pump = Listener::subscribed(&mut world, at, "pump", "level");
        let send = |world: &mut World, gateway, flags| {
            let cart = world.connection_at(gateway);
            world.request(cart, &connect(false, "cart", false));
            world.request(cart, &publish(false, flags, "level", 1, "high"));
        };
        send(&mut world, (at + 1) % 5, 4);
        assert_eq!(pump.drain(&mut world), ["high"]);
        world.cluster.isolate(&[at]);
        world.passes(4);
        send(&mut world, at, 12);
        heal(&mut world);
        assert_eq!(pump.drain(&mut world), [""; 0], "at gateway {at}");
        assert_eq!(world.payloads(), ["high"]);
    }
}

#[test]
fn a_message_that_is_logged_during_a_merge_is_not_followed_by_an_older_one() {
    // With the longer round trip, each step of the merge takes seconds.
    for (round_trip_ms, pause_ms) in [(50, 20), (1_500, 400)] {
        publish_during_a_merge(
            Duration::from_millis(round_trip_ms),
            Duration::from_millis(pause_ms),
        );
    }
}

fn publish_during_a_merge(round_trip: Duration, pause: Duration) {
    holds_only_with(Safeguard::MergeRace, || {
        let mut world = site(true);
        let mut pump = Listener::subscribed(&mut world, 0, "pump", "level/+");
        let level =
            |id: u16, age| publish(false, 2, &format!("level/{id}"), id, &format!("{age} {id}"));
        world.cluster.isolate(&[2]);
        world.passes(15);
        let cart = connected_at(&mut world, 2, "cart");
        (1..=300).for_each(|id| _ = world.request(cart, &level(id, "old")));
        world.close(cart);
        let cart = connected_at(&mut world, 0, "cart");
        world.cluster.machines[2].delays.round_trip = round_trip;
        world.cluster.isolate(&[]);
        world.wait_closely(Duration::from_secs(10), |world| {
            world.gateway(2).status().cut.is_none_or(|cut| cut.merging)
        });
        for id in 1..=300 {
            world.send_only(cart, &level(id, "new"));
            world.wait_at_most(pause, |_| false);
        }
        world.cluster.machines[2].delays.round_trip = Duration::ZERO;
        heal(&mut world);
        let got = pump.drain(&mut world);
        let position = |age, id| got.iter().position(|it| *it == format!("{age} {id}"));
        assert!(position("old", 1).is_none() && position("old", 300).is_some(), "{got:?}");
        assert_eq!(world.gateway(2).status().superseded, 600 - got.len() as u64);
        (1..=300).all(|id| position("old", id) < position("new", id))
    });
}

#[test]
fn a_session_is_found_in_a_replica_that_was_compacted_before_the_merge() {
    holds_only_with(Safeguard::Replicas, || {
        let mut world = site(true);
        let mut cart = Listener::new("cart");
        cart.connect(&mut world, 0, false);
        cart.subscribe(&mut world, "orders");
        world.passes(2);
        world.cluster.isolate(&[2]);
        world.passes(15);
        assert!(cart.connect(&mut world, 1, false));
        cart.close(&mut world);
        // The replicas catch up, but the merge makes no progress.
        world.cluster.machines[2].delays.produce_requests = true;
        world.cluster.isolate(&[]);
        world.passes(10);
        // Each replica of the old gateway's topic gets enough records to be compacted.
        let mut other = Listener::new("other");
        for round in 0..1_000 {
            other.connect(&mut world, 0, round % 2 == 0);
            other.close(&mut world);
        }
        world.passes(120);
        world.cluster.isolate(&[2]);
        world.passes(4);
        world.cluster.machines[2].delays.produce_requests = false;
        let is_present = cart.connect(&mut world, 2, false);
        heal(&mut world);
        publish_at(&mut world, 0, "orders", &numbers(0..1));
        world.passes(1);
        is_present && cart.drain(&mut world) == numbers(0..1)
    });
}

#[test]
fn a_gateway_without_a_replica_sends_the_retained_messages_after_its_merge() {
    let is_served = |at: usize| {
        let mut world = World::site(5, defaults());
        let boss = connected_at(&mut world, at, "boss");
        world.request(boss, &publish(false, 3, "mode", 1, "auto"));
        world.passes(1);
        world.cluster.isolate(&[at]);
        world.passes(5);
        world.cut_power(at);
        world.start(at);
        let mut panel = Listener::subscribed(&mut world, at, "panel", "mode");
        heal(&mut world);
        panel.drain(&mut world) == ["auto"]
    };
    holds_only_with(Safeguard::UnknownRetained, || (0..5).all(is_served));
}
