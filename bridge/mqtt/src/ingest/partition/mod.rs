//! The producer state of one partition: its open batch, its batches in flight, and error recovery.
//!
//! ```text
//! state     event                               next
//! healthy   a batch is sent                     healthy; at most five are in flight
//! healthy   response: durable                   its senders are notified
//! healthy   response: an error                  retrying; nothing more is sent
//! retrying  the last batch in flight completes  the error is handled, a backoff starts
//! retrying  the backoff ends                    healthy; the rest is resent in order
//! ```
//!
//! An idempotent producer preserves order: when a batch fails, the node rejects the later ones. A
//! batch that is resent unchanged keeps its sequence, so it is appended once. A modified batch
//! (split, or with rejected records removed) gets a new epoch and sequence 0, and the later ones
//! follow it. That happens only after errors which guarantee that nothing was appended.
//!
//! After a storage error, queued records are retried until they are stored: see [`super::outage`].

mod errors;

use super::patience::Patience;
use super::rebuild::restamped;
use super::sealed::{Sealed, builder_for};
use super::{AckToken, Outcome};
use std::collections::VecDeque;
use std::time::{Duration, Instant};
use weir_net::{Backoff, runtime};
use weir_protocol::batch::{Builder, Headers, ProducerStamp};
use weir_protocol::error::ErrorCode;

/// Size at which the open batch is sealed.
const BATCH_BYTES: usize = 256 << 10;

/// Kafka keeps the sequences of five batches of each producer.
pub(super) const IN_FLIGHT_MAX: usize = 5;

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));

#[derive(Debug, Default)]
pub(super) struct Partition {
    pub topic: usize,
    pub index: i32,
    /// Whether the partition is on its broker's send list.
    pub listed: bool,
    /// Index of the queue of the last known leader.
    pub broker: usize,
    pub home: Home,
    /// The value of `end` when the gateway was cut off.
    site_end: i64,
    /// Offset below which all records are durable. Unacknowledged records lie at or above it.
    pub end: i64,
    /// Like `end`, but including records that the node has accepted and may not have flushed yet.
    pub accepted_end: i64,
    /// Number of records pushed since startup.
    pub pushed: u64,
    open: Builder,
    tokens: Vec<AckToken>,
    since: Option<Instant>,
    /// Sealed batches in order: first the ones in flight, then the unsent ones.
    queue: VecDeque<Batch>,
    in_flight: usize,
    producer: ProducerStamp,
    /// Whether a batch of the current epoch is in the log. Until then only one batch may be in
    /// flight: a partition accepts any sequence from an unknown producer, so a second batch could
    /// overtake the first.
    is_established: bool,
    retry: Option<RetryState>,
    /// Errors in a row, each of which doubles the backoff.
    failures: u32,
    /// Number of times the oldest batch was rejected for its timestamps.
    timestamps_tried: u32,
    /// The largest batch size for which a higher topic limit has been requested.
    requested_bytes: usize,
    /// The size of the largest recent batch, as a guess for the next.
    batch_bytes: usize,
    /// Total size of the batches in `queue`.
    sealed_bytes: usize,
    /// Total size of this partition's records that are deferred until others are durable.
    pub deferred_bytes: usize,
    pub patience: Patience,
}

/// The place where a partition's records are written: see [`super::local`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Home {
    #[default]
    Site,
    /// This partition of the local store.
    Local(i32),
    Paused,
}

#[derive(Debug)]
struct Batch {
    bytes: Sealed,
    tokens: Vec<AckToken>,
    since: Instant,
}

#[derive(Debug)]
struct RetryState {
    error: ErrorCode,
    /// Number of batches at the front of the queue that have failed.
    failed: usize,
    /// End of the backoff. `None` while batches are in flight, or until the topic is reopened.
    until: Option<Instant>,
}

/// Follow-up work for the caller of [`Partition::on_response`].
#[derive(Debug, Default)]
pub(super) struct FollowUp {
    /// The batch that became durable.
    pub stored: Option<Sealed>,
    /// Creation time and record count of the batch that became durable.
    pub durable: Option<(Instant, usize)>,
    /// The topic must be reopened.
    pub reopen: bool,
    /// The partition's leader must be looked up.
    pub find_leader: bool,
    pub storage_full: bool,
    /// The topic must be reopened, with its limit raised to fit a batch of this size.
    pub larger: Option<usize>,
    /// The topic rejects these records. The caller must move them to another topic or call
    /// [`Partition::reject`].
    pub rejected: bool,
    /// MQTT topic and original size of a record whose value was dropped.
    pub left_out: Option<(String, usize)>,
}

impl Partition {
    pub fn new(topic: usize, index: i32, end: i64, producer: ProducerStamp) -> Partition {
        Partition {
            topic,
            index,
            broker: super::brokers::LOCAL,
            site_end: end,
            end,
            accepted_end: end,
            producer,
            ..Partition::default()
        }
    }

    /// Appends a record to the open batch.
    pub fn push(&mut self, record: &super::Record, token: AckToken, now: Instant) {
        if self.open.len() >= BATCH_BYTES {
            self.close();
        }
        self.patience.pushed(self.open.is_empty(), token == AckToken::Patient);
        if self.open.is_empty() {
            self.since = Some(now);
            self.open = builder_for(record, self.batch_bytes);
        }
        self.open.push(record.timestamp, Some(record.key), record.value, record.headers);
        self.tokens.push(token);
        self.pushed += 1;
    }

    /// Appends records like `last` with other values until the open batch is full, and returns
    /// their number.
    pub fn push_more<'a>(
        &mut self,
        last: &super::Record,
        mut values: impl Iterator<Item = (&'a [u8], AckToken)>,
    ) -> usize {
        let (mut buffer, before) = (Vec::with_capacity(128), self.tokens.len());
        let headers = Headers::encode(last.headers, &mut buffer);
        while self.open.len() < BATCH_BYTES
            && let Some((value, token)) = values.next()
        {
            self.open.push_with(last.timestamp, Some(last.key), Some(value), headers, &[]);
            self.tokens.push(token);
        }
        self.pushed += (self.tokens.len() - before) as u64;
        self.tokens.len() - before
    }

    /// Returns the number of records that are queued or in flight.
    pub fn records_waiting(&self) -> usize {
        let sealed: usize = self.queue.iter().map(|batch| batch.tokens.len()).sum();
        sealed + self.tokens.len()
    }

    /// Returns the number of bytes that are queued or in flight.
    pub fn queued_bytes(&self) -> usize {
        let open = if self.open.is_empty() { 0 } else { self.open.len() };
        self.sealed_bytes + open + self.deferred_bytes
    }

    pub fn batch_sizes(&self) -> impl Iterator<Item = usize> {
        self.queue.iter().map(|batch| batch.bytes.len()).chain([self.open.len()])
    }

    fn count_sealed(&mut self) {
        self.sealed_bytes = self.queue.iter().map(|batch| batch.bytes.len()).sum();
    }

    /// Whether its batches are being accepted, or will be once they fit their topic's size limit.
    pub fn is_moving(&self) -> bool {
        self.retry.as_ref().is_none_or(|retry| retry.error == ErrorCode::MESSAGE_TOO_LARGE)
    }

    /// Whether a batch can be sent now.
    pub fn is_ready(&self) -> bool {
        let in_flight_max = match self.home {
            Home::Site if self.is_established => IN_FLIGHT_MAX,
            // The local store does not check sequences.
            Home::Site | Home::Local(_) => 1,
            Home::Paused => 0,
        };
        self.retry.is_none()
            && self.in_flight < in_flight_max
            && (self.queue.len() > self.in_flight || !self.open.is_empty())
    }

    /// The time until which the next batch may wait for more records.
    pub fn waits_until(&self) -> Option<Instant> {
        self.patience.until().filter(|_| self.sends_all() && self.home == Home::Site)
    }

    pub fn is_next_lazy(&self) -> bool {
        self.sends_all() && self.tokens.iter().all(|token| *token == AckToken::Lazy)
    }

    /// Whether the next batch to be sent is full or sealed.
    pub fn has_full_batch(&self) -> bool {
        self.queue.len() > self.in_flight || self.open.len() >= BATCH_BYTES
    }

    /// Whether the next batch contains all unsent records.
    pub fn sends_all(&self) -> bool {
        self.is_ready() && self.queue.len() == self.in_flight
    }

    /// Whether no record is queued or in flight.
    pub fn is_empty(&self) -> bool {
        self.queue.is_empty() && self.open.is_empty()
    }

    pub fn waiting_since(&self) -> Option<Instant> {
        self.queue.front().map(|batch| batch.since).or(self.since)
    }

    pub fn unsent_since(&self) -> Option<Instant> {
        self.queue.get(self.in_flight).map(|batch| batch.since).or(self.since)
    }

    /// Seals the open batch, and returns all batches with their senders.
    pub fn batches(&mut self) -> impl Iterator<Item = (&[u8], &[AckToken])> {
        self.close();
        self.queue.iter().map(|batch| (&*batch.bytes, &*batch.tokens))
    }

    /// Seals the open batch, unless it is empty.
    fn close(&mut self) {
        if self.open.is_empty() {
            return;
        }
        let open = std::mem::take(&mut self.open);
        self.batch_bytes = open.len().max(self.batch_bytes / 8 * 7).min(BATCH_BYTES / 4 * 5);
        let stamp = self.next_stamp(open.records_count());
        let bytes = Sealed::new(open, stamp);
        self.sealed_bytes += bytes.len();
        self.queue.push_back(Batch {
            bytes,
            tokens: std::mem::take(&mut self.tokens),
            since: self.since.take().unwrap_or_else(runtime::now),
        });
    }

    /// Returns the producer stamp for a batch of `records_count` records, and advances the
    /// sequence.
    fn next_stamp(&mut self, records_count: i32) -> Option<ProducerStamp> {
        let stamp = self.producer;
        self.producer.base_sequence =
            (i64::from(stamp.base_sequence) + i64::from(records_count)) as i32 & i32::MAX;
        (stamp.producer_id >= 0).then_some(stamp)
    }

    pub fn is_in_flight(&self) -> bool {
        self.in_flight > 0
    }

    /// Marks the next batch as in flight and returns it. Call [`Partition::is_ready`] first.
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
        self.queue[self.in_flight - 1].tokens.iter().all(|token| *token == AckToken::Lazy)
    }

    /// Notes that all accepted records are durable.
    pub fn flushed(&mut self) {
        self.end = self.accepted_end;
    }

    /// Handles the response for the oldest batch in flight.
    pub fn on_response(
        &mut self,
        error: ErrorCode,
        base_offset: i64,
        now: Instant,
        done: &mut Vec<(AckToken, Outcome)>,
    ) -> FollowUp {
        let mut follow_up = FollowUp::default();
        if self.in_flight == 0 {
            return follow_up;
        }
        self.in_flight -= 1;
        if error == ErrorCode::NONE || error == ErrorCode::DUPLICATE_SEQUENCE_NUMBER {
            // No batch should succeed after a failed one. If one does, it is the first after the
            // failed ones.
            let at = self.retry.as_ref().map_or(0, |retry| retry.failed);
            let batch = self.queue.remove(at).expect("a batch in flight is in the queue");
            if base_offset >= 0 {
                self.accepted_end = base_offset + batch.tokens.len() as i64;
            }
            follow_up.durable = Some((batch.since, batch.tokens.len()));
            done.extend(batch.tokens.into_iter().map(|token| (token, Outcome::Durable)));
            follow_up.stored = Some(batch.bytes);
            self.failures = 0;
            self.timestamps_tried = 0;
            self.is_established = true;
        } else {
            let first = RetryState { error, failed: 0, until: None };
            follow_up.storage_full =
                self.retry.is_none() && error == ErrorCode::KAFKA_STORAGE_ERROR;
            self.retry.get_or_insert(first).failed += 1;
        }
        if self.in_flight == 0 && self.retry.is_some() {
            self.handle_error(now, &mut follow_up);
        }
        self.count_sealed();
        follow_up
    }

    /// Handles a closed connection, on which the batches in flight will get no response.
    pub fn disconnected(&mut self, now: Instant) {
        self.in_flight = 0;
        if !self.queue.is_empty() {
            let until = Some(now + BACKOFF.delay_after(self.failures));
            self.retry = Some(RetryState { error: ErrorCode::NETWORK_EXCEPTION, failed: 0, until });
        }
    }

    /// Drops the oldest batch and reports the error to the senders of its records, which resend
    /// them.
    pub fn reject(&mut self, error: ErrorCode, now: Instant, done: &mut Vec<(AckToken, Outcome)>) {
        let Some(batch) = self.queue.pop_front() else { return };
        log::warn!("mqtt: {} records refused: {error}", batch.tokens.len());
        done.extend(batch.tokens.into_iter().map(|token| (token, Outcome::Rejected(error))));
        self.bump_epoch();
        self.count_sealed();
        match self.queue.is_empty() {
            true => self.retry = None,
            false => self.expedite(now),
        }
    }

    /// Removes and returns all queued batches. Returns none while any is in flight, since it may
    /// still be appended.
    pub fn take_waiting(&mut self) -> Vec<(Sealed, Vec<AckToken>)> {
        if self.in_flight > 0 {
            return Vec::new();
        }
        self.close();
        self.retry = None;
        self.sealed_bytes = 0;
        let queue = std::mem::take(&mut self.queue);
        let waiting = queue.into_iter().map(|batch| (batch.bytes, batch.tokens)).collect();
        self.bump_epoch();
        waiting
    }

    /// Like [`Partition::take_waiting`], for batches whose responses will not be read.
    pub fn abandon(&mut self) -> Vec<(Sealed, Vec<AckToken>)> {
        self.in_flight = 0;
        self.take_waiting()
    }

    /// Continues as `producer` at another home: one that ends at `end`, or else the site.
    pub fn move_to(&mut self, home: Home, end: Option<i64>, producer: ProducerStamp) {
        if !matches!(std::mem::replace(&mut self.home, home), Home::Local(_)) {
            self.site_end = self.end;
        }
        self.end = end.unwrap_or(self.site_end);
        self.accepted_end = self.end;
        self.failures = 0;
        self.restamp(producer);
    }

    /// Whether batches are waiting for the topic to be reopened.
    pub fn waits_for_topic(&self) -> bool {
        self.retry.as_ref().is_some_and(|retry| retry.until.is_none()) && self.in_flight == 0
    }

    /// Restamps all queued batches with a new epoch, starting at sequence 0 (KIP-360). Each
    /// partition has its own epoch, since the node compares epochs per partition. Once all 32,767
    /// epochs are used up, batches are sent without a producer id.
    fn bump_epoch(&mut self) {
        match self.producer.producer_epoch.checked_add(1) {
            Some(epoch) => self.producer.producer_epoch = epoch,
            None => self.producer.producer_id = -1,
        }
        self.producer.base_sequence = 0;
        self.is_established = false;
        for at in 0..self.queue.len() {
            let stamp = self.next_stamp(self.queue[at].tokens.len() as i32);
            self.queue[at].bytes = restamped(&self.queue[at].bytes, stamp);
        }
    }

    /// Continues as another producer. No batch may be in flight.
    pub fn restamp(&mut self, producer: ProducerStamp) {
        self.producer = producer;
        self.bump_epoch();
    }

    /// Resumes after the topic was reopened. `end` is given if the topic was recreated and so has
    /// no producer state. Otherwise it still has its records, including any whose response was
    /// lost.
    pub fn reopened(&mut self, end: Option<i64>, now: Instant) {
        if let Some(end) = end {
            (self.end, self.accepted_end) = (end, end);
        }
        if self.in_flight == 0 {
            if end.is_some() {
                self.bump_epoch();
            }
            self.expedite(now);
        }
    }

    /// Ends the backoff immediately.
    pub fn expedite(&mut self, now: Instant) {
        if let Some(retry) = &mut self.retry {
            retry.until = Some(now);
            self.failures = 0;
        }
    }

    /// Takes over the queued batches of a partition that no longer exists.
    pub fn adopt(&mut self, other: &mut Partition) {
        self.close();
        other.close();
        for mut batch in std::mem::take(&mut other.queue) {
            let stamp = self.next_stamp(batch.tokens.len() as i32);
            batch.bytes = restamped(&batch.bytes, stamp);
            self.queue.push_back(batch);
        }
        (other.retry, other.in_flight) = (None, 0);
        self.count_sealed();
        other.count_sealed();
    }

    /// Returns the time at which the backoff ends.
    pub fn deadline(&self) -> Option<Instant> {
        self.retry.as_ref().and_then(|retry| retry.until)
    }

    /// Ends the backoff if it has expired. Returns whether it did.
    pub fn resume(&mut self, now: Instant) -> bool {
        self.retry.take_if(|retry| retry.until.is_some_and(|until| until <= now)).is_some()
    }
}
