//! Batches records into Produce requests, and reports when each record is durable.
//!
//! MQTT connections, sources and sessions push records directly into the open batch of their
//! partition, along with a [`Ticket`] that identifies the sender. Nothing is copied or queued
//! before that, and there is no linger timer: batches are sent when the callers have nothing more
//! to push, so records that arrive together are sent together. [`Ingest`] itself performs no I/O.
//!
//! There is one request queue for each gateway that leads partitions; the first is the local one. A
//! partition's batches go to one broker at a time, and switch only when none is in flight.

mod behind;
mod brokers;
pub(crate) mod murmur;
mod opening;
mod pace;
mod partition;
mod places;
mod rebuild;
mod remedy;
mod request;
mod room;
mod sealed;
mod size_limit;
pub(crate) mod topics;

use crate::client::without_size;
use crate::slab::Key;
use behind::Behind;
pub(crate) use brokers::LOCAL;
use brokers::{BrokerQueue, Sent};
use bytes::Bytes;
use opening::Topic;
pub(crate) use opening::{Found, FoundPartition, Kind, Wanted};
use partition::Partition;
pub(crate) use room::QUEUED_BYTES_MAX;
use room::Room;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::time::{Duration, Instant};
use weir_core::batch::ProducerStamp;
use weir_core::error::ErrorCode;
use weir_core::types::NodeId;
use weir_core::wire::{Frame, decode_response, produce};

/// For how long no new session is taken after the node said that its storage is full.
const FULL_FOR: Duration = Duration::from_secs(1);

/// A Produce request takes no further batch once it has this many bytes. Its batches are in memory
/// twice while it is encoded.
const REQUEST_BYTES: usize = 2 << 20;

const PRODUCE_VERSION: i16 = 11;

/// The header of a record whose value is too large and was left out: how many bytes it had.
pub(crate) const LEFT_OUT: &str = "mqtt.left_out_bytes";

/// Whom to tell that a record is durable or was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ticket {
    Nobody,
    /// A QoS 0 publish on a standalone gateway. Nothing depends on its being durable, so it counts
    /// as done once the node has accepted it, and the node may flush it lazily.
    Lazy,
    /// A QoS 1 publish: its number among the connection's publishes.
    Publish {
        connection: Key,
        number: u32,
    },
    /// A QoS 2 publish, which belongs to its session.
    Exactly {
        session: Key,
        packet_identifier: u16,
    },
    /// A session's record, and which of its versions.
    Session {
        session: Key,
        version: u32,
    },
    /// The will of a session's client.
    Will {
        session: Key,
    },
    /// The record of a source, which waits for it with its connection.
    Source {
        connection: Key,
    },
    /// An administrator's publish, which has no connection.
    Receipt(Key),
}

/// What became of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Durable,
    Refused(ErrorCode),
}

/// A record on its way into a batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Record<'a> {
    /// Milliseconds since 1970.
    pub timestamp: i64,
    pub key: &'a [u8],
    pub value: Option<&'a [u8]>,
    pub headers: &'a [(&'a str, Option<&'a [u8]>)],
}

/// A topic's number in an [`Ingest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TopicNumber(usize);

/// A partition's number in an [`Ingest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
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
    /// The first leads to this gateway.
    brokers: Vec<BrokerQueue>,
    /// Partitions that wait for a pause to end.
    paused: Vec<usize>,
    wanted: Vec<TopicNumber>,
    /// Takes the records of topics that cannot be used.
    default: Option<TopicNumber>,
    /// Topics whose leaders have to be learnt.
    sought: Vec<TopicNumber>,
    correlation_id: i32,
    producer: ProducerStamp,
    room: Room,
    /// Partitions whose last records were sent lazily, and may not be durable yet.
    unflushed: Vec<usize>,
    /// Records that wait until others are durable.
    behind: Behind,
    full_until: Option<Instant>,
}

/// What an answer brought, beside tickets.
#[derive(Debug, Default)]
pub(crate) struct Answer {
    /// Since when a batch that is durable now was open, and how many records it has.
    pub durable: Vec<(Instant, usize)>,
    pub left_out: Vec<LeftOut>,
}

/// A record whose value was left out, because the topic does not take it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LeftOut {
    pub mqtt_topic: String,
    /// Of the value.
    pub bytes: usize,
    pub topic: String,
}

impl Ingest {
    /// On this gateway, with the producer id that it gave out.
    pub fn new(node: NodeId, producer_id: i64, producer_epoch: i16) -> Ingest {
        let producer =
            ProducerStamp { producer_id, producer_epoch, base_sequence: 0, transactional: false };
        Ingest { producer, brokers: vec![BrokerQueue::new(node)], ..Ingest::default() }
    }

    /// Whether the node said a moment ago that its storage is full.
    pub fn is_full(&self, now: Instant) -> bool {
        self.full_until.is_some_and(|until| now < until)
    }

    /// Which partition of an open topic a key belongs to.
    pub fn place(&self, topic: TopicNumber, key: &[u8]) -> PartitionHandle {
        let partitions = &self.topics[topic.0].partitions;
        let index = murmur::partition_of_key(key, partitions.len() as u32);
        PartitionHandle::new(partitions[index as usize])
    }

    /// Appends a record to the open batch of its partition.
    pub fn push(&mut self, place: PartitionHandle, record: &Record, ticket: Ticket, now: Instant) {
        match self.is_behind(place, record.key) {
            Some(first) => self.hold(first, place, record, ticket),
            None => self.append(place, record, ticket, now),
        }
    }

    fn append(&mut self, place: PartitionHandle, record: &Record, ticket: Ticket, now: Instant) {
        let partition = &mut self.partitions[place.index()];
        let before = partition.queued_bytes();
        partition.push(record, ticket, now);
        self.room.changed(before, partition.queued_bytes());
        let is_waited_for = matches!(
            ticket,
            Ticket::Session { .. }
                | Ticket::Will { .. }
                | Ticket::Source { .. }
                | Ticket::Receipt(_)
        );
        self.brokers[partition.broker].pace.pushed(is_waited_for);
        brokers::list(partition, place.index(), &mut self.brokers);
    }

    /// The client of the record that is pushed next to a partition waits for it, and does nothing
    /// else meanwhile.
    pub fn hurry(&mut self, place: PartitionHandle) {
        let broker = self.partitions[place.index()].broker;
        self.brokers[broker].pace.hurry();
    }

    /// When the next request to a broker should be sent, so that others share it. `None`: at once.
    pub fn sends_at(&self, broker: usize) -> Option<Instant> {
        let BrokerQueue { pace, requests, .. } = &self.brokers[broker];
        pace.next(requests.len())
    }

    /// Whether nothing is queued and nothing waits for an answer.
    pub fn is_idle(&self) -> bool {
        let answered = self.brokers.iter().all(|broker| broker.requests.is_empty());
        answered && self.behind.is_empty() && self.partitions.iter().all(Partition::is_empty)
    }

    /// The next Produce request to a broker, without its size. It holds one batch of each partition
    /// that is ready.
    pub fn request(&mut self, broker: usize, now: Instant) -> Option<Bytes> {
        if self.brokers[broker].is_full() {
            return None;
        }
        let (mut taken, mut bytes) = (Vec::new(), 0);
        let mut listed = std::mem::take(&mut self.brokers[broker].listed);
        listed.retain(|number| {
            let partition = &mut self.partitions[*number];
            partition.listed = partition.is_ready();
            if partition.listed && bytes < REQUEST_BYTES {
                bytes += partition.send().len();
                taken.push(*number);
                partition.listed = partition.is_ready();
            }
            partition.listed
        });
        self.brokers[broker].listed = listed;
        if taken.is_empty() {
            return None;
        }
        let BrokerQueue { pace, listed, .. } = &mut self.brokers[broker];
        pace.sent(now, !listed.is_empty());
        if listed.iter().any(|number| self.partitions[*number].has_full_batch()) {
            pace.batch_filled();
        }
        taken.sort_unstable_by_key(|number| self.partitions[*number].topic);
        let is_lazy = taken.iter().all(|number| self.partitions[*number].is_sent_lazy());
        let request = self.encode(&taken, bytes, is_lazy);
        let correlation_id = self.correlation_id;
        self.brokers[broker].requests.push_back(Sent {
            correlation_id,
            partitions: taken,
            at: now,
            is_lazy,
        });
        Some(request)
    }

    /// Takes a broker's answer to its oldest request. `Err`: it is none, and the connection must be
    /// replaced.
    pub fn reply(
        &mut self,
        broker: usize,
        frame: Frame,
        now: Instant,
        done: &mut Vec<(Ticket, Outcome)>,
    ) -> Result<Answer, NotAnAnswer> {
        let frame = without_size(frame);
        let (correlation_id, response) =
            decode_response::<produce::ProduceRequest>(&frame, PRODUCE_VERSION)
                .map_err(|_| NotAnAnswer)?;
        let sent = self.brokers[broker].requests.pop_front().ok_or(NotAnAnswer)?;
        if sent.correlation_id != correlation_id {
            return Err(NotAnAnswer);
        }
        self.brokers[broker].pace.answered(now.saturating_duration_since(sent.at));
        let mut answer = Answer::default();
        let mut unanswered = sent.partitions;
        for topic in response.responses {
            let Some(known) = self.by_name.get(&topic.name).copied() else { continue };
            for part in topic.partition_responses {
                let found = unanswered.iter().position(|number| {
                    let partition = &self.partitions[*number];
                    partition.topic == known.0 && partition.index == part.index
                });
                let Some(found) = found else { continue };
                let number = unanswered.swap_remove(found);
                self.answered(number, part.error_code, part.base_offset, now, done, &mut answer);
                if !part.error_code.is_error() {
                    self.accepted(number, sent.is_lazy);
                }
            }
        }
        for number in unanswered {
            let error = ErrorCode::UNKNOWN_SERVER_ERROR;
            self.answered(number, error, -1, now, done, &mut answer);
        }
        if sent.is_lazy {
            answer.durable.clear();
        }
        self.release(now);
        Ok(answer)
    }

    /// Tracks which records are known to be durable. Lazy ones are, as soon as any later one is.
    fn accepted(&mut self, number: usize, is_lazy: bool) {
        if !is_lazy {
            for number in self.unflushed.drain(..).chain([number]) {
                self.partitions[number].flushed();
            }
        } else if !self.unflushed.contains(&number) {
            self.unflushed.push(number);
        }
    }

    fn answered(
        &mut self,
        number: usize,
        error: ErrorCode,
        base_offset: i64,
        now: Instant,
        done: &mut Vec<(Ticket, Outcome)>,
        answer: &mut Answer,
    ) {
        let partition = &mut self.partitions[number];
        let before = partition.queued_bytes();
        let answered = partition.answered(error, base_offset, now, done);
        self.room.changed(before, partition.queued_bytes());
        let topic = TopicNumber(partition.topic);
        answer.durable.extend(answered.durable);
        if answered.storage_full {
            self.full_until = Some(now + FULL_FOR);
        } else if !error.is_error() {
            self.full_until = None;
        }
        if let Some((mqtt_topic, bytes)) = answered.left_out {
            let topic = self.name_of(topic).to_string();
            answer.left_out.push(LeftOut { mqtt_topic, bytes, topic });
        }
        if answered.refused && !self.unusable(topic, &error, now) {
            let partition = &mut self.partitions[number];
            let before = partition.queued_bytes();
            partition.refuse(error, now, done);
            self.room.changed(before, partition.queued_bytes());
        }
        self.list(number);
        if let Some(bytes) = answered.larger {
            let wanted = &mut self.topics[topic.0].wanted;
            wanted.batch_bytes = wanted.batch_bytes.max(Some(bytes));
        }
        if answered.reopen || answered.larger.is_some() {
            self.want(topic);
        }
        if answered.seek {
            self.seek(topic);
        }
    }

    /// When the next pause ends.
    pub fn deadline(&self) -> Option<Instant> {
        self.paused.iter().filter_map(|number| self.partitions[*number].deadline()).min()
    }

    /// Ends the pauses that are over.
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

    /// Puts a partition on the lists where it belongs: it has something to send, or a pause.
    fn list(&mut self, number: usize) {
        let partition = &mut self.partitions[number];
        brokers::list(partition, number, &mut self.brokers);
        if partition.deadline().is_some() && !self.paused.contains(&number) {
            self.paused.push(number);
        }
    }
}

/// The node answered something that is no answer to what it was asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NotAnAnswer;

#[cfg(test)]
mod tests;
