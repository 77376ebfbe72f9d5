//! The unit of work that the reader hands to the writer.

use std::ops::Range;

use crate::progress::{Key, Lane};
use crate::rebatch::Piece;

/// The record batches of one read, from any number of partitions. They are sent in one transaction,
/// or in several if the link is slow.
#[derive(Debug, Default)]
pub(super) struct Load {
    pub lane: Lane,
    /// Whether the size limit was reached, so that more records are probably waiting.
    pub is_full: bool,
    pub parts: Vec<LoadPart>,
    /// Total size of the batches as they are sent.
    pub bytes: usize,
}

#[derive(Debug)]
pub(super) struct LoadPart {
    pub key: Key,
    pub pieces: Vec<Piece>,
    /// The source position after the last batch.
    pub next: i64,
    /// The leader epoch of the batch that ends at `next`, if one does.
    pub epoch: Option<i32>,
    pub loops: u64,
}

impl LoadPart {
    /// Counts the records and the gap markers before a source position.
    pub fn arrived(&self, position: i64) -> (u64, u64) {
        let (mut records, mut gaps) = (0, 0);
        for piece in self.pieces.iter().filter(|piece| piece.last < position) {
            match piece.is_marker {
                true => gaps += u64::from(!piece.is_thinned),
                false => records += piece.header.records_count as u64,
            }
        }
        (records, gaps)
    }

    /// The offsets that were thinned, if their marker has arrived.
    pub fn thinned(&self, position: i64) -> Option<Range<i64>> {
        let marker = self.pieces.iter().find(|piece| piece.is_thinned && piece.last < position)?;
        Some(marker.first..marker.last + 1)
    }

    /// The source position after the batch at an index.
    pub fn position_behind(&self, at: usize) -> i64 {
        if at + 1 == self.pieces.len() { self.next } else { self.pieces[at].last + 1 }
    }
}
