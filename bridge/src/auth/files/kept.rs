//! The last valid version of the password and ACL files, stored as `logins` in the data directory
//! and readable only by the gateway. It lets the gateway start when a file has become invalid, and
//! avoids hashing each password again.
//!
//! ```text
//! 32 bytes  SHA-256 of the rest
//! rest      [`Kept`] by postcard, then [`Kept::acl_users`] by postcard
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
use weir_core::auth::scram::Credential;

const NAME: &str = "logins";

#[derive(Debug, Default, Deserialize, PartialEq, Serialize)]
pub struct Kept {
    /// By path: the last content that could be used.
    pub contents: BTreeMap<String, Vec<u8>>,
    /// By user.
    pub renewed: BTreeMap<String, Renewed>,
    /// The users that the ACL file names, or has named.
    #[serde(skip)]
    pub acl_users: BTreeSet<String>,
}

/// A user's password in the form that every client of Kafka's takes, made when he logged in.
#[derive(Debug, Deserialize, PartialEq, Serialize)]
pub struct Renewed {
    /// [`hash_of`] the secret in the password file: with another one this is worth nothing.
    pub of: [u8; 32],
    pub credentials: Vec<Credential>,
}

pub fn hash_of(bytes: &[u8]) -> [u8; 32] {
    let hash = digest::digest(&digest::SHA256, bytes);
    hash.as_ref().try_into().expect("SHA-256 has 32 bytes")
}

impl Kept {
    pub fn read(folder: &Path) -> Kept {
        let bytes = fs::read(folder.join(NAME)).unwrap_or_default();
        let body = bytes.split_first_chunk().filter(|(hash, rest)| **hash == hash_of(rest));
        let read = body.and_then(|(_, rest)| postcard::take_from_bytes(rest).ok());
        let (kept, rest): (Kept, &[u8]) = read.unwrap_or_default();
        Kept { acl_users: postcard::from_bytes(rest).unwrap_or_default(), ..kept }
    }

    /// Durably and at once: after a cut the folder has the old content or this.
    pub fn write(&self, folder: &Path) -> io::Result<()> {
        let body = postcard::to_allocvec(&(self, &self.acl_users)).map_err(io::Error::other)?;
        let new = folder.join("logins.new");
        // One that a cut has left behind may have been made readable.
        let _ = fs::remove_file(&new);
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&new)?;
        file.write_all(&hash_of(&body))?;
        file.write_all(&body)?;
        file.sync_all()?;
        fs::rename(&new, folder.join(NAME))?;
        File::open(folder)?.sync_all()
    }
}
