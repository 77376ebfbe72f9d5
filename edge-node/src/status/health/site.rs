//! The health rules for the network between gateways: cuts, broken links and clocks that disagree.

use super::{Findings, clause, count};
use crate::status::{ClockOffset, Difference, Kind, RelayedLink, Status, excerpt};
use std::time::Duration;
use weir_admin::text::units::{format_age, format_seconds};
use weir_mqtt::CutStatus;
use weir_protocol::checksum::crc32c;

/// Clocks that are further apart are reported. NTP keeps them within milliseconds.
const CLOCK_OFFSET_MS_MAX: u64 = 5_000;
/// The number of blocked topics, or of settings, that a summary names.
const NAMED_MAX: usize = 5;

impl Findings {
    pub(super) fn site(&mut self, status: &Status) {
        self.about(Kind::Site, "");
        if let Some(cut) = status.cut() {
            self.cut(cut);
        }
        self.clocks(status);
        self.joining(status);
        for RelayedLink { node, relay } in &status.relayed_links {
            let summary = format!(
                "The link between gateways {} and {node} is broken, and gateway {relay} relays it.",
                status.node.node
            );
            let advice = "Clients are not affected. Check the network between the two.";
            self.about(Kind::Site, &node.to_string()).warning("LINK BROKEN", summary, advice);
        }
        status.differences.chunk_by(|one, other| one.node == other.node).for_each(|all| {
            self.differences(status.node.node, all);
        });
    }

    fn joining(&mut self, status: &Status) {
        if !status.refusals.is_empty() {
            let summary = format!("Gateways refuse each other: {}.", status.refusals.join("; "));
            let advice = "Correct that, or let weir cluster invite and join set up the site.";
            self.warning("CANNOT JOIN", summary, advice);
        }
        if let Some(why) = &status.join_error {
            let summary = format!("The gateway has not joined its site: {}.", clause(why));
            self.warning(
                "NOT JOINED",
                summary,
                "The token is in cluster.join, or in gateway.conf.",
            );
        }
    }

    /// Reports the differences from one other gateway.
    fn differences(&mut self, own: i32, all: &[Difference]) {
        let node = all[0].node;
        let shown =
            |value: &str| if value.is_empty() { "not set".into() } else { excerpt(value, 200) };
        let describe = |Difference { key, here, there, .. }: &Difference| {
            format!(
                "{key} is {} on gateway {own}, and {} on gateway {node}",
                shown(here),
                shown(there)
            )
        };
        let described: Vec<String> = all.iter().map(describe).collect();
        let episode = crc32c(described.concat().as_bytes()).max(1);
        let (named, others) = described.split_at(described.len().min(NAMED_MAX));
        let more =
            if others.is_empty() { String::new() } else { format!("; {} more", others.len()) };
        let summary = format!("The site's settings differ: {}{more}.", named.join("; "));
        let advice = "Run weir cluster sync on the gateway whose settings are right. Only the \
                      gateway with the lowest id runs mirrors, sinks, sources and downlinks.";
        self.about(Kind::Site, &node.to_string());
        self.episode("SETTINGS DIFFER", episode.into(), summary, advice);
    }

    fn cut(&mut self, cut: &CutStatus) {
        let records = count(cut.records, "record");
        if !cut.merging {
            let time = format_seconds(cut.seconds);
            let (publishes, advice) = match cut.acknowledges {
                true => {
                    ("acknowledged", "Keep this card until the site is back and has merged them.")
                }
                false => ("not acknowledged", "See mqtt.acknowledge_alone to acknowledge them."),
            };
            let summary = format!(
                "The gateway has served its MQTT devices alone for {time}, and holds {records} \
                 that no other gateway has; QoS 1 and 2 publishes are {publishes}."
            );
            self.warning("SERVING ALONE", summary, advice);
        } else if cut.blocked_topics.is_empty() {
            let summary = format!("The gateway is back in its site, with {records} left to merge.");
            self.warning("MERGING", summary, "Keep this card until that is done.");
        } else {
            let (named, others) =
                cut.blocked_topics.split_at(cut.blocked_topics.len().min(NAMED_MAX));
            let more = if others.is_empty() { "" } else { " and others" };
            let summary = format!(
                "The gateway holds {records} that no other gateway has, and cannot merge into \
                 {}{more}.",
                named.join(", ")
            );
            let advice = "Check that those topics have a leader and enough in-sync replicas.";
            self.warning("MERGE BLOCKED", summary, advice);
        }
    }

    /// Names the gateways whose clocks are far from this one's, or else those furthest apart.
    fn clocks(&mut self, status: &Status) {
        let own = ClockOffset { node: status.node.node, ahead_ms: 0 };
        let offsets = || status.clock_offsets.iter().chain([&own]).map(|it| it.ahead_ms);
        let (slowest, fastest) = (offsets().min().unwrap_or(0), offsets().max().unwrap_or(0));
        if fastest.abs_diff(slowest) <= CLOCK_OFFSET_MS_MAX {
            return;
        }
        let is_far = |ms: i64| ms.unsigned_abs() > CLOCK_OFFSET_MS_MAX;
        let is_named = |it: &&ClockOffset| match is_far(slowest) || is_far(fastest) {
            true => is_far(it.ahead_ms),
            false => [slowest, fastest].contains(&it.ahead_ms),
        };
        let describe = |it: &ClockOffset| {
            let time = format_age(Duration::from_millis(it.ahead_ms.unsigned_abs()));
            let direction = if it.ahead_ms > 0 { "ahead" } else { "behind" };
            format!("gateway {} is {time} {direction}", it.node)
        };
        let named: Vec<String> =
            status.clock_offsets.iter().filter(is_named).map(describe).collect();
        let summary = format!(
            "The site's clocks disagree: compared with gateway {}, {}.",
            own.node,
            named.join(", ")
        );
        self.warning("CLOCKS DIFFER", summary, "Give all gateways the same time server (NTP).");
    }
}

#[cfg(test)]
mod tests {
    use crate::status::health::problems;
    use crate::status::{Kind, Status};
    use serde_json::{Value, json};

    /// Checks the site's problems on gateway 1: each has this label and these words.
    fn check(mut status: Value, expected: &[(&str, &str)]) {
        status["node"] = json!(1);
        let mut found = problems(&Status::from_json(status).expect("it parses"));
        found.retain(|it| it.kind == Kind::Site);
        assert_eq!(found.len(), expected.len(), "{found:?}");
        for (problem, (label, words)) in found.iter().zip(expected) {
            assert!(problem.label == *label && problem.summary.contains(words), "{problem:?}");
        }
    }

    #[test]
    fn a_cut_is_reported_until_it_is_merged() {
        let blocked = json!({ "merging": true, "blocked_topics": ["pumps", "wells"] });
        for (cut, label, words) in [
            (json!({ "seconds": 40, "records": 7 }), "SERVING ALONE", "40 s, and holds 7 records"),
            (json!({ "acknowledges": false }), "SERVING ALONE", "are not acknowledged"),
            (json!({ "acknowledges": true }), "SERVING ALONE", "are acknowledged"),
            (json!({ "merging": true, "records": 1 }), "MERGING", "1 record left"),
            (blocked, "MERGE BLOCKED", "into pumps, wells."),
        ] {
            check(json!({ "mqtt": { "cut": cut } }), &[(label, words)]);
        }
        check(json!({ "mqtt": { "merged": 9, "superseded": 1 } }), &[]);
    }

    #[test]
    fn a_gateway_that_serves_alone_does_not_blame_sinks_and_queries_that_may_run_elsewhere() {
        let count = |cut: Value| {
            let sinks = json!([{ "state": "starting", "stalled_seconds": 99 }]);
            let queries = json!([{ "state": "waiting" }]);
            let status = json!({ "mqtt": { "cut": cut }, "sinks": sinks, "queries": queries });
            let found = problems(&Status::from_json(status).expect("it parses"));
            found.iter().filter(|it| matches!(it.kind, Kind::Sink | Kind::Query)).count()
        };
        assert_eq!([count(json!(null)), count(json!({}))], [2, 0]);
    }

    #[test]
    fn a_broken_link_names_both_ends_and_the_relay() {
        let status = json!({ "relayed_links": [{ "node": 3, "relay": 2 }] });
        check(status, &[("LINK BROKEN", "gateways 1 and 3 is broken, and gateway 2 relays")]);
    }

    #[test]
    fn clocks_more_than_five_seconds_apart_are_named() {
        let clocks = |two: i64, three: i64| {
            let offsets = json!([{ "node": 2, "ahead_ms": two }, { "node": 3, "ahead_ms": three }]);
            json!({ "clock_offsets": offsets })
        };
        check(clocks(5_000, 20), &[]);
        check(clocks(20, -9_000), &[("CLOCKS DIFFER", "gateway 1, gateway 3 is 9 s behind.")]);
        check(clocks(3_000, -3_000), &[("CLOCKS DIFFER", "3 s ahead, gateway 3 is 3 s behind")]);
    }
}
