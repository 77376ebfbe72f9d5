//! MQTT workloads that drive a gateway to its limits.

use crate::limits::{PATIENCE, logged};
use std::net::TcpStream;
use weir_tests::mqtt::{CONNACK, Mqtt, PUBACK, packet};
use weir_tests::{Gateway, long};

pub const PICTURE_BYTES: usize = 200_000;
const QUOTA_EXCEEDED: u8 = 0x97;

fn string(text: &[u8]) -> Vec<u8> {
    [&(text.len() as u16).to_be_bytes()[..], text].concat()
}

/// An MQTT 5 client with a persistent session.
fn connect(gateway: &Gateway, id: &str) -> Mqtt {
    let (client, _) = Mqtt::connect(gateway.mqtt_port, true, id, false).unwrap();
    client.stream.set_read_timeout(Some(PATIENCE)).unwrap();
    client
}

/// Returns the reason code of each filter.
fn subscribe(client: &mut Mqtt, filters: &[String]) -> Vec<u8> {
    let mut body = vec![0, 1, 0];
    for filter in filters {
        body.extend(string(filter.as_bytes()));
        body.push(0);
    }
    client.send(&packet(0x82, &body)).unwrap();
    let (first, body) = client.receive().unwrap();
    assert_eq!(first, 0x90);
    body[3..].to_vec()
}

/// Publishes retained messages with QoS 1; returns their reason codes.
fn retain(client: &mut Mqtt, topics: &[String], payload: &[u8]) -> Vec<u8> {
    let publish = |(topic, id): (&String, u16)| {
        packet(0x33, &[&string(topic.as_bytes())[..], &id.to_be_bytes(), &[0], payload].concat())
    };
    client.send(&topics.iter().zip(1..).flat_map(publish).collect::<Vec<u8>>()).unwrap();
    let reason = |_| {
        let (first, body) = client.receive().unwrap();
        assert_eq!(first, PUBACK);
        body.get(2).copied().unwrap_or(0)
    };
    topics.iter().map(reason).collect()
}

/// The topic and payload of the next message, which has QoS 0 and no properties.
fn next_message(client: &mut Mqtt) -> String {
    let (first, body) = client.receive().unwrap();
    assert_eq!(first >> 4, 3);
    String::from_utf8_lossy(&body[2..]).replace('\0', " ")
}

pub fn still_serves(gateway: &Gateway) {
    let mut client = connect(gateway, "probe");
    client.publish("probe", b"1", 1, 1, false).unwrap();
    client.expect(PUBACK, 1).unwrap();
}

pub fn pictures(gateway: &Gateway, count: usize) {
    let picture: Vec<u8> = (0..PICTURE_BYTES).map(|at| (at * 131 % 251) as u8).collect();
    let mut camera = connect(gateway, "camera");
    for number in 0..count {
        camera.publish(&format!("camera/{number}"), &picture, 1, 1, false).unwrap();
        camera.expect(PUBACK, 1).unwrap();
    }
}

/// Retains messages until there is no room, and sends them to many subscribers at the same time.
pub fn retained(gateway: &Gateway) -> Vec<TcpStream> {
    // Long names fill the memory sooner.
    let (width, wanted) = if long() { (30, 100_000) } else { (900, 15_000) };
    let (mut device, mut count) = (connect(gateway, "states"), 0);
    loop {
        let topics: Vec<_> = (count..count + 500).map(|at| format!("state/{at:0width$}")).collect();
        let reasons = retain(&mut device, &topics, b"1");
        count += reasons.iter().filter(|reason| **reason == 0).count();
        if reasons.contains(&QUOTA_EXCEEDED) {
            break;
        }
        assert!(count < 4 * wanted, "no limit");
    }
    assert!(count >= wanted, "{count} retained messages");
    logged(gateway, "retained topics have reached their limit of 16 MiB");
    let subscriber = |number| {
        let mut client = connect(gateway, &format!("panel-{number}"));
        assert_eq!(subscribe(&mut client, &["state/#".into()]), [0]);
        client
    };
    // The last one gets its messages listed in parts, because the others hold theirs.
    let mut stalled: Vec<_> = (0..20).map(subscriber).collect();
    let mut last = stalled.pop().unwrap();
    for at in 0..count {
        assert_eq!(next_message(&mut last), format!("state/{at:0width$} 1"));
    }
    stalled.into_iter().map(|client| client.stream).collect()
}

/// With `mqtt.retained_max = 3`: leaves `a`, `b` and `e` retained.
pub fn fill_three_retained(gateway: &Gateway) {
    let names = |names: &str| names.split(' ').map(String::from).collect::<Vec<_>>();
    let mut device = connect(gateway, "device");
    assert_eq!(retain(&mut device, &names("a b c d a"), b"1"), [0, 0, 0, QUOTA_EXCEEDED, 0]);

    // MQTT 3.1.1 has no way to reject a message, and a will has no publisher: both are delivered.
    let mut live = connect(gateway, "live");
    assert_eq!(subscribe(&mut live, &names("old will")), [0, 0]);
    let (mut old, _) = Mqtt::connect(gateway.mqtt_port, false, "old", true).unwrap();
    old.send(&packet(0x33, &[&string(b"old")[..], &[0, 1], b"1"].concat())).unwrap();
    old.expect(PUBACK, 1).unwrap();
    assert_eq!(next_message(&mut live), "old 1");
    drop(with_will(gateway, "dying", b"1"));
    assert_eq!(next_message(&mut live), "will 1");
    // Its next connection waits until the will is stored.
    connect(gateway, "dying");

    assert_eq!(retain(&mut device, &names("c"), b""), [0]);
    let has_room = || (retain(&mut device, &names("e"), b"1") == [0]).then_some(());
    weir_tests::wait_for("room for another topic", PATIENCE, has_room);
}

pub fn find_three_retained(gateway: &Gateway) {
    let mut panel = connect(gateway, "panel");
    assert_eq!(subscribe(&mut panel, &["#".into()]), [0]);
    let mut found = [(); 3].map(|()| next_message(&mut panel));
    found.sort();
    assert_eq!(found, ["a 1", "b 1", "e 1"]);
    let mut device = connect(gateway, "device");
    assert_eq!(retain(&mut device, &["f".into(), "b".into()], b"2"), [QUOTA_EXCEEDED, 0]);
    assert_eq!(next_message(&mut panel), "b 2");
}

/// Subscribes until there is no room. Every other client goes offline and keeps its session.
pub fn subscriptions(gateway: &Gateway) -> Vec<TcpStream> {
    let filters = |home| (0..500).map(|at| format!("home{home}/room{at}/lamp/state")).collect();
    let mut held = Vec::new();
    for home in 0..100 {
        let filters: Vec<String> = filters(home);
        let mut client = connect(gateway, &format!("home-{home}"));
        let reasons = subscribe(&mut client, &filters);
        if reasons.contains(&QUOTA_EXCEEDED) {
            assert!(home >= 40, "only {home} clients");
            logged(gateway, "subscriptions have reached their limit of 21 MiB");
            assert_eq!(
                subscribe(&mut client, &filters),
                reasons,
                "it may repeat those that it has"
            );
            return held;
        }
        held.extend((home % 2 == 0).then_some(client.stream));
    }
    panic!("no limit");
}

pub fn shared_subscriptions(gateway: &Gateway) -> Vec<TcpStream> {
    // They have a reserve beyond the limit of groups.
    let mut worker = connect(gateway, "worker");
    assert_eq!(subscribe(&mut worker, &["$share/workers/job/#".into()]), [0]);
    crate::limits::kafka::commit_until_rejected(
        gateway,
        |at| format!("$share/gone{at}/job/#"),
        1,
        0,
    );
    assert_eq!(subscribe(&mut worker, &["$share/late/job/#".into()]), [QUOTA_EXCEEDED]);
    vec![worker.stream]
}

/// Connects with a retained will; returns the reason code.
fn with_will(gateway: &Gateway, id: &str, will: &[u8]) -> (Mqtt, u8) {
    let mut client = Mqtt::raw(gateway.mqtt_port, true).unwrap();
    let head = [string(b"MQTT"), vec![5, 0x26, 0, 0, 0], string(id.as_bytes())].concat();
    client.send(&packet(0x10, &[head, vec![0], string(b"will"), string(will)].concat())).unwrap();
    let (first, body) = client.receive().unwrap();
    assert_eq!(first, CONNACK);
    (client, body[1])
}

pub fn wills(gateway: &Gateway) -> Vec<TcpStream> {
    let clients = (0..100).map(|at| with_will(gateway, &format!("will-{at}"), &[7; 60_000]));
    let accepted = clients.take_while(|(_, reason)| *reason == 0);
    let held: Vec<_> = accepted.map(|(client, _)| client.stream).collect();
    assert!((60..100).contains(&held.len()), "{} wills", held.len());
    logged(gateway, "wills have reached their limit of 4 MiB");
    assert_eq!(with_will(gateway, "small-will", b"offline").1, 0);
    held
}

/// Floods many subscribers that do not read with QoS 0.
pub fn flood(gateway: &Gateway) -> Vec<TcpStream> {
    let subscriber = |at| {
        let (mut client, _) =
            Mqtt::connect(gateway.mqtt_port, false, &format!("slow-{at}"), true).unwrap();
        rustix::net::sockopt::set_socket_recv_buffer_size(&client.stream, 4_096).unwrap();
        client.send(&packet(0x82, &[&[0, 1][..], &string(b"flood"), &[0]].concat())).unwrap();
        assert_eq!(client.receive().unwrap().0, 0x90);
        client.stream
    };
    let held: Vec<_> = (0..800).map(subscriber).collect();
    let mut device = connect(gateway, "flood");
    let burst = packet(0x30, &[&string(b"flood")[..], &[0], &[7; 40_000]].concat()).repeat(300);
    device.send(&burst).unwrap();
    device.publish("done", b"1", 1, 1, false).unwrap();
    device.expect(PUBACK, 1).unwrap();
    logged(gateway, "QoS 0 messages for client");
    held
}

/// Many devices send the largest packet at the same time.
pub fn large_packets(gateway: &Gateway) -> Vec<TcpStream> {
    let payload = &vec![7; 3_999_000];
    std::thread::scope(|scope| {
        for number in 0..16 {
            scope.spawn(move || {
                let mut device = connect(gateway, &format!("large-{number}"));
                device.publish(&format!("large/{number}"), payload, 1, 1, false).unwrap();
                device.expect(PUBACK, 1).unwrap();
            });
        }
    });
    Vec::new()
}
