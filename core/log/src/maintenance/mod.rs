//! Background maintenance: jobs that keep the store intact and within its limits.
//!
//! The store does not depend on the jobs, and the jobs do not depend on each other. This module
//! schedules them and decides which must wait for which.
//!
//! | job | purpose |
//! |---|---|
//! | `retention`, `age` | expires records by age, by size, and when the disk budget runs out |
//! | `measure` | reads runs whose size is an estimate, before retention counts them |
//! | `cleaner` | frees slots that are mostly dead, by copying their live records |
//! | `defrag` | defragments partitions to keep the index within its limit |
//! | `compaction` | key compaction |
//! | `packing` | replaces old batches with packs |
//! | `probe` | determines which offsets are lost around a failed read |
//! | `transactions` | reads partitions again whose transaction state is incomplete |
//! | `scrub`, `verify` | reads all slots in use periodically, to find bit rot |
//! | `wear` | sets the flush budget, and forecasts the card's lifetime |
//! | `outlook` | estimates the space that is left for records that a mirror has not sent |
//! | `history` | estimates how far back the records reach, now and at the present rate |
//! | `shrinking` | notices when a full log shortens a history, and finds the cause |
//! | `pressure` | tracks and reports how much of the disk budget is left |
//!
//! The four jobs that rewrite records share one mechanism: see `rewrite`. When free slots are low,
//! `reclaim` decides which job reclaims space.

mod age;
mod cleaner;
mod compaction;
mod defrag;
pub mod history;
mod measure;
pub mod outlook;
mod packing;
mod pressure;
mod probe;
mod reclaim;
mod reclaim_plan;
mod reclaim_schedule;
mod retention;
pub mod rewrite;
mod scrub;
mod shrinking;
mod transactions;
mod verify;
mod wear;

use crate::api::{Event, MaintenanceSettings, RequestId};
use crate::faults::Fault;
use crate::maintenance::cleaner::Cleaner;
use crate::maintenance::compaction::{Compactor, Urgency};
use crate::maintenance::defrag::Defragmenter;
use crate::maintenance::measure::Measurer;
use crate::maintenance::packing::Packer;
use crate::maintenance::probe::Prober;
use crate::maintenance::reclaim_schedule::ReclaimSchedule;
use crate::maintenance::retention::Expiry;
use crate::maintenance::rewrite::{Response, Worker};
use crate::maintenance::scrub::Scrub;
use crate::maintenance::transactions::TransactionReader;
use crate::maintenance::wear::Wear;
use crate::stats::{Pressure, Stats};
use crate::store::replace::Copies;
use crate::store::{Committed, Notice, Store};
use weir_protocol::types::{Offset, PartitionNumber, Time, WallTime};

#[derive(Debug, Default)]
pub struct Jobs {
    /// Whether new jobs are suppressed for shutdown.
    pub winding_down: bool,
    /// Whether a tool has the log open, which cannot unpack and serves no consumer.
    pub is_offline: bool,
    pressure: Pressure,
    reclaim: ReclaimSchedule,
    pub retention: Expiry,
    measurer: Worker<Measurer>,
    cleaner: Worker<Cleaner>,
    defragmenter: Worker<Defragmenter>,
    compactor: Worker<Compactor>,
    packer: Worker<Packer>,
    pub prober: Prober,
    transactions: TransactionReader,
    pub scrub: Scrub,
    wear: Wear,
}

impl Jobs {
    /// Runs jobs that are due, and closes commits that are due.
    pub fn run(&mut self, now: Time, store: &mut Store) {
        self.packer.task.note_time(now);
        if self.measuring_due(store).is_some_and(|at| at <= now) {
            self.measure(now, store);
        }
        if self.retention.is_requested() && store.is_running() {
            self.apply_policies(now, store);
        }
        if self.compaction_due(store).is_some_and(|at| at <= now) && store.is_running() {
            self.compactor.advance(now, store);
            if self.compactor.task.end(store) {
                // The map may have been too small for all keys, and other partitions may be dirty.
                self.start_compaction(store, Urgency::Usual);
            }
            if self.compactor.task.is_idle() {
                self.cleaner.task.recheck();
                self.reclaim.recheck();
            }
            if let Some(number) = self.compactor.task.number() {
                self.rewritten(store, number);
            }
        }
        if self.packing_due(store).is_some_and(|at| at <= now) {
            self.pack(now, store);
        }
        if self.reclaim.is_due(now, store) || self.cleaner.due().is_some() {
            self.reclaim_space(now, store);
        }
        if self.defragmenter.due().is_some() {
            self.defragment(now, store);
        }
        if (store.is_running() || store.is_fenced()) && !self.winding_down && !self.is_offline {
            self.transactions.advance(store);
        }
        while store.is_running() && store.closes_at().is_some_and(|at| at <= now) {
            store.close_commit(now);
        }
        if store.is_running() && !store.is_read_only() {
            self.scrub.advance(now, store);
        }
    }

    /// The time at which the next job is due if no event occurs.
    pub fn deadline(&self, store: &Store) -> Option<Time> {
        // The scrub would take the footers that are waiting to be written for damaged ones.
        let scrub = self.scrub.due().filter(|_| !store.is_read_only());
        let due =
            [scrub, self.compaction_due(store), self.measuring_due(store), self.packing_due(store)];
        due.into_iter().flatten().min()
    }

    /// Handles a notice from the store. Returns the event for the log's owner, if there is one.
    pub fn handle(&mut self, now: Time, store: &mut Store, notice: Notice) -> Option<Event> {
        match notice {
            Notice::Event(event) => return Some(event),
            Notice::Committed(committed) => self.committed(now, store, committed),
            Notice::Index => self.cleaner.handle_slot(now, store, Response::Index),
            Notice::Slot(bytes) => {
                self.cleaner.handle_slot(now, store, Response::Slot(bytes));
                if let Some(slot) = self.cleaner.task.copying()
                    && store.has_fault(Fault::FreeBeforeReplace)
                {
                    store.free_early(slot);
                }
            }
            Notice::Verified { bytes, unreadable } => {
                self.scrub.read(now, store, bytes, unreadable)
            }
            Notice::Fetched { request_id, result, unreadable_until } => {
                if !self.prober.handle(store, request_id, &result, unreadable_until)
                    && !self.transactions.handle(store, request_id, &result)
                {
                    return self.deliver(now, store, request_id, Response::Batches(result));
                }
            }
            Notice::Repacked { request_id, batch } => {
                return self.deliver(now, store, request_id, Response::Repacked(batch));
            }
            Notice::Replaced { request_id, partition } => {
                return self.deliver(now, store, request_id, Response::Replaced(Ok(partition)));
            }
        }
        None
    }

    /// Passes a result to the job that is waiting for it. If none is, it becomes an event for the
    /// log's owner.
    fn deliver(
        &mut self,
        now: Time,
        store: &mut Store,
        request_id: RequestId,
        response: Response,
    ) -> Option<Event> {
        let response = self.measurer.handle(now, store, request_id, response)?;
        let response = self.compactor.handle(now, store, request_id, response)?;
        let response = self.packer.handle(now, store, request_id, response)?;
        match self.defragmenter.handle(now, store, request_id, response)? {
            Response::Batches(result) => {
                if let Ok(batches) = &result {
                    self.packer.task.note_read(now, batches);
                }
                Some(Event::Fetched { request_id, result })
            }
            Response::Repacked(batch) => Some(Event::Unpacked { request_id, batch }),
            Response::Replaced(replaced) => {
                replaced.ok().map(|partition| Event::Replaced { partition })
            }
            Response::Index | Response::Slot(_) => None,
        }
    }

    fn committed(&mut self, now: Time, store: &mut Store, committed: Committed) {
        if committed.has_new_garbage {
            self.cleaner.task.recheck();
            self.reclaim.recheck();
        }
        let is_dirty = self.compactor.task.note_fresh(committed.compacted_bytes);
        self.wear.govern(now, store);
        if self.packer.task.note_commit(now, store) {
            self.want_packing();
        }
        if self.retention.apply_for_slot(now, store) || !self.measurer.task.is_idle() {
            self.start_measuring(store);
        }
        self.reclaim_space(now, store);
        if is_dirty && store.clock().date_ms().is_some() {
            self.start_compaction(store, Urgency::Usual);
        }
    }

    pub fn expire(&mut self, now: Time, store: &mut Store, wall: Option<WallTime>) {
        self.wear.govern(now, store);
        if !store.is_running() {
            return;
        }
        wall.into_iter().for_each(|wall| store.set_wall_clock(now, wall));
        self.cleaner.task.observe(store.written().written_bytes, store.clock().open_ms);
        self.retention.has_run = true;
        self.apply_policies(now, store);
        store.log_overdue(now);
        store.shrink_caches();
    }

    fn apply_policies(&mut self, now: Time, store: &mut Store) {
        self.retention.apply(now, store);
        self.cleaner.task.recheck();
        self.compactor.task.recheck();
        self.want_packing();
        self.reclaim.recheck();
        self.reclaim_space(now, store);
        self.start_compaction(store, Urgency::Usual);
    }

    /// Continues cleaning, or starts if free slots are low. `share_max` is the maximum live
    /// fraction of a slot, in sixteenths. Returns whether a slot is being cleaned.
    fn clean(&mut self, now: Time, store: &mut Store, share_max: Option<u64>) -> bool {
        if !store.is_running() {
            return false;
        }
        if self.cleaner.is_waiting() {
            return true;
        }
        self.cleaner.forget();
        if self.cleaner.task.copying().is_some() {
            match store.poll_copies() {
                Copies::Waiting => return true,
                Copies::Durable => self.cleaner.task.copied(store),
                Copies::Dropped => {
                    self.cleaner.task.give_up(store);
                    return false;
                }
            }
        }
        if self.is_paused(store) {
            self.cleaner.task.abort();
            return false;
        }
        // Other jobs' copies come first, unless there is no space for them.
        let others = self.defragmenter.is_waiting()
            || store.is_copying() && store.poll_copies() == Copies::Waiting;
        // A slot may turn out to have nothing that can be copied; it is not chosen again.
        while !self.cleaner.task.is_idle() || !others && self.cleaner.task.choose(store, share_max)
        {
            self.cleaner.advance(now, store);
            if !self.cleaner.task.is_idle() {
                return true;
            }
        }
        false
    }

    /// Continues defragmentation, or starts it if the index is nearly full.
    fn defragment(&mut self, now: Time, store: &mut Store) {
        self.defragmenter.task.note_full_index(store);
        if self.defragmenter.is_waiting() {
            return;
        }
        self.defragmenter.forget();
        if self.defragmenter.task.is_copying && store.poll_copies() == Copies::Waiting {
            return;
        }
        self.defragmenter.task.is_copying = false;
        // The cleaner has priority: if both copy records of one run, the size of the rest is an
        // estimate.
        if !self.cleaner.task.is_idle() {
            return self.defragmenter.task.pause();
        }
        // Defragmentation frees slots only later, so it may not use reserved ones.
        let room = store.space().free() > store.space().reserve() + 1;
        let capped = !store.has_fault(Fault::NoIndexCap);
        if store.is_running() && !self.is_paused(store) && room && capped {
            self.defragmenter.advance(now, store);
        }
    }

    pub fn start_packing(&mut self) {
        if self.packer.task.enable() {
            self.want_packing();
        }
    }

    pub fn fetched_bytes(&self) -> u64 {
        self.packer.task.read_bytes()
    }

    pub fn is_packing_outrun(&self, store: &Store) -> bool {
        self.packer.task.is_outrun(store) && self.is_packing(store)
    }

    /// Whether packing is about to free space.
    fn is_packing(&self, store: &Store) -> bool {
        let may_run = store.is_running() && !store.is_read_only() && !self.is_paused(store);
        self.packer.task.is_promising() && may_run && store.has_space_to_move()
    }

    fn want_packing(&mut self) {
        if self.packer.task.want() {
            self.packer.begin();
        }
    }

    fn pack(&mut self, now: Time, store: &mut Store) {
        self.packer.advance(now, store);
        if let Some(number) = self.packer.task.number() {
            self.rewritten(store, number);
        }
        if self.packer.task.finish(store) {
            self.want_packing();
        }
        if !self.packer.task.is_promising() {
            self.reclaim.recheck();
        }
    }

    fn packing_due(&self, store: &Store) -> Option<Time> {
        let due = self.packer.due()?;
        // Packs would discard the copies that other jobs have queued.
        let yields = !self.cleaner.task.is_idle() || store.is_copying();
        let may_run = store.is_running() && !store.is_read_only() && !self.is_paused(store);
        (may_run && !yields).then(|| due.max(self.packer.task.waits_until(store)))
    }

    /// Starts measuring a run that retention is waiting for, or resumes after a commit.
    fn start_measuring(&mut self, store: &mut Store) {
        self.measurer.task.choose(store, self.compactor.task.number());
        if !self.measurer.task.is_idle() && !self.measurer.is_waiting() {
            self.measurer.begin();
        }
    }

    fn measure(&mut self, now: Time, store: &mut Store) {
        self.measurer.advance(now, store);
        let Some(number) = self.measurer.task.finish(store) else { return };
        if store.partitions().get(&number).is_some_and(|it| !it.needs_measuring()) {
            self.retention.recheck();
        }
        self.start_measuring(store);
    }

    fn measuring_due(&self, store: &Store) -> Option<Time> {
        self.measurer.due().filter(|_| store.is_running() && !self.winding_down)
    }

    /// Starts compacting the partition that needs it most, and measuring the partitions that
    /// retention must handle first.
    fn start_compaction(&mut self, store: &mut Store, urgency: Urgency) {
        self.start_measuring(store);
        let room = store.has_space_to_move() && !store.is_index_full();
        if !self.compactor.task.is_idle() || self.is_paused(store) || !room {
            return;
        }
        store.note_dirty();
        if self.compactor.task.choose(store, urgency) {
            self.compactor.begin();
        }
    }

    fn compaction_due(&self, store: &Store) -> Option<Time> {
        // Compaction consumes slots, and relies on the cleaner and on checkpoints to free the old
        // ones. It also locks the cleaner out of the partition that it is rewriting.
        let is_freeing = !self.cleaner.task.is_idle() || store.is_checkpointing();
        let yields = is_freeing && store.space().free() <= store.space().pressure();
        self.compactor.due().filter(|_| !self.is_paused(store) && !yields)
    }

    fn is_paused(&self, store: &Store) -> bool {
        self.winding_down || store.space().disk_full
    }

    /// Aborts defragmentation of a partition that is being rewritten, because copies of the old
    /// records would supersede the new ones.
    pub fn rewritten(&mut self, store: &Store, number: PartitionNumber) {
        if store.is_rewriting(number) && !store.has_fault(Fault::GatherStale) {
            self.defragmenter.task.abort(number);
        }
    }

    pub fn holds_changed(&mut self) {
        if self.retention.awaits_holds() {
            self.reclaim.recheck();
        }
    }

    pub fn truncated(&mut self, number: PartitionNumber, from: Offset) {
        self.compactor.task.truncated(number, from);
        self.defragmenter.task.abort(number);
    }

    pub fn dropped(&mut self, number: PartitionNumber) {
        self.cleaner.task.recheck();
        self.reclaim.recheck();
        if self.compactor.task.dropped(number) {
            self.compactor.forget();
        }
        if self.packer.task.number() == Some(number) {
            // It may be waiting for packs that are never written. Its next turn ends the job.
            self.packer.begin();
        }
    }

    pub fn configure(&mut self, now: Time, store: &mut Store, settings: MaintenanceSettings) {
        self.scrub.set_plan(now, store, settings.scrub);
        self.wear = Wear::new(now, &settings);
        self.wear.set_allowance(store);
    }

    pub fn add_stats(&self, store: &Store, stats: &mut Stats) {
        stats.pressure = self.pressure;
        stats.slots_cleaned = self.cleaner.task.slots_cleaned;
        stats.index.runs_gathered = self.defragmenter.task.runs_merged;
        stats.compaction = self.compactor.task.stats;
        self.packer.task.add_stats(store, &mut stats.packing);
        stats.expired_early_records = self.retention.expired_early_records;
        stats.history = history::headline(store, stats.packing);
        stats.scrub = self.scrub.stats.clone();
        self.wear.add_stats(store, stats);
    }
}
