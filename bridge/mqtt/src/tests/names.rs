//! If a topic cannot be created, the device continues and its messages go to the default topic.

use super::wire::publish;
use super::world::World;
use super::{PUBACK, acks_in, connected};
use crate::rules::settings;

fn world() -> World {
    let rule = settings::Rule {
        filter: "home/{room}".into(),
        topic: "{room}".into(),
        partitions: 1,
        ..settings::Rule::default()
    };
    let settings =
        settings::Mqtt { rule: vec![rule], default_partitions: 1, ..settings::Mqtt::default() };
    World::with(settings)
}

/// `living_room` collides with `living.room`, as in Kafka.
#[test]
fn a_topic_that_cannot_be_created_blocks_no_client() {
    let mut world = world();
    let device = connected(&mut world, false, "d");
    world.create_topic("living.room", 1, &[]);
    let publishes = [
        publish(false, 2, "home/living_room", 1, "1"),
        publish(false, 4, "home/living_room", 2, "2"),
        publish(false, 2, "home/kitchen", 3, "3"),
    ];
    let out = world.request(device, &publishes.concat());
    assert_eq!(acks_in(&out).len(), 3);
    assert_eq!(world.values("sensors"), ["1", "2"]);
    assert_eq!(world.values("kitchen"), ["3"]);
    assert_eq!(world.status().diverted_unusable, 2);
    // Once it can be created it is used.
    world.delete_topic("living.room");
    world.passes(61);
    world.send(device, &publish(false, 2, "home/living_room", 4, "4"));
    world.send(device, &publish(false, 2, "home/living_room", 5, "5"));
    assert_eq!(world.values("living_room").last().map(String::as_str), Some("5"));
}

#[test]
fn records_queued_for_a_permanently_deleted_topic_go_to_the_default_topic() {
    let mut world = world();
    let device = connected(&mut world, false, "d");
    let out = world.send(device, &publish(false, 2, "home/top_floor", 1, "1"));
    assert_eq!(acks_in(&out), [(PUBACK, 1)]);
    world.delete_topic("top_floor");
    world.create_topic("top.floor", 1, &[]);
    let out = world.request(device, &publish(false, 2, "home/top_floor", 2, "2"));
    assert_eq!(acks_in(&out), [(PUBACK, 2)]);
    assert_eq!(world.values("sensors"), ["2"]);
}

#[test]
fn an_empty_retained_message_is_a_tombstone_where_the_topic_is_compacted() {
    let mut world = world();
    let device = connected(&mut world, false, "d");
    for compacted in [false, true] {
        if compacted {
            world.set_config("lamp", "cleanup.policy", "compact");
            world.passes(2);
        }
        world.send(device, &publish(false, 3, "home/lamp", 1, ""));
        world.send(device, &publish(false, 2, "home/lamp", 2, ""));
        let log = world.records("lamp");
        let nulls: Vec<bool> = log.iter().map(|record| record.value.is_none()).collect();
        let wanted: &[bool] = if compacted { &[false, false, true, false] } else { &[false; 2] };
        assert_eq!(nulls, wanted);
    }
}

#[test]
fn partitions_that_are_added_are_used() {
    let mut world = world();
    let device = connected(&mut world, false, "d");
    world.send(device, &publish(false, 2, "x", 1, "x"));
    world.add_partitions("sensors", 8);
    world.passes(11);
    world.send(device, &publish(false, 2, "x", 1, "x"));
    for number in 0..50 {
        world.send(device, &publish(false, 2, &format!("t{number}"), 1, "x"));
    }
    let used = (0..8).filter(|partition| !world.read("sensors", *partition, 0).is_empty()).count();
    assert_eq!(used, 8);
}
