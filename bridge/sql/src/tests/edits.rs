//! The state of a query across `CREATE OR REPLACE`.

use super::{Query, collect, planned};
use crate::engine::{Closed, Sighting, Steps, migrate};
use crate::plan::{Change, Effect, Mode, Plan};

impl Query {
    pub(super) fn replace(&mut self, sql: &str) -> &mut Query {
        self.switch_to(planned(sql, Mode::Table).unwrap())
    }

    pub(super) fn switch_to(&mut self, plan: Plan) -> &mut Query {
        let old = std::mem::replace(&mut self.plan, plan);
        let Query { plan, state, meter, results, time, .. } = self;
        let (change, last) = (Change::new(&old, plan), Closed::default());
        meter.start();
        let mut emit = collect(&old, meter, results);
        while Steps::new(&old, state, meter, &mut emit).close_replaced(&change, &last, *time) {}
        drop(emit);
        migrate(&change, state, meter);
        let mut emit = collect(plan, meter, results);
        while Steps::new(plan, state, meter, &mut emit).refresh(Sighting::default()) {}
        drop(emit);
        assert_eq!(meter.overrun(), None);
        self.until(0)
    }
}

fn windows(columns: &str, size: i64, grace: i64) -> String {
    format!(
        "SELECT {columns} FROM t WINDOW TUMBLING (SIZE {size} s, GRACE PERIOD {grace} s) \
         GROUP BY key"
    )
}

fn row(columns: &str, start: i64, end: i64) -> String {
    format!(r#"k {{{columns},"WINDOWSTART":{},"WINDOWEND":{}}}"#, start * 1_000, end * 1_000)
}

#[test]
fn a_raised_alarm_is_neither_repeated_nor_forgotten() {
    let mut query = Query::new("SELECT key FROM t WHEN value > 30 WITH CLEAR");
    query.add(1, "k", "35").check(&[r#"k {"ALARM":true}"#]);
    query.replace("SELECT key FROM t GROUP BY key WHEN LAST(value) > 32 WITH CLEAR");
    query.add(2, "k", "36").check(&[]).add(3, "k", "31").check(&[r#"k {"ALARM":false}"#]);
}

#[test]
fn an_open_window_continues_without_the_aggregates_that_are_new() {
    let mut query = Query::new(&windows("SUM(value), MIN(value)", 60, 0));
    query.add(1, "k", "1").replace(&windows("COUNT(*), MIN(value), SUM(value)", 60, 0));
    query.add(2, "k", "2").add(61, "k", "4").finish().check(&[
        &row(r#""count":null,"min":1,"sum":3"#, 0, 60),
        &row(r#""count":1,"min":4,"sum":4"#, 60, 120),
    ]);
}

#[test]
fn a_window_that_cannot_continue_is_written_early() {
    for (columns, size) in [("SUM(value) AS n", 30), ("MAX(value) AS n", 60)] {
        let mut query = Query::new(&windows("SUM(value) AS n", 60, 0));
        query.add(1, "k", "1").replace(&windows(columns, size, 0));
        query.check(&[&row(r#""n":1"#, 0, 60)]);
        query.add(2, "k", "2").finish().check(&[&row(r#""n":2"#, 0, size)]);
    }
}

#[test]
fn a_longer_grace_period_applies_to_open_windows_and_reopens_none() {
    let mut query = Query::new(&windows("COUNT(*)", 10, 0));
    query.add(1, "k", "1").add(11, "k", "1").check(&[&row(r#""count":1"#, 0, 10)]);
    query.replace(&windows("COUNT(*)", 10, 30)).add(2, "k", "1").check(&["late"]);
    query.add(25, "k", "1").add(12, "k", "1").check(&[]);
    query.add(50, "k", "1").check(&[&row(r#""count":2"#, 10, 20)]);
}

#[test]
fn timers_run_on_with_the_new_duration() {
    for (before, after) in [("SILENT", "SILENT"), ("a > 0", "a > 0"), ("a > 0", "a > 4")] {
        let mut query = Query::new(&format!("SELECT a FROM t WHEN {before} FOR 60 s"));
        query.add(1, "k", r#"{"a":5}"#).until(20_000);
        query.replace(&format!("SELECT b, a FROM t WHEN {after} FOR 30 s"));
        query.until(30_000).check(&[]).until(35_000).check(&[r#"k {"b":null,"a":5}"#]);
    }
    let mut query = Query::new("SELECT key FROM t WHEN value > 0 FOR 60 s");
    query.add(1, "k", "5").replace("SELECT key FROM t WHEN value > 9 FOR 60 s");
    // Only the time of the key's last reading remains.
    assert!(query.until(99_000).check(&[]).saved.keys().all(|key| key.starts_with(b"KA")));
}

#[test]
fn a_dead_band_remembers_the_last_result_under_a_new_formula() {
    let mut query = Query::new("SELECT value > 30 AS hot FROM t EMIT ON CHANGE");
    query.add(1, "k", "35").check(&[r#"k {"hot":true}"#]);
    query.replace("SELECT value > 32 AS hot FROM t EMIT ON CHANGE").add(2, "k", "35").check(&[]);
    query.add(3, "k", "31").check(&[r#"k {"hot":false}"#]);
}

#[test]
fn previous_values_continue_in_a_local_day() {
    let sql = |columns: &str| {
        format!(
            "SELECT {columns} FROM t WINDOW TUMBLING (SIZE 1 DAY, \
             TIME ZONE 'Europe/Berlin') GROUP BY key"
        )
    };
    let used = "SUM(EXPLODE(a) - LAG(EXPLODE(a))) AS used";
    let mut query = Query::new(&sql(&format!("MAX(LAG(b)), {used}")));
    query.add(1, "k", r#"{"a":[1,3],"b":9}"#).replace(&sql(used)).add(2, "k", r#"{"a":[7]}"#);
    query.finish().check(&[&row(r#""used":6"#, -3_600, 82_800)]);
    assert_eq!(query.saved.keys().filter(|key| key[0] == b'P').count(), 1);
}

#[test]
fn joined_rows_and_tables_follow_their_inputs() {
    let sql = |within, [x, y]: [&str; 2]| {
        format!(
            "SELECT a.value AS a, x.value AS x, y.value AS y FROM a JOIN b WITHIN {within} s \
             ON a.key = b.key JOIN {x} ON a.key = {x}.key JOIN {y} ON a.key = {y}.key"
        )
    };
    let mut query = Query::new(&sql(5, ["x", "y"]));
    query.add_to(2, 0, "k", Some(b"2")).add_to(3, 0, "k", Some(b"3")).add(1, "k", "1");
    query.replace(&sql(60, ["y", "x"])).until(40_000);
    query.add_to(1, 50, "k", Some(b"0")).check(&[r#"k {"a":1,"x":2,"y":3}"#]);
}

#[test]
fn state_that_nothing_makes_up_for_counts_as_lost() {
    for (old, new, lost) in [
        ("a FROM t WHEN a > 1", "a FROM t WHEN a > 1 PARTITION BY b", "2 raised alarms"),
        ("a FROM t WHEN a > 1", "a FROM t", "2 raised alarms"),
        ("a FROM t WHEN a > 1 WITH CLEAR", "a FROM t WHEN a > 1", "would clear"),
        ("a FROM t WHEN SILENT FOR 1 s", "a FROM t WHEN a > 1", "silence timers"),
        ("SUM(a) FROM t GROUP BY b", "SUM(a) FROM t GROUP BY c", "running totals"),
        ("SUM(a) FROM t", "SUM(b) FROM t", "totals"),
        ("a FROM t", "a FROM u", "position in t"),
        ("t.a FROM t JOIN u WITHIN 1 s ON t.a = u.a", "a FROM t", "partner"),
    ] {
        let [old, new] =
            [old, new].map(|it| planned(&format!("SELECT {it}"), Mode::Table).unwrap());
        let effects = Change::new(&old, &new).effects(2);
        let is_named = |it: &Effect| matches!(it, Effect::Lost(what) if what.contains(lost));
        assert!(effects.iter().any(is_named), "{lost}: {effects:?}");
        assert!(Change::new(&old, &old).effects(2).iter().all(|it| matches!(it, Effect::Kept(_))));
    }
}
