//! The gateway's side: what a site reports, when, and at what cost. These tests read the status
//! topic themselves.

mod config;
mod identity;
mod kafka;
mod record;
mod sensors;
mod trouble;

use crate::fleet::harness::{LIMIT, named};
use rcgen::{CertificateParams, KeyPair, date_time_ymd};
use std::fs;
use std::path::Path;
use std::time::Duration;
use weir_client::Acks;
use weir_mirror::fleet::record::{Report, Severity, TOPIC, parse};
use weir_protocol::batch::Builder;
use weir_tests::tools::signal;
use weir_tests::{Gateway, free_port, numbered, wait_for};

/// A verified report, as the centre has stored it.
#[derive(Clone, Debug)]
struct Stored {
    key: String,
    at_ms: i64,
    report: Report,
}

/// Like [`wait_for`], but with longer pauses, since each check reads a topic or runs a command.
fn poll<T>(what: &str, mut check: impl FnMut() -> Option<T>) -> T {
    wait_for(what, LIMIT, || {
        check().or_else(|| {
            std::thread::sleep(Duration::from_millis(200));
            None
        })
    })
}

/// All reports of a site, oldest first.
fn reports(bootstrap: &str, site: &str) -> Vec<Stored> {
    let (client, mut records) = (numbered::client(bootstrap), Vec::new());
    // A topic that is being created has no leader yet; the caller asks again.
    let _ = smol::block_on(client.read_to_end(TOPIC, 0, None, |record| records.push(record)));
    let stored = records.into_iter().filter_map(|record| {
        let key = String::from_utf8(record.key?.to_vec()).ok()?;
        key.strip_prefix(site)?.strip_prefix('/')?;
        let report = parse(key.as_bytes(), &record.value?, &record.headers).unwrap();
        Some(Stored { key, at_ms: record.timestamp, report })
    });
    stored.collect()
}

/// Waits until the newest report of a site meets a condition.
fn newest(bootstrap: &str, site: &str, what: &str, holds: impl Fn(&Report) -> bool) -> Stored {
    poll(what, || reports(bootstrap, site).pop().filter(|it| holds(&it.report)))
}

fn has(report: &Report, label: &str) -> bool {
    report.problems.iter().any(|problem| problem.label == label)
}

fn route(centre: &Gateway) -> String {
    format!(
        "bootstrap = [{:?}]\ntopics = [\"sensors\"]\nprefix = \"{{site}}.\"\n",
        centre.bootstrap()
    )
}

fn reload(gateway: &Gateway, from: &str, to: &str) {
    assert!(gateway.reconfigure(|text| text.replace(from, to)).contains(from));
    signal(gateway.pid(), "HUP");
}

fn await_problem(gateway: &Gateway, text: &str) {
    poll(text, || gateway.weir(&["status"]).success().contains(text).then_some(()));
}

/// Replaces a file with a key and a certificate that expires at the start of a year.
fn issue(path: &Path, year: i32) {
    let (key, mut params) = (KeyPair::generate().unwrap(), CertificateParams::default());
    params.not_after = date_time_ymd(year, 1, 1);
    let text = params.self_signed(&key).unwrap().pem() + &key.serialize_pem();
    fs::write(path.with_extension("new"), text).unwrap();
    fs::rename(path.with_extension("new"), path).unwrap();
}

/// Writes one record for each age in minutes to the topic `sensors`.
fn readings(gateway: &Gateway, key: &str, retained: bool, ages: &[i64]) {
    let now_ms = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
    let headers = [("mqtt.retain", Some(&b"1"[..]))];
    let mut batch = Builder::new();
    for age in ages {
        let headers = &headers[..usize::from(retained)];
        batch.push(now_ms - age * 60_000, Some(key.as_bytes()), Some(b"21.5"), headers);
    }
    let client = numbered::client(&gateway.bootstrap());
    smol::block_on(client.produce("sensors", 0, batch.build(None).into(), Acks::All)).unwrap();
}

#[test]
fn a_site_shows_its_name_everywhere_and_says_when_it_stops() {
    let mut centre = Gateway::new("report-name-centre");
    let onward = format!(
        "[[mirror]]\nname = \"onward\"\nbootstrap = [\"127.0.0.1:{}\"]\ntopics = [\".*\"]\n",
        free_port()
    );
    centre = centre.config(&onward);
    centre.start();
    let at = centre.bootstrap();
    let mut gateway = named("first", &route(&centre))
        .env("WEIR_FLEET_NAME", "pump-07")
        .env("WEIR_FLEET_LABELS_REGION", "north <1>");
    gateway.start();
    let first = newest(&at, "pump-07", "a second report", |it| it.sequence > 1);
    assert_eq!((first.report.next_seconds, first.report.gateways), (1, 1));
    assert_eq!(first.report.labels["region"], "north <1>");
    assert!(first.report.since_ms.unwrap() <= first.at_ms && first.report.log_free_bytes > 0);

    assert!(gateway.weir(&["status"]).success().contains("site: pump-07, region=north <1>;"));
    assert_eq!(gateway.status()["fleet"]["name"], "pump-07");
    assert!(gateway.http("/metrics").unwrap().1.contains("\nweir_site_info{site=\"pump-07\"} 1\n"));
    assert!(gateway.http("/").unwrap().1.contains("pump-07 – weir</title>"));
    assert!(gateway.log().contains("site pump-07"));

    // The centre does not take reports for readings.
    centre.weir(&["topic", "create", "other"]).success();
    let mirrored = poll("the centre's mirror has a topic", || {
        let partitions = centre.status()["mirror"]["routes"][0]["partitions"].to_string();
        partitions.contains("other").then_some(partitions)
    });
    assert!(!mirrored.contains(TOPIC), "{mirrored}");
    assert!(!centre.weir(&["last"]).success().contains("pump-07"));
    assert!(!centre.http("/api/v1/last").unwrap().1.contains("pump-07"));

    // The site creates the topic again, with its own configs and not with the defaults.
    centre.weir(&["topic", "delete", TOPIC]).success();
    poll("reports in the new topic", || (reports(&at, "pump-07").len() > 1).then_some(()));
    let policy = smol::block_on(numbered::client(&at).topic_config(TOPIC, "cleanup.policy"));
    assert_eq!(policy.unwrap().as_deref(), Some("compact"));

    assert!(gateway.stop().success());
    let last = newest(&at, "pump-07", "the last report", |it| it.stopped);
    gateway.start();
    let next = newest(&at, "pump-07", "a report after the restart", |it| !it.stopped);
    assert_eq!((&next.key, next.report.since_ms), (&first.key, first.report.since_ms));
    assert!(next.report.run != last.report.run);
    assert!(!next.report.overlaps(next.at_ms, &last.report, last.at_ms));
}

#[test]
fn a_reload_names_and_renames_a_site_and_a_site_without_a_name_has_no_reporter() {
    let centre = Gateway::started("report-reload-centre");
    let at = centre.bootstrap();
    let text =
        format!("#fleet\n[[mirror]]\nname = \"c\"\nbootstrap = [{at:?}]\ntopics = [\"t\"]\n");
    let mut gateway = Gateway::new("report-reload").config(&text);
    gateway.start();
    let has_reporter = || {
        let threads = fs::read_dir(format!("/proc/{}/task", gateway.pid())).unwrap().flatten();
        let mut names = threads.filter_map(|it| fs::read_to_string(it.path().join("comm")).ok());
        names.any(|name| name.trim() == "weir-fleet")
    };
    assert!(!has_reporter() && gateway.status()["fleet"].is_null());

    reload(&gateway, "#fleet", "[fleet]\nname = \"old\"");
    assert_eq!(newest(&at, "old", "a report", |_| true).report.next_seconds, 300);
    poll("the acknowledgement", || {
        (gateway.status()["fleet"]["state"] == "reporting").then_some(())
    });
    assert!(has_reporter());
    reload(&gateway, "\"old\"", "\"new\"\nlabels = { line = \"2\" }");
    newest(&at, "new", "a report under the new name", |it| it.labels["line"] == "2");
    newest(&at, "old", "the end of the old name", |it| it.stopped);
}

#[test]
fn silent_sensors_and_an_expired_certificate_are_reported_without_waiting_for_the_interval() {
    let centre = Gateway::started("report-change-centre");
    let at = centre.bootstrap();
    let gateway = named("change", &route(&centre)).set("fleet.interval=24h");
    let path = gateway.folder().join("server.pem");
    let issue = |year| issue(&path, year);
    issue(2100);
    let mut gateway = gateway
        .set(&format!("tls.certificate={}", path.display()))
        .set(&format!("kafka.listen_tls=127.0.0.1:{}", free_port()));
    gateway.start();
    let certificate = newest(&at, "change", "a report", |_| true).report.certificate.unwrap();
    assert_eq!(
        (&*certificate.name, certificate.expires_ms),
        ("tls.certificate", 4_102_444_800_000)
    );

    issue(2020);
    let report = newest(&at, "change", "the expiry", |it| has(it, "CERTIFICATE")).report;
    assert_eq!(report.problems[0].severity, Severity::Critical);
    assert_eq!(report.certificate.unwrap().expires_ms, 1_577_836_800_000);
    await_problem(&gateway, "CERTIFICATE: The certificate in tls.certificate expired");
    issue(2100);
    newest(&at, "change", "the renewal", |it| !has(it, "CERTIFICATE"));

    gateway.weir(&["topic", "create", "sensors"]).success();
    readings(&gateway, "alive", false, &[2, 1, 0]);
    readings(&gateway, "hourly", false, &[210, 150, 90]);
    readings(&gateway, "setting", true, &[300]);
    readings(&gateway, "command", false, &[300]);
    readings(&gateway, "homeassistant/sensor/dead/config", true, &[62, 61, 60]);
    readings(&gateway, "dead", true, &[62, 61, 60]);
    gateway.restart();
    let report = newest(&at, "change", "a silent sensor", |it| it.sensors_silent > 0).report;
    assert_eq!((report.sensors, report.silent_names), (5, vec!["dead".into()]));
    reload(&gateway, "[fleet]", "[fleet]\nsensor_timeout = \"30min\"");
    let report = newest(&at, "change", "a fixed timeout", |it| it.sensors_silent == 3).report;
    assert_eq!(report.silent_names, ["command", "dead", "hourly"]);
}

#[test]
fn the_last_report_within_a_data_budget_says_that_it_is_spent() {
    const BUDGET: u64 = 64 << 10;
    let centre = Gateway::started("report-budget-centre");
    let at = centre.bootstrap();
    let keys = format!("{}bytes_per_month = \"64KiB\"\nlinger_ms = 0\n", route(&centre));
    let mut gateway = named("budget", &keys);
    gateway.start();
    let client = numbered::client(&gateway.bootstrap());
    smol::block_on(numbered::create(&client, "sensors", 1));
    let last = poll("the last report", || {
        // The mirror spends the budget sooner than the reports would.
        let batch = numbered::batch(0..20, false);
        smol::block_on(client.produce("sensors", 0, batch, Acks::All)).unwrap();
        reports(&at, "budget").pop().filter(|it| it.report.over_budget)
    });
    assert!(last.report.next_seconds >= 60, "{last:?}");
    await_problem(&gateway, "NOT REPORTING: Site budget has stopped reporting");
    let status = gateway.status();
    let used = status["mirror"]["routes"][0]["month"]["bytes"].as_u64().unwrap();
    assert!(used <= BUDGET && status["fleet"]["bytes"].as_u64().unwrap() > 0, "{status}");

    gateway.stop();
    gateway.start();
    await_problem(&gateway, "NOT REPORTING: Site budget has stopped reporting");
    assert_eq!(reports(&at, "budget").pop().unwrap().report, last.report);
    reload(&gateway, "64KiB", "64MiB");
    newest(&at, "budget", "reports resume", |it| !it.over_budget && it.next_seconds == 1);
}
