//! Runs seeds, collects statistics, and prints how to reproduce a failure.
//!
//! `SIM_SEED=` repeats one seed, `SIM_RUNS=` sets the number of seeds, and `SIM_FROM=` the first
//! seed. `SIM_TIMES=` multiplies each kind's full number of runs. Without it, a third of them run.

use crate::checks::Violation;
use crate::trace;
use std::any::Any;
use std::io::Write;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Instant;

/// The statistics of one or more runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    pub cuts: u64,
    pub crash_points: u64,
    /// The crash points during cleaning, and during compaction.
    pub cleaning_points: u64,
    pub compaction_points: u64,
    /// The number of times that flushed data was damaged.
    pub harms: u64,
    /// The bytes of batches that a log on its own packed.
    pub packed_bytes: u64,
    pub simulated_ns: u64,
    pub payload_bytes: u64,
    pub written_bytes: u64,
    pub acknowledged: u64,
    /// A hash of all events.
    pub trace: u64,
}

impl Tally {
    pub fn add(&mut self, other: &Tally) {
        self.cuts += other.cuts;
        self.crash_points += other.crash_points;
        self.cleaning_points += other.cleaning_points;
        self.compaction_points += other.compaction_points;
        self.harms += other.harms;
        self.packed_bytes += other.packed_bytes;
        self.simulated_ns += other.simulated_ns;
        self.payload_bytes += other.payload_bytes;
        self.written_bytes += other.written_bytes;
        self.acknowledged += other.acknowledged;
        self.trace = self.trace.rotate_left(1) ^ other.trace;
    }

    pub fn simulated_hours(&self) -> f64 {
        self.simulated_ns as f64 / 3.6e12
    }
}

/// Runs `runs` seeds, or the seeds that the environment selects, and reports all failures.
pub fn seeds(name: &str, runs: u64, run: impl Fn(u64) -> Result<Tally, Violation>) -> Tally {
    let usual = number("SIM_TIMES").map_or(runs.div_ceil(3), |times| runs * times);
    let (from, count) = match number("SIM_SEED") {
        Some(seed) => (seed, 1),
        None => (number("SIM_FROM").unwrap_or(1), number("SIM_RUNS").unwrap_or(usual)),
    };
    let began = Instant::now();
    let (mut total, mut failures) = (Tally::default(), Vec::new());
    for seed in from..from + count {
        match outcome(|| run(seed)) {
            Ok(tally) => total.add(&tally),
            Err(violation) => failures.push(repeat(seed, &violation)),
        }
    }
    let failed = failures.len();
    assert!(failed == 0, "{failed} of {count} seeds failed\n{}", failures.join("\n"));
    say(name, &format!("{count} seeds"), &total, began);
    total
}

/// Describes a seed's failure and how to reproduce it. Must be called on the test's own thread,
/// which the test harness names after the test.
pub fn repeat(seed: u64, violation: &Violation) -> String {
    let thread = std::thread::current();
    let name = thread.name().unwrap_or_default();
    format!(
        "seed {seed}: {}: {}\nrepeat it: SIM_SEED={seed} cargo test -p weir-core --test sim {name}",
        violation.checker, violation.what
    )
}

/// Mutations that few seeds reveal, each with a known seed that is tried first.
const KNOWN: &[(&str, u64)] = &[
    ("AcknowledgeAtDurableEnd of a site", 6),
    ("AskOnAndOn of a site", 6),
    ("BoastOfEntries of a site", 17),
    ("ElectAnybody of a site", 1),
    ("HideLosses of a site", 2),
    ("PastWhatIsLost of a site", 4),
    ("StopAtOnce of a site", 4),
    ("UnmatchedRanges of a site", 1),
    ("WholePartitions of a site", 6),
    ("WholeWhileDamaged of a site", 6),
    ("HidesStarts of a site", 6),
    ("TakenForNew of a site", 13),
    ("TrimWhatIsLost", 11),
    ("KeepStale", 44),
    ("CountStrays", 16),
    ("OldImage of a site", 7),
    ("GatherStale", 5),
    ("UncutHoles", 11),
    ("NoCheckpoints", 179),
    ("AnswerDeletionsEarly", 66),
    ("TermNotFlushed of a quorum", 145),
    ("VoteNotFlushed of a quorum", 116),
    ("WipedVoterVotes of a quorum", 127),
    ("DropsUnknown of a site", 2),
    ("TellUncommitted of a site", 2),
    ("RangesTooEarly of a site", 2),
    ("ForgetEnds", 3),
    ("LoseMarkers", 2),
    ("GuessMoved", 3),
    ("FollowWallClock", 6),
    ("TellTimeLate", 115),
    ("ForgetAssignments of a node", 5),
    ("ForgetCommits of a node", 5),
    ("ResurrectTails", 14),
    ("ForgetHoles beside damage", 16),
    ("ForgetLogStarts", 168),
    ("SendBeforePersist of a quorum", 10),
    ("HideByHoles", 3),
    ("SalvageFreed", 43),
    ("NoMaximalSet of replicas", 24),
    ("NoMetaReserve", 15),
    ("DisorderTransactions", 24),
    ("DropsEarly", 17),
    ("CopiesUnpacked of an old site", 5),
];

/// Searches for a seed in which one of `checkers` fails. The test fails if there is none in 5,000.
pub fn must_find(name: &str, checkers: &[&str], run: impl Fn(u64) -> Result<Tally, Violation>) {
    search(name, run, |seed, Violation { checker, what }| {
        assert!(
            checkers.contains(checker),
            "{name}: seed {seed} was caught by {checker} and not by {checkers:?}: {what}"
        );
        true
    });
}

/// Searches for a seed in which `checker` fails, ignoring other checkers' failures.
pub fn must_find_by(name: &str, checker: &str, run: impl Fn(u64) -> Result<Tally, Violation>) {
    search(name, run, |_, violation| violation.checker == checker);
}

fn search(
    name: &str,
    run: impl Fn(u64) -> Result<Tally, Violation>,
    is_it: impl Fn(u64, &Violation) -> bool,
) {
    let (began, mut total) = (Instant::now(), Tally::default());
    let known = KNOWN.iter().filter(|(known, _)| *known == name).map(|(_, seed)| *seed);
    let from = number("SIM_FROM");
    let seeds = known.filter(|_| from.is_none()).chain((from.unwrap_or(1)..).take(5_000));
    for (tried, seed) in (1..).zip(seeds) {
        match outcome(|| run(seed)) {
            Ok(tally) => total.add(&tally),
            Err(violation) if is_it(seed, &violation) => {
                let Violation { checker, what } = violation;
                let found = format!("found by {checker} in {tried} seeds, by {seed}: {what}");
                return say(name, &found, &total, began);
            }
            Err(_) => {}
        }
    }
    panic!("{name}: nobody noticed in 5,000 seeds: a checker is blind");
}

/// Prints a one-line summary of a test, even if it passes.
pub fn say(name: &str, what: &str, total: &Tally, began: Instant) {
    say_line(&format!(
        "sim {name}: {what}; {} cuts, {} crash points, {} harms, {:.1} simulated hours, \
         {} acknowledged, {:.1} MB of payload, {:.1} MB written, trace {:08x}, {:.1} s",
        total.cuts,
        total.crash_points,
        total.harms,
        total.simulated_hours(),
        total.acknowledged,
        total.payload_bytes as f64 / 1e6,
        total.written_bytes as f64 / 1e6,
        total.trace as u32,
        began.elapsed().as_secs_f64()
    ));
}

/// Not `eprintln!`, which the test harness captures.
pub fn say_line(line: &str) {
    let line = format!("{line}\n");
    std::io::stderr().write_all(line.as_bytes()).expect("standard error takes a line");
}

/// A broken assertion of the core is a violation too.
pub fn outcome<T>(run: impl FnOnce() -> Result<T, Violation>) -> Result<T, Violation> {
    trace::begin();
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| {
        Err(Violation { checker: "assertion", what: message(panic.as_ref()) })
    })
}

fn message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| text.to_string());
    text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_default()
}

pub fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok()?.parse().ok()
}
