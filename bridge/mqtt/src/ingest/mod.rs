//! Batches records into Produce requests, and reports when each record is durable.
//!
//! MQTT connections, sources and sessions push records directly into the open batch of their
//! partition, along with an [`AckToken`] that identifies the sender. Nothing is copied or queued
//! before that, and there is no linger timer: batches are sent when the callers have nothing more
//! to push, so records that arrive together are sent together. [`Ingest`] itself performs no I/O.
//!
//! There is one request queue for each gateway that leads partitions; the first is the local one. A
//! partition's batches go to one broker at a time, and switch only when none is in flight.

mod brokers;
mod deferred;
mod hurry;
mod local;
mod memory;
mod offsets;
mod opening;
mod outage;
mod pace;
mod partition;
mod patience;
mod rebuild;
mod request;
mod sealed;
mod size_limit;
mod token;
pub(crate) mod topics;

pub(crate) use brokers::LOCAL;
use brokers::{BrokerQueue, Sent};
use bytes::Bytes;
use deferred::Deferred;
use local::Local;
pub(crate) use local::stamp_of;
pub(crate) use memory::QUEUED_BYTES_MAX;
use memory::QueueMemory;
use offsets::Internal;
use opening::Topic;
pub(crate) use opening::{Kind, PartitionMetadata, TopicMetadata, TopicSpec};
use outage::Outage;
use partition::{Home, Partition};
use std::collections::HashMap;
use std::time::{Duration, Instant};
pub(crate) use token::{AckToken, Outcome, Part};
use weir_client::headers::LOCAL_TO;
use weir_client::{partition_of_key, without_size};
use weir_protocol::batch::ProducerStamp;
use weir_protocol::error::ErrorCode;
use weir_protocol::haste::Haste;
use weir_protocol::local::RECORDS;
use weir_protocol::types::NodeId;
use weir_protocol::wire::{Frame, decode_response, produce};

/// Time for which new sessions are rejected after the node reports that its storage is full.
const FULL_FOR: Duration = Duration::from_secs(1);

/// Size at which no further batch is added to a Produce request. Its batches are in memory twice
/// while it is encoded.
const REQUEST_BYTES: usize = 2 << 20;

const PRODUCE_VERSION: i16 = 11;

/// A record to append to a batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Record<'a> {
    /// Milliseconds since 1970.
    pub timestamp: i64,
    pub key: &'a [u8],
    pub value: Option<&'a [u8]>,
    pub headers: &'a [(&'a str, Option<&'a [u8]>)],
}

/// Index of a topic in an [`Ingest`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TopicNumber(usize);

/// Index of a partition in an [`Ingest`], unique across topics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PartitionHandle(u32);

impl PartitionHandle {
    fn new(index: usize) -> PartitionHandle {
        PartitionHandle(index as u32)
    }

    fn index(self) -> usize {
        self.0 as usize
    }
}

#[derive(Debug, Default)]
pub(crate) struct Ingest {
    topics: Vec<Topic>,
    by_name: HashMap<String, TopicNumber>,
    partitions: Vec<Partition>,
    /// Request queues, starting with the local gateway's.
    brokers: Vec<BrokerQueue>,
    /// Partitions that are backing off.
    paused: Vec<usize>,
    to_open: Vec<TopicNumber>,
    /// Fallback topic for the records of unusable topics.
    default: Option<TopicNumber>,
    internal: Internal,
    transferred_count: u64,
    /// Topics that need a leader lookup.
    leader_lookups: Vec<TopicNumber>,
    correlation_id: i32,
    producer: ProducerStamp,
    memory: QueueMemory,
    /// Partitions whose last records were sent lazily, and may not be durable yet.
    unflushed: Vec<usize>,
    /// Records that are deferred until others are durable.
    deferred: Deferred,
    full_until: Option<Instant>,
    outage: Outage,
    local: Local,
}

/// The results of a Produce response, apart from the outcomes of its records.
#[derive(Debug, Default)]
pub(crate) struct ProduceResult {
    /// Creation time and record count of each batch that became durable.
    pub durable: Vec<(Instant, usize)>,
    pub left_out: Vec<LeftOut>,
}

/// A record whose value was dropped because it exceeds the topic's size limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LeftOut {
    pub mqtt_topic: String,
    /// Size of the dropped value.
    pub bytes: usize,
    pub topic: String,
}

impl Ingest {
    /// Creates the producer of gateway `node`, with a producer id that the gateway allocated.
    pub fn new(node: NodeId, producer_id: i64, producer_epoch: i16) -> Ingest {
        let producer =
            ProducerStamp { producer_id, producer_epoch, base_sequence: 0, transactional: false };
        Ingest { producer, brokers: vec![BrokerQueue::new(node)], ..Ingest::default() }
    }

    /// Whether the node recently reported that its storage is full.
    pub fn is_full(&self, now: Instant) -> bool {
        self.full_until.is_some_and(|until| now < until)
    }

    /// Maps a key to a partition of an open topic.
    pub fn partition_for(&self, topic: TopicNumber, key: &[u8]) -> PartitionHandle {
        let partitions = &self.topics[topic.0].partitions;
        let index = partition_of_key(key, partitions.len() as u32);
        PartitionHandle::new(partitions[index as usize])
    }

    /// Appends a record to the open batch of its partition.
    pub fn push(
        &mut self,
        handle: PartitionHandle,
        record: &Record,
        token: AckToken,
        now: Instant,
    ) {
        match self.predecessor(handle, record.key) {
            Some(first) => self.defer(first, handle, record, (token, now)),
            None => self.append(handle, record, token, now),
        }
    }

    /// Appends records that differ from `last`, which was just pushed, only in their values and
    /// senders. Returns how many it has taken: those that can join the same batch.
    pub fn push_more<'a>(
        &mut self,
        handle: PartitionHandle,
        last: &Record,
        values: impl Iterator<Item = (&'a [u8], AckToken)>,
    ) -> usize {
        let partition = &mut self.partitions[handle.index()];
        if partition.home != Home::Site || partition.deferred_bytes > 0 {
            return 0;
        }
        let before = partition.queued_bytes();
        let count = partition.push_more(last, values);
        self.memory.changed(before, partition.queued_bytes());
        self.brokers[partition.broker].pace.pushed(count, false);
        brokers::list(partition, handle.index(), &mut self.brokers);
        count
    }

    fn append(&mut self, handle: PartitionHandle, record: &Record, token: AckToken, now: Instant) {
        let partition = &mut self.partitions[handle.index()];
        let before = partition.queued_bytes();
        let is_unnamed = || record.headers.iter().all(|(name, _)| *name != LOCAL_TO);
        if partition.home == Home::Local(RECORDS) && is_unnamed() {
            let topic = (LOCAL_TO, Some(self.topics[partition.topic].spec.name.as_bytes()));
            let headers = [record.headers, &[topic]].concat();
            partition.push(&Record { headers: &headers, ..*record }, token, now);
        } else {
            partition.push(record, token, now);
        }
        self.memory.changed(before, partition.queued_bytes());
        let is_waited_for = matches!(
            token,
            AckToken::Session { .. }
                | AckToken::Will { .. }
                | AckToken::Source { .. }
                | AckToken::Receipt(_)
        );
        self.brokers[partition.broker].pace.pushed(1, is_waited_for);
        if token.is_acknowledged() {
            let since = &mut self.brokers[partition.broker].hurry.since;
            *since = Some(since.map_or(now, |since| since.min(now)));
        }
        // Only the hub knows how many publishes a connection has in flight.
        if !matches!(token, AckToken::Publish { .. }) {
            self.brokers[partition.broker].pace.note_bulk();
        }
        brokers::list(partition, handle.index(), &mut self.brokers);
        if is_waited_for && !matches!(token, AckToken::Session { .. }) {
            self.hurry_unnamed();
        }
    }

    /// Sends the partition's next request without delay, because a client is blocked on the next
    /// record.
    pub fn expedite(&mut self, handle: PartitionHandle) {
        let broker = self.partitions[handle.index()].broker;
        self.brokers[broker].pace.expedite();
    }

    /// Notes that the sender of the partition's next record may have a backlog.
    pub fn note_bulk(&mut self, handle: PartitionHandle) {
        let broker = self.partitions[handle.index()].broker;
        self.brokers[broker].pace.note_bulk();
    }

    /// Whether no record is queued or in flight, except for unwritable and paused partitions.
    pub fn is_idle(&self) -> bool {
        let is_drained = self.brokers.iter().all(|broker| broker.requests.is_empty());
        let is_done = |(number, partition): (usize, &Partition)| {
            partition.is_empty() && partition.deferred_bytes == 0
                || partition.home == Home::Paused
                || self.is_unwritable(PartitionHandle::new(number))
        };
        is_drained && self.partitions.iter().enumerate().all(is_done)
    }

    /// Builds a broker's next Produce request, without the size prefix. It holds one batch from
    /// each partition that is ready.
    pub fn request(&mut self, broker: usize, now: Instant) -> Option<Bytes> {
        if !self.may_send(broker) {
            return None;
        }
        let (mut included, mut bytes, client) = (Vec::new(), 0, self.hurried_by(broker, now));
        let (may_wait, mut has_more) = (self.may_stay_behind(broker, now), false);
        let mut listed = std::mem::take(&mut self.brokers[broker].listed);
        listed.retain(|number| {
            let partition = &mut self.partitions[*number];
            partition.listed = partition.is_ready();
            if may_wait && partition.waits_until().is_some_and(|until| now < until) {
                return partition.listed;
            }
            if partition.listed && bytes < REQUEST_BYTES {
                partition.patience.sent(now);
                bytes += partition.send().len();
                included.push(*number);
                partition.listed = partition.is_ready();
            }
            has_more |= partition.listed;
            partition.listed
        });
        self.brokers[broker].listed = listed;
        if included.is_empty() && !self.brokers[broker].must_overtake() {
            return None;
        }
        let BrokerQueue { pace, listed, .. } = &mut self.brokers[broker];
        pace.sent(now, has_more);
        if listed.iter().any(|number| self.partitions[*number].has_full_batch()) {
            pace.batch_filled();
        }
        included.sort_unstable_by_key(|number| self.partitions[*number].topic);
        let is_hurried = client.is_some();
        let is_lazy = !is_hurried && included.iter().all(|it| self.partitions[*it].is_sent_lazy());
        let haste = client.as_deref().map_or(Haste::Patient, Haste::Hurried);
        let request = self.encode(&included, bytes, (is_lazy, haste));
        let since = self.take_hurry(broker, &included);
        let correlation_id = self.correlation_id;
        let sent =
            Sent { correlation_id, partitions: included, at: now, is_lazy, is_hurried, since };
        self.brokers[broker].requests.push_back(sent);
        Some(request)
    }

    /// Handles a broker's response to its oldest request. On `Err` the frame is not that response,
    /// and the connection must be replaced.
    pub fn reply(
        &mut self,
        broker: usize,
        frame: Frame,
        now: Instant,
        done: &mut Vec<(AckToken, Outcome)>,
    ) -> Result<ProduceResult, UnexpectedResponse> {
        let frame = without_size(frame);
        let (correlation_id, response) =
            decode_response::<produce::ProduceRequest>(&frame, PRODUCE_VERSION)
                .map_err(|_| UnexpectedResponse)?;
        let sent = self.brokers[broker].requests.pop_front().ok_or(UnexpectedResponse)?;
        if sent.correlation_id != correlation_id {
            return Err(UnexpectedResponse);
        }
        self.brokers[broker].pace.on_response(now.saturating_duration_since(sent.at));
        let mut result = ProduceResult::default();
        let patience = weir_client::patience(&response);
        sent.partitions.iter().for_each(|it| self.partitions[*it].patience.allowed(patience));
        let mut missing = sent.partitions;
        for topic in response.responses {
            let known = self.by_name.get(&topic.name).map(|known| known.0);
            for part in topic.partition_responses {
                // The local store responds in the order of the request.
                let found = missing.iter().position(|number| {
                    let Partition { home, topic, index, .. } = self.partitions[*number];
                    home != Home::Site || Some(topic) == known && index == part.index
                });
                let Some(found) = found else { continue };
                let number = missing.remove(found);
                self.on_response(number, part.error_code, part.base_offset, now, done, &mut result);
                if !part.error_code.is_error() {
                    self.accepted(number, sent.is_lazy);
                }
            }
        }
        for number in missing {
            let error = ErrorCode::UNKNOWN_SERVER_ERROR;
            self.on_response(number, error, -1, now, done, &mut result);
        }
        if sent.is_lazy {
            result.durable.clear();
        }
        self.release();
        Ok(result)
    }

    /// Tracks which records are known to be durable. Lazily flushed records become durable with any
    /// later record that is flushed.
    fn accepted(&mut self, number: usize, is_lazy: bool) {
        if !is_lazy {
            for number in self.unflushed.drain(..).chain([number]) {
                self.partitions[number].flushed();
            }
        } else if !self.unflushed.contains(&number) {
            self.unflushed.push(number);
        }
    }

    fn on_response(
        &mut self,
        number: usize,
        error: ErrorCode,
        base_offset: i64,
        now: Instant,
        done: &mut Vec<(AckToken, Outcome)>,
        result: &mut ProduceResult,
    ) {
        let partition = &mut self.partitions[number];
        let before = partition.queued_bytes();
        let follow_up = partition.on_response(error, base_offset, now, done);
        self.memory.changed(before, partition.queued_bytes());
        let topic = TopicNumber(partition.topic);
        result.durable.extend(follow_up.durable);
        follow_up.stored.into_iter().for_each(|batch| self.local.stored(partition, batch));
        if follow_up.storage_full {
            self.full_until = Some(now + FULL_FOR);
            self.outage.on_storage_error(number, &self.partitions[number], now);
        } else if !error.is_error() {
            self.full_until = None;
        }
        self.outage.review(follow_up.durable.map(|_| number), &self.partitions);
        if let Some((mqtt_topic, bytes)) = follow_up.left_out {
            let topic = self.name_of(topic).to_string();
            result.left_out.push(LeftOut { mqtt_topic, bytes, topic });
        }
        if follow_up.rejected && !self.unusable(topic, &error, now) {
            let partition = &mut self.partitions[number];
            let before = partition.queued_bytes();
            partition.reject(error, now, done);
            self.memory.changed(before, partition.queued_bytes());
        }
        self.list(number);
        if let Some(bytes) = follow_up.larger {
            let spec = &mut self.topics[topic.0].spec;
            spec.batch_bytes = spec.batch_bytes.max(Some(bytes));
        }
        if follow_up.reopen || follow_up.larger.is_some() {
            self.schedule_open(topic);
        }
        if follow_up.find_leader {
            self.look_up_leaders(topic);
        }
    }

    /// Returns the time at which the next backoff ends.
    pub fn deadline(&self) -> Option<Instant> {
        self.paused.iter().filter_map(|number| self.partitions[*number].deadline()).min()
    }

    /// Resumes the partitions whose backoff has expired.
    pub fn resume(&mut self, now: Instant) {
        let Ingest { partitions, brokers, paused, .. } = self;
        paused.retain(|number| {
            let partition = &mut partitions[*number];
            if partition.resume(now) {
                brokers::list(partition, *number, brokers);
            }
            partition.deadline().is_some()
        });
    }

    /// Adds a partition to its broker's send list or to the backoff list, as needed.
    fn list(&mut self, number: usize) {
        let partition = &mut self.partitions[number];
        brokers::list(partition, number, &mut self.brokers);
        if partition.deadline().is_some() && !self.paused.contains(&number) {
            self.paused.push(number);
        }
    }
}

/// The node sent a frame that is not the response to the oldest request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct UnexpectedResponse;

#[cfg(test)]
mod tests;
