//! The health rules for storage: free space, the card, and replication within the site.

use super::history::largest_topic;
use super::{Findings, Severity, Tally, UPGRADE, count};
use crate::status::{Kind, Status};
use std::time::Duration;
use weir_admin::text::units::{format_age, format_count, format_seconds};
use weir_core::node::Phase;
use weir_log::{Pressure, Stats};

/// A log in which records will expire early sooner than this is reported.
const FULL_WITHIN_SECONDS: u64 = 86_400;
/// A commit that takes this long is reported. Cards pause for a few seconds to collect garbage.
const COMMIT_MS_MAX: u64 = 20_000;
/// Packing is reported once this many jobs in a row have failed.
const PACKING_FAILURES_MAX: u32 = 10;

const FIND_OFFLINE: &str = "weir cluster status shows which gateways are offline.";

impl Findings {
    pub(super) fn storage(&mut self, status: &Status) {
        self.about(Kind::Storage, "").writes(status);
        self.space(status);
        self.card(status);
        self.wear(status);
        self.share_groups(status);
        self.history(status);
        self.about(Kind::Site, "").replication(status);
        self.protection(status);
    }

    fn writes(&mut self, status: &Status) {
        let (node, log) = (&status.node, &status.node.log);
        let is_read_only = is_read_only(status);
        if log.disk_full {
            let summary = match is_read_only {
                true => "The disk is full of other files, so nothing can be stored.",
                false => "The disk is full of other files, so producers are refused.",
            };
            self.critical("DISK FULL", summary, "Free up space on the data directory's disk.");
        } else if is_read_only {
            let advice = "Take a backup and replace the card, or remount it and restart.";
            self.critical("READ-ONLY", "The card no longer accepts writes.", advice);
        }
        if let Some(ms) = node.commit_ms.filter(|ms| *ms >= COMMIT_MS_MAX && !is_read_only) {
            let time = format_age(Duration::from_millis(ms));
            let summary = format!("A write has been waiting for the card for {time}.");
            self.critical(
                "CARD STALLED",
                summary,
                "Check the kernel log. The card may be failing.",
            );
        }
        let advice = "Use acks=all, so that producers retry.";
        self.loss("BATCHES DROPPED", Tally::SinceStart(node.dropped_batches), advice, |lost| {
            format!("The gateway had to drop {} sent with acks=0.", count(lost, "write"))
        });
    }

    fn space(&mut self, status: &Status) {
        const ENLARGE: &str = "Lower retention.ms or increase flash.bytes.";
        let log = &status.node.log;
        let percent = |slots: u32| u64::from(slots) * 100 / u64::from(log.slots.max(1));
        let free = percent(log.slots_free);
        match log.pressure {
            Pressure::Roomy => {}
            Pressure::Low => {
                let summary = format!(
                    "The log is getting full ({free} % free); records expire early below {} %.",
                    percent(log.slots_expire_below)
                );
                self.warning("DISK BUDGET LOW", summary, ENLARGE);
            }
            Pressure::Expiring => {
                let summary = format!(
                    "The log is almost full ({free} % free), so the oldest records expire early; \
                     producers are refused below {} %.",
                    percent(log.slots_refuse_below)
                );
                self.critical("DISK BUDGET SHORT", summary, ENLARGE);
            }
            Pressure::Refusing => {
                let summary = format!("The log is full ({free} % free), so producers are refused.");
                let advice = "Lower retention.ms or delete a topic.";
                self.critical("DISK BUDGET USED UP", summary, advice);
            }
        }
        self.packing(log);
        if log.index.runs_max > 0 && log.index.runs >= log.index.runs_max {
            let summary = "The log's index is full, so producers are refused.";
            self.critical("INDEX FULL", summary, "Lower retention.ms or use fewer partitions.");
        }
        if let Some(state) = &status.unknown.pressure {
            let summary = format!("The log is in an unknown state: {state} ({free} % free).");
            self.warning("UNKNOWN STATE", summary, UPGRADE);
        }
        let is_soon = |it: &u64| *it < FULL_WITHIN_SECONDS && log.pressure == Pressure::Roomy;
        if let Some(seconds) = status.log_full_in_seconds.filter(is_soon) {
            let when = match seconds {
                ..60 => "soon".into(),
                _ => format!("in {}", format_seconds(seconds)),
            };
            let summary = format!(
                "At the present rate, the log will be full {when}, and then cannot keep records \
                 for their retention time."
            );
            self.warning("FILLING UP", summary, ENLARGE);
        }
        self.loss("OUT OF SPACE", Tally::SinceStart(log.expired_early_records), ENLARGE, |lost| {
            let largest = largest_topic(status).map(|it| format!(" Topic {it} takes most of it."));
            let (records, largest) = (count(lost, "record"), largest.unwrap_or_default());
            format!("The log ran short of space, and {records} expired early.{largest}")
        });
        // Only a notice, because producers that wait for a response send these again.
        if log.full_refusals > 0 {
            let writes = count(log.full_refusals, "write");
            let summary = format!("The log has refused {writes} for lack of space since startup.");
            self.notice("WRITES REFUSED", summary, "");
        }
    }

    fn packing(&mut self, log: &Stats) {
        if !log.packing.is_enabled && log.pressure != Pressure::Roomy {
            let summary = "Old readings are not packed, because the cluster level is below 11.";
            let advice = "Upgrade all gateways of the site, and keep them online for ten minutes.";
            self.notice("NOT PACKING", summary.into(), advice);
        }
        if log.packing.failures >= PACKING_FAILURES_MAX {
            let summary =
                "Packing keeps failing for lack of memory or space, so less history fits.";
            self.warning("PACKING FAILS", summary, "Free up memory, or increase flash.bytes.");
        }
        if log.packing.is_outrun {
            let summary = "Records arrive faster than they are packed, so Kafka producers wait.";
            self.notice("PACKING BEHIND", summary.into(), "");
        }
    }

    fn card(&mut self, status: &Status) {
        const SEE_JOURNAL: &str = "The journal has the details. The card may be failing.";
        let Stats { damaged_ranges, write_failures, scrub, .. } = &status.node.log;
        let advice = "weir log check lists them. The card may be failing.";
        let ranges = Tally::OnRecord(u64::from(*damaged_ranges));
        self.tally(Severity::Critical, "DAMAGED", ranges, advice, |lost| {
            format!("Records are damaged and lost in {}.", count(lost, "offset range"))
        });
        // The ranges above omit what a reader has found, once the gateway has restarted.
        self.loss("DAMAGE FOUND", Tally::SinceStart(status.node.damage_found), advice, |found| {
            format!("Records without another copy were found damaged in {}.", count(found, "place"))
        });
        self.loss(
            "COMMITS LOST",
            Tally::SinceStart(status.node.lost_groups),
            SEE_JOURNAL,
            |lost| {
                format!("A start found {} damaged or missing.", count(lost, "acknowledged commit"))
            },
        );
        let advice = "Replace the card soon.";
        let failures = Tally::SinceStart(*write_failures);
        self.tally(Severity::Critical, "WRITE ERRORS", failures, advice, |failed| {
            format!("{} to the card failed.", count(failed, "write"))
        });
        self.loss("SCRUB", Tally::SinceStart(scrub.damages), SEE_JOURNAL, |found| {
            format!("The scrub has found {}.", count(found, "damaged area"))
        });
        self.loss("READ ERRORS", Tally::SinceStart(scrub.unreadable), SEE_JOURNAL, |found| {
            format!("The scrub could not read {}.", count(found, "slot"))
        });
    }

    fn share_groups(&mut self, status: &Status) {
        let tally = Tally::SinceStart(status.node.undeliverable_records);
        let advice = "Find out why the consumers fail, or raise share.delivery.count.limit.";
        self.loss("DELIVERY LIMIT", tally, advice, |lost| {
            format!("Share groups gave up on {} at the delivery limit.", count(lost, "record"))
        });
    }

    fn replication(&mut self, status: &Status) {
        let node = &status.node;
        if !node.controller_reachable && is_read_only(status) {
            let summary = "This gateway has left its site, because it cannot store anything.";
            return self.critical("NO CONTROLLER", summary, "The other gateways take over.");
        }
        if !node.controller_reachable {
            let summary = "The controller is unreachable, so this gateway leads no partitions.";
            let advice = "Check the other gateways of the site and the network between them.";
            self.critical("NO CONTROLLER", summary, advice);
        }
        if node.partitions_without_leader > 0 {
            let partitions = count(node.partitions_without_leader, "partition");
            let summary = format!("There is no leader for {partitions}.");
            self.critical("NO LEADER", summary, FIND_OFFLINE);
        }
        if node.partitions_out_of_sync > 0 {
            let partitions = count(node.partitions_out_of_sync, "under-replicated partition");
            let summary = format!("This gateway has {partitions}.");
            self.warning("UNDER-REPLICATED", summary, FIND_OFFLINE);
        }
        if node.repairs > 0 || node.refills > 0 {
            let summary = format!(
                "Damage was repaired from other gateways: {} ranges restored, {} partitions \
                 copied.",
                format_count(node.repairs),
                format_count(node.refills)
            );
            self.notice("REPAIRED", summary, "");
        }
    }

    /// Reports where the site tolerates fewer failures than configured, and what that has cost.
    fn protection(&mut self, status: &Status) {
        let node = &status.node;
        // The view of a gateway that is cut off is out of date.
        if !node.gateways_offline.is_empty() && node.controller_reachable {
            let ids: Vec<String> = node.gateways_offline.iter().map(i32::to_string).collect();
            let summary = match &ids[..] {
                [id] => format!("Gateway {id} is offline."),
                _ => format!("Gateways {} are offline.", ids.join(", ")),
            };
            let advice = "Check its power and network, or run weir cluster remove.";
            self.warning("GATEWAY OFFLINE", summary, advice);
        }
        // Two gateways have one voter by design, and NO REDUNDANCY says what that means.
        if node.lacks_voters && status.site_gateways != 2 {
            let summary = "Only one gateway votes, so the site stops if that one fails.";
            self.warning(
                "ONE VOTER",
                summary,
                "The others vote once they have joined, unless cluster.auto_heal is off.",
            );
        }
        if node.topics_short_of_replicas > 0 {
            let topics = count(node.topics_short_of_replicas, "topic");
            let summary = format!("There are fewer replicas than min.insync.replicas in {topics}.");
            let advice = "Add replicas with weir cluster reassign, or lower min.insync.replicas.";
            self.warning("TOO FEW REPLICAS", summary, advice);
        }
        let advice = "See the journal. Check the cards, and unclean.leader.election.enable.";
        self.loss("ROLLED BACK", Tally::SinceStart(node.rollbacks), advice, |times| {
            format!("A new leader lacked committed records {}.", count(times, "time"))
        });
    }
}

/// Older releases report only the phase, and a gateway that cannot serve reports only the flag.
fn is_read_only(status: &Status) -> bool {
    status.node.log.read_only || status.node.phase == Phase::Fenced
}

#[cfg(test)]
mod tests {
    use super::super::{Severity, problems};
    use super::*;

    /// The labels of the storage and site problems that need attention.
    fn labels(change: impl FnOnce(&mut weir_core::node::Status)) -> Vec<String> {
        let mut status = Status::default();
        status.node.controller_reachable = true;
        change(&mut status.node);
        let mut found = problems(&status);
        found.retain(|it| {
            [Kind::Storage, Kind::Site].contains(&it.kind) && it.severity != Severity::Notice
        });
        found.into_iter().map(|it| it.label).collect()
    }

    #[test]
    fn every_loss_needs_attention() {
        assert!(labels(|node| node.log.full_refusals = 1).is_empty());
        assert_eq!(labels(|node| node.log.expired_early_records = 1), ["OUT OF SPACE"]);
        assert_eq!(labels(|node| node.log.damaged_ranges = 1), ["DAMAGED"]);
        assert_eq!(labels(|node| node.lost_groups = 1), ["COMMITS LOST"]);
        assert_eq!(labels(|node| node.dropped_batches = 1), ["BATCHES DROPPED"]);
        assert_eq!(labels(|node| node.log.scrub.unreadable = 1), ["READ ERRORS"]);
        assert_eq!(labels(|node| node.damage_found = 1), ["DAMAGE FOUND"]);
        assert_eq!(labels(|node| node.rollbacks = 1), ["ROLLED BACK"]);
        assert_eq!(labels(|node| node.undeliverable_records = 1), ["DELIVERY LIMIT"]);
    }

    #[test]
    fn less_protection_than_configured_needs_attention() {
        assert_eq!(labels(|node| node.gateways_offline = vec![3]), ["GATEWAY OFFLINE"]);
        assert_eq!(labels(|node| node.lacks_voters = true), ["ONE VOTER"]);
        assert_eq!(labels(|node| node.topics_short_of_replicas = 1), ["TOO FEW REPLICAS"]);
        let cut_off = |node: &mut weir_core::node::Status| {
            (node.gateways_offline, node.controller_reachable) = (vec![3], false);
        };
        assert_eq!(labels(cut_off), ["NO CONTROLLER"]);
    }

    #[test]
    fn a_gateway_that_cannot_write_names_the_cause() {
        assert_eq!(labels(|node| node.phase = Phase::Fenced), ["READ-ONLY"]);
        let full = |node: &mut weir_core::node::Status| {
            (node.log.read_only, node.log.disk_full, node.commit_ms) = (true, true, Some(60_000));
        };
        assert_eq!(labels(full), ["DISK FULL"]);
        let index = weir_log::IndexStats { runs: 9, runs_max: 9, ..Default::default() };
        assert_eq!(labels(|node| node.log.index = index), ["INDEX FULL"]);
        assert!(labels(|node| node.commit_ms = Some(5_000)).is_empty());
        assert_eq!(labels(|node| node.commit_ms = Some(COMMIT_MS_MAX)), ["CARD STALLED"]);
    }
}
