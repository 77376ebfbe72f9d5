//! Transaction markers, timeouts, and the records of state changes that no request triggers.

use super::state::{self, Partitions, Protocol, State, Transaction};
use super::{OnDurable, Transactions};
use crate::coordinator::AppendToken;
use alloc::string::String;
use alloc::vec::Vec;
use weir_protocol::types::Time;

/// The delay before retrying markers that a leader did not write. An election takes a second or
/// two.
const MARK_AGAIN_MS: u64 = 250;

/// The delay before writing a CompleteCommit or CompleteAbort record, which becomes unnecessary if
/// the producer starts its next transaction first.
const COMPLETE_WITHIN_MS: u64 = 5_000;

/// Time within which a new coordinator takes over from one that was running.
const FAILOVER_MS: i64 = 10_000;

/// The content of WriteTxnMarkers for one transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Markers {
    pub transactional_id: String,
    pub producer_id: i64,
    pub producer_epoch: i16,
    pub coordinator_epoch: i32,
    pub committed: bool,
    pub protocol: Protocol,
    pub partitions: Partitions,
}

impl Transactions {
    /// Returns the next markers to send. Call until it returns `None`.
    pub fn poll_markers(&mut self) -> Option<Markers> {
        self.markers.pop_front()
    }

    /// Reports the outcome for one partition of [`Markers`]. `is_marked` means that the partition
    /// has the marker, or was deleted.
    pub fn marked(&mut self, now: Time, id: &str, topic: &str, index: i32, is_marked: bool) {
        let Some(txn) = self.by_id.get_mut(id) else { return };
        let Some(progress) = &mut txn.progress else { return };
        progress.markers_in_flight = progress.markers_in_flight.saturating_sub(1);
        // Markers that were written before the record was known to be durable are sent again.
        if !txn.state.is_prepared() {
            return;
        }
        if is_marked && let Some(indexes) = progress.partitions.get_mut(topic) {
            self.partitions_count -= usize::from(indexes.remove(&index));
            if indexes.is_empty() {
                progress.partitions.remove(topic);
            }
        }
        match (progress.markers_in_flight, progress.partitions.is_empty()) {
            (0, true) => self.complete(now, id),
            (0, false) => {
                let at = now.plus_ms(MARK_AGAIN_MS);
                progress.due = Some(at);
                self.outbox.wake_at(at);
            }
            _ => {}
        }
    }

    /// Leaves a transaction that an earlier coordinator began only the rest of its timeout, so that
    /// restarts and elections cannot keep it open.
    ///
    /// That coordinator would have aborted a transaction that is long overdue, unless a clock is
    /// wrong or the site was down. Neither is the producer's fault, so its timeout starts again.
    pub(super) fn continue_timeout(&mut self, now: Time, id: &str) {
        let Some(txn) = self.by_id.get_mut(id) else { return };
        let age_ms = self.clock.wall_ms(now).saturating_sub(txn.started_ms);
        let timeout_ms = i64::from(txn.timeout_ms);
        let is_plausible = txn.started_ms >= 0 && (0..timeout_ms + FAILOVER_MS).contains(&age_ms);
        if txn.state == State::Ongoing && is_plausible && !txn.predates_restore() {
            txn.set_due(Some(now.plus_timeout(timeout_ms - age_ms)));
        }
    }

    /// Acts on an id's newest state: starts its timeout, or sends its markers.
    pub(super) fn act_on_state(&mut self, now: Time, id: &str) {
        let Some(txn) = self.by_id.get_mut(id) else { return };
        match txn.state {
            State::Ongoing => {
                let timeout_ms = if txn.predates_restore() { 0 } else { txn.timeout_ms };
                let at = *txn.progress_mut().due.get_or_insert(now.plus_timeout(timeout_ms));
                self.outbox.wake_at(at);
            }
            State::PrepareCommit | State::PrepareAbort => self.send_markers(now, id),
            State::Empty | State::CompleteCommit | State::CompleteAbort => {}
        }
    }

    fn send_markers(&mut self, now: Time, id: &str) {
        let Some(txn) = self.by_id.get_mut(id) else { return };
        if txn.partitions().is_empty() {
            return self.complete(now, id);
        }
        txn.set_due(None);
        // Otherwise `appended` has already requested the markers.
        if txn.progress().markers_in_flight == 0 {
            txn.progress_mut().markers_in_flight = txn.partitions_count() as u32;
            self.markers.push_back(txn.markers(id, self.epoch));
        }
    }

    /// Reports a batch that is appended but not flushed, and whose only replica is on this gateway.
    /// If the same holds for the transaction's partitions (`are_local`), later appends to them are
    /// lost whenever this batch is, so two things need not wait for the flush:
    ///
    /// - the response to the local leader that added a partition, and thus that partition's
    ///   records;
    /// - the markers of a transaction that ends.
    ///
    /// Returns whether either was released early, in which case the log must preserve their order.
    pub fn appended(
        &mut self,
        token: AppendToken,
        are_local: impl Fn(&Partitions) -> bool,
    ) -> bool {
        let Some(batch) = self.outbox.in_flight_mut(token) else { return false };
        let stored = batch.records.first().map(state::read);
        let Some(Ok(Some((id, Some(next))))) = stored else { return false };
        if next.partitions().is_empty() || !are_local(next.partitions()) {
            return false;
        }
        match next.state {
            State::Ongoing if batch.on_durable.is_local => {
                if let Some((reply_to, reply)) = batch.on_durable.reply.take() {
                    self.outbox.respond(reply_to, reply);
                }
            }
            State::PrepareCommit | State::PrepareAbort => {
                let Some(txn) = self.by_id.get_mut(&id) else { return false };
                let progress = txn.progress_mut();
                (progress.is_ending, progress.markers_in_flight) =
                    (true, next.partitions_count() as u32);
                self.markers.push_back(next.markers(&id, self.epoch));
            }
            _ => return false,
        }
        true
    }

    /// Completes a transaction whose markers are all written, so that the next may start. The
    /// record is written later.
    fn complete(&mut self, now: Time, id: &str) {
        let wall_ms = self.clock.wall_ms(now);
        let Some(txn) = self.by_id.get_mut(id) else { return };
        txn.state = match txn.state {
            State::PrepareCommit => State::CompleteCommit,
            _ => State::CompleteAbort,
        };
        txn.updated_ms = wall_ms;
        (txn.producer_id, txn.producer_epoch) = txn.successor();
        txn.progress_mut().next_producer_id = -1;
        self.write_completion_later(now, id);
        self.resume(now, id);
    }

    fn write_completion_later(&mut self, now: Time, id: &str) {
        let at = now.plus_ms(COMPLETE_WITHIN_MS);
        if let Some(txn) = self.by_id.get_mut(id) {
            txn.set_due(Some(at));
            self.outbox.wake_at(at);
        }
    }

    /// Handles a rejected append. The id keeps its previous state.
    pub(super) fn on_rejected(&mut self, now: Time, id: &str, token: AppendToken) {
        let Some(txn) = self.by_id.get_mut(id) else { return };
        if txn.progress().pending == Some(token) {
            txn.progress_mut().pending = None;
        }
        if txn.producer_epoch < 0 {
            self.by_id.remove(id);
        } else if txn.state.is_complete() && !txn.is_pending() {
            self.write_completion_later(now, id);
        }
        self.resume(now, id);
    }

    pub(super) fn fire_timers(&mut self, now: Time) {
        // Firing may set new timers, so the next deadline is computed at the end.
        self.outbox.set_wake(None);
        self.expire_held(now);
        let is_due = |txn: &Transaction| txn.progress().due.is_some_and(|due| due <= now);
        let due: Vec<String> =
            self.by_id.iter().filter(|(_, txn)| is_due(txn)).map(|(id, _)| id.clone()).collect();
        let mut completes = false;
        for id in due {
            let Some(txn) = self.by_id.get_mut(&id) else { continue };
            match txn.state {
                State::Ongoing => self.time_out(now, &id),
                State::PrepareCommit | State::PrepareAbort => self.send_markers(now, &id),
                State::CompleteCommit | State::CompleteAbort => completes = true,
                State::Empty => txn.set_due(None),
            }
        }
        if completes {
            self.write_completions();
        }
        let timers = self.by_id.values().filter_map(|txn| txn.progress().due);
        let held = self.held.values().flatten().map(|held| held.until);
        let next = timers.chain(held).min();
        if let Some(next) = next {
            self.outbox.wake_at(next);
        }
    }

    /// Aborts a transaction that exceeds `transaction.timeout.ms`, or that was open in a backup.
    fn time_out(&mut self, now: Time, id: &str) {
        let Some(txn) = self.by_id.get_mut(id) else { return };
        txn.set_due(Some(now.plus_ms(MARK_AGAIN_MS)));
        if txn.is_pending() {
            return;
        }
        match (txn.predates_restore(), txn.timeout_ms) {
            (true, _) => log::info!(
                "transactional id {id:?}: aborted a transaction that was open in the restored \
                 backup"
            ),
            (false, ms) => log::info!(
                "transactional id {id:?}: transaction timed out after {ms} ms and was aborted"
            ),
        }
        let aborted = txn.aborted(txn.producer(), self.clock.wall_ms(now));
        self.write(id, &aborted, OnDurable::default());
    }

    /// Writes the records of all complete transactions in one batch.
    fn write_completions(&mut self) {
        let mut records = Vec::new();
        for (id, txn) in &mut self.by_id {
            let is_due = txn.progress().due.is_some();
            if txn.state.is_complete() && !txn.is_pending() && is_due {
                txn.set_due(None);
                records.push(txn.record(id));
            }
        }
        self.outbox.append_unawaited(records);
    }

    /// Appends an id's next state. No other change to the id starts until it is durable.
    pub(super) fn write(&mut self, id: &str, next: &Transaction, on_durable: OnDurable) {
        let token = self.outbox.append(Vec::from([next.record(id)]), on_durable);
        let txn = self.by_id.entry(id.into()).or_default();
        txn.progress_mut().pending = Some(token);
        txn.previous = next.previous;
        // This record also implies that the last transaction is complete.
        if txn.state.is_complete() {
            txn.set_due(None);
        }
    }
}

impl Transaction {
    fn markers(&self, id: &str, coordinator_epoch: i32) -> Markers {
        Markers {
            transactional_id: id.into(),
            producer_id: self.producer_id,
            producer_epoch: self.producer_epoch,
            coordinator_epoch,
            committed: self.state == State::PrepareCommit,
            protocol: self.protocol,
            partitions: self.partitions().clone(),
        }
    }

    /// The state that aborts the transaction in the next epoch, so that its producer can no longer
    /// write to it. If `survivor` is that producer, it may request the new epoch and continue, as
    /// in Kafka (KIP-360, KIP-890). Otherwise it is fenced.
    pub(super) fn aborted(&self, survivor: (i64, i16), wall_ms: i64) -> Transaction {
        let mut aborted = self.next(State::PrepareAbort, wall_ms);
        aborted.producer_epoch = self.producer_epoch.saturating_add(1);
        if survivor == self.producer() && !self.is_exhausted() {
            aborted.previous = survivor;
        }
        aborted
    }
}
