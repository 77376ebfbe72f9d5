//! The state and the counters of persistent queries, as `/api/v1/status` reports them.

use std::fmt;

use serde::{Deserialize, Serialize};

/// It contains no SQL and no data, so that anyone who may see the gateway's status may see it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct QueryStatus {
    pub name: String,
    pub inputs: Vec<String>,
    /// The topic of the results.
    pub output: String,
    /// False if it certainly raises no alarms.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub may_have_alarm: bool,
    pub state: QueryState,
    /// Why the query is not running, or is not making progress.
    pub error: Option<String>,
    /// Whether this gateway runs the queries of its site. The others report the last commit.
    pub runs_here: bool,
    /// Input records that have not been read yet. It is left out while the end of an input is not
    /// known, because earlier releases cannot read a null.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lag: Option<u64>,
    /// The time for which it has not moved although it should have, once that is long.
    pub stuck_seconds: Option<u64>,
    /// A field that its alarm needs, and that the readings no longer have. It is empty unless
    /// anyone may read the results.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missing_field: Option<String>,
    pub state_bytes: u64,
    pub state_bytes_max: u64,
    #[serde(flatten)]
    pub counters: Counters,
}

/// Totals since the query was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Counters {
    pub records_in: u64,
    pub records_out: u64,
    pub late: u64,
    pub unreadable: u64,
    /// Input offsets that were deleted before the query read them.
    pub missed: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum QueryState {
    #[default]
    Starting,
    Running,
    /// It continues by itself once a topic, a leader, memory or space is available.
    Waiting,
    /// By `PAUSE`, or else with an error that gives the reason.
    Paused,
    /// Its owner lacks a permission.
    Denied,
    /// It needs an operator, for example because its state has reached the limit.
    Failed,
    /// A state of a newer release.
    #[serde(other)]
    Unknown,
}

impl fmt::Display for QueryState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A formatter serializes a variant as its name.
        self.serialize(f)
    }
}
