//! Decides which writers may use the last free slots, and frees slots without live records.
//!
//! Freeing space requires space: compaction and cleaning write before they free anything, and only
//! a checkpoint frees the slots that they empty. So each writer leaves some slots free for the jobs
//! that reclaim space for it.
//!
//! | writer | leaves | of 14 slots | of 2,046 |
//! |---|---|---|---|
//! | producers | `Space::reserve` | 3 | 81 |
//! | internal topics, transaction markers | `Space::meta_reserve` | 2 | 4 |
//! | cleaning, compaction | `Space::last_reserve` | 1 | 2 |
//! | checkpoints, the metadata quorum | nothing | 0 | 0 |
//!
//! A restart seals every open slot, so it can leave a full log with fewer free slots than that.
//! Cleaning and compaction then share the open slot of another lane, and internal topics wait until
//! they have finished.

use crate::api::Append;
use crate::faults::Fault;
use crate::policy::RetentionClass;
use crate::store::Store;
use crate::store::index::space::{Rejected, Sweep};
use crate::store::layout::frame::FRAME_HEADER_BYTES;
use crate::store::writer::lanes::{GROUP_BYTES_MAX, slots_for};
use weir_protocol::types::Time;

/// An open slot with no pending frames.
#[derive(Clone, Copy, Debug)]
pub struct IdleSlot {
    pub lane: RetentionClass,
    pub slot: u32,
    pub used_bytes: u32,
}

impl Store {
    /// Whether there is space for a batch. Records a rejection, so that maintenance reclaims space.
    pub(super) fn admit(&mut self, lane: RetentionClass, append: &Append) -> bool {
        let bytes = append.batch.len();
        if lane == RetentionClass::Meta {
            let is_exempt = append.partition.is_reserved() || self.faults.has(Fault::NoMetaReserve);
            let has_space =
                is_exempt || !self.is_restoring_reserve() && self.has_space_for_internal(bytes);
            self.rejected.internal = self.rejected.internal.max((!has_space).then_some(bytes));
            return has_space;
        }
        if self.space.disk_full {
            return false;
        }
        if self.is_index_full() {
            self.space.deny_run();
            return false;
        }
        // An open transaction holds up retention and compaction until its marker is written.
        let reserve = match append.header.is_control() {
            true => self.space.meta_reserve(),
            false => self.space.reserve(),
        };
        let has_space = self.has_space_for_data(lane, bytes, reserve);
        self.rejected.user_data |= !has_space;
        has_space
    }

    /// Whether a batch of this size fits a data lane and leaves `reserve` slots free.
    pub(super) fn has_space_for_data(
        &self,
        lane: RetentionClass,
        bytes: usize,
        reserve: u32,
    ) -> bool {
        let free = self.space.free();
        if self.writer.lanes[lane as usize].slots_needed(&self.geometry, Some(bytes)) == 0 {
            // Do not fill a slot that cleaning opened from the reserve, or its next step would open
            // another.
            return match lane {
                RetentionClass::Compacted => free >= reserve,
                _ => free * 2 > reserve,
            };
        }
        // Pending frames of the other lanes have been promised their slots already.
        free >= reserve + self.writer.slots_needed(&self.geometry, Some((lane, bytes)))
    }

    /// Whether maintenance is still trying to restore the reserve. Internal topics wait for that,
    /// or they would fill the open slot that it needs for its copies.
    fn is_restoring_reserve(&self) -> bool {
        self.rejected.internal.is_some() && self.unpromised_slots(None) < self.space.meta_reserve()
    }

    /// The slots that stay free once all pending frames and `next` are written. The meta lane
    /// always needs an open slot, for the next checkpoint.
    pub(super) fn unpromised_slots(&self, next: Option<(RetentionClass, usize)>) -> u32 {
        let meta = &self.writer.lanes[RetentionClass::Meta as usize];
        let more = next.filter(|(lane, _)| *lane == RetentionClass::Meta).map_or(0, |it| it.1);
        let for_meta = meta.slots_needed(&self.geometry, Some(more));
        self.space.free().saturating_sub(for_meta + self.writer.slots_needed(&self.geometry, next))
    }

    pub fn has_space_for_internal(&self, bytes: usize) -> bool {
        let meta = &self.writer.lanes[RetentionClass::Meta as usize];
        let (free, reserve) = (self.space.free(), self.space.meta_reserve());
        let promised = self.writer.slots_needed(&self.geometry, None);
        if free >= reserve + promised + meta.slots_needed(&self.geometry, Some(bytes)).max(1) {
            return true;
        }
        // No further slot may be opened. The end of the open one is reserved for checkpoints, and
        // for compaction if that cannot open a slot either. Queued relocations have priority.
        let kept = self.geometry.slot_bytes as usize / if free < reserve { 4 } else { 8 };
        let is_promised = free < reserve && self.moves.is_waiting();
        !is_promised && meta.spare_bytes(&self.geometry) >= FRAME_HEADER_BYTES + bytes + kept
    }

    pub fn is_too_busy_for(&self, bytes: usize) -> bool {
        let pending = self.pending_bytes();
        if pending < GROUP_BYTES_MAX || !self.is_running() {
            return false;
        }
        // The bytes may be spread over several lanes, each of which rounds up.
        self.space.free() <= self.space.reserve() + slots_for(&self.geometry, pending + bytes)
    }

    pub fn has_rejected(&self) -> bool {
        self.rejected.any()
    }

    /// The kinds of appends that were rejected and still find no slot.
    pub fn starved(&mut self) -> Rejected {
        self.rejected.user_data &= self.space.free() <= self.space.reserve();
        let has_space = self.rejected.internal.is_some_and(|it| self.has_space_for_internal(it));
        if has_space && !self.is_restoring_reserve()
            || self.space.free() > self.space.meta_reserve()
        {
            self.rejected.internal = None;
        }
        self.rejected
    }

    pub fn forget_rejected(&mut self) {
        self.rejected = Rejected::default();
    }

    /// The lane for a relocated frame that belongs in `requested`; `None` if there is no space.
    pub(super) fn lane_for_move(
        &self,
        requested: RetentionClass,
        body_bytes: usize,
    ) -> Option<RetentionClass> {
        let own =
            self.writer.lanes[requested as usize].slots_needed(&self.geometry, Some(body_bytes));
        let left = |lane| self.unpromised_slots(Some((lane, body_bytes)));
        if own == 0
            || requested == RetentionClass::Meta
            || left(requested) >= self.space.meta_reserve()
        {
            return Some(requested);
        }
        let fits =
            |lane: &RetentionClass| self.shared_bytes(*lane) >= FRAME_HEADER_BYTES + body_bytes;
        let shared = RetentionClass::ALL.into_iter().find(fits);
        // The second to last slot goes to the meta lane, which would otherwise soon need the last.
        let opened = if left(requested) > 1 { requested } else { RetentionClass::Meta };
        shared.or((left(opened) >= self.space.last_reserve()).then_some(opened))
    }

    /// The bytes of frames that can be relocated; unlimited if a slot may be opened for them.
    pub fn move_space_bytes(&self) -> usize {
        let promised = self.writer.slots_needed(&self.geometry, None);
        if self.space.free() > self.space.last_reserve() + promised {
            return usize::MAX;
        }
        let shared = RetentionClass::ALL.into_iter().map(|lane| self.shared_bytes(lane));
        // The frames are written in several groups, each with its padding.
        shared.max().unwrap_or(0) / 8 * 7
    }

    /// Bytes of a lane's open slot that relocated frames may use. The meta lane keeps space for
    /// checkpoints.
    pub fn shared_bytes(&self, lane: RetentionClass) -> usize {
        let spare = self.writer.lanes[lane as usize].spare_bytes(&self.geometry);
        match lane {
            RetentionClass::Meta => spare.saturating_sub(self.geometry.slot_bytes as usize / 8),
            _ => spare,
        }
    }

    /// Whether checkpoints are small enough that two new ones release the slots of the last two.
    pub fn can_unpin(&self) -> bool {
        self.checkpointer.bytes() <= u64::from(self.geometry.slot_bytes) / 4
    }

    /// Frees slots without live records. Requests a checkpoint if that would free more and free
    /// slots are low.
    pub(super) fn sweep(&mut self) {
        let sweep = Sweep {
            checkpointed: self.checkpointer.as_of(),
            unpins: self.can_unpin(),
            without_footer: self.unwritten().map(|(slot, _)| slot).collect(),
        };
        let footers = &mut self.footers;
        self.space.sweep(&sweep, |slot| footers.forget(slot));
        // A checkpoint is worth its bytes if it frees many times as many, or if slots are nearly
        // used up.
        let frees = u64::from(self.space.dead) * u64::from(self.geometry.slot_bytes);
        let worth = frees >= 16 * self.checkpointer.bytes()
            || self.space.free() <= self.space.reserve() + RetentionClass::ALL.len() as u32;
        let is_needed = self.space.dead > 0 && self.space.free() <= self.space.tight();
        // A checkpoint in progress triggers another sweep when it completes.
        if is_needed && worth && !self.checkpointer.is_busy() {
            self.checkpointer.requested = !self.faults.has(Fault::NoCheckpointForSlots);
        }
    }

    /// Frees the slots that can be freed now, and requests a commit for everything that would free
    /// more: a checkpoint, new log start offsets, relocated frames. Returns whether new log start
    /// offsets are being written.
    pub fn reclaim(&mut self, now: Time) -> bool {
        if self.checkpointer.requested {
            self.writer.wake(now);
        }
        if self.space.free() > self.space.tight() {
            return false;
        }
        self.sweep();
        let can_move = self.moves.is_waiting() && self.has_space_to_move();
        if self.checkpointer.requested || can_move || !self.expired.is_empty() {
            self.writer.wake(now);
        }
        let is_writing = self.commit.is_some() || self.writer.since.is_some();
        is_writing && self.partitions.values().any(|one| one.log_start != one.log_start_durable)
    }

    /// The last resort when the meta lane needs a slot and none is free, because several restarts
    /// in a row were interrupted: reuses a slot without live records before a checkpoint covers it.
    /// If the next checkpoint is interrupted as well, recovery may report that slot as damaged.
    /// Without it, the log could never be written again.
    pub(super) fn free_for_checkpoint(&mut self) {
        if self.faults.has(Fault::NoFirstCheckpoint) {
            return;
        }
        let mut kept = self.checkpointer.slots();
        kept.extend(self.unwritten().map(|(slot, _)| slot));
        // Relocated frames count as runs only when they are durable.
        let in_flight = self.space.iter().filter(|(_, it)| it.last_seq > self.writer.durable_seq);
        kept.extend(in_flight.map(|(slot, _)| slot));
        if self.space.free_uncovered(self.checkpointer.as_of(), &kept).is_some() {
            self.checkpointer.requested = true;
        }
    }

    /// The open slots that [`Store::seal`] may seal.
    pub fn idle_slots(&self) -> impl Iterator<Item = IdleSlot> {
        RetentionClass::ALL.into_iter().filter_map(|lane| {
            let writer = &self.writer.lanes[lane as usize];
            let open = writer.open.as_ref().filter(|_| writer.pending.is_empty())?;
            Some(IdleSlot { lane, slot: open.slot, used_bytes: open.at })
        })
    }

    /// Seals an open slot before it is full, so that it can be cleaned or freed.
    pub fn seal(&mut self, now: Time, idle: IdleSlot) {
        self.seal_open(idle.lane);
        // The slot is not full, so cleaning it gains space even if it holds only copies.
        self.space.slot_mut(idle.slot).copied = 0;
        // Internal topics cannot open the next slot themselves.
        self.checkpointer.requested |= idle.lane == RetentionClass::Meta;
        self.writer.wake(now);
    }
}
