//! The last 256 KiB of the gateway's log lines, for a question from the centre.
//!
//! They are in a file in memory, which outlives a kill and costs the card nothing. That file is
//! copied to `recent.log` in the data directory, to outlive a reboot, whenever the gateway starts,
//! stops, crashes or is short of memory. Only a site that permits `logs` has either.
//!
//! | bytes | content |
//! |---|---|
//! | the first 11 | `weir log 1` and a newline |
//! | up to the first zero | the newest lines |
//! | the rest | the end of a line that was overwritten, and older lines |

use crate::files::{open_in_memory, path_in_memory};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, OnceLock};
use weir_net::runtime::lock;
use weir_net::text::first_chars;

const HEAD: &[u8] = b"weir log 1\n";
const BYTES: u64 = 256 << 10;
const LINE_CHARS_MAX: usize = 4_000;
/// The lines from before the configuration is known.
const EARLY_BYTES_MAX: usize = 16 << 10;

/// Without a lock, so that a signal handler can use it.
static FILES: OnceLock<Files> = OnceLock::new();
static STATE: Mutex<State> = Mutex::new(State::Early(String::new()));

struct Files {
    memory: File,
    memory_path: PathBuf,
    /// `None` if the card cannot be written.
    card: Option<File>,
}

enum State {
    Early(String),
    Off,
    /// The position of the next line.
    On(u64),
}

/// Starts or stops keeping lines. The caller must have locked the data directory.
pub fn keep(data: &Path, is_wanted: bool) {
    let opened = is_wanted.then(|| open(data)).transpose();
    let opened =
        opened.inspect_err(|error| log::warn!("cannot keep log lines for the centre: {error}"));
    let mut state = lock(&STATE);
    let Ok(Some(files)) = opened else { return *state = State::Off };
    if !matches!(*state, State::On(_)) {
        let mut position = end_of(&files.memory);
        if let State::Early(lines) = &*state {
            lines.lines().for_each(|line| write(&files.memory, &mut position, line));
        }
        *state = State::On(position);
    }
}

/// Adds a line, which has no control characters.
pub fn append(line: &str) {
    match (&mut *lock(&STATE), FILES.get()) {
        (State::Early(lines), _) if lines.len() < EARLY_BYTES_MAX => lines.extend([line, "\n"]),
        (State::On(position), Some(files)) => write(&files.memory, position, line),
        _ => {}
    }
}

/// Returns the lines, oldest first.
pub fn read() -> String {
    let _writer = lock(&STATE);
    FILES.get().map(|files| lines(&content(&files.memory))).unwrap_or_default()
}

/// Copies the lines to the card, without a flush. Safe in a signal handler.
pub fn save() {
    if let Some(Files { memory, card: Some(card), .. }) = FILES.get() {
        // The storage reports a card that fails.
        let _ = copy(memory, card);
    }
}

/// Call this when the gateway ends, unless it starts again at once.
pub fn close() {
    let Some(Files { memory, memory_path, card: Some(card) }) = FILES.get() else { return };
    if copy(memory, card).and_then(|()| card.sync_data()).is_ok() {
        let _ = fs::remove_file(memory_path);
    }
}

fn open(data: &Path) -> io::Result<&'static Files> {
    if let Some(files) = FILES.get() {
        return Ok(files);
    }
    let (memory_path, card_path) = (path_in_memory(data, "log"), data.join("recent.log"));
    let memory = open_in_memory(&memory_path, true)?;
    if !content(&memory).starts_with(HEAD) {
        let saved = File::open(&card_path).map(|file| content(&file)).ok();
        memory.set_len(0)?;
        memory
            .write_all_at(saved.as_deref().filter(|it| it.starts_with(HEAD)).unwrap_or(HEAD), 0)?;
    }
    let mut options = File::options();
    let card =
        options.read(true).write(true).create(true).truncate(false).mode(0o600).open(card_path);
    let files = FILES.get_or_init(|| Files { memory, memory_path, card: card.ok() });
    save();
    Ok(files)
}

fn content(file: &File) -> Vec<u8> {
    let mut bytes = vec![0; file.metadata().map_or(0, |it| it.len().min(BYTES)) as usize];
    file.read_exact_at(&mut bytes, 0).map_or(Vec::new(), |()| bytes)
}

fn end_of(file: &File) -> u64 {
    let bytes = content(file);
    bytes.iter().position(|byte| *byte == 0).unwrap_or(bytes.len()) as u64
}

fn lines(content: &[u8]) -> String {
    let text = String::from_utf8_lossy(content.strip_prefix(HEAD).unwrap_or_default());
    let (newer, rest) = text.split_once('\0').unwrap_or((&text, ""));
    let older = rest.split_once('\n').map_or("", |(_, older)| older);
    older.replace('\0', "") + newer
}

/// A failure cannot be logged.
fn write(file: &File, position: &mut u64, line: &str) {
    let bytes = [first_chars(line, LINE_CHARS_MAX).as_bytes(), b"\n\0"].concat();
    if *position + bytes.len() as u64 > BYTES {
        let _ = file.set_len(*position);
        *position = HEAD.len() as u64;
    }
    if file.write_all_at(&bytes, *position).is_ok() {
        *position += bytes.len() as u64 - 1;
    }
}

/// Writes only the blocks that differ, so that a gateway in a crash loop spares its card.
fn copy(from: &File, to: &File) -> io::Result<()> {
    let (mut new, mut old, mut at) = ([0; 512], [0; 512], 0);
    loop {
        let count = from.read_at(&mut new, at)?;
        if count == 0 {
            return to.set_len(at);
        }
        if to.read_exact_at(&mut old[..count], at).is_err() || old[..count] != new[..count] {
            to.write_all_at(&new[..count], at)?;
        }
        at += count as u64;
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn version_1_is_read_oldest_line_first() {
        assert_eq!(lines(b"weir log 1\nthird\n\0st\nsecond\n"), "second\nthird\n");
        assert_eq!(lines(b"weir log 2\nthird\n"), "");
    }

    #[test]
    fn the_newest_lines_stay_whole_and_in_order_across_copies() {
        let new = || {
            let flags = rustix::fs::MemfdFlags::CLOEXEC;
            File::from(rustix::fs::memfd_create("log", flags).unwrap())
        };
        let (memory, card) = (new(), new());
        memory.write_all_at(HEAD, 0).unwrap();
        let line = |number: usize| format!("{number} {}", "é".repeat(number * 7 % 300));
        for start in (0..6_000).step_by(150) {
            let mut position = end_of(&memory);
            (start..start + 150).for_each(|number| write(&memory, &mut position, &line(number)));
            copy(&memory, &card).unwrap();
            let text = lines(&content(&card));
            let count = text.lines().count();
            assert!(text.lines().eq((start + 150 - count..start + 150).map(line)));
            assert!(count == start + 150 || text.len() as u64 > BYTES - 2_000);
        }
    }
}
