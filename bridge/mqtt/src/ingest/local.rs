//! Redirects the queues to the local store while the gateway is [cut off](crate::cut).
//!
//! | partition | goes to |
//! |---|---|
//! | of the delivery log, the retained messages or this gateway's sessions | its local partition |
//! | of a user's topic | the local records, with a header that names the topic |
//! | of another internal topic | nowhere: it is paused |
//!
//! A batch that was queued when the cut began is *in doubt*: the site may have appended it. Its
//! records name their producer and sequence, by which the merge finds them there.

use super::brokers::LOCAL;
use super::partition::{Home, Partition};
use super::rebuild::{header, records};
use super::sealed::Sealed;
use super::{AckToken, Ingest, PartitionHandle, Record, TopicMetadata, TopicNumber};
use crate::cut::Offsets;
use std::collections::VecDeque;
use std::time::Instant;
use weir_client::headers::LOCAL_TO;
use weir_protocol::batch::{Header, ProducerStamp};
use weir_protocol::local;
use weir_protocol::types::is_reserved;

/// The memory for acknowledged batches of the delivery log that this gateway has not read back.
const UNREAD_BYTES_MAX: usize = 1 << 20;

#[derive(Debug, Default)]
pub(super) struct Local {
    store: Option<Store>,
    /// The last of this producer's batches that the gateway has read from the delivery log.
    read: Option<Header>,
    /// Later ones that the site has acknowledged. Local subscribers must get them before the
    /// messages of a cut.
    unread: VecDeque<Sealed>,
    unread_bytes: usize,
    log: Option<TopicNumber>,
}

#[derive(Debug)]
struct Store {
    /// The topics that have a local partition, by its index.
    topics: [(TopicNumber, i32); 3],
    ends: Offsets,
    /// Whether the cut is stored, so that records may follow.
    is_open: bool,
}

/// A batch that was queued for the site when a cut began.
#[derive(Debug)]
pub(crate) struct Queued {
    bytes: Sealed,
    tokens: Vec<AckToken>,
    /// Whether the site has acknowledged it.
    is_stored: bool,
}

/// The work that a cut leaves to the hub.
#[derive(Debug, Default)]
pub(crate) struct Interrupted {
    /// Entries of the delivery log that no local subscriber has received.
    pub entries: Vec<Queued>,
    /// The senders of records that need not be written again.
    pub done: Vec<AckToken>,
}

/// Names a record by its producer and sequence.
pub(crate) fn stamp_of((topic, index): (&str, i32), batch: &Header, offset_delta: i32) -> String {
    let Header { producer_id, producer_epoch, base_sequence, .. } = batch;
    let sequence = base_sequence.wrapping_add(offset_delta) & i32::MAX;
    format!("{topic}/{index}/{producer_id}/{producer_epoch}/{sequence}")
}

impl Queued {
    /// Calls `each` with the records. Those in doubt get their [stamp](stamp_of) as a [`LOCAL_TO`]
    /// header, followed by a slash if the site is known to have them.
    pub fn each(&self, partition: (&str, i32), mut each: impl FnMut(&Record, AckToken)) {
        let batch = header(&self.bytes);
        for (at, (timestamp, record)) in records(&self.bytes).enumerate() {
            let stamp = (batch.producer_id >= 0).then(|| stamp_of(partition, &batch, at as i32));
            let stamp = stamp.map(|stamp| if self.is_stored { stamp + "/" } else { stamp });
            let mut headers: Vec<_> = record.headers.iter().collect();
            headers.extend(stamp.as_ref().map(|stamp| (LOCAL_TO, Some(stamp.as_bytes()))));
            let (key, value) = (record.key.unwrap_or_default(), record.value);
            let token = self.tokens.get(at).copied().unwrap_or(AckToken::Untracked);
            each(&Record { timestamp, key, value, headers: &headers }, token);
        }
    }
}

impl Local {
    pub fn is_used(&self) -> bool {
        self.store.is_some()
    }

    pub fn is_opening(&self) -> bool {
        self.store.as_ref().is_some_and(|store| !store.is_open)
    }

    /// Notes that a partition has stored a batch.
    pub fn stored(&mut self, partition: &Partition, batch: Sealed) {
        if let Some(store) = &mut self.store {
            *end_of(&mut store.ends, partition.home) = partition.accepted_end;
        } else if self.log == Some(TopicNumber(partition.topic)) {
            self.unread_bytes += batch.len();
            self.unread.push_back(batch);
            self.drop_read();
        }
    }

    fn was_read(&self, batch: &[u8]) -> bool {
        let batch = header(batch);
        self.read.is_some_and(|read| {
            let ahead = read.base_sequence.wrapping_sub(batch.base_sequence) & i32::MAX;
            read.producer_id == batch.producer_id
                && (read.producer_epoch, ahead < i32::MAX / 2) >= (batch.producer_epoch, true)
        })
    }

    fn drop_read(&mut self) {
        while let Some(first) = self.unread.front()
            && (self.unread_bytes > UNREAD_BYTES_MAX || self.was_read(first))
        {
            self.unread_bytes -= first.len();
            self.unread.pop_front();
        }
    }
}

fn end_of(ends: &mut Offsets, home: Home) -> &mut i64 {
    match home {
        Home::Local(local::LOG) => &mut ends.log,
        Home::Local(local::RETAINED) => &mut ends.retained,
        Home::Local(local::SESSIONS) => &mut ends.sessions,
        _ => &mut ends.records,
    }
}

impl Ingest {
    /// Keeps the acknowledged batches of a site's delivery log until they are read back.
    pub fn keep_until_read(&mut self) {
        self.local.log = Some(self.internal.log);
    }

    /// Notes a batch that the gateway has read from the delivery log.
    pub fn read_back(&mut self, batch: &Header) {
        if batch.producer_id == self.producer.producer_id {
            self.local.read = Some(*batch);
            self.local.drop_read();
        }
    }

    /// Redirects all queues to the local store, which ends at `ends`. Requests in flight are
    /// abandoned, and no new one is sent before [`Ingest::local_store_opened`].
    pub fn leave_site(&mut self, ends: Offsets, now: Instant) -> Interrupted {
        let [sessions, retained, _, log] = self.internal_topics();
        let topics = [(log, local::LOG), (retained, local::RETAINED), (sessions, local::SESSIONS)];
        self.local.store = Some(Store { topics, ends, is_open: false });
        self.producer.producer_id = -1;
        let mut queued = self.take_queued();
        queued.extend(self.take_deferred());
        (0..self.partitions.len()).for_each(|number| self.redirect(number));
        self.restart_requests();
        let unread = std::mem::take(&mut self.local.unread).into_iter();
        let entries = unread.map(|bytes| Queued { bytes, tokens: Vec::new(), is_stored: true });
        let mut interrupted = Interrupted { entries: entries.collect(), done: Vec::new() };
        self.local.unread_bytes = 0;
        for (handle, bytes, tokens) in queued {
            let batch = Queued { bytes, tokens, is_stored: false };
            match self.partitions[handle.index()].home {
                Home::Local(local::LOG) if !self.local.was_read(&batch.bytes) => {
                    interrupted.entries.push(batch);
                }
                Home::Local(local::RECORDS) => {
                    let (topic, index) = self.name(handle);
                    let topic = topic.to_string();
                    batch.each((&topic, index), |it, token| self.append(handle, it, token, now));
                }
                Home::Local(local::RETAINED | local::SESSIONS) => {
                    let topic = TopicNumber(self.partitions[handle.index()].topic);
                    self.push_batch(&batch.bytes, batch.tokens, topic, now);
                }
                _ => {
                    self.partitions[handle.index()].pushed += batch.tokens.len() as u64;
                    interrupted.done.extend(batch.tokens);
                }
            }
        }
        interrupted
    }

    pub fn local_store_opened(&mut self) {
        self.local.store.iter_mut().for_each(|store| store.is_open = true);
    }

    /// The ends of the local store, unless messages are on their way to it.
    pub fn settled_local_ends(&self) -> Option<Offsets> {
        let is_settled = |it: &Partition| {
            matches!(it.home, Home::Paused | Home::Local(local::SESSIONS))
                || it.is_empty() && it.deferred_bytes == 0
        };
        self.local_ends().filter(|_| self.partitions.iter().all(is_settled))
    }

    pub fn local_ends(&self) -> Option<Offsets> {
        self.local.store.as_ref().map(|store| store.ends)
    }

    pub fn is_paused(&self, handle: PartitionHandle) -> bool {
        self.partitions[handle.index()].home == Home::Paused
    }

    /// The topic and partition in which a restart finds the records that are pushed now.
    pub fn stored_in(&self, handle: PartitionHandle) -> (&str, i32) {
        match self.partitions[handle.index()].home {
            Home::Local(local::RECORDS) => (local::TOPIC, local::RECORDS),
            _ => self.name(handle),
        }
    }

    /// Directs all queues to the site again, as a new producer. Session records that are still
    /// queued are dropped. `opened` must include the internal topics.
    pub fn join_site(
        &mut self,
        (producer_id, producer_epoch): (i64, i16),
        opened: &[(TopicNumber, TopicMetadata)],
        now: Instant,
    ) {
        self.producer = ProducerStamp { producer_id, producer_epoch, ..self.producer };
        self.local.store = None;
        for partition in &mut self.partitions {
            if partition.home != Home::Paused {
                partition.abandon();
            }
            partition.move_to(Home::Site, None, self.producer);
        }
        self.restart_requests();
        opened.iter().for_each(|(topic, found)| self.opened(*topic, found, now));
        for topic in (0..self.topics.len()).map(TopicNumber) {
            if !self.close_if_provisional(topic) {
                self.look_up_leaders(topic);
            }
        }
    }

    /// Gives a partition its place in the local store, if that is in use.
    pub(super) fn redirect(&mut self, number: usize) {
        let Some(store) = &mut self.local.store else { return };
        let topic = self.partitions[number].topic;
        let home = match store.topics.iter().find(|(known, _)| known.0 == topic) {
            Some((_, index)) => Home::Local(*index),
            None if self.topics[topic].spec.kind == super::Kind::Queue => {
                Home::Local(local::RECORDS)
            }
            None if is_reserved(&self.topics[topic].spec.name) => Home::Paused,
            None => Home::Local(local::RECORDS),
        };
        let end = (home != Home::Paused).then(|| *end_of(&mut store.ends, home));
        self.partitions[number].move_to(home, end, self.producer);
    }

    /// Empties the queues, as if their records had never been pushed.
    fn take_queued(&mut self) -> Vec<(PartitionHandle, Sealed, Vec<AckToken>)> {
        let mut queued = Vec::new();
        for (number, partition) in self.partitions.iter_mut().enumerate() {
            for (bytes, tokens) in partition.abandon() {
                partition.pushed = partition.pushed.saturating_sub(tokens.len() as u64);
                queued.push((PartitionHandle::new(number), bytes, tokens));
            }
        }
        queued
    }

    /// Forgets the requests that were cancelled along with their connections.
    fn restart_requests(&mut self) {
        for broker in &mut self.brokers {
            broker.forget_requests();
        }
        (self.paused, self.unflushed, self.leader_lookups) = Default::default();
        for number in 0..self.partitions.len() {
            (self.partitions[number].listed, self.partitions[number].broker) = (false, LOCAL);
            self.list(number);
        }
        self.reopen_interrupted();
        self.memory.divide(self.partitions.iter().map(Partition::queued_bytes));
        self.outage.review(None, &self.partitions);
    }
}
