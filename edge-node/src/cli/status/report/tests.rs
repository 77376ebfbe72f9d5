//! Tests of the text of `weir status`.

use super::*;
use serde_json::{Value, json};

fn parsed(json: Value) -> Status {
    Status::from_json(json).expect("the status parses")
}

#[test]
fn problems_follow_the_first_line() {
    let log = json!({ "disk_full": true });
    let status = parsed(json!({ "phase": "serving", "controller_reachable": false, "log": log }));
    let text = Report { status: &status, earlier: None, verbose: false }.overview();
    let lines: Vec<&str> = text.lines().collect();
    assert!(lines[1].starts_with("DISK FULL: The disk is full"), "{text}");
    assert!(lines[2].starts_with("NO CONTROLLER: The controller is unreachable"), "{text}");
    assert!(lines[3].contains("weir explain") && lines[4].starts_with("flash: "), "{text}");
    assert!(!text.contains("subscribers") && !text.contains("index"), "{text}");
}

#[test]
fn verbose_output_separates_writes_since_startup_from_lifetime_writes() {
    let mut status = Status::default();
    let log = &mut status.node.log;
    (log.written_bytes, log.payload_bytes, log.flushes) = (9 << 20, 1 << 20, 7);
    (log.life.written_bytes, log.life.payload_bytes) = (30 << 20, 20 << 20);
    log.life.programmed_bytes = 1 << 30;
    log.write_amplification = log.life.write_amplification();
    let render = |status: &Status| Report { status, earlier: None, verbose: true }.overview();
    let text = render(&status);
    for words in [
        "9 MiB written in 7 flushes since startup",
        "lifetime: 1 GiB programmed, 30 MiB written for 20 MiB of records",
        "write amplification 1.50",
    ] {
        assert!(text.contains(words), "{words}: {text}");
    }
    status.node.log.life.payload_bytes = 0;
    assert!(!render(&status).contains("amplification"));
}

#[test]
fn the_busiest_topic_comes_first() {
    let topic = |name, end: i64| json!({ "name": name, "partitions": [{ "log_end": end }] });
    let before = parsed(json!({ "topics": [topic("a", 100), topic("b", 0)] }));
    let now = parsed(json!({ "topics": [topic("a", 102), topic("b", 20)] }));
    let earlier = Some(Earlier { status: &before, seconds: 2.0 });
    let text = Report { status: &now, earlier, verbose: false }.overview();
    assert!(text.contains("per second: 11 records"), "{text}");
    let rows: Vec<&str> = text.lines().skip_while(|line| !line.starts_with("TOPIC")).collect();
    assert!(rows[1].starts_with("b ") && rows[1].ends_with(" 10"), "{text}");
}

#[test]
fn a_mirror_shows_its_month_its_backfill_and_the_time_until_loss() {
    let month = json!({ "bytes": 1 << 20, "forecast_bytes": 3 << 20, "budget_bytes": 1 << 30 });
    let route = json!({ "name": "a", "month": month, "backfill_lag": 7, "loss_in_seconds": 600 });
    let old = json!({ "name": "b", "direction": "down" });
    let status = parsed(json!({ "mirror": { "routes": [route, old], "uplink": month } }));
    let text = mirrors_only(&status);
    for words in [
        "a: 1 MiB this month, forecast 3 MiB, budget 1 GiB",
        "all mirrors: 1 MiB this month",
        "a: 7 of the waiting records",
        "kept for about 10 min",
        " down\n",
    ] {
        assert!(text.contains(words), "{words}: {text}");
    }
    assert!(!text.contains("b: "), "{text}");
}

#[test]
fn a_mirror_error_appears_once_and_without_control_characters() {
    let error = "denied\x1b[2J";
    let state = json!({ "state": "backing_off", "reason": error, "retry_ms": 1 });
    let route = json!({ "name": "central", "state": state, "last_error": error });
    let status = parsed(json!({ "mirror": { "routes": [route] } }));
    let report = Report { status: &status, earlier: None, verbose: false };
    for text in [report.overview(), mirrors_only(report.status)] {
        assert_eq!(text.matches("denied").count(), 1, "{text}");
        assert!(text.contains("retrying") && !text.contains('\x1b'), "{text}");
    }
}

#[test]
fn the_problems_of_a_newer_gateway_are_shown_as_it_sent_them() {
    let problem = json!({ "label": "FAN", "summary": "It is stuck.", "acknowledgeable": true });
    let status = parsed(json!({ "phase": "serving", "problems": [problem] }));
    let text = Report { status: &status, earlier: None, verbose: false }.overview();
    assert!(text.contains("\nFAN: It is stuck. Clear this with weir acknowledge.\n"), "{text}");
}

#[test]
fn a_figure_that_is_not_known_is_not_shown_as_zero() {
    let queries = json!([{ "name": "q", "state": "running" }]);
    let sinks = json!([{ "name": "s", "state": "standby" }]);
    let topics = json!([{ "name": "t", "partitions": [{ "log_end": 5 }, { "remote": true }] }]);
    let status = parsed(json!({ "queries": queries, "sinks": sinks, "topics": topics }));
    let text = Report { status: &status, earlier: None, verbose: false }.overview();
    for name in ["q ", "s ", "t "] {
        let row = text.lines().find(|line| line.starts_with(name)).expect("it has a row");
        assert_eq!(row.split_whitespace().nth(2), Some("-"), "{text}");
    }
    assert!(!text.contains("resident") && !text.contains("last flush"), "{text}");
}

#[test]
fn raised_alarms_come_early_and_unknown_ones_are_not_shown_as_none() {
    let render = |status: &Status| Report { status, earlier: None, verbose: false }.overview();
    let mut status = crate::status::raised_alarms::tests::alarmed();
    let text = render(&status);
    let line = "ALARM warm: walk-in, temperature=-9.5, since 2027-01-15 08:00:00 UTC";
    assert_eq!(text.lines().nth(1), Some(line));
    assert!(!text.contains('\u{1b}') && !text.contains("No alarm"), "{text}");
    let alarms = &mut status.raised_alarms;
    alarms.raised = vec![alarms.raised[0].clone(); 50];
    alarms.raised_count = 70;
    assert!(render(&status).contains("and 60 older alarms; see weir status --alarms"));
    status.raised_alarms = weir_sql::Alarms::default();
    assert!(render(&status).contains("cannot tell"));
    status.raised_alarms.is_known = true;
    assert!(render(&status).contains("No alarm is raised."));
}
