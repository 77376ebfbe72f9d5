//! Frames waiting to be moved or replaced.

use crate::log::api::Ticket;
use crate::log::policy::RetentionClass;
use crate::log::store::writer::pending::Pending;
use crate::types::PartitionNumber;
use alloc::collections::{BTreeMap, VecDeque};

/// The most that one commit takes of them, in bytes, and at most a quarter of a slot, unless a
/// single frame is larger: they delay the records of the same commit.
pub const MOVE_BYTES_MAX: usize = 256 << 10;

#[derive(Debug, Default)]
pub struct Moves {
    pub queue: VecDeque<(RetentionClass, Pending)>,
    pub rewrites: BTreeMap<PartitionNumber, Rewrite>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RewriteReason {
    Compaction,
    /// They were lost, and come from another gateway.
    Repair,
}

#[derive(Debug)]
pub struct Rewrite {
    pub ticket: Ticket,
    pub reason: RewriteReason,
    /// Frames that are not durable yet.
    pub left: usize,
}

impl Moves {
    pub fn is_waiting(&self) -> bool {
        !self.queue.is_empty()
    }

    pub fn push(&mut self, lane: RetentionClass, frame: Pending) {
        self.queue.push_back((lane, frame));
    }

    pub fn is_rewriting(&self, number: PartitionNumber) -> bool {
        self.rewrites.contains_key(&number)
    }

    /// Whether the cleaner has frames that wait.
    pub fn is_copying(&self) -> bool {
        self.queue.iter().any(|(_, frame)| frame.header.copied)
    }

    /// Bytes of frames of the cleaner that wait.
    pub fn copy_bytes(&self) -> usize {
        let copies = self.queue.iter().filter(|(_, frame)| frame.header.copied);
        copies.map(|(_, frame)| frame.header.frame_bytes()).sum()
    }

    pub fn forget(&mut self, known: impl Fn(PartitionNumber) -> bool) {
        self.queue.retain(|(_, frame)| known(frame.header.partition));
        self.rewrites.retain(|&number, _| known(number));
    }
}
