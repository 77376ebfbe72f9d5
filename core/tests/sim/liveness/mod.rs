//! Liveness of the log in many geometries: it must reclaim space on its own, however often it is
//! restarted.

mod gateway;

use crate::checks::{Verdict, Violation};
use crate::runner::{Tally, must_find, seeds};
use gateway::{Gateway, Shape};
use weir_log::{Cleanup, Compaction, Fault, Faults, Policy, Pressure, Retention, RetentionClass};
use weir_protocol::rng::Rng;
use weir_protocol::types::{Nanos, PartitionNumber};

/// While deletable data exists, an append is accepted within [`WAIT_MS_MAX`] and without a restart.
/// A log that is nearly empty reports no pressure and expires nothing early. A log without work
/// stops writing.
pub struct SpaceIsReclaimed;

impl SpaceIsReclaimed {
    fn fails(gateway: &Gateway, what: &str) -> Verdict {
        let (Shape { slot_bytes, slots, .. }, stats) = (gateway.shape, gateway.log().stats());
        let what = format!(
            "{what}; {} of {slots} slots of {slot_bytes} bytes are free, {} bytes are live",
            stats.slots_free, stats.live_bytes
        );
        Err(Violation { checker: "SpaceIsReclaimed", what })
    }
}

/// Shorter than the interval of retention, so that progress cannot depend on that timer.
const WAIT_MS_MAX: u64 = 8_000;
const RETRY_MS: u64 = 20;

/// Partitions whose records may expire early, one for each data lane.
const YIELDING: [PartitionNumber; 3] = [PartitionNumber(1), PartitionNumber(2), PartitionNumber(3)];
const RETAINED: PartitionNumber = PartitionNumber(4);
const OFFSETS: PartitionNumber = PartitionNumber(5);
const FOREVER: PartitionNumber = PartitionNumber(6);

/// The bytes that a slot needs besides the value of its only record.
const OVERHEAD_BYTES: usize = 8_500;

struct Run {
    gateway: Gateway,
    rng: Rng,
    /// The number of appends per thousand that are followed by restarts.
    restart_per_mille: u64,
    accepted: u64,
}

impl Run {
    fn new(seed: u64, faults: Faults) -> Result<Run, Violation> {
        let mut rng = Rng::new(seed);
        let slots = pick(&mut rng, &[14, 14, 14, 15, 16, 19, 23, 24, 31, 32, 46, 70]);
        let slot_bytes = pick(&mut rng, &[64 << 10, 64 << 10, 128 << 10]);
        let checkpoint_bytes = pick(&mut rng, &[2, 16, 1_000]) * u64::from(slot_bytes);
        let compact = Compaction {
            dirty_ratio_per_mille: pick(&mut rng, &[500, 500, 990]),
            max_lag_ms: i64::MAX,
            min_lag_ms: 0,
            delete_retention_ms: 0,
            codec: None,
        };
        let cleanup = Cleanup { delete: false, compact: Some(compact) };
        let hours = |hours: i64| {
            let retention =
                Retention { ms: hours * 3_600_000, bytes: -1, yields_to_pressure: true };
            Policy::new(retention, Cleanup::DELETE)
        };
        let meta = Policy::forever(RetentionClass::Meta);
        let policies = YIELDING.into_iter().zip([1, 24, 168].map(hours)).chain([
            (RETAINED, Policy::new(Retention::FOREVER, cleanup)),
            (OFFSETS, Policy { cleanup, ..meta }),
            (FOREVER, Policy::new(Retention::FOREVER, Cleanup::DELETE)),
            (PartitionNumber::ELECTION_STATE, meta),
        ]);
        let shape = Shape { slot_bytes, slots, checkpoint_bytes, faults };
        let gateway = Gateway::new(seed, shape, policies.collect())?;
        let restart_per_mille = pick(&mut rng, &[0, 3, 20, 100]);
        Ok(Run { gateway, rng, restart_per_mille, accepted: 0 })
    }

    fn slot_bytes(&self) -> usize {
        self.gateway.shape.slot_bytes as usize
    }

    fn capacity(&self) -> usize {
        self.slot_bytes() * self.gateway.shape.slots as usize
    }

    /// Retries an append as a producer does; returns whether it was accepted in time.
    fn offer(&mut self, number: PartitionNumber, bytes: usize) -> Result<bool, Violation> {
        let key = self.rng.below(4);
        for _ in 0..WAIT_MS_MAX / RETRY_MS {
            if self.gateway.append(number, key, bytes) {
                self.accepted += 1;
                return Ok(true);
            }
            self.gateway.run_for(Nanos::from_ms(RETRY_MS))?;
        }
        Ok(false)
    }

    /// Appends a record, which must be accepted, and then may pause or restart.
    fn produce(&mut self, number: PartitionNumber, bytes: usize, pause_percent: u64) -> Verdict {
        if !self.offer(number, bytes)? {
            let what = format!("{number:?} does not accept {bytes} bytes");
            return SpaceIsReclaimed::fails(&self.gateway, &what);
        }
        if self.rng.percent(pause_percent) {
            self.gateway.run_for(Nanos::from_ms(1 + self.rng.below(40)))?;
        }
        if self.rng.below(1000) < self.restart_per_mille {
            self.restart()?;
        }
        Ok(())
    }

    /// Restarts once or several times in a row. The quorum writes after each start.
    fn restart(&mut self) -> Verdict {
        for _ in 0..pick(&mut self.rng, &[1, 1, 2, 8]) {
            self.gateway.restart()?;
            self.gateway.trim(PartitionNumber::ELECTION_STATE);
            self.gateway.append(PartitionNumber::ELECTION_STATE, 0, 20);
            let life_ms = pick(&mut self.rng, &[10, 40, 400]);
            self.gateway.run_for(Nanos::from_ms(self.rng.below(life_ms)))?;
        }
        Ok(())
    }

    /// Checks that the log becomes idle and has lost nothing.
    fn finish(mut self) -> Result<Tally, Violation> {
        let mut flushes = 0;
        for _ in 0..3 {
            flushes = self.gateway.disk().stats.flushes;
            self.gateway.run_for(Nanos::from_ms(15_000))?;
        }
        if self.gateway.disk().stats.flushes > flushes {
            SpaceIsReclaimed::fails(&self.gateway, "the log keeps writing without appends")?;
        }
        self.gateway.restart()?;
        self.gateway.run_for(Nanos::from_ms(5_000))?;
        for number in self.gateway.policies.keys().copied().collect::<Vec<_>>() {
            self.gateway.audit(number)?;
        }
        let disk = self.gateway.disk().stats;
        Ok(Tally {
            cuts: disk.cuts,
            written_bytes: disk.written_bytes,
            acknowledged: self.accepted,
            simulated_ns: self.gateway.now().0,
            ..Tally::default()
        })
    }
}

fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.below(choices.len() as u64) as usize]
}

/// Writes three times the log's size to some of the partitions, in batches from tiny to the
/// largest. A tenth of the log never expires.
fn wrapping(seed: u64, faults: Faults) -> Result<Tally, Violation> {
    let mut run = Run::new(seed, faults)?;
    let mut busy = vec![pick(&mut run.rng, &[YIELDING[0], YIELDING[1], RETAINED, OFFSETS])];
    let all = YIELDING.into_iter().chain([RETAINED, OFFSETS, FOREVER]);
    busy.extend(all.filter(|_| run.rng.percent(60)));
    let largest = run.slot_bytes() - OVERHEAD_BYTES;
    let sizes = [100, 2_000, largest / 8, largest / 2, largest];
    let sizes = [(); 3].map(|()| pick(&mut run.rng, &sizes));
    let pause_percent = pick(&mut run.rng, &[0, 20, 100]);
    let (mut written, mut forever) = (0, 0);
    while written < 3 * run.capacity() {
        let number = pick(&mut run.rng, &busy);
        let bytes = match (number, pick(&mut run.rng, &sizes)) {
            (RETAINED | OFFSETS | FOREVER, bytes) => bytes.min(largest / 8),
            (_, bytes) => bytes,
        };
        forever += if number == FOREVER { bytes + 120 } else { 0 };
        if number != FOREVER || forever < run.capacity() / 10 {
            run.produce(number, bytes, pause_percent)?;
            written += bytes.max(1_000);
        }
    }
    run.finish()
}

/// Fills the log several times with padding and with superseded records, of which little is live.
fn nearly_empty(seed: u64, faults: Faults) -> Result<Tally, Violation> {
    let mut run = Run::new(seed, faults)?;
    let update_bytes = run.slot_bytes() / pick(&mut run.rng, &[32, 4_096]);
    let pause_percent = pick(&mut run.rng, &[30, 100]);
    for _ in 0..run.capacity() / 1_500 {
        let (number, bytes) = match run.rng.below(8) {
            0..3 => (RETAINED, update_bytes),
            3..5 => (OFFSETS, update_bytes),
            _ => (pick(&mut run.rng, &[YIELDING[0], YIELDING[1], YIELDING[2], FOREVER]), 10),
        };
        run.produce(number, bytes, pause_percent)?;
    }
    let Gateway { worst_pressure, expired_early, .. } = run.gateway;
    if worst_pressure != Pressure::Roomy || expired_early > 0 {
        let what = format!("it was {worst_pressure:?} and expired {expired_early} records early");
        SpaceIsReclaimed::fails(&run.gateway, &what)?;
    }
    run.finish()
}

/// Fills the log with records that never expire. Offset commits continue, and producers do when
/// those records are deleted.
fn full(seed: u64, faults: Faults) -> Result<Tally, Violation> {
    let mut run = Run::new(seed, faults)?;
    let bytes = run.slot_bytes() / pick(&mut run.rng, &[3, 8, 30]);
    while run.offer(FOREVER, bytes)? {}
    let (bytes, pause_percent) = (pick(&mut run.rng, &[50, 3_000]), pick(&mut run.rng, &[0, 100]));
    for _ in 0..300 {
        run.produce(OFFSETS, bytes, pause_percent)?;
    }
    run.gateway.audit(FOREVER)?;
    match run.rng.percent(50) {
        true => run.gateway.trim(FOREVER),
        false => run.gateway.delete(FOREVER),
    }
    run.gateway.run_for(Nanos::from_ms(100))?;
    for number in YIELDING {
        run.produce(number, run.slot_bytes() - OVERHEAD_BYTES, 0)?;
    }
    run.finish()
}

/// Truncates a partition in each data lane of a full log, after a restart has sealed their slots.
fn diverged(seed: u64, faults: Faults) -> Result<Tally, Violation> {
    let mut run = Run::new(seed, faults)?;
    let lanes = [RetentionClass::Short, RetentionClass::Long, RetentionClass::Compacted];
    run.gateway.policies.extend(YIELDING.into_iter().zip(lanes.map(Policy::forever)));
    run.restart()?;
    for number in YIELDING.into_iter().cycle() {
        if !run.offer(number, run.slot_bytes() / 8)? {
            break;
        }
    }
    run.restart()?;
    YIELDING.into_iter().for_each(|number| run.gateway.truncate(number));
    run.finish()
}

#[test]
fn a_log_of_any_size_keeps_wrapping() {
    seeds("a_log_of_any_size_keeps_wrapping", 24, |seed| wrapping(seed, Faults::default()));
}

#[test]
fn a_nearly_empty_log_reports_no_pressure() {
    seeds("a_nearly_empty_log_reports", 40, |seed| nearly_empty(seed, Faults::default()));
}

#[test]
fn a_full_log_accepts_offset_commits_and_recovers_after_a_deletion() {
    seeds("a_full_log_accepts_offset", 40, |seed| full(seed, Faults::default()));
}

#[test]
fn the_smallest_full_log_keeps_a_slot_for_the_next_start() {
    for seed in [41, 107, 153, 190, 236, 314, 320] {
        full(seed, Faults::default()).unwrap_or_else(|it| panic!("seed {seed}: {}", it.what));
    }
}

#[test]
fn the_smallest_full_log_keeps_compacting_its_offsets() {
    for seed in [49, 57, 65, 99, 102, 127, 170, 229, 245] {
        full(seed, Faults::default()).unwrap_or_else(|it| panic!("seed {seed}: {}", it.what));
    }
}

#[test]
fn a_full_log_can_be_truncated() {
    seeds("a_full_log_can_be_truncated", 40, |seed| diverged(seed, Faults::default()));
}

#[test]
fn truncations_that_take_the_last_slots_are_found() {
    let faults = Faults::default().and(Fault::TruncateFromReserve);
    must_find("TruncateFromReserve", &["SpaceIsReclaimed"], |seed| diverged(seed, faults));
}

#[test]
fn starts_that_take_the_last_slots_are_found() {
    let faults = Faults::default().and(Fault::NoFirstCheckpoint);
    must_find("NoFirstCheckpoint", &["SpaceIsReclaimed"], |seed| full(seed, faults));
}

#[test]
fn dead_slots_that_wait_for_a_checkpoint_are_found() {
    let faults = Faults::default().and(Fault::NoCheckpointForSlots);
    must_find("NoCheckpointForSlots", &["SpaceIsReclaimed"], |seed| wrapping(seed, faults));
}

#[test]
fn internal_topics_that_take_the_last_slots_are_found() {
    let faults = Faults::default().and(Fault::NoMetaReserve);
    must_find("NoMetaReserve", &["SpaceIsReclaimed"], |seed| full(seed, faults));
}
