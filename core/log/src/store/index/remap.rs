//! Updates a partition's runs for a replace frame.

use crate::store::index::partition::Partition;
use crate::store::index::runs::Run;
use crate::store::index::sizes::Change;
use crate::store::layout::footer::FrameEntry;
use alloc::vec::Vec;
use core::ops::Range;
use weir_protocol::types::Offset;

/// A run that a frame splits, and its end offset until now.
type Split = Option<(Run, Offset)>;

impl Partition {
    /// Remaps the entry's offsets to `slot`. Returns the change in the number of runs for each
    /// affected slot. See `sizes` for the bytes of the runs that it splits.
    pub fn replace_runs(
        &mut self,
        slot: u32,
        entry: &FrameEntry,
        change: Change,
    ) -> Vec<(u32, i32)> {
        let mut changes = Vec::new();
        let (base, end) = (entry.base_offset, entry.end_offset.min(self.log_end));
        if end <= self.log_start_durable || base >= end {
            return changes;
        }
        self.written_end = self.written_end.max(end);
        let (moved, mut removed) = (change != Change::Rewritten, entry.batch_bytes);
        if let Change::Packed(plain_bytes) = change {
            (removed, self.packed_end) = (plain_bytes, self.packed_end.max(end));
        }
        let first = self.runs.below(base);
        let last = self.runs.below(end);
        // The preceding run may extend into the range, and the last affected run beyond it.
        let there = |index: usize| (self.runs.at(index), self.run_data_end(index));
        let before = first.checked_sub(1).map(there).filter(|&(_, old_end)| old_end > base);
        let rest = last.checked_sub(1).map(there).filter(|&(_, old_end)| old_end > end);
        let from = before.map_or(base, |(run, _)| run.base_offset);
        self.sizes.note_replaced(from..rest.map_or(end, |(_, old_end)| old_end), moved);
        self.clear_damage(base, end);
        let concerned = (first..last).map(|index| self.runs.at(index));
        let concerned: Vec<Run> = before.map(|(run, _)| run).into_iter().chain(concerned).collect();
        let bytes: u64 = concerned.iter().map(|run| u64::from(run.bytes)).sum();
        let (kept, rest) = match change {
            Change::Packed(_) => {
                divide_left(before, rest, end, bytes.saturating_sub(removed.into()))
            }
            _ => divide(before, rest, base..end, moved.then_some(removed)),
        };
        self.bytes -= bytes;
        if let Some(kept) = kept {
            self.bytes += u64::from(kept.bytes);
            changes.push((kept.slot, 0));
            self.runs.set(first - 1, kept);
        }
        changes.extend((first..last).map(|index| (self.runs.at(index).slot, -1)));
        self.runs.remove(first..last.max(first));
        self.max_timestamp = self.max_timestamp.max(entry.max_timestamp);
        for (index, run) in [Some(Run::of(slot, entry)), rest].into_iter().flatten().enumerate() {
            self.bytes += u64::from(run.bytes);
            changes.push((run.slot, 1));
            self.runs.insert(first + index, run);
        }
        if let Some(from) = concerned.last().filter(|_| moved) {
            let left = [kept, rest].into_iter().flatten().map(|run| u64::from(run.bytes));
            let missing = u64::from(removed).saturating_sub(bytes - left.sum::<u64>());
            self.deduct_bytes(from.slot, first, missing);
        }
        // Compaction will split the rest further. Joined with a long hole, it would seem to have
        // almost no bytes per offset, and removed records would still count as live.
        if moved || rest.is_none() {
            changes.extend(self.join_runs(first + 1));
        }
        changes.extend(self.join_runs(first));
        changes
    }

    /// Deducts bytes from earlier runs in a slot, when a moved batch is larger than the estimate
    /// for its run.
    fn deduct_bytes(&mut self, slot: u32, moved: usize, mut more: u64) {
        for index in (0..moved).rev() {
            if more == 0 {
                return;
            }
            let run = self.runs.at(index);
            if run.slot == slot {
                let fewer = more.min(run.bytes.into()) as u32;
                self.runs.set(index, Run { bytes: run.bytes - fewer, ..run });
                self.bytes -= u64::from(fewer);
                more -= u64::from(fewer);
            }
        }
    }

    fn join_runs(&mut self, index: usize) -> Option<(u32, i32)> {
        let before = index.checked_sub(1)?;
        let (first, run) = (self.runs.at(before), self.runs.get(index)?);
        let adjoins = self.run_data_end(before) == run.base_offset;
        if first.slot != run.slot || !adjoins {
            return None;
        }
        let bytes = first.bytes + run.bytes;
        let max_timestamp = first.max_timestamp.max(run.max_timestamp);
        self.runs.set(before, Run { bytes, max_timestamp, ..first });
        self.runs.remove(index..index + 1);
        Some((run.slot, -1))
    }
}

/// Returns the runs that remain before and after a frame's offsets. `moved` are the frame's bytes,
/// if it is a copy.
fn divide(
    before: Split,
    rest: Split,
    offsets: Range<Offset>,
    moved: Option<u32>,
) -> (Option<Run>, Option<Run>) {
    let left = |run: &Run| moved.map(|bytes| run.bytes.saturating_sub(bytes));
    let kept = before.map(|(run, end)| {
        let share = run.share(run.base_offset, offsets.start, end);
        Run { bytes: left(&run).unwrap_or(share), ..run }
    });
    let rest = rest.map(|(run, old_end)| {
        let bytes = match left(&run) {
            None => run.share(offsets.end, old_end, old_end),
            Some(_) if before.is_some_and(|(before, _)| before == run) => 0,
            Some(left) => left,
        };
        Run { base_offset: offsets.end, bytes, ..run }
    });
    (kept, rest)
}

/// The same for a pack that ends at `end`. It may span many runs, of which `bytes` are left.
fn divide_left(before: Split, rest: Split, end: Offset, bytes: u64) -> (Option<Run>, Option<Run>) {
    let at_most = |run: Run, bytes: u64| Run { bytes: bytes.min(run.bytes.into()) as u32, ..run };
    let kept = before.map(|(run, _)| at_most(run, bytes));
    let bytes = bytes - kept.map_or(0, |run| run.bytes.into());
    (kept, rest.map(|(run, _)| Run { base_offset: end, ..at_most(run, bytes) }))
}
