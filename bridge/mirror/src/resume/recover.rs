//! Recovers an expired position from the records on the target.
//!
//! Kafka deletes offsets that have not been committed for seven days (`offsets.retention.minutes`),
//! which happens when the link is down for a week. The records remain, and repacked ones carry
//! their source offset. Pass-through batches do not, so everything after the last repacked record
//! is sent again, and a message is logged.
//!
//! In a shared topic, other sites bury those records. So the site saves where they are before it
//! commits them ([`crate::placement::Placement::unconfirmed`]), and only that range is searched.

use std::ops::Range;
use std::time::Duration;

use weir_client::{
    Client, Error, ErrorKind, FetchFrom, FetchLimits, OwnedRecord, RecordCursor, Result,
};
use weir_net::runtime;

use crate::context::RouteContext;
use crate::gap::{GAP, Gap, is_marker_key};
use crate::origin::{HEADER_CLUSTER, HEADER_OFFSET, HEADER_PARTITION, HEADER_TOPIC, Origin};
use crate::progress::{Key, Lane};
use crate::send::pipeline::Pipeline;
use crate::status::backlog::log_range;
use crate::store::TopicRecord;

/// A partition is searched backwards from its end, in at most `STEPS` steps of `STEP_OFFSETS`.
const STEPS: i64 = 20;
pub(crate) const STEP_OFFSETS: i64 = 1_000;
const SEARCH_OFFSETS: i64 = STEPS * STEP_OFFSETS;

/// Maximum wait for other sites' open transactions, which hide the records after them.
const STABLE_WITHIN: Duration = Duration::from_secs(30);

/// A topic at the target, and a partition of it.
type Partition<'a> = (&'a str, i32);

/// A source partition, and the values of `weir.cluster` that count as this site's.
type Origins<'a> = (&'a Origin, &'a dyn Fn(&str) -> bool);

/// Searches a lane's topic, from an offset on, for the position after the route's last record.
pub(crate) async fn recover_position(
    pipeline: &Pipeline<'_>,
    key: &Key,
    lane: Lane,
    from: i64,
) -> Result<Option<i64>> {
    let (target, origin) = (pipeline.route.remote(), pipeline.reader.origin(key));
    let TopicRecord { placement, carrier, .. } =
        pipeline.route.store().topic(&key.0).unwrap_or_default();
    // Another route may have sent the last records.
    let inherited = Some(&*carrier.origin).filter(|_| carrier.route != pipeline.route.name());
    let origin = (&origin, &(|it: &str| it == &*origin.cluster || Some(it) == inherited) as _);
    let topic = lane.topic(&pipeline.route.target_name(&key.0));
    let at = (topic.as_str(), placement.partition(key.1));
    if placement.shared.is_none() {
        let Range { start, end } = log_range(target, at).await?;
        return search(target, at, origin, start.max(from).max(end - SEARCH_OFFSETS)..end).await;
    }
    let mut within = placement.unconfirmed[lane as usize].clone();
    within.start = within.start.max(from);
    if pipeline.rollback.is_some() {
        // The range is as old as the backup, and later records follow it.
        within.end += SEARCH_OFFSETS;
    }
    if within.is_empty() {
        return Ok(None);
    }
    // Wait for the transactions of other sites that hide part of the range.
    let (started, mut stable) = (runtime::now(), log_range(target, at).await?);
    let from = [FetchFrom::new(at.0, at.1, stable.end)];
    let limits =
        FetchLimits { max_wait: Duration::ZERO, partition_max_bytes: 1, ..FetchLimits::default() };
    let fetched = target.fetch(&from, limits).await?;
    let end = fetched.first().map_or(stable.end, |it| it.high_watermark.max(stable.end));
    let end = end.min(within.end);
    while stable.end < end {
        if runtime::elapsed(started) > STABLE_WITHIN {
            let context = format!("an open transaction hides the end of {}-{}", at.0, at.1);
            return Err(Error::new(ErrorKind::TimedOut, context));
        }
        runtime::sleep(Duration::from_secs(1)).await;
        stable = log_range(target, at).await?;
    }
    search(target, at, origin, within.start.max(stable.start)..end).await
}

/// Checks that the target still has the last record that it confirmed, before `target_next`. If
/// not, as after a restore, returns the position after the last record that it has, or 0.
pub(crate) async fn find_loss(
    pipeline: &Pipeline<'_>,
    key: &Key,
    at: Partition<'_>,
    target_next: i64,
) -> Result<Option<i64>> {
    let (target, origin) = (pipeline.route.remote(), pipeline.reader.origin(key));
    let range = log_range(target, at).await?;
    if target_next <= range.start || has_record(pipeline.route, &origin, at, target_next).await? {
        return Ok(None);
    }
    last_position(target, &origin, at, range).await.map(Some)
}

/// Returns the position after this site's last record near the end of a range, or 0.
pub(crate) async fn last_position(
    target: &Client,
    origin: &Origin,
    at: Partition<'_>,
    Range { start, end }: Range<i64>,
) -> Result<i64> {
    let origin: Origins = (origin, &|it| is_same_site(it, origin));
    Ok(search(target, at, origin, start.max(end - SEARCH_OFFSETS)..end).await?.unwrap_or(0))
}

/// Whether the target has a record of this site just before `target_next`.
pub(crate) async fn has_record(
    route: &RouteContext,
    origin: &Origin,
    at: Partition<'_>,
    target_next: i64,
) -> Result<bool> {
    let (target, last) = (route.remote(), target_next - 1);
    let origin: Origins = (origin, &|it| is_same_site(it, origin));
    let from = FetchFrom::new(at.0, at.1, last);
    let cursor = RecordCursor::fetch_with_retries(target, from, FetchLimits::immediate(1)).await?;
    let mut is_lost = cursor.is_out_of_range() || cursor.response().high_watermark <= last;
    for batch in cursor.take(1) {
        let batch = batch?;
        is_lost |= batch.header().base_offset.0 <= last && !batch.is_data();
        // A record without origin headers may have passed through.
        let is_foreign = |it: &OwnedRecord| {
            it.offset == last
                && it.headers.iter().any(|(name, _)| name == HEADER_OFFSET)
                && source_position_after(it, origin).is_none()
        };
        is_lost |= route.is_shared() && batch.open()?.decode(last)?.iter().any(is_foreign);
    }
    Ok(!is_lost)
}

/// A restore adds a suffix to the value of `weir.cluster`.
fn is_same_site(cluster: &str, origin: &Origin) -> bool {
    cluster.starts_with(origin.cluster.split('.').next().unwrap_or_default())
}

/// Returns the source position after the last record with this origin in a range of the target's
/// offsets.
async fn search(
    target: &Client,
    at: Partition<'_>,
    origin: Origins<'_>,
    Range { start, mut end }: Range<i64>,
) -> Result<Option<i64>> {
    while start < end {
        let from = (end - STEP_OFFSETS).max(start);
        let mut found = None;
        let visit = |record: &OwnedRecord| match source_position_after(record, origin) {
            Some(_) if starts_topic(record) => found = Some(0),
            position => found = position.max(found),
        };
        scan(target, at, from..end, visit).await?;
        if let Some(position) = found {
            log::warn!(
                "mirror: the target no longer has a committed position for {}-{}; recovered \
                 position {position} from its records",
                origin.0.topic,
                origin.0.partition
            );
            return Ok(Some(position));
        }
        end = from;
    }
    Ok(None)
}

/// Returns the position that a source topic had reached before it was recreated, according to the
/// target's records from `from` on. The search is bounded, so the result may be too low, never too
/// high.
pub(crate) async fn before_recreation(
    target: &Client,
    at: Partition<'_>,
    origin: &Origin,
    from: i64,
) -> Result<Option<i64>> {
    let range = log_range(target, at).await?;
    if from < range.start {
        // Retention may have deleted the marker, and the records after it are another topic's.
        return Ok(None);
    }
    let (mut found, mut is_over) = (None, false);
    let visit = |record: &OwnedRecord| {
        let origin = (origin, &(|it: &str| it == &*origin.cluster) as _);
        let Some(position) = source_position_after(record, origin).filter(|_| !is_over) else {
            return;
        };
        is_over = starts_topic(record);
        found = found.max(Some(position));
    };
    let end = range.end.min(from + SEARCH_OFFSETS);
    scan(target, at, from..end, visit).await?;
    Ok(found)
}

/// Whether a record is the gap marker after which the offsets of a recreated topic begin.
fn starts_topic(record: &OwnedRecord) -> bool {
    let is_reason = |value: &[u8]| value == Gap::RECREATED.as_bytes();
    is_marker_key(record.key.as_deref())
        && record.headers.iter().any(|it| it.0 == GAP && it.1.as_deref().is_some_and(is_reason))
}

/// Visits the committed records of a partition at the target.
async fn scan(
    target: &Client,
    (topic, partition): Partition<'_>,
    offsets: Range<i64>,
    mut visit: impl FnMut(&OwnedRecord),
) -> Result<()> {
    let mut offset = offsets.start;
    while offset < offsets.end {
        let from = FetchFrom::new(topic, partition, offset);
        let limits = FetchLimits { max_wait: Duration::ZERO, ..FetchLimits::default() };
        let Some(mut cursor) = RecordCursor::fetch(target, from, limits).await? else { break };
        for batch in cursor.by_ref() {
            let open = batch?.open()?;
            for record in open.unread() {
                visit(&open.owned(&record?));
            }
        }
        if cursor.offset() == offset {
            break;
        }
        offset = cursor.offset();
    }
    Ok(())
}

/// Returns the source position after a record, if the record has this origin.
fn source_position_after(record: &OwnedRecord, (origin, is_ours): Origins<'_>) -> Option<i64> {
    // Use the last header of each name, because every hop appends its own.
    let header = |name: &str| {
        let found = record.headers.iter().rev().find(|(key, _)| key == name)?;
        std::str::from_utf8(found.1.as_deref()?).ok()
    };
    let ours = is_ours(header(HEADER_CLUSTER)?)
        && header(HEADER_TOPIC)? == &*origin.topic
        && header(HEADER_PARTITION)?.parse() == Ok(origin.partition);
    let offset: i64 = header(HEADER_OFFSET)?.parse().ok()?;
    // Resume at the start of a marker's gap, from where the reader finds its end again.
    let marker = is_marker_key(record.key.as_deref()) && header(GAP).is_some();
    if marker && header(GAP) == Some(Gap::THINNED) {
        // Thinned records are still at the source, so their end would not be found again.
        let value: serde_json::Value = serde_json::from_slice(record.value.as_deref()?).ok()?;
        return value["to"].as_i64().filter(|_| ours);
    }
    ours.then_some(if marker { offset } else { offset + 1 })
}
