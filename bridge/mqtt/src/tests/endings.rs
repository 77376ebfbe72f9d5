//! The end of shared subscriptions and of retained messages, on one gateway and on a site.

use super::connected;
use super::listener::Listener;
use super::sharing::NAME;
use super::site::publish_at;
use super::wire::{packet, packets, text};
use super::world::{World, defaults};
use crate::delivery::RETAINED;
use crate::ingest::Record;
use crate::rules::settings;

/// A standalone gateway and a site, each with the index of its last gateway.
fn worlds() -> impl Iterator<Item = (World, usize)> {
    let settings = || settings::Mqtt { retained_max: 2, ..defaults() };
    [1, 3].into_iter().map(move |count| (World::site(count, settings()), count - 1))
}

fn member(world: &mut World, gateway: usize, name: &str, is_clean: bool) -> Listener {
    let mut member = Listener::new(name);
    member.connect(world, gateway, is_clean);
    member.subscribe(world, NAME);
    member
}

/// Unsubscribes all members at the same time, and waits for their UNSUBACKs.
fn unsubscribe(world: &mut World, members: &[Listener]) {
    let devices = || members.iter().map(|member| member.at.unwrap().1);
    devices().for_each(|it| world.send_only(it, &packet(0xa2, &[&[0, 7], &text(NAME)])));
    devices().for_each(|it| assert_eq!(packets(&world.request(it, &[])), [(0xb0, vec![0, 7])]));
}

/// Publishes a retained message with an expiry, and returns whether it was accepted.
pub(super) fn retain(world: &mut World, topic: &str, seconds: u8) -> bool {
    let device = connected(world, true, "app");
    let publish = packet(0x33, &[&text(topic), &[0, 1, 5, 2, 0, 0, 0, seconds], topic.as_bytes()]);
    packets(&world.request(device, &publish))[0].1.get(2) < Some(&0x80)
}

#[test]
fn a_shared_subscription_ends_with_its_last_unsubscribe() {
    for (mut world, last) in worlds() {
        let members = [member(&mut world, 0, "a", false), member(&mut world, last, "b", false)];
        unsubscribe(&mut world, &members);
        for restarts in [true, false, false] {
            publish_at(&mut world, 0, "job/a", &["old".into()]);
            let mut next = member(&mut world, last, "next", true);
            publish_at(&mut world, 0, "job/a", &["new".into()]);
            world.passes(2);
            assert_eq!(next.drain(&mut world), ["new"]);
            unsubscribe(&mut world, &[next]);
            if restarts {
                world.cut_power(last);
                world.start(last);
            }
        }
    }
}

#[test]
fn a_shared_subscription_stays_for_a_member_that_is_offline_or_at_another_gateway() {
    for is_online in [true, false] {
        for (mut world, last) in worlds() {
            let mut stays = member(&mut world, last, "stays", is_online);
            let leaves = member(&mut world, 0, "leaves", true);
            if !is_online {
                stays.close(&mut world);
            }
            world.passes(3);
            unsubscribe(&mut world, &[leaves]);
            publish_at(&mut world, 0, "job/a", &["kept".into()]);
            if !is_online {
                stays.connect(&mut world, last, false);
            }
            world.passes(5);
            assert_eq!(stays.drain(&mut world), ["kept"]);
        }
    }
}

#[test]
fn an_expired_retained_message_is_deleted_and_stops_counting() {
    for (mut world, last) in worlds() {
        assert!(retain(&mut world, "renewed", 5) && retain(&mut world, "renewed", 250));
        for (topic, restarts) in [("a", false), ("b", true)] {
            assert!(retain(&mut world, topic, 5) && !retain(&mut world, "third", 5));
            if restarts {
                world.cut_power(0);
                world.start(0);
            }
            world.passes(20);
            assert_eq!(world.status_at(last).retained, 1);
            assert_eq!(world.records(RETAINED).last().unwrap().value, None);
        }
    }
}

#[test]
fn a_late_tombstone_does_not_delete_a_newer_retained_message() {
    for (mut world, last) in worlds() {
        assert!(retain(&mut world, "a", 250) && retain(&mut world, "a", 250));
        let timestamp = world.records(RETAINED)[0].timestamp;
        let tombstone = Record { timestamp, key: b"a", value: None, headers: &[] };
        world.gateway(last).hub().pipeline().replace_retained(0, &tombstone);
        world.passes(5);
        let records = world.records(RETAINED);
        assert_eq!((records.len(), &records[3].value), (4, &records[1].value));
        assert_eq!(records[2].headers, [("mqtt.replaces".into(), Some("0".into()))]);
        assert_eq!(Listener::subscribed(&mut world, last, "panel", "a").drain(&mut world), ["a"]);
    }
}
