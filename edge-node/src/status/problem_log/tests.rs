//! Tests of the episodes: flapping, clock steps, restarts and limits.

#![allow(clippy::unwrap_used)]

use super::tracker::EPISODES_MAX;
use super::*;
use crate::status::clock::Now;
use serde_json::{Value, json};

const STARTED_MS: i64 = 1_800_000_000_000;

fn at(seconds: i64) -> Now {
    Now { started_ms: STARTED_MS, elapsed_ms: seconds * 1_000 }
}

/// The status of a serving gateway with some more fields.
fn status(mut fields: Value) -> Status {
    (fields["phase"], fields["serving"]) = (json!("serving"), json!(true));
    Status::from_json(fields).expect("it parses")
}

fn mirror(state: &str) -> Status {
    let failure = (state == "reconnecting").then_some("refused");
    let state = if failure.is_some() { "connecting" } else { state };
    let state = json!({ "state": state, "reason": "refused\u{1b}[2J", "retry_ms": 1 });
    let route = json!({ "name": "central", "state": state, "failure": failure });
    status(json!({ "mirror": { "routes": [route] } }))
}

fn tracked(states: &[(i64, &str)]) -> Tracker {
    let mut tracker = Tracker::new(None, at(0));
    states.iter().for_each(|(seconds, state)| tracker.observe(&mirror(state), at(*seconds)));
    tracker
}

/// The start, end and count of each episode, with times in seconds since `STARTED_MS`.
fn spans(episodes: &Episodes) -> Vec<(i64, Option<i64>, u32)> {
    let seconds = |ms: i64| (ms - STARTED_MS) / 1_000;
    episodes
        .episodes
        .iter()
        .map(|it| (seconds(it.start_ms), it.end_ms.map(seconds), it.count))
        .collect()
}

#[test]
fn retries_and_flapping_are_one_episode() {
    let (down, up) = ("backing_off", "streaming");
    let retries = [(0, "connecting"), (10, down), (20, "reconnecting"), (900, down), (910, up)];
    let flaps = [(1_000, down), (1_010, up), (2_000, down)];
    let episodes = tracked(&[&retries[..], &flaps].concat()).list(at(2_000));
    assert_eq!(spans(&episodes), [(2_000, None, 1), (10, Some(1_010), 2)]);
    let Episode { label, kind, name, duration_ms, summary, .. } = &episodes.episodes[1];
    assert_eq!((&**label, *kind, &**name), ("MIRROR DOWN", Kind::Mirror, "central"));
    assert!(*duration_ms == 1_000_000 && !summary.contains('\u{1b}'), "{episodes:?}");
}

#[test]
fn starting_and_stopping_are_no_episodes_but_a_long_start_is() {
    let (mut tracker, starting) = (tracked(&[]), json!({ "phase": "replaying" }));
    let not_serving = Status::from_json(starting).expect("it parses");
    tracker.observe(&not_serving, at(10));
    tracker.observe(&not_serving, at(70));
    tracker.observe(&status(json!({ "mqtt": { "sources": [{ "name": "hq" }] } })), at(80));
    tracker.observe(&not_serving, at(900));
    assert_eq!(spans(&tracker.list(at(900))), [(70, Some(80), 1)]);
}

#[test]
fn a_clock_step_moves_the_dates_of_this_run_only() {
    let saved = tracked(&[(10, "backing_off"), (50, "backing_off")]).list(at(50));
    let wrong = Now { started_ms: 0, elapsed_ms: 5_000 };
    let mut tracker = Tracker::new(Some(saved), wrong);
    tracker.observe(&mirror("backing_off"), wrong);
    let corrected = Now { started_ms: STARTED_MS + 600_000, elapsed_ms: 25_000 };
    tracker.observe(&mirror("streaming"), corrected);
    let episodes = tracker.list(corrected);
    assert_eq!(spans(&episodes), [(605, Some(625), 1), (10, Some(50), 1)]);
    assert!(!episodes.episodes[0].interrupted && episodes.episodes[1].interrupted);
    assert_eq!(episodes.since_ms, STARTED_MS);
}

#[test]
fn the_list_is_bounded_and_has_room_for_a_critical_episode() {
    let mut tracker = tracked(&[(10, "backing_off"), (20, "streaming")]);
    let failed = |number: usize| json!({ "name": number.to_string(), "state": "failed" });
    let queries: Vec<Value> = (0..2 * EPISODES_MAX).map(failed).collect();
    tracker.observe(&status(json!({ "queries": queries })), at(30));
    assert_eq!(tracker.list(at(30)).since_ms, STARTED_MS + 20_000);
    tracker.observe(&status(json!({ "queries": queries, "log": { "disk_full": true } })), at(40));
    let episodes = tracker.list(at(40)).episodes;
    assert_eq!((episodes.len(), &*episodes[0].label), (EPISODES_MAX, "DISK FULL"));
}

#[test]
fn writes_are_rare_however_often_an_episode_changes() {
    let writes_in_a_day = |states: [&str; 2]| {
        let (mut tracker, statuses, mut writes) = (tracked(&[]), states.map(mirror), 0);
        for tick in 0..8_640 {
            tracker.observe(&statuses[tick as usize % 2], at(tick * 10));
            if tracker.take_write(at(tick * 10)) {
                tracker.saved(tracker.changes());
                writes += 1;
            }
        }
        writes
    };
    assert_eq!(writes_in_a_day(["streaming", "streaming"]), 0);
    assert_eq!(writes_in_a_day(["backing_off", "reconnecting"]), 24);
    assert_eq!(writes_in_a_day(["backing_off", "streaming"]), 102);
}

#[test]
fn a_file_of_format_1_is_read_completely() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/status/problem_log/version-1.json");
    let episodes = super::read(path.as_ref()).unwrap().unwrap();
    let written: Value = serde_json::from_str(include_str!("version-1.json")).unwrap();
    assert_eq!(serde_json::to_value(&episodes).unwrap(), written);
    assert_eq!(episodes.episodes.len(), 2);
}
