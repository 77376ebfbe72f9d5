//! DeleteRecords: responds once the records cannot reappear, whichever gateway leads next.
//!
//! | state | event | next state |
//! |---|---|---|
//! | new | the deletion is already durable on all in-sync replicas | answered |
//! | new | otherwise | waiting; this gateway no longer serves the records |
//! | waiting | the deletion is durable on all in-sync replicas | answered |
//! | waiting | the request times out | answered with REQUEST_TIMED_OUT |
//! | waiting | another gateway leads, or the topic is deleted | answered with that error |
//!
//! This follows Kafka (`DelayedDeleteRecords`), which waits for all live replicas but not for a
//! flush. The deletion continues after the request times out. The timeout applies only to other
//! gateways: as for producers, the wait for the local flush is unlimited.

use super::Node;
use super::connections::Caller;
use super::delayed::DelayedRequests;
use crate::metadata::is_internal;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use weir_protocol::auth::Operation;
use weir_protocol::error::ErrorCode;
use weir_protocol::types::{Offset, PartitionNumber, Time};
use weir_protocol::wire::ApiKey;
use weir_protocol::wire::topics::{
    DeleteRecordsPartitionResult, DeleteRecordsRequest, DeleteRecordsResponse,
    DeleteRecordsTopicResult,
};

/// DeleteRecords requests that are waiting for their deletions to become durable.
#[derive(Debug, Default)]
pub(super) struct Deletions {
    pending: DelayedRequests<Deletion, Deleted>,
    deadlines: BTreeSet<(Time, u64)>,
}

#[derive(Debug)]
struct Deletion {
    response: DeleteRecordsResponse,
    deadline: Time,
}

/// One partition of a request.
#[derive(Clone, Copy, Debug)]
struct Deleted {
    /// The indexes of the topic and the partition in the response.
    position: (usize, usize),
    /// Records below this offset are to be deleted.
    below: Offset,
}

impl Deletions {
    pub fn deadline(&self) -> Option<Time> {
        self.deadlines.first().map(|(time, _)| *time)
    }

    pub fn drain(&mut self) -> impl Iterator<Item = Caller> + use<> {
        core::mem::take(self).pending.drain()
    }

    /// Completes a partition's matching deletions with `code`. Returns the responses that are now
    /// complete.
    fn complete(
        &mut self,
        number: PartitionNumber,
        code: ErrorCode,
        is_complete: impl Fn(u64, Deleted) -> bool,
    ) -> Vec<(Caller, DeleteRecordsResponse)> {
        let end = |deletion: &mut Deletion,
                   Deleted { position: (topic, partition), .. }: Deleted| {
            if code.is_error() {
                let result = &mut deletion.response.topics[topic].partitions[partition];
                (result.error_code, result.low_watermark) = (code, -1);
            }
        };
        let done = self.pending.complete(number, is_complete, end).into_iter();
        let answer = |(id, caller, deletion): (u64, Caller, Deletion)| {
            self.deadlines.remove(&(deletion.deadline, id));
            (caller, deletion.response)
        };
        done.map(answer).collect()
    }
}

impl Node {
    pub(super) fn on_delete_records(
        &mut self,
        now: Time,
        caller: Caller,
        request: DeleteRecordsRequest,
    ) {
        let (mut response, mut pending) = (DeleteRecordsResponse::default(), Vec::new());
        for (topic_at, topic) in request.topics.into_iter().enumerate() {
            let mut partitions = Vec::with_capacity(topic.partitions.len());
            let may = self.permissions(caller).may_topic(Operation::Delete, &topic.name);
            for (at, requested) in topic.partitions.iter().enumerate() {
                let (index, offset) = (requested.partition_index, requested.offset);
                let deleted = match may {
                    true => self.delete_records(now, &topic.name, index, offset),
                    false => Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED),
                };
                if let Ok((number, below)) = deleted {
                    pending.push((number, Deleted { position: (topic_at, at), below }));
                }
                partitions.push(DeleteRecordsPartitionResult {
                    partition_index: requested.partition_index,
                    low_watermark: deleted.map_or(-1, |(_, below)| below.0),
                    error_code: deleted.err().unwrap_or_default(),
                });
            }
            response.topics.push(DeleteRecordsTopicResult { name: topic.name, partitions });
        }
        let deadline = now.plus_timeout(request.timeout_ms);
        if pending.is_empty() || self.settings.unguarded.answers_deletions_early {
            return self.respond_to_deletions(Vec::from([(caller, response)]));
        }
        let id = self.deletions.pending.add(caller, Deletion { response, deadline }, &pending);
        self.deletions.deadlines.insert((deadline, id));
        for (number, _) in pending {
            self.moved(now, number);
        }
    }

    /// Trims the local replica of a partition, and returns its new log start offset.
    fn delete_records(
        &mut self,
        now: Time,
        topic: &str,
        index: i32,
        offset: i64,
    ) -> Result<(PartitionNumber, Offset), ErrorCode> {
        if is_internal(topic) {
            return Err(ErrorCode::INVALID_TOPIC_EXCEPTION);
        }
        let topic = self.image.topic(topic).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
        let number = topic.partition(index).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
        // As in Kafka, records of a compact-only topic can be deleted only by key.
        if topic.policy.is_compacted() && !topic.policy.cleanup.delete {
            return Err(ErrorCode::POLICY_VIOLATION);
        }
        let view = self.log.partition(number).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
        // Followers may have records that this gateway has evicted.
        let is_followed = self.replicas.is_followed(number);
        let log_start = if is_followed { view.deleted } else { view.log_start };
        let leader = self.replicas.leader(number)?;
        let end = leader.high_watermark();
        // An offset of -1 means the high watermark.
        let wanted = if offset == Offset::NONE.0 { end } else { Offset(offset) };
        if wanted >= end && !leader.is_settled() {
            // A new leader's high watermark may be below what consumers have already seen.
            return Err(ErrorCode::OFFSET_NOT_AVAILABLE);
        }
        if wanted < Offset::ZERO || wanted > end {
            return Err(ErrorCode::OFFSET_OUT_OF_RANGE);
        }
        if self.is_read_only() {
            return Err(super::read_only::CODE);
        }
        let below = wanted.max(log_start);
        self.log.trim(now, number, below);
        if wanted > log_start {
            self.wake_fetches(number);
        }
        self.replicas.delete_below(number, below);
        Ok((number, below))
    }

    /// Completes the deletions that have become durable. Called when this gateway or a follower has
    /// flushed, or the ISR has changed.
    pub(super) fn advance_deletions(&mut self, number: PartitionNumber) {
        let Ok(leader) = self.replicas.leader(number) else { return };
        let is_gone = |_, deleted: Deleted| leader.is_deleted_below(deleted.below);
        let done = self.deletions.complete(number, ErrorCode::NONE, is_gone);
        self.respond_to_deletions(done);
    }

    /// Fails a partition's pending deletions, because this gateway can no longer confirm them.
    pub(super) fn fail_deletions(&mut self, number: PartitionNumber, code: ErrorCode) {
        let failed = self.deletions.complete(number, code, |_, _| true);
        self.respond_to_deletions(failed);
    }

    pub(super) fn expire_deletions(&mut self, now: Time) {
        while let Some((time, id)) = self.deletions.deadlines.first().copied()
            && time <= now
        {
            self.deletions.deadlines.remove(&(time, id));
            let open = self.deletions.pending.partitions_of(id);
            let open = open.filter(|number| self.replicas.is_followed(*number));
            for number in open.collect::<Vec<PartitionNumber>>() {
                let code = ErrorCode::REQUEST_TIMED_OUT;
                let expired = self.deletions.complete(number, code, |one, _| one == id);
                self.respond_to_deletions(expired);
            }
        }
    }

    fn respond_to_deletions(&mut self, done: Vec<(Caller, DeleteRecordsResponse)>) {
        for (caller, response) in done {
            for result in response.topics.iter().flat_map(|topic| &topic.partitions) {
                self.counts.error(ApiKey::DeleteRecords, result.error_code);
            }
            self.reply(caller, response);
        }
    }
}
