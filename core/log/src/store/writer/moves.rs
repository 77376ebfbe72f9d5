//! Frames waiting to be moved or replaced.

use crate::api::RequestId;
use crate::policy::RetentionClass;
use crate::store::writer::pending::Pending;
use alloc::collections::VecDeque;
use weir_protocol::small::SmallMap;
use weir_protocol::types::PartitionNumber;

/// The maximum bytes of relocated frames in one commit, because they delay its other records. It is
/// also limited to a quarter of a slot, but a single frame may be larger.
pub const MOVE_BYTES_MAX: usize = 256 << 10;

#[derive(Debug, Default)]
pub struct Moves {
    pub queue: VecDeque<(RetentionClass, Pending)>,
    pub rewrites: SmallMap<PartitionNumber, Rewrite>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RewriteReason {
    Compaction,
    /// Lost records are restored from another gateway.
    Repair,
    Packing,
}

#[derive(Debug)]
pub struct Rewrite {
    pub request_id: RequestId,
    pub reason: RewriteReason,
    /// Frames that are not durable yet.
    pub left: usize,
}

impl Moves {
    pub fn is_waiting(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Whether copies are queued.
    pub fn is_copying(&self) -> bool {
        self.queue.iter().any(|(_, frame)| frame.header.copied)
    }

    pub fn forget(&mut self, known: impl Fn(PartitionNumber) -> bool) {
        self.queue.retain(|(_, frame)| known(frame.header.partition));
        self.rewrites.retain(|&number, _| known(number));
    }
}
