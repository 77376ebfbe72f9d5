//! The file system and the disk that hold a directory.

use super::board::read;
use super::report::{Check, Fact};
use crate::storage::{DeviceKind, Medium, disk_of};
use std::fs;
use std::path::{Path, PathBuf};
use weir_admin::text::units::format_bytes;

/// The options with which ext4, Btrfs, F2FS and overlayfs send no flushes.
const NO_FLUSH_OPTIONS: [&str; 5] =
    ["nobarrier", "barrier=0", "fsync_mode=nobarrier", "volatile", "fsync=volatile"];

/// The attributes that identify a make of card or disk, each with its label.
const IDENTITY: [(&str, &str); 7] = [
    ("name", ""),
    ("vendor", "vendor "),
    ("model", ""),
    ("manfid", "manufacturer "),
    ("oemid", "OEM "),
    ("fwrev", "firmware "),
    ("date", "made "),
];

pub struct Mount {
    point: String,
    kind: String,
    source: String,
    options: Vec<String>,
}

impl Mount {
    /// Finds the last mount with the longest matching path. See proc_pid_mounts(5).
    pub fn find(mounts: &str, directory: &Path) -> Option<Mount> {
        let mounts = mounts.lines().filter_map(|line| {
            let mut fields = line.split(' ').map(|field| field.replace("\\040", " "));
            let (source, point, kind) = (fields.next()?, fields.next()?, fields.next()?);
            // The paths of an overlay's layers would fill the report.
            let options = fields
                .next()?
                .split(',')
                .filter(|it| !it.contains('/'))
                .map(String::from)
                .collect();
            Some(Mount { point, kind, source, options })
        });
        mounts.filter(|it| directory.starts_with(&it.point)).max_by_key(|it| it.point.len())
    }
}

pub struct Card {
    mount: Option<Mount>,
    /// The disk's directory in `/sys`.
    disk: Option<PathBuf>,
}

impl Card {
    pub fn of(directory: &Path) -> Card {
        let mounts = fs::read("/proc/self/mounts").unwrap_or_default();
        let mount = Mount::find(&String::from_utf8_lossy(&mounts), directory);
        // Files on Btrfs have a device number of their own.
        let source = mount.as_ref().map(|it| Path::new(&it.source));
        let disk =
            disk_of(directory).or_else(|| disk_of(source.filter(|it| it.starts_with("/dev"))?));
        Card::new(mount, disk)
    }

    pub fn new(mount: Option<Mount>, disk: Option<PathBuf>) -> Card {
        Card { mount, disk }
    }

    pub fn facts(&self) -> [Fact; 2] {
        let card = self.disk.as_ref().map(|disk| {
            let Medium { kind, bytes } = Medium::of_disk(disk.clone());
            let name = disk.file_name().unwrap_or_default().to_string_lossy();
            let mut text = format!("{name}: {}, {}", kind.name(), format_bytes(bytes));
            for (file, label) in IDENTITY {
                text.extend(read(&disk.join("device"), file).map(|it| format!(", {label}{it}")));
            }
            text
        });
        let mount = |it: &Mount| format!("{} on {} ({})", it.kind, it.point, it.options.join(", "));
        [("card", card), ("file_system", self.mount.as_ref().map(mount))]
    }

    pub fn kind(&self) -> DeviceKind {
        self.disk.clone().map_or(DeviceKind::Unknown, |disk| Medium::of_disk(disk).kind)
    }

    pub fn is_memory(&self) -> bool {
        self.mount.as_ref().is_some_and(|it| ["tmpfs", "ramfs", "rootfs"].contains(&&*it.kind))
    }

    /// Withholds the OK from a timing that did not include the card's flushes.
    pub fn qualify(&self, timing: Check) -> Check {
        let skips_flushes =
            self.no_flush_option().is_some() && self.has_write_cache() != Some(false);
        match self.is_memory() || skips_flushes {
            true => timing.unproven("This was measured without flushes that reach a card."),
            false => timing,
        }
    }

    /// Returns the mount option that turns flushes off, if one is set.
    pub fn no_flush_option(&self) -> Option<&String> {
        self.mount.as_ref()?.options.iter().find(|it| NO_FLUSH_OPTIONS.contains(&it.as_str()))
    }

    /// Whether the kernel knows of a write cache. If not, it sends the disk no flushes.
    pub fn has_write_cache(&self) -> Option<bool> {
        Some(read(self.disk.as_ref()?, "queue/write_cache")? == "write back")
    }

    /// Counts the requests that made data durable: flushes, or writes if the disk has no cache.
    /// Linux counts flushes since 5.5 (Documentation/block/stat.rst).
    pub fn durable_requests(&self) -> Option<u64> {
        const WRITES: usize = 4;
        const FLUSHES: usize = 15;
        let disk =
            self.disk.as_ref().filter(|it| read(it, "queue/iostats").as_deref() == Some("1"))?;
        let field = if self.has_write_cache()? { FLUSHES } else { WRITES };
        read(disk, "stat")?.split_whitespace().nth(field)?.parse().ok()
    }
}
