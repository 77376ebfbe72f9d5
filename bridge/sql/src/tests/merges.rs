//! Readings that a gateway stored during a cut, and that follow newer ones.

use std::collections::BTreeMap;

use super::{Query, Receipt};
use crate::run::clock::LONG_AGO;
use weir_protocol::rng::Rng;

const NOW: i64 = 1_800_000_000_000;

impl Query {
    /// Adds an MQTT message. It is merged if its time in seconds has passed.
    fn hear(&mut self, input: usize, seconds: i64, key: &str, value: &str) -> &mut Query {
        let stamp = NOW + seconds * 1_000;
        let is_merged = stamp < self.time;
        let arrival = (!is_merged).then_some(stamp);
        let receipt = Receipt { stamp, is_stamped: true, is_merged, arrival, frontier: LONG_AGO };
        self.until(stamp).receive(input, (receipt, None), key, Some(value.as_bytes()))
    }
}

/// Sensor 0 is never cut off, 1 is for the whole cut, and 2 moves to another gateway within it.
fn counted_through_a_cut(sql: &str, rng: &mut Rng) -> (u64, Vec<String>) {
    let (mut query, mut stored, mut count) = (Query::new(sql), Vec::new(), 0);
    let start = 20 + rng.below(40) as i64;
    let end = start + [8, 50, 1_500][rng.below(3) as usize];
    let moved = start + rng.below((end - start) as u64) as i64;
    for second in 0..end + 30 {
        for (at, key) in stored.drain(..if second == end { stored.len() } else { 0 }) {
            query.until(NOW + end * 1_000).hear(0, at, key, "1");
        }
        for (key, until) in [("0", start), ("1", end), ("2", moved)] {
            // The sensor that has moved stops for long enough to be forgotten.
            if rng.below(3) == 0 && (key != "2" || second < moved + 30) {
                count += 1;
                match (start..until).contains(&second) {
                    true => stored.push((second, key)),
                    false => _ = query.hear(0, second, key, "1"),
                }
            }
        }
    }
    (count, std::mem::take(&mut query.until(NOW + 86_400_000).results))
}

#[test]
fn a_merged_reading_is_in_the_last_row_of_its_window_or_is_set_aside() {
    for (seed, group) in
        (0..24).zip(["GROUP BY key", "", "GROUP BY key EMIT CHANGES"].iter().cycle())
    {
        let sql = format!("SELECT COUNT(*) AS n FROM t WINDOW TUMBLING (SIZE 5 SECONDS) {group}");
        let (count, results) = counted_through_a_cut(&sql, &mut Rng::new(seed));
        let mut last_rows = BTreeMap::new();
        for (key, row) in results.iter().filter_map(|it| it.split_once(' ')) {
            let row: serde_json::Value = serde_json::from_str(row).unwrap();
            last_rows.insert((key, row["WINDOWSTART"].as_i64()), row["n"].as_u64().unwrap());
        }
        let late = results.iter().filter(|it| *it == "late").count() as u64;
        assert_eq!(last_rows.values().sum::<u64>() + late, count, "seed {seed}: {sql}");
    }
}

#[test]
fn the_windows_of_a_sensor_that_was_cut_off_are_written_at_the_merge() {
    let sql = "SELECT SUM(value) AS n FROM t WINDOW TUMBLING (SIZE 1 MINUTE) GROUP BY key";
    let mut query = Query::new(sql);
    query.hear(0, 10, "a", "1").until(NOW + 600_000);
    query.hear(0, 50, "a", "2").hear(0, 70, "a", "4").hear(0, 80, "a", "8").until(NOW + 900_000);
    let starts: Vec<_> = query.results.iter().filter_map(|it| it.split(',').next()).collect();
    assert_eq!(starts, [r#"a {"n":1"#, "late", r#"a {"n":12"#]);
}

#[test]
fn a_reading_that_a_failover_has_held_up_writes_no_second_row() {
    for (group, sensor) in [("GROUP BY key", "a"), ("", "a"), ("", "b")] {
        let sql = format!("SELECT SUM(value) AS n FROM t WINDOW TUMBLING (SIZE 1 MINUTE) {group}");
        let mut query = Query::new(&sql);
        query.hear(0, 10, "a", "1").until(NOW + 100_000);
        let (stamp, arrival) = (NOW + 59_000, Some(NOW + 100_000));
        let receipt =
            Receipt { stamp, is_stamped: true, is_merged: false, arrival, frontier: LONG_AGO };
        query.receive(0, (receipt, None), sensor, Some(b"2")).until(NOW + 900_000);
        assert!(query.results[0].contains(r#""n":1"#), "{:?}", query.results);
        assert_eq!(query.results[1..], ["late"], "{sql}");
    }
}

#[test]
fn a_merged_reading_replaces_no_newer_value() {
    let check = |sql: &str, expected: &[&str]| {
        let mut query = Query::new(sql);
        query.hear(0, 1, "a", "10").hear(0, 9, "a", "10.1").hear(0, 5, "a", "95");
        query.until(NOW + 20_000).hear(0, 15, "a", "12").check(expected);
    };
    check(
        "SELECT value FROM t EMIT ON CHANGE BY 1",
        &[r#"a {"value":10}"#, "late", r#"a {"value":12}"#],
    );
    check(
        "SELECT LAG(value) AS v FROM t WHERE LAG(value) > 0",
        &[r#"a {"v":10}"#, "late", r#"a {"v":10.1}"#],
    );
    check(
        "SELECT LATEST_BY_OFFSET(value) AS v, COUNT(*) AS n FROM t GROUP BY key",
        &[
            r#"a {"v":10,"n":1}"#,
            r#"a {"v":10.1,"n":2}"#,
            r#"a {"v":10.1,"n":3}"#,
            r#"a {"v":12,"n":4}"#,
        ],
    );
}

#[test]
fn a_merged_row_replaces_no_newer_row_of_a_joined_table() {
    let mut query = Query::new("SELECT d.site FROM t JOIN devices d ON t.key = d.id");
    query.hear(1, 9, "a", r#"{"site":"new"}"#).hear(1, 5, "a", r#"{"site":"old"}"#);
    query.hear(1, 6, "b", r#"{"site":"only"}"#).hear(0, 10, "a", "1").hear(0, 11, "b", "1");
    query.check(&[r#"a {"site":"new"}"#, r#"b {"site":"only"}"#]);
}
