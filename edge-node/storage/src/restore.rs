//! Creates a data directory from a backup. No gateway opens the log until the restore is complete:
//! a file has a temporary name, and the directory of a block device identifies no log.

use super::device::{self, Content};
use super::{
    PRIVATE_FILE, advice, check_free_space, claim, create_directory, new_name, open_lock, open_log,
    state_files, take_lock,
};
use crate::backup::Backup;
use rustix::fs::{FallocateFlags, fallocate};
use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use weir_admin::text::units::format_bytes;
use weir_log::inspect::{Geometry, bytes_of, superblocks};

const CHUNK_BYTES: usize = 1 << 20;
/// The store id in the data directory while a device is being written.
pub(crate) const UNFINISHED: [u8; 16] = [0; 16];

/// The places that a restore writes to.
pub struct Target<'a> {
    /// A new or empty directory.
    pub directory: &'a Path,
    /// A block device for the log, which otherwise becomes a file in the directory.
    pub device: Option<&'a Path>,
    /// Whether to replace a log that the device holds.
    pub overwrite: bool,
}

impl Target<'_> {
    /// The number of bytes that [`restore`] will report as its progress.
    pub fn bytes(&self, backup: &Backup) -> u64 {
        if self.device.is_some() { backup.superblock.bytes() } else { backup.manifest.bytes() }
    }
}

/// A restored data directory, before a gateway can open its log.
pub struct Restored {
    directory: PathBuf,
    /// The device, or the temporary path of the log.
    pub path: PathBuf,
    is_device: bool,
    file: File,
    known: Geometry,
    _lock: File,
}

/// Copies a backup to its target. The callback reports progress in bytes.
pub fn restore(
    backup: &Backup,
    target: &Target,
    on_progress: &mut dyn FnMut(u64),
) -> Result<Restored, String> {
    let (directory, known) = (target.directory, backup.superblock);
    if fs::read_dir(directory).is_ok_and(|mut files| files.next().is_some()) {
        let named = directory.display();
        return Err(format!("{named} is not empty: specify a new directory with --data"));
    }
    let device = target.device.map(|path| open_device(path, &known, target.overwrite));
    let device = device.transpose()?;
    create_directory(directory).map_err(|error| advice(&error, "make", directory))?;
    if device.is_none() {
        check_free_space(directory, backup.manifest.medium_bytes)?;
    }
    let lock = take_lock(directory, open_lock(directory))?;
    let path = target.device.map_or_else(|| new_name(&directory.join("flash.log")), Path::to_owned);
    let is_device = device.is_some();
    let copied = match device {
        Some(file) => {
            state_files::write_identity(directory, known.node, &UNFINISHED)?;
            copy_to_device(backup, &file, on_progress).map(|()| file)
        }
        None => copy_to_file(backup, &path, on_progress),
    };
    let file = copied.map_err(|error| advice(&error, "write", &path))?;
    write_superblocks(&file, &known).map_err(|error| advice(&error, "write", &path))?;
    Ok(Restored { directory: directory.to_path_buf(), path, is_device, file, known, _lock: lock })
}

/// Opens a block device that is large enough for the log, and whose contents may be replaced.
fn open_device(path: &Path, log: &Geometry, overwrite: bool) -> Result<File, String> {
    let named = path.display();
    if !device::is_block_device(path) {
        return Err(format!("there is no block device {named}"));
    }
    let (file, bytes) = open_log(path, None)?;
    claim(&file, path)?;
    if bytes < log.bytes() {
        return Err(format!(
            "{named} has {}, but the log of this backup needs {}: nothing was changed. Use a \
             larger card or partition",
            format_bytes(bytes),
            format_bytes(log.bytes())
        ));
    }
    match device::content(&file, bytes).map_err(|error| advice(&error, "read", path))? {
        Content::Nothing => Ok(file),
        Content::Known(device::WEIR_LOG) if overwrite => Ok(file),
        Content::Known(device::WEIR_LOG) => Err(format!(
            "{named} holds a flash log: nothing was changed. To delete its records, add --overwrite"
        )),
        _ => Err(format!(
            "{named} is not empty: nothing was changed. Prepare it with: weir log format {named}"
        )),
    }
}

fn copy_to_file(
    backup: &Backup,
    path: &Path,
    on_progress: &mut dyn FnMut(u64),
) -> io::Result<File> {
    let manifest = &backup.manifest;
    let mut options = File::options();
    let log = options.mode(PRIVATE_FILE).read(true).write(true).create(true).open(path)?;
    log.set_len(manifest.medium_bytes)?;
    // The gateway expects its log's space to be allocated. Not every file system supports that.
    let _ = fallocate(&log, FallocateFlags::empty(), 0, manifest.medium_bytes);
    for one in &manifest.uses {
        let at = bytes_of(manifest.slot_bytes, one.slot);
        write_from(File::open(backup.path(one))?, &log, at, on_progress)?;
    }
    log.sync_all().map(|()| log)
}

/// Writes zeros wherever the backup has no data. The device may have held a later state of this
/// very log, whose commits have valid checksums and would come back.
fn copy_to_device(backup: &Backup, log: &File, on_progress: &mut dyn FnMut(u64)) -> io::Result<()> {
    let Geometry { slot_bytes, slots, .. } = backup.superblock;
    let uses: HashMap<_, _> = backup.manifest.uses.iter().map(|one| (one.slot, one)).collect();
    let zeros = || io::repeat(0);
    write_from(zeros().take(bytes_of(slot_bytes, 0)), log, 0, on_progress)?;
    for slot in 0..slots {
        let content: Box<dyn Read> = match uses.get(&slot) {
            Some(one) => Box::new(File::open(backup.path(one))?.chain(zeros())),
            None => Box::new(zeros()),
        };
        write_from(content.take(slot_bytes.into()), log, bytes_of(slot_bytes, slot), on_progress)?;
    }
    log.sync_all()
}

fn write_from(
    mut from: impl Read,
    log: &File,
    mut at: u64,
    on_progress: &mut dyn FnMut(u64),
) -> io::Result<()> {
    let mut chunk = vec![0; CHUNK_BYTES];
    while let read @ 1.. = from.read(&mut chunk)? {
        log.write_all_at(&chunk[..read], at)?;
        at += read as u64;
        on_progress(read as u64);
    }
    Ok(())
}

fn write_superblocks(log: &File, superblock: &Geometry) -> io::Result<()> {
    superblocks(superblock).iter().try_for_each(|(at, block)| log.write_all_at(block, *at))?;
    log.sync_all()
}

impl Restored {
    pub fn reader(&self) -> Result<File, String> {
        self.file.try_clone().map_err(|error| advice(&error, "open", &self.path))
    }

    /// Frees the space of a log that has turned out to be unusable.
    pub fn discard(self) {
        if !self.is_device {
            let _ = fs::remove_file(&self.path);
        }
    }

    /// Writes the identity, and gives a file its final name.
    pub fn finish(self, node: i32) -> Result<(), String> {
        if node != self.known.node {
            write_superblocks(&self.file, &Geometry { node, ..self.known })
                .map_err(|error| advice(&error, "write", &self.path))?;
        }
        state_files::mark_restored(&self.directory)?;
        state_files::write_identity(&self.directory, node, &self.known.store)?;
        if self.is_device {
            return Ok(());
        }
        let to = self.directory.join("flash.log");
        fs::rename(&self.path, &to)
            .and_then(|()| state_files::sync_directory_of(&to))
            .map_err(|error| advice(&error, "rename", &self.path))
    }
}
