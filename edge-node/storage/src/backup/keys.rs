//! The generated keys in `tls` under the data directory, and their encrypted copy in a backup.
//!
//! The copy is `keys.json` in the backup directory:
//!
//! | key | contents |
//! |---|---|
//! | `version` | 1 |
//! | `ca` | the [`fingerprint`] of the CA that the gateway used, or empty if it was not its own |
//! | `sealed` | Base64 of a JSON object of file names and contents, encrypted by [`sealed`] |
//!
//! Why a file of its own: earlier releases can still restore the log, and a later backup without
//! the passphrase leaves the keys in place.

use super::{read_versioned, write_json};
use crate::state_files::{read_file, write_file};
use crate::{PRIVATE_FILE, advice, create_directory};
use base64ct::{Base64, Encoding};
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use weir_net::auth::sealed;
use weir_net::text::hex;
use weir_net::tls::files;

pub const CA_FILE: &str = "ca.pem";
pub const CA_KEY_FILE: &str = "ca.key";
pub const ECDSA_FILE: &str = "server.pem";
pub const RSA_FILE: &str = "server-rsa.pem";
/// The only names that are read and written, whatever a backup claims.
const FILES: [&str; 4] = [CA_KEY_FILE, CA_FILE, ECDSA_FILE, RSA_FILE];

/// This file is outside `tls`, so that it outlasts the loss of that directory.
const HAD_CA: &str = "had-ca";
const SEALED_FILE: &str = "keys.json";
const VERSION: u64 = 1;

/// The contents of the generated files by name, in Base64.
#[derive(Deserialize, Serialize)]
pub struct Keys(BTreeMap<String, String>);

/// The keys as a backup stores them.
#[derive(Deserialize, Serialize)]
pub struct SealedKeys {
    version: u64,
    pub ca: String,
    sealed: String,
}

pub fn directory(data: &Path) -> PathBuf {
    data.join("tls")
}

/// Returns the SHA-256 of a file's first certificate in hexadecimal.
pub fn fingerprint(path: &Path) -> Option<String> {
    let hash = digest(&SHA256, files::certificates(path).ok()?.first()?);
    Some(hex(hash.as_ref()))
}

/// Whether devices may trust a CA that was generated for this log.
pub fn had_ca(data: &Path) -> bool {
    data.join(HAD_CA).exists()
}

pub fn mark_had_ca(data: &Path) -> Result<(), String> {
    if had_ca(data) {
        return Ok(());
    }
    let text = "This gateway has had a generated CA. Weir warns if it must generate another.\n";
    write_file(&data.join(HAD_CA), text, 0o644)
}

impl Keys {
    /// Reads the files that exist.
    pub fn read(data: &Path) -> Result<Keys, String> {
        let mut files = BTreeMap::new();
        for name in FILES {
            if let Some(bytes) = read_file(&directory(data).join(name))? {
                files.insert(name.into(), Base64::encode_string(&bytes));
            }
        }
        Ok(Keys(files))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn write(&self, data: &Path) -> Result<(), String> {
        let directory = directory(data);
        create_directory(&directory).map_err(|error| advice(&error, "make", &directory))?;
        for name in FILES {
            let Some(text) = self.0.get(name) else { continue };
            let bytes = Base64::decode_vec(text);
            let bytes = bytes.map_err(|_| format!("{name} in the backup is damaged"))?;
            let mode = if name == CA_FILE { 0o644 } else { PRIVATE_FILE };
            write_file(&directory.join(name), bytes, mode)?;
        }
        Ok(())
    }

    pub fn seal(&self, ca: &str, passphrase: &str) -> Result<SealedKeys, String> {
        let plain = serde_json::to_vec(self).map_err(|error| error.to_string())?;
        let sealed = Base64::encode_string(&sealed::seal(passphrase, ca.as_bytes(), plain)?);
        Ok(SealedKeys { version: VERSION, ca: ca.into(), sealed })
    }
}

impl SealedKeys {
    /// Reads the keys of a backup, if it has any.
    pub fn read(backup: &Path) -> Result<Option<SealedKeys>, String> {
        read_versioned(&backup.join(SEALED_FILE), VERSION)
    }

    pub fn write(&self, backup: &Path) -> Result<(), String> {
        write_json(&backup.join(SEALED_FILE), self)
    }

    pub fn open(&self, passphrase: &str) -> Result<Keys, String> {
        let bytes = Base64::decode_vec(&self.sealed).unwrap_or_default();
        let plain = sealed::open(passphrase, self.ca.as_bytes(), &bytes)?;
        let keys = plain.and_then(|plain| serde_json::from_slice(&plain).ok());
        keys.ok_or_else(|| format!("the passphrase is wrong, or {SEALED_FILE} is damaged"))
    }
}
