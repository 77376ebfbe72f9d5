//! Reads a slot: first its footer, then its groups if the footer is not enough.

use crate::store::layout::footer::SlotIndex;
use crate::store::layout::{Geometry, footer};
use crate::store::reader::scan::{Scan, Seen};
use bytes::Bytes;

/// The size of the first read of a footer. Most footers are smaller.
const FOOTER_BYTES: u32 = 64 << 10;

#[derive(Debug)]
enum Stage {
    /// Reading this many bytes at the end of the slot.
    Footer(u32),
    Groups(Scan),
}

/// Reads one segment of a slot, or whatever the slot holds.
#[derive(Debug)]
pub struct SlotReader {
    geometry: Geometry,
    slot: u32,
    seg_seq: Option<u64>,
    stage: Stage,
}

#[derive(Debug)]
pub enum SlotRead {
    More,
    /// The segment's footer, if it has one. Call [`SlotReader::walk`] to read the groups as well.
    Footer(Option<SlotIndex>),
    End,
}

impl SlotReader {
    /// Reads segment `seg_seq`, or any segment if it is `None` because the header is lost.
    pub fn new(geometry: &Geometry, slot: u32, seg_seq: Option<u64>) -> SlotReader {
        let stage = Stage::Footer(FOOTER_BYTES.min(geometry.slot_bytes));
        SlotReader { geometry: *geometry, slot, seg_seq, stage }
    }

    /// Switches to reading groups, up to `end` if the footer records one.
    pub fn walk(&mut self, end: Option<u32>) {
        self.stage = Stage::Groups(Scan::new(&self.geometry, self.slot, self.seg_seq, end));
    }

    /// Only for [`Fault::NoSegSeq`](crate::faults::Fault::NoSegSeq).
    pub fn forget_use(&mut self) {
        self.seg_seq = None;
    }

    /// The position in the slot and the length of the next read.
    pub fn next_read(&self) -> (u32, u32) {
        match &self.stage {
            Stage::Footer(len) => (self.geometry.slot_bytes - len, *len),
            Stage::Groups(scan) => scan.next_read(),
        }
    }

    /// Processes the bytes of one read and passes the groups in them to `visit`.
    pub fn feed(&mut self, bytes: &Bytes, visit: impl FnMut(Seen)) -> SlotRead {
        match &mut self.stage {
            Stage::Footer(asked) => {
                // A short read does not include the end of the slot.
                let whole = bytes.len() == *asked as usize;
                let end = if whole { bytes.clone() } else { Bytes::new() };
                match footer::parse(&end, &self.geometry.store, self.slot, self.seg_seq) {
                    footer::ParsedFooter::Longer(longer) if longer < self.geometry.slot_bytes => {
                        *asked = longer;
                        SlotRead::More
                    }
                    footer::ParsedFooter::Footer(index) => SlotRead::Footer(Some(index)),
                    _ => SlotRead::Footer(None),
                }
            }
            Stage::Groups(scan) => match scan.feed(bytes, visit) {
                true => SlotRead::More,
                false => SlotRead::End,
            },
        }
    }
}
