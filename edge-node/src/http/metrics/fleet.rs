//! The metrics of `weir fleet serve`.
//!
//! While the centre cannot be read, no site has any series, so none appears silent or well.

use super::Page;
use std::fmt::Display;
use weir_admin::fleet::{Filter, FleetSite, Kind, Overview};
use weir_mirror::fleet::record::{Alarm, Report};

/// A metric's name and help text, and its value for a site.
type Gauge = (&'static str, &'static str, fn(&FleetSite) -> Option<f64>);

const GAUGES: [Gauge; 14] = [
    ("weir_fleet_site_ok", "1 if the site has no problem.", |site| flag(site.problems.is_empty())),
    ("weir_fleet_site_silent", "1 if the site's report is overdue.", |site| {
        flag(site.has(Kind::Silent))
    }),
    ("weir_fleet_site_report_age_seconds", "Time since the last report.", |site| {
        Some(site.age_seconds? as f64)
    }),
    ("weir_fleet_site_backlog_records", "Records not yet sent to the centre.", |site| {
        Some(report(site).filter(|it| !it.backlog_unknown)?.backlog_records as f64)
    }),
    ("weir_fleet_site_backlog_bytes", "Bytes not yet sent to the centre.", |site| {
        let report = report(site).filter(|it| !it.backlog_unknown)?;
        (report.backlog_bytes > 0 || report.backlog_records == 0)
            .then_some(report.backlog_bytes as f64)
    }),
    ("weir_fleet_site_backlog_seconds", "Age of the oldest unsent record.", |site| {
        let report = report(site)?;
        let is_empty = report.backlog_records == 0 && !report.backlog_unknown;
        Some(report.backlog_seconds.or(is_empty.then_some(0))? as f64)
    }),
    ("weir_fleet_site_loss_in_seconds", "Time until unsent records are deleted.", |site| {
        Some(site.loss_in_seconds? as f64)
    }),
    ("weir_fleet_site_log_free_bytes", "Free space in the log.", |site| {
        Some(report(site)?.log_free_bytes as f64)
    }),
    ("weir_fleet_site_card_life_seconds", "The card's expected lifetime.", |site| {
        Some(report(site)?.card_days? as f64 * 86_400.0)
    }),
    ("weir_fleet_site_clock_skew_seconds", "The site's clock minus the centre's.", |site| {
        Some(site.clock_skew_ms? as f64 / 1e3)
    }),
    ("weir_fleet_site_sensors", "Known sensors.", |site| {
        Some(report(site).filter(|it| !it.sensors_unknown)?.sensors.into())
    }),
    ("weir_fleet_site_sensors_silent", "Sensors that have stopped publishing.", |site| {
        Some(report(site).filter(|it| !it.sensors_unknown)?.sensors_silent.into())
    }),
    ("weir_fleet_site_alarms_raised", "Alarms that the site's queries have raised.", |site| {
        Some(site.alarms_raised?.into())
    }),
    (
        "weir_fleet_site_certificate_expiry_timestamp_seconds",
        "When the site's first certificate expires.",
        |site| Some((report(site)?.certificate.as_ref()?.expires_ms / 1_000) as f64),
    ),
];

pub fn render(overview: Option<&Overview>) -> String {
    let mut page = Page::default();
    page.gauge("weir_fleet_centre_up", "1 while the centre can be read.")
        .is(u8::from(overview.is_some()));
    let Some(overview) = overview else { return page.0 };
    let mut listing = overview.list(&Filter::default());
    page.gauge("weir_fleet_problems", "Problems of the status topic, such as its absence.")
        .is(listing.problems.len());
    page.gauge("weir_fleet_sites", "Sites that have reported or are expected.")
        .is(listing.summary.sites);
    page.gauge("weir_fleet_sites_by_state", "Sites by their worst problem.")
        .by("state", listing.summary.states().chain([("ok", listing.summary.ok)]));
    // A key that names no site is arbitrary text, which must not become a series.
    listing.sites.retain(|site| !site.is_stray());
    let sites = &listing.sites;
    info(&mut page, sites);
    let mut problems = page.gauge("weir_fleet_site_problem", "1 for each kind of problem.");
    for site in sites {
        for same in site.problems.chunk_by(|a, b| a.kind == b.kind) {
            problems.with(&[("site", &site.name), ("kind", &same[0].kind.name())], 1);
        }
    }
    for (name, help, value) in GAUGES {
        let samples = sites.iter().filter_map(|site| Some((&site.name, value(site)?)));
        page.gauge(name, help).by("site", samples);
    }
    alarms(&mut page, sites);
    page.0
}

/// A report lists only a few alarms, which bounds the series.
fn alarms(page: &mut Page, sites: &[&FleetSite]) {
    let name = "weir_fleet_site_alarm_since_timestamp_seconds";
    let mut since = page.gauge(name, "When an alarm was raised.");
    for site in sites {
        for (at, alarm) in site.alarms.iter().enumerate() {
            // Sensors that are not named have the same labels, which would fail the whole scrape.
            if site.alarms[..at].iter().all(|it| it.name() != alarm.name()) {
                let Alarm { query, sensor, since_ms, .. } = alarm;
                let labels: [(&str, &dyn Display); 3] =
                    [("site", &site.name), ("query", query), ("sensor", sensor)];
                since.with(&labels, since_ms / 1_000);
            }
        }
    }
}

fn info(page: &mut Page, sites: &[&FleetSite]) {
    let help = "Always 1; has the site's version, and each of its labels as label_NAME.";
    let mut info = page.gauge("weir_fleet_site_info", help);
    for site in sites {
        let Some(report) = report(site) else { continue };
        let rename = |name: &String| format!("label_{}", name.replace('-', "_"));
        let names: Vec<String> = report.labels.keys().map(rename).collect();
        let mut labels: Vec<(&str, &dyn Display)> =
            vec![("site", &site.name), ("version", &report.version)];
        for (name, value) in names.iter().zip(report.labels.values()) {
            // `a-b` and `a_b` get the same name, and a duplicate would fail the whole scrape.
            if labels.iter().all(|(other, _)| other != name) {
                labels.push((name, value));
            }
        }
        info.with(&labels, 1);
    }
}

fn report(site: &FleetSite) -> Option<&Report> {
    site.report.as_deref()
}

fn flag(is_set: bool) -> Option<f64> {
    Some(u8::from(is_set).into())
}
