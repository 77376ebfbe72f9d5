//! The health rules that mirrors, sinks and queries share.

use super::{Findings, Tally, count};
use crate::status::Kind;
use std::time::Duration;
use weir_admin::text::units::format_age;
use weir_client::STUCK_AFTER;

impl Findings {
    /// Reports a follower that has stalled for too long, and returns whether it has.
    pub(super) fn stuck(
        &mut self,
        label: &str,
        (stalled_seconds, lag): (u64, Option<u64>),
        advice: &str,
    ) -> bool {
        let stalled = Duration::from_secs(stalled_seconds);
        if stalled >= STUCK_AFTER {
            let waiting = lag.map(|lag| format!(", with {} waiting", count(lag, "record")));
            let state = format!("{}{}", format_age(stalled), waiting.unwrap_or_default());
            self.warning(label, format!("{} has been stuck for {state}.", self.subject()), advice);
        }
        stalled >= STUCK_AFTER
    }

    pub(super) fn missed(&mut self, label: &str, tally: Tally) {
        let subject = self.subject();
        self.loss(
            label,
            tally,
            "Keep it running, and raise flash.bytes or retention.ms.",
            |lost| {
                format!(
                    "{subject} has missed {}, deleted before being read.",
                    count(lost, "record")
                )
            },
        );
    }

    /// The follower's kind and name, such as `Sink history`.
    fn subject(&self) -> String {
        let kind = match self.kind {
            Kind::Mirror => "Mirror",
            Kind::Sink => "Sink",
            _ => "Query",
        };
        format!("{kind} {}", self.name)
    }
}
