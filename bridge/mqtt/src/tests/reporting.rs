//! Tests that the status shows refused clients, and messages that are dropped or stuck.

use super::backlog::{offline, publish_all};
use super::permissions::{self, log_in};
use super::sources::{self, accept_source};
use super::subscribing::subscribe;
use super::users::Permissions;
use super::wire::{EXPIRY, connect, packet, packets, publish};
use super::world::{World, defaults};
use super::{PUBACK, connected};
use crate::rules::settings;

/// The refused clients, and whether a limit keeps each out.
fn refused(world: &mut World) -> Vec<(String, bool)> {
    world.status().refused_clients.into_iter().map(|it| (it.client_id, it.at_limit)).collect()
}

#[test]
fn a_refused_client_is_listed_until_it_connects_or_stops_trying() {
    let mut world = World::with(settings::Mqtt { connections_max: 1, ..defaults() });
    let first = connected(&mut world, false, "first");
    for name in ["pump", "valve"] {
        let device = world.connection();
        assert_eq!(packets(&world.request(device, &connect(false, name, true)))[0].1, [0, 3]);
        world.close(device);
    }
    assert!(refused(&mut world).contains(&("pump".into(), true)));
    world.close(first);
    assert!(refused(&mut world).contains(&("pump".into(), false)));
    connected(&mut world, false, "pump");
    assert_eq!(refused(&mut world), [("valve".into(), true)]);
    world.skips(150);
    assert_eq!(refused(&mut world), []);
}

#[test]
fn an_explicit_denial_is_told_apart_from_a_missing_permission() {
    let acls = ["allow ann all plant/#", "deny bob write plant/discovery"];
    let mut world = permissions::world(&Permissions { acls: &acls, ..permissions::SITE });
    let bob = log_in(&mut world, false, "b", "bob");
    for (topic, expected) in [("plant/discovery", (1, 0)), ("plant/level", (2, 1))] {
        world.send(bob, &publish(false, 0, topic, 0, "21"));
        let status = world.status();
        assert_eq!((status.publishes_denied, status.publishes_unpermitted), expected);
    }
}

#[test]
fn a_shared_subscription_is_reported_while_no_member_may_read_its_messages() {
    let mut world = permissions::world(&permissions::SITE);
    let [ann, bob] = ["ann", "bob"].map(|user| log_in(&mut world, false, user, user));
    world.request(bob, &subscribe(false, 9, "$share/g/plant/#", 0));
    world.send(ann, &publish(false, 2, "plant/closed", 1, "21"));
    for _ in 0..20 {
        world.passes_ms(330);
        assert_eq!(world.status().groups_withheld, 1);
    }
    world.request(ann, &subscribe(false, 9, "$share/g/plant/#", 0));
    world.passes(5);
    assert_eq!(world.status().groups_withheld, 0);
}

#[test]
fn the_messages_of_a_session_that_the_gateway_expires_are_counted() {
    let mut world = World::with(settings::Mqtt { session_expiry_max: 30, ..defaults() });
    offline(&mut world, "valve", "valve", 1);
    offline(&mut world, "idle", "other", 1);
    publish_all(&mut world, 2, "valve", &["open", "close"]);
    world.passes(35);
    let status = world.status();
    assert_eq!((status.sessions, status.overtaken), (0, 2));
    assert_eq!(status.overtaken_clients, [("valve".into(), 2)]);
}

#[test]
fn a_session_that_expires_as_its_client_asked_has_lost_nothing() {
    for session_expiry_max in [EXPIRY, EXPIRY + 1] {
        let mut world = World::with(settings::Mqtt { session_expiry_max, ..defaults() });
        offline(&mut world, "phone", "news", 1);
        publish_all(&mut world, 2, "news", &["one", "two"]);
        world.restart();
        world.skips(u64::from(EXPIRY) + 5);
        world.passes(2);
        let status = world.status();
        assert_eq!((status.sessions, status.overtaken), (0, 0), "{session_expiry_max}");
    }
}

#[test]
fn a_publish_that_waits_for_its_topic_to_be_created_is_reported() {
    let default_topic = "plant_a".into();
    let mut world = World::without_mqtt(1, settings::Mqtt { default_topic, ..defaults() });
    // The two names collide.
    world.create_topic("plant.a", 1, &[]);
    world.start_mqtt();
    let device = connected(&mut world, false, "sensor");
    world.send(device, &publish(false, 2, "level", 1, "21"));
    world.passes(35);
    assert!(world.status().waiting.unwrap().seconds >= 35);
    world.delete_topic("plant.a");
    world.passes(3);
    assert_eq!(world.status().waiting.unwrap().seconds, 0);
}

#[test]
fn a_broker_that_accepts_no_messages_is_reported_until_it_does() {
    let mut settings = sources::settings("5", &[]);
    (settings.source[0].topics, settings.source[0].keep_alive) = (vec!["# out 1".into()], 600);
    let mut world = World::with(settings);
    let (broker, _) = accept_source(&mut world, true, false);
    world.passes(40);
    publish_all(&mut world, 2, "level", &["21"]);
    assert!(!world.status().sources[0].stuck);
    world.passes(31);
    assert!(world.status().sources[0].stuck);
    let identifier = packets(&world.run(broker))[0].1[7..9].to_vec();
    world.send(broker, &packet(PUBACK, &[&identifier]));
    assert!(!world.status().sources[0].stuck);
}

#[test]
fn a_broker_that_grants_only_qos_0_is_reported() {
    for granted in [0, 1] {
        let mut world = World::with(sources::settings("3.1.1", &["a"]));
        let (broker, sent) = accept_source(&mut world, false, false);
        world.send(broker, &packet(0x90, &[&sent[0].1[..2], &[granted]]));
        assert_eq!(world.status().sources[0].downgraded, granted == 0);
    }
}
