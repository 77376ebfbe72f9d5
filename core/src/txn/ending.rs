//! Transaction markers, timeouts, and the records of state changes that no request triggers.

use super::state::{self, Partitions, Protocol, State, Transaction};
use super::{Then, Transactions};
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
        let Some(one) = self.by_id.get_mut(id) else { return };
        let Some(progress) = &mut one.progress else { return };
        progress.asked = progress.asked.saturating_sub(1);
        // Markers that were written before the record was known to be durable are sent again.
        if !one.state.is_prepared() {
            return;
        }
        if is_marked && let Some(indexes) = progress.partitions.get_mut(topic) {
            self.partitions_count -= usize::from(indexes.remove(&index));
            if indexes.is_empty() {
                progress.partitions.remove(topic);
            }
        }
        match (progress.asked, progress.partitions.is_empty()) {
            (0, true) => self.complete(now, id),
            (0, false) => {
                let at = now.plus_ms(MARK_AGAIN_MS);
                progress.due = Some(at);
                self.outbox.wake_at(at);
            }
            _ => {}
        }
    }

    /// Acts on an id's newest state: starts its timeout, or sends its markers.
    pub(super) fn follow(&mut self, now: Time, id: &str) {
        let Some(one) = self.by_id.get_mut(id) else { return };
        match one.state {
            State::Ongoing => {
                let timeout_ms = u64::try_from(one.timeout_ms).unwrap_or(0);
                let timeout_ms = if one.predates_restore() { 0 } else { timeout_ms };
                let at = *one.progress_mut().due.get_or_insert(now.plus_ms(timeout_ms));
                self.outbox.wake_at(at);
            }
            State::PrepareCommit | State::PrepareAbort => self.mark(now, id),
            State::Empty | State::CompleteCommit | State::CompleteAbort => {}
        }
    }

    fn mark(&mut self, now: Time, id: &str) {
        let Some(one) = self.by_id.get_mut(id) else { return };
        if one.partitions().is_empty() {
            return self.complete(now, id);
        }
        one.set_due(None);
        // Otherwise `appended` has already requested the markers.
        if one.progress().asked == 0 {
            one.progress_mut().asked = one.partitions_count() as u32;
            self.markers.push_back(one.markers(id, self.epoch));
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
        let said = batch.records.first().map(state::read);
        let Some(Ok(Some((id, Some(next))))) = said else { return false };
        if next.partitions().is_empty() || !are_local(next.partitions()) {
            return false;
        }
        match next.state {
            State::Ongoing if batch.then.is_local => {
                let answer = batch.then.answer.take();
                answer.into_iter().for_each(|(ticket, answer)| self.outbox.answer(ticket, answer));
            }
            State::PrepareCommit | State::PrepareAbort => {
                let Some(one) = self.by_id.get_mut(&id) else { return false };
                let progress = one.progress_mut();
                (progress.is_ending, progress.asked) = (true, next.partitions_count() as u32);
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
        let Some(one) = self.by_id.get_mut(id) else { return };
        one.state = match one.state {
            State::PrepareCommit => State::CompleteCommit,
            _ => State::CompleteAbort,
        };
        one.updated_ms = wall_ms;
        (one.producer_id, one.producer_epoch) = one.successor();
        one.progress_mut().next_producer_id = -1;
        self.write_completion_later(now, id);
        self.resume(now, id);
    }

    fn write_completion_later(&mut self, now: Time, id: &str) {
        let at = now.plus_ms(COMPLETE_WITHIN_MS);
        if let Some(one) = self.by_id.get_mut(id) {
            one.set_due(Some(at));
            self.outbox.wake_at(at);
        }
    }

    /// Handles a rejected append. The id keeps its previous state.
    pub(super) fn not_written(&mut self, now: Time, id: &str, token: AppendToken) {
        let Some(one) = self.by_id.get_mut(id) else { return };
        if one.progress().pending == Some(token) {
            one.progress_mut().pending = None;
        }
        if one.producer_epoch < 0 {
            self.by_id.remove(id);
        } else if one.state.is_complete() && !one.is_pending() {
            self.write_completion_later(now, id);
        }
        self.resume(now, id);
    }

    pub(super) fn fire_timers(&mut self, now: Time) {
        // Firing may set new timers, so the next deadline is computed at the end.
        self.outbox.set_wake(None);
        self.expire_held(now);
        let is_due = |one: &Transaction| one.progress().due.is_some_and(|due| due <= now);
        let due: Vec<String> =
            self.by_id.iter().filter(|(_, one)| is_due(one)).map(|(id, _)| id.clone()).collect();
        let mut completes = false;
        for id in due {
            let Some(one) = self.by_id.get_mut(&id) else { continue };
            match one.state {
                State::Ongoing => self.time_out(now, &id),
                State::PrepareCommit | State::PrepareAbort => self.mark(now, &id),
                State::CompleteCommit | State::CompleteAbort => completes = true,
                State::Empty => one.set_due(None),
            }
        }
        if completes {
            self.write_completions();
        }
        let timers = self.by_id.values().filter_map(|one| one.progress().due);
        let held = self.held.values().flatten().map(|held| held.until);
        let next = timers.chain(held).min();
        if let Some(next) = next {
            self.outbox.wake_at(next);
        }
    }

    /// Aborts a transaction that exceeds `transaction.timeout.ms`, or that was open in a backup.
    fn time_out(&mut self, now: Time, id: &str) {
        let Some(one) = self.by_id.get_mut(id) else { return };
        if one.is_pending() {
            one.set_due(Some(now.plus_ms(MARK_AGAIN_MS)));
            return;
        }
        match (one.predates_restore(), one.timeout_ms) {
            (true, _) => log::info!(
                "transactional id {id:?}: aborted a transaction that was open in the restored \
                 backup"
            ),
            (false, ms) => log::info!(
                "transactional id {id:?}: transaction timed out after {ms} ms and was aborted"
            ),
        }
        one.set_due(Some(now.plus_ms(MARK_AGAIN_MS)));
        let aborted = one.aborted(one.producer(), self.clock.wall_ms(now));
        self.write(id, &aborted, Then::default());
    }

    /// Writes the records of all complete transactions in one batch.
    fn write_completions(&mut self) {
        let mut records = Vec::new();
        for (id, one) in &mut self.by_id {
            let is_due = one.progress().due.is_some();
            if one.state.is_complete() && !one.is_pending() && is_due {
                one.set_due(None);
                records.push(one.record(id));
            }
        }
        if !records.is_empty() {
            self.outbox.append(records, Then::default());
        }
    }

    /// Appends an id's next state. No other change to the id starts until it is durable.
    pub(super) fn write(&mut self, id: &str, next: &Transaction, then: Then) {
        let token = self.outbox.append(Vec::from([next.record(id)]), then);
        let one = self.by_id.entry(id.into()).or_default();
        one.progress_mut().pending = Some(token);
        one.previous = next.previous;
        // This record also implies that the last transaction is complete.
        if one.state.is_complete() {
            one.set_due(None);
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
