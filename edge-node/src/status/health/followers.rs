//! The health rules that mirrors, sinks and queries share.

use super::{Findings, Tally, count};
use std::time::Duration;
use weir_admin::text::units::format_age;
use weir_client::STUCK_AFTER;

/// A follower of topics, as its status describes it.
pub(super) struct Follower {
    /// Its kind and its name, as the start of a sentence.
    pub subject: String,
    pub lag: Option<u64>,
    pub stalled_seconds: u64,
}

impl Follower {
    pub fn is_stuck(&self) -> bool {
        self.stalled_seconds >= STUCK_AFTER.as_secs()
    }
}

impl Findings {
    pub(super) fn stuck(&mut self, label: &'static str, follower: &Follower, advice: &'static str) {
        if follower.is_stuck() {
            let age = format_age(Duration::from_secs(follower.stalled_seconds));
            let waiting =
                follower.lag.map(|lag| format!(", with {} waiting", count(lag, "record")));
            let waiting = waiting.unwrap_or_default();
            let summary = format!("{} has been stuck for {age}{waiting}.", follower.subject);
            self.warning(label, summary, advice);
        }
    }

    pub(super) fn missed(&mut self, label: &'static str, follower: &Follower, tally: Tally) {
        let advice = "Keep it running, and raise flash.bytes or retention.ms.";
        self.loss(label, tally, advice, |lost| {
            let records = count(lost, "record");
            format!("{} has missed {records}, deleted before being read.", follower.subject)
        });
    }
}
