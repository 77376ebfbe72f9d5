//! Reclaims space when free slots are low: surveys the log, and takes the step that `reclaim_plan`
//! has for its state.
//!
//! Log starts and checkpoints free the slots without live records in every state, and compaction
//! runs beside the steps. When an internal topic is out of space, small internal topics are
//! compacted first.
//!
//! A full log has no commits, so no step may depend on the next one: each either requests a commit
//! or lets the following step run. The steps are tried after each commit, at the end of a job, when
//! retention is applied, and when an append is rejected.

use crate::faults::Fault;
use crate::maintenance::compaction::Urgency;
use crate::maintenance::reclaim_plan::{Contents, Room, State, Step, Work};
use crate::maintenance::reclaim_schedule::Survey;
use crate::maintenance::retention::is_spare_next;
use crate::maintenance::{Jobs, cleaner, pressure};
use crate::store::Store;
use weir_protocol::types::Time;

impl Jobs {
    /// Takes the next step. Records are evicted one slot at a time, and the next only when the
    /// slots of evicted records are free or cannot be freed.
    pub(super) fn reclaim_space(&mut self, now: Time, store: &mut Store) {
        self.reclaim.begin(now, store);
        if !store.is_running() {
            return;
        }
        let is_freeing = store.reclaim(now) || store.is_checkpointing();
        if store.starved().internal.is_some() && self.compacts_internal(store, is_freeing) {
            return;
        }
        let state = self.state(store, is_freeing);
        let taken = state.steps().iter().copied().find(|&step| self.take(now, store, step));
        if !matches!(taken, Some(Step::Clean(_))) {
            self.defragment(now, store);
        }
        pressure::note(&mut self.pressure, store.space(), state.is_passing(taken));
    }

    fn state(&mut self, store: &mut Store, is_freeing: bool) -> State {
        let is_starved = store.starved().any();
        let space = store.space();
        let room = match space.available() {
            free if free > space.tight() => Room::Ample,
            free if free > space.low() => Room::Tight,
            free if free > space.pressure() => Room::Low,
            _ if is_starved => Room::Starved,
            free if free > space.reserve() => Room::Short,
            _ => Room::Reserve,
        };
        let is_mostly_empty = room > Room::Ample && self.survey(store).is_mostly_empty;
        let is_rewriting = !self.compactor.task.is_idle() || store.is_copying();
        let may_move = store.has_space_to_move() && !self.is_paused(store);
        let work = match () {
            () if self.is_packing(store) && !store.has_fault(Fault::CopyUnpacked) => Work::Packing,
            () if is_freeing => Work::Freeing,
            () if is_mostly_empty && is_rewriting && may_move => Work::Compacting,
            () => Work::Idle,
        };
        let contents = match () {
            () if room > Room::Ample && is_spare_next(store) => Contents::Spare,
            () if is_mostly_empty => Contents::MostlyEmpty,
            () => Contents::Wanted,
        };
        State { room, work, contents }
    }

    /// Returns whether the step has something to do.
    fn take(&mut self, now: Time, store: &mut Store, step: Step) -> bool {
        let evicted_age_ms = match step {
            Step::Clean(share_max) => return self.clean(now, store, share_max),
            Step::Pack => return self.pack_before_evicting(store),
            Step::EvictSpare | Step::Evict if self.retention.awaits_largest(now, store) => {
                return true;
            }
            Step::EvictSpare => self.retention.expire_spare(now, store),
            Step::Evict => self.retention.expire_unheld(now, store),
            Step::EvictHeld => return self.retention.expire_held(now, store),
            Step::LastResort => return self.last_resort(now, store),
        };
        evicted_age_ms.inspect(|&age_ms| self.cleaner.task.note_wrapping(store, age_ms)).is_some()
    }

    fn pack_before_evicting(&mut self, store: &Store) -> bool {
        // Packing would wait for a cleaning that only the next step continues.
        if !self.cleaner.task.is_idle() || store.has_fault(Fault::CopyUnpacked) {
            return false;
        }
        if self.packer.task.start(store) {
            self.packer.begin();
        }
        self.is_packing(store)
    }

    fn last_resort(&mut self, now: Time, store: &mut Store) -> bool {
        if self.is_paused(store) {
            store.forget_rejected();
            return false;
        }
        if self.compactor.task.backlog_bytes(store) >= u64::from(store.geometry().slot_bytes) / 8 {
            self.start_compaction(store, Urgency::Urgent);
        }
        let starved = store.starved();
        match cleaner::worth_sealing(store, starved) {
            Some(idle) => {
                store.seal(now, idle);
                self.cleaner.task.recheck();
            }
            None if self.compactor.task.is_idle() => store.forget_rejected(),
            None => {}
        }
        true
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
