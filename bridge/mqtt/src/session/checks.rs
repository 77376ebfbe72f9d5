//! Checks: rounds in which this gateway reads the other gateways' sessions to their ends.
//!
//! Following those topics is not enough for a decision, because a reader lags for seconds when a
//! leader fails or this gateway was frozen. All callers that ask at the same time share one check.

use std::time::{Duration, Instant};

/// Time that wills wait for a topic that cannot be read although the site is reachable.
const UNREADABLE_MAX: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(crate) struct Checks {
    is_wanted: bool,
    /// Start times of the running check and of the last successful one.
    running: Option<Instant>,
    passed: Option<Instant>,
    has_failed: bool,
    /// Time since which checks have failed although the site was reachable.
    unreadable_since: Option<Instant>,
}

impl Checks {
    /// Whether all records that were stored at `time` have been read. If not, requests a check.
    pub fn covers(&mut self, time: Instant) -> bool {
        let is_covered = self.passed >= Some(time);
        self.is_wanted |= !is_covered && self.running < Some(time);
        is_covered
    }

    /// Like [`Checks::covers`], but does not keep clients waiting while checks fail.
    pub fn covers_or_fails(&mut self, time: Instant) -> bool {
        self.covers(time) || self.has_failed
    }

    /// Whether the fault lies with a topic, so that waiting for this gateway's link is pointless.
    pub fn is_topic_unreadable(&self, now: Instant) -> bool {
        self.unreadable_since.is_some_and(|since| now > since + UNREADABLE_MAX)
    }

    /// Begins a check if one is due. Failed ones are repeated until one passes.
    pub fn begin(&mut self, now: Instant) -> bool {
        let begins = self.running.is_none() && (self.is_wanted || self.has_failed);
        if begins {
            (self.running, self.is_wanted) = (Some(now), false);
        }
        begins
    }

    pub fn pass(&mut self) {
        (self.passed, self.has_failed, self.unreadable_since) = (self.running.take(), false, None);
    }

    pub fn fail(&mut self, is_in_touch: bool, now: Instant) {
        (self.running, self.has_failed) = (None, true);
        self.unreadable_since = is_in_touch.then(|| self.unreadable_since.unwrap_or(now));
    }
}
