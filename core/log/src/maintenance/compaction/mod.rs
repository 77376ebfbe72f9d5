//! Key compaction: selects the next partition and drives its job.
//!
//! Partitions are compacted one at a time, dirtiest first. A partition is due if
//! `min.cleanable.dirty.ratio` of its bytes (and at least [`DIRTY_BYTES_MIN`]) have never been
//! compacted, or if its oldest uncompacted record has waited for `max.compaction.lag.ms`. Each step
//! handles 256 KiB or one batch, and after 256 KiB of frames the job waits until they are durable.
//! Other commits are therefore barely delayed, and a power cut leaves the partition compacted up to
//! some offset.
//!
//! When free slots are low, a lower ratio is enough: see [`Urgency`]. `min.compaction.lag.ms`
//! always applies.
//!
//! Lags and tombstone ages are measured from a record's arrival, by the retention clock. Tombstones
//! are kept until the wall clock has been seen once, because their delete horizon is a date.
//! Compaction progress is stored only in checkpoints; progress lost in a power cut is read again
//! but not rewritten.

mod job;
mod map;

use crate::api::{CodecError, FetchError, ReplaceError};
use crate::maintenance::compaction::job::Job;
use crate::maintenance::compaction::map::OffsetMap;
use crate::maintenance::rewrite::{Request, Response, Task};
use crate::policy::{Compaction, RetentionClass};
use crate::stats::CompactionStats;
use crate::store::Store;
use crate::store::index::partition::Partition;
use crate::store::replace::CompactionStart;
use alloc::boxed::Box;
use weir_protocol::small::SmallMap;
use weir_protocol::types::{Offset, PartitionNumber};

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

/// Compacting less is not worth the flushes.
const DIRTY_BYTES_MIN: u64 = 64 << 10;

/// Bytes appended to compacted partitions that trigger a check ahead of the owner's periodic one.
const FRESH_BYTES: u64 = 1 << 20;

/// The dirty ratio, in thousandths, below which even a full log does not compact. It would rewrite
/// a partition repeatedly for little gain.
const URGENT_RATIO_MIN: u64 = 60;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Urgency {
    /// The topic's configs decide.
    Usual,
    /// The log needs space, so [`URGENT_RATIO_MIN`] is enough, however small the partition.
    Urgent,
    /// Internal topics are out of space. Only they are compacted, regardless of their estimated
    /// dirty ratio, and only if they are small enough not to need a spare slot.
    Internal,
}

#[derive(Debug, Default)]
pub struct Compactor {
    job: Option<Box<Job>>,
    /// Whether the job's last replacements are not durable yet.
    is_writing: bool,
    /// A finished job whose progress has not been recorded yet.
    ended: Option<Box<Job>>,
    started: CompactionStart,
    is_internal: bool,
    /// The partition's end when the job began.
    end_at_start: Offset,
    /// The end offsets of partitions that had nothing to compact. They are skipped until they grow.
    fruitless: SmallMap<PartitionNumber, Offset>,
    /// Bytes appended to compacted partitions since the last check.
    fresh_bytes: u64,
    /// The free slots and the next `seg_seq` when a job last ended for lack of space. No job starts
    /// until they change or retention is applied.
    no_space_at: Option<(u32, u64)>,
    pub stats: CompactionStats,
}

impl Compactor {
    pub fn is_idle(&self) -> bool {
        self.job.is_none()
    }

    /// Whether the running job is one that [`Urgency::Internal`] would start.
    pub fn is_internal(&self) -> bool {
        self.job.is_some() && self.is_internal
    }

    pub fn number(&self) -> Option<PartitionNumber> {
        self.job.as_ref().map(|job| job.number)
    }

    /// Counts bytes appended to compacted partitions. Returns whether a check is due.
    pub fn note_fresh(&mut self, bytes: u64) -> bool {
        self.fresh_bytes += bytes;
        self.fresh_bytes >= FRESH_BYTES
    }

    /// Handles a truncation by aborting a job that has read the truncated records.
    pub fn truncated(&mut self, number: PartitionNumber, from: Offset) {
        self.fruitless.remove(&number);
        if let Some(job) = self.job.as_mut().filter(|job| job.number == number)
            && job.end() > from
        {
            job.abort();
            self.end_at_start = Offset(-1);
        }
    }

    /// Handles the deletion of a partition. Returns whether that ended the running job.
    pub fn dropped(&mut self, number: PartitionNumber) -> bool {
        self.fruitless.remove(&number);
        let awaited = self.is_writing && self.number() == Some(number);
        if awaited {
            self.job = None;
            self.is_writing = false;
        }
        awaited
    }

    /// Lets a job start even if the last one found no space.
    pub fn recheck(&mut self) {
        self.no_space_at = None;
    }

    /// The dirty bytes of all partitions that urgent compaction would work on.
    pub fn backlog_bytes(&self, store: &Store) -> u64 {
        self.candidates(store, Urgency::Urgent).map(|(dirtiness, ..)| dirtiness.bytes).sum()
    }

    fn candidates(
        &self,
        store: &Store,
        urgency: Urgency,
    ) -> impl Iterator<Item = (Dirtiness, PartitionNumber, Compaction)> {
        let (clock, open_ms) = (store.clock().date_ms(), store.clock().open_ms);
        store.partitions().iter().filter_map(move |(&number, partition)| {
            let settings = partition.policy.cleanup.compact?;
            let fruitless = self.fruitless.get(&number) == Some(&partition.final_end());
            if fruitless && (settings.min_lag_ms == 0 || urgency != Urgency::Usual) {
                return None;
            }
            if urgency == Urgency::Internal && !is_small_internal(store, partition) {
                return None;
            }
            // Otherwise one compaction after another could keep `retention.bytes` from applying.
            if urgency == Urgency::Usual && partition.needs_measuring() {
                return None;
            }
            let dirtiness = partition.dirtiness(&settings, open_ms, urgency)?;
            let is_urgent = urgency != Urgency::Usual && dirtiness.ratio >= URGENT_RATIO_MIN;
            let is_due = is_urgent || partition.is_due(dirtiness, &settings, clock);
            is_due.then_some((dirtiness, number, settings))
        })
    }

    /// Starts a job for the partition that needs it most. Returns whether there is one.
    pub fn choose(&mut self, store: &Store, urgency: Urgency) -> bool {
        self.fresh_bytes = 0;
        if self.no_space_at == Some((store.space().free(), store.space().next_seg_seq)) {
            return false;
        }
        let (clock, open_ms) = (store.clock().date_ms(), store.clock().open_ms);
        let dirtiest =
            self.candidates(store, urgency).max_by_key(|(dirtiness, ..)| match urgency {
                Urgency::Usual => dirtiness.ratio,
                Urgency::Urgent | Urgency::Internal => dirtiness.bytes,
            });
        let Some((_, number, settings)) = dirtiest else { return false };
        let partition = &store.partitions()[&number];
        // The log start may lie inside a batch, all of whose records then go into the map.
        let dirty = partition.first_dirty();
        let from = if dirty > partition.log_start { dirty } else { Offset::ZERO };
        let map = OffsetMap::new(&store.geometry().store, partition.stable_end().0 - from.0);
        log::debug!("partition {}: compacting from {}", number.0, partition.first_dirty());
        let mut job = Job::new(number, partition, settings, map, (clock, open_ms));
        job.batch_bytes_max = job.batch_bytes_max.min(store.geometry().batch_bytes_max());
        job.part_bytes = store.move_bytes_max();
        self.job = Some(Box::new(job));
        self.is_internal = is_small_internal(store, partition);
        self.started = CompactionStart { date_ms: clock, appended_bytes: partition.appended_bytes };
        self.end_at_start = partition.final_end();
        true
    }

    /// Records the progress of a finished job. Returns whether it made any.
    pub fn end(&mut self, store: &mut Store) -> bool {
        let Some(job) = self.ended.take() else { return false };
        let Some(partition) = store.partitions().get(&job.number) else { return false };
        let progress = job.end() > partition.cleaned;
        store.note_compacted(job.number, job.end(), self.started);
        if let Some(bytes) = job.kept_bytes() {
            store.correct_runs(job.number, job.end(), bytes);
        }
        match progress {
            true => self.stats.jobs += 1,
            false => drop(self.fruitless.insert(job.number, self.end_at_start)),
        }
        progress
    }
}

impl Task for Compactor {
    fn next(&mut self, store: &Store) -> Request {
        let Some(job) = &mut self.job else { return Request::Nothing };
        let known = store.partitions().get(&job.number);
        let Some(partition) = known.filter(|one| one.policy.cleanup.compact.is_some()) else {
            self.job = None;
            return Request::Nothing;
        };
        let request = job.next(partition);
        let CompactionStats { read_bytes, removed_records, .. } = core::mem::take(&mut job.stats);
        self.stats.read_bytes += read_bytes;
        self.stats.removed_records += removed_records;
        (self.stats.map_keys, self.stats.map_keys_max) = job.map_keys();
        self.is_writing = matches!(request, Request::Replace(..));
        if let Request::Nothing = request {
            self.ended = self.job.take();
        }
        request
    }

    fn on_response(&mut self, store: &Store, response: Response) -> Request {
        self.is_writing = false;
        let Some(job) = &mut self.job else { return Request::Nothing };
        match response {
            Response::Batches(Ok(batches)) => job.feed(batches),
            Response::Batches(Err(FetchError::Damaged { until })) => job.skip(until),
            // The log start has advanced, and the job's next read starts there.
            Response::Batches(Err(FetchError::OutOfRange)) => {}
            Response::Batches(Err(FetchError::UnknownPartition | FetchError::Device)) => {
                self.job = None
            }
            // The batch is probably valid, so the next job must find it still dirty.
            Response::Repacked(Err(CodecError::NoMemory)) => self.job = None,
            Response::Repacked(batch) => job.repacked(batch.ok()),
            Response::Replaced(Err(ReplaceError::Full)) => {
                log::debug!("partition {}: compaction is waiting for free space", job.number.0);
                self.no_space_at = Some((store.space().free(), store.space().next_seg_seq));
                self.job = None;
            }
            Response::Replaced(Err(error)) => {
                log::warn!("partition {}: compaction failed: {error}", job.number.0);
                self.job = None;
            }
            Response::Replaced(Ok(_)) | Response::Index | Response::Slot(_) => {}
        }
        Request::Nothing
    }
}

fn is_small_internal(store: &Store, partition: &Partition) -> bool {
    partition.policy.lane == RetentionClass::Meta
        && partition.bytes <= 2 * u64::from(store.geometry().slot_bytes)
}

/// The part of a partition that has never been compacted and is old enough to be.
#[derive(Clone, Copy, Debug)]
struct Dirtiness {
    bytes: u64,
    /// Its share of the partition's bytes, in thousandths.
    ratio: u64,
}

impl Partition {
    fn first_dirty(&self) -> Offset {
        self.cleaned.max(self.log_start)
    }

    /// The first offset that `min.compaction.lag.ms` protects.
    fn young_from(&self, settings: &Compaction, open_ms: i64) -> Offset {
        match settings.min_lag_ms {
            0 => Offset(i64::MAX),
            lag_ms => self.arrivals.before(open_ms.saturating_sub(lag_ms)),
        }
    }

    fn dirtiness(
        &self,
        settings: &Compaction,
        open_ms: i64,
        urgency: Urgency,
    ) -> Option<Dirtiness> {
        let dirty = self.first_dirty();
        let young = self.young_from(settings, open_ms);
        let (mut dirty_bytes, mut dirty_bytes_max, mut bytes) = (0, 0, 0);
        for (index, run) in self.runs.iter().enumerate() {
            let end = self.run_end(index);
            bytes += u64::from(run.live_bytes(end, self.log_start));
            if dirty < end && end <= young {
                dirty_bytes += u64::from(run.live_bytes(end, dirty));
                dirty_bytes_max += u64::from(run.bytes);
            }
        }
        // The estimate by offsets is far too low for a run that starts with a large hole, and in a
        // full log no further run follows.
        let dirty_bytes = match urgency {
            Urgency::Usual => dirty_bytes,
            Urgency::Urgent => dirty_bytes.max(dirty_bytes_max.min(self.appended_bytes)),
            Urgency::Internal => dirty_bytes_max,
        };
        let ratio = (dirty_bytes * 1000).checked_div(bytes)?;
        (dirty_bytes > 0).then_some(Dirtiness { bytes: dirty_bytes, ratio })
    }

    /// Whether compaction is due according to the topic's configs.
    fn is_due(&self, dirtiness: Dirtiness, settings: &Compaction, clock: Option<i64>) -> bool {
        let enough = dirtiness.bytes >= DIRTY_BYTES_MIN
            && dirtiness.ratio >= u64::from(settings.dirty_ratio_per_mille);
        let waited = self
            .dirty_since
            .zip(clock)
            .is_some_and(|(since, clock)| clock.saturating_sub(since) >= settings.max_lag_ms);
        enough || waited
    }
}
