//! Tracks when `reclaim` must next try to reclaim space, and the result of its last attempt.

use crate::store::Store;
use weir_protocol::types::{Nanos, Time};

/// The minimum interval between attempts that rejected appends trigger. Each attempt visits every
/// run.
const REJECTED_EVERY: Nanos = Nanos(100_000_000);

#[derive(Debug, Default)]
pub struct ReclaimSchedule {
    /// Whether something has changed that will not be followed by a commit.
    is_requested: bool,
    /// The earliest time at which a rejected append triggers the next attempt.
    quiet_until: Time,
    survey: Option<Survey>,
}

/// A summary of the log's contents. It is recomputed when slots are opened or freed, or records
/// die.
#[derive(Clone, Copy, Debug)]
pub struct Survey {
    /// The free slots and the next `seg_seq` at the time.
    pub at: (u32, u64),
    /// Whether records fill less than a third of the log, not counting the compaction backlog.
    pub is_mostly_empty: bool,
}

impl ReclaimSchedule {
    pub fn recheck(&mut self) {
        self.is_requested = true;
        self.survey = None;
    }

    /// Records the start of an attempt to reclaim space.
    pub fn begin(&mut self, now: Time, store: &Store) {
        self.is_requested = false;
        if store.is_running() && store.has_rejected() {
            self.quiet_until = now + REJECTED_EVERY;
        }
    }

    /// The last survey, if it was made with these free slots and this next `seg_seq`.
    pub fn survey(&self, at: (u32, u64)) -> Option<Survey> {
        self.survey.filter(|survey| survey.at == at)
    }

    pub fn remember(&mut self, survey: Survey) -> Survey {
        *self.survey.insert(survey)
    }

    pub fn is_due(&self, now: Time, store: &Store) -> bool {
        self.is_requested || store.has_rejected() && now >= self.quiet_until
    }
}
