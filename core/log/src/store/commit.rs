//! Handles the completion of a commit, whether it succeeded or failed.
//!
//! A failed write or flush is never retried: the kernel may already have dropped the pages, so a
//! later successful flush would prove nothing about them. Instead, the commit's slots are abandoned
//! and a new `boot_epoch` starts, whose `epoch_base` invalidates the failed groups. The frames are
//! rewritten from memory to other slots, with the same offsets. A second consecutive failure fences
//! the log.

use crate::api::{Event, IoResult};
use crate::policy::RetentionClass;
use crate::store::index::eviction::Eviction;
use crate::store::index::runs::Run;
use crate::store::index::space::SlotState;
use crate::store::layout::footer::SlotIndex;
use crate::store::layout::frame::{Kind, Truncation};
use crate::store::writer::commit::Commit;
use crate::store::writer::pending::Pending;
use crate::store::{Committed, Notice, Phase, Store};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use weir_protocol::small::SmallMap;
use weir_protocol::types::{Offset, PartitionNumber, Time};

impl Store {
    /// Handles the completion of one write, or the flush, of the commit in flight.
    pub(super) fn commit_done(&mut self, now: Time, result: IoResult) {
        let commit =
            self.commit.as_mut().expect("operations of a commit end while it is in flight");
        commit.outstanding -= 1;
        if !matches!(result, IoResult::Done) {
            commit.failed = true;
            self.stats.write_failures += 1;
        }
        if commit.outstanding > 0 {
            return;
        }
        let commit = self.commit.take().expect("it was there a moment ago");
        if commit.failed {
            self.commit_failed(now, commit);
        } else {
            self.commit_durable(now, commit);
        }
    }

    fn commit_durable(&mut self, now: Time, commit: Commit) {
        let flush = now.since(commit.started);
        self.stats.flushes += 1;
        self.stats.flush_ns_last = flush.0;
        self.stats.flush_ns_max = self.stats.flush_ns_max.max(flush.0);
        self.stats.flush_ns_total += flush.0;
        self.window.done(now, flush, self.writer.pending_records());
        self.writer.durable_seq = commit.last_seq;
        self.writer.failures_in_row = 0;
        let mut committed = Committed::default();
        let moved = self.move_durable_ends(&commit, &mut committed);
        let mut swept = commit.moves();
        let written = commit.bytes();
        self.writer.note_speed(written, flush);
        for group in commit.groups {
            let end = group.position.at + group.len as u32;
            if let Some(index) = self.open_index_mut(group.position.slot) {
                index.flushed_end = index.flushed_end.max(end);
            }
            for frame in &group.frames {
                let number = frame.header.partition;
                match frame.header.kind {
                    Kind::Replace => {
                        let until = commit.truncations.until(number);
                        self.moved(group.position, group.seq, frame, until);
                        committed.has_new_garbage |= frame.is_rewrite();
                    }
                    Kind::Truncate => {
                        self.truncated(group.seq, number);
                        committed.has_new_garbage = true;
                        swept = true;
                    }
                    _ => {}
                }
            }
            if let Some(bytes) = group.bytes {
                self.tail.push(group.position, bytes);
            }
        }
        for (slot, index) in commit.sealed {
            self.footers.insert(slot, index.flushed_to(u32::MAX));
        }
        if let Some(slots) = self.checkpointer.root_durable() {
            self.space.pinned = slots;
            self.stats.checkpoints += 1;
            self.sweep();
        }
        if let Some(root) = self.checkpointer.next_root() {
            self.writer.push(now, RetentionClass::Meta, root);
        }
        if !moved.is_empty() {
            self.emit(Event::Durable { partitions: moved });
        }
        if swept {
            self.sweep();
        }
        self.zero_ahead(written as u32);
        self.notices.push_back(Notice::Committed(committed));
    }

    fn move_durable_ends(
        &mut self,
        commit: &Commit,
        committed: &mut Committed,
    ) -> Vec<PartitionNumber> {
        let (mut moved, mut trimmed) = (BTreeSet::new(), BTreeSet::new());
        for frame in commit.frames() {
            let number = frame.header.partition;
            let Some(partition) = self.partitions.get_mut(&number) else { continue };
            match frame.header.kind {
                Kind::Batch => {
                    let end = commit.truncations.until(number).min(frame.end_offset());
                    partition.durable_end = partition.durable_end.max(end);
                    let compacted = partition.policy.cleanup.compact.is_some();
                    committed.compacted_bytes +=
                        u64::from(compacted) * u64::from(frame.header.body_bytes);
                    moved.insert(number);
                }
                Kind::Truncate => {
                    // The partition restarts at this offset, unless a later restart moved it
                    // further back.
                    if Truncation::of(&frame.header).restart {
                        let start = frame.header.base_offset.min(partition.log_start);
                        partition.durable_end = partition.durable_end.max(start);
                    }
                    moved.insert(number);
                }
                Kind::LogStart if commit.truncations.restarts(number) => {}
                Kind::LogStart => {
                    let (start, before) = (frame.header.base_offset, partition.eviction);
                    partition.eviction.note_durable(Eviction::decode(start, &frame.body));
                    // A checkpoint repeats log starts, which frees nothing.
                    let has_advanced = start > partition.log_start_durable;
                    if has_advanced {
                        partition.log_start_durable = start;
                        // Expired records may make a slot worth cleaning.
                        committed.has_new_garbage = true;
                        trimmed.insert(number);
                    }
                    moved.extend((has_advanced || partition.eviction != before).then_some(number));
                }
                _ => {}
            }
        }
        let mut freed = false;
        for number in &trimmed {
            let Some(partition) = self.partitions.get_mut(number) else { continue };
            for slot in partition.drop_dead_runs() {
                self.space.drop_run(slot);
                freed = true;
            }
            if let Some(run) = partition.runs.first() {
                self.space.slot_mut(run.slot).copied = 0;
            }
        }
        if freed {
            self.sweep();
        }
        moved.into_iter().collect()
    }

    fn commit_failed(&mut self, now: Time, commit: Commit) {
        self.writer.failures_in_row += 1;
        if self.writer.failures_in_row >= 2 {
            return self.fence("two consecutive writes failed");
        }
        log::warn!(
            "a log write or flush failed: its slots are abandoned and its records are rewritten to \
             other slots"
        );
        self.undo(&commit);
        self.abandon(&commit);
        self.checkpointer.abort();
        let writer = &mut self.writer;
        writer.boot_epoch += 1;
        writer.epoch_base = writer.durable_seq;
        writer.epoch_first = writer.next_group_seq;
        writer.meta_first |= commit.meta_first;
        // Failed frames precede pending ones, even if their partition has changed lanes since.
        let mut again: Vec<(RetentionClass, Pending)> = Vec::new();
        for group in &commit.groups {
            let left = group.frames.iter().filter_map(|frame| commit.truncations.left_of(frame));
            again.extend(left.map(|frame| (group.lane, frame)));
        }
        for lane in RetentionClass::ALL {
            let lane_writer = &mut writer.lanes[lane as usize];
            lane_writer.tail = commit.tails[lane as usize];
            lane_writer.pending_bytes = 0;
            lane_writer.pending_records = 0;
            let waiting = core::mem::take(&mut lane_writer.pending);
            again.extend(waiting.into_iter().map(|frame| (lane, frame)));
        }
        for (lane, frame) in again {
            let lane = match frame.header.kind {
                Kind::Checkpoint => continue,
                Kind::Replace => lane,
                Kind::LogStart => RetentionClass::Meta,
                _ => self.partitions.get(&frame.header.partition).map_or(lane, |p| p.lane),
            };
            writer.push(now, lane, frame);
        }
        writer.forget(&self.partitions);
        for number in commit.truncations.partitions() {
            self.recount_rewrite(number);
        }
        for (slot, index) in commit.sealed {
            self.footers.insert(slot, index.flushed_to(u32::MAX));
        }
        self.emit(Event::WriteFailed);
    }

    fn undo(&mut self, commit: &Commit) {
        for group in commit.groups.iter().rev() {
            let mut firsts: SmallMap<PartitionNumber, (Offset, u32)> = SmallMap::new();
            let slot = group.position.slot;
            let entered = |kind: Kind| kind.is_batch() || kind == Kind::Truncate;
            for frame in group.frames.iter().filter(|frame| entered(frame.header.kind)) {
                if let Some(index) = self.open_index_mut(slot) {
                    index.undo_from(frame.header.partition, group.position.at);
                }
                let base = frame.header.base_offset;
                let counts = base < commit.truncations.until(frame.header.partition);
                if frame.header.kind != Kind::Batch || !counts {
                    continue;
                }
                firsts.entry(frame.header.partition).or_insert((base, 0)).1 +=
                    frame.header.body_bytes;
            }
            for (number, (base, bytes)) in firsts {
                let Some(partition) = self.partitions.get_mut(&number) else { continue };
                partition.written_end = base;
                partition.sizes.cancel_measurement();
                let run = partition.runs.last().expect("the commit added to a run");
                let last = partition.runs.len() - 1;
                // If the run was truncated, its size is an estimate.
                let removed =
                    if run.base_offset >= base { run.bytes } else { run.bytes.min(bytes) };
                partition.bytes -= u64::from(removed);
                if run.base_offset >= base {
                    partition.runs.remove(last..last + 1);
                    self.space.remove_run(slot);
                } else {
                    partition.runs.set(last, Run { bytes: run.bytes - removed, ..run });
                }
            }
        }
    }

    fn open_index_mut(&mut self, slot: u32) -> Option<&mut SlotIndex> {
        let open = self.writer.lanes.iter_mut().filter_map(|lane| lane.open.as_mut());
        let open = open.map(|open| (open.slot, &mut open.index));
        let sealed = self.writer.sealed.iter_mut().map(|(slot, index)| (*slot, index));
        open.chain(sealed).find(|&(open, _)| open == slot).map(|(_, index)| index)
    }

    /// Stops writing to the slots of a failed commit.
    fn abandon(&mut self, commit: &Commit) {
        let failed = |slot: u32| commit.groups.iter().any(|group| group.position.slot == slot);
        let durable_seq = self.writer.durable_seq;
        let space = &mut self.space;
        let mut abandon = |slot: u32, mut index: SlotIndex| {
            let state = space.slot_mut(slot);
            state.state = SlotState::Abandoned;
            state.last_seq = state.last_seq.min(durable_seq);
            index.last_seq = index.last_seq.min(durable_seq);
            self.footers.pin(slot, index);
        };
        for lane in &mut self.writer.lanes {
            if let Some(open) = lane.open.take_if(|open| failed(open.slot)) {
                abandon(open.slot, open.index);
            }
        }
        for (slot, index) in self.writer.sealed.extract_if(.., |(slot, _)| failed(*slot)) {
            abandon(slot, index);
        }
    }

    pub(super) fn fence(&mut self, reason: &str) {
        if self.is_fenced() {
            return;
        }
        log::error!(
            "the log is fenced because {reason}: writes are rejected until the gateway is \
             restarted; reads still work"
        );
        self.phase = Phase::Fenced;
        self.emit(Event::Fenced);
    }
}
