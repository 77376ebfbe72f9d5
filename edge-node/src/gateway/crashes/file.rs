//! `runs` in the data directory, which holds the [`Record`].
//!
//! | bytes | content |
//! |---|---|
//! | 0 to 767 | the record as JSON, with its version, padded with spaces |
//! | 768 to 1023 | the [last words](last_words) of a run that has crashed, or else spaces |
//!
//! The file is overwritten in place, which works on a full disk. It is not flushed as a rule: the
//! page cache outlives a crash, and after a power cut an unreadable file counts as no crashes.
//!
//! If the card cannot be written, the file is kept in memory until the next boot: in systemd's
//! runtime directory, or else in `/dev/shm`.

use super::record::{Kernel, Record, VERSION};
use crate::machine::files::{open_in_memory, path_in_memory};
use crate::machine::last_words;
use crate::storage::PRIVATE_FILE;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

const RECORD_BYTES: usize = 768;
const FILE_BYTES: usize = RECORD_BYTES + last_words::BYTES;

/// The two places of the file.
pub struct Paths {
    pub card: PathBuf,
    pub memory: PathBuf,
}

/// The open file.
pub struct RunsFile(File);

impl Paths {
    pub fn of(data: &Path) -> Paths {
        Paths { card: data.join("runs"), memory: path_in_memory(data, "runs") }
    }

    /// Returns the record and the last words of the previous run.
    pub fn read(&self, kernel: &Kernel) -> (Record, String) {
        let in_memory = open_in_memory(&self.memory, false).ok().and_then(read);
        let on_card = || {
            // A file that cannot be updated would report the same ending after every boot.
            let is_writable = File::options().write(true).open(&self.card).is_ok();
            read(File::open(&self.card).ok()?).filter(|it| is_writable || it.0.is_of_boot(kernel))
        };
        in_memory.or_else(on_card).unwrap_or_default()
    }

    /// Writes the record of a new run, which has no last words yet.
    pub fn create(&self, record: &Record) -> io::Result<RunsFile> {
        let fill = |file: File| {
            file.write_all_at(&encode(record, FILE_BYTES), 0)?;
            Ok(RunsFile(file))
        };
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(false).mode(PRIVATE_FILE);
        match options.open(&self.card).and_then(fill) {
            Ok(file) => {
                let _ = fs::remove_file(&self.memory);
                Ok(file)
            }
            Err(error) => open_in_memory(&self.memory, true).and_then(fill).map_err(|_| error),
        }
    }
}

impl RunsFile {
    pub fn write(&self, record: &Record) -> io::Result<()> {
        self.0.write_all_at(&encode(record, RECORD_BYTES), 0)
    }

    pub fn flush(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    /// Makes a crash of this process write its cause to the file.
    pub fn receive_last_words(&self) -> io::Result<()> {
        last_words::write_to(self.0.try_clone()?, RECORD_BYTES as u64);
        Ok(())
    }
}

fn encode(record: &Record, length: usize) -> Vec<u8> {
    let mut bytes = serde_json::to_vec(record).expect("the record is plain data");
    bytes.resize(length, b' ');
    bytes
}

fn read(mut file: File) -> Option<(Record, String)> {
    let mut bytes = [0; FILE_BYTES];
    file.read_exact(&mut bytes).ok()?;
    let (record, words) = bytes.split_at(RECORD_BYTES);
    let record: Record = serde_json::from_slice(record).ok()?;
    // As plain ASCII that JSON does not escape, the words fit into the next record.
    let is_plain = |byte: u8| byte.is_ascii_graphic() && !b"\"\\".contains(&byte);
    let words: String =
        words.iter().map(|it| if is_plain(*it) { *it as char } else { ' ' }).collect();
    (record.version() == VERSION).then(|| (record, words.trim().into()))
}
