//! Divides a batch set into transactions that are sized for the link.

use crate::send::batch_set::PartitionBatches;
use crate::send::rebatch::TargetBatch;

/// The range of a part's batches that belongs to one transaction.
#[derive(Clone, Copy, Debug)]
pub(super) struct Slice<'a> {
    pub part: &'a PartitionBatches,
    pub from: usize,
    pub to: usize,
}

impl Slice<'_> {
    /// Extends the slices round-robin up to `bytes_max`, by at least one batch. Returns the bytes
    /// added.
    pub fn fill(slices: &mut [Slice<'_>], bytes_max: usize) -> usize {
        let mut bytes = 0;
        loop {
            let before = bytes;
            for slice in &mut *slices {
                let batch = slice.part.batches.get(slice.to).map(TargetBatch::link_bytes);
                if let Some(batch) = batch.filter(|p| bytes == 0 || bytes + p <= bytes_max) {
                    bytes += batch;
                    slice.to += 1;
                }
            }
            if bytes == before {
                return bytes;
            }
        }
    }

    /// Whether the slice is in the next transaction. A part without batches only moves its
    /// position.
    pub fn is_included(&self) -> bool {
        self.from < self.to || self.part.batches.is_empty()
    }

    /// Moves past the committed batches. Returns true at the end of the part.
    pub fn is_done(&mut self) -> bool {
        self.from = self.to;
        self.to == self.part.batches.len()
    }
}
