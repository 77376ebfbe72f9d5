//! Starts the log once recovery has finished.

use crate::api::{Event, IoResult, OpenError, Startup};
use crate::faults::Fault;
use crate::policy::RetentionClass;
use crate::store::index::clock::RetentionClock;
use crate::store::index::partition::Partition;
use crate::store::recovery::Recovery;
use crate::store::recovery::resume::{space_of, writer_of};
use crate::store::recovery::steps::Evacuation;
use crate::store::writer::checkpoint::Checkpointer;
use crate::store::{Phase, Store};
use alloc::vec::Vec;
use weir_protocol::types::Time;

/// A checkpoint is requested if recovery visited more slots than this: one for each of four lanes,
/// before and after a power cut.
const VISITED_MAX: usize = 8;

impl Store {
    pub fn set_startup(&mut self, startup: Startup) {
        let Phase::Starting(recovery) = &mut self.phase else { return };
        recovery.startup = startup;
        if startup == Startup::ReadOnly {
            self.disk.recover_uncached();
        }
    }

    pub fn set_blocked(&mut self, now: Time, blocked: bool) {
        self.is_blocked = blocked;
        // Commits are written after the footers, so they need not wait for them here.
        if blocked && matches!(&self.phase, Phase::Starting(recovery) if recovery.is_sealing()) {
            self.start(now);
        }
    }

    pub(super) fn start_done(&mut self, now: Time, tag: u32, result: IoResult, unreadable: bool) {
        let recovery = match &mut self.phase {
            Phase::Starting(recovery) => recovery,
            Phase::Running if result == IoResult::Failed => {
                return self.fence("a write of its recovery failed");
            }
            // Operations that were requested before recovery ended may complete late.
            _ => return,
        };
        let Some(outcome) = recovery.done(&mut self.disk, tag, result, unreadable) else { return };
        let Err(error) = outcome else { return self.start(now) };
        if error == OpenError::Device
            && let Some(again) = recovery.begin_again(&mut self.disk)
        {
            **recovery = again;
            return;
        }
        self.phase = Phase::Failed;
        self.emit(Event::Refused(error));
    }

    fn start(&mut self, now: Time) {
        let phase = core::mem::replace(&mut self.phase, Phase::Running);
        let Phase::Starting(recovery) = phase else { unreachable!("the log starts once") };
        if recovery.startup == Startup::ReadOnly {
            self.fence("its device accepts no writes");
        }
        self.adopt(now, *recovery);
        self.emit(Event::Ready);
    }

    fn adopt(&mut self, now: Time, mut recovery: Recovery) {
        self.geometry = recovery.geometry;
        let disk_full = self.space.disk_full;
        self.space = space_of(&recovery);
        self.space.disk_full = disk_full;
        self.writer = writer_of(&recovery);
        let covered = recovery.replay.covered;
        let since = recovery.validation.accepted.iter().map(|group| &group.header);
        let since = since.filter(|group| group.group_seq > covered);
        let bytes: u64 = since.map(|group| group.padded_bytes() as u64).sum();
        // The next recovery must visit each of these slots, however little it holds.
        let slots = recovery.indexes.iter().filter(|(_, index)| index.last_seq > covered).count();
        let written = bytes.max(slots as u64 * u64::from(recovery.geometry.slot_bytes) / 2);
        let durable = recovery.checkpoint.take();
        self.space.pinned = durable.as_ref().map_or_else(Default::default, |d| d.slots.clone());
        self.checkpointer = Checkpointer::new(self.checkpoint_bytes, durable, written);
        self.stats.torn_groups_dropped = recovery.validation.torn;
        self.stats.damaged_groups = recovery.validation.missing;
        self.stats.quarantined_ranges = recovery.replay.known_ranges;
        // Each interrupted restart leaves more partly used slots. A checkpoint frees them and keeps
        // the next recovery short. It is written first, so that a crash loop cannot exhaust the
        // slots.
        let is_short = self.space.free() <= self.space.reserve()
            && !recovery.faults.has(Fault::NoFirstCheckpoint);
        self.checkpointer.requested = is_short || recovery.visited.len() > VISITED_MAX;
        self.stats.start_bytes_read = recovery.bytes_read;
        if recovery.validation.missing > 0 {
            log::error!(
                "{} acknowledged commit groups are damaged: their records are lost on this gateway",
                recovery.validation.missing
            );
        }
        self.partitions = core::mem::take(&mut recovery.replay.partitions);
        self.transactions_unread = true;
        if self.faults.has(Fault::ForgetTransactions) {
            let forget = |it: &mut Partition| it.producers.transactions = Default::default();
            self.partitions.values_mut().for_each(forget);
        }
        let newest = self.partitions.values().map(|partition| partition.max_timestamp).max();
        self.clock = RetentionClock::start(recovery.replay.clock, now, newest.unwrap_or(-1));
        self.arrivals_logged_ms = self.clock.open_ms;
        self.adopt_indexes(&mut recovery);
        self.sweep();
        if self.is_fenced() {
            return;
        }
        // The slot that the meta lane is about to open comes from the reserve.
        self.rejected.internal = (self.space.free() <= self.space.meta_reserve()).then_some(0);
        // Taken before the owner can append, so that the first commit already frees slots.
        if self.checkpointer.requested && !self.faults.has(Fault::NoFirstCheckpoint) {
            self.close_commit(now);
        }
        // The meta lane opens a slot anyway, so its copies come first. Each other lane needs a
        // spare slot for its copies.
        let spare = self.space.free().saturating_sub(self.space.pressure() + 1);
        let evacuations = core::mem::take(&mut recovery.evacuations);
        for (index, evacuation) in (0..).zip(evacuations.into_iter().rev()) {
            let lane = RetentionClass::checked(self.space.slot(evacuation.slot).lane);
            let is_small = evacuation.bytes <= self.geometry.slot_bytes as usize / 4;
            let is_worth = is_small || self.space.available() <= 1;
            if is_worth && (lane == RetentionClass::Meta || index < spare) {
                self.evacuate(now, lane, evacuation);
            }
        }
    }

    /// Caches the indexes of the visited slots, and reports the records that they lack.
    fn adopt_indexes(&mut self, recovery: &mut Recovery) {
        let unsealed = recovery.visited.iter().filter(|(_, it)| it.sealed_seq.is_none());
        let unsealed: Vec<_> = unsealed.map(|(&slot, it)| (slot, it.unreadable)).collect();
        // A block that could not be read may be readable later.
        for &(slot, _) in unsealed.iter().filter(|(_, unreadable)| !unreadable) {
            if self.space.slot(slot).runs > 0 {
                let index = recovery.indexes.iter().find(|(it, _)| *it == slot);
                self.report_unlisted(slot, index.map(|(_, index)| index));
            }
        }
        for (slot, index) in core::mem::take(&mut recovery.indexes) {
            match self.is_read_only() && unsealed.iter().any(|(it, _)| *it == slot) {
                true => self.footers.pin(slot, index),
                false => self.footers.insert(slot, index),
            }
        }
    }

    /// Copies the live batches of a nearly empty slot.
    fn evacuate(&mut self, now: Time, lane: RetentionClass, evacuation: Evacuation) {
        let Evacuation { slot, frames: Some(frames), .. } = evacuation else { return };
        for (at, frame) in frames {
            let header = &frame.header;
            let (number, base, end) = (header.partition, header.base_offset, header.end_offset());
            let part = self.index_of(slot).and_then(|index| index.parts.get(&number));
            let newest_until = part.and_then(|part| part.newest_until(base, at));
            let Some(partition) = self.partitions.get(&number) else { continue };
            // A batch is live from its base offset or the log start, whichever is later. After a
            // truncation, this slot's run may refer to a later frame with the same offsets.
            let begin = base.max(partition.log_start_durable);
            let mut runs = partition.runs_in(slot);
            let counts = runs.find(|&(from, until)| from <= begin && begin < until.min(end));
            let until = counts.zip(newest_until).map(|((_, until), newest)| until.min(newest));
            let Some(until) = until else { continue };
            let frame = if end > until { frame.part(base..until) } else { Some(frame) };
            if let Some(frame) = frame {
                self.moves.queue.push_back((lane, frame));
                self.writer.wake(now);
            }
        }
    }
}
