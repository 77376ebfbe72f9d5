//! The state and the counters of sinks, as `/api/v1/status` reports them.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SinkStatus {
    pub name: String,
    pub topics: Vec<String>,
    /// The scheme, host and port. The rest of a URL may hold a secret.
    pub target: String,
    pub state: SinkState,
    /// Why the last request failed, while the sink is retrying, or why it is paused.
    pub error: Option<String>,
    /// The time for which requests have been failing.
    pub failing_seconds: Option<u64>,
    /// Records that have not been delivered yet. `None` while that is unknown, and on standby.
    #[serde(rename = "lag", skip_serializing_if = "Option::is_none")]
    pub backlog: Option<u64>,
    /// The time for which records have waited in vain, or for which the lag has been unknown.
    pub stalled_seconds: u64,
    /// The time for which `topics` has matched no topic.
    pub unmatched_seconds: u64,
    /// Totals since the gateway started.
    pub records_sent: u64,
    pub bytes_sent: u64,
    pub records_rejected: u64,
    /// Records without a reading for a database, such as empty and discovery messages.
    pub records_ignored: u64,
    /// Offsets that were deleted before the sink delivered them.
    pub records_missed: u64,
    /// Offsets that the sink skipped because the log had lost them to damage.
    pub records_damaged: u64,
    pub requests_failed: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SinkState {
    #[default]
    Starting,
    Sending,
    Retrying,
    /// Safe mode leaves no gateway to run the sink.
    Paused,
    /// Another gateway of the site runs the sinks.
    Standby,
    /// A state of a newer release.
    #[serde(other)]
    Unknown,
}

impl std::fmt::Display for SinkState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // A formatter serializes a variant as its name.
        self.serialize(f)
    }
}
