//! Small files in the data directory: the log's identity and its lifetime counters.
//!
//! ```text
//! identity.toml  node and store ids, written once; a log of another store is rejected
//! life.toml      counters of the wear governor, the log's length, the scrub position
//! restored       left by `weir restore`, until the gateway has notified its site and is ready
//! retired        the log's site was recovered without it, so it must not be started again
//! ```
//!
//! Each is replaced atomically: temporary file, `fsync`, rename, `fsync` of the directory.
//! Unreadable counters restart at zero; an unreadable identity is reported to the operator.

use super::advice;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;
use weir_log::{LifetimeCounters, Stats};
pub use weir_machine::files::{replace, sync_directory_of};
use weir_net::text;
use weir_net::text::hex;

pub const IDENTITY: &str = "identity.toml";
const LIFE: &str = "life.toml";
const RESTORED: &str = "restored";
const RETIRED: &str = "retired";

/// The text form of a store's UUID.
pub fn store_name(store: &[u8; 16]) -> String {
    hex(&store[..])
}

/// Returns the contents of a file if it exists, and explains a failure.
pub fn read_file(path: &Path) -> Result<Option<Vec<u8>>, String> {
    match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        read => read.map(Some).map_err(|error| advice(&error, "read", path)),
    }
}

/// Calls [`replace`], and explains a failure.
pub fn write_file(path: &Path, content: impl AsRef<[u8]>, mode: u32) -> Result<(), String> {
    replace(path, content, mode).map_err(|error| advice(&error, "write", path))
}

/// Returns the id of the store that the data directory belongs to, if it is recorded.
pub fn identity(directory: &Path) -> Result<Option<String>, String> {
    let path = directory.join(IDENTITY);
    let Some(bytes) = read_file(&path)? else { return Ok(None) };
    let table: Option<toml::Table> = text::decode(&bytes).ok().and_then(|text| text.parse().ok());
    let store = table.and_then(|table| Some(table.get("store")?.as_str()?.to_string()));
    store.map(Some).ok_or_else(|| {
        format!(
            "{} does not identify the log of this data directory: if the log is the right one, \
             delete that file and it will be recreated",
            path.display()
        )
    })
}

pub fn write_identity(directory: &Path, node: i32, store: &[u8; 16]) -> Result<(), String> {
    let text = format!(
        "# Which flash log belongs to this folder. Delete it only to begin with another log.\n\
         node = {node}\nstore = \"{}\"\n",
        store_name(store)
    );
    write_file(&directory.join(IDENTITY), text, 0o644)
}

/// Marks the directory's log as older than the data that its clients have seen.
pub fn mark_restored(directory: &Path) -> Result<(), String> {
    let text =
        "This log was put back from a backup. Weir deletes this file when it serves again.\n";
    write_file(&directory.join(RESTORED), text, 0o644)
}

pub fn is_restored(directory: &Path) -> bool {
    directory.join(RESTORED).exists()
}

pub fn clear_restored(directory: &Path) -> Result<(), String> {
    // On a read-only file system, even deleting a file that does not exist is an error.
    if !is_restored(directory) {
        return Ok(());
    }
    let path = directory.join(RESTORED);
    match fs::remove_file(&path).and_then(|()| sync_directory_of(&path)) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(advice(&error, "delete", &path)),
        _ => Ok(()),
    }
}

/// Notes that the gateway `by` has recovered the site of a store without it.
pub fn mark_retired(directory: &Path, store: &str, by: i32) -> Result<(), String> {
    let text = format!(
        "# This log's site was recovered without it. Started again, it could form a second site.\n\
         store = \"{store}\"\nby = {by}\n"
    );
    write_file(&directory.join(RETIRED), text, 0o644)
}

/// The gateway that has recovered the site of a store without it, if any has.
pub fn retired_by(directory: &Path, store: &str) -> Option<i32> {
    let table: toml::Table = fs::read_to_string(directory.join(RETIRED)).ok()?.parse().ok()?;
    let by = table.get("by")?.as_integer()?.try_into().ok();
    by.filter(|_| table.get("store").and_then(|it| it.as_str()) == Some(store))
}

/// Counters of the log from earlier runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoredCounters {
    pub life: LifetimeCounters,
    /// Length of the log when it was last known to be on flash.
    pub medium_bytes: u64,
    /// The slot that the scrub reads next.
    pub scrub_slot: u32,
    /// The last commit group that was on flash. A log with fewer was rolled back.
    pub durable_group: u64,
    /// The groups missing from that number that `weir log check --repair` has already reported.
    pub quarantined_groups: u64,
}

impl StoredCounters {
    /// Reads the counters of this store. The card's wear counters are kept even if the store
    /// differs.
    pub fn read(directory: &Path, store: &str) -> StoredCounters {
        let text = fs::read_to_string(directory.join(LIFE)).unwrap_or_default();
        let table: toml::Table = text.parse().unwrap_or_default();
        let number = |name: &str| u64::try_from(table.get(name)?.as_integer()?).ok();
        let of = |name| number(name).unwrap_or(0);
        let same = table.get("store").and_then(|store| store.as_str()) == Some(store);
        StoredCounters {
            life: LifetimeCounters {
                seconds: of("seconds"),
                programmed_bytes: of("programmed_bytes"),
                payload_bytes: of("payload_bytes"),
                written_bytes: of("written_bytes"),
                zeroed_bytes: of("zeroed_bytes"),
                flushes: of("flushes"),
            },
            medium_bytes: if same { of("medium_bytes") } else { 0 },
            scrub_slot: if same { of("scrub_slot") as u32 } else { 0 },
            durable_group: if same { of("durable_group") } else { 0 },
            quarantined_groups: if same { of("quarantined_groups") } else { 0 },
        }
    }

    /// Copies the counters from a running log.
    pub fn take(&mut self, log: &Stats) {
        self.life = log.life;
        self.scrub_slot = log.scrub.slot;
        self.durable_group = self.durable_group.max(log.durable_group);
    }

    pub fn write(&self, directory: &Path, store: &str) -> io::Result<()> {
        let LifetimeCounters { seconds, programmed_bytes, payload_bytes, .. } = self.life;
        let LifetimeCounters { written_bytes, zeroed_bytes, flushes, .. } = self.life;
        let mut text = format!(
            "# What the flash log has cost its medium so far; weir writes this each hour.\n\
             store = \"{store}\"\nseconds = {seconds}\nprogrammed_bytes = {programmed_bytes}\n\
             payload_bytes = {payload_bytes}\nwritten_bytes = {written_bytes}\n\
             zeroed_bytes = {zeroed_bytes}\nflushes = {flushes}\n\
             medium_bytes = {}\nscrub_slot = {}\ndurable_group = {}\n",
            self.medium_bytes, self.scrub_slot, self.durable_group
        );
        if self.quarantined_groups > 0 {
            text += &format!("quarantined_groups = {}\n", self.quarantined_groups);
        }
        replace(&directory.join(LIFE), &text, 0o644)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn state_files_survive_a_restart_and_an_interrupted_write() {
        let directory = std::env::temp_dir().join(format!("weir-kept-{}", std::process::id()));
        fs::create_dir_all(&directory).unwrap();
        assert_eq!(identity(&directory).unwrap(), None);
        write_identity(&directory, 3, &[0xab; 16]).unwrap();
        assert_eq!(identity(&directory).unwrap().unwrap(), "ab".repeat(16));
        fs::write(directory.join(IDENTITY), "store = 7").unwrap();
        assert!(identity(&directory).unwrap_err().contains("delete that file"));

        let life = LifetimeCounters {
            seconds: 7,
            programmed_bytes: 1 << 40,
            flushes: 9,
            ..LifetimeCounters::default()
        };
        let counters = StoredCounters {
            life,
            medium_bytes: 5 << 20,
            scrub_slot: 17,
            durable_group: 40,
            quarantined_groups: 2,
        };
        counters.write(&directory, "one").unwrap();
        fs::write(directory.join("life.new"), "half a fi").unwrap();
        assert_eq!(StoredCounters::read(&directory, "one"), counters);
        let other = StoredCounters::read(&directory, "other");
        assert_eq!(
            other,
            StoredCounters { life, ..StoredCounters::default() },
            "a card goes on, its log does not"
        );
        fs::write(directory.join(LIFE), "seconds = \"many\"\n[").unwrap();
        assert_eq!(StoredCounters::read(&directory, "one"), StoredCounters::default());
        fs::remove_dir_all(directory).unwrap();
    }
}
