//! Common MQTT applications against a gateway: Node-RED, Telegraf, Home Assistant and a web page.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;
use weir_tests::tools::{Background, command, run};
use weir_tests::{Gateway, free_port, installed, long, root, skipped, wait_for};

const SOON: Duration = Duration::from_secs(60);

/// The first message of a topic that comes; nothing within two seconds.
fn hears(port: u16, topic: &str) -> Option<String> {
    let line = format!("mosquitto_sub -p {port} -q 1 -C 1 -W 2 -t {topic}");
    let heard = run(&mut command(&line));
    (heard.code == Some(0)).then(|| heard.stdout.trim().to_string())
}

fn publish(port: u16, topic: &str, payload: &str, more: &str) {
    let line = format!("mosquitto_pub -p {port} -q 1 -t {topic} -m {payload} {more}");
    run(&mut command(&line)).success();
}

/// An MQTT-in node, a function, and an MQTT-out node, as its editor saves them.
#[test]
fn a_node_red_flow_goes_on_when_the_gateway_was_killed() {
    let program = installed("node").join("npm/node_modules/node-red/red.js");
    if !program.exists() {
        return skipped("Node-RED, which needs npm: see tests/setup/install");
    }
    let mut gateway = Gateway::started("node-red");
    let port = gateway.mqtt_port;
    let folder = gateway.folder().join("node-red");
    std::fs::create_dir(&folder).unwrap();
    let flow = std::fs::read_to_string(root().join("tests/clients/node_red.json")).unwrap();
    std::fs::write(folder.join("flow.json"), flow.replace("PORT", &port.to_string())).unwrap();
    let settings = format!(
        "module.exports = {{ uiHost: '127.0.0.1', uiPort: {}, httpAdminRoot: false, \
         flowFile: 'flow.json', credentialSecret: false, telemetry: {{ enabled: false }} }};",
        free_port()
    );
    std::fs::write(folder.join("settings.js"), settings).unwrap();
    let mut node = Command::new("node");
    node.arg(program).arg("--userDir").arg(&folder).stdin(Stdio::null()).stdout(Stdio::null());
    let _node_red = Background::new(&mut node);
    for payload in ["21", "22"] {
        wait_for("the flow answers", SOON, || {
            publish(port, "room/1/celsius", payload, "");
            let wanted = if payload == "21" { "69.8" } else { "71.6" };
            (hears(port, "room/1/fahrenheit")? == wanted).then_some(())
        });
        gateway.restart();
    }
}

/// Telegraf's MQTT input and output, with a persistent session. Messages published around a kill
/// and restart of the gateway also arrive.
#[test]
fn telegraf_reads_and_writes_though_the_gateway_is_killed() {
    let program = installed("telegraf").join("telegraf");
    if !program.exists() {
        return skipped("Telegraf: `tests/run --long` builds it, which needs Go");
    }
    let mut gateway = Gateway::started("telegraf");
    let port = gateway.mqtt_port;
    let config = std::fs::read_to_string(root().join("tests/clients/telegraf.conf")).unwrap();
    let path = gateway.folder().join("telegraf.conf");
    std::fs::write(&path, config.replace("PORT", &port.to_string())).unwrap();
    let mut telegraf = Command::new(program);
    telegraf.arg("--config").arg(path).stdin(Stdio::null()).stderr(Stdio::null());
    let _telegraf = Background::new(&mut telegraf);
    wait_for("Telegraf has subscribed", SOON, || {
        (gateway.status()["mqtt"]["subscribers"].as_u64() >= Some(1)).then_some(())
    });
    for celsius in ["21.5", "22.5"] {
        publish(port, "plant/boiler/celsius", celsius, "");
        let wanted = format!("mqtt_consumer,topic=plant/boiler/celsius value={celsius} ");
        wait_for("Telegraf passes it on", SOON, || {
            hears(port, "telegraf/readings")?.starts_with(&wanted).then_some(())
        });
        gateway.restart();
    }
}

/// Home Assistant's core with its MQTT integration. It discovers a sensor, an automation publishes
/// the sensor's state, and the birth message and the will show whether Home Assistant is online.
#[test]
fn home_assistant_discovers_a_sensor_and_comes_back_after_a_restart() {
    let python = installed("home_assistant").join("home-assistant/bin/python");
    if !long() || !python.exists() {
        return skipped(
            "Home Assistant itself, for --long with Python 3.14: see tests/setup/install",
        );
    }
    let mut gateway = Gateway::started("home-assistant");
    let port = gateway.mqtt_port;
    let config = r#"{"name":"Boiler","unique_id":"boiler","state_topic":"boiler/state"}"#;
    publish(port, "homeassistant/sensor/boiler/config", config, "-r");
    let mut home = Command::new(python);
    home.arg(root().join("tests/clients/home_assistant_core.py"));
    home.arg(gateway.folder().join("home")).args([port.to_string(), free_port().to_string()]);
    let home = Background::new(home.stdin(Stdio::null()).stderr(Stdio::null()));
    let is = |status: &str| hears(port, "homeassistant/status").is_some_and(|now| now == status);
    for celsius in ["61", "62"] {
        wait_for("it is there", SOON, || is("online").then_some(()));
        wait_for("it tells the sensor's state", SOON, || {
            publish(port, "boiler/state", celsius, "");
            (hears(port, "told/boiler")? == celsius).then_some(())
        });
        gateway.restart();
    }
    wait_for("it is there again", SOON, || is("online").then_some(()));
    home.kill();
    wait_for("its will is published", SOON, || is("offline").then_some(()));
}

/// Gives a browser a page and MQTT.js, as the console of a gateway would: pages of other hosts are
/// refused.
fn serve(listener: &TcpListener, page: &str, library: &Path) {
    let library = std::fs::read_to_string(library).unwrap();
    for stream in listener.incoming() {
        let Ok(mut stream) = stream else { return };
        let mut request = [0; 4096];
        let len = stream.read(&mut request).unwrap_or(0);
        let (kind, body) = match request[..len].starts_with(b"GET /mqtt.js ") {
            true => ("text/javascript", library.as_str()),
            false => ("text/html", page),
        };
        let head = format!(
            "HTTP/1.1 200 OK\r\nContent-Type: {kind}\r\nContent-Length: {}\r\n\
             Connection: close\r\n\r\n",
            body.len()
        );
        stream.write_all(head.as_bytes()).and_then(|()| stream.write_all(body.as_bytes())).ok();
    }
}

#[test]
fn a_page_in_a_browser_speaks_mqtt_js_over_websocket() {
    let library = installed("node").join("npm/node_modules/mqtt/dist/mqtt.min.js");
    if !weir_tests::chromium::prepare("MQTT.js") {
        return;
    }
    let websocket = free_port();
    let mut gateway = Gateway::new("browser").set(&format!("mqtt.websocket=127.0.0.1:{websocket}"));
    gateway.start();
    let page = std::fs::read_to_string(root().join("tests/clients/page.html")).unwrap();
    let page = page.replace("PORT", &websocket.to_string());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("http://{}/", listener.local_addr().unwrap());
    std::thread::spawn(move || serve(&listener, &page, &library));
    let mut browser = Command::new(weir_tests::chromium::PROGRAM);
    browser.args(["--headless", "--no-sandbox", "--disable-gpu", "--remote-debugging-port=0"]);
    browser.arg(format!("--user-data-dir={}", gateway.folder().join("browser").display()));
    browser.arg(address).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let _browser = Background::new(&mut browser);
    let port = gateway.mqtt_port;
    for round in ["before", "after"] {
        wait_for("the page answers", SOON, || {
            publish(port, "page/question", round, "-r");
            (hears(port, "page/answer")? == format!("{round}, says a browser")).then_some(())
        });
        gateway.restart();
    }
}
