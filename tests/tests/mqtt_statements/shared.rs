//! Shared subscriptions. MQTT 3.1.1 does not specify them, but Weir treats them as in MQTT 5.

use super::Case;
use weir_tests::mqtt::{PUBACK, packet};

pub const BOTH: &[Case] = &[
    ("4.8.2-1, -2: a shared subscription has a name and a filter", |world| {
        let filters = ["$share/g/a", "$share/g", "$share//a", "$share/g/", "$share/+/a"];
        let reasons = world.client("a").subscribe(&filters.map(|filter| (filter, 0)));
        assert!(reasons[0] == 0 && reasons[1..].iter().all(|one| *one >= 0x80), "{reasons:x?}");
    }),
    ("4.8.2-3: one member gets a message, with its own QoS, and none that was retained", |world| {
        let (mut publisher, topic) = (world.client("publisher"), world.topic("t"));
        publisher.publish(3, &topic, "retained");
        let filter = format!("$share/g/{topic}");
        let (mut one, mut two) = (world.client("one"), world.client("two"));
        assert_eq!(one.subscribe(&[(&filter, 0)]), [0]);
        assert_eq!(two.subscribe(&[(&filter, 2)]), [1], "QoS 2 is granted as 1");
        for payload in ["1", "2", "3", "4"] {
            publisher.publish(4, &topic, payload);
        }
        for (member, payloads, qos) in [(&mut one, ["1", "3"], 0), (&mut two, ["2", "4"], 1)] {
            for payload in payloads {
                let message = member.message();
                assert_eq!((message.payload.as_str(), message.qos), (payload, qos));
            }
            member.quiet();
        }
    }),
    ("4.8.2: what a member does not acknowledge goes to another when it is gone", |world| {
        let (mut publisher, topic) = (world.client("publisher"), world.topic("t"));
        let filter = format!("$share/g/{topic}");
        let (mut one, mut two) = (world.client("one"), world.client("two"));
        one.subscribe(&[(&filter, 1)]);
        two.subscribe(&[(&filter, 1)]);
        publisher.publish(2, &topic, "1");
        assert_eq!(one.message().payload, "1");
        one.cut();
        let message = two.message();
        assert_eq!((message.payload.as_str(), message.dup), ("1", false));
    }),
];

pub const V5: &[Case] = &[("4.8.2-6: what a member refuses goes to nobody else", |world| {
    let (mut publisher, topic) = (world.client("publisher"), world.topic("t"));
    let filter = format!("$share/g/{topic}");
    let (mut one, mut two) = (world.client("one"), world.client("two"));
    one.subscribe(&[(&filter, 1)]);
    two.subscribe(&[(&filter, 1)]);
    publisher.publish(2, &topic, "1");
    let id = one.message().id.to_be_bytes();
    one.mqtt.send(&packet(PUBACK, &[id[0], id[1], 0x80])).unwrap();
    one.quiet();
    one.cut();
    publisher.publish(2, &topic, "2");
    assert_eq!(two.payload(), "2");
})];
