//! Tests of the health rules, and of parsing the status of other releases.

use super::health::{Severity, is_healthy, problems};
use super::*;
use serde_json::{Value, json};

/// The status of a healthy gateway with a mirror and an MQTT source.
fn healthy() -> Value {
    let mut status = Status { version: "1".into(), serving: true, ..Status::default() };
    (status.accepts_clients, status.node.phase) = (true, Phase::Serving);
    (status.node.clock_trusted, status.node.controller_reachable) = (true, true);
    (status.node.log.slots, status.node.log.slots_free) = (100, 60);
    status.node.log.packing.is_enabled = true;
    let route =
        RouteStatus { name: "central".into(), state: State::Streaming, ..Default::default() };
    status.mirror.routes.push(route);
    let sources = vec![weir_mqtt::SourceStatus {
        name: "plant".into(),
        connected: true,
        ..Default::default()
    }];
    status.mqtt = Some(weir_mqtt::Status { sources, ..Default::default() });
    serde_json::to_value(status).expect("a status serializes")
}

/// Parses the healthy status with some fields replaced, each named by its JSON pointer.
fn changed(changes: &[(&str, Value)]) -> Status {
    let mut json = healthy();
    for (pointer, value) in changes {
        *json.pointer_mut(pointer).expect("the field exists") = value.clone();
    }
    Status::from_json(json).expect("the status parses")
}

fn labels(status: &Status) -> Vec<String> {
    problems(status).into_iter().map(|problem| problem.label).collect()
}

/// Checks that one changed field causes exactly one problem, whose summary contains `words`.
fn check(pointer: &str, value: Value, severity: Severity, label: &str, words: &str) {
    let found = problems(&changed(&[(pointer, value)]));
    let [problem] = &found[..] else { panic!("{pointer}: {found:?}") };
    assert_eq!((problem.severity, &*problem.label), (severity, label), "{pointer}");
    assert!(problem.summary.contains(words), "{problem:?}");
    assert_eq!(is_healthy(&found), severity == Severity::Notice, "{pointer}");
}

/// A month with a budget of 1 KiB.
fn month(bytes: u64, forecast: u64) -> Value {
    json!({ "bytes": bytes, "forecast_bytes": forecast, "budget_bytes": 1_024 })
}

#[test]
fn an_early_or_sufficient_forecast_is_no_problem() {
    for month in [month(50, 9_000), month(900, 1_024)] {
        assert_eq!(labels(&changed(&[("/mirror/routes/0/month", month)])), [""; 0]);
    }
}

#[test]
fn a_coming_loss_is_reported_by_urgency_unless_the_mirror_keeps_up() {
    let severity = |state: &str, waiting_ms: u64, hours: u64| {
        let status = changed(&[
            ("/mirror/routes/0/state", json!({ "state": state })),
            ("/mirror/routes/0/lag", json!(5)),
            ("/mirror/routes/0/oldest_waiting_ms", json!(waiting_ms)),
            ("/mirror/routes/0/loss_in_seconds", json!(hours * 3_600)),
        ]);
        problems(&status).iter().find(|it| it.label == "MIRROR LOSS AHEAD").map(|it| it.severity)
    };
    assert_eq!(severity("paused", 0, 72), None);
    assert_eq!(severity("paused", 0, 71), Some(Severity::Warning));
    assert_eq!(severity("paused", 0, 5), Some(Severity::Critical));
    assert_eq!(severity("streaming", 60_000, 5), None);
    assert_eq!(severity("streaming", 3_600_000, 5), Some(Severity::Critical));
}

#[test]
fn a_status_survives_a_round_trip() {
    let status = changed(&[]);
    assert_eq!(serde_json::to_value(&status).expect("a status serializes"), healthy());
    assert_eq!(status.unknown, UnknownStates::default());
}

#[test]
fn each_critical_condition_is_reported() {
    for (pointer, value, label, words) in [
        ("/phase", json!("fenced"), "READ-ONLY", "no longer accepts writes"),
        ("/phase", json!("opening"), "NOT SERVING", "(opening)"),
        ("/phase", json!("replaying"), "NOT SERVING", "(replaying)"),
        ("/phase", json!("stopping"), "NOT SERVING", "(stopping)"),
        ("/phase", json!("stopped"), "NOT SERVING", "(stopped)"),
        ("/phase", json!("refused"), "NOT SERVING", "(refused)"),
        ("/log/disk_full", json!(true), "DISK FULL", "disk is full"),
        ("/log/pressure", json!("refusing"), "DISK BUDGET USED UP", "producers are refused"),
        ("/log/pressure", json!("expiring"), "DISK BUDGET SHORT", "expire early"),
        ("/log/damaged_ranges", json!(2), "DAMAGED", "2 offset ranges"),
        ("/mqtt_silent_seconds", json!(20), "NOT RESPONDING", "MQTT broker"),
        ("/log/write_failures", json!(1), "WRITE ERRORS", "1 write to"),
        ("/controller_reachable", json!(false), "NO CONTROLLER", "controller is unreachable"),
        ("/partitions_without_leader", json!(3), "NO LEADER", "3 partitions"),
    ] {
        check(pointer, value, Severity::Critical, label, words);
    }
}

#[test]
fn each_warning_is_reported() {
    let backing_off = json!({ "state": "backing_off", "reason": "no route.", "retry_ms": 5 });
    let refused = json!([{ "topic": "t", "reason": "denied" }]);
    for (pointer, value, label, words) in [
        ("/log/pressure", json!("low"), "DISK BUDGET LOW", "60 % free"),
        ("/log_full_in_seconds", json!(600), "FILLING UP", "10 min"),
        ("/log/scrub/damages", json!(1), "SCRUB", "1 damaged area"),
        ("/log/scrub/unreadable", json!(2), "READ ERRORS", "2 slots"),
        ("/log/expired_early_records", json!(2), "OUT OF SPACE", "2 records expired early"),
        ("/mirror/routes/0/state", json!({ "state": "paused" }), "MIRROR PAUSED", "central"),
        ("/log/forecast_days", json!(364), "CARD WEAR", "364 days"),
        ("/partitions_out_of_sync", json!(1), "UNDER-REPLICATED", "1 under-replicated"),
        ("/clock_trusted", json!(false), "CLOCK", "not trusted"),
        ("/mirror/routes/0/state", backing_off, "MIRROR DOWN", "central cannot send: no route."),
        ("/mirror/routes/0/refused", refused, "MIRROR BLOCKED", "topic t: denied"),
        ("/mirror/routes/0/overlaps", json!(["spare"]), "MIRROR OVERLAP", "as spare"),
        ("/mirror/routes/0/state", json!({ "state": "over_budget" }), "MIRROR STOPPED", "budget"),
        ("/mirror/routes/0/month", month(200, 2_048), "DATA BUDGET", "central is on course for 2"),
        ("/mirror/uplink", month(200, 2_048), "DATA BUDGET", "The uplink"),
        ("/mirror/routes/0/thin_error", json!("it is paused"), "MIRROR NOT THINNING", "is paused"),
        ("/mirror/routes/0/expired", json!(2), "MIRROR EXPIRED", "dropped 2 records"),
        ("/mirror/routes/0/gaps", json!(1), "MIRROR GAPS", "1 gap marker"),
        ("/mqtt/sources/0/connected", json!(false), "SOURCE DOWN", "plant is not connected"),
        ("/mqtt/sources/0/dropped", json!(2), "SOURCE LOSS", "2 messages"),
        ("/mqtt/sources/0/sessions_lost", json!(1), "SOURCE LOSS", "1 session"),
        ("/mqtt/overtaken", json!(1_500), "QUEUE LOSS", "1,500 queued messages"),
    ] {
        check(pointer, value, Severity::Warning, label, words);
    }
}

#[test]
fn past_events_are_reported_but_leave_the_gateway_healthy() {
    for (pointer, label, words) in [
        ("/log/clock_jumps", "CLOCK JUMPS", "2 times"),
        ("/log/unbudgeted_days", "CARD LIFE", "only 0.0 years"),
        ("/log/full_refusals", "WRITES REFUSED", "refused 2 writes"),
        ("/mirror/routes/0/thinned", "MIRROR THINNED", "in place of 2 records"),
        ("/repairs", "REPAIRED", "2 ranges restored"),
        ("/refills", "REPAIRED", "2 partitions copied"),
    ] {
        check(pointer, json!(2), Severity::Notice, label, words);
    }
}

#[test]
fn normal_states_are_not_problems() {
    let status = changed(&[
        ("/log_full_in_seconds", json!(86_400)),
        ("/log/forecast_days", json!(365)),
        ("/mirror/routes/0/state", json!({ "state": "standby" })),
        ("/mqtt/sources/0/connected", json!(false)),
        ("/mqtt/sources/0/standby", json!(true)),
    ]);
    assert_eq!(labels(&status), [""; 0]);
    assert_eq!(labels(&changed(&[("/mqtt", Value::Null)])), [""; 0]);
}

#[test]
fn a_log_that_may_not_pack_says_so_once_it_is_short_of_space() {
    let not_packing = ("/log/packing/is_enabled", false.into());
    assert!(labels(&changed(std::slice::from_ref(&not_packing))).is_empty());
    let short = changed(&[not_packing, ("/log/pressure", "low".into())]);
    assert_eq!(labels(&short), ["DISK BUDGET LOW", "NOT PACKING"]);
}

#[test]
fn packing_that_keeps_failing_or_holds_up_producers_is_reported() {
    assert!(labels(&changed(&[("/log/packing/failures", 1.into())])).is_empty());
    assert_eq!(labels(&changed(&[("/log/packing/failures", 10.into())])), ["PACKING FAILS"]);
    assert_eq!(labels(&changed(&[("/log/packing/is_outrun", true.into())])), ["PACKING BEHIND"]);
}

#[test]
fn the_most_urgent_problem_comes_first() {
    let status = changed(&[
        ("/log/full_refusals", json!(1)),
        ("/log/pressure", json!("low")),
        ("/controller_reachable", json!(false)),
    ]);
    assert_eq!(labels(&status), ["NO CONTROLLER", "DISK BUDGET LOW", "WRITES REFUSED"]);
}

/// The first release has no `controller_reachable`, no `disk_full` and no subscriber counters.
#[test]
fn fields_that_an_older_gateway_lacks_raise_no_alarm() {
    let status = Status::from_json(json!({
        "version": "0.1.0", "serving": true, "node": 7, "phase": "serving", "clock_trusted": true,
        "process": { "resident_bytes": 4096 },
        "topics": [{ "name": "t", "partitions": [{ "log_start": 2, "log_end": 9 }] }],
        "groups": [{ "id": "g", "offsets": [{ "topic": "t", "committed": 4, "lag": 5 }] }],
        "log": { "slots": 8, "slots_free": 6, "slot_bytes": 1024, "pressure": "roomy" },
        "mqtt": { "publishes": [1, 2, 3], "sources": [{ "name": "plant", "connected": true }] },
        "mirror": { "routes": [{ "name": "central", "state": { "state": "streaming" } }] },
    }))
    .expect("the status parses");
    assert_eq!(labels(&status), [""; 0]);
    assert_eq!((status.node.node, status.records_written_to("t")), (7, 9));
    assert_eq!((status.mqtt_publishes(), log_free_bytes(&status.node.log)), (6, 6144));
    let lag = GroupLag::of(&status.node.groups[0]).expect("the group has offsets");
    assert_eq!((lag.records, lag.oldest_waiting_ms), (5, None));
}

#[test]
fn unknown_fields_of_a_newer_gateway_are_ignored() {
    let mut json = healthy();
    for pointer in ["", "/process", "/log", "/mqtt", "/mirror/routes/0", "/mirror/routes/0/state"] {
        json.pointer_mut(pointer).expect("the field exists")["added_later"] = json!({ "a": [1] });
    }
    assert_eq!(labels(&Status::from_json(json).expect("the status parses")), [""; 0]);
}

#[test]
fn unknown_states_of_a_newer_gateway_are_reported_by_name() {
    let throttled = json!({ "state": "throttled", "until_ms": 5 });
    for (pointer, value, words) in [
        ("/phase", json!("draining"), "draining"),
        ("/log/pressure", json!("tiering"), "tiering"),
        ("/mirror/routes/0/state", throttled.clone(), "throttled"),
    ] {
        check(pointer, value, Severity::Warning, "UNKNOWN STATE", words);
    }
    let status = changed(&[
        ("/phase", json!("upgrading")),
        ("/serving", json!(false)),
        ("/accepts_clients", json!(false)),
        ("/mirror/routes/0/state", throttled),
    ]);
    assert_eq!(labels(&status), ["NOT SERVING", "UNKNOWN STATE"]);
    assert_eq!(status.phase_name(), "upgrading");
    assert_eq!(status.mirror_state_name(&status.mirror.routes[0]), "throttled");
}

#[test]
fn json_that_is_not_a_status_is_an_error() {
    for json in [json!("hello"), json!([1]), json!({ "log": 3 }), json!({ "mirror": "none" })] {
        assert!(Status::from_json(json.clone()).is_err(), "{json}");
    }
}

#[test]
fn queries_and_sinks_that_need_attention_are_reported() {
    use Severity::Warning;
    for (list, mut item, severity, label) in [
        ("/queries", json!({ "state": "failed" }), Warning, "QUERY FAILED"),
        ("/queries", json!({ "state": "denied" }), Warning, "QUERY DENIED"),
        ("/queries", json!({ "state": "waiting" }), Warning, "QUERY WAITING"),
        ("/queries", json!({ "state": "running", "error": "no leader" }), Warning, "QUERY WAITING"),
        ("/queries", json!({ "state": "migrating" }), Warning, "UNKNOWN STATE"),
        ("/queries", json!({ "state": "paused", "missed": 3 }), Warning, "QUERY MISSED"),
        ("/queries", json!({ "state": "running", "late": 1 }), Warning, "QUERY LATE"),
        ("/sinks", json!({ "state": "retrying" }), Warning, "SINK DOWN"),
        ("/sinks", json!({ "state": "sending", "records_missed": 1 }), Warning, "SINK MISSED"),
        ("/sinks", json!({ "state": "sending", "records_rejected": 1 }), Warning, "SINK REJECTED"),
    ] {
        item["name"] = json!("pumps");
        check(list, json!([item]), severity, label, "pumps");
    }
    let queries = ("/queries", json!([{ "state": "running" }, { "state": "paused" }]));
    assert_eq!(labels(&changed(&[queries, ("/sinks", json!([{ "state": "standby" }]))])), [""; 0]);
}

#[test]
fn a_low_age_does_not_stand_for_a_partition_whose_age_is_unknown() {
    let age = |known_ms: u64, other_lag: i64| {
        let offsets = json!([{ "lag": 1, "oldest_waiting_ms": known_ms }, { "lag": other_lag }]);
        let group = serde_json::from_value(json!({ "offsets": offsets })).expect("it is a group");
        GroupLag::of(&group).and_then(|lag| lag.oldest_waiting_ms)
    };
    assert_eq!([age(2_000, 0), age(2_000, 9), age(90_000, 9)], [Some(2_000), None, Some(90_000)]);
}
