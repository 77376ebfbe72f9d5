//! The health rules for the length of the history.

use super::{Findings, Tally, count};
use crate::status::{Kind, Status, history_span};
use weir_core::metadata::Redundancy;
use weir_core::node::TopicStatus;
use weir_protocol::types::MQTT_DELIVERY;

impl Findings {
    pub(super) fn history(&mut self, status: &Status) {
        let advice = "Limit the growing topic with retention.bytes, or increase flash.bytes.";
        self.about(Kind::Storage, "").shrinking(status, false, advice);
        let advice = "Remove the session if it is abandoned, or increase flash.bytes.";
        self.about(Kind::Mqtt, "").shrinking(status, true, advice);
        // The view of a gateway that is cut off is out of date.
        let site = status.node.redundancy.as_ref().filter(|_| status.node.controller_reachable);
        if let Some(site) = site.filter(|site| !site.short.is_empty()) {
            self.about(Kind::Site, "").short_history(site);
        }
    }

    /// Reports the histories that MQTT's queue has shortened, or else the others.
    fn shrinking(&mut self, status: &Status, by_queue: bool, advice: &'static str) {
        let all = status.node.topics.iter().filter_map(|it| Some((it, it.shrunk.as_ref()?)));
        let all: Vec<_> = all.filter(|(_, it)| (it.cause == MQTT_DELIVERY) == by_queue).collect();
        let records = all.iter().map(|(_, shrunk)| shrunk.records).sum();
        self.loss("HISTORY SHRINKING", Tally::SinceStart(records), advice, |lost| {
            let lost = count(lost, "old record");
            let Some((topic, shrunk)) = all.iter().max_by_key(|(_, it)| it.records) else {
                return format!("The full log has deleted {lost}. The journal names the cause.");
            };
            let left =
                topic.history_seconds.map(|it| format!(", which now holds {}", history_span(it)));
            format!(
                "The full log has deleted {lost} to make room for {}, most of them in topic {}{}.",
                user(status, &shrunk.cause),
                topic.name,
                left.unwrap_or_default()
            )
        });
    }

    fn short_history(&mut self, site: &Redundancy) {
        let ids: Vec<String> = site.short.iter().map(i32::to_string).collect();
        let gateways = match &ids[..] {
            [id] => format!("gateway {id} has"),
            _ => format!("gateways {} have", ids.join(", ")),
        };
        let more = if site.short_topics_count > site.short_topics.len() { ", …" } else { "" };
        let summary = format!(
            "The oldest records of {} ({}{more}) have fewer copies than configured, because \
             {gateways} no room for them.",
            count(site.short_topics_count as u64, "topic"),
            site.short_topics.join(", ")
        );
        // An acknowledgement covers these gateways.
        let episode = site.short.iter().fold(0u64, |id, it| id.wrapping_mul(31) ^ *it as u64);
        let advice = "Increase flash.bytes if it is lower there, or acknowledge this.";
        self.episode("SHORT HISTORY", episode.max(1), summary, advice);
    }
}

/// Names the topic that takes most of the log.
pub(super) fn largest_topic(status: &Status) -> Option<&str> {
    let bytes = |topic: &&TopicStatus| topic.partitions.iter().map(|it| it.bytes).sum::<u64>();
    status.node.topics.iter().max_by_key(bytes).map(|topic| &*topic.name)
}

/// Names a topic, or the client that it queues messages for.
fn user(status: &Status, topic: &str) -> String {
    let behind = status.mqtt.iter().flat_map(|mqtt| &mqtt.behind).find(|it| it.lag > 0);
    match behind {
        _ if topic != MQTT_DELIVERY => format!("topic {topic}"),
        Some(client) => format!("the messages that wait for MQTT client {}", client.client_id),
        None => "the messages that wait for an MQTT client of the site".into(),
    }
}

#[cfg(test)]
mod tests {
    use crate::status::Status;
    use crate::status::health::{Severity, problems};
    use serde_json::{Value, json};

    fn warnings(mut status: Value) -> Vec<String> {
        status["controller_reachable"] = json!(true);
        let found = problems(&Status::from_json(status).expect("it parses")).into_iter();
        let found = found.filter(|it| it.label.contains("HISTORY"));
        found
            .inspect(|it| assert_eq!(it.severity, Severity::Warning))
            .map(|it| it.summary)
            .collect()
    }

    #[test]
    fn a_shrinking_history_names_the_topic_or_the_client_that_causes_it() {
        let meter =
            |cause: &str| json!([{ "name": "meter", "shrunk": { "records": 7, "cause": cause } }]);
        assert!(warnings(json!({ "topics": [{ "name": "meter" }] })).is_empty());
        let [by_topic] = &warnings(json!({ "topics": meter("camera") }))[..] else { panic!() };
        assert!(by_topic.contains("7 old records to make room for topic camera"), "{by_topic}");
        let mqtt = json!({ "behind": [{ "client_id": "laptop", "lag": 9 }] });
        let found = warnings(json!({ "topics": meter("__mqtt_delivery"), "mqtt": mqtt }));
        assert!(matches!(&found[..], [it] if it.contains("MQTT client laptop")), "{found:?}");
    }

    #[test]
    fn a_history_with_fewer_copies_names_the_gateway() {
        let site = json!({ "short": [2], "short_topics_count": 1, "short_topics": ["meter"] });
        let found = warnings(json!({ "redundancy": site }));
        assert!(matches!(&found[..], [it] if it.contains("(meter)") && it.contains("gateway 2")));
    }
}
