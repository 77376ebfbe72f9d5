//! The part of [`Log`] with which one replica copies another.

use crate::Log;
use crate::api::{Age, Batches, FetchError, FetchSpec, ReadOutcome};
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::Range;
use weir_protocol::types::{LeaderEpoch, Offset, PartitionNumber, Time};

impl Log {
    /// Like [`Log::fetch`], but returns packs as they are, for [`Log::append`] on another replica.
    /// A result has either packs or batches.
    pub fn fetch_for_replica(
        &mut self,
        spec: FetchSpec,
    ) -> Result<ReadOutcome<Batches>, FetchError> {
        self.store.fetch_for_replica(spec)
    }

    /// The ages of the records at these offsets, oldest first. Recent records have none.
    pub fn ages(&self, number: PartitionNumber, offsets: Range<Offset>) -> Vec<Age> {
        self.store.ages(number, offsets)
    }

    /// Applies another replica's [`Log::ages`] to the records that were just appended.
    pub fn learn_ages(&mut self, now: Time, number: PartitionNumber, ages: &[Age]) {
        self.store.learn_ages(now, number, ages);
    }

    /// Adopts the sequences that another replica's producers had at this log's end. Appending a
    /// pack makes the log forget its own.
    pub fn adopt_sequences(&mut self, now: Time, number: PartitionNumber, sequences: Bytes) {
        self.store.adopt_sequences(now, number, sequences);
    }

    /// Like [`Log::restart_at`], at the log start of a replica that has evicted the records from
    /// `evicted.start` on.
    pub fn restart_after(&mut self, now: Time, number: PartitionNumber, evicted: Range<Offset>) {
        self.restart_at(now, number, evicted.end);
        self.store.note_evicted(now, number, evicted.start);
    }

    /// The leader epoch of the record at an offset, even if that has been evicted.
    pub fn epoch_at(&self, number: PartitionNumber, offset: Offset) -> Option<LeaderEpoch> {
        self.store.partitions().get(&number)?.epoch_at(offset)
    }

    /// Whether appending would fill the log with records that it could still pack. That clears by
    /// itself.
    pub fn is_packing_outrun(&self) -> bool {
        self.jobs.is_packing_outrun(&self.store)
    }
}
