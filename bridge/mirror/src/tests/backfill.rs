//! Tests live-first routes between two simulated clusters.

#![allow(clippy::unwrap_used)]

use std::time::Duration;

use weir_client::centre::Centre;
use weir_protocol::rng::Rng;

use crate::settings::{Order, Route};
use crate::tests::route::{Process, produce, wait};

fn start(source: &Centre, target: &Centre, order: Order) -> Process {
    Process::with(source, target, Route { order, ..Route::default() })
}

/// The numbers in the live topic and in the backfill topic.
fn arrived(target: &Centre) -> [Vec<i64>; 2] {
    let number = |value: &String| value.strip_prefix("n:").unwrap().parse().unwrap();
    ["m.t", "m.t.backfill"].map(|topic| target.values(topic, 0).iter().map(number).collect())
}

fn assert_once_and_in_order(target: &Centre, end: i64, run: &str) {
    let lanes = arrived(target);
    assert!(lanes.iter().all(|lane| lane.is_sorted()), "{run}");
    let mut all = lanes.concat();
    all.sort_unstable();
    assert!(all.iter().copied().eq(0..end), "{run}: {} records of {end}", all.len());
}

fn clusters() -> (Centre, Centre) {
    let (source, target) = (Centre::named("site", 1), Centre::named("centre", 1));
    source.create("t", 1);
    ["m.t", "m.t.backfill"].into_iter().for_each(|topic| target.create(topic, 1));
    (source, target)
}

/// Backlogs build up while earlier ones are still being sent, and the gateway loses power.
fn live(seed: u64) {
    let ((source, target), mut rng) = (clusters(), Rng::new(seed));
    target.script(|script| script.link_bytes_per_second = Some(100_000));
    let (mut end, mut happened) = (0, Vec::new());
    for _ in 0..5 {
        for _ in 0..1 + rng.below(30) {
            let count = 1 + rng.below(200) as i64;
            produce(&source, "t", "n", end..end + count);
            end += count;
        }
        let event = rng.below(4);
        happened.push(event);
        if event == 0 {
            target.forget_positions();
        }
        let process =
            start(&source, &target, if event == 1 { Order::Strict } else { Order::LiveFirst });
        let transactions = 1 + rng.below(3);
        process.wait("some transactions", |it| {
            it.transactions >= transactions || it.records > 0 && it.lag == 0
        });
        std::thread::sleep(Duration::from_millis(rng.below(20)));
    }
    let (process, run) =
        (start(&source, &target, Order::LiveFirst), format!("seed {seed}, {happened:?}"));
    let has_all = || arrived(&target).concat().len() as i64 >= end;
    wait(&run, has_all, || format!("{:#?}", process.handle.snapshot()));
    process.wait("no lag", |route| route.transactions > 0 && route.lag == 0);
    assert_once_and_in_order(&target, end, &run);
}

#[test]
fn both_lanes_together_deliver_each_record_once() {
    let runs = std::env::var("SIM_RUNS").ok().and_then(|runs| runs.parse().ok()).unwrap_or(6);
    for seeds in (0..runs).collect::<Vec<u64>>().chunks(6) {
        let lives: Vec<_> =
            seeds.iter().map(|&seed| std::thread::spawn(move || live(seed))).collect();
        lives.into_iter().for_each(|run| run.join().unwrap());
    }
}

#[test]
fn the_newest_records_go_first_and_a_small_backlog_stays_in_order() {
    for (end, is_split) in [(300, false), (5_000, true)] {
        let (source, target) = clusters();
        produce(&source, "t", "n", 0..end);
        let process = start(&source, &target, Order::LiveFirst);
        process.wait("all records", |route| route.records == end as u64);
        assert_once_and_in_order(&target, end, "one backlog");
        let [live, backfill] = arrived(&target);
        assert_eq!((live.last(), !backfill.is_empty()), (Some(&(end - 1)), is_split));
        // The commit marker takes the last offset.
        assert_eq!(target.position("weir.site.r", "m.t", 0), Some(live.len() as i64 + 1));
    }
}
