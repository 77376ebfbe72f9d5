//! All sites in order of urgency, and selections from them.

use super::site::{FleetSite, Kind};
use crate::text::counted;
use crate::text::units::format_count;
use crate::{Error, Result};
use serde::{Serialize, Serializer};
use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, HashMap};
use weir_client::matches_pattern;
use weir_mirror::fleet::record::TOPIC;
use weir_protocol::small::OrderBy;

/// Statements about the fleet as a whole.
#[derive(Default)]
pub struct Findings {
    pub problems: Vec<String>,
    /// These need no action.
    pub notes: Vec<String>,
}

pub struct Overview {
    now_ms: i64,
    is_centre_time: bool,
    findings: Findings,
    /// Worst first.
    sites: Vec<FleetSite>,
    new_cards: Vec<NewCard>,
}

/// A card that asks to join, or a site that asks for a new login.
#[derive(Serialize)]
pub struct NewCard {
    pub fingerprint: String,
    /// These two are as the card claims them.
    pub host: String,
    pub site: Option<String>,
}

/// Selects the sites that meet every condition.
#[derive(Default)]
pub struct Filter {
    /// Each is `NAME=VALUE`, or `NAME` for any value.
    pub labels: Vec<String>,
    /// A site must match one of these, in which `*` stands for any text.
    pub names: Vec<String>,
    /// Hides the sites that are well. The summary still counts them.
    pub only_problems: bool,
}

/// The selected sites. This is the published JSON.
#[derive(Serialize)]
pub struct Listing<'a> {
    pub ok: bool,
    pub now_ms: i64,
    /// The clock that `now_ms` is from: `centre` or `local`.
    pub clock: &'static str,
    pub problems: Vec<String>,
    pub notes: &'a [String],
    pub summary: Summary,
    pub sites: Vec<&'a FleetSite>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    pub new_cards: &'a [NewCard],
}

#[derive(Default, Serialize)]
pub struct Summary {
    pub sites: usize,
    pub ok: usize,
    /// The alarms that are known to be raised at these sites.
    pub alarms: usize,
    /// The number of sites by their worst problem.
    #[serde(serialize_with = "serialize_states")]
    states: [usize; Kind::NAMES.len()],
}

impl Overview {
    pub(super) fn new(
        now_ms: i64,
        is_centre_time: bool,
        mut sites: Vec<FleetSite>,
        mut findings: Findings,
    ) -> Overview {
        check_versions(&mut sites);
        sites.order_by(by_urgency);
        if sites.is_empty() {
            let message = "No site has reported yet, and none is expected. Set fleet.name on the \
                           gateways, and list them with `weir fleet expect`.";
            findings.problems.push(message.into());
        }
        Overview { now_ms, is_centre_time, findings, sites, new_cards: Vec::new() }
    }

    pub(super) fn without_topic() -> Overview {
        let problem = format!("The centre has no topic {TOPIC}. Run `weir fleet init`.");
        let findings = Findings { problems: vec![problem], notes: Vec::new() };
        let now_ms = crate::text::moment::Moment::now().0;
        Overview {
            now_ms,
            is_centre_time: false,
            findings,
            sites: Vec::new(),
            new_cards: Vec::new(),
        }
    }

    pub fn list(&self, filter: &Filter) -> Listing<'_> {
        let mut sites: Vec<&FleetSite> =
            self.sites.iter().filter(|it| filter.selects(it)).collect();
        let mut summary = Summary { sites: sites.len(), ..Summary::default() };
        for site in &sites {
            summary.alarms =
                summary.alarms.saturating_add(site.alarms_raised.unwrap_or(0) as usize);
            match site.problems.first() {
                Some(worst) => summary.states[worst.kind as usize] += 1,
                None => summary.ok += 1,
            }
        }
        let mut problems = self.findings.problems.clone();
        if sites.is_empty() && !self.sites.is_empty() {
            problems.push("No site matches the filter.".into());
        }
        sites.retain(|site| !filter.only_problems || !site.problems.is_empty());
        Listing {
            ok: problems.is_empty() && summary.ok == summary.sites,
            now_ms: self.now_ms,
            clock: if self.is_centre_time { "centre" } else { "local" },
            problems,
            notes: &self.findings.notes,
            summary,
            new_cards: &self.new_cards,
            sites,
        }
    }

    /// `waiting` has the order that waits for each site, and the problem if that is one.
    pub fn set_waiting_orders(&mut self, mut waiting: BTreeMap<String, (u64, Option<String>)>) {
        for site in &mut self.sites {
            let Some((serial, problem)) = waiting.remove(&site.name) else { continue };
            site.waiting_order = Some(serial);
            problem.into_iter().for_each(|message| site.add(Kind::Warning, message));
        }
        self.sites.order_by(by_urgency);
    }

    pub fn now_ms(&self) -> i64 {
        self.now_ms
    }

    pub fn add_problems(&mut self, problem: &dyn Fn(&FleetSite) -> Option<String>) {
        for site in &mut self.sites {
            problem(site).into_iter().for_each(|message| site.add(Kind::Warning, message));
        }
        self.sites.order_by(by_urgency);
    }

    pub fn set_new_cards(&mut self, cards: Vec<NewCard>, remark: Option<String>) {
        let describe = |NewCard { fingerprint, host, site }: &NewCard| match site {
            Some(site) => {
                format!("Card {fingerprint} asks for a login as {site}: see weir fleet renew.")
            }
            None => {
                format!("New card {fingerprint} on {host} asks to join: see weir fleet approve.")
            }
        };
        self.findings.notes.extend(cards.iter().map(describe).chain(remark));
        self.new_cards = cards;
    }

    /// The problems and notes that concern the whole fleet.
    pub fn remarks(&self) -> impl Iterator<Item = &String> {
        self.findings.problems.iter().chain(&self.findings.notes)
    }

    /// Finds a site, or suggests the nearest name.
    pub fn site(&self, name: &str) -> Result<&FleetSite> {
        let found = self.sites.iter().find(|site| site.name == name);
        found.ok_or_else(|| unknown(name, &mut self.sites.iter().map(|site| &*site.name)))
    }
}

/// The error for a name that is not among `names`.
pub(super) fn unknown(name: &str, names: &mut dyn Iterator<Item = &str>) -> Error {
    let name: String = name.chars().take(100).collect();
    let lower = name.to_lowercase();
    let distance = |other: &str| strsim::damerau_levenshtein(&lower, &other.to_lowercase());
    let nearest = names.map(|other| (distance(other), other)).min();
    Error::Failed(match nearest.filter(|(distance, _)| *distance <= (name.len() / 3).max(1)) {
        Some((_, nearest)) => format!("there is no site {name:?}; did you mean \"{nearest}\"?"),
        None => format!("there is no site {name:?}: `weir fleet` lists them all"),
    })
}

impl Filter {
    fn selects(&self, site: &FleetSite) -> bool {
        let is_labelled =
            |label: &String| site.report.as_ref().is_some_and(|it| has_label(&it.labels, label));
        let is_named = self.names.iter().any(|pattern| matches_pattern(pattern, &site.name));
        (is_named || self.names.is_empty()) && self.labels.iter().all(is_labelled)
    }
}

/// Whether `labels` meet a condition, which is `NAME` or `NAME=VALUE`.
pub fn has_label(labels: &BTreeMap<String, String>, condition: &str) -> bool {
    match condition.split_once('=') {
        Some((name, value)) => labels.get(name.trim()).is_some_and(|it| it.trim() == value.trim()),
        None => labels.contains_key(condition.trim()),
    }
}

impl Summary {
    /// Each kind of problem, with the number of sites for which it is the worst.
    pub fn states(&self) -> impl Iterator<Item = (&'static str, usize)> {
        Kind::NAMES.into_iter().zip(self.states)
    }
}

/// For example, "40 sites: 2 silent, 1 behind, 37 ok; 1 alarm raised".
impl std::fmt::Display for Summary {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&counted(self.sites, "site"))?;
        let counts = self.states().chain([("ok", self.ok)]).filter(|(_, count)| *count > 0);
        for (at, (state, count)) in counts.enumerate() {
            let separator = if at == 0 { ":" } else { "," };
            let state = if state == "sensors" { "with silent sensors" } else { state };
            write!(f, "{separator} {} {state}", format_count(count as u64))?;
        }
        if self.alarms > 0 {
            write!(f, "; {} raised", counted(self.alarms, "alarm"))?;
        }
        Ok(())
    }
}

fn serialize_states<S: Serializer>(
    states: &[usize; Kind::NAMES.len()],
    serializer: S,
) -> std::result::Result<S::Ok, S::Error> {
    serializer.collect_map(Kind::NAMES.iter().zip(states).filter(|(_, count)| **count > 0))
}

/// Flags the sites that run an older release than most. Comparing with the newest release would
/// let one site, by a trial or a lie, flag all the others.
fn check_versions(sites: &mut [FleetSite]) {
    let mut counts: HashMap<[u32; 3], usize> = HashMap::new();
    for version in sites.iter().filter_map(release) {
        *counts.entry(version).or_default() += 1;
    }
    let Some((_, usual)) = counts.into_iter().map(|(it, count)| (count, it)).max() else { return };
    let text = |[major, minor, patch]: [u32; 3]| format!("{major}.{minor}.{patch}");
    for site in sites {
        if let Some(own) = release(site).filter(|own| *own < usual) {
            let message = format!("It runs {}; most sites run {}.", text(own), text(usual));
            site.add(Kind::Version, message);
        }
    }
}

fn release(site: &FleetSite) -> Option<[u32; 3]> {
    let version = &site.report.as_ref().filter(|_| !site.has(Kind::Newer))?.version;
    let mut numbers = version.split(|c: char| !c.is_ascii_digit()).map(|it| it.parse().ok());
    Some([numbers.next()??, numbers.next()??, numbers.next()??])
}

/// Orders by the kinds of problems, then by the size of the worst one, then by alarms and name.
fn by_urgency(a: &FleetSite, b: &FleetSite) -> Ordering {
    let key = |site: &FleetSite| {
        let bit = |kind: Kind| 1_u32 << (31 - kind as u32);
        let kinds = site.problems.iter().fold(0, |all, problem| all | bit(problem.kind));
        let report = site.report.as_deref();
        let size = match site.problems.first().map(|worst| worst.kind) {
            Some(Kind::Silent) => site.reported_ms.map(|ms| u64::MAX - ms.max(0) as u64),
            Some(Kind::Behind) => report.and_then(|it| it.backlog_seconds),
            Some(Kind::Losing) => site.loss_in_seconds.map(|left| u64::MAX - left),
            Some(Kind::Wear) => report.and_then(|it| it.card_days).map(|left| u64::MAX - left),
            _ => None,
        };
        Reverse((kinds, size, site.has_alarms()))
    };
    key(a).cmp(&key(b)).then_with(|| a.name.cmp(&b.name))
}
