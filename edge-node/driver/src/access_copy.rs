//! `access.copy` in the data directory: a second copy of the users and ACLs, used at startup if the
//! metadata in the log is damaged. [`AccessCopy`] defines the format.

use crate::Handle;
use log::warn;
use smol::Timer;
use smol::lock::Mutex;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;
use weir_core::node::{AccessCopy, Node};
use weir_net::auth::Authority;
use weir_net::runtime::unblock;
use weir_storage::{PRIVATE_FILE, replace};

/// The pause after a write, per byte written. A script that adds thousands of ACLs thus writes at
/// most 100 KB a second to the flash.
const PAUSE_PER_BYTE: Duration = Duration::from_micros(10);

pub struct AccessFile {
    path: PathBuf,
    /// The copy that this process last wrote. Locked while the file is written.
    written: Mutex<Option<AccessCopy>>,
}

impl AccessFile {
    pub fn new(directory: &Path) -> AccessFile {
        AccessFile { path: directory.join("access.copy"), written: Mutex::default() }
    }

    pub fn read(&self) -> Option<AccessCopy> {
        let copy = match fs::read(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return None,
            read => read.ok().and_then(|bytes| AccessCopy::decode(&bytes)),
        };
        if copy.is_none() {
            warn!("cannot read {}: it will be rebuilt from the log", self.path.display());
        }
        copy
    }

    /// Writes the file whenever users or ACLs change.
    pub async fn follow(&self, handle: &Handle, authority: &Authority) {
        loop {
            authority.changed().await;
            let bytes = self.write(handle).await;
            Timer::after(PAUSE_PER_BYTE * bytes as u32).await;
        }
    }

    /// Brings the file up to date; returns the number of bytes written.
    pub async fn write(&self, handle: &Handle) -> usize {
        let mut written = self.written.lock().await;
        let Some(copy) = handle.inspect(Node::access_copy) else { return 0 };
        let is_needless = copy.is_empty() && !self.path.exists();
        if is_needless || written.as_ref().is_some_and(|written| written.has_same_access(&copy)) {
            return 0;
        }
        let (path, bytes) = (self.path.clone(), copy.encode());
        let length = bytes.len();
        match unblock(move || replace(&path, bytes, PRIVATE_FILE)).await {
            Ok(()) => *written = Some(copy),
            Err(error) => warn!(
                "cannot write {}: {error}. If the log is damaged, recent changes to users and \
                 ACLs may be lost",
                self.path.display()
            ),
        }
        length
    }
}
