//! The leaders on this gateway: serve followers' fetches, and request changes of the in-sync set.

use super::super::Node;
use super::super::changes::{Continuation, ControllerRequest};
use super::super::site::HISTORY_LEVEL;
use super::log_state;
use crate::metadata::Broker;
use crate::metadata::controller::IsrChange;
use crate::peer::Message;
use crate::replica::{Content, Fetch, FetchAction, IsrMember};
use alloc::vec::Vec;
use bytes::Bytes;
use weir_log::{Batches, FetchError, FetchSpec, Log, ReadOutcome, RequestId};
use weir_protocol::error::ErrorCode;
use weir_protocol::types::{
    BrokerEpoch, LeaderEpoch, Nanos, NodeId, Offset, PartitionNumber, Time,
};

/// The timeout of an ISR change request. A disconnect or a change of controller is reported
/// separately.
const ALTER_PARTITION_TIMEOUT: Nanos = Nanos(2_000_000_000);

/// A fetch, with its partition and the follower that sent it.
pub(super) type FollowerFetch = (PartitionNumber, NodeId, Fetch);

impl Node {
    /// Offers a newly appended batch to the partition's followers.
    pub(in crate::node) fn note_appended(
        &mut self,
        now: Time,
        number: PartitionNumber,
        base_offset: Offset,
        batch: &Bytes,
    ) {
        let Some(state) = log_state(&self.log, number) else { return };
        let Some(leading) = self.replicas.leading(number) else { return };
        if leading.leader.followers().next().is_none() {
            return;
        }
        leading.leader.advance(now, state);
        let epoch = leading.leader.epoch();
        self.replicas.unflushed.push(number, base_offset, state.end, epoch, batch);
        self.serve_parked(now, number);
    }

    /// Handles a follower's fetch.
    pub(in crate::node) fn on_replica_fetch(
        &mut self,
        now: Time,
        from: NodeId,
        number: PartitionNumber,
        fetch: Fetch,
    ) {
        let (log, keeps_gap) = (&self.log, self.keeps_gap((number, from, fetch)));
        let epoch_end = |epoch: LeaderEpoch| log.epoch_end(number, epoch);
        let registered = self.image.broker(from);
        // A follower may learn of its own registration before this gateway does. Until then it
        // still counts as in sync here, possibly with a card that it no longer has.
        let is_ahead = registered.is_some_and(|it| fetch.broker_epoch > it.epoch.0 as i64);
        let Some(leading) = self.replicas.leading(number).filter(|_| !is_ahead) else {
            let content = Content::refused(ErrorCode::NOT_LEADER_OR_FOLLOWER);
            return self.respond_to_follower((number, from, fetch), content, Batches::new());
        };
        if let Some(registered) = registered {
            leading.leader.note_store(from, registered.directory);
        }
        leading.leader.settings.keeps_gap = keeps_gap;
        match leading.leader.fetched(now, from, &fetch, epoch_end) {
            FetchAction::Ignore => {}
            FetchAction::Respond(content) => {
                leading.parked.remove(&from);
                self.respond_to_follower((number, from, fetch), content, Batches::new());
            }
            FetchAction::Serve { .. } => {
                leading.parked.insert(from, fetch);
            }
        }
        self.moved(now, number);
    }

    /// Serves the parked fetches for which something has changed.
    pub(in crate::node) fn serve_parked(&mut self, now: Time, number: PartitionNumber) {
        let Some(log) = log_state(&self.log, number) else { return };
        let Some(leading) = self.replicas.leading(number) else { return };
        let parked = leading.parked.iter();
        let has_news =
            |node, it| leading.leader.has_new_start(it) || leading.hurry.is_news(node, it);
        let parked = parked.map(|(node, it)| (*node, *it, has_news(*node, it)));
        let parked: Vec<(NodeId, Fetch, bool)> = parked.collect();
        let high_watermark = leading.leader.high_watermark();
        let due = leading.leader.deadline(now);
        for (node, fetch, has_news) in parked {
            let unflushed =
                || !self.replicas.unflushed.from(number, fetch.fetch_offset, 1).is_empty();
            let has_changed = fetch.high_watermark < high_watermark
                || fetch.fetch_offset < log.durable
                || has_news
                || fetch.copying.is_some_and(|it| it.lacks_sequences)
                || unflushed();
            if has_changed && let Some(leading) = self.replicas.leading(number) {
                leading.parked.remove(&node);
                self.serve_fetch((number, node, fetch), fetch.fetch_offset, log.durable);
            }
        }
        self.replicas.schedule.set(number, due);
    }

    /// Responds to a follower with the records starting at `from`.
    fn serve_fetch(&mut self, request: FollowerFetch, mut from: Offset, durable: Offset) {
        let (number, node, fetch) = request;
        if let Some(log) = log_state(&self.log, number).filter(|log| from < log.start) {
            return self.serve_gap(request, log.start);
        }
        let takes_packs = fetch.copying.is_some_and(|it| it.takes_packs)
            && self.settings.release.level >= HISTORY_LEVEL;
        // Limit the size so that all partitions together do not fill the peer connection's queue.
        let followed = self.image.replicas_count(node).max(1);
        let limits = &self.settings.replica_limits;
        let bytes_max = (limits.fetch_all / followed).clamp(limits.fetch_min, limits.fetch_max);
        if from >= durable {
            let batches = self.replicas.unflushed.from(number, from, bytes_max);
            return self.serve_batches(request, batches);
        }
        loop {
            let (partition, end) = (number, durable);
            let spec = FetchSpec { partition, from, end, bytes_max, at_least_one: true };
            let fetch = if takes_packs { Log::fetch_for_replica } else { Log::fetch };
            match fetch(&mut self.log, spec) {
                Ok(ReadOutcome::Now(batches)) => {
                    return self.serve_batches(request, batches);
                }
                Ok(ReadOutcome::Later(request_id)) => {
                    self.replicas.reads.insert(request_id, request);
                    return;
                }
                // A quarantined range cannot be sent. If no other replica has it either, the
                // follower continues after it. Otherwise it waits until a replica that has it
                // leads.
                Err(FetchError::Damaged { until })
                    if until > from && !self.replicas.may_be_repaired(number, until) =>
                {
                    from = until;
                }
                Err(_) => return self.reject_damaged(request),
            }
        }
    }

    fn reject_damaged(&mut self, request: FollowerFetch) {
        self.replicas.note_damage();
        let content = Content::refused(ErrorCode::KAFKA_STORAGE_ERROR);
        self.respond_to_follower(request, content, Batches::new());
    }

    /// Handles a completed disk read. Returns false if it was not for a follower.
    pub(in crate::node) fn on_replica_read(
        &mut self,
        request_id: RequestId,
        result: &Result<Batches, FetchError>,
    ) -> bool {
        let Some(request) = self.replicas.reads.remove(&request_id) else { return false };
        let (number, ..) = request;
        match result {
            Ok(batches) => self.serve_batches(request, batches.clone()),
            Err(FetchError::Damaged { until })
                if !self.replicas.may_be_repaired(number, *until) =>
            {
                let durable = log_state(&self.log, number).map_or(*until, |log| log.durable);
                self.serve_fetch(request, *until, durable);
            }
            // The log start has passed the read.
            Err(FetchError::OutOfRange) => {
                let content = Content::refused(ErrorCode::OFFSET_NOT_AVAILABLE);
                self.respond_to_follower(request, content, Batches::new());
            }
            Err(_) => self.reject_damaged(request),
        }
        true
    }

    pub(super) fn serve_batches(&mut self, request: FollowerFetch, batches: Batches) {
        let (.., fetch) = request;
        let bytes = batches.iter().map(|batch| batch.len() as u64).sum();
        let content = Content::Batches { from: fetch.fetch_offset, bytes };
        self.respond_to_follower(request, content, batches);
    }

    pub(super) fn respond_to_follower(
        &mut self,
        request: FollowerFetch,
        content: Content,
        batches: Batches,
    ) {
        let (number, to, fetch) = request;
        let answer = match self.replicas.led(number) {
            Some(leader) if leader.epoch() == fetch.leader_epoch => {
                leader.answer(fetch.sequence, content)
            }
            // The fetch has a past leader epoch, or one that this gateway does not know yet.
            _ => crate::replica::FetchReply {
                leader_epoch: fetch.leader_epoch,
                sequence: fetch.sequence,
                log_start: Offset::ZERO,
                high_watermark: Offset::ZERO,
                content: match content {
                    Content::Refused(_) => content,
                    _ => Content::refused(ErrorCode::NOT_LEADER_OR_FOLLOWER),
                },
            },
        };
        let mut batches = match answer.content {
            Content::Batches { .. } => batches,
            _ => Batches::new(),
        };
        let hurried_by = self.replicas.leading(number).and_then(|it| it.hurry.tell(to, &fetch));
        let head = match self.extras(request, answer.content, &mut batches) {
            Some(mut extras) => {
                extras.hurried_by = hurried_by;
                postcard::to_allocvec(&(number, answer, extras))
            }
            None => postcard::to_allocvec(&(number, answer)),
        };
        let head = head.expect("an answer has no type that postcard lacks");
        self.send_to_peer(to, Message::Records(head.into(), batches));
    }

    /// Passes a leader the broker epochs of the gateways that the controller considers alive.
    pub(in crate::node) fn update_live_brokers(&mut self, now: Time, number: PartitionNumber) {
        let (image, replicas) = (&self.image, &mut self.replicas);
        let Some(leading) = replicas.leading(number) else { return };
        let alive = image.brokers().filter(|broker| broker.is_active());
        let alive = alive.filter(|broker| !image.spares_slow(number, broker.node));
        leading.leader.registered(now, alive.map(|broker| (broker.node, broker.epoch.0 as i64)));
    }

    /// Makes all leaders re-evaluate their followers after a gateway's registration has changed.
    pub(in crate::node) fn on_brokers_changed(&mut self, now: Time) {
        let led: Vec<PartitionNumber> = self.image.led_by(self.settings.node).collect();
        for number in led {
            self.update_live_brokers(now, number);
            self.moved(now, number);
        }
    }

    /// Sends the controller the ISR changes that local leaders want. One request is in flight at a
    /// time, as in Kafka's `AlterPartitionManager`: each becomes a metadata log entry with its own
    /// flush, and a returning gateway rejoins a thousand ISRs almost simultaneously.
    pub(super) fn alter_partition(&mut self, now: Time) {
        if self.replicas.altering.is_empty() && self.replicas.altering_next.is_empty() {
            return;
        }
        let mut altering = core::mem::take(&mut self.replicas.altering);
        if self.replicas.altering_until.is_some_and(|until| now < until) {
            for number in altering {
                self.replicas.schedule.set(number, None);
                self.replicas.altering_next.insert(number);
            }
            return;
        }
        self.replicas.altering_until = None;
        altering.extend(core::mem::take(&mut self.replicas.altering_next));
        let mut alter_partitions = Vec::new();
        for number in altering {
            let Some(leading) = self.replicas.leading(number) else { continue };
            if let Some(alter_partition) = leading.leader.alter_partition(now) {
                alter_partitions.push(IsrChange {
                    number,
                    leader_epoch: alter_partition.leader_epoch.0,
                    partition_epoch: alter_partition.partition_epoch,
                    isr: alter_partition.isr.iter().map(member).collect(),
                });
            }
            let due = leading.leader.deadline(now);
            self.replicas.schedule.set(number, due);
        }
        let Some(&Broker { node, epoch, .. }) = self.image.broker(self.settings.node) else {
            return;
        };
        if !alter_partitions.is_empty() {
            let numbers: Vec<_> = alter_partitions.iter().map(|it| it.number).collect();
            // A replica must not join the in-sync set before its history is known.
            let rankings = self.new_rankings(numbers.iter().copied());
            let request =
                ControllerRequest::AlterPartitions { node, epoch, alter_partitions, rankings };
            self.replicas.altering_until = Some(now + ALTER_PARTITION_TIMEOUT);
            self.call_controller(now, request, Continuation::AlterPartitions(numbers));
        }
    }

    /// Allows the next ISR change request, after the last one was answered or has failed. Notifies
    /// the leaders of the `rejected` partitions.
    pub(in crate::node) fn on_alter_partitions_done(
        &mut self,
        now: Time,
        rejected: Vec<PartitionNumber>,
    ) {
        self.replicas.altering_until = None;
        for number in rejected {
            let Some(leading) = self.replicas.leading(number) else { continue };
            leading.leader.refused(now);
            let due = leading.leader.deadline(now);
            self.replicas.schedule.set(number, due);
        }
    }
}

fn member(member: &IsrMember) -> (NodeId, Option<BrokerEpoch>) {
    (member.node, u64::try_from(member.broker_epoch).ok().map(BrokerEpoch))
}
