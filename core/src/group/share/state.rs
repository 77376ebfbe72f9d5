//! The state of share groups in partitions: ReadShareGroupState and WriteShareGroupState.
//!
//! | epoch | of | fences |
//! |---|---|---|
//! | leader epoch | the partition | a former leader |
//! | state epoch | the group in the partition | a leader that has missed a reset |
//!
//! While an earlier write of the same state is not yet durable, requests are rejected and the
//! leader retries.

use super::{Partition, ShareGroups};
use crate::coordinator::{Record, RequestToken};
use crate::group::{Groups, records};
use alloc::string::String;
use alloc::vec::Vec;
use weir_protocol::error::ErrorCode;
use weir_protocol::limits::SHARE_BATCHES_MAX;
use weir_protocol::types::{Time, TopicId};
use weir_protocol::wire::AnyResponse;
use weir_protocol::wire::consumer_offsets::{ShareStateKey, ShareStateValue};
use weir_protocol::wire::share_state::*;

impl Groups {
    pub fn read_share_state(
        &mut self,
        request: &ReadShareGroupStateRequest,
    ) -> ReadShareGroupStateResponse {
        let read = |topic_id: TopicId, requested: &ReadPartition| {
            let key = share_key(&request.group_id, topic_id, requested.partition);
            let checked = self.state_for_leader(&key, requested.leader_epoch);
            let state = checked.ok().flatten();
            ReadPartitionResult {
                partition: requested.partition,
                error_code: checked.err().unwrap_or_default(),
                error_message: None,
                state_epoch: state.map_or(0, |state| state.state_epoch),
                start_offset: state.map_or(-1, |state| state.start_offset),
                state_batches: state.map_or_else(Vec::new, |state| state.state_batches.clone()),
            }
        };
        let results = request.topics.iter().map(|topic| ReadStateResult {
            topic_id: topic.topic_id,
            partitions: topic.partitions.iter().map(|it| read(topic.topic_id, it)).collect(),
        });
        let results = results.collect();
        if let Some(group) = self.shares.by_id.get_mut(&request.group_id) {
            for topic in &request.topics {
                for requested in &topic.partitions {
                    let reader = group.readers.entry((topic.topic_id, requested.partition));
                    let newest = reader.or_insert(requested.leader_epoch);
                    *newest = requested.leader_epoch.max(*newest);
                }
            }
        }
        ReadShareGroupStateResponse { results }
    }

    pub fn write_share_state(
        &mut self,
        now: Time,
        request: WriteShareGroupStateRequest,
        reply_to: RequestToken,
    ) {
        let (mut records, mut results) = (Vec::new(), Vec::new());
        for topic in request.topics {
            let mut partitions = Vec::new();
            for requested in topic.partitions {
                let partition = requested.partition;
                let key = share_key(&request.group_id, topic.topic_id, partition);
                let decided = self.decide_share_write(now, &key, requested);
                let error_code = decided.as_ref().err().copied().unwrap_or_default();
                records.extend(decided);
                let error_message = None;
                partitions.push(WritePartitionResult { partition, error_code, error_message });
            }
            results.push(WriteStateResult { topic_id: topic.topic_id, partitions });
        }
        let response = AnyResponse::WriteShareGroupState(WriteShareGroupStateResponse { results });
        self.append_share_states(&request.group_id, records, reply_to, response);
    }

    fn decide_share_write(
        &self,
        now: Time,
        key: &ShareStateKey,
        requested: WritePartition,
    ) -> Result<Record, ErrorCode> {
        let before = self.state_for_leader(key, requested.leader_epoch)?;
        if requested.state_epoch != before.map_or(0, |state| state.state_epoch) {
            return Err(ErrorCode::FENCED_STATE_EPOCH);
        }
        if before.is_none() && !self.can_add_share_state() {
            return Err(ErrorCode::COORDINATOR_NOT_AVAILABLE);
        }
        let kept = self.shares.batches_count - before.map_or(0, |state| state.state_batches.len());
        let fits = kept + requested.state_batches.len() <= SHARE_BATCHES_MAX;
        if !fits {
            weir_protocol::limit_reached!(
                "share groups have reached their limit of {SHARE_BATCHES_MAX} batches of delivery \
                 state: acknowledged records may be redelivered after a leader change"
            );
        }
        let state = ShareStateValue {
            leader_epoch: requested.leader_epoch,
            start_offset: requested.start_offset,
            delivery_complete_count: if fits { requested.delivery_complete_count } else { 0 },
            state_batches: if fits { requested.state_batches } else { Vec::new() },
            ..self.next_share_state(now, before)
        };
        Ok(records::share_state(key, Some(&state)))
    }

    /// Returns the stored state, if a leader of this epoch may read or write it now.
    fn state_for_leader(
        &self,
        key: &ShareStateKey,
        leader_epoch: i32,
    ) -> Result<Option<&ShareStateValue>, ErrorCode> {
        if self.is_in_flight(key) {
            return Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
        }
        let partition = (key.topic_id, key.partition);
        let group = self.shares.get(&key.group);
        let state = group.and_then(|group| group.states.get(&partition));
        let reader = group.and_then(|group| group.readers.get(&partition)).copied().unwrap_or(-1);
        if leader_epoch < reader.max(state.map_or(-1, |state| state.leader_epoch)) {
            return Err(ErrorCode::FENCED_LEADER_EPOCH);
        }
        Ok(state)
    }

    /// The state with a new write time.
    pub(super) fn next_share_state(
        &self,
        now: Time,
        before: Option<&ShareStateValue>,
    ) -> ShareStateValue {
        let write_timestamp = self.wall_ms(now);
        match before {
            Some(before) => ShareStateValue {
                snapshot_epoch: before.snapshot_epoch.wrapping_add(1),
                write_timestamp,
                state_batches: Vec::new(),
                ..*before
            },
            None => ShareStateValue {
                create_timestamp: write_timestamp,
                write_timestamp,
                ..ShareStateValue::default()
            },
        }
    }

    /// Appends states, and the group's own record if it is new.
    pub(super) fn append_share_states(
        &mut self,
        id: &str,
        mut records: Vec<Record>,
        reply_to: RequestToken,
        response: AnyResponse,
    ) {
        let group = self.shares.get(id);
        if !records.is_empty() && group.is_none_or(|group| !group.is_stored) {
            let epoch = group.map_or(0, |group| group.epoch);
            records.insert(0, records::share_group(id, Some(epoch)));
        }
        self.append_then_respond(records, reply_to, response);
    }

    /// Whether a write of this state is in flight.
    pub(super) fn is_in_flight(&self, key: &ShareStateKey) -> bool {
        let key = records::share_state(key, None).key;
        self.outbox.in_flight().any(|batch| batch.records.iter().any(|it| it.key == key))
    }
}

impl ShareGroups {
    pub fn apply_group(&mut self, id: &str, epoch: Option<i32>) {
        let group = self.by_id.entry(id.into()).or_default();
        group.is_stored = epoch.is_some();
        group.epoch = group.epoch.max(epoch.unwrap_or(0));
        self.remove_if_unused(id);
    }

    /// Applies a durable state.
    pub fn apply_durable(&mut self, key: ShareStateKey, state: Option<ShareStateValue>) {
        let partition: Partition = (key.topic_id, key.partition);
        let group = self.by_id.entry(key.group.clone()).or_default();
        let batches = state.as_ref().map_or(0, |state| state.state_batches.len());
        let is_stored = state.is_some();
        let before = match state {
            Some(state) => group.states.insert(partition, state),
            None => {
                group.readers.remove(&partition);
                group.states.remove(&partition)
            }
        };
        self.batches_count += batches;
        self.states_count += usize::from(is_stored);
        if let Some(before) = before {
            self.batches_count -= before.state_batches.len();
            self.states_count -= 1;
        }
        self.remove_if_unused(&key.group);
    }
}

pub(super) fn share_key(group: &str, topic_id: TopicId, partition: i32) -> ShareStateKey {
    ShareStateKey { group: String::from(group), topic_id, partition }
}

/// A response that lists the requested partitions without their states.
pub(in crate::group) fn unread(request: ReadShareGroupStateRequest) -> ReadShareGroupStateResponse {
    let partition = |requested: ReadPartition| ReadPartitionResult {
        partition: requested.partition,
        ..ReadPartitionResult::default()
    };
    let results = request.topics.into_iter().map(|topic| ReadStateResult {
        topic_id: topic.topic_id,
        partitions: topic.partitions.into_iter().map(partition).collect(),
    });
    ReadShareGroupStateResponse { results: results.collect() }
}

/// A response that lists the requested partitions.
pub(in crate::group) fn unwritten(
    request: WriteShareGroupStateRequest,
) -> WriteShareGroupStateResponse {
    let partition = |requested: WritePartition| WritePartitionResult {
        partition: requested.partition,
        error_code: ErrorCode::NONE,
        error_message: None,
    };
    let results = request.topics.into_iter().map(|topic| WriteStateResult {
        topic_id: topic.topic_id,
        partitions: topic.partitions.into_iter().map(partition).collect(),
    });
    WriteShareGroupStateResponse { results: results.collect() }
}
