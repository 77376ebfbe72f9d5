//! The names, end offsets and counts of the partitions that records are produced to.

use super::{Ingest, Kind, PartitionHandle, TopicNumber};
use std::time::Instant;
use weir_protocol::local::{GATEWAYS_TOPIC, RETAINED_TOPIC, SESSIONS_PREFIX};
use weir_protocol::types::{MQTT_DELIVERY, TopicId};

/// The gateway's own topics, each with one partition. They are opened at the start.
#[derive(Debug, Default)]
pub(super) struct Internal {
    pub sessions: TopicNumber,
    pub retained: TopicNumber,
    pub notices: TopicNumber,
    pub log: TopicNumber,
}

impl Ingest {
    /// Registers the gateway's own topics. Entries of the delivery log expire after `retention_ms`.
    pub fn add_internal_topics(&mut self, retention_ms: i64) {
        let sessions = format!("{SESSIONS_PREFIX}{}", self.node().0);
        // A request lists its topics in this order, so a retained copy precedes its message.
        self.internal = Internal {
            sessions: self.topic(&sessions, 1, Kind::Compacted),
            retained: self.topic(RETAINED_TOPIC, 1, Kind::Compacted),
            notices: self.topic(GATEWAYS_TOPIC, 1, Kind::Compacted),
            log: self.topic(MQTT_DELIVERY, 1, Kind::Expiring { retention_ms }),
        };
        // After a reload, the topic is known already.
        self.topics[self.internal.log.0].spec.kind = Kind::Expiring { retention_ms };
    }

    /// The settings with which the delivery log is opened.
    pub fn log_spec(&self) -> super::TopicSpec {
        self.spec(self.internal.log)
    }

    pub fn internal_topics(&self) -> [TopicNumber; 4] {
        let Internal { sessions, retained, notices, log } = self.internal;
        [sessions, retained, notices, log]
    }

    pub fn sessions(&self) -> PartitionHandle {
        self.only_partition(self.internal.sessions)
    }

    pub fn retained(&self) -> PartitionHandle {
        self.only_partition(self.internal.retained)
    }

    pub fn notices(&self) -> PartitionHandle {
        self.only_partition(self.internal.notices)
    }

    pub fn log(&self) -> PartitionHandle {
        self.only_partition(self.internal.log)
    }

    fn only_partition(&self, topic: TopicNumber) -> PartitionHandle {
        self.partitions_of(topic).next().expect("it was opened at the start")
    }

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
