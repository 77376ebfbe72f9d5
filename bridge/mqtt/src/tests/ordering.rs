//! Delivery is complete and in order, whatever the rules say and operators do to the topics.

use super::backlog::{arrivals, catch_up, offline, publish_all, slow};
use super::connected;
use super::listener::Listener;
use super::site::numbers;
use super::subscribing::{messages, subscribe, subscribed};
use super::wire::{packet, publish};
use super::world::{World, defaults};
use crate::rules::settings;

fn with_rule(filter: &str, topic: &str) -> settings::Mqtt {
    let (filter, topic) = (filter.into(), topic.into());
    let rule = settings::Rule { filter, topic, partitions: 3, ..settings::Rule::default() };
    settings::Mqtt { rule: vec![rule], default_partitions: 4, ..defaults() }
}

#[test]
fn the_messages_of_a_connection_arrive_in_order_across_topics_and_qos_levels() {
    for restart in [false, true] {
        let mut world = World::with(with_rule("{site}/#", "{site}"));
        let mut live = Listener::subscribed(&mut world, 0, "live", "#");
        offline(&mut world, "offline", "#", 1);
        let device = connected(&mut world, false, "device");
        let qos = |number: usize| 2 - number as u8 % 3;
        for number in 0..90 {
            let (topic, payload) = (format!("s{}/{}", number % 4, number % 5), number.to_string());
            let bytes = publish(false, qos(number) << 1, &topic, number as u16 + 1, &payload);
            world.send_only(device, &bytes);
        }
        world.passes(2);
        assert_eq!(live.drain(&mut world), numbers(0..90));
        if restart {
            world.restart();
        }
        let mut kept = numbers(0..90);
        kept.retain(|number| qos(number.parse().unwrap()) > 0);
        assert_eq!(catch_up(&mut world, "offline"), kept, "restart {restart}");
    }
}

#[test]
fn qos_0_does_not_overtake_a_message_that_waits_for_the_window() {
    let mut world = World::new();
    let (listener, _) = slow(&mut world, "listener", 1);
    world.send(listener, &subscribe(true, 9, "#", 2));
    let device = connected(&mut world, false, "device");
    for (flags, payload) in [(2, "stop"), (2, "close"), (0, "open")] {
        world.send(device, &publish(false, flags, "valve", 1, payload));
    }
    let mut got = arrivals(&world.run(listener));
    for identifier in [1, 2] {
        got.extend(arrivals(&world.send(listener, &packet(0x40, &[&[0, identifier]]))));
    }
    let got: Vec<_> = got.into_iter().map(|arrival| arrival.payload).collect();
    assert_eq!(got, ["stop", "close", "open"]);
}

#[test]
fn a_live_subscriber_does_not_wait_for_the_flush_at_qos_0_and_1() {
    let mut world = World::new();
    let listener = subscribed(&mut world, "listener", "a", 1);
    let device = connected(&mut world, false, "device");
    world.send(device, &publish(false, 0, "b", 0, "opens the topic"));
    world.machine().holds_flushes = true;
    let bytes = [publish(false, 0, "a", 0, "0"), publish(false, 2, "a", 1, "1")];
    assert_eq!(world.send(device, &bytes.concat()), b"", "the PUBACK waits");
    assert_eq!(messages(&world.run(listener)).len(), 2);
}

#[test]
fn changes_to_topics_and_rules_do_not_affect_a_session() {
    type Change = fn(&mut World);
    let changes: [(&str, Change); 6] = [
        ("trim", |world| (0..3).for_each(|partition| world.trim("plant", partition, -1))),
        ("grow", |world| world.add_partitions("plant", 7)),
        ("delete", |world| world.delete_topic("plant")),
        ("recreate", |world| {
            world.delete_topic("plant");
            world.create_topic("plant", 1, &[("cleanup.policy", "compact")]);
        }),
        ("new rule", |world| world.settings = with_rule("plant/{line}", "line-{line}")),
        ("no rule", |world| world.settings = defaults()),
    ];
    for (name, change) in changes {
        let mut world = World::with(with_rule("plant/#", "plant"));
        let publish = |world: &mut World, range: std::ops::Range<usize>| {
            for number in range {
                publish_all(world, 2, &format!("plant/{}", number % 4), &[number.to_string()]);
            }
        };
        publish(&mut world, 100..104);
        offline(&mut world, "listener", "plant/#", 1);
        publish(&mut world, 0..6);
        change(&mut world);
        world.restart();
        publish(&mut world, 6..12);
        assert_eq!(catch_up(&mut world, "listener"), numbers(0..12), "{name}");
    }
}
