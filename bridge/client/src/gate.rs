//! Keeps downward routes from writing while the gateway's MQTT broker starts.
//!
//! A new downlink starts at the end of its topics, so it would never send a command that was
//! mirrored before it had noted those ends. The broker and the mirror start and take new settings
//! independently, on threads of their own, so the gateway passes one gate to both.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use weir_net::runtime;

const POLL: Duration = Duration::from_millis(50);

/// Open unless a [`DownlinksStarting`] exists. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct DownlinkGate(Arc<AtomicUsize>);

/// Holds back downward routes until it is dropped.
#[derive(Debug)]
pub struct DownlinksStarting(Arc<AtomicUsize>);

impl DownlinkGate {
    pub fn close(&self) -> DownlinksStarting {
        self.0.fetch_add(1, Ordering::SeqCst);
        DownlinksStarting(self.0.clone())
    }

    pub async fn opened(&self) {
        while self.0.load(Ordering::SeqCst) > 0 {
            runtime::sleep(POLL).await;
        }
    }
}

impl Drop for DownlinksStarting {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}
