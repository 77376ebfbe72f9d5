//! Runs seeds of the random test of the whole gateway, which is the Python package `tests/life`.

use std::collections::BTreeSet;
use std::process::Command;
use weir_tests::{Kafka, folder, free_port, installed, long, release_binary, root, say, skipped};

/// Runs `tests/life/run`, which has time limits of its own, and expects texts in its report.
fn check(arguments: &str, exit_code: i32, expected: &[&str]) {
    let directory = folder("life");
    let output = Command::new(root().join("tests/life/run"))
        .env("WEIR_TESTS_CACHE", installed("python"))
        .arg("--weir")
        .arg(release_binary())
        .arg("--directory")
        .arg(&directory)
        .args(arguments.split_whitespace())
        .output()
        .unwrap();
    let report = [output.stdout, output.stderr].concat();
    let report = String::from_utf8_lossy(&report);
    assert_eq!(output.status.code(), Some(exit_code), "{report}");
    assert!(expected.iter().all(|text| report.contains(text)), "{expected:?}: {report}");
    if exit_code == 0 {
        let summary = report.lines().filter(|line| !line.starts_with("seed "));
        say(&summary.collect::<Vec<_>>().join("\n"));
    }
    std::fs::remove_dir_all(directory).unwrap();
}

fn check_passes(arguments: &str) {
    check(arguments, 0, &["seeds passed"]);
}

/// Runs each sabotage, and expects its text and its promise in the report. The promise is the start
/// of `prefix` and the name. `lanes` of them run at a time. A short run has only the first sabotage
/// of each promise.
fn check_violations(prefix: &str, violations: &[(&str, &str)], lanes: usize) {
    let promise_of = |name: &str| format!("{prefix}{name}").split('/').next().unwrap().to_string();
    let mut violations = violations.to_vec();
    if !long() {
        let mut promises = BTreeSet::new();
        violations.retain(|(name, _)| promises.insert(promise_of(name)));
    }
    std::thread::scope(|scope| {
        for lane in violations.chunks(violations.len().div_ceil(lanes)) {
            scope.spawn(move || {
                for (name, text) in lane {
                    let failed = format!("FAILED: {}: ", promise_of(name));
                    check(&format!("--steps 0 --sabotage {prefix}{name}"), 1, &[&failed, text]);
                }
            });
        }
    });
}

#[test]
fn one_gateway_keeps_its_promises() {
    let seeds = if long() { "1..200" } else { "1..40 --cover" };
    check_passes(&format!("--seeds {seeds} --jobs 3"));
}

#[test]
fn the_flush_budget_does_not_keep_a_full_log_from_making_room_for_retained_messages() {
    check_passes("--seed 18 --with aged");
}

#[test]
fn a_site_of_three_keeps_its_promises() {
    let last = if long() { 100 } else { 1 };
    check_passes(&format!("--site --seeds 1..{last} --jobs 3"));
}

#[test]
fn a_gateway_keeps_its_promises_through_orders() {
    let seeds = if long() { "1..6" } else { "4..4" };
    check_passes(&format!(
        "--seeds {seeds} --jobs 3 --with mirror,fleet,rollouts --without budget"
    ));
}

#[test]
fn a_site_keeps_its_promises_through_network_faults() {
    installed("faketime");
    let lives = if long() { "--seeds 1..200 --jobs 3" } else { "--seeds 5..7 --steps 1 --jobs 2" };
    check_passes(&format!("--network {lives}"));
    // In this life, a tank reports at two gateways that are both alone.
    check_passes("--network --seed 38 --steps 1");
}

/// `tests/life/month` describes the month, and how it passes in minutes.
#[test]
fn an_aged_site_warns_of_each_fault_of_a_month_once_and_of_nothing_else() {
    if !long() {
        return skipped("a month of an aged site's warnings: it needs --long");
    }
    check_passes("--month 30");
}

#[test]
fn every_check_of_alarms_finds_a_deliberate_violation() {
    let violations = [
        ("twice", " twice"),
        ("stale", "after the newer"),
        ("past", "which is older than the alarm"),
        ("phone", "the phone is told of"),
        ("relay", "the last command of relay-1"),
        ("status", "are high, but the status"),
        ("retained", "retains on for"),
        ("last", "`weir last` of gateway-1 shows"),
        ("sum", "the window from 0 has 0 litres"),
    ];
    check_violations("ResultsExactlyOnce/alarm-", &violations, 4);
}

#[test]
fn every_check_of_local_first_finds_a_deliberate_violation() {
    let violations = [
        ("lost", "readings are not stored"),
        ("twice", "is stored 2 times"),
        ("stale", "after the newer"),
        ("time", "is stored with the time"),
        ("retained", "retains b'gone' instead of"),
        ("silent", "hears nothing"),
        ("alarm", "is alone and has got"),
    ];
    check_violations("LocalFirst/", &violations, 2);
}

#[test]
fn the_mirror_keeps_its_promise_to_apache_kafka() {
    let link = free_port();
    let kafka = Kafka::advertising("life-centre", link);
    let centre = format!("--centre {} --link 127.0.0.1:{link}", kafka.bootstrap());
    let last = if long() { 1020 } else { 1001 };
    check_passes(&format!("--seeds 1001..{last} --with mirror,backup,transactions {centre}"));
}

#[test]
fn every_checker_finds_a_deliberate_violation() {
    for promise in [
        "AckedIsDurable",
        "OrderKept",
        "CommittedStays",
        "CompactionKeepsLatest",
        "Bounded",
        "AlwaysStarts",
        "DeniedEverywhere",
        "SinksDeliver",
        "NeverLockedOut",
    ] {
        check(&format!("--steps 0 --sabotage {promise}"), 1, &[&format!("FAILED: {promise}: ")]);
    }
}

#[test]
fn every_check_of_history_finds_a_deliberate_violation() {
    let violations = [
        ("lost", "readings that old-readings had"),
        ("meter", "has lost the first 1 readings"),
        ("changed", "old-meter has (0, "),
    ];
    check_violations("HistoryKept/", &violations, 3);
}

#[test]
fn every_check_of_the_mirror_finds_a_deliberate_violation() {
    let violations = [
        ("UpstreamExactlyOnce", "is at the centre 2 times"),
        ("UpstreamExactlyOnce/backfill", "is at the centre 2 times"),
        ("UpstreamExactlyOnce/retention", "of t-a-0 is missing"),
        ("UpstreamExactlyOnce/lag", "shows a lag of"),
        ("UpstreamExactlyOnce/verify", "`weir mirror verify` disagrees"),
        ("UpstreamExactlyOnce/group", "would skip"),
        ("UpstreamExactlyOnce/order", "orders-0 has"),
        ("UpstreamExactlyOnce/loop", "has returned to its origin"),
        ("UpstreamExactlyOnce/pull", "has copied 61 of 60"),
        ("Bounded/budget", "bytes of a budget"),
        ("CommandsOnce", "twice"),
        ("CommandsOnce/receipt", "but its receipts say"),
    ];
    check_violations("", &violations, 4);
}

#[test]
fn every_check_of_the_fleet_finds_a_deliberate_violation() {
    let violations = [("conflict", "shown as conflict"), ("silent", "shown as silent")];
    check_violations("FleetSeesTheTruth/", &violations, 2);
}

#[test]
fn hidden_trouble_and_false_alarms_are_found() {
    let violations = [
        ("hidden", "do not report it"),
        ("false", "no such trouble"),
        ("invented", "no such loss"),
    ];
    check_violations("TroubleIsReported/", &violations, 3);
}

#[test]
fn every_check_of_the_schema_registry_finds_a_deliberate_violation() {
    let violations = [
        ("SchemaIdsAreUnique", "but has named"),
        ("SchemasAreServed", "lacks [('payroll-value'"),
        ("DeniedEverywhere/subject", "on vault-a-value succeeds"),
        ("AckedIsDurable/reading", "is a dead letter"),
        ("AckedIsDurable/waiting", "without the centre's id"),
    ];
    check_violations("", &violations, 5);
}

#[test]
fn every_check_of_sparkplug_finds_a_deliberate_violation() {
    for promise in ["AckedIsDurable", "DeniedEverywhere"] {
        let arguments = format!("--steps 0 --sabotage {promise}/certificate");
        check(&arguments, 1, &[&format!("FAILED: {promise}: "), "the certificate of spBv1.0/"]);
    }
    check("--steps 0 --sabotage AckedIsDurable/metric", 1, &["of another is stored as"]);
}

#[test]
fn every_check_of_queries_finds_a_deliberate_violation() {
    let violations = [
        ("twice", " twice"),
        ("lost", "q-a lacks"),
        ("count", "counts 1000 of"),
        ("state", "the states of the queries are"),
    ];
    check_violations("ResultsExactlyOnce/", &violations, 4);
}

#[test]
fn every_check_of_mqtt_delivery_finds_a_deliberate_violation() {
    let violations = [
        ("lost", "misses 1 messages"),
        ("session", "is told that Session Present is False"),
        ("connection", "was disconnected without a reason"),
        ("qos-0", "misses 1 messages"),
        ("early", "which is not for it"),
        ("connection-order", "out of order"),
        ("topic-order", "out of order"),
        ("twice", "twice"),
        ("qos", "for a subscription with 2"),
        ("retained", "as retained"),
        ("denied", "which is not for it"),
        ("lost-will", "(will/"),
        ("withdrawn-will", "which is not for it"),
        ("shared", "crew (['home/#']) misses"),
        ("lost-command", "(down/t-journal"),
        ("aborted-command", "where it was never published"),
        ("forged", "where it was never published"),
        ("unbounded", "too many"),
        ("uncounted", "messages, but"),
        ("outgoing", "far (["),
        ("incoming", "(in/far/"),
    ];
    // Most of the time passes in waiting for messages that never come.
    check_violations("Complete/", &violations, 4);
}
