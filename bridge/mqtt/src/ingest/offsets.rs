//! The names, end offsets and counts of the partitions that records are produced to.

use super::{Ingest, PartitionHandle, TopicNumber};
use std::time::Instant;
use weir_protocol::types::TopicId;

impl Ingest {
    /// Returns the partitions of a topic, or none if it is not open yet.
    pub fn partitions_of(
        &self,
        topic: TopicNumber,
    ) -> impl Iterator<Item = PartitionHandle> + use<'_> {
        self.topics[topic.0].partitions.iter().copied().map(PartitionHandle::new)
    }

    /// Topic and index of a partition.
    pub fn name(&self, handle: PartitionHandle) -> (&str, i32) {
        let partition = &self.partitions[handle.index()];
        (&self.topics[partition.topic].spec.name, partition.index)
    }

    /// The id that a partition's topic had when it was last opened.
    pub fn topic_id(&self, handle: PartitionHandle) -> TopicId {
        self.topics[self.partitions[handle.index()].topic].id
    }

    /// Returns the lowest offset that an unacknowledged record can have.
    pub fn end(&self, handle: PartitionHandle) -> i64 {
        self.partitions[handle.index()].end
    }

    /// Returns the end offset of the records that the node has accepted. Records from
    /// [`Ingest::end`] onward may be waiting for a lazy flush.
    pub fn accepted_end(&self, handle: PartitionHandle) -> i64 {
        self.partitions[handle.index()].accepted_end
    }

    /// Returns the number of records pushed to a partition since startup. They complete in order,
    /// and [`Ingest::done`] counts the completed ones.
    pub fn pushed(&self, handle: PartitionHandle) -> u64 {
        self.partitions[handle.index()].pushed
    }

    /// Whether a record that was pushed to a partition has not completed yet.
    pub fn has_pending(&self, handle: PartitionHandle) -> bool {
        self.done(handle) < self.pushed(handle)
    }

    /// The time at which a partition's oldest pending record was pushed.
    pub fn waiting_since(&self, handle: PartitionHandle) -> Option<Instant> {
        self.partitions[handle.index()].waiting_since()
    }

    pub fn done(&self, handle: PartitionHandle) -> u64 {
        let partition = &self.partitions[handle.index()];
        partition.pushed.saturating_sub(partition.records_waiting() as u64)
    }
}
