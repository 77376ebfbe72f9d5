//! Tests the rules for mirrors and sensors.

#![allow(clippy::unwrap_used)]

use crate::status::Status;
use crate::status::health::{self, Severity};
use serde_json::{Value, json};

/// The labels of the warnings about a streaming mirror with these fields, on a gateway that has run
/// for an hour and has these topics.
fn warnings(mut route: Value, topics: &[&str]) -> Vec<String> {
    let defaults = json!({ "name": "m", "state": { "state": "streaming" }, "topics": ["sensors"] });
    for (key, value) in defaults.as_object().unwrap() {
        route.as_object_mut().unwrap().entry(key).or_insert(value.clone());
    }
    let topics: Vec<Value> = topics.iter().map(|name| json!({ "name": name })).collect();
    let json =
        json!({ "uptime_seconds": 3_600, "topics": topics, "mirror": { "routes": [route] } });
    let problems = health::mirror_problems(&Status::from_json(json).unwrap());
    problems.into_iter().filter(|it| it.severity != Severity::Notice).map(|it| it.label).collect()
}

#[test]
fn a_mirror_that_does_not_deliver_has_a_warning() {
    let open = |ms: u64| json!({ "partitions": [{ "open_transaction_ms": ms }] });
    for (route, expected) in [
        (json!({}), &[][..]),
        (json!({ "state": { "state": "paused" }, "direction": "down" }), &["MIRROR PAUSED"]),
        (json!({ "state": { "state": "connecting" }, "failure": "timed out" }), &["MIRROR DOWN"]),
        (json!({ "lag": 9, "oldest_waiting_ms": 1_000_000 }), &["MIRROR BEHIND"]),
        (open(3_000), &[]),
        (open(40_000), &["MIRROR STUCK"]),
        (json!({ "stalled_seconds": 30 }), &[]),
        (json!({ "stalled_seconds": 40, "lag": -1 }), &["MIRROR STUCK"]),
        (json!({ "stalled_seconds": 40, "refused": [{}] }), &["MIRROR BLOCKED"]),
        (json!({ "partitions": [{ "deleted": 7 }] }), &["MIRROR LOSS"]),
        (json!({ "expired": 1, "direction": "down" }), &["MIRROR EXPIRED"]),
        (json!({ "gaps": 2, "restore_gaps": 2 }), &[]),
        (json!({ "gaps": 3, "restore_gaps": 2 }), &["MIRROR GAPS"]),
    ] {
        assert_eq!(warnings(route.clone(), &[]), expected, "{route}");
    }
}

#[test]
fn a_pattern_without_a_topic_is_reported_unless_the_topic_may_be_yet_to_come() {
    for (direction, patterns, topics, is_reported) in [
        ("up", &["sensor"][..], &[][..], true),
        ("up", &["alarms", "sensors"], &["sensors", "local"], false),
        ("up", &["alarm", "sensors"], &["sensors", "alarms"], true),
        ("up", &["line2", "sensors"], &["sensors", "line1"], false),
        ("down", &["orders\\.gw1", "config"], &[], true),
        ("down", &["orders-.*", "config"], &[], false),
        ("down", &["orders-.*"], &[], true),
    ] {
        let route =
            json!({ "direction": direction, "topics": patterns, "unmatched": [patterns[0]] });
        assert_eq!(warnings(route, topics) == ["MIRROR NO TOPIC"], is_reported, "{patterns:?}");
    }
}

#[test]
fn the_advice_for_gaps_follows_their_causes() {
    for (causes, expected) in [
        (json!(["deleted"]), "retention.ms"),
        (json!(["restored"]), "restored from a backup"),
        (json!(["damaged"]), "damage"),
        (json!(["truncated"]), "Check the card"),
        (json!(["recreated"]), "created again"),
        (json!(["returned", "rejected"]), "max.message.bytes"),
        (json!(["of_a_newer_release"]), "The markers"),
        (json!([]), "The markers"),
    ] {
        let route = json!({ "name": "m", "gaps": 1, "gap_causes": causes });
        let status = Status::from_json(json!({ "mirror": { "routes": [route] } })).unwrap();
        let problems = health::mirror_problems(&status);
        let advice = &problems.iter().find(|it| it.label == "MIRROR GAPS").unwrap().advice;
        assert!(advice.contains(expected), "{advice}");
        assert_eq!(advice.contains("retention.ms"), expected == "retention.ms", "{advice}");
    }
}
