//! Tracks the sequence numbers of a partition's idempotent producers to detect duplicate batches.
//!
//! [`Producers::check`] validates a batch against everything appended before it;
//! [`Producers::apply`] records the batch when it is appended, replicated or recovered from flash.
//! The state depends only on the log, so it is the same after a restart.
//!
//! One more batch is kept than is checked. A producer has at most five unacknowledged batches, so
//! if those are truncated, the last acknowledged batch is still available, whatever its epoch.
//!
//! Checkpoint encoding (all integers are varints): version; number of producers; for each producer,
//! in ascending id order: id minus the previous id, epoch, newest timestamp, last offset, number of
//! batches; for each batch, oldest first: epoch, last sequence, last offset delta, last offset,
//! timestamp. Version 2 ends there and is written if the partition has never had a transaction. In
//! version 3, each producer's coordinator epoch precedes its number of batches, and the
//! transactions follow ([`Transactions`]).

mod copy;
mod total;

use super::header::Header;
use super::marker::Marker;
use super::transactions::{Transactions, offset};
use crate::bytes::{Malformed, SliceReader, put_varlong};
use crate::error::ErrorCode;
use crate::limits::{
    ABORTED_TRANSACTIONS_MAX, PRODUCER_BATCHES_CHECKED, PRODUCER_BATCHES_KEPT,
    PRODUCERS_PER_PARTITION_MAX,
};
use crate::small::{SmallMap, SmallSet};
use crate::types::Offset;
use alloc::boxed::Box;
use alloc::vec::Vec;
use heapless::Deque;

const VERSION: i64 = 2;
const WITH_TRANSACTIONS: i64 = 3;

/// The sequences of one partition's idempotent producers (KIP-98, KIP-360), and its transactions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Producers {
    by_id: SmallMap<i64, Box<Producer>>,
    pub transactions: Transactions,
    /// Whether this partition exceeds its share of the gateway's aborted transactions.
    has_too_many_aborted: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Producer {
    epoch: i16,
    /// The max timestamp of the last batch, by the client's clock.
    last_timestamp: i64,
    /// The last offset written in any epoch. The producer with the lowest is evicted first.
    last_offset: Offset,
    /// The coordinator epoch of the last transaction marker, or -1 if there was none.
    coordinator_epoch: i32,
    /// Recent batches, oldest first, including those of earlier epochs.
    batches: Deque<Batch, PRODUCER_BATCHES_KEPT>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Batch {
    epoch: i16,
    last_sequence: i32,
    last_offset_delta: i32,
    last_offset: Offset,
    timestamp: i64,
}

/// The result of checking a batch's sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sequence {
    /// The batch is next in sequence, or its producer is not idempotent.
    Append,
    /// The batch was already appended at this offset, so the original response is repeated.
    Duplicate { base_offset: Offset },
}

/// A producer's state, as reported by DescribeProducers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ActiveProducer {
    pub producer_id: i64,
    pub producer_epoch: i16,
    /// -1 if the producer has not appended records in its current epoch.
    pub last_sequence: i32,
    pub last_timestamp: i64,
    /// -1 without a marker.
    pub coordinator_epoch: i32,
    /// The first offset of its open transaction.
    pub transaction_start: Option<Offset>,
}

impl Producers {
    /// Validates a batch before it is appended; changes nothing.
    ///
    /// An unknown producer may start at any sequence, as in Kafka since 2.5 (KIP-360), because its
    /// earlier batches may have been trimmed. So may a producer known only from a marker, which
    /// happens when a replica's log starts between a transaction's records and its marker. A new
    /// epoch must start at 0.
    pub fn check(&self, header: &Header) -> Result<Sequence, ErrorCode> {
        let Some(producer) = self.by_id.get(&header.producer_id) else {
            return self.check_transaction(header).map(|()| Sequence::Append);
        };
        if header.producer_epoch < producer.epoch {
            return Err(ErrorCode::INVALID_PRODUCER_EPOCH);
        }
        if header.is_control() {
            let is_older = |marker: Marker| marker.coordinator_epoch < producer.coordinator_epoch;
            return match header.marker.is_some_and(is_older) {
                true => Err(ErrorCode::TRANSACTION_COORDINATOR_FENCED),
                false => Ok(Sequence::Append),
            };
        }
        let expected = if header.producer_epoch > producer.epoch {
            0
        } else if producer.batches.is_empty() {
            header.base_sequence
        } else {
            let mut checked = producer.of_epoch().take(PRODUCER_BATCHES_CHECKED);
            if let Some(batch) = checked.find(|batch| batch.is(header)) {
                return Ok(Sequence::Duplicate { base_offset: batch.base_offset() });
            }
            producer.of_epoch().next().map_or(0, |batch| sequence_plus(batch.last_sequence, 1))
        };
        if header.base_sequence != expected {
            return Err(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER);
        }
        self.check_transaction(header).map(|()| Sequence::Append)
    }

    /// Checks that a batch may continue its producer's transaction or start a new one.
    fn check_transaction(&self, header: &Header) -> Result<(), ErrorCode> {
        let transactions = &self.transactions;
        if header.is_control() || !header.is_transactional() && transactions.open_count() == 0 {
            return Ok(());
        }
        let is_open = transactions.first_offset(header.producer_id).is_some();
        match header.is_transactional() {
            false if is_open => Err(ErrorCode::INVALID_TXN_STATE),
            // Clients retry after both errors.
            true if !is_open && transactions.open_count() >= PRODUCERS_PER_PARTITION_MAX => {
                crate::limit_reached!(
                    "a partition has reached its limit of {PRODUCERS_PER_PARTITION_MAX} open \
                     transactions: new transactions wait until others complete"
                );
                Err(ErrorCode::CONCURRENT_TRANSACTIONS)
            }
            true if !is_open
                && (self.has_too_many_aborted
                    || transactions.aborted_count() >= ABORTED_TRANSACTIONS_MAX) =>
            {
                crate::limit_reached!(
                    "a partition with {} aborted transactions has reached its limit and rejects \
                     new transactions. Shorten its retention, and fix the producer that aborts",
                    transactions.aborted_count()
                );
                Err(ErrorCode::KAFKA_STORAGE_ERROR)
            }
            _ => Ok(()),
        }
    }

    /// Records a batch that was appended (or found on flash) at `base_offset`, without validation:
    /// the leader that appended it has done that.
    pub fn apply(&mut self, header: &Header, base_offset: Offset) {
        if header.producer_id < 0 {
            return;
        }
        self.transactions.apply(header, base_offset);
        let last_offset = base_offset.plus(i64::from(header.last_offset_delta));
        if self.by_id.len() >= PRODUCERS_PER_PARTITION_MAX
            && !self.by_id.contains_key(&header.producer_id)
        {
            self.evict_idlest();
        }
        let producer = self.by_id.entry(header.producer_id).or_insert_with(|| {
            Box::new(Producer {
                epoch: header.producer_epoch,
                last_timestamp: header.max_timestamp,
                last_offset,
                coordinator_epoch: -1,
                batches: Deque::new(),
            })
        });
        producer.epoch = header.producer_epoch;
        producer.last_timestamp = header.max_timestamp;
        producer.last_offset = last_offset;
        // A transaction marker fences older epochs but has no sequence.
        if header.is_control() {
            let epoch = header.marker.map(|marker| marker.coordinator_epoch);
            producer.coordinator_epoch = epoch.unwrap_or(producer.coordinator_epoch);
            return;
        }
        if producer.batches.is_full() {
            producer.batches.pop_front();
        }
        let batch = Batch::of(header, last_offset);
        producer.batches.push_back(batch).expect("one was removed from a full queue");
    }

    /// Records a batch found at `base_offset`, which may precede batches already recorded for its
    /// producer.
    pub fn insert(&mut self, header: &Header, base_offset: Offset) {
        let last_offset = base_offset.plus(i64::from(header.last_offset_delta));
        let known = self.by_id.get_mut(&header.producer_id);
        let Some(producer) = known.filter(|producer| producer.last_offset >= last_offset) else {
            return self.apply(header, base_offset);
        };
        let position = producer.batches.iter().position(|it| it.last_offset >= last_offset);
        let at = position.unwrap_or(producer.batches.len());
        let is_present =
            producer.batches.iter().nth(at).is_some_and(|it| it.last_offset == last_offset);
        if header.is_control() || is_present || at == 0 && producer.batches.is_full() {
            return;
        }
        if producer.batches.is_full() {
            producer.batches.pop_front();
        }
        // Not `make_contiguous`, which asserts on some full queues (heapless 0.9.3).
        let mut in_order: Vec<Batch> = producer.batches.iter().copied().collect();
        let at = in_order.partition_point(|batch| batch.last_offset < last_offset);
        in_order.insert(at, Batch::of(header, last_offset));
        producer.batches = Deque::new();
        for batch in in_order {
            producer.batches.push_back(batch).expect("one was removed from a full queue");
        }
    }

    /// Forgets batches at or after `to`, the new log end offset.
    pub fn truncate(&mut self, to: Offset) {
        self.by_id.retain(|_, producer| producer.truncate(to));
        self.transactions.truncate(to);
    }

    pub fn transactions(&self) -> &Transactions {
        &self.transactions
    }

    /// Whether this is a tracked producer's newest data batch, or a marker that is its last write.
    pub fn is_last(&self, header: &Header) -> bool {
        let producer = self.by_id.get(&header.producer_id);
        if header.is_control() {
            return producer.is_some_and(|producer| producer.last_offset == header.last_offset());
        }
        let newest = producer.and_then(|producer| producer.batches.back());
        newest.is_some_and(|batch| batch.last_offset == header.last_offset())
    }

    /// Forgets producers whose last batch is older than `before` (Kafka's
    /// `producer.id.expiration.ms`). Compares wall-clock milliseconds with the clients' timestamps.
    pub fn expire(&mut self, before: i64) {
        let transactions = &self.transactions;
        retain(&mut self.by_id, |id, producer| {
            producer.last_timestamp >= before || transactions.first_offset(*id).is_some()
        });
    }

    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty() && self.transactions.is_empty()
    }

    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Whether a data batch of the producer is tracked, rather than only a marker.
    pub fn knows_sequences(&self, producer_id: i64) -> bool {
        self.by_id.get(&producer_id).is_some_and(|producer| !producer.batches.is_empty())
    }

    /// A tracked producer's current epoch.
    pub fn epoch_of(&self, producer_id: i64) -> Option<i16> {
        self.by_id.get(&producer_id).map(|producer| producer.epoch)
    }

    /// The last offset of a tracked producer's newest batch or marker.
    pub fn last_offset_of(&self, producer_id: i64) -> Option<Offset> {
        self.by_id.get(&producer_id).map(|producer| producer.last_offset)
    }

    /// Whether the producer has an open transaction in this partition, in the given epoch.
    pub fn has_open(&self, (producer_id, epoch): (i64, i16)) -> bool {
        let is_open = self.transactions.first_offset(producer_id).is_some();
        is_open && self.epoch_of(producer_id) == Some(epoch)
    }

    /// Iterates over all tracked producers in id order.
    pub fn active(&self) -> impl Iterator<Item = ActiveProducer> {
        self.by_id.iter().map(|(id, producer)| ActiveProducer {
            producer_id: *id,
            producer_epoch: producer.epoch,
            last_sequence: producer.of_epoch().next().map_or(-1, |batch| batch.last_sequence),
            last_timestamp: producer.last_timestamp,
            coordinator_epoch: producer.coordinator_epoch,
            transaction_start: self.transactions.first_offset(*id),
        })
    }

    /// Evicts the least recently active producer that has no open transaction. The scan takes
    /// microseconds and runs only when a new producer finds the table full.
    fn evict_idlest(&mut self) {
        let open: SmallSet<i64> = self.transactions.open_producers().collect();
        let idle = self.by_id.iter().filter(|(id, _)| !open.contains(id));
        let idlest = idle.min_by_key(|(_, producer)| producer.last_offset);
        if let Some(id) = idlest.map(|(id, _)| *id) {
            self.by_id.remove(&id);
        }
    }
}

/// Keeps the producers that `keep` accepts. Frees the table's spare capacity, which the limit on
/// the gateway's producers does not count.
fn retain(by_id: &mut SmallMap<i64, Box<Producer>>, keep: impl Fn(&i64, &Producer) -> bool) {
    let before = by_id.len();
    by_id.retain(|id, producer| keep(id, producer));
    if by_id.len() < before {
        *by_id = core::mem::take(by_id).into_iter().collect();
    }
}

impl Batch {
    fn of(header: &Header, last_offset: Offset) -> Batch {
        Batch {
            epoch: header.producer_epoch,
            last_sequence: header.last_sequence(),
            last_offset_delta: header.last_offset_delta,
            last_offset,
            timestamp: header.max_timestamp,
        }
    }

    fn is(&self, header: &Header) -> bool {
        self.last_sequence == header.last_sequence()
            && self.last_offset_delta == header.last_offset_delta
    }

    fn base_offset(&self) -> Offset {
        Offset(self.last_offset.0 - i64::from(self.last_offset_delta))
    }
}

/// Advances a sequence, wrapping to 0 after `i32::MAX`.
pub(super) fn sequence_plus(sequence: i32, records: i32) -> i32 {
    ((i64::from(sequence) + i64::from(records)) & i64::from(i32::MAX)) as i32
}

impl Producers {
    pub fn encode(&self, out: &mut Vec<u8>) {
        let coordinated = self.by_id.values().any(|producer| producer.coordinator_epoch >= 0);
        let with_transactions = coordinated || !self.transactions.is_empty();
        put_varlong(out, if with_transactions { WITH_TRANSACTIONS } else { VERSION });
        put_varlong(out, self.by_id.len() as i64);
        let mut id_before = 0;
        for (id, producer) in &self.by_id {
            put_varlong(out, id - id_before);
            id_before = *id;
            put_varlong(out, producer.epoch.into());
            put_varlong(out, producer.last_timestamp);
            put_varlong(out, producer.last_offset.0);
            if with_transactions {
                put_varlong(out, producer.coordinator_epoch.into());
            }
            put_varlong(out, producer.batches.len() as i64);
            for batch in &producer.batches {
                put_varlong(out, batch.epoch.into());
                put_varlong(out, batch.last_sequence.into());
                put_varlong(out, batch.last_offset_delta.into());
                put_varlong(out, batch.last_offset.0);
                put_varlong(out, batch.timestamp);
            }
        }
        if with_transactions {
            self.transactions.encode(out);
        }
    }

    pub fn decode(bytes: &[u8]) -> Result<Producers, Malformed> {
        let mut reader = SliceReader::new(bytes);
        let with_transactions = match reader.varlong()? {
            VERSION => false,
            WITH_TRANSACTIONS => true,
            _ => return Err(Malformed),
        };
        let count = reader.varlong()?;
        // The table can exceed its limit by one if all producers have open transactions.
        if !(0..=PRODUCERS_PER_PARTITION_MAX as i64 + 1).contains(&count) {
            return Err(Malformed);
        }
        let mut by_id = SmallMap::new();
        let mut id_before = 0i64;
        for index in 0..count {
            let delta = reader.varlong()?;
            let id = id_before.checked_add(delta).ok_or(Malformed)?;
            if delta < 0 || (delta == 0 && index > 0) {
                return Err(Malformed);
            }
            id_before = id;
            by_id.insert(id, Box::new(Producer::decode(&mut reader, with_transactions)?));
        }
        let transactions = match with_transactions {
            true => Transactions::decode(&mut reader)?,
            false => Transactions::default(),
        };
        if !reader.rest().is_empty() {
            return Err(Malformed);
        }
        Ok(Producers { by_id, transactions, has_too_many_aborted: false })
    }
}

impl Producer {
    /// The batches of the current epoch, newest first.
    fn of_epoch(&self) -> impl Iterator<Item = &Batch> {
        self.batches.iter().rev().take_while(|batch| batch.epoch == self.epoch)
    }

    /// Forgets batches at or after `to`. Returns whether the producer is still tracked.
    fn truncate(&mut self, to: Offset) -> bool {
        if self.last_offset < to {
            return true;
        }
        while self.batches.back().is_some_and(|batch| batch.last_offset >= to) {
            self.batches.pop_back();
        }
        let Some(last) = self.batches.back() else { return false };
        (self.epoch, self.last_timestamp) = (last.epoch, last.timestamp);
        self.last_offset = last.last_offset;
        true
    }

    fn decode(reader: &mut SliceReader<'_>, coordinated: bool) -> Result<Producer, Malformed> {
        let epoch = i16::try_from(reader.varlong()?).map_err(|_| Malformed)?;
        let last_timestamp = reader.varlong()?;
        let last_offset = offset(reader, 0)?;
        let coordinator_epoch = if coordinated { reader.varint()? } else { -1 };
        let mut batches = Deque::new();
        for _ in 0..reader.varlong()? {
            let batch = Batch {
                epoch: i16::try_from(reader.varlong()?).map_err(|_| Malformed)?,
                last_sequence: count(reader)?,
                last_offset_delta: count(reader)?,
                last_offset: offset(reader, 0)?,
                timestamp: reader.varlong()?,
            };
            batches.push_back(batch).map_err(|_| Malformed)?;
        }
        Ok(Producer { epoch, last_timestamp, last_offset, coordinator_epoch, batches })
    }
}

fn count(reader: &mut SliceReader<'_>) -> Result<i32, Malformed> {
    let count = reader.varint()?;
    if count < 0 { Err(Malformed) } else { Ok(count) }
}
