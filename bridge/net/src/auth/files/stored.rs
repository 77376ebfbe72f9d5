//! Derived credentials and the ACL file's users, stored as `logins` in the data directory and
//! readable only by the gateway. It avoids hashing each password again.
//!
//! ```text
//! 32 bytes  SHA-256 of the rest
//! rest      [`Stored`] by postcard, then [`Stored::acl_users`] by postcard
//! ```
//!
//! Older releases do not write the last part, and ignore it.
//!
//! If this file cannot be read, it is rewritten and the passwords are hashed again.

use ring::digest;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use weir_protocol::auth::scram::Credential;
use weir_protocol::small::SmallMap;

const NAME: &str = "logins";

#[derive(Debug, Default, Deserialize, PartialEq, Serialize)]
pub struct Stored {
    /// The last valid contents of each file, by path, as releases up to 0.4 store them. They move
    /// to [`super::last_valid`] at startup.
    pub contents: SmallMap<String, Vec<u8>>,
    /// Derived credentials, by user.
    pub renewed: BTreeMap<String, Renewed>,
    /// The users that the ACL file names, or has named.
    #[serde(skip)]
    pub acl_users: BTreeSet<String>,
}

/// SCRAM credentials that every Kafka client supports, derived when the user logged in.
#[derive(Debug, Deserialize, PartialEq, Serialize)]
pub struct Renewed {
    /// The [`hash_of`] the secret in the password file. The credentials are invalid once it
    /// changes.
    pub of: [u8; 32],
    pub credentials: Vec<Credential>,
}

pub fn hash_of(bytes: &[u8]) -> [u8; 32] {
    let hash = digest::digest(&digest::SHA256, bytes);
    hash.as_ref().try_into().expect("SHA-256 has 32 bytes")
}

impl Stored {
    pub fn read(directory: &Path) -> Stored {
        let bytes = fs::read(directory.join(NAME)).unwrap_or_default();
        let body = bytes.split_first_chunk().filter(|(hash, rest)| **hash == hash_of(rest));
        let read = body.and_then(|(_, rest)| postcard::take_from_bytes(rest).ok());
        let (stored, rest): (Stored, &[u8]) = read.unwrap_or_default();
        Stored { acl_users: postcard::from_bytes(rest).unwrap_or_default(), ..stored }
    }

    pub fn write(&self, directory: &Path) -> io::Result<()> {
        let body = postcard::to_allocvec(&(self, &self.acl_users)).map_err(io::Error::other)?;
        replace(&directory.join(NAME), &[&hash_of(&body), &body])
    }
}

/// Writes a private file atomically and durably: a power cut leaves the old or the new contents.
pub fn replace(path: &Path, parts: &[&[u8]]) -> io::Result<()> {
    let mut new = path.as_os_str().to_owned();
    new.push(".new");
    // A file left by a power cut may have been made readable since.
    let _ = fs::remove_file(&new);
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&new)?;
    parts.iter().try_for_each(|part| file.write_all(part))?;
    file.sync_all()?;
    fs::rename(&new, path)?;
    File::open(path.with_file_name("."))?.sync_all()
}
