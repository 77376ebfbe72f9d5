//! Reads a password or ACL file within a limit on its memory.

use super::{acl, passwords};
use crate::runtime::lock;
use crate::text;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use weir_protocol::auth::AclFileBuilder;
use weir_protocol::limits::Memory;

/// Enough for 80,000 lines written by `mosquitto_passwd`.
pub(super) const FILE_BYTES_MAX: u64 = 16 << 20;
/// Twice MQTT's longest topic or user name.
const LINE_BYTES_MAX: usize = 128 << 10;
/// The most lines that are reported. The wrong file would otherwise fill the memory with messages.
const MESSAGES_MAX: usize = 100;

/// The memory of the files that this process has in force, which may be older than those on disk.
static IN_FORCE: Mutex<Vec<(PathBuf, usize)>> = Mutex::new(Vec::new());

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileKind {
    Passwords,
    Acl,
}

/// The reason why a file is not applied.
#[derive(Debug)]
pub struct FileError {
    /// Names the file.
    pub message: String,
    pub is_too_large: bool,
}

/// A valid file.
pub(super) struct Contents {
    pub entries: Entries,
    /// Warnings about single lines.
    pub remarks: Vec<String>,
    /// The most memory that the file takes, which is while it is reloaded.
    pub bytes: usize,
}

pub(super) enum Entries {
    Users(BTreeMap<String, passwords::Account>),
    Rules(AclFileBuilder),
}

#[derive(Debug)]
pub(super) enum ParseError {
    /// One message for each invalid line.
    Invalid(Vec<String>),
    /// The lines up to this one already exceed the memory.
    TooLarge { line: usize },
}

impl FileKind {
    /// The most memory that such a file takes: that of the version in force if this process has
    /// loaded the file, and otherwise that of the version on disk.
    pub fn memory_bytes(self, path: &Path, memory: Memory) -> Result<usize, FileError> {
        if let Some((_, bytes)) = lock(&IN_FORCE).iter().find(|(loaded, _)| loaded == path) {
            return Ok(*bytes);
        }
        Ok(self.parse(path, &read(path)?, memory.auth_file_bytes())?.bytes)
    }

    /// Stops as soon as the file would need more than `bytes_max` of memory, including `file`.
    pub(super) fn parse(
        self,
        path: &Path,
        file: &[u8],
        bytes_max: usize,
    ) -> Result<Contents, FileError> {
        let name = path.display();
        let invalid = |why| FileError { message: format!("{name}: {why}"), is_too_large: false };
        let decoded = text::file_utf16(file).map(|_| text::decode_file(file));
        let decoded = decoded.transpose().map_err(invalid)?;
        let text_bytes = file.len() + decoded.as_ref().map_or(0, |text| text.len());
        let file = decoded.as_ref().map_or(file, |text| text.as_bytes());
        if let Some(at) = split_lines(file).position(|line| line.len() > LINE_BYTES_MAX) {
            return Err(invalid(format!("line {} is too long: is it the right file?", at + 1)));
        }
        let free_bytes = bytes_max.saturating_sub(text_bytes);
        let (parsed, advice) = match self {
            FileKind::Passwords => (passwords::read(file, free_bytes), "Remove users"),
            FileKind::Acl => {
                (acl::read(file, free_bytes), "Replace lines with roles or pattern lines")
            }
        };
        match parsed {
            Ok(contents) => Ok(Contents { bytes: contents.bytes + text_bytes, ..contents }),
            Err(ParseError::Invalid(errors)) => Err(invalid(errors.join("; "))),
            Err(ParseError::TooLarge { line }) => Err(FileError {
                message: format!(
                    "{name} does not fit the memory: it may take {} MiB, which is used up at line \
                     {line} of {}. {advice}, or give the gateway more memory",
                    bytes_max >> 20,
                    split_lines(file).count()
                ),
                is_too_large: true,
            }),
        }
    }
}

pub(super) fn read(path: &Path) -> Result<Vec<u8>, FileError> {
    text::read_bytes(path, FILE_BYTES_MAX).map_err(|why| FileError {
        message: format!("cannot read {}: {why}", path.display()),
        is_too_large: path.metadata().is_ok_and(|file| file.len() > FILE_BYTES_MAX),
    })
}

pub(super) fn note_in_force(path: &Path, bytes: usize) {
    let mut in_force = lock(&IN_FORCE);
    in_force.retain(|(loaded, _)| loaded != path);
    in_force.push((path.into(), bytes));
}

/// Returns the lines with their numbers, without copying the file. Bytes of a code page become
/// U+FFFD, so that a comment may contain them.
pub(super) fn lines(file: &[u8]) -> impl Iterator<Item = (usize, Cow<'_, str>)> {
    (1..).zip(split_lines(file).map(|mut line| {
        while let Some(rest) = line.strip_prefix(text::UTF8_MARK) {
            line = rest;
        }
        String::from_utf8_lossy(line)
    }))
}

/// Splits at LF, CRLF and CR.
fn split_lines(file: &[u8]) -> impl Iterator<Item = &[u8]> {
    let lines = file.strip_suffix(b"\n").unwrap_or(file).split(|byte| *byte == b'\n');
    lines.flat_map(|line| line.strip_suffix(b"\r").unwrap_or(line).split(|byte| *byte == b'\r'))
}

/// Adds a message about a line, unless there are enough.
pub(super) fn report(messages: &mut Vec<String>, message: &str) {
    match messages.len() {
        0..MESSAGES_MAX => messages.push(text::first_chars(message, 1_000).into()),
        MESSAGES_MAX => messages.push("further lines are not reported".into()),
        _ => {}
    }
}
