//! Past losses, which are problems until an operator acknowledges them.
//!
//! The health rules report each loss as a [`Tally`]. Some tallies restart with the process and some
//! do not, so `losses.json` in the data directory holds whatever they lack: the unacknowledged part
//! of the former, and the acknowledged part of the latter. A file is used rather than a topic
//! because the log may be the part that is full or broken. If it cannot be written, the ledger
//! keeps working in memory. A gateway that never loses anything never creates it.

mod ledger;
#[cfg(test)]
mod tests;

use super::Kind;
use crate::storage::{PRIVATE_FILE, replace};
use ledger::LossLedger;
use log::warn;
use serde::{Deserialize, Serialize};
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Instant;
use weir_net::runtime::{lock, unblock};

/// More than the longest ledger needs.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// The identity of a problem: its label, and the part that has it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Subject {
    pub label: String,
    pub kind: Kind,
    pub name: String,
}

/// The figure behind a problem that can be acknowledged, and how it behaves at a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tally {
    /// A counter that starts again at 0 with the process, or with its part after a reload.
    SinceStart(u64),
    /// A counter that is stored with its part, and so outlasts a restart.
    Stored(u64),
    /// The number of losses that are still on record. It falls when they are forgotten.
    OnRecord(u64),
    /// The identity of one occurrence of a lasting condition.
    Episode(u64),
}

/// The part of a tally that is not acknowledged. The JSON keys are a published interface.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Loss {
    #[serde(flatten)]
    pub subject: Subject,
    pub unacknowledged: u64,
}

/// The ledger of this gateway and its file, shared by its threads.
pub struct LossLog {
    path: PathBuf,
    ledger: Mutex<LossLedger>,
    /// Held while the file is written. The value tells whether the last write failed.
    writing: Mutex<bool>,
}

impl Tally {
    /// The number of losses if none has been acknowledged.
    pub fn total(self) -> u64 {
        match self {
            Tally::SinceStart(total) | Tally::Stored(total) | Tally::OnRecord(total) => total,
            Tally::Episode(_) => 1,
        }
    }
}

impl LossLog {
    /// Loads the ledger of earlier runs from a data directory.
    pub fn open(directory: &Path) -> Arc<LossLog> {
        let path = directory.join("losses.json");
        let ledger = read(&path).unwrap_or_else(|error| {
            warn!(
                "cannot read {}: {error}. Losses from before this start may be missing from the \
                 status, or need to be acknowledged again",
                path.display()
            );
            LossLedger::default()
        });
        Arc::new(LossLog { path, ledger: Mutex::new(ledger), writing: Mutex::default() })
    }

    /// Enters the current tallies, which must be newer than the previous ones, and returns what is
    /// left of each. `is_complete`: all parts have loaded their stored counters.
    pub fn observe(
        self: &Arc<Self>,
        tallies: Vec<(Subject, Tally)>,
        is_complete: bool,
    ) -> Vec<Loss> {
        let (mut ledger, now) = (lock(&self.ledger), Instant::now());
        ledger.observe(tallies, is_complete, now);
        if ledger.take_write(now) {
            // The status must not wait for a card that hangs.
            let log = self.clone();
            let write =
                move || while log.write() && lock(&log.ledger).take_write(Instant::now()) {};
            smol::unblock(write).detach();
        }
        ledger.losses()
    }

    /// Acknowledges a problem as it was last observed. Returns false if the ledger is too full to
    /// hold it.
    pub fn acknowledge(&self, subject: &Subject) -> bool {
        lock(&self.ledger).acknowledge(subject)
    }

    /// Writes whatever is not in the file yet. Returns whether the file is up to date.
    pub async fn save(self: &Arc<Self>) -> bool {
        let (log, is_saved) = (self.clone(), lock(&self.ledger).is_saved());
        is_saved || unblock(move || log.write()).await
    }

    fn write(&self) -> bool {
        let mut has_failed = lock(&self.writing);
        let (json, changes) = lock(&self.ledger).encode();
        let written = replace(&self.path, json, PRIVATE_FILE);
        if let (Err(error), false) = (&written, *has_failed) {
            warn!(
                "cannot write {}: {error}. Until that succeeds, a restart forgets recent losses \
                 and acknowledgements",
                self.path.display()
            );
        }
        *has_failed = written.is_err();
        lock(&self.ledger).on_written(written.is_ok().then_some(changes), Instant::now());
        !*has_failed
    }
}

fn read(path: &Path) -> io::Result<LossLedger> {
    let file = match std::fs::File::open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(LossLedger::default()),
        file => file?,
    };
    let mut json = Vec::new();
    file.take(FILE_BYTES_MAX).read_to_end(&mut json)?;
    LossLedger::decode(&json)
}
