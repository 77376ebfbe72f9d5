//! Connects the MQTT broker of a gateway that serves alone with the alarms that run there.
//!
//! The broker says when a cut begins and ends. The alarms read its records from the
//! [local store](weir_protocol::local), and pass their results back for its downlinks.

use std::sync::{Arc, Mutex};

use async_channel::{Receiver, Sender};
use weir_net::runtime::lock;

use crate::{Correction, Dating};

/// The number of results that wait for the broker before the alarms pause.
const RESULTS_MAX: usize = 16;

/// Clones share their state. Each side has one task that waits.
#[derive(Clone, Debug)]
pub struct AlarmLink {
    cut: Arc<Mutex<Option<OpenCut>>>,
    correction: Arc<Mutex<Correction>>,
    changed: (Sender<()>, Receiver<()>),
    results: (Sender<LocalResult>, Receiver<LocalResult>),
}

/// A cut that is not merged yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenCut {
    pub id: u64,
    /// The offset of its first record in the local store.
    pub records_from: i64,
    /// Whether it began before the gateway's last start.
    pub is_resumed: bool,
}

/// A query's result that no topic stores.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LocalResult {
    /// The cut for whose devices it is. `None` if it corrects such a result after the merge.
    pub cut: Option<u64>,
    pub topic: String,
    pub timestamp: i64,
    /// That of the latest reading.
    pub dating: Option<Dating>,
    pub key: Option<Vec<u8>>,
    pub value: Option<Vec<u8>>,
}

impl Default for AlarmLink {
    fn default() -> AlarmLink {
        AlarmLink {
            cut: Arc::default(),
            correction: Arc::default(),
            changed: async_channel::bounded(1),
            results: async_channel::bounded(RESULTS_MAX),
        }
    }
}

impl AlarmLink {
    pub fn cut(&self) -> Option<OpenCut> {
        *lock(&self.cut)
    }

    pub fn set_cut(&self, cut: Option<OpenCut>) {
        *lock(&self.cut) = cut;
        let _ = self.changed.0.try_send(());
    }

    pub fn end_cut(&self, correction: Correction) {
        *lock(&self.correction) = correction;
        self.set_cut(None);
    }

    /// The correction with which the last cut was merged.
    pub fn correction(&self) -> Correction {
        *lock(&self.correction)
    }

    /// Returns once the cut is no longer the `known` one.
    pub async fn changed(&self, known: Option<OpenCut>) {
        while self.cut() == known {
            let _ = self.changed.1.recv().await;
        }
    }

    pub async fn send(&self, result: LocalResult) {
        let _ = self.results.0.send(result).await;
    }

    pub async fn receive(&self) -> LocalResult {
        self.results.1.recv().await.expect("the link holds a sender")
    }
}
