//! Sources are added, changed and removed, and the others keep their connections.

use crate::rules::settings;
use crate::tests::site::GATEWAYS;
use crate::tests::sources::{accept_source, packets, settings};
use crate::tests::subscribing::{message, puback};
use crate::tests::wire::{packet, publish};
use crate::tests::world::{Device, World, defaults};
use crate::tests::{DISCONNECT, PUBACK, connected};

const SUBSCRIBE: u8 = 0x82;

/// The source `z`, which subscribes to these filters and forwards `up`.
fn both_ways(filters: &[&str]) -> settings::Mqtt {
    let mut settings = settings("3.1.1", filters);
    settings.source[0].publish = vec!["up".into()];
    settings
}

fn names(world: &mut World) -> Vec<(String, bool)> {
    world.status().sources.into_iter().map(|it| (it.name, it.connected)).collect()
}

fn payloads(sent: &[(u8, Vec<u8>)]) -> Vec<String> {
    sent.iter().filter(|it| it.0 >> 4 == 3).map(|it| message(it).3).collect()
}

fn grant(world: &mut World, broker: Device, sent: &[(u8, Vec<u8>)]) {
    for (_, body) in sent.iter().filter(|it| it.0 == SUBSCRIBE) {
        world.send(broker, &packet(0x90, &[&body[..2], &[1]]));
    }
}

#[test]
fn the_first_source_is_added_and_forwards_what_is_published_after_the_reload() {
    for count in [1, GATEWAYS] {
        let mut world = World::site(count, defaults());
        let meter = connected(&mut world, false, "meter");
        world.reload(both_ways(&["down"]));
        world.request(meter, &publish(false, 2, "up", 1, "reading"));
        let (broker, mut sent) = accept_source(&mut world, false, false);
        world.passes(1);
        sent.extend(packets(&world.run(broker)));
        assert_eq!(payloads(&sent), ["reading"]);
        grant(&mut world, broker, &sent);
        world.request(broker, &publish(false, 2, "down", 1, "command"));
        world.passes(1);
        assert_eq!(world.payloads(), ["reading", "command"]);
    }
}

#[test]
fn an_unchanged_source_keeps_its_connection_and_its_status_while_others_come_and_go() {
    let mut world = World::with(both_ways(&["down"]));
    let (broker, sent) = accept_source(&mut world, false, false);
    grant(&mut world, broker, &sent);
    for others in [&["a", "b"][..], &["b"], &["c", "b"], &[]] {
        let mut wanted = settings::Mqtt { receive_maximum: 5, ..both_ways(&["down"]) };
        let other = |name: &&str| settings::Source {
            name: (*name).into(),
            ..settings("5", &["other"]).source.remove(0)
        };
        wanted.source.splice(..0, others.iter().map(other));
        world.reload(wanted);
        let out = world.send(broker, &publish(false, 2, "down", 7, "x"));
        assert_eq!(packets(&out), [(PUBACK, vec![0, 7])]);
        let others = others.iter().map(|name| (name.to_string(), false));
        assert_eq!(names(&mut world), Vec::from_iter(others.chain([("z".into(), true)])));
    }
    let status = world.status().sources.remove(0);
    assert_eq!((status.messages, status.reconnects), (4, 0));
}

#[test]
fn a_changed_source_finishes_its_exchanges_and_requests_only_the_new_filter() {
    let mut world = World::with(both_ways(&["a"]));
    let meter = connected(&mut world, false, "meter");
    let (broker, sent) = accept_source(&mut world, false, false);
    grant(&mut world, broker, &sent);
    world.request(meter, &publish(false, 2, "up", 1, "first"));
    let (_, _, identifier, _) = message(&packets(&world.run(broker))[0]);
    let done = world.gateway(0).reload(&both_ways(&["a", "b"]));
    world.settle();
    let out = world.send(broker, &[publish(false, 2, "a", 7, "x"), puback(identifier)].concat());
    assert_eq!(packets(&out), [(PUBACK, vec![0, 7]), (DISCONNECT, vec![])]);
    world.request(meter, &publish(false, 2, "up", 1, "second"));
    world.close(broker);
    world.wait("the reload ends", |_| done.is_closed());
    let (_, sent) = accept_source(&mut world, false, true);
    assert_eq!(payloads(&sent), ["second"]);
    let requested = sent.iter().filter(|it| it.0 == SUBSCRIBE).map(|it| it.1[4]);
    assert_eq!(requested.collect::<Vec<_>>(), b"b");
    assert_eq!(world.status().sources[0].messages, 1);
}

#[test]
fn a_removed_source_keeps_its_queue_for_a_day() {
    for (hours, wanted) in [(23, &["before", "after"][..]), (25, &[])] {
        let mut world = World::with(both_ways(&[]));
        let meter = connected(&mut world, false, "meter");
        let (broker, _) = accept_source(&mut world, false, false);
        world.close(broker);
        world.skips(48 * 3_600);
        world.request(meter, &publish(false, 2, "up", 1, "before"));
        world.reload(defaults());
        assert_eq!(names(&mut world), []);
        world.request(meter, &publish(false, 2, "up", 1, "after"));
        world.skips(hours * 3_600);
        world.passes(2);
        world.reload(both_ways(&[]));
        assert_eq!(payloads(&accept_source(&mut world, false, true).1), wanted);
    }
}
