//! Holds back the problems that a start, a reboot or a failover causes for a moment.
//!
//! Such a problem is a notice until it has outlasted its grace period, so it is visible but leaves
//! the gateway healthy and pages nobody. Losses have no grace period.

use super::{Problem, Severity, Subject};
use std::time::{Duration, Instant};

/// An election, or a second attempt to connect.
const RETRY: Duration = Duration::from_secs(10);
/// A reboot, the first response of a time server, or the next step of a setup. With the time to
/// notice the problem, a longer one would break the promise to report it within a minute.
const REBOOT: Duration = Duration::from_secs(30);
/// The time for which the card's write rate reflects that all devices have connected at once.
const BURST: Duration = Duration::from_secs(600);

/// A problem that returns sooner than this has not ended, so one that flaps is reported.
const ENDED_AFTER: Duration = Duration::from_secs(5);

/// A gateway that has not looked for this long was suspended. It has not seen a problem last.
const SUSPENDED_AFTER: Duration = Duration::from_secs(600);

/// The problems that have a grace period, with the times at which they were first and last seen.
#[derive(Default)]
pub struct Onsets(Vec<Onset>);

struct Onset {
    subject: Subject,
    first: Instant,
    last: Instant,
    /// `None` while the problem is present.
    absent_since: Option<Instant>,
}

impl Onsets {
    /// Enters the present problems, and returns those that are still in their grace period.
    pub fn observe(&mut self, problems: &[Problem], now: Instant) -> Vec<Subject> {
        self.0.retain(|it| it.absent_since.is_none_or(|at| now - at < ENDED_AFTER));
        self.0.iter_mut().for_each(|it| _ = it.absent_since.get_or_insert(now));
        let mut recent = Vec::new();
        for problem in problems {
            let Some(grace) = grace(problem) else { continue };
            let subject = problem.subject();
            let at = self.0.iter().position(|it| it.subject == subject).unwrap_or_else(|| {
                let subject = subject.clone();
                self.0.push(Onset { subject, first: now, last: now, absent_since: None });
                self.0.len() - 1
            });
            let onset = &mut self.0[at];
            if now - onset.last > SUSPENDED_AFTER && onset.last - onset.first < grace {
                onset.first = now;
            }
            (onset.last, onset.absent_since) = (now, None);
            recent.extend((now - onset.first < grace).then_some(subject));
        }
        recent
    }
}

/// Turns the recent problems into notices. A topic that is about to be created is not worth one.
pub(super) fn play_down(problems: &mut Vec<Problem>, recent: &[Subject]) {
    problems.retain_mut(|problem| {
        let is_recent = grace(problem).is_some() && recent.contains(&problem.subject());
        if is_recent {
            problem.severity = Severity::Notice;
        }
        !is_recent || problem.label != "DOWNLINK NO TOPIC"
    });
}

fn grace(problem: &Problem) -> Option<Duration> {
    if problem.is_acknowledgeable || problem.severity == Severity::Notice {
        return None;
    }
    match problem.label.as_str() {
        "NO CONTROLLER" | "NO LEADER" | "LINK BROKEN" | "QUERY WAITING" | "MIRROR DOWN"
        | "NOT REPORTING" => Some(RETRY),
        "GATEWAY OFFLINE" | "UNDER-REPLICATED" | "NO REDUNDANCY" | "ONE COPY" | "ONE VOTER"
        | "CLOCK" | "CLOCKS DIFFER" | "DOWNLINK NO TOPIC" => Some(REBOOT),
        // At first the forecast rests on seconds, in which all sensors may have reported at once.
        "MIRROR LOSS AHEAD" => Some(REBOOT),
        "CARD WEAR" | "CARD LIFE" => Some(BURST),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::super::problems;
    use super::*;
    use crate::status::Status;
    use weir_mirror::{RouteStatus, State};

    /// Observes a gateway each second for two minutes, and returns when it first warns.
    fn first_warning(label: &str, change: impl Fn(&mut Status, u64)) -> Option<u64> {
        let (mut onsets, start) = (Onsets::default(), Instant::now());
        (0..120).find(|second| {
            let mut status = Status::default();
            status.node.controller_reachable = true;
            change(&mut status, *second);
            let now = start + Duration::from_secs(*second);
            status.recent_problems = onsets.observe(&problems(&status), now);
            problems(&status).iter().any(|it| it.label == label && it.severity != Severity::Notice)
        })
    }

    #[test]
    fn reboots_raise_no_warning_and_a_gateway_that_stays_away_does() {
        let offline = |is_offline: fn(u64) -> bool| {
            first_warning("GATEWAY OFFLINE", |status, second| {
                status.node.gateways_offline.extend(is_offline(second).then_some(3));
            })
        };
        assert_eq!(offline(|second| second % 40 < 25), None);
        assert_eq!(offline(|second| second >= 7), Some(37));
        assert_eq!(offline(|second| second % 4 != 1), Some(30), "it flaps");
    }

    #[test]
    fn a_suspension_neither_ends_a_grace_period_nor_starts_another() {
        let (mut onsets, start, mut status) =
            (Onsets::default(), Instant::now(), Status::default());
        (status.node.controller_reachable, status.node.gateways_offline) = (true, vec![3]);
        let mut is_recent = |second| {
            let recent = onsets.observe(&problems(&status), start + Duration::from_secs(second));
            recent.iter().any(|it| it.label == "GATEWAY OFFLINE")
        };
        let seconds = [0, 5, 9_000, 9_029, 9_030, 20_000];
        assert_eq!(seconds.map(&mut is_recent), [true, true, true, true, false, false]);
    }

    #[test]
    fn a_failed_attempt_of_a_mirror_forecasts_no_loss_and_an_outage_does() {
        let outage = |seconds: u64| {
            first_warning("MIRROR LOSS AHEAD", |status, second| {
                let failed = State::BackingOff { reason: "fenced".into(), retry_ms: 1_000 };
                let state = if second < seconds { failed } else { State::Streaming };
                let mut route = RouteStatus::default();
                (route.state, route.lag, route.loss_in_seconds) = (state, 200, Some(3_660));
                status.mirror.routes.push(route);
            })
        };
        assert_eq!([16, 120].map(outage), [None, Some(30)]);
    }

    #[test]
    fn a_loss_has_no_grace_period() {
        assert_eq!(first_warning("ROLLED BACK", |status, _| status.node.rollbacks = 1), Some(0));
    }
}
