//! Scans a slot group by group when it has no valid footer.

use crate::pack;
use crate::store::index::image::ROOT;
use crate::store::index::partition::Partition;
use crate::store::layout::footer::{FrameEntry, SlotIndex};
use crate::store::layout::frame::{FRAME_HEADER_BYTES, FrameHeader, Kind, Truncation};
use crate::store::layout::group::{Found, GROUP_HEADER_BYTES, GroupHeader};
use crate::store::layout::{BLOCK, Geometry, group, group_seed};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use bytes::Bytes;
use weir_protocol::batch::Header as BatchHeader;
use weir_protocol::types::{Offset, PartitionNumber};

/// The size of one read. A larger group is read on its own.
const SCAN_BYTES: u32 = 1 << 20;

/// A scan of one segment. It holds one read in memory at a time.
#[derive(Debug)]
pub struct Scan {
    slot: u32,
    /// `None` if the slot's header is lost. Groups of every segment are then reported.
    seg_seq: Option<u64>,
    /// The position at which the scan stops.
    end: u32,
    store: [u8; 16],
    /// The position and length of the next read.
    at: u32,
    len: u32,
}

#[derive(Debug)]
pub enum Seen {
    /// An intact group and its position.
    Group(GroupHeader, u32, Bytes),
    /// A block at which no intact group starts, and its position.
    Gap(u32, Bytes),
}

impl Scan {
    /// Scans up to `end`, as recorded in the footer, or else the entire slot.
    pub fn new(geometry: &Geometry, slot: u32, seg_seq: Option<u64>, end: Option<u32>) -> Scan {
        let end = end.unwrap_or(u32::MAX).clamp(2 * BLOCK, geometry.slot_bytes);
        let len = SCAN_BYTES.min(end - BLOCK);
        Scan { slot, seg_seq, end, store: geometry.store, at: BLOCK, len }
    }

    pub fn next_read(&self) -> (u32, u32) {
        (self.at, self.len)
    }

    /// Processes the bytes of one read and passes the intact groups to `visit`. Blocks that are
    /// damaged or unreadable are skipped one by one, because intact groups may follow. Returns
    /// whether there is more to read.
    pub fn feed(&mut self, bytes: &Bytes, mut visit: impl FnMut(Seen)) -> bool {
        let seed = group_seed(&self.store);
        let end = self.at + self.len;
        let begin = self.at;
        while self.at < end {
            let rest = bytes.slice((self.at - begin).min(bytes.len() as u32) as usize..);
            let slot_bytes_left = (self.end - self.at) as usize;
            match group::find(&rest, slot_bytes_left, self.slot, self.seg_seq, seed) {
                Found::Group(header, group) => {
                    let at = self.at;
                    self.at += header.padded_bytes() as u32;
                    visit(Seen::Group(header, at, group));
                }
                Found::Longer(len) if self.at > begin || len > self.len as usize => {
                    self.len = (len as u32).max(SCAN_BYTES.min(self.end - self.at));
                    return true;
                }
                _ => {
                    let block = rest.slice(..rest.len().min(BLOCK as usize));
                    visit(Seen::Gap(self.at, block));
                    self.at += BLOCK;
                }
            }
        }
        self.len = SCAN_BYTES.min(self.end.saturating_sub(self.at));
        self.len > 0
    }
}

/// Iterates over the frames of a group, with their positions in the group.
pub fn frames(group: &Bytes, seed: u32) -> impl Iterator<Item = (FrameHeader, u32, Bytes)> {
    let mut at = GROUP_HEADER_BYTES;
    core::iter::from_fn(move || {
        let header = FrameHeader::verify(group.get(at..)?, seed)?;
        let begin = at;
        at += header.frame_bytes();
        Some((header, begin as u32, group.slice(begin + FRAME_HEADER_BYTES..at)))
    })
}

/// Searches damaged bytes for intact frames, and yields them with their positions. It tries every
/// byte position, because a length field may be damaged. A plausible header that fails its checksum
/// is yielded without a body.
pub fn search_frames(
    bytes: &Bytes,
    from: usize,
    seed: u32,
) -> impl Iterator<Item = (u32, FrameHeader, Option<Bytes>)> {
    let mut next = from;
    core::iter::from_fn(move || {
        while next + FRAME_HEADER_BYTES <= bytes.len() {
            let at = next;
            if let Some(header) = FrameHeader::verify(&bytes[at..], seed) {
                next += header.frame_bytes();
                let body = bytes.slice(at + FRAME_HEADER_BYTES..next);
                return Some((at as u32, header, Some(body)));
            }
            next += 1;
            if let Some(damaged) = FrameHeader::peek(&bytes[at..]) {
                return Some((at as u32, damaged, None));
            }
        }
        None
    })
}

/// A summary of a frame: everything that recovery needs, without the records.
#[derive(Clone, Debug)]
pub struct Outline {
    pub header: FrameHeader,
    /// The frame's position in its group.
    pub begin: u32,
    max_timestamp: i64,
    more: Option<Box<More>>,
}

/// Data that only a few frames have.
#[derive(Clone, Debug)]
enum More {
    /// The header of a batch from an idempotent producer.
    Sequenced(BatchHeader),
    /// The bytes of a pack's batches, and whether any of them is transactional.
    Pack(u32, bool),
    /// The body of a frame that holds no records.
    Body(Bytes),
}

impl Outline {
    /// Returns `None` for kinds that replay ignores, and for a malformed batch.
    pub fn new(header: FrameHeader, begin: u32, body: &[u8]) -> Option<Outline> {
        let batch = match header.kind {
            Kind::Replace if body.is_empty() => None,
            Kind::Batch | Kind::Replace => Some(BatchHeader::parse(body).ok()?),
            Kind::LogStart | Kind::Truncate | Kind::Arrivals | Kind::ProducerSnapshot => None,
            _ => return None,
        };
        let max_timestamp = batch.as_ref().map_or(-1, |batch| batch.max_timestamp);
        let more = match header.kind {
            // Copy the body, so that it does not keep the entire read buffer alive.
            Kind::Arrivals | Kind::LogStart | Kind::ProducerSnapshot if !body.is_empty() => {
                Some(More::Body(Bytes::copy_from_slice(body)))
            }
            Kind::Replace if batch.as_ref().is_some_and(pack::is_pack) => {
                let is_transactional = batch.is_some_and(|it| it.is_transactional());
                Some(More::Pack(pack::Contents::of(body)?.plain_bytes, is_transactional))
            }
            _ => batch.filter(|batch| batch.producer_id >= 0).map(More::Sequenced),
        };
        Some(Outline { header, begin, max_timestamp, more: more.map(Box::new) })
    }

    /// Estimates the memory usage.
    pub fn memory_bytes(&self) -> usize {
        let more = match self.more.as_deref() {
            None => 0,
            Some(More::Sequenced(_) | More::Pack(..)) => size_of::<More>() + 16,
            Some(More::Body(body)) => size_of::<More>() + body.len() + 32,
        };
        size_of::<Outline>() + more
    }

    pub fn sequenced(&self) -> Option<&BatchHeader> {
        match self.more.as_deref() {
            Some(More::Sequenced(batch)) => Some(batch),
            _ => None,
        }
    }

    pub fn pack(&self) -> Option<(u32, bool)> {
        match self.more.as_deref() {
            Some(More::Pack(plain_bytes, is_transactional)) => {
                Some((*plain_bytes, *is_transactional))
            }
            _ => None,
        }
    }

    /// The body of a frame that holds no records.
    pub fn body(&self) -> Bytes {
        match self.more.as_deref() {
            Some(More::Body(body)) => body.clone(),
            _ => Bytes::new(),
        }
    }
}

pub fn outlines(group: &Bytes, seed: u32) -> impl Iterator<Item = Outline> {
    frames(group, seed).filter_map(|(header, begin, body)| Outline::new(header, begin, &body))
}

/// The body of a checkpoint's root, if the group has one.
pub fn root(group: &Bytes, seed: u32) -> Option<Bytes> {
    let is_root = |frame: &FrameHeader| frame.kind == Kind::Checkpoint && frame.partition == ROOT;
    frames(group, seed).find(|(frame, ..)| is_root(frame)).map(|(_, _, body)| body)
}

impl SlotIndex {
    /// Adds a frame from a slot in which a truncate frame may have been lost to damage. Offsets at
    /// which the partition has a higher leader epoch are treated as truncated. Returns the offset
    /// up to which the frame is valid.
    pub fn add_below_newer(
        &mut self,
        outline: &Outline,
        at: u32,
        group_seq: u64,
        partitions: &BTreeMap<PartitionNumber, Partition>,
    ) -> Offset {
        let header = &outline.header;
        let partition = partitions.get(&header.partition).filter(|_| header.has_epoch());
        let newer = partition.and_then(|partition| partition.newer_epoch(header.leader_epoch));
        let newer = newer.filter(|&newer| newer < header.end_offset());
        if newer.is_none_or(|newer| header.base_offset < newer) {
            self.add_frame(outline, at, group_seq);
        }
        if let Some(newer) = newer.filter(|&newer| header.base_offset < newer) {
            self.truncate(header.partition, newer, at + outline.begin, group_seq);
        }
        newer.unwrap_or(header.end_offset())
    }

    /// Adds a frame of the group at `at`; returns its entry if it is a batch or a hole.
    pub fn add_frame(&mut self, outline: &Outline, at: u32, group_seq: u64) -> Option<FrameEntry> {
        let header = &outline.header;
        match header.kind {
            Kind::Arrivals | Kind::ProducerSnapshot => {}
            Kind::LogStart => self.set_log_start(header.partition, header.base_offset),
            Kind::Truncate => {
                let truncation = Truncation::of(header);
                self.truncate(header.partition, truncation.from(), at + outline.begin, group_seq);
                if truncation.restart {
                    self.set_log_start(header.partition, truncation.end);
                }
            }
            _ => {
                let entry = FrameEntry::new(at + outline.begin, header, outline.max_timestamp);
                self.add(header.partition, entry);
                return Some(entry);
            }
        }
        None
    }
}
