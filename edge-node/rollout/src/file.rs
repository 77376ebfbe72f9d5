//! A gateway's own state of orders, as `{"version": 1, "state": ...}` in its data directory.
//!
//! Why not a topic: it is needed before the log is open, and must work without the site.

use crate::Result;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io::ErrorKind;
use std::path::Path;
use weir_machine::files::replace;

const VERSION: u32 = 1;

#[derive(Serialize, Deserialize)]
struct File<T> {
    version: u32,
    state: T,
}

/// Returns the default if the file is missing or unusable. The site's orders then apply anew.
pub fn load<T: DeserializeOwned + Default>(path: &Path) -> T {
    let state = match std::fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return T::default(),
        bytes => bytes.map_err(|error| error.to_string()).and_then(|bytes| decode(&bytes)),
    };
    let warn = |why: &String| log::warn!("orders: ignoring {}: {why}", path.display());
    state.inspect_err(warn).unwrap_or_default()
}

pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    match serde_json::from_slice(bytes).map_err(|error| error.to_string())? {
        File { version: VERSION, state } => Ok(state),
        File { version, .. } => Err(format!("this release does not know format {version}")),
    }
}

pub fn save(path: &Path, state: &impl Serialize) -> Result<()> {
    write(path, &encode(state))
}

/// Like [`save`], for the owner's eyes only.
pub fn save_secret(path: &Path, state: &impl Serialize) -> Result<()> {
    replace(path, encode(state), 0o600).map_err(|error| cannot_write(path, &error))
}

fn encode(state: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(&File { version: VERSION, state }).expect("the state is plain data")
}

fn cannot_write(path: &Path, error: &std::io::Error) -> String {
    format!("cannot write {}: {error}", path.display())
}

pub fn write(path: &Path, bytes: &[u8]) -> Result<()> {
    replace(path, bytes, 0o640).map_err(|error| cannot_write(path, &error))
}
