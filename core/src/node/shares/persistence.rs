//! Reads a share group's progress from its coordinator, and writes it back.
//!
//! Each partition has at most one request in flight; changes made in the meantime go with the next
//! request.

use super::{LedPartition, Persistence, Shares};
use crate::metadata::group_configs::Reset;
use crate::node::coordinators::{
    ShareKey, ShareRequest, ShareRequestBody, ShareResponse, partition_of_group,
};
use crate::node::read_context::ReadContext;
use crate::share::{SharePartition, Span, State, StateRun};
use alloc::string::String;
use alloc::vec::Vec;
use weir_protocol::error::ErrorCode;
use weir_protocol::types::{LeaderEpoch, Offset, Time, TopicId};
use weir_protocol::wire::share_state::{
    ReadPartition, ReadPartitionResult, ReadShareGroupStateRequest, ReadStateData, StateBatch,
    WritePartition, WriteShareGroupStateRequest, WriteStateData,
};

/// The delay between attempts to reach a coordinator.
const RETRY_MS: u64 = 200;

/// The time after which an unavailable coordinator is reported to the members.
const GIVE_UP_MS: u64 = 10_000;

/// The stored delivery states of a record (Kafka's `RecordState`).
const FREE: i8 = 0;
const DONE: i8 = 2;

impl Shares {
    /// Creates a share partition, and starts reading its state from the coordinator.
    pub(super) fn load(
        &mut self,
        cx: &mut ReadContext<'_>,
        now: Time,
        share: &ShareKey,
        (topic_id, index): (TopicId, i32),
        leader_epoch: LeaderEpoch,
    ) {
        self.unload(cx, share, ErrorCode::NOT_LEADER_OR_FOLLOWER);
        let until = Some(now.plus_ms(GIVE_UP_MS));
        let led = LedPartition {
            topic_id,
            index,
            leader_epoch,
            state_epoch: 0,
            partition: None,
            is_reading: false,
            persistence: Persistence { until, ..Persistence::default() },
        };
        self.led.insert(share.clone(), led);
        self.send_state_request(cx, now, share);
    }

    /// Assigns the id of the next request. Responses to earlier requests are then ignored.
    fn next_request_id(&mut self, share: &ShareKey) -> u64 {
        self.last_request_id += 1;
        let number = self.last_request_id;
        if let Some(led) = self.led.get_mut(share) {
            led.persistence.in_flight = Some(number);
        }
        number
    }

    /// Writes a changed state to the coordinator. `call` waits until it is durable.
    pub(super) fn persist(
        &mut self,
        cx: &mut ReadContext<'_>,
        now: Time,
        share: &ShareKey,
        call: Option<u64>,
    ) {
        let Some(led) = self.led.get_mut(share) else { return };
        let persistence = &mut led.persistence;
        if persistence.in_flight.is_some() || persistence.retry_at.is_some() {
            persistence.is_changed = true;
            persistence.later.extend(call);
            return;
        }
        persistence.calls.extend(call);
        persistence.until = Some(now.plus_ms(GIVE_UP_MS));
        self.send_state_request(cx, now, share);
    }

    /// Queues a request for the group's coordinator, or fails it if that cannot be reached.
    fn send_state_request(&mut self, cx: &mut ReadContext<'_>, now: Time, share: &ShareKey) {
        let id = self.next_request_id(share);
        let Some(led) = self.led.get(share) else { return };
        let body = led.state_request(share.group.clone());
        let number = partition_of_group(cx.image, &share.group).ok();
        let coordinator = number.and_then(|number| cx.replicas.known_leader(cx.image, number));
        match coordinator.filter(|node| cx.site.is_reachable(*node)) {
            Some(gateway) => {
                self.outbox.push_back(ShareRequest { gateway, share: share.clone(), id, body });
            }
            None => self.on_state_response(cx, now, (share, id), ShareResponse::Unreachable),
        }
    }

    /// Retries a failed state request, if the retry is due.
    pub(super) fn retry_if_due(&mut self, cx: &mut ReadContext<'_>, now: Time, share: &ShareKey) {
        let Some(led) = self.led.get_mut(share) else { return };
        let Some(retry_at) = led.persistence.retry_at else { return };
        if now < retry_at {
            return self.wake_at(retry_at);
        }
        led.persistence.retry_at = None;
        // The retry includes the changes made in the meantime.
        led.persistence.is_changed = false;
        led.persistence.calls.append(&mut led.persistence.later);
        self.send_state_request(cx, now, share);
    }

    /// Handles the response to a state request, or its failure.
    pub(in crate::node) fn on_state_response(
        &mut self,
        cx: &mut ReadContext<'_>,
        now: Time,
        (share, number): (&ShareKey, u64),
        answer: ShareResponse,
    ) {
        let led = self.led.get_mut(share);
        let Some(led) = led.filter(|led| led.persistence.in_flight == Some(number)) else { return };
        led.persistence.in_flight = None;
        let code = match &answer {
            ShareResponse::Read(read) => read.error_code,
            ShareResponse::Start(start) => start.err().unwrap_or_default(),
            ShareResponse::Written(code) => *code,
            ShareResponse::Unreachable => ErrorCode::COORDINATOR_NOT_AVAILABLE,
        };
        let is_late = led.persistence.until.is_none_or(|until| until <= now);
        match code {
            ErrorCode::NONE => {}
            ErrorCode::FENCED_LEADER_EPOCH | ErrorCode::FENCED_STATE_EPOCH => {
                return self.unload(cx, share, ErrorCode::NOT_LEADER_OR_FOLLOWER);
            }
            code if is_late => {
                log::warn!(
                    "group {}: could not store its share state ({})",
                    share.group,
                    code.name()
                );
                return self.unload(cx, share, ErrorCode::COORDINATOR_NOT_AVAILABLE);
            }
            _ => {
                let retry_at = now.plus_ms(RETRY_MS);
                led.persistence.retry_at = Some(retry_at);
                return self.wake_at(retry_at);
            }
        }
        match answer {
            ShareResponse::Read(read) => self.on_state_read(cx, now, share, read),
            ShareResponse::Start(Ok(start)) => self.start_at(cx, now, share, Offset(start)),
            _ => self.on_state_written(cx, now, share),
        }
    }

    fn on_state_read(
        &mut self,
        cx: &mut ReadContext<'_>,
        now: Time,
        share: &ShareKey,
        read: ReadPartitionResult,
    ) {
        let Some(led) = self.led.get_mut(share) else { return };
        led.state_epoch = read.state_epoch;
        if read.start_offset < 0 {
            return self.find_start(cx, now, share);
        }
        let run = |batch: &StateBatch| StateRun {
            span: Span { first: Offset(batch.first_offset), last: Offset(batch.last_offset) },
            is_done: batch.delivery_state != FREE,
            deliveries: batch.delivery_count,
        };
        let runs = read.state_batches.iter().map(run).collect();
        let partition = SharePartition::new(&State { start: Offset(read.start_offset), runs });
        self.open += partition.open();
        led.partition = Some(partition);
        self.moved.insert(share.number);
    }

    /// Finds the start offset of a group that has never read this partition, according to
    /// `share.auto.offset.reset`.
    fn find_start(&mut self, cx: &mut ReadContext<'_>, now: Time, share: &ShareKey) {
        let Some(view) = cx.log.partition(share.number) else { return };
        let start = match cx.image.share_reset(&share.group) {
            Reset::Earliest => view.log_start,
            Reset::Latest => cx.replicas.high_watermark(share.number),
            Reset::ByDuration(ms) => {
                let id = self.next_request_id(share);
                let Some(led) = self.led.get(share) else { return };
                let timestamp = cx.clock.wall_ms(now).saturating_sub(ms).max(0);
                let body =
                    ShareRequestBody::Start { topic: led.topic_id, index: led.index, timestamp };
                let (gateway, share) = (cx.settings.node, share.clone());
                return self.outbox.push_back(ShareRequest { gateway, share, id, body });
            }
        };
        self.start_at(cx, now, share, start);
    }

    /// Sets the start offset and writes it immediately. Otherwise a group that starts at the latest
    /// offset would skip records if this gateway failed before the first acknowledgement.
    fn start_at(&mut self, cx: &mut ReadContext<'_>, now: Time, share: &ShareKey, start: Offset) {
        let Some(led) = self.led.get_mut(share) else { return };
        led.partition = Some(SharePartition::new(&State { start, runs: Vec::new() }));
        self.persist(cx, now, share, None);
    }

    /// Handles a successful state write.
    fn on_state_written(&mut self, cx: &mut ReadContext<'_>, now: Time, share: &ShareKey) {
        let Some(led) = self.led.get_mut(share) else { return };
        let persistence = &mut led.persistence;
        let written =
            core::mem::replace(&mut persistence.calls, core::mem::take(&mut persistence.later));
        let is_changed = core::mem::take(&mut persistence.is_changed);
        persistence.until = Some(now.plus_ms(GIVE_UP_MS));
        if is_changed {
            self.send_state_request(cx, now, share);
        }
        for id in written {
            self.on_acknowledged(cx, id, share, ErrorCode::NONE);
        }
        self.unload_if_unused(cx, share);
        self.moved.insert(share.number);
    }

    /// Drops a share partition's state and fails the calls waiting for its write. The next fetch
    /// reads the state again.
    pub(super) fn unload(&mut self, cx: &mut ReadContext<'_>, share: &ShareKey, code: ErrorCode) {
        let Some(led) = self.led.remove(share) else { return };
        self.open -= led.partition.as_ref().map_or(0, SharePartition::open);
        for id in led.persistence.calls.into_iter().chain(led.persistence.later) {
            self.on_acknowledged(cx, id, share, code);
        }
    }

    /// Drops a share partition if its group has no sessions here and its state has been written.
    pub(super) fn unload_if_unused(&mut self, cx: &mut ReadContext<'_>, share: &ShareKey) {
        let is_idle = self.led.get(share).is_some_and(|led| {
            led.persistence.in_flight.is_none()
                && !led.persistence.is_changed
                && led.persistence.retry_at.is_none()
        });
        if is_idle && !self.sessions.has_group(&share.group) {
            self.unload(cx, share, ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
    }
}

impl LedPartition {
    /// The request that reads the state if it is not loaded yet, and otherwise writes it.
    fn state_request(&self, group_id: String) -> ShareRequestBody {
        let Some(partition) = &self.partition else {
            let data = ReadPartition { partition: self.index, leader_epoch: self.leader_epoch.0 };
            let topic = ReadStateData { topic_id: self.topic_id, partitions: Vec::from([data]) };
            let request = ReadShareGroupStateRequest { group_id, topics: Vec::from([topic]) };
            return ShareRequestBody::Read(request);
        };
        let state = partition.state();
        let done: usize =
            state.runs.iter().filter(|run| run.is_done).map(|run| run.span.len()).sum();
        let batch = |run: &StateRun| StateBatch {
            first_offset: run.span.first.0,
            last_offset: run.span.last.0,
            delivery_state: if run.is_done { DONE } else { FREE },
            delivery_count: run.deliveries,
        };
        let data = WritePartition {
            partition: self.index,
            state_epoch: self.state_epoch,
            leader_epoch: self.leader_epoch.0,
            start_offset: state.start.0,
            delivery_complete_count: i32::try_from(done).unwrap_or(i32::MAX),
            state_batches: state.runs.iter().map(batch).collect(),
        };
        let topic = WriteStateData { topic_id: self.topic_id, partitions: Vec::from([data]) };
        let request = WriteShareGroupStateRequest { group_id, topics: Vec::from([topic]) };
        ShareRequestBody::Write(request)
    }
}
