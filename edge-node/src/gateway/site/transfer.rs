//! Copies settings and the generated CA from one gateway to another.

use super::token::Transfer;
use crate::config::Sources;
use crate::config::kept::Keys;
use crate::gateway::reload::Running;
use crate::storage::backup::keys::{self, CA_FILE, CA_KEY_FILE};
use crate::storage::{PRIVATE_FILE, replace};
use std::fs;
use std::path::Path;

/// Stands for the CA, whether it is generated or configured.
pub const ISSUER: &str = "tls.issuer";

/// Returns the selected settings of this gateway, as of its last start or reload.
pub fn export(running: &Running, keys: Keys<'_>) -> Result<Transfer, String> {
    let settings = running.sources().export(keys)?;
    if let [why, ..] = settings.missing() {
        return Err(format!("gateway {} cannot copy {why}", running.config().node.id));
    }
    let directory = keys::directory(&running.config().node.data);
    let read = |name| fs::read_to_string(directory.join(name)).ok();
    let has_own_ca = keys(ISSUER) && settings.get(ISSUER).is_none();
    Ok(Transfer { ca: read(CA_FILE).zip(read(CA_KEY_FILE)).filter(|_| has_own_ca), settings })
}

impl Transfer {
    /// Stores the selected settings for the next start or reload.
    pub fn keep(&self, sources: &Sources, data: &Path, keys: Keys<'_>) -> Result<(), String> {
        sources.keep(&self.settings, keys)?;
        let Some((certificate, key)) = &self.ca else { return Ok(()) };
        let directory = keys::directory(data);
        fs::create_dir_all(&directory)
            .and_then(|()| replace(&directory.join(CA_KEY_FILE), key, PRIVATE_FILE))
            .and_then(|()| replace(&directory.join(CA_FILE), certificate, 0o644))
            .map_err(|error| format!("cannot write to {}: {error}", directory.display()))
    }
}
