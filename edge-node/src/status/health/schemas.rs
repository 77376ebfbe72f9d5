//! The health rules for the schema registry.

use super::{Findings, Tally, count, reason};
use crate::status::{Kind, Status};

/// The registry counts as nearly full from this percentage of either limit.
const FULL_PERCENT: u64 = 90;

impl Findings {
    pub(super) fn schemas(&mut self, status: &Status) {
        self.about(Kind::Gateway, "");
        status.mqtt.iter().for_each(|mqtt| self.waiting_messages(mqtt));
        let Some(registry) = &status.schemas else { return };
        let percent = |used: Option<u64>, max: u64| used?.saturating_mul(100).checked_div(max);
        let used = percent(registry.bytes, registry.bytes_max)
            .max(percent(registry.versions, registry.versions_max));
        if let Some(used @ FULL_PERCENT..) = used {
            self.warning(
                "REGISTRY FULL",
                format!(
                    "The schema registry is at {used}% of its limit, where it rejects new schemas."
                ),
                "Delete unused versions with `weir schema delete --permanent`. The limit grows \
                 with flash.bytes and with the gateway's memory.",
            );
        }
        let advice = "To decode existing records, import the schemas or restore a backup.";
        self.loss("SCHEMAS LOST", Tally::SinceStart(registry.versions_lost), advice, |lost| {
            format!("The topic _schemas was deleted with {}.", count(lost, "schema version"))
        });
        let mirrored = Tally::SinceStart(registry.local_ids_mirrored.len() as u64);
        let advice = "Let the centre assign the ids with schemas.upstream, or import this site's \
                      schemas there under the same ids.";
        self.loss("SCHEMA IDS", mirrored, advice, |ids| {
            format!(
                "Mirrored records carry {} that no upstream registry has confirmed, so they may \
                 be decoded with the wrong schema.",
                count(ids, "schema id")
            )
        });
        if registry.upstream_error.is_some() {
            self.warning(
                "CENTRAL REGISTRY",
                format!(
                    "The central schema registry cannot be used{}.",
                    reason(&registry.upstream_error)
                ),
                "Only the schemas that this site has already seen are served. Check the link and \
                 the upstream settings in [schemas].",
            );
        }
    }

    fn waiting_messages(&mut self, mqtt: &weir_mqtt::Status) {
        if let Some(first) = mqtt.subjects.iter().find(|it| it.waiting > 0) {
            let messages = count(mqtt.subjects.iter().map(|it| it.waiting).sum(), "MQTT message");
            let (subject, reason) = (&first.subject, reason(&first.waiting_reason));
            self.warning(
                "SCHEMA WAITING",
                format!("Rules have yet to encode {messages}, and need {subject}{reason}."),
                "They are stored, and reach their topics once the schema is available.",
            );
        }
        let advice =
            "Enlarge the log, or let the gateway fetch its schemas before it goes offline.";
        self.loss("WAITING LOST", Tally::SinceStart(mqtt.waiting_lost), advice, |lost| {
            format!("The log has lost {} that waited for a schema.", count(lost, "MQTT message"))
        });
    }
}

#[cfg(test)]
mod tests {
    use super::super::problems;
    use super::*;

    #[test]
    fn a_registry_warns_while_it_is_nearly_full_or_rejected() {
        let labels = |bytes, versions, error: Option<&str>| {
            let upstream_error = error.map(String::from);
            let registry = weir_schema::Status {
                bytes,
                bytes_max: 100,
                versions,
                versions_max: 10,
                upstream_error,
                ..Default::default()
            };
            let found = problems(&Status { schemas: Some(registry), ..Status::default() });
            let labels = found.into_iter().map(|it| it.label);
            labels.filter(|it| it.contains("REGISTRY")).collect::<Vec<_>>()
        };
        assert!(labels(Some(89), Some(8), None).is_empty() && labels(None, None, None).is_empty());
        assert_eq!(labels(Some(400), Some(1), None), ["REGISTRY FULL"]);
        assert_eq!(labels(Some(1), Some(9), Some("401")), ["REGISTRY FULL", "CENTRAL REGISTRY"]);
    }
}
