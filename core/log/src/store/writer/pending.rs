//! A pending frame, waiting to be written in a commit group.

use crate::api::Append;
use crate::pack;
use crate::store::index::arrivals::Arrivals;
use crate::store::index::partition::Partition;
use crate::store::layout::arrivals;
use crate::store::layout::footer::FrameEntry;
use crate::store::layout::frame::{DELETED, EpochAge, FrameHeader, Kind, Truncation};
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::Range;
use weir_protocol::batch::Header as BatchHeader;
use weir_protocol::types::{LeaderEpoch, Offset, PartitionNumber};

#[derive(Clone, Debug)]
pub struct Pending {
    pub header: FrameHeader,
    pub max_timestamp: i64,
    pub body: Bytes,
}

impl Pending {
    pub fn batch(append: &Append, epoch_start: Offset) -> Pending {
        let Append { partition, base_offset, header, .. } = *append;
        let mut frame =
            Pending::with_body(Kind::Batch, partition, base_offset, append.batch.clone());
        frame.header.last_offset_delta = header.last_offset_delta;
        frame.header.leader_epoch = append.leader_epoch;
        frame.header.epoch_age = EpochAge::of(epoch_start, base_offset);
        frame.max_timestamp = header.max_timestamp;
        frame
    }

    pub fn log_start(number: PartitionNumber, partition: &Partition) -> Pending {
        let body = partition.eviction.encode(partition.log_start);
        Pending::with_body(Kind::LogStart, number, partition.log_start, body)
    }

    /// The header on flash. A pack that was appended is stored as a replacement, like any other.
    pub fn stored_header(&self) -> FrameHeader {
        match self.header.kind == Kind::Batch && pack::starts_with_pack(&self.body) {
            true => FrameHeader { copied: false, ..self.header.copy() },
            false => self.header,
        }
    }

    /// A frame without a body.
    pub fn mark(kind: Kind, partition: PartitionNumber, offset: Offset) -> Pending {
        Pending::with_body(kind, partition, offset, Bytes::new())
    }

    pub fn with_body(
        kind: Kind,
        partition: PartitionNumber,
        base_offset: Offset,
        body: Bytes,
    ) -> Pending {
        let header = FrameHeader {
            kind,
            copied: false,
            partition,
            base_offset,
            last_offset_delta: 0,
            leader_epoch: LeaderEpoch(0),
            body_bytes: body.len() as u32,
            epoch_age: EpochAge::default(),
        };
        Pending { header, max_timestamp: -1, body }
    }

    /// Marks the frame as an unchanged copy.
    pub fn copied(mut self) -> Pending {
        self.header.copied = true;
        self
    }

    /// Marks the frame as a replacement with different content.
    pub fn rewritten(mut self) -> Pending {
        self.header.copied = false;
        self
    }

    /// Whether the frame changes its records rather than only moving them.
    pub fn is_rewrite(&self) -> bool {
        self.header.kind == Kind::Replace && !self.header.copied
    }

    /// The frame's index entry, given its position in the slot.
    pub fn entry(&self, at: u32) -> FrameEntry {
        FrameEntry::new(at, &self.header, self.max_timestamp)
    }

    pub fn end_offset(&self) -> Offset {
        self.header.end_offset()
    }

    /// The frame's weight in records for the flush window: at least one. A batch also counts once
    /// for every 64 KiB, so that a stream of large records is not mistaken for a trickle.
    pub fn records(&self) -> usize {
        let by_size = if self.header.kind == Kind::Batch { self.body.len() >> 16 } else { 0 };
        by_size.max(self.header.last_offset_delta.max(0) as usize + 1)
    }

    /// A batch that replaces everything at its offsets.
    pub fn replacement(partition: PartitionNumber, batch: Bytes) -> Pending {
        let header = BatchHeader::parse(&batch).expect("the log is given whole batches");
        assert!(header.last_offset_delta >= 0, "a range has offsets");
        let mut frame = Pending::with_body(Kind::Replace, partition, header.base_offset, batch);
        frame.header.last_offset_delta = header.last_offset_delta;
        frame.header.leader_epoch = LeaderEpoch(header.partition_leader_epoch);
        frame.max_timestamp = header.max_timestamp;
        frame
    }

    /// Creates a hole, flagged as a copy. Returns `None` if the range is empty or too long for one
    /// frame.
    pub fn hole(
        number: PartitionNumber,
        base: Offset,
        end: Offset,
        leader_epoch: LeaderEpoch,
    ) -> Option<Pending> {
        let last_offset_delta = end.0.checked_sub(base.0)?.saturating_sub(1);
        let last_offset_delta = i32::try_from(last_offset_delta).ok().filter(|&last| last >= 0)?;
        let mut hole = Pending::mark(Kind::Replace, number, base);
        hole.header.last_offset_delta = last_offset_delta;
        hole.header.leader_epoch = leader_epoch;
        Some(hole.copied())
    }

    /// Returns the copy of a frame that is current only at some of its offsets: a narrower pack, or
    /// a hole for the rest of a batch that a truncation has split.
    pub fn part(&self, offsets: Range<Offset>) -> Option<Pending> {
        let FrameHeader { partition, leader_epoch, .. } = self.header;
        match pack::window(&self.body, offsets.clone()) {
            Some(pack) => Some(Pending::replacement(partition, pack).copied()),
            None => Pending::hole(partition, offsets.start, offsets.end, leader_epoch),
        }
    }

    /// Creates holes for a range, one for each leader epoch in it. Recovery without a checkpoint
    /// needs the epochs to recognize records that were appended after a truncation.
    pub fn holes(
        number: PartitionNumber,
        partition: &Partition,
        base: Offset,
        end: Offset,
    ) -> Vec<Pending> {
        let starts = partition.epochs.iter().map(|&(_, start)| start);
        let within = starts.filter(|&start| base < start && start < end);
        let (mut from, mut holes) = (base, Vec::new());
        for until in within.chain([end]) {
            let epoch = partition.epoch_at(from).unwrap_or(LeaderEpoch(-1));
            while from < until {
                // One frame cannot cover more offsets.
                let next = until.min(from.plus(i64::from(i32::MAX)));
                holes.extend(Pending::hole(number, from, next, epoch));
                from = next;
            }
        }
        holes
    }

    /// Applies a truncation to a frame that is yet to be written or rewritten, and returns the
    /// rest.
    pub fn left_by(self, truncation: &Truncation) -> Option<Pending> {
        let FrameHeader { kind, copied, partition, base_offset, .. } = self.header;
        match kind {
            Kind::Batch => (base_offset < truncation.from()).then_some(self),
            Kind::ProducerSnapshot => (base_offset <= truncation.from()).then_some(self),
            Kind::LogStart => (!truncation.restart).then_some(self),
            Kind::Replace if self.end_offset() > truncation.from() => {
                let mut rest = self.part(base_offset..truncation.from())?;
                rest.header.copied = copied;
                Some(rest)
            }
            // An earlier truncation at a higher offset is replaced by the later one, because
            // recovery may find only one of the two frames.
            Kind::Truncate
                if base_offset > truncation.from() && !Truncation::of(&self.header).restart =>
            {
                Some(Pending::truncation(partition, truncation))
            }
            _ => Some(self),
        }
    }

    /// A truncate frame.
    pub fn truncation(number: PartitionNumber, truncation: &Truncation) -> Pending {
        let mut frame = Pending::mark(Kind::Truncate, number, truncation.end);
        frame.header.last_offset_delta = i32::from(truncation.restart);
        frame
    }

    pub fn deletion(number: PartitionNumber, partition: &Partition) -> Pending {
        let mut frame = Pending::mark(Kind::Truncate, number, partition.log_end);
        frame.header.last_offset_delta = DELETED;
        frame
    }

    pub fn arrivals(body: Bytes) -> Pending {
        Pending::with_body(Kind::Arrivals, PartitionNumber(u32::MAX), Offset::ZERO, body)
    }

    /// Applies a truncation to the arrival times in a frame. The truncate frame may be written
    /// before it, and the old times would then make the next records at those offsets expire early.
    pub fn truncate_arrivals(&mut self, number: PartitionNumber, from: Offset) {
        if self.header.kind != Kind::Arrivals {
            return;
        }
        let (clock, all) = arrivals::parse(self.body.clone()).expect("this process encoded it");
        let mut frames = arrivals::Frames::new(&clock, usize::MAX);
        for (partition, marks) in all {
            let mut left = Arrivals { marks, ..Arrivals::default() };
            if partition == number {
                left.truncate(from);
            }
            if !left.marks.is_empty() {
                frames.put(partition, left.marks.into_iter());
            }
        }
        *self = Pending::arrivals(frames.finish().concat().into());
    }
}
