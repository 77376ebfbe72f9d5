//! Empties a data directory, so that its gateway can become a member of another cluster.

use super::state_files::{identity, write_file};
use super::{Formatting, advice, claim, device, format, open_lock, read, take_lock};
use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::PathBuf;
use weir_config::Config;
use weir_core::node::is_unused;
use weir_log::inspect::{Geometry, geometry, read_only};
use weir_protocol::types::NodeId;

/// Saves each start of a site's gateway from reading its log twice.
const USED: &str = "used";

/// The files that describe the log. The identity goes first: without it, any log is accepted.
const FILES: [&str; 10] = [
    "identity.toml",
    "access.copy",
    "alarms.json",
    "losses.json",
    "outages.json",
    "invitations.json",
    "closed",
    "restored",
    "retired",
    USED,
];

/// A data directory that is locked, but not open.
pub struct Unopened {
    directory: PathBuf,
    log: PathBuf,
    _lock: File,
}

impl Unopened {
    pub fn lock(config: &Config) -> Result<Unopened, String> {
        let directory = config.node.data.clone();
        let log = config.flash.path.clone().unwrap_or_else(|| directory.join("flash.log"));
        Ok(Unopened { _lock: take_lock(&directory, open_lock(&directory))?, directory, log })
    }

    /// The id of the directory's log, which no other gateway has.
    pub fn store(config: &Config) -> Result<String, String> {
        identity(&config.node.data)?.ok_or_else(|| "this gateway is still starting".into())
    }

    /// Whether the gateway has only ever been started. A log that cannot be read counts as used.
    pub fn is_unused(&self) -> bool {
        let used = self.directory.join(USED);
        let Some((file, known)) = self.open().filter(|_| !used.exists()) else { return false };
        let bytes = device::length(&file).unwrap_or(0);
        let check =
            |perform: weir_log::inspect::Perform<'_>| is_unused(bytes, NodeId(known.node), perform);
        let is_unused = read_only(&mut |at, len| read(&file, at, len), check).unwrap_or(false);
        if !is_unused {
            // Without it, the next start looks again.
            let _ = write_file(&used, "This log has had clients, or belongs to a site.\n", 0o644);
        }
        is_unused
    }

    /// The size of the log, if it can be read.
    pub fn log_bytes(&self) -> Option<u64> {
        self.open().map(|(_, known)| known.bytes())
    }

    /// Deletes everything that the gateway has stored. A raw partition gets a new log for `node`.
    /// After a power cut, it can be repeated.
    pub fn erase(&self, node: i32, bytes: Option<u64>) -> Result<(), String> {
        let is_device = device::is_block_device(&self.log);
        let file = File::options().write(true).open(&self.log).ok().filter(|_| !is_device);
        file.iter().try_for_each(|file| claim(file, &self.log))?;
        for path in FILES.map(|name| self.directory.join(name)) {
            match fs::remove_file(&path).and_then(|()| super::sync_directory_of(&path)) {
                Err(error) if error.kind() != ErrorKind::NotFound => {
                    return Err(advice(&error, "delete", &path));
                }
                _ => {}
            }
        }
        if is_device {
            return format(&self.log, &Formatting { bytes, node, yes: 2 }).map(drop);
        }
        let emptied = file.iter().try_for_each(|it| it.set_len(0).and_then(|()| it.sync_all()));
        emptied.map_err(|error| advice(&error, "empty", &self.log))
    }

    fn open(&self) -> Option<(File, Geometry)> {
        let file = File::open(&self.log).ok()?;
        let known = geometry(&mut |at, len| read(&file, at, len)).ok()?;
        Some((file, known))
    }
}
