//! The unpacked packs that readers are in the middle of, so that a small fetch does not unpack
//! the same pack many times.

use crate::pack::Contents;
use alloc::collections::VecDeque;
use bytes::Bytes;
use weir_protocol::batch::Header as BatchHeader;
use weir_protocol::types::{Offset, PartitionNumber};

/// Each holds up to [`crate::pack::PLAIN_BYTES_MAX`].
const PACKS_MAX: usize = 4;

pub type PackId = (PartitionNumber, Contents);

/// A pack that a read has reached, narrowed to the offsets for which it is current.
#[derive(Clone, Copy, Debug)]
pub struct Reached {
    pub contents: Contents,
    pub start: Offset,
    pub end: Offset,
}

impl Reached {
    /// Returns `None` if the body is no pack.
    pub fn of(body: &[u8]) -> Option<Reached> {
        let header = BatchHeader::parse(body).ok()?;
        let (start, end) = (header.base_offset, header.last_offset().plus(1));
        Some(Reached { contents: Contents::of(body)?, start, end })
    }
}

#[derive(Debug, Default)]
pub struct Packs {
    /// The most recently used last, each with whether it was used since the last check.
    all: VecDeque<(PackId, Bytes, bool)>,
}

impl Packs {
    /// Takes a pack's batches out. A reader that has not reached their end puts them back.
    pub fn take(&mut self, id: PackId) -> Option<Bytes> {
        let index = self.all.iter().position(|(known, ..)| *known == id)?;
        self.all.remove(index).map(|(_, batches, _)| batches)
    }

    pub fn put(&mut self, id: PackId, batches: Bytes) {
        self.take(id);
        if self.all.len() == PACKS_MAX {
            self.all.pop_front();
        }
        self.all.push_back((id, batches, true));
    }

    /// Frees the packs that no reader has needed since the previous call.
    pub fn forget_unused(&mut self) {
        self.all.retain_mut(|(.., is_used)| core::mem::take(is_used));
    }
}
