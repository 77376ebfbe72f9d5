//! A member of a shared subscription costs the group none of the messages that it may not read.

use super::rights::{SITE, enters, gets, leaves, world};
use super::subscribing::subscribe;
use super::users::Site;
use super::world::{Device, World, publish};

const GROUP: &str = "$share/g/plant/#";

fn joins(world: &mut World, user: &str) -> Device {
    let mut member = enters(world, false, user, user);
    // What it is sent stays in its connection, for `payloads`.
    world.send_only(&mut member, &subscribe(false, 9, GROUP, 1));
    member
}

fn publish_all(world: &mut World, topics: &[&str]) {
    let mut device = enters(world, false, "device", "ann");
    let bytes = topics.iter().flat_map(|topic| publish(false, 2, topic, 1, topic));
    world.send(&mut device, &bytes.collect::<Vec<u8>>());
    leaves(world, &device);
}

/// Lets a member take and acknowledge everything that it is sent.
fn payloads(world: &mut World, member: &mut Device) -> Vec<String> {
    use super::subscribing::{SUBACK, message, puback};
    let (mut all, mut reply) = (Vec::new(), Vec::new());
    loop {
        let packets = super::world::packets(&world.send(member, &std::mem::take(&mut reply)));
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
        let (mut world, authority) = world(&SITE);
        let mut bob = joins(&mut world, "bob");
        world.run(&mut bob);
        publish_all(&mut world, &["plant/a", "plant/open", "plant/b"]);
        assert_eq!(payloads(&mut world, &mut bob), ["plant/open"]);
        if restart {
            let sharing = std::mem::take(&mut world.sharing);
            world = World::new(world.logs);
            world.knows(authority);
            world.sharing = sharing;
        }
        let mut ann = joins(&mut world, "ann");
        assert_eq!(payloads(&mut world, &mut ann), ["plant/a", "plant/b"], "restart: {restart}");
    }
}

#[test]
fn a_member_that_has_lost_its_permission_drains_nothing() {
    let (mut world, authority) = world(&SITE);
    let mut bob = joins(&mut world, "bob");
    world.run(&mut bob);
    authority.set_rights(Site { acls: &["allow ann all plant/#"], ..SITE }.rights());
    publish_all(&mut world, &["plant/open"]);
    assert_eq!(gets(&mut world, &mut bob), []);
    authority.set_rights(SITE.rights());
    world.run(&mut bob);
    assert_eq!(payloads(&mut world, &mut bob), ["plant/open"]);
}

#[test]
fn a_group_with_too_many_withheld_messages_pauses_and_loses_none() {
    let (mut world, _) = world(&SITE);
    world.fetch_records_max = 500;
    let mut bob = joins(&mut world, "bob");
    world.run(&mut bob);
    (0..11).for_each(|_| publish_all(&mut world, &["plant/a"; 1_000]));
    publish_all(&mut world, &["plant/open"]);
    assert_eq!(gets(&mut world, &mut bob), []);
    leaves(&mut world, &bob);
    let mut ann = joins(&mut world, "ann");
    assert_eq!(payloads(&mut world, &mut ann).len(), 11_001);
}
