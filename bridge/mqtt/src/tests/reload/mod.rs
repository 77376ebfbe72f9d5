//! New settings take effect while clients stay connected: rules and limits here, [`downlinks`] and
//! [`sources`] in their modules.

mod downlinks;
mod sources;

use super::listener::Listener;
use super::site::{GATEWAYS, connected_at, numbers};
use super::users::{Permissions, login};
use super::wire::{Connect, Will, connect, packet, packets, publish, pubrel, text};
use super::world::{World, defaults};
use super::{CONNACK, DISCONNECT, PUBACK, PUBCOMP, PUBREC, acks_in, connected};
use crate::delivery::LOG;
use crate::rules::settings;
use weir_packet::reason;

fn with_rule(topic: &str) -> settings::Mqtt {
    let (filter, topic) = ("plant/{line}".into(), topic.into());
    let rule = settings::Rule { filter, topic, partitions: 1, ..settings::Rule::default() };
    settings::Mqtt { rule: vec![rule], ..defaults() }
}

fn heal(world: &mut World) {
    world.cluster.isolate(&[]);
    world.wait("the cut is merged", |world| world.gateway(0).status().cut.is_none());
    world.passes(3);
}

fn cut_off_first_gateway(world: &mut World) {
    world.cluster.isolate(&[0]);
    world.wait("it serves alone", |world| world.gateway(0).status().cut.is_some());
    world.passes(10);
}

#[test]
fn a_rule_changes_under_publishes_in_flight_and_no_will_is_published() {
    for count in [1, GATEWAYS] {
        let mut world = World::site(count, with_rule("plant"));
        let mut listener = Listener::subscribed(&mut world, count - 1, "listener", "#");
        let will = Will { topic: "status".into(), payload: "offline".into(), delay: 0 };
        let will = Some(&will);
        let hello = Connect { name: "meter", v5: false, is_clean: false, receive_maximum: 0, will };
        let meter = world.connection();
        world.request(meter, &hello.encode());
        let send = |world: &mut World, number: u16| {
            world.send(meter, &publish(false, 4, "plant/a", number, &(number - 1).to_string()))
        };
        let mut out = send(&mut world, 1);
        world.delays().produce_requests = true;
        assert_eq!(send(&mut world, 2), b"");
        let done = world.gateway(0).reload(&with_rule("works"));
        world.settle();
        out.extend(send(&mut world, 3));
        world.delays().produce_requests = false;
        world.wait("the reload ends", |_| done.is_closed());
        world.passes(2);
        out.extend(world.run(meter));
        assert_eq!(acks_in(&out), [(PUBREC, 1), (PUBREC, 2), (PUBREC, 3)]);
        assert_eq!(acks_in(&world.request(meter, &pubrel(2))), [(PUBCOMP, 2)]);
        assert_eq!([world.values("plant"), world.values("works")], [numbers(0..2), numbers(2..3)]);
        assert_eq!(listener.drain(&mut world), numbers(0..3));
        assert_eq!(world.values("sensors"), [""; 0]);
    }
}

#[test]
fn a_new_rule_has_its_topic_and_its_partition_count_before_the_first_message() {
    let mut world = World::with(with_rule("plant"));
    for partitions in [8, 2] {
        let mut settings = with_rule("works");
        settings.rule[0].partitions = partitions;
        world.reload(settings);
        assert_eq!(world.partitions_count("works"), partitions as i32);
        world.delete_topic("works");
    }
}

#[test]
fn existing_topics_count_towards_the_limit_of_a_new_rule_and_stay_in_use() {
    let mut world = World::new();
    ["line-a", "line-b"].iter().for_each(|topic| world.create_topic(topic, 1, &[]));
    let meter = connected(&mut world, false, "meter");
    world.reload(settings::Mqtt { topics_max: 1, ..with_rule("line-{line}") });
    for line in ["c", "a", "b"] {
        world.request(meter, &publish(false, 2, &format!("plant/{line}"), 1, line));
    }
    let stored = ["line-a", "line-b", "sensors"].map(|topic| world.values(topic).concat());
    assert_eq!(stored, ["a", "b", "c"]);
}

#[test]
fn an_acl_on_the_topic_of_a_new_rule_applies_to_a_connected_client() {
    let mut world = World::with(with_rule("plant"));
    let acls = &["allow root all kafka:kafka-cluster", "allow * all #", "deny bob all kafka:vault"];
    world.set_permissions(&Permissions { anonymous: true, users: &["root", "bob"], acls });
    let bob = world.connection();
    world.request(bob, &login(false, "bob", true, Some("bob"), Some(b"bob")));
    // The decision is cached from its second use on.
    (0..3).for_each(|_| _ = world.request(bob, &publish(false, 2, "plant/a", 1, "allowed")));
    world.reload(with_rule("vault"));
    world.request(bob, &publish(false, 2, "plant/a", 1, "denied"));
    assert_eq!((world.values("plant").len(), world.values("vault").len()), (3, 0));
}

#[test]
fn lower_limits_apply_to_new_connections_and_end_no_old_one() {
    let mut world = World::new();
    let [old_v5, old_v4] = [true, false].map(|v5| connected(&mut world, v5, &v5.to_string()));
    world.reload(settings::Mqtt {
        connections_max: 3,
        receive_maximum: 1,
        topic_alias_maximum: 0,
        packet_bytes_max: 300,
        ..defaults()
    });
    world.passes(5);
    let large = "x".repeat(1_000);
    let with_alias = packet(0x32, &[&text("a"), &[0, 3], &[3, 35, 0, 9], b"alias"]);
    let burst = [publish(true, 2, "a", 1, &large), publish(true, 2, "a", 2, "b"), with_alias];
    let out = world.request(old_v5, &burst.concat());
    assert_eq!(acks_in(&out), [(PUBACK, 1), (PUBACK, 2), (PUBACK, 3)]);
    let burst = [publish(false, 4, "a", 1, &large), publish(false, 4, "a", 2, "c")];
    assert_eq!(acks_in(&world.request(old_v4, &burst.concat())), [(PUBREC, 1), (PUBREC, 2)]);
    // Only MQTT 5 was promised a packet size.
    assert_eq!(world.payloads(), [&large, "b", "alias", "", "c"]);
    let new = connected(&mut world, true, "new");
    let surplus = world.connection();
    let out = world.request(surplus, &connect(true, "surplus", true));
    assert_eq!((out[0], out[3]), (CONNACK, reason::QUOTA_EXCEEDED));
    let out = packets(&world.request(new, &publish(true, 2, "a", 1, &large)));
    assert_eq!((out[0].0, out[0].1[0]), (DISCONNECT, reason::PACKET_TOO_LARGE));
}

#[test]
fn a_connected_session_gets_a_longer_expiry_and_a_longer_queue() {
    let short = settings::Mqtt { session_expiry_max: 20, session_queue_seconds: 20, ..defaults() };
    let mut world = World::with(short);
    let mut listener = Listener::new("listener");
    listener.connect(&mut world, 0, false);
    listener.subscribe(&mut world, "a");
    world.reload(settings::Mqtt { session_queue_seconds: 900, ..defaults() });
    let client = world.client();
    let retention = world.block_on(client.topic_config(LOG, "retention.ms")).unwrap();
    assert_eq!(retention.as_deref(), Some("900000"));
    listener.close(&mut world);
    let meter = connected(&mut world, false, "meter");
    world.request(meter, &publish(false, 2, "a", 1, "kept"));
    world.passes(100);
    assert!(listener.connect(&mut world, 0, false));
    assert_eq!(listener.drain(&mut world), ["kept"]);
}

#[test]
fn a_gateway_that_is_cut_off_takes_a_new_rule_and_starts_and_stops_acknowledging() {
    let mut world = World::site(GATEWAYS, with_rule("plant"));
    let mut far = Listener::subscribed(&mut world, 1, "far", "plant/#");
    let meter = connected_at(&mut world, 0, "meter");
    cut_off_first_gateway(&mut world);
    let send = |world: &mut World, number: u16| {
        world.send_only(meter, &publish(false, 2, "plant/a", number, &(number - 1).to_string()));
        world.passes(1);
        acks_in(&world.take(meter))
    };
    assert_eq!(send(&mut world, 1), []);
    world.reload(settings::Mqtt { acknowledge_alone: true, ..with_rule("works") });
    assert_eq!(send(&mut world, 2), [(PUBACK, 1), (PUBACK, 2)]);
    assert!(world.status().cut.is_some_and(|cut| cut.acknowledges));
    world.reload(with_rule("works"));
    assert_eq!(send(&mut world, 3), []);
    heal(&mut world);
    assert_eq!([world.values("plant"), world.values("works")], [numbers(0..1), numbers(1..3)]);
    assert_eq!(far.drain(&mut world), numbers(0..3));
}
