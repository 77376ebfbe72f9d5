//! The guarantees about time: sensors with wrong clocks, and queries that run late.

use super::{Query, Receipt};
use crate::run::clock::TRANSIT_MS;
use weir_protocol::rng::Rng;

const NOW: i64 = 1_800_000_000_000;
const MINUTES: &str = "SELECT COUNT(*) AS n FROM t WINDOW TUMBLING (SIZE 1 MINUTE) GROUP BY key";
const QUERIES: [&str; 6] = [
    MINUTES,
    "SELECT COUNT(*) AS n FROM t WINDOW SESSION (20 s) GROUP BY key",
    "SELECT SUM(value) FROM t WINDOW HOPPING (SIZE 1 min, ADVANCE BY 20 s) GROUP BY key",
    "SELECT value FROM t WHEN SILENT FOR 1 MINUTE WITH CLEAR",
    "SELECT value FROM t WHEN value > 2 FOR 40 SECONDS WITH CLEAR",
    "SELECT MAX(value) FROM t WINDOW TUMBLING (SIZE 30 s) GROUP BY key WHEN max > 7 WITH CLEAR",
];

/// An MQTT message: its arrival, the error of its sensor's clock, its key and its value.
type Reading = (i64, i64, String, u64);

/// Sensors pause, and now and then their clocks jump.
fn readings(rng: &mut Rng) -> Vec<Reading> {
    let (mut at, mut errors) = (NOW, [0; 4]);
    let reading = |_| {
        let sensor = rng.below(4) as usize;
        let longest = if rng.below(20) == 0 { 200_000 } else { 8_000 };
        at += 1 + rng.below(longest) as i64;
        if sensor > 0 && rng.below(12) == 0 {
            errors[sensor] = [0, -20_000, 600_000, -1_200_000, 86_400_000][rng.below(5) as usize];
        }
        (at, errors[sensor], format!("s{sensor}"), rng.below(10))
    };
    (0..120).map(reading).collect()
}

fn publish(query: &mut Query, at: i64, stamp: i64, (time, key, value): (Option<i64>, &str, u64)) {
    let receipt = Receipt {
        stamp,
        is_stamped: true,
        is_merged: false,
        arrival: Some(at),
        frontier: at + TRANSIT_MS,
    };
    query.until(at).receive(0, (receipt, time), key, Some(value.to_string().as_bytes()));
}

/// Returns the sorted results, and checks that nothing is kept of sensors that have gone.
fn run(sql: &str, readings: &[Reading], is_behind: bool) -> Vec<String> {
    let mut query = Query { is_behind, ..Query::new(sql) };
    for (at, error, key, value) in readings {
        publish(&mut query, *at, *at, (Some(at + error), key, *value));
    }
    query.is_behind = false;
    query.until(NOW + 3 * 86_400_000).results.sort();
    assert!(query.bytes_of_keys() == 0 || sql.contains("WITH CLEAR"), "{sql}");
    query.results
}

/// The number of readings that are in a row or were set aside.
fn counted(results: &[String]) -> u64 {
    let of_row = |json| serde_json::from_str::<serde_json::Value>(json).unwrap()["n"].as_u64();
    results.iter().map(|it| it.split_once(' ').map_or(1, |it| of_row(it.1).unwrap())).sum()
}

#[test]
fn rows_depend_neither_on_when_a_query_runs_nor_on_the_clocks_of_others() {
    for seed in 0..12 {
        let all = readings(&mut Rng::new(seed));
        let alone: Vec<Reading> = all.iter().filter(|it| it.2 == "s0").cloned().collect();
        for sql in QUERIES {
            let mut live = run(sql, &all, false);
            assert_eq!(run(sql, &all, true), live, "seed {seed}: {sql}");
            assert!(!sql.contains("COUNT") || counted(&live) == 120, "seed {seed}: {sql}");
            live.retain(|row| row.starts_with("s0"));
            assert_eq!(run(sql, &alone, false), live, "seed {seed}: {sql}");
        }
    }
}

#[test]
fn wrong_clocks_in_a_group_leave_the_windows_of_the_others_whole() {
    let sql = "SELECT COUNT(*) AS n, SUM(value) AS s FROM t WINDOW TUMBLING (SIZE 1 MINUTE)";
    for error in [600_000, -600_000, 86_400_000, -NOW] {
        let reading = |turn: i64| {
            let is_wrong = turn % 3 == 0;
            let key = format!("s{}", turn % 3);
            (NOW + turn * 5_000, if is_wrong { error } else { 0 }, key, u64::from(!is_wrong))
        };
        let all: Vec<Reading> = (0..180).map(reading).collect();
        let rows = run(sql, &all, false);
        assert_eq!(rows.iter().filter(|row| row.contains(r#""s":8,"#)).count(), 15, "{rows:?}");
        assert_eq!((counted(&rows), run(sql, &all, true)), (180, rows), "{error}");
    }
}

#[test]
fn loggers_can_upload_an_hour_each_in_turn() {
    let reading = |n: i64| (NOW + n, (n % 60 - 60) * 60_000 - n, format!("logger{}", n / 60), 1);
    let rows = run(MINUTES, &(0..240).map(reading).collect::<Vec<_>>(), false);
    assert_eq!(rows.iter().filter(|row| row.contains(r#""n":1,"#)).count(), 240);
}

#[test]
fn setting_the_gateways_clock_loses_no_reading_and_raises_no_alarm() {
    for (step, is_behind) in [(-1_200_000, false), (-1_200_000, true), (86_400_000, false)] {
        let queries = [MINUTES, QUERIES[3]].map(|sql| Query { is_behind, ..Query::new(sql) });
        let [windows, alarms] = queries.map(|mut query| {
            for at in (NOW..NOW + 300_000).step_by(10_000) {
                publish(
                    &mut query,
                    at,
                    if at > NOW + 90_000 { at + step } else { at },
                    (None, "k", 1),
                );
            }
            query.is_behind = false;
            query.until(NOW + 320_000).results.clone()
        });
        assert!(counted(&windows) == 30 && !windows.contains(&"late".into()), "{windows:?}");
        assert_eq!(alarms, [""; 0]);
    }
}

#[test]
fn a_condition_must_hold_for_its_time_with_or_without_further_readings() {
    let mut query =
        Query::new("SELECT value FROM t WHEN value > 80 FOR 5 MINUTES UNTIL value < 75");
    query.add(0, "a", "81").add(290, "a", "79").add(300, "a", "82").add(599, "a", "83").check(&[]);
    query.add(600, "a", "84").add(999, "a", "90").check(&[r#"a {"value":84}"#]);
    query.add(1_000, "b", "85").until(1_299_000).check(&[]);
    query.until(1_302_000).check(&[r#"b {"value":85}"#]);
}

#[test]
fn a_straggler_is_not_taken_for_a_clock_that_was_set_back() {
    let late_among = |seconds: [i64; 4]| {
        let mut query = Query::new(&MINUTES.replace("MINUTE)", "MINUTE, GRACE PERIOD 0 SECONDS)"));
        for second in seconds {
            query.add(second, "a", "1");
        }
        query.results.iter().filter(|row| *row == "late").count()
    };
    assert_eq!(late_among([3_600, 3_500, 3_597, 3_599]), 3);
    assert_eq!(late_among([3_600, 60, 3_540, 3_570]), 3);
    assert_eq!(late_among([3_600, 60, 90, 120]), 2);
}
