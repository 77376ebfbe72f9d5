//! A member of a shared subscription cannot make the group lose messages that it may not read.

use super::permissions::{SITE, gets, log_in, world};
use super::subscribing::subscribe;
use super::users::Permissions;
use super::wire::{packets, publish};
use super::world::{Device, World};

const GROUP: &str = "$share/g/plant/#";

fn joins(world: &mut World, user: &str) -> Device {
    let member = log_in(world, false, user, user);
    // Its messages stay in its socket, for `payloads`.
    world.send_only(member, &subscribe(false, 9, GROUP, 1));
    member
}

fn publish_all(world: &mut World, topics: &[&str]) {
    let device = log_in(world, false, "device", "ann");
    let bytes = topics.iter().flat_map(|topic| publish(false, 2, topic, 1, topic));
    world.send(device, &bytes.collect::<Vec<u8>>());
    world.close(device);
}

/// Lets a member receive and acknowledge all its messages.
fn payloads(world: &mut World, member: Device) -> Vec<String> {
    use super::subscribing::{SUBACK, message, puback};
    let (mut all, mut reply) = (Vec::new(), Vec::new());
    loop {
        let packets = packets(&world.send(member, &std::mem::take(&mut reply)));
        if packets.is_empty() {
            return all;
        }
        for (_, _, identifier, payload) in packets.iter().filter(|p| p.0 != SUBACK).map(message) {
            reply.extend(puback(identifier));
            all.push(payload);
        }
    }
}

#[test]
fn messages_wait_for_a_member_that_may_read_them() {
    for restart in [false, true] {
        let mut world = world(&SITE);
        let bob = joins(&mut world, "bob");
        world.run(bob);
        publish_all(&mut world, &["plant/a", "plant/open", "plant/b"]);
        assert_eq!(payloads(&mut world, bob), ["plant/open"]);
        if restart {
            world.passes(10);
            world.restart();
        }
        let ann = joins(&mut world, "ann");
        assert_eq!(payloads(&mut world, ann), ["plant/a", "plant/b"], "restart: {restart}");
    }
}

#[test]
fn a_member_that_has_lost_its_permission_drains_nothing() {
    let mut world = world(&SITE);
    let bob = joins(&mut world, "bob");
    world.run(bob);
    world.set_permissions(&Permissions { acls: &["allow ann all plant/#"], ..SITE });
    publish_all(&mut world, &["plant/open"]);
    assert_eq!(gets(&mut world, bob), []);
    world.set_permissions(&SITE);
    world.passes(1);
    assert_eq!(payloads(&mut world, bob), ["plant/open"]);
}

#[test]
fn a_group_with_too_many_withheld_messages_pauses_and_loses_none() {
    let mut world = world(&SITE);
    let bob = joins(&mut world, "bob");
    world.run(bob);
    (0..11).for_each(|_| publish_all(&mut world, &["plant/a"; 1_000]));
    publish_all(&mut world, &["plant/open"]);
    assert_eq!(gets(&mut world, bob), []);
    world.close(bob);
    let ann = joins(&mut world, "ann");
    assert_eq!(payloads(&mut world, ann).len(), 11_001);
}
