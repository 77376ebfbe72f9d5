//! A partition: its batches, its producer state and its open transactions.

use std::collections::BTreeMap;

use bytes::Bytes;
use weir_protocol::batch::{Header, empty, next_batch, stamp};
use weir_protocol::error::ErrorCode;
use weir_protocol::types::{LeaderEpoch, Offset};

use crate::{OwnedRecord, decode_records};

#[derive(Clone, Debug)]
pub(super) struct Log {
    /// -1 if the partition has no leader.
    pub leader: i32,
    pub leader_epoch: i32,
    pub start: i64,
    pub end: i64,
    batches: Vec<Stored>,
    pub producers: BTreeMap<i64, Producer>,
}

#[derive(Clone, Debug)]
struct Stored {
    header: Header,
    bytes: Bytes,
    /// The producer whose open transaction it belongs to.
    open: Option<i64>,
}

#[derive(Clone, Debug)]
pub(super) struct Producer {
    epoch: i16,
    /// The last batch: base sequence, last sequence and base offset.
    last: (i32, i32, i64),
}

impl Log {
    pub fn new(leader: i32) -> Log {
        let (batches, producers) = (Vec::new(), BTreeMap::new());
        Log { leader, leader_epoch: 0, start: 0, end: 0, batches, producers }
    }

    pub fn elect(&mut self, leader: i32) {
        self.leader = leader;
        self.leader_epoch += 1;
    }

    pub fn trim(&mut self) {
        self.start = self.end;
        self.batches.clear();
    }

    /// Appends a batch unless it is a duplicate, and returns its base offset. Remembers one batch
    /// per producer, where Kafka's `ProducerAppendInfo` and `ProducerStateEntry` remember five.
    pub fn append(&mut self, header: &Header, batch: &Bytes) -> Result<i64, ErrorCode> {
        let (first, last) = (header.base_sequence, header.last_sequence());
        if header.producer_id >= 0 {
            if let Some(known) = self.producers.get(&header.producer_id) {
                if header.producer_epoch < known.epoch {
                    return Err(ErrorCode::INVALID_PRODUCER_EPOCH);
                }
                let is_same_epoch = header.producer_epoch == known.epoch;
                if is_same_epoch && (first, last) == (known.last.0, known.last.1) {
                    return Ok(known.last.2);
                }
                if first != if is_same_epoch { known.last.1 + 1 } else { 0 } {
                    return Err(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER);
                }
            }
            let producer = Producer { epoch: header.producer_epoch, last: (first, last, self.end) };
            self.producers.insert(header.producer_id, producer);
        }
        let open = header.is_transactional().then_some(header.producer_id);
        let mut bytes = batch.to_vec();
        stamp(&mut bytes, Offset(self.end), self.leader_epoch);
        Ok(self.push(bytes, open))
    }

    fn push(&mut self, bytes: Vec<u8>, open: Option<i64>) -> i64 {
        let base = self.end;
        let header = Header::parse(&bytes).expect("the batch was checked before");
        self.end = header.last_offset().0 + 1;
        self.batches.push(Stored { header, bytes: bytes.into(), open });
        base
    }

    /// Ends a producer's transaction. Aborted batches and the marker are offsets without records
    /// here, as they are for a reader of committed records.
    pub fn end_transaction(&mut self, producer_id: i64, commit: bool) {
        for stored in &mut self.batches {
            if stored.open.take_if(|open| *open == producer_id).is_some() && !commit {
                let (from, last) = (stored.header.base_offset, stored.header.last_offset());
                let emptied = empty(from, last.plus(1), LeaderEpoch(self.leader_epoch));
                (stored.header, stored.bytes) = (emptied.0, emptied.1.into());
            }
        }
        let from = Offset(self.end);
        self.push(empty(from, from.plus(1), LeaderEpoch(self.leader_epoch)).1, None);
    }

    pub fn last_stable(&self) -> i64 {
        let open = self.batches.iter().find(|stored| stored.open.is_some());
        open.map_or(self.end, |stored| stored.header.base_offset.0)
    }

    /// Returns the batches from the one that contains `offset` on. The first may exceed
    /// `bytes_max`.
    pub fn read(&self, offset: i64, bytes_max: usize) -> Vec<Bytes> {
        let mut bytes = 0;
        let stable = self.last_stable();
        let batches = self.batches.iter().filter(|stored| {
            stored.header.last_offset().0 >= offset && stored.header.base_offset.0 < stable
        });
        let fits = batches.take_while(|stored| {
            let first = bytes == 0;
            bytes += stored.bytes.len();
            first || bytes <= bytes_max
        });
        fits.map(|stored| stored.bytes.clone()).collect()
    }

    pub fn committed(&self) -> Vec<OwnedRecord> {
        let mut records = Vec::new();
        for mut bytes in self.read(self.start, usize::MAX) {
            while let Some(batch) = next_batch(&mut bytes) {
                let (header, batch) = batch.expect("the log holds whole batches");
                let decoded = decode_records(&header, &batch, 0);
                records.extend(decoded.expect("the records were checked before"));
            }
        }
        records
    }
}
