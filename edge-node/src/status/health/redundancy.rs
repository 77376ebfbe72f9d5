//! The health rules for the failures that a site can bear, and for its healing.

use super::{Findings, count};
use crate::status::{Kind, Status};
use weir_admin::text::units::format_count;
use weir_core::metadata::Redundancy;

impl Findings {
    pub(super) fn redundancy(&mut self, status: &Status) {
        let node = &status.node;
        // The view of a gateway that is cut off is out of date.
        let Some(site) = node.redundancy.as_ref().filter(|_| node.controller_reachable) else {
            return;
        };
        self.about(Kind::Site, "").tolerance(site, status);
        if site.single_copies > 0 {
            let partitions = count(site.single_copies as u64, "partition");
            let summary = format!("Records are acknowledged with one copy in {partitions}.");
            let advice = "They are lost if that card fails before the other replicas are back.";
            self.warning("ONE COPY", summary, advice);
        }
        if site.moving > 0 {
            let own = match node.records_to_copy {
                0 => String::new(),
                left => {
                    format!(", and this gateway has {} records left to copy", format_count(left))
                }
            };
            let partitions = count(site.moving as u64, "partition");
            let summary = format!("The site is copying {partitions} to other gateways{own}.");
            self.notice("COPYING", summary, "weir cluster reassign lists them.");
        }
        self.gateways(site);
    }

    fn tolerance(&mut self, site: &Redundancy, status: &Status) {
        if site.may_fail > 0 {
            return;
        }
        let mut causes = Vec::new();
        causes.extend((site.voters_may_fail == 0).then(|| "it has no voter to spare".to_string()));
        if site.weak_topics_count > 0 {
            let more = if site.weak_topics_count > site.weak_topics.len() { ", …" } else { "" };
            let (topics, names) =
                (count(site.weak_topics_count as u64, "topic"), site.weak_topics.join(", "));
            causes
                .push(format!("there is no in-sync replica to spare in {topics} ({names}{more})"));
        }
        let summary = format!("The site cannot lose a gateway: {}.", causes.join(", and "));
        if site.voters_may_fail > 0 && site.is_weak_by_choice {
            let advice =
                "They were placed that way. weir cluster reassign TOPIC --auto adds replicas.";
            return self.notice("NO REDUNDANCY", summary, advice);
        }
        if (1..=2).contains(&status.site_gateways) {
            let advice = "Add a gateway or a witness with weir cluster invite, or accept the risk \
                          with weir acknowledge.";
            return self.episode("NO REDUNDANCY", status.site_gateways as u64, summary, advice);
        }
        let advice = match status.node.heals {
            true => "It heals by itself once three gateways are running.",
            false => "Set cluster.auto_heal = true on all gateways, and keep three running.",
        };
        self.warning("NO REDUNDANCY", summary, advice);
    }

    fn gateways(&mut self, site: &Redundancy) {
        for node in &site.leaving {
            let summary = format!("Gateway {node} is being removed.");
            let advice = "Switch it off once weir cluster remove has finished.";
            self.about(Kind::Site, &node.to_string()).notice("LEAVING", summary, advice);
        }
        for node in &site.slow {
            let summary =
                format!("The card of gateway {node} is slow, so the others do not wait for it.");
            self.about(Kind::Site, &node.to_string()).warning("SLOW CARD", summary, "Replace it.");
        }
        for node in &site.full {
            let summary = format!(
                "The log of gateway {node} is nearly full, so gateways with more room lead its \
                 partitions."
            );
            let advice = "Its copies may lose unsent records. Check the uplink, and flash.bytes.";
            self.about(Kind::Site, &node.to_string()).warning("CARD NEARLY FULL", summary, advice);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::status::health::{Severity, problems};
    use crate::status::{Kind, Status};
    use serde_json::{Value, json};

    fn check(redundancy: Value, expected: &[(&str, Severity, &str)]) {
        let status = json!({ "controller_reachable": true, "redundancy": redundancy });
        let mut found = problems(&Status::from_json(status).expect("it parses"));
        found.retain(|it| it.kind == Kind::Site);
        assert_eq!(found.len(), expected.len(), "{found:?}");
        for (it, (label, severity, words)) in found.iter().zip(expected) {
            assert!((&*it.label, it.severity) == (*label, *severity), "{it:?}");
            assert!(it.summary.contains(words), "{it:?}");
        }
    }

    #[test]
    fn a_site_that_cannot_lose_a_gateway_says_why() {
        check(json!({ "may_fail": 1, "voters_may_fail": 1 }), &[]);
        check(json!({}), &[("NO REDUNDANCY", Severity::Warning, "no voter to spare")]);
        let mut weak =
            json!({ "voters_may_fail": 1, "weak_topics_count": 1, "weak_topics": ["t"] });
        check(weak.clone(), &[("NO REDUNDANCY", Severity::Warning, "in 1 topic (t)")]);
        weak["is_weak_by_choice"] = json!(true);
        check(weak, &[("NO REDUNDANCY", Severity::Notice, "in 1 topic (t)")]);
    }

    #[test]
    fn single_copies_and_weak_cards_are_warnings() {
        check(
            json!({ "may_fail": 1, "single_copies": 4, "slow": [2], "full": [3] }),
            &[
                ("ONE COPY", Severity::Warning, "4 partitions"),
                ("SLOW CARD", Severity::Warning, "gateway 2"),
                ("CARD NEARLY FULL", Severity::Warning, "gateway 3"),
            ],
        );
    }
}
