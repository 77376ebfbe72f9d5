//! Log start offsets and arrival times, which are written along with other commits.

use crate::api::Event;
use crate::faults::Fault;
use crate::policy::RetentionClass;
use crate::store::index::eviction::Reach;
use crate::store::index::partition::Partition;
use crate::store::layout::arrivals;
use crate::store::layout::arrivals::Mark;
use crate::store::writer::pending::Pending;
use crate::store::{Phase, Store};
use alloc::vec::Vec;
use bytes::Bytes;
use weir_protocol::types::{Offset, PartitionNumber, Time};

/// The minimum interval between writes of arrival times. They never cause a commit.
const ARRIVALS_EVERY_MS: i64 = 5 * 60_000;

/// An upper bound on the encoded size of one partition's newest mark, and of a frame's prefix.
const NEWEST_BYTES_MAX: usize = 32;

/// The longest that a new log start offset waits to share a commit with other data.
const UNLOGGED_MS_MAX: i64 = 3_600_000;

impl Store {
    pub fn trim(&mut self, now: Time, number: PartitionNumber, log_start: Offset) {
        if !matches!(self.phase, Phase::Running) {
            return;
        }
        let Some(partition) = self.partitions.get_mut(&number) else { return };
        let deleted = log_start.min(partition.durable_end);
        if deleted > partition.eviction.durable_deleted() {
            partition.eviction.delete_below(deleted);
            partition.set_log_start(deleted.max(partition.log_start));
            // Use the meta lane: after recovery the data lanes have no open slots, and on a full
            // disk each would take one from the reserve. The trimmed records are already durable,
            // so the order of lanes in a commit does not matter.
            self.writer.push(now, RetentionClass::Meta, Pending::log_start(number, partition));
        }
    }

    /// Deletes the records below an offset, because their retention has ended.
    pub fn expire(&mut self, now: Time, number: PartitionNumber, log_start: Offset) {
        self.partitions.entry(number).and_modify(|it| it.eviction.delete_below(log_start));
        self.evict(now, number, log_start);
    }

    /// Advances a log start offset on this replica alone. The next commit persists it; after an
    /// earlier restart, the records are simply removed again. A commit is requested only if free
    /// slots are low, because it frees some.
    pub fn evict(&mut self, now: Time, number: PartitionNumber, log_start: Offset) {
        let Some(partition) = self.partitions.get_mut(&number) else { return };
        let log_start = log_start.max(partition.log_start);
        partition.set_log_start(log_start);
        if self.faults.has(Fault::SpreadEviction) {
            partition.eviction.delete_below(log_start);
        }
        self.emit(Event::Trimmed { partition: number, log_start });
        if self.expired.is_empty() {
            self.expired_since_ms = self.clock.open_ms;
        }
        self.expired.insert(number);
        if self.space.free() <= self.space.low() {
            self.writer.wake(now);
        }
    }

    pub fn set_peak(&mut self, number: PartitionNumber, peak: Reach) {
        self.partitions.entry(number).and_modify(|it| it.eviction.set_peak(peak));
    }

    /// Repeats the log starts that a checkpoint cannot hold in full.
    pub(super) fn log_evicted(&mut self, now: Time) {
        let all = self.partitions.iter();
        for (&number, partition) in all.filter(|(_, it)| it.eviction.deleted() < it.log_start) {
            self.writer.push(now, RetentionClass::Meta, Pending::log_start(number, partition));
        }
    }

    /// Requests a commit if new log starts have waited for [`UNLOGGED_MS_MAX`], so that a restart
    /// does not serve expired records for longer.
    pub fn log_overdue(&mut self, now: Time) {
        let unlogged_ms = self.clock.open_ms - self.expired_since_ms;
        if !self.expired.is_empty() && unlogged_ms >= UNLOGGED_MS_MAX {
            self.writer.wake(now);
        }
    }

    /// Adds new log start offsets and arrival times to the commit that is being closed. A log start
    /// goes into its partition's lane if that has a group with space, and otherwise into the meta
    /// lane.
    pub(super) fn log_expired(&mut self, now: Time) {
        for number in core::mem::take(&mut self.expired) {
            let Some(partition) = self.partitions.get(&number) else { continue };
            let Partition { lane, log_start, log_start_durable, eviction, .. } = *partition;
            if log_start > log_start_durable || eviction.deleted() > eviction.durable_deleted() {
                let (frame, writer) = (Pending::log_start(number, partition), &mut self.writer);
                let fits =
                    writer.lanes[lane as usize].has_space_for(&self.geometry, frame.body.len());
                writer.push(now, if fits { lane } else { RetentionClass::Meta }, frame);
            }
        }
        self.log_arrivals(now);
    }

    /// Adds an arrival mark at the log end of each partition that has records.
    pub fn note_arrivals(&mut self, now: Time) {
        self.clock.advance(now);
        let open_ms = self.clock.open_ms;
        for partition in self.partitions.values_mut() {
            if partition.log_end > partition.log_start {
                partition.arrivals.note(Mark { open_ms, end: partition.log_end });
            }
        }
    }

    /// Adds the newest arrival times, if they are due, to a group of the commit that is being
    /// closed.
    pub(super) fn log_arrivals(&mut self, now: Time) {
        self.clock.advance(now);
        let due = self.arrivals_logged_ms.saturating_add(ARRIVALS_EVERY_MS);
        if self.clock.open_ms < due {
            return;
        }
        let bytes = NEWEST_BYTES_MAX * (1 + self.partitions.len());
        let has_space = |lane: &RetentionClass| {
            self.writer.lanes[*lane as usize].has_space_for(&self.geometry, bytes)
        };
        let Some(lane) = RetentionClass::ALL.into_iter().find(has_space) else { return };
        self.arrivals_logged_ms = self.clock.open_ms;
        for body in self.arrivals_to_log(false) {
            self.writer.push(now, lane, Pending::arrivals(body));
        }
    }

    /// Encodes arrival times as frame bodies: all marks if `all` is set, for a checkpoint, and
    /// otherwise the newest mark of each partition with new records.
    pub(super) fn arrivals_to_log(&mut self, all: bool) -> Vec<Bytes> {
        let clock = self.clock.stored();
        let mut frames = arrivals::Frames::new(&clock, self.geometry.slot_bytes as usize / 8);
        for (&number, partition) in &mut self.partitions {
            let arrivals = &mut partition.arrivals;
            let newest = Mark { open_ms: clock.open_ms, end: partition.log_end };
            let is_newer = arrivals.marks.last().is_none_or(|last| last.end < newest.end);
            let newest =
                Some(newest).filter(|_| partition.log_end > partition.log_start && is_newer);
            let is_news = newest.is_some_and(|newest| newest.end > arrivals.logged);
            let before = if all { &arrivals.marks[..] } else { &[] };
            if is_news || !before.is_empty() {
                frames.put(number, before.iter().copied().chain(newest));
                arrivals.logged = partition.log_end;
            }
        }
        frames.finish()
    }
}
