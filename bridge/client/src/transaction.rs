//! A transactional producer: records and committed offsets become visible together, or not at all.
//!
//! ```text
//! state     event                                       next
//! —         start: InitProducerId (fences, aborts)      ready
//! ready     add: AddPartitionsToTxn, AddOffsetsToTxn    open
//! open      produce, commit_offsets                     open
//! open      end: EndTxn                                 ready; protocol 2: with the next epoch
//! open      a partition was refused; renew              ready, with the next epoch
//! any       an error of a whole request                 dropped: start over
//! ```
//!
//! An error for one partition affects only that partition: it is reported, and the next transaction
//! can omit it. After an error for a whole request, the producer must start over. The coordinator
//! then either commits or aborts the transaction, and the group's offsets show which (KIP-98,
//! KIP-447, KIP-618).
//!
//! The original protocol (Kafka 2.5 and later) takes five requests per transaction. Where the
//! cluster has `transaction.version` 2 (KIP-890, Kafka 4.0), brokers add partitions and groups
//! themselves, which leaves three: Produce, TxnOffsetCommit and EndTxn.
//!
//! Why protocol 2 still adds a partition or group explicitly until a write to it has succeeded: a
//! missing permission or topic then shows before any records are sent. Otherwise each attempt would
//! send the records of the other partitions, only to abort them.

mod producer;
#[cfg(test)]
mod tests;

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use weir_protocol::batch::ProducerStamp;
use weir_protocol::error::ErrorCode;
use weir_protocol::wire::ApiKey;
use weir_protocol::wire::producers::{InitProducerIdRequest, InitProducerIdResponse};
use weir_protocol::wire::txn::{
    AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, AddPartitionsToTxnRequest,
    AddPartitionsToTxnTopic, EndTxnRequest, EndTxnResponse, TxnOffsetCommitRequest,
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};

use super::connection::RequestOptions;
use super::error::{Error, ErrorKind, Result};
use super::group::{CommittedOffset, by_topic, offsets_requests};
use super::handling::{Handling, RequestKind};
use super::produce::{ProduceTimes, Produced, ToPartition};
use super::{Broker, Client};
use producer::{Producer, Protocol};
use weir_net::runtime::{self, Boxed};

/// The name that identifies a producer across restarts, and its transaction timeout.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionalId {
    pub id: String,
    /// Halved until it is within the cluster's `transaction.max.timeout.ms`.
    pub timeout: Duration,
}

/// An initialised producer that has fenced its predecessors.
pub struct Transaction {
    client: Client,
    id: TransactionalId,
    /// Never locked across an `await`.
    producer: Mutex<Producer>,
}

/// An error that affects only one partition of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionError {
    pub topic: String,
    pub partition: i32,
    pub error: Error,
}

/// The time for which an unknown topic is retried, because a new one takes a moment to reach all
/// brokers.
const NEW_TOPIC_WAIT: Duration = Duration::from_secs(2);
const NEW_TOPIC_PAUSE: Duration = Duration::from_millis(250);

/// The transaction timeout is not halved below this.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// The first version of InitProducerId that reports whether the producer was fenced (KIP-360).
const FENCING_VERSION: i16 = 3;

impl Client {
    /// Requests a producer id, for an idempotent producer or, given an id, a transactional one.
    pub fn init_producer_id<'a>(
        &'a self,
        transactional: Option<&'a TransactionalId>,
    ) -> Boxed<'a, Result<InitProducerIdResponse>> {
        self.next_producer_epoch(transactional, (-1, -1))
    }

    /// Requests the epoch after the given one. Fails if the producer was fenced.
    fn next_producer_epoch<'a>(
        &'a self,
        transactional: Option<&'a TransactionalId>,
        (producer_id, producer_epoch): (i64, i16),
    ) -> Boxed<'a, Result<InitProducerIdResponse>> {
        let (to, owner) = match transactional {
            Some(t) => (Broker::Transaction(&t.id), format!("transactional id {}", t.id)),
            None => (Broker::Any, "the cluster".into()),
        };
        let request = InitProducerIdRequest {
            transactional_id: transactional.map(|t| t.id.clone()),
            transaction_timeout_ms: transactional.map_or(0, |t| t.timeout.as_millis() as i32),
            producer_id,
            producer_epoch,
        };
        self.retry_request(to, request, move |response| {
            Error::check(response.error_code, || format!("a producer id for {owner}"))?;
            Ok(response)
        })
    }
}

impl Transaction {
    /// Fences all older producers with this transactional id, and ends their open transaction.
    pub fn start(
        client: Client,
        transactional: &TransactionalId,
    ) -> Boxed<'_, Result<Transaction>> {
        Box::pin(async move {
            let mut id = transactional.clone();
            let too_long = Some(ErrorCode::INVALID_TRANSACTION_TIMEOUT);
            let response = loop {
                match client.init_producer_id(Some(&id)).await {
                    Err(error) if error.code() == too_long && id.timeout > TIMEOUT_MIN => {
                        id.timeout /= 2;
                    }
                    other => break other?,
                }
            };
            let producer =
                Mutex::new(Producer::new((response.producer_id, response.producer_epoch)));
            let transaction = Transaction { client, id, producer };
            let protocol = transaction.offered_protocol().await?;
            transaction.producer().switch_to(protocol);
            Ok(transaction)
        })
    }

    /// Aborts any open transaction and moves to the next epoch, so that a batch that is still in
    /// flight, or whose response was lost, cannot be mistaken for a new one. Fails if the producer
    /// was fenced. Returns whether the cluster is able to detect that.
    pub fn renew(&mut self) -> Boxed<'_, Result<bool>> {
        Box::pin(async move {
            let before = self.producer().identity();
            self.end(false).await?;
            if self.producer().identity() != before {
                return Ok(true);
            }
            self.bump_epoch().await?;
            let connection = self.client.connection(self.coordinator()).await?;
            Ok(connection.versions().pick(ApiKey::InitProducerId) >= Some(FENCING_VERSION))
        })
    }

    async fn bump_epoch(&self) -> Result<()> {
        let known = self.producer().identity();
        let next = self.client.next_producer_epoch(Some(&self.id), known).await?;
        self.producer().continue_as((next.producer_id, next.producer_epoch));
        Ok(())
    }

    /// Returns the stamp for a partition's next batch. Every stamped batch must be produced, in the
    /// order of stamping and before the next [`Transaction::end`], which may change the epoch.
    pub fn stamp(&mut self, topic: &str, partition: i32, records_count: i32) -> ProducerStamp {
        self.producer().stamp(topic, partition, records_count)
    }

    /// Rewinds a partition's sequence after the broker has rejected the last batch for its content,
    /// so that the next batch reuses it. Kafka's `TransactionManager` adjusts the sequences of
    /// failed batches in the same way.
    pub fn rewind_sequence(&mut self, topic: &str, partition: i32, records_count: i32) {
        self.producer().stamp(topic, partition, -records_count);
    }

    /// Opens the transaction with the partitions that will be written and the group whose offsets
    /// will be committed, in at most one round trip. Returns the partitions that the cluster
    /// rejects; the others are added.
    ///
    /// With protocol 2 this usually sends nothing, so a fenced producer finds out only from its
    /// next request.
    pub fn add<'a>(
        &'a self,
        partitions: &'a [(String, i32)],
        group: &'a str,
    ) -> Boxed<'a, Result<Vec<PartitionError>>> {
        Box::pin(async move {
            let partitions = self.add_without_offsets(partitions.to_vec());
            let (partitions, offsets) =
                futures_lite::future::zip(partitions, self.add_offsets(group)).await;
            offsets.and(partitions)
        })
    }

    /// Like [`Transaction::add`], for a transaction that commits no offsets.
    pub async fn add_without_offsets(
        &self,
        mut partitions: Vec<(String, i32)>,
    ) -> Result<Vec<PartitionError>> {
        partitions.retain(|partition| self.producer().must_add_partition(partition));
        self.add_partitions(&partitions).await
    }

    /// Adds partitions, and returns the rejected ones. If the coordinator rejects one, it adds
    /// none, so the others are sent again.
    pub fn add_partitions<'a>(
        &'a self,
        partitions: &'a [(String, i32)],
    ) -> Boxed<'a, Result<Vec<PartitionError>>> {
        Box::pin(async move {
            let start = runtime::now();
            let (mut left, mut rejected) = (partitions.to_vec(), Vec::new());
            while !left.is_empty() {
                let mut answer = self.add_partitions_once(&left).await?;
                if answer.is_empty() {
                    break;
                }
                if runtime::elapsed(start) < NEW_TOPIC_WAIT {
                    answer.retain(|rejected| !rejected.error.is_retriable());
                }
                if answer.is_empty() {
                    runtime::sleep(NEW_TOPIC_PAUSE).await;
                    continue;
                }
                left.retain(|(topic, partition)| {
                    !answer.iter().any(|r| r.topic == *topic && r.partition == *partition)
                });
                rejected.extend(answer);
            }
            Ok(rejected)
        })
    }

    /// Returns the rejected partitions. An `Err` affects the entire transaction.
    fn add_partitions_once(
        &self,
        partitions: &[(String, i32)],
    ) -> Boxed<'_, Result<Vec<PartitionError>>> {
        let (producer_id, producer_epoch) = self.producer().identity();
        let request = AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: self.id.id.clone(),
            v3_and_below_producer_id: producer_id,
            v3_and_below_producer_epoch: producer_epoch,
            v3_and_below_topics: by_topic(partitions)
                .map(|(name, partitions)| AddPartitionsToTxnTopic { name, partitions })
                .collect(),
            ..Default::default()
        };
        self.client.retry_request(self.coordinator(), request, move |response| {
            let mut rejected = Vec::new();
            for topic in response.results_by_topic_v3_and_below {
                for answer in topic.results_by_partition {
                    let (code, partition) = (answer.partition_error_code, answer.partition_index);
                    let error = self.partition_error(code, "Write", &topic.name, partition);
                    rejected.extend(error?);
                }
            }
            Ok(rejected)
        })
    }

    /// Returns a partition's error as `Ok(Some(..))`, and the transaction's as `Err`. `operation`
    /// is the ACL operation that the request needs on the topic.
    fn partition_error(
        &self,
        code: ErrorCode,
        operation: &str,
        topic: &str,
        partition: i32,
    ) -> Result<Option<PartitionError>> {
        // OPERATION_NOT_ATTEMPTED means that another partition of the request was rejected.
        if !code.is_error() || code == ErrorCode::OPERATION_NOT_ATTEMPTED {
            return Ok(None);
        }
        let mut context = format!("{topic}-{partition} in transaction {}", self.id.id);
        if code == ErrorCode::TOPIC_AUTHORIZATION_FAILED {
            context = permission_needed(operation, topic, partition);
        }
        let error = Error::new(ErrorKind::Code(code), context);
        match error.handling(Some(RequestKind::Transaction)) {
            Handling::Partition => {
                Ok(Some(PartitionError { topic: topic.to_string(), partition, error }))
            }
            _ => Err(error),
        }
    }

    async fn add_offsets(&self, group: &str) -> Result<()> {
        if !self.producer().must_add_group(group) {
            return Ok(());
        }
        let (producer_id, producer_epoch) = self.producer().identity();
        let request = AddOffsetsToTxnRequest {
            transactional_id: self.id.id.clone(),
            producer_id,
            producer_epoch,
            group_id: group.to_string(),
        };
        let context = || format!("adding offsets to transaction {}", self.id.id);
        let read = |response: AddOffsetsToTxnResponse| Error::check(response.error_code, context);
        self.client.retry_request(self.coordinator(), request, read).await
    }

    /// Appends one stamped batch to each partition. Retries are safe, because leaders deduplicate
    /// by sequence.
    pub fn produce<'a>(
        &'a self,
        batches: &'a [ToPartition],
        times: ProduceTimes,
    ) -> Boxed<'a, Vec<Result<Produced>>> {
        Box::pin(async move {
            // In the newest version, leaders add their partitions to the transaction (KIP-890).
            let (id, newest) = (Some(&*self.id.id), self.producer().protocol() == Protocol::Second);
            let options = RequestOptions { newest, held: times.carry, ..Default::default() };
            let mut results = self.client.produce_in(id, batches, options, times.repeat_for).await;
            for (ToPartition { topic, partition, .. }, result) in batches.iter().zip(&mut results) {
                self.producer().produced((topic.clone(), *partition), result.is_ok());
                if let Err(error) = result
                    && error.code() == Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED)
                {
                    error.context = permission_needed("Write", topic, *partition);
                }
            }
            results
        })
    }

    /// Commits a group's offsets with the transaction, in several requests if necessary. Returns
    /// the rejected partitions.
    pub async fn commit_offsets(
        &self,
        group: &str,
        offsets: &[CommittedOffset],
    ) -> Result<Vec<PartitionError>> {
        let mut all_rejected = Vec::new();
        for offsets in offsets_requests(offsets) {
            let rejected = self.commit_offsets_once(group, offsets).await?;
            if rejected.len() < offsets.len() {
                self.producer().committed_offsets(group);
            }
            all_rejected.extend(rejected);
        }
        Ok(all_rejected)
    }

    fn commit_offsets_once<'a>(
        &'a self,
        group: &'a str,
        offsets: &'a [CommittedOffset],
    ) -> Boxed<'a, Result<Vec<PartitionError>>> {
        let partition = |committed: &CommittedOffset| TxnOffsetCommitRequestPartition {
            partition_index: committed.partition,
            committed_offset: committed.offset,
            committed_leader_epoch: committed.leader_epoch,
            committed_metadata: Some(committed.metadata.clone()),
        };
        let topic = |offsets: &[CommittedOffset]| TxnOffsetCommitRequestTopic {
            name: offsets[0].topic.clone(),
            partitions: offsets.iter().map(partition).collect(),
        };
        let (producer_id, producer_epoch) = self.producer().identity();
        let request = TxnOffsetCommitRequest {
            transactional_id: self.id.id.clone(),
            group_id: group.to_string(),
            producer_id,
            producer_epoch,
            topics: offsets.chunk_by(|a, b| a.topic == b.topic).map(topic).collect(),
            ..Default::default()
        };
        let to = Broker::Group(group);
        self.client.retry_request_with(to, request, self.options(), move |response| {
            let mut rejected = Vec::new();
            for topic in response.topics {
                for answer in topic.partitions {
                    let (code, partition) = (answer.error_code, answer.partition_index);
                    let error = self.partition_error(code, "Read", &topic.name, partition);
                    rejected.extend(error?);
                }
            }
            Ok(rejected)
        })
    }

    /// Commits or aborts. After an error the outcome is unknown: start over and read the offsets
    /// back.
    pub fn end(&self, commit: bool) -> Boxed<'_, Result<()>> {
        Box::pin(async move {
            let (producer_id, producer_epoch) = self.producer().identity();
            let committed = commit && self.producer().can_commit();
            let transactional_id = self.id.id.clone();
            let request =
                EndTxnRequest { transactional_id, producer_id, producer_epoch, committed };
            // A retry carries the old epoch. The coordinator recognises it and repeats its
            // response.
            let read = |response: EndTxnResponse| {
                Error::check(response.error_code, || format!("ending transaction {}", self.id.id))?;
                Ok((response.producer_id, response.producer_epoch))
            };
            let (to, options) = (self.coordinator(), self.options());
            let next = self.client.retry_request_with(to, request, options, read).await?;
            self.producer().ended(next);
            self.follow_cluster().await
        })
    }

    /// Switches protocols between transactions if the cluster's feature has changed. An upgrade
    /// takes a new epoch, so that a late request of the old protocol cannot join the next
    /// transaction (`TransactionManager.maybeUpdateTransactionV2Enabled`, KAFKA-18227).
    async fn follow_cluster(&self) -> Result<()> {
        // The transaction has ended, so a connection that broke since is the next one's problem.
        let Ok(offered) = self.offered_protocol().await else { return Ok(()) };
        let current = self.producer().protocol();
        if (current, offered) == (Protocol::First, Protocol::Second) {
            self.bump_epoch().await?;
        }
        self.producer().switch_to(offered);
        Ok(())
    }

    async fn offered_protocol(&self) -> Result<Protocol> {
        let connection = self.client.connection(self.coordinator()).await?;
        let is_offered = connection.versions().has_transactions_v2();
        Ok(if is_offered { Protocol::Second } else { Protocol::First })
    }

    /// The options of a request whose version tells the broker which protocol the producer uses.
    /// They hold for all its attempts, because the protocol changes only between transactions.
    ///
    /// It omits the client id, which is a quarter of an EndTxn request. The transactional id
    /// identifies the producer, and bandwidth quotas apply only to Produce and Fetch.
    fn options(&self) -> RequestOptions<'static> {
        let newest = self.producer().protocol() == Protocol::Second;
        RequestOptions { newest, omits_client_id: true, ..Default::default() }
    }

    fn producer(&self) -> MutexGuard<'_, Producer> {
        runtime::lock(&self.producer)
    }

    fn coordinator(&self) -> Broker<'_> {
        Broker::Transaction(&self.id.id)
    }
}

fn permission_needed(operation: &str, topic: &str, partition: i32) -> String {
    format!("{topic}-{partition} requires the {operation} permission on topic {topic}")
}
