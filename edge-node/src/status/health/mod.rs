//! The health rules. `weir status`, `weir top`, the console, the metrics and the fleet table all
//! report the problems found here, in the same words.
//!
//! `monitoring/alerts.yml` expresses the urgent ones as Prometheus alerts.

mod followers;
mod gateway;
mod history;
mod incidents;
mod mqtt;
mod onsets;
mod orders;
mod queries;
mod reach;
mod redundancy;
mod remedies;
mod routing;
mod schemas;
mod silence;
mod sinks;
mod site;
mod storage;
mod uplink;
mod wear;

pub use onsets::Onsets;
pub use reach::Reach;
pub use remedies::Remedy;
pub use weir_mirror::fleet::record::Severity;

use super::losses::{Loss, Subject, Tally};
use super::{Kind, Status};
use serde::{Deserialize, Serialize};
use weir_admin::text::counted;
use weir_protocol::small::OrderBy;

pub const NOT_SAVED: &str =
    "The card did not accept the acknowledgement, so a restart may bring the warnings back.";
pub const NOT_ACKNOWLEDGEABLE: &str =
    "this problem cannot be acknowledged: it ends when its cause does";
pub const SENSORS_SILENT: &str = "SENSORS SILENT";
const UPGRADE: &str = "The gateway runs a newer release; upgrade this command to see more.";

/// A condition that an operator should know about. The texts may contain names and errors that
/// came from outside, so escape them for display. The JSON keys are a published interface.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Problem {
    /// Critical if clients are being rejected or records are being lost. A warning if the gateway
    /// works, but needs attention. A notice if something happened since startup that needs no
    /// action by itself.
    pub severity: Severity,
    /// A fixed name for the condition, which scripts can search for.
    pub label: String,
    /// The part of the gateway that has the problem.
    pub kind: Kind,
    /// The part's name; empty if there is only one of its kind.
    pub name: String,
    /// One sentence that describes the condition.
    pub summary: String,
    /// The remedy, in full sentences; empty if there is nothing to do.
    pub advice: String,
    /// Whether the problem ends when an operator acknowledges it.
    #[serde(rename = "acknowledgeable")]
    pub is_acknowledgeable: bool,
}

/// The response to an acknowledgement. The JSON keys are a published interface.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Acknowledged {
    pub acknowledged: Vec<Problem>,
    /// Whether the acknowledgement is on the card, and so outlasts a restart.
    pub saved: bool,
    /// The gateways of the site that get it when they can be reached again.
    pub pending: Vec<i32>,
}

impl Problem {
    pub fn has_label(&self, label: &str) -> bool {
        Problem::is_same_label(&self.label, label)
    }

    /// Compares without regard to case, and to the separator between words.
    fn is_same_label(one: &str, other: &str) -> bool {
        let words = |label: &str| label.replace(['-', '_'], " ").to_uppercase();
        words(one) == words(other)
    }

    pub fn subject(&self) -> Subject {
        Subject { label: self.label.clone(), kind: self.kind, name: self.name.clone() }
    }
}

/// Applies all rules and returns the problems, most urgent first.
pub fn problems(status: &Status) -> Vec<Problem> {
    Findings::of(status, Findings::all).by_urgency()
}

/// The problems that a gateway has sent with its status. It may know more rules than this release.
/// A gateway that sent none is judged here.
pub fn reported(status: &Status) -> Vec<Problem> {
    status.problems.clone().unwrap_or_else(|| problems(status))
}

/// Applies only the rules for mirrors.
pub fn mirror_problems(status: &Status) -> Vec<Problem> {
    Findings::of(status, Findings::mirrors).by_urgency()
}

/// Applies only the rules for sinks.
pub fn sink_problems(status: &Status) -> Vec<Problem> {
    Findings::of(status, Findings::sinks).problems
}

/// The figures behind all problems that can be acknowledged, including those that are 0.
pub fn tallies(status: &Status) -> Vec<(Subject, Tally)> {
    Findings::of(status, Findings::all).tallies
}

/// Whether none of the problems needs attention.
pub fn is_healthy(problems: &[Problem]) -> bool {
    problems.iter().all(|problem| problem.severity == Severity::Notice)
}

#[derive(Default)]
struct Findings {
    problems: Vec<Problem>,
    kind: Kind,
    name: String,
    /// The remainders that the gateway's ledger has computed. Any other tally counts in full.
    losses: Vec<Loss>,
    tallies: Vec<(Subject, Tally)>,
}

impl Findings {
    fn of(status: &Status, rules: fn(&mut Findings, &Status)) -> Findings {
        let mut found = Findings { losses: status.losses.clone(), ..Findings::default() };
        rules(&mut found, status);
        onsets::play_down(&mut found.problems, &status.recent_problems);
        found
    }

    fn all(&mut self, status: &Status) {
        self.gateway(status);
        self.silence(status);
        self.storage(status);
        self.site(status);
        self.redundancy(status);
        self.mirrors(status);
        self.reports(status);
        self.orders(status);
        self.mqtt(status);
        self.routing(status);
        self.queries(status);
        self.sinks(status);
        self.schemas(status);
        self.incidents(status);
    }

    /// Attributes the problems that are found from now on to one part of the gateway.
    fn about(&mut self, kind: Kind, name: &str) -> &mut Findings {
        self.kind = kind;
        name.clone_into(&mut self.name);
        self
    }

    fn by_urgency(mut self) -> Vec<Problem> {
        self.problems.order_by_key(|problem| problem.severity);
        self.problems
    }

    fn critical(&mut self, label: &str, summary: impl Into<String>, advice: &str) {
        self.problems.push(self.problem(Severity::Critical, label, summary.into(), advice));
    }

    fn warning(&mut self, label: &str, summary: impl Into<String>, advice: &str) {
        self.problems.push(self.problem(Severity::Warning, label, summary.into(), advice));
    }

    fn notice(&mut self, label: &str, summary: String, advice: &str) {
        self.problems.push(self.problem(Severity::Notice, label, summary, advice));
    }

    /// Reports a past loss, which is a warning until an operator acknowledges it. Call this even
    /// if the tally is 0. `summary` receives the number that has not been acknowledged.
    fn loss(
        &mut self,
        label: &str,
        tally: Tally,
        advice: &str,
        summary: impl FnOnce(u64) -> String,
    ) {
        self.tally(Severity::Warning, label, tally, advice, summary);
    }

    /// Reports a condition that is a warning until it ends or an operator acknowledges it.
    /// `episode` identifies the occurrence: an acknowledgement does not cover the next one.
    fn episode(&mut self, label: &str, episode: u64, summary: String, advice: &str) {
        self.loss(label, Tally::Episode(episode), advice, |_| summary);
    }

    /// Like [`Findings::loss`], with another severity.
    fn tally(
        &mut self,
        severity: Severity,
        label: &str,
        tally: Tally,
        advice: &str,
        summary: impl FnOnce(u64) -> String,
    ) {
        let subject = Subject { label: label.into(), kind: self.kind, name: self.name.clone() };
        let known = self.losses.iter().find(|loss| loss.subject == subject);
        let lost = known.map_or(tally.total(), |loss| loss.unacknowledged);
        self.tallies.push((subject, tally));
        if lost > 0 {
            let problem = self.problem(severity, label, summary(lost), advice);
            self.problems.push(Problem { is_acknowledgeable: true, ..problem });
        }
    }

    fn problem(&self, severity: Severity, label: &str, summary: String, advice: &str) -> Problem {
        let (label, advice) = (label.into(), advice.into());
        let (kind, name) = (self.kind, self.name.clone());
        Problem { severity, label, kind, name, summary, advice, is_acknowledgeable: false }
    }
}

fn count(number: u64, noun: &str) -> String {
    counted(usize::try_from(number).unwrap_or(usize::MAX), noun)
}

/// Returns an error message as the end of a sentence, with its colon.
fn reason(error: &Option<String>) -> String {
    error.as_deref().map(|error| format!(": {}", clause(error))).unwrap_or_default()
}

/// Prepares an error message for the end of a sentence.
fn clause(error: &str) -> &str {
    error.trim_end().trim_end_matches('.')
}
