//! The state machine of a coordinator: groups or transactions.

use crate::coordinator::{AppendToken, Ended, Machine, Output, Record, RequestToken};
use crate::group::Groups;
use crate::txn::Transactions;
use alloc::vec::Vec;
use weir_protocol::bytes::Malformed;
use weir_protocol::error::ErrorCode;
use weir_protocol::types::{Time, WallTime};
use weir_protocol::wire::AnyResponse;

#[derive(Debug)]
pub(super) enum CoordinatorState {
    Groups(Groups),
    Transactions(Transactions),
}

/// Calls the same method on either variant.
macro_rules! each {
    ($state:expr, $one:ident => $does:expr) => {
        match $state {
            CoordinatorState::Groups($one) => $does,
            CoordinatorState::Transactions($one) => $does,
        }
    };
}

impl Machine for CoordinatorState {
    fn apply(&mut self, record: &Record, producer_id: Option<i64>) -> Result<(), Malformed> {
        each!(self, one => one.apply(record, producer_id))
    }

    fn end_transaction(&mut self, ended: Ended) {
        each!(self, one => one.end_transaction(ended));
    }

    fn loaded(&mut self, now: Time) {
        each!(self, one => one.loaded(now));
    }

    fn durable(&mut self, now: Time, token: AppendToken) {
        each!(self, one => one.durable(now, token));
    }

    fn refused(&mut self, now: Time, token: AppendToken, code: ErrorCode) {
        each!(self, one => one.refused(now, token, code));
    }

    fn poll(&mut self, now: Time) -> Option<Output> {
        each!(self, one => one.poll(now))
    }

    fn deadline(&self) -> Option<Time> {
        each!(self, one => one.deadline())
    }

    fn set_wall_clock(&mut self, now: Time, wall: Option<WallTime>) {
        each!(self, one => one.set_wall_clock(now, wall));
    }

    fn resign(self, now: Time) -> Vec<(RequestToken, AnyResponse)> {
        each!(self, one => one.resign(now))
    }
}
