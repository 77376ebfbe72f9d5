//! Lets transactions in flight finish when the mirror stops.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use async_channel::Receiver;
use weir_net::runtime;

/// Time that a transaction in flight gets to finish when the mirror stops. An unfinished one is
/// aborted by the next start, or by the target after a minute.
pub(crate) const STOP_WITHIN: Duration = Duration::from_secs(3);

/// The shutdown state of all routes. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Shutdown {
    is_requested: Arc<AtomicBool>,
    committing: Arc<AtomicUsize>,
}

impl Shutdown {
    /// Resolves after a stop request, once the transactions in flight have ended or timed out.
    pub async fn after(&self, stop: Receiver<()>) {
        let _ = stop.recv().await;
        self.is_requested.store(true, Ordering::Relaxed);
        let start = runtime::now();
        while self.committing.load(Ordering::Relaxed) > 0 && runtime::elapsed(start) < STOP_WITHIN {
            runtime::sleep(Duration::from_millis(10)).await;
        }
    }

    pub fn is_requested(&self) -> bool {
        self.is_requested.load(Ordering::Relaxed)
    }

    /// Delays the shutdown until [`Shutdown::end_commit`] is called.
    pub fn start_commit(&self) {
        self.committing.fetch_add(1, Ordering::Relaxed);
    }

    pub fn end_commit(&self) {
        self.committing.fetch_sub(1, Ordering::Relaxed);
    }
}
