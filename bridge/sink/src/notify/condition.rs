//! The conditions that a person is notified of, and the changes that a message reports.

use serde::{Deserialize, Serialize};

/// The kinds of conditions. The names are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    Alarm,
    /// A site of a fleet whose reports have stopped.
    Silence,
    /// A problem that only this process sees.
    Problem,
    /// A problem that every gateway of a site sees.
    SiteProblem,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Id {
    pub kind: Kind,
    /// The query of an alarm, or the label of a problem.
    pub name: String,
    /// The sensor, the part of the gateway, or the site.
    pub subject: String,
}

/// One occurrence of an alarm, a problem or a silence.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Condition {
    pub id: Id,
    /// The columns of an alarm as JSON, or else a sentence.
    pub detail: String,
    pub is_urgent: bool,
    pub since_ms: i64,
    pub ended_ms: Option<i64>,
}

/// The meaning of a condition's absence from a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Absence {
    /// The list is incomplete.
    Unknown,
    /// It has ended, unless the list is still catching up after a restart or a merge.
    Likely,
    Certain,
}

/// The part that a gateway plays in the notifications of its site.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// It reports everything.
    #[default]
    Leads,
    /// It reports its own problems.
    StandsBy,
    /// It is cut off from its site, and reports its own problems and the alarms that it sees.
    Alone,
}

/// A change that is due to be reported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Event {
    /// The latest occurrence. It has an end only if the event reports that.
    pub latest: Condition,
    /// The number of occurrences since the last reported end, and the start of the first.
    pub count: u32,
    pub first_ms: i64,
}

impl Kind {
    /// Whether the gateways of a site must agree on which of them reports it.
    pub(super) fn is_shared(self) -> bool {
        matches!(self, Kind::Alarm | Kind::SiteProblem)
    }
}

impl Condition {
    pub(super) fn is_active(&self) -> bool {
        self.ended_ms.is_none()
    }
}
