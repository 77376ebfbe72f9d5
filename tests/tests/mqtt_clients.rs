//! Typical uses of an MQTT broker with real clients: Mosquitto's tools and bridge, Paho, MQTT.js,
//! and the traffic patterns of Home Assistant and Zigbee2MQTT.

use serde_json::Value;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use weir_tests::tools::{command, python, run, run_with_input};
use weir_tests::{Gateway, Mosquitto, installed, root, skipped, wait_for};

const SOON: Duration = Duration::from_secs(30);

/// Returns the first `count` messages that `mosquitto_sub` prints, each as topic, payload, QoS and
/// RETAIN.
fn messages(port: u16, count: usize, arguments: &str) -> Vec<String> {
    let mut subscriber = command(&format!("mosquitto_sub -p {port} -C {count} -W 60 {arguments}"));
    let text = run(subscriber.args(["-F", "%t %p %q %r"])).success();
    text.lines().map(String::from).collect()
}

fn publish(port: u16, topic: &str, payload: &str, more: &str) {
    let line = format!("mosquitto_pub -p {port} -q 1 -t {topic} -m {payload} {more}");
    run(&mut command(&line)).success();
}

/// Publishes a number a line.
fn publish_numbers(port: u16, topic: &str, numbers: std::ops::Range<u32>) {
    let lines: String = numbers.map(|number| format!("{number}\n")).collect();
    let mut publisher = command(&format!("mosquitto_pub -p {port} -q 2 -t {topic} -l"));
    run_with_input(&mut publisher, lines.as_bytes()).success();
}

#[test]
fn mosquitto_sub_gets_what_is_retained_for_a_wildcard() {
    let gateway = Gateway::started("retained");
    for (topic, payload) in
        [("house/1/temp", "20"), ("house/1/door", "shut"), ("house/2/temp", "21")]
    {
        publish(gateway.mqtt_port, topic, payload, "-r");
    }
    for version in ["mqttv31", "mqttv311", "mqttv5"] {
        let arguments = format!("-V {version} -q 1 -t house/+/temp");
        let mut got = messages(gateway.mqtt_port, 2, &arguments);
        got.sort();
        assert_eq!(got, ["house/1/temp 20 1 1", "house/2/temp 21 1 1"], "{version}");
    }
}

#[test]
fn paho_subscribes_in_both_versions() {
    let gateway = Gateway::started("paho-subscribe");
    for version in ["3.1.1", "5"] {
        let port = gateway.mqtt_port.to_string();
        run(python("paho_subscribe.py").args([&port, version])).success();
    }
}

/// The gateway is killed while a client is away.
#[test]
fn a_session_outlives_kill_9_of_the_gateway() {
    let mut gateway = Gateway::started("sessions");
    let port = gateway.mqtt_port;
    for (version, qos) in [("mqttv311 -c", 1), ("mqttv311 -c", 2), ("mqttv5 -c -x 3600", 2)] {
        let topic = format!("missed/{}/{qos}", &version[..6]);
        let name = topic.replace('/', "-");
        let client = format!("-V {version} -i {name} -q {qos} -t {topic}");
        run(&mut command(&format!("mosquitto_sub -p {port} -E {client}"))).success();
        publish_numbers(port, &topic, 0..250);
        gateway.restart();
        publish_numbers(port, &topic, 250..300);
        let wanted: Vec<String> = (0..300).map(|n| format!("{topic} {n} {qos} 0")).collect();
        assert_eq!(messages(port, 300, &client), wanted, "{client}");
    }
}

/// The gateway is killed again and again while a client listens, which comes back by itself.
#[test]
fn a_listener_gets_each_message_with_qos_2_once_though_the_gateway_is_killed() {
    let mut gateway = Gateway::started("listener");
    for version in ["3.1.1", "5"] {
        let port = gateway.mqtt_port.to_string();
        let mut client = python("paho_listen.py");
        let mut client =
            client.args([&port, version, "1000"]).stdout(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        let mut output = BufReader::new(client.stdout.take().unwrap());
        output.read_line(&mut line).unwrap();
        assert_eq!(line, "ready\n");
        for round in 0..5 {
            publish_numbers(gateway.mqtt_port, "listen", round * 200..(round + 1) * 200);
            gateway.restart();
        }
        let status = wait_for("the client has everything", 2 * SOON, || client.try_wait().unwrap());
        assert!(status.success());
    }
}

/// A Mosquitto bridges all topics to the gateway, as its manual shows. No message returns to its
/// origin, and a killed gateway receives the rest later.
#[test]
fn a_mosquitto_bridge_carries_everything_once_in_both_directions() {
    let mut gateway = Gateway::started("bridge");
    // With MQTT 5 Mosquitto 2.0 asks for a session that ends with its connection.
    for (version, lasts) in [("mqttv311", true), ("mqttv50", false)] {
        let mosquitto = Mosquitto::started(&format!(
            "connection gateway\naddress {}\ntopic # both 2\ntry_private true\n\
             cleansession false\nrestart_timeout 1\nremote_clientid {version}\n\
             bridge_protocol_version {version}\n",
            gateway.mqtt_address()
        ));
        let ends = [
            ("up", mosquitto.port, gateway.mqtt_port),
            ("down", gateway.mqtt_port, mosquitto.port),
        ];
        for (direction, from, to) in ends {
            let topic = format!("{direction}/{version}");
            wait_for("the bridge stands", SOON, || {
                publish(from, &format!("{topic}/probe"), "x", "-r");
                let probe = format!("mosquitto_sub -p {to} -C 1 -W 1 -t {topic}/probe");
                (run(&mut command(&probe)).code == Some(0)).then_some(())
            });
            let client = format!("-c -i {direction}-{version} -q 2 -t {topic}");
            for port in [from, to] {
                run(&mut command(&format!("mosquitto_sub -p {port} -E {client}"))).success();
            }
            publish_numbers(from, &topic, 0..100);
            if lasts {
                gateway.restart();
            }
            publish_numbers(from, &topic, 100..200);
            let wanted: Vec<String> = (0..200).map(|n| format!("{topic} {n} 2 0")).collect();
            for port in [from, to] {
                assert_eq!(messages(port, 200, &client), wanted);
            }
        }
    }
}

#[test]
fn home_assistant_finds_its_devices() {
    let gateway = Gateway::started("home-assistant");
    run(python("home_assistant.py").args([&gateway.mqtt_port.to_string(), "300"])).success();
}

/// Ended when dropped, as `kill -9` does it.
struct Zigbee2Mqtt(Child);

impl Drop for Zigbee2Mqtt {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

#[test]
fn zigbee2mqtt_keeps_its_state_on_the_gateway() {
    let modules = installed("node").join("npm/node_modules");
    if !modules.exists() {
        return skipped("MQTT.js, which needs npm: see tests/setup/install");
    }
    let gateway = Gateway::started("zigbee2mqtt");
    let port = gateway.mqtt_port;
    let state = |topic: &str| messages(port, 1, &format!("-t zigbee2mqtt/{topic}")).remove(0);
    let bridge = |wanted: &str| {
        wait_for("the bridge's state changes", SOON, || {
            let state = state("bridge/state");
            let payload = state.split(' ').nth(1).unwrap();
            let payload: Value = serde_json::from_str(payload).unwrap();
            (payload["state"] == wanted).then_some(())
        });
    };
    for version in ["4", "5"] {
        let mut node = Command::new("node");
        node.arg(root().join("tests/clients/zigbee2mqtt.js")).args([&port.to_string(), version]);
        node.env("NODE_PATH", &modules).stdin(Stdio::null()).stdout(Stdio::null());
        publish(port, "zigbee2mqtt/bridge/state", "{\"state\":\"unknown\"}", "-r");
        let program = Zigbee2Mqtt(node.spawn().unwrap());
        bridge("online");
        publish(port, "zigbee2mqtt/lamp/set", version, "");
        wait_for("the lamp's state changes", SOON, || {
            (state("lamp") == format!("zigbee2mqtt/lamp {version} 0 1")).then_some(())
        });
        drop(program);
        bridge("offline");
    }
}
