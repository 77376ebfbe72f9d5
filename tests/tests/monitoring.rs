//! Tests how an unhealthy gateway is reported: by the CLI, the console, and a real Prometheus with
//! the alert rules and the Grafana dashboard.

use serde_json::Value;
use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use weir_tests::site::WHOLE;
use weir_tests::tools::{command, run};
use weir_tests::{Gateway, Site, folder, free_port, installed, root, skipped, wait_for};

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
    let names = ["WeirMirrorStands", "WeirMqttSourceAway", "WeirQueryWaiting", "WeirSinkFailing"];
    wait_for("the alerts", Duration::from_secs(60), || {
        let firing = prometheus.ask("alerts", "");
        let fires = |name: &&str| firing.iter().any(|it| it["labels"]["alertname"] == **name);
        names.iter().all(fires).then_some(())
    });
    let firing = prometheus.ask("alerts", "");
    let others = firing.iter().filter_map(|alert| alert["labels"]["alertname"].as_str());
    let others: Vec<&str> = others.filter(|name| !names.contains(name)).collect();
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
}
