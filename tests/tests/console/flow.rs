//! The overview's flow diagram, the history of lag and backlog, and the history of problems.

use super::browser;
use serde_json::Value;
use std::fs;
use std::time::Duration;
use weir_tests::site::WHOLE;
use weir_tests::tools::{command, run, run_for};
use weir_tests::{Gateway, wait_for};

/// Nothing listens on port 1.
const SINK: &str = r#"
[[sink]]
name = "hook"
url = "http://127.0.0.1:1/"
topics = ["sensors"]
"#;

const PLANT: &str = r#"
[[mqtt.rule]]
filter = "zigbee2mqtt/+"
topic = "climate"

[[mqtt.rule]]
filter = "tele/+/SENSOR"
topic = "power"

[[mqtt.downlink]]
topic = "commands"
to = "cmnd/{key}/POWER"

[[mirror]]
name = "central"
bootstrap = ["127.0.0.1:1"]
topics = ["power", "warm"]
prefix = "gw1."
"#;

fn publish(gateway: &Gateway, topic: &str, payload: &str) {
    let mut publish = command(&format!("mosquitto_pub -p {} -q 1 -t {topic}", gateway.mqtt_port));
    run(publish.args(["-m", payload])).success();
}

fn get(gateway: &Gateway, path: &str) -> Value {
    let (code, body) = gateway.http(path).unwrap();
    assert_eq!(code, 200, "{path}: {body}");
    serde_json::from_str(&body).unwrap()
}

fn find(list: &Value, kind: &str, name: &str) -> Option<Value> {
    list.as_array()?.iter().find(|it| it["kind"] == kind && it["name"] == name).cloned()
}

fn sink_problem(gateway: &Gateway) -> Value {
    find(&get(gateway, "/api/v1/alarms")["alarms"], "sink", "hook").unwrap()
}

#[test]
fn history_and_problems_are_recorded_unwatched_and_problems_survive_a_restart() {
    weir_tests::network::use_private_loopback();
    let mut gateway = Gateway::new("console-problems").config(SINK);
    gateway.start();
    (0..3).for_each(|_| publish(&gateway, "plant/temp", "21.5"));
    let consume = ["consume", "sensors", "--group", "panel", "--from-beginning", "--count", "1"];
    gateway.weir(&consume).success();

    // Neither the file nor the history makes the gateway collect its status.
    let file = gateway.data().join("alarms.json");
    wait_for("the problem is saved", WHOLE, || {
        fs::read_to_string(&file).ok()?.contains("SINK DOWN").then_some(())
    });
    let lag = wait_for("lag and backlog are sampled", WHOLE, || {
        let history = get(&gateway, "/api/v1/history");
        let values =
            |kind, name| find(&history["series"], kind, name)?["values"].as_array().cloned();
        let (lag, backlog) = (values("group", "panel")?, values("sink", "hook")?);
        assert_eq!(history["times"].as_array()?.len(), lag.len());
        assert!(find(&history["series"], "group", "weir.sink.hook").is_none());
        (*lag.last()? == 2 && *backlog.last()? == 3).then_some(lag)
    });
    assert_eq!(lag[0], Value::Null, "the group did not exist at startup");
    assert_eq!(get(&gateway, "/api/v1/history?span=day")["step_seconds"], 300);
    assert_eq!(gateway.http("/api/v1/history?span=week").unwrap().0, 400);
    for page in ["/groups", "/groups?name=panel&span=day", "/mirrors?name=hook"] {
        assert!(gateway.http(page).unwrap().1.contains("data-chart"), "{page}");
    }
    assert_eq!(sink_problem(&gateway)["end_ms"], Value::Null);

    gateway.reconfigure(|_| String::new());
    gateway.kill();
    gateway.start();
    let first = sink_problem(&gateway);
    assert!(first["interrupted"] == true && first["end_ms"].is_i64(), "{first}");

    let reload = |config: &str, is_active: bool| {
        gateway.reconfigure(|_| config.into());
        let address = format!("http://127.0.0.1:{}/api/v1/site/reload", gateway.http_port);
        run(command("curl -sSf -X POST").arg(address)).success();
        wait_for("the problem follows the sink", WHOLE, || {
            let problem = sink_problem(&gateway);
            (problem["end_ms"].is_null() == is_active).then_some(problem)
        })
    };
    reload(SINK, true);
    reload("[mqtt]", false);
    reload(SINK, true);
    let merged = reload("[mqtt]", false);
    assert!(merged["count"].as_u64() >= Some(2) && merged["interrupted"] == false, "{merged}");
    assert!(gateway.stop().success());
    gateway.start();
    assert_eq!(sink_problem(&gateway)["duration_ms"], merged["duration_ms"]);
    let listed = gateway.weir(&["status", "--alarms"]).success();
    assert_eq!(listed.matches("SINK DOWN: Sink hook").count(), 2, "{listed}");
    assert!(listed.contains(" times)") && listed.contains("until the gateway stopped"), "{listed}");

    gateway.kill();
    fs::write(&file, "{\"version\":1,\"alarms\":[{\0").unwrap();
    gateway.start();
    assert!(!gateway.weir(&["status", "--alarms", "--json"]).success().contains("hook"));
    assert!(gateway.log().contains("The history of problems starts again"));
}

#[test]
fn the_flow_shows_rates_and_leads_to_the_trouble() {
    if !weir_tests::chromium::prepare("the console") {
        return;
    }
    let mut gateway = Gateway::new("console-flow").config(PLANT);
    gateway.start();
    publish(&gateway, "zigbee2mqtt/hall", r#"{"temperature":23.5,"humidity":48,"battery":97}"#);
    gateway.weir(&["topic", "create", "commands"]).success();
    let query = "CREATE STREAM warm AS SELECT * FROM climate WHERE temperature > 22";
    gateway.weir(&["sql", query]).success();
    for group in ["grafana", "<img src=x onerror=alert(1)>\u{202e}and a name that is far too long"]
    {
        let consume = ["consume", "climate", "--group", group, "--from-beginning", "--count", "1"];
        gateway.weir(&consume).success();
    }
    let mut script = browser::script("flow", &gateway);
    script.arg(gateway.mqtt_port.to_string());
    if weir_tests::long() {
        script.args(["problems", "groups?span=day", "mirrors?name=central"]);
    }
    run_for(&mut script, Duration::from_secs(600)).success();
}
