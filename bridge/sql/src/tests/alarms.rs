//! Alarms and time: their history, merged readings, outages, and the list of those that are raised.

use super::super::alarms::RAISED_MAX;
use super::super::catalog::Progress;
use super::super::engine::{Outages, Tense};
use super::*;
use weir_protocol::rng::Rng;
use weir_value::sensor::role_of;

const NOW: i64 = 1_800_000_000_000;
const HOT: &str = "SELECT value AS n FROM t WHEN value > 80 WITH CLEAR";
const SILENT: &str = "SELECT key FROM t WHEN SILENT FOR 60 s WITH CLEAR";

impl Query {
    /// Adds an MQTT message at a time in seconds. It is merged if that time has passed, and retires
    /// its sensor if it is empty.
    fn publish(&mut self, seconds: i64, key: &str, value: &str) -> &mut Query {
        let stamp = NOW + seconds * 1_000;
        let is_merged = stamp < self.time;
        let arrival = (!is_merged).then_some(stamp);
        let receipt = Receipt { stamp, is_stamped: true, is_merged, arrival, frontier: LONG_AGO };
        self.role = role_of(key, Some(value.as_bytes()), true);
        self.until(stamp).receive(0, (receipt, None), key, Some(value.as_bytes()))
    }

    fn at(&mut self, seconds: i64) -> &mut Query {
        self.until(NOW + seconds * 1_000)
    }

    fn in_tense(&mut self, tense: Tense) -> &mut Query {
        self.provenance.tense = tense;
        self
    }

    fn repeat(&mut self, step: &dyn Fn(Steps<'_>) -> bool) -> &mut Query {
        let Query { plan, state, meter, provenance, results, .. } = self;
        let mut emit = collect(plan, meter, results);
        while step(Steps::new(plan, state, meter, &mut emit).with(*provenance)) {}
        drop(emit);
        self.until(0)
    }

    /// Ends a history or a merge.
    fn settle(&mut self) -> &mut Query {
        self.repeat(&|it| it.release_next(NOW)).in_tense(Tense::Present)
    }

    /// The raised alarms as "sensor value seconds".
    fn raised(&mut self) -> Vec<String> {
        let all = self.state.list_alarms().0.into_iter();
        all.map(|it| format!("{} {} {}", it.sensor, it.value, (it.since_ms - NOW) / 1_000))
            .collect()
    }
}

#[test]
fn of_a_history_only_what_still_holds_is_acted_on() {
    let mut query = Query::new(HOT);
    query.in_tense(Tense::History).publish(1, "a", "90").publish(2, "a", "10");
    query.publish(3, "b", "91").publish(4, "b", "11").publish(5, "b", "92").publish(6, "c", "93");
    query.check(&[
        r#"a {"n":90,"ALARM":true} past"#,
        r#"a {"n":10,"ALARM":false} past"#,
        r#"b {"n":91,"ALARM":true} past"#,
        r#"b {"n":11,"ALARM":false} past"#,
    ]);
    assert_eq!(query.raised(), [""; 0]);
    query.replace("SELECT key = 'x' AS x, value AS n FROM t WHEN value > 80 WITH CLEAR");
    query.in_tense(Tense::Present).publish(7, "c", "13").settle().check(&[
        r#"c {"x":false,"n":93,"ALARM":true}"#,
        r#"c {"x":false,"n":13,"ALARM":false}"#,
        r#"b {"x":false,"n":92,"ALARM":true}"#,
    ]);
    assert_eq!(query.raised(), [r#"b {"x":false,"n":92} 5"#]);
}

#[test]
fn a_past_result_stays_past_and_hides_no_later_one() {
    let mut query = Query::new("SELECT 'on' AS state FROM t EMIT ON CHANGE");
    query
        .in_tense(Tense::Past)
        .publish(1, "a", "90")
        .in_tense(Tense::Present)
        .publish(2, "a", "90");
    query.check(&[r#"a {"state":"on"} past"#, r#"a {"state":"on"}"#]);
    Query::new(HOT).in_tense(Tense::Past).publish(1, "a", "90").settle().check(&[]);
}

#[test]
fn a_device_that_was_removed_before_the_alarm_existed_is_not_reported() {
    let mut query = Query { is_behind: true, ..Query::new(SILENT) };
    query.in_tense(Tense::History).publish(-900, "removed", "1").publish(5, "broken", "1");
    query.repeat(&|it| it.expire_before(NOW)).is_behind = false;
    query.at(100).settle().check(&[r#"removed {"ALARM":true} past"#, r#"broken {"ALARM":true}"#]);
    assert_eq!(query.raised(), ["broken {} 65"]);
    query.publish(101, "removed", "1").check(&[r#"removed {"ALARM":false} past"#]);
    query.at(170).check(&[r#"removed {"ALARM":true}"#]);
}

/// A sensor reports through a cut, in which it may move to another gateway.
#[test]
fn a_merge_brings_an_alarm_up_to_date_with_at_most_one_command() {
    for seed in 0..200 {
        let (mut rng, mut query) = (Rng::new(seed), Query::new(HOT));
        let values: Vec<_> = (0..8).map(|_| ["10", "90"][rng.below(2) as usize]).collect();
        let cut = 1 + rng.below(3) as usize..5 + rng.below(4) as usize;
        for second in (0..8).filter(|it| !cut.contains(it)) {
            query.publish(second as i64, "k", values[second]);
        }
        let before = query.at(50).raised().len();
        query.results.clear();
        cut.for_each(|second| _ = query.publish(second as i64, "k", values[second]));
        let after = query.settle().raised().len();
        assert_eq!(after == 1, values[7] == "90", "seed {seed}");
        let commands = query.results.iter().filter(|it| !it.ends_with(" past"));
        assert_eq!(commands.count(), before.abs_diff(after), "seed {seed}: {:?}", query.results);
    }
}

#[test]
fn an_older_merged_reading_moves_no_timer() {
    let mut query = Query::new(SILENT);
    query.publish(10, "k", "1").at(60).publish(5, "k", "1").at(75).check(&[r#"k {"ALARM":true}"#]);
    query.publish(6, "k", "1").settle().check(&[]);
    query.publish(74, "k", "1").settle().check(&[r#"k {"ALARM":false}"#]);
    query.publish(80, "k", "").publish(76, "k", "1").at(999).settle().check(&[]);

    let mut query = Query::new("SELECT key FROM t WHEN value > 80 FOR 60 s");
    query.publish(10, "a", "90").publish(10, "b", "10").publish(5, "a", "10").publish(5, "b", "90");
    query.at(99).settle().check(&["a {}"]);
}

#[test]
fn only_sensors_fall_silent_unless_another_topic_is_asked_for() {
    for (filter, expected) in [
        ("", "pump tele/plug/SENSOR"),
        ("WHERE key LIKE 'tele/%' AND key NOT LIKE '%/INFO1'", "tele/plug/SENSOR"),
        ("WHERE key LIKE 'tele/%/LWT'", "tele/plug/LWT"),
        ("WHERE key IN ('stat/plug/POWER', 'x')", "stat/plug/POWER"),
    ] {
        let mut query = Query::new(&format!("SELECT key FROM t {filter} WHEN SILENT FOR 60 s"));
        query.publish(1, "pump", "1").publish(2, "tele/plug/LWT", "Online");
        query.publish(3, "stat/plug/POWER", "ON").publish(4, "tele/plug/SENSOR", "1");
        query.publish(50, "pump", "offline").at(70);
        assert_eq!(query.results.join(" ").replace(" {}", ""), expected, "{filter}");
    }
}

#[test]
fn retiring_a_sensor_ends_its_timer_and_its_alarm() {
    let mut query = Query::new(SILENT);
    query.publish(1, "a", "1").publish(1, "b", "1").publish(1, "c", "1").publish(2, "a", "").at(70);
    query.results.clear();
    query.add_to(0, NOW / 1_000 + 71, "b", None).at(999).check(&[r#"b {"ALARM":false}"#]);
    assert_eq!(query.raised(), ["c {} 61"]);

    let mut query = Query::new("SELECT key FROM t GROUP BY key WHEN MAX(value) > 80");
    assert_eq!(
        query.publish(1, "a", "90").publish(2, "b", "90").publish(3, "a", "").raised().len(),
        1
    );
}

#[test]
fn a_silence_without_a_clear_row_is_listed_until_the_next_reading() {
    let mut query = Query::new("SELECT value FROM t WHEN SILENT FOR 60 s");
    assert_eq!(query.publish(1, "k", "7").at(70).raised(), [r#"k {"value":7} 61"#]);
    query.publish(71, "k", "8").check(&[r#"k {"value":7}"#]);
    assert_eq!(query.raised(), [""; 0]);
}

#[test]
fn an_outage_is_not_silence_and_hides_no_dead_sensor() {
    for is_behind in [false, true] {
        let mut query = Query { is_behind, ..Query::new(SILENT) };
        query.publish(0, "alive", "1").publish(0, "dead", "1");
        query.state.outages_mut().note_off(NOW + 50_000..NOW + 1_000_000);
        query.publish(1_055, "alive", "1").check(&[]).is_behind = false;
        query.at(1_065).check(&[r#"dead {"ALARM":true}"#]);
    }
    let mut cut = Outages::default();
    (30..=500).for_each(|second| cut.note_cut(30_000..second * 1_000, 0));
    cut.note_cut(600_000..700_000, 700_000);
    assert_eq!(60_000 + cut.postponement(0..60_000, 2), 570_000);
    let mut nights = Outages::default();
    (0..9).for_each(|day| nights.note_off(day * 100_000 + 20_000..day * 100_000 + 100_000));
    assert_eq!(60_000 + nights.postponement(0..60_000, 0), 320_000);
}

#[test]
fn a_cut_postpones_only_the_silence_of_its_own_gateway() {
    let mut query = Query::new(SILENT);
    for (gateway, key) in [(2, "here"), (3, "cut")] {
        query.provenance = Provenance { gateway, ..Provenance::default() };
        query.publish(0, key, "1").state.outages_mut().note_reading(gateway);
    }
    let serve = |query: &mut Query, serving: u16, seconds: std::ops::Range<i64>| {
        for second in seconds.step_by(5) {
            query.state.outages_mut().note_serving(serving, NOW + second * 1_000);
            query.at(second);
        }
    };
    serve(&mut query, 0b0100, 20..500);
    serve(query.check(&[r#"here {"ALARM":true}"#]), 0b1100, 500..560);
    serve(query.check(&[]), 0b1100, 560..590);
    query.check(&[r#"cut {"ALARM":true}"#]);
}

#[test]
fn a_gateway_that_serves_alone_misses_only_its_own_sensors() {
    let mut query = Query::new(SILENT);
    for (gateway, key) in [(0, "unknown"), (2, "other"), (3, "own"), (2, "moved")] {
        query.provenance = Provenance { gateway, ..Provenance::default() };
        query.publish(0, key, "1");
    }
    Steps::new(&query.plan, &mut query.state, &query.meter, &mut |_| {}).hear_only(3);
    query.publish(10, "moved", "1").at(500);
    query.check(&[r#"own {"ALARM":true}"#, r#"moved {"ALARM":true}"#]);
}

#[test]
fn the_list_and_the_state_stay_bounded() {
    let plan = Query::new("SELECT key, value AS n, 1 AS a FROM t WHEN SILENT FOR 1 s").plan;
    let (mut state, meter, long) = (State::default(), Meter::for_steps(0), "x".repeat(300));
    meter.limit_state(4 << 20);
    for at in NOW..NOW + 30_000 {
        let mut row = vec![Value::text(&long); plan.slots.len()];
        row[plan.inputs[0].key] = Value::Int(at - NOW);
        let sighting = Sighting { stamp: at, at, ..Sighting::default() };
        let arrival = Arrival { input: 0, time: at, sighting, partition: 0, offset: 0 };
        meter.start();
        Steps::new(&plan, &mut state, &meter, &mut |_| {}).take(arrival, &mut row);
        while Steps::new(&plan, &mut state, &meter, &mut |_| {}).tick(at + 3_001, at) {}
        assert_eq!(meter.overrun(), None);
    }
    let (raised, count, _) = state.list_alarms();
    assert!(count > 10_000 && raised.len() == RAISED_MAX, "{count}");
    assert_eq!((&*raised[0].sensor, &*raised[0].value), ("29999", r#"{"a":1}"#));
}

#[test]
fn stored_alarms_keep_their_format_and_those_without_details_get_some() {
    let mut query = Query::new(HOT);
    query.meter.start();
    query.state.put(b"A\x05\0\0\0\x01k", i64::MAX, &query.meter, &[]);
    assert_eq!(query.repeat(&|it| it.date_alarm(NOW)).raised(), ["k {} 0"]);
    query.publish(1, "k", "90").in_tense(Tense::History).publish(2, "k", "10").check(&[]);
    let stored = |step: u8| &query.saved[&[&[step][..], b"\x05\0\0\0\x01k"].concat()].1;
    let time = |low: u8, high: u8| [0x80, 0, 1, 0xa3, 0x18, 0x5c, high, low];
    assert_eq!(
        *stored(b'A'),
        [&[1][..], &time(0, 0x50), &time(0xe8, 0x53), br#"{"n":90}"#].concat()
    );
    assert!(stored(b'U').ends_with(&[&time(0xd0, 0x57)[..], &[0]].concat()));

    let record = r#"{"version":1,"inputs":[],"counters":{},"state":"starting","error":null,
        "state_bytes":0,"outages":{"heard":4,"list":[{"from":1,"to":9,"gateway":3,"is_open":true}]},
        "alarms":{"raised":[{"sensor":"k","value":"{}","since_ms":5}],"raised_count":1}}"#;
    let progress: Progress = serde_json::from_str(record).unwrap();
    assert_eq!(progress.alarms.unwrap().raised[0].since_ms, 5);
    assert_eq!(progress.outages.postponement(1..5, 3), 8);
}
