//! Recovers a position from the records on the target.
//!
//! Kafka deletes offsets that have not been committed for seven days (`offsets.retention.minutes`),
//! which happens when the link is down for a week. The records remain, and their headers give their
//! source offsets. The few that have no headers are [compared with the source](super::headerless).
//!
//! In a shared topic, other sites bury those records. So the site saves where they are before it
//! commits them ([`crate::placement::Placement::unconfirmed`]), and only that range is searched.

use std::ops::Range;
use std::time::Duration;

use weir_client::{
    Error, ErrorKind, FetchFrom, FetchLimits, OwnedRecord, RecordBatch, RecordCursor, Result,
};
use weir_net::runtime;
use weir_protocol::batch::Header;

use crate::context::RouteContext;
use crate::gap::{GAP, Gap, is_marker_key};
use crate::origin::{HEADER_CLUSTER, HEADER_OFFSET, HEADER_PARTITION, HEADER_TOPIC, Origin};
use crate::progress::Lane;
use crate::resume::decide::Finding;
use crate::resume::headerless::{Fingerprint, original_timestamp, position_after};
use crate::resume::runs::{Runs, Seen};

/// A partition is searched backwards from its end, in at most `STEPS` steps of `STEP_OFFSETS`. A
/// larger batch is one step.
const STEPS: usize = 20;
const STEP_OFFSETS: i64 = 1_000;
const SEARCH_OFFSETS: i64 = STEPS as i64 * STEP_OFFSETS;

/// Maximum wait for other sites' open transactions, which hide the records after them.
const STABLE_WITHIN: Duration = Duration::from_secs(30);

/// The values of `weir.cluster` that a search accepts.
pub(crate) enum Sender {
    /// That of the route, and that of an earlier carrier.
    Identity(Option<String>),
    /// That of the site, with the suffix of any restore.
    Site,
}

/// A search for one source partition's records in one partition of the target.
pub(crate) struct Search<'a> {
    route: &'a RouteContext,
    origin: Origin,
    topic: String,
    partition: i32,
    sender: Sender,
}

impl<'a> Search<'a> {
    pub fn new(route: &'a RouteContext, origin: Origin, at: (Lane, i32), sender: Sender) -> Self {
        let topic = at.0.topic(&route.target_name(&origin.topic));
        Search { route, origin, topic, partition: at.1, sender }
    }

    /// Returns the position after the last record from a target offset on. The records before the
    /// position `after` are known to have been sent.
    pub async fn near_end(&self, from: i64, after: i64) -> Result<Option<Finding>> {
        let Range { start, end } = self.range().await?;
        self.backwards(start.max(from)..end, STEPS, after).await
    }

    /// The same for a shared topic, within the saved range. After a restore, that range is as old
    /// as the backup, and later records follow it.
    pub async fn among_other_sites(
        &self,
        mut within: Range<i64>,
        is_restored: bool,
        after: i64,
    ) -> Result<Option<Finding>> {
        within.end += if is_restored { SEARCH_OFFSETS } else { 0 };
        if within.is_empty() {
            return Ok(None);
        }
        let stable = self.stable_range(within.end).await?;
        let within = within.start.max(stable.start)..within.end.min(stable.end);
        self.backwards(within, usize::MAX, after).await
    }

    /// Returns the range of committed records, once no open transaction hides any before `until`.
    pub async fn stable_range(&self, until: i64) -> Result<Range<i64>> {
        let started = runtime::now();
        let mut stable = self.range().await?;
        if stable.end >= until {
            return Ok(stable);
        }
        let end = self.fetch_one(stable.end).await?.response().high_watermark.min(until);
        while stable.end < end {
            if runtime::elapsed(started) > STABLE_WITHIN {
                let Search { topic, partition, .. } = self;
                let context = format!("an open transaction hides the end of {topic}-{partition}");
                return Err(Error::new(ErrorKind::TimedOut, context));
            }
            runtime::sleep(Duration::from_secs(1)).await;
            stable = self.range().await?;
        }
        Ok(stable)
    }

    /// Checks that the target still has the last record that it confirmed, before `target_next`. If
    /// not, as after a restore, returns the position after the last record that it has, or 0.
    pub async fn loss(&self, target_next: i64) -> Result<Option<Finding>> {
        // A restore may have reopened the record's own transaction, which is then aborted.
        let stable = self.stable_range(target_next).await?;
        if target_next <= stable.start || self.has_record(target_next).await? {
            return Ok(None);
        }
        Ok(self.end().await?.or(Some(0.into())))
    }

    /// Returns the position after the last record, or 0 if there has never been one.
    pub async fn end(&self) -> Result<Option<Finding>> {
        let range = self.range().await?;
        let is_complete = range.start == 0 && range.end <= SEARCH_OFFSETS;
        Ok(self.backwards(range, STEPS, 0).await?.or(is_complete.then(|| 0.into())))
    }

    /// Whether the target has a record of this site just before `target_next`.
    pub async fn has_record(&self, target_next: i64) -> Result<bool> {
        let last = target_next - 1;
        let cursor = self.fetch_one(last).await?;
        let mut is_lost = cursor.is_out_of_range() || cursor.response().high_watermark <= last;
        for batch in cursor.take(1) {
            let batch = batch?;
            is_lost |= batch.header().base_offset.0 <= last && !batch.is_data();
            let is_foreign = |it: &OwnedRecord| {
                it.offset == last
                    && header(it, HEADER_OFFSET).is_some()
                    && self.see(it, batch.header()).is_none()
            };
            let is_shared = self.route.is_shared() || self.partition != self.origin.partition;
            is_lost |= is_shared && batch.open()?.decode(last)?.iter().any(is_foreign);
        }
        Ok(!is_lost)
    }

    /// Answers [`Probe::Record`](super::decide::Probe::Record).
    pub async fn record(&self, target_next: i64) -> Result<Option<Finding>> {
        let mut found = None;
        let visit = |seen| match seen {
            Seen::Own(it, _) if it.target_next == target_next && it.start < it.offset => {
                found = Some(it);
            }
            Seen::Recreation(it) if it.target_next == target_next => {
                found = Some(Finding { offset: 0, ..it });
            }
            _ => {}
        };
        if self.range().await?.contains(&(target_next - 1)) {
            let cursor = self.fetch_one(target_next - 1).await?;
            self.visit_batches(cursor.take(1), visit)?;
        }
        Ok(found)
    }

    /// Returns the runs of records with these source offsets, from the target offset `from` on. The
    /// search ends when it has met none for a long stretch.
    pub async fn runs(&self, from: i64, offsets: Range<i64>) -> Result<Vec<Finding>> {
        let range = self.range().await?;
        let mut runs = Runs::new(offsets);
        let mut from = from.max(range.start);
        let mut end = from + SEARCH_OFFSETS;
        while from < end.min(range.end) && !runs.is_complete() {
            let mut step = Vec::new();
            from = self
                .scan(from..range.end.min(from + 1), |seen| step.push(seen))
                .await?
                .max(from + 1);
            for seen in step {
                if matches!(seen, Seen::Own(..)) {
                    end = from + SEARCH_OFFSETS;
                }
                runs.add(self.route.local(), &self.origin, seen).await?;
            }
        }
        runs.finish(self.route.local(), &self.origin).await
    }

    /// Returns the position that the source topic had reached before it was recreated, according to
    /// the records from `from` on. The search is bounded, so it may be too low, but never too high.
    pub async fn before_recreation(&self, from: i64) -> Result<Option<Finding>> {
        let range = self.range().await?;
        if from < range.start {
            // Retention may have deleted the marker, and the records after it are another topic's.
            return Ok(None);
        }
        let mut found = None;
        let mut is_over = false;
        let visit = |seen| {
            if let (Seen::Own(own, _) | Seen::Recreation(own), false) = (&seen, is_over) {
                found = Some(later(found, *own));
                is_over = matches!(seen, Seen::Recreation(_));
            }
        };
        self.scan(from..range.end.min(from + SEARCH_OFFSETS), visit).await?;
        Ok(found)
    }

    async fn range(&self) -> Result<Range<i64>> {
        self.route.remote().log_range(&self.topic, self.partition).await
    }

    async fn fetch_one(&self, offset: i64) -> Result<RecordCursor> {
        let from = FetchFrom::new(&self.topic, self.partition, offset);
        RecordCursor::fetch_with_retries(self.route.remote(), from, FetchLimits::immediate(1)).await
    }

    async fn backwards(
        &self,
        range: Range<i64>,
        steps: usize,
        after: i64,
    ) -> Result<Option<Finding>> {
        let Range { start, mut end } = range;
        let mut found = None;
        // The batches after the last record that has headers.
        let mut others = Vec::new();
        for _ in 0..steps {
            if start >= end || found.is_some() {
                break;
            }
            let mut from = (end - STEP_OFFSETS).max(start);
            let mut step = Vec::new();
            let offsets = from..end;
            let visit = |seen| match seen {
                Seen::Own(own, _) => {
                    found = Some(later(found, own));
                    step.clear();
                }
                Seen::Recreation(marker) => {
                    found = Some(Finding { offset: 0, ..marker });
                    step.clear();
                }
                Seen::Other(batch) => {
                    from = from.min(batch.offsets().start);
                    step.extend((batch.offsets().start < end).then_some(batch));
                }
            };
            self.scan(offsets, visit).await?;
            others.splice(..0, step);
            end = from;
        }
        let Origin { topic, partition, .. } = &self.origin;
        let known = found.map_or(0, |it| it.offset).max(after);
        let found =
            position_after(self.route.local(), &self.origin, known, &others).await?.or(found);
        if let Some(Finding { offset: position, .. }) = found {
            log::warn!(
                "mirror: the target no longer has a committed position for {topic}-{partition}; \
                 recovered position {position} from its records"
            );
        }
        Ok(found)
    }

    /// Visits the committed records in a range of offsets, and possibly some later ones. Returns
    /// the offset after them.
    async fn scan(&self, offsets: Range<i64>, mut visit: impl FnMut(Seen)) -> Result<i64> {
        let mut offset = offsets.start;
        while offset < offsets.end {
            let from = FetchFrom::new(&self.topic, self.partition, offset);
            let limits = FetchLimits { max_wait: Duration::ZERO, ..FetchLimits::default() };
            let cursor = RecordCursor::fetch(self.route.remote(), from, limits).await?;
            let Some(mut cursor) = cursor else { break };
            self.visit_batches(cursor.by_ref(), &mut visit)?;
            if cursor.offset() == offset {
                break;
            }
            offset = cursor.offset();
        }
        Ok(offset)
    }

    fn visit_batches(
        &self,
        batches: impl Iterator<Item = Result<RecordBatch>>,
        mut visit: impl FnMut(Seen),
    ) -> Result<()> {
        for batch in batches {
            let batch = batch?;
            let open = batch.open_if_readable()?;
            let records = open.iter().flat_map(|it| it.unread().flatten().map(|r| it.owned(&r)));
            let seen = records.filter_map(|it| self.see(&it, batch.header()));
            if seen.map(&mut visit).count() == 0 && batch.is_data() {
                visit(Seen::Other(Fingerprint::of_batch(batch.header(), open.as_ref())));
            }
        }
        Ok(())
    }

    /// Returns `None` for a record with another origin.
    fn see(&self, record: &OwnedRecord, batch: &Header) -> Option<Seen> {
        let Origin { cluster, topic, partition, .. } = &self.origin;
        let sender = header(record, HEADER_CLUSTER)?;
        let is_sender = match &self.sender {
            Sender::Identity(other) => sender == &**cluster || Some(sender) == other.as_deref(),
            Sender::Site => sender.starts_with(cluster.split('.').next().unwrap_or_default()),
        };
        if !is_sender
            || header(record, HEADER_TOPIC)? != &**topic
            || header(record, HEADER_PARTITION)?.parse() != Ok(*partition)
        {
            return None;
        }
        let offset: i64 = header(record, HEADER_OFFSET)?.parse().ok()?;
        let epoch = sender.split_once('.').and_then(|it| i32::from_str_radix(it.1, 16).ok());
        let other_identity = (sender != &**cluster).then(|| epoch.unwrap_or(0));
        let timestamp = original_timestamp(batch, record.timestamp);
        let at = |after| Finding {
            start: offset,
            offset: after,
            target_next: record.offset + 1,
            other_identity,
            timestamp: None,
        };
        let gap = || serde_json::from_slice::<Gap>(record.value.as_deref()?).ok();
        Some(match header(record, GAP).filter(|_| is_marker_key(record.key.as_deref())) {
            None => Seen::Own(Finding { timestamp, ..at(offset + 1) }, offset + 1),
            Some(Gap::RECREATED) => Seen::Recreation(at(offset)),
            // Thinned records are still at the source, so their end would not be found again.
            Some(Gap::THINNED) => gap().map(|gap| Seen::Own(at(gap.to), gap.to))?,
            // From the start of a gap, the reader finds its end again.
            Some(_) => Seen::Own(at(offset), gap().map_or(offset, |gap| gap.to)),
        })
    }
}

/// Combines a record with the ones before it, whose positions may be higher.
fn later(before: Option<Finding>, record: Finding) -> Finding {
    let furthest = before.filter(|it| it.offset >= record.offset).unwrap_or(record);
    Finding { offset: furthest.offset, timestamp: furthest.timestamp, ..record }
}

/// Returns the last header of a name, because every hop appends its own.
fn header<'a>(record: &'a OwnedRecord, name: &str) -> Option<&'a str> {
    let found = record.headers.iter().rev().find(|(key, _)| key == name)?;
    std::str::from_utf8(found.1.as_deref()?).ok()
}
