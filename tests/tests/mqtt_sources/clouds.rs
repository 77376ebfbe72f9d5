//! The settings of cloud-brokers.md, at a stand-in with the documented limits of each service.

use super::*;
use std::time::Instant;
use weir_tests::root;

const RATE: f64 = 100.0;

/// Discards messages above its rate, and fails at anything that would end the connection.
struct Cloud {
    peer: Peer,
    /// The only filter that it allows.
    filter: &'static str,
    retains: bool,
    credit: (f64, Instant),
    discarded: usize,
}

impl Cloud {
    fn accept(listener: &TcpListener, filter: &'static str, retains: bool) -> Cloud {
        // Maximum QoS 1, and Retain Available.
        let peer = Peer::accept(listener).connack(false, &[36, 1, 37, retains.into()]);
        assert_ne!(peer.level, 0x84, "the bridge bit is not supported");
        Cloud { peer, filter, retains, credit: (RATE, Instant::now()), discarded: 0 }
    }

    /// Returns the payloads that it takes, up to the one that completes `count` different ones.
    fn take(&mut self, count: usize) -> Vec<usize> {
        let (mut taken, mut different) = (Vec::new(), std::collections::BTreeSet::new());
        while different.len() < count {
            let (first, body) = self.peer.next();
            if first == SUBSCRIBE {
                assert!(body[..body.len() - 1].ends_with(&text(self.filter)), "{body:?}");
                self.peer.suback(&body, 1);
                continue;
            }
            let message = self.peer.received(first, &body);
            assert!(self.retains || first & 1 == 0, "the retain flag is not supported");
            let (credit, since) = &mut self.credit;
            *credit += RATE * std::mem::replace(since, Instant::now()).elapsed().as_secs_f64();
            // The credit is not capped, since a busy machine reads in bursts what was sent evenly.
            if *credit < 1.0 {
                self.discarded += 1;
                continue;
            }
            *credit -= 1.0;
            self.peer.answer(&message, 0);
            taken.push(message.line.rsplit(' ').next().unwrap().parse().unwrap());
            different.extend(taken.last().copied());
        }
        taken
    }
}

fn publish_numbers(gateway: &Gateway, count: usize) {
    let numbers: Vec<_> = (0..count).map(|number| number.to_string()).collect();
    let messages: Vec<_> = numbers.iter().map(|it| ("plant/telemetry/t", it.as_str())).collect();
    publish(&gateway.mqtt_address(), true, &messages);
}

/// The keys of the source under a heading, without its address and its certificate.
fn settings(heading: &str) -> String {
    let page =
        std::fs::read_to_string(root().join("edge-node/docs/how-to/cloud-brokers.md")).unwrap();
    let block = page.split_once(heading).unwrap().1.split("```").nth(1).unwrap();
    let is_replaced = |line: &str| {
        ["name ", "url ", "certificate ", "key "].iter().any(|key| line.starts_with(key))
    };
    block.lines().skip(2).filter(|line| !is_replaced(line)).collect::<Vec<_>>().join("\n")
}

#[test]
fn the_settings_of_the_manual_keep_within_the_limits_of_each_cloud() {
    for (heading, filter, retains, count) in [
        ("## AWS IoT Core", "sites/7/commands/#", true, 300),
        ("## Azure IoT Hub", "devices/pump-07/messages/devicebound/#", false, 300),
        ("## Azure Event Grid", "sites/7/commands/#", false, 50),
    ] {
        let (gateway, listener) = scripted("source-cloud", &settings(heading));
        publish_numbers(&gateway, count);
        let mut pump = Peer::subscribed(gateway.mqtt_port, "plant/commands/#");
        while listener.set_nonblocking(true).and_then(|()| listener.accept()).is_ok() {}
        let mut cloud = Cloud::accept(&listener, filter, retains);
        assert_eq!((cloud.take(count), cloud.discarded), ((0..count).collect(), 0), "{heading}");
        let properties = if cloud.peer.level == 5 { &[0][..] } else { &[] };
        let command = [&text(&filter.replace('#', "speed"))[..], properties, b"10"].concat();
        cloud.peer.mqtt.send(&packet(0x30, &command)).unwrap();
        pump.expect(&["plant/commands/speed 10"]);
    }
}

#[test]
fn a_backlog_gets_past_a_rate_limit_that_the_source_does_not_know() {
    let keys = format!("{PUBLISH_ALL}\nbridge_bit = false\nkeep_alive = 10");
    let (gateway, listener) = scripted("source-rate", &keys);
    publish_numbers(&gateway, 400);
    while listener.set_nonblocking(true).and_then(|()| listener.accept()).is_ok() {}
    let mut cloud = Cloud::accept(&listener, "", true);
    let taken = cloud.take(400);
    assert!(cloud.discarded > 0 && taken.last() == Some(&399), "{taken:?}");
    assert!(gateway.log().contains("Set messages_per_second below its rate limit"));
}

#[test]
fn look_ups_give_way_at_a_broker_that_hangs_up_on_them() {
    let keys = "topics = ['plant/# both']\nbridge_bit = false\nreconnect_seconds_max = 1";
    let (gateway, listener) = scripted("source-strict", keys);
    let mut broker = Peer::accept(&listener).connack(false, &[]);
    broker.grant(1);
    publish(&gateway.mqtt_address(), true, &[("plant/a", "1")]);
    broker.expect(&["plant/a 1"]);
    broker.mqtt.send(&packet(0x30, &[&text("plant/a")[..], b"2"].concat())).unwrap();
    for request in [SUBSCRIBE, 0xa2, 0xa2] {
        assert_eq!(broker.next().0, request);
        drop(broker);
        broker = Peer::accept(&listener).connack(true, &[]);
    }
    broker.grant(1);
    publish(&gateway.mqtt_address(), false, &[("plant/b", "3")]);
    broker.expect(&["plant/b 3"]);
    wait_for("a warning", LIMIT, || gateway.status().to_string().find("not looked up for a day"));
}
