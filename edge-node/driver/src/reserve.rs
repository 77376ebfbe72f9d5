//! Reserves disk space for the log where other programs write to the same disk.
//!
//! The log's file grows until every slot has been written once. Blocks for the next slots are
//! reserved ahead of the writes (fallocate(2)). So if other files fill the disk, space remains for
//! offsets, metadata and the next restart, while publishes and produced records are rejected. If
//! the file system cannot reserve, its free space decides.
//!
//! Why not reserve the entire log up front: a user who only tries weir would lose 8 GiB of disk.

use rustix::fs::{FallocateFlags, fallocate, fstatvfs};
use rustix::io::Errno;
use std::fs::File;
use std::io::ErrorKind;
use std::sync::Arc;
use weir_storage::Extent;
use weir_storage::free_bytes;

/// Slots that are reserved ahead.
const SLOTS_AHEAD: u64 = 12;
/// Of these, the slots that are kept for offsets and metadata when the disk is full. Each restart
/// opens another.
const SLOTS_FOR_METADATA: u64 = 8;

#[derive(Debug)]
pub struct Reserve {
    file: Arc<File>,
    extent: Extent,
    /// The end of the furthest write, and the end of the reserved space.
    written: u64,
    reserved: u64,
    full: bool,
}

impl Reserve {
    pub fn new(file: Arc<File>, extent: Extent) -> Reserve {
        let written = file.metadata().map_or(0, |metadata| metadata.len());
        // The last slots may have holes, to which recovery writes their footers.
        let slots = written.checked_div(extent.slot_bytes).unwrap_or(0);
        let reserved = slots.saturating_sub(SLOTS_AHEAD) * extent.slot_bytes;
        Reserve { file, extent, written, reserved, full: false }
    }

    pub fn is_full(&self) -> bool {
        self.full
    }

    /// Reserves slots beyond a write that ends at `end`. Returns whether the disk is full, if that
    /// has changed.
    pub fn advance(&mut self, end: u64) -> Option<bool> {
        let Extent { slot_bytes, bytes } = self.extent;
        if slot_bytes == 0 {
            return self.note(false);
        }
        self.written = self.written.max(end);
        let wanted = ((self.written / slot_bytes + SLOTS_AHEAD) * slot_bytes).min(bytes);
        while self.reserved < wanted && self.reserve(slot_bytes) {
            self.reserved += slot_bytes;
        }
        let missing = wanted.saturating_sub(self.reserved) / slot_bytes;
        // Stay full until all slots are reserved. Otherwise a log near the limit would report each
        // write.
        self.note(missing > if self.full { 0 } else { SLOTS_AHEAD - SLOTS_FOR_METADATA })
    }

    /// Records that a write failed because the disk is full.
    pub fn mark_full(&mut self) -> Option<bool> {
        self.note(true)
    }

    /// Whether the disk has a slot's worth of space that other processes could use, too.
    pub fn disk_has_space(&self) -> bool {
        fstatvfs(&self.file).map_or(true, |stat| free_bytes(&stat) >= self.extent.slot_bytes)
    }

    fn note(&mut self, full: bool) -> Option<bool> {
        (std::mem::replace(&mut self.full, full) != full).then_some(full)
    }

    fn reserve(&self, chunk: u64) -> bool {
        match fallocate(&self.file, FallocateFlags::KEEP_SIZE, self.reserved, chunk) {
            Ok(()) => true,
            Err(Errno::NOSPC | Errno::DQUOT) => false,
            // FAT, NFS 3 and others have no fallocate.
            Err(_) => self.disk_has_space(),
        }
    }
}

/// Whether a write failed because the disk is full.
pub fn is_full(kind: ErrorKind) -> bool {
    matches!(kind, ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::os::unix::fs::MetadataExt;

    #[test]
    fn the_next_slots_are_reserved_and_the_file_keeps_its_length() {
        let path = std::env::temp_dir().join(format!("weir-reserve-{}", std::process::id()));
        let file = File::options().read(true).write(true).create(true).truncate(true).open(&path);
        let file = Arc::new(file.unwrap());
        let slot_bytes = 64 << 10;
        let mut reserve = Reserve::new(file.clone(), Extent { slot_bytes, bytes: 14 * slot_bytes });
        let mut check = |end, slots: u64| {
            assert_eq!(reserve.advance(end), None);
            let metadata = file.metadata().unwrap();
            assert_eq!((metadata.len(), reserve.reserved), (0, slots * slot_bytes));
            // Some file systems cannot reserve, and ext4 may count a block of its own.
            let (reserved, wanted) = (metadata.blocks() * 512, slots * slot_bytes);
            assert!([0, wanted, wanted + 4096].contains(&reserved), "{reserved} bytes");
        };
        check(0, 12);
        check(slot_bytes - 1, 12);
        check(slot_bytes, 13);
        check(9 * slot_bytes, 14);
        std::fs::remove_file(&path).unwrap();
    }

    #[test]
    fn a_disk_is_full_until_all_is_reserved_again() {
        let file = Arc::new(File::open("/dev/null").unwrap());
        let mut reserve = Reserve::new(file, Extent::default());
        assert_eq!(reserve.advance(1 << 40), None);
        assert_eq!((reserve.mark_full(), reserve.mark_full()), (Some(true), None));
        assert_eq!((reserve.advance(0), reserve.advance(0)), (Some(false), None));
    }
}
