//! The health rules for the rare exceptions to Weir's promises.

use super::{Findings, Severity, Tally, clause, count};
use crate::status::{Kind, Status};

impl Findings {
    /// Only a command that may be lost needs attention. The others explain what a consumer sees.
    pub(super) fn incidents(&mut self, status: &Status) {
        let all = &status.incidents;
        for (severity, label, incident, what) in [
            (
                Severity::Warning,
                "COMMAND LOSS",
                &all.commands,
                "A command or its receipt may be lost",
            ),
            (
                Severity::Notice,
                "POSSIBLE REPEATS",
                &all.repeats,
                "MQTT messages may be repeated or out of order",
            ),
            (
                Severity::Notice,
                "MIRROR RESENT",
                &all.resends,
                "A mirror may have sent records twice",
            ),
            (Severity::Notice, "ALARMS LIMITED", &all.alarms, "Alarms were limited during a cut"),
        ] {
            let (tally, last) = (Tally::SinceStart(incident.count), clause(&incident.last));
            self.about(Kind::Gateway, "").tally(
                severity,
                label,
                tally,
                "The journal has the details.",
                |times| {
                    let latest =
                        if last.is_empty() { String::new() } else { format!("; latest: {last}") };
                    format!("{what} ({}{latest}).", count(times, "time"))
                },
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::status::Status;
    use crate::status::health::{is_healthy, problems};

    #[test]
    fn an_incident_is_shown_with_its_message_and_only_a_command_needs_attention() {
        let found = |status: &Status| {
            let all = problems(status).into_iter().filter(|it| it.is_acknowledgeable);
            all.collect::<Vec<_>>()
        };
        let mut status = Status::default();
        status.incidents.resends.count = 2;
        status.incidents.resends.last = "mirror a: b was deleted.".into();
        let summary =
            "A mirror may have sent records twice (2 times; latest: mirror a: b was deleted).";
        assert_eq!(found(&status)[0].summary, summary);
        assert!(is_healthy(&found(&status)));
        status.incidents.commands.count = 1;
        assert!(found(&status)[0].label == "COMMAND LOSS" && !is_healthy(&found(&status)));
    }
}
