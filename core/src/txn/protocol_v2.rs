//! Transaction protocol version 2 (KIP-890): each transaction has its own epoch.
//!
//! EndTxn raises the epoch, in the record that decides the outcome, and returns the producer's id
//! and epoch for the next transaction. The markers carry the raised epoch, so that partitions
//! reject late batches. The leader of a partition verifies with the coordinator that the partition
//! is in the transaction before it appends the first batch, even for version 1 producers; otherwise
//! the transaction might never get a marker.

use super::state::{NO_PRODUCER, Protocol, State, Transaction};
use super::{OnDurable, PartitionAddition, Transactions};
use crate::coordinator::RequestToken;
use weir_protocol::error::ErrorCode;
use weir_protocol::types::Time;
use weir_protocol::wire::AnyResponse;
use weir_protocol::wire::txn::{AddPartitionsToTxnResponse, EndTxnRequest, EndTxnResponse};

impl Transactions {
    /// Whether [`Transactions::end_and_bump`] needs a new producer id for this id.
    pub fn end_needs_producer_id(&self, transactional_id: &str) -> bool {
        let txn = self.by_id.get(transactional_id);
        txn.is_some_and(|txn| txn.is_exhausted() && !txn.is_busy())
    }

    /// Handles EndTxn of protocol version 2. An abort without partitions is allowed, because
    /// clients use it to get a new epoch.
    pub fn end_and_bump(
        &mut self,
        now: Time,
        request: &EndTxnRequest,
        new_id: Option<i64>,
        reply_to: RequestToken,
    ) {
        let id = &request.transactional_id;
        let producer = (request.producer_id, request.producer_epoch);
        let wall_ms = self.clock.wall_ms(now);
        let decided = match self.by_id.get(id) {
            _ if id.is_empty() => Err(ErrorCode::INVALID_REQUEST),
            None => Err(ErrorCode::INVALID_PRODUCER_ID_MAPPING),
            Some(txn) => txn.check_end(producer, request.committed).and_then(|how| match how {
                Some(state) => txn.bumped(state, new_id, wall_ms).map(Ok),
                None => Ok(Err(txn.producer())),
            }),
        };
        match decided {
            Ok(Ok(next)) => {
                let response = ended(ErrorCode::NONE, next.successor());
                self.write(id, &next, OnDurable::respond(reply_to, response));
            }
            Ok(Err(producer)) => self.outbox.respond(reply_to, ended(ErrorCode::NONE, producer)),
            Err(code) => self.outbox.respond(reply_to, ended(code, NO_PRODUCER)),
        }
    }

    /// Verifies that partitions are in a producer's transaction. Records that are not durable yet
    /// can be ignored, because the partition's leader notices a marker that arrives meanwhile.
    pub fn verify(&self, mut addition: PartitionAddition) -> AnyResponse {
        let txn = self.by_id.get(&addition.transactional_id);
        let Some(txn) = txn.filter(|txn| txn.producer_id == addition.producer_id) else {
            return addition.refused(ErrorCode::INVALID_PRODUCER_ID_MAPPING);
        };
        // It may be the transaction of this epoch, whose markers are being written.
        if txn.state.is_prepared() || txn.progress().is_ending {
            return addition.refused(ErrorCode::CONCURRENT_TRANSACTIONS);
        }
        if txn.producer_epoch != addition.producer_epoch || txn.predates_restore() {
            return addition.refused(ErrorCode::PRODUCER_FENCED);
        }
        if let AnyResponse::AddPartitionsToTxn(response) = &mut addition.response {
            txn.reject_unknown(response);
        }
        addition.response
    }
}

impl Transaction {
    /// The state that EndTxn leads to, or `None` for a retry. As in Kafka, a pending change is
    /// checked first, because the producer may already have its id and epoch.
    fn check_end(&self, producer: (i64, i16), commits: bool) -> Result<Option<State>, ErrorCode> {
        let (is_current, is_repeated) = (producer == self.producer(), self.follows(producer));
        if self.is_pending() {
            return Err(ErrorCode::CONCURRENT_TRANSACTIONS);
        }
        if self.producer_id != producer.0 && !is_repeated {
            return Err(ErrorCode::INVALID_PRODUCER_ID_MAPPING);
        }
        let is_valid = match self.state {
            State::Empty | State::Ongoing => is_current,
            State::PrepareCommit | State::PrepareAbort => is_repeated,
            State::CompleteCommit | State::CompleteAbort => is_current || is_repeated,
        };
        if !is_valid || self.predates_restore() {
            return Err(ErrorCode::PRODUCER_FENCED);
        }
        match (self.state, commits) {
            (State::Ongoing, true) => Ok(Some(State::PrepareCommit)),
            (State::Ongoing | State::Empty, false) => Ok(Some(State::PrepareAbort)),
            (State::PrepareCommit, true) | (State::PrepareAbort, false) => {
                Err(ErrorCode::CONCURRENT_TRANSACTIONS)
            }
            (State::CompleteCommit, true) | (State::CompleteAbort, false) if is_repeated => {
                Ok(None)
            }
            (State::CompleteCommit | State::CompleteAbort, false) if !is_repeated => {
                Ok(Some(State::PrepareAbort))
            }
            _ => Err(ErrorCode::INVALID_TXN_STATE),
        }
    }

    /// The state that records the outcome in the next epoch. If the epochs are exhausted, it also
    /// names the next producer id.
    fn bumped(
        &self,
        state: State,
        new_id: Option<i64>,
        wall_ms: i64,
    ) -> Result<Transaction, ErrorCode> {
        let mut next = self.next(state, wall_ms);
        next.protocol = Protocol::Second;
        next.previous = self.producer();
        next.producer_epoch = self.producer_epoch.saturating_add(1);
        if self.is_exhausted() {
            // The need for a new id arose after the request arrived. The client retries.
            let new_id = new_id.ok_or(ErrorCode::CONCURRENT_TRANSACTIONS)?;
            next.progress_mut().next_producer_id = new_id;
        }
        if self.state != State::Ongoing {
            next.started_ms = wall_ms;
        }
        Ok(next)
    }

    fn reject_unknown(&self, response: &mut AddPartitionsToTxnResponse) {
        let transactions = response.results_by_transaction.iter_mut();
        for topic in transactions.flat_map(|transaction| &mut transaction.topic_results) {
            let known = self.partitions().get(&topic.name);
            for partition in &mut topic.results_by_partition {
                if !known.is_some_and(|known| known.contains(&partition.partition_index)) {
                    partition.partition_error_code = ErrorCode::TRANSACTION_ABORTABLE;
                }
            }
        }
    }
}

pub(super) fn ended(error_code: ErrorCode, producer: (i64, i16)) -> AnyResponse {
    let (producer_id, producer_epoch) = producer;
    let response = EndTxnResponse { throttle_time_ms: 0, error_code, producer_id, producer_epoch };
    AnyResponse::EndTxn(response)
}
