//! Reclaims space when free slots are low, using the least harmful method available.
//!
//! | step | when | action |
//! |---|---|---|
//! | 1 | before the first warning | log starts and checkpoints free slots without live records |
//! | 2 | the same | compaction of partitions that are due, or of all if much is dirty |
//! | 3 | the same | cleaning, of fuller slots as fewer are free; or else spare records expire |
//! | 4 | at `Space::pressure` | the oldest records without a hold expire early |
//! | 5 | the same | cleaning of slots that are up to 7/8 live |
//! | 6 | the same | held records expire early, the lowest priority first |
//! | 7 | an append was rejected | compaction of all dirty partitions, and sealing of open slots |
//!
//! Step 4 waits while batches are being packed, unless producers are about to be rejected.
//!
//! When an internal topic is out of space, small internal topics are compacted before step 2.
//!
//! Records expire early only where their policy allows it. Step 5 is slow, so it follows step 6
//! when producers are about to be rejected: a full log keeps accepting new records.
//!
//! A full log has no commits, so no step may depend on the next one: each either requests a commit
//! or lets the following step run. The steps are tried after each commit, at the end of a job, when
//! retention is applied, and when an append is rejected.
//!
//! While the first three steps work on a log that is mostly empty, no record expires early and no
//! warning is logged.

use crate::maintenance::compaction::Urgency;
use crate::maintenance::reclaim_schedule::Survey;
use crate::maintenance::retention::has_spare;
use crate::maintenance::{Jobs, cleaner, pressure};
use crate::store::Store;
use weir_protocol::types::Time;

impl Jobs {
    /// Takes the next step. Records expire one slot at a time, and the next only when the slots of
    /// expired records are free or cannot be freed.
    pub(super) fn reclaim_space(&mut self, now: Time, store: &mut Store) {
        self.reclaim.begin(now, store);
        if !store.is_running() {
            return;
        }
        let is_freeing = store.reclaim(now) || store.is_checkpointing();
        let starved = store.starved();
        if starved.internal.is_some() && self.compacts_internal(store, is_freeing) {
            return;
        }
        let is_tight = store.space().available() <= store.space().tight();
        let is_mostly_empty = is_tight && self.survey(store).is_mostly_empty;
        let would_warn = is_mostly_empty && store.space().available() <= store.space().low();
        let can_spare = is_tight && store.partitions().values().any(|it| has_spare(store, it));
        let is_cleaning =
            self.clean(now, store, (would_warn || can_spare).then_some(cleaner::HARD));
        if !is_cleaning {
            self.defragment(now, store);
        }
        let is_rewriting = !self.compactor.task.is_idle() || store.is_copying();
        let is_moving = is_rewriting && store.has_space_to_move() && !self.is_paused(store);
        let is_passing = is_mostly_empty && (is_freeing || is_cleaning || is_moving);
        if can_spare
            && !is_freeing
            && !is_cleaning
            && let Some(age_ms) = self.retention.expire_spare(now, store)
        {
            return self.cleaner.task.note_wrapping(store, age_ms);
        }
        let is_making_room = can_spare
            && (is_freeing || is_cleaning)
            && store.space().available() > store.space().reserve();
        pressure::note(&mut self.pressure, store.space(), is_passing || is_making_room);

        let is_short = store.space().available() <= store.space().pressure();
        if !is_short || is_freeing || is_cleaning || is_passing {
            return;
        }
        let has_time = !starved.any() && store.space().available() > store.space().reserve();
        if has_time && self.packer.task.is_promising() && !self.is_paused(store) {
            return;
        }
        if let Some(age_ms) = self.retention.expire_unheld(now, store) {
            return self.cleaner.task.note_wrapping(store, age_ms);
        }
        if has_time && self.clean(now, store, Some(cleaner::LAST))
            || self.retention.expire_held(now, store)
            || self.clean(now, store, Some(cleaner::LAST))
            || !starved.any()
        {
            return;
        }
        if self.is_paused(store) {
            return store.forget_rejected();
        }
        if self.compactor.task.backlog_bytes(store) >= u64::from(store.geometry().slot_bytes) / 8 {
            self.start_compaction(store, Urgency::Urgent);
        }
        match cleaner::worth_sealing(store, starved) {
            Some(idle) => {
                store.seal(now, idle);
                self.cleaner.task.recheck();
            }
            None if self.compactor.task.is_idle() => store.forget_rejected(),
            None => {}
        }
    }

    /// Compacts internal topics ahead of the cleaner, which would fill the last free space with
    /// superseded records. Returns whether the other steps must wait.
    fn compacts_internal(&mut self, store: &mut Store, is_freeing: bool) -> bool {
        if !self.cleaner.task.is_idle() || self.is_paused(store) {
            return false;
        }
        self.cleaner.forget();
        if is_freeing {
            return true;
        }
        self.start_compaction(store, Urgency::Internal);
        self.compactor.task.is_internal() && store.has_space_to_move()
    }

    /// Returns the cached survey of the log's contents, or makes a new one and starts compaction.
    fn survey(&mut self, store: &mut Store) -> Survey {
        let at = (store.space().free(), store.space().next_seg_seq);
        if let Some(survey) = self.reclaim.survey(at) {
            return survey;
        }
        let capacity = u64::from(store.space().count()) * u64::from(store.geometry().slot_bytes);
        let bytes: u64 = store.partitions().values().map(|partition| partition.bytes).sum();
        let backlog = self.compactor.task.backlog_bytes(store);
        let is_mostly_empty = bytes.saturating_sub(backlog) < capacity / 3;
        let is_urgent = backlog >= capacity / if is_mostly_empty { 32 } else { 8 };
        self.start_compaction(store, if is_urgent { Urgency::Urgent } else { Urgency::Usual });
        self.reclaim.remember(Survey { at, is_mostly_empty })
    }
}
