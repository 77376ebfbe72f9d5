//! The gateway's settings in a backup.
//!
//! `settings.json` is written by every backup:
//!
//! | key | contents |
//! |---|---|
//! | `version` | 1 |
//! | `settings` | the settings and their files without secrets: see [`Saved`] |
//!
//! `secrets.json` is written with the keys, and a later backup without them leaves it in place:
//!
//! | key | contents |
//! |---|---|
//! | `version` | 1 |
//! | `made_ms` | the time of the backup that wrote it |
//! | `checksums` | see [`Secrets::checksums`] |
//! | `sealed` | Base64 of the JSON of [`Secrets`], encrypted by [`sealed`] |

use super::{read_versioned, write_json};
use crate::advice;
use base64ct::{Base64, Encoding};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;
use weir_config::kept::{Saved, Secrets};
use weir_net::auth::sealed;

const SETTINGS_FILE: &str = "settings.json";
const SECRETS_FILE: &str = "secrets.json";
const VERSION: u64 = 1;

/// The settings as a gateway sends them.
#[derive(Deserialize, Serialize)]
pub struct Export {
    pub settings: Saved,
    /// Present if they were requested.
    pub secrets: Option<Secrets>,
}

#[derive(Deserialize, Serialize)]
pub struct StoredSettings {
    version: u64,
    pub settings: Saved,
}

#[derive(Deserialize, Serialize)]
pub struct SealedSecrets {
    version: u64,
    pub made_ms: i64,
    pub checksums: BTreeMap<String, String>,
    sealed: String,
}

impl StoredSettings {
    pub fn new(settings: Saved) -> StoredSettings {
        StoredSettings { version: VERSION, settings }
    }

    /// Reads the settings of a backup, if it has any.
    pub fn read(backup: &Path) -> Result<Option<StoredSettings>, String> {
        read_versioned(&backup.join(SETTINGS_FILE), VERSION)
    }

    pub fn write(&self, backup: &Path) -> Result<(), String> {
        write_json(&backup.join(SETTINGS_FILE), self)
    }

    /// Deletes the settings of an earlier backup, so that they do not pass for current ones.
    pub fn remove(backup: &Path) -> Result<(), String> {
        let path = backup.join(SETTINGS_FILE);
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(advice(&error, "delete", &path))
            }
            _ => Ok(()),
        }
    }
}

impl SealedSecrets {
    pub fn seal(secrets: &Secrets, made_ms: i64, passphrase: &str) -> Result<Self, String> {
        let plain = serde_json::to_vec(secrets).map_err(|error| error.to_string())?;
        let sealed = sealed::seal(passphrase, SECRETS_FILE.as_bytes(), plain)?;
        let sealed = Base64::encode_string(&sealed);
        Ok(SealedSecrets {
            version: VERSION,
            made_ms,
            checksums: secrets.checksums().clone(),
            sealed,
        })
    }

    /// Reads the secrets of a backup, if it has any.
    pub fn read(backup: &Path) -> Result<Option<SealedSecrets>, String> {
        read_versioned(&backup.join(SECRETS_FILE), VERSION)
    }

    pub fn write(&self, backup: &Path) -> Result<(), String> {
        write_json(&backup.join(SECRETS_FILE), self)
    }

    pub fn open(&self, passphrase: &str) -> Result<Secrets, String> {
        let bytes = Base64::decode_vec(&self.sealed).unwrap_or_default();
        let plain = sealed::open(passphrase, SECRETS_FILE.as_bytes(), &bytes)?;
        let secrets = plain.and_then(|plain| serde_json::from_slice(&plain).ok());
        secrets.ok_or_else(|| format!("the passphrase is wrong, or {SECRETS_FILE} is damaged"))
    }
}
