//! The transaction coordinator (KIP-98, KIP-360, KIP-447, KIP-890).
//!
//! [`Transactions`] is a state machine without I/O. It holds the state of all transactional ids in
//! one partition of `__transaction_state`, whose records use Kafka's format. A
//! [`Coordinator`](crate::coordinator::Coordinator) loads it and reports which records are on
//! flash.
//!
//! Usage, in addition to [`Machine`]:
//!
//! - Each request is one call, and its response is identified by its ticket. InitProducerId needs a
//!   new producer id if [`Transactions::needs_producer_id`] is true.
//! - After every call, call [`Transactions::poll_markers`] until it returns `None`. Send
//!   WriteTxnMarkers to the partition leaders, and report each outcome with
//!   [`Transactions::marked`].
//! - Call [`Transactions::expire`] periodically.
//!
//! EndTxn is answered once the outcome is on flash. The markers follow, and a partition may receive
//! one twice. CompleteCommit and CompleteAbort are not written immediately, because the record that
//! starts the next transaction implies them, which saves a flush. After a restart in between, the
//! markers are resent.
//!
//! # Flushes
//!
//! | request | flushes if everything is on this gateway only | otherwise |
//! |---|---|---|
//! | AddPartitionsToTxn (protocol version 1) | 1 | 1 |
//! | Produce: adding the partition, and the records | 1 | 2; 1 in version 1 |
//! | EndTxn: the outcome, and the markers | 1 | 2 |
//!
//! Within one log, a dependent record is appended directly after the record that it depends on, and
//! one flush covers both (see [`Transactions::appended`]): a power cut that loses the first also
//! loses the second. A replica on another gateway could receive only the second and then become
//! leader, so with replication the first must be on all in-sync replicas before the second is
//! appended.
//!
//! Clients of protocol version 1 need an extra flush, because they send nothing until
//! AddPartitionsToTxn is answered. It cannot be answered early: if a power cut lost the record, the
//! client's Produce would be rejected as late, which is fatal for the producer.
//!
//! Source: `TransactionCoordinator` of Apache Kafka 4.3.1, with its rules and error codes. There
//! are two differences. A request that arrives while the previous transaction's markers are being
//! written is held briefly, whereas Kafka rejects it and the client retries. And
//! `transaction.timeout.ms` is measured by the monotonic clock. Only a new coordinator uses the
//! wall clock, to find out how much of it has passed.
//!
//! Each transaction uses its producer's protocol: version 1, or version 2 (KIP-890, see
//! `protocol_v2`). Two-phase commit (KIP-939) is not supported.

mod admin;
mod ending;
mod held;
mod protocol_v2;
mod requests;
mod state;
#[cfg(test)]
mod tests;

use crate::coordinator::{
    AppendToken, Clock, Ended, Machine, Outbox, Output, Record, RequestToken, append_error_code,
};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;
use held::Held;
use requests::failed;
use state::{Progress, Transaction};
use weir_protocol::bytes::Malformed;
use weir_protocol::error::ErrorCode;
use weir_protocol::limits::TRANSACTIONAL_IDS_MAX;
use weir_protocol::types::{LeaderEpoch, Time, WallTime};
use weir_protocol::wire::AnyResponse;

pub use admin::Filter;
pub use ending::Markers;
pub use requests::{PartitionAddition, refusal};
pub use state::{Partitions, Protocol, State};

/// The minimum interval between repeats of a warning.
const LOG_EVERY_MS: u64 = 60_000;
/// Kafka's `transaction.max.timeout.ms`: the longest `transaction.timeout.ms` of a producer.
const TIMEOUT_MS_MAX: i32 = 900_000;
/// Kafka's `transactional.id.expiration.ms`: an id without a transaction for this long is removed.
const EXPIRATION_MS: i64 = 7 * 24 * 3_600_000;
/// Kafka's `transaction.remove.expired.transaction.cleanup.interval.ms`.
const EXPIRATION_INTERVAL_MS: u64 = 3_600_000;

/// The response to send once a batch is durable.
#[derive(Clone, Debug, Default)]
struct OnDurable {
    reply: Option<(RequestToken, AnyResponse)>,
    /// Whether the request came from this gateway itself: see [`Transactions::appended`].
    is_local: bool,
}

impl OnDurable {
    fn respond(reply_to: RequestToken, response: AnyResponse) -> OnDurable {
        OnDurable { reply: Some((reply_to, response)), is_local: false }
    }
}

/// The transactional ids of one partition of `__transaction_state`.
#[derive(Clone, Debug, Default)]
pub struct Transactions {
    /// Producer ids below this one were allocated before the site was restored from a backup. Their
    /// open transactions are aborted, and their producers are fenced.
    first_producer_id: i64,
    /// The coordinator epoch, which is the partition's leader epoch. Partitions use it to reject
    /// markers from earlier coordinators.
    epoch: i32,
    by_id: BTreeMap<String, Transaction>,
    /// The total number of partitions in all transactions.
    partitions_count: usize,
    /// The number of ids in this gateway's other coordinators.
    other_ids: usize,
    clock: Clock,
    /// The time of the next check for expired ids.
    expiry_due: Time,
    outbox: Outbox<OnDurable>,
    markers: VecDeque<Markers>,
    /// Requests that wait for an earlier change of the same id.
    held: BTreeMap<String, VecDeque<Held>>,
    /// The time of the last warning about the id limit, which is rate-limited because clients
    /// retry.
    limit_logged_at: Option<Time>,
}

impl Transactions {
    pub fn new(epoch: LeaderEpoch, first_producer_id: i64) -> Transactions {
        Transactions { first_producer_id, epoch: epoch.0, ..Transactions::default() }
    }

    /// The number of transactional ids.
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Sets the number of ids in this gateway's other coordinators, which share the limit.
    pub fn set_other_usage(&mut self, ids: usize) {
        self.other_ids = ids;
    }

    fn log_limit(&mut self, now: Time, id: &str) {
        if self.limit_logged_at.is_none_or(|at| now >= at.plus_ms(LOG_EVERY_MS)) {
            self.limit_logged_at = Some(now);
            log::warn!(
                "transactional id {id:?} is refused: this gateway has reached its limit of \
                 {TRANSACTIONAL_IDS_MAX} ids. Unused ids expire after a week. Give each producer a \
                 fixed transactional.id"
            );
        }
    }

    fn is_full(&self) -> bool {
        self.by_id.len() + self.other_ids >= TRANSACTIONAL_IDS_MAX
    }

    /// Removes ids that have been idle for longer than the expiration time. `latest_ms` caps the
    /// current time, so that a wall clock that jumps ahead expires nothing early.
    pub fn expire(&mut self, now: Time, latest_ms: i64) {
        let Some(first_ms) = self.clock.first_ms().filter(|_| now >= self.expiry_due) else {
            return;
        };
        self.expiry_due = now.plus_ms(EXPIRATION_INTERVAL_MS);
        let before_ms = self.clock.wall_ms(now).min(latest_ms) - EXPIRATION_MS;
        let is_old = |txn: &Transaction| {
            let updated_ms = if txn.updated_ms < 0 { first_ms } else { txn.updated_ms };
            let is_idle = txn.state == State::Empty || txn.state.is_complete();
            is_idle && !txn.is_pending() && updated_ms <= before_ms
        };
        let old = self.by_id.iter_mut().filter(|(_, txn)| is_old(txn));
        let mut records = Vec::new();
        for (id, txn) in old {
            // Cancel the timer of an id that is about to be removed.
            txn.set_due(None);
            records.push(Record { key: txn.record(id).key, value: None });
        }
        self.outbox.append_unawaited(records);
    }

    /// Applies an id's durable state, or removes the id for a tombstone.
    fn apply_durable(&mut self, id: String, stored: Option<Transaction>) {
        let before = self.by_id.get(&id).map_or(0, Transaction::partitions_count);
        let after = stored.as_ref().map_or(0, Transaction::partitions_count);
        self.partitions_count = self.partitions_count - before + after;
        let Some(stored) = stored else {
            // A producer may have reinitialised the id meanwhile.
            if self.by_id.get(&id).is_some_and(|txn| !txn.is_pending()) {
                self.by_id.remove(&id);
            }
            return;
        };
        let txn = self.by_id.entry(id).or_default();
        let previous = match stored.protocol {
            Protocol::First => txn.previous,
            Protocol::Second => stored.previous,
        };
        let Progress { pending, markers_in_flight, due, .. } = *txn.progress();
        let due = due.filter(|_| txn.state == stored.state);
        let predates_restore = stored.producer_id < self.first_producer_id;
        *txn = Transaction { previous, ..stored };
        if predates_restore {
            txn.progress_mut().predates_restore = true;
        }
        if pending.is_some() || markers_in_flight > 0 || due.is_some() {
            let progress = txn.progress_mut();
            (progress.pending, progress.markers_in_flight, progress.due) =
                (pending, markers_in_flight, due);
        }
    }
}

impl Machine for Transactions {
    fn apply(&mut self, record: &Record, _: Option<i64>) -> Result<(), Malformed> {
        if let Some((id, stored)) = state::read(record)? {
            self.apply_durable(id, stored);
        }
        Ok(())
    }

    /// No transaction writes to this topic.
    fn end_transaction(&mut self, _: Ended) {}

    /// Resumes open transactions: resends their markers, and continues their timeouts.
    fn loaded(&mut self, now: Time) {
        self.expiry_due = now.plus_ms(EXPIRATION_INTERVAL_MS);
        let ids: Vec<String> = self.by_id.keys().cloned().collect();
        for id in ids {
            self.continue_timeout(now, &id);
            self.act_on_state(now, &id);
        }
    }

    fn durable(&mut self, now: Time, token: AppendToken) {
        let batch = self.outbox.take_oldest(token);
        for record in &batch.records {
            let stored = state::read(record).expect("our own records are well-formed");
            let Some((id, stored)) = stored else { continue };
            if let Some(txn) = self.by_id.get_mut(&id)
                && txn.progress().pending == Some(token)
            {
                txn.progress_mut().pending = None;
            }
            self.apply_durable(id.clone(), stored);
            self.act_on_state(now, &id);
            self.resume(now, &id);
        }
        if let Some((reply_to, response)) = batch.on_durable.reply {
            self.outbox.respond(reply_to, response);
        }
    }

    fn refused(&mut self, now: Time, token: AppendToken, code: ErrorCode) {
        let Some(batch) = self.outbox.remove(token) else { return };
        for record in &batch.records {
            if let Ok(Some((id, _))) = state::read(record) {
                self.on_rejected(now, &id, token);
            }
        }
        if let Some((reply_to, response)) = batch.on_durable.reply {
            self.outbox.respond(reply_to, failed(response, append_error_code(code)));
        }
    }

    fn poll(&mut self, now: Time) -> Option<Output> {
        if self.outbox.wake().is_some_and(|wake| wake <= now) {
            self.fire_timers(now);
        }
        self.outbox.poll()
    }

    fn deadline(&self) -> Option<Time> {
        self.outbox.wake()
    }

    fn set_wall_clock(&mut self, now: Time, wall: Option<WallTime>) {
        self.clock.set(now, wall);
    }

    fn resign(self, _: Time) -> Vec<(RequestToken, AnyResponse)> {
        let code = ErrorCode::NOT_COORDINATOR;
        let (mut responses, waiting) = self.outbox.resign();
        let held = self.held.into_values().flatten();
        responses.extend(held.map(|held| held.refused(code)));
        let waiting = waiting.into_iter().filter_map(|on_durable| on_durable.reply);
        responses.extend(waiting.map(|(reply_to, response)| (reply_to, failed(response, code))));
        responses
    }
}
