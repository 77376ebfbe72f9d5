//! Replaces records on flash. Used by the cleaner, by key compaction, by packing, by recovery when
//! it copies a nearly empty slot, and to restore lost records from another gateway.
//!
//! A replace frame covers a range of offsets and supersedes everything in that range. A frame with
//! an empty body is a *hole*: its offsets no longer have records. Readers get the old records until
//! the frame is durable, even if the commit fails and the frame is rewritten.
//!
//! Frames wait until a commit has space for them. A commit includes at most [`MOVE_BYTES_MAX`] of
//! them, and none if it takes a checkpoint, which needs the whole commit to be reflected in memory.
//! They may use reserved slots: see `reserve`.
//!
//! # Rewriting a partition (key compaction)
//!
//! Read with [`Log::fetch`], from `log_start` up to at most `durable_end`. These reads bypass the
//! tail cache and skip holes. Then pass the replacements to [`Log::replace`] in parts of about
//! [`MOVE_BYTES_MAX`], one part per partition at a time; a part stays in memory until it is
//! durable. A replica's lost records are restored in the same way. The rules:
//!
//! - Each [`Replacement`] covers whole batches that were read. A batch keeps the base offset and
//!   last offset delta in its header; offsets between batches become holes.
//! - Offsets must ascend, must not overlap, and must be below `durable_end`. The last batch of a
//!   partition never becomes a hole (Kafka keeps an empty batch there), so that a reader at the end
//!   finds a batch.
//! - Offsets that no replacement covers are unchanged.
//!
//! The cleaner may be copying the same batches. Copies that have not been written yet are dropped;
//! written copies precede the replacement, which supersedes them.

use crate::api::{ReplaceError, Replacement, RequestId};
use crate::faults::Fault;
use crate::pack::Contents;
use crate::policy::RetentionClass;
use crate::store::index::runs::Run;
use crate::store::index::sizes::{Change, Sizes};
use crate::store::layout::footer::FrameEntry;
use crate::store::layout::frame::Kind;
use crate::store::layout::group::SlotPosition;
use crate::store::writer::commit::Commit;
use crate::store::writer::moves::{MOVE_BYTES_MAX, Rewrite, RewriteReason};
use crate::store::writer::pending::Pending;
use crate::store::{Notice, Phase, Store};
use alloc::vec::Vec;
use core::ops::Range;
use weir_protocol::batch::Header as BatchHeader;
use weir_protocol::types::{Offset, PartitionNumber, Time};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Copies {
    Waiting,
    Durable,
    Dropped,
}

/// The retention clock and the partition's count of appended bytes when a compaction began.
#[derive(Clone, Copy, Debug, Default)]
pub struct CompactionStart {
    pub date_ms: Option<i64>,
    pub appended_bytes: u64,
}

impl Store {
    /// Replaces the records at some offsets, or restores lost ones, with batches and holes.
    /// [`Notice::Replaced`] reports when they are durable. See the module docs for the rules.
    pub fn replace(
        &mut self,
        now: Time,
        number: PartitionNumber,
        replacements: Vec<Replacement>,
        reason: RewriteReason,
    ) -> Result<RequestId, ReplaceError> {
        if !matches!(self.phase, Phase::Running) {
            return Err(ReplaceError::Fenced);
        }
        let partition = self.partitions.get(&number).ok_or(ReplaceError::UnknownPartition)?;
        if self.is_rewriting(number) || replacements.is_empty() {
            return Err(ReplaceError::Busy);
        }
        let mut end = Offset(i64::MIN);
        let mut frames = Vec::with_capacity(replacements.len());
        for replacement in replacements {
            let offsets = match replacement {
                Replacement::Hole(offsets) => {
                    let holes = Pending::holes(number, partition, offsets.start, offsets.end);
                    frames.extend(holes.into_iter().map(Pending::rewritten));
                    offsets
                }
                Replacement::Batch(batch) => {
                    let frame = Pending::replacement(number, batch);
                    let offsets = frame.header.base_offset..frame.end_offset();
                    frames.push(frame);
                    offsets
                }
            };
            assert!(offsets.start >= end, "replacements ascend");
            end = offsets.end;
        }
        assert!(end <= partition.durable_end, "only what is durable is replaced");
        let bytes: usize = frames.iter().map(|frame| frame.header.frame_bytes()).sum();
        let has_space = match reason {
            RewriteReason::Compaction => bytes <= self.move_space_bytes(),
            RewriteReason::Repair | RewriteReason::Packing => {
                self.space.free() > self.space.meta_reserve()
            }
        };
        if !has_space || self.is_index_full() {
            return Err(ReplaceError::Full);
        }
        // Copies that the cleaner has not written yet would supersede the replacement.
        self.moves
            .queue
            .retain(|(_, frame)| !frame.header.copied || frame.header.partition != number);
        if reason == RewriteReason::Compaction {
            // Consumers must not wait for a marker that is being removed.
            self.forget_markers(number, &frames);
        }
        if reason != RewriteReason::Packing {
            self.partitions.entry(number).and_modify(|it| it.changes = it.changes.wrapping_add(1));
        }
        let request_id = self.reads.next_ticket();
        self.moves.rewrites.insert(number, Rewrite { request_id, reason, left: frames.len() });
        self.moves.queue.extend(frames.into_iter().map(|frame| (RetentionClass::Compacted, frame)));
        self.writer.wake(now);
        Ok(request_id)
    }

    /// Queues copies of frames, which supersede the originals once they are durable.
    pub fn copy(&mut self, frames: Vec<Pending>) {
        self.moves.queue.extend(frames.into_iter().map(|frame| (RetentionClass::Compacted, frame)));
    }

    /// Returns the progress of the copies. Drops queued copies if there is no space left for them.
    pub fn poll_copies(&mut self) -> Copies {
        if self.moves.is_copying() && !self.has_space_to_move() {
            self.moves.queue.retain(|(_, frame)| !frame.header.copied);
            return Copies::Dropped;
        }
        if self.is_copying() { Copies::Waiting } else { Copies::Durable }
    }

    /// The size of the queued copies.
    pub fn copy_bytes(&self) -> usize {
        let copies = self.moves.queue.iter().filter(|(_, frame)| frame.header.copied);
        copies.map(|(_, frame)| frame.header.frame_bytes()).sum()
    }

    pub fn is_copying(&self) -> bool {
        self.moves.is_copying() || self.is_moving()
    }

    pub fn is_rewriting(&self, number: PartitionNumber) -> bool {
        self.moves.rewrites.contains_key(&number)
    }

    /// Records when each compacted partition first had uncompacted records.
    pub fn note_dirty(&mut self) {
        let clock = self.clock.date_ms();
        for partition in self.partitions.values_mut() {
            let dirty = partition.policy.cleanup.compact.is_some()
                && partition.cleaned < partition.final_end();
            let since = partition.dirty_since.or(clock).filter(|_| dirty);
            partition.dirty_since = since.map(|since| since.min(clock.unwrap_or(since)));
        }
    }

    /// Records that a partition is compacted up to `end`. Data appended since `started` is still
    /// dirty.
    pub fn note_compacted(
        &mut self,
        number: PartitionNumber,
        end: Offset,
        started: CompactionStart,
    ) {
        if let Some(partition) = self.partitions.get_mut(&number) {
            partition.cleaned = partition.cleaned.max(end);
            partition.dirty_since = started.date_ms;
            partition.appended_bytes =
                partition.appended_bytes.saturating_sub(started.appended_bytes);
        }
    }

    /// Records that a partition's batches below `end` are packed or left alone, unless it has had
    /// further `changes`. Returns whether it did.
    pub fn note_packed(&mut self, number: PartitionNumber, changes: u32, end: Offset) -> bool {
        let partition = self.partitions.get_mut(&number).filter(|it| it.changes == changes);
        partition.map(|it| it.packed_end = it.next_to_pack(it.packed_end.max(end))).is_some()
    }

    /// Caps the estimated size of each run below `end` at the total that compaction counted. Split
    /// runs are sized in proportion to their offsets, so one that starts with a long hole is far
    /// too large, and its slot would never seem worth cleaning.
    pub fn correct_runs(&mut self, number: PartitionNumber, end: Offset, bytes_total: u64) {
        let Some(partition) = self.partitions.get_mut(&number) else { return };
        for index in partition.runs.below(partition.log_start)..partition.runs.below(end) {
            let run = partition.runs.at(index);
            let excess = u64::from(run.bytes).saturating_sub(bytes_total);
            if excess > 0 && partition.run_end(index) <= end {
                partition.runs.set(index, Run { bytes: bytes_total as u32, ..run });
                partition.bytes -= excess;
            }
        }
    }

    /// Starts to measure a partition's last estimated run, and returns the offsets to read.
    pub fn begin_measurement(&mut self, number: PartitionNumber) -> Option<Range<Offset>> {
        self.partitions.get_mut(&number)?.begin_measurement()
    }

    /// Records that the run being measured holds `bytes`, starting at offset `from`.
    pub fn finish_measurement(&mut self, number: PartitionNumber, from: Offset, bytes: u32) {
        if let Some(partition) = self.partitions.get_mut(&number) {
            partition.finish_measurement(from, bytes);
        }
    }

    /// Only for [`Fault::FreeBeforeReplace`](crate::faults::Fault::FreeBeforeReplace).
    pub fn free_early(&mut self, slot: u32) {
        self.space.free_early(slot);
    }

    /// Whether there is space for the next queued frame, or for a small one if none is queued.
    pub fn has_space_to_move(&self) -> bool {
        match self.moves.queue.front() {
            Some((lane, frame)) => self.lane_for_move(*lane, frame.body.len()).is_some(),
            None => self.move_space_bytes() > 0,
        }
    }

    /// The maximum bytes that one commit relocates, unless a single frame is larger or no slot is
    /// left.
    pub fn move_bytes_max(&self) -> usize {
        MOVE_BYTES_MAX.min(self.geometry.slot_bytes as usize / 4)
    }

    /// Whether relocated frames have entered a lane but were left for the next commit.
    pub(super) fn has_moves_pending(&self) -> bool {
        self.writer.frames().any(|frame| frame.header.kind == Kind::Replace)
    }

    pub(super) fn is_moving(&self) -> bool {
        self.commit.as_ref().is_some_and(|commit| commit.moves()) || self.has_moves_pending()
    }

    /// Adds relocated frames to the commit that is being closed.
    pub(super) fn take_moves(&mut self, now: Time) {
        // Wait while relocated frames of an earlier commit are pending: their lane may be written
        // later, and the newer copy must come last.
        if !self.moves.is_waiting() || self.has_moves_pending() {
            return;
        }
        // A restart needs a slot without live records. If none is left, empty one in a single
        // commit, so that a power cut cannot leave its records split between two slots.
        let is_bounded = self.unpromised_slots(None) > 0 && !self.faults.has(Fault::UnboundedMoves);
        let (mut bytes, mut previous) = (0, None);
        while let Some(&(requested, ref frame)) = self.moves.queue.front() {
            bytes += frame.header.frame_bytes();
            let full = is_bounded && bytes > self.move_bytes_max();
            let Some(lane) = self.lane_for_move(requested, frame.body.len()) else { break };
            // Frames keep their order only within one lane of a commit.
            let changes_lane =
                previous.is_some_and(|(same, used)| same == requested && used != lane);
            if full && previous.is_some() || changes_lane {
                break;
            }
            previous = Some((requested, lane));
            let Some((_, frame)) = self.moves.queue.pop_front() else { break };
            self.writer.push(now, lane, frame);
        }
        // A compaction queues thousands of frames, and the next one may be days away.
        if self.moves.queue.is_empty() {
            self.moves.queue.shrink_to_fit();
        }
    }

    /// Updates the index for a replace frame that is now durable. Offsets from `until` onwards were
    /// truncated in the meantime and are ignored.
    pub(super) fn moved(
        &mut self,
        position: SlotPosition,
        group_seq: u64,
        frame: &Pending,
        until: Offset,
    ) {
        let number = frame.header.partition;
        let bytes = frame.header.frame_bytes() as u64;
        let rewrite = self.moves.rewrites.get(&number);
        let is_compacting = rewrite.is_some_and(|it| it.reason == RewriteReason::Compaction);
        let change = Change::of(&frame.header, Contents::of(&frame.body).map(|it| it.plain_bytes));
        match change {
            Change::Rewritten if is_compacting => self.stats.rewritten_bytes += bytes,
            Change::Rewritten => self.stats.repaired_bytes += bytes,
            Change::Moved => self.stats.cleaned_bytes += bytes,
            Change::Packed(plain_bytes) => {
                self.stats.packing.plain_bytes += u64::from(plain_bytes);
                self.stats.packing.packed_bytes += bytes;
            }
        }
        if let Some(partition) = self.partitions.get_mut(&number) {
            let end_offset = until.min(frame.end_offset());
            let entry = FrameEntry { end_offset, ..frame.entry(position.at) };
            if change == Change::Rewritten {
                // Restored batches are packed again.
                if partition.policy.may_pack() {
                    partition.packed_end = partition.packed_end.min(entry.base_offset);
                }
                partition.learn(&entry, BatchHeader::parse(&frame.body).ok().as_ref());
                self.transactions_unread = true;
            }
            let change =
                if self.faults.has(Fault::GuessMoved) { Change::Rewritten } else { change };
            let changes = partition.replace_runs(position.slot, &entry, change);
            if self.faults.has(Fault::GuessMoved) {
                partition.sizes = Sizes::default();
            }
            self.space.note_moved(&changes, group_seq);
            if let Change::Packed(_) = change {
                // The batches may have been copies in a slot that is still open.
                let left = changes.iter().filter(|(_, more)| *more <= 0);
                left.for_each(|(slot, _)| self.space.slot_mut(*slot).copied = 0);
            }
            // The rest of a run may now lie entirely below the log start.
            for slot in partition.drop_dead_runs() {
                self.space.note_moved(&[(slot, -1)], group_seq);
            }
        }
        if !frame.header.copied {
            self.update_rewrite(number, |left| left - 1);
        }
    }

    /// Updates the number of a rewrite's frames that are not durable, and completes it at zero.
    fn update_rewrite(&mut self, number: PartitionNumber, left: impl FnOnce(usize) -> usize) {
        let Some(rewrite) = self.moves.rewrites.get_mut(&number) else { return };
        rewrite.left = left(rewrite.left);
        if let Rewrite { request_id, left: 0, .. } = *rewrite {
            self.moves.rewrites.remove(&number);
            self.notices.push_back(Notice::Replaced { request_id, partition: number });
        }
    }

    /// Recounts a rewrite's outstanding frames after some were dropped.
    pub(super) fn recount_rewrite(&mut self, number: PartitionNumber) {
        let queued = self.moves.queue.iter().map(|(_, frame)| frame);
        let in_flight = self.commit.iter().flat_map(Commit::frames);
        let is_left = |frame: &&Pending| frame.is_rewrite() && frame.header.partition == number;
        let left = queued.chain(self.writer.frames()).chain(in_flight).filter(is_left).count();
        self.update_rewrite(number, |_| left);
    }
}
