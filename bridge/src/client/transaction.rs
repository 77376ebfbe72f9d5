//! A transactional producer: records and committed offsets become visible together, or not at all.
//!
//! ```text
//! state     event                                       next
//! —         start: InitProducerId (fences, aborts)      ready
//! ready     add: AddPartitionsToTxn, AddOffsetsToTxn    open
//! open      produce, commit_offsets                     open
//! open      end: EndTxn                                 ready
//! open      a partition was refused; renew              ready, with the next epoch
//! any       an error of a whole request                 dropped: start over
//! ```
//!
//! An error for one partition affects only that partition: it is reported, and the next transaction
//! can omit it. After an error for a whole request, the producer must start over. The coordinator
//! then either commits or aborts the transaction, and the group's offsets show which (KIP-98,
//! KIP-447, KIP-618). This is the original transaction protocol, supported by Kafka 2.5 and later.

use std::collections::BTreeMap;
use std::time::Duration;

use weir_core::batch::ProducerStamp;
use weir_core::error::ErrorCode;
use weir_core::wire::ApiKey;
use weir_core::wire::producers::{InitProducerIdRequest, InitProducerIdResponse};
use weir_core::wire::txn::{
    AddOffsetsToTxnRequest, AddPartitionsToTxnRequest, AddPartitionsToTxnTopic, EndTxnRequest,
    TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};

use super::error::{Error, ErrorKind, Result};
use super::group::{CommittedOffset, by_topic, offsets_requests};
use super::handling::{Asked, Handling};
use super::produce::{ProduceTimes, Produced, ToPartition};
use super::{Broker, Client, RETRY_PAUSE_MAX};
use crate::runtime;

/// The name under which the coordinator knows the producer across restarts, and how long it lets
/// one of its transactions stay open.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionalId {
    pub id: String,
    /// Halved as often as the cluster finds it too long (`transaction.max.timeout.ms`).
    pub timeout: Duration,
}

/// A fenced and initialised producer.
pub struct Transaction {
    client: Client,
    id: TransactionalId,
    producer_id: i64,
    producer_epoch: i16,
    /// The next base sequence by topic and partition.
    sequences: BTreeMap<(String, i32), i32>,
}

/// Why one partition was refused, while others were taken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionError {
    pub topic: String,
    pub partition: i32,
    pub error: Error,
}

/// A topic that was just created is unknown to some brokers for a moment: so long it is asked for
/// again.
const SETTLES_WITHIN: Duration = Duration::from_secs(2);

/// The shortest transaction time-out that is tried.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// From this version on InitProducerId tells whether another producer took the id over (KIP-360).
const FENCING_VERSION: i16 = 3;

impl Client {
    /// A producer id for an idempotent producer, or a transactional one when an id is given.
    pub async fn init_producer_id(
        &self,
        transactional: Option<&TransactionalId>,
    ) -> Result<InitProducerIdResponse> {
        self.next_producer_epoch(transactional, (-1, -1)).await
    }

    /// The same for a producer that has an id and an epoch already; refused if it was fenced.
    async fn next_producer_epoch(
        &self,
        transactional: Option<&TransactionalId>,
        (producer_id, producer_epoch): (i64, i16),
    ) -> Result<InitProducerIdResponse> {
        let to = match transactional {
            Some(transactional) => Broker::Transaction(&transactional.id),
            None => Broker::Any,
        };
        let request = InitProducerIdRequest {
            transactional_id: transactional.map(|t| t.id.clone()),
            transaction_timeout_ms: transactional.map_or(0, |t| t.timeout.as_millis() as i32),
            producer_id,
            producer_epoch,
        };
        self.retry(to, async || {
            let response = self.request(to, &request).await?;
            Error::check(response.error_code, || format!("a producer id for {}", to.describe()))?;
            Ok(response)
        })
        .await
    }
}

impl Transaction {
    /// Fences every older producer of this transactional id and ends what it left open.
    pub async fn start(client: Client, transactional: &TransactionalId) -> Result<Transaction> {
        let mut id = transactional.clone();
        let response = loop {
            match client.init_producer_id(Some(&id)).await {
                Err(error)
                    if error.code() == Some(ErrorCode::INVALID_TRANSACTION_TIMEOUT)
                        && id.timeout > TIMEOUT_MIN =>
                {
                    id.timeout /= 2;
                }
                other => break other?,
            }
        };
        Ok(Transaction {
            client,
            id,
            producer_id: response.producer_id,
            producer_epoch: response.producer_epoch,
            sequences: BTreeMap::new(),
        })
    }

    /// Aborts what is open and goes on with the next epoch: a batch that is still on its way, or
    /// whose answer was lost, can then never be taken for a new one. Fails if another producer has
    /// taken the id over; returns whether the cluster could tell.
    pub async fn renew(&mut self) -> Result<bool> {
        self.end(false).await?;
        let known = (self.producer_id, self.producer_epoch);
        let next = self.client.next_producer_epoch(Some(&self.id), known).await?;
        (self.producer_id, self.producer_epoch) = (next.producer_id, next.producer_epoch);
        self.sequences.clear();
        let version = self.client.version(self.coordinator(), ApiKey::InitProducerId).await?;
        Ok(version >= Some(FENCING_VERSION))
    }

    /// What the next batch for a partition of so many records is stamped with. Every batch that is
    /// stamped has to be produced, in the order of stamping.
    pub fn stamp(&mut self, topic: &str, partition: i32, records_count: i32) -> ProducerStamp {
        let next = self.sequences.entry((topic.to_string(), partition)).or_default();
        let base_sequence = *next;
        // Sequences go round below 2^31.
        *next = (i64::from(base_sequence) + i64::from(records_count)).rem_euclid(1 << 31) as i32;
        ProducerStamp {
            producer_id: self.producer_id,
            producer_epoch: self.producer_epoch,
            base_sequence,
            transactional: true,
        }
    }

    /// Takes the last stamp for a partition back: its batch was refused for what it holds, so it
    /// was not appended, and the next batch takes its place (as Kafka's `TransactionManager`
    /// adjusts the sequences of failed batches).
    pub fn take_back(&mut self, topic: &str, partition: i32, records_count: i32) {
        if let Some(next) = self.sequences.get_mut(&(topic.to_string(), partition)) {
            *next = (i64::from(*next) - i64::from(records_count)).rem_euclid(1 << 31) as i32;
        }
    }

    /// Opens the transaction with the partitions that will be written and the group whose offsets
    /// will be committed. Both requests are on their way at the same time: one round trip. The
    /// partitions that the cluster refuses come back; the others are added.
    pub async fn add(
        &self,
        partitions: &[(String, i32)],
        group: &str,
    ) -> Result<Vec<PartitionError>> {
        let (partitions, offsets) =
            futures_lite::future::zip(self.add_partitions(partitions), self.add_offsets(group))
                .await;
        offsets.and(partitions)
    }

    /// A coordinator that refuses one partition adds none of the request: the others are sent once
    /// more.
    async fn add_partitions(&self, partitions: &[(String, i32)]) -> Result<Vec<PartitionError>> {
        let start = runtime::now();
        let (mut left, mut refused) = (partitions.to_vec(), Vec::new());
        while !left.is_empty() {
            let mut answer = self.add_partitions_once(&left).await?;
            if answer.is_empty() {
                break;
            }
            if runtime::elapsed(start) < SETTLES_WITHIN {
                answer.retain(|refused| !refused.error.is_retriable());
            }
            if answer.is_empty() {
                runtime::sleep(RETRY_PAUSE_MAX / 4).await;
                continue;
            }
            left.retain(|(topic, partition)| {
                !answer.iter().any(|r| r.topic == *topic && r.partition == *partition)
            });
            refused.extend(answer);
        }
        Ok(refused)
    }

    /// The partitions for which the request was refused; an error concerns the whole transaction.
    async fn add_partitions_once(
        &self,
        partitions: &[(String, i32)],
    ) -> Result<Vec<PartitionError>> {
        let topics = by_topic(partitions.iter().map(|(topic, index)| (topic.as_str(), *index)));
        let topics = topics.into_iter();
        let request = AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: self.id.id.clone(),
            v3_and_below_producer_id: self.producer_id,
            v3_and_below_producer_epoch: self.producer_epoch,
            v3_and_below_topics: topics
                .map(|(name, partitions)| AddPartitionsToTxnTopic { name, partitions })
                .collect(),
            ..Default::default()
        };
        self.client
            .retry(self.coordinator(), async || {
                let response = self.client.request(self.coordinator(), &request).await?;
                let mut refused = Vec::new();
                for topic in response.results_by_topic_v3_and_below {
                    for answer in topic.results_by_partition {
                        let (code, partition) =
                            (answer.partition_error_code, answer.partition_index);
                        refused.extend(self.refused(code, "Write", &topic.name, partition)?);
                    }
                }
                Ok(refused)
            })
            .await
    }

    /// Tells what concerns one partition from what concerns the transaction. `right` is the
    /// operation on the topic that Kafka's ACLs have to allow.
    fn refused(
        &self,
        code: ErrorCode,
        right: &str,
        topic: &str,
        partition: i32,
    ) -> Result<Option<PartitionError>> {
        // The others of a request of which one partition was refused.
        if !code.is_error() || code == ErrorCode::OPERATION_NOT_ATTEMPTED {
            return Ok(None);
        }
        let mut context = format!("{topic}-{partition} in transaction {}", self.id.id);
        if code == ErrorCode::TOPIC_AUTHORIZATION_FAILED {
            context =
                format!("{topic}-{partition} requires the {right} permission on topic {topic}");
        }
        let error = Error::new(ErrorKind::Code(code), context);
        match error.handling(Some(Asked::Transaction)) {
            Handling::Partition => {
                Ok(Some(PartitionError { topic: topic.to_string(), partition, error }))
            }
            _ => Err(error),
        }
    }

    async fn add_offsets(&self, group: &str) -> Result<()> {
        let request = AddOffsetsToTxnRequest {
            transactional_id: self.id.id.clone(),
            producer_id: self.producer_id,
            producer_epoch: self.producer_epoch,
            group_id: group.to_string(),
        };
        self.client
            .retry(self.coordinator(), async || {
                let response = self.client.request(self.coordinator(), &request).await?;
                let code = response.error_code;
                Error::check(code, || format!("adding offsets to transaction {}", self.id.id))
            })
            .await
    }

    /// Appends stamped batches, one for each partition. Repeating them is safe: leaders know their
    /// sequences.
    pub async fn produce(
        &self,
        batches: &[ToPartition],
        times: ProduceTimes,
    ) -> Vec<Result<Produced>> {
        self.client.produce_many(Some(&self.id.id), batches, times).await
    }

    /// Commits offsets of a group with the transaction, in as many requests as it takes. The
    /// partitions that the cluster refuses come back.
    pub async fn commit_offsets(
        &self,
        group: &str,
        offsets: &[CommittedOffset],
    ) -> Result<Vec<PartitionError>> {
        let mut refused = Vec::new();
        for offsets in offsets_requests(offsets) {
            refused.extend(self.commit_offsets_once(group, offsets).await?);
        }
        Ok(refused)
    }

    async fn commit_offsets_once(
        &self,
        group: &str,
        offsets: &[CommittedOffset],
    ) -> Result<Vec<PartitionError>> {
        let partition = |committed: &CommittedOffset| TxnOffsetCommitRequestPartition {
            partition_index: committed.partition,
            committed_offset: committed.offset,
            committed_leader_epoch: committed.leader_epoch,
            committed_metadata: Some(committed.metadata.clone()),
        };
        let topics = offsets.chunk_by(|a, b| a.topic == b.topic);
        let request = TxnOffsetCommitRequest {
            transactional_id: self.id.id.clone(),
            group_id: group.to_string(),
            producer_id: self.producer_id,
            producer_epoch: self.producer_epoch,
            topics: topics
                .map(|offsets| TxnOffsetCommitRequestTopic {
                    name: offsets[0].topic.clone(),
                    partitions: offsets.iter().map(partition).collect(),
                })
                .collect(),
            ..Default::default()
        };
        let to = Broker::Group(group);
        self.client
            .retry(to, async || {
                let response = self.client.request(to, &request).await?;
                let mut refused = Vec::new();
                for topic in response.topics {
                    for answer in topic.partitions {
                        let (code, partition) = (answer.error_code, answer.partition_index);
                        refused.extend(self.refused(code, "Read", &topic.name, partition)?);
                    }
                }
                Ok(refused)
            })
            .await
    }

    /// Commits or aborts. After an error nobody knows which it was: start over and read the offsets
    /// back.
    pub async fn end(&self, commit: bool) -> Result<()> {
        let request = EndTxnRequest {
            transactional_id: self.id.id.clone(),
            producer_id: self.producer_id,
            producer_epoch: self.producer_epoch,
            committed: commit,
        };
        self.client
            .retry(self.coordinator(), async || {
                let response = self.client.request(self.coordinator(), &request).await?;
                Error::check(response.error_code, || format!("ending transaction {}", self.id.id))
            })
            .await
    }

    fn coordinator(&self) -> Broker<'_> {
        Broker::Transaction(&self.id.id)
    }
}
