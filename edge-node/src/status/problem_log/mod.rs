//! The history of problems: an episode for each time that a warning or a critical problem lasted.
//!
//! The list is kept in `alarms.json` in the data directory, in the form of [`Episodes`]. A file is
//! used rather than a topic because the log may be the part that is full or broken. It is written
//! only after a change, at a limited rate, and a gateway that never has a problem never creates it.

#[cfg(test)]
mod tests;
mod tracker;

use super::clock::Clock;
use super::{Kind, Status};
use crate::storage::{PRIVATE_FILE, replace};
use log::warn;
use serde::{Deserialize, Serialize};
use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use tracker::Tracker;
use weir_net::runtime::{lock, unblock};

/// The version of the file's format.
const VERSION: u32 = 1;
/// More than the longest list needs.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The JSON keys of this and of [`Episode`] are a published interface.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Episodes {
    pub version: u32,
    /// The time from which on episodes are known, in milliseconds since 1970.
    pub since_ms: i64,
    /// The active episodes and then the others, each newest first.
    #[serde(rename = "alarms")]
    pub episodes: Vec<Episode>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Episode {
    pub label: String,
    /// Whether the problem was critical at any time.
    pub critical: bool,
    pub kind: Kind,
    pub name: String,
    /// The latest description at the highest severity.
    pub summary: String,
    pub start_ms: i64,
    /// `None` while the episode is active.
    pub end_ms: Option<i64>,
    pub duration_ms: u64,
    /// The number of occurrences merged into this episode.
    pub count: u32,
    /// Whether the gateway stopped during the episode. `end_ms` is then when it was last recorded.
    pub interrupted: bool,
}

/// The episodes of this gateway, shared by its threads.
pub struct ProblemLog {
    path: PathBuf,
    state: Mutex<(Clock, Tracker)>,
    /// Held while the file is written.
    writing: Mutex<()>,
}

impl ProblemLog {
    /// Loads the episodes of earlier runs from a data directory.
    pub fn open(directory: &Path) -> Arc<ProblemLog> {
        let (path, clock) = (directory.join("alarms.json"), Clock::default());
        let earlier = read(&path).unwrap_or_else(|error| {
            warn!("cannot read {}: {error}. The history of problems starts again", path.display());
            None
        });
        let tracker = Tracker::new(earlier, clock.now());
        Arc::new(ProblemLog {
            path,
            state: Mutex::new((clock, tracker)),
            writing: Mutex::default(),
        })
    }

    /// Starts and ends episodes according to a status that was just collected.
    pub fn observe(&self, status: &Status) {
        let (clock, tracker) = &mut *lock(&self.state);
        tracker.observe(status, clock.now());
    }

    pub fn list(&self) -> Episodes {
        let (clock, tracker) = &mut *lock(&self.state);
        tracker.list(clock.now())
    }

    pub async fn save_if_due(self: &Arc<Self>) {
        let is_due = {
            let (clock, tracker) = &mut *lock(&self.state);
            tracker.take_write(clock.now())
        };
        if is_due {
            self.save().await;
        }
    }

    /// Saves whatever is not in the file yet. Call this when the gateway stops.
    pub async fn close(self: &Arc<Self>) {
        if lock(&self.state).1.is_unsaved() {
            self.save().await;
        }
    }

    async fn save(self: &Arc<Self>) {
        let log = self.clone();
        unblock(move || log.write()).await;
    }

    fn write(&self) {
        let _writing = self.writing.lock();
        let changes = lock(&self.state).1.changes();
        let json = serde_json::to_vec(&self.list()).expect("episodes are plain data");
        match replace(&self.path, json, PRIVATE_FILE) {
            Ok(()) => lock(&self.state).1.saved(changes),
            Err(error) => warn!(
                "cannot write {}: {error}. Recent problems may be missing after a restart",
                self.path.display()
            ),
        }
    }
}

/// Returns `None` if there is no file.
fn read(path: &Path) -> std::io::Result<Option<Episodes>> {
    let file = match std::fs::File::open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    let mut json = Vec::new();
    file.take(FILE_BYTES_MAX).read_to_end(&mut json)?;
    let episodes: Episodes = serde_json::from_slice(&json)?;
    match episodes.version {
        VERSION => Ok(Some(episodes)),
        other => Err(std::io::Error::other(format!("this release does not know format {other}"))),
    }
}
