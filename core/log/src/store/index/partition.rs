//! The state of one partition: its bounds, epochs, producers, and the slots that hold its records.
//!
//! The in-memory index has one 16-byte [`Run`] for each range of offsets in a slot; the extents
//! within a slot are loaded from its footer on demand. Runs are ordered by offset, and each ends
//! where the next starts. Removed records (a hole) also belong to a run, because they have a frame;
//! only offsets lost to damage belong to none. Each run stores its largest timestamp, so retention
//! and timestamp searches find their slot without loading older footers.
//!
//! The sizes of runs that have been split are not exact: see `sizes`.

use crate::policy::{Hold, Policy, RetentionClass};
use crate::store::index::arrivals::Arrivals;
use crate::store::index::eviction::Eviction;
use crate::store::index::runs::{Run, Runs};
use crate::store::index::sizes::Sizes;
use crate::store::layout::footer::{self, FrameEntry};
use crate::store::layout::frame::Truncation;
use alloc::vec::Vec;
use core::ops::Range;
use weir_protocol::batch::{Header, Producers};
use weir_protocol::types::{LeaderEpoch, Offset, PartitionNumber};

/// The number of damaged places that a partition tells apart. Further ones are only logged.
const DAMAGE_FOUND_MAX: usize = 1_024;

const EVICTED_EPOCHS_MAX: usize = 64;

#[derive(Clone, Debug)]
pub struct Partition {
    /// The lane that new frames go to. It follows the policy's lane; see `Writer::lane_of`.
    pub lane: RetentionClass,
    pub policy: Policy,
    pub holds: Vec<Hold>,
    pub log_start: Offset,
    /// The durable log start offset. Records below it may be freed.
    pub log_start_durable: Offset,
    pub eviction: Eviction,
    pub log_end: Offset,
    /// The end of the last run. It is below `log_end` while batches are pending.
    pub written_end: Offset,
    pub durable_end: Offset,
    /// Records at or above this offset may be truncated.
    pub high_watermark: Offset,
    /// All records below this offset have been compacted.
    pub cleaned: Offset,
    /// The time since which there have been uncompacted records, in milliseconds since 1970.
    pub dirty_since: Option<i64>,
    /// Bytes that were appended since the last compaction began; `u64::MAX` if it ran before the
    /// last restart.
    pub appended_bytes: u64,
    /// Records below this offset have been packed or left alone. It may lie beyond the log end.
    pub packed_end: Offset,
    /// The newest consecutive offsets that arrived as packs, and that packing need not read.
    copied: Range<Offset>,
    /// Counts the truncations and the rewrites other than packing.
    pub changes: u32,
    pub bytes: u64,
    pub sizes: Sizes,
    pub max_timestamp: i64,
    pub epochs: Vec<(LeaderEpoch, Offset)>,
    pub producers: Producers,
    pub arrivals: Arrivals,
    pub runs: Runs,
    /// Offsets lost to damage, as sorted half-open ranges.
    pub damaged: Vec<(Offset, Offset)>,
    /// The offset of a failed read outside those ranges. A scrub may still find it intact.
    pub suspect: Option<Offset>,
    /// The end offsets of the damage that this start or a read has found outside those ranges.
    pub damage_found: Vec<Offset>,
}

impl Partition {
    pub fn new(lane: RetentionClass, start: Offset) -> Partition {
        Partition {
            lane,
            policy: Policy::forever(lane),
            holds: Vec::new(),
            log_start: start,
            log_start_durable: start,
            eviction: Eviction::none(start),
            log_end: start,
            written_end: start,
            durable_end: start,
            high_watermark: Offset(i64::MAX),
            cleaned: Offset::ZERO,
            dirty_since: None,
            appended_bytes: u64::MAX,
            packed_end: Offset::ZERO,
            copied: start..start,
            changes: 0,
            bytes: 0,
            sizes: Sizes::default(),
            max_timestamp: -1,
            epochs: Vec::new(),
            producers: Producers::default(),
            arrivals: Arrivals::default(),
            runs: Runs::default(),
            damaged: Vec::new(),
            suspect: None,
            damage_found: Vec::new(),
        }
    }

    pub fn is_damaged(&self) -> bool {
        self.damaged_ranges() > 0
    }

    /// The number of damaged ranges, counting a failed read as one.
    pub fn damaged_ranges(&self) -> u32 {
        let suspect = self.suspect.is_some_and(|at| at >= self.log_start);
        self.damaged.len() as u32 + u32::from(suspect)
    }

    /// Counts the damage that ends at `until`, unless it has been found before.
    pub fn note_damage(&mut self, until: Offset) {
        if self.damage_found.len() < DAMAGE_FOUND_MAX && !self.damage_found.contains(&until) {
            self.damage_found.push(until);
        }
    }

    /// The offset below which records are never truncated.
    pub fn final_end(&self) -> Offset {
        self.durable_end.min(self.high_watermark)
    }

    /// The offset below which records are never truncated and belong to no open transaction, so
    /// that compaction and retention may delete them.
    pub(crate) fn stable_end(&self) -> Offset {
        let end = self.final_end();
        self.producers.transactions().last_stable_offset(end)
    }

    pub fn note_epoch(&mut self, epoch: LeaderEpoch, start: Offset) {
        if self.epochs.last().is_none_or(|&(last, _)| last < epoch) {
            self.epochs.push((epoch, start));
        }
    }

    /// Records the first offset of a leader epoch; epochs may come in any order.
    pub fn note_epoch_anywhere(&mut self, epoch: LeaderEpoch, start: Offset) {
        footer::note_epoch(&mut self.epochs, epoch, start);
    }

    pub fn mark_lost(&mut self, number: PartitionNumber, from: Offset, until: Offset) {
        let (PartitionNumber(number), last) = (number, until.plus(-1));
        log::error!("partition {number}: offsets {from} to {last} are damaged and have been lost");
        self.damaged.push((from, until));
    }

    /// Moves the log end back to a batch that was found below it. A damaged header or a newer log
    /// start had advanced it too far.
    pub fn correct_log_end(&mut self, base: Offset, end: Offset) {
        let lost = self.damaged.last().filter(|&&(_, until)| until == self.log_end);
        let last = self.runs.len().checked_sub(1);
        let there = last.map_or(Offset(i64::MIN), |last| self.run_data_end(last));
        let within = lost.map_or(end > self.log_end, |&(from, _)| from <= base);
        if within && there <= base && base < self.log_end {
            self.clear_damage(base, self.log_end);
            self.log_end = base;
        }
    }

    /// Adds a batch at the log end, which is in `slot`. Returns whether that adds a run.
    pub fn add_to_run(&mut self, slot: u32, entry: &FrameEntry) -> bool {
        self.bytes += u64::from(entry.batch_bytes);
        self.max_timestamp = self.max_timestamp.max(entry.max_timestamp);
        self.written_end = entry.end_offset;
        if let Some(run) = self.runs.last().filter(|run| run.slot == slot) {
            let bytes = run.bytes + entry.batch_bytes;
            let max_timestamp = run.max_timestamp.max(entry.max_timestamp);
            self.runs.set(self.runs.len() - 1, Run { bytes, max_timestamp, ..run });
            return false;
        }
        self.runs.push(Run::of(slot, entry));
        true
    }

    /// Notes a pack at the log end, which stands in for batches that this log has not seen.
    pub fn note_copied(&mut self, offsets: Range<Offset>, is_transactional: bool) {
        self.producers.forget_sequences();
        if is_transactional {
            self.producers.transactions.read_later(offsets.clone());
        }
        let start = if self.copied.end == offsets.start { &self.copied } else { &offsets }.start;
        self.copied = start..offsets.end;
        self.packed_end = self.next_to_pack(self.packed_end);
    }

    /// The first offset from `from` on that packing needs to read.
    pub fn next_to_pack(&self, from: Offset) -> Offset {
        let is_copied = self.copied.contains(&from.max(self.log_start));
        if is_copied { self.copied.end } else { from }
    }

    /// The partitions of a topic share this number.
    pub fn topic(&self, number: PartitionNumber) -> PartitionNumber {
        self.policy.topic.unwrap_or(number)
    }

    /// Returns the index of the first reliable run, and the bytes from there to the log end.
    pub fn reliable_runs(&self) -> (usize, u64) {
        let first = self.runs.below(self.sizes.estimated_end());
        let estimated: u64 = self.runs.iter().take(first).map(|run| u64::from(run.bytes)).sum();
        (first, self.bytes - estimated)
    }

    /// Whether the partition exceeds `retention.bytes` only if its estimates are right.
    pub fn needs_measuring(&self) -> bool {
        u64::try_from(self.policy.retention.bytes)
            .is_ok_and(|max| self.bytes > max && self.reliable_runs().1 < max)
    }

    /// Starts to measure the last estimated run, and returns the offsets to read.
    pub fn begin_measurement(&mut self) -> Option<Range<Offset>> {
        let index = self.runs.below(self.sizes.estimated_end()).checked_sub(1)?;
        let run = self.runs.at(index);
        let offsets = run.base_offset..self.run_end(index);
        self.sizes.begin_measurement(offsets.clone(), run.bytes);
        Some(offsets)
    }

    /// Replaces the estimate with the `bytes` that were read from offset `from` on, unless the run
    /// has changed since the measurement began.
    pub fn finish_measurement(&mut self, from: Offset, bytes: u32) {
        let Some((offsets, estimate)) = self.sizes.finish_measurement() else { return };
        let index = self.runs.below(offsets.start);
        // The run may have expired in the meantime.
        let run = self.runs.get(index).filter(|run| run.base_offset == offsets.start);
        let Some(run) = run else { return };
        let bytes = bytes.saturating_add(run.bytes.saturating_sub(estimate));
        // Deleted records were not counted, so the run should no longer cover their offsets.
        let is_trimmed = index == 0 && from <= self.log_start_durable && offsets.contains(&from);
        let base_offset = if is_trimmed { from } else { run.base_offset };
        self.runs.set(index, Run { bytes, base_offset, ..run });
        self.bytes = self.bytes - u64::from(run.bytes) + u64::from(bytes);
    }

    /// Restores epoch and producer state from a batch that replaces a lost one.
    pub fn learn(&mut self, entry: &FrameEntry, batch: Option<&Header>) {
        let (base, end) = (entry.base_offset, entry.end_offset);
        if end <= self.log_start_durable || !self.is_lost(base..end) {
            return;
        }
        if let (Some(epoch), false) = (entry.epoch(), entry.is_hole()) {
            self.note_epoch_anywhere(epoch, base);
        }
        if let Some(batch) = batch {
            self.producers.insert(batch, base);
            if batch.is_transactional() {
                self.producers.transactions.rebuild(self.log_end);
            }
        }
    }

    pub fn is_lost(&self, offsets: Range<Offset>) -> bool {
        self.damaged.iter().any(|&(from, until)| from < offsets.end && offsets.start < until)
    }

    /// Estimates the bytes of final records from an offset on. Stops counting at `enough`.
    pub fn final_bytes_from(&self, from: Offset, enough: u64) -> u64 {
        let (from, end, mut bytes) = (from.max(self.log_start), self.final_end(), 0);
        for index in self.run_at(from).unwrap_or(0)..self.runs.below(end) {
            let (run, run_end) = (self.runs.at(index), self.run_end(index));
            bytes += u64::from(run.share(from.max(run.base_offset), end.min(run_end), run_end));
            if bytes >= enough {
                break;
            }
        }
        bytes
    }

    /// Removes restored offsets from the damaged ranges.
    pub(super) fn clear_damage(&mut self, base: Offset, end: Offset) {
        self.suspect = self.suspect.filter(|at| *at < base || *at >= end);
        self.damaged = without(&self.damaged, (base, end));
    }

    /// The end offset of a run's data, excluding a trailing damaged range.
    pub fn run_data_end(&self, index: usize) -> Offset {
        let (base, end) = (self.runs.at(index).base_offset, self.run_end(index));
        let lost = self.damaged.iter().find(|&&(from, until)| from >= base && until == end);
        lost.map_or(end, |&(from, _)| from)
    }

    /// The offsets whose current records are in `slot`, run by run.
    pub fn runs_in(&self, slot: u32) -> impl Iterator<Item = (Offset, Offset)> {
        let bounds = |(index, run): (usize, Run)| {
            (run.base_offset.max(self.log_start_durable), self.run_data_end(index))
        };
        self.runs.iter().enumerate().filter(move |(_, run)| run.slot == slot).map(bounds)
    }

    /// The durable offsets in `slot` that readers can expect, except for those in `except`.
    pub fn live_in(&self, slot: u32, except: &[(Offset, Offset)]) -> Vec<(Offset, Offset)> {
        let live = |(from, until): (Offset, Offset)| {
            (from.max(self.log_start), until.min(self.durable_end))
        };
        let runs = self.runs_in(slot).map(live).filter(|(from, until)| from < until).collect();
        except.iter().chain(&self.damaged).fold(runs, |left: Vec<_>, known| without(&left, *known))
    }

    /// The index of the run that holds `offset`: the last one that starts at or below it, or else
    /// the first.
    pub fn run_at(&self, offset: Offset) -> Option<usize> {
        (!self.runs.is_empty()).then(|| self.runs.below(offset.plus(1)).saturating_sub(1))
    }

    pub fn run_end(&self, index: usize) -> Offset {
        self.runs.get(index + 1).map_or(self.written_end, |next| next.base_offset)
    }

    /// Drops the runs below the durable log start and returns their slots.
    pub fn drop_dead_runs(&mut self) -> Vec<u32> {
        let mut slots = Vec::new();
        while let Some(run) = self.runs.first()
            && self.run_end(0) <= self.log_start_durable
        {
            slots.push(run.slot);
            self.bytes -= u64::from(run.bytes);
            self.runs.remove(0..1);
        }
        slots
    }

    /// Advances the log start. The leader epochs of evicted records stay, so that a follower that
    /// still has those can be matched.
    pub fn set_log_start(&mut self, log_start: Offset) {
        self.log_start = log_start;
        let begun = |offset| self.epochs.partition_point(|&(_, start)| start <= offset);
        let deleted = self.eviction.deleted().min(log_start);
        let below = begun(deleted).max(begun(log_start).saturating_sub(EVICTED_EPOCHS_MAX));
        if below > 0 {
            self.epochs.drain(..below - 1);
            self.epochs[0].1 = self.epochs[0].1.max(deleted);
        }
        self.damaged.retain(|&(_, until)| until > log_start);
        self.arrivals.drop_below(log_start);
        self.producers.transactions.trim(log_start);
    }

    pub fn quarantine(&mut self, mut from: Offset, mut until: Offset) {
        self.damaged.retain(|&(begin, end)| {
            let apart = end < from || begin > until;
            if !apart {
                (from, until) = (from.min(begin), until.max(end));
            }
            apart
        });
        let at = self.damaged.partition_point(|&(begin, _)| begin < from);
        self.damaged.insert(at, (from, until));
    }

    /// The end of the damaged range that holds `offset`.
    pub fn damage_at(&self, offset: Offset) -> Option<Offset> {
        self.damaged
            .iter()
            .find(|&&(from, until)| from <= offset && offset < until)
            .map(|&(_, until)| until)
    }

    /// The leader epoch of the record at an offset.
    pub fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        let next = self.epochs.partition_point(|&(_, start)| start <= offset);
        self.epochs.get(next.checked_sub(1)?).map(|&(epoch, _)| epoch)
    }

    /// The start offset of the first leader epoch above `epoch`.
    pub fn newer_epoch(&self, epoch: LeaderEpoch) -> Option<Offset> {
        let next = self.epochs.partition_point(|&(known, _)| known <= epoch);
        self.epochs.get(next).map(|&(_, start)| start)
    }

    pub fn epoch_end(&self, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        let next = self.epochs.partition_point(|&(known, _)| known <= epoch);
        let (found, _) = *self.epochs.get(next.checked_sub(1)?)?;
        Some((found, self.epochs.get(next).map_or(self.log_end, |&(_, start)| start)))
    }

    /// The slot of the last run that starts below `from`.
    pub fn last_slot_below(&self, from: Offset) -> Option<u32> {
        let last = self.runs.below(from).checked_sub(1)?;
        self.runs.get(last).map(|run| run.slot)
    }

    /// Applies a truncation and returns the slots of the removed runs. `removed`, if known, is an
    /// upper bound on the bytes removed from the last remaining run.
    pub fn truncate(&mut self, truncation: &Truncation, removed: Option<u32>) -> Vec<u32> {
        let from = truncation.from();
        let slots = self.truncate_runs(from, removed);
        self.epochs.retain(|&(_, start)| start < from);
        self.producers.truncate(from);
        self.arrivals.truncate(from);
        self.sizes.truncate(from);
        truncation.clip(&mut self.damaged);
        self.suspect = self.suspect.filter(|at| *at < from);
        self.cleaned = from.clamp(Offset::ZERO, self.cleaned.max(Offset::ZERO));
        self.packed_end = self.packed_end.min(from).max(Offset::ZERO);
        self.copied = Offset::ZERO..Offset::ZERO;
        self.changes = self.changes.wrapping_add(1);
        self.max_timestamp = self.runs.iter().map(|run| run.max_timestamp).max().unwrap_or(-1);
        self.log_end =
            if truncation.restart { truncation.end } else { truncation.end.max(self.log_start) };
        self.written_end = self.written_end.min(self.log_end);
        if truncation.restart {
            (self.log_start, self.log_start_durable) = (truncation.end, truncation.end);
            (self.written_end, self.eviction) = (truncation.end, Eviction::none(truncation.end));
        }
        slots
    }

    fn truncate_runs(&mut self, from: Offset, removed: Option<u32>) -> Vec<u32> {
        let mut slots = Vec::new();
        let first = self.runs.below(from);
        for run in (first..self.runs.len()).map(|index| self.runs.at(index)) {
            slots.push(run.slot);
            self.bytes -= u64::from(run.bytes);
        }
        let end = self.runs.get(first).map_or(self.written_end, |run| run.base_offset);
        self.runs.remove(first..self.runs.len());
        let partial = self.runs.last().filter(|_| from < end).map(|run| run.slot);
        let len = self.runs.len();
        for index in 0..len {
            let run = self.runs.at(index);
            if !slots.contains(&run.slot) && partial != Some(run.slot) {
                continue;
            }
            // The removed bytes may be counted in this run.
            let removed = removed.filter(|_| index + 1 == len).unwrap_or(u32::MAX).min(run.bytes);
            self.runs.set(index, Run { bytes: run.bytes - removed, ..run });
            self.bytes -= u64::from(removed);
        }
        slots
    }
}

/// Subtracts one half-open range from a list of ranges.
pub fn without<T: Copy + Ord>(ranges: &[(T, T)], (from, until): (T, T)) -> Vec<(T, T)> {
    let parts = |&(begin, end): &(T, T)| [(begin, end.min(from)), (begin.max(until), end)];
    ranges.iter().flat_map(parts).filter(|(begin, end)| begin < end).collect()
}
