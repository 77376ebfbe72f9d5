//! Transactional batches: a partition accepts the first batch only once the coordinator has added
//! the partition to the transaction (KIP-890). Otherwise no marker would ever end the transaction.
//!
//! | batch | action |
//! |---|---|
//! | its transaction is open in the partition | it is appended |
//! | the first, with Produce 12 or later | the partition is first added to the transaction |
//! | the first, with an earlier version | the coordinator verifies that the partition was added |
//! | the same, but a marker arrived during verification | the client must resend it |
//!
//! The request is held in the meantime, as it is during decompression.

use super::{BatchRejection, reject};
use crate::metadata::is_internal;
use crate::node::Node;
use crate::node::connections::Caller;
use crate::node::coordinators::{PartitionErrors, is_transient};
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use weir_protocol::auth::Operation;
use weir_protocol::batch::{self, Header, Producers, Sequence};
use weir_protocol::error::ErrorCode;
use weir_protocol::limits::PRODUCERS_PER_PARTITION_MAX;
use weir_protocol::small::SmallMap;
use weir_protocol::types::{Offset, PartitionNumber, Time};
use weir_protocol::wire::produce::ProduceRequest;
use weir_protocol::wire::txn::{AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction};

/// The first Produce version that adds partitions to the transaction.
const ADDS_PARTITIONS_FROM: i16 = 12;

/// The first Produce version that supports TRANSACTION_ABORTABLE.
const ABORTABLE_FROM: i16 = 11;

/// The partitions of a request that are confirmed to be in the producer's transaction, by topic and
/// partition index within the request. Each has the producer's last offset there when verification
/// started.
pub(in crate::node) type Verified = BTreeMap<(usize, usize), Option<Offset>>;

/// The lowest sequence number that a partition has rejected with a retriable error, for each
/// producer that it has no state for. Later batches must wait until that one is resent.
pub(in crate::node) type RetrySequences = SmallMap<(PartitionNumber, i64), i32>;

/// The first batch of a transaction in a partition.
#[derive(Debug)]
pub(in crate::node) struct FirstBatch {
    position: (usize, usize),
    topic: String,
    index: i32,
    number: PartitionNumber,
    producer: (i64, i16),
    sequence: i32,
    last: Option<Offset>,
}

impl Node {
    /// Returns the batches whose partitions need the coordinator's confirmation. Batches that will
    /// be rejected anyway are omitted.
    pub(in crate::node) fn first_batches(
        &self,
        caller: Caller,
        request: &ProduceRequest,
    ) -> Vec<FirstBatch> {
        let permissions = self.permissions(caller);
        let mut firsts = Vec::new();
        if request.transactional_id.is_none()
            || !self.verifies_transactions()
            || super::request_error(permissions, request).is_some()
        {
            return firsts;
        }
        for (topic_at, data) in request.topic_data.iter().enumerate() {
            let topic = match caller.version {
                ..=12 => permissions.topic(&self.image, &data.name, Operation::Write),
                _ => permissions.topic_by_id(&self.image, data.topic_id, Operation::Write),
            };
            let Some(topic) = topic.ok().filter(|topic| !is_internal(&topic.name)) else {
                continue;
            };
            for (at, partition) in data.partition_data.iter().enumerate() {
                let number = topic.partition(partition.index);
                let Some(number) = number.filter(|it| self.replicas.leader(*it).is_ok()) else {
                    continue;
                };
                let Some(view) = self.log.partition(number) else { continue };
                let bytes = partition.records.pieces().first();
                let header = bytes.and_then(|bytes| batch::next_batch(&mut bytes.clone()));
                let Some(Ok((header, _))) = header else { continue };
                let producer = (header.producer_id, header.producer_epoch);
                if header.is_transactional()
                    && !view.producers.has_open(producer)
                    && view.producers.check(&header) == Ok(Sequence::Append)
                {
                    firsts.push(FirstBatch {
                        position: (topic_at, at),
                        topic: topic.name.clone(),
                        index: partition.index,
                        number,
                        producer,
                        sequence: header.base_sequence,
                        last: view.producers.last_offset_of(producer.0),
                    });
                }
            }
        }
        firsts
    }

    /// Handles the coordinator's response for a held request.
    pub(in crate::node) fn on_batches_verified(
        &mut self,
        now: Time,
        held: u64,
        codes: &PartitionErrors,
    ) {
        let retry_sequences = &mut self.produces.retry_sequences;
        self.produces.checks.record_verification(held, |version, firsts, rejections, verified| {
            let producer = firsts.first().map(|first| first.producer);
            for first in firsts {
                let code = match Some(first.producer) == producer {
                    true => codes.of(&first.topic, first.index),
                    // All batches of a request must have the same producer.
                    false => ErrorCode::INVALID_PRODUCER_ID_MAPPING,
                };
                match rejection_for(version, code) {
                    None => drop(verified.insert(first.position, first.last)),
                    Some(rejected) => {
                        if rejected.code == ErrorCode::NOT_ENOUGH_REPLICAS {
                            let key = (first.number, first.producer.0);
                            note_retry(retry_sequences, key, first.sequence);
                        }
                        rejections.insert(first.position, rejected);
                    }
                }
            }
        });
        self.append_checked(now);
    }
}

/// Returns the content of AddPartitionsToTxn for a request's batches, if any start a transaction.
pub(super) fn transaction_to_verify(
    version: i16,
    request: &ProduceRequest,
    firsts: &[FirstBatch],
) -> Option<AddPartitionsToTxnTransaction> {
    let (producer_id, producer_epoch) = firsts.first()?.producer;
    let mut topics: Vec<AddPartitionsToTxnTopic> = Vec::new();
    for one in firsts {
        match topics.last_mut().filter(|topic| topic.name == one.topic) {
            Some(topic) => topic.partitions.push(one.index),
            None => topics.push(AddPartitionsToTxnTopic {
                name: one.topic.clone(),
                partitions: Vec::from([one.index]),
            }),
        }
    }
    Some(AddPartitionsToTxnTransaction {
        transactional_id: request.transactional_id.clone()?,
        producer_id,
        producer_epoch,
        verify_only: version < ADDS_PARTITIONS_FROM,
        topics,
    })
}

fn note_retry(all: &mut RetrySequences, key: (PartitionNumber, i64), sequence: i32) {
    let lowest = all.entry(key).or_insert(sequence);
    *lowest = sequence.min(*lowest);
    if all.len() > PRODUCERS_PER_PARTITION_MAX
        && let Some((&first, _)) = all.first()
    {
        all.remove(&first);
    }
}

/// Translates a coordinator's error into one that the client's Produce version supports.
fn rejection_for(version: i16, code: ErrorCode) -> Option<BatchRejection> {
    Some(match code {
        ErrorCode::NONE => return None,
        code if is_transient(code) => {
            let message = format!(
                "Unable to verify the partition has been added to the transaction. Underlying \
                 error: {code}"
            );
            BatchRejection::new(ErrorCode::NOT_ENOUGH_REPLICAS, &message)
        }
        ErrorCode::PRODUCER_FENCED => ErrorCode::INVALID_PRODUCER_EPOCH.into(),
        ErrorCode::TRANSACTION_ABORTABLE if version < ABORTABLE_FROM => {
            ErrorCode::INVALID_TXN_STATE.into()
        }
        code => code.into(),
    })
}

/// Validates a transactional batch that is not a duplicate, right before it is appended. `verified`
/// is the verification result for its partition.
pub(super) fn check_verified(
    (version, number): (i16, PartitionNumber),
    producers: &Producers,
    header: &Header,
    verified: Option<Option<Offset>>,
    retry_sequences: &mut RetrySequences,
) -> Result<(), BatchRejection> {
    let (id, sequence) = (header.producer_id, header.base_sequence);
    if producers.has_open((id, header.producer_epoch)) {
        return Ok(());
    }
    // An unknown producer may start at any sequence number, but must not overtake its earlier
    // batches.
    if !producers.knows_sequences(id) {
        let is_first = match version {
            ADDS_PARTITIONS_FROM.. => sequence == 0,
            _ => retry_sequences.get(&(number, id)).is_none_or(|lowest| sequence <= *lowest),
        };
        if !is_first {
            return Err(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER.into());
        }
    }
    // In transaction protocol version 2, a late marker has a higher epoch, which fences the batch.
    let is_current = |last| version >= ADDS_PARTITIONS_FROM || last == producers.last_offset_of(id);
    if !verified.is_some_and(is_current) {
        note_retry(retry_sequences, (number, id), sequence);
        let message = "The transaction changed while it was being verified with its coordinator.";
        return reject(ErrorCode::NOT_ENOUGH_REPLICAS, message);
    }
    retry_sequences.remove(&(number, id));
    Ok(())
}
