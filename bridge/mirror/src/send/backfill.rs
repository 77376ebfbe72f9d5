//! `order = "live-first"`: lets new records overtake a backlog, and sends that backlog afterwards.
//!
//! Both lanes share the route's producer, and a partition has one committed position that covers
//! both ([`super::progress`]). So fencing, restores and copied cards work as they do for one lane.
//! The lanes alternate, and a backfill transaction is kept short because new records wait for it.
//!
//! A jump is saved at the site before any later record is sent. Otherwise a position that is later
//! recovered from the target's records would hide the backlog.

use std::time::{Duration, Instant};

use weir_client::{Edge, LATEST, Topic};
use weir_net::runtime;
use weir_protocol::types::TopicId;

use crate::position::Format;
use crate::progress::{Key, Lane};
use crate::resume::partitioning::ranges_fit;
use crate::resume::topics::ensure_target;
use crate::send::batch_set::BatchSet;
use crate::send::pipeline::Pipeline;
use crate::send::reader::{ReadLimits, ReadPartition, Reader};
use crate::session_end::{SessionEnd, concerns_topic};
use crate::settings::{Order, TRANSACTION_BYTES_MIN};
use crate::status::backlog::{mirrored_topics, offsets, sizes};
use crate::store::ids_differ;

/// A smaller backlog crosses even a slow link in seconds, and stays in order.
const BACKLOG_BYTES_MIN: i64 = 64 << 10;

/// Amount of the newest records that stays in the live lane. It covers the records written between
/// the link's return and the route's next attempt.
const NEWEST_BYTES: i64 = 32 << 10;

/// Assumed record size, if the source does not report the size of a partition.
const RECORD_BYTES: i64 = 100;

/// Size of a lane's first batch set, while the link's speed is unknown.
const FIRST_BATCH_SET_BYTES: usize = 64 << 10;

/// Target duration of a transaction in either lane.
const TRANSACTION_TIME: Duration = Duration::from_millis(1_500);

/// Time that the live lane may lag before it jumps again. The wait grows with the number of backlog
/// ranges, so that a permanently slow link does not exhaust them.
const BEHIND_FOR: Duration = Duration::from_secs(2);

/// The state of the backfill lane in one session.
pub(crate) struct Backfilling<'a> {
    reader: Reader<'a>,
    live_bytes: usize,
    backfill_bytes: usize,
    /// Duration of the fastest transaction so far, which is mostly round trips.
    quickest: Duration,
    /// Start of the period in which every batch set of the live lane has been full.
    behind_since: Option<Instant>,
}

impl<'a> Backfilling<'a> {
    pub fn new(live: &Reader<'a>) -> Backfilling<'a> {
        Backfilling {
            reader: live.for_backfill(),
            live_bytes: FIRST_BATCH_SET_BYTES,
            backfill_bytes: FIRST_BATCH_SET_BYTES,
            quickest: Duration::MAX,
            behind_since: None,
        }
    }

    /// Adjusts a lane's size limit after one of its batch sets was committed.
    pub fn arrived(&mut self, batch_set: &BatchSet, took: Duration, bytes_max: usize) {
        self.quickest = self.quickest.min(took);
        let wanted = TRANSACTION_TIME.max(self.quickest * 2);
        let speed = wanted.div_duration_f64(took.max(Duration::from_millis(1)));
        let bytes = match batch_set.lane {
            Lane::Live => &mut self.live_bytes,
            Lane::Backfill => &mut self.backfill_bytes,
        };
        let (factor, least) = match batch_set.is_full {
            true => (speed.clamp(0.25, 2.0), TRANSACTION_BYTES_MIN),
            // The link may have become slower since it was last busy.
            false => (0.75, FIRST_BATCH_SET_BYTES.min(*bytes)),
        };
        *bytes = ((*bytes as f64 * factor) as usize).max(least).min(bytes_max);
        if batch_set.lane == Lane::Live {
            let since = self.behind_since.unwrap_or_else(|| runtime::now() - took);
            self.behind_since = batch_set.is_full.then_some(since);
        }
    }

    pub fn reader(&self) -> &Reader<'a> {
        &self.reader
    }

    pub fn reader_mut(&mut self) -> &mut Reader<'a> {
        &mut self.reader
    }

    /// Reads the next batch set of the backfill lane, without waiting.
    pub async fn read(&mut self, pipeline: &mut Pipeline<'_>) -> Result<BatchSet, SessionEnd> {
        let bytes_max = pipeline.route.settings().transaction_bytes;
        let (reader, written) = (&mut self.reader, &pipeline.writer.written);
        let oldest = |key: &Key| written.get(key)?.position.progress.backlog.first().cloned();
        for live in pipeline.reader.partitions.iter().filter(|live| oldest(&live.key).is_some()) {
            if reader.partitions.iter().all(|known| known.key != live.key) {
                let workarounds = pipeline.rejections.get(Lane::Backfill, &live.key);
                reader.partitions.push(ReadPartition { workarounds, gap: None, ..live.clone() });
            }
        }
        reader.partitions.retain_mut(|partition| {
            let Some(range) = oldest(&partition.key) else { return false };
            (partition.position, partition.end) = (range.start, range.end);
            true
        });
        let limits = ReadLimits::immediate(self.backfill_bytes.min(bytes_max));
        let batch_set = reader.next_batch_set(limits).await;
        pipeline.reader.is_outdated |= std::mem::take(&mut reader.is_outdated);
        batch_set.map_err(SessionEnd::Source)
    }

    /// Whether the live lane has lagged for long enough to jump again.
    pub fn is_overtaking_due(&self, pipeline: &Pipeline<'_>) -> bool {
        let written = pipeline.writer.written.values();
        let ranges = written.map(|it| it.position.progress.backlog.len() as u32).max().unwrap_or(0);
        let since = self.behind_since.filter(|_| may_overtake(pipeline));
        since.is_some_and(|since| runtime::elapsed(since) >= BEHIND_FOR * (1 + ranges * ranges))
    }

    /// Size limit of the live lane's next batch set, if new records may overtake a backlog.
    pub fn live_bytes(&self, pipeline: &Pipeline<'_>) -> Option<usize> {
        may_overtake(pipeline)
            .then(|| self.live_bytes.min(pipeline.route.settings().transaction_bytes))
    }

    /// Moves the live lane to the newest records, if the backlog is large. Call it between batch
    /// sets.
    pub async fn overtake(&mut self, pipeline: &mut Pipeline<'_>) -> Result<(), SessionEnd> {
        self.behind_since = None;
        if !may_overtake(pipeline) || pipeline.route.store().is_unwritable() {
            return Ok(());
        }
        let source = pipeline.route.local();
        let cluster = source.cluster(None).await.map_err(SessionEnd::Source)?;
        let topics = mirrored_topics(pipeline.route.filter(), cluster);
        let ends = offsets(source, &topics, Edge::Stable).await;
        let starts = offsets(source, &topics, Edge::Start).await;
        let sizes = sizes(source, &topics).await;
        let mut waiting = Vec::new();
        for (key, written) in &pipeline.writer.written {
            let name = (key.0.to_string(), key.1);
            let (Some(start), Some(end)) = (starts.get(&name), ends.get(&name)) else { continue };
            let count = end - written.position.progress.position.max(*start);
            let record_bytes =
                sizes.get(&name).map_or(RECORD_BYTES, |size| (size / (end - start).max(1)).max(1));
            let ranges = pipeline.route.store().topic(&key.0).map(|it| it.backfilled.partitions);
            let ranges = ranges.and_then(|mut all| all.remove(&key.1)).unwrap_or_default();
            if count > 0 && ranges.allows_jump(written.position.progress.position) {
                waiting.push((key.clone(), *end, count, record_bytes));
            }
        }
        if waiting.iter().map(|(.., count, bytes)| count * bytes).sum::<i64>() < BACKLOG_BYTES_MIN {
            return Ok(());
        }
        let share = NEWEST_BYTES / waiting.len() as i64;
        for topic in &topics {
            // A backlog must not be mixed with the records of another topic.
            let backfill = Lane::Backfill.topic(&topic.name);
            let jumps = waiting.iter().filter(|(key, ..)| *key.0 == *topic.name);
            let jumps = jumps.filter_map(|(key, end, count, bytes)| {
                let newest = (share / bytes).max(1);
                (*count > newest).then(|| (key.clone(), end - newest))
            });
            let jumps: Vec<(Key, i64)> = jumps.collect();
            let is_free = topics.iter().all(|other| other.name != backfill)
                && ranges_fit(pipeline, topic, jumps.len());
            if !jumps.is_empty()
                && is_free
                && let Some(id) = ensure_backfill(pipeline, topic).await?
            {
                jump(pipeline, (topic, id), jumps).await?;
            }
        }
        Ok(())
    }
}

pub(crate) fn may_overtake(pipeline: &Pipeline<'_>) -> bool {
    pipeline.route.settings().order == Order::LiveFirst
        && pipeline.writer.format == Format::Two
        && pipeline.rollback.is_none()
}

async fn jump(
    pipeline: &mut Pipeline<'_>,
    (topic, backfill_id): (&Topic, TopicId),
    jumps: Vec<(Key, i64)>,
) -> Result<(), SessionEnd> {
    let Some(before) = pipeline.route.store().topic(&topic.name) else { return Ok(()) };
    if before.has_backfilled() && ids_differ(before.backfilled.target_id, backfill_id) {
        // The next session fills the new topic first.
        return Err(SessionEnd::Again);
    }
    let name = Lane::Backfill.topic(&pipeline.route.target_name(&topic.name));
    let query = |(key, _): &(Key, i64)| (name.clone(), before.placement.partition(key.1), LATEST);
    let mut queries: Vec<_> = jumps.iter().map(query).collect();
    // In a shared topic, all of them go to the same partition.
    queries.dedup();
    let target_ends = match pipeline.route.remote().list_offsets(&queries).await {
        Err(error) if concerns_topic(&error) => return Ok(()),
        found => found.map_err(SessionEnd::Target)?,
    };
    let (mut record, mut moved) = (before.clone(), Vec::new());
    for ((key, position), target_end) in jumps.into_iter().zip(target_ends.iter().cycle()) {
        let mut progress = pipeline.writer.written[&key].position.progress.clone();
        if progress.backlog.is_empty() {
            record.backfills.entry(key.1).or_default().target_start = target_end.offset;
        }
        progress.overtake(position);
        record.set_progress(key.1, &progress);
        record.backfilled.target_id = backfill_id;
        record.backfilled.partitions.entry(key.1).or_default().add(&progress.backlog);
        moved.push((key, progress));
    }
    pipeline.route.store().set_topic(&topic.name, record);
    if !pipeline.route.save().await {
        pipeline.route.store().set_topic(&topic.name, before);
        return Ok(());
    }
    let count: i64 = moved.iter().map(|(_, progress)| progress.backlog_count()).sum();
    let route = pipeline.route.name();
    log::info!("mirror {route}: sending new records first; {count} older ones go to {name}");
    for (key, progress) in moved {
        let workarounds = pipeline.rejections.get(Lane::Live, &key);
        pipeline.reader.rewind(&key, progress.position, workarounds, None);
        if let Some(written) = pipeline.writer.written.get_mut(&key) {
            (written.position.progress, written.position.epoch) = (progress, None);
        }
    }
    Ok(())
}

/// Creates a topic's backfill topic if it is missing. Returns its id if the target has it.
pub(crate) async fn ensure_backfill(
    pipeline: &Pipeline<'_>,
    topic: &Topic,
) -> Result<Option<TopicId>, SessionEnd> {
    match ensure_target(pipeline, topic, Lane::Backfill).await {
        Ok(target) => Ok(Some(target.id)),
        Err(error) if concerns_topic(&error) => {
            let reason = format!("{error}; new records of {} cannot go first", topic.name);
            log::warn!("mirror {}: {reason}", pipeline.route.name());
            pipeline.route.handle().set_error(reason);
            Ok(None)
        }
        Err(error) => Err(SessionEnd::Target(error)),
    }
}
