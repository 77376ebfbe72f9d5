//! The health rules for the link to the centre: mirrors, data budgets and fleet reports.

#[cfg(test)]
mod tests;

use super::{Findings, Tally, UPGRADE, clause, count, reason};
use crate::status::{Kind, Status};
use std::time::Duration;
use weir_admin::text::units::{format_age, format_bytes, format_seconds};
use weir_client::STUCK_AFTER;
use weir_mirror::fleet;
use weir_mirror::{Direction, GapCause, MonthStatus, RouteStatus, State};

/// Unsent records that will be deleted sooner than this are a warning, and then critical.
const LOSS_WARNING_SECONDS: u64 = 3 * 86_400;
const LOSS_CRITICAL_SECONDS: u64 = 6 * 3_600;
/// A streaming mirror is behind if a record has waited longer than any linger.
const BEHIND_MS: u64 = 15 * 60_000;
/// A gateway that has no topics at all gets this long for its first reading.
const FIRST_READING_SECONDS: u64 = 45;
/// A forecast is too rough for a warning until this share of the budget is used.
const FORECAST_FROM_PERCENT: u64 = 10;

impl Findings {
    pub(super) fn mirrors(&mut self, status: &Status) {
        let routes = &status.mirror.routes;
        for route in routes {
            self.about(Kind::Mirror, &route.name);
            self.mirror(route, status.unknown.mirrors.get(&route.name));
            self.mirror_topics(route, status);
            self.mirror_backlog(route);
            self.mirror_losses(route);
            self.mirror_loss_ahead(route);
            self.mirror_budget(route);
        }
        // With one mirror, this would repeat its own warning.
        let is_repeat = matches!(&routes[..], [route] if route.month.budget_bytes.is_some());
        if !is_repeat && routes.iter().any(|route| route.state != State::Standby) {
            self.about(Kind::Uplink, "").forecast("The uplink", &status.mirror.uplink);
        }
    }

    pub(super) fn reports(&mut self, status: &Status) {
        let Some(fleet) = &status.fleet else { return };
        self.about(Kind::Gateway, "").fleet(fleet);
        if let Some(sensors) = fleet.sensors.filter(|sensors| sensors.silent > 0) {
            let silent = count(sensors.silent.into(), "sensor");
            let summary = format!("Readings have stopped from {silent} of {}.", sensors.all);
            let advice = "weir last --silent names them. Repair them, or forget one that was \
                          removed with weir retire.";
            let id = sensors.silence_id.into();
            self.about(Kind::Sensor, "").episode(super::SENSORS_SILENT, id, summary, advice);
        }
    }

    fn mirror(&mut self, route: &RouteStatus, unknown_state: Option<&String>) {
        let name = &route.name;
        if let Some(state) = unknown_state {
            let summary = format!("Mirror {name} is in an unknown state: {state}.");
            self.warning("UNKNOWN STATE", summary, UPGRADE);
        }
        if route.state == State::Paused {
            let summary = format!("Mirror {name} is paused.");
            self.warning("MIRROR PAUSED", summary, "Records wait until weir mirror resume is run.");
        }
        let failure = match &route.state {
            State::BackingOff { reason, .. } => Some(reason),
            _ => route.failure.as_ref(),
        };
        if let Some(reason) = failure {
            let summary = format!("Mirror {name} cannot send: {}.", clause(reason));
            self.warning("MIRROR DOWN", summary, "It retries automatically.");
        }
        for refused in &route.refused {
            let (topic, reason) = (&refused.topic, clause(&refused.reason));
            let summary = format!("Mirror {name} cannot send topic {topic}: {reason}.");
            self.warning("MIRROR BLOCKED", summary, "Its other topics are not affected.");
        }
        for other in &route.overlaps {
            let summary = format!("Mirror {name} sends some of the same topics as {other}.");
            let advice = "Their records arrive twice. Give each topic to one mirror only.";
            self.warning("MIRROR OVERLAP", summary, advice);
        }
        for risk in &route.risks {
            self.warning("MIRROR AT RISK", format!("Mirror {name}: {}.", clause(risk)), "");
        }
        if let Some(reason) = &route.thin_error {
            let summary = format!("Mirror {name} cannot thin a backlog: {}.", clause(reason));
            self.warning("MIRROR NOT THINNING", summary, "It sends any backlog in full.");
        }
    }

    fn mirror_topics(&mut self, route: &RouteStatus, status: &Status) {
        let name = &route.name;
        let has_none = route.topics.iter().all(|pattern| route.unmatched.contains(pattern));
        let summary = if route.direction == Direction::Down {
            let missing = route.unmatched.iter().find(|it| has_none || exact_name(it).is_some());
            missing.map(|it| format!("Mirror {name} finds no topic {it} at the centre."))
        } else if let Some((pattern, topic)) = misspelling(route, status) {
            Some(format!("Mirror {name} matches no topic with {pattern}, and leaves out {topic}."))
        } else {
            let is_due = status.user_topics().next().is_some()
                || status.uptime_seconds >= FIRST_READING_SECONDS;
            let pattern = route.unmatched.first().filter(|_| has_none && is_due);
            pattern.map(|it| format!("Mirror {name} matches no topic with {it}."))
        };
        if let Some(summary) = summary {
            let advice = "Correct the mirror's topics and reload, or create the topic.";
            self.warning("MIRROR NO TOPIC", summary, advice);
        } else if !has_none && !route.unmatched.is_empty() {
            let patterns = route.unmatched.join(", ");
            let summary = format!("Mirror {name} has no topic yet for {patterns}.");
            self.notice("MIRROR UNMATCHED", summary, "");
        }
    }

    fn mirror_backlog(&mut self, route: &RouteStatus) {
        let name = &route.name;
        let longest = route.partitions.iter().max_by_key(|row| row.open_transaction_ms);
        if let Some(row) = longest
            && let Some(open) = row.open_transaction_ms.map(Duration::from_millis)
            && open >= STUCK_AFTER
        {
            let (topic, partition) = (&row.topic, row.partition);
            let summary = format!(
                "Mirror {name} has waited {} behind an open transaction in {topic}-{partition}.",
                format_age(open)
            );
            let advice = "It continues when the producer ends the transaction or times out. \
                          kafka-transactions.sh finds and aborts one that hangs.";
            self.warning("MIRROR STUCK", summary, advice);
        } else if route.failure.is_none() && route.refused.is_empty() {
            let advice = "A mirror with a higher priority may be using the link. If not, weir \
                          mirror status has its last error.";
            self.stuck("MIRROR STUCK", (route.stalled_seconds, route.backlog()), advice);
        }
        // In any other state, the reason for the backlog has a warning of its own.
        let late = route.oldest_waiting_ms.filter(|ms| *ms > BEHIND_MS);
        if let Some(ms) = late.filter(|_| route.state == State::Streaming) {
            let age = format_age(Duration::from_millis(ms));
            let summary = format!("Mirror {name} is {age} behind.");
            let advice = "If it does not catch up, raise bytes_per_second or mirror fewer topics.";
            self.warning("MIRROR BEHIND", summary, advice);
        }
    }

    fn mirror_losses(&mut self, route: &RouteStatus) {
        let name = &route.name;
        // They become gaps only when the target has their markers.
        let deleted: u64 = route.partitions.iter().map(|row| row.deleted).sum();
        if deleted > 0 {
            let records = count(deleted, "record");
            let summary = format!("Mirror {name} has lost {records}, deleted before being sent.");
            let advice = "Get the mirror sending, and raise retention.ms or flash.bytes.";
            self.warning("MIRROR LOSS", summary, advice);
        }
        let gaps = Tally::SinceStart(route.gaps.saturating_sub(route.restore_gaps));
        if route.direction == Direction::Up {
            let mut advice: String = route.gap_causes.iter().map(|it| gap_advice(*it)).collect();
            advice += "The markers at the centre give the offsets and reasons.";
            self.loss("MIRROR GAPS", gaps, &advice, |gaps| {
                let markers = count(gaps, "gap marker");
                format!("Mirror {name} has written {markers} for records it never sent.")
            });
        } else {
            self.loss("MIRROR GAPS", gaps, "The journal has the offsets and reasons.", |gaps| {
                format!(
                    "Mirror {name} has skipped records of the centre in {}.",
                    count(gaps, "gap")
                )
            });
        }
        if route.restore_gaps > 0 {
            let summary = format!("Mirror {name} has resumed after a restore from a backup.");
            self.notice("MIRROR RESTORED", summary, "");
        }
        if route.thinned > 0 {
            let records = count(route.thinned, "record");
            let summary = format!("Mirror {name} has sent a table's rows in place of {records}.");
            self.notice("MIRROR THINNED", summary, "");
        }
        let advice = "Raise retention.ms at the centre. The journal names the topics.";
        self.loss("MIRROR RETENTION", Tally::SinceStart(route.short_lived), advice, |records| {
            let records = count(records, "old record");
            format!("Mirror {name} has sent {records} that the centre will delete early.")
        });
        let advice = "Send them again if they still apply. If they were recent, check the clock.";
        self.loss("MIRROR EXPIRED", Tally::SinceStart(route.expired), advice, |expired| {
            format!("Mirror {name} has dropped {} that had expired.", count(expired, "record"))
        });
    }

    fn mirror_loss_ahead(&mut self, route: &RouteStatus) {
        let name = &route.name;
        let Some(seconds) = route.loss_in_seconds else { return };
        let left = format_seconds(seconds);
        let summary = format!("Mirror {name} will lose unsent records in {left} unless it sends.");
        let advice = "Get the mirror sending, or increase flash.bytes. With retention_waits = \
                      false, raise retention.ms.";
        // A mirror that keeps up is in no danger, however small the log is.
        let is_behind = route.oldest_waiting_ms.is_some_and(|ms| ms > BEHIND_MS);
        let is_idle = route.lag == 0 || route.state == State::Standby;
        if is_idle || route.state == State::Streaming && !is_behind {
            return;
        }
        if seconds < LOSS_CRITICAL_SECONDS {
            self.critical("MIRROR LOSS AHEAD", summary, advice);
        } else if seconds < LOSS_WARNING_SECONDS {
            self.warning("MIRROR LOSS AHEAD", summary, advice);
        }
    }

    fn mirror_budget(&mut self, route: &RouteStatus) {
        let name = &route.name;
        match route.state {
            State::OverBudget => {
                let summary = format!("Mirror {name} is stopped by the monthly data budget.");
                let advice = "It resumes next month, or when you raise bytes_per_month and reload.";
                self.warning("MIRROR STOPPED", summary, advice);
            }
            State::Standby => {}
            _ => self.forecast(&format!("Mirror {name}"), &route.month),
        }
    }

    fn forecast(&mut self, subject: &str, month: &MonthStatus) {
        let (Some(forecast), Some(budget)) = (month.forecast_bytes, month.budget_bytes) else {
            return;
        };
        if forecast > budget && month.bytes >= budget / 100 * FORECAST_FROM_PERCENT {
            let (forecast, budget) = (format_bytes(forecast), format_bytes(budget));
            let summary = format!(
                "{subject} is on course for {forecast} this month; the budget is {budget}."
            );
            let advice = "Set link = \"metered\", mirror fewer topics, or raise bytes_per_month.";
            self.warning("DATA BUDGET", summary, advice);
        }
    }

    fn fleet(&mut self, status: &fleet::Status) {
        let name = &status.name;
        let (summary, advice) = match status.state {
            fleet::State::Failing => (
                format!("Site {name} cannot report to the centre{}.", reason(&status.error)),
                "It retries automatically.",
            ),
            fleet::State::OverBudget => (
                format!("Site {name} has stopped reporting: the monthly data budget is spent."),
                "It resumes next month, or when you raise bytes_per_month and reload.",
            ),
            _ => return,
        };
        self.warning("NOT REPORTING", summary, advice);
    }
}

/// Explains a cause of gap markers, in sentences that end with a space.
fn gap_advice(cause: GapCause) -> &'static str {
    match cause {
        GapCause::Deleted => {
            "Records were deleted before being sent. Unless a client did that, raise retention.ms \
             or flash.bytes. "
        }
        GapCause::Restored => {
            "The gateway was restored from a backup, so later records that had not been sent are \
             lost. Acknowledge this. "
        }
        GapCause::Truncated => {
            "The log has lost its newest records, of which the centre keeps those that were sent. \
             Check the card. "
        }
        GapCause::Damaged => "Records were lost to damage. Check the card. ",
        GapCause::Recreated => "A topic was deleted and created again. Acknowledge this. ",
        GapCause::Returned => "Records have looped back. Check the topics of all mirrors. ",
        GapCause::Rejected => {
            "The centre has rejected records, or they could not be unpacked. Compare the topics' \
             max.message.bytes and cleanup.policy. "
        }
        GapCause::Unknown => "",
    }
}

/// Finds a pattern that selects nothing, and a similarly named topic that no mirror sends. Other
/// patterns may be for topics that are yet to be created, and so may be the next one of a series.
fn misspelling<'a>(route: &'a RouteStatus, status: &'a Status) -> Option<(&'a str, &'a str)> {
    let upward = status.mirror.routes.iter().filter(|it| it.direction == Direction::Up);
    let is_sent =
        |topic: &str| upward.clone().flat_map(|it| &it.partitions).any(|it| it.topic == topic);
    let letters = |name: &str| name.replace(|c: char| c.is_ascii_digit(), "");
    route.unmatched.iter().find_map(|pattern| {
        let wanted = letters(&exact_name(pattern)?);
        let is_similar = |topic: &str| {
            let topic = letters(topic);
            let distance =
                strsim::damerau_levenshtein(&wanted.to_lowercase(), &topic.to_lowercase());
            topic != wanted && distance <= (wanted.len() / 4).min(2)
        };
        let mut topics = status.user_topics().map(|topic| topic.name.as_str());
        Some((pattern.as_str(), topics.find(|topic| is_similar(topic) && !is_sent(topic))?))
    })
}

/// The topic that a pattern names, if it has no wildcards.
fn exact_name(pattern: &str) -> Option<String> {
    let name = pattern.replace("\\.", ".");
    name.chars().all(|c| c.is_ascii_alphanumeric() || ".-_".contains(c)).then_some(name)
}
