//! Transaction markers: control batches that commit or abort a producer's transaction in one
//! partition.
//!
//! ```text
//! key    i16 version, 0; i16 type, 0: abort, 1: commit
//! value  i16 version, 0; i32 epoch of the coordinator
//! ```
//!
//! Source: KIP-98, and the output of Apache Kafka 4.3.1. Other control record types appear only in
//! Kafka's metadata log.

use super::header::HEADER_BYTES;
use super::records::records;
use crate::bytes::SliceReader;

const ABORT: i16 = 0;
const COMMIT: i16 = 1;

/// The outcome of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Marker {
    pub committed: bool,
    /// The epoch of the coordinator: an older one may not undo the decision of a newer one.
    pub coordinator_epoch: i32,
}

impl Marker {
    /// Parses the marker in a control batch. Returns `None` if its record was compacted away or has
    /// another type.
    pub(super) fn parse(batch: &[u8], records_count: i32) -> Option<Marker> {
        let record = records(batch.get(HEADER_BYTES..)?, records_count).next()?.ok()?;
        let mut key = SliceReader::new(record.key?);
        key.i16().ok()?;
        let committed = match key.i16().ok()? {
            ABORT => false,
            COMMIT => true,
            _ => return None,
        };
        let mut value = SliceReader::new(record.value?);
        value.i16().ok()?;
        Some(Marker { committed, coordinator_epoch: value.i32().ok()? })
    }

    pub(super) fn key(self) -> [u8; 4] {
        let [high, low] = if self.committed { COMMIT } else { ABORT }.to_be_bytes();
        [0, 0, high, low]
    }

    pub(super) fn value(self) -> [u8; 6] {
        let [a, b, c, d] = self.coordinator_epoch.to_be_bytes();
        [0, 0, a, b, c, d]
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::super::{Header, ProducerStamp, marker_batch, stamp};
    use super::*;
    use crate::types::Offset;

    /// The output of `MemoryRecords.withEndTransactionMarker` in kafka-clients 4.3.1 for offset 0,
    /// time 1700000000000, leader epoch 3, producer 4711 in epoch 5 and coordinator epoch 9.
    const KAFKAS: [(bool, &str); 2] = [
        (
            false,
            "0000000000000000000000420000000302b103495b0030000000000000018bcfe568000000018bcfe5\
             680000000000000012670005ffffffff000000012000000008000000000c00000000000900",
        ),
        (
            true,
            "0000000000000000000000420000000302453d9f130030000000000000018bcfe568000000018bcfe5\
             680000000000000012670005ffffffff000000012000000008000000010c00000000000900",
        ),
    ];

    #[test]
    fn markers_are_the_bytes_that_kafka_writes() {
        for (committed, kafkas) in KAFKAS {
            let marker = Marker { committed, coordinator_epoch: 9 };
            let producer = ProducerStamp {
                producer_id: 4711,
                producer_epoch: 5,
                base_sequence: -1,
                transactional: true,
            };
            let mut batch = marker_batch(producer, marker, 1_700_000_000_000);
            stamp(&mut batch, Offset::ZERO, 3);
            let hex: alloc::string::String =
                batch.iter().map(|byte| alloc::format!("{byte:02x}")).collect();
            assert_eq!(hex, kafkas);
            let header = Header::parse(&batch).unwrap();
            assert_eq!(header.marker, Some(marker));
            assert!(header.is_control() && header.is_transactional());
        }
    }
}
