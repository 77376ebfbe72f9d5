//! Runs a route between two real nodes through faults from a seed, and checks UpstreamExactlyOnce.
//!
//! `SIM_SEED`, `SIM_FROM` and `SIM_RUNS` select the seeds, and `SIM_LOG=info` prints the log. A
//! failure lists the fewest of its events that still cause one.

mod checker;
mod life;
mod link;

use weir_cluster::seeds::check_in_parallel;
use weir_protocol::rng::Rng;

use self::checker::{Arrived, Deleted};
use self::life::Event::{self, *};
use self::life::Life;
use self::life::Shape::*;
use self::link::Cut::*;
use crate::progress::Lane;
use crate::settings::{Order, Partitioning, Route};

/// A life draws its faults from a few of these groups, so that rare ones meet.
const FAULTS: [&[Event]; 13] = [
    &[PowerCut],
    &[Expiry],
    &[Trim],
    &[AddPartition],
    &[RecreateSource],
    &[DeleteTarget(Lane::Live), DeleteTarget(Lane::Backfill)],
    &[Backup, Restore, Restore],
    &[Backup, CopyCardBack, CopyCardBack],
    &[BackUpCentre, RestoreCentre, RestoreCentre],
    &[Rename],
    &[ChangePrefix],
    &[ChangeOrder],
    &[ChangePartitioning],
];

#[derive(Clone, Copy, Debug, Default)]
struct Setting {
    is_live_first: bool,
    is_named: bool,
    is_shared: bool,
    has_two_partitions: bool,
}

fn draw(seed: u64) -> (Setting, Vec<Event>) {
    let mut rng = Rng::new(seed);
    let mut pick = |count: usize| rng.below(count as u64) as usize;
    let naming = pick(3);
    let setting = Setting {
        is_live_first: pick(3) == 0,
        is_named: naming > 0,
        is_shared: naming > 1,
        has_two_partitions: pick(2) == 0,
    };
    let groups = [(); 3].map(|()| FAULTS[pick(FAULTS.len())]);
    let mut events = vec![MendLink];
    for group in groups.iter().cycle().take(6) {
        match pick(5) {
            0 => events.push(CutLink(AtCommit)),
            1 => events.push(CutLink(AfterRequests(pick(20) as u64))),
            _ => events.push(MendLink),
        }
        events.push(Write([Small, Small, Small, Backlog, Compressed][pick(5)]));
        events.push(WaitMs(pick(400) as u64));
        // The first event of a group prepares the others.
        events.push(if events.contains(&group[0]) { group[pick(group.len())] } else { group[0] });
    }
    (setting, events)
}

fn run(seed: u64, setting: Setting, events: &[Event]) -> Result<(Life, Arrived), String> {
    let route = Route {
        order: if setting.is_live_first { Order::LiveFirst } else { Order::Strict },
        site: setting.is_named.then(|| "pump".into()),
        partition: if setting.is_shared { Partitioning::Site } else { Partitioning::Source },
        ..Route::default()
    };
    let mut life = Life::start(seed, route, 1 + usize::from(setting.has_two_partitions));
    events.iter().try_for_each(|event| life.perform(*event))?;
    life.finish().map(|arrived| (life, arrived))
}

/// Removes every event without which the life still fails, and describes that failure.
fn shrink(seed: u64, setting: Setting, mut events: Vec<Event>, mut failure: String) -> String {
    for index in (0..events.len()).rev() {
        let mut fewer = events.clone();
        fewer.remove(index);
        if let Err(other) = run(seed, setting, &fewer) {
            events = fewer;
            failure = other;
        }
    }
    log::info!("test: the shortest life that fails follows");
    drop(run(seed, setting, &events));
    format!("SIM_SEED={seed}: {setting:?} {events:?}: UpstreamExactlyOnce: {failure}")
}

fn check(setting: Setting, events: &[Event]) -> Arrived {
    run(0, setting, events).unwrap_or_else(|failure| panic!("UpstreamExactlyOnce: {failure}")).1
}

#[test]
fn each_record_arrives_once_or_is_covered_by_a_gap_marker() {
    let live = |seed| {
        let (setting, events) = draw(seed);
        let failure = run(seed, setting, &events).err()?;
        Some(shrink(seed, setting, events, failure))
    };
    let count = if std::env::var_os("WEIR_TESTS_LONG").is_some() { 10_000 } else { 40 };
    check_in_parallel(count, live);
}

#[test]
fn a_restored_centre_or_card_costs_no_record_in_combination_with_other_faults() {
    let reopened_transaction = [1544];
    let moved = [679, 758, 905, 930, 1075, 3710, 4465];
    let renamed = [546, 628, 1278, 1306, 1382, 1431, 1506, 1614, 4042, 5069, 5461];
    let edited_twice = [6013, 6558];
    let recreated_source = [6401];
    let trimmed = [1934, 5257];
    let overtaken = [3226, 3652, 4224, 5192, 5198, 6600];
    let deleted_target = [4625, 4743];
    let all = [&reopened_transaction[..], &moved, &renamed, &trimmed, &overtaken, &deleted_target];
    for seed in [&all.concat()[..], &edited_twice, &recreated_source].concat() {
        let (setting, events) = draw(seed);
        run(seed, setting, &events).unwrap_or_else(|failure| panic!("SIM_SEED={seed}: {failure}"));
    }
}

#[test]
fn the_checker_finds_a_lost_a_repeated_and_a_misplaced_record() {
    let (life, arrived) = run(0, Setting::default(), &[]).unwrap();
    let changed = |change: fn(&mut Vec<weir_client::OwnedRecord>)| {
        let mut arrived = arrived.clone();
        change(&mut arrived.0[0]);
        arrived
            .check_once_and_in_order()
            .and(arrived.check_complete(life.source(), &Deleted::default()))
            .unwrap_err()
    };
    assert!(changed(|records| drop(records.remove(1))).contains("is missing"));
    assert!(changed(|records| records.push(records[0].clone())).contains("twice"));
    assert!(changed(|records| records.swap(0, 1)).contains("has come after"));
}

#[test]
fn any_batch_arrives_once_although_its_commit_and_then_its_position_are_lost() {
    for shape in [Small, Compressed, Huge, JustFits] {
        let lost = [CutLink(AtCommit), Write(shape), WaitMs(2_000), Expiry];
        let restored = [Expiry, Write(shape), Backup, CatchUp, Expiry, Restore];
        for events in [&lost[..], &restored] {
            let arrived = check(Setting::default(), &[&[Write(Small), CatchUp], events].concat());
            let has_headers = arrived.0[0].iter().all(|record| !record.headers.is_empty());
            assert_eq!(has_headers, matches!(shape, Small | Compressed), "{shape:?}");
        }
    }
}

#[test]
fn a_card_from_before_the_first_session_skips_nothing() {
    let copied = [Backup, PowerCut, Write(Small), CatchUp];
    check(
        Setting::default(),
        &[&copied[..], &[CutLink(AfterRequests(0)), CopyCardBack, Write(Backlog)]].concat(),
    );
}

#[test]
fn a_copied_card_does_not_count_the_records_of_its_lost_history() {
    let sent = [Backup, Write(Small), CatchUp, Expiry];
    check(Setting::default(), &[&sent[..], &[CopyCardBack, Write(Backlog)]].concat());
    let set_aside = [CatchUp, ChangePrefix, CatchUp, Backup, ChangePrefix, CopyCardBack];
    let sent = [Write(Small), CatchUp, CutLink(AfterRequests(0)), CopyCardBack, Write(Backlog)];
    check(Setting::default(), &[&set_aside[..], &sent].concat());
}

#[test]
fn a_backup_from_before_a_site_left_its_shared_topic_repeats_nothing() {
    let events = [CatchUp, ChangePartitioning, Write(Small), Backup, CatchUp, Restore];
    check(Setting { is_named: true, is_shared: true, ..Setting::default() }, &events);
}

#[test]
fn a_restored_centre_gets_what_it_has_lost_from_before_a_move_and_nothing_else() {
    let named = Setting { is_named: true, ..Setting::default() };
    let moved = [Write(Small), CatchUp, ChangePartitioning, CatchUp];
    check(named, &[&[BackUpCentre], &moved[..], &[RestoreCentre]].concat());
    let later = [BackUpCentre, Write(Small), CatchUp, Rename, CatchUp, RestoreCentre];
    check(named, &[&moved[..], &later].concat());
    check(named, &[&moved[..], &[Expiry]].concat());
}

#[test]
fn a_backup_repeats_nothing_that_was_sent_under_a_name_that_it_does_not_know() {
    for is_live_first in [false, true] {
        let setting = Setting { is_live_first, ..Setting::default() };
        let unsent = [Write(Small), CatchUp, Expiry, Write(Small), Backup];
        check(setting, &[&unsent[..], &[Rename, CatchUp, Rename, Restore]].concat());
        check(setting, &[&unsent[..], &[ChangePrefix, CatchUp, Expiry, Restore]].concat());
    }
}

#[test]
fn a_backup_neither_skips_nor_repeats_a_backlog_that_was_overtaken_after_it() {
    let unsent = [Write(Small), CatchUp, Expiry, Write(Backlog), Backup];
    let overtaken = [MendLink, CutLink(AtCommit), WaitMs(2_000), Expiry, Restore];
    let live_first = Setting { is_live_first: true, ..Setting::default() };
    check(live_first, &[unsent, overtaken].concat());
    let later = [Write(Backlog), Write(Small)];
    check(live_first, &[&unsent[..], &later, &overtaken].concat());
}

#[test]
fn a_recovered_position_does_not_outlast_its_target_topic() {
    let recovered = [MendLink, CutLink(AtCommit), Write(Small), WaitMs(2_000), Expiry, CatchUp];
    check(Setting::default(), &[&recovered[..], &[DeleteTarget(Lane::Live)]].concat());
}

#[test]
fn new_records_overtake_a_backlog_but_not_a_few_records() {
    for (shape, is_split) in [(Small, false), (Backlog, true)] {
        let events = [Expiry, Write(shape), CatchUp];
        let arrived = check(Setting { is_live_first: true, ..Setting::default() }, &events);
        assert_eq!(!arrived.0[2].is_empty(), is_split);
    }
}
