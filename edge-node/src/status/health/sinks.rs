//! The health rules for sinks.

use super::{Findings, Tally, UPGRADE, count, reason};
use crate::status::{Kind, Status};
use weir_admin::text::units::format_seconds;
use weir_sink::{SinkState, SinkStatus};

/// A failure that the first retries overcome is ordinary.
const FAILING_SECONDS_MIN: u64 = 10;
/// On a new gateway, the first reading creates its topic.
const UNMATCHED_SECONDS_MIN: u64 = 30;

impl Findings {
    pub(super) fn sinks(&mut self, status: &Status) {
        let is_alone = status.mqtt.as_ref().is_some_and(|it| it.cut.is_some());
        for sink in &status.sinks {
            self.about(Kind::Sink, &sink.name);
            // It may be running on the other side of the cut, which has a rule of its own.
            if !is_alone || sink.stalled_seconds == 0 {
                self.sink_state(sink);
            }
            self.missed("SINK MISSED", Tally::SinceStart(sink.records_missed));
            self.sink_losses(sink);
        }
    }

    fn sink_state(&mut self, sink: &SinkStatus) {
        let (name, reason) = (&sink.name, reason(&sink.error));
        match sink.state {
            SinkState::Retrying
                if sink.failing_seconds.is_none_or(|it| it >= FAILING_SECONDS_MIN) =>
            {
                let age = sink.failing_seconds.map(|it| format!(" for {}", format_seconds(it)));
                let summary =
                    format!("Sink {name} has been failing{}{reason}.", age.unwrap_or_default());
                self.warning("SINK DOWN", summary, "It retries automatically.");
            }
            SinkState::Paused => {
                let summary = format!("Sink {name} sends nothing{reason}.");
                self.warning("SINK PAUSED", summary, "It keeps its position until it resumes.");
            }
            SinkState::Unknown => {
                let summary = format!("Sink {name} is in an unknown state{reason}.");
                self.warning("UNKNOWN STATE", summary, UPGRADE);
            }
            state => {
                let advice = match (state, sink.backlog) {
                    (SinkState::Standby, _) => {
                        "Check it on the gateway that runs the sinks: the first one that is not in \
                         safe mode."
                    }
                    (_, None) => "Check that its topics and __consumer_offsets have leaders.",
                    _ => "Check that its server responds, and that no transaction is left open.",
                };
                let is_stuck =
                    self.stuck("SINK STUCK", (sink.stalled_seconds, sink.backlog), advice);
                if !is_stuck && sink.unmatched_seconds >= UNMATCHED_SECONDS_MIN {
                    let summary = format!("Sink {name} matches no topic, so it sends nothing.");
                    let advice = "Correct sink.topics, or create the topic. It takes Kafka topics \
                                  such as sensors, not MQTT topics.";
                    self.warning("SINK IDLE", summary, advice);
                }
            }
        }
    }

    fn sink_losses(&mut self, sink: &SinkStatus) {
        let (name, records) = (&sink.name, |lost| count(lost, "record"));
        let tally = Tally::SinceStart(sink.records_damaged);
        self.loss("SINK SKIPPED", tally, "Check the card with weir log check.", |lost| {
            format!("Sink {name} has skipped {}, lost to damage in the log.", records(lost))
        });
        let tally = Tally::SinceStart(sink.records_rejected);
        let advice = "Their headers give the reason. Once it is fixed, send them with weir replay.";
        self.loss("SINK REJECTED", tally, advice, |lost| {
            format!("Sink {name} has set aside {} in {name}.rejected.", records(lost))
        });
    }
}

#[cfg(test)]
mod tests {
    use super::super::problems;
    use super::*;
    use serde_json::json;

    #[test]
    fn a_sink_is_reported_if_records_wait_or_are_lost_and_not_otherwise() {
        for (sink, expected) in [
            (json!({ "state": "sending", "lag": 9, "stalled_seconds": 5 }), ""),
            (json!({ "state": "retrying", "failing_seconds": 1 }), ""),
            (json!({ "state": "standby", "stalled_seconds": 5 }), ""),
            (json!({ "state": "standby", "stalled_seconds": 99 }), "SINK STUCK"),
            (
                json!({ "state": "retrying", "failing_seconds": 99, "stalled_seconds": 99 }),
                "SINK DOWN",
            ),
            (
                json!({ "state": "retrying", "failing_seconds": 1, "stalled_seconds": 99 }),
                "SINK STUCK",
            ),
            (json!({ "state": "sending", "lag": 9, "stalled_seconds": 99 }), "SINK STUCK"),
            (json!({ "state": "starting", "stalled_seconds": 99 }), "SINK STUCK"),
            (json!({ "state": "paused" }), "SINK PAUSED"),
            (json!({ "state": "sending", "unmatched_seconds": 99 }), "SINK IDLE"),
            (json!({ "state": "standby", "records_missed": 1 }), "SINK MISSED"),
            (json!({ "state": "sending", "records_damaged": 1 }), "SINK SKIPPED"),
            (json!({ "state": "sending", "records_rejected": 1 }), "SINK REJECTED"),
        ] {
            let sinks = vec![serde_json::from_value(sink.clone()).expect("the status is valid")];
            let found = problems(&Status { sinks, ..Status::default() });
            let labels = found.iter().map(|it| it.label.to_string());
            let labels: String = labels.filter(|label| label.starts_with("SINK")).collect();
            assert_eq!(labels, expected, "{sink}");
            let mut own = found.iter().filter(|it| it.kind == Kind::Sink);
            assert!(own.all(|it| it.summary.starts_with("Sink ")), "{sink}");
        }
    }
}
