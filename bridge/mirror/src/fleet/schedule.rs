//! Decides when a report is due. Reads no clock.

use std::time::{Duration, Instant};

use weir_net::Backoff;

use super::record::{Alarm, Problem, Report, Severity};

/// Number of changes that are reported immediately after a quiet period.
const BURST: u32 = 10;

/// After the burst, one change is reported per this many intervals, and other changes wait for the
/// next report. New trouble does not wait, or the centre would show the site as ok. So a problem
/// that flaps all month adds at most one report per interval.
const INTERVALS_PER_CHANGE: u32 = 3;

/// An alarm is new unless it was raised within this many intervals. New alarms have an allowance of
/// their own, which nothing that flaps can use up: a burst, and then one report per interval.
const ALARM_INTERVALS: u32 = 3;
const RECENT_ALARMS_MAX: usize = 64;

/// A backlog of this age triggers a report. No mirror lingers that long.
const BEHIND_SECONDS: u64 = 15 * 60;

/// The reason for a failed attempt, which determines the longest wait before the next one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// The link, the centre or the site's own storage is unavailable.
    Unavailable,
    /// The centre has rejected a request. A retry uses the same connection.
    Rejected,
    /// A retry costs a TLS handshake, and may get the user locked out.
    Login,
}

pub(super) struct Schedule {
    interval: Duration,
    due: Instant,
    /// The condition at the last attempt.
    condition: String,
    /// The time at which the full burst is available again.
    refilled: Instant,
    /// The troubles in all attempts since the last one that was due or within the limit.
    troubles: Vec<String>,
    /// The alarms of recent attempts, each with the time at which it was last seen.
    recent_alarms: Vec<(Alarm, Instant)>,
    /// The time at which the full burst for new alarms is available again.
    alarms_refilled: Instant,
    failures: u32,
}

impl Schedule {
    /// The first report is due immediately.
    pub fn new(interval: Duration, now: Instant) -> Schedule {
        let (condition, troubles) = Default::default();
        Schedule {
            interval,
            due: now,
            condition,
            refilled: now,
            troubles,
            recent_alarms: Vec::new(),
            alarms_refilled: now,
            failures: 0,
        }
    }

    pub fn due(&self) -> Instant {
        self.due
    }

    /// The number of attempts that have failed in a row.
    pub fn failures(&self) -> u32 {
        self.failures
    }

    /// Returns whether to send this report, and if so counts it as an attempt.
    pub fn admit(&mut self, report: &Report, now: Instant) -> bool {
        let (condition, mut troubles) = (condition(report), troubles(report));
        let has_new_alarm = self.has_new_alarm(report, now);
        if now < self.due {
            if condition == self.condition {
                return false;
            }
            let cost = self.interval * INTERVALS_PER_CHANGE;
            let (refilled, exhausted) = (self.refilled.max(now) + cost, now + cost * BURST);
            // The last report of the month must not wait.
            if refilled > exhausted && !report.over_budget {
                troubles.retain(|trouble| !self.troubles.contains(trouble));
                if troubles.is_empty() {
                    let refilled = self.alarms_refilled.max(now) + self.interval;
                    if !has_new_alarm || refilled > now + self.interval * BURST {
                        return false;
                    }
                    self.alarms_refilled = refilled;
                }
                troubles.append(&mut self.troubles);
            }
            self.refilled = refilled.min(exhausted);
        }
        (self.condition, self.troubles, self.due) = (condition, troubles, now + self.interval);
        for alarm in &report.alarms {
            self.recent_alarms.retain(|(recent, _)| recent.name() != alarm.name());
            self.recent_alarms.push((alarm.clone(), now));
        }
        self.recent_alarms.drain(..self.recent_alarms.len().saturating_sub(RECENT_ALARMS_MAX));
        true
    }

    /// Also notes which of the recent alarms are still raised, and forgets old ones.
    fn has_new_alarm(&mut self, report: &Report, now: Instant) -> bool {
        self.recent_alarms.retain(|(_, seen)| now < *seen + self.interval * ALARM_INTERVALS);
        let mut has_new = false;
        for alarm in &report.alarms {
            match self.recent_alarms.iter_mut().find(|(it, _)| it.name() == alarm.name()) {
                Some((_, seen)) => *seen = now,
                None => has_new = true,
            }
        }
        has_new
    }

    /// Makes a report due now.
    pub fn hasten(&mut self, now: Instant) {
        self.due = self.due.min(now);
    }

    pub fn succeeded(&mut self) {
        self.failures = 0;
    }

    /// The first retry is immediate, since the usual cause is a connection that a router has
    /// dropped. The waits then double.
    pub fn failed(&mut self, cause: Cause, now: Instant) {
        let seconds = Duration::from_secs;
        let (first, last) = match cause {
            Cause::Unavailable => (seconds(1), self.interval.min(seconds(60))),
            Cause::Rejected => (seconds(1), self.interval.min(seconds(300))),
            Cause::Login => (seconds(10), (self.interval * 4).clamp(seconds(10), seconds(3_600))),
        };
        let wait = match (self.failures, cause) {
            (0, Cause::Unavailable) => Duration::ZERO,
            (failures, _) => Backoff::new(first, last).delay_after(failures),
        };
        (self.due, self.failures) = (now + wait, self.failures.saturating_add(1));
    }
}

/// The parts of a report whose change is worth a report of its own.
fn condition(report: &Report) -> String {
    let problems: Vec<_> = report.problems.iter().map(|it| (it.severity, &it.label)).collect();
    let is_behind = report.backlog_seconds > Some(BEHIND_SECONDS);
    let Report { gateways_up, gateways, sensors_silent, over_budget, .. } = report;
    let orders = report.orders.as_ref().map(|it| (it.unknown, &it.rejected));
    let alarms = (report.alarms_raised, report.alarms.iter().map(Alarm::name).collect::<Vec<_>>());
    format!(
        "{:?}",
        (problems, is_behind, gateways_up, gateways, sensors_silent, over_budget, orders, alarms)
    )
}

/// Names each problem for which the centre shows the site as not ok, and alarms as one.
fn troubles(report: &Report) -> Vec<String> {
    let name = |(at, problem): (usize, &Problem)| {
        let repeats = report.problems[..at].iter().filter(|it| it.label == problem.label).count();
        format!("{:?} {} {repeats}", problem.severity, problem.label)
    };
    let problems = report.problems.iter().enumerate();
    let problems = problems.filter(|(_, it)| it.severity != Severity::Notice);
    let others = [
        ("behind", report.backlog_seconds > Some(BEHIND_SECONDS)),
        ("gateways", report.gateways_up < report.gateways),
        ("sensors", report.sensors_silent > 0),
        ("alarms", report.alarms_raised > Some(0)),
    ];
    let others = others.into_iter().filter(|(_, holds)| *holds).map(|(name, _)| name.into());
    problems.map(name).chain(others).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_secs(300);

    /// The seconds of one day at which a report is sent.
    fn day(silent_sensors: impl Fn(u64) -> u32, failure: Option<Cause>) -> Vec<u64> {
        let start = Instant::now();
        let mut schedule = Schedule::new(INTERVAL, start);
        let is_sent = |second: &u64| {
            let now = start + Duration::from_secs(*second);
            let report = Report { sensors_silent: silent_sensors(*second), ..Report::default() };
            let is_sent = schedule.admit(&report, now);
            failure.filter(|_| is_sent).inspect(|cause| schedule.failed(*cause, now));
            is_sent
        };
        (0..86_400).filter(is_sent).collect()
    }

    #[test]
    fn a_change_is_reported_immediately_and_restarts_the_interval() {
        assert_eq!(day(|second| u32::from(second >= 310), None)[..4], [0, 300, 310, 610]);
    }

    #[test]
    fn a_flapping_count_adds_at_most_a_third_and_breaks_no_promise() {
        for period in [1, 7, 290, 301, 450] {
            let sent = day(|second| 1 + (second / period % 2) as u32, None);
            assert!(sent.len() <= 288 * 4 / 3 + BURST as usize, "{period}: {}", sent.len());
            assert!(sent.windows(2).all(|pair| pair[1] - pair[0] <= 300), "{period}");
        }
    }

    #[test]
    fn a_flapping_problem_is_never_shown_as_ok_and_at_most_doubles_the_reports() {
        for period in [1, 7, 100, 290, 301, 450] {
            let silent = |second| (second / period % 2) as u32;
            let sent = day(silent, None);
            assert!(sent.len() <= 288 * 2 + BURST as usize, "{period}: {}", sent.len());
            for pair in sent.windows(2).filter(|pair| silent(pair[0]) == 0) {
                assert!((pair[0]..pair[1]).all(|second| silent(second) == 0), "{period}: {pair:?}");
            }
        }
    }

    #[test]
    fn a_flapping_state_does_not_delay_a_new_problem() {
        let start = Instant::now();
        let mut schedule = Schedule::new(INTERVAL, start);
        let mut admit = |second: u64, problems| {
            let report =
                Report { sensors_silent: second as u32 % 2, problems, ..Report::default() };
            schedule.admit(&report, start + Duration::from_secs(second))
        };
        let sent = (0..100).filter(|second| admit(*second, Vec::new())).count();
        assert_eq!(sent, 2 + BURST as usize);
        let problem = Problem { label: "SINK DOWN".into(), ..Problem::default() };
        assert!(admit(100, vec![problem.clone()]));
        assert!(admit(101, vec![problem.clone(), problem.clone()]), "a second sink");
        assert!(!admit(102, vec![problem]));
    }

    /// The seconds of one day at which a report is sent, given the sensors that are in alarm.
    fn day_of_alarms(raised: impl Fn(u64) -> Vec<u64>) -> Vec<u64> {
        let start = Instant::now();
        let mut schedule = Schedule::new(INTERVAL, start);
        let is_sent = |second: &u64| {
            let alarm = |sensor: u64| Alarm { sensor: sensor.to_string(), ..Alarm::default() };
            let alarms: Vec<Alarm> = raised(*second).into_iter().map(alarm).collect();
            let alarms_raised = Some(alarms.len() as u32);
            let report = Report { alarms_raised, alarms, ..Report::default() };
            schedule.admit(&report, start + Duration::from_secs(*second))
        };
        (0..86_400).step_by(2).filter(is_sent).collect()
    }

    #[test]
    fn flapping_alarms_cause_no_flood_and_do_not_delay_a_new_one() {
        let sent = day_of_alarms(|second| {
            let flapping = (1..4).filter(|sensor| second / (sensor * 14) % 2 == 1);
            // This one is raised twice, hours apart.
            flapping.chain((second % 40_000 >= 39_002).then_some(9)).collect()
        });
        assert!(sent.len() <= 288 * 2 + 2 * BURST as usize, "{}", sent.len());
        assert!(sent.contains(&39_002) && sent.contains(&79_002));
    }

    #[test]
    fn an_endless_series_of_new_alarms_at_most_triples_the_reports() {
        let sent = day_of_alarms(|second| Vec::from_iter((second % 4 == 0).then_some(second)));
        assert!(sent.len() <= 288 * 3 + 2 * BURST as usize, "{}", sent.len());
    }

    #[test]
    fn a_wrong_password_is_retried_less_often_than_a_link_that_is_down() {
        assert!(day(|_| 0, Some(Cause::Login)).len() < 80);
        let sent = day(|_| 0, Some(Cause::Unavailable));
        assert!(sent.windows(2).all(|pair| pair[1] - pair[0] <= 60));
    }
}
