//! The unit of work that the reader hands to the writer.

use std::ops::Range;

use crate::gap::{Gap, GapCause};
use crate::memory::Permit;
use crate::progress::{Key, Lane};
use crate::send::rebatch::TargetBatch;

/// The record batches of one read, from any number of partitions. They are sent in one transaction,
/// or in several if the link is slow.
#[derive(Debug, Default)]
pub(crate) struct BatchSet {
    pub lane: Lane,
    /// Whether the size limit was reached, so that more records are probably waiting.
    pub is_full: bool,
    pub parts: Vec<PartitionBatches>,
    /// Total size of the batches as they are sent.
    pub bytes: usize,
    /// Held while the set exceeds its route's share of memory.
    pub _oversized: Option<Permit>,
}

#[derive(Debug)]
pub(crate) struct PartitionBatches {
    pub key: Key,
    pub batches: Vec<TargetBatch>,
    /// The gap of a restore or a recreated topic, if the first batch marks one. Reading the
    /// partition again would not find it.
    pub gap: Option<Gap>,
    /// The source position after the last batch.
    pub next: i64,
    /// The leader epoch of the batch that ends at `next`, if one does.
    pub epoch: Option<i32>,
    pub loops: u64,
}

impl PartitionBatches {
    /// Counts the records and the gap markers before a source position.
    pub fn arrived(&self, position: i64) -> (u64, u64) {
        let (mut records, mut gaps) = (0, 0);
        for batch in self.batches.iter().filter(|batch| batch.last < position) {
            match batch.is_marker {
                true => gaps += u64::from(!batch.is_thinned),
                false => records += batch.header.records_count as u64,
            }
        }
        (records, gaps)
    }

    /// The causes of the gap markers before a source position.
    pub fn causes(&self, position: i64) -> impl Iterator<Item = GapCause> {
        self.batches.iter().filter(move |batch| batch.last < position).filter_map(|it| it.cause)
    }

    /// The offsets that were thinned, if their marker has arrived.
    pub fn thinned(&self, position: i64) -> Option<Range<i64>> {
        let marker = self.batches.iter().find(|batch| batch.is_thinned && batch.last < position)?;
        Some(marker.first..marker.last + 1)
    }

    /// The source position after the batch at an index.
    pub fn position_after(&self, at: usize) -> i64 {
        if at + 1 == self.batches.len() { self.next } else { self.batches[at].last + 1 }
    }
}
