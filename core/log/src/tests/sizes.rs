//! Tests that `retention.bytes` goes by the bytes that a partition really has, however its runs
//! were split.

use super::footers::by_footers;
use super::*;
use crate::store::index::image;
use crate::store::index::partition::Partition;
use crate::store::index::sizes::Change;
use crate::store::layout::footer::FrameEntry;
use crate::store::layout::frame::Truncation;
use core::ops::Range;
use weir_protocol::types::WallTime;

/// An index, and the true size and slot of the batch at each offset.
struct Model {
    partition: Partition,
    sizes: Vec<u32>,
    slots: Vec<u32>,
    /// The result of the measurement in progress.
    measured: Option<(Offset, u32)>,
}

impl Model {
    fn new() -> Model {
        let partition = Partition::new(RetentionClass::Long, Offset::ZERO);
        Model { partition, sizes: Vec::new(), slots: Vec::new(), measured: None }
    }

    fn frame(&self, at: usize) -> FrameEntry {
        FrameEntry {
            at: 0,
            frame_bytes: self.sizes[at] + 32,
            batch_bytes: self.sizes[at],
            base_offset: Offset(at as i64),
            end_offset: Offset(at as i64 + 1),
            leader_epoch: LeaderEpoch(0),
            max_timestamp: 0,
        }
    }

    fn bytes(&self, offsets: Range<Offset>) -> u32 {
        self.sizes[offsets.start.0 as usize..offsets.end.0 as usize].iter().sum()
    }

    fn append(&mut self, rng: &mut Rng) {
        let most = if rng.percent(50) { 10 } else { 1_000 };
        let slot = self.slots.last().copied().unwrap_or(0) + rng.below(5) as u32 / 4;
        self.sizes.push(1 + rng.below(most) as u32);
        self.slots.push(slot);
        self.partition.add_to_run(slot, &self.frame(self.sizes.len() - 1));
        self.partition.log_end = Offset(self.sizes.len() as i64);
    }

    fn replace(&mut self, at: usize, slot: u32, change: Change) {
        self.slots[at] = slot;
        self.partition.replace_runs(slot, &self.frame(at), change);
    }

    fn truncate(&mut self, rng: &mut Rng, at: usize) {
        let last = at.checked_sub(1).map(|last| self.slots[last]);
        let following = self.sizes.iter().zip(&self.slots).skip(at);
        let removed = following.filter(|&(_, slot)| Some(*slot) == last).map(|(bytes, _)| bytes);
        let removed = rng.percent(50).then(|| removed.sum::<u32>() + rng.below(9) as u32);
        self.partition.truncate(&Truncation { end: Offset(at as i64), restart: false }, removed);
        self.sizes.truncate(at);
        self.slots.truncate(at);
    }

    /// Finishes one measurement and starts the next.
    fn measure(&mut self) {
        if let Some((from, bytes)) = self.measured {
            self.partition.finish_measurement(from, bytes);
        }
        self.measured = self.partition.begin_measurement().map(|it| (it.start, self.bytes(it)));
    }

    /// Appends, moves or truncates a batch.
    fn change(&mut self, rng: &mut Rng, slot: u32) {
        let at = rng.below(self.sizes.len() as u64) as usize;
        match rng.below(10) {
            0..4 => self.append(rng),
            4..9 if at < self.sizes.len() => self.replace(at, slot, Change::Moved),
            _ if at < self.sizes.len() && rng.percent(20) => self.truncate(rng, at),
            _ => {}
        }
    }

    fn check(&self, seed: u64) {
        let (first, reliable) = self.partition.reliable_runs();
        let mut counted = 0;
        for run in self.partition.runs.iter().skip(first).rev() {
            counted += run.bytes;
            let real = self.bytes(run.base_offset..self.partition.log_end);
            assert!(counted <= real, "seed {seed}: {counted} of {real} from {}", run.base_offset);
        }
        assert_eq!(reliable, u64::from(counted), "seed {seed}");
    }
}

#[test]
fn moves_and_truncations_keep_all_runs_reliable() {
    for seed in 0..500 {
        let (mut model, rng) = (Model::new(), &mut Rng::new(seed));
        for step in 0..100 {
            model.change(rng, 100 + step / 10);
            assert_eq!(model.partition.reliable_runs().0, 0);
            model.check(seed);
        }
        (0..model.sizes.len()).for_each(|at| model.replace(at, 200, Change::Moved));
        assert_eq!(model.partition.bytes, u64::from(model.sizes.iter().sum::<u32>()));
    }
}

#[test]
fn reliable_runs_are_not_overestimated_while_batches_are_rewritten_and_measured() {
    for seed in 0..5_000 {
        let (mut model, rng) = (Model::new(), &mut Rng::new(seed));
        for step in 0..150 {
            let (at, slot) = (rng.below(model.sizes.len() as u64) as usize, 100 + step / 15);
            match rng.below(10) {
                0 if at < model.sizes.len() => {
                    model.sizes[at] = model.sizes[at] * rng.below(4) as u32 / 2;
                    model.replace(at, slot, Change::Rewritten);
                }
                1..5 => model.measure(),
                _ => model.change(rng, slot),
            }
            model.check(seed);
        }
        (0..=model.partition.runs.len()).for_each(|_| model.measure());
        assert_eq!(model.partition.reliable_runs().0, 0, "seed {seed}");
        model.check(seed);
    }
}

#[test]
fn estimated_runs_are_recovered_even_from_an_older_releases_checkpoint() {
    // The end of the compacted range and the field after it as varlongs, and the expected offset.
    for (cleaned, dirty, estimated_end) in [(0, 1, 0), (20, 1, 50), (0, 2, 50), (0, 61, 30)] {
        let mut stream = Vec::new();
        image::put_head(&image::Image::default(), 1, &mut stream);
        // Partition 7 in lane 2, with offsets 0 to 50.
        stream.extend([7, 2, 0, 100, 0, cleaned, dirty, 0, 0, 0, 0]);
        let image = image::parse(1, stream.into()).unwrap();
        let sizes = &image.partitions[&PartitionNumber(7)].sizes;
        assert_eq!(sizes.estimated_end(), Offset(estimated_end), "{cleaned} {dirty}");
    }
}

fn policy(bytes: i64, cleanup: Cleanup) -> Policy {
    Policy::new(Retention { ms: -1, bytes, yields_to_pressure: false }, cleanup)
}

/// Applies retention and returns the log start.
fn expire(world: &mut World, a: PartitionNumber) -> Offset {
    world.log.expire(world.now, Some(WallTime(1_000)));
    world.run();
    world.log.partition(a).unwrap().log_start
}

fn read_bytes(world: &mut World, a: PartitionNumber) -> i64 {
    let (mut from, mut bytes) = (world.log.partition(a).unwrap().log_start, 0);
    while from < world.end(a) {
        let batches = world.fetch(spec(a, from)).unwrap();
        bytes += batches.iter().map(|batch| batch.len() as i64).sum::<i64>();
        from = BatchHeader::parse(batches.last().unwrap()).unwrap().last_offset().plus(1);
    }
    bytes
}

/// A partition whose large batches have been removed. The 90 small ones that are left take 7 kB,
/// but are estimated at many times that.
fn overestimated() -> (World, PartitionNumber) {
    let mut world = World::with(u64::MAX, 0);
    let a = world.add(1, RetentionClass::Long);
    for offset in 0..100 {
        world.write(a, &[&"k".repeat(if offset % 10 == 0 { 20_000 } else { 10 })]);
    }
    let hole = |offset| Replacement::Hole(Offset(offset)..Offset(offset + 1));
    world.replace(a, (0..100).step_by(10).map(hole).collect());
    assert!(world.log.partition(a).unwrap().bytes > 100_000);
    (world, a)
}

#[test]
fn removed_batches_do_not_count_towards_the_limit_after_any_kind_of_start() {
    let from_checkpoint = |world: &mut World| {
        world.checkpoint();
        world.restart();
    };
    let starts: [fn(&mut World); 4] = [|_| {}, World::restart, from_checkpoint, by_footers];
    for (case, start) in starts.into_iter().enumerate() {
        let (mut world, a) = overestimated();
        start(&mut world);
        world.log.set_partition(a, policy(10_000, Cleanup::DELETE));
        assert_eq!(expire(&mut world, a), Offset::ZERO, "case {case}");

        world.log.set_partition(a, policy(3_000, Cleanup::DELETE));
        expire(&mut world, a);
        let bytes = read_bytes(&mut world, a);
        assert!((3_000..4_000).contains(&bytes), "case {case}: {bytes}");
    }
}

#[test]
fn a_partition_is_read_only_when_it_seems_to_exceed_its_limit_and_only_once() {
    let (mut world, a) = overestimated();
    for (limit, is_read) in [(-1, false), (1 << 20, false), (3_000, true), (2_000, false)] {
        let reads = world.reads;
        world.log.set_partition(a, policy(limit, Cleanup::DELETE));
        expire(&mut world, a);
        assert_eq!(world.reads > reads, is_read, "limit {limit}");
    }
}

#[test]
fn retention_applies_while_compaction_runs_and_leaves_the_limit() {
    const LIMIT: i64 = 60_000;
    let compaction = Compaction {
        dirty_ratio_per_mille: 10,
        max_lag_ms: 0,
        min_lag_ms: 0,
        delete_retention_ms: 50_000,
        codec: None,
    };
    let cleanup = Cleanup { delete: true, compact: Some(compaction) };
    let (mut world, a) = (World::with(128 << 10, 0), PartitionNumber(1));
    let append = |world: &mut World, key: u32, bytes: usize| {
        let mut builder = Builder::new();
        builder.push(1_000, Some(&key.to_be_bytes()), Some(&vec![7; bytes]), &[]);
        world.append_batch(a, builder.build(None).into()).unwrap();
    };
    for round in 1..200 {
        // Key 0 is large and keeps being superseded; all other keys are written once.
        world.log.set_partition(a, policy(LIMIT, cleanup));
        append(&mut world, 0, 10_000);
        (0..10).for_each(|key| append(&mut world, round * 10 + key, 50));
        world.run();
        let log_start = expire(&mut world, a);
        let bytes = read_bytes(&mut world, a);
        // Retention may have counted a value of key 0 just before compaction removed it.
        assert!(log_start == Offset::ZERO || bytes >= LIMIT - 10_100, "round {round}: {bytes}");
        assert!(bytes < LIMIT + i64::from(SLOT_BYTES), "round {round}: {bytes}");
        if round % 30 == 0 {
            world.restart();
        }
    }
    assert!(world.log.stats().compaction.jobs > 10);
}
