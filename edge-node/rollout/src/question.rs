//! A read-only command, whose answer goes to the site's own topic at the centre.

use crate::Result;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use weir_admin::readings::latest;
use weir_admin::text::units::{format_bytes, format_count, format_seconds};

/// Every site that shares the partition downloads a question, and its own site stores it.
pub const BYTES_MAX: usize = 64 << 10;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Question {
    pub subject: Subject,
    pub limits: Limits,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Subject {
    Logs {
        since_ms: Option<i64>,
    },
    Devices {
        search: String,
    },
    Last(latest::Request),
    Sql(String),
    /// The number of records that a pull would copy, and its cost.
    Estimate(Extract),
    Pull(Extract),
    /// The serial of another question.
    Cancel(u64),
}

/// The records of a topic from one time until before another.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Extract {
    pub topic: String,
    pub since_ms: i64,
    pub until_ms: i64,
    /// Empty stands for all.
    pub sensors: Vec<String>,
}

/// A question that meets one of these ends with what it has so far.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Limits {
    pub rows: u64,
    /// The size of an answer before compression, or a pull's traffic.
    pub bytes: u64,
    /// The time of work at the site, which bounds its CPU time. Waiting for the link is free.
    pub work_ms: u64,
}

impl Limits {
    const OF_ANSWER: Limits = Limits { rows: 10_000, bytes: 1_000_000, work_ms: 60_000 };
    const OF_PULL: Limits = Limits { rows: 10_000_000, bytes: 100_000_000, work_ms: 3_600_000 };
    /// An answer is held in memory, and later questions wait for it.
    pub(crate) const OF_ANSWER_MAX: Limits =
        Limits { rows: 1_000_000, bytes: 32_000_000, work_ms: 3_600_000 };

    pub(crate) fn work(&self) -> Duration {
        Duration::from_millis(self.work_ms)
    }

    pub(crate) fn rows_met(&self) -> String {
        format!("it has met the limit of {} rows: raise --max-rows", format_count(self.rows))
    }

    pub(crate) fn bytes_met(&self) -> String {
        format!("it has met the limit of {}: raise --max-bytes", format_bytes(self.bytes))
    }

    pub(crate) fn work_met(&self) -> String {
        let time = format_seconds(self.work_ms / 1_000);
        format!("it has met the limit of {time} of work: raise --max-time")
    }
}

impl Question {
    /// Has the default limits.
    pub fn new(subject: Subject) -> Question {
        let limits = match subject {
            Subject::Pull(_) => Limits::OF_PULL,
            Subject::Estimate(_) => {
                Limits { work_ms: Limits::OF_ANSWER.work_ms, ..Limits::OF_PULL }
            }
            _ => Limits::OF_ANSWER,
        };
        Question { subject, limits }
    }

    /// Finds the mistakes that do not depend on a site.
    pub fn check(&self) -> Result<()> {
        let (Limits { rows, bytes, work_ms }, most) = (self.limits, Limits::OF_ANSWER_MAX);
        if self.bytes() > BYTES_MAX {
            return Err(format!("a question may have up to {} KiB", BYTES_MAX >> 10));
        }
        if rows == 0 || bytes == 0 || work_ms == 0 {
            return Err("a limit must be above 0".into());
        }
        match &self.subject {
            Subject::Pull(it) | Subject::Estimate(it) if it.since_ms >= it.until_ms => {
                Err("--since must be before --until".into())
            }
            Subject::Pull(it) | Subject::Estimate(it) if it.topic.contains(['/', '#', '+']) => {
                Err("--topic is a Kafka topic, such as sensors: give an MQTT topic to --sensor"
                    .into())
            }
            Subject::Pull(_) => Ok(()),
            _ if work_ms > most.work_ms => Err("--max-time may be up to 1h".into()),
            Subject::Estimate(_) => Ok(()),
            _ if rows > most.rows || bytes > most.bytes => {
                Err("an answer may have up to 1,000,000 rows and 32MB: use weir fleet pull".into())
            }
            Subject::Sql(text) => weir_sql::question(text).map(drop).map_err(|it| it.to_string()),
            _ => Ok(()),
        }
    }

    pub fn name(&self) -> &'static str {
        match self.subject {
            Subject::Logs { .. } => "logs",
            Subject::Devices { .. } => "devices",
            Subject::Last(_) => "last",
            Subject::Sql(_) => "sql",
            Subject::Estimate(_) => "estimate",
            Subject::Pull(_) => "pull",
            Subject::Cancel(_) => "cancel",
        }
    }

    /// The entry that `fleet.orders_may_set` must have. Any question may be cancelled.
    pub(crate) fn permission(&self) -> Option<&'static str> {
        match self.subject {
            Subject::Logs { .. } | Subject::Devices { .. } => Some("logs"),
            Subject::Cancel(_) => None,
            _ => Some("read"),
        }
    }

    /// Whether each gateway of a site has its own answer.
    pub(crate) fn is_for_each_gateway(&self) -> bool {
        matches!(self.subject, Subject::Logs { .. } | Subject::Devices { .. })
    }

    pub(crate) fn is_pull(&self) -> bool {
        matches!(self.subject, Subject::Pull(_))
    }

    pub(crate) fn bytes(&self) -> usize {
        serde_json::to_vec(self).expect("a question is plain data").len()
    }
}
