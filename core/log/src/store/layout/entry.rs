//! The index entry of a batch frame.

use super::frame::FrameHeader;
use weir_protocol::types::{LeaderEpoch, Offset};

#[derive(Clone, Copy, Debug)]
pub struct FrameEntry {
    pub at: u32,
    pub frame_bytes: u32,
    pub batch_bytes: u32,
    pub base_offset: Offset,
    pub end_offset: Offset,
    pub leader_epoch: LeaderEpoch,
    pub max_timestamp: i64,
}

impl FrameEntry {
    /// Creates the entry of a frame at position `at` in its slot.
    pub fn new(at: u32, header: &FrameHeader, max_timestamp: i64) -> FrameEntry {
        FrameEntry {
            at,
            frame_bytes: header.frame_bytes() as u32,
            batch_bytes: header.body_bytes,
            base_offset: header.base_offset,
            end_offset: header.end_offset(),
            leader_epoch: header.leader_epoch,
            max_timestamp,
        }
    }

    /// Whether the frame is a hole: it marks its offsets as having no records.
    pub fn is_hole(&self) -> bool {
        self.batch_bytes == 0
    }

    /// The leader epoch of the frame's offsets. It may be unknown for a hole.
    pub fn epoch(&self) -> Option<LeaderEpoch> {
        let known = !self.is_hole() || self.leader_epoch >= LeaderEpoch(0);
        known.then_some(self.leader_epoch)
    }
}
