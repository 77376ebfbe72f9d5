//! Creates a data directory from a backup. Until the restore is complete, the log has a temporary
//! name that no gateway opens.

use super::{
    PRIVATE_FILE, advice, check_free_space, create_directory, new_name, open_lock, state_files,
    take_lock,
};
use crate::backup::Backup;
use rustix::fs::{FallocateFlags, fallocate};
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use weir_log::inspect::{Geometry, bytes_of, superblocks};

const CHUNK_BYTES: usize = 1 << 20;

/// A restored data directory, before its log is renamed.
pub struct Restored {
    directory: PathBuf,
    /// The temporary path of the log.
    pub path: PathBuf,
    file: File,
    known: Geometry,
    _lock: File,
}

/// Copies a backup into a new or empty directory. The callback reports progress in bytes.
pub fn restore(
    backup: &Backup,
    directory: &Path,
    on_progress: &mut dyn FnMut(u64),
) -> Result<Restored, String> {
    if fs::read_dir(directory).is_ok_and(|mut files| files.next().is_some()) {
        let named = directory.display();
        return Err(format!("{named} is not empty: specify a new directory with --data"));
    }
    create_directory(directory).map_err(|error| advice(&error, "make", directory))?;
    check_free_space(directory, backup.manifest.medium_bytes)?;
    let lock = take_lock(directory, open_lock(directory))?;
    let path = new_name(&directory.join("flash.log"));
    let mut options = File::options();
    options.mode(PRIVATE_FILE);
    let file = options.read(true).write(true).create(true).truncate(true).open(&path);
    let file = file.map_err(|error| advice(&error, "make", &path))?;
    copy(backup, &file, on_progress).map_err(|error| advice(&error, "write", &path))?;
    let known = backup.superblock;
    Ok(Restored { directory: directory.to_path_buf(), path, file, known, _lock: lock })
}

fn copy(backup: &Backup, log: &File, on_progress: &mut dyn FnMut(u64)) -> io::Result<()> {
    let manifest = &backup.manifest;
    log.set_len(manifest.medium_bytes)?;
    // The gateway expects its log's space to be allocated. Not every file system supports that.
    let _ = fallocate(log, FallocateFlags::empty(), 0, manifest.medium_bytes);
    let mut chunk = vec![0; CHUNK_BYTES];
    for one in &manifest.uses {
        let mut from = File::open(backup.path(one))?;
        let mut at = bytes_of(manifest.slot_bytes, one.slot);
        while let read @ 1.. = from.read(&mut chunk)? {
            log.write_all_at(&chunk[..read], at)?;
            at += read as u64;
            on_progress(read as u64);
        }
    }
    write_superblocks(log, &backup.superblock)?;
    log.sync_all()
}

fn write_superblocks(log: &File, superblock: &Geometry) -> io::Result<()> {
    superblocks(superblock).iter().try_for_each(|(at, block)| log.write_all_at(block, *at))
}

impl Restored {
    pub fn reader(&self) -> Result<File, String> {
        self.file.try_clone().map_err(|error| advice(&error, "open", &self.path))
    }

    /// Writes the identity, and gives the log its final name.
    pub fn finish(self, node: i32) -> Result<(), String> {
        let to = self.directory.join("flash.log");
        if node != self.known.node {
            write_superblocks(&self.file, &Geometry { node, ..self.known })
                .and_then(|()| self.file.sync_all())
                .map_err(|error| advice(&error, "write", &self.path))?;
        }
        state_files::write_identity(&self.directory, node, &self.known.store)?;
        state_files::mark_restored(&self.directory)?;
        fs::rename(&self.path, &to)
            .and_then(|()| state_files::sync_directory_of(&to))
            .map_err(|error| advice(&error, "rename", &self.path))
    }
}
