//! Windows, joins, alarms and dead bands, with a restart after every record.

use super::super::plan::Mode;
use super::{Query, planned};

#[test]
fn a_window_closes_after_its_grace_period_and_later_records_are_late() {
    let mut query = Query::new(
        "SELECT key, MIN(value), AVG(value), FIRST(value), COUNT(*) FROM t
         WINDOW TUMBLING (SIZE 1 MINUTE, GRACE PERIOD 10 SECONDS) GROUP BY key",
    );
    query.add(30, "a", "4").add(69, "a", "9").add(0, "a", "0").add(59, "a", "nan").check(&[]);
    query.add(70, "b", "1").check(&[]).add(70, "a", "1");
    query
        .check(&[r#"a {"min":0,"avg":2.0,"first":0,"count":3,"WINDOWSTART":0,"WINDOWEND":60000}"#]);
    query.add(59, "a", "5").check(&["late"]);
    assert_eq!(query.finish().results.len(), 2);
    assert_eq!(query.bytes_of_keys(), 0);
}

#[test]
fn a_record_counts_in_every_hopping_window_that_is_still_open() {
    let mut query = Query::new(
        "SELECT SUM(value) AS s FROM t WINDOW HOPPING (SIZE 3 s, ADVANCE BY 2 s, GRACE PERIOD 0 s)",
    );
    query.add(4, "a", "1").add(5, "a", "2").add(4, "c", "4").finish().check(&[
        r#" {"s":1,"WINDOWSTART":2000,"WINDOWEND":5000}"#,
        "late",
        r#" {"s":7,"WINDOWSTART":4000,"WINDOWEND":7000}"#,
    ]);
}

#[test]
fn a_record_between_two_sessions_merges_them() {
    let mut query = Query::new(
        "SELECT key, STDDEV(value), LAST(value) FROM t
         WINDOW SESSION (10 s, GRACE PERIOD 1 min) GROUP BY key",
    );
    query
        .add(100, "a", "1")
        .add(120, "a", "3")
        .add(131, "a", "8")
        .add(110, "a", "2")
        .finish()
        .check(&[
            r#"a {"stddev":1.0,"last":3,"WINDOWSTART":100000,"WINDOWEND":120000}"#,
            r#"a {"stddev":null,"last":8,"WINDOWSTART":131000,"WINDOWEND":131000}"#,
        ]);
}

#[test]
fn a_group_that_no_longer_satisfies_having_is_deleted() {
    let mut query =
        Query::new("SELECT unit, key, LAST(v) AS v FROM t GROUP BY key, 1 HAVING v > 5");
    let reading = |v: u32| format!(r#"{{"unit": "bar", "v": {v}}}"#);
    query.add(1, "a", &reading(1)).add(2, "a", &reading(6)).add(3, "a", &reading(2)).add(
        4,
        "a",
        &reading(3),
    );
    query.check(&[r#"["a","bar"] {"unit":"bar","key":"a","v":6}"#, r#"["a","bar"] deleted"#]);
}

#[test]
fn a_join_sees_the_latest_row_of_a_table() {
    let mut query = Query::new("SELECT site, value FROM t LEFT JOIN devices d ON d.id = t.device");
    let (reading, row) = (r#"{"device": 17.0, "value": 1}"#, Some(&br#"{"site": "north"}"#[..]));
    query
        .add(1, "k", reading)
        .add_to(1, 9, "17", row)
        .add(2, "k", reading)
        .add_to(1, 9, "17", None);
    query.add(3, "k", reading).check(&[
        r#"k {"site":null,"value":1}"#,
        r#"k {"site":"north","value":1}"#,
        r#"k {"site":null,"value":1}"#,
    ]);
}

#[test]
fn a_select_from_a_table_sees_only_the_latest_rows() {
    let mut query =
        Query::of(planned("SELECT id FROM devices WHERE site = 'n'", Mode::Bounded).unwrap());
    let rows =
        [("a", Some("n")), ("b", Some("n")), ("c", Some("n")), ("a", Some("s")), ("b", None)];
    for (key, site) in rows {
        let value = site.map(|site| format!(r#"{{"site": "{site}"}}"#));
        query.add_to(0, 1, key, value.as_ref().map(String::as_bytes));
    }
    query.finish().check(&[r#"c {"id":"c"}"#]);
}

#[test]
fn an_outer_join_emits_an_unmatched_row_once_no_partner_can_arrive() {
    let mut query = Query::new(
        "SELECT a.value AS l, b.value AS r
         FROM a FULL JOIN b WITHIN 5 s GRACE PERIOD 2 s ON a.key = b.key",
    );
    query.add(10, "x", "1").add(10, "y", "2").add_to(1, 15, "x", Some(b"3")).add_to(
        1,
        16,
        "x",
        Some(b"4"),
    );
    query.check(&[r#"x {"l":1,"r":3}"#]).until(19_000).check(&[]);
    query.until(19_001).check(&[r#"y {"l":2,"r":null}"#]).add(14, "x", "5").check(&["late"]);
    query.until(86_400_000).check(&[r#"x {"l":null,"r":4}"#]);
    assert_eq!(query.bytes_of_keys(), 0);
}

#[test]
fn an_alarm_is_raised_once_until_it_clears() {
    let mut query = Query::new("SELECT value FROM t WHEN value > 80 UNTIL value < 75 WITH CLEAR");
    for value in ["79", "81", "90", "78", "offline", "81", "0", "76", "82"] {
        query.add(1, "a", value);
    }
    query.add(1, "b", "99").check(&[
        r#"a {"value":81,"ALARM":true}"#,
        r#"a {"value":0,"ALARM":false}"#,
        r#"a {"value":82,"ALARM":true}"#,
        r#"b {"value":99,"ALARM":true}"#,
    ]);
}

#[test]
fn silence_is_reported_once_and_cleared_by_the_next_reading() {
    let mut query = Query::new("SELECT value FROM t WHEN SILENT FOR 1 MINUTE WITH CLEAR");
    query.add(0, "a", "1").add(60, "a", "2").add(120, "b", "3").check(&[]);
    query.add(121, "b", "4").add(180, "b", "5").check(&[r#"a {"value":2,"ALARM":true}"#]);
    query.add(200, "a", "6").check(&[r#"a {"value":6,"ALARM":false}"#]);
}

#[test]
fn a_dead_band_passes_changes_and_a_reading_after_the_longest_silence() {
    let mut query = Query::new(
        "SELECT value, ROWTIME / 1000 > 0 AS ok, ROWOFFSET AS o FROM t
         EMIT ON CHANGE BY 0.1 OR EVERY 1 MINUTE",
    );
    for (time, value) in
        [(1, "20.1"), (2, "20.15"), (3, "20.2"), (62, "20.2"), (63, "20.2"), (64, "0"), (65, "0.0")]
    {
        query.add(time, "a", value);
    }
    query.check(&[
        r#"a {"value":20.1,"ok":true,"o":0}"#,
        r#"a {"value":20.2,"ok":true,"o":2}"#,
        r#"a {"value":20.2,"ok":true,"o":4}"#,
        r#"a {"value":0,"ok":true,"o":5}"#,
    ]);
}
