//! The source side of a route: fetches the next records of each partition and prepares them for the
//! target.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use weir_client::{Batch, Batches, Client, FetchFrom, FetchLimits, Fetched, Result};
use weir_net::runtime;
use weir_protocol::batch::Codec;
use weir_protocol::error::ErrorCode;
use weir_protocol::limit_reached;
use weir_protocol::types::TopicId;

use crate::context::RouteContext;
use crate::gap::{Gap, Thinned};
use crate::origin::Origin;
use crate::progress::{Key, Lane};
use crate::send::batch_set::{BatchSet, PartitionBatches};
use crate::send::link::Link;
use crate::send::rebatch::{Rebatcher, Room, Rules, Stop, TargetBatch, Workarounds};

/// Maximum time that one fetch waits for new records.
pub(crate) const IDLE_WAIT: Duration = Duration::from_secs(2);

/// Delay before an unreadable partition is retried. The other partitions continue meanwhile.
const BLOCKED_FOR: Duration = Duration::from_secs(30);

/// The delay while a leader moves or starts, or a topic is deleted. Retrying immediately would
/// spin.
const BLOCKED_BRIEFLY: Duration = Duration::from_millis(500);

/// A partition that cannot be read is reported after this time, which is longer than a failover.
const UNREADABLE_AFTER: Duration = Duration::from_secs(20);

/// The partitions that have batches in the batch set being read.
type Rebatchers = BTreeMap<Key, Rebatcher>;

/// A gap that starts at a partition's position.
pub(crate) struct Marker {
    pub key: Key,
    pub gap: Gap,
    pub thinned: Option<Thinned>,
}

/// The read state of a source partition.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReadPartition {
    pub key: Key,
    /// The next offset to read. The committed position catches up when a batch set is committed.
    pub position: i64,
    pub topic_id: TopicId,
    /// Whether the source compacts the topic, so that missing offsets do not indicate loss.
    pub compacted: bool,
    pub workarounds: Workarounds,
    pub blocked_until: Option<Instant>,
    pub error: Option<String>,
    /// Whether `error` comes from the target.
    pub is_rejected: bool,
    /// Start of the period in which every read has failed.
    pub failing_since: Option<Instant>,
    /// A gap to report before the first record, caused by a recreated topic or a restore.
    pub gap: Option<Gap>,
    /// The leader's epoch when the partition was added to the session.
    pub leader_epoch: i32,
    /// The leader epoch of the last batch that was read, and the offset after it.
    pub last_batch: Option<(i32, i64)>,
    /// The end of a backlog, or of the history before a restore (see [`super::rollback`]).
    pub end: i64,
}

/// The size limit of a batch set, and the times to wait for its records.
#[derive(Clone, Copy)]
pub(crate) struct ReadLimits<'a> {
    /// Bytes of source batches.
    pub bytes: usize,
    /// The wait for the first record.
    pub idle: Duration,
    /// The wait for more records after the first.
    pub linger: Duration,
    /// Ends the linger early.
    pub is_hurried: &'a dyn Fn() -> bool,
}

impl ReadLimits<'_> {
    /// Reads only the records that are already there.
    pub fn immediate(bytes: usize) -> Self {
        ReadLimits { bytes, idle: Duration::ZERO, linger: Duration::ZERO, is_hurried: &|| true }
    }
}

#[derive(Clone)]
pub(crate) struct Reader<'a> {
    route: &'a RouteContext,
    lane: Lane,
    /// The origin of all its records, without their topic and partition.
    origin: Origin,
    /// Provides the batch size limits.
    link: Link,
    /// The room in the batch set that is being read.
    room: Room,
    /// Whether the last read has stopped at a record that exceeds the route's share of memory.
    wants_oversized: bool,
    /// In fetch order, which rotates so that no partition starves another.
    pub partitions: Vec<ReadPartition>,
    /// Whether a fetch found a topic deleted or recreated, so that the session must rediscover
    /// topics.
    pub is_outdated: bool,
    /// A topic that is temporarily left out of fetches.
    pub held: Option<Arc<str>>,
}

impl<'a> Reader<'a> {
    /// Creates the live lane's reader, without partitions. `cluster` is the origin that it stamps
    /// on records.
    pub fn new(route: &'a RouteContext, link: Link, cluster: &str, target_cluster: &str) -> Self {
        Reader {
            route,
            lane: Lane::Live,
            origin: Origin {
                cluster: cluster.into(),
                target_cluster: target_cluster.into(),
                site: route.settings().site.as_deref().map(Into::into),
                is_shared: route.is_shared(),
                ..Origin::default()
            },
            link,
            room: Room::default(),
            wants_oversized: false,
            partitions: Vec::new(),
            is_outdated: false,
            held: None,
        }
    }

    /// Creates the backfill lane's reader for the same session, without partitions.
    pub fn for_backfill(&self) -> Reader<'a> {
        Reader { lane: Lane::Backfill, partitions: Vec::new(), ..self.clone() }
    }

    /// Reads the next batch set, which is empty if no record came in time. Cancel safe: positions
    /// move only when it returns.
    pub async fn next_batch_set(&mut self, limits: ReadLimits<'_>) -> Result<BatchSet> {
        let memory = self.route.memory();
        let limits = ReadLimits { bytes: limits.bytes.min(memory.set_bytes()), ..limits };
        let wants_oversized = std::mem::take(&mut self.wants_oversized);
        let permit = if wants_oversized { memory.oversized().await } else { None };
        self.room = Room::new(memory.set_bytes(), permit.is_some());
        let mut open = Rebatchers::new();
        self.take_found_gaps(&mut open);
        let mut read = 0;
        let mut deadline: Option<Instant> = None;
        while read < limits.bytes {
            let wait = match deadline {
                None if open.is_empty() => limits.idle,
                Some(deadline) if !(limits.is_hurried)() => {
                    deadline.saturating_duration_since(runtime::now()).min(IDLE_WAIT)
                }
                _ => Duration::ZERO,
            };
            let left = limits.bytes - read;
            let min_bytes = if deadline.is_some() { left } else { 1 };
            let taken = self.fetch_into(&mut open, left, min_bytes, wait).await?;
            read += taken;
            if self.room.is_full() || self.wants_oversized || permit.is_some() {
                break;
            }
            // Stop by the deadline, because under a steady stream no fetch is ever empty.
            if taken == 0 && deadline.is_none() || deadline.is_some() && wait.is_zero() {
                break;
            }
            // Records that the target rejected have waited already.
            let again = self.partitions.iter().any(|p| p.workarounds.is_pending(p.position));
            let linger = if again { Duration::ZERO } else { limits.linger };
            deadline.get_or_insert(runtime::now() + linger);
        }
        // A fetch returns only complete batches, so it falls a little short of the limit.
        let is_full = read >= limits.bytes / 4 * 3 || self.room.is_full();
        let _oversized = permit.filter(|_| self.room.has_oversized());
        Ok(BatchSet { is_full, _oversized, ..self.seal(open) })
    }

    /// Builds a batch set of gap markers, and moves the positions past their gaps.
    pub fn marker_batch_set(&mut self, markers: Vec<Marker>) -> BatchSet {
        let mut open = Rebatchers::new();
        self.take_found_gaps(&mut open);
        for Marker { key, gap, thinned } in markers {
            let Some(index) = self.partitions.iter().position(|p| p.key == key) else { continue };
            self.open(&mut open, index).mark(&gap, thinned.as_ref(), gap.to);
        }
        self.seal(open)
    }

    /// Fetches once, and returns the number of bytes received.
    async fn fetch_into(
        &mut self,
        open: &mut Rebatchers,
        bytes: usize,
        min_bytes: usize,
        max_wait: Duration,
    ) -> Result<usize> {
        let (mut from, now) = (Vec::new(), runtime::now());
        for p in self.partitions.iter().filter(|p| self.held.as_ref() != Some(&p.key.0)) {
            let offset = open.get(&p.key).map_or(p.position, |rebatcher| rebatcher.position);
            if offset < p.end && p.blocked_until.is_none_or(|until| until <= now) {
                from.push(FetchFrom::new(&p.key.0, p.key.1, offset));
            }
        }
        if from.is_empty() {
            runtime::sleep(max_wait.min(Duration::from_secs(1))).await;
            return Ok(0);
        }
        let limits = FetchLimits {
            max_wait,
            min_bytes: min_bytes.min(i32::MAX as usize) as i32,
            max_bytes: bytes as i32,
            partition_max_bytes: bytes as i32,
        };
        let mut read = 0;
        // Fetch by topic id, because a recreated topic has other records at these offsets.
        let mut ids = BTreeMap::new();
        ids.extend(self.partitions.iter().map(|p| (p.key.0.to_string(), p.topic_id)));
        for fetched in self.route.local().fetch_by_id(&ids, &from, limits).await? {
            if !fetched.records.is_empty() {
                read += fetched.records.len();
                self.route.handle().update(|status| status.note_fetched(&fetched));
            }
            if !self.room.is_full() {
                self.handle_response(open, fetched).await?;
            }
        }
        self.partitions.rotate_left(1);
        Ok(read)
    }

    async fn handle_response(&mut self, open: &mut Rebatchers, fetched: Fetched) -> Result<()> {
        let is_it = |p: &ReadPartition| *p.key.0 == *fetched.topic && p.key.1 == fetched.partition;
        let Some(index) = self.partitions.iter().position(is_it) else { return Ok(()) };
        match fetched.error_code {
            ErrorCode::NONE => {}
            ErrorCode::OFFSET_OUT_OF_RANGE => return self.out_of_range(open, index).await,
            ErrorCode::UNKNOWN_TOPIC_ID | ErrorCode::INCONSISTENT_TOPIC_ID => {
                self.is_outdated = true;
                self.partitions[index].block("its topic was deleted", BLOCKED_BRIEFLY);
                return Ok(());
            }
            code => {
                let time = if code.is_retriable() { BLOCKED_BRIEFLY } else { BLOCKED_FOR };
                self.partitions[index].block(code.name(), time);
                return Ok(());
            }
        }
        let partition = &mut self.partitions[index];
        (partition.error, partition.is_rejected) = (None, false);
        let failure = match fetched.records.is_empty() {
            true => None,
            false => self.add_batches(open, index, &fetched).await,
        };
        match failure {
            Some((reason, time)) => self.partitions[index].block(&reason, time),
            None => self.partitions[index].failing_since = None,
        }
        Ok(())
    }

    /// Adds the batches that fit the room. Returns the reason and the time for which the partition
    /// must be blocked, if any.
    async fn add_batches(
        &mut self,
        open: &mut Rebatchers,
        index: usize,
        fetched: &Fetched,
    ) -> Option<(String, Duration)> {
        let route = self.route;
        let rebatcher = self.open(open, index);
        rebatcher.room = self.room.enter(rebatcher.held_bytes());
        let (partition, mut failure) = (&mut self.partitions[index], None);
        for batch in Batches::new(fetched) {
            let (header, records) = match batch {
                Ok(Batch::Data(header, batch)) => (header, Some(batch)),
                Ok(Batch::Skipped(header)) => (header, None),
                Err(error) => {
                    let (topic, number) = &partition.key;
                    log::error!("mirror: {error}; retrying {topic}-{number}");
                    failure = Some((error.to_string(), BLOCKED_FOR));
                    break;
                }
            };
            if header.base_offset.0 > rebatcher.position && !partition.compacted {
                // The policy may have changed since the session began.
                partition.compacted = may_have_holes(route.local(), &partition.key.0).await;
            }
            if partition.compacted {
                rebatcher.allow_holes();
            }
            if header.base_offset.0 >= partition.end {
                rebatcher.skip(&header);
                break;
            }
            let is_compressed = header.codec() != Some(Codec::None);
            let _permit = if is_compressed { Some(route.memory().unpacking().await) } else { None };
            match records {
                Some(batch) => rebatcher.batch(&header, &batch),
                None => rebatcher.skip(&header),
            }
            let is_stopped = rebatcher.room.stop().is_some();
            let end = if is_stopped { rebatcher.position } else { header.last_offset().0 + 1 };
            if end > header.base_offset.0 {
                let epoch = Some(header.partition_leader_epoch).filter(|epoch| *epoch >= 0);
                partition.last_batch = epoch.map(|epoch| (epoch, end));
            }
            if is_stopped || rebatcher.room.is_full() {
                break;
            }
        }
        self.room = rebatcher.room.leave(rebatcher.held_bytes());
        self.wants_oversized |= self.room.stop() == Some(Stop::Oversized);
        if self.room.stop() != Some(Stop::OutOfMemory) {
            return failure;
        }
        if partition.failing_since.is_none() {
            let (topic, number) = &partition.key;
            limit_reached!("mirror: no memory to unpack a batch of {topic}-{number}; retrying");
        }
        Some(("there is not enough memory to unpack its next batch".into(), IDLE_WAIT))
    }

    /// Handles a position outside the source's log: writes a gap marker and resumes inside the log.
    async fn out_of_range(&mut self, open: &mut Rebatchers, index: usize) -> Result<()> {
        let (topic, number) = self.partitions[index].key.clone();
        let Range { start, end } = self.route.local().log_range(&topic, number).await?;
        let named = self.partitions[index].topic_id != TopicId::NONE;
        let limit = self.partitions[index].end;
        let rebatcher = self.open(open, index);
        let from = rebatcher.position;
        if from < start {
            rebatcher.gap(&Gap { from, to: start.min(limit), reason: Gap::TRIMMED.into() });
        } else if from > end && self.lane == Lane::Backfill {
            rebatcher.gap(&Gap { from, to: limit, reason: Gap::RECREATED.into() });
        } else if from > end && named {
            // The topic was truncated: the target has the lost records, and new ones reuse their
            // offsets.
            rebatcher.mark(&Gap { from: end, to: from, reason: Gap::TRUNCATED.into() }, None, end);
        } else if from > end {
            // Without topic ids, truncation looks like recreation. Prefer duplicates to loss.
            let gap = Gap { from: start, to: from, reason: Gap::RECREATED.into() };
            rebatcher.mark(&gap, None, start);
        }
        let resume = rebatcher.position;
        log::warn!(
            "mirror: {topic}-{number}: the mirror's offset {from} is outside the local log \
             ({start} to {end}), as after retention or a restore; resuming at offset {resume}"
        );
        Ok(())
    }

    /// Rewinds a partition to `position`. With `wait`, also blocks it for that reason and duration.
    pub fn rewind(
        &mut self,
        key: &Key,
        position: i64,
        workarounds: Workarounds,
        wait: Option<(String, Duration)>,
    ) {
        let partition = self.partitions.iter_mut().find(|partition| partition.key == *key);
        let Some(partition) = partition else { return };
        (partition.position, partition.workarounds) = (position, workarounds);
        if let Some((reason, time)) = wait {
            partition.blocked_until = Some(runtime::now() + time);
            (partition.error, partition.is_rejected) = (Some(reason), true);
        }
    }

    /// Takes back the gap of a batch set whose marker has not arrived.
    pub fn mark_again(&mut self, key: &Key, gap: Gap) {
        if let Some(partition) = self.partitions.iter_mut().find(|it| it.key == *key) {
            partition.gap = Some(gap);
        }
    }

    /// Whether every partition has been read up to its `end` or is rejected by the target.
    pub fn is_at_end(&self) -> bool {
        self.partitions.iter().all(|p| p.position >= p.end || p.is_stuck())
    }

    /// Whether the target rejects every partition.
    pub fn is_stuck(&self) -> bool {
        self.partitions.iter().all(ReadPartition::is_stuck)
    }

    fn take_found_gaps(&mut self, open: &mut Rebatchers) {
        for index in 0..self.partitions.len() {
            if self.partitions[index].gap.is_some() && !self.partitions[index].is_stuck() {
                self.open(open, index);
            }
        }
    }

    fn open<'b>(&self, open: &'b mut Rebatchers, index: usize) -> &'b mut Rebatcher {
        let partition = &self.partitions[index];
        open.entry(partition.key.clone()).or_insert_with(|| {
            let target_topic = self.lane.topic(&self.route.target_name(&partition.key.0));
            let rules = Rules {
                batch_bytes: self.link.batch_bytes(&target_topic),
                sends_original: self.route.settings().send_original,
                end: partition.end,
                unsupported_codecs: self.link.unsupported_codecs(),
                dense: !partition.compacted,
                workarounds: partition.workarounds.clone(),
            };
            let mut new = Rebatcher::new(self.origin(&partition.key), rules, partition.position);
            partition.gap.iter().for_each(|gap| new.mark(gap, None, partition.position));
            new
        })
    }

    pub fn origin(&self, key: &Key) -> Origin {
        Origin { topic: key.0.clone(), partition: key.1, ..self.origin.clone() }
    }

    /// Closes the open batches, and moves the positions past them.
    fn seal(&mut self, open: Rebatchers) -> BatchSet {
        let mut batch_set = BatchSet { lane: self.lane, ..BatchSet::default() };
        for (key, mut rebatcher) in open {
            rebatcher.close();
            let partition = self.partitions.iter_mut().find(|p| p.key == key);
            let Some(partition) = partition else { continue };
            if rebatcher.batches.is_empty() && rebatcher.position == partition.position {
                continue;
            }
            partition.position = rebatcher.position;
            batch_set.bytes += rebatcher.batches.iter().map(TargetBatch::link_bytes).sum::<usize>();
            self.route.handle().update(|status| status.schema_ids.add_all(&rebatcher.schema_ids));
            let last_batch = partition.last_batch.filter(|(_, end)| *end == rebatcher.position);
            batch_set.parts.push(PartitionBatches {
                key,
                gap: partition.gap.take(),
                next: rebatcher.position,
                epoch: last_batch.map(|(epoch, _)| epoch),
                loops: rebatcher.loops,
                batches: rebatcher.batches,
            });
        }
        batch_set
    }
}

/// Whether missing offsets may be due to compaction. A source that does not report its cleanup
/// policy is assumed to compact, which avoids false alarms. With any other policy, a hole is a loss
/// unless the source confirms earlier compaction.
pub(crate) async fn may_have_holes(source: &Client, topic: &str) -> bool {
    source.is_compacted(topic).await.unwrap_or(true)
        || source.was_compacted(topic).await.unwrap_or(false)
}

impl ReadPartition {
    pub fn is_stuck(&self) -> bool {
        self.is_rejected && self.blocked_until.is_some_and(|until| until > runtime::now())
    }

    pub fn is_unreadable(&self) -> bool {
        self.failing_since.is_some_and(|since| runtime::elapsed(since) >= UNREADABLE_AFTER)
    }

    fn block(&mut self, reason: &str, time: Duration) {
        self.failing_since.get_or_insert_with(runtime::now);
        self.blocked_until = Some(runtime::now() + time);
        (self.error, self.is_rejected) = (Some(format!("cannot be read: {reason}")), false);
    }
}
