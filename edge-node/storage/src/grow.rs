//! Grows a log when `flash.bytes` exceeds its size.
//!
//! Existing slots do not change; only the slot count in the two superblocks does. A power cut
//! between their writes leaves them different, and the next start completes the change.

use super::{advice, device, directory_of, free_bytes, read};
use log::{info, warn};
use rustix::fs::statvfs;
use std::fs::File;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use weir_admin::text::units::format_bytes;
use weir_log::inspect::{Geometry, bytes_of, geometry, superblocks};

/// Updates `known` to the new size. A log that cannot be written keeps its size.
pub fn grow(path: &Path, file: &File, known: &mut Geometry, wanted: Option<u64>) {
    let slot_bytes = u64::from(known.slot_bytes);
    let copy = geometry(&mut |_, len| read(file, slot_bytes, len)).ok();
    // Recovery reports any other difference.
    let begun = copy.filter(|copy| Geometry { slots: known.slots, ..*copy } == *known);
    let begun = begun.map_or(known.slots, |copy| copy.slots.max(known.slots));
    let wanted = wanted.map_or(0, |bytes| (bytes / slot_bytes).saturating_sub(2));
    let wanted = u32::try_from(wanted).unwrap_or(u32::MAX - 1);
    let slots = match wanted > begun && has_space(path, file, bytes_of(known.slot_bytes, wanted)) {
        true => wanted,
        false => begun,
    };
    if slots == known.slots {
        return;
    }
    let before = format_bytes(known.bytes());
    let grown = Geometry { slots, ..*known };
    for (at, block) in superblocks(&grown) {
        if let Err(error) = file.write_all_at(&block, at).and_then(|()| file.sync_all()) {
            return warn!("the log keeps its size: {}", advice(&error, "enlarge", path));
        }
    }
    *known = grown;
    info!("the log has grown from {before} to {}", format_bytes(known.bytes()));
}

/// Whether the disk can hold a log of this size. If not, the gateway starts with the log's current
/// size.
fn has_space(path: &Path, file: &File, bytes: u64) -> bool {
    let there = match device::is_block_device(path) {
        true => device::length(file).unwrap_or(0),
        false => {
            let taken = file.metadata().map_or(0, |metadata| metadata.blocks() * 512);
            let free = statvfs(directory_of(path)).map_or(0, |stat| free_bytes(&stat));
            free.saturating_add(taken)
        }
    };
    if there < bytes {
        warn!(
            "the log keeps its size: flash.bytes is {}, but there is only space for {}",
            format_bytes(bytes),
            format_bytes(there)
        );
    }
    there >= bytes
}
