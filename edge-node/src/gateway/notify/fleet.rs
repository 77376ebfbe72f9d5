//! Notifies a person of the sites that go silent, for `weir fleet serve`.
//!
//! If the centre cannot be read, or hears no site at all, that is one problem of the centre, and
//! not one of each site.

use super::group::Group;
use crate::status::excerpt;
use smol::Timer;
use smol::future::or;
use std::convert::Infallible;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use weir_admin::fleet::{self, Filter, FleetSite, Watch};
use weir_admin::text::abridged;
use weir_net::runtime::wall_ms;
use weir_sink::Settings;
use weir_sink::notify::{Absence, Condition, Id, Kind, Notifier, Origin};

const INTERVAL: Duration = Duration::from_secs(1);
/// A centre that cannot be read for this long has been away, and so has missed reports.
const AWAY_AFTER: Duration = Duration::from_secs(20);
/// The time that sites get to report after the centre was away. They try at least once a minute.
const RECOVERY: Duration = Duration::from_secs(120);
/// The centre hears nothing if this many sites have missed a report since the last one arrived.
const MISSED_MIN: usize = 3;
/// The time that a report may take to arrive.
const TRANSIT_MS: i64 = 5_000;

pub struct SilentSites(Group);

impl SilentSites {
    /// `state` is the file in which the sinks remember what they have reported.
    pub fn new(sinks: &[Settings], state: PathBuf) -> SilentSites {
        let origin = Origin { site: "fleet".into(), gateway: None };
        SilentSites(Group::open(state, sinks, &origin, &|notifier| notifier))
    }

    pub async fn run(&self, watch: &Watch) -> Infallible {
        or(self.0.run(&|| {}), self.watch(watch)).await
    }

    pub async fn close(&self) {
        self.0.save().await;
    }

    async fn watch(&self, watch: &Watch) -> Infallible {
        // The last time at which the centre could be read, and the last at which it had a problem.
        let (mut read, mut troubled) = ((Instant::now(), wall_ms()), None::<Instant>);
        loop {
            Timer::after(INTERVAL).await;
            let overview = watch.overview();
            let listing = overview.as_ref().map(|overview| overview.list(&Filter::default()));
            let problem = match &listing {
                Ok(listing) => {
                    read = (Instant::now(), wall_ms());
                    no_reports(&listing.sites, listing.now_ms)
                }
                Err(_) if read.0.elapsed() < AWAY_AFTER => continue,
                Err(why) => Some(problem("CENTRE UNREACHABLE", excerpt(why, 300), read.1)),
            };
            troubled = problem.as_ref().map(|_| Instant::now()).or(troubled);
            let is_recovering = troubled.is_some_and(|at| at.elapsed() < RECOVERY);
            for notifier in self.0.notifiers() {
                notifier.observe(Kind::Problem, problem.as_slice(), Absence::Certain);
                // A topic that is missing or empty says nothing about the sites.
                if let Some(listing) = listing.as_ref().ok().filter(|it| !it.sites.is_empty()) {
                    observe_sites(notifier, &listing.sites, is_recovering);
                }
            }
        }
    }
}

fn observe_sites(notifier: &Notifier, sites: &[&FleetSite], is_recovering: bool) {
    let silence = |site: &&FleetSite| {
        let problem = site.problems.iter().find(|it| it.kind == fleet::Kind::Silent)?;
        let id = Id { kind: Kind::Silence, name: "silent".into(), subject: site.name.clone() };
        let (detail, since_ms) = (problem.message.clone(), site.reported_ms?);
        (!is_recovering || notifier.is_active(&id)).then_some(Condition {
            id,
            detail,
            is_urgent: true,
            since_ms,
            ended_ms: None,
        })
    };
    let silent: Vec<Condition> = sites.iter().filter_map(silence).collect();
    notifier.observe(Kind::Silence, &silent, Absence::Certain);
}

/// Finds out whether all reports have stopped, by the time that the first site counts as silent.
fn no_reports(sites: &[&FleetSite], now_ms: i64) -> Option<Condition> {
    let newest_ms = sites.iter().filter_map(|site| site.reported_ms).max()?;
    let due_ms = |site: &FleetSite| {
        let next_ms = site.report.as_ref()?.next_seconds.saturating_mul(1_000);
        Some(site.reported_ms?.saturating_add_unsigned(next_ms))
    };
    let has_missed = |site: &&FleetSite| {
        due_ms(site).is_some_and(|ms| (newest_ms..now_ms - TRANSIT_MS).contains(&ms))
    };
    let missed: Vec<&FleetSite> = sites.iter().copied().filter(has_missed).collect();
    if missed.len() < MISSED_MIN || !missed.iter().any(|site| site.has(fleet::Kind::Silent)) {
        return None;
    }
    let names: Vec<String> = missed.iter().map(|site| site.name.clone()).collect();
    let detail = format!(
        "Every site is silent, so check the centre and its link. Overdue: {}.",
        abridged(&names)
    );
    Some(problem("NO REPORTS", detail, newest_ms))
}

fn problem(label: &str, detail: String, since_ms: i64) -> Condition {
    let id = Id { kind: Kind::Problem, name: label.into(), subject: String::new() };
    Condition { id, detail, is_urgent: true, since_ms, ended_ms: None }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::rc::Rc;
    use weir_mirror::fleet::record::Report;

    /// Judges sites that report every 300 seconds, by the ages of their reports.
    fn hears_nothing(ages: &[i64]) -> bool {
        let site = |age: &i64| {
            let silent = fleet::Problem { kind: fleet::Kind::Silent, message: String::new() };
            FleetSite {
                reported_ms: Some(-age * 1_000),
                report: Some(Rc::new(Report { next_seconds: 300, ..Report::default() })),
                problems: (*age > 345).then_some(silent).into_iter().collect(),
                ..FleetSite::default()
            }
        };
        let sites: Vec<FleetSite> = ages.iter().map(site).collect();
        no_reports(&sites.iter().collect::<Vec<_>>(), 0).is_some()
    }

    #[test]
    fn the_loss_of_all_sites_is_told_from_that_of_some_when_the_first_is_silent() {
        let staggered = |newest: i64| (0..40).map(|at| newest + at * 7).collect::<Vec<_>>();
        assert!(!hears_nothing(&staggered(0)) && !hears_nothing(&staggered(70)));
        assert!(hears_nothing(&staggered(75)) && hears_nothing(&staggered(9_000)));
        assert!(!hears_nothing(&[350, 350, 350, 350, 10]), "one site is still heard");
        assert!(!hears_nothing(&[9_000, 9_000, 9_000, 350]), "the others were dead before");
    }
}
