//! Tests the `$SYS` topics.

use super::connected;
use super::subscribing::{SUBACK, message, messages, subscribe};
use super::wire::{connect, packet, packets, publish, pubrel, text};
use super::world::World;

/// Topics and payloads.
fn statistics(out: &[u8]) -> Vec<(String, String)> {
    messages(out).into_iter().map(|(_, topic, _, payload)| (topic, payload)).collect()
}

#[test]
fn a_sys_subscriber_gets_all_statistics_immediately_and_every_ten_seconds() {
    let mut world = World::new();
    let all = connected(&mut world, false, "all");
    assert_eq!(packets(&world.send(all, &subscribe(false, 1, "#", 0))), [(SUBACK, vec![0, 1, 0])]);
    let exporter = connected(&mut world, false, "exporter");
    let mut out = packets(&world.send(exporter, &subscribe(false, 9, "$SYS/#", 2)));
    assert_eq!(out.remove(0), (SUBACK, vec![0, 9, 2]));
    let first: Vec<_> = out.iter().map(message).collect();
    assert!(first.iter().all(|(flags, ..)| *flags == 1), "retained, with QoS 0: {first:?}");
    let value = |topic: &str| {
        let found = first.iter().find(|(_, other, ..)| other == &format!("$SYS/broker/{topic}"));
        found.map(|(.., payload)| payload.as_str())
    };
    for (topic, wanted) in [
        ("version", concat!("weir version ", env!("CARGO_PKG_VERSION"))),
        ("uptime", "0 seconds"),
        ("clients/connected", "2"),
        ("clients/total", "2"),
        ("clients/maximum", "2"),
        ("clients/disconnected", "0"),
        ("subscriptions/count", "2"),
        // The SUBSCRIBE is being answered.
        ("messages/received", "3"),
        ("messages/sent", "4"),
        ("publish/messages/received", "0"),
        ("retained messages/count", "0"),
    ] {
        assert_eq!(value(topic), Some(wanted), "{topic}");
    }
    assert!(value("load/bytes/received/15min").is_some());
    world.passes(9);
    assert_eq!(world.run(exporter), b"");
    world.passes(2);
    let again = messages(&world.run(exporter));
    assert_eq!(again.len(), first.len());
    assert!(again.iter().all(|(flags, ..)| *flags == 0), "no longer retained: {again:?}");
    assert_eq!(world.run(all), b"", "# is not for topics that begin with $");
    assert_eq!(world.payloads(), [""; 0], "nothing of it is in the log");
}

#[test]
fn statistics_stop_with_the_last_subscriber_and_resume_with_its_session() {
    let mut world = World::new();
    let back = |world: &mut World| {
        let listener = world.connection();
        let out = world.send(listener, &connect(false, "listener", false));
        assert_eq!(packets(&out).len(), 1, "CONNACK only");
        listener
    };
    let listener = back(&mut world);
    let filter = "$SYS/broker/+/count";
    let out = world.send(listener, &subscribe(false, 9, filter, 0));
    let count = |payload: &str| ("$SYS/broker/subscriptions/count".into(), payload.into());
    assert_eq!(statistics(&out[5..])[0], count("1"));
    assert_eq!(statistics(&out[5..]).len(), 3, "and those of shared ones and retained messages");
    world.close(listener);
    let expected_message = world.status().delivered;
    world.passes(11);
    assert_eq!(world.status().delivered, expected_message, "no client listens");
    let listener = back(&mut world);
    world.passes(11);
    assert_eq!(statistics(&world.run(listener))[0], count("1"));
    assert_eq!(world.status().delivered, expected_message + 3);
}

#[test]
fn clients_cannot_publish_below_sys() {
    for v5 in [false, true] {
        let mut world = World::new();
        let listener = connected(&mut world, false, "listener");
        world.send(listener, &subscribe(false, 9, "$SYS/#", 2));
        let device = connected(&mut world, v5, "device");
        let topic = "$SYS/broker/uptime";
        assert_eq!(world.send(device, &publish(v5, 0, topic, 0, "lie")), b"");
        let reason: &[u8] = if v5 { &[0x87] } else { &[] };
        for (flags, response) in [(2, 0x40), (4, 0x50)] {
            let out = world.send(device, &publish(v5, flags | 1, topic, 7, "lie"));
            assert_eq!(packets(&out), [(response, [&[0, 7], reason].concat())], "v5 {v5}");
        }
        if !v5 {
            assert_eq!(packets(&world.send(device, &pubrel(7))), [(0x70, vec![0, 7])]);
        }
        assert_eq!((world.payloads(), world.run(listener)), (vec![], vec![]));
        assert_eq!(world.records("__mqtt_retained").len(), 0);
    }
}

/// Mosquitto's `notifications`, which are on by default. Any other will is dropped.
#[test]
fn a_bridge_reports_whether_it_is_connected() {
    let mut world = World::new();
    let listener = connected(&mut world, false, "listener");
    world.send(listener, &subscribe(false, 9, "$SYS/broker/connection/#", 1));
    for topic in ["$SYS/broker/connection/hall/state", "$SYS/broker/uptime"] {
        let bridge = world.connection();
        let will = [text(topic), text("0")].concat();
        let connect = packet(0x10, &[&text("MQTT"), &[4, 0x26, 0, 10], &text("hall"), &will]);
        world.send(bridge, &connect);
        let out = world.send(bridge, &publish(false, 3, topic, 1, "1"));
        assert_eq!(packets(&out), [(0x40, vec![0, 1])]);
        world.close(bridge);
        world.passes(1);
        assert_eq!(world.payloads(), [""; 0]);
    }
    let state = |payload: &str| ("$SYS/broker/connection/hall/state".into(), payload.into());
    assert_eq!(statistics(&world.run(listener)), [state("1"), state("0")]);
    let late = connected(&mut world, false, "late");
    let out = world.send(late, &subscribe(false, 9, "$SYS/broker/connection/+/state", 1));
    assert_eq!(statistics(&out[5..]), [state("0")]);
}
