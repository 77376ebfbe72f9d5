//! Tests the guarantees of shared subscriptions and their consumer groups.

use super::connected;
use super::subscribing::{SUBACK, expected_message, messages, puback, subscribe, subscribed};
use super::wire::{packet, packets, publish, text};
use super::world::{Device, World};

pub(super) const NAME: &str = "$share/g/job/#";

/// Long enough for a group to store its progress.
const COMMIT_SECONDS: u64 = 10;

/// Publishes with QoS 1, from a device with a generated identifier.
fn publish_all(world: &mut World, payloads: &[&str]) {
    let device = connected(world, false, "");
    for payload in payloads {
        world.send(device, &publish(false, 2, "job/a", 1, payload));
    }
    world.close(device);
}

fn payloads(world: &mut World, member: Device) -> Vec<String> {
    messages(&world.run(member)).into_iter().map(|message| message.3).collect()
}

#[test]
fn each_message_goes_to_one_member_in_turn() {
    let mut world = World::new();
    let device = connected(&mut world, false, "retains");
    world.send(device, &publish(false, 3, "job/old", 1, "retained: not for a group"));
    let one = subscribed(&mut world, "one", NAME, 1);
    let two = subscribed(&mut world, "two", NAME, 0);
    let all = subscribed(&mut world, "all", "#", 0);
    publish_all(&mut world, &["1", "2", "3", "4"]);
    assert_eq!(
        messages(&world.run(one)),
        [expected_message(2, "job/a", 1, "1"), expected_message(2, "job/a", 2, "3"),]
    );
    assert_eq!(
        messages(&world.run(two)),
        [expected_message(0, "job/a", 0, "2"), expected_message(0, "job/a", 0, "4"),]
    );
    assert_eq!(payloads(&mut world, all).len(), 4, "an ordinary subscriber gets all");
    let unsubscribe = packet(0xa2, &[&[0, 7], &text(NAME)]);
    assert_eq!(packets(&world.send(one, &unsubscribe)), [(0xb0, vec![0, 7])]);
    publish_all(&mut world, &["5", "6"]);
    assert_eq!(payloads(&mut world, two), ["5", "6"]);
}

#[test]
fn unacknowledged_messages_go_to_another_member_after_a_disconnect() {
    let mut world = World::new();
    let one = subscribed(&mut world, "one", NAME, 1);
    let two = subscribed(&mut world, "two", NAME, 1);
    publish_all(&mut world, &["1", "2", "3", "4"]);
    assert_eq!(payloads(&mut world, one), ["1", "3"]);
    world.send(one, &puback(1));
    world.close(one);
    let got = messages(&world.run(two));
    let wanted = [(1, "2"), (2, "4"), (3, "3")]
        .map(|(id, payload)| expected_message(2, "job/a", id, payload));
    assert_eq!(got, wanted);
}

#[test]
fn a_member_with_a_full_window_is_skipped() {
    let mut world = World::new();
    // Receive Maximum 1.
    let head = [&text("MQTT")[..], &[5, 2, 0, 0, 3, 33, 0, 1], &text("slow")].concat();
    let slow = world.connection();
    world.send(slow, &packet(0x10, &[&head]));
    world.send(slow, &subscribe(true, 9, NAME, 1));
    let fast = subscribed(&mut world, "fast", NAME, 1);
    publish_all(&mut world, &["1", "2", "3", "4"]);
    assert_eq!(payloads(&mut world, fast), ["2", "3", "4"]);
    assert_eq!(packets(&world.run(slow)).len(), 1);
    world.send(slow, &puback(1));
    publish_all(&mut world, &["5"]);
    assert_eq!(packets(&world.run(slow)).len(), 1, "its turn comes again");
}

#[test]
fn a_group_keeps_its_offset_without_members_and_across_a_restart() {
    let mut world = World::new();
    publish_all(&mut world, &["before there was a group"]);
    let member = subscribed(&mut world, "member", NAME, 1);
    publish_all(&mut world, &["1", "2", "3"]);
    assert_eq!(payloads(&mut world, member), ["1", "2", "3"]);
    world.send(member, &[puback(1), puback(3)].concat());
    world.close(member);
    publish_all(&mut world, &["4"]);
    world.passes(COMMIT_SECONDS);
    world.restart();
    let member = connected(&mut world, false, "another");
    let out = world.send(member, &subscribe(false, 9, NAME, 1));
    let got: Vec<String> = messages(&out[5..]).into_iter().map(|message| message.3).collect();
    assert_eq!(got, ["2", "4"], "what was not acknowledged, and what is new");
}

#[test]
fn only_the_messages_of_a_member_that_never_acknowledges_are_redelivered() {
    for restart in [false, true] {
        let mut world = World::new();
        let silent = subscribed(&mut world, "silent", NAME, 1);
        let mut member = subscribed(&mut world, "member", NAME, 1);
        for number in 0..100 {
            publish_all(&mut world, &[&number.to_string()]);
            let got = messages(&world.run(member));
            let acks: Vec<u8> = got.iter().flat_map(|message| puback(message.2)).collect();
            world.send(member, &acks);
        }
        let its_own = payloads(&mut world, silent);
        assert_eq!(its_own.len(), 20, "others go on without it");
        let mut again = Vec::new();
        if restart {
            world.passes(COMMIT_SECONDS);
            world.restart();
            member = connected(&mut world, false, "late");
            let out = world.send(member, &subscribe(false, 9, NAME, 1));
            again.extend(messages(&out[5..]).into_iter().map(|message| message.3));
        } else {
            world.close(silent);
        }
        again.extend(payloads(&mut world, member));
        assert_eq!(again, its_own, "restart {restart}");
    }
}

#[test]
fn a_group_has_a_name_and_qos_2_is_granted_as_1() {
    let mut world = World::new();
    let member = connected(&mut world, false, "member");
    for (filter, granted) in [
        ("$share/g/a", 1),
        ("$share/g//a", 1),
        ("$share/g", 0x80),
        ("$share//a", 0x80),
        ("$share/g/", 0x80),
        ("$share/+/a", 0x80),
    ] {
        let out = world.send(member, &subscribe(false, 9, filter, 2));
        assert_eq!(packets(&out), [(SUBACK, vec![0, 9, granted])], "{filter}");
    }
}
