//! Offsets that are committed as part of a transaction (KIP-98, KIP-447).
//!
//! | state | event | next state |
//! |---|---|---|
//! | none | TxnOffsetCommit is durable | uncommitted: not returned to clients |
//! | uncommitted | a commit marker | the group's offset |
//! | uncommitted | an abort marker | none |
//! | uncommitted | OffsetCommit or OffsetDelete for the partition | none: the last write wins |
//!
//! While an offset is uncommitted, OffsetFetch with `require_stable` returns
//! UNSTABLE_OFFSET_COMMIT.

use super::consumer::Commit;
use super::offsets::{Committed, decide_commit};
use super::outbox::{self, OnDurable};
use super::records;
use super::state::Group;
use super::{Groups, Topics};
use crate::coordinator::{Ended, RequestToken};
use alloc::string::String;
use alloc::vec::Vec;
use weir_protocol::batch::ProducerStamp;
use weir_protocol::error::ErrorCode;
use weir_protocol::types::Time;
use weir_protocol::wire::AnyResponse;
use weir_protocol::wire::consumer_offsets::OffsetCommitKey;
use weir_protocol::wire::offsets::*;
use weir_protocol::wire::txn::*;

/// The version of OffsetCommit that names topics and rejects an unknown group as TxnOffsetCommit
/// does.
const BY_NAME: i16 = 8;

impl Groups {
    /// TxnOffsetCommit. The offsets take effect when the transaction commits.
    pub fn commit_in_transaction(
        &mut self,
        now: Time,
        request: TxnOffsetCommitRequest,
        topics: &impl Topics,
        reply_to: RequestToken,
    ) {
        let producer = ProducerStamp {
            producer_id: request.producer_id,
            producer_epoch: request.producer_epoch,
            base_sequence: 0,
            transactional: true,
        };
        let request = as_commit(request);
        let group = self.groups.get(&request.group_id);
        let checked = match group {
            Some(Group { consumer: Some(consumer), .. }) => {
                consumer.check_commit(Commit::Transactional, &request, topics)
            }
            Some(group) => group.check_transactional(&request),
            None => self.check_commit_of_new_group(&request, BY_NAME),
        };
        let budget = self.offsets_budget(&request.group_id);
        let wall_ms = self.clock.wall_ms(now);
        let (records, response) = decide_commit(group, &request, BY_NAME, topics, wall_ms, budget);
        let mut response = AnyResponse::TxnOffsetCommit(as_transactional(response));
        if let Err(code) = checked {
            outbox::fail(&mut response, code);
            return self.outbox.respond(reply_to, response);
        }
        self.with_group(now, &request.group_id, |group, cx| {
            group.committed_by(cx, &request.member_id);
        });
        if records.is_empty() {
            return self.outbox.respond(reply_to, response);
        }
        self.outbox.append_for(Some(producer), records, OnDurable::Respond { reply_to, response });
    }

    pub(super) fn apply_uncommitted(
        &mut self,
        producer_id: i64,
        key: OffsetCommitKey,
        committed: Committed,
    ) {
        let group = self.group_or_new(&key.group);
        group.offsets_bytes += committed.bytes();
        let offsets = group.uncommitted.entry(producer_id).or_default();
        match offsets.insert((key.topic, key.partition), committed) {
            Some(old) => group.offsets_bytes -= old.bytes(),
            None => self.offsets_count += 1,
        }
    }

    /// Drops the uncommitted offsets that a non-transactional commit or deletion replaces.
    pub(super) fn supersede(&mut self, key: &OffsetCommitKey) {
        let Some(group) = self.groups.get_mut(&key.group) else { return };
        if group.uncommitted.is_empty() {
            return;
        }
        let partition = (key.topic.clone(), key.partition);
        let offsets = group.uncommitted.values_mut();
        for old in offsets.filter_map(|offsets| offsets.remove(&partition)) {
            self.offsets_count -= 1;
            group.offsets_bytes -= old.bytes();
        }
        group.uncommitted.retain(|_, offsets| !offsets.is_empty());
    }

    /// Commits or aborts a transaction's offsets, once its marker is in this partition.
    pub(super) fn complete_transaction(&mut self, ended: Ended) {
        let mut done = Vec::new();
        for (id, group) in &mut self.groups {
            let Some(offsets) = group.uncommitted.remove(&ended.producer_id) else { continue };
            self.offsets_count -= offsets.len();
            group.offsets_bytes -= offsets.values().map(Committed::bytes).sum::<usize>();
            for ((topic, partition), committed) in offsets.into_iter().filter(|_| ended.committed) {
                let old = group.set_offset(topic, partition, Some(committed));
                self.offsets_count += usize::from(old.is_none());
            }
            done.push(id.clone());
        }
        done.iter().for_each(|id| self.remove_if_unused(id));
    }

    /// Whether an open transaction may change this offset.
    pub(super) fn is_unstable(&self, group: &str, topic: &str, partition: i32) -> bool {
        let kept = self.groups.get(group);
        if kept.is_some_and(|group| group.has_uncommitted(topic, partition)) {
            return true;
        }
        let mut coming =
            self.outbox.in_flight().filter(|batch| batch.producer.is_some()).peekable();
        if coming.peek().is_none() {
            return false;
        }
        let key = records::offset_key(group, topic, partition);
        coming.flat_map(|batch| &batch.records).any(|record| record.key == key)
    }
}

impl Group {
    pub fn has_uncommitted(&self, topic: &str, partition: i32) -> bool {
        let is = |(name, index): &(String, i32)| name == topic && *index == partition;
        self.uncommitted.values().any(|offsets| offsets.keys().any(is))
    }

    /// Kafka's `validateOffsetCommit` for transactions: old clients give no member id, and a member
    /// may commit during a rebalance.
    fn check_transactional(&self, request: &OffsetCommitRequest) -> Result<(), ErrorCode> {
        let generation = request.generation_id_or_member_epoch;
        let instance_id = request.group_instance_id.as_deref();
        if generation < 0 && request.member_id.is_empty() && instance_id.is_none() {
            return Ok(());
        }
        match self.check_commit(request) {
            Err(ErrorCode::REBALANCE_IN_PROGRESS) => Ok(()),
            checked => checked,
        }
    }
}

pub(super) fn as_commit(request: TxnOffsetCommitRequest) -> OffsetCommitRequest {
    let partition = |partition: TxnOffsetCommitRequestPartition| OffsetCommitRequestPartition {
        partition_index: partition.partition_index,
        committed_offset: partition.committed_offset,
        committed_leader_epoch: partition.committed_leader_epoch,
        committed_metadata: partition.committed_metadata,
    };
    let topic = |topic: TxnOffsetCommitRequestTopic| OffsetCommitRequestTopic {
        name: topic.name,
        partitions: topic.partitions.into_iter().map(partition).collect(),
        ..OffsetCommitRequestTopic::default()
    };
    OffsetCommitRequest {
        group_id: request.group_id,
        generation_id_or_member_epoch: request.generation_id,
        member_id: request.member_id,
        group_instance_id: request.group_instance_id,
        topics: request.topics.into_iter().map(topic).collect(),
        ..OffsetCommitRequest::default()
    }
}

pub(super) fn as_transactional(response: OffsetCommitResponse) -> TxnOffsetCommitResponse {
    let partition = |partition: OffsetCommitResponsePartition| TxnOffsetCommitResponsePartition {
        partition_index: partition.partition_index,
        error_code: partition.error_code,
    };
    let topic = |topic: OffsetCommitResponseTopic| TxnOffsetCommitResponseTopic {
        name: topic.name,
        partitions: topic.partitions.into_iter().map(partition).collect(),
    };
    let topics = response.topics.into_iter().map(topic).collect();
    TxnOffsetCommitResponse { throttle_time_ms: 0, topics }
}
