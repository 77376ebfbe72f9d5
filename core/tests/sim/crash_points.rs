//! Exhaustive crash points: runs a small script and cuts power at every write and flush boundary,
//! with every torn sector.
//!
//! After each cut, the log must start, contain all acknowledged records, and keep working.
//!
//! | script | crash points in a default run |
//! |---|---|
//! | plain load; 4 in 100 restarts are cut again at each of their own boundaries | 35,600 |
//! | cleaning: from the first copy out of a slot until the slot is reused | 600 |
//! | key compaction: from the first read until a checkpoint covers it (`compacting`) | 700 |
//! | gathering: while scattered records are being merged (`gathering`) | 800 |
//! | packing: until two checkpoints cover the first packs (`packing`) | 2,900 |
//!
//! Torn sectors: for a small write, each sector is tried as the only one written and as the only
//! one missing; large writes are sampled. A default run uses few seeds, and one such sample during
//! cleaning or compaction. A full campaign covers at least 100,000 points and reports the count for
//! each script.

use crate::checks::{Bounded, DamageIsNamed, Verdict, Violation};
use crate::disk::{Disk, Moment};
use crate::flash::{Flash, Tear};
use crate::log_run::{LogRun, Partition};
use crate::plan::Plan;
use crate::runner::Tally;
use crate::scrub::scrub;
use crate::world::World;
use std::collections::BTreeMap;
use weir_log::Stats;
use weir_protocol::rng::Rng;
use weir_protocol::types::{Nanos, PartitionNumber};

/// The number of sectors of a large write that are torn individually.
pub const SAMPLE: u64 = 24;
/// The maximum number of moments tried per script.
const MOMENTS_MAX: usize = 400;
/// The maximum number of steps until an unused log is idle.
const RESTS_AFTER_MAX: u32 = 20_000;
/// The maximum number of actions until a slot is cleaned.
const CLEANED_AFTER_MAX: u32 = 5_000;

/// The state that a power cut at one moment would leave, before any write is torn.
#[derive(Clone)]
pub struct Snapshot {
    moment: Moment,
    flash: Flash,
    partitions: BTreeMap<PartitionNumber, Partition>,
    formatted: bool,
    boot: u32,
    next_id: u64,
}

/// Cuts a script at each of its boundaries. `double` percent of the restarts are cut again.
pub fn run(seed: u64, plan: &Plan, steps: u32, double: u64) -> Result<Tally, Violation> {
    let mut tally = Tally::default();
    let mut rng = Rng::new(seed ^ 0x5eed);
    let snapshots = record(LogRun::new(seed, plan.clone()), steps)?;
    for snapshot in &snapshots {
        for tear in tears(&mut rng, snapshot.flash.pending_sectors(), SAMPLE) {
            let mut run = LogRun::resume(rng.next_u64(), plan.clone(), snapshot.clone());
            run.cut(tear);
            tally.crash_points += 1;
            if !rng.percent(double) {
                tally.add(&settle(run)?);
                continue;
            }
            for second in &record(run, 3)? {
                for tear in tears(&mut rng, second.flash.pending_sectors(), 1) {
                    let mut run = LogRun::resume(rng.next_u64(), plan.clone(), second.clone());
                    run.cut(tear);
                    tally.crash_points += 1;
                    tally.add(&settle(run)?);
                }
            }
        }
    }
    Ok(tally)
}

/// Cuts a log at each boundary from the first copy out of a slot until the freed slots are reused.
/// See [`cut_each`] for `sample`.
pub fn run_cleaning(run: LogRun, sample: u64) -> Result<Tally, Violation> {
    let tally =
        run_during(run, sample, |stats| (stats.cleaned_bytes > 0, stats.slots_cleaned > 0))?;
    Ok(Tally { cleaning_points: tally.crash_points, ..tally })
}

/// Cuts a log at each boundary of some background work, until two checkpoints cover it. `progress`
/// says whether the work has begun, and whether it is done.
pub fn run_during(
    mut run: LogRun,
    sample: u64,
    progress: impl Fn(&Stats) -> (bool, bool),
) -> Result<Tally, Violation> {
    let mut rng = Rng::new(run.world.rng.next_u64());
    let plan = run.plan.clone();
    run.boot_or_format()?;
    let mut until = None;
    for _ in 0..CLEANED_AFTER_MAX {
        run.work()?;
        for _ in 0..run.world.rng.below(8) {
            if run.disk.outstanding() > 0 {
                run.step()?;
            }
        }
        let stats = run.log.as_ref().expect("it is open").stats();
        let ((has_begun, is_done), checkpoints) = (progress(&stats), stats.checkpoints);
        if has_begun && run.snapshots.is_none() && until.is_none() {
            run.snapshots = Some(Vec::new());
        }
        if is_done && until.is_none() {
            until = Some(checkpoints + 2);
        }
        let moments = run.snapshots.as_ref().map_or(0, Vec::len);
        if until.is_some_and(|until| checkpoints >= until) || moments >= MOMENTS_MAX {
            break;
        }
    }
    let snapshots = run.snapshots.take().unwrap_or_default();
    cut_each(
        &mut rng,
        &snapshots,
        sample,
        |snapshot| snapshot.flash.pending_sectors(),
        |seed, snapshot, tear| {
            let mut run = LogRun::resume(seed, plan.clone(), snapshot.clone());
            run.cut(tear);
            settle(run)
        },
    )
}

/// Cuts a script at each of its boundaries, and scrubs the log after each recovery.
pub fn run_scrubbed(seed: u64, plan: &Plan, steps: u32) -> Result<Tally, Violation> {
    let snapshots = record(LogRun::new(seed, plan.clone()), steps)?;
    let pending = |snapshot: &Snapshot| snapshot.flash.pending_sectors();
    cut_each(&mut Rng::new(seed), &snapshots, 2, pending, |seed, snapshot, tear| {
        let mut run = LogRun::resume(seed, plan.clone(), snapshot.clone());
        run.cut(tear);
        run.boot_or_format()?;
        scrub(&mut run, true)?;
        if let Some(damage) = run.damages.first() {
            DamageIsNamed::fails(format!("a power cut is taken for damage: {damage}"))?;
        }
        Ok(run.tally())
    })
}

/// Cuts at each of these moments with each tear, and checks the outcome with `settle`.
pub fn cut_each<S>(
    rng: &mut Rng,
    snapshots: &[S],
    sample: u64,
    pending: impl Fn(&S) -> u64,
    settle: impl Fn(u64, &S, Tear) -> Result<Tally, Violation>,
) -> Result<Tally, Violation> {
    let mut tally = Tally::default();
    for snapshot in snapshots {
        for tear in tears(rng, pending(snapshot), sample) {
            tally.crash_points += 1;
            tally.add(&settle(rng.next_u64(), snapshot, tear)?);
        }
    }
    Ok(tally)
}

/// Starts, reads everything, works a little and reads everything again.
fn settle(mut run: LogRun) -> Result<Tally, Violation> {
    run.boot_or_format()?;
    run.audit_all()?;
    for _ in 0..2 {
        run.work()?;
    }
    run.quiesce()?;
    run.audit_all()?;
    Ok(run.tally())
}

/// Starts a run and performs `steps` actions, taking a snapshot at each disk operation boundary.
fn record(mut run: LogRun, steps: u32) -> Result<Vec<Snapshot>, Violation> {
    run.snapshots = Some(Vec::new());
    run.boot_or_format()?;
    run.audit_all()?;
    for _ in 0..steps {
        run.work()?;
        for _ in 0..run.world.rng.below(6) {
            if run.disk.outstanding() > 0 {
                run.step()?;
            }
        }
    }
    run.quiesce()?;
    Ok(run.snapshots.take().unwrap_or_default())
}

/// Every single-sector tear of a small group, a sample of a large one.
fn tears(rng: &mut Rng, pending: u64, sample: u64) -> Vec<Tear> {
    let mut tears = vec![Tear::KeepNothing];
    if pending == 0 {
        return tears;
    }
    tears.extend([Tear::KeepAll, Tear::Sectors(50), Tear::Pages(50)]);
    let mut single =
        |sector| tears.extend([Tear::First(sector), Tear::AllBut(sector), Tear::Only(sector)]);
    if pending <= sample {
        (0..pending).for_each(&mut single);
    } else {
        (0..sample).for_each(|_| single(rng.below(pending)));
    }
    tears
}

impl LogRun {
    /// Records the state that a power cut now would leave, if recording is on. Of several moments
    /// with the same disk state only the last is kept, because the clients know most by then.
    pub fn note_snapshot(&mut self) {
        let Some(mut snapshots) = self.snapshots.take() else { return };
        let snapshot = self.snapshot();
        snapshots.pop_if(|last| last.moment == snapshot.moment);
        snapshots.push(snapshot);
        self.snapshots = Some(snapshots);
    }

    fn snapshot(&self) -> Snapshot {
        Snapshot {
            moment: self.disk.moment(),
            flash: self.disk.flash.clone(),
            partitions: self.partitions.clone(),
            formatted: self.formatted,
            boot: self.boot,
            next_id: self.next_id,
        }
    }

    /// Creates a run from another's snapshot, on a disk without faults.
    pub fn resume(seed: u64, plan: Plan, snapshot: Snapshot) -> LogRun {
        let mut run = LogRun::new(seed, plan);
        run.world = World::new(seed);
        // Time must advance, however short the earlier lifetime was.
        run.world.now = run.world.now + Nanos::from_ms(60_000 * u64::from(snapshot.boot));
        run.began = run.world.now;
        run.disk = Disk::new(snapshot.flash, run.disk.faults);
        run.partitions = snapshot.partitions;
        run.formatted = snapshot.formatted;
        run.boot = snapshot.boot;
        run.next_id = snapshot.next_id;
        run
    }

    /// Waits until the log is idle. It must get there, since endless cleaning would wear out the
    /// card.
    pub fn quiesce(&mut self) -> Verdict {
        for _ in 0..RESTS_AFTER_MAX {
            if self.log.as_ref().is_none_or(|log| log.is_idle()) && self.disk.outstanding() == 0 {
                return Ok(());
            }
            self.step()?;
        }
        Bounded::fails("the log never comes to rest".into())
    }

    /// Boots, and formats again if a power cut came before the format was durable.
    fn boot_or_format(&mut self) -> Verdict {
        self.boot()?;
        if !self.ready {
            self.crash_due = false;
            self.boot()?;
        }
        Ok(())
    }

    fn cut(&mut self, tear: Tear) {
        self.disk.cut(&mut self.world.rng, tear);
    }
}
