//! Reports to a centre with ACLs, and their cost with TLS and SCRAM at an Apache Kafka.

use super::{await_problem, has, newest, poll, readings, route};
use crate::fleet::harness::{centre, named};
use weir_client::NewTopic;
use weir_mirror::fleet::record::{TOPIC, TOPIC_CONFIGS};
use weir_protocol::error::ErrorCode;
use weir_tests::tools::{command, run_with_input};
use weir_tests::{Gateway, release_binary, say};

/// The most that a report may cost with 20 MB for 31 days of them, one every five minutes, less a
/// TCP keep-alive for each and four new connections a day.
const REPORT_BYTES_MAX: u64 = (20_000_000 - 31 * 4 * CONNECT_BYTES_MAX) / (31 * 288) - 2 * 52;
/// The 12 KiB that mirrors leave for the last report.
const CONNECT_BYTES_MAX: u64 = 12 << 10;

/// The number of reports and their traffic, once there are at least `reports_min`.
fn traffic(gateway: &Gateway, reports_min: u64) -> (u64, u64) {
    poll("reports", || {
        let fleet = &gateway.status()["fleet"];
        let counts = (fleet["reports"].as_u64()?, fleet["bytes"].as_u64()?);
        (counts.0 >= reports_min).then_some(counts)
    })
}

#[test]
fn a_site_needs_only_write_permission_and_reports_cheaply_ahead_of_its_backlog() {
    let (centre, name) = (centre(), "report-kafka");
    let (link, at) = (centre.link(), centre.bootstrap());
    centre.add_users(&[name]);
    let login = centre.login(&link.bootstrap(), "{site}");
    // At this rate, a report on the mirror's own connection would take minutes.
    let mut gateway = named(name, &format!("{login}topics = [\"sensors\"]\nbytes_per_second = 1"));
    gateway.start();
    await_problem(&gateway, "weir fleet acls");
    assert!(gateway.http("/metrics").unwrap().1.contains("\nweir_report_failing 1\n"));

    let configs = TOPIC_CONFIGS.map(|(name, value)| (name.into(), value.into())).into();
    let topic = NewTopic { name: TOPIC.into(), partitions: 1, replication_factor: 1, configs };
    if let Err(error) = smol::block_on(centre.client().create_topic(&topic)) {
        assert_eq!(error.code(), Some(ErrorCode::TOPIC_ALREADY_EXISTS));
    }
    centre.allow(name, "topic", TOPIC, &["Write"]);
    gateway.weir(&["topic", "create", "sensors"]).success();
    readings(&gateway, "level", false, &[20, 0]);
    gateway.weir(&["mirror", "pause", "central"]).success();
    let report = newest(&at, name, "the backlog", |it| it.backlog_seconds >= Some(1_200)).report;
    assert_eq!(report.backlog_records, 2);
    assert_eq!(report.certificate.as_ref().unwrap().name, "mirror.central.ca");
    assert!(!has(&report, "NOT REPORTING"));

    // A report is counted just before its bytes are, so a sample may be off by one report.
    let before = traffic(&gateway, 2);
    let after = traffic(&gateway, before.0 + 6);
    let each = (after.1 - before.1) / (after.0 - before.0);
    link.cut();
    let again = traffic(&gateway, after.0 + 3);
    let connect = (again.1 - after.1).saturating_sub((again.0 - after.0) * each);
    say(&format!("a report costs {each} bytes, and a new connection {connect}"));
    assert!((500..=REPORT_BYTES_MAX).contains(&each), "{each}");
    assert!(connect <= CONNECT_BYTES_MAX, "{connect}");
}

#[test]
fn a_site_that_may_not_create_the_topic_names_the_command_that_does() {
    let closed = Gateway::new("report-closed-centre").set("auth.anonymous=true");
    let mut closed = closed.set("auth.default=deny");
    closed.start();
    closed.weir(&["acl", "add", "ANONYMOUS", "write", "--topic", TOPIC]).success();
    let add =
        format!("{} user add admin --bootstrap {}", release_binary().display(), closed.bootstrap());
    run_with_input(&mut command(&add), b"long enough\n").success();
    let mut gateway = named("closed", &route(&closed));
    gateway.start();
    await_problem(&gateway, "run weir fleet init");
}
