//! Records in every format, and the format in which queries are stored.

use super::super::catalog::{Definition, Progress};
use super::Query;

#[test]
fn an_undeclared_topic_can_mix_formats() {
    let not_json = "the value is not valid JSON";
    for (payload, expected) in [
        (&b"21.5"[..], r#"k {"value":21.5}"#),
        (b"0", r#"k {"value":0}"#),
        (b" +7\r\n", r#"k {"value":7}"#),
        (b"21.5\0", r#"k {"value":21.5}"#),
        (b"\xef\xbb\xbf{\"Value\": 1}\r\n", r#"k {"value":1}"#),
        (b"{\"a\":\n1}", r#"k {"value":{"a":1}}"#),
        (b"ON", r#"k {"value":"ON"}"#),
        (b"nan", r#"k {"value":null}"#),
        (b"{\"a\":nan,\"value\":2}", r#"k {"value":2}"#),
        (b"18446744073709551615", r#"k {"value":18446744073709551615}"#),
        (b"true", r#"k {"value":true}"#),
        (b"[warn] \x1b", r#"k {"value":"[warn] \u001b"}"#),
        (b"", r#"k {"value":null}"#),
        (b"{\"value\": 1", not_json),
        (b"[1, 2", not_json),
        (b"21\xb0C", "the value is not text in UTF-8"),
    ] {
        Query::new("SELECT value FROM t").add_to(0, 1, "k", Some(payload)).check(&[expected]);
    }
}

#[test]
fn a_declared_source_checks_its_records() {
    for (line, expected) in [
        ("2,5;true\r\n", r#"k {"id":"k","bar":2.5,"is_on":true}"#),
        (" \"3\" ; 0", r#"k {"id":"k","bar":3.0,"is_on":false}"#),
        (";", r#"k {"id":"k","bar":null,"is_on":null}"#),
        ("nan;1", r#"k {"id":"k","bar":null,"is_on":true}"#),
        ("bar;is_on", "the column bar is not of the type DOUBLE"),
        ("2.5,true", "the line has 1 fields instead of 2: its VALUE_DELIMITER may be ','"),
        ("1;1\n2;0", "the value is not a single line of CSV"),
        ("\"1;1", "the value is not a single line of CSV"),
    ] {
        Query::new("SELECT * FROM pumps").add(1, "k", line).check(&[expected]);
    }
}

#[test]
fn text_is_ordered_as_the_number_or_the_time_that_it_spells() {
    let sql = "SELECT MAX(n) AS n, MAX(CAST(n AS STRING)) AS s, MAX(t) AS t FROM t \
               WHERE n > low GROUP BY key HAVING COUNT(*) = 2";
    Query::new(sql)
        .add(1, "k", r#"{"n":"10.5","low":"9","t":"2026-03-04T06:00:00.5Z"}"#)
        .add(1, "k", r#"{"n":"unavailable","low":"9"}"#)
        .add(1, "k", r#"{"n":"9,5","low":"9","t":"2026-03-04T06:00:00Z"}"#)
        .check(&[r#"k {"n":10.5,"s":"9,5","t":"2026-03-04T06:00:00.5Z"}"#]);
}

#[test]
fn a_number_that_was_cast_to_a_string_is_ordered_as_text_after_coalesce() {
    Query::new("SELECT COALESCE(name, CAST(n AS STRING)) < word AS is_before FROM t")
        .add(1, "k", r#"{"n":7,"word":"pump"}"#)
        .check(&[r#"k {"is_before":true}"#]);
}

#[test]
fn a_star_keeps_the_fields_of_an_object() {
    let mut query = Query::new("SELECT *, a * 2 AS b FROM t");
    query.add(1, "k", r#"{"a": 1, "b": "old"}"#).check(&[r#"k {"a":1,"b":2}"#]);
    query.add(1, "k", "5").check(&[r#"k {"value":5,"b":null}"#]);
}

#[test]
fn a_megabyte_of_nested_json_costs_no_stack() {
    let deep = format!("{{\"a\":{}{},\"b\":1}}", "[".repeat(500_000), "]".repeat(500_000));
    Query::new("SELECT b, ARRAY_LENGTH(a[1][1]) AS n FROM t")
        .add(1, "k", &deep)
        .check(&[r#"k {"b":1,"n":1}"#]);
}

/// The records of version 1 of `__queries`, for a query with joins, windows, an alarm and a dead
/// band: its definition, its progress, and then its state in hex.
const FIXTURE: &str = include_str!("version-1.txt");

#[test]
fn a_query_that_was_stored_in_version_1_continues() {
    let (mut query, _, progress) = load(FIXTURE);
    let seconds = progress.inputs[0].partitions[0].time / 1_000;
    query.meter.start();
    let time = seconds * 1_000;
    super::Steps::new(&query.plan, &mut query.state, &query.meter, &mut |_| {})
        .adopt((time, time), time);
    query.add_to(1, seconds, "pump", Some(b"1")).finish();
    let result = |values: &str, start: i64, alarm: bool| {
        let window = format!(r#""WINDOWSTART":{start},"WINDOWEND":{}"#, start + 60_000);
        format!(r#"north {{"site":"north",{values},{window},"ALARM":{alarm}}}"#)
    };
    query.check(&[
        &result(r#""sum":8,"stddev":1.4142135623730951,"last":7"#, 1_020_000, false),
        &result(r#""sum":8,"stddev":null,"last":1"#, 1_080_000, true),
    ]);
}

/// The fixture has two queries that were replaced while paused. One has clocks, a window, `LAG` and
/// a condition that is holding, and the other joins two tables.
#[test]
fn queries_that_were_stored_in_version_2_continue_and_switch() {
    let fixtures: [&str; 2] = include_str!("version-2.txt").split_once("\n\n").unwrap().into();
    let [mut used, mut joined] = fixtures.map(|fixture| {
        let (mut query, definition, progress) = load(fixture);
        let written = serde_json::to_string(&progress.clock.unwrap()).unwrap();
        assert!(fixture.contains(&written), "{written}");
        query.is_behind = true;
        query.switch_to(definition.plan(definition.query.as_ref().unwrap()).unwrap());
        query
    });
    used.add(3, "k", "4").add(62, "k", "10").check(&["late"]).add(121, "k", "11");
    used.check(&[r#"k {"count":null,"min":null,"n":7,"WINDOWSTART":60000,"WINDOWEND":120000}"#]);
    joined.add_to(1, 2, "x", Some(br#"{"n":2}"#));
    joined.check(&[r#"k {"s":"x","n":1}"#, r#"k {"s":"x","n":2}"#]);
}

fn load(fixture: &str) -> (Query, Definition, Progress) {
    let mut lines = fixture.lines();
    let definition: Definition = serde_json::from_str(lines.next().unwrap()).unwrap();
    let progress: Progress = serde_json::from_str(lines.next().unwrap()).unwrap();
    let (basis, stored) = definition.at(&progress).unwrap();
    let mut query = Query::of(basis.plan(stored).unwrap());
    let hex = |text: &str| -> Vec<u8> {
        (0..text.len())
            .step_by(2)
            .map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap())
            .collect()
    };
    for line in lines {
        let (key, value) = line.split_once(' ').map(|(key, value)| (hex(key), hex(value))).unwrap();
        let (due, value) = value.split_first_chunk().unwrap();
        query.state.load(&key[8..], Some((i64::from_be_bytes(*due), value)), &query.meter);
        query.saved.insert(key[8..].into(), (i64::from_be_bytes(*due), value.into()));
    }
    (query, definition, progress)
}
