//! A simulated transactional producer's requests to its coordinator, using protocol version 2
//! (KIP-890), while gateways lose power or are killed.
//!
//! The producer commits, aborts, hangs past its transaction timeout, and restarts without ending
//! its open transaction. The checkers are those of `transactor`: committed records are read
//! completely and exactly once, no other records are read, and the last stable offset never stalls.

use crate::checks::Violation;
use crate::client::{Call, Context, read, unframed};
use crate::cluster;
use crate::plan::{Bug, Plan};
use crate::runner::{must_find, seeds};
use crate::transactor::{Step, Transactor, alone};
use bytes::Bytes;
use weir_protocol::error::ErrorCode;
use weir_protocol::types::Nanos;
use weir_protocol::wire::group::FindCoordinatorRequest;
use weir_protocol::wire::producers::InitProducerIdRequest;
use weir_protocol::wire::txn::{EndTxnRequest, EndTxnResponse};
use weir_protocol::wire::{self, ApiKey, Message as _};

const FIND_VERSION: i16 = 3;
const INIT_VERSION: i16 = 4;
const END_VERSION: i16 = 5;

/// The transaction timeout.
const TIMEOUT_MS: i32 = 1_000;

#[derive(Default)]
pub struct Coordinated {
    pub transactional_id: String,
    /// Whether it has found its coordinator.
    has_found: bool,
    /// Whether it has a producer id and epoch.
    pub has_begun: bool,
}

impl Coordinated {
    pub fn new(index: u64) -> Coordinated {
        Coordinated { transactional_id: format!("meter-{index}"), ..Coordinated::default() }
    }
}

impl Transactor {
    /// Sends any coordinator request that must precede the next step, and returns the time to wait.
    pub fn coordinate(&mut self, context: &mut Context<'_>) -> Option<Nanos> {
        let coordinated = self.coordinated.as_mut()?;
        if matches!(self.step, Step::Begin | Step::End) && !coordinated.has_found {
            let key = coordinated.transactional_id.clone();
            let request = FindCoordinatorRequest { key, key_type: 1, ..Default::default() };
            context.ask(&request, FIND_VERSION, Call::Find);
            return Some(context.pause_ms(5, 50));
        }
        if self.step == Step::Begin {
            let request = InitProducerIdRequest {
                transactional_id: Some(coordinated.transactional_id.clone()),
                transaction_timeout_ms: TIMEOUT_MS,
                producer_id: -1,
                producer_epoch: -1,
            };
            context.ask(&request, INIT_VERSION, Call::Coordinate);
            return Some(context.pause_ms(1, 30));
        }
        if !matches!(self.step, Step::Send(_)) {
            return None;
        }
        match context.rng.below(100) {
            0..3 => {
                // The producer restarts, and forgets its open transaction.
                coordinated.has_begun = false;
                self.give_up(context);
                Some(context.pause_ms(1, 100))
            }
            3..5 => Some(context.pause_ms(500, 2_500)),
            _ => None,
        }
    }

    pub fn end_coordinated(&mut self, context: &mut Context<'_>) {
        let Some(coordinated) = &self.coordinated else { return };
        let request = EndTxnRequest {
            transactional_id: coordinated.transactional_id.clone(),
            producer_id: self.id.0,
            producer_epoch: self.id.1,
            committed: self.commits,
        };
        context.ask(&request, END_VERSION, Call::Coordinate);
    }

    pub fn answer_coordinated(
        &mut self,
        context: &mut Context<'_>,
        call: &Call,
        frame: &Bytes,
    ) -> Result<(), Violation> {
        let Some(coordinated) = self.coordinated.as_mut() else { return Ok(()) };
        let code = if matches!(call, Call::Find) {
            let code = read::<FindCoordinatorRequest>(frame, FIND_VERSION)?.error_code;
            coordinated.has_found = code == ErrorCode::NONE;
            if coordinated.has_found {
                return Ok(());
            }
            code
        } else if self.step == Step::Begin {
            let said = read::<InitProducerIdRequest>(frame, INIT_VERSION)?;
            if said.error_code == ErrorCode::NONE {
                (self.id, coordinated.has_begun) = ((said.producer_id, said.producer_epoch), true);
                self.begin(context);
                return Ok(());
            }
            said.error_code
        } else {
            let said = read::<EndTxnRequest>(frame, END_VERSION)?;
            if said.error_code == ErrorCode::NONE {
                self.go_on(context);
                self.id = (said.producer_id, said.producer_epoch);
                return Ok(());
            }
            said.error_code
        };
        if code.is_retriable() {
            // Another gateway may be the coordinator by now.
            coordinated.has_found &= code == ErrorCode::CONCURRENT_TRANSACTIONS;
            context.shared.refused(code);
        } else if self.is_fenced_by(code) {
            self.give_up(context);
        } else {
            let what = format!("{:?} of {:?} got {code:?}", self.step, self.id);
            return Err(Violation { checker: "CommittedOnce", what });
        }
        Ok(())
    }

    /// Whether the coordinator has aborted the transaction after a timeout. If so, the producer
    /// reinitialises.
    pub fn is_fenced_by(&mut self, code: ErrorCode) -> bool {
        let fenced = matches!(code, ErrorCode::INVALID_PRODUCER_EPOCH | ErrorCode::PRODUCER_FENCED);
        // This is the response to a commit that arrives after the timeout.
        let fenced = fenced || self.step == Step::End && code == ErrorCode::INVALID_TXN_STATE;
        let Some(coordinated) = self.coordinated.as_mut().filter(|_| fenced) else { return false };
        coordinated.has_begun = false;
        true
    }

    /// Handles a lost connection: the request in flight will be resent.
    pub fn lost(&mut self) {
        if let Some(coordinated) = &mut self.coordinated {
            coordinated.has_found = false;
        }
    }
}

/// Fakes the response to an EndTxn frame, as a coordinator that forgets the outcome.
pub fn pretend_ended(frame: &Bytes) -> Option<Bytes> {
    let (header, mut reader) = wire::decode_request_header(frame).ok()?;
    if header.api_key != ApiKey::EndTxn as i16 {
        return None;
    }
    let request = EndTxnRequest::decode(&mut reader, header.api_version).ok()?;
    let response = EndTxnResponse {
        producer_id: request.producer_id,
        producer_epoch: request.producer_epoch + 1,
        ..EndTxnResponse::default()
    };
    let (version, correlation_id) = (header.api_version, header.correlation_id);
    Some(unframed(&wire::encode_response(&response, ApiKey::EndTxn, version, correlation_id)))
}

#[test]
fn coordinated_transactions_are_read_once_and_completely_despite_power_cuts() {
    seeds("coordinated_transactions", 4, |seed| alone(seed, |plan| plan.coordinated = true));
}

/// Uses many short lifetimes, so that more power cuts hit the commit of a transaction's records or
/// markers.
fn cut_often(plan: &mut Plan) {
    (plan.boots, plan.life_us) = (20, 100_000);
}

#[test]
fn cuts_during_the_commits_of_a_transaction_keep_its_records_in_order() {
    seeds("cuts_during_the_commits", 10, |seed| {
        alone(seed, |plan| {
            plan.coordinated = true;
            cut_often(plan);
        })
    });
}

#[test]
fn coordinated_transactions_are_read_once_and_completely_at_a_site() {
    seeds("coordinated_transactions_at_a_site", 2, |seed| {
        cluster::random(seed, |plan| {
            (plan.store.transactors, plan.store.coordinated) = (3, true);
        })
    });
}

#[test]
fn faults_of_transaction_coordinators_are_found() {
    let checkers = &["CommittedOnce", "StableOffsetMoves"];
    let bugs = [Bug::ForgetEnds, Bug::LoseMarkers, Bug::DisorderTransactions, Bug::ReadUncommitted];
    for bug in bugs {
        must_find(&format!("{bug:?}"), checkers, |seed| {
            alone(seed, |plan| {
                (plan.bug, plan.coordinated, plan.boots) = (bug, true, 8);
                if bug == Bug::DisorderTransactions {
                    cut_often(plan);
                }
            })
        });
    }
}
