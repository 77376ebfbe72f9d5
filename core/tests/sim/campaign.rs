//! The long campaign: runs seeds of every kind on all cores until a limit is reached.
//!
//! It ends after `SIM_CUTS=` simulated power cuts, `SIM_RUNS=` seeds or `SIM_SECONDS=` seconds,
//! whichever comes first. Without any of these it is as short as an ordinary test. It reports
//! progress every ten seconds. The seed determines the kind of run, so the number is enough to
//! reproduce one.

use crate::checks::Violation;
use crate::plan::Plan;
use crate::runner::{self, Tally, outcome, repeat, say_line};
use crate::{cleaning, cluster, compacting, crash_points, damage, gathering};
use crate::{large_batches, life, log_tests, node_tests, packing, replica};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use weir_protocol::rng::Rng;

/// The number of seeds in a campaign without a limit.
const RUNS: u64 = 20;
const PROGRESS: Duration = Duration::from_secs(10);

/// The share of exhaustive crash points that a campaign must have.
const FULL_CUTS: u64 = 1_000_000;
const FULL_CRASH_POINTS: u64 = 100_000;

/// Runs one seed. Each twenty seeds are divided as follows:
/// - Six: a log with repeated power cuts.
/// - Two: a log that packs all the time: see [`packing::campaign`].
/// - Two: a nearly full log that is being cleaned.
/// - One: alternately a fragmented log that is being gathered, and a full one that is truncated.
/// - Four: a log on a device that loses flushed data.
/// - One each: a node with clients, a node whose users call every API while its clock is wrong, a
///   complete site (see [`cluster::campaign`]), and a replicated partition.
/// - One: a small script that is cut at every point: in turn under plain load, during cleaning,
///   during gathering, and during compaction.
///
/// Runs with large batches are slow, so they replace only one seed in 200.
pub fn run(seed: u64) -> Result<Tally, Violation> {
    // A log does not pack while it may be rolled back to an older release.
    run_packing(seed, !(seed / 20).is_multiple_of(4))
}

fn run_packing(seed: u64, packs: bool) -> Result<Tally, Violation> {
    let often = |plan: &mut Plan| {
        let mut rng = Rng::new(seed ^ 0xca3);
        plan.boots = 10 + rng.below(50) as u32;
        plan.life_us = [1_000, 5_000, 20_000, 100_000][rng.below(4) as usize];
        plan.packs = packs;
    };
    match seed % 20 {
        0 if seed.is_multiple_of(200) => {
            large_batches::random(seed, seed.is_multiple_of(400)).map(|(tally, _)| tally)
        }
        6..8 => packing::campaign(seed),
        0..6 => log_tests::random(seed, often),
        8..10 => cleaning::random(seed, often),
        10 if (seed / 20).is_multiple_of(2) => gathering::random(seed, often),
        10 => gathering::crowded(seed),
        11..15 => damage::random(seed, often),
        15 => node_tests::random(seed, often),
        16 => life::random(seed, |_| {}),
        17 => cluster::campaign(seed),
        18 => replica::random(seed, |_| {}),
        _ => match seed / 20 % 4 {
            0 => log_tests::every_cut(seed, |_| {}),
            1 => cleaning::every_cut(seed, crash_points::SAMPLE),
            2 => gathering::every_cut(seed, crash_points::SAMPLE),
            _ => compacting::every_cut(seed, crash_points::SAMPLE),
        },
    }
}

struct Campaign {
    began: Instant,
    next: AtomicU64,
    end: u64,
    cuts: u64,
    until: Option<Instant>,
    state: Mutex<State>,
}

struct State {
    total: Tally,
    seeds: u64,
    said: Instant,
    failed: Option<(u64, Violation)>,
}

impl Campaign {
    fn from_environment() -> Campaign {
        let began = Instant::now();
        let seconds = runner::number("SIM_SECONDS").map(Duration::from_secs);
        let cuts = runner::number("SIM_CUTS");
        let bounded = seconds.is_some() || cuts.is_some();
        let (from, runs) = match runner::number("SIM_SEED") {
            Some(seed) => (seed, 1),
            None => {
                let runs = if bounded { u64::MAX / 2 } else { RUNS };
                let from = runner::number("SIM_FROM").unwrap_or(1);
                (from, runner::number("SIM_RUNS").unwrap_or(runs))
            }
        };
        let state = State { total: Tally::default(), seeds: 0, said: Instant::now(), failed: None };
        Campaign {
            began,
            next: AtomicU64::new(from),
            end: from + runs,
            cuts: cuts.unwrap_or(u64::MAX),
            until: seconds.map(|seconds| began + seconds),
            state: Mutex::new(state),
        }
    }

    /// The loop of each worker thread.
    fn work(&self) {
        loop {
            let seed = self.next.fetch_add(1, Ordering::Relaxed);
            let late = self.until.is_some_and(|until| Instant::now() >= until);
            if seed >= self.end || late {
                return;
            }
            let outcome = outcome(|| run(seed));
            let mut state = self.state.lock().expect("no thread dies while it counts");
            match outcome {
                Ok(tally) => state.total.add(&tally),
                Err(violation) => state.failed = Some((seed, violation)),
            }
            state.seeds += 1;
            if state.said.elapsed() >= PROGRESS {
                state.said = Instant::now();
                say_line(&self.progress(&state));
            }
            if state.failed.is_some() || state.total.cuts >= self.cuts {
                return self.next.store(self.end, Ordering::Relaxed);
            }
        }
    }

    fn progress(&self, state: &State) -> String {
        let seconds = self.began.elapsed().as_secs_f64();
        let total = &state.total;
        format!(
            "campaign {:5.0} s: {} power cuts ({:.0} a second; once a day, {:.0} years; {} of them \
             at exhaustive crash points, of which {} while slots were cleaned and {} while a topic \
             was compacted), {} seeds, {:.1} simulated hours, {} harms, {} MB packed, \
             {} acknowledged",
            seconds,
            total.cuts,
            total.cuts as f64 / seconds,
            total.cuts as f64 / 365.0,
            total.crash_points.min(total.cuts),
            total.cleaning_points,
            total.compaction_points,
            state.seeds,
            total.simulated_hours(),
            total.harms,
            total.packed_bytes / 1_000_000,
            total.acknowledged,
        )
    }
}

#[test]
fn a_campaign_loses_nothing() {
    let campaign = Campaign::from_environment();
    let threads = std::thread::available_parallelism().map_or(1, |count| count.get());
    std::thread::scope(|scope| {
        (0..threads).for_each(|_| drop(scope.spawn(|| campaign.work())));
    });
    let state = campaign.state.lock().expect("the threads have ended");
    say_line(&campaign.progress(&state));
    if let Some((seed, violation)) = &state.failed {
        panic!("{}", repeat(*seed, violation));
    }
    let points = state.total.crash_points;
    let full = state.total.cuts >= FULL_CUTS;
    assert!(!full || points >= FULL_CRASH_POINTS, "{points} crash points are too few");
    say_line("campaign: nothing was lost");
}

/// Two segments of a slot had the same number, and the footer of the first hid the second.
#[test]
fn records_in_a_slot_whose_header_was_torn_twice_are_recovered() {
    run_packing(3_029, false).expect("the campaign passes");
}

/// The footer that recovery built from a misdirected write named wrong positions.
#[test]
fn records_after_a_misdirected_group_are_recovered() {
    run_packing(3_693, false).expect("the campaign passes");
}

/// Frames that recovery had salvaged were dropped by the recovery after the next.
#[test]
fn frames_salvaged_from_a_damaged_group_survive_later_restarts() {
    run_packing(5_312, false).expect("the campaign passes");
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    let mut traces = std::collections::BTreeSet::new();
    for seed in 1..=20 {
        let [one, other] = [run(seed), run(seed)].map(|run| run.expect("the campaign passes"));
        assert_eq!(one, other, "seed {seed}");
        assert!(traces.insert(one.trace), "two seeds do the same");
    }
}

/// The batches were below the log start offset when the partition was read, and a power cut then
/// undid their expiry.
#[test]
fn batches_whose_expiry_is_undone_do_not_count_as_dropped() {
    run_packing(1_188, false).expect("the campaign passes");
}
