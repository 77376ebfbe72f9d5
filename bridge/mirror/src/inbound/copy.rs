//! Copies the fetched records of one partition into the open transaction.
//!
//! A copy has the record's key, value and headers, followed by its tag if it is a command,
//! `weir.copied_to` and the origin headers. The node marks its batch like any Kafka client's,
//! so `mqtt.*` headers prove nothing.
//!
//! No gap markers are written, because a downlink would send them to devices as commands.

use std::time::Duration;

use weir_client::commands::{CommandId, TAG, Tag};
use weir_client::{Fetched, OpenBatch, RecordCursor, RecordRef, Result, Topic, headers};
use weir_net::runtime::wall_ms;
use weir_protocol::batch::{Header, Record};

use super::commands::{OpenCommands, Outcome};
use super::expiry::{Age, Clocks, Timing, Verdict, lifetime};
use super::writer::LocalWriter;
use crate::encoded::SchemaIds;
use crate::memory::Share;
use crate::origin::{
    HEADER_CLUSTER, HEADER_OFFSET, HEADER_PARTITION, HEADER_TIMESTAMP, HEADER_TOPIC, original_key,
};
use crate::send::rebatch::loops::{self, HEADER_COPIED_TO};

/// Commands after which the rest of a partition's response is fetched again, so that outcomes are
/// reported before the ledger is full.
const COMMANDS_MAX: u64 = 1_000;

/// Decompressed bytes after which the rest of a partition's response is fetched again, so that a
/// highly compressed one cannot make the transaction time out.
const COPIED_BYTES_MAX: usize = 32 << 20;

/// The context in which a partition is copied.
pub(super) struct Copier<'a> {
    pub source: &'a Topic,
    pub partition: i32,
    pub local_topic: &'a str,
    /// The cluster ids of both sides.
    pub centre: &'a str,
    pub site: &'a str,
    pub expire_after: Option<Duration>,
    pub clocks: Clocks,
    /// The limits on the age of the record at an offset.
    pub ages: &'a dyn Fn(i64) -> Age,
    /// The site's name, if the topic also has the commands of other sites.
    pub addressee: Option<&'a str>,
    /// Present if the records are commands.
    pub ledger: Option<&'a mut OpenCommands>,
    pub memory: &'a Share,
    /// Whether an upward route writes the topic without transactions.
    pub has_plain_writer: bool,
    /// Whether the local topic has rejected a timestamp.
    pub checks_timestamps: bool,
}

/// The result for one partition, which holds once the transaction is committed.
#[derive(Debug, Default)]
pub(super) struct Copied {
    /// The next offset at the centre.
    pub position: i64,
    pub records: u64,
    pub loops: u64,
    pub schema_ids: SchemaIds,
    pub expired: u64,
    pub gaps: u64,
    /// A description of the first gap.
    pub gap: Option<String>,
    /// The commands that have been opened in the ledger.
    pub commands: u64,
    /// The highest timestamp before `position`.
    pub newest: Option<i64>,
    /// The timestamp of the record at `position`, if it waits for the true time.
    pub held: Option<i64>,
    /// Why the response could not be read to its end.
    pub error: Option<String>,
}

impl Copied {
    pub fn note_gap(&mut self, describe: impl FnOnce() -> String) {
        self.gaps += 1;
        self.gap.get_or_insert_with(describe);
    }
}

impl Copier<'_> {
    pub async fn copy(&mut self, writer: &mut LocalWriter, fetched: &Fetched) -> Result<Copied> {
        let position = writer.committed().offset(self.source, self.partition);
        let mut copied = Copied { position, ..Copied::default() };
        let mut bytes = 0;
        for batch in RecordCursor::new(fetched.clone(), position) {
            let batch = match batch {
                Ok(batch) => batch,
                Err(error) => {
                    copied.error = Some(error.to_string());
                    break;
                }
            };
            let (mut opened, mut _permit) = (batch.open_within(self.memory.set_bytes()), None);
            if opened.is_err() {
                _permit = Some(self.memory.unpacking().await);
                opened = batch.open();
            }
            match opened {
                Ok(open) => {
                    bytes += open.section().len();
                    if let Some(next) = self.batch(writer, &open, &mut copied).await? {
                        copied.position = next;
                        break;
                    }
                }
                Err(error) if error.is_memory() => {
                    copied.error = Some(error.to_string());
                    break;
                }
                Err(error) => copied.note_gap(|| format!("skipped {}", error.context)),
            }
            copied.position = copied.position.max(batch.end_offset());
            copied.newest = copied.newest.max(Some(batch.header().max_timestamp));
            if bytes >= COPIED_BYTES_MAX {
                break;
            }
        }
        writer.flush((self.local_topic, self.partition)).await?;
        Ok(copied)
    }

    /// Returns the offset at which it has stopped, unless that is the end of the batch.
    async fn batch(
        &mut self,
        writer: &mut LocalWriter,
        open: &OpenBatch,
        copied: &mut Copied,
    ) -> Result<Option<i64>> {
        let header = open.header();
        for record in open.unread() {
            let Ok(RecordRef { offset, timestamp, data: record }) = record else {
                let offset = header.base_offset;
                copied.note_gap(|| format!("the batch at offset {offset} is damaged"));
                break;
            };
            let key = self
                .addressee
                .map_or(Some(record.key), |site| original_key(site.as_bytes(), record.key));
            let lifetime = lifetime(&record, self.expire_after);
            match (key, self.clocks.judge(timestamp, lifetime, (self.ages)(offset))) {
                _ if copied.commands >= COMMANDS_MAX => return Ok(Some(offset)),
                (None, _) => {}
                _ if self.is_own(header, &record) => copied.loops += 1,
                _ if loops::is_marker(&record) => {
                    copied.note_gap(|| format!("skipped the gap marker at offset {offset}"));
                }
                (_, Verdict::Unknown) => {
                    copied.held = Some(timestamp);
                    return Ok(Some(offset));
                }
                (Some(key), verdict) => {
                    let (topic, partition) = (self.local_topic.into(), self.partition);
                    let id = CommandId { topic, partition, offset, timestamp };
                    self.take(writer, &Record { key, ..record }, (id, verdict), copied).await?;
                }
            }
            copied.newest = copied.newest.max(Some(timestamp));
        }
        Ok(None)
    }

    /// Copies a record that is meant for this site, unless it has expired.
    async fn take(
        &mut self,
        writer: &mut LocalWriter,
        record: &Record<'_>,
        (id, verdict): (CommandId, Verdict),
        copied: &mut Copied,
    ) -> Result<()> {
        copied.schema_ids.note(record);
        let is_due = self.ledger.as_ref().is_none_or(|ledger| ledger.is_due(&id));
        copied.commands += u64::from(is_due && self.ledger.is_some());
        let Verdict::Fresh(timing) = verdict else {
            copied.expired += u64::from(is_due);
            if is_due && let Some(ledger) = &mut self.ledger {
                ledger.refuse(&id, Outcome::Expired, None);
            }
            return Ok(());
        };
        let deadline_ms = timing.deadline_ms;
        let tag = self.ledger.as_ref().map(|it| Tag {
            id: id.clone(),
            restore: it.restore,
            deadline_ms,
            is_due,
        });
        let refusal = self.record(writer, record, (&id, tag), timing).await?;
        match refusal {
            None => copied.records += 1,
            Some(why) => copied.note_gap(|| format!("skipped offset {}: {why}", id.offset)),
        }
        match (self.ledger.as_mut().filter(|_| is_due), refusal) {
            (Some(ledger), None) => ledger.take(&id, deadline_ms),
            (Some(ledger), why) => ledger.refuse(&id, Outcome::Rejected, why),
            (None, _) => {}
        }
        Ok(())
    }

    /// Whether an upward route of this site wrote the record. The headers alone do not show that,
    /// because applications copy them.
    fn is_own(&self, header: &Header, record: &Record<'_>) -> bool {
        (header.is_transactional() || self.has_plain_writer && header.producer_id >= 0)
            && loops::was_sent_by(record, self.site, (&self.source.name, self.partition))
    }

    /// Returns why the record cannot be stored, if so.
    async fn record(
        &self,
        writer: &mut LocalWriter,
        record: &Record<'_>,
        (&CommandId { offset, timestamp, .. }, tag): (&CommandId, Option<Tag>),
        mut timing: Timing,
    ) -> Result<Option<&'static str>> {
        let limits = writer.prepare(self.local_topic, self.source).await?;
        if self.checks_timestamps && !limits.accepts_timestamp(timing.timestamp, wall_ms()) {
            timing = timing.restamped(wall_ms());
        }
        let expiry = timing.expiry_seconds.map(|seconds| seconds.to_string());
        let original = (timing.timestamp != timestamp).then(|| timestamp.to_string());
        let (partition, offset) = (self.partition.to_string(), offset.to_string());
        let tag = tag.map(|tag| tag.encode());
        let added = [
            (TAG, tag.as_deref()),
            (headers::EXPIRY, expiry.as_deref()),
            (HEADER_COPIED_TO, Some(self.local_topic)),
            (HEADER_CLUSTER, Some(self.centre)),
            (HEADER_TOPIC, Some(self.source.name.as_str())),
            (HEADER_PARTITION, Some(partition.as_str())),
            (HEADER_OFFSET, Some(offset.as_str())),
            (HEADER_TIMESTAMP, original.as_deref()),
        ];
        let added = added.into_iter().filter_map(|(name, it)| Some((name, Some(it?.as_bytes()))));
        let is_replaced = |name: &str| name == TAG || name == headers::EXPIRY && expiry.is_some();
        let kept = record.headers.iter().filter(|(name, _)| !is_replaced(name));
        let headers: Vec<_> = kept.chain(added).collect();
        let to = (self.local_topic, self.partition);
        writer.append(to, limits, (timing.timestamp, record), &headers).await
    }
}
