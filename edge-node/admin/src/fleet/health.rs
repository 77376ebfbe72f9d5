//! Lists the problems that a site's gateways have found.
//!
//! Their health rules are the only source. The centre adds what it alone can know: the time that
//! has passed since the report. Only for earlier releases does it judge the figures itself.

use super::site::{FleetSite, Kind, backlog, days, seconds};
use weir_mirror::fleet::record::{Problem, Report, Severity};

/// These four match the gateway's own health rules.
const BEHIND_SECONDS: u64 = 15 * 60;
const LOSS_SECONDS: u64 = 3 * 86_400;
const CARD_DAYS_MIN: u64 = 365;
const CERTIFICATE_MS: i64 = 21 * 86_400_000;

/// The problems that have a state of their own.
const KINDS: [(&str, Kind); 4] = [
    ("CARD WEAR", Kind::Wear),
    ("CERTIFICATE", Kind::Certificate),
    ("MIRROR BEHIND", Kind::Behind),
    (LOSS_AHEAD, Kind::Losing),
];
const LOSS_AHEAD: &str = "MIRROR LOSS AHEAD";
/// The problems that make a site `behind` once its backlog is old.
const HOLDUPS: [&str; 5] =
    ["MIRROR DOWN", "MIRROR PAUSED", "MIRROR BLOCKED", "MIRROR STUCK", "MIRROR STOPPED"];

impl FleetSite {
    pub(super) fn check_health(&mut self, report: &Report, now_ms: i64) {
        self.check_loss(report);
        // The site's clock may be wrong, or its report old.
        if !report.assessed || report.problems.iter().all(|it| it.label != "CERTIFICATE") {
            self.check_certificate(report, now_ms);
        }
        if !report.assessed {
            self.check_figures(report);
        }
        let covered = KINDS.into_iter().chain([("CLOCK", Kind::Clock)]);
        let covered: Vec<&str> = covered.filter(|it| self.has(it.1)).map(|it| it.0).collect();
        for problem in report.problems.iter().filter(|it| it.severity != Severity::Notice) {
            // The centre's clock is a time source, which the gateway lacks.
            let is_checked = problem.label == "CLOCK" && self.clock_skew_ms.is_some();
            if !is_checked && !covered.contains(&&*problem.label) {
                self.add(kind(problem, report), format!("{}: {}", problem.label, problem.summary));
            }
        }
    }

    fn check_loss(&mut self, report: &Report) {
        // A site that reports on time may be sending as well; its next report will tell.
        let is_away = [Kind::Silent, Kind::Budget].into_iter().any(|kind| self.has(kind));
        let elapsed = self.age_seconds.filter(|_| is_away).unwrap_or(0);
        self.loss_in_seconds = report.loss_in_seconds.map(|it| it.saturating_sub(elapsed));
        let is_waiting = report.backlog_records > 0
            && report.backlog_seconds.is_none_or(|oldest| oldest >= 60)
            || report.problems.iter().any(|problem| problem.label == LOSS_AHEAD);
        let is_at_risk = (is_away || is_waiting && !report.assessed) && !report.stopped;
        match self.loss_in_seconds.filter(|_| is_at_risk) {
            Some(0) => self.add(Kind::Losing, "Unsent records may be being deleted.".into()),
            Some(left @ ..LOSS_SECONDS) => {
                let left = seconds(left);
                let message = format!("Unsent records will be deleted in {left} unless it sends.");
                self.add(Kind::Losing, message);
            }
            _ => {}
        }
    }

    fn check_certificate(&mut self, report: &Report, now_ms: i64) {
        if let Some(certificate) = &report.certificate
            && let left_ms @ ..CERTIFICATE_MS = certificate.expires_ms.saturating_sub(now_ms)
        {
            let (name, span) = (&certificate.name, seconds(left_ms.unsigned_abs() / 1_000));
            let message = match left_ms {
                ..0 => format!("The certificate {name} expired {span} ago."),
                _ => format!("The certificate {name} expires in {span}."),
            };
            self.add(Kind::Certificate, message);
        }
    }

    fn check_figures(&mut self, report: &Report) {
        if let Some(oldest) = report.backlog_seconds.filter(|it| *it >= BEHIND_SECONDS) {
            let (backlog, oldest) = (backlog(report), seconds(oldest));
            self.add(Kind::Behind, format!("Unsent: {backlog}, the oldest for {oldest}."));
        }
        if let Some(left) = report.card_days.filter(|days| *days < CARD_DAYS_MIN) {
            self.add(Kind::Wear, format!("Its card will wear out in {}.", days(left)));
        }
        if report.gateways_up < report.gateways {
            let (up, all) = (report.gateways_up, report.gateways);
            self.add(Kind::Warning, format!("Gateways up: {up} of {all}."));
        }
    }
}

fn kind(problem: &Problem, report: &Report) -> Kind {
    let own = KINDS.iter().find(|(label, _)| *label == problem.label).filter(|_| report.assessed);
    let is_behind = report.assessed && report.backlog_seconds >= Some(BEHIND_SECONDS);
    let has_expired =
        report.certificate.as_ref().is_some_and(|it| it.expires_ms <= report.clock_ms);
    match (own, problem.severity) {
        // The report describes only the certificates of the gateway that sends it.
        (Some((_, Kind::Certificate)), Severity::Critical) if !has_expired => Kind::Failing,
        (Some((_, kind)), _) => *kind,
        (_, Severity::Critical) => Kind::Failing,
        _ if is_behind && HOLDUPS.contains(&&*problem.label) => Kind::Behind,
        _ => Kind::Warning,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kinds(assessed: bool, problems: &[(Severity, &str)]) -> Vec<Kind> {
        let problem = |&(severity, label): &(Severity, &str)| Problem {
            severity,
            label: label.into(),
            summary: String::new(),
        };
        let report = Report {
            assessed,
            problems: problems.iter().map(problem).collect(),
            backlog_records: 9,
            backlog_seconds: Some(1_000),
            loss_in_seconds: Some(60),
            card_days: Some(30),
            gateways: 3,
            ..Report::default()
        };
        let mut site = FleetSite::default();
        site.check_health(&report, 0);
        site.problems.iter().map(|it| it.kind).collect()
    }

    #[test]
    fn the_centre_judges_the_figures_only_of_an_earlier_release() {
        use Kind::{Behind, Losing, Warning, Wear};
        let found = [
            (Severity::Critical, LOSS_AHEAD),
            (Severity::Warning, "MIRROR PAUSED"),
            (Severity::Warning, "CARD WEAR"),
        ];
        assert_eq!(kinds(true, &[(Severity::Notice, "CARD WEAR")]), []);
        assert_eq!(kinds(true, &[(Severity::Critical, "CERTIFICATE")]), [Kind::Failing]);
        assert_eq!(kinds(true, &found), [Behind, Losing, Wear]);
        assert_eq!(kinds(false, &[]), [Behind, Losing, Wear, Warning]);
        assert_eq!(kinds(false, &found), [Behind, Losing, Wear, Warning, Warning]);
    }
}
