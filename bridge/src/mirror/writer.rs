//! The target side of a route: writes records and their source positions in one transaction.
//!
//! A partition that the target rejects does not block the others. Kafka aborts the whole
//! transaction, so the next one omits that partition, which gets separate transactions until one of
//! them is committed.
//!
//! ```text
//! outcome of a part   meaning                                       next
//! Committed           it arrived, with its source position
//! Refused             the target will never accept this batch       read again and rebuilt
//! Later               the partition is temporarily unavailable      read again after a backoff
//! a general error     the link, the producer or the group failed    a new session
//! ```
//!
//! In every case, [`Writer::written`] reports where reading resumes for each partition. On a slow
//! link the data is split over several transactions, so that an interruption loses little work.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use weir_core::batch::{ProducerStamp, seal};
use weir_core::error::ErrorCode;
use weir_core::types::TopicId;

use super::backoff::Backoff;
use super::link::Link;
use super::position::{Metadata, Pair};
use super::reader::{Key, Load, LoadPart};
use super::rebatch::Piece;
use super::refusal::Refusal;
use crate::client::{
    Asked, Client, CommittedOffset, Error, ErrorKind, Handling, PartitionError, ProduceTimes,
    Produced, Result, ToPartition, Transaction, TransactionalId,
};

/// A partition as the target has it.
#[derive(Clone, Debug)]
pub(super) struct Written {
    pub target_topic: String,
    /// The next source offset.
    pub position: i64,
    pub metadata: Metadata,
}

/// What came of one partition's part of a load.
#[derive(Debug)]
pub(super) enum Outcome {
    Committed,
    Refused(Refusal),
    /// The target does not take the partition at the moment.
    Later {
        error: Error,
        wait: Duration,
    },
}

/// How long a load is held up by a partition whose leader moves or whose replicas are away. One
/// that has failed before is tried once.
const PATIENCE: Duration = Duration::from_secs(1);

pub(super) struct Writer {
    pub target: Client,
    /// `None` for a target without transactions.
    transaction: Option<Transaction>,
    /// The group that holds the positions.
    group: String,
    pub written: BTreeMap<Key, Written>,
    /// The target's offsets behind what this session has sent.
    ends: BTreeMap<Key, i64>,
    /// Partitions that the target did not take the last time.
    failing: BTreeMap<Key, Backoff>,
    link: Link,
}

/// The pieces of a part that one transaction carries.
#[derive(Clone, Copy, Debug)]
struct Slice<'a> {
    part: &'a LoadPart,
    from: usize,
    to: usize,
}

/// Why the part of a partition did not arrive.
#[derive(Debug)]
enum Reason {
    Batch { topic: String, refusal: Refusal },
    Partition(Error),
}

type Reasons = BTreeMap<Key, Reason>;

impl Writer {
    /// Fences whoever had the route before, then reads the positions back: in this order, so that
    /// nobody moves them afterwards.
    pub async fn start(
        target: Client,
        transactional: Option<&TransactionalId>,
        group: String,
        link: Link,
    ) -> Result<(Writer, Vec<CommittedOffset>)> {
        let transaction = match transactional {
            Some(id) => Some(Transaction::start(target.clone(), id).await?),
            None => None,
        };
        let committed = target.committed(&group, None, true).await?;
        let writer = Writer {
            target,
            transaction,
            group,
            written: BTreeMap::new(),
            ends: BTreeMap::new(),
            failing: BTreeMap::new(),
            link,
        };
        Ok((writer, committed))
    }

    /// Sends a load and tells what came of each part, in their order. With `all`, every position is
    /// committed again, also those that did not move: a target forgets offsets that are never
    /// renewed. After an error the session has to start over.
    pub async fn commit(&mut self, load: &Load, all: bool) -> Result<Vec<Outcome>> {
        let (failing, sound): (Vec<&LoadPart>, Vec<&LoadPart>) =
            load.parts.iter().partition(|part| self.failing.contains_key(&part.key));
        let mut renewed: Vec<Key> = match all {
            true => self.written.keys().cloned().collect(),
            false => Vec::new(),
        };
        renewed.retain(|key| !load.parts.iter().any(|part| part.key == *key));
        let mut refused = Reasons::new();
        for (parts, patience) in [(sound, PATIENCE), (failing, Duration::ZERO)] {
            let mut left: Vec<Slice<'_>> = parts.into_iter().map(Slice::start).collect();
            while !left.is_empty() || !renewed.is_empty() {
                let bytes = Slice::fill(&mut left, self.link.transaction_bytes());
                let slices: Vec<Slice<'_>> = left.iter().filter(|s| s.goes()).copied().collect();
                let mut reasons = Reasons::new();
                let attempt = self.attempt(&slices, &renewed, patience, &mut reasons).await;
                let committed = attempt.inspect_err(|error| self.learn(error, bytes))?;
                left.retain_mut(|slice| {
                    !(reasons.contains_key(&slice.part.key) || committed && slice.is_done())
                });
                renewed.retain(|key| !committed && !reasons.contains_key(key));
                refused.extend(reasons);
            }
        }
        let outcomes =
            load.parts.iter().map(|part| self.outcome(&part.key, refused.remove(&part.key)));
        let outcomes = outcomes.collect();
        for (key, reason) in refused {
            if let Reason::Partition(error) = reason {
                log::warn!("mirror: cannot renew the position of {}-{}: {error}", key.0, key.1);
            }
        }
        Ok(outcomes)
    }

    /// A transaction that took too long shows as a producer whose epoch is no longer good.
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

    /// The next batches are made as the target takes them. A topic that found one too large is
    /// asked for its limit; if it does not say, half of that batch is tried.
    async fn learn_batch(&self, reason: &Reason) {
        let Reason::Batch { topic, refusal } = reason else { return };
        let (code, bytes) = (refusal.error.code(), refusal.piece.link_bytes());
        if code == Some(ErrorCode::UNSUPPORTED_COMPRESSION_TYPE) {
            self.link.refuse_codec(refusal.piece.codec);
        }
        let too_large = [ErrorCode::MESSAGE_TOO_LARGE, ErrorCode::RECORD_LIST_TOO_LARGE];
        if !code.is_some_and(|code| too_large.contains(&code)) {
            return;
        }
        let told = self.target.topic_config(topic, "max.message.bytes").await.ok().flatten();
        let told = told.and_then(|bytes| bytes.parse().ok());
        if let Some(bytes_max) = told.filter(|bytes_max| *bytes_max < bytes) {
            self.link.limit_batches(topic, bytes_max);
        } else if refusal.piece.header.records_count > 1 {
            self.link.limit_batches(topic, bytes / 2);
        }
    }

    fn outcome(&mut self, key: &Key, reason: Option<Reason>) -> Outcome {
        let Some(reason) = reason else {
            self.failing.remove(key);
            return Outcome::Committed;
        };
        let backoff = self.failing.entry(key.clone());
        let backoff = backoff.or_insert_with(|| Backoff::new(key.1 as u64));
        match reason {
            Reason::Batch { refusal, .. } => Outcome::Refused(refusal),
            Reason::Partition(error) => Outcome::Later { error, wait: backoff.next() },
        }
    }

    /// One transaction with some parts, and with the positions of other partitions as they are.
    /// Returns whether it was committed: then all but the refused parts have arrived.
    async fn attempt(
        &mut self,
        slices: &[Slice<'_>],
        renewed: &[Key],
        patience: Duration,
        refused: &mut Reasons,
    ) -> Result<bool> {
        if let Some(transaction) = &self.transaction {
            let keys = slices.iter().filter(|s| s.from < s.to).map(|slice| &slice.part.key);
            let partitions: Vec<(String, i32)> = keys
                .filter_map(|key| Some((self.written.get(key)?.target_topic.clone(), key.1)))
                .collect();
            let unwritten = transaction.add(&partitions, &self.group).await?;
            refused.extend(unwritten.into_iter().filter_map(|error| self.reason(error)));
        }
        let mut next = BTreeMap::new();
        let failed = self.produce(slices, refused, &mut next, patience).await?;
        for reason in failed.values() {
            self.learn_batch(reason).await;
        }
        let known = failed.values().all(|reason| matches!(reason, Reason::Batch { .. }));
        let aborts = !failed.is_empty() && self.transaction.is_some();
        refused.extend(failed);
        if !aborts {
            let kept = renewed.iter().filter_map(|key| Some((key, self.written.get(key)?)));
            let offsets: Vec<CommittedOffset> =
                next.iter().chain(kept).map(|(key, written)| written.committed(key.1)).collect();
            let uncommitted = match &self.transaction {
                Some(transaction) => transaction.commit_offsets(&self.group, &offsets).await?,
                None => self.target.commit(&self.group, &offsets).await.map(|()| Vec::new())?,
            };
            if uncommitted.is_empty() {
                if let Some(transaction) = &self.transaction {
                    transaction.end(true).await?;
                    self.link.transaction_arrived();
                }
                self.written.extend(next);
                return Ok(true);
            }
            refused.extend(uncommitted.into_iter().filter_map(|error| self.reason(error)));
        }
        match &self.transaction {
            // What became of every batch is known: the producer can go on as it is.
            Some(transaction) if known => transaction.end(false).await?,
            _ => self.renew().await?,
        }
        Ok(false)
    }

    fn reason(&self, refused: PartitionError) -> Option<(Key, Reason)> {
        let PartitionError { topic, partition, error } = refused;
        let mut keys = self.written.iter();
        let found = keys.find(|(key, w)| key.1 == partition && w.target_topic == topic);
        found.map(|(key, _)| (key.clone(), Reason::Partition(error)))
    }

    /// Ends an open transaction, so that readers of the target need not wait for its time-out.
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
        // A target from before Kafka 2.5 cannot tell, but the positions can.
        for committed in self.target.committed(&self.group, None, true).await? {
            let id = Metadata::decode(&committed.metadata).map(|metadata| metadata.topic_id);
            let moved = self.written.iter().any(|(key, written)| {
                key.1 == committed.partition
                    && written.target_topic == committed.topic
                    && Some(written.metadata.topic_id) == id
                    && written.position != committed.offset
            });
            if moved {
                let context =
                    format!("the committed positions of {} changed unexpectedly", self.group);
                return Err(Error::new(ErrorKind::Code(ErrorCode::PRODUCER_FENCED), context));
            }
        }
        Ok(())
    }

    /// Sends the pieces, one batch of a partition in a request, and no more in one than the link
    /// takes. `next` gets what is to be committed; what failed comes back.
    async fn produce(
        &mut self,
        slices: &[Slice<'_>],
        refused: &Reasons,
        next: &mut BTreeMap<Key, Written>,
        patience: Duration,
    ) -> Result<Reasons> {
        let mut failed = Reasons::new();
        let mut slices = slices.to_vec();
        slices.retain(|slice| !refused.contains_key(&slice.part.key));
        for Slice { part, from, to } in &slices {
            let Some(written) = self.written.get(&part.key) else { continue };
            let mut written = written.clone();
            written.metadata.epoch = part.epoch;
            match from == to {
                true => written.position = part.next,
                // The pairs are those of the newest transaction.
                false => written.metadata.pairs.clear(),
            }
            next.insert(part.key.clone(), written);
        }
        while failed.is_empty() || self.transaction.is_none() {
            slices.retain(|slice| slice.from < slice.to && !failed.contains_key(&slice.part.key));
            let (mut bytes, bytes_max) = (0, self.link.request_bytes());
            let mut sent: Vec<(&LoadPart, usize)> = Vec::new();
            for slice in &mut slices {
                let piece_bytes = slice.part.pieces[slice.from].link_bytes();
                if bytes == 0 || bytes + piece_bytes <= bytes_max {
                    sent.push((slice.part, slice.from));
                    slice.from += 1;
                    bytes += piece_bytes;
                }
            }
            if sent.is_empty() {
                break;
            }
            for ((part, at), answer) in sent.iter().zip(self.send(&sent, bytes, patience).await?) {
                let piece = &part.pieces[*at];
                match (answer, next.get_mut(&part.key)) {
                    (Ok(produced), Some(written)) => {
                        let end = produced.base_offset + i64::from(piece.header.records_count);
                        let before = self.ends.insert(part.key.clone(), end).unwrap_or(0);
                        if (0..before).contains(&produced.base_offset) {
                            return Err(created_again(&written.target_topic));
                        }
                        written.metadata.pairs.push(pair(piece, &produced));
                        written.position = part.position_behind(*at);
                    }
                    (Err(error), written) => {
                        let topic = written.map(|w| w.target_topic.clone()).unwrap_or_default();
                        let reason = failure(error, topic, piece)?;
                        if let (Reason::Batch { topic, .. }, Some(it)) =
                            (&reason, &mut self.transaction)
                        {
                            it.take_back(topic, part.key.1, piece.header.records_count);
                        }
                        failed.insert(part.key.clone(), reason);
                    }
                    (Ok(_), None) => {}
                }
            }
        }
        Ok(failed)
    }

    /// Sends some pieces at once. An error means the link.
    async fn send(
        &mut self,
        pieces: &[(&LoadPart, usize)],
        bytes: usize,
        patience: Duration,
    ) -> Result<Vec<Result<Produced>>> {
        let mut batches = Vec::new();
        for (part, at) in pieces {
            let piece = &part.pieces[*at];
            let written = self.written.get(&part.key);
            let topic = written.map(|w| w.target_topic.clone()).unwrap_or_default();
            let stamp = self.transaction.as_mut().map(|transaction| {
                transaction.stamp(&topic, part.key.1, piece.header.records_count)
            });
            batches.push(to_partition(topic, part.key.1, piece, stamp));
        }
        let times = ProduceTimes { repeat_for: patience, carry: self.link.allowance(bytes) };
        let start = Instant::now();
        let answers = match &self.transaction {
            Some(transaction) => transaction.produce(&batches, times).await,
            None => self.target.produce_many(None, &batches, times).await,
        };
        // A broker of several that is silent is its partitions' trouble, and silence of all is the
        // link's. After a broken connection, the coordinator will tell which it is.
        let silent = answers.iter().all(|a| a.as_ref().is_err_and(|e| e.code().is_none()));
        let errors = || answers.iter().filter_map(|answer| answer.as_ref().err());
        let hangs = errors().find(|error| error.kind == ErrorKind::TimedOut);
        if hangs.is_some() {
            self.link.timed_out(bytes, start.elapsed());
        }
        let without_coordinator = errors().next().filter(|_| self.transaction.is_none());
        if let Some(error) = hangs.or(without_coordinator).filter(|_| silent) {
            return Err(error.clone());
        }
        if answers.iter().all(Result::is_ok) {
            // What a quota holds up is as slow as the link.
            self.link.carried(bytes, start.elapsed() + self.target.silent_for());
        }
        Ok(answers)
    }
}

impl<'a> Slice<'a> {
    fn start(part: &'a LoadPart) -> Slice<'a> {
        Slice { part, from: 0, to: 0 }
    }

    /// Takes the next pieces of all parts in turns, as many as one transaction may carry and at
    /// least one; gives their bytes.
    fn fill(slices: &mut [Slice<'_>], bytes_max: usize) -> usize {
        let mut bytes = 0;
        loop {
            let before = bytes;
            for slice in &mut *slices {
                let piece = slice.part.pieces.get(slice.to).map(Piece::link_bytes);
                if let Some(piece) = piece.filter(|p| bytes == 0 || bytes + p <= bytes_max) {
                    bytes += piece;
                    slice.to += 1;
                }
            }
            if bytes == before {
                return bytes;
            }
        }
    }

    /// Whether it is in the next transaction: a part without pieces only moves its position.
    fn goes(&self) -> bool {
        self.from < self.to || self.part.pieces.is_empty()
    }

    /// Goes on behind what has arrived; true at the end of the part.
    fn is_done(&mut self) -> bool {
        self.from = self.to;
        self.to == self.part.pieces.len()
    }
}

impl LoadPart {
    /// The source position when the piece at an index has arrived.
    fn position_behind(&self, at: usize) -> i64 {
        if at + 1 == self.pieces.len() { self.next } else { self.pieces[at].last + 1 }
    }
}

impl Written {
    pub fn new(target_topic: String, position: i64, topic_id: TopicId) -> Written {
        let metadata = Metadata { topic_id, ..Metadata::default() };
        Written { target_topic, position, metadata }
    }

    fn committed(&self, partition: i32) -> CommittedOffset {
        CommittedOffset {
            topic: self.target_topic.clone(),
            partition,
            offset: self.position,
            leader_epoch: -1,
            metadata: self.metadata.encode(),
        }
    }
}

/// Offsets that go back are those of another topic. The next session finds out by its id, and sends
/// what the topic lacks.
fn created_again(topic: &str) -> Error {
    let kind = ErrorKind::Code(ErrorCode::UNKNOWN_TOPIC_ID);
    Error::new(kind, format!("topic {topic} was deleted and created again at the target"))
}

fn pair(piece: &Piece, produced: &Produced) -> Pair {
    Pair {
        first: piece.first,
        last: piece.last,
        target: produced.base_offset,
        records: piece.header.records_count,
    }
}

fn to_partition(
    topic: String,
    partition: i32,
    piece: &Piece,
    stamp: Option<ProducerStamp>,
) -> ToPartition {
    let batch = seal(piece.header, piece.codec, &piece.section, stamp).into();
    ToPartition { topic, partition, batch }
}

/// Tells what is wrong with the batch or its partition from what is wrong with the producer.
fn failure(error: Error, topic: String, piece: &Piece) -> Result<Reason> {
    match error.handling(Some(Asked::Produce)) {
        Handling::Records => Ok(Reason::Batch { topic, refusal: Refusal::new(piece, error) }),
        Handling::Retry | Handling::Refresh | Handling::Partition => Ok(Reason::Partition(error)),
        Handling::Abort | Handling::Restart | Handling::Fatal => Err(error),
    }
}
