//! The last valid version of the password or ACL file, which lets the gateway start when the file
//! has become invalid. It is `logins.passwd` or `logins.acl` in the data directory, and readable
//! only by the gateway.
//!
//! | bytes | content |
//! |---|---|
//! | 1 | version: 1 |
//! | 32 | SHA-256 of the file's path, a zero byte and the rest |
//! | rest | the file |

use super::contents::{FILE_BYTES_MAX, FileKind};
use super::stored::replace;
use crate::text;
use ring::digest::{Context, SHA256};
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

const VERSION: u8 = 1;
const HEADER_BYTES: usize = 33;

pub struct LastValid(PathBuf);

impl LastValid {
    pub fn new(directory: &Path, kind: FileKind) -> LastValid {
        LastValid(directory.join(match kind {
            FileKind::Passwords => "logins.passwd",
            FileKind::Acl => "logins.acl",
        }))
    }

    /// Returns `None` if the copy is missing, damaged, or of another path.
    pub fn read(&self, original: &Path) -> Option<Vec<u8>> {
        let mut bytes = text::read_bytes(&self.0, FILE_BYTES_MAX + HEADER_BYTES as u64).ok()?;
        let (stored, file) = bytes.split_at_checked(HEADER_BYTES)?;
        if stored != header(original, file) {
            return None;
        }
        bytes.drain(..HEADER_BYTES);
        Some(bytes)
    }

    /// Writes nothing if the copy is up to date.
    pub fn write(&self, original: &Path, file: &[u8]) -> io::Result<()> {
        let parts = [&header(original, file)[..], file];
        if self.holds(&parts) { Ok(()) } else { replace(&self.0, &parts) }
    }

    pub fn remove(&self) {
        // A leftover copy is used only for the path that it was made from.
        let _ = fs::remove_file(&self.0);
    }

    fn holds(&self, parts: &[&[u8]]) -> bool {
        let Ok(mut copy) = File::open(&self.0) else { return false };
        let mut buffer = [0; 8 << 10];
        let mut chunks = parts.iter().flat_map(|part| part.chunks(8 << 10));
        let is_same = chunks.all(|chunk| {
            let stored = &mut buffer[..chunk.len()];
            copy.read_exact(stored).is_ok() && stored == chunk
        });
        is_same && matches!(copy.read(&mut buffer), Ok(0))
    }
}

fn header(original: &Path, file: &[u8]) -> Vec<u8> {
    let mut hash = Context::new(&SHA256);
    for part in [original.as_os_str().as_encoded_bytes(), &[0], file] {
        hash.update(part);
    }
    [&[VERSION], hash.finish().as_ref()].concat()
}
