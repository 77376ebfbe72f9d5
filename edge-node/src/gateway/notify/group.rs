//! The notifying sinks of one process, and the file in which they remember what they have reported.
//!
//! The file is JSON: `version`, and under `sinks` the ledger of each sink by its name. A file is
//! used rather than a topic because the log may be the part that is full or broken. It is written
//! after each message, and a few times an hour while messages cannot be sent.

use crate::storage::{PRIVATE_FILE, replace};
use async_channel::{Receiver, Sender};
use log::warn;
use serde::{Deserialize, Serialize};
use smol::Timer;
use smol::future::or;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use weir_net::runtime::{lock, unblock, within};
use weir_sink::Settings;
use weir_sink::notify::{Notifier, Origin, SavedLedger};

const VERSION: u32 = 1;
const FILE_BYTES_MAX: u64 = 32 << 20;
/// The interval at which events that cannot be sent are looked for, and at which they are saved.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
const UNSENT_INTERVAL: Duration = Duration::from_secs(900);
/// The time that a stop waits for the response to a message.
const RESPONSE_GRACE: Duration = Duration::from_secs(2);

pub struct Group {
    notifiers: Vec<Notifier>,
    /// Locked while the file is written.
    path: Arc<Mutex<PathBuf>>,
    written: RefCell<File>,
    has_warned: Cell<bool>,
    changed: (Sender<()>, Receiver<()>),
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct File {
    version: u32,
    sinks: BTreeMap<String, SavedLedger>,
}

impl Group {
    pub fn open(
        path: PathBuf,
        sinks: &[Settings],
        origin: &Origin,
        attach: &dyn Fn(Notifier) -> Notifier,
    ) -> Group {
        let file = read(&path).unwrap_or_else(|why| {
            warn!("cannot read {}: {why}. Notifications may be repeated", path.display());
            File::default()
        });
        let notifier =
            |sink: &Settings| Notifier::new(sink, origin, file.sinks.get(&sink.name).cloned());
        Group {
            notifiers: sinks.iter().filter_map(notifier).map(attach).collect(),
            path: Arc::new(Mutex::new(path)),
            written: RefCell::new(file),
            has_warned: Cell::new(false),
            changed: async_channel::bounded(1),
        }
    }

    pub fn notifiers(&self) -> &[Notifier] {
        &self.notifiers
    }

    /// Sends messages and keeps the file current. Calls `on_sent` after each message.
    pub async fn run(&self, on_sent: &dyn Fn()) -> Infallible {
        let on_sent = || {
            self.save_soon();
            on_sent();
        };
        let send = async {
            weir_client::join_all(self.notifiers.iter().map(|it| it.run(&on_sent))).await;
            std::future::pending().await
        };
        or(send, self.keep_saving()).await
    }

    pub fn save_soon(&self) {
        // A full channel has the same request already.
        let _ = self.changed.0.try_send(());
    }

    /// Waits briefly for the responses to messages, which would otherwise be repeated.
    pub async fn finish_sending(&self) {
        let finished = async {
            while self.notifiers.iter().any(Notifier::is_sending) {
                Timer::after(Duration::from_millis(10)).await;
            }
        };
        within(RESPONSE_GRACE, finished).await;
    }

    pub async fn save(&self) {
        let sinks = self.notifiers.iter().map(|it| (it.name().to_string(), it.saved())).collect();
        let file = File { version: VERSION, sinks };
        if file == *self.written.borrow() {
            return;
        }
        let json = serde_json::to_vec(&file).expect("ledgers are plain data");
        let path = self.path.clone();
        let write = move || {
            let path = lock(&path);
            let failed = |error| format!("cannot write {}: {error}", path.display());
            replace(&path, json, PRIVATE_FILE).map_err(failed)
        };
        let written = unblock(write).await;
        let has_warned = self.has_warned.replace(written.is_err());
        match written {
            Ok(()) => *self.written.borrow_mut() = file,
            Err(why) if !has_warned => warn!("{why}. A restart may repeat notifications"),
            Err(_) => {}
        }
    }

    async fn keep_saving(&self) -> Infallible {
        let mut unsent_saved: Option<Instant> = None;
        self.save().await;
        loop {
            let has_changed = within(CHECK_INTERVAL, self.changed.1.recv()).await.is_some();
            let has_unsent = self.notifiers.iter().any(Notifier::is_failing)
                && unsent_saved.is_none_or(|at| at.elapsed() >= UNSENT_INTERVAL);
            if has_unsent {
                unsent_saved = Some(Instant::now());
            }
            if has_changed || has_unsent {
                self.save().await;
            }
        }
    }
}

fn read(path: &Path) -> Result<File, String> {
    if !path.exists() {
        return Ok(File::default());
    }
    let json = weir_net::text::read_bytes(path, FILE_BYTES_MAX)?;
    let file: File = serde_json::from_slice(&json).map_err(|error| error.to_string())?;
    match file.version {
        VERSION => Ok(file),
        other => Err(format!("this release does not know format {other}")),
    }
}
