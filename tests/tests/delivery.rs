//! An MQTT session's queue depends only on its own limits, not on the Kafka topics of the rules.

use weir_tests::Gateway;
use weir_tests::mqtt::{Mqtt, packet};
use weir_tests::tools::{command, run, run_with_input};

const HUB: &str = "sub -V 5 -c -x 3600 -i hub -t plant/# -q 1";

fn mosquitto(gateway: &Gateway, line: &str) -> Vec<String> {
    let output = run(&mut command(&format!("mosquitto_{line} -p {}", gateway.mqtt_port))).success();
    output.lines().map(String::from).collect()
}

fn publish(gateway: &Gateway, topic: &str, payload: &str) {
    mosquitto(gateway, &format!("pub -q 1 -t {topic} -m {payload}"));
}

#[test]
fn a_session_keeps_its_messages_in_order_whatever_happens_to_their_topics() {
    let mut gateway = Gateway::new("delivery-topics").config("");
    gateway.start();
    publish(&gateway, "plant/a", "before");
    mosquitto(&gateway, &format!("{HUB} -E"));
    publish(&gateway, "plant/a", "0");
    gateway.weir(&["topic", "alter", "sensors", "--partitions", "9"]).success();
    publish(&gateway, "plant/b", "1");
    gateway.weir(&["topic", "delete", "sensors"]).success();
    publish(&gateway, "plant/c", "2");
    gateway.kill();
    gateway.reconfigure(|text| format!("{text}\n[[mqtt.rule]]\nfilter = \"#\"\ntopic = \"all\"\n"));
    gateway.start();
    publish(&gateway, "plant/a", "3");
    assert_eq!(mosquitto(&gateway, &format!("{HUB} -C 4 -W 30")), ["0", "1", "2", "3"]);
}

#[test]
fn clients_can_neither_write_nor_delete_the_delivery_log() {
    let gateway = Gateway::started("delivery-closed");
    mosquitto(&gateway, &format!("{HUB} -E"));
    publish(&gateway, "plant/a", "0");
    let kcat =
        format!("kcat -b {} -P -t __mqtt_delivery -X client.id=weir-mqtt", gateway.bootstrap());
    let written = run_with_input(&mut command(&kcat), b"forged\n");
    assert!(written.stderr.contains("Invalid topic"), "{}", written.stderr);
    let deleted = gateway.weir(&["topic", "delete", "__mqtt_delivery"]);
    assert!(deleted.stderr.contains("internal"), "{}", deleted.stderr);
    publish(&gateway, "plant/a", "1");
    assert_eq!(mosquitto(&gateway, &format!("{HUB} -C 2 -W 30")), ["0", "1"]);
}

#[test]
fn a_full_queue_drops_its_oldest_messages_and_the_client_is_told_after_a_restart() {
    let mut gateway = Gateway::new("delivery-full").set("mqtt.session_queue_bytes=4KiB");
    gateway.start();
    mosquitto(&gateway, &format!("{HUB} -E"));
    for number in 0..10 {
        publish(&gateway, "plant/a", &format!("{number}{}", "x".repeat(1_000)));
    }
    assert_eq!(gateway.status()["mqtt"]["overtaken"], 6);
    gateway.restart();
    let heard = mosquitto(&gateway, &format!("{HUB} -C 4 -W 30 -F %P/%.1p"));
    let heard: Vec<_> = heard.iter().map(|line| line.trim_end_matches('x')).collect();
    assert_eq!(heard, ["weir.missed:6/6", "/7", "/8", "/9"]);
}

#[test]
fn a_small_queue_survives_a_crash_after_kafka_producers_have_filled_the_disk() {
    let mut gateway = Gateway::new("delivery-disk").set("flash.bytes=16MiB");
    gateway.start();
    mosquitto(&gateway, &format!("{HUB} -E"));
    publish(&gateway, "plant/a", "open");
    let kcat = format!("kcat -b {} -P -t bulk", gateway.bootstrap());
    // Noise, because records that pack would not fill the disk.
    let mut noise = weir_protocol::rng::Rng::new(1);
    let records: Vec<u8> = (0..2_000_000).map(|_| b' ' + noise.below(224) as u8).collect();
    let lines = records.chunks(50_000).collect::<Vec<_>>().repeat(20).join(&b'\n');
    run_with_input(&mut command(&kcat), &lines).success();
    assert!(gateway.status()["log"]["expired_early_records"].as_u64().unwrap() > 400);
    gateway.kill();
    gateway.start();
    publish(&gateway, "plant/a", "close");
    assert_eq!(mosquitto(&gateway, &format!("{HUB} -C 2 -W 30")), ["open", "close"]);
}

/// The client's own message fills its output buffer, so the following packets must wait for a
/// write.
#[test]
fn a_client_that_hears_its_own_large_messages_is_answered() {
    let gateway = Gateway::started("delivery-echo");
    let (mut client, _) = Mqtt::connect(gateway.mqtt_port, false, "echo", true).unwrap();
    client.send(&packet(0x82, b"\0\x01\0\x01a\0")).unwrap();
    assert_eq!(client.receive().unwrap().0, 0x90);
    let large = packet(0x30, &[&b"\0\x01a"[..], &[7; 100_000]].concat());
    for _ in 0..20 {
        client.send(&[large.clone(), packet(0xc0, &[])].concat()).unwrap();
        assert_eq!([client.receive().unwrap().0, client.receive().unwrap().0], [0x30, 0xd0]);
    }
}

#[test]
fn subscribers_that_do_not_read_hold_little_kernel_memory() {
    let gateway = Gateway::started("delivery-stalled");
    let connect = |id: &str| Mqtt::connect(gateway.mqtt_port, false, id, true).unwrap().0;
    let mut screens = ["a", "b", "c"].map(connect);
    for screen in &mut screens {
        screen.send(&packet(0x82, b"\0\x01\0\x01a\0")).unwrap();
        assert_eq!(screen.receive().unwrap().0, 0x90);
    }
    let mut camera = connect("camera");
    for id in 1..=100 {
        camera.publish("a", &[7; 20_000], 1, id, false).unwrap();
        assert_eq!(camera.receive().unwrap().0, 0x40);
    }
    // The columns are the slot, the two addresses, the state and `tx_queue:rx_queue`.
    let sockets = std::fs::read_to_string("/proc/net/tcp").unwrap();
    let rows = sockets.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let own = rows.filter(|row| row[1].ends_with(&format!(":{:04X}", gateway.mqtt_port)));
    let most = own.map(|row| u64::from_str_radix(&row[4][..8], 16).unwrap()).max().unwrap();
    assert!((1..128 << 10).contains(&most), "a socket holds {most} bytes");
    for _ in 0..100 {
        assert_eq!(screens[0].receive().unwrap().0, 0x30);
    }
}
