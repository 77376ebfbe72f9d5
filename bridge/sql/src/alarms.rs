//! The list of raised alarms: the keys for which the `WHEN` clause of a query holds.

use serde::{Deserialize, Serialize};

/// The alarm of one query for one sensor.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Alarm {
    pub query: String,
    /// The query's result topic.
    pub output: String,
    /// The result's key, as text.
    pub sensor: String,
    /// The result's columns, as short JSON text.
    pub value: String,
    pub is_silence: bool,
    pub since_ms: i64,
    pub cleared_ms: Option<i64>,
}

/// The alarms of a site, as one gateway sees them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Alarms {
    /// The newest raised alarms, newest first.
    pub raised: Vec<Alarm>,
    /// The number of raised alarms, including those that `raised` has no room for.
    pub raised_count: u64,
    /// Alarms that ended in the last minutes, so that a poller misses no short alarm.
    pub cleared: Vec<Alarm>,
    /// False while this gateway cannot tell yet.
    pub is_known: bool,
}
