//! The frame: one change of one partition.
//!
//! ```text
//! at  bytes  field
//!  0      1  kind
//!  1      1  replace: 1 if it is a copy of the records at its offsets, 0 if it rewrites them
//!  2      2  batch: offsets since its leader epoch began, plus 1; 0xffff: that many or more;
//!            0: unknown. Other kinds: 0
//!  4      4  partition; checkpoint: the part, 0xffffffff for its root
//!  8      8  base offset; log start: the new start; checkpoint: the last group it covers
//! 16      4  last offset delta; truncate: 1 if nothing is left of the partition, 2 if
//!            it was deleted, else 0
//! 20      4  leader epoch; hole: that of the removed records, -1 if unknown
//! 24      4  bytes of the body
//! 28      4  CRC-32C over store UUID, seg_seq, bytes 0 to 28 and the body
//! ```
//!
//! | kind | | body |
//! |---|---|---|
//! | 1 | batch | a RecordBatch v2, byte for byte |
//! | 2 | truncate | none: the partition ends at the base offset, or restarts there |
//! | 3 | log start | none, or see `index/eviction` |
//! | 4 | replace | a batch that replaces everything at its offsets; none: they are a hole |
//! | 5 | producer snapshot | the sequences at the base offset; older releases skip it |
//! | 6 | group record | reserved |
//! | 7 | arrivals | see `arrivals`; older releases skip it |
//! | 8 | checkpoint | a part, or the root that names the parts |
//!
//! The batch's own checksum does not cover the base offset, length, leader epoch or partition, so
//! the frame has its own.
//!
//! Why the start of the epoch is stored: if a truncate frame is lost to damage, together with the
//! first batches after it, recovery infers the truncation from this field. Otherwise truncated
//! records would reappear.

use super::Fields;
use alloc::vec::Vec;
use core::ops::Range;
use weir_protocol::batch;
use weir_protocol::checksum::{self, Summed};
use weir_protocol::types::{LeaderEpoch, Offset, PartitionNumber};

pub const FRAME_HEADER_BYTES: usize = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    Batch = 1,
    Truncate = 2,
    LogStart = 3,
    Replace = 4,
    ProducerSnapshot = 5,
    GroupRecord = 6,
    /// Arrival times of records. Belongs to no single partition.
    Arrivals = 7,
    Checkpoint = 8,
}

impl Kind {
    fn of(byte: u8) -> Option<Kind> {
        Some(match byte {
            1 => Kind::Batch,
            2 => Kind::Truncate,
            3 => Kind::LogStart,
            4 => Kind::Replace,
            5 => Kind::ProducerSnapshot,
            6 => Kind::GroupRecord,
            7 => Kind::Arrivals,
            8 => Kind::Checkpoint,
            _ => return None,
        })
    }

    pub fn name(self) -> &'static str {
        match self {
            Kind::Batch => "batch",
            Kind::Truncate => "truncate",
            Kind::LogStart => "log start",
            Kind::Replace => "replace",
            Kind::ProducerSnapshot => "producer snapshot",
            Kind::GroupRecord => "group record",
            Kind::Arrivals => "arrivals",
            Kind::Checkpoint => "checkpoint",
        }
    }

    /// Whether the body is a record batch, or the frame a hole.
    pub fn is_batch(self) -> bool {
        matches!(self, Kind::Batch | Kind::Replace)
    }
}

/// The last offset delta of a truncate frame that deletes its partition. Older releases read it as
/// a truncation that leaves the partition empty.
pub const DELETED: i32 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameHeader {
    pub kind: Kind,
    /// Whether this is a replace frame with an unchanged copy of the records at its offsets.
    pub copied: bool,
    pub partition: PartitionNumber,
    pub base_offset: Offset,
    pub last_offset_delta: i32,
    pub leader_epoch: LeaderEpoch,
    pub body_bytes: u32,
    pub epoch_age: EpochAge,
}

/// The number of offsets from the start of a batch's leader epoch to the batch, plus 1; 0 if
/// unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EpochAge(u16);

impl EpochAge {
    /// The age of a batch at `base` whose epoch started at `start`.
    pub fn of(start: Offset, base: Offset) -> EpochAge {
        let age = base.0.saturating_sub(start.0).saturating_add(1);
        EpochAge(age.clamp(0, u16::MAX.into()) as u16)
    }
}

impl FrameHeader {
    pub fn copy(self) -> FrameHeader {
        FrameHeader { kind: Kind::Replace, copied: true, epoch_age: EpochAge::default(), ..self }
    }

    pub fn is_deletion(&self) -> bool {
        self.kind == Kind::Truncate && self.last_offset_delta == DELETED
    }

    pub fn has_epoch(&self) -> bool {
        self.kind.is_batch() && (self.body_bytes > 0 || self.leader_epoch >= LeaderEpoch(0))
    }

    /// An upper bound on the start offset of the batch's leader epoch.
    pub fn epoch_start(&self) -> Offset {
        let age = i64::from(self.epoch_age.0.saturating_sub(1));
        Offset(self.base_offset.0.saturating_sub(age))
    }

    /// Appends the header and body to `out`, stamping base offset and leader epoch into the copy of
    /// a batch. Returns the checksum of the body, which the group can reuse.
    pub fn put(&self, seed: u32, body: &[u8], out: &mut Vec<u8>) -> Summed {
        self.put_with(seed, [body], Summed::new, out)
    }

    /// Like [`FrameHeader::put`], but leaves out a part of a batch's records, which the caller
    /// writes separately. The batch must match its own checksum.
    pub fn put_batch_without(
        &self,
        seed: u32,
        body: &[u8],
        omitted: Range<usize>,
        out: &mut Vec<u8>,
    ) -> Summed {
        let ends = [&body[..omitted.start], &body[omitted.end..]];
        self.put_with(seed, ends, |crc, copied| batch::summed(crc, copied, body.len()), out)
    }

    fn put_with<const N: usize>(
        &self,
        seed: u32,
        parts: [&[u8]; N],
        sum: impl FnOnce(u32, &[u8]) -> Summed,
        out: &mut Vec<u8>,
    ) -> Summed {
        let start = out.len();
        let body_at = start + FRAME_HEADER_BYTES;
        out.extend_from_slice(&[self.kind as u8, u8::from(self.copied)]);
        out.extend_from_slice(&self.epoch_age.0.to_be_bytes());
        out.extend_from_slice(&self.partition.0.to_be_bytes());
        out.extend_from_slice(&self.base_offset.0.to_be_bytes());
        out.extend_from_slice(&self.last_offset_delta.to_be_bytes());
        out.extend_from_slice(&self.leader_epoch.0.to_be_bytes());
        out.extend_from_slice(&self.body_bytes.to_be_bytes());
        out.extend_from_slice(&[0; 4]);
        parts.iter().for_each(|part| out.extend_from_slice(part));
        if self.kind.is_batch() && out.len() > body_at {
            batch::stamp(&mut out[body_at..], self.base_offset, self.leader_epoch.0);
        }
        let crc = checksum::crc32c_append(seed, &out[start..start + 28]);
        let summed = sum(crc, &out[body_at..]);
        out[start + 28..body_at].copy_from_slice(&summed.crc().to_be_bytes());
        summed
    }

    /// Parses a header without verifying the checksum.
    pub fn peek(bytes: &[u8]) -> Option<FrameHeader> {
        let fields = Fields(bytes.first_chunk::<FRAME_HEADER_BYTES>()?);
        let kind = Kind::of(fields.u8(0))?;
        let (copied, epoch_age) = match (kind, fields.u8(1), fields.u16(2)) {
            (Kind::Batch, 0, age) => (false, EpochAge(age)),
            (_, 0, 0) => (false, EpochAge::default()),
            (Kind::Replace, 1, 0) => (true, EpochAge::default()),
            _ => return None,
        };
        Some(FrameHeader {
            kind,
            copied,
            partition: PartitionNumber(fields.u32(4)),
            base_offset: Offset(fields.u64(8) as i64),
            last_offset_delta: fields.u32(16) as i32,
            leader_epoch: LeaderEpoch(fields.u32(20) as i32),
            body_bytes: fields.u32(24),
            epoch_age,
        })
    }

    /// Parses the frame at the start of `bytes`, if it is complete and its checksum is correct.
    pub fn verify(bytes: &[u8], seed: u32) -> Option<FrameHeader> {
        let header = FrameHeader::peek(bytes)?;
        let frame = bytes.get(..header.frame_bytes())?;
        let (head, body) = frame.split_at(FRAME_HEADER_BYTES);
        let crc = checksum::crc32c_append(checksum::crc32c_append(seed, &head[..28]), body);
        (head[28..] == crc.to_be_bytes() && header.last_offset_delta >= 0).then_some(header)
    }

    pub fn frame_bytes(&self) -> usize {
        FRAME_HEADER_BYTES.saturating_add(self.body_bytes as usize)
    }

    pub fn end_offset(&self) -> Offset {
        Offset(self.base_offset.0.saturating_add(i64::from(self.last_offset_delta) + 1))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Truncation {
    pub end: Offset,
    /// Whether all records are removed, so that the partition also starts at `end`.
    pub restart: bool,
}

impl Truncation {
    pub fn of(header: &FrameHeader) -> Truncation {
        Truncation { end: header.base_offset, restart: header.last_offset_delta != 0 }
    }

    /// The first offset that it removes.
    pub fn from(&self) -> Offset {
        if self.restart { Offset(i64::MIN) } else { self.end }
    }

    /// Removes the truncated offsets from a list of ranges.
    pub fn clip(&self, ranges: &mut Vec<(Offset, Offset)>) {
        ranges.retain(|&(from, _)| from < self.from());
        ranges.iter_mut().for_each(|(_, until)| *until = self.from().min(*until));
    }
}
