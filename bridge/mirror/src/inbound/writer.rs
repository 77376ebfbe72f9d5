//! The gateway's side of a downward route: writes records and positions in one transaction.

use std::collections::{BTreeSet, HashSet};
use std::time::{Duration, Instant};

use weir_client::{
    Client, NewTopic, ProduceTimes, Result, ToPartition, Topic, Transaction, TransactionalId,
};
use weir_net::runtime::{self, wall_ms};
use weir_protocol::batch::{Builder, Record};
use weir_protocol::small::SmallMap;

use super::positions::{self, InboundPositions, TopicOffsets};
use crate::context::RouteContext;
use crate::origin::RecordHeader;
use crate::settings::Route;

/// Maximum time that a transaction left open by a crash blocks consumers, if nothing fences it.
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(60);

const REPEAT_FOR: Duration = Duration::from_secs(5);

/// Batches are written when they reach this size.
const BATCH_BYTES: usize = 256 << 10;

/// The most that the lengths and deltas of a record, or of one header, add to its size.
const RECORD_OVERHEAD_BYTES: usize = 40;
const HEADER_OVERHEAD_BYTES: usize = 10;

/// The limits of a local topic.
#[derive(Clone, Copy, Debug)]
pub(super) struct TopicLimits {
    partitions: usize,
    batch_bytes: usize,
    needs_keys: bool,
    before_ms: i64,
    after_ms: i64,
}

/// A fenced producer and the positions that it has committed. Drop it after any error: the next one
/// aborts its transaction and reads back what was committed.
pub(super) struct LocalWriter {
    local: Client,
    route: String,
    replication_factor: i16,
    id: String,
    transaction: Transaction,
    committed: InboundPositions,
    /// Whether the gateway had no position at all, as on a new card.
    was_empty: bool,
    /// The topics whose progress in `committed` waits for the next commit.
    deferred: BTreeSet<String>,
    committed_at: Instant,
    limits: SmallMap<String, TopicLimits>,
    /// The partitions in the open transaction.
    added: HashSet<(String, i32)>,
    /// Records of one partition that have not been written yet.
    batch: Builder,
}

impl TopicLimits {
    /// Half the topic's range leaves time for the batch to be written.
    pub fn accepts_timestamp(&self, timestamp: i64, now_ms: i64) -> bool {
        let ahead = timestamp.saturating_sub(now_ms);
        (-(self.before_ms / 2)..=self.after_ms / 2).contains(&ahead)
    }
}

impl LocalWriter {
    /// Fences the route's earlier producers, on whichever gateway they run.
    pub async fn open(context: &RouteContext) -> Result<LocalWriter> {
        let (local, route) = (context.local(), context.settings());
        let id = transactional_id(route);
        let transactional = TransactionalId { id: id.clone(), timeout: TRANSACTION_TIMEOUT };
        let transaction = Transaction::start(local.clone(), &transactional).await?;
        create_or_grow(local, &NewTopic::compacted(positions::TOPIC)).await?;
        let mut committed = InboundPositions::read(local, &route.name).await?;
        committed.ignore(&|name, topic| context.other(name, topic).is_some());
        Ok(LocalWriter {
            was_empty: committed == InboundPositions::default(),
            committed,
            deferred: BTreeSet::new(),
            committed_at: runtime::now(),
            local: local.clone(),
            route: route.name.clone(),
            replication_factor: route.replication_factor,
            id,
            transaction,
            limits: SmallMap::new(),
            added: HashSet::new(),
            batch: Builder::new(),
        })
    }

    pub fn committed(&self) -> &InboundPositions {
        &self.committed
    }

    pub fn was_empty(&self) -> bool {
        self.was_empty
    }

    /// The time since the last commit.
    pub fn idle_for(&self) -> Duration {
        runtime::elapsed(self.committed_at)
    }

    /// Changes a topic's progress in a way that a restart would find again.
    pub fn remember(&mut self, topic: &str, progress: TopicOffsets) {
        self.committed.topics.insert(topic.into(), progress);
    }

    /// Changes a topic's progress, and stores it with the next commit.
    pub fn defer(&mut self, topic: &str, progress: TopicOffsets) {
        self.remember(topic, progress);
        self.deferred.insert(topic.into());
    }

    /// Continues where another route has left a topic, if that was after this one.
    pub fn inherit(&mut self, topic: &Topic, local: &str) {
        if let Some(progress) = self.committed.inherit(topic, local) {
            self.defer(&topic.name, progress);
        }
    }

    pub fn is_in_transaction(&self) -> bool {
        !self.added.is_empty() || !self.batch.is_empty()
    }

    /// Makes sure that a local topic has at least as many partitions as its source.
    pub async fn prepare(&mut self, name: &str, source: &Topic) -> Result<TopicLimits> {
        let partitions = source.partitions.len();
        if let Some(limits) = self.limits.get(name).filter(|it| it.partitions >= partitions) {
            return Ok(*limits);
        }
        let topic = NewTopic::new(name, partitions as i32, &[]);
        let topic = NewTopic { replication_factor: self.replication_factor, ..topic };
        create_or_grow(&self.local, &topic).await?;
        let config = async |key| self.local.topic_config(name, key).await;
        let number = |value: Option<String>| value.and_then(|it| it.parse::<i64>().ok());
        let batch_bytes = number(config("max.message.bytes").await?).unwrap_or(i32::MAX.into());
        let limits = TopicLimits {
            partitions,
            batch_bytes: batch_bytes as usize,
            needs_keys: config("cleanup.policy").await?.is_some_and(|it| it.contains("compact")),
            before_ms: number(config("message.timestamp.before.max.ms").await?).unwrap_or(i64::MAX),
            after_ms: number(config("message.timestamp.after.max.ms").await?).unwrap_or(i64::MAX),
        };
        self.limits.insert(name.into(), limits);
        Ok(limits)
    }

    /// Adds a record with a new timestamp and new headers to the transaction, or returns why the
    /// topic cannot store it. Call [`LocalWriter::flush`] before turning to another partition.
    pub async fn append(
        &mut self,
        to: (&str, i32),
        limits: TopicLimits,
        (timestamp, &Record { key, value, .. }): (i64, &Record<'_>),
        headers: &[RecordHeader<'_>],
    ) -> Result<Option<&'static str>> {
        if limits.needs_keys && key.is_none() {
            return Ok(Some("the local topic is compacted, which requires a key"));
        }
        let len = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
        let header = |(name, it): &RecordHeader| name.len() + len(*it) + HEADER_OVERHEAD_BYTES;
        let bytes = len(key) + len(value) + headers.iter().map(header).sum::<usize>();
        if self.batch.len() + bytes + RECORD_OVERHEAD_BYTES > limits.batch_bytes.min(BATCH_BYTES) {
            self.flush(to).await?;
        }
        let may_fit = len(key) + len(value) <= limits.batch_bytes;
        if may_fit {
            self.batch.push(timestamp, key, value, headers);
        }
        if !may_fit || self.batch.len() > limits.batch_bytes {
            self.batch = Builder::new();
            // The operator may raise the limit after seeing the warning.
            self.limits.remove(to.0);
            return Ok(Some("too large for max.message.bytes of the local topic"));
        }
        Ok(None)
    }

    /// Writes the appended records. They stay uncompressed, so that an upward route never passes
    /// them through without looking at their headers.
    pub async fn flush(&mut self, (topic, partition): (&str, i32)) -> Result<()> {
        if self.batch.is_empty() {
            return Ok(());
        }
        let key = (topic.to_string(), partition);
        if self.added.insert(key.clone())
            && let Some(rejected) = self.transaction.add(&[key], &self.id).await?.pop()
        {
            return Err(rejected.error);
        }
        let batch = std::mem::replace(&mut self.batch, Builder::new());
        let stamp = self.transaction.stamp(topic, partition, batch.records_count());
        let batch = batch.build(Some(stamp)).into();
        let batches = [ToPartition { topic: topic.into(), partition, batch }];
        let times = ProduceTimes { repeat_for: REPEAT_FOR, ..ProduceTimes::default() };
        self.transaction.produce(&batches, times).await.into_iter().try_for_each(|it| it.map(drop))
    }

    /// Commits the records together with the positions after them.
    pub async fn commit(&mut self, mut changes: InboundPositions) -> Result<()> {
        for topic in std::mem::take(&mut self.deferred) {
            let progress = self.committed.topics[&topic].clone();
            changes.topics.entry(topic).or_insert(progress);
        }
        if changes.is_empty() {
            return Ok(());
        }
        for (key, value) in changes.records(&self.route) {
            self.batch.push(wall_ms(), Some(key.as_bytes()), Some(&value), &[]);
            if self.batch.len() >= BATCH_BYTES {
                self.flush((positions::TOPIC, 0)).await?;
            }
        }
        self.flush((positions::TOPIC, 0)).await?;
        self.transaction.end(true).await?;
        self.added.clear();
        self.committed.merge(changes);
        self.committed_at = runtime::now();
        Ok(())
    }
}

/// Creates a topic, or adds the partitions that it lacks.
async fn create_or_grow(local: &Client, topic: &NewTopic) -> Result<()> {
    let found = local.find_or_create_topic(topic, &[]).await?;
    if found.partitions.len() < topic.partitions as usize {
        local.create_partitions(&topic.name, topic.partitions).await?;
    }
    Ok(())
}

/// The same on all gateways of the site.
pub(crate) fn transactional_id(route: &Route) -> String {
    format!("weir.down.{}", route.name)
}
