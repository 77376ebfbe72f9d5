//! The health rules for MQTT rules and downlinks that have no effect.

use super::Findings;
use crate::status::{Kind, Status};
use weir_client::matches_pattern;
use weir_mirror::{Direction, State};
use weir_mqtt::Shadowed;

impl Findings {
    pub(super) fn routing(&mut self, status: &Status) {
        for shadowed in &status.shadowed_rules {
            self.about(Kind::Mqtt, &shadowed.pattern);
            self.warning("RULE SHADOWED", format!("{shadowed}."), Shadowed::ADVICE);
        }
        // A downward mirror creates its topics once it finds them, and reports it if it cannot.
        let mut downward = status.mirror.routes.iter().filter(|it| it.direction == Direction::Down);
        let awaits_mirror =
            downward.any(|it| it.state != State::Streaming || !it.unmatched.is_empty());
        if awaits_mirror || !status.accepts_clients {
            return;
        }
        for pattern in &status.downlinks {
            let outputs = status.queries.iter().map(|query| &query.output);
            let mut topics = status.user_topics().map(|topic| &topic.name).chain(outputs);
            if !topics.any(|topic| matches_pattern(pattern, topic)) {
                let summary = format!("A downlink finds no topic {pattern}, so it sends nothing.");
                let advice = "Correct mqtt.downlink.topic and reload, or create the topic or the \
                              query that writes it.";
                self.about(Kind::Mqtt, pattern).warning("DOWNLINK NO TOPIC", summary, advice);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::status::Status;
    use crate::status::health::problems;
    use serde_json::json;

    #[test]
    fn a_downlink_is_reported_unless_its_topic_exists_or_is_about_to() {
        let route = |state: &str| json!({ "direction": "down", "state": { "state": state } });
        let down = |state: &str| json!({ "routes": [route(state)] });
        for (key, value, is_reported) in [
            ("topics", json!([{ "name": "sensors" }]), true),
            ("topics", json!([{ "name": "set.pump" }]), false),
            ("queries", json!([{ "output": "set.horn" }]), false),
            ("mirror", down("connecting"), false),
            ("mirror", down("streaming"), true),
            ("accepts_clients", json!(false), false),
        ] {
            let mut status = json!({ "accepts_clients": true, "downlinks": ["set.*"] });
            status[key] = value;
            let found = problems(&Status::from_json(status.clone()).expect("it parses"));
            let is_named =
                found.iter().any(|it| it.label == "DOWNLINK NO TOPIC" && it.name == "set.*");
            assert_eq!(is_named, is_reported, "{status}");
        }
    }
}
