//! The state of an upward route that outlives its sessions.

use std::time::Duration;

use weir_client::CoverageLookup;

use crate::context::RouteContext;
use crate::progress::Lane;
use crate::send::batch_set::BatchSet;
use crate::send::link::Link;
use crate::send::scheduler::Turn;
use crate::settings::{Route, TRANSACTION_BYTES_MIN};
use crate::shutdown::Shutdown;
use crate::status::statistics::Throughput;

/// The next batch set grows after one that took less than `QUICK`, and shrinks after one that took
/// more than `SLOW`.
pub(super) const QUICK: Duration = Duration::from_secs(2);
const SLOW: Duration = Duration::from_secs(8);

/// Size of the first batch set. It is small because the link's speed is still unknown.
const FIRST_BATCH_SET_BYTES: usize = 64 << 10;

/// The state that each session of a route leaves for the next one.
pub(crate) struct SessionState {
    pub(super) link: Link,
    pub(super) turn: Turn,
    pub(super) shutdown: Shutdown,
    pub(super) coverages: fn() -> Box<dyn CoverageLookup>,
    pub(super) throughput: Throughput,
    /// Size limit of the next batch set, which follows the speed of the link.
    pub(super) batch_set_bytes: usize,
    /// Whether the records from before a restore have been sent, as far as the target accepts them.
    pub(super) is_drained: bool,
    /// Whether no earlier release has run this route.
    pub(super) is_new: bool,
    /// Whether the current session has sent a batch set without an error.
    pub(super) has_delivered: bool,
}

impl SessionState {
    pub fn new(
        settings: &Route,
        turn: Turn,
        shutdown: Shutdown,
        coverages: fn() -> Box<dyn CoverageLookup>,
    ) -> SessionState {
        SessionState {
            link: Link::new(settings),
            turn,
            shutdown,
            coverages,
            throughput: Throughput::starting_now(),
            batch_set_bytes: FIRST_BATCH_SET_BYTES.min(settings.transaction_bytes),
            is_drained: false,
            is_new: false,
            has_delivered: false,
        }
    }

    /// Releases the link after a session. Returns whether the session has delivered anything.
    pub fn end_session(&mut self) -> bool {
        self.turn.set_waiting(false);
        std::mem::take(&mut self.has_delivered)
    }

    /// Shrinks the next batch set after a request has timed out.
    pub fn note_timeout(&mut self) {
        self.batch_set_bytes = (self.batch_set_bytes / 4).max(TRANSACTION_BYTES_MIN);
    }

    pub(super) fn note_delivered(
        &mut self,
        route: &RouteContext,
        batch_set: &BatchSet,
        took: Duration,
    ) {
        self.has_delivered = true;
        if batch_set.lane != Lane::Live || !batch_set.is_full {
            return;
        }
        if took < QUICK {
            self.batch_set_bytes =
                (self.batch_set_bytes * 2).min(route.settings().transaction_bytes);
        } else if took > SLOW {
            self.batch_set_bytes = (self.batch_set_bytes / 2).max(TRANSACTION_BYTES_MIN);
        }
    }
}
