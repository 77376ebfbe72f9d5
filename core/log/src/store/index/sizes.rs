//! Tracks which run sizes `retention.bytes` can rely on.
//!
//! The index does not record how bytes are distributed within a run, so the sizes of a split run's
//! parts are not known. Retention must never expire records early, so it only counts *reliable*
//! runs: those from which the size up to the log end is never overestimated.
//!
//! - Moves, packs and truncations keep runs reliable. When records are moved from the middle of a
//!   run, all remaining bytes are counted before them; after a truncation, bytes that may have been
//!   removed are not counted.
//! - Compaction, repairs and recovery from footers divide bytes in proportion to offsets. That is
//!   good enough to choose slots for cleaning, but can be far too high. The affected runs and all
//!   earlier ones are *estimated* until they have been read and measured, from the last backwards.

use crate::store::layout::frame::FrameHeader;
use core::ops::Range;
use weir_protocol::types::Offset;

/// The effect of a replace frame on the size of its offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    Moved,
    /// The frame is a new pack of this many bytes of batches.
    Packed(u32),
    /// The size of the records that it replaces is not known.
    Rewritten,
}

impl Change {
    /// `plain_bytes` are those of the frame's batches, if it is a pack.
    pub fn of(header: &FrameHeader, plain_bytes: Option<u32>) -> Change {
        match plain_bytes {
            _ if header.copied => Change::Moved,
            Some(plain_bytes) => Change::Packed(plain_bytes),
            None => Change::Rewritten,
        }
    }
}

#[derive(Clone, Debug, Default)]
pub struct Sizes {
    /// Runs that start below this offset are estimated.
    estimated_end: Offset,
    /// The offsets and the estimated size of the last estimated run when reading began. Batches may
    /// be appended to it meanwhile.
    measurement: Option<(Range<Offset>, u32)>,
}

impl Sizes {
    pub fn estimated_end(&self) -> Offset {
        self.estimated_end
    }

    /// Marks the runs that start below `end` as estimated.
    pub fn mark_estimated(&mut self, end: Offset) {
        self.estimated_end = self.estimated_end.max(end);
        self.cancel_measurement();
    }

    /// Notes that records of the runs that cover `offsets` were rewritten, or only `moved`.
    pub fn note_replaced(&mut self, offsets: Range<Offset>, moved: bool) {
        if !moved {
            return self.mark_estimated(offsets.end);
        }
        if offsets.start < self.estimated_end {
            self.estimated_end = self.estimated_end.max(offsets.end);
        }
        // Adjacent runs may have been joined.
        self.measurement.take_if(|(run, _)| run.start <= offsets.end && offsets.start <= run.end);
    }

    pub fn truncate(&mut self, from: Offset) {
        self.estimated_end = self.estimated_end.min(from).max(Offset::ZERO);
        self.cancel_measurement();
    }

    pub fn cancel_measurement(&mut self) {
        self.measurement = None;
    }

    pub fn is_measuring(&self) -> bool {
        self.measurement.is_some()
    }

    pub fn begin_measurement(&mut self, offsets: Range<Offset>, estimate: u32) {
        self.measurement = Some((offsets, estimate));
    }

    /// Makes the measured run reliable, unless the measurement was cancelled. Returns its offsets
    /// and the estimate that the caller must replace.
    pub fn finish_measurement(&mut self) -> Option<(Range<Offset>, u32)> {
        let (offsets, estimate) = self.measurement.take()?;
        self.estimated_end = offsets.start;
        Some((offsets, estimate))
    }
}
