//! The producer state of one partition: its open batch, its batches in flight, and error recovery.
//!
//! ```text
//! state       event                                  next
//! well        a batch is sent                        well; at most five are in flight
//! well        response: durable                      its tickets are completed
//! well        response: an error                     troubled; nothing more is sent
//! troubled    the last batch in flight is answered   the error is handled, a backoff starts
//! troubled    the backoff ends                       well; the rest is resent in order
//! ```
//!
//! An idempotent producer preserves order: when a batch fails, the node rejects the later ones. A
//! batch that is resent unchanged keeps its sequence, so it is appended once. A modified batch
//! (split, or with rejected records removed) gets a new epoch and sequence 0, and the later ones
//! follow it. That happens only after errors which guarantee that nothing was appended.
//!
//! When storage is full, queued records are retried until there is space. MQTT has no retriable
//! error: a device discards a publish that is answered with a failure (MQTT-4.4.0-2).

use super::rebuild::{rebuilt, restamped, untimed, without_value};
use super::remedy::Remedy;
use super::sealed::{Sealed, builder_for};
use super::{Outcome, Ticket};
use crate::runtime;
use std::collections::VecDeque;
use std::time::{Duration, Instant};
use weir_core::batch::{Builder, ProducerStamp};
use weir_core::error::ErrorCode;

/// The batch is sealed and the next one opened when it has this many bytes.
const BATCH_BYTES: usize = 256 << 10;

/// Kafka keeps the sequences of five batches of each producer.
const IN_FLIGHT_MAX: usize = 5;

const PAUSE: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// So often a batch is sent again whose timestamps are refused: the clocks of a site are set one
/// after the other. That takes three seconds.
const TIMESTAMPS_TRIED_MAX: u32 = 6;

/// Whoever leads is asked for within memory, and clients wait.
const SEEK_PAUSE_MAX: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub(super) struct Partition {
    pub topic: usize,
    pub index: i32,
    /// Already on the list of those that have something to send.
    pub listed: bool,
    /// The leader's queue, as far as the leader is known.
    pub broker: usize,
    /// Every record below is durable; every record that is not acknowledged yet lies above.
    pub end: i64,
    /// The same, including the records that the node may still flush lazily.
    pub accepted_end: i64,
    /// Records that were pushed since the start.
    pub pushed: u64,
    open: Builder,
    tickets: Vec<Ticket>,
    since: Option<Instant>,
    /// In order: those in flight, then those that are not sent.
    queue: VecDeque<Batch>,
    in_flight: usize,
    producer: ProducerStamp,
    /// A batch of this epoch is in the log. Before, one batch is in flight at a time: a partition
    /// that does not know a producer takes any sequence from it, so a second batch could
    /// overtake the first.
    known: bool,
    trouble: Option<Trouble>,
    pause: Duration,
    /// How often the oldest batch was refused for its timestamps.
    timestamps_tried: u32,
    /// The topic was asked to take batches of so many bytes.
    asked_bytes: usize,
    /// The size of the largest recent batch, as a guess for the next.
    batch_bytes: usize,
    /// Of the batches in the queue.
    sealed_bytes: usize,
    /// Of records for it that wait until others are durable.
    pub held_bytes: usize,
}

#[derive(Debug)]
struct Batch {
    bytes: Sealed,
    tickets: Vec<Ticket>,
    since: Instant,
}

#[derive(Debug)]
struct Trouble {
    error: ErrorCode,
    /// Batches at the front of the queue that were answered with an error.
    failed: usize,
    /// When to go on; `None` while batches are in flight, or until the topic is there again.
    until: Option<Instant>,
}

/// What [`Partition::answered`] leaves to the caller.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Answered {
    /// Since when the batch that is durable now was open, and how many records it has.
    pub durable: Option<(Instant, usize)>,
    /// The topic has to be opened again.
    pub reopen: bool,
    /// Whoever leads the partition now has to be found.
    pub seek: bool,
    pub storage_full: bool,
    /// The topic has to be opened again, and to take batches of so many bytes.
    pub larger: Option<usize>,
    /// The topic takes no such records: another one has to, or [`Partition::refuse`] them.
    pub refused: bool,
    /// The MQTT topic of a record whose value was left out, and how many bytes that had.
    pub left_out: Option<(String, usize)>,
}

impl Partition {
    pub fn new(topic: usize, index: i32, end: i64, producer: ProducerStamp) -> Partition {
        Partition {
            topic,
            index,
            listed: false,
            broker: super::brokers::LOCAL,
            end,
            accepted_end: end,
            pushed: 0,
            open: Builder::new(),
            tickets: Vec::new(),
            since: None,
            queue: VecDeque::new(),
            in_flight: 0,
            producer,
            known: false,
            trouble: None,
            pause: PAUSE,
            timestamps_tried: 0,
            asked_bytes: 0,
            batch_bytes: 0,
            sealed_bytes: 0,
            held_bytes: 0,
        }
    }

    /// Appends a record to the open batch.
    pub fn push(&mut self, record: &super::Record, ticket: Ticket, now: Instant) {
        if self.open.len() >= BATCH_BYTES {
            self.close();
        }
        if self.open.is_empty() {
            self.since = Some(now);
            self.open = builder_for(record, self.batch_bytes);
        }
        self.open.push(record.timestamp, Some(record.key), record.value, record.headers);
        self.tickets.push(ticket);
        self.pushed += 1;
    }

    /// Records that wait to be sent or answered.
    pub fn records_waiting(&self) -> usize {
        let sealed: usize = self.queue.iter().map(|batch| batch.tickets.len()).sum();
        sealed + self.tickets.len()
    }

    /// Bytes that wait to be sent or answered.
    pub fn queued_bytes(&self) -> usize {
        let open = if self.open.is_empty() { 0 } else { self.open.len() };
        self.sealed_bytes + open + self.held_bytes
    }

    pub fn batch_sizes(&self) -> impl Iterator<Item = usize> {
        self.queue.iter().map(|batch| batch.bytes.len()).chain([self.open.len()])
    }

    fn count_sealed(&mut self) {
        self.sealed_bytes = self.queue.iter().map(|batch| batch.bytes.len()).sum();
    }

    /// Whether its batches are being accepted.
    pub fn is_moving(&self) -> bool {
        self.trouble.is_none()
    }

    /// Whether a batch can be sent now.
    pub fn is_ready(&self) -> bool {
        self.trouble.is_none()
            && self.in_flight < if self.known { IN_FLIGHT_MAX } else { 1 }
            && (self.queue.len() > self.in_flight || !self.open.is_empty())
    }

    /// Whether the next batch to be sent takes no more records.
    pub fn has_full_batch(&self) -> bool {
        self.queue.len() > self.in_flight || self.open.len() >= BATCH_BYTES
    }

    /// Whether the next batch has everything that is not sent.
    pub fn sends_all(&self) -> bool {
        self.is_ready() && self.queue.len() == self.in_flight
    }

    /// Whether nothing waits to be sent or answered.
    pub fn is_empty(&self) -> bool {
        self.queue.is_empty() && self.open.is_empty()
    }

    /// Seals the open batch.
    fn close(&mut self) {
        let open = std::mem::take(&mut self.open);
        self.batch_bytes = open.len().max(self.batch_bytes / 8 * 7).min(BATCH_BYTES / 4 * 5);
        let stamp = self.next_stamp(open.records_count());
        let bytes = Sealed::new(open, stamp);
        self.sealed_bytes += bytes.len();
        self.queue.push_back(Batch {
            bytes,
            tickets: std::mem::take(&mut self.tickets),
            since: self.since.take().unwrap_or_else(runtime::now),
        });
    }

    /// The stamp of a batch of so many records; the next one follows it.
    fn next_stamp(&mut self, records_count: i32) -> Option<ProducerStamp> {
        let stamp = self.producer;
        self.producer.base_sequence =
            (i64::from(stamp.base_sequence) + i64::from(records_count)) as i32 & i32::MAX;
        (stamp.producer_id >= 0).then_some(stamp)
    }

    /// Whether batches are without an answer.
    pub fn is_in_flight(&self) -> bool {
        self.in_flight > 0
    }

    /// Marks the next batch as sent; it is there to be read then. Call [`Partition::is_ready`]
    /// first.
    pub fn send(&mut self) -> &[u8] {
        if self.queue.len() == self.in_flight {
            self.close();
        }
        self.in_flight += 1;
        self.sent()
    }

    /// The batch that was sent last.
    pub fn sent(&self) -> &[u8] {
        &self.queue[self.in_flight - 1].bytes
    }

    pub fn sent_mut(&mut self) -> &mut Sealed {
        &mut self.queue[self.in_flight - 1].bytes
    }

    /// Whether the batch that was sent last may be flushed lazily.
    pub fn is_sent_lazy(&self) -> bool {
        self.queue[self.in_flight - 1].tickets.iter().all(|ticket| *ticket == Ticket::Lazy)
    }

    /// Notes that all accepted records are durable.
    pub fn flushed(&mut self) {
        self.end = self.accepted_end;
    }

    /// The oldest batch in flight was answered.
    pub fn answered(
        &mut self,
        error: ErrorCode,
        base_offset: i64,
        now: Instant,
        done: &mut Vec<(Ticket, Outcome)>,
    ) -> Answered {
        let mut answered = Answered::default();
        if self.in_flight == 0 {
            return answered;
        }
        self.in_flight -= 1;
        if error == ErrorCode::NONE || error == ErrorCode::DUPLICATE_SEQUENCE_NUMBER {
            // Behind failed batches nothing succeeds; if a node ever answers so, this is that
            // batch.
            let at = self.failed();
            let batch = self.queue.remove(at).expect("a batch in flight is in the queue");
            if base_offset >= 0 {
                self.accepted_end = base_offset + batch.tickets.len() as i64;
            }
            answered.durable = Some((batch.since, batch.tickets.len()));
            done.extend(batch.tickets.into_iter().map(|ticket| (ticket, Outcome::Durable)));
            (self.pause, self.timestamps_tried) = (PAUSE, 0);
            self.known = true;
        } else {
            let first = Trouble { error, failed: 0, until: None };
            answered.storage_full =
                self.trouble.is_none() && error == ErrorCode::KAFKA_STORAGE_ERROR;
            self.trouble.get_or_insert(first).failed += 1;
        }
        if self.in_flight == 0 && self.trouble.is_some() {
            self.settle(now, &mut answered);
        }
        self.count_sealed();
        answered
    }

    /// The connection is gone: nothing in flight will be answered.
    pub fn disconnected(&mut self, now: Instant) {
        self.in_flight = 0;
        if !self.queue.is_empty() {
            let (error, until) = (ErrorCode::NETWORK_EXCEPTION, Some(now + self.pause));
            self.trouble = Some(Trouble { error, failed: 0, until });
        }
    }

    /// Nothing is in flight any more: deals with the error that the oldest batch met.
    fn settle(&mut self, now: Instant, answered: &mut Answered) {
        let Some(trouble) = &self.trouble else { return };
        let error = trouble.error;
        match Remedy::of(error) {
            Remedy::Retry => {}
            Remedy::Seek => answered.seek = true,
            Remedy::Reopen => answered.reopen = true,
            Remedy::Renew => self.renew(),
            Remedy::Untime if self.timestamps_tried < TIMESTAMPS_TRIED_MAX => {
                self.timestamps_tried += 1;
            }
            Remedy::Untime => {
                self.queue[0].bytes = untimed(&self.queue[0].bytes);
                self.renew();
            }
            Remedy::Shrink => self.shrink(answered),
            Remedy::Refuse => answered.refused = true,
        }
        let pause = if answered.seek { self.pause.min(SEEK_PAUSE_MAX) } else { self.pause };
        let waits = answered.reopen || answered.refused || answered.larger.is_some();
        let until = (!waits).then_some(now + pause);
        self.trouble = Some(Trouble { error, failed: 0, until });
        self.pause = (self.pause * 2).min(PAUSE_MAX);
    }

    /// The oldest batch is larger than the topic takes.
    fn shrink(&mut self, answered: &mut Answered) {
        let batch = &mut self.queue[0];
        let bytes = batch.bytes.len();
        if batch.tickets.len() > 1 {
            self.split();
        } else if matches!(batch.tickets[0], Ticket::Session { .. } | Ticket::Source { .. }) {
            answered.refused = true;
            return;
        } else if self.asked_bytes < bytes {
            self.asked_bytes = bytes;
            answered.larger = Some(bytes);
            return;
        } else {
            match without_value(&batch.bytes) {
                Some((less, left_out)) => {
                    batch.bytes = less;
                    answered.left_out = Some(left_out);
                }
                None => answered.refused = true,
            }
        }
        self.renew();
    }

    /// Gives up the oldest batch. Whoever sent its records is told, and sends them again.
    pub fn refuse(&mut self, error: ErrorCode, now: Instant, done: &mut Vec<(Ticket, Outcome)>) {
        let Some(batch) = self.queue.pop_front() else { return };
        log::warn!("mqtt: {} records refused: {error}", batch.tickets.len());
        done.extend(batch.tickets.into_iter().map(|ticket| (ticket, Outcome::Refused(error))));
        self.renew();
        self.count_sealed();
        match self.queue.is_empty() {
            true => self.trouble = None,
            false => self.hurry(now),
        }
    }

    /// Hands over everything that waits, unless some of it may be appended yet.
    pub fn take_waiting(&mut self) -> Vec<(Sealed, Vec<Ticket>)> {
        if self.in_flight > 0 {
            return Vec::new();
        }
        if !self.open.is_empty() {
            self.close();
        }
        self.trouble = None;
        self.sealed_bytes = 0;
        let queue = std::mem::take(&mut self.queue);
        let waiting = queue.into_iter().map(|batch| (batch.bytes, batch.tickets)).collect();
        self.renew();
        waiting
    }

    /// Whether something waits until the topic is there again.
    pub fn waits_for_topic(&self) -> bool {
        self.trouble.as_ref().is_some_and(|trouble| trouble.until.is_none()) && self.in_flight == 0
    }

    fn split(&mut self) {
        let mut batch = self.queue.pop_front().expect("the failed batch is in the queue");
        let half = batch.tickets.len() / 2;
        let tail = batch.tickets.split_off(half);
        let (first, second) =
            (rebuilt(&batch.bytes, |at| at < half), rebuilt(&batch.bytes, |at| at >= half));
        let since = batch.since;
        self.queue.push_front(Batch { bytes: second, tickets: tail, since });
        self.queue.push_front(Batch { bytes: first, ..batch });
    }

    /// Stamps everything that waits with a new epoch, from sequence 0 (KIP-360). The epoch is this
    /// partition's own: a node compares it with what this partition had. When 32,767 of them are
    /// used up, batches go out without a stamp.
    fn renew(&mut self) {
        match self.producer.producer_epoch.checked_add(1) {
            Some(epoch) => self.producer.producer_epoch = epoch,
            None => self.producer.producer_id = -1,
        }
        self.producer.base_sequence = 0;
        self.known = false;
        for at in 0..self.queue.len() {
            let stamp = self.next_stamp(self.queue[at].tickets.len() as i32);
            self.queue[at].bytes = restamped(&self.queue[at].bytes, stamp);
        }
    }

    /// The topic is there again. With an end it is another one of the same name, which knows no
    /// sequences. The same one still has its records, also those whose answer was lost.
    pub fn reopened(&mut self, end: Option<i64>, now: Instant) {
        if let Some(end) = end {
            (self.end, self.accepted_end) = (end, end);
        }
        if self.in_flight == 0 {
            if end.is_some() {
                self.renew();
            }
            self.hurry(now);
        }
    }

    /// Ends a pause at once.
    pub fn hurry(&mut self, now: Instant) {
        if let Some(trouble) = &mut self.trouble {
            trouble.until = Some(now);
            self.pause = PAUSE;
        }
    }

    fn failed(&self) -> usize {
        self.trouble.as_ref().map_or(0, |trouble| trouble.failed)
    }

    /// Takes over what waits in another partition, which is no longer there.
    pub fn adopt(&mut self, other: &mut Partition) {
        for partition in [&mut *self, &mut *other] {
            if !partition.open.is_empty() {
                partition.close();
            }
        }
        for mut batch in std::mem::take(&mut other.queue) {
            let stamp = self.next_stamp(batch.tickets.len() as i32);
            batch.bytes = restamped(&batch.bytes, stamp);
            self.queue.push_back(batch);
        }
        (other.trouble, other.in_flight) = (None, 0);
        self.count_sealed();
        other.count_sealed();
    }

    /// When a pause ends.
    pub fn deadline(&self) -> Option<Instant> {
        self.trouble.as_ref().and_then(|trouble| trouble.until)
    }

    /// Ends a pause that is over. Whether it did.
    pub fn resume(&mut self, now: Instant) -> bool {
        let over = self.deadline().is_some_and(|until| until <= now);
        if over {
            self.trouble = None;
        }
        over
    }
}
