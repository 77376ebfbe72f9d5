//! Tests topic permissions and session ownership.

use super::subscribing::{SUBACK, expected_message, messages, puback, subscribe};
use super::users::{Permissions, login};
use super::wire::{packet, packets, publish, pubrel, text};
use super::world::{Device, World};
use super::{CONNACK, PUBACK, PUBCOMP, PUBREC};

pub(super) const SITE: Permissions = Permissions {
    anonymous: true,
    users: &["ann", "bob"],
    acls: &["allow ann all plant/#", "allow bob read plant/open", "allow bob write plant/open"],
};

pub(super) fn world(site: &Permissions) -> World {
    let mut world = World::new();
    world.set_permissions(site);
    world
}

fn tries(world: &mut World, v5: bool, client_id: &str, user: &str) -> (Device, Vec<u8>) {
    let device = world.connection();
    let user = Some(user).filter(|user| !user.is_empty());
    let bytes = login(v5, client_id, false, user, user.map(str::as_bytes));
    let out = world.request(device, &bytes);
    let (first, body) = packets(&out).into_iter().next().unwrap();
    assert_eq!(first, CONNACK);
    (device, body[..2].to_vec())
}

/// Connects a user's device with a persistent session.
pub(super) fn log_in(world: &mut World, v5: bool, client_id: &str, user: &str) -> Device {
    let (device, response) = tries(world, v5, client_id, user);
    assert_eq!(response[1], 0, "{client_id} {user}");
    device
}

#[test]
fn a_denied_publish_is_acknowledged_and_dropped() {
    let mut world = world(&SITE);
    for (v5, reason) in [(false, &[][..]), (true, &[0x87])] {
        let bob = log_in(&mut world, v5, "b", "bob");
        let bytes = [
            publish(v5, 0, "plant/a", 0, "no"),
            publish(v5, 2, "plant/a", 1, "no"),
            publish(v5, 5, "plant/a", 2, "no"),
            publish(v5, 2, "plant/open", 3, "yes"),
        ];
        let out = packets(&world.send(bob, &bytes.concat()));
        let response = |identifier: u8, reason: &[u8]| [&[0, identifier][..], reason].concat();
        let expected =
            [(PUBACK, response(1, reason)), (PUBREC, response(2, reason)), (PUBACK, vec![0, 3])];
        assert_eq!(out, expected);
        if !v5 {
            assert_eq!(packets(&world.send(bob, &pubrel(2))), [(PUBCOMP, vec![0, 2])]);
        }
        world.close(bob);
    }
    assert_eq!(world.payloads(), ["yes", "yes"]);
    assert_eq!(world.status().publishes_denied, 6);
    assert_eq!(world.records("__mqtt_retained").len(), 0);
}

#[test]
fn a_will_is_authorized_when_it_is_published() {
    let mut world = world(&SITE);
    let mut will = |topic: &str, user: &str, site: &Permissions| {
        world.set_permissions(&SITE);
        let head = [4, 0b1100_0110, 0, 10];
        let (id, topic, payload) = (text("w"), text(topic), text(topic));
        let (user, password) = (text(user), text(user));
        let all = [&text("MQTT")[..], &head, &id, &topic, &payload, &user, &password];
        let device = world.connection();
        let out = world.send(device, &packet(0x10, &all));
        assert_eq!(packets(&out), [(CONNACK, vec![0, 0])]);
        world.set_permissions(site);
        world.close(device);
        world.passes(1);
        world.payloads()
    };
    assert_eq!(will("plant/a", "bob", &SITE), [""; 0]);
    assert_eq!(will("plant/open", "bob", &SITE), ["plant/open"]);
    assert_eq!(will("plant/a", "ann", &SITE).len(), 2);
    assert_eq!(will("plant/b", "ann", &Permissions { users: &["bob"], ..SITE }).len(), 2);
    assert_eq!(will("plant/b", "ann", &Permissions { acls: &["deny ann all #"], ..SITE }).len(), 2);
}

/// CVE-2026-49186: a subscription to `#` bypassed the ACLs.
#[test]
fn a_subscription_must_match_a_readable_topic() {
    for (v5, refused) in [(false, 0x80), (true, 0x87)] {
        let mut world = world(&SITE);
        let bob = log_in(&mut world, v5, "b", "bob");
        for (filter, response) in [
            ("plant/open", 1),
            ("plant/+", 1),
            ("#", 1),
            ("elsewhere", 1),
            ("$share/g/plant/open", 1),
            ("$replay/1h/plant/open", 1),
        ] {
            let out = packets(&world.send(bob, &subscribe(v5, 9, filter, 1)));
            let suback = out.iter().find(|(first, _)| *first == SUBACK).unwrap();
            assert_eq!(suback.1.last(), Some(&response), "{filter}");
        }
        let file = Permissions { acls: &["deny bob all plant/#"], ..SITE };
        world.set_permissions(&file);
        for filter in ["plant/a", "plant/#", "$share/g/plant/a", "$replay/1h/plant/a"] {
            let out = packets(&world.send(bob, &subscribe(v5, 9, filter, 1)));
            assert_eq!(out[0].1.last(), Some(&refused), "{filter}");
        }
    }
}

/// Returns the messages that a device receives, and acknowledges them.
pub(super) fn gets(world: &mut World, device: Device) -> Vec<(u8, String, u16, String)> {
    let mut all = Vec::new();
    loop {
        let new = messages(&world.run(device));
        if new.is_empty() {
            return all;
        }
        for (_, _, identifier, _) in new.iter().filter(|one| one.2 > 0) {
            let more = world.send(device, &puback(*identifier));
            all.extend(messages(&more));
        }
        all.extend(new);
    }
}

/// NATS advisory 2026-26: retained messages bypassed the ACLs.
#[test]
fn each_message_is_authorized_by_its_topic_and_the_current_permissions() {
    let mut world = world(&SITE);
    let ann = log_in(&mut world, false, "a", "ann");
    let bob = log_in(&mut world, false, "b", "bob");
    world.send(ann, &publish(false, 3, "plant/a", 1, "retained"));
    world.send(ann, &publish(false, 3, "plant/open", 2, "open"));
    world.send(bob, &subscribe(false, 9, "plant/#", 1)[..]);
    // The SUBACK came first.
    let got = gets(&mut world, bob);
    assert!(got.iter().all(|(_, topic, ..)| topic == "plant/open"), "{got:?}");
    // Live, with each QoS.
    for (flags, topic) in [(0, "plant/a"), (2, "plant/a"), (0, "plant/open"), (2, "plant/open")] {
        world.send(ann, &publish(false, flags, topic, 3, "live"));
    }
    let topics = |got: Vec<(u8, String, u16, String)>| -> Vec<String> {
        got.into_iter().map(|(_, topic, ..)| topic).collect()
    };
    assert_eq!(topics(gets(&mut world, bob)), ["plant/open", "plant/open"]);
    // A message that was queued while the client was offline and still had permission.
    world.close(bob);
    world.send(ann, &publish(false, 2, "plant/open", 4, "queued"));
    world.set_permissions(&Permissions { acls: &["allow ann all plant/#"], ..SITE });
    let bob = log_in(&mut world, false, "b", "bob");
    assert_eq!(gets(&mut world, bob), []);
    // Once the permission is restored, it receives messages again.
    world.set_permissions(&SITE);
    world.send(ann, &publish(false, 2, "plant/open", 5, "again"));
    let got = gets(&mut world, bob);
    assert_eq!(got.len(), 1, "{got:?}");
    assert_eq!((&*got[0].1, &*got[0].3), ("plant/open", "again"));
    assert!(world.status().withheld >= 4);
}

/// NATS advisory 2026-18: the same through queue groups.
#[test]
fn a_shared_message_goes_to_a_member_that_may_have_it() {
    let mut world = world(&SITE);
    let ann = log_in(&mut world, false, "a", "ann");
    let bob = log_in(&mut world, false, "b", "bob");
    for device in [ann, bob] {
        let out = world.send(device, &subscribe(false, 9, "$share/g/plant/#", 1));
        assert_eq!(packets(&out)[0], (SUBACK, vec![0, 9, 1]));
    }
    let device = log_in(&mut world, false, "d", "ann");
    for number in 1..=6 {
        let topic = if number % 2 == 0 { "plant/open" } else { "plant/a" };
        world.send(device, &publish(false, 2, topic, number, &number.to_string()));
    }
    let (ann, bob) = (gets(&mut world, ann), gets(&mut world, bob));
    assert_eq!(ann.len() + bob.len(), 6);
    assert!(bob.iter().all(|(_, topic, ..)| topic == "plant/open"), "{bob:?}");
}

/// CVE-2026-33215 (NATS): a session was taken over by its client identifier.
#[test]
fn a_session_is_its_users() {
    for v5 in [false, true] {
        let mut world = world(&SITE);
        let other = if v5 { 0x85 } else { 2 };
        let ann = log_in(&mut world, v5, "c", "ann");
        for user in ["bob", ""] {
            assert_eq!(tries(&mut world, v5, "c", user).1, [0, other], "{user} takes it over");
        }
        assert!(!world.has_ended(ann));
        world.close(ann);
        // The same after a restart.
        world.restart();
        for user in ["bob", ""] {
            assert_eq!(tries(&mut world, v5, "c", user).1, [0, other], "{user} resumes it");
        }
        let (ann, response) = tries(&mut world, v5, "c", "ann");
        assert_eq!(response, [1, 0]);
        world.close(ann);
        // The session of a deleted user goes to the first client that connects.
        world.set_permissions(&Permissions { users: &["bob"], ..SITE });
        let (bob, response) = tries(&mut world, v5, "c", "bob");
        assert_eq!(response, [1, 0]);
        world.close(bob);
        assert_eq!(tries(&mut world, v5, "c", "").1, [0, other]);
        // So does an anonymous session.
        let nobody = log_in(&mut world, v5, "d", "");
        assert_eq!(tries(&mut world, v5, "d", "bob").1, [1, 0]);
        assert!(world.has_ended(nobody));
    }
}

#[test]
fn a_resent_message_is_authorized_again() {
    let mut world = world(&SITE);
    let ann = log_in(&mut world, false, "a", "ann");
    let bob = log_in(&mut world, false, "b", "bob");
    world.send(bob, &subscribe(false, 9, "plant/open", 2));
    world.send(ann, &publish(false, 4, "plant/open", 1, "secret"));
    world.send(ann, &publish(false, 2, "plant/open", 2, "secret"));
    let got = messages(&world.run(bob));
    assert_eq!(
        got,
        [
            expected_message(4, "plant/open", 1, "secret"),
            expected_message(2, "plant/open", 2, "secret")
        ]
    );
    world.close(bob);
    world.set_permissions(&Permissions { acls: &["deny bob all plant/#"], ..SITE });
    let bob = world.connection();
    let out = world.send(bob, &login(false, "b", false, Some("bob"), Some(b"bob")));
    // It has the first one already, and waits for the PUBREL.
    assert_eq!(packets(&out), [(CONNACK, vec![1, 0]), (0x62, vec![0, 1])]);
}
