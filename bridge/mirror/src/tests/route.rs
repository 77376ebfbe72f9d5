//! Tests complete routes between two simulated clusters: UpstreamExactlyOnce and NoSilentGap must
//! hold whatever happens to the gateway, the link, or the topics on either side.

#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures_lite::FutureExt;
use weir_client::centre::Centre;
use weir_client::{
    Acks, Bootstrap, Client, CommittedOffset, CoverageLookup, DownlinkGate, OwnedRecord,
    PendingCoverage, StartAt,
};
use weir_protocol::batch::Builder;
use weir_protocol::rng::Rng;
use weir_protocol::wire::ApiKey;

use crate::gap::{GAP, Gap};
use crate::settings::Route;
use crate::{Handle, State};

/// A gateway's process. Dropping it ends it immediately, like a power cut.
pub(super) struct Process {
    pub handle: Handle,
    stop: async_channel::Sender<()>,
    kill: Option<async_channel::Sender<()>>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Process {
    fn start(source: &Centre, target: &Centre, start: StartAt) -> Process {
        Process::with(source, target, Route { start, ..Route::default() })
    }

    pub fn with(source: &Centre, target: &Centre, route: Route) -> Process {
        Process::named("r", source, target, route)
    }

    fn named(name: &str, source: &Centre, target: &Centre, route: Route) -> Process {
        let route = Route {
            name: name.into(),
            bootstrap: target.bootstrap(),
            topics: vec!["t.*".into()],
            prefix: "m.".into(),
            linger_ms: Some(0),
            request_timeout_ms: 1_000,
            ..route
        };
        let source = Bootstrap::Tcp(source.bootstrap());
        let handle = Handle::new();
        let ((stop, stopped), (kill, killed)) =
            (async_channel::bounded(1), async_channel::bounded::<()>(1));
        let shared = handle.clone();
        let thread = std::thread::spawn(move || {
            let coverages = || Box::new(NoQueries) as Box<dyn CoverageLookup>;
            let gateway = crate::Gateway { downlinks: DownlinkGate::default(), coverages };
            let run = crate::run(vec![route], source, gateway, shared, stopped);
            let killed = async {
                let _ = killed.recv().await;
                Ok(())
            };
            smol::block_on(run.or(killed)).unwrap();
        });
        Process { handle, stop, kill: Some(kill), thread: Some(thread) }
    }

    /// Shuts down gracefully.
    pub fn stop(mut self) {
        self.stop.close();
        self.thread.take().unwrap().join().unwrap();
    }

    pub fn wait(&self, what: &str, holds: impl Fn(&crate::RouteStatus) -> bool) {
        wait(
            what,
            || self.handle.snapshot().routes.first().is_some_and(&holds),
            || format!("{:#?}", self.handle.snapshot()),
        );
    }

    /// Makes the route discover topics immediately.
    pub fn rediscover(&self) {
        self.wait("the route", |_| true);
        self.handle.pause("r").unwrap();
        self.wait("the pause", |route| route.state == State::Paused);
        self.handle.resume("r").unwrap();
        // The resume is saved by then, so a power cut does not undo it.
        self.wait("the route to go on", |route| route.state != State::Paused);
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill.take();
        if let Some(thread) = self.thread.take() {
            thread.join().unwrap();
        }
    }
}

pub(super) fn wait(what: &str, mut holds: impl FnMut() -> bool, describe: impl Fn() -> String) {
    let start = Instant::now();
    while !holds() {
        assert!(start.elapsed() < Duration::from_secs(240), "waited for {what}: {}", describe());
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Appends a batch of numbered records, `tag:number`.
pub(super) fn produce(source: &Centre, topic: &str, tag: &str, numbers: std::ops::Range<i64>) {
    let mut builder = Builder::new();
    for number in numbers {
        builder.push(1_000, None, Some(format!("{tag}:{number}").as_bytes()), &[]);
    }
    let batch = builder.build(None).into();
    smol::block_on(source.client().produce(topic, 0, batch, Acks::All)).unwrap();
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

/// Runs a random sequence of events on a gateway, a link and two clusters.
fn live(seed: u64) {
    let (source, target) = (Centre::named("site", 1), Centre::named("centre", 1));
    let mut rng = Rng::new(seed);
    let mut process = Process::start(&source, &target, StartAt::Earliest);
    let (mut arrived, mut run, mut end, mut is_up) = (Arrived::default(), 0, 0, true);
    source.create("t", 1);
    let mut happened = Vec::new();
    for _ in 0..10 {
        let count = 1 + rng.below(20) as i64;
        produce(&source, "t", &run.to_string(), end..end + count);
        end += count;
        std::thread::sleep(Duration::from_millis(rng.below(300)));
        let event = rng.below(7);
        happened.push(event);
        match event {
            0 => process = restarted(process, &source, &target),
            1 if is_up => {
                target.stop_node(1);
                is_up = false;
            }
            1 | 2 if !is_up => {
                target.start_node(1);
                is_up = true;
            }
            3 if !is_up => {
                // A week without a link, possibly with a shorter retention at the source.
                arrived.read(&target);
                target.forget_positions();
                target.forget_producers();
                if rng.below(2) == 0 {
                    target.forget_records();
                }
            }
            4 => {
                (run, end) = (run + 1, 0);
                source.create("t", 1);
            }
            5 if is_up => {
                arrived = Arrived::default();
                target.create("m.t", 1);
            }
            6 => source.trim("t"),
            _ => {}
        }
    }
    if !is_up {
        target.start_node(1);
    }
    process.rediscover();
    let tag = run.to_string();
    let run = format!("seed {seed}, events {happened:?}");
    let has_come = || {
        arrived.read(&target);
        let found = arrived.check(&tag);
        found.unwrap_or_else(|error| panic!("UpstreamExactlyOnce: {run}: {error}")) == end
    };
    let describe = || format!("{:#?}", process.handle.snapshot());
    wait(&format!("{end} records, NoSilentGap: {run}"), has_come, describe);
    // A restart must not resend anything.
    let process = restarted(process, &source, &target);
    process.wait("the next start", |route| route.state == State::Streaming);
    std::thread::sleep(Duration::from_millis(300));
    arrived.read(&target);
    assert_eq!(arrived.check(&tag), Ok(end), "{run}");
}

fn restarted(process: Process, source: &Centre, target: &Centre) -> Process {
    drop(process);
    Process::start(source, target, StartAt::Earliest)
}

struct NoQueries;

impl CoverageLookup for NoQueries {
    fn get<'a>(&'a self, _: &'a Client, name: &'a str) -> PendingCoverage<'a> {
        Box::pin(async move { Ok(Err(format!("there is no query named {name}"))) })
    }
}

#[test]
fn each_record_arrives_once_or_is_covered_by_a_gap_marker() {
    let runs = std::env::var("SIM_RUNS").ok().and_then(|runs| runs.parse().ok()).unwrap_or(8);
    let seeds: Vec<u64> = (0..runs).collect();
    for seeds in seeds.chunks(8) {
        let lives: Vec<_> =
            seeds.iter().copied().map(|s| std::thread::spawn(move || live(s))).collect();
        lives.into_iter().for_each(|run| run.join().unwrap());
    }
}

#[test]
fn two_gateways_from_one_card_get_different_identities() {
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
        std::thread::sleep(Duration::from_millis(20));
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
fn a_route_resumes_where_the_first_release_stopped() {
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
    smol::block_on(target.client().commit("weir.site.r", &[offset])).unwrap();
    let process = Process::start(&source, &target, StartAt::Earliest);
    process.wait("the rest", |route| route.records > 0 && route.lag == 0);
    let expected: Vec<String> = (20..30).map(|number| format!("x:{number}")).collect();
    assert_eq!(target.values("m.t", 0), expected);
}

#[test]
fn a_topic_newer_than_the_route_is_mirrored_from_its_start() {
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
