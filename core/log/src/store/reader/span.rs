//! The extents covered by one read, and the bytes between them that can be skipped.
//!
//! Groups interleave partitions: with 100 partitions, each has 1 KB in every 100 KB. Reading
//! everything in between would transfer 100 times the data, and reading the extents one after
//! another would take just as long. So the driver is told which ranges are needed, and requests
//! them all together.

use crate::store::layout::extent::Extent;
use alloc::vec::Vec;
use core::ops::Range;
use weir_protocol::types::Offset;

/// Gaps of up to this size are read along with the extents, because a separate read takes a card
/// just as long.
const GAP_BYTES: u32 = 16 << 10;

/// The extents of one read, in their order in the slot.
#[derive(Clone, Debug)]
pub struct Span {
    pub slot: u32,
    pub seg_seq: u64,
    pub extents: Vec<Extent>,
    /// The offset up to which these extents are current.
    pub end: Offset,
}

impl Span {
    /// The position in the slot and the length of the read.
    pub fn bounds(&self) -> (u32, u32) {
        let start = self.extents.first().map_or(0, |extent| extent.at);
        let end = self.extents.last().map_or(0, Extent::end);
        (start, end - start)
    }

    /// The ranges of the read that are needed. Empty means all of it.
    pub fn parts(&self) -> Vec<Range<u32>> {
        let (start, _) = self.bounds();
        let mut parts: Vec<Range<u32>> = Vec::new();
        for extent in &self.extents {
            let part = extent.at - start..extent.end() - start;
            match parts.last_mut() {
                Some(last) if part.start <= last.end + GAP_BYTES => last.end = part.end,
                _ => parts.push(part),
            }
        }
        if parts.len() > 1 { parts } else { Vec::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distant_extents_are_separate_parts_of_a_read_and_close_ones_are_not() {
        let span = |positions: &[u32]| Span {
            slot: 0,
            seg_seq: 1,
            extents: positions
                .iter()
                .map(|&at| Extent {
                    base_offset: Offset(0),
                    end_offset: Offset(1),
                    at,
                    bytes: 1000,
                    max_timestamp: 0,
                })
                .collect(),
            end: Offset(1),
        };
        let near = 1000 + GAP_BYTES;
        assert_eq!(span(&[4096]).parts(), []);
        assert_eq!(span(&[4096, 4096 + near]).parts(), []);
        let apart = span(&[4096, 4096 + near, 4097 + 2 * near]);
        assert_eq!(apart.parts(), [0..near + 1000, 1 + 2 * near..1001 + 2 * near]);
        assert_eq!(apart.bounds(), (4096, 1001 + 2 * near));
    }
}
