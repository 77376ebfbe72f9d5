//! Verification of transactions (KIP-890): the leader of a partition sends AddPartitionsToTxn to
//! the coordinator before it appends the first batch or the first offsets of a transaction. Without
//! it, a batch that arrives after the transaction's end would wait for a marker that is never sent.
//!
//! For producers that use transaction protocol version 2, the request adds the partition to the
//! transaction. Older producers have already added it themselves, so it is only verified.

use super::super::Node;
use super::super::connections::{Caller, is_internal_conn};
use super::super::hanging::{TransactionKey, is_unknown};
use super::super::site::TRANSACTIONS_V2_LEVEL;
use super::internal_requests::decode_response_to;
use super::partition_for;
use crate::metadata::{CONSUMER_OFFSETS, TRANSACTION_STATE};
use crate::txn::PartitionAddition;
use alloc::string::String;
use alloc::vec::Vec;
use weir_protocol::auth::Operation;
use weir_protocol::error::ErrorCode;
use weir_protocol::types::{NodeId, Offset, PartitionNumber, Time};
use weir_protocol::wire::txn::*;
use weir_protocol::wire::{AnyRequest, AnyResponse, Frame};

/// The newest version of AddPartitionsToTxn.
const VERSION: i16 = 5;

/// The first TxnOffsetCommit version that adds its partition to the transaction.
const OFFSETS_ADD_PARTITION_FROM: i16 = 5;

/// The first TxnOffsetCommit version that supports TRANSACTION_ABORTABLE.
const OFFSETS_ABORTABLE_FROM: i16 = 4;

/// An AddPartitionsToTxn request in flight, and its purpose.
#[derive(Debug)]
pub(super) struct PendingVerification {
    /// The first partition of the request, by topic and index.
    first: Option<(String, i32)>,
    purpose: VerificationFor,
}

#[derive(Debug)]
pub(in crate::node) enum VerificationFor {
    /// A Produce request that is held.
    Produce(u64),
    /// A transaction that may be hanging.
    Suspect(TransactionKey),
    /// A group's offsets, and the producer's last offset in their partition when verification
    /// started.
    Offsets(Caller, TxnOffsetCommitRequest, Option<Offset>),
}

/// The coordinator's error code for each partition.
pub(in crate::node) struct PartitionErrors(Vec<AddPartitionsToTxnTopicResult>);

impl PartitionErrors {
    pub fn of(&self, topic: &str, index: i32) -> ErrorCode {
        let topic = self.0.iter().find(|it| it.name == topic);
        let mut partitions = topic.into_iter().flat_map(|topic| &topic.results_by_partition);
        let found = partitions.find(|it| it.partition_index == index);
        found.map_or(ErrorCode::COORDINATOR_NOT_AVAILABLE, |it| it.partition_error_code)
    }
}

impl Node {
    /// Whether leaders verify transactions. All gateways of the site must support that.
    pub(in crate::node) fn verifies_transactions(&self) -> bool {
        self.image.level() >= TRANSACTIONS_V2_LEVEL
    }

    pub(in crate::node) fn verify_transaction(
        &mut self,
        now: Time,
        transaction: AddPartitionsToTxnTransaction,
        purpose: VerificationFor,
    ) {
        let topic = transaction.topics.first();
        let first = topic.and_then(|it| Some((it.name.clone(), *it.partitions.first()?)));
        let coordinator = self.coordinator_of(TRANSACTION_STATE, &transaction.transactional_id);
        let is_reachable = |it: &NodeId| self.site.is_reachable(*it);
        let pending = PendingVerification { first, purpose };
        let Some(coordinator) = coordinator.filter(is_reachable) else {
            return self.on_verification_response(now, pending, None);
        };
        let transactions = Vec::from([transaction]);
        let request = AddPartitionsToTxnRequest { transactions, ..Default::default() };
        let pending = super::InternalRequest::PartitionAddition(pending);
        self.send_internal_request(now, coordinator, (&request, VERSION), pending);
    }

    pub(super) fn on_verification_response(
        &mut self,
        now: Time,
        pending: PendingVerification,
        frame: Option<&Frame>,
    ) {
        let response = decode_response_to::<AddPartitionsToTxnRequest>(frame, VERSION);
        let results = response.into_iter().flat_map(|it| it.results_by_transaction);
        let codes = PartitionErrors(results.flat_map(|it| it.topic_results).collect());
        let code = pending.first.map(|(name, index)| codes.of(&name, index));
        let code = code.unwrap_or(ErrorCode::COORDINATOR_NOT_AVAILABLE);
        match pending.purpose {
            VerificationFor::Produce(held) => self.on_batches_verified(now, held, &codes),
            VerificationFor::Suspect(place) => {
                self.on_suspect_checked(now, place, !is_unknown(code))
            }
            VerificationFor::Offsets(caller, request, last) => {
                self.on_offsets_verified(now, (caller, request), last, code);
            }
        }
    }

    /// Handles AddPartitionsToTxn from a gateway, for one or several producers.
    pub(super) fn on_add_partitions(
        &mut self,
        now: Time,
        caller: Caller,
        transactions: Vec<AddPartitionsToTxnTransaction>,
    ) {
        let may = self.permissions(caller).may_cluster(Operation::ClusterAction);
        let error_code =
            if may { ErrorCode::NONE } else { ErrorCode::CLUSTER_AUTHORIZATION_FAILED };
        let response = AddPartitionsToTxnResponse { error_code, ..Default::default() };
        let response = AnyResponse::AddPartitionsToTxn(response);
        if !may || transactions.is_empty() {
            return self.send_coordinator_response(caller, response);
        }
        let recipient = self.coordinators.combine(caller, response, transactions.len());
        for transaction in transactions {
            let verify_only = transaction.verify_only;
            let enrolment =
                PartitionAddition::of_transaction(transaction, is_internal_conn(caller.conn));
            let reply_to = self.coordinators.reply_to(recipient);
            let response = match self.transactions_of(&enrolment.transactional_id) {
                Ok((_, transactions)) if verify_only => transactions.verify(enrolment),
                Ok((_, transactions)) => {
                    transactions.add_partitions(now, enrolment, reply_to);
                    continue;
                }
                Err(code) => enrolment.refused(code),
            };
            self.deliver_response(reply_to, response);
        }
    }

    /// Starts verifying the first offset commit of a transaction. Returns any request that needs no
    /// verification.
    pub(super) fn verify_offsets(
        &mut self,
        now: Time,
        number: PartitionNumber,
        caller: Caller,
        request: AnyRequest,
    ) -> Option<AnyRequest> {
        let request = match request {
            AnyRequest::TxnOffsetCommit(request) if self.verifies_transactions() => request,
            other => return Some(other),
        };
        let producer = (request.producer_id, request.producer_epoch);
        let view = self.log.partition(number);
        if view.as_ref().is_some_and(|view| view.producers.has_open(producer)) {
            return Some(AnyRequest::TxnOffsetCommit(request));
        }
        let last = view.and_then(|view| view.producers.last_offset_of(producer.0));
        let index = partition_for(&self.image, CONSUMER_OFFSETS, &request.group_id);
        let partitions = index.into_iter().map(|(_, index)| index).collect();
        let transaction = AddPartitionsToTxnTransaction {
            transactional_id: request.transactional_id.clone(),
            producer_id: producer.0,
            producer_epoch: producer.1,
            verify_only: caller.version < OFFSETS_ADD_PARTITION_FROM,
            topics: Vec::from([AddPartitionsToTxnTopic {
                name: CONSUMER_OFFSETS.into(),
                partitions,
            }]),
        };
        self.verify_transaction(now, transaction, VerificationFor::Offsets(caller, request, last));
        None
    }

    fn on_offsets_verified(
        &mut self,
        now: Time,
        (caller, request): (Caller, TxnOffsetCommitRequest),
        last: Option<Offset>,
        code: ErrorCode,
    ) {
        let producer_id = request.producer_id;
        let found = partition_for(&self.image, CONSUMER_OFFSETS, &request.group_id);
        let found = found.and_then(|(number, _)| {
            self.coordinators.serving(number)?;
            let view = self.log.partition(number).ok_or(ErrorCode::NOT_COORDINATOR)?;
            let is_current = caller.version >= OFFSETS_ADD_PARTITION_FROM
                || view.producers.last_offset_of(producer_id) == last;
            match code {
                ErrorCode::NONE if is_current => Ok(number),
                // A marker has arrived in the meantime. The client retries, as after a transient
                // error.
                code if code == ErrorCode::NONE || is_transient(code) => {
                    Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)
                }
                ErrorCode::PRODUCER_FENCED => Err(ErrorCode::INVALID_PRODUCER_EPOCH),
                ErrorCode::TRANSACTION_ABORTABLE if caller.version < OFFSETS_ABORTABLE_FROM => {
                    Err(ErrorCode::INVALID_TXN_STATE)
                }
                code => Err(code),
            }
        });
        let request = AnyRequest::TxnOffsetCommit(request);
        match found {
            Ok(number) => {
                self.call_group_coordinator(now, number, caller, request);
                // Append the offsets immediately, so that no marker can precede them.
                self.poll_coordinator(now, number);
            }
            Err(code) => self.reject_group_request(caller, request, code),
        }
    }
}

/// Whether the error of a coordinator is transient.
pub(in crate::node) fn is_transient(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::CONCURRENT_TRANSACTIONS
            | ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
            | ErrorCode::COORDINATOR_NOT_AVAILABLE
            | ErrorCode::NOT_COORDINATOR
    )
}
