//! Requests about transactions. Each is routed to the coordinator of its transactional id, except
//! ListTransactions, which all coordinators answer.

use super::super::Node;
use super::super::changes::{Continuation, ControllerRequest, OnApplied};
use super::super::connections::Caller;
use super::super::producer_ids::ProducerIdFor;
use super::{CoordinatorState, Coordinators, Recipient, partition_for};
use crate::metadata::{CONSUMER_OFFSETS, TRANSACTION_STATE, is_internal};
use crate::txn::{Filter, PartitionAddition, Transactions, refusal};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use weir_protocol::auth::Operation;
use weir_protocol::error::ErrorCode;
use weir_protocol::types::{PartitionNumber, Time};
use weir_protocol::wire::producers::InitProducerIdRequest;
use weir_protocol::wire::txn::*;
use weir_protocol::wire::{AnyRequest, AnyResponse, ApiKey};

/// The first AddPartitionsToTxn version that is sent by gateways, for several producers.
const SEVERAL_FROM: i16 = 4;

/// The first EndTxn version of transaction protocol version 2.
const PROTOCOL_V2_FROM: i16 = 5;

impl Coordinators {
    /// Returns the transactions of a partition, if they are loaded.
    pub(super) fn transactions(
        &mut self,
        number: PartitionNumber,
    ) -> Result<&mut Transactions, ErrorCode> {
        let coordinator = self.by_number.get_mut(&number).ok_or(ErrorCode::NOT_COORDINATOR)?;
        match coordinator.serving()? {
            CoordinatorState::Transactions(transactions) => Ok(transactions),
            CoordinatorState::Groups(_) => Err(ErrorCode::NOT_COORDINATOR),
        }
    }

    /// The number of transactional ids in all other partitions.
    fn ids_elsewhere(&self, number: PartitionNumber) -> usize {
        let others = self.by_number.iter().filter(|(other, _)| **other != number);
        let ids = others.map(|(_, one)| match one.machine() {
            CoordinatorState::Transactions(transactions) => transactions.len(),
            CoordinatorState::Groups(_) => 0,
        });
        ids.sum()
    }
}

impl Node {
    /// Handles InitProducerId with a transactional id. Returns the request if it needs a new
    /// producer id and `new_id` is `None`.
    pub(in crate::node) fn init_transactional_producer(
        &mut self,
        now: Time,
        caller: Caller,
        request: InitProducerIdRequest,
        new_id: Option<i64>,
    ) -> Option<InitProducerIdRequest> {
        let id = request.transactional_id.clone().unwrap_or_default();
        let number = match self.transactions_of(&id) {
            Ok((number, transactions)) => {
                if new_id.is_none() && transactions.needs_producer_id(&id) {
                    return Some(request);
                }
                number
            }
            Err(code) => {
                self.reject_transaction(caller, &AnyRequest::InitProducerId(request), code);
                return None;
            }
        };
        let reply_to = self.coordinators.reply_to(Recipient::Caller(caller));
        let elsewhere = self.coordinators.ids_elsewhere(number);
        if let Ok(transactions) = self.coordinators.transactions(number) {
            transactions.set_other_usage(elsewhere);
            transactions.init_producer_id(now, request, new_id, reply_to);
        }
        None
    }

    pub(super) fn transactions_of(
        &mut self,
        id: &str,
    ) -> Result<(PartitionNumber, &mut Transactions), ErrorCode> {
        let (number, _) = partition_for(&self.image, TRANSACTION_STATE, id)?;
        Ok((number, self.coordinators.transactions(number)?))
    }

    /// Handles AddPartitionsToTxn, AddOffsetsToTxn and EndTxn.
    pub(in crate::node) fn on_transaction_request(
        &mut self,
        now: Time,
        caller: Caller,
        request: AnyRequest,
    ) {
        let id = match &request {
            AnyRequest::AddPartitionsToTxn(requested) if caller.version >= SEVERAL_FROM => {
                return self.on_add_partitions(now, caller, requested.transactions.clone());
            }
            AnyRequest::EndTxn(requested) if caller.version >= PROTOCOL_V2_FROM => {
                return self.end_and_bump(now, caller, requested.clone(), None);
            }
            AnyRequest::AddPartitionsToTxn(requested) => &requested.v3_and_below_transactional_id,
            AnyRequest::AddOffsetsToTxn(requested) => &requested.transactional_id,
            AnyRequest::EndTxn(requested) => &requested.transactional_id,
            _ => return self.close(caller),
        };
        let id = id.clone();
        let number = match self.permissions(caller).may_transaction(Operation::Write, &id) {
            true => self.transactions_of(&id).map(|(number, _)| number),
            false => Err(ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED),
        };
        let number = match number {
            Ok(number) => number,
            Err(code) => return self.reject_transaction(caller, &request, code),
        };
        let enrolment = match &request {
            AnyRequest::AddPartitionsToTxn(requested) => {
                match self.partition_rejection(caller, requested) {
                    Some(refused) => return self.send_coordinator_response(caller, refused),
                    None => Some(PartitionAddition::of_partitions(requested)),
                }
            }
            AnyRequest::AddOffsetsToTxn(add) => match self.offsets_of(caller, &add.group_id) {
                Ok(index) => {
                    Some(PartitionAddition::of_offsets(add.clone(), CONSUMER_OFFSETS, index))
                }
                // Producers look up the group's coordinator only after this request has succeeded,
                // so it must create the topic. It also waits, as KafkaJS 2.2.4 does not retry it.
                Err(ErrorCode::COORDINATOR_NOT_AVAILABLE)
                    if self.image.topic(CONSUMER_OFFSETS).is_none() =>
                {
                    let after =
                        Continuation::OnApplied(OnApplied::AddOffsets(caller, Box::new(request)));
                    return self.call_controller(now, ControllerRequest::CreateOffsets, after);
                }
                Err(code) => return self.reject_transaction(caller, &request, code),
            },
            _ => None,
        };
        let reply_to = self.coordinators.reply_to(Recipient::Caller(caller));
        let Ok(transactions) = self.coordinators.transactions(number) else { return };
        match (enrolment, request) {
            (Some(enrolment), _) => transactions.add_partitions(now, enrolment, reply_to),
            (None, AnyRequest::EndTxn(request)) => transactions.end(now, &request, reply_to),
            (None, _) => {}
        }
    }

    /// Handles EndTxn of transaction protocol version 2. `new_id` is set when the request is
    /// resumed with a new producer id.
    pub(in crate::node) fn end_and_bump(
        &mut self,
        now: Time,
        caller: Caller,
        request: EndTxnRequest,
        new_id: Option<i64>,
    ) {
        let id = &request.transactional_id;
        let found = match self.permissions(caller).may_transaction(Operation::Write, id) {
            true => self.transactions_of(id),
            false => Err(ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED),
        };
        let number = match found {
            Ok((_, transactions)) if new_id.is_none() && transactions.end_needs_producer_id(id) => {
                return self.require_producer_id(now, caller, ProducerIdFor::End(request));
            }
            Ok((number, _)) => number,
            Err(code) => {
                return self.reject_transaction(caller, &AnyRequest::EndTxn(request), code);
            }
        };
        let reply_to = self.coordinators.reply_to(Recipient::Caller(caller));
        if let Ok(transactions) = self.coordinators.transactions(number) {
            transactions.end_and_bump(now, &request, new_id, reply_to);
        }
    }

    /// Resumes an AddOffsetsToTxn request after an attempt to create `__consumer_offsets`.
    pub(in crate::node) fn resume_add_offsets(
        &mut self,
        now: Time,
        caller: Caller,
        request: AnyRequest,
    ) {
        match self.image.topic(CONSUMER_OFFSETS) {
            Some(_) => self.on_transaction_request(now, caller, request),
            None => self.reject_transaction(caller, &request, ErrorCode::COORDINATOR_NOT_AVAILABLE),
        }
    }

    /// Returns the partition of `__consumer_offsets` that stores a group's offsets.
    fn offsets_of(&self, caller: Caller, group: &str) -> Result<i32, ErrorCode> {
        if !self.permissions(caller).may_group(Operation::Read, group) {
            return Err(ErrorCode::GROUP_AUTHORIZATION_FAILED);
        }
        partition_for(&self.image, CONSUMER_OFFSETS, group).map(|(_, index)| index)
    }

    /// Returns the error response if any partition does not exist or the client may not write to
    /// it. No partition is then added to the transaction.
    fn partition_rejection(
        &self,
        caller: Caller,
        request: &AddPartitionsToTxnRequest,
    ) -> Option<AnyResponse> {
        let permissions = self.permissions(caller);
        let mut is_refused = false;
        let mut topics = Vec::new();
        for requested in &request.v3_and_below_topics {
            // Only gateways may add internal topics, which they do for AddOffsetsToTxn.
            let topic = match is_internal(&requested.name) {
                true => Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED),
                false => permissions.topic(&self.image, &requested.name, Operation::Write),
            };
            let result = |index: &i32| {
                let found = topic.map(|topic| topic.partition(*index));
                let partition_error_code = match found {
                    Ok(Some(_)) => ErrorCode::OPERATION_NOT_ATTEMPTED,
                    Ok(None) => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
                    Err(code) => code,
                };
                AddPartitionsToTxnPartitionResult { partition_index: *index, partition_error_code }
            };
            let results: Vec<_> = requested.partitions.iter().map(result).collect();
            let attempted = |it: &AddPartitionsToTxnPartitionResult| {
                it.partition_error_code != ErrorCode::OPERATION_NOT_ATTEMPTED
            };
            is_refused |= results.iter().any(attempted);
            let name = requested.name.clone();
            topics.push(AddPartitionsToTxnTopicResult { name, results_by_partition: results });
        }
        is_refused.then(|| {
            AnyResponse::AddPartitionsToTxn(AddPartitionsToTxnResponse {
                results_by_topic_v3_and_below: topics,
                ..AddPartitionsToTxnResponse::default()
            })
        })
    }

    pub(in crate::node) fn reject_transaction(
        &mut self,
        caller: Caller,
        request: &AnyRequest,
        code: ErrorCode,
    ) {
        let refusal = refusal(request, code).expect("only requests about transactions come here");
        self.send_coordinator_response(caller, refusal);
    }

    /// Lists the transactions of all coordinators on this gateway. Tools query every gateway, and
    /// retry if one is still loading.
    pub(in crate::node) fn on_list_transactions(
        &mut self,
        now: Time,
        caller: Caller,
        request: ListTransactionsRequest,
    ) {
        let mut response = ListTransactionsResponse::default();
        match Filter::new(request) {
            Ok((filter, unknown)) => {
                response.unknown_state_filters = unknown;
                for coordinator in self.coordinators.by_number.values_mut() {
                    let has_groups = matches!(coordinator.machine(), CoordinatorState::Groups(_));
                    match coordinator.serving() {
                        Ok(CoordinatorState::Transactions(transactions)) => {
                            response.transaction_states.extend(transactions.list(now, &filter));
                        }
                        Err(code) if !has_groups => response.error_code = code,
                        _ => {}
                    }
                }
            }
            Err(code) => response.error_code = code,
        }
        if response.error_code.is_error() {
            response.transaction_states.clear();
        }
        let permissions = self.connections.permissions(caller, &self.rights);
        let states = &mut response.transaction_states;
        states.retain(|it| permissions.may_transaction(Operation::Describe, &it.transactional_id));
        self.counts.error(caller.api, response.error_code);
        self.reply(caller, response);
    }

    pub(in crate::node) fn on_describe_transactions(
        &mut self,
        caller: Caller,
        request: DescribeTransactionsRequest,
    ) {
        let transaction_states: Vec<DescribedTransaction> =
            request.transactional_ids.into_iter().map(|id| self.described(caller, id)).collect();
        for state in &transaction_states {
            self.counts.error(caller.api, state.error_code);
        }
        let throttle_time_ms = 0;
        self.reply(caller, DescribeTransactionsResponse { throttle_time_ms, transaction_states });
    }

    fn described(&mut self, caller: Caller, transactional_id: String) -> DescribedTransaction {
        let may = self.permissions(caller).may_transaction(Operation::Describe, &transactional_id);
        let described = match may {
            false => Err(ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED),
            true if transactional_id.is_empty() => Err(ErrorCode::INVALID_REQUEST),
            // There has been no transaction yet.
            true if self.image.topic(TRANSACTION_STATE).is_none() => {
                Err(ErrorCode::TRANSACTIONAL_ID_NOT_FOUND)
            }
            true => self
                .transactions_of(&transactional_id)
                .map(|(_, it)| it.describe(&transactional_id)),
        };
        let permissions = self.permissions(caller);
        match described {
            Ok(mut one) => {
                one.topics.retain(|topic| permissions.may_topic(Operation::Describe, &topic.topic));
                one
            }
            Err(error_code) => {
                DescribedTransaction { error_code, transactional_id, ..Default::default() }
            }
        }
    }
}

/// Adapts a response to the client's version: older versions use INVALID_PRODUCER_EPOCH instead of
/// PRODUCER_FENCED.
pub(super) fn for_version(caller: Caller, mut response: AnyResponse) -> AnyResponse {
    let knows_fenced = match caller.api {
        ApiKey::InitProducerId => 4,
        _ => 2,
    };
    if caller.version >= knows_fenced {
        return response;
    }
    let translate = |code: &mut ErrorCode| {
        if *code == ErrorCode::PRODUCER_FENCED {
            *code = ErrorCode::INVALID_PRODUCER_EPOCH;
        }
    };
    match &mut response {
        AnyResponse::InitProducerId(response) => translate(&mut response.error_code),
        AnyResponse::AddOffsetsToTxn(response) => translate(&mut response.error_code),
        AnyResponse::EndTxn(response) => translate(&mut response.error_code),
        AnyResponse::AddPartitionsToTxn(response) => {
            let topics = response.results_by_topic_v3_and_below.iter_mut();
            let partitions = topics.flat_map(|topic| &mut topic.results_by_partition);
            partitions.for_each(|partition| translate(&mut partition.partition_error_code));
        }
        _ => {}
    }
    response
}
