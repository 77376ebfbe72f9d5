//! The flash log: one sequential stream that holds everything that must survive a restart.
//!
//! [`Log`] is a state machine without I/O: [`Log::poll_io`] returns the disk operations to perform,
//! [`Log::done`] accepts their results, and [`Log::poll_event`] reports what happened. The driver
//! performs writes, flushes and zeroing in the order in which they were requested.
//!
//! Terms used throughout the log:
//! - A *slot* is a fixed-size region of the device, and the unit in which space is reused. A
//!   *segment* is the contents of a slot from opening until reuse; `seg_seq` identifies it.
//! - A *lane* is a sequence of slots for data with a similar lifetime. Each has one open slot.
//! - A *frame* is one change to one partition, usually a record batch. A *group* is a checksummed
//!   sequence of frames in one lane. A *commit* is one or more groups and their shared flush.
//! - A *run* is a range of a partition's offsets in one slot. The in-memory index is a list of
//!   runs.
//! - An *extent* is a contiguous sequence of one partition's frames. A sealed slot's *footer* lists
//!   its extents.
//! - A *hole* is a frame that marks offsets as having no records, for example after compaction.
//! - A *pack* is a frame that holds many batches in a compact form. Readers get the batches.
//! - A *checkpoint* is a copy of the index on flash. Recovery replays only the groups after it.
//!
//! | from the bottom up | |
//! |---|---|
//! | `api`, `policy`, `stats` | settings, requests, events and statistics |
//! | `replica` | the operations with which one replica copies another |
//! | `pack` | the format of packs |
//! | `store` | the data on flash, and how it is written, found and read |
//! | `maintenance` | background jobs: retention, cleaning, compaction, packing, repair |
//! | `inspect` | inspection and repair of a log that no node has open |

#![no_std]

extern crate alloc;
// Tests read the number of runs from the environment.
#[cfg(test)]
extern crate std;

mod api;
mod faults;
#[cfg(feature = "testing")]
pub mod flip;
pub mod inspect;
mod maintenance;
pub mod pack;
mod policy;
mod replica;
mod stats;
mod store;
#[cfg(test)]
mod tests;

pub use api::*;
#[cfg(feature = "faults")]
pub use faults::Fault;
pub use faults::Faults;
pub use policy::{Cleanup, Compaction, Hold, Policy, Rank, Retention, RetentionClass};
pub use stats::*;
pub use store::backup::SlotUse;
pub use store::writer::moves::MOVE_BYTES_MAX;

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use bytes::Bytes;
use maintenance::Jobs;
use store::Store;
use store::layout::frame::Truncation;
use store::writer::moves::RewriteReason;
use weir_protocol::holds::Outlook;
use weir_protocol::sensors::Sensors;
use weir_protocol::types::{LeaderEpoch, Offset, OpId, PartitionNumber, Time, WallTime};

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

    /// Chooses how recovery treats a failing device. Call it before any operation has completed.
    pub fn set_startup(&mut self, startup: Startup) {
        self.store.set_startup(startup);
    }

    /// The store's UUID. It changes when the device is formatted.
    pub fn store(&self) -> [u8; 16] {
        self.store.geometry().store
    }

    /// Returns the next disk operation to perform. Call it until it returns `None`.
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

    /// Whether [`Log::done`] has left an event for [`Log::poll_event`].
    pub fn has_events(&self) -> bool {
        !self.events.is_empty()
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

    /// The time at which [`Log::poll_io`] must be called if nothing else happens: the end of the
    /// flush window, or the next step of a background job.
    pub fn deadline(&self) -> Option<Time> {
        let due = self.store.closes_at().into_iter().chain(self.jobs.deadline(&self.store));
        due.min().filter(|_| self.store.is_running())
    }

    /// Registers a partition or changes its policy. Partitions found by recovery are already
    /// registered at [`Event::Ready`], with unlimited retention.
    pub fn set_partition(&mut self, number: PartitionNumber, policy: Policy) {
        if self.store.set_partition(number, policy) {
            // Apply a shorter retention or newly enabled compaction immediately.
            self.jobs.retention.recheck();
        }
    }

    /// Replaces the holds on a known partition. They are not stored, and do not restrict
    /// [`Log::trim`] or compaction.
    pub fn set_holds(&mut self, number: PartitionNumber, holds: Vec<Hold>) {
        self.store.set_holds(number, holds);
        self.jobs.holds_changed();
    }

    /// Estimates when a mirror's unsent records will be deleted, given its first unsent offset in
    /// each partition and the rank of its holds.
    pub fn outlook(&self, unsent: &BTreeMap<PartitionNumber, Offset>, rank: Rank) -> Outlook {
        let mut outlook = maintenance::outlook::outlook(&self.store, unsent, rank);
        if self.jobs.retention.is_losing(&self.store, unsent, rank) {
            outlook.room_bytes = 0;
        }
        outlook
    }

    pub fn partition(&self, number: PartitionNumber) -> Option<PartitionView<'_>> {
        self.store.partition(number)
    }

    /// Partitions with quarantined offsets or a failed read, in ascending order.
    pub fn damaged(&self) -> impl Iterator<Item = PartitionNumber> {
        let all = self.store.partitions().iter();
        all.filter(|(_, partition)| partition.is_damaged()).map(|(&number, _)| number)
    }

    /// All registered partitions with their lanes, in ascending order.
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

    /// Commits the pending batches without waiting for the flush budget, because a client cannot go
    /// on until they are durable. The flush cap still applies. Without a name, the commit may
    /// wait a few milliseconds for others.
    pub fn hurry(&mut self, now: Time, client: &str) {
        self.store.hurry(now, client);
    }

    /// Whether commits that are not hurried wait for a flush budget.
    pub fn has_budget(&self) -> bool {
        self.store.has_budget()
    }

    /// The causes of recent commits, each with a figure that is proportional to its wear.
    pub fn spenders(&self) -> impl Iterator<Item = (&Spender, u64)> {
        self.store.spenders().shares()
    }

    /// Brings forward the commit of the batches that were appended lazily, if there are any.
    pub fn flush_by(&mut self, time: Time) {
        self.store.flush_by(time);
    }

    /// The start time of the commit in flight, or else the time at which the last one became
    /// durable.
    pub fn committed_at(&self) -> Time {
        self.store.committed_at()
    }

    /// Whether appending this many bytes may fail because pending frames need the free slots, or
    /// may delete records that packing would make room for. Both clear by themselves.
    pub fn is_too_busy_for(&self, bytes: usize) -> bool {
        self.store.is_too_busy_for(bytes) || self.is_packing_outrun()
    }

    /// Adds a write barrier: recovery never finds records appended after this call without those
    /// appended earlier to [`RetentionClass::Meta`] partitions. Without it that is possible,
    /// because each lane of a commit is a separate write and the meta lane comes last.
    pub fn write_meta_first(&mut self) {
        self.store.write_meta_first();
    }

    /// Deletes the records below an offset (DeleteRecords), up to the durable end. Requests a
    /// commit even if the records have already expired and the new offset was only waiting to be
    /// written with other data.
    pub fn trim(&mut self, now: Time, number: PartitionNumber, log_start: Offset) {
        self.store.trim(now, number, log_start);
    }

    /// Truncates a partition to `to`, which should be a batch boundary. The truncation is written
    /// with the next group, ahead of any later append.
    ///
    /// An offset below the log start is raised to it, and one at or beyond the log end has no
    /// effect. A batch that is not durable yet is never split: the partition then ends at the base
    /// offset of the batch that contains `to`.
    ///
    /// Below the high watermark ([`Log::set_high_watermark`]), compaction may have removed records
    /// in favour of newer ones that are truncated now.
    pub fn truncate(&mut self, now: Time, number: PartitionNumber, to: Offset) {
        let from = self.store.truncate(now, number, to);
        self.truncated(now, number, from);
    }

    /// Discards all records of a partition and restarts it at `start`. The durable end does not
    /// pass its old value until the restart is durable, because recovery could restore the old end.
    pub fn restart_at(&mut self, now: Time, number: PartitionNumber, start: Offset) {
        let from = self.store.end_at(now, number, Truncation { end: start, restart: true });
        self.truncated(now, number, from);
    }

    fn truncated(&mut self, now: Time, number: PartitionNumber, from: Option<Offset>) {
        from.into_iter().for_each(|from| self.jobs.truncated(number, from));
        self.dispatch(now);
    }

    /// Sets the high watermark. Compaction and retention skip records above it, which may still be
    /// truncated. Until it is set, all durable records are final.
    pub fn set_high_watermark(&mut self, number: PartitionNumber, high_watermark: Offset) {
        self.store.set_high_watermark(number, high_watermark);
    }

    /// Restores lost offsets with the given batches and holes. [`Event::Replaced`] reports when
    /// they are durable. Each partition allows one replacement at a time.
    pub fn replace(
        &mut self,
        now: Time,
        number: PartitionNumber,
        replacements: Vec<Replacement>,
    ) -> Result<RequestId, ReplaceError> {
        let request_id = self.store.replace(now, number, replacements, RewriteReason::Repair)?;
        self.jobs.rewritten(&self.store, number);
        Ok(request_id)
    }

    /// Drops the partitions of deleted topics. Unknown numbers are ignored.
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

    /// Reads record batches; see [`FetchSpec`].
    pub fn fetch(&mut self, spec: FetchSpec) -> Result<ReadOutcome<Batches>, FetchError> {
        self.store.fetch(spec)
    }

    /// Like [`Log::fetch`], but each piece except the last may have several batches. With
    /// `sensors`, it leaves out other sensors' records that are packed, as if compaction had
    /// removed them.
    pub fn fetch_for_client(
        &mut self,
        spec: FetchSpec,
        sensors: Option<Sensors>,
    ) -> Result<ReadOutcome<Batches>, FetchError> {
        self.store.fetch_for_client(spec, sensors)
    }

    /// Finds the first record whose timestamp is at least `timestamp`.
    pub fn find_timestamp(
        &mut self,
        number: PartitionNumber,
        timestamp: i64,
    ) -> Result<ReadOutcome<Option<TimestampHit>>, FetchError> {
        self.store.find_timestamp(number, timestamp)
    }

    /// The largest leader epoch that is at most `epoch`, and its end offset (OffsetForLeaderEpoch).
    pub fn epoch_end(
        &self,
        number: PartitionNumber,
        epoch: LeaderEpoch,
    ) -> Option<(LeaderEpoch, Offset)> {
        self.store.partitions().get(&number)?.epoch_end(epoch)
    }

    /// Has the driver decompress a batch that has not been appended yet. [`Event::Unpacked`]
    /// delivers the result. Requests are queued.
    pub fn unpack(&mut self, batch: Bytes, bytes_max: usize) -> RequestId {
        self.store.unpack(batch, bytes_max)
    }

    /// Applies retention. Call it periodically. `wall` is the wall clock's reading, if available.
    /// It may be wrong: jumps are logged, and never cause records to expire.
    pub fn expire(&mut self, now: Time, wall: Option<WallTime>) {
        self.jobs.expire(now, &mut self.store, wall);
        self.dispatch(now);
    }

    /// Bounds the producers and aborted transactions of all partitions together.
    pub fn limit_producers(&mut self, memory: weir_protocol::limits::Memory) {
        self.store.limit_producers(memory);
    }

    /// Determines which offsets are lost around a failed read. [`Event::Probed`] reports
    /// completion. Does nothing if a probe is already running or no read has failed.
    pub fn probe(&mut self, number: PartitionNumber) {
        self.jobs.prober.begin(&mut self.store, number);
    }

    /// Starts the scrub, or stops it if `plan` is `None`.
    pub fn set_scrub(&mut self, now: Time, plan: Option<ScrubPlan>) {
        self.jobs.scrub.set_plan(now, &self.store, plan);
    }

    /// Sets the scrub plan, and the card's endurance and wear so far. Until this is called, the
    /// wear governor does not limit flushes.
    pub fn set_maintenance(&mut self, now: Time, maintenance: MaintenanceSettings) {
        self.jobs.configure(now, &mut self.store, maintenance);
    }

    /// Lets the log pack old batches from now on. Releases before cluster level 11 cannot read
    /// packs.
    pub fn start_packing(&mut self) {
        self.jobs.start_packing();
    }

    /// Whether half of the slots are in use, or fewer in a tiny log, so that packing must begin.
    pub fn needs_packing(&self) -> bool {
        let space = self.store.space();
        space.available() <= (space.count() / 2).max(space.tight() + 2)
    }

    /// Stops starting cleaning and compaction, so that the log becomes idle. They resume after the
    /// next restart.
    pub fn wind_down(&mut self) {
        self.jobs.winding_down = true;
    }

    /// Skips rebuilding transaction state, because no partition has ever had a transaction.
    pub fn forget_transactions(&mut self) {
        self.store.end_transaction_reading();
    }

    /// Reports whether other files have filled the disk. While it is full, user data is rejected
    /// and nothing is relocated.
    pub fn set_disk_full(&mut self, full: bool) {
        self.store.set_disk_full(full);
    }

    /// Reports whether the driver is holding back a write until the disk has space. Meanwhile all
    /// appends are rejected, except to the reserved partitions, and recovery does not wait for its
    /// own writes.
    pub fn set_blocked(&mut self, now: Time, blocked: bool) {
        self.store.set_blocked(now, blocked);
        self.dispatch(now);
    }

    /// Whether nothing can become durable, because the log is fenced or its writes are blocked.
    pub fn is_read_only(&self) -> bool {
        self.store.is_read_only()
    }

    /// The bytes that were read from the device for fetches, and not for the log's own jobs.
    pub fn fetched_bytes(&self) -> u64 {
        self.jobs.fetched_bytes()
    }

    /// The start time of the commit in flight.
    pub fn committing_since(&self) -> Option<Time> {
        self.store.committing_since()
    }

    /// Requests a checkpoint with the next commit, for a clean shutdown.
    pub fn checkpoint(&mut self, now: Time) {
        self.store.checkpoint(now);
    }

    /// Bytes of frames that are buffered in memory for the next commits.
    pub fn pending_bytes(&self) -> usize {
        self.store.pending_bytes()
    }

    /// Whether no disk operation is pending.
    pub fn is_idle(&self) -> bool {
        self.store.is_idle()
    }

    /// The retention clock as a date, in milliseconds since 1970. It advances while the gateway
    /// runs, regardless of the wall clock. `None` until the wall clock has been read once.
    pub fn date_ms(&self) -> Option<i64> {
        self.store.clock().date_ms()
    }

    /// The regions that a backup must copy; see [`SlotUse`].
    pub fn slot_uses(&self) -> Vec<SlotUse> {
        self.store.slot_uses()
    }

    /// Whether a slot still holds segment `seg_seq`, so that data just read from it is valid.
    pub fn has_slot_use(&self, slot: u32, seg_seq: u64) -> bool {
        self.store.has_slot_use(slot, seg_seq)
    }

    /// The history of each topic that is not compacted, by [`Policy::topic`].
    pub fn histories(&self) -> BTreeMap<PartitionNumber, HistoryStats> {
        maintenance::history::by_topic(&self.store, self.store.stats().packing)
    }

    pub fn stats(&self) -> Stats {
        let mut stats = self.store.stats();
        self.jobs.add_stats(&self.store, &mut stats);
        stats
    }
}
