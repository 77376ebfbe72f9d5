//! The settings for orders from the centre, and the part of a report that describes them.

use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The limit for a reason in a report.
pub const REASON_BYTES_MAX: usize = 320;
/// One for each kind of change that can be pending, and one that has failed.
pub const ATTEMPTS_MAX: usize = 5;

/// The keys of `[fleet]` that let a site take orders.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy {
    /// The file with the operators' public keys.
    pub keys: PathBuf,
    pub may_set: Vec<String>,
    pub confirm_within: Duration,
    /// The patterns of the topics that questions may read.
    pub readable: Vec<String>,
}

/// The orders of a site. It is in every report, so empty fields are left out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Orders {
    /// Set until the site has read its stored orders.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub unknown: bool,
    /// This and the next three are the serials of the orders that the site has kept.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub config: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queries: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub release: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub files: Option<u64>,
    /// The serial of the list of keys that the site obeys.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keys: Option<u64>,
    /// The versions that the card's updater has installed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub installed: Option<String>,
    /// Equal at sites with equal settings and ordered queries.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
    /// The orders in progress, and those that have failed since the last one arrived. Oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tried: Vec<Attempt>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rejected: Option<Rejected>,
    /// Rises whenever a report is needed now, even if the data budget is spent.
    #[serde(skip)]
    pub news: u64,
}

/// The progress of one order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Attempt {
    pub serial: u64,
    pub state: Stage,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub why: String,
}

/// A stage of a newer release is read as waiting.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    Downloading,
    Trying,
    Kept,
    Failed,
    #[default]
    #[serde(other)]
    Waiting,
}

/// The records that were addressed to a site, but were no valid orders.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rejected {
    pub count: u64,
    /// The offset of the last one, and its fault.
    pub offset: i64,
    pub why: String,
}

impl Policy {
    /// Fails unless orders may set this key, or a section that contains it.
    pub fn permit(&self, key: &str) -> Result<(), String> {
        match self.may_set.iter().any(|allowed| is_within(key, allowed)) {
            true => Ok(()),
            false => Err(format!("the site's fleet.orders_may_set does not list \"{key}\"")),
        }
    }

    pub fn allows(&self, key: &str) -> bool {
        self.permit(key).is_ok()
    }

    pub fn allows_questions(&self) -> bool {
        self.allows("logs") || self.allows("read")
    }
}

impl Orders {
    /// The newest order that the site has kept a part of.
    pub fn runs(&self) -> Option<u64> {
        self.config.max(self.queries).max(self.release).max(self.files)
    }

    /// The newest order that is in progress or has failed, or else the newest that was kept.
    pub fn last(&self) -> Option<Attempt> {
        let kept = || Some(Attempt::new(self.runs()?, Stage::Kept, ""));
        self.tried.last().cloned().or_else(kept)
    }
}

impl Attempt {
    pub fn new(serial: u64, state: Stage, why: &str) -> Attempt {
        Attempt { serial, state, why: why.into() }
    }

    /// The stage, followed by any reason.
    pub fn progress(&self) -> String {
        let colon = if self.why.is_empty() { "" } else { ": " };
        format!("{}{colon}{}", self.state.name(), self.why)
    }
}

impl Stage {
    pub fn name(self) -> &'static str {
        match self {
            Stage::Waiting => "waiting",
            Stage::Downloading => "downloading",
            Stage::Trying => "trying",
            Stage::Kept => "kept",
            Stage::Failed => "failed",
        }
    }
}

/// Whether a dotted key is `section` or lies in it.
pub fn is_within(key: &str, section: &str) -> bool {
    key.strip_prefix(section).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

/// The group at the centre in which a site notes its last command, and the orders that have failed.
pub fn group(site: &str) -> String {
    format!("weir.orders.{site}")
}

/// The topic at the centre for a site's answers.
pub fn answers_topic(site: &str) -> String {
    format!("{site}.answers")
}

/// The topic at the centre for the records that are pulled from a site's topic.
pub fn pulled_topic(site: &str, topic: &str) -> String {
    format!("{site}.{topic}.pulled")
}

/// The transactional id of a site's pulls.
pub(crate) fn pull_id(site: &str) -> String {
    crate::store::site_prefix(site) + "pull"
}
