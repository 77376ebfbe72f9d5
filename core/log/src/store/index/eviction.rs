//! Tells the records that were *deleted* from those that were *evicted*.
//!
//! Retention and clients delete records, and every replica must follow. A full log evicts records,
//! which concerns no other replica. Both advance the log start, so a partition also remembers the
//! offset below which its records were deleted.
//!
//! A log start frame of a partition with evicted records has a body, which older releases ignore:
//!
//! ```text
//! varlong the offset below which records were deleted
//! varlong records and varlong milliseconds of the peak; 0 if there is none
//! ```
//!
//! A checkpoint has no such field, so these frames are repeated with each one.

use alloc::vec::Vec;
use bytes::Bytes;
use weir_protocol::bytes::{Malformed, SliceReader, put_varlong};
use weir_protocol::types::Offset;

/// The length of a partition's history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reach {
    pub records: i64,
    pub ms: i64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Eviction {
    deleted: Offset,
    durable_deleted: Offset,
    /// The longest recent history, against which shrinking is measured.
    peak: Reach,
}

impl Eviction {
    /// The state of a partition whose records below `log_start` were all deleted.
    pub fn none(log_start: Offset) -> Eviction {
        Eviction { deleted: log_start, durable_deleted: log_start, peak: Reach::default() }
    }

    pub fn deleted(&self) -> Offset {
        self.deleted
    }

    pub fn durable_deleted(&self) -> Offset {
        self.durable_deleted
    }

    pub fn peak(&self) -> Reach {
        self.peak
    }

    pub fn set_peak(&mut self, peak: Reach) {
        self.peak = peak;
    }

    pub fn delete_below(&mut self, offset: Offset) {
        self.deleted = self.deleted.max(offset);
    }

    /// The body of a frame that states this log start.
    pub fn encode(&self, log_start: Offset) -> Bytes {
        let mut body = Vec::new();
        if self.deleted < log_start {
            for field in [self.deleted.0, self.peak.records, self.peak.ms] {
                put_varlong(&mut body, field);
            }
        }
        body.into()
    }

    pub fn decode(log_start: Offset, body: &[u8]) -> Eviction {
        let mut input = SliceReader::new(body);
        let mut read = || {
            let deleted = Offset(input.varlong()?).min(log_start);
            let peak = Reach { records: input.varlong()?, ms: input.varlong()? };
            Ok::<_, Malformed>(Eviction { peak, ..Eviction::none(deleted) })
        };
        read().unwrap_or(Eviction::none(log_start))
    }

    /// Applies a frame that has become durable.
    pub fn note_durable(&mut self, frame: Eviction) {
        self.durable_deleted = self.durable_deleted.max(frame.deleted).min(self.deleted);
    }

    /// Applies a frame during recovery. The first one after a checkpoint `corrects` its assumption
    /// that nothing was evicted.
    pub fn replay(&mut self, frame: Eviction, corrects: bool) {
        let deleted = if corrects { frame.deleted } else { frame.deleted.max(self.deleted) };
        *self = Eviction { peak: frame.peak, ..Eviction::none(deleted) };
    }
}
