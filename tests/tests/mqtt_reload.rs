//! A reload disconnects only the clients of a listener that it changes.

use std::net::{TcpListener, TcpStream};
use std::time::Duration;
use weir_tests::mqtt::{Mqtt, PUBACK};
use weir_tests::tools::signal;
use weir_tests::{Gateway, free_port, wait_for};

const RULE: &str = "[[mqtt.rule]]\nfilter = \"plant/#\"\ntopic = \"plant\"\n";

/// Reloads, and waits for the log to have a text once more.
fn reload(gateway: &Gateway, config: &str, text: &str) {
    let count = || gateway.log().matches(text).count();
    let before = count();
    gateway.reconfigure(|_| config.into());
    signal(gateway.pid(), "HUP");
    wait_for(text, Duration::from_secs(30), || (count() > before).then_some(()));
}

fn is_served(device: &mut Mqtt) -> bool {
    device.publish("plant/a", b"1", 1, 1, false).and_then(|()| device.expect(PUBACK, 1)).is_ok()
}

fn connections(gateway: &Gateway) -> u64 {
    gateway.status()["mqtt"]["connections"].as_u64().unwrap()
}

/// Opens a connection, and waits until the gateway has accepted it.
fn open(gateway: &Gateway, port: u16) -> TcpStream {
    let before = connections(gateway);
    let stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    let is_accepted = || (connections(gateway) > before).then_some(());
    wait_for("the connection is accepted", Duration::from_secs(10), is_accepted);
    stream
}

#[test]
fn no_section_disconnects_a_device() {
    let centre = Gateway::started("reload-centre");
    let mut gateway = Gateway::new("reload-sections").config("");
    gateway.start();
    let (mut device, _) = Mqtt::connect(gateway.mqtt_port, true, "device", true).unwrap();
    let sections = [
        RULE.into(),
        "[[mqtt.downlink]]\ntopic = \"relay\"\nto = \"relay\"\n".into(),
        format!(
            "[[mqtt.source]]\nname = \"hq\"\nurl = \"mqtt://{}\"\npublish = [\"plant/#\"]\n",
            centre.mqtt_address()
        ),
        format!(
            "[[mirror]]\nname = \"up\"\nbootstrap = [\"{}\"]\ntopics = [\"plant\"]\n",
            centre.bootstrap()
        ),
        "[fleet]\nname = \"plant\"\n".into(),
        format!(
            "[[sink]]\nname = \"s\"\ntopics = [\"none\"]\nurl = \"http://127.0.0.1:{}/\"\n",
            centre.http_port
        ),
    ];
    for count in (1..=sections.len()).chain([1]) {
        reload(&gateway, &sections[..count].concat(), "the configuration has changed");
        assert!(is_served(&mut device), "after {}", sections[count - 1]);
    }
    assert_eq!(gateway.log().matches("source \"hq\" is connected").count(), 1);
}

#[test]
fn only_a_changed_listener_closes_its_connections() {
    let [first, second] = [free_port(), free_port()];
    let websocket = |address: String| format!("[mqtt]\nwebsocket = \"{address}\"\n");
    let mut gateway = Gateway::new("reload-listeners").config("");
    gateway.start();
    let (mut device, _) = Mqtt::connect(gateway.mqtt_port, false, "device", true).unwrap();
    let mut browsers = Vec::new();
    // The second address needs the socket that the first one has.
    for (host, port) in [("127.0.0.1", first), ("localhost", first), ("127.0.0.1", second)] {
        reload(&gateway, &websocket(format!("{host}:{port}")), "the configuration has changed");
        assert_eq!(connections(&gateway), 1, "{host}:{port}");
        browsers.push(open(&gateway, port));
        assert!(is_served(&mut device));
    }
    assert!(TcpStream::connect(("127.0.0.1", first)).is_err());
    assert!(!gateway.log().contains("cannot"), "{}", gateway.log());
}

#[test]
fn a_listener_that_cannot_be_bound_leaves_the_previous_settings_in_force() {
    let port = free_port();
    let websocket = |host: &str| format!("[mqtt]\nwebsocket = \"{host}:{port}\"\n");
    let mut gateway = Gateway::new("reload-unbound").config(&websocket("127.0.0.1"));
    gateway.start();
    let _other = TcpListener::bind(("127.0.0.2", port)).unwrap();
    let (mut device, _) = Mqtt::connect(gateway.mqtt_port, false, "device", true).unwrap();
    let _browser = open(&gateway, port);
    let error = "another port for mqtt.websocket. MQTT continues with the previous settings";
    reload(&gateway, &(websocket("127.0.0.2") + RULE), error);
    assert_eq!(connections(&gateway), 2);
    open(&gateway, port);
    assert!(is_served(&mut device));
    assert_eq!(gateway.weir(&["consume", "sensors", "--exit"]).success(), "1\n");
}

#[test]
fn the_first_tls_listener_needs_a_restart_and_holds_up_no_rule() {
    let mut gateway = Gateway::new("reload-tls").config("");
    gateway.start();
    let (mut device, _) = Mqtt::connect(gateway.mqtt_port, false, "device", true).unwrap();
    let config = format!("[mqtt]\nlisten_tls = \"127.0.0.1:{}\"\n{RULE}", free_port());
    reload(&gateway, &config, "restart");
    assert!(is_served(&mut device));
    assert_eq!(gateway.weir(&["consume", "plant", "--exit"]).success(), "1\n");
}
