//! Coordinators of groups and transactions: one for each partition of `__consumer_offsets` and
//! `__transaction_state` that this gateway leads.
//!
//! | event | action |
//! |---|---|
//! | this gateway becomes the leader | the coordinator is created and loaded; clients retry |
//! | records are damaged here and intact on another replica | clients retry until the other leads |
//! | a coordinator appends records | they are appended, if enough replicas are in sync |
//! | the high watermark passes them | the coordinator answers its clients |
//! | this gateway is no longer the leader | clients get NOT_COORDINATOR |
//!
//! One partition is loaded at a time, with one read per step.

mod describe;
mod groups;
mod internal_requests;
mod markers;
mod metadata_view;
mod shares;
mod state;
mod status;
mod streams;
mod transactions;
mod verification;

use super::Node;
use super::connections::Caller;
use crate::coordinator::{self, Ended, Machine, Record, RequestToken, batch_of};
use crate::group::{self, Groups};
use crate::metadata::{CONSUMER_OFFSETS, Image, TRANSACTION_STATE};
use crate::txn::Transactions;
use alloc::collections::BTreeMap;
use alloc::string::String;
use metadata_view::MetadataView;
use state::CoordinatorState;
use weir_log::{Append, Batches, FetchError, FetchSpec, ReadOutcome};
use weir_protocol::batch::{Header, ProducerStamp};
use weir_protocol::error::ErrorCode;
use weir_protocol::limits::Memory;
use weir_protocol::small::SmallMap;
use weir_protocol::types::{ConnId, LeaderEpoch, NodeId, Offset, PartitionNumber, Time, WallTime};
use weir_protocol::wire::AnyResponse;

pub(super) use groups::partition_of_group;
pub(super) use internal_requests::decode_response_to;
pub(super) use shares::{ShareKey, ShareRequest, ShareRequestBody, ShareResponse};
pub(super) use verification::{PartitionErrors, VerificationFor, is_transient};

type Coordinator = coordinator::Coordinator<CoordinatorState>;

/// The size of one read while a coordinator is loading.
const LOAD_BYTES: usize = 1 << 20;

/// The number of retries of a failed read before its offset is skipped.
const READ_RETRIES_MAX: u32 = 3;

/// A request in flight to another gateway, or to this one.
#[derive(Debug)]
enum InternalRequest {
    Markers(markers::PendingMarkers),
    PartitionAddition(verification::PendingVerification),
    /// ListTransactions, to find hanging transactions.
    Transactions,
    /// A request about a share partition, with its request id.
    Share(ShareKey, u64, shares::ShareRequestKind),
    /// CreateTopics, for the internal topics of a streams group.
    StreamsTopics(String),
}

#[derive(Debug, Default)]
pub(super) struct Coordinators {
    by_number: SmallMap<PartitionNumber, Coordinator>,
    pub memory: Memory,
    reading: Option<Reading>,
    /// The end of the damaged range in each partition whose load is waiting for a repair. Removed
    /// with the coordinator.
    lost: SmallMap<PartitionNumber, Offset>,
    next_ticket: u64,
    pending: BTreeMap<RequestToken, Recipient>,
    combined: BTreeMap<u64, Combined>,
    /// Requests in flight to this gateway and to others, by their internal connection.
    internal_requests: BTreeMap<ConnId, InternalRequest>,
    last_internal_id: u64,
}

/// The recipient of a coordinator's response.
#[derive(Clone, Copy, Debug)]
enum Recipient {
    Caller(Caller),
    Combined(u64),
}

/// A DeleteGroups or AddPartitionsToTxn request that spans several coordinators.
#[derive(Debug)]
struct Combined {
    caller: Caller,
    /// The number of results that are still missing.
    left: usize,
    response: AnyResponse,
}

/// A log read that loads a coordinator.
#[derive(Clone, Copy, Debug)]
struct Reading {
    number: PartitionNumber,
    epoch: LeaderEpoch,
    end: Offset,
    /// `None` if the read must be started or retried.
    reply_to: Option<weir_log::RequestId>,
    failures: u32,
}

impl Coordinators {
    pub fn deadline(&self) -> Option<Time> {
        self.by_number.values().filter_map(|one| one.machine().deadline()).min()
    }

    fn callers(&self) -> impl DoubleEndedIterator<Item = Caller> {
        self.pending.values().filter_map(|recipient| match recipient {
            Recipient::Caller(caller) => Some(*caller),
            Recipient::Combined(_) => None,
        })
    }

    /// Whether a coordinator's new record is for offset commits that can wait for the flush budget.
    fn is_patient(&self, number: PartitionNumber) -> bool {
        let state = self.by_number.get(&number).map(|it| it.machine());
        matches!(state, Some(CoordinatorState::Groups(_)))
            && self.callers().next().is_some()
            && self.callers().all(|caller| caller.is_patient)
    }

    fn reply_to(&mut self, recipient: Recipient) -> RequestToken {
        let reply_to = RequestToken(self.next_ticket);
        self.next_ticket += 1;
        self.pending.insert(reply_to, recipient);
        reply_to
    }

    /// Returns the recipient that adds `left` partial responses to `response`, and then sends it.
    fn combine(&mut self, caller: Caller, response: AnyResponse, left: usize) -> Recipient {
        self.combined.insert(self.next_ticket, Combined { caller, left, response });
        Recipient::Combined(self.next_ticket)
    }

    /// Returns the groups of a partition, if they are loaded.
    fn serving(&mut self, number: PartitionNumber) -> Result<&mut Groups, ErrorCode> {
        let coordinator = self.by_number.get_mut(&number).ok_or(ErrorCode::NOT_COORDINATOR)?;
        match coordinator.serving()? {
            CoordinatorState::Groups(groups) => Ok(groups),
            CoordinatorState::Transactions(_) => Err(ErrorCode::NOT_COORDINATOR),
        }
    }

    fn all(&mut self) -> impl Iterator<Item = &mut CoordinatorState> {
        self.by_number.values_mut().filter_map(|one| one.serving().ok())
    }
}

/// Returns the partition of an internal topic that an id is assigned to, and its index.
fn partition_for(
    image: &Image,
    topic: &str,
    id: &str,
) -> Result<(PartitionNumber, i32), ErrorCode> {
    let topic = image.topic(topic).ok_or(ErrorCode::COORDINATOR_NOT_AVAILABLE)?;
    let index = coordinator::partition_of(id, topic.partitions.len()) as i32;
    let number = topic.partition(index).ok_or(ErrorCode::COORDINATOR_NOT_AVAILABLE)?;
    Ok((number, index))
}

impl Node {
    /// Scales the limits of a new node to the memory that it may use.
    #[must_use]
    pub fn with_memory(mut self, memory: Memory) -> Node {
        self.coordinators.memory = memory;
        self
    }

    /// Returns the gateway that coordinates a group or transactional id, given its internal topic.
    pub(super) fn coordinator_of(&self, topic: &str, id: &str) -> Option<NodeId> {
        let (number, _) = partition_for(&self.image, topic, id).ok()?;
        self.known_leader(number)
    }

    /// Creates or removes a partition's coordinator after this gateway's role in it may have
    /// changed.
    pub(super) fn coordinate(&mut self, now: Time, number: PartitionNumber) {
        let of = self.image.topic_of(number);
        let keeps_groups = of.is_some_and(|topic| topic.name == CONSUMER_OFFSETS);
        let keeps = keeps_groups || of.is_some_and(|topic| topic.name == TRANSACTION_STATE);
        let epoch = self.replicas.leader(number).ok().filter(|_| keeps).map(|it| it.epoch());
        let before = self.coordinators.by_number.get(&number).map(Coordinator::epoch);
        if epoch == before {
            return;
        }
        self.resign_coordinator(now, number);
        let view = self.log.partition(number);
        if let (Some(epoch), Some(view)) = (epoch, view) {
            let mut state = match keeps_groups {
                true => {
                    let seed = self.rng.next_u64();
                    let memory = self.coordinators.memory;
                    let settings = group::Settings { memory, ..group::Settings::default() };
                    CoordinatorState::Groups(Groups::new(settings, seed))
                }
                false => {
                    let first_producer_id = self.image.restore_point().producer_id;
                    CoordinatorState::Transactions(Transactions::new(epoch, first_producer_id))
                }
            };
            state.set_wall_clock(now, self.coordinators_clock(now));
            let end = if self.is_read_only() { view.durable_end } else { view.log_end };
            let begun = Coordinator::new(state, epoch, view.log_start, end);
            self.coordinators.by_number.insert(number, begun);
            self.advance_coordinator(now, number);
        }
    }

    /// Removes a partition's coordinator, if it has one, and tells its clients to retry.
    pub(super) fn resign_coordinator(&mut self, now: Time, number: PartitionNumber) {
        self.coordinators.lost.remove(&number);
        // Its successor may have the same epoch, and must not get the result of its read.
        self.coordinators.reading.take_if(|reading| reading.number == number);
        if let Some(ended) = self.coordinators.by_number.remove(&number) {
            for (reply_to, response) in ended.resign(now) {
                self.deliver_response(reply_to, response);
            }
        }
    }

    /// Advances a coordinator after a read has completed or its partition's high watermark has
    /// moved.
    pub(super) fn advance_coordinator(&mut self, now: Time, number: PartitionNumber) {
        let Some(coordinator) = self.coordinators.by_number.get_mut(&number) else { return };
        if coordinator.advance(now, self.replicas.high_watermark(number))
            && let Ok(CoordinatorState::Groups(groups)) = coordinator.serving()
        {
            groups.forget_deleted_topics(&MetadataView::new(&self.image));
        }
    }

    /// Notifies a coordinator of a transaction marker in its partition; `end` is the offset after
    /// the marker. Offsets that groups have committed in the transaction take effect when all
    /// in-sync replicas have it.
    pub(super) fn complete_transaction(
        &mut self,
        number: PartitionNumber,
        end: Offset,
        ended: Ended,
    ) {
        if let Some(coordinator) = self.coordinators.by_number.get_mut(&number) {
            coordinator.ended(ended, end);
        }
    }

    /// Performs the outputs of all coordinators. Returns whether there was anything to load.
    pub(super) fn poll_coordinators(&mut self, now: Time) -> bool {
        let mut from = PartitionNumber(0);
        while let Some(&number) = self.coordinators.by_number.keys().find(|it| **it >= from) {
            self.poll_coordinator(now, number);
            from = PartitionNumber(number.0.saturating_add(1));
        }
        self.load_coordinators(now)
    }

    fn poll_coordinator(&mut self, now: Time, number: PartitionNumber) {
        while let Some(one) = self.coordinators.by_number.get_mut(&number) {
            match one.poll(now) {
                Some(coordinator::Output::Append { token, records, producer }) => {
                    let appended = self.append_records(now, number, &records, producer);
                    let Some(one) = self.coordinators.by_number.get_mut(&number) else { return };
                    match appended {
                        Ok(end) => {
                            one.appended(token, end);
                            self.after_append(number, token);
                        }
                        Err(code) => one.refused(now, token, code),
                    }
                }
                Some(coordinator::Output::Respond { reply_to, response }) => {
                    self.deliver_response(reply_to, response);
                }
                None => {
                    let Ok(CoordinatorState::Transactions(it)) = one.serving() else { return };
                    let Some(markers) = it.poll_markers() else { return };
                    self.send_markers(now, number, markers);
                }
            }
        }
    }

    fn deliver_response(&mut self, reply_to: RequestToken, response: AnyResponse) {
        match self.coordinators.pending.remove(&reply_to) {
            Some(Recipient::Caller(caller)) => self.send_coordinator_response(caller, response),
            Some(Recipient::Combined(id)) => self.add_to_combined(id, response),
            None => {}
        }
    }

    fn add_to_combined(&mut self, id: u64, part: AnyResponse) {
        let Some(combined) = self.coordinators.combined.get_mut(&id) else { return };
        match (&mut combined.response, part) {
            (AnyResponse::DeleteGroups(all), AnyResponse::DeleteGroups(part)) => {
                all.results.extend(part.results)
            }
            (AnyResponse::AddPartitionsToTxn(all), AnyResponse::AddPartitionsToTxn(part)) => {
                all.results_by_transaction.extend(part.results_by_transaction)
            }
            _ => {}
        }
        combined.left -= 1;
        if combined.left == 0
            && let Some(combined) = self.coordinators.combined.remove(&id)
        {
            self.send_coordinator_response(combined.caller, combined.response);
        }
    }

    fn append_records(
        &mut self,
        now: Time,
        number: PartitionNumber,
        records: &[Record],
        producer: Option<ProducerStamp>,
    ) -> Result<Offset, ErrorCode> {
        let leader = self.replicas.leader(number)?;
        leader.check_insync()?;
        let leader_epoch = leader.epoch();
        let view = self.log.partition(number).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
        if let Some(producer) = producer
            && view.producers.epoch_of(producer.producer_id) > Some(producer.producer_epoch)
        {
            return Err(ErrorCode::INVALID_PRODUCER_EPOCH);
        }
        let base_offset = view.log_end;
        let batch = batch_of(records, self.clock.wall_ms(now), producer);
        let header = Header::parse(&batch).expect("our own batch has a header");
        let copy = batch.clone();
        let append = Append { partition: number, leader_epoch, base_offset, header, batch };
        self.log.append(now, append).map_err(|_| ErrorCode::KAFKA_STORAGE_ERROR)?;
        if !self.coordinators.is_patient(number) {
            let caller = self.coordinators.callers().rfind(|caller| !caller.is_patient);
            self.hurrying(now).flush(caller, [number]);
        }
        self.note_appended(now, number, base_offset, &copy);
        Ok(base_offset.plus(i64::from(header.records_count)))
    }

    /// Starts the next read for a coordinator that is loading. Returns whether there was one.
    fn load_coordinators(&mut self, now: Time) -> bool {
        if self.coordinators.reading.is_some_and(|reading| reading.reply_to.is_some()) {
            return false;
        }
        let (log, replicas, lost) = (&self.log, &self.replicas, &self.coordinators.lost);
        let is_to_come = |number: PartitionNumber| {
            lost.get(&number).is_some_and(|until| replicas.may_be_repaired(number, *until))
        };
        let readable = |(number, one): (&PartitionNumber, &Coordinator)| {
            let (from, end) = one.to_read().filter(|_| !is_to_come(*number))?;
            let durable_end = log.partition(*number)?.durable_end;
            (from < durable_end).then_some((*number, one.epoch(), from, end.min(durable_end)))
        };
        let next = self.coordinators.by_number.iter().find_map(readable);
        let Some((number, epoch, from, end)) = next else { return false };
        let again = self.coordinators.reading.take();
        let again = again.filter(|reading| (reading.number, reading.epoch) == (number, epoch));
        let failures = again.map_or(0, |reading| reading.failures);
        let reading = Reading { number, epoch, end, reply_to: None, failures };
        let bytes_max = LOAD_BYTES;
        let spec = FetchSpec { partition: number, from, end, bytes_max, at_least_one: true };
        match self.log.fetch(spec) {
            Ok(ReadOutcome::Later(reply_to)) => {
                self.coordinators.reading = Some(Reading { reply_to: Some(reply_to), ..reading });
            }
            Ok(ReadOutcome::Now(batches)) => self.loaded(now, reading, &Ok(batches)),
            Err(error) => self.loaded(now, reading, &Err(error)),
        }
        true
    }

    /// Handles a completed disk read. Returns false if it was not for a coordinator.
    pub(super) fn on_coordinator_read(
        &mut self,
        now: Time,
        reply_to: weir_log::RequestId,
        result: &Result<Batches, FetchError>,
    ) -> bool {
        let pending = |reading: &mut Reading| reading.reply_to == Some(reply_to);
        let Some(reading) = self.coordinators.reading.take_if(pending) else { return false };
        self.loaded(now, reading, result);
        true
    }

    fn loaded(&mut self, now: Time, reading: Reading, result: &Result<Batches, FetchError>) {
        let Reading { number, epoch, end, .. } = reading;
        let coordinator = self.coordinators.by_number.get_mut(&number);
        // The leader epoch may have changed since.
        let Some(coordinator) = coordinator.filter(|one| one.epoch() == epoch) else { return };
        let Some((from, _)) = coordinator.to_read() else { return };
        let lost = match result {
            Err(FetchError::Damaged { until }) => Some(*until),
            Err(FetchError::Device) if reading.failures == READ_RETRIES_MAX => Some(from.plus(1)),
            _ => None,
        };
        if let Some(until) = lost.filter(|until| self.replicas.may_be_repaired(number, *until)) {
            self.coordinators.lost.insert(number, until);
            return self.replicas.note_damage();
        }
        match result {
            Ok(batches) if batches.is_empty() => coordinator.skip_to(end),
            Ok(batches) => {
                for batch in batches {
                    if coordinator.take(batch).is_err() {
                        let number = number.0;
                        log::error!(
                            "partition {number} of an internal topic: skipped an unreadable record"
                        );
                    }
                }
            }
            Err(FetchError::Damaged { until }) => {
                let number = number.0;
                log::error!(
                    "partition {number} of an internal topic: skipped damaged offsets {from} to \
                     {until}"
                );
                coordinator.skip_to((*until).max(from.plus(1)));
            }
            Err(FetchError::Device) if reading.failures < READ_RETRIES_MAX => {
                let failures = reading.failures + 1;
                self.coordinators.reading = Some(Reading { reply_to: None, failures, ..reading });
            }
            Err(error) => {
                log::error!("partition {} of an internal topic cannot be read: {error}", number.0);
                coordinator.skip_to(end);
            }
        }
        self.advance_coordinator(now, number);
    }

    pub(super) fn forget_deleted_topics(&mut self) {
        let known = MetadataView::new(&self.image);
        for state in self.coordinators.all() {
            if let CoordinatorState::Groups(groups) = state {
                groups.forget_deleted_topics(&known);
            }
        }
    }

    /// Expires offsets and transactional ids that have long been unused.
    pub(super) fn expire_coordinated(&mut self, now: Time) {
        let Some(latest_ms) = self.log.date_ms() else { return };
        for state in self.coordinators.all() {
            match state {
                CoordinatorState::Groups(groups) => groups.expire_offsets(now, latest_ms),
                CoordinatorState::Transactions(transactions) => transactions.expire(now, latest_ms),
            }
        }
    }

    /// Returns the time for new records. If the wall clock is earlier than the log's date, it was
    /// set back, and offsets committed now would expire too early once it is corrected.
    fn coordinators_clock(&self, now: Time) -> Option<WallTime> {
        let wall = self.clock.for_expiry(now, self.image.brokers().count() == 1)?;
        Some(wall.max(WallTime(self.log.date_ms().unwrap_or(i64::MIN))))
    }

    pub(super) fn set_coordinators_clock(&mut self, now: Time) {
        let wall = self.coordinators_clock(now);
        for coordinator in self.coordinators.by_number.values_mut() {
            coordinator.set_wall_clock(now, wall);
        }
    }
}
