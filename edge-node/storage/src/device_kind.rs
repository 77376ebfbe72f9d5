//! Finds the device that holds the data directory, using `/sys`.

use super::device::is_block_device;
use rustix::fs::{major, minor, stat};
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeviceKind {
    SdCard,
    Emmc,
    Ssd,
    /// A USB stick, or a card in a USB reader.
    UsbStick,
    /// A hard disk.
    Hdd,
    Unknown,
}

/// The times that a card of unknown make can be written in full. The TLC flash of cheap cards is
/// commonly specified for 500 to 1,000 cycles, and a high-endurance card for about 900: SanDisk
/// rates one of 32 GB for 2,500 hours at 26 Mbit/s.
const CYCLES: u64 = 500;

/// A whole disk or card, not one of its partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Medium {
    pub kind: DeviceKind,
    /// Zero if unknown.
    pub bytes: u64,
}

impl Medium {
    const UNKNOWN: Medium = Medium { kind: DeviceKind::Unknown, bytes: 0 };

    /// Examines a block device, or the device that holds a file or directory.
    pub fn of(path: &Path) -> Medium {
        disk_of(path).map_or(Medium::UNKNOWN, Medium::of_disk)
    }

    /// A cautious estimate of the bytes that can be written, if this is a card or a stick.
    pub fn endurance_bytes(self) -> Option<u64> {
        let wears = self.kind.flushes_per_second().is_some() && self.bytes > 0;
        wears.then(|| self.bytes.saturating_mul(CYCLES))
    }

    /// Examines the result of [`disk_of`].
    pub fn of_disk(device: PathBuf) -> Medium {
        // The kernel counts in sectors of 512 bytes, whatever the device uses.
        let sectors = fs::read_to_string(device.join("size")).unwrap_or_default();
        let bytes = sectors.trim().parse::<u64>().unwrap_or(0).saturating_mul(512);
        Medium { kind: DeviceKind::of_disk(&device), bytes }
    }
}

/// Returns the directory in `/sys` of the disk that holds a partition, a file or a directory.
pub fn disk_of(path: &Path) -> Option<PathBuf> {
    let stat = stat(path).ok()?;
    let device = if is_block_device(path) { stat.st_rdev } else { stat.st_dev };
    let device = format!("{}:{}", major(device), minor(device));
    // There is no block device with tmpfs, overlayfs or a network file system.
    let device = fs::canonicalize(Path::new("/sys/dev/block").join(device));
    device.ok().map(whole_disk)
}

fn whole_disk(mut device: PathBuf) -> PathBuf {
    if device.join("partition").exists() {
        device.pop();
    }
    // A mapped disk counts as the disk below it (dm-crypt, LVM, RAID).
    let below = fs::read_dir(device.join("slaves")).into_iter().flatten().flatten().next();
    if let Some(below) = below.and_then(|entry| fs::canonicalize(entry.path()).ok()) {
        return whole_disk(below);
    }
    device
}

impl DeviceKind {
    fn of_disk(device: &Path) -> DeviceKind {
        let name = device.file_name().unwrap_or_default().to_string_lossy();
        let read = |file: &str| {
            fs::read_to_string(device.join(file)).map(|text| text.trim().to_string()).ok()
        };
        if name.starts_with("mmcblk") {
            return match read("device/type").as_deref() {
                Some("SD") => DeviceKind::SdCard,
                Some("MMC") => DeviceKind::Emmc,
                _ => DeviceKind::Unknown,
            };
        }
        // The kernel reports a SCSI disk as rotational unless it states its rotation rate, which
        // USB sticks do not (drivers/scsi/sd.c). Unlike USB hard disks, they are removable.
        let is_usb =
            device.components().any(|part| part.as_os_str().as_bytes().starts_with(b"usb"));
        let is_removable = read("removable").as_deref() == Some("1");
        // Virtual disks do not reveal the underlying disk.
        let is_real = name.starts_with("nvme") || name.starts_with("sd");
        match read("queue/rotational").as_deref() {
            Some(_) if is_real && is_usb && is_removable => DeviceKind::UsbStick,
            Some("0") if is_real => DeviceKind::Ssd,
            Some("1") if is_real => DeviceKind::Hdd,
            _ => DeviceKind::Unknown,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            DeviceKind::SdCard => "an SD card",
            DeviceKind::Emmc => "eMMC",
            DeviceKind::Ssd => "an SSD",
            DeviceKind::UsbStick => "a USB stick",
            DeviceKind::Hdd => "a hard disk",
            DeviceKind::Unknown => "a disk of unknown type",
        }
    }

    /// The default flush cap of devices that wear out. Bursts are five times that.
    pub fn flushes_per_second(self) -> Option<u32> {
        match self {
            DeviceKind::SdCard | DeviceKind::UsbStick => Some(20),
            DeviceKind::Emmc => Some(50),
            DeviceKind::Ssd | DeviceKind::Hdd | DeviceKind::Unknown => None,
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn cards_and_disks_are_told_apart() {
        let root = std::env::temp_dir().join(format!("weir-medium-{}", std::process::id()));
        for (path, file, text, device_kind) in [
            ("mmcblk0/mmcblk0p2", "../device/type", "SD\n", DeviceKind::SdCard),
            ("mmcblk1/mmcblk1p1", "../device/type", "MMC\n", DeviceKind::Emmc),
            ("nvme0n1/nvme0n1p1", "../queue/rotational", "0\n", DeviceKind::Ssd),
            ("sda/sda1", "../queue/rotational", "1\n", DeviceKind::Hdd),
            ("vda/vda1", "../queue/rotational", "0\n", DeviceKind::Unknown),
        ] {
            let device = root.join(path);
            let file = device.parent().unwrap().join(file.trim_start_matches("../"));
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::create_dir_all(&device).unwrap();
            fs::write(device.join("partition"), "1").unwrap();
            fs::write(file, text).unwrap();
            assert_eq!(Medium::of_disk(whole_disk(device)).kind, device_kind, "{path}");
        }
        let usb = root.join("usb1/1-1/host0/block/sdb");
        fs::create_dir_all(usb.join("queue")).unwrap();
        fs::write(usb.join("queue/rotational"), "1\n").unwrap();
        for (removable, device_kind) in [("0\n", DeviceKind::Hdd), ("1\n", DeviceKind::UsbStick)] {
            fs::write(usb.join("removable"), removable).unwrap();
            assert_eq!(Medium::of_disk(usb.clone()).kind, device_kind);
        }
        let mapped = root.join("virtual/block/dm-0");
        fs::create_dir_all(mapped.join("slaves")).unwrap();
        std::os::unix::fs::symlink(root.join("mmcblk0/mmcblk0p2"), mapped.join("slaves/mmcblk0p2"))
            .unwrap();
        fs::write(root.join("mmcblk0/size"), "62500000\n").unwrap();
        let card = Medium::of_disk(whole_disk(mapped));
        assert_eq!(
            (card.kind, card.endurance_bytes()),
            (DeviceKind::SdCard, Some(16_000_000_000_000))
        );
        fs::remove_dir_all(root).unwrap();
    }
}
