//! The health rules for the card's lifetime, and for what a limit on flushes costs the clients.

use super::{Findings, count};
use crate::status::Status;
use weir_core::node::Wearers;
use weir_log::YEAR_SECONDS;
use weir_protocol::client_ids::QUERY_CLIENT_ID;
use weir_protocol::types::MQTT_DELIVERY;

/// A card with a shorter expected lifetime is reported.
const LIFETIME_DAYS_MIN: u64 = 365;
/// A card whose flushes are not budgeted gets advice if it may last less than this.
const TEN_YEARS_DAYS: u64 = 3_650;
const DAY_SECONDS: u64 = 86_400;
/// The writes of a start weigh on the forecast for hours, so on the first day only one below this
/// share of the card's target is reported.
const FIRST_DAY_PERCENT: u64 = 90;

impl Findings {
    pub(super) fn wear(&mut self, status: &Status) {
        let log = &status.node.log;
        let years = |days: u64| days as f64 / 365.25;
        let is_recent = status.recent_problems.iter().any(|it| it.label.starts_with("CARD "));
        let (cause, advice) = match is_recent {
            true => (String::new(), "That is normal for a few minutes after many devices connect."),
            false => cause(status),
        };
        if let Some(days) = log.forecast_days.filter(|days| *days < LIFETIME_DAYS_MIN) {
            let days = count(days, "day");
            let summary = format!("At this write rate, the card will last {days}.{cause}");
            self.warning("CARD WEAR", summary, advice);
        } else if let Some((days, card)) = log.forecast_days.zip(log.card)
            && log.is_over_budget
            && (status.uptime_seconds >= DAY_SECONDS
                || days < card.wanted_seconds / DAY_SECONDS * FIRST_DAY_PERCENT / 100)
        {
            let (years, target) = (years(days), card.wanted_seconds as f64 / YEAR_SECONDS as f64);
            let summary = format!(
                "At this write rate, the card will last {years:.1} years instead of \
                 {target:.1}.{cause}"
            );
            self.warning("CARD LIFE", summary, advice);
        }
        if let Some(days) = log.unbudgeted_days.filter(|days| *days < TEN_YEARS_DAYS) {
            let years = years(days);
            let summary =
                format!("At this write rate, a card of this size may last only {years:.1} years.");
            let advice = "Set flash.card_tbw = \"auto\" and remove flash.flushes_per_second.";
            self.notice("CARD LIFE", summary, advice);
        }
        if let Some((client, cap)) = log.held_back.as_ref().zip(log.cap_per_second) {
            let who = match client.as_str() {
                QUERY_CLIENT_ID => "the queries".into(),
                client => format!("client {client}"),
            };
            let summary = format!("The limit of {cap} flushes a second is holding back {who}.");
            let advice = "Replace flash.flushes_per_second with flash.card_tbw, which gives way to \
                          clients that wait, or raise it.";
            self.warning("FLUSH LIMIT", summary, advice);
        }
    }
}

/// Returns a sentence, with a leading space, that names what wears the card most, and the remedy.
fn cause(status: &Status) -> (String, &'static str) {
    let Wearers { clients, topics } = &status.node.wearers;
    let total = |list: &[(String, u64)]| list.iter().map(|it| it.1).sum::<u64>();
    let topic = topics.first().map(|it| it.0.as_str());
    // Other commits are few while the budget is overdrawn, so clients matter with a smaller share.
    // The queries count as one client, which easily outweighs any single one of many devices.
    let is_heavy = |it: &&(String, u64)| it.0 != QUERY_CLIENT_ID || it.1 * 2 >= total(clients);
    let client = clients.iter().find(is_heavy).filter(|_| total(clients) * 3 > total(topics));
    let query = match client {
        Some((id, _)) if id != QUERY_CLIENT_ID => None,
        Some(_) => status.queries.iter().max_by_key(|it| it.counters.records_out),
        None => status.queries.iter().find(|it| Some(it.output.as_str()) == topic),
    };
    let (cause, remedy) = match (query, client, topic) {
        (Some(query), ..) => (
            format!("the results of query {}", query.name),
            "Let it emit windows or changes instead of every record, or use a larger card.",
        ),
        (_, Some((id, percent)), _) => {
            let others = if percent * 2 < total(clients) { " and others like it" } else { "" };
            (
                format!("flushes that client {id}{others} cannot wait for"),
                "Let it use QoS 0, or stay connected and not await each acknowledgement. Or use a \
                 larger card.",
            )
        }
        (.., Some(MQTT_DELIVERY)) => (
            "the messages that are kept for MQTT subscribers".into(),
            "Subscribe to fewer topics, or with QoS 0, or use a larger card.",
        ),
        (.., Some(topic)) => (format!("topic {topic}"), "Write less to it, or use a larger card."),
        _ => ("".into(), "Write less, set flash.card_tbw, or plan to replace the card."),
    };
    let cause = if cause.is_empty() { cause } else { format!(" The main cause is {cause}.") };
    (cause, remedy)
}

#[cfg(test)]
mod tests {
    use crate::status::Status;
    use crate::status::health::{Problem, Severity, problems};
    use serde_json::{Value, json};

    fn summary(label: &str, wearers: Value) -> String {
        let card = json!({"endurance_bytes": 1, "wanted_seconds": 315_576_000});
        let log = json!({"forecast_days": 511, "is_over_budget": true, "card": card,
                         "held_back": "poller", "cap_per_second": 2});
        let queries = json!([{"name": "ALARM", "output": "alarm", "records_out": 3},
                             {"name": "COPIES", "output": "copies", "records_out": 9_000}]);
        let status = json!({"log": log, "wearers": wearers, "queries": queries});
        let status: Status = serde_json::from_value(status).expect("it is a status");
        let found = problems(&status).into_iter().find(|it| it.label == label);
        found.map(|it| it.summary).unwrap_or_default()
    }

    #[test]
    fn a_card_that_will_wear_out_early_is_reported_with_its_cause() {
        for (clients, topics, cause) in [
            (json!([["poller", 80]]), json!([["sensors", 20]]), "client poller cannot"),
            (json!([["a", 9], ["b", 9], ["c", 9]]), json!([["sensors", 70]]), "a and others"),
            (json!([["poller", 3]]), json!([["camera", 90]]), "is topic camera."),
            (json!([["weir-query", 40]]), json!([["sensors", 30]]), "query COPIES."),
            (json!([["weir-query", 9], ["a", 8], ["b", 8]]), json!([]), "a and others"),
            (json!([]), json!([["alarm", 60]]), "query ALARM."),
            (json!([]), json!([["__mqtt_delivery", 60]]), "MQTT subscribers"),
        ] {
            let found = summary("CARD LIFE", json!({"clients": clients, "topics": topics}));
            assert!(found.contains("1.4 years instead of 10.0. The main"), "{found}");
            assert!(found.contains(cause), "{found}");
        }
    }

    #[test]
    fn the_writes_of_a_start_raise_no_warning_and_blame_nobody() {
        let found = |days: u64, uptime: u64, is_recent: bool| {
            let card = json!({"endurance_bytes": 1, "wanted_seconds": 315_576_000});
            let log = json!({"forecast_days": days, "is_over_budget": true, "card": card});
            let wearers = json!({"topics": [["sensors", 90]]});
            let status = json!({"log": log, "uptime_seconds": uptime, "wearers": wearers});
            let mut status = Status::from_json(status).expect("it is a status");
            if is_recent {
                status.recent_problems = problems(&status).iter().map(Problem::subject).collect();
            }
            let found = problems(&status).into_iter().find(|it| it.label == "CARD LIFE");
            found.map(|it| (it.severity, it.summary.contains("sensors")))
        };
        assert_eq!(found(511, 60, true), Some((Severity::Notice, false)));
        assert_eq!(found(3_400, 4_000, false), None);
        assert_eq!(found(3_400, 90_000, false), Some((Severity::Warning, true)));
    }

    #[test]
    fn a_client_that_the_flush_cap_holds_back_is_named() {
        let expected = "The limit of 2 flushes a second is holding back client poller.";
        assert_eq!(summary("FLUSH LIMIT", json!({})), expected);
    }
}
