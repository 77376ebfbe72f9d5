//! Tests how an unhealthy gateway is reported: by the CLI, the console, and a real Prometheus with
//! the alert rules and the Grafana dashboard.

use serde_json::Value;
use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use weir_tests::site::WHOLE;
use weir_tests::tools::{command, run};
use weir_tests::{
    Gateway, Site, folder, free_port, installed, release_binary, root, skipped, wait_for,
};

const EXPECTED_ALERTS: [&str; 5] = [
    "WeirAlarmRaised",
    "WeirMirrorStands",
    "WeirMqttSourceAway",
    "WeirQueryWaiting",
    "WeirSinkFailing",
];

fn file(name: &str) -> String {
    fs::read_to_string(root().join("edge-node/monitoring").join(name)).unwrap()
}

struct Prometheus {
    child: Child,
    port: u16,
    folder: PathBuf,
}

impl Prometheus {
    fn start(gateway: &Gateway, rules: &str) -> Prometheus {
        let (folder, port) = (folder("prometheus"), free_port());
        fs::write(folder.join("alerts.yml"), rules).unwrap();
        let settings = format!(
            "global: {{scrape_interval: 1s, evaluation_interval: 1s}}\nrule_files: [alerts.yml]\n\
             scrape_configs:\n- job_name: weir\n  static_configs:\n  \
             - targets: [\"127.0.0.1:{}\"]\n",
            gateway.http_port
        );
        fs::write(folder.join("prometheus.yml"), settings).unwrap();
        let mut start = Command::new(installed("prometheus").join("prometheus/usr/bin/prometheus"));
        start.arg(format!("--config.file={}", folder.join("prometheus.yml").display()));
        start.arg(format!("--storage.tsdb.path={}", folder.join("data").display()));
        start.arg(format!("--web.listen-address=127.0.0.1:{port}"));
        let log = fs::File::create(folder.join("log")).unwrap();
        let child = start.stdout(Stdio::null()).stderr(log).spawn().unwrap();
        Prometheus { child, port, folder }
    }

    /// The results of a query; empty until Prometheus responds.
    fn ask(&self, path: &str, query: &str) -> Vec<Value> {
        let mut curl = command("curl -s -G");
        curl.arg(format!("http://127.0.0.1:{}/api/v1/{path}", self.port));
        curl.arg("--data-urlencode").arg(format!("query={query}"));
        let answer: Value = serde_json::from_str(&run(&mut curl).stdout).unwrap_or_default();
        let data = &answer["data"];
        let found = data["result"].as_array().or_else(|| data["alerts"].as_array());
        found.cloned().unwrap_or_default()
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
        fs::remove_dir_all(&self.folder).ok();
    }
}

#[test]
fn the_dashboard_shows_a_gateway_and_the_alerts_say_what_is_wrong_with_it() {
    let promtool = installed("prometheus").join("prometheus/usr/bin/promtool");
    if !promtool.exists() {
        return skipped("dashboard and alerts: Debian's Prometheus package is not available");
    }
    let rules = root().join("edge-node/monitoring/alerts.yml");
    run(Command::new(promtool).args(["check", "rules"]).arg(&rules)).success();

    // Nothing listens on port 1.
    let mirror = "mirror=[{name=\"central\",bootstrap=[\"127.0.0.1:1\"],topics=[\"sensors\"],\
                  prefix=\"gw1.\"}]";
    let source = "mqtt.source=[{name=\"old\",url=\"mqtt://127.0.0.1:1\",filters=[\"#\"]}]";
    let sink = "sink=[{name=\"hook\",url=\"http://127.0.0.1:1/\",topics=[\"sensors\"]}]";
    let budget = "uplink.bytes_per_month=1000000000";
    let mut gateway = Gateway::new("monitoring").set(mirror).set(source).set(sink).set(budget);
    gateway.start();
    let publish = format!("mosquitto_pub -p {} -q 1 -t plant/temp -m 21.5", gateway.mqtt_port);
    run(&mut command(&publish)).success();
    gateway.weir(&["consume", "sensors", "--group", "g", "--from-beginning", "-n", "1"]).success();
    gateway.weir(&["sql", "CREATE STREAM copied AS SELECT * FROM sensors"]).success();
    gateway.weir(&["sql", "CREATE STREAM hot AS SELECT * FROM sensors WHEN value > 30"]).success();
    run(&mut command(&publish.replace("21.5", "35"))).success();
    gateway.weir(&["topic", "create", "removed"]).success();
    gateway.weir(&["sql", "CREATE STREAM orphan AS SELECT * FROM removed"]).success();
    gateway.weir(&["topic", "delete", "removed"]).success();
    wait_for("the status names the query and the sink", WHOLE, || {
        let status = gateway.weir(&["status"]).success();
        let problems = ["QUERY WAITING: Query orphan", "SINK DOWN: Sink hook"];
        problems.iter().all(|problem| status.contains(problem)).then_some(())
    });

    // Remove the delays, so that the alerts fire immediately.
    let eager: Vec<String> = file("alerts.yml")
        .lines()
        .filter(|line| !line.trim_start().starts_with("for: "))
        .map(String::from)
        .collect();
    let prometheus = Prometheus::start(&gateway, &eager.join("\n"));
    wait_for("the alerts", Duration::from_secs(60), || {
        let firing = prometheus.ask("alerts", "");
        let fires = |name: &&str| firing.iter().any(|it| it["labels"]["alertname"] == **name);
        EXPECTED_ALERTS.iter().all(fires).then_some(())
    });
    let firing = prometheus.ask("alerts", "");
    let others = firing.iter().filter_map(|alert| alert["labels"]["alertname"].as_str());
    let others: Vec<&str> = others.filter(|name| !EXPECTED_ALERTS.contains(name)).collect();
    // A machine without NTP has this alert, and rightly so.
    let is_trusted = gateway.http("/metrics").unwrap().1.contains("\nweir_clock_trusted 1");
    let expected: &[&str] = if is_trusted { &[] } else { &["WeirClockNotTrusted"] };
    assert!(others.iter().all(|name| expected.contains(name)), "nothing else is wrong: {others:?}");

    let dashboard: Value = serde_json::from_str(&file("grafana.json")).unwrap();
    let panels = dashboard["panels"].as_array().unwrap();
    assert!(panels.len() > 10);
    for target in panels.iter().flat_map(|panel| panel["targets"].as_array().unwrap()) {
        let query =
            target["expr"].as_str().unwrap().replace("$instance", ".*").replace("[5m]", "[20s]");
        // A disk of unknown kind has no forecast, and an almost empty log has no loss in sight.
        if !query.contains("flash_forecast") && !query.contains("loss_in") {
            wait_for(&query, Duration::from_secs(30), || {
                (!prometheus.ask("query", &query).is_empty()).then_some(())
            });
        }
    }
}

#[test]
fn status_the_fleet_table_and_the_console_all_report_a_lost_controller() {
    let mut site = Site::new("monitoring-site", 3).started();
    let reports = |gateway: &Gateway| {
        let address = format!("{}:{}", gateway.host, gateway.http_port);
        let views = [
            gateway.weir(&["status"]).success(),
            gateway.weir(&["status", &address]).success(),
            gateway.http("/").unwrap().1,
        ];
        views.map(|text| text.contains("The controller is unreachable"))
    };
    wait_for("no view reports it", WHOLE, || {
        (reports(site.gateway(1)) == [false; 3]).then_some(())
    });
    site.kill(2);
    site.kill(3);
    wait_for("every view reports it", WHOLE, || {
        (reports(site.gateway(1)) == [true; 3]).then_some(())
    });
    let gateway = site.gateway(1);
    wait_for("the gateway is not ready", WHOLE, || {
        (gateway.weir(&["status", "--ready"]).code == Some(1)).then_some(())
    });
    assert_eq!(gateway.status()["serving"], false);
    gateway.weir(&["status", "--alive"]).success();
}

/// The labels of the problems that need attention, except for the machine's own clock and disk.
fn warnings(gateway: &Gateway) -> Vec<String> {
    let problems = gateway.status()["problems"].as_array().unwrap().clone();
    let problems = problems.iter().filter(|it| it["severity"] != "notice");
    let mut labels: Vec<String> = problems.map(|it| it["label"].as_str().unwrap().into()).collect();
    labels.retain(|label| !["CLOCK", "CARD WEAR"].contains(&label.as_str()));
    labels
}

/// Returns the response to a form.
fn post(gateway: &Gateway, path: &str, form: &str) -> String {
    let url = format!("http://127.0.0.1:{}{path}", gateway.http_port);
    run(command("curl -si --noproxy *").args(["-d", form, &url])).success()
}

/// Creates a query, whose counters are stored with it.
fn create_query(gateway: &Gateway) {
    gateway.weir(&["topic", "create", "levels"]).success();
    gateway
        .weir(&[
            "sql",
            "CREATE STREAM typed (depth DOUBLE) WITH (KAFKA_TOPIC='levels', VALUE_FORMAT='JSON')",
        ])
        .success();
    gateway.weir(&["sql", "CREATE STREAM deep AS SELECT depth FROM typed"]).success();
}

/// Overflows the queue of an offline session, whose loss the gateway counts only since its start.
fn overflow_a_queue(gateway: &Gateway) {
    let mqtt = |line: &str| run(&mut command(&format!("{line} -p {} -q 1", gateway.mqtt_port)));
    mqtt("mosquitto_sub -c -i panel -t flood -E").success();
    mqtt(&format!("mosquitto_pub -t flood --repeat 60 -m {}", "x".repeat(8_000))).success();
    mqtt("mosquitto_sub -c -i panel -t flood -C 1").success();
}

#[test]
fn a_loss_warns_until_it_is_acknowledged_whatever_a_restart_does_to_its_counter() {
    let mut gateway = Gateway::new("monitoring-losses").set("mqtt.session_queue_bytes=262144");
    gateway.start();
    create_query(&gateway);
    let write_text =
        |gateway: &Gateway| gateway.weir(&["produce", "levels", "--value", "{broken"]).success();
    let expect = |gateway: &Gateway, labels: &[&str]| {
        wait_for(&format!("{labels:?}"), WHOLE, || (warnings(gateway) == labels).then_some(()));
    };
    assert!(gateway.weir(&["acknowledge", "--all"]).success().contains("nothing"));
    assert!(!gateway.data().join("losses.json").exists());
    write_text(&gateway);
    overflow_a_queue(&gateway);
    expect(&gateway, &["QUEUE LOSS", "QUERY UNREADABLE"]);
    gateway.stop();
    gateway.start();
    expect(&gateway, &["QUEUE LOSS", "QUERY UNREADABLE"]);
    assert!(gateway.weir(&["status"]).success().contains("MQTT client \"panel\" has lost"));
    let metric = r#"weir_problem{label="QUEUE LOSS",severity="warning",kind="mqtt",name=""} 1"#;
    assert!(gateway.http("/metrics").unwrap().1.contains(metric));
    assert!(gateway.http("/").unwrap().1.contains("Acknowledge all 2"));

    assert_eq!(gateway.weir(&["acknowledge", "query-unreadable", "other"]).code, Some(1));
    gateway.weir(&["acknowledge", "query-unreadable", "deep"]).success();
    assert_eq!(warnings(&gateway), ["QUEUE LOSS"]);
    assert!(post(&gateway, "/?do=acknowledge", "label=QUEUE+LOSS&name=").contains(" 303 "));
    assert!(gateway.log().contains("has acknowledged QUEUE LOSS"));
    gateway.kill();
    gateway.start();
    wait_for("the query runs", WHOLE, || {
        (gateway.status()["queries"][0]["unreadable"] == 1).then_some(())
    });
    assert_eq!(warnings(&gateway), [""; 0]);

    let (backup, data) = (gateway.folder().join("backup"), gateway.folder().join("restored"));
    let backup = backup.to_str().unwrap();
    gateway.weir(&["backup", backup]).success();
    gateway.stop();
    let restore = ["restore", backup, "--without-settings", "--data"];
    run(Command::new(release_binary()).args(restore).arg(&data)).success();
    let mut gateway = Gateway::new("monitoring-restored").in_folder(&data);
    gateway.start();
    wait_for("the restored query runs", WHOLE, || {
        (gateway.status()["queries"][0]["unreadable"] == 1).then_some(())
    });
    assert_eq!(warnings(&gateway), [""; 0]);
    write_text(&gateway);
    expect(&gateway, &["QUERY UNREADABLE"]);
}

#[test]
fn a_present_problem_cannot_be_acknowledged() {
    let source = "mqtt.source=[{name=\"old\",url=\"mqtt://127.0.0.1:1\",filters=[\"#\"]}]";
    let mut gateway = Gateway::new("monitoring-present").set(source);
    gateway.start();
    wait_for("the warning", WHOLE, || (warnings(&gateway) == ["SOURCE DOWN"]).then_some(()));
    let refused = gateway.weir(&["acknowledge", "SOURCE DOWN"]);
    assert!(refused.code == Some(1) && refused.stderr.contains("cause"), "{}", refused.stderr);
    gateway.weir(&["acknowledge", "--all"]).success();
    assert_eq!(warnings(&gateway), ["SOURCE DOWN"]);
    gateway.weir(&["status", "--ready"]).success();
}
