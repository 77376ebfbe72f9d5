//! Explains why a log cannot be opened, and what to do.

use super::state_files::IDENTITY;
use std::io::{self, ErrorKind};
use std::path::Path;
use weir_admin::text::units::format_bytes;
use weir_log::OpenError;

/// Explains why the log was rejected, and what to do.
pub fn explain_open_error(error: &OpenError, path: &Path) -> String {
    let device = super::device::is_block_device(path);
    let path = path.display();
    match error {
        OpenError::Blank | OpenError::NotALog if device => format!(
            "{path} is not a weir flash log; it was left untouched. To format it and lose its \
             contents, run: weir log format {path}"
        ),
        OpenError::Blank => {
            format!("{path} is empty because formatting was interrupted. Delete it and start again")
        }
        OpenError::NotALog => format!(
            "{path} is not a weir flash log; it was left untouched. Give weir its own directory \
             with --data DIR"
        ),
        OpenError::NewerFormat { found, known } => format!(
            "{path} has format {found}, and this release supports formats up to {known}. It was \
             left untouched; run the newer weir that wrote it, or choose another directory with \
             --data DIR"
        ),
        OpenError::NewerMetadata { known } => format!(
            "{path} belongs to a cluster that was upgraded beyond this release, which supports \
             feature level {known}: run the newer weir, or choose another directory with --data \
             DIR"
        ),
        OpenError::Retired { by } => format!(
            "{path} belongs to a site that gateway {by} has since recovered without it. To join \
             that site, move this gateway's data aside and start it with an empty data directory"
        ),
        OpenError::SuperblocksDiffer => format!(
            "{path} contains parts of two logs: its superblocks differ. It was left untouched; \
             restore it from a copy, or start with an empty log in another directory with --data \
             DIR"
        ),
        OpenError::DeviceTooShort { bytes, needed } if device => format!(
            "{path} has {}, but its superblock expects {}: it is a copy of a larger device, or \
             its partition was shrunk. It was left untouched; enlarge the partition, or copy the \
             log to a device that can hold all of it",
            format_bytes(*bytes),
            format_bytes(*needed)
        ),
        OpenError::DeviceTooShort { bytes, needed } => format!(
            "{path} is truncated: it has {} and needs {}. It was left untouched; restore it from \
             a copy. If copying only dropped zeros at its end, run: truncate -s {needed} {path}",
            format_bytes(*bytes),
            format_bytes(*needed)
        ),
        OpenError::SlotsOutOfOrder { slot, holds } => format!(
            "{path} has several slots out of order: slot {holds} is where slot {slot} should be. \
             It was left untouched; copy the log again, in one piece"
        ),
        OpenError::Device => format!(
            "{path} cannot be read or written: the disk is full or failing. See the messages \
             above for details; free some space, or check the kernel log"
        ),
        OpenError::Settings(message) => format!("{path}: {message}"),
    }
}

/// Describes a failed file operation, and what to do about it.
pub fn advice(error: &io::Error, what: &str, path: &Path) -> String {
    let hint = match error.kind() {
        ErrorKind::PermissionDenied => {
            ": run weir as the owner of the directory, or choose another directory with --data DIR"
        }
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => ": free some space on this disk",
        ErrorKind::ReadOnlyFilesystem => {
            ": the file system is read-only, perhaps after an error; check the kernel log"
        }
        ErrorKind::IsADirectory => ": specify a file, not a directory",
        _ => "",
    };
    format!("cannot {what} {}: {error}{hint}", path.display())
}

/// The message for a data directory whose log is missing.
pub fn missing(path: &Path, store: &str) -> String {
    format!(
        "{} is missing, but {IDENTITY} in the data directory expects log {store} there: is its \
         device not mounted? Put the log back, or delete {IDENTITY} to start with an empty log",
        path.display()
    )
}

/// The message for a log that belongs to another data directory.
pub fn other_store(path: &Path, expected: &str, found: &str) -> String {
    format!(
        "{} is log {found}, but {IDENTITY} in the data directory expects log {expected}; it was \
         left untouched. Put the right log back, or delete {IDENTITY} to continue with this one",
        path.display()
    )
}

/// The message for a log that is larger than `flash.bytes`.
pub fn too_large(path: &Path, bytes: u64, wanted: u64) -> String {
    format!(
        "{} was formatted for {}, but flash.bytes is {}: a log cannot shrink. Set flash.bytes to \
         {bytes}, or start with an empty log in another directory with --data DIR",
        path.display(),
        format_bytes(bytes),
        format_bytes(wanted)
    )
}
