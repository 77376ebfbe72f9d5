//! Lanes: each has an open slot and a queue of frames waiting for the next group.
//!
//! Partitions whose data expires at about the same time share a lane, so that whole slots become
//! free together.

use crate::policy::RetentionClass;
use crate::store::index::image::LaneTail;
use crate::store::index::partition::Partition;
use crate::store::layout::footer::SlotIndex;
use crate::store::layout::frame::{FRAME_HEADER_BYTES, Kind};
use crate::store::layout::group::GROUP_HEADER_BYTES;
use crate::store::layout::slot::SlotHeader;
use crate::store::layout::{BLOCK, Geometry, pad};
use crate::store::writer::pending::Pending;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;
use weir_protocol::types::{Nanos, PartitionNumber, Time};

/// The maximum size of a group, unless a single batch is larger. A card writes about this much in
/// 50 ms.
pub const GROUP_BYTES_MAX: usize = 1 << 20;
/// The target duration of a commit with additional groups, which delays any small write that
/// follows.
const COMMIT_TIME_MAX: Nanos = Nanos(50_000_000);

#[derive(Debug, Default)]
pub struct Writer {
    /// Indexed by lane number.
    pub lanes: [LaneWriter; 4],
    /// The time of the first pending frame, or of another request for a commit.
    pub since: Option<Time>,
    /// The time at which lazily pushed frames request a commit.
    pub lazy_until: Option<Time>,
    /// The client that waits for the pending frames, if one does, and since when. Its name is empty
    /// if no single client is the cause.
    pub hurried: Option<(String, Time)>,
    pub boot_epoch: u32,
    pub epoch_base: u64,
    pub epoch_first: u64,
    pub next_group_seq: u64,
    /// The highest group_seq that is known to be flushed.
    pub durable_seq: u64,
    /// Sealed slots whose footers are written with the next commit.
    pub sealed: Vec<(u32, SlotIndex)>,
    /// Repaired slot headers that are written with the next commit.
    pub headers: Vec<SlotHeader>,
    /// Whether the next commit writes all pending frames of the meta lane before the other lanes.
    pub meta_first: bool,
    pub failures_in_row: u32,
    /// The bytes that the disk makes durable in [`COMMIT_TIME_MAX`], at the speed of the last
    /// commit.
    pub commit_bytes_max: usize,
}

impl Writer {
    pub fn push(&mut self, now: Time, lane: RetentionClass, pending: Pending) {
        self.lanes[lane as usize].push(pending);
        self.wake(now);
    }

    /// Adds a frame that joins the next commit, but does not request one before `flush_by`.
    pub fn push_lazily(&mut self, flush_by: Time, lane: RetentionClass, pending: Pending) {
        let lane = &mut self.lanes[lane as usize];
        lane.push(pending);
        lane.lazy_frames = lane.pending.len();
        self.lazy_until = Some(self.lazy_until.map_or(flush_by, |until| until.min(flush_by)));
    }

    pub fn flush_by(&mut self, time: Time) {
        self.lazy_until = self.lazy_until.map(|until| until.min(time));
    }

    /// The time from which a commit is requested. It may be in the future while all frames are
    /// lazy.
    pub fn requested_at(&self) -> Option<Time> {
        self.since.into_iter().chain(self.lazy_until).min()
    }

    /// Like [`Writer::requested_at`], for the commit that is being closed.
    pub fn take_requested(&mut self) -> Option<Time> {
        let requested = self.requested_at();
        (self.since, self.lazy_until) = (None, None);
        requested
    }

    pub fn wake(&mut self, now: Time) {
        self.since = self.since.or(Some(now));
    }

    /// Updates the estimate of the disk's speed from a commit's size and duration.
    pub fn note_speed(&mut self, bytes: usize, time: Nanos) {
        let bytes_max = bytes as u64 * COMMIT_TIME_MAX.0 / time.0.max(1);
        self.commit_bytes_max = usize::try_from(bytes_max).unwrap_or(usize::MAX);
    }

    /// The pending frames of all lanes.
    pub fn frames(&self) -> impl Iterator<Item = &Pending> {
        self.lanes.iter().flat_map(|lane| &lane.pending)
    }

    pub fn pending(&self) -> usize {
        self.lanes.iter().map(|lane| lane.pending.len()).sum()
    }

    pub fn pending_records(&self) -> usize {
        self.lanes.iter().map(|lane| lane.pending_records).sum()
    }

    /// Drops pending frames of deleted partitions.
    pub fn forget(&mut self, known: &BTreeMap<PartitionNumber, Partition>) {
        self.retain(|Pending { header, .. }| {
            let of_none = matches!(header.kind, Kind::Checkpoint | Kind::Arrivals);
            of_none || header.is_deletion() || known.contains_key(&header.partition)
        });
    }

    /// Keeps the pending frames for which `keep` returns true; it may change them.
    pub fn retain(&mut self, mut keep: impl FnMut(&mut Pending) -> bool) {
        for lane in &mut self.lanes {
            lane.pending.retain_mut(&mut keep);
            lane.pending_bytes = lane.pending.iter().map(|p| p.header.frame_bytes()).sum();
            lane.pending_records = lane.pending.iter().map(Pending::records).sum();
        }
    }

    /// The lane for a partition's next batch. After a policy change, this stays the old lane while
    /// the partition has pending frames there. The lanes of a commit are written in a fixed order,
    /// so switching earlier could reorder its batches.
    pub fn lane_of(&self, number: PartitionNumber, partition: &Partition) -> RetentionClass {
        let requested = partition.policy.lane;
        let must_follow = requested != partition.lane && self.has_tail_in(partition.lane, number);
        if must_follow { partition.lane } else { requested }
    }

    /// Whether a lane has pending frames that move a partition's end. Its other frames, such as log
    /// start offsets and copies, may be in any lane.
    pub fn has_tail_in(&self, lane: RetentionClass, number: PartitionNumber) -> bool {
        self.lanes[lane as usize].pending.iter().any(|Pending { header, .. }| {
            header.partition == number && matches!(header.kind, Kind::Batch | Kind::Truncate)
        })
    }

    /// The number of slots that must be opened for the pending frames of the data lanes and for
    /// `next`, which is the lane and body size of one more frame.
    pub fn slots_needed(&self, geometry: &Geometry, next: Option<(RetentionClass, usize)>) -> u32 {
        let data = RetentionClass::ALL.into_iter().filter(|&lane| lane != RetentionClass::Meta);
        let requested = data.map(|lane| {
            let more = next.filter(|&(requested, _)| requested == lane).map(|(_, bytes)| bytes);
            self.lanes[lane as usize].slots_needed(geometry, more)
        });
        requested.sum()
    }
}

/// An upper bound on the slots that frames of this total size need. Only half of a slot is certain
/// to be used, because the next batch may be too large for the rest.
pub fn slots_for(geometry: &Geometry, frame_bytes: usize) -> u32 {
    group_bytes(frame_bytes).div_ceil(geometry.slot_bytes as usize / 2) as u32
}

/// The size of frames on flash, with the header and the padding of each group.
fn group_bytes(frame_bytes: usize) -> usize {
    let further_groups = frame_bytes / GROUP_BYTES_MAX;
    pad(frame_bytes + GROUP_HEADER_BYTES) + further_groups * 2 * BLOCK as usize
}

#[derive(Debug, Default)]
pub struct LaneWriter {
    pub open: Option<OpenSlot>,
    pub pending: VecDeque<Pending>,
    pub pending_bytes: usize,
    pub pending_records: usize,
    pub tail: LaneTail,
    /// The number of pending frames up to the last one that was pushed lazily.
    lazy_frames: usize,
}

impl LaneWriter {
    fn push(&mut self, pending: Pending) {
        self.pending_bytes += pending.header.frame_bytes();
        self.pending_records += pending.records();
        self.pending.push_back(pending);
    }

    /// The number of frames that the closing commit may leave pending: those after the last lazy
    /// one.
    pub fn take_deferrable(&mut self) -> usize {
        self.pending.len().saturating_sub(core::mem::take(&mut self.lazy_frames))
    }

    /// Whether the lane has a pending group with space for one more frame with a body of this size.
    pub fn has_space_for(&self, geometry: &Geometry, body_bytes: usize) -> bool {
        let bytes = GROUP_HEADER_BYTES + self.pending_bytes + FRAME_HEADER_BYTES + body_bytes;
        let left = self.open.as_ref().map_or(0, |open| open.left(geometry, self.pending.len() + 1));
        !self.pending.is_empty() && bytes <= GROUP_BYTES_MAX && pad(bytes) <= left
    }

    /// The number of slots that must be opened for the pending frames, and for one more with a body
    /// of this size.
    pub fn slots_needed(&self, geometry: &Geometry, body_bytes: Option<usize>) -> u32 {
        let frames = self.pending.len() + usize::from(body_bytes.is_some());
        let bytes = self.pending_bytes + body_bytes.map_or(0, |body| FRAME_HEADER_BYTES + body);
        let left = self.open.as_ref().map_or(0, |open| open.left(geometry, frames));
        match frames {
            0 => 0,
            _ if group_bytes(bytes) <= left => 0,
            // One batch never needs more than one slot. A small log may never have more than that
            // to spare, so a higher estimate would reject large batches forever.
            1 => 1,
            _ => slots_for(geometry, bytes),
        }
    }

    /// Bytes left in the open slot after the pending frames.
    pub fn spare_bytes(&self, geometry: &Geometry) -> usize {
        let left = self.open.as_ref().map_or(0, |open| open.left(geometry, self.pending.len() + 1));
        left.saturating_sub(group_bytes(self.pending_bytes))
    }
}

/// The slot that a lane writes to.
#[derive(Debug)]
pub struct OpenSlot {
    pub slot: u32,
    /// The position of the next group.
    pub at: u32,
    pub index: SlotIndex,
    /// The slot header, until it is written together with the first group.
    pub header: Option<SlotHeader>,
}

impl OpenSlot {
    /// Bytes left for a group with this many frames.
    pub fn left(&self, geometry: &Geometry, frames: usize) -> usize {
        (geometry.slot_bytes as usize)
            .saturating_sub(self.at as usize + self.index.footer_bytes(frames))
    }
}

/// The number of the lane's pending frames that fit in one group in the open slot.
pub fn fitting(writer: &LaneWriter, open: &OpenSlot, geometry: &Geometry) -> usize {
    let mut bytes = GROUP_HEADER_BYTES;
    for (count, frame) in writer.pending.iter().enumerate() {
        bytes += frame.header.frame_bytes();
        let fits = pad(bytes) <= open.left(geometry, count + 1);
        if !fits || (count > 0 && bytes > GROUP_BYTES_MAX) {
            return count;
        }
    }
    writer.pending.len()
}
