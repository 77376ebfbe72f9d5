//! The requests of producers: InitProducerId, AddPartitionsToTxn, AddOffsetsToTxn and EndTxn.

use super::held::HeldRequest;
use super::protocol_v2::ended;
use super::state::{NO_PRODUCER, Partitions, Protocol, State, Transaction};
use super::{OnDurable, TIMEOUT_MS_MAX, Transactions};
use crate::coordinator::RequestToken;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use weir_protocol::error::ErrorCode;
use weir_protocol::limits::TRANSACTION_PARTITIONS_MAX;
use weir_protocol::types::Time;
use weir_protocol::wire::producers::{InitProducerIdRequest, InitProducerIdResponse};
use weir_protocol::wire::txn::*;
use weir_protocol::wire::{AnyRequest, AnyResponse};

/// Partitions to add to a producer's transaction.
#[derive(Clone, Debug, PartialEq)]
pub struct PartitionAddition {
    pub transactional_id: String,
    pub producer_id: i64,
    pub producer_epoch: i16,
    pub protocol: Protocol,
    pub partitions: Partitions,
    /// The AddPartitionsToTxn or AddOffsetsToTxn response to send on success.
    pub response: AnyResponse,
    /// Whether this gateway made the request, as the partitions' leader: see
    /// [`Transactions::appended`].
    pub is_local: bool,
}

impl Transactions {
    /// Whether [`Transactions::init_producer_id`] needs a new producer id for this id.
    pub fn needs_producer_id(&self, transactional_id: &str) -> bool {
        self.by_id.get(transactional_id).is_none_or(|txn| {
            txn.producer_epoch < 0 || txn.is_exhausted() && txn.state != State::Ongoing
        })
    }

    /// Assigns a producer its id and epoch, and fences the transactional id's previous producer.
    pub fn init_producer_id(
        &mut self,
        now: Time,
        request: InitProducerIdRequest,
        new_id: Option<i64>,
        reply_to: RequestToken,
    ) {
        let id = request.transactional_id.clone().unwrap_or_default();
        let producer = (request.producer_id, request.producer_epoch);
        let is_half = (producer.0 == NO_PRODUCER.0) != (producer.1 == NO_PRODUCER.1);
        if id.is_empty() || is_half {
            return self.outbox.respond(reply_to, init_error(ErrorCode::INVALID_REQUEST));
        }
        if !(1..=TIMEOUT_MS_MAX).contains(&request.transaction_timeout_ms) {
            let code = ErrorCode::INVALID_TRANSACTION_TIMEOUT;
            return self.outbox.respond(reply_to, init_error(code));
        }
        if !self.by_id.contains_key(&id) && self.is_full() {
            self.log_limit(now, &id);
            return self.outbox.respond(reply_to, init_error(ErrorCode::COORDINATOR_NOT_AVAILABLE));
        }
        let new = Transaction::default();
        let txn = self.by_id.get(&id).unwrap_or(&new);
        if txn.is_busy() {
            return self.hold(now, &id, reply_to, HeldRequest::InitProducerId(request, new_id));
        }
        let wall_ms = self.clock.wall_ms(now);
        match txn.initialised(producer, new_id) {
            Err(code) => self.outbox.respond(reply_to, init_error(code)),
            // The client retries, and gets the epoch after the one that the abort takes.
            Ok(_) if txn.state == State::Ongoing => {
                let aborted = txn.aborted(producer, wall_ms);
                let response = init_error(ErrorCode::CONCURRENT_TRANSACTIONS);
                self.write(&id, &aborted, OnDurable::respond(reply_to, response));
            }
            Ok((producer_id, producer_epoch)) => {
                let mut next = txn.next(State::Empty, wall_ms);
                (next.producer_id, next.producer_epoch) = (producer_id, producer_epoch);
                next.timeout_ms = request.transaction_timeout_ms;
                next.started_ms = -1;
                next.previous = producer;
                let response =
                    InitProducerIdResponse { producer_id, producer_epoch, ..Default::default() };
                let response = AnyResponse::InitProducerId(response);
                self.write(&id, &next, OnDurable::respond(reply_to, response));
            }
        }
    }

    /// Adds partitions to a producer's transaction, and starts the transaction if necessary.
    pub fn add_partitions(
        &mut self,
        now: Time,
        addition: PartitionAddition,
        reply_to: RequestToken,
    ) {
        let PartitionAddition { transactional_id: id, producer_id, producer_epoch, .. } = &addition;
        // The producer may have the id and epoch of a record that is not on flash yet.
        if self.by_id.get(id).is_some_and(Transaction::is_busy) {
            let id = id.clone();
            return self.hold(now, &id, reply_to, HeldRequest::AddPartitions(Box::new(addition)));
        }
        let txn = match self.check_producer(id, (*producer_id, *producer_epoch)) {
            Ok(txn) => txn,
            Err(code) => return self.outbox.respond(reply_to, addition.refused(code)),
        };
        let wall_ms = self.clock.wall_ms(now);
        let mut next = txn.next(State::Ongoing, wall_ms);
        next.protocol = addition.protocol;
        if txn.state != State::Ongoing {
            next.started_ms = wall_ms;
        }
        for (topic, indexes) in &addition.partitions {
            next.progress_mut().partitions.entry(topic.clone()).or_default().extend(indexes);
        }
        let added = next.partitions_count() - txn.partitions_count();
        if txn.state == State::Ongoing && added == 0 {
            return self.outbox.respond(reply_to, addition.response);
        }
        if self.partitions_count + added > TRANSACTION_PARTITIONS_MAX {
            weir_protocol::limit_reached!(
                "open transactions have reached their limit of {TRANSACTION_PARTITIONS_MAX} \
                 partitions: producers wait until other transactions end"
            );
            let code = ErrorCode::COORDINATOR_NOT_AVAILABLE;
            return self.outbox.respond(reply_to, addition.refused(code));
        }
        let (reply, is_local) = (Some((reply_to, addition.response)), addition.is_local);
        self.write(&addition.transactional_id, &next, OnDurable { reply, is_local });
    }

    /// Handles EndTxn of protocol version 1. It may end a transaction that started with version 2,
    /// as Apache Flink does.
    pub fn end(&mut self, now: Time, request: &EndTxnRequest, reply_to: RequestToken) {
        let id = &request.transactional_id;
        let (prepared, complete) = match request.committed {
            true => (State::PrepareCommit, State::CompleteCommit),
            false => (State::PrepareAbort, State::CompleteAbort),
        };
        let code = match self.check_producer(id, (request.producer_id, request.producer_epoch)) {
            Ok(txn) if txn.state == State::Ongoing => {
                let mut next = txn.next(prepared, self.clock.wall_ms(now));
                next.protocol = Protocol::First;
                let response = ended(ErrorCode::NONE, NO_PRODUCER);
                return self.write(id, &next, OnDurable::respond(reply_to, response));
            }
            // A retry after a lost response.
            Ok(txn) if txn.state == complete => ErrorCode::NONE,
            Ok(txn) if txn.state == prepared => ErrorCode::CONCURRENT_TRANSACTIONS,
            Ok(_) => ErrorCode::INVALID_TXN_STATE,
            Err(code) => code,
        };
        self.outbox.respond(reply_to, ended(code, NO_PRODUCER));
    }

    fn check_producer(&self, id: &str, producer: (i64, i16)) -> Result<&Transaction, ErrorCode> {
        if id.is_empty() {
            return Err(ErrorCode::INVALID_REQUEST);
        }
        let txn = self.by_id.get(id).filter(|txn| txn.producer_id == producer.0);
        let txn = txn.ok_or(ErrorCode::INVALID_PRODUCER_ID_MAPPING)?;
        if txn.producer_epoch != producer.1 || txn.predates_restore() {
            return Err(ErrorCode::PRODUCER_FENCED);
        }
        if txn.is_pending() {
            return Err(ErrorCode::CONCURRENT_TRANSACTIONS);
        }
        Ok(txn)
    }
}

impl Transaction {
    /// The id and epoch to return from InitProducerId. `producer` is the pair that the request
    /// carries, if any.
    fn initialised(
        &self,
        producer: (i64, i16),
        new_id: Option<i64>,
    ) -> Result<(i64, i16), ErrorCode> {
        let is_new = self.producer_epoch < 0;
        if producer != NO_PRODUCER && !is_new {
            if self.predates_restore() {
                return Err(ErrorCode::PRODUCER_FENCED);
            }
            if self.follows(producer) {
                return Ok(self.producer());
            }
            if producer != self.producer() {
                return Err(ErrorCode::PRODUCER_FENCED);
            }
        }
        if is_new || self.is_exhausted() && self.state != State::Ongoing {
            // The need for a new id arose after the request arrived. The client retries.
            return new_id.map(|id| (id, 0)).ok_or(ErrorCode::CONCURRENT_TRANSACTIONS);
        }
        Ok((self.producer_id, self.producer_epoch.saturating_add(1)))
    }
}

pub(super) fn init_error(error_code: ErrorCode) -> AnyResponse {
    AnyResponse::InitProducerId(InitProducerIdResponse {
        error_code,
        producer_epoch: -1,
        ..InitProducerIdResponse::default()
    })
}

/// Turns a response into an error response.
pub(super) fn failed(mut response: AnyResponse, code: ErrorCode) -> AnyResponse {
    match &mut response {
        AnyResponse::InitProducerId(_) => return init_error(code),
        AnyResponse::AddPartitionsToTxn(response) => {
            let named = response.results_by_transaction.iter_mut();
            let topics = named.flat_map(|transaction| &mut transaction.topic_results);
            let topics = topics.chain(&mut response.results_by_topic_v3_and_below);
            let partitions = topics.flat_map(|topic| &mut topic.results_by_partition);
            partitions.for_each(|partition| partition.partition_error_code = code);
        }
        AnyResponse::AddOffsetsToTxn(response) => response.error_code = code,
        AnyResponse::EndTxn(_) => return ended(code, NO_PRODUCER),
        _ => unreachable!("the response is not about a transaction"),
    }
    response
}

/// The error response to a transaction request. `None` for any other request.
pub fn refusal(request: &AnyRequest, code: ErrorCode) -> Option<AnyResponse> {
    let response = match request {
        AnyRequest::InitProducerId(_) => init_error(code),
        AnyRequest::AddPartitionsToTxn(request) => added_response(request),
        AnyRequest::AddOffsetsToTxn(_) => AnyResponse::AddOffsetsToTxn(Default::default()),
        AnyRequest::EndTxn(_) => AnyResponse::EndTxn(Default::default()),
        _ => return None,
    };
    Some(failed(response, code))
}

/// The response that reports all requested partitions as added.
pub(super) fn added_response(request: &AddPartitionsToTxnRequest) -> AnyResponse {
    AnyResponse::AddPartitionsToTxn(AddPartitionsToTxnResponse {
        results_by_topic_v3_and_below: all_added(&request.v3_and_below_topics),
        ..AddPartitionsToTxnResponse::default()
    })
}

fn all_added(topics: &[AddPartitionsToTxnTopic]) -> Vec<AddPartitionsToTxnTopicResult> {
    let partition = |index: &i32| AddPartitionsToTxnPartitionResult {
        partition_index: *index,
        partition_error_code: ErrorCode::NONE,
    };
    let topic = |topic: &AddPartitionsToTxnTopic| AddPartitionsToTxnTopicResult {
        name: topic.name.clone(),
        results_by_partition: topic.partitions.iter().map(partition).collect(),
    };
    topics.iter().map(topic).collect()
}

fn partitions_of(topics: &[AddPartitionsToTxnTopic]) -> Partitions {
    let mut partitions = Partitions::new();
    for topic in topics {
        partitions.entry(topic.name.clone()).or_default().extend(&topic.partitions);
    }
    partitions
}

impl PartitionAddition {
    pub fn of_partitions(request: &AddPartitionsToTxnRequest) -> PartitionAddition {
        PartitionAddition {
            transactional_id: request.v3_and_below_transactional_id.clone(),
            producer_id: request.v3_and_below_producer_id,
            producer_epoch: request.v3_and_below_producer_epoch,
            protocol: Protocol::First,
            partitions: partitions_of(&request.v3_and_below_topics),
            response: added_response(request),
            is_local: false,
        }
    }

    /// Converts AddPartitionsToTxn version 4 or later, which gateways send on behalf of producers.
    pub fn of_transaction(
        request: AddPartitionsToTxnTransaction,
        is_local: bool,
    ) -> PartitionAddition {
        let result = AddPartitionsToTxnResult {
            transactional_id: request.transactional_id.clone(),
            topic_results: all_added(&request.topics),
        };
        PartitionAddition {
            transactional_id: request.transactional_id,
            producer_id: request.producer_id,
            producer_epoch: request.producer_epoch,
            protocol: Protocol::Second,
            partitions: partitions_of(&request.topics),
            response: AnyResponse::AddPartitionsToTxn(AddPartitionsToTxnResponse {
                results_by_transaction: Vec::from([result]),
                ..AddPartitionsToTxnResponse::default()
            }),
            is_local,
        }
    }

    pub fn refused(self, code: ErrorCode) -> AnyResponse {
        failed(self.response, code)
    }

    /// Converts AddOffsetsToTxn. `topic` and `index` name the partition with the group's offsets.
    pub fn of_offsets(
        request: AddOffsetsToTxnRequest,
        topic: &str,
        index: i32,
    ) -> PartitionAddition {
        PartitionAddition {
            transactional_id: request.transactional_id,
            producer_id: request.producer_id,
            producer_epoch: request.producer_epoch,
            protocol: Protocol::First,
            partitions: Partitions::from([(topic.into(), [index].into())]),
            response: AnyResponse::AddOffsetsToTxn(Default::default()),
            is_local: false,
        }
    }
}
