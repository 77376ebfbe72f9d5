//! Past losses, which are problems until an operator acknowledges them.
//!
//! The health rules report each loss as a [`Tally`]. Some tallies restart with the process and some
//! do not, so `losses.json` in the data directory holds whatever they lack: the unacknowledged part
//! of the former, and the acknowledged part of the latter. A file is used rather than a topic
//! because the log may be the part that is full or broken. If it cannot be written, the ledger
//! keeps working in memory. A gateway that never loses anything never creates it.
//!
//! An acknowledgement reaches the other gateways of a site as a [`Receipt`]: see [`site`].

mod ledger;
mod site;
#[cfg(test)]
mod tests;

pub use site::{Exchange, Mark, Open, Receipt};

use super::Kind;
use crate::storage::{PRIVATE_FILE, replace};
use ledger::LossLedger;
use log::warn;
use serde::{Deserialize, Serialize};
use site::Site;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Instant;
use weir_net::runtime::{lock, unblock};

const FILE: &str = "losses.json";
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
    /// Some of the MQTT clients that have suffered it, the latest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub clients: Vec<String>,
}

/// The ledger of this gateway and its file, shared by its threads.
pub struct LossLog {
    path: PathBuf,
    ledger: Mutex<LossLedger>,
    site: Mutex<Site>,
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
        let path = directory.join(FILE);
        let mut ledger = read(&path).unwrap_or_else(|error| {
            warn!(
                "cannot read {}: {error}. Losses from before this start may be missing from the \
                 status, or need to be acknowledged again",
                path.display()
            );
            LossLedger::default()
        });
        ledger.start_run(RandomState::new().hash_one(()) as u32);
        let (ledger, site) = (Mutex::new(ledger), Mutex::new(Site::new(!path.exists())));
        Arc::new(LossLog { path, ledger, site, writing: Mutex::default() })
    }

    /// The acknowledgements for a backup, in the form of the file; `None` if there are none.
    pub fn export(&self) -> Option<serde_json::Value> {
        lock(&self.ledger).export()
    }

    /// Gives a new data directory the acknowledgements of a backup.
    pub fn restore(directory: &Path, exported: &serde_json::Value) -> Result<(), String> {
        let path = directory.join(FILE);
        replace(&path, exported.to_string().into_bytes(), PRIVATE_FILE)
            .map_err(|error| format!("cannot write {}: {error}", path.display()))
    }

    /// Enters the current tallies, which must be newer than the previous ones, and returns what is
    /// left of each. `is_complete`: all parts have loaded their stored counters. `queue_losses` is
    /// [`weir_mqtt::Status::overtaken_clients`].
    pub fn observe(
        self: &Arc<Self>,
        tallies: Vec<(Subject, Tally)>,
        queue_losses: &[(String, u64)],
        is_complete: bool,
    ) -> Vec<Loss> {
        let (mut ledger, now) = (lock(&self.ledger), Instant::now());
        ledger.observe(tallies, is_complete, now);
        ledger.name_clients("QUEUE LOSS", queue_losses);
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
        let is_held = lock(&self.ledger).acknowledge(subject);
        self.share(subject);
        is_held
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
