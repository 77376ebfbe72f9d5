//! The data directory: its lock, its log and its small files.
//!
//! ```text
//! lock           held by the process that uses the directory; contains only its process id
//! flash.log      the log, unless flash.path is set
//! flash.log.new  a log whose formatting was interrupted; formatted again at the next start
//! access.copy    see `driver::access_copy`
//! alarms.json    see `status::problem_log`
//! losses.json    see `status::losses`
//! outages.json   see `status::outages`
//! tls, had-ca    see `backup::keys`
//! closed         see `gateway::logins`
//! used           see `erase`
//! invitations.json, joining.json    see `gateway::site`
//! settings.toml, settings           see `config::kept`
//! runs           see `gateway::crashes`
//! identity.toml, life.toml    see `state_files`
//! ```
//!
//! An existing log is opened even if nothing can be written, so that the gateway can serve it.

pub mod backup;
mod device;
mod device_kind;
mod erase;
mod format;
mod grow;
mod messages;
pub mod restore;
mod size;
mod state_files;

pub use device::{is_read_only, length, read_up_to};
pub use device_kind::{DeviceKind, Medium, disk_of};
pub use erase::Unopened;
pub use format::{Formatting, format};
pub use messages::explain_open_error;
pub use size::{card_budget, check_free_space, flush_cap, free_bytes};
pub use state_files::{
    StoredCounters, is_restored, mark_restored, replace, store_name, sync_directory_of,
};

use log::warn;
use messages::advice;
use rustix::fs::{FlockOperation, flock};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;
use weir_config as config;
use weir_core::node::History;
use weir_log::inspect::{Geometry, geometry};
use weir_log::{OpenError, Start, Stats};
use weir_machine::files::directory_of;

/// The mode of files that hold records or credentials.
pub const PRIVATE_FILE: u32 = 0o600;

/// The size of a log once every slot has been written. Both fields are zero for a block device
/// and for a read-only log, which need no reserved space.
#[derive(Clone, Copy, Debug, Default)]
pub struct Extent {
    pub slot_bytes: u64,
    pub bytes: u64,
}

/// An open data directory. It and its log stay locked until this is dropped.
#[derive(Debug)]
pub struct Store {
    directory: PathBuf,
    /// The path of the log once it is formatted.
    path: PathBuf,
    /// A separate handle on the log, which also holds its lock.
    log: File,
    _lock: Option<File>,
    node: i32,
    /// The store's UUID in text form.
    store: String,
    identified: bool,
    capacity: u64,
    pub start: Start,
    /// The full size of the log; zeros on a block device.
    pub extent: Extent,
    /// Length of the log at startup.
    pub bytes: u64,
    pub medium: Medium,
    pub counters: StoredCounters,
    /// When the log was last written to, in milliseconds since 1970.
    pub written_ms: Option<i64>,
}

impl Store {
    /// Creates the directory if necessary, locks it and checks its files. Errors are messages for
    /// the operator.
    pub fn open(
        directory: &Path,
        node: i32,
        flash: &config::Flash,
    ) -> Result<(Store, File), String> {
        create_directory(directory).map_err(|error| advice(&error, "make", directory))?;
        let path = flash.path.clone().unwrap_or_else(|| directory.join("flash.log"));
        let lock = match open_lock(directory) {
            // The log has its own lock, which is enough to serve it.
            Err(error) if is_unwritable(&error) && path.exists() => None,
            opened => Some(take_lock(directory, opened)?),
        };
        let identity = state_files::identity(directory)?;
        if identity == Some(store_name(&restore::UNFINISHED)) {
            return Err(format!(
                "`weir restore` did not finish: empty {} and run it again",
                directory.display()
            ));
        }
        let (file, bytes) = open_log(&path, identity.as_deref())?;
        claim(&file, &path)?;
        make_private(&file, &path);
        let start = match bytes {
            0 => size::of_new(&path, flash)?,
            _ => Start::Recover,
        };
        let mut known = known(&file, bytes, start);
        let store = known.map_or(String::new(), |known| store_name(&known.store));
        if let Some(by) = state_files::retired_by(directory, &store) {
            return Err(explain_open_error(&OpenError::Retired { by }, &path));
        }
        let counters = StoredCounters::read(directory, &store);
        if let Some(known) = known.as_mut().filter(|_| bytes > 0) {
            check(&path, (known, bytes), identity.as_deref(), &counters, flash)?;
            if !is_read_only(&file) {
                grow::grow(&path, &file, known, flash.bytes);
            }
        }
        let metadata = file.metadata().ok().filter(|metadata| bytes > 0 && metadata.is_file());
        let written = metadata.and_then(|it| it.modified().ok()?.duration_since(UNIX_EPOCH).ok());
        let extent = match known {
            Some(known) if !device::is_block_device(&path) && !is_read_only(&file) => {
                Extent { slot_bytes: known.slot_bytes.into(), bytes: known.bytes() }
            }
            _ => Extent::default(),
        };
        let handle = file.try_clone().map_err(|error| advice(&error, "open", &path))?;
        let store = Store {
            directory: directory.to_path_buf(),
            medium: Medium::of(if bytes > 0 { &path } else { directory_of(&path) }),
            path,
            log: handle,
            _lock: lock,
            node,
            store,
            identified: identity.is_some(),
            capacity: known.map_or(u64::MAX, |known| known.bytes()),
            start,
            extent,
            bytes,
            counters,
            written_ms: written.map(|since| since.as_millis() as i64),
        };
        Ok((store, file))
    }

    /// Returns another handle on the log, for reading.
    pub fn reader(&self) -> Result<File, String> {
        self.log.try_clone().map_err(|error| advice(&error, "open", &self.path))
    }

    /// The full size of the log, in a file or on a block device.
    pub fn capacity(&self) -> u64 {
        self.capacity
    }

    /// The current path of the log, which is temporary until a new log is formatted.
    pub fn log_path(&self) -> PathBuf {
        if self.bytes > 0 { self.path.clone() } else { new_name(&self.path) }
    }

    /// Called after recovery. Durably renames a new log to its final name, and writes its identity.
    pub fn started(&mut self) -> Result<(), String> {
        if self.bytes == 0 {
            let from = self.log_path();
            fs::rename(&from, &self.path)
                .and_then(|()| state_files::sync_directory_of(&self.path))
                .map_err(|error| advice(&error, "rename", &from))?;
        }
        if !self.identified
            && let Some(known) = known(&self.log, self.bytes, self.start)
        {
            match state_files::write_identity(&self.directory, self.node, &known.store) {
                // The next start tries again.
                Err(why) if self.bytes > 0 => warn!("{why}"),
                written => written?,
            }
        }
        // Recovery has made the existing contents durable.
        self.counters.medium_bytes = self.bytes;
        self.save_counters();
        Ok(())
    }

    /// Remembers a refusal that must hold even if the gateway that gave it is not there next time.
    pub fn note_refusal(&self, error: &OpenError) {
        if let OpenError::Retired { by } = error
            && let Err(why) = state_files::mark_retired(&self.directory, &self.store, *by)
        {
            warn!("{why}");
        }
    }

    /// Returns the data directory's record of the log's history.
    pub fn history(&self) -> History {
        let restored = state_files::is_restored(&self.directory);
        History { restored, durable_group: self.counters.durable_group }
    }

    /// Called once the gateway has joined its site, when any rollback has been handled. A
    /// read-only gateway serves without that, so its history is kept for the next call or start.
    pub fn serving(&mut self, log: &Stats) -> Result<(), String> {
        if log.read_only {
            return Ok(());
        }
        let was_repaired = std::mem::take(&mut self.counters.quarantined_groups) > 0;
        if log.durable_group < self.counters.durable_group || was_repaired {
            self.counters.durable_group = log.durable_group;
            self.save_counters();
        }
        state_files::clear_restored(&self.directory)
    }

    /// Writes the counters. A failure only loses counters, and is logged.
    pub fn save_counters(&self) {
        if !is_read_only(&self.log)
            && let Err(error) = self.counters.write(&self.directory, &self.store)
        {
            warn!("cannot write life.toml in {}: {error}", self.directory.display());
        }
    }

    /// Called after the log is closed. Records its length, so that the next start detects a
    /// truncated file.
    pub fn stopped(&mut self) {
        if self.log.sync_all().is_ok()
            && let Ok(bytes) = device::length(&self.log)
        {
            self.counters.medium_bytes = bytes;
        }
        self.save_counters();
    }
}

/// The name of a log until it is formatted.
fn new_name(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".new");
    name.into()
}

/// Opens the log, or the file that will become one. Also returns its length, which is 0 for a new
/// log.
fn open_log(path: &Path, identity: Option<&str>) -> Result<(File, u64), String> {
    if device::is_block_device(path) {
        let file =
            device::open_or_read(&device::exclusive(), path).map_err(
                |error| match device::user(path) {
                    Some(user) => {
                        format!("{} is {user}: it cannot be used as a flash log", path.display())
                    }
                    None => advice(&error, "open", path),
                },
            )?;
        let bytes = device::length(&file).map_err(|error| advice(&error, "read", path))?;
        return Ok((file, bytes));
    }
    let length = match fs::metadata(path) {
        Ok(metadata) if metadata.is_file() => metadata.len(),
        Ok(_) => return Err(format!("{} is neither a file nor a block device", path.display())),
        Err(error) if error.kind() == ErrorKind::NotFound => 0,
        Err(error) => return Err(advice(&error, "read", path)),
    };
    if length == 0
        && let Some(store) = identity
    {
        return Err(messages::missing(path, store));
    }
    if length == 0 && path.starts_with("/dev") {
        return Err(format!("there is no device {}", path.display()));
    }
    let is_new = length == 0;
    let (path, verb) = if is_new { (new_name(path), "make") } else { (path.into(), "open") };
    let mut options = File::options();
    options.read(true).write(true).create(is_new).truncate(is_new).mode(PRIVATE_FILE);
    let file = if is_new { options.open(&path) } else { device::open_or_read(&options, &path) };
    Ok((file.map_err(|error| advice(&error, verb, &path))?, length))
}

/// Returns the geometry in the superblock, or the planned geometry of a new log.
fn known(file: &File, bytes: u64, start: Start) -> Option<Geometry> {
    match start {
        Start::Format { store, slot_bytes, slots } if bytes == 0 => {
            Some(Geometry { store, node: 0, slot_bytes, slots })
        }
        _ => geometry(&mut |at, len| read(file, at, len)).ok(),
    }
}

/// Reads a block. Bytes beyond the end of the file are zero.
fn read(file: &File, at: u64, len: u32) -> Option<bytes::Bytes> {
    let mut block = vec![0; len as usize];
    device::read_up_to(file, &mut block, at).ok()?;
    Some(block.into())
}

/// Checks that the log matches the directory and the configuration, and is not truncated. Recovery
/// checks the rest.
fn check(
    path: &Path,
    (known, bytes): (&Geometry, u64),
    identity: Option<&str>,
    counters: &StoredCounters,
    flash: &config::Flash,
) -> Result<(), String> {
    let store = store_name(&known.store);
    if let Some(expected) = identity
        && expected != store
    {
        return Err(messages::other_store(path, expected, &store));
    }
    let device = device::is_block_device(path);
    let needed = if device { known.bytes() } else { counters.medium_bytes };
    if bytes < needed {
        return Err(explain_open_error(&OpenError::DeviceTooShort { bytes, needed }, path));
    }
    // Older releases did not count the superblocks: their logs are two slots larger than
    // configured.
    let counted = known.bytes() - 2 * u64::from(known.slot_bytes);
    match flash.bytes {
        Some(wanted) if counted > wanted => Err(messages::too_large(path, known.bytes(), wanted)),
        _ => Ok(()),
    }
}

/// Locks the log while the file is open, also against gateways with another data directory.
pub fn claim(file: &File, path: &Path) -> Result<(), String> {
    flock(file, FlockOperation::NonBlockingLockExclusive).map_err(|_| {
        format!(
            "the flash log {} is in use by a running weir: stop that process first",
            path.display()
        )
    })
}

/// Removes other users' permissions from a log file, which earlier releases left to the umask.
/// Group permissions stay, as an operator may rely on them. A device's permissions are left to
/// udev.
fn make_private(file: &File, path: &Path) {
    let Some(metadata) = file.metadata().ok().filter(fs::Metadata::is_file) else { return };
    let mode = metadata.permissions().mode();
    if mode & 0o007 != 0
        && let Err(error) = file.set_permissions(fs::Permissions::from_mode(mode & 0o770))
    {
        warn!(
            "every user of this machine has access to the records and credentials in {0}, and its \
             mode cannot be changed: {error}. Run chmod o= {0} as its owner",
            path.display()
        );
    }
}

/// Creates the directory durably.
fn create_directory(directory: &Path) -> io::Result<()> {
    if directory.is_dir() {
        return Ok(());
    }
    fs::create_dir_all(directory)?;
    sync_directory_of(directory)
}

fn open_lock(directory: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.read(true).write(true).create(true).truncate(false);
    device::open_or_read(&options, &directory.join("lock"))
}

/// Whether a file could not be created because its file system is read-only or full.
fn is_unwritable(error: &io::Error) -> bool {
    use ErrorKind::{QuotaExceeded, ReadOnlyFilesystem, StorageFull};
    matches!(error.kind(), ReadOnlyFilesystem | StorageFull | QuotaExceeded)
}

/// Locks a data directory.
fn take_lock(directory: &Path, opened: io::Result<File>) -> Result<File, String> {
    let path = directory.join("lock");
    let mut file = opened.map_err(|error| advice(&error, "open", &path))?;
    if flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
        let mut holder = String::new();
        let _ = file.read_to_string(&mut holder);
        let holder = holder.trim().parse::<u32>().map_or(String::new(), |p| format!(" {p}"));
        return Err(format!(
            "the data directory {} is in use by a running weir (process{holder}): stop that \
             process first, or choose another directory with --data DIR",
            directory.display()
        ));
    }
    let number = format!("{:<10}\n", std::process::id());
    if !is_read_only(&file)
        && let Err(error) = file.write_all(number.as_bytes())
    {
        warn!("cannot write {}: {error}", path.display());
    }
    Ok(file)
}

/// Reads random bytes from the kernel.
pub fn random<const N: usize>() -> Result<[u8; N], String> {
    let mut bytes = [0; N];
    let read = File::open("/dev/urandom").and_then(|mut file| file.read_exact(&mut bytes));
    read.map(|()| bytes).map_err(|error| format!("cannot read random numbers: {error}"))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
