//! SUBSCRIBE, UNSUBSCRIBE, retained messages, and which topics a filter matches.

use super::Case;
use super::client::{CLEAN, Connect, World};
use weir_tests::mqtt::packet;

pub const BOTH: &[Case] = &[
    ("3.8.4-1, -2, -5, -6, -7, 3.9.3-1: a reason for each filter, in their order", |world| {
        let levels = "/".repeat(1_000);
        let filters = [("a/+", 2), (levels.as_str(), 0), ("#", 1), ("a/b/#", 0)];
        let reasons = world.client("a").subscribe(&filters);
        assert!(reasons[1] >= 0x80, "{reasons:x?}");
        assert_eq!((reasons[0], &reasons[2..]), (2, &[1, 0][..]));
    }),
    ("3.8.4-8: the lower QoS of message and subscription", |world| {
        let mut publisher = world.client("publisher");
        for wanted in 0..3 {
            let mut client = world.client("a");
            assert_eq!(client.subscribe(&[(&world.topic("q"), wanted)]), [wanted]);
            for qos in 0..3 {
                publisher.publish(qos << 1, &world.topic("q"), "x");
                let message = client.message();
                assert_eq!(message.qos, qos.min(wanted));
                assert_eq!(message.id > 0, message.qos > 0);
            }
        }
    }),
    ("3.8.4-3: a subscription takes the place of one with the same filter", |world| {
        let (mut client, topic) = (world.client("a"), world.topic("t"));
        client.subscribe(&[(&topic, 2)]);
        client.subscribe(&[(&topic, 0)]);
        let mut publisher = world.client("publisher");
        publisher.publish(2, &topic, "1");
        assert_eq!(client.message().qos, 0);
        publisher.publish(2, &topic, "2");
        assert_eq!(client.message().payload, "2", "each message comes once");
    }),
    ("3.8.4-4: nothing is lost while a subscription takes the place of another", |world| {
        let (mut client, topic) = (world.client("a"), world.topic("t"));
        client.subscribe(&[(&topic, 1)]);
        let mut publisher = world.client("publisher");
        for number in 0..200u16 {
            publisher.send_publish((2, number + 1), &topic, &[], &number.to_string());
            if number % 20 == 0 {
                client.resubscribe(&topic, 1 + (number / 20 % 2) as u8);
            }
        }
        let got: Vec<String> = (0..200).map(|_| client.payload()).collect();
        assert_eq!(got, (0..200).map(|number| number.to_string()).collect::<Vec<_>>());
    }),
    ("3.3.1-5, -8, -9, 3.8.4-4: the last retained message, each time", |world| {
        let (mut publisher, topic) = (world.client("publisher"), world.topic("r"));
        publisher.publish(3, &topic, "old");
        publisher.publish(3, &topic, "new");
        publisher.publish(2, &topic, "not retained");
        let mut client = world.client("a");
        for _ in 0..2 {
            client.subscribe(&[(&topic, 1)]);
            let message = client.message();
            assert_eq!((message.retain, message.payload.as_str()), (true, "new"));
        }
    }),
    ("3.3.1-9: what was acknowledged before SUBSCRIBE comes as retained only", |world| {
        let (mut publisher, topic) = (world.client("publisher"), world.topic("r"));
        world.client("listener").subscribe(&[(&topic, 1)]);
        let (mut other, _) = world.lasting("other");
        other.subscribe(&[(&world.topic("other"), 1)]);
        for number in 0..50 {
            let mut client = world.raw();
            let id = world.id(&number.to_string());
            let connect = Connect { flags: CLEAN, ..Connect::default() };
            client.mqtt.send(&world.connect_packet(&id, &connect)).unwrap();
            client.mqtt.receive().unwrap();
            publisher.publish(3, &topic, &number.to_string());
            client.subscribe(&[(&topic, 1)]);
            let message = client.message();
            assert_eq!((message.retain, message.payload), (true, number.to_string()));
            client.quiet();
        }
    }),
    ("3.3.1-6, -7: an empty payload takes the retained message away, and goes out", |world| {
        let (mut publisher, topic) = (world.client("publisher"), world.topic("r"));
        let mut before = world.client("before");
        before.subscribe(&[(&topic, 0)]);
        publisher.publish(3, &topic, "x");
        publisher.publish(3, &topic, "");
        assert_eq!((before.payload().as_str(), before.payload().as_str()), ("x", ""));
        let mut client = world.client("a");
        publisher.publish(3, &world.topic("other"), "y");
        client.subscribe(&[(&world.topic("#"), 0)]);
        assert_eq!(client.message().payload, "y");
        client.quiet();
    }),
    ("3.3.1-12: RETAIN is 0 for those who were there before", |world| {
        let (mut client, topic) = (world.client("a"), world.topic("t"));
        client.subscribe(&[(&topic, 1)]);
        world.client("publisher").publish(3, &topic, "x");
        assert!(!client.message().retain);
    }),
    ("3.10.4-1, -2, -4, -5, -6: UNSUBSCRIBE ends what has the same filter only", |world| {
        let (mut client, topic) = (world.client("a"), world.topic("t"));
        let (any, other) = (world.topic("+"), world.topic("other"));
        client.subscribe(&[(&topic, 0), (&other, 0)]);
        let reasons = client.unsubscribe(&[&any, &topic, "never/there"]);
        assert_eq!(reasons, if world.v5 { &[0x11, 0, 0x11][..] } else { &[] });
        let mut publisher = world.client("publisher");
        publisher.publish(2, &topic, "ended");
        publisher.publish(2, &other, "goes on");
        assert_eq!(client.message().payload, "goes on");
        client.quiet();
    }),
    ("3.10.4-3: what was sent before UNSUBSCRIBE is completed", |world| {
        let (mut client, topic) = (world.client("a"), world.topic("t"));
        client.subscribe(&[(&topic, 2)]);
        world.client("publisher").publish(4, &topic, "x");
        let id = client.message().id;
        client.unsubscribe(&[&topic]);
        client.acknowledge(super::client::PUBREC, id);
        client.mqtt.expect(super::client::PUBREL, id).unwrap();
        client.acknowledge(super::client::PUBCOMP, id);
        client.quiet();
    }),
    ("4.7.1-1 to 4.7.3-4, 1.5.4-3: filters match what they name, letter by letter", matches),
];

fn matches(world: World) {
    let mut publisher = world.client("publisher");
    // With U+FEFF in front, and e with an accent as one letter or two.
    let topics =
        ["a", "a/b", "a/b/c", "/a", "a/", "A", "a//b", "\u{feff}a", "\u{e9}", "e\u{301}", "a b"];
    for (filter, wanted) in [
        ("#", &topics[..]),
        ("a/#", &["a", "a/b", "a/b/c", "a/", "a//b"]),
        ("+", &["a", "A", "\u{feff}a", "\u{e9}", "e\u{301}", "a b"]),
        ("+/+", &["a/b", "/a", "a/"]),
        ("a/+/b", &["a//b"]),
        ("/+", &["/a"]),
        ("a", &["a"]),
        ("\u{feff}a", &["\u{feff}a"]),
        ("\u{e9}", &["\u{e9}"]),
    ] {
        let mut client = world.client("a");
        let prefix = world.topic("");
        client.subscribe(&[(&format!("{prefix}{filter}"), 0), (&world.topic("$end"), 0)]);
        for topic in topics.iter().chain(&["$end"]) {
            publisher.publish(0, &format!("{prefix}{topic}"), topic);
        }
        let mut got = Vec::new();
        while got.last().is_none_or(|last| last != "$end") {
            got.push(client.message().payload);
        }
        got.pop();
        assert_eq!(got, wanted, "{filter}");
    }
    let mut client = world.client("a");
    client.subscribe(&[("#", 0), ("+/t", 0)]);
    publisher.publish(0, "$statements/t", "not for wildcards at the beginning");
    client.mqtt.send(&packet(0xc0, &[])).unwrap();
    // The retained messages of other cases arrive too.
    while let (first @ 0x30..0x40, body) = client.mqtt.receive().unwrap() {
        assert_ne!(body[2], b'$', "{first:x}");
    }
    let mut client = world.client("a");
    client.subscribe(&[("$statements/#", 0)]);
    publisher.publish(0, "$statements/t", "x");
    assert_eq!(client.message().payload, "x");
}

pub const V5: &[Case] = &[
    ("3.3.1-10, -11: retain handling 1 and 2", |world| {
        let (mut client, topic) = (world.client("a"), world.topic("r"));
        world.client("publisher").publish(3, &topic, "x");
        client.subscribe(&[(&topic, 0x20)]);
        client.subscribe(&[(&topic, 0x10)]);
        client.quiet();
        client.unsubscribe(&[&topic]);
        client.subscribe(&[(&topic, 0x10)]);
        assert!(client.message().retain);
    }),
    ("3.3.1-13: retain as published", |world| {
        let (mut client, topic) = (world.client("a"), world.topic("t"));
        client.subscribe(&[(&topic, 8)]);
        let mut publisher = world.client("publisher");
        for retain in [1, 0] {
            publisher.publish(2 | retain, &topic, "x");
            assert_eq!(client.message().retain, retain == 1);
        }
    }),
    ("3.8.3-3: no local", |world| {
        let (mut client, topic) = (world.client("a"), world.topic("t"));
        client.subscribe(&[(&topic, 4)]);
        client.publish(2, &topic, "its own");
        client.publish(0, &topic, "its own");
        world.client("publisher").publish(2, &topic, "another's");
        assert_eq!(client.message().payload, "another's");
    }),
    ("3.8.3-5, 3.8.1-1, 3.10.1-1: reserved bits end the connection", |world| {
        let subscribe = |options| vec![0, 1, 0, 0, 1, b'a', options];
        let unsubscribe = vec![0, 1, 0, 0, 1, b'a'];
        for (first, body) in [
            (0x82, subscribe(0x40)),
            (0x82, subscribe(0x80)),
            (0x80, subscribe(0)),
            (0xa0, unsubscribe),
        ] {
            let mut client = world.client("a");
            client.mqtt.send(&packet(first, &body)).unwrap();
            assert_eq!(client.ends(), Some(0x81));
        }
    }),
    ("3.3.4-2, -3, -4: one copy for several subscriptions, with all identifiers", |world| {
        let mut client = world.client("a");
        for (number, filter, qos) in [(1, "#", 0), (2, "t", 2), (3, "+", 1)] {
            let filter = super::client::text(world.topic(filter));
            let body = [&[0, number, 2, 11, number], &filter[..], &[qos]].concat();
            client.mqtt.send(&packet(0x82, &body)).unwrap();
            assert_eq!(client.mqtt.receive().unwrap().1, [0, number, 0, qos]);
        }
        let mut publisher = world.client("publisher");
        publisher.publish(4, &world.topic("t"), "x");
        let message = client.message();
        let mut identifiers: Vec<&[u8]> = message.properties.chunks(2).collect();
        identifiers.sort();
        assert_eq!((message.qos, identifiers), (2, vec![&[11, 1][..], &[11, 2], &[11, 3]]));
        client.quiet();
    }),
];
