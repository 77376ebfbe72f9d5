//! The coordinator for one partition of an internal topic: it manages the groups in a partition of
//! `__consumer_offsets`, or the transactions in a partition of `__transaction_state`.
//!
//! Kafka's hash maps each id to a partition, and that partition's leader is the coordinator. Before
//! a new leader accepts requests, it reads the partition to the end and waits for the high
//! watermark to get there, so clients never see state that the next leader might lack.
//!
//! Usage:
//!
//! - On becoming leader, call [`Coordinator::new`] with the partition's bounds. While
//!   [`Coordinator::to_read`] returns offsets, read them and pass the batches to
//!   [`Coordinator::take`].
//! - When the high watermark moves or a read completes, call [`Coordinator::advance`].
//! - After every call, call [`Coordinator::poll`] until it returns `None`. Each [`Output::Append`]
//!   is one batch for the partition. Append the batches in order, and after each call
//!   [`Coordinator::appended`] with its end offset, or [`Coordinator::refused`] if the log rejected
//!   it.
//! - When a transaction marker is appended, call [`Coordinator::ended`].
//! - When leadership is lost or the epoch changes, call [`Coordinator::resign`].

mod clock;
mod outbox;

pub use clock::Clock;
pub use outbox::{AppendToken, InFlight, Outbox, Output, Record, Ticket, refused_append};

use crate::batch::{self, Header, ProducerStamp};
use crate::bytes::Malformed;
use crate::error::ErrorCode;
use crate::types::{LeaderEpoch, Offset, Time, WallTime};
use crate::wire::AnyResponse;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;

/// A transaction has ended in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ended {
    pub producer_id: i64,
    pub committed: bool,
}

/// The state machine of a coordinator. Its state follows from the partition's records.
pub trait Machine: Sized {
    /// Applies a record while loading; `producer_id` if it is part of a transaction.
    fn apply(&mut self, record: &Record, producer_id: Option<i64>) -> Result<(), Malformed>;

    /// All in-sync replicas have the marker of a transaction.
    fn end_transaction(&mut self, ended: Ended);

    /// Loading is complete.
    fn loaded(&mut self, now: Time);

    /// A batch is on all in-sync replicas. Batches become durable in the order of their appends.
    fn durable(&mut self, now: Time, token: AppendToken);

    /// The log has rejected a batch, with this error. Called before the next poll.
    fn refused(&mut self, now: Time, token: AppendToken, code: ErrorCode);

    fn poll(&mut self, now: Time) -> Option<Output>;

    /// The next timer of [`Machine::poll`].
    fn deadline(&self) -> Option<Time>;

    fn set_wall_clock(&mut self, now: Time, wall: Option<WallTime>);

    /// This gateway is not the coordinator any more: the answers for all waiting clients.
    fn resign(self, now: Time) -> Vec<(Ticket, AnyResponse)>;
}

/// | state | event | next state |
/// |---|---|---|
/// | Loading | a read has ended | Loading |
/// | Loading | everything is read, and the high watermark is there | Serving |
/// | Serving | the high watermark passes an appended batch | Serving, and the batch is durable |
/// | both | the leadership ends | removed |
#[derive(Clone, Debug)]
pub struct Coordinator<M> {
    epoch: LeaderEpoch,
    machine: M,
    /// Everything below was read.
    read: Offset,
    /// The log end offset when the leadership began.
    end: Offset,
    is_serving: bool,
    /// Batches above the high watermark, with the offset behind each.
    appended: VecDeque<(Appended, Offset)>,
}

#[derive(Clone, Copy, Debug)]
enum Appended {
    Batch(AppendToken),
    Marker(Ended),
}

impl<M: Machine> Coordinator<M> {
    /// `machine` is new. The partition begins at `log_start` and ends at `log_end`.
    pub fn new(
        machine: M,
        epoch: LeaderEpoch,
        log_start: Offset,
        log_end: Offset,
    ) -> Coordinator<M> {
        Coordinator {
            epoch,
            machine,
            read: log_start,
            end: log_end,
            is_serving: false,
            appended: VecDeque::new(),
        }
    }

    /// The leader epoch in which this gateway is the coordinator.
    pub fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    /// The offsets that are still to be read.
    pub fn to_read(&self) -> Option<(Offset, Offset)> {
        (self.read < self.end).then_some((self.read, self.end))
    }

    /// Applies a batch that was read. Malformed records are skipped, and reported by an error.
    pub fn take(&mut self, batch: &[u8]) -> Result<(), Malformed> {
        let header = Header::parse(batch).map_err(|_| Malformed)?;
        self.skip_to(header.last_offset().plus(1));
        let producer_id = header.producer_id;
        if header.is_control() {
            let committed = header.marker.ok_or(Malformed)?.committed;
            self.machine.end_transaction(Ended { producer_id, committed });
            return Ok(());
        }
        let section = batch.get(batch::HEADER_BYTES..).ok_or(Malformed)?;
        let producer_id = header.is_transactional().then_some(producer_id);
        let mut taken = Ok(());
        for record in batch::records(section, header.records_count) {
            let record = record.map_err(|_| Malformed)?;
            let key = record.key.map(Bytes::copy_from_slice);
            let value = record.value.map(Bytes::copy_from_slice);
            let applied = key.ok_or(Malformed).and_then(|key| {
                let record = Record { key, value };
                self.machine.apply(&record, producer_id)
            });
            taken = taken.and(applied);
        }
        taken
    }

    /// Continues with this offset: the records before are lost.
    pub fn skip_to(&mut self, offset: Offset) {
        self.read = self.read.max(offset);
    }

    /// Sets the high watermark. Returns whether loading is complete with it.
    pub fn advance(&mut self, now: Time, high_watermark: Offset) -> bool {
        // Markers may be appended while loading: they are behind `end`.
        if self.to_read().is_some() || self.end > high_watermark {
            return false;
        }
        while let Some(&(appended, end)) = self.appended.front()
            && end <= high_watermark
        {
            self.appended.pop_front();
            match appended {
                Appended::Batch(token) => self.machine.durable(now, token),
                Appended::Marker(ended) => self.machine.end_transaction(ended),
            }
        }
        let begins = !self.is_serving;
        if begins {
            self.is_serving = true;
            self.machine.loaded(now);
        }
        begins
    }

    /// What to do next, until `None`.
    pub fn poll(&mut self, now: Time) -> Option<Output> {
        self.machine.poll(now)
    }

    /// A batch was appended; `end` is the offset behind it.
    pub fn appended(&mut self, token: AppendToken, end: Offset) {
        self.appended.push_back((Appended::Batch(token), end));
    }

    /// A transaction marker was appended; `end` is the offset behind it.
    pub fn ended(&mut self, ended: Ended, end: Offset) {
        self.appended.push_back((Appended::Marker(ended), end));
    }

    /// The log has rejected a batch.
    pub fn refused(&mut self, now: Time, token: AppendToken, code: ErrorCode) {
        self.machine.refused(now, token, code);
    }

    pub fn set_wall_clock(&mut self, now: Time, wall: Option<WallTime>) {
        self.machine.set_wall_clock(now, wall);
    }

    pub fn machine(&self) -> &M {
        &self.machine
    }

    /// The state machine, if it is loaded.
    pub fn serving(&mut self) -> Result<&mut M, ErrorCode> {
        match self.is_serving {
            true => Ok(&mut self.machine),
            false => Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS),
        }
    }

    /// This gateway is not the coordinator any more: the answers for all waiting clients.
    pub fn resign(self, now: Time) -> Vec<(Ticket, AnyResponse)> {
        self.machine.resign(now)
    }
}

/// The partition of an id, as Kafka chooses it: by Java's `String.hashCode` without its sign.
pub fn partition_of(id: &str, partitions: usize) -> usize {
    let hash = id
        .encode_utf16()
        .fold(0u32, |hash, unit| hash.wrapping_mul(31).wrapping_add(u32::from(unit)));
    (hash & 0x7fff_ffff) as usize % partitions.max(1)
}

/// A batch of these records, as part of a transaction if `producer` is given.
pub fn batch_of(records: &[Record], timestamp: i64, producer: Option<ProducerStamp>) -> Bytes {
    let mut builder = batch::Builder::new();
    for record in records {
        builder.push(timestamp, Some(&record.key), record.value.as_deref(), &[]);
    }
    builder.build(producer).into()
}
