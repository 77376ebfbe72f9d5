//! Tests the starts and identities of routes between two simulated clusters.

use std::collections::BTreeMap;

use weir_client::centre::{Centre, Script};
use weir_client::{CommittedOffset, OwnedRecord, StartAt};
use weir_net::runtime::wall_ms;
use weir_protocol::wire::ApiKey;

use super::world::{Process, World, block_on, produce, sleep_ms, wait};
use crate::State;
use crate::gap::{GAP, Gap};
use crate::settings::Route;

impl Process {
    fn start(source: &Centre, target: &Centre, start: StartAt) -> Process {
        Process::with(source, target, Route { start, ..Route::default() })
    }
}

/// The records that have arrived in a target topic, even if retention has deleted them since.
#[derive(Default)]
struct Arrived {
    next: i64,
    records: Vec<OwnedRecord>,
}

impl Arrived {
    fn read(&mut self, target: &Centre) {
        let new = target.records("m.t", 0).into_iter().filter(|record| record.offset >= self.next);
        self.records.extend(new);
        self.next = self.records.last().map_or(self.next, |record| record.offset + 1);
    }

    /// Returns the first number of a tag that has not arrived. Each earlier number must appear once
    /// and in order, or be covered by a gap marker.
    fn check(&self, tag: &str) -> Result<i64, String> {
        let (mut expected, mut has_begun) = (0, false);
        for record in &self.records {
            let value = String::from_utf8(record.value.clone().unwrap().to_vec()).unwrap();
            if record.key.as_deref() == Some(GAP.as_bytes()) {
                let number = |name: &str| {
                    let text = value.split(&format!("\"{name}\":")).nth(1).unwrap();
                    text.split([',', '}']).next().unwrap().parse::<i64>().unwrap()
                };
                if value.contains(Gap::TRIMMED) && number("from") == expected {
                    expected = number("to");
                } else if value.contains(Gap::RECREATED) && !has_begun {
                    // Earlier trim markers belong to an earlier topic.
                    expected = 0;
                }
                continue;
            }
            let Some(number) = value.strip_prefix(&format!("{tag}:")) else { continue };
            if number.parse() != Ok(expected) {
                return Err(format!("{value} where {tag}:{expected} should be"));
            }
            (expected, has_begun) = (expected + 1, true);
        }
        Ok(expected)
    }
}

#[test]
fn two_gateways_from_one_card_get_different_identities() {
    let _world = World::start();
    let (first, target) = (Centre::named("site", 1), Centre::named("centre", 1));
    first.create("t", 1);
    produce(&first, "t", "both", 0..10);
    let process = Process::start(&first, &target, StartAt::Earliest);
    process.wait("the first records", |route| route.records == 10);
    process.stop();
    let second = first.copy();
    let processes = [&first, &second].map(|site| Process::start(site, &target, StartAt::Earliest));
    for number in 0..20 {
        produce(&first, "t", "first", number..number + 1);
        produce(&second, "t", "second", number..number + 1);
        sleep_ms(20);
    }
    let check = || {
        let mut arrived = Arrived::default();
        arrived.read(&target);
        ["both", "first", "second"].map(|tag| arrived.check(tag))
    };
    wait("all records", || check() == [Ok(10), Ok(20), Ok(20)], || format!("{:?}", check()));
    let ids = processes.each_ref().map(|p| p.handle.snapshot().routes[0].transactional_id.clone());
    assert_ne!(ids[0], ids[1]);
}

/// After a site has restarted, two of its gateways may each believe for a moment that it is first.
#[test]
fn two_gateways_of_one_site_are_not_mistaken_for_copies() {
    let _world = World::start();
    let (site, target) = (Centre::named("site", 1), Centre::named("centre", 1));
    site.create("t", 1);
    let check = || {
        let mut arrived = Arrived::default();
        arrived.read(&target);
        arrived.check("x")
    };
    for (number, gateways) in (0..).zip([1, 2, 2, 2, 2, 1]) {
        produce(&site, "t", "x", number..number + 1);
        let start = |_| Process::start(&site, &target, StartAt::Earliest);
        let processes: Vec<Process> = (0..gateways).map(start).collect();
        wait("the record", || check() == Ok(number + 1), || format!("{:?}", check()));
        for process in processes {
            process.wait("the identity", |route| !route.transactional_id.is_empty());
            assert_eq!(process.handle.snapshot().routes[0].transactional_id, "weir.site.r");
        }
    }
}

#[test]
fn the_records_of_a_deleted_topic_are_not_taken_for_those_of_its_successor() {
    let _world = World::start();
    for has_arrived in [false, true] {
        let (source, target) = (Centre::named("site", 1), Centre::named("centre", 1));
        let start = || Process::with(&source, &target, Route::default());
        source.create("t", 1);
        produce(&source, "t", "old", 0..20);
        let process = start();
        process.wait("the old records", |route| route.records == 20);
        process.stop();
        source.create("t", 1);
        produce(&source, "t", "new", 0..5);
        target.script(|script| match has_arrived {
            true => script.lose_response = Some(ApiKey::EndTxn),
            false => drop(script.denied.insert("m.t".into())),
        });
        let process = start();
        process.wait("the first transaction", |route| match has_arrived {
            true => target.records("m.t", 0).len() > 20,
            false => route.last_error.is_some(),
        });
        drop(process);
        target.forget_positions();
        target.script(|script| script.denied.clear());
        produce(&source, "t", "new", 5..30);
        let _process = start();
        wait("the rest", || target.values("m.t", 0).contains(&"new:29".into()), String::new);
        let values = target.values("m.t", 0);
        assert!(values[20].contains(Gap::RECREATED), "{values:?}");
        assert_eq!(values[21..], (0..30).map(|it| format!("new:{it}")).collect::<Vec<_>>());
    }
}

#[test]
fn a_marker_arrives_once_although_the_target_rejects_its_transaction() {
    let _world = World::start();
    let faults: [fn(&mut Script); 4] = [
        |script| script.invalid = Some(r#"{"from""#),
        |script| _ = script.denied.insert("m.t".into()),
        |script| _ = script.without_replicas.insert("m.t".into()),
        |script| script.invalid = Some("new:3"),
    ];
    for fault in faults {
        let (source, target) = (Centre::named("site", 1), Centre::named("centre", 1));
        source.create("t", 1);
        produce(&source, "t", "old", 0..20);
        let process = Process::with(&source, &target, Route::default());
        process.wait("the old records", |route| route.records == 20);
        process.stop();
        source.create("t", 1);
        produce(&source, "t", "new", 0..5);
        target.script(fault);
        let process = Process::with(&source, &target, Route::default());
        process.wait("the rejection", |route| route.last_error.is_some());
        target.script(|script| *script = Script::default());
        wait("the rest", || target.values("m.t", 0).contains(&"new:4".into()), String::new);
        let values = target.values("m.t", 0);
        assert!(values[20].contains(Gap::RECREATED) && values[21] == "new:0", "{values:?}");
        assert_eq!(values.len(), 26, "{values:?}");
        process.wait("one count for each", |route| route.records + route.gaps == 6);
    }
}

#[test]
fn markers_arrive_from_a_gateway_whose_clock_is_too_far_ahead_for_the_target() {
    let _world = World::start();
    for transactional in [true, false] {
        let route = || Route { transactional, ..Route::default() };
        let (source, target) = (Centre::named("site", 1), Centre::named("centre", 1));
        source.create("t", 1);
        produce(&source, "t", "old", 0..2);
        let process = Process::with(&source, &target, route());
        process.wait("the old records", |route| route.records == 2);
        process.stop();
        source.create("t", 1);
        produce(&source, "t", "new", 0..2);
        source.trim("t");
        produce(&source, "t", "new", 2..4);
        target.script(|script| script.timestamp_max = Some(wall_ms() - 3_600_000));
        let process = Process::with(&source, &target, route());
        process.wait("the markers and the records", |route| (route.gaps, route.records) == (2, 2));
        let values = target.values("m.t", 0);
        assert!(values[2].contains(Gap::RECREATED) && values[3].contains(Gap::TRIMMED));
        assert_eq!(values[4..], ["new:2", "new:3"]);
    }
}

#[test]
fn a_route_resumes_where_the_first_release_stopped() {
    let _world = World::start();
    let (source, target) = (Centre::named("site", 1), Centre::named("centre", 1));
    source.create("t", 1);
    produce(&source, "t", "x", 0..30);
    target.create("m.t", 1);
    let id = "01".repeat(16);
    let offset = CommittedOffset {
        topic: "m.t".into(),
        partition: 0,
        offset: 20,
        leader_epoch: -1,
        metadata: format!("weir1 {id} 0-19@0+20"),
    };
    block_on(target.client().commit("weir.site.r", &[offset])).unwrap();
    let process = Process::start(&source, &target, StartAt::Earliest);
    process.wait("the rest", |route| route.records > 0 && route.lag == 0);
    let expected: Vec<String> = (20..30).map(|number| format!("x:{number}")).collect();
    assert_eq!(target.values("m.t", 0), expected);
}

#[test]
fn a_topic_newer_than_the_route_is_mirrored_from_its_start() {
    let _world = World::start();
    let (source, target) = (Centre::named("site", 1), Centre::named("centre", 1));
    source.create("told", 1);
    produce(&source, "told", "old", 0..5);
    let process = Process::start(&source, &target, StartAt::Latest);
    process.wait("the start", |route| route.state == State::Streaming);
    // The link is down from the new topic's first record to its last.
    target.stop_node(1);
    source.create("tnew", 1);
    produce(&source, "tnew", "new", 0..5);
    produce(&source, "told", "old", 5..7);
    process.wait("what waits", |route| route.lag == 7);
    process.handle.pause("r").unwrap();
    process.wait("the pause", |route| route.state == State::Paused);
    drop(process);
    let process = Process::start(&source, &target, StartAt::Latest);
    process.wait("the pause and the lag", |r| r.state == State::Paused && r.lag == 7);
    target.start_node(1);
    process.handle.resume("r").unwrap();
    process.wait("all records", |route| route.records == 7);
    let values: BTreeMap<&str, usize> =
        ["m.told", "m.tnew"].map(|topic| (topic, target.values(topic, 0).len())).into();
    assert_eq!(values, [("m.told", 2), ("m.tnew", 5)].into());
}

#[test]
fn a_route_that_is_renamed_before_it_has_sent_a_topic_keeps_its_start() {
    let _world = World::start();
    for (start, expected) in [(StartAt::Latest, 2), (StartAt::Earliest, 7)] {
        let (source, target) = (Centre::named("site", 1), Centre::named("centre", 1));
        source.create("told", 1);
        produce(&source, "told", "old", 0..5);
        target.stop_node(1);
        let process = Process::start(&source, &target, start);
        process.wait("the outage", |route| matches!(route.state, State::BackingOff { .. }));
        produce(&source, "told", "old", 5..7);
        source.create("t", 1);
        produce(&source, "t", "new", 0..3);
        source.trim("t");
        produce(&source, "t", "new", 3..5);
        process.stop();

        target.start_node(1);
        let process = Process::named("s", &source, &target, Route { start, ..Route::default() });
        process.wait("all records", |route| route.state == State::Streaming && route.lag == 0);
        assert_eq!(target.values("m.told", 0).len(), expected);
        let mut arrived = Arrived::default();
        arrived.read(&target);
        assert_eq!(arrived.check("new"), Ok(5));
    }
}

#[test]
fn a_route_from_latest_that_is_renamed_during_an_outage_knows_its_backlog() {
    let _world = World::start();
    let (source, target) = (Centre::named("site", 1), Centre::named("centre", 1));
    source.create("t", 1);
    let process = Process::start(&source, &target, StartAt::Latest);
    process.wait("the start", |route| route.state == State::Streaming);
    produce(&source, "t", "a", 0..3);
    process.wait("the first records", |route| route.records == 3);
    process.stop();
    target.stop_node(1);
    produce(&source, "t", "a", 3..5);

    let route = Route { start: StartAt::Latest, ..Route::default() };
    let process = Process::named("s", &source, &target, route);
    process.wait("the backlog", |route| route.lag == 2);
    target.start_node(1);
    process.wait("all records", |route| route.records == 2);
    assert_eq!(target.values("m.t", 0), ["a:0", "a:1", "a:2", "a:3", "a:4"]);
}

#[test]
fn a_route_from_latest_does_not_inherit_the_backlog_for_another_centre() {
    let _world = World::start();
    let (source, target) = (Centre::named("site", 1), Centre::named("centre", 1));
    source.create("t", 1);
    produce(&source, "t", "a", 0..3);
    let process = Process::start(&source, &target, StartAt::Earliest);
    process.wait("the first records", |route| route.records == 3);
    process.stop();
    produce(&source, "t", "a", 3..5);

    let other = Centre::named("other", 1);
    let route = Route { start: StartAt::Latest, ..Route::default() };
    let process = Process::named("s", &source, &other, route);
    process.wait("the start", |route| route.state == State::Streaming && route.lag == 0);
    produce(&source, "t", "a", 5..6);
    process.wait("the new record", |route| route.records > 0);
    assert_eq!(other.values("m.t", 0), ["a:5"]);
}
