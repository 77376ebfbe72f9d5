//! The target side of a route: writes records and their source positions in one transaction.
//!
//! A partition that the target rejects does not block the others. Kafka aborts the whole
//! transaction, so the next one omits that partition, which gets separate transactions until one of
//! them is committed.
//!
//! ```text
//! outcome of a part   meaning                                       next
//! Committed           it arrived, with its source position
//! Rejected            the target will never accept this batch       read again and rebuilt
//! Later               the partition is temporarily unavailable      read again after a backoff
//! a general error     the link, the producer or the group failed    a new session
//! ```
//!
//! In every case, [`Writer::written`] reports the position at which reading resumes for each
//! partition. On a slow link the data is split over several transactions, so that an interruption
//! loses little work.

mod positions;
mod send;
mod slice;

use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use weir_client::{Client, Error, ErrorKind, PartitionError, Result, Transaction, TransactionalId};
use weir_net::{Backoff, runtime};
use weir_protocol::error::ErrorCode;
use weir_protocol::small::SmallMap;

use self::slice::Slice;
use crate::backoff;
use crate::position::group::decode_all;
use crate::position::{Format, Position, Positions};
use crate::progress::{Key, Lane};
use crate::send::batch_set::{BatchSet, PartitionBatches};
use crate::send::link::Link;
use crate::send::rejection::{BatchRejection, concerns_codec, concerns_size};
use crate::store::RouteStore;
use crate::usage::Account;

/// The state of a source partition on the target.
#[derive(Clone, Debug)]
pub(crate) struct Written {
    /// The topic of the live lane, under whose name the position is committed.
    pub target_topic: String,
    pub target_partitions: usize,
    pub position: Position,
}

impl Written {
    /// The partition of the target that receives a source partition.
    pub fn partition(&self, source: i32) -> i32 {
        self.position.shared.map_or(source, |shared| shared.index)
    }
}

/// The outcome of one partition's part of a batch set.
#[derive(Debug)]
pub(crate) enum Outcome {
    Committed,
    Rejected(BatchRejection),
    /// The partition is temporarily unavailable on the target.
    Later {
        error: Error,
        wait: Duration,
    },
}

/// Time for which a produce request is retried while a partition's leader moves or its replicas are
/// offline. A partition that has failed before gets only the time that the previous transaction
/// needs to complete.
const RETRY_FOR: Duration = Duration::from_secs(1);
const RETRY_FOR_FAILING: Duration = Duration::from_millis(200);

pub(crate) struct Writer {
    target: Client,
    /// `None` for a target without transactions.
    transaction: Option<Transaction>,
    /// The group that holds the positions.
    group: String,
    pub written: SmallMap<Key, Written>,
    /// The positions that the group has committed.
    stored: Positions,
    pub format: Format,
    /// The transaction timeout that the producer was initialized with.
    timeout: Duration,
    /// By source topic: the offsets that the open transaction has written in a shared topic.
    appended: Vec<(Arc<str>, Range<i64>)>,
    /// The lane of the batch set that is being sent.
    lane: Lane,
    /// The target's offsets after the last records that this session has sent.
    ends: HashMap<(Lane, Key), i64>,
    /// Partitions whose last attempt failed.
    failing: HashMap<(Lane, Key), Backoff>,
    /// Partitions whose marker for a [gap](PartitionBatches::gap) has not arrived. Their positions
    /// are not renewed, because a later session takes a position to follow the marker.
    unmarked: HashSet<Key>,
    /// By partition: a record on which the target closed the connection, and how often it did.
    closed_on: HashMap<Key, (i64, u32)>,
    link: Link,
    /// The monthly budget, which admits each transaction.
    account: Account,
    /// Saves the offsets of records in shared topics.
    store: RouteStore,
}

/// The reason why a partition's records were not committed.
#[derive(Clone, Debug)]
enum Reason {
    Batch { topic: String, rejection: BatchRejection },
    Partition(Error),
}

type Reasons = SmallMap<Key, Reason>;

impl Writer {
    /// Fences the route's previous producer, and then reads the committed positions. In this order,
    /// no other producer can move them afterwards.
    pub async fn start(
        target: Client,
        transactional: Option<&TransactionalId>,
        group: String,
        link: Link,
        account: Account,
        store: RouteStore,
    ) -> Result<(Writer, Positions)> {
        let transaction = match transactional {
            Some(id) => Some(Transaction::start(target.clone(), id).await?),
            None => None,
        };
        let committed = decode_all(&target.committed(&group, None, true).await?);
        let writer = Writer {
            target,
            transaction,
            group,
            written: SmallMap::new(),
            stored: committed.clone(),
            format: Format::One,
            timeout: transactional.map_or(Duration::ZERO, |id| id.timeout),
            appended: Vec::new(),
            lane: Lane::Live,
            closed_on: HashMap::new(),
            ends: HashMap::new(),
            failing: HashMap::new(),
            unmarked: HashSet::new(),
            link,
            account,
            store,
        };
        Ok((writer, committed))
    }

    /// Sends a batch set, and returns the outcome of each part in order. With `all`, unchanged
    /// positions are committed too, because a target expires offsets that are never renewed. After
    /// an error, the session must restart.
    pub async fn commit(&mut self, batch_set: &BatchSet, all: bool) -> Result<Vec<Outcome>> {
        self.lane = batch_set.lane;
        let with_gaps = batch_set.parts.iter().filter(|part| part.gap.is_some());
        self.unmarked.extend(with_gaps.map(|part| part.key.clone()));
        self.check_shared_topics(batch_set).await?;
        let (failing, healthy): (Vec<&PartitionBatches>, Vec<&PartitionBatches>) =
            batch_set.parts.iter().partition(|part| self.is_failing(&part.key));
        let is_renewed = |key: &Key| all && batch_set.parts.iter().all(|part| part.key != *key);
        let marked = self.written.keys().filter(|key| !self.owes_marker(key));
        let mut renewed: Vec<_> = marked.filter(|key| is_renewed(key)).cloned().collect();
        let mut rejected = Reasons::new();
        for (parts, retry_for) in [(healthy, RETRY_FOR), (failing, RETRY_FOR_FAILING)] {
            let mut left: Vec<_> =
                parts.iter().map(|part| Slice { part, from: 0, to: 0 }).collect();
            while !left.is_empty() || !renewed.is_empty() {
                let bytes_max = self.link.transaction_bytes().min(self.account.transfer_bytes());
                let bytes = Slice::fill(&mut left, bytes_max);
                let _permit = self.account.admit(bytes).await;
                let (mut reasons, opened) = (Reasons::new(), runtime::now());
                let attempt = self.attempt(&mut left, &renewed, retry_for, &mut reasons).await;
                let committed = attempt.inspect_err(|error| self.learn(error, bytes))?;
                if committed && self.transaction.is_some() {
                    self.link.transaction_arrived(bytes, runtime::elapsed(opened));
                }
                self.settle_markers(&left, committed, &reasons);
                left.retain_mut(|slice| {
                    !(reasons.contains_key(&slice.part.key) || committed && slice.is_done())
                });
                renewed.retain(|key| !committed && !reasons.contains_key(key));
                rejected.extend(reasons);
            }
        }
        let outcome = |part: &PartitionBatches| self.outcome(&part.key, rejected.get(&part.key));
        let outcomes = batch_set.parts.iter().map(outcome).collect();
        for (key, reason) in rejected.iter().filter(|(key, _)| is_renewed(key)) {
            if let Reason::Partition(error) = reason {
                log::warn!("mirror: cannot renew the position of {}-{}: {error}", key.0, key.1);
            }
        }
        Ok(outcomes)
    }

    /// The position that the group has committed for a source partition, under a target topic.
    pub fn committed(&self, target_topic: &str, partition: i32) -> Option<&Position> {
        self.stored.get(&(target_topic.into(), partition))
    }

    /// Whether the marker for a part's [gap](PartitionBatches::gap) has yet to arrive.
    pub fn owes_marker(&self, key: &Key) -> bool {
        self.unmarked.contains(key)
    }

    fn settle_markers(&mut self, slices: &[Slice<'_>], is_committed: bool, reasons: &Reasons) {
        for Slice { part, to, .. } in slices.iter().filter(|slice| slice.part.gap.is_some()) {
            let is_settled = match reasons.get(&part.key) {
                None => is_committed && *to > 0,
                Some(Reason::Partition(_)) => false,
                // A target without transactions keeps the batches before the rejected one.
                Some(Reason::Batch { rejection, .. }) => is_committed && !rejection.batch.is_marker,
            };
            if is_settled {
                self.unmarked.remove(&part.key);
            }
        }
    }

    /// Whether any partition has records left for the backfill lane.
    pub fn has_backlog(&self) -> bool {
        self.written.values().any(|written| !written.position.progress.backlog.is_empty())
    }

    /// The live lane's position in a partition; `i64::MAX` if the partition is not mirrored.
    pub fn position(&self, key: &Key) -> i64 {
        self.written.get(key).map_or(i64::MAX, |it| it.position.progress.position)
    }

    /// Whether the link has become fast enough for a shorter transaction timeout.
    pub fn has_outdated_timeout(&self) -> bool {
        self.link.transaction_timeout() < self.timeout
    }

    fn is_failing(&self, key: &Key) -> bool {
        self.failing.contains_key(&(self.lane, key.clone()))
    }

    /// Detects a transaction timeout, which the coordinator reports as an outdated producer epoch.
    fn learn(&self, error: &Error, bytes: usize) {
        let outdated = [
            ErrorCode::INVALID_PRODUCER_EPOCH,
            ErrorCode::PRODUCER_FENCED,
            ErrorCode::INVALID_TXN_STATE,
        ];
        if error.code().is_some_and(|code| outdated.contains(&code)) {
            self.link.transaction_timed_out(bytes);
        }
    }

    /// Adapts later batches to a rejection of their codec or size. For the size, uses the topic's
    /// limit, or half of the rejected batch if the target does not report one.
    async fn learn_batch(&self, reason: &Reason) {
        let Reason::Batch { topic, rejection } = reason else { return };
        let bytes = rejection.batch.link_bytes();
        if concerns_codec(&rejection.error) {
            self.link.disable_codec(rejection.batch.codec);
        }
        if !concerns_size(&rejection.error) {
            return;
        }
        let reported = self.message_bytes_max(topic).await.ok().flatten();
        if let Some(bytes_max) = reported.filter(|bytes_max| *bytes_max < bytes) {
            self.link.limit_batches(topic, bytes_max);
        } else if rejection.batch.header.records_count > 1 {
            self.link.limit_batches(topic, bytes / 2);
        }
    }

    /// A topic's `max.message.bytes`; `None` if the target does not report it.
    async fn message_bytes_max(&self, topic: &str) -> Result<Option<usize>> {
        match self.target.topic_config(topic, "max.message.bytes").await {
            Err(error) if error.is_retriable() => Err(error),
            reported => Ok(reported.ok().flatten().and_then(|bytes| bytes.parse().ok())),
        }
    }

    fn outcome(&mut self, key: &Key, reason: Option<&Reason>) -> Outcome {
        let entry = (self.lane, key.clone());
        let Some(reason) = reason else {
            self.failing.remove(&entry);
            self.closed_on.remove(key);
            return Outcome::Committed;
        };
        let backoff =
            self.failing.entry(entry).or_insert_with(|| backoff::for_rejection(key.1 as u64));
        match reason.clone() {
            Reason::Batch { rejection, .. } => Outcome::Rejected(rejection),
            Reason::Partition(error) => Outcome::Later { error, wait: backoff.next_delay() },
        }
    }

    /// Runs one transaction with the slices and the unchanged positions of `renewed`. Returns
    /// whether it was committed, in which case all parts but the rejected ones have arrived.
    async fn attempt(
        &mut self,
        slices: &mut [Slice<'_>],
        renewed: &[Key],
        retry_for: Duration,
        rejected: &mut Reasons,
    ) -> Result<bool> {
        self.appended.clear();
        if let Some(transaction) = &self.transaction {
            let keys = slices.iter().filter(|s| s.from < s.to).map(|slice| &slice.part.key);
            let mut partitions: Vec<_> = keys.map(|key| self.partition(key)).collect();
            partitions.dedup();
            let unwritten = transaction.add(&partitions, &self.group).await?;
            self.blame(unwritten, rejected);
        }
        let mut next = SmallMap::new();
        let failed = self.produce(slices, rejected, &mut next, retry_for).await?;
        for reason in failed.values() {
            self.learn_batch(reason).await;
        }
        let known = failed.values().all(|reason| matches!(reason, Reason::Batch { .. }));
        let aborts = !failed.is_empty() && self.transaction.is_some();
        rejected.extend(failed);
        if !aborts {
            self.save_unconfirmed().await;
            let changes = self.changes(&next, renewed);
            let offsets = self.encode(&changes);
            let uncommitted = match &self.transaction {
                Some(transaction) => transaction.commit_offsets(&self.group, &offsets).await?,
                None => self.target.commit(&self.group, &offsets).await.map(|()| Vec::new())?,
            };
            if uncommitted.is_empty() {
                if let Some(transaction) = &self.transaction {
                    transaction.end(true).await?;
                }
                self.written.extend(next);
                self.stored.extend(changes);
                return Ok(true);
            }
            self.blame(uncommitted, rejected);
        }
        match &self.transaction {
            // The outcome of every batch is known, so the producer needs no new epoch.
            Some(transaction) if known => transaction.end(false).await?,
            _ => self.renew().await?,
        }
        Ok(false)
    }

    /// Finds the source partitions that the target's errors concern. In a shared topic, that is
    /// all partitions of the topic.
    fn blame(&self, errors: Vec<PartitionError>, rejected: &mut Reasons) {
        for PartitionError { topic, partition, error } in errors {
            let is_named = |name: &String| *name == topic || self.lane.topic(name) == topic;
            for (key, written) in &self.written {
                let is_concerned = key.1 == partition || written.position.shared.is_some();
                if is_concerned && is_named(&written.target_topic) {
                    rejected.insert(key.clone(), Reason::Partition(error.clone()));
                }
            }
        }
    }

    /// Aborts an open transaction, so that the target's consumers need not wait for its timeout.
    pub async fn abort(&self) {
        if let Some(transaction) = &self.transaction
            && let Err(error) = transaction.end(false).await
        {
            log::debug!("mirror: cannot abort the transaction: {error}");
        }
    }

    /// Aborts the transaction and makes sure that no other gateway has taken the route over.
    async fn renew(&mut self) -> Result<()> {
        let Some(transaction) = &mut self.transaction else { return Ok(()) };
        if transaction.renew().await? {
            return Ok(());
        }
        // A target older than Kafka 2.5 cannot report a takeover, but moved positions reveal one.
        let committed = self.target.committed(&self.group, None, true).await?;
        for ((topic, partition), theirs) in decode_all(&committed) {
            let moved = self.written.iter().any(|(key, written)| {
                key.1 == partition
                    && written.target_topic == topic
                    && written.position.topic_id == theirs.topic_id
                    && written.position.progress.union(&theirs.progress)
                        != written.position.progress
            });
            if moved {
                let context =
                    format!("the committed positions of {} changed unexpectedly", self.group);
                return Err(Error::new(ErrorKind::Code(ErrorCode::PRODUCER_FENCED), context));
            }
        }
        Ok(())
    }

    fn topic(&self, key: &Key) -> String {
        self.written.get(key).map(|it| self.lane.topic(&it.target_topic)).unwrap_or_default()
    }

    /// The topic and the partition at the target.
    fn partition(&self, key: &Key) -> (String, i32) {
        (self.topic(key), self.written.get(key).map_or(key.1, |it| it.partition(key.1)))
    }
}
