//! The flash log: one sequential stream that holds everything that must survive a restart.
//!
//! [`Log`] is a state machine without I/O: [`Log::poll_io`] returns the disk operations to perform,
//! [`Log::done`] accepts their results, and [`Log::poll_event`] reports what happened. The driver
//! performs writes, flushes and zeroing in the order in which they were requested.
//!
//! | from the bottom up | |
//! |---|---|
//! | `api`, `policy`, `stats` | settings, requests, events and statistics |
//! | `store` | the data on flash, and how it is written, found and read |
//! | `upkeep` | background jobs: retention, cleaning, compaction, repair |
//! | `inspect` | inspection and repair of a log that no node has open |

mod api;
mod faults;
#[cfg(test)]
pub(crate) mod flip;
pub mod inspect;
mod policy;
mod stats;
mod store;
#[cfg(test)]
mod tests;
mod upkeep;

pub use api::*;
#[cfg(feature = "faults")]
pub use faults::Fault;
pub use faults::Faults;
pub use policy::{Cleanup, Compaction, Hold, Policy, Rank, Retention, RetentionClass};
pub use stats::*;
pub use store::copy::SlotUse;
pub use store::writer::moves::MOVE_BYTES_MAX;

use crate::holds::Outlook;
use crate::types::{LeaderEpoch, Offset, OpId, PartitionNumber, Time, WallTime};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use bytes::Bytes;
use store::Store;
use store::writer::moves::RewriteReason;
use upkeep::Jobs;

#[derive(Debug)]
pub struct Log {
    store: Store,
    jobs: Jobs,
    events: VecDeque<Event>,
}

impl Log {
    pub fn open(settings: Settings) -> Log {
        Log::open_with(settings, Faults::default())
    }

    #[doc(hidden)]
    pub fn open_with(settings: Settings, faults: Faults) -> Log {
        let store = Store::open(settings, faults);
        Log { store, jobs: Jobs::default(), events: VecDeque::new() }
    }

    /// The store's UUID: it changes when the medium is formatted.
    pub fn store(&self) -> [u8; 16] {
        self.store.geometry().store
    }

    /// The next disk operation to perform, until `None`.
    pub fn poll_io(&mut self, now: Time) -> Option<Io> {
        self.jobs.run(now, &mut self.store);
        self.dispatch(now);
        self.store.poll_io()
    }

    pub fn done(&mut self, now: Time, op: OpId, result: IoResult) {
        self.store.done(now, op, result);
        self.dispatch(now);
        self.store.next_searches();
        self.dispatch(now);
    }

    /// Passes the store's notices to the jobs.
    fn dispatch(&mut self, now: Time) {
        while let Some(notice) = self.store.poll_notice() {
            self.events.extend(self.jobs.handle(now, &mut self.store, notice));
        }
    }

    pub fn poll_event(&mut self) -> Option<Event> {
        self.events.pop_front().or_else(|| self.store.poll_event())
    }

    /// When [`Log::poll_io`] has to be called again without another event: flush window, scrub.
    pub fn deadline(&self) -> Option<Time> {
        let due = self.store.closes_at().into_iter().chain(self.jobs.deadline(&self.store));
        due.min().filter(|_| self.store.is_running())
    }

    /// Makes a partition known, or changes its policy. After `Ready` the partitions found on flash
    /// are known already, and kept for ever.
    pub fn set_partition(&mut self, number: PartitionNumber, policy: Policy) {
        if self.store.set_partition(number, policy) {
            // A topic that is compacted from now on, or keeps less, does not wait.
            self.jobs.retention.look_again();
        }
    }

    /// Replaces the holds on a known partition. They are not stored, and do not restrict
    /// [`Log::trim`] or compaction.
    pub fn set_holds(&mut self, number: PartitionNumber, holds: Vec<Hold>) {
        self.store.set_holds(number, holds);
        self.jobs.holds_changed();
    }

    /// The prospects of a mirror's records, given its first unsent offset in each partition and the
    /// rank of its holds.
    pub fn outlook(&self, unsent: &BTreeMap<PartitionNumber, Offset>, rank: Rank) -> Outlook {
        let mut outlook = upkeep::outlook::outlook(&self.store, unsent, rank);
        if self.jobs.retention.is_losing(&self.store, unsent, rank) {
            outlook.room_bytes = 0;
        }
        outlook
    }

    pub fn partition(&self, number: PartitionNumber) -> Option<PartitionView<'_>> {
        self.store.partition(number)
    }

    /// Partitions of which something is quarantined, or could not be read, in order of number.
    pub fn damaged(&self) -> impl Iterator<Item = PartitionNumber> {
        let all = self.store.partitions().iter();
        all.filter(|(_, partition)| partition.is_damaged()).map(|(&number, _)| number)
    }

    /// The partitions that are known, in order of number.
    pub fn partitions(&self) -> impl Iterator<Item = (PartitionNumber, RetentionClass)> {
        self.store.partitions().iter().map(|(&number, partition)| (number, partition.lane))
    }

    /// Adds a batch to the open commit group. The base offset must be the log end offset.
    pub fn append(&mut self, now: Time, append: Append) -> Result<(), AppendError> {
        self.store.append(now, append)
    }

    /// Like [`Log::append`], but requests no commit before `flush_by`. The batch is part of the
    /// next commit, whatever causes that, so it is durable as soon as any later batch is.
    pub fn append_lazily(&mut self, flush_by: Time, append: Append) -> Result<(), AppendError> {
        self.store.append_lazily(flush_by, append)
    }

    /// Brings forward the commit of the batches that were appended lazily, if there are any.
    pub fn flush_by(&mut self, time: Time) {
        self.store.flush_by(time);
    }

    /// When the commit in flight began, or else when the last one became durable.
    pub fn committed_at(&self) -> Time {
        self.store.committed_at()
    }

    /// Whether batches of so many bytes may find no room behind a backlog of pending ones. This
    /// ends by itself, when less than a group is pending.
    pub fn is_too_busy_for(&self, bytes: usize) -> bool {
        self.store.is_too_busy_for(bytes)
    }

    /// Orders writes: after a power cut, recovery never finds records that are appended from now on
    /// without those that were appended to partitions of [`RetentionClass::Meta`] before. By
    /// default it may: the lanes of a commit are separate writes, and the meta lane comes last.
    pub fn write_meta_first(&mut self) {
        self.store.write_meta_first();
    }

    /// Logs a new log start offset (DeleteRecords); durable with the next group, also where what is
    /// below has expired already and was to be logged when there is something else to write. Above
    /// the durable end, or below the log start, it is moved there.
    pub fn trim(&mut self, now: Time, number: PartitionNumber, log_start: Offset) {
        self.store.trim(now, number, log_start);
    }

    /// Ends a partition at `to`, where a batch begins; it is on flash with the next group, before
    /// what is appended from now on. Below the log start it is moved there; at or beyond the end
    /// there is nothing to do. What is in memory only is not cut in two: the partition then ends
    /// where the batch begins that holds `to`.
    ///
    /// Below the high watermark ([`Log::set_high_watermark`]), compaction may have removed records
    /// in favour of newer ones that are truncated now.
    pub fn truncate(&mut self, now: Time, number: PartitionNumber, to: Offset) {
        let from = self.store.truncate(now, number, to);
        self.truncated(now, number, from);
    }

    /// Discards all records of a partition, which then begins at `start`. Its durable end does not
    /// move beyond the old one before that is durable: recovery may bring the old end back.
    pub fn restart_at(&mut self, now: Time, number: PartitionNumber, start: Offset) {
        let from = self.store.restart_at(now, number, start);
        self.truncated(now, number, from);
    }

    fn truncated(&mut self, now: Time, number: PartitionNumber, from: Option<Offset>) {
        from.into_iter().for_each(|from| self.jobs.truncated(number, from));
        self.dispatch(now);
    }

    /// Sets the high watermark: compaction and retention leave alone what lies above, as it may be
    /// truncated. Until it is set, everything that is durable is final.
    pub fn set_high_watermark(&mut self, number: PartitionNumber, high_watermark: Offset) {
        self.store.set_high_watermark(number, high_watermark);
    }

    /// Puts batches and holes in the place of what a partition has lost; [`Event::Replaced`] says
    /// that they are durable. One part of a partition at a time.
    pub fn replace(
        &mut self,
        now: Time,
        number: PartitionNumber,
        replacements: Vec<Replacement>,
    ) -> Result<Ticket, ReplaceError> {
        let ticket = self.store.replace(now, number, replacements, RewriteReason::Repair)?;
        self.jobs.rewritten(&self.store, number);
        Ok(ticket)
    }

    /// Drops these partitions, because their topics were deleted, and no others. Those that the log
    /// does not have are passed over.
    pub fn drop_partitions(&mut self, now: Time, numbers: &[PartitionNumber]) {
        self.store.drop_partitions(now, numbers);
        numbers.iter().for_each(|&number| self.jobs.dropped(number));
    }

    /// Returns the partitions that have records and that `is_named` does not know. They are kept
    /// until a deletion names them; only when the disk budget runs out may their oldest records
    /// expire. For the end of recovery, so that the owner can warn the operator.
    pub fn keep_unnamed(
        &mut self,
        is_named: impl Fn(PartitionNumber) -> bool,
    ) -> Vec<PartitionNumber> {
        self.store.keep_unnamed(is_named)
    }

    /// Record batches from an offset on: see [`FetchSpec`].
    pub fn fetch(&mut self, spec: FetchSpec) -> Result<Answer<Batches>, FetchError> {
        self.store.fetch(spec)
    }

    /// The first record whose timestamp is at least this.
    pub fn find_timestamp(
        &mut self,
        number: PartitionNumber,
        timestamp: i64,
    ) -> Result<Answer<Option<TimestampHit>>, FetchError> {
        self.store.find_timestamp(number, timestamp)
    }

    /// The last leader epoch that is at most this, and where it ends (OffsetForLeaderEpoch).
    pub fn epoch_end(
        &self,
        number: PartitionNumber,
        epoch: LeaderEpoch,
    ) -> Option<(LeaderEpoch, Offset)> {
        self.store.partitions().get(&number)?.epoch_end(epoch)
    }

    /// Asks the driver to decompress a batch that is no part of the log yet; the answer is an
    /// [`Event::Unpacked`]. Batches take turns.
    pub fn unpack(&mut self, batch: Bytes, bytes_max: usize) -> Ticket {
        self.store.unpack(batch, bytes_max)
    }

    /// Applies retention; to be called from time to time. `wall` is what the wall clock shows,
    /// right or wrong, if that is known: that it jumped is logged, and nothing expires by it.
    pub fn expire(&mut self, now: Time, wall: Option<WallTime>) {
        self.jobs.expire(now, &mut self.store, wall);
        self.dispatch(now);
    }

    /// Bounds the producers and aborted transactions of all partitions together.
    pub fn limit_producers(&mut self, memory: crate::limits::Memory) {
        self.store.limit_producers(memory);
    }

    /// Determines which offsets are lost around a failed read; [`Event::Probed`] reports the end.
    /// Does nothing if that is under way, or if no read failed.
    pub fn probe(&mut self, number: PartitionNumber) {
        self.jobs.prober.begin(&mut self.store, number);
    }

    /// Begins to scrub, or ends it.
    pub fn set_scrub(&mut self, now: Time, plan: Option<ScrubPlan>) {
        self.jobs.scrub.set_plan(now, &self.store, plan);
    }

    /// Sets the card's endurance, if known, and its wear so far. Before that, flushes are not
    /// limited by it.
    pub fn set_upkeep(&mut self, now: Time, upkeep: Upkeep) {
        self.set_scrub(now, upkeep.scrub);
        self.jobs.set_card(now, &mut self.store, upkeep.card, upkeep.life);
    }

    /// Starts no cleaning and no compaction any more, so that the log becomes idle. The next
    /// restart goes on with them.
    pub fn wind_down(&mut self) {
        self.jobs.winding_down = true;
    }

    /// No partition ever had a transaction: none has to be read for them.
    pub fn forget_transactions(&mut self) {
        self.store.end_transaction_reading();
    }

    /// Other files have filled the disk, or made room again. Meanwhile user data is rejected, and
    /// nothing is relocated.
    pub fn set_disk_full(&mut self, full: bool) {
        self.store.set_disk_full(full);
    }

    /// Asks for a checkpoint in the next group: at a clean stop.
    pub fn checkpoint(&mut self, now: Time) {
        self.store.checkpoint(now);
    }

    /// Bytes of frames that wait for the next commits, all in memory.
    pub fn pending_bytes(&self) -> usize {
        self.store.pending_bytes()
    }

    /// Whether nothing is waiting for the disk.
    pub fn is_idle(&self) -> bool {
        self.store.is_idle()
    }

    /// Retention time as a date, in milliseconds since 1970. It advances while the gateway runs,
    /// whatever happens to the wall clock. `None` until the wall clock was seen once.
    pub fn date_ms(&self) -> Option<i64> {
        self.store.clock().date_ms()
    }

    /// What a copy of the log has to hold: see [`SlotUse`].
    pub fn slot_uses(&self) -> Vec<SlotUse> {
        self.store.slot_uses()
    }

    /// Whether what was read of a slot meanwhile is of that use.
    pub fn has_slot_use(&self, slot: u32, seg_seq: u64) -> bool {
        self.store.has_slot_use(slot, seg_seq)
    }

    pub fn stats(&self) -> Stats {
        let mut stats = self.store.stats();
        self.jobs.add_stats(&self.store, &mut stats);
        stats
    }
}
