//! Tests `weir fleet serve`: its routes, its login, its page in Chromium, and the alert rules and
//! dashboard that use its metrics.

use super::{DAY_MS, Hub, POLL_EVERY, healthy, now_ms, report, states, unsigned, weir_fleet};
use crate::fleet::harness::LIMIT;
use serde_json::{Value, json};
use std::fs;
use std::process::Command;
use std::thread::sleep;
use weir_mirror::fleet::record::TOPIC;
use weir_tests::pki::Pki;
use weir_tests::tools::{Background, command, python, run, run_for, run_with_input};
use weir_tests::{installed, root, skipped, wait_for};

struct Server {
    url: String,
    _process: Background,
}

impl Server {
    fn start(hub: &Hub, args: &[&str]) -> Server {
        let output = hub.gateway.folder().join("serve.out");
        let mut serve = weir_fleet(&["serve", "--listen", "127.0.0.1:0"]);
        serve.args(["--bootstrap", &hub.gateway.bootstrap()]).args(args);
        let process = Background::new(serve.stdout(fs::File::create(&output).unwrap()));
        let url = wait_for("the server listens", LIMIT, || {
            let line = fs::read_to_string(&output).unwrap();
            Some(line.strip_prefix("fleet: ")?.strip_suffix('\n')?.to_string())
        });
        Server { url, _process: process }
    }

    /// The status code and body of a response. `options` are curl's.
    fn get(&self, path: &str, options: &[&str]) -> (u16, String) {
        let mut curl = command("curl -s --noproxy * -w %{http_code}");
        let text = run(curl.args(options).arg(format!("{}{path}", self.url))).stdout;
        let (body, code) = text.split_at(text.len() - 3);
        (code.parse().unwrap(), body.into())
    }

    fn await_states(&self, expected: &str) {
        wait_for(expected, LIMIT, || {
            sleep(POLL_EVERY);
            let (code, body) = self.get("api/v1/fleet", &[]);
            (code == 200 && states(&serde_json::from_str(&body).unwrap()) == expected).then_some(())
        });
    }
}

#[test]
fn a_silent_site_is_reported_once_and_its_return_even_while_the_server_was_down() {
    let (hub, phone) = (Hub::new("view-notify"), crate::sinks::server::Server::responding(200));
    let file = hub.gateway.folder().join("notify.toml");
    let sink = format!("[[sink]]\nname = 'phone'\nnotify = 'json'\nurl = '{}'\n", phone.url);
    fs::write(&file, sink).unwrap();
    let file = file.to_str().unwrap();
    let hasty = |name| report(name, 1, json!({ "next_seconds": 1 }));
    hub.send(&[hasty("dead"), hasty("back"), healthy("fine")]);
    hub.gateway.weir(&["sink", "test", "phone", "--config", file]).success();
    let server = Server::start(&hub, &["--notify", file]);
    phone.wait_for_events(2);
    wait_for("the server has saved its state", LIMIT, || {
        let state = fs::read_to_string(file.replace(".toml", ".notified.json")).ok();
        state.filter(|it| it.contains(r#""is_active":true"#))
    });
    drop(server);
    hub.send(&[healthy("back")]);
    let _server = Server::start(&hub, &["--notify", file]);
    let events = ["silent back true", "silent dead true", "silent back false"];
    assert_eq!(phone.wait_for_events(3), events);
    assert_eq!(phone.accepted().len(), 3, "the test message, both silences, and the return");
}

#[test]
fn the_server_follows_the_topic_and_says_when_it_has_lost_the_centre() {
    let mut hub = Hub::new("view-serve");
    let server = Server::start(&hub, &["--host-name", "fleet.example.com"]);
    hub.send(&[healthy("a"), report("b", 1, json!({ "card_days": 3 }))]);
    server.await_states("b:wear a:ok");
    assert!(server.get("api/v1/fleet/sites/b", &[]).1.contains("wear out in 3 d"));
    for (path, options, code) in [
        ("readyz", &[][..], 200),
        ("api/v1/fleet/sites/c", &[], 404),
        ("site?name=c", &[], 404),
        ("?page=99999999999999999999", &[], 200),
        ("", &["-d", "x"], 405),
        ("", &["-H", "Host: other.example.com"], 421),
        ("", &["-H", "Host: fleet.example.com"], 200),
    ] {
        assert_eq!(server.get(path, options).0, code, "{path} {options:?}");
    }

    hub.gateway.kill();
    let metrics = wait_for("the centre is lost", LIMIT, || {
        sleep(POLL_EVERY);
        Some(server.get("metrics", &[]).1).filter(|it| it.contains("weir_fleet_centre_up 0"))
    });
    assert!(!metrics.contains("site="), "{metrics}");
    let codes = ["", "api/v1/fleet", "readyz", "healthz"].map(|path| server.get(path, &[]).0);
    assert_eq!(codes, [503, 503, 503, 200]);
    assert!(server.get("", &[]).1.contains("The state of the fleet is unknown"));
    hub.gateway.start();
    server.await_states("b:wear a:ok");

    // The new topic soon has more records than the old one had.
    hub.gateway.weir(&["topic", "delete", TOPIC]).success();
    hub.fleet(&["expect", "x", "y", "z"]).success();
    server.await_states("x:missing y:missing z:missing");
}

#[test]
fn an_alarm_is_shown_in_every_view_and_is_no_problem_of_its_site() {
    let hub = Hub::new("view-alarms");
    let alarm = json!({ "query": "warm", "sensor": "<walk-in>\u{1b}", "value": "t=-9.5" });
    let alarmed = report("c", 1, json!({ "alarms_raised": 1, "alarms": [alarm] }));
    hub.send(&[healthy("a"), report("b", 1, json!({ "alarms_raised": 0 })), alarmed]);
    let server = Server::start(&hub, &[]);
    server.await_states("c:ok a:ok b:ok");
    let table = hub.fleet(&[]).success();
    let counts = table.lines().take(4).map(|row| row.split_whitespace().nth(2).unwrap());
    assert!(counts.eq(["ALARMS", "1", "?", "0"]), "{table}");
    assert!(table.contains("3 sites: 3 ok; 1 alarm raised"), "{table}");
    for text in [table, hub.fleet(&["show", "c"]).success()] {
        assert!(text.contains("ALARM warm: <walk-in> , t=-9.5, since 1970-01-01"), "{text}");
    }
    for path in ["", "site?name=c"] {
        let page = server.get(path, &[]).1;
        assert!(page.contains("ALARM warm: &lt;walk-in&gt;") && !page.contains("all is well"));
    }
    let metrics = server.get("metrics", &[]).1;
    let counts = metrics.lines().filter_map(|it| it.strip_prefix("weir_fleet_site_alarms_raised"));
    assert!(counts.eq(["{site=\"c\"} 1", "{site=\"b\"} 0"]), "{metrics}");
}

#[test]
fn the_server_can_require_a_login_over_tls() {
    let hub = Hub::new("view-login");
    let (pki, users) = (Pki::new(hub.gateway.folder()), hub.gateway.folder().join("users"));
    run(command("mosquitto_passwd -c -b").arg(&users).args(["ann", "water"])).success();
    let [users, identity, ca] =
        [users, pki.identity("fleet"), pki.ca()].map(|path| path.display().to_string());
    let server = Server::start(&hub, &["--password-file", &users, "--tls-certificate", &identity]);
    let code = |path, login: &[&str]| server.get(path, &[&["--cacert", &ca], login].concat()).0;
    for path in ["", "site?name=a", "metrics", "api/v1/fleet", "events/"] {
        assert_eq!(code(path, &[]), 401, "{path}");
    }
    assert_eq!(code("metrics", &["-u", "ann:wine"]), 401);
    assert_eq!([code("metrics", &["-u", "ann:water"]), code("healthz", &[])], [200; 2]);

    let plain = Server::start(&hub, &["--password-file", &users]);
    let proxied = ["-u", "ann:water", "-H", "X-Forwarded-Proto: http"];
    assert_eq!(plain.get("metrics", &proxied).0, 403);
}

#[test]
fn the_page_works_in_chromium_and_its_text_stays_text() {
    if !weir_tests::chromium::prepare("the fleet's page") {
        return;
    }
    let axe = weir_tests::chromium::axe();
    let hub = Hub::new("view-page");
    let server = Server::start(&hub, &[]);
    let mut browser = python("fleet_page.py");
    browser.arg(&server.url).arg(hub.gateway.bootstrap()).arg(axe).arg(hub.gateway.folder());
    run_for(browser.env("PYTHONDONTWRITEBYTECODE", "1"), 5 * LIMIT).success();
}

#[test]
fn the_alerts_and_the_dashboard_use_metrics_that_the_server_has() {
    let promtool = installed("prometheus").join("prometheus/usr/bin/promtool");
    if !promtool.exists() {
        return skipped("the fleet's alerts: Debian's Prometheus package is not available");
    }
    let hub = Hub::new("view-metrics");
    let changes = json!({
        "labels": { "a-b": "\"} 1\nup{x=\"\\", "a_b": "2", "site": "other" }, "card_days": 9,
        "loss_in_seconds": 9, "certificate": { "expires_ms": now_ms() + 99 * DAY_MS },
        "alarms_raised": 3, "alarms": [{ "query": "q", "sensor": "\"} 1" }, {}, {}],
    });
    hub.send(&[report("a", 1, changes), unsigned("\"} 1\n", b"x")]);
    let server = Server::start(&hub, &[]);
    server.await_states("\"\"}?1?\":invalid a:wear");
    let metrics = server.get("metrics", &[]).1;
    assert!(metrics.contains("\nweir_fleet_site_problem{site=\"a\",kind=\"wear\"} 1\n"));
    let check = |args: &[&str], input: &str| {
        let mut promtool = Command::new(&promtool);
        run_with_input(promtool.current_dir(root()).args(args), input.as_bytes()).success();
    };
    check(&["check", "metrics"], &metrics);
    check(&["test", "rules", "tests/clients/fleet_alerts.yml"], "");

    let file = |name| fs::read_to_string(root().join("edge-node/monitoring").join(name)).unwrap();
    let (alerts, dashboard) = (file("fleet-alerts.yml"), file("fleet-grafana.json"));
    let words = [&alerts, &dashboard].map(|it| it.split(|c: char| !c.is_alphabetic() && c != '_'));
    for name in words.into_iter().flatten().filter(|word| word.starts_with("weir_")) {
        let is_sample = |line: &str| line.split(['{', ' ']).next() == Some(name);
        assert!(metrics.lines().any(is_sample), "{name} is not among the metrics");
    }
    // As recording rules, the dashboard's queries are checked for their syntax and types.
    let dashboard: Value = serde_json::from_str(&dashboard).unwrap();
    let panels = dashboard["panels"].as_array().unwrap().iter();
    let record = |panel: &Value| format!("panel{}", panel["id"]);
    let rule = |it: &Value| json!({ "record": record(it), "expr": it["targets"][0]["expr"] });
    let rules = Value::from_iter(panels.map(rule));
    let path = hub.gateway.folder().join("panels.yml");
    fs::write(&path, json!({ "groups": [{ "name": "g", "rules": rules }] }).to_string()).unwrap();
    check(&["check", "rules", path.to_str().unwrap()], "");
}
