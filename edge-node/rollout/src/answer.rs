//! The records of `SITE.answers`, which are untrusted input at the centre.
//!
//! | partition | key | value |
//! |---|---|---|
//! | 0 | `SERIAL/ATTEMPT/NUMBER` | rows as JSON Lines; the last part is a [`Summary`] |
//! | 1 | `SERIAL` | the [`Position`] of a pull |
//!
//! A question is repeated after a power cut, under a new attempt. The site's signed outcome in
//! `weir.fleet.results` has a [`Receipt`] for the attempt that it has completed, and no data.

use serde::{Deserialize, Serialize};
use weir_admin::sql::Column;
use weir_client::{Client, Error, ErrorKind, FetchFrom, OwnedRecord};
use weir_mirror::fleet::courier::POSITIONS;
use weir_mirror::fleet::orders::answers_topic;
use weir_protocol::types::TopicId;

pub const FORMAT: u32 = 1;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Summary {
    pub format: u32,
    /// Random, so that the checksum in the receipt reveals nothing of a short answer.
    pub attempt: u64,
    /// Those of a `SELECT`.
    pub columns: Vec<Column>,
    pub notes: Vec<String>,
    /// The reason why the answer is incomplete.
    pub problem: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Receipt {
    pub first_offset: i64,
    pub last_offset: i64,
    /// That of the values of all parts.
    pub sha256: String,
}

/// The progress of a pull, which goes through the partitions in order.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Position {
    pub format: u32,
    pub serial: u64,
    pub source: TopicId,
    pub partition: i32,
    /// `None` before the first look at the partition.
    pub offset: Option<i64>,
    pub records: u64,
    pub gaps: u64,
    /// The traffic so far, without attempts that have failed.
    pub bytes: u64,
    pub work_ms: u64,
    /// The mirror that it waits for.
    pub waits_for: Option<String>,
    pub has_ended: bool,
    /// The reason why it has ended early.
    pub problem: Option<String>,
}

pub fn part_key(serial: u64, attempt: u64, number: usize) -> String {
    format!("{serial}/{attempt}/{number}")
}

impl Position {
    pub(crate) fn end_early(&mut self, why: String) {
        self.has_ended = true;
        self.problem.get_or_insert(why);
    }

    /// Reads the last one that a site has committed.
    pub(crate) async fn read(client: &Client, site: &str) -> weir_client::Result<Option<Position>> {
        let topic = answers_topic(site);
        let log = client.log_range(&topic, POSITIONS).await?;
        // A transaction takes two offsets, and any number of the last ones may be aborted.
        let mut count = 4;
        loop {
            let (start, mut last) = (log.start.max(log.end - count), None);
            let mut visit = |record: Result<OwnedRecord, i64>| {
                let value = record.ok().and_then(|it| it.value).unwrap_or_default();
                last = serde_json::from_slice(&value).ok().or(last.take());
            };
            let mut from = FetchFrom::new(&topic, POSITIONS, start);
            crate::topic::read_to_end(client, &mut from, &mut visit).await?;
            // A broker's quota causes empty responses, which must not pass for the end.
            if from.offset < log.end {
                return Err(Error::new(ErrorKind::TimedOut, format!("reading {topic}")));
            }
            if last.is_some() || start == log.start {
                return Ok(last);
            }
            count *= 8;
        }
    }
}
