//! PUBLISH and its acknowledgements, in both directions.

use super::Case;
use super::client::{Connect, PUBCOMP, PUBREC, PUBREL, text};
use std::time::Duration;
use weir_tests::mqtt::{PUBACK, packet};

pub const BOTH: &[Case] = &[
    ("3.3.1-1, 4.4.0-1, 4.3.3-6: what was not acknowledged comes again as it was", |world| {
        let topic = world.topic("t");
        let (mut client, _) = world.lasting("a");
        client.subscribe(&[(&topic, 2)]);
        let mut publisher = world.client("publisher");
        publisher.publish(2, &topic, "one");
        publisher.publish(4, &topic, "two");
        publisher.publish(4, &topic, "three");
        let sent = [client.message(), client.message(), client.message()];
        assert!(sent.iter().all(|message| !message.dup));
        client.acknowledge(PUBREC, sent[2].id);
        client.mqtt.expect(PUBREL, sent[2].id).unwrap();
        client.cut();
        let (mut client, _) = world.lasting("a");
        client.mqtt.expect(PUBREL, sent[2].id).unwrap();
        for before in &sent[..2] {
            let again = client.message();
            assert!(again.dup);
            assert_eq!((again.id, &again.payload), (before.id, &before.payload));
        }
        client.acknowledge(PUBCOMP, sent[2].id);
        client.acknowledge(PUBACK, sent[0].id);
        client.acknowledge(PUBREC, sent[1].id);
        client.mqtt.expect(PUBREL, sent[1].id).unwrap();
        client.acknowledge(PUBCOMP, sent[1].id);
        client.quiet();
        client.cut();
        world.lasting("a").0.quiet();
    }),
    ("3.3.1-3: DUP is not passed on", |world| {
        let (mut client, topic) = (world.client("a"), world.topic("t"));
        client.subscribe(&[(&topic, 2)]);
        world.client("publisher").publish(8 | 2, &topic, "x");
        assert!(!client.message().dup);
    }),
    ("4.3.2-5, 4.3.3-12: after the last acknowledgement an identifier is free", |world| {
        let (mut client, topic) = (world.client("a"), world.topic("t"));
        client.subscribe(&[(&topic, 1)]);
        let mut publisher = world.client("publisher");
        for payload in ["1", "2"] {
            publisher.send_publish((8 | 2, 7), &topic, &[], payload);
            publisher.mqtt.expect(PUBACK, 7).unwrap();
            assert_eq!(client.payload(), payload);
        }
        for payload in ["3", "4"] {
            publisher.send_publish((4, 7), &topic, &[], payload);
            publisher.mqtt.expect(PUBREC, 7).unwrap();
            publisher.mqtt.release(7).unwrap();
            publisher.mqtt.expect(PUBCOMP, 7).unwrap();
            assert_eq!(client.payload(), payload);
        }
    }),
    ("4.3.3-8, -10, -11: until PUBREL comes a copy is acknowledged, and not passed on", |world| {
        let (mut client, topic) = (world.client("a"), world.topic("t"));
        client.subscribe(&[(&topic, 1)]);
        let mut publisher = world.client("publisher");
        for flags in [4, 4 | 8, 4 | 8] {
            publisher.send_publish((flags, 7), &topic, &[], "x");
            publisher.mqtt.expect(PUBREC, 7).unwrap();
        }
        publisher.mqtt.release(7).unwrap();
        publisher.mqtt.expect(PUBCOMP, 7).unwrap();
        publisher.publish(2, &topic, "next");
        assert_eq!((client.payload().as_str(), client.payload().as_str()), ("x", "next"));
    }),
    ("2.2.1-4, 4.6.0-5, -6: order, and identifiers that are not in use", |world| {
        let (mut client, topic) = (world.client("a"), world.topic("t"));
        client.subscribe(&[(&topic, 1)]);
        let mut publisher = world.client("publisher");
        for number in 1..=300u16 {
            publisher.send_publish((2, number), &topic, &[], &number.to_string());
        }
        let mut in_use = Vec::new();
        for number in 1..=300 {
            let message = client.message();
            assert_eq!(message.payload, number.to_string());
            assert!(message.id > 0 && !in_use.contains(&message.id));
            in_use.push(message.id);
            // The oldest is acknowledged last, and nothing before there is as much as may come.
            if in_use.len() == 20 {
                in_use.drain(1..).for_each(|id| client.acknowledge(PUBACK, id));
            }
        }
    }),
];

pub const V5: &[Case] = &[
    ("3.3.2-4, -15 to -20: properties are passed on as they are", |world| {
        let (mut client, topic) = (world.client("a"), world.topic("t"));
        client.subscribe(&[(&topic, 1)]);
        let user = b"\x26\0\x01b\0\x012\x26\0\x01a\0\x011\x26\0\x01b\0\x011";
        let parts = [
            &b"\x01\x01"[..],
            &[&[3][..], &text("text/plain")].concat(),
            &[&[8][..], &text("an/answer")].concat(),
            &[&[9][..], &text([0, 0xff, 1])].concat(),
            user,
        ];
        let sent = parts.concat();
        for (flags, retained) in [(0, false), (2, false), (3, true)] {
            world.client("publisher").publish_with(flags, &topic, &sent, "x");
            let mut messages = vec![client.message()];
            if retained {
                let mut late = world.client("late");
                late.subscribe(&[(&topic, 1)]);
                messages.push(late.message());
            }
            for message in messages {
                let got = message.properties;
                let has = |part: &&[u8]| got.windows(part.len()).any(|window| window == *part);
                assert!(parts.iter().all(has) && got.len() == sent.len(), "{got:x?}");
            }
        }
    }),
    ("3.3.2-5, -6: what has expired does not come, and the rest says how long it has", |world| {
        let topic = world.topic("t");
        let (mut client, _) = world.lasting("a");
        client.subscribe(&[(&topic, 1)]);
        client.cut();
        let mut publisher = world.client("publisher");
        publisher.publish_with(3, &topic, &[2, 0, 0, 0, 100], "long");
        publisher.publish_with(2, &topic, &[2, 0, 0, 0, 1], "short");
        std::thread::sleep(Duration::from_millis(2_100));
        let (mut client, _) = world.lasting("a");
        let left = |message: super::client::Message| {
            assert_eq!(
                (message.payload.as_str(), &message.properties[..4]),
                ("long", &[2, 0, 0, 0][..])
            );
            message.properties[4]
        };
        assert!((80..99).contains(&left(client.message())));
        client.subscribe(&[(&topic, 0)]);
        assert!((80..99).contains(&left(client.message())), "and what is retained");
        client.quiet();
    }),
    ("4.3.3-7, -13: what was sent before it expired comes again, and is completed", |world| {
        let topic = world.topic("t");
        let (mut client, _) = world.lasting("a");
        client.subscribe(&[(&topic, 2)]);
        let (mut publisher, soon) = (world.client("publisher"), &[2, 0, 0, 0, 1]);
        publisher.send_publish((4, 1), &topic, soon, "x");
        publisher.mqtt.expect(PUBREC, 1).unwrap();
        let sent = client.message();
        client.cut();
        std::thread::sleep(Duration::from_millis(2_100));
        publisher.mqtt.release(1).unwrap();
        publisher.mqtt.expect(PUBCOMP, 1).unwrap();
        let (mut client, _) = world.lasting("a");
        let again = client.message();
        assert_eq!((again.dup, again.id, again.payload.as_str()), (true, sent.id, "x"));
    }),
    ("3.3.2-7, -12: topic aliases of a connection, from 1 to the maximum", |world| {
        let (mut client, topic) = (world.client("a"), world.topic("t"));
        client.subscribe(&[(&topic, 1)]);
        let mut publisher = world.client("publisher");
        for alias in [1, 64] {
            publisher.publish_with(2, &topic, &[35, 0, alias], "named");
            publisher.publish_with(2, "", &[35, 0, alias], "by alias");
            assert_eq!(client.payload(), "named");
            let message = client.message();
            assert_eq!((&message.topic, message.properties.len()), (&topic, 0));
            client.acknowledge(PUBACK, message.id);
        }
        let mut publisher = world.client("publisher");
        publisher.send_publish((2, 1), "", &[35, 0, 1], "of another connection");
        assert!(publisher.ends().is_some());
    }),
    ("3.3.4-9, -10, 4.9.0-1, -2, -3: no more than the client's Receive Maximum", |world| {
        let topic = world.topic("t");
        let properties = &[33, 0, 2];
        let connect = Connect { flags: 2, properties, ..Connect::default() };
        let (mut client, _) = world.connect("a", connect);
        client.subscribe(&[(&topic, 2)]);
        let mut publisher = world.client("publisher");
        for number in 0..6 {
            publisher.publish(if number % 2 == 0 { 2 } else { 4 }, &topic, &number.to_string());
        }
        let (first, second) = (client.message(), client.message());
        client.quiet();
        client.acknowledge(PUBREC, second.id);
        client.mqtt.expect(PUBREL, second.id).unwrap();
        client.quiet();
        client.acknowledge(PUBCOMP, second.id);
        client.acknowledge(PUBACK, first.id);
        for expected in [["2", "3"], ["4", "5"]] {
            let (first, second) = (client.message(), client.message());
            assert_eq!([first.payload, second.payload], expected);
            client.acknowledge(PUBREC, second.id);
            client.mqtt.expect(PUBREL, second.id).unwrap();
            client.acknowledge(PUBCOMP, second.id);
            client.acknowledge(PUBACK, first.id);
        }
    }),
    ("4.4.0-2: what a client refuses does not come again", |world| {
        let topic = world.topic("t");
        let (mut client, _) = world.lasting("a");
        client.subscribe(&[(&topic, 2)]);
        let mut publisher = world.client("publisher");
        for (flags, answer) in [(2, PUBACK), (4, PUBREC)] {
            publisher.publish(flags, &topic, "x");
            let [high, low] = client.message().id.to_be_bytes();
            client.mqtt.send(&packet(answer, &[high, low, 0x83])).unwrap();
            client.quiet();
        }
        client.cut();
        world.lasting("a").0.quiet();
    }),
    ("4.3.3-4: a PUBREC that nothing was sent for", |world| {
        let mut client = world.client("a");
        client.acknowledge(PUBREC, 77);
        assert_eq!(client.mqtt.receive().unwrap(), (PUBREL, vec![0, 77, 0x92]));
    }),
];
