//! Reads a share group's progress from its coordinator, and writes it back.
//!
//! Each partition has at most one request in flight; changes made in the meantime go with the next
//! request.

use super::{Keeping, Led, Shares};
use crate::metadata::group_configs::Reset;
use crate::node::coordinators::{
    ShareAnswer, SharePlace, ShareRequest, ShareRequestBody, partition_of_group,
};
use crate::node::read_context::ReadContext;
use crate::share::{SharePartition, Span, State, StateRun};
use alloc::vec::Vec;
use weir_protocol::error::ErrorCode;
use weir_protocol::types::{LeaderEpoch, Offset, Time, TopicId};
use weir_protocol::wire::share_state::{
    ReadPartition, ReadPartitionResult, ReadShareGroupStateRequest, ReadStateData, StateBatch,
    WritePartition, WriteShareGroupStateRequest, WriteStateData,
};

/// The delay between attempts to reach a coordinator.
const AGAIN_MS: u64 = 200;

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
        place: &SharePlace,
        (topic_id, index): (TopicId, i32),
        leader_epoch: LeaderEpoch,
    ) {
        self.unload(cx, place, ErrorCode::NOT_LEADER_OR_FOLLOWER);
        let led = Led {
            topic_id,
            index,
            leader_epoch,
            state_epoch: 0,
            partition: None,
            is_read: false,
            keeping: Keeping { until: Some(now.plus_ms(GIVE_UP_MS)), ..Keeping::default() },
        };
        self.led.insert(place.clone(), led);
        self.read_state(cx, now, place);
    }

    /// Assigns the id of the next request. Responses to earlier requests are then ignored.
    fn next_request_id(&mut self, place: &SharePlace) -> u64 {
        self.last_asked += 1;
        let number = self.last_asked;
        if let Some(led) = self.led.get_mut(place) {
            led.keeping.asked = Some(number);
        }
        number
    }

    fn read_state(&mut self, cx: &mut ReadContext<'_>, now: Time, place: &SharePlace) {
        let number = self.next_request_id(place);
        let Some(led) = self.led.get(place) else { return };
        let asked = ReadPartition { partition: led.index, leader_epoch: led.leader_epoch.0 };
        let topic = ReadStateData { topic_id: led.topic_id, partitions: Vec::from([asked]) };
        let (group_id, topics) = (place.group.clone(), Vec::from([topic]));
        let request = ReadShareGroupStateRequest { group_id, topics };
        self.send_to_coordinator(cx, now, (place, number), ShareRequestBody::Read(request));
    }

    /// Writes a changed state to the coordinator. `call` waits until it is durable.
    pub(super) fn persist(
        &mut self,
        cx: &mut ReadContext<'_>,
        now: Time,
        place: &SharePlace,
        call: Option<u64>,
    ) {
        let Some(led) = self.led.get_mut(place) else { return };
        let keeping = &mut led.keeping;
        if keeping.asked.is_some() || keeping.again.is_some() {
            keeping.is_changed = true;
            keeping.later.extend(call);
            return;
        }
        keeping.calls.extend(call);
        keeping.until = Some(now.plus_ms(GIVE_UP_MS));
        self.write_state(cx, now, place);
    }

    fn write_state(&mut self, cx: &mut ReadContext<'_>, now: Time, place: &SharePlace) {
        let number = self.next_request_id(place);
        let Some(led) = self.led.get(place) else { return };
        let Some(partition) = &led.partition else { return };
        let state = partition.state();
        let done: usize =
            state.runs.iter().filter(|run| run.is_done).map(|run| run.span.len()).sum();
        let batch = |run: &StateRun| StateBatch {
            first_offset: run.span.first.0,
            last_offset: run.span.last.0,
            delivery_state: if run.is_done { DONE } else { FREE },
            delivery_count: run.deliveries,
        };
        let asked = WritePartition {
            partition: led.index,
            state_epoch: led.state_epoch,
            leader_epoch: led.leader_epoch.0,
            start_offset: state.start.0,
            delivery_complete_count: i32::try_from(done).unwrap_or(i32::MAX),
            state_batches: state.runs.iter().map(batch).collect(),
        };
        let topic = WriteStateData { topic_id: led.topic_id, partitions: Vec::from([asked]) };
        let (group_id, topics) = (place.group.clone(), Vec::from([topic]));
        let request = WriteShareGroupStateRequest { group_id, topics };
        self.send_to_coordinator(cx, now, (place, number), ShareRequestBody::Write(request));
    }

    /// Queues a request for the group's coordinator, or fails it if that cannot be reached.
    fn send_to_coordinator(
        &mut self,
        cx: &mut ReadContext<'_>,
        now: Time,
        (place, id): (&SharePlace, u64),
        body: ShareRequestBody,
    ) {
        let number = partition_of_group(cx.image, &place.group).ok();
        let coordinator = number.and_then(|number| cx.replicas.known_leader(cx.image, number));
        match coordinator.filter(|node| cx.site.is_reachable(*node)) {
            Some(gateway) => {
                self.outbox.push_back(ShareRequest { gateway, place: place.clone(), id, body });
            }
            None => self.on_state_response(cx, now, (place, id), ShareAnswer::Unreachable),
        }
    }

    /// Retries a failed state request, if the retry is due.
    pub(super) fn retry_if_due(&mut self, cx: &mut ReadContext<'_>, now: Time, place: &SharePlace) {
        let Some(led) = self.led.get_mut(place) else { return };
        let Some(again) = led.keeping.again else { return };
        if now < again {
            return self.wake_at(again);
        }
        led.keeping.again = None;
        if led.partition.is_none() {
            return self.read_state(cx, now, place);
        }
        // The retry includes the changes made in the meantime.
        led.keeping.is_changed = false;
        let later = core::mem::take(&mut led.keeping.later);
        led.keeping.calls.extend(later);
        self.write_state(cx, now, place);
    }

    /// Handles the response to a state request, or its failure.
    pub(in crate::node) fn on_state_response(
        &mut self,
        cx: &mut ReadContext<'_>,
        now: Time,
        (place, number): (&SharePlace, u64),
        answer: ShareAnswer,
    ) {
        let led = self.led.get_mut(place);
        let Some(led) = led.filter(|led| led.keeping.asked == Some(number)) else { return };
        led.keeping.asked = None;
        let code = match &answer {
            ShareAnswer::Read(read) => read.error_code,
            ShareAnswer::Start(start) => start.err().unwrap_or_default(),
            ShareAnswer::Written(code) => *code,
            ShareAnswer::Unreachable => ErrorCode::COORDINATOR_NOT_AVAILABLE,
        };
        let is_late = led.keeping.until.is_none_or(|until| until <= now);
        match code {
            ErrorCode::NONE => {}
            ErrorCode::FENCED_LEADER_EPOCH | ErrorCode::FENCED_STATE_EPOCH => {
                return self.unload(cx, place, ErrorCode::NOT_LEADER_OR_FOLLOWER);
            }
            code if is_late => {
                log::warn!(
                    "group {}: could not store its share state ({})",
                    place.group,
                    code.name()
                );
                return self.unload(cx, place, ErrorCode::COORDINATOR_NOT_AVAILABLE);
            }
            _ => {
                let again = now.plus_ms(AGAIN_MS);
                led.keeping.again = Some(again);
                return self.wake_at(again);
            }
        }
        match answer {
            ShareAnswer::Read(read) => self.on_state_read(cx, now, place, read),
            ShareAnswer::Start(Ok(start)) => self.start_at(cx, now, place, Offset(start)),
            _ => self.on_state_written(cx, now, place),
        }
    }

    fn on_state_read(
        &mut self,
        cx: &mut ReadContext<'_>,
        now: Time,
        place: &SharePlace,
        read: ReadPartitionResult,
    ) {
        let Some(led) = self.led.get_mut(place) else { return };
        led.state_epoch = read.state_epoch;
        if read.start_offset < 0 {
            return self.find_start(cx, now, place);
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
        self.moved.insert(place.number);
    }

    /// Finds the start offset of a group that has never read this partition, according to
    /// `share.auto.offset.reset`.
    fn find_start(&mut self, cx: &mut ReadContext<'_>, now: Time, place: &SharePlace) {
        let Some(view) = cx.log.partition(place.number) else { return };
        let start = match cx.image.share_reset(&place.group) {
            Reset::Earliest => view.log_start,
            Reset::Latest => cx.replicas.high_watermark(place.number),
            Reset::ByDuration(ms) => {
                let id = self.next_request_id(place);
                let Some(led) = self.led.get(place) else { return };
                let timestamp = cx.clock.wall_ms(now).saturating_sub(ms).max(0);
                let body =
                    ShareRequestBody::Start { topic: led.topic_id, index: led.index, timestamp };
                let (gateway, place) = (cx.settings.node, place.clone());
                return self.outbox.push_back(ShareRequest { gateway, place, id, body });
            }
        };
        self.start_at(cx, now, place, start);
    }

    /// Sets the start offset and writes it immediately. Otherwise a group that starts at the latest
    /// offset would skip records if this gateway failed before the first acknowledgement.
    fn start_at(&mut self, cx: &mut ReadContext<'_>, now: Time, place: &SharePlace, start: Offset) {
        let Some(led) = self.led.get_mut(place) else { return };
        led.partition = Some(SharePartition::new(&State { start, runs: Vec::new() }));
        self.persist(cx, now, place, None);
    }

    /// Handles a successful state write.
    fn on_state_written(&mut self, cx: &mut ReadContext<'_>, now: Time, place: &SharePlace) {
        let Some(led) = self.led.get_mut(place) else { return };
        let keeping = &mut led.keeping;
        let kept = core::mem::replace(&mut keeping.calls, core::mem::take(&mut keeping.later));
        let is_changed = core::mem::take(&mut keeping.is_changed);
        keeping.until = Some(now.plus_ms(GIVE_UP_MS));
        if is_changed {
            self.write_state(cx, now, place);
        }
        for id in kept {
            self.on_acknowledged(cx, id, place, ErrorCode::NONE);
        }
        self.unload_if_unused(cx, place);
        self.moved.insert(place.number);
    }

    /// Drops a share partition's state and fails the calls waiting for its write. The next fetch
    /// reads the state again.
    pub(super) fn unload(&mut self, cx: &mut ReadContext<'_>, place: &SharePlace, code: ErrorCode) {
        for id in self.forget(place) {
            self.on_acknowledged(cx, id, place, code);
        }
    }

    /// Drops a share partition if its group has no sessions here and its state has been written.
    pub(super) fn unload_if_unused(&mut self, cx: &mut ReadContext<'_>, place: &SharePlace) {
        let is_idle = self.led.get(place).is_some_and(|led| {
            led.keeping.asked.is_none() && !led.keeping.is_changed && led.keeping.again.is_none()
        });
        if is_idle && !self.sessions.has_group(&place.group) {
            self.unload(cx, place, ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
    }
}
