//! Collects records for a topic in batches, and produces them in the open transaction.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::time::Duration;

use weir_protocol::batch::{Builder, HEADER_BYTES, ProducerStamp};
use weir_protocol::types::TopicId;

use weir_client::partition_of_key;
use weir_client::{Acks, Client, ProduceTimes, ToPartition, Transaction};
use weir_net::runtime::wall_ms;

/// A batch is closed at this size, unless the topic's limit is lower.
const BATCH_BYTES: usize = 256 << 10;

/// The bytes of a record beside its key, value and headers, and of a header beside its contents.
const RECORD_OVERHEAD: usize = 32;
const HEADER_OVERHEAD: usize = 10;

/// The time for which a batch is retried. It covers a change of leader.
const REPEAT_FOR: Duration = Duration::from_secs(4);

/// Allows for the time until a record reaches the leader, and for the leader's clock.
const TIMESTAMP_MARGIN_MS: i64 = 60_000;

pub type Header<'a> = (&'a str, Option<&'a [u8]>);

pub struct Outbox {
    topic: String,
    topic_id: TopicId,
    partitions: Vec<VecDeque<Builder>>,
    bytes: usize,
    batch_bytes_max: usize,
    is_compacted: bool,
    /// The largest distances of a timestamp before and after the wall clock.
    tolerance: (i64, i64),
    accepted_times: RangeInclusive<i64>,
}

/// A transaction, and what it has written since it was last committed.
pub struct Sender {
    transaction: Transaction,
    added: Vec<(String, i32)>,
    sent_bytes: u64,
    /// The least that any leader has allowed in this transaction.
    patience: Duration,
}

/// A failure to write, with the topic if it may concern only that one.
pub struct Failure {
    pub topic: Option<String>,
    pub error: weir_client::Error,
}

impl Outbox {
    /// Reads the configs that decide which records a topic accepts.
    pub async fn open(client: &Client, topic: &str) -> weir_client::Result<Outbox> {
        let found = client.topic(topic).await?;
        let config =
            async |name| client.topic_config(topic, name).await.map(Option::unwrap_or_default);
        let number = async |name| config(name).await.map(|text| text.parse().unwrap_or(i64::MAX));
        let before = number("message.timestamp.before.max.ms").await?;
        let after = number("message.timestamp.after.max.ms").await?;
        let mut outbox = Outbox {
            topic: topic.into(),
            topic_id: found.id,
            partitions: (0..found.partitions.len().max(1)).map(|_| VecDeque::new()).collect(),
            bytes: 0,
            batch_bytes_max: usize::try_from(number("max.message.bytes").await?)
                .unwrap_or(usize::MAX),
            is_compacted: config("cleanup.policy").await?.contains("compact"),
            tolerance: (before, after),
            accepted_times: 0..=0,
        };
        outbox.read_clock();
        Ok(outbox)
    }

    pub fn topic_id(&self) -> TopicId {
        self.topic_id
    }

    pub fn is_compacted(&self) -> bool {
        self.is_compacted
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn record_bytes_max(&self) -> usize {
        self.batch_bytes_max.saturating_sub(HEADER_BYTES + RECORD_OVERHEAD)
    }

    /// Adds a record to the partition of its key. Returns false if the topic would reject it.
    pub fn push(
        &mut self,
        time: i64,
        (key, value): (Option<&[u8]>, Option<&[u8]>),
        headers: &[Header<'_>],
    ) -> bool {
        let partition = key.map_or(0, |key| partition_of_key(key, self.partitions.len() as u32));
        self.push_to(partition as usize, time, (key, value), headers)
    }

    pub fn push_to(
        &mut self,
        partition: usize,
        mut time: i64,
        (key, value): (Option<&[u8]>, Option<&[u8]>),
        headers: &[Header<'_>],
    ) -> bool {
        let len = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
        let header_bytes =
            headers.iter().map(|(name, value)| name.len() + len(*value) + HEADER_OVERHEAD);
        let bytes = len(key) + len(value) + header_bytes.sum::<usize>();
        if bytes > self.record_bytes_max() || partition >= self.partitions.len() {
            return false;
        }
        if self.bytes == 0 || !self.accepted_times.contains(&time) {
            self.read_clock();
            time = time.clamp(*self.accepted_times.start(), *self.accepted_times.end());
        }
        let (batches, limit) =
            (&mut self.partitions[partition], self.batch_bytes_max.min(BATCH_BYTES));
        if batches.back().is_none_or(|batch| batch.len() + bytes + RECORD_OVERHEAD > limit) {
            batches.push_back(Builder::new());
        }
        let key = key.or(self.is_compacted.then_some(&[]));
        batches.back_mut().expect("one was just added").push(time, key, value, headers);
        self.bytes += bytes + RECORD_OVERHEAD;
        true
    }

    /// Whether a record would keep this timestamp.
    pub fn accepts(&self, time: i64) -> bool {
        self.accepted_times.contains(&time)
    }

    /// Writes everything outside a transaction. Retries cause no duplicates.
    pub async fn produce(self, client: &Client) -> weir_client::Result<()> {
        let producer = client.init_producer_id(None).await?;
        let (producer_id, producer_epoch) = (producer.producer_id, producer.producer_epoch);
        for (batches, partition) in self.partitions.into_iter().zip(0..) {
            let mut base_sequence = 0;
            for batch in batches {
                let stamp = ProducerStamp {
                    producer_id,
                    producer_epoch,
                    base_sequence,
                    transactional: false,
                };
                base_sequence += batch.records_count();
                client
                    .produce(&self.topic, partition, batch.build(Some(stamp)).into(), Acks::All)
                    .await?;
            }
        }
        Ok(())
    }

    fn read_clock(&mut self) {
        let (now, (before, after)) = (wall_ms(), self.tolerance);
        let usable = |tolerance: i64| (tolerance - TIMESTAMP_MARGIN_MS).max(0);
        self.accepted_times =
            now.saturating_sub(usable(before))..=now.saturating_add(usable(after));
    }
}

impl Sender {
    pub fn new(transaction: Transaction) -> Sender {
        Sender { transaction, added: Vec::new(), sent_bytes: 0, patience: Duration::MAX }
    }

    /// The bytes of all transactions so far.
    pub fn sent_bytes(&self) -> u64 {
        self.sent_bytes
    }

    pub fn is_open(&self) -> bool {
        !self.added.is_empty()
    }

    /// Produces everything in the outboxes, with one request for each batch of a partition.
    pub async fn send(&mut self, outboxes: &mut [&mut Outbox]) -> Result<(), Failure> {
        self.sent_bytes += outboxes.iter().map(|outbox| outbox.bytes as u64).sum::<u64>();
        loop {
            let (mut batches, mut new) = (Vec::<ToPartition>::new(), Vec::new());
            for outbox in outboxes.iter_mut().filter(|outbox| outbox.bytes > 0) {
                for (waiting, partition) in outbox.partitions.iter_mut().zip(0..) {
                    // Two queries may write to the same topic.
                    let is_taken =
                        |it: &ToPartition| it.partition == partition && it.topic == outbox.topic;
                    if waiting.is_empty() || batches.iter().any(is_taken) {
                        continue;
                    }
                    let (topic, builder) =
                        (outbox.topic.clone(), waiting.pop_front().unwrap_or_default());
                    if !self.added.contains(&(topic.clone(), partition)) {
                        new.push((topic.clone(), partition));
                    }
                    let stamp = self.transaction.stamp(&topic, partition, builder.records_count());
                    let batch = builder.build(Some(stamp)).into();
                    batches.push(ToPartition { topic, partition, batch });
                }
            }
            if batches.is_empty() {
                outboxes.iter_mut().for_each(|outbox| outbox.bytes = 0);
                return Ok(());
            }
            self.added.extend_from_slice(&new);
            if let Some(refused) = self.transaction.add_without_offsets(new).await?.pop() {
                return Err(Failure { topic: Some(refused.topic), error: refused.error });
            }
            let times = ProduceTimes { repeat_for: REPEAT_FOR, carry: Duration::ZERO };
            for (outcome, batch) in
                self.transaction.produce(&batches, times).await.into_iter().zip(batches)
            {
                let sent = outcome.map_err(|error| Failure { topic: Some(batch.topic), error })?;
                self.patience = self.patience.min(sent.patience);
            }
        }
    }

    /// Returns the time for which further results for these topics may be held back.
    pub async fn commit(&mut self) -> weir_client::Result<Duration> {
        self.added.clear();
        self.transaction.end(true).await?;
        Ok(std::mem::replace(&mut self.patience, Duration::MAX))
    }
}

impl From<weir_client::Error> for Failure {
    fn from(error: weir_client::Error) -> Failure {
        Failure { topic: None, error }
    }
}
