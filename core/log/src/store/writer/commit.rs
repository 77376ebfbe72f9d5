//! The commit in flight, and the truncations that happen before it completes.

use crate::policy::RetentionClass;
use crate::store::index::image::LaneTail;
use crate::store::layout::footer::SlotIndex;
use crate::store::layout::frame::{Kind, Truncation};
use crate::store::layout::group::SlotPosition;
use crate::store::writer::lanes::Writer;
use crate::store::writer::pending::Pending;
use alloc::vec::Vec;
use bytes::Bytes;
use weir_protocol::small::SmallMap;
use weir_protocol::types::{Offset, PartitionNumber, Time};

#[derive(Debug, Default)]
pub struct Commit {
    pub started: Time,
    pub outstanding: u32,
    pub failed: bool,
    pub groups: Vec<Group>,
    /// Footers written by this commit.
    pub sealed: Vec<(u32, SlotIndex)>,
    pub last_seq: u64,
    pub tails: [LaneTail; 4],
    /// The value of [`Writer::meta_first`] when the commit was closed.
    pub meta_first: bool,
    /// Truncations since the commit was closed. Their frames are written later.
    pub truncations: Truncations,
}

#[derive(Debug)]
pub struct Group {
    pub lane: RetentionClass,
    pub seq: u64,
    pub position: SlotPosition,
    /// The group's padded size on flash.
    pub len: usize,
    /// The group's bytes for the tail cache; `None` if they are not contiguous.
    pub bytes: Option<Bytes>,
    pub frames: Vec<Pending>,
}

impl Commit {
    pub fn new(now: Time, writer: &Writer) -> Commit {
        Commit {
            started: now,
            last_seq: writer.durable_seq,
            tails: core::array::from_fn(|lane| writer.lanes[lane].tail),
            meta_first: writer.meta_first,
            ..Commit::default()
        }
    }

    pub fn is_empty(&self) -> bool {
        self.outstanding == 0
    }

    /// Bytes of its groups.
    pub fn bytes(&self) -> usize {
        self.groups.iter().map(|group| group.len).sum()
    }

    pub fn records_count(&self) -> usize {
        self.frames().map(Pending::records).sum()
    }

    pub fn moves(&self) -> bool {
        self.frames().any(|frame| frame.header.kind == Kind::Replace)
    }

    pub fn untruncated_frames(&self) -> impl Iterator<Item = &Pending> {
        let until = |frame: &Pending| self.truncations.until(frame.header.partition);
        self.frames().filter(move |frame| frame.header.base_offset < until(frame))
    }

    pub fn frames(&self) -> impl Iterator<Item = &Pending> {
        self.groups.iter().flat_map(|group| &group.frames)
    }
}

/// Truncations of partitions while a commit is in flight.
#[derive(Debug, Default)]
pub struct Truncations {
    by_partition: SmallMap<PartitionNumber, Truncation>,
}

impl Truncations {
    pub fn add(&mut self, number: PartitionNumber, truncation: Truncation) {
        let all = self.by_partition.entry(number).or_insert(truncation);
        // A partition that has restarted has nothing left to truncate.
        if truncation.from() < all.from() {
            *all = truncation;
        }
    }

    pub fn partitions(&self) -> impl Iterator<Item = PartitionNumber> {
        self.by_partition.keys().copied()
    }

    /// The first offset of a partition that has been truncated.
    pub fn until(&self, number: PartitionNumber) -> Offset {
        self.by_partition.get(&number).map_or(Offset(i64::MAX), Truncation::from)
    }

    pub fn restarts(&self, number: PartitionNumber) -> bool {
        self.by_partition.get(&number).is_some_and(|truncation| truncation.restart)
    }

    /// The part of a failed frame that survives truncation and must be rewritten.
    pub fn left_of(&self, frame: &Pending) -> Option<Pending> {
        let mut frame = frame.clone();
        for (number, truncation) in self.by_partition.iter() {
            frame.truncate_arrivals(*number, truncation.from());
        }
        match self.by_partition.get(&frame.header.partition) {
            Some(truncation) => frame.left_by(truncation),
            None => Some(frame),
        }
    }
}
