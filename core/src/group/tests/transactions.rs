//! Tests of when offsets committed in a transaction become visible.

use super::*;
use crate::coordinator::Coordinator;
use weir_protocol::wire::txn::*;

const PRODUCER: i64 = 7;

impl World {
    fn ask_transactional(
        &mut self,
        producer_id: i64,
        offset: i64,
        generation: i32,
    ) -> RequestToken {
        let partition = TxnOffsetCommitRequestPartition {
            partition_index: 0,
            committed_offset: offset,
            ..TxnOffsetCommitRequestPartition::default()
        };
        let topic =
            TxnOffsetCommitRequestTopic { name: "sensors".into(), partitions: vec![partition] };
        let request = TxnOffsetCommitRequest {
            transactional_id: "pump-7".into(),
            group_id: GROUP.into(),
            producer_id,
            generation_id: generation,
            topics: vec![topic],
            ..TxnOffsetCommitRequest::default()
        };
        let reply_to = self.reply_to();
        let topics = self.topics.clone();
        self.groups.commit_in_transaction(self.now, request, &topics, reply_to);
        self.pump();
        reply_to
    }

    fn transactional(&mut self, producer_id: i64, offset: i64) -> ErrorCode {
        let reply_to = self.ask_transactional(producer_id, offset, -1);
        match self.take(reply_to) {
            AnyResponse::TxnOffsetCommit(response) => response.topics[0].partitions[0].error_code,
            other => panic!("{other:?}"),
        }
    }

    /// The offset of partition 0, or the error for it.
    fn fetched(&mut self, require_stable: bool) -> Result<i64, ErrorCode> {
        let topic = OffsetFetchRequestTopics {
            name: "sensors".into(),
            partition_indexes: vec![0],
            ..OffsetFetchRequestTopics::default()
        };
        let fetch = |topics| {
            let group_id = GROUP.into();
            let group = OffsetFetchRequestGroup { group_id, topics, ..Default::default() };
            let groups = vec![group];
            let request = OffsetFetchRequest { groups, require_stable, ..Default::default() };
            let mut reply = self.groups.fetch_offsets(8, &request, &self.topics);
            let topic = reply.groups.remove(0).topics.pop();
            topic.map(|mut topic| topic.partitions.remove(0))
        };
        let one = fetch(Some(vec![topic])).unwrap();
        if let Some(of_all) = fetch(None) {
            assert_eq!(of_all, one, "the same whether one asks for it or for all");
        }
        if one.error_code.is_error() { Err(one.error_code) } else { Ok(one.committed_offset) }
    }

    fn end(&mut self, producer_id: i64, committed: bool) {
        self.groups.end_transaction(Ended { producer_id, committed });
    }
}

const NONE: ErrorCode = ErrorCode::NONE;
const UNSTABLE: Result<i64, ErrorCode> = Err(ErrorCode::UNSTABLE_OFFSET_COMMIT);

#[test]
fn an_offset_counts_when_its_transaction_is_committed() {
    let mut world = World::new();
    assert_eq!(world.transactional(PRODUCER, 10), NONE);
    assert_eq!((world.fetched(false), world.fetched(true)), (Ok(-1), UNSTABLE));
    world.end(PRODUCER + 1, true);
    assert_eq!(world.fetched(true), UNSTABLE, "that was another producer's");
    world.end(PRODUCER, true);
    assert_eq!(world.fetched(true), Ok(10));
    assert_eq!(world.transactional(PRODUCER, 20), NONE);
    assert_eq!((world.fetched(false), world.fetched(true)), (Ok(10), UNSTABLE));
    world.end(PRODUCER, false);
    assert_eq!(world.fetched(true), Ok(10));
    assert_eq!(world.groups.usage().offsets, 1);
}

#[test]
fn an_offset_that_is_not_durable_is_unstable_too() {
    let mut world = World::new();
    world.flushes_itself = false;
    world.ask_transactional(PRODUCER, 10, -1);
    assert_eq!((world.fetched(false), world.fetched(true)), (Ok(-1), UNSTABLE));
}

#[test]
fn a_later_commit_outside_of_the_transaction_counts() {
    let mut world = World::new();
    assert_eq!(world.transactional(PRODUCER, 10), NONE);
    let partition = OffsetCommitRequestPartition { committed_offset: 5, ..Default::default() };
    let name = "sensors".into();
    let topic =
        OffsetCommitRequestTopic { name, partitions: vec![partition], ..Default::default() };
    let topics = vec![topic];
    let request = OffsetCommitRequest { group_id: GROUP.into(), topics, ..Default::default() };
    let (reply_to, topics) = (world.reply_to(), world.topics.clone());
    world.groups.commit_offsets(world.now, 8, request, &topics, reply_to);
    world.pump();
    assert_eq!(world.fetched(true), Ok(5));
    world.end(PRODUCER, true);
    assert_eq!((world.fetched(true), world.groups.usage().offsets), (Ok(5), 1));
}

#[test]
fn a_group_with_uncommitted_offsets_only_is_removed_with_them() {
    let mut world = World::new();
    assert_eq!(world.transactional(PRODUCER, 10), NONE);
    world.end(PRODUCER, false);
    assert!(world.view().is_none());
    let reply_to = world.ask_transactional(PRODUCER, 10, 3);
    match world.take(reply_to) {
        AnyResponse::TxnOffsetCommit(response) => {
            let code = response.topics[0].partitions[0].error_code;
            assert_eq!(code, ErrorCode::ILLEGAL_GENERATION);
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_fenced_member_cannot_commit_in_a_transaction() {
    let mut world = World::new();
    let member = world.stable_group(1).remove(0);
    let old = world.ask_transactional(PRODUCER, 10, member.generation_id - 1);
    match world.take(old) {
        AnyResponse::TxnOffsetCommit(response) => {
            let code = response.topics[0].partitions[0].error_code;
            assert_eq!(code, ErrorCode::UNKNOWN_MEMBER_ID, "it names no member");
        }
        other => panic!("{other:?}"),
    }
    assert_eq!(world.transactional(PRODUCER, 10), NONE, "old clients say nothing of members");
}

#[test]
fn the_next_coordinator_restores_open_transactions_and_their_outcome() {
    use crate::coordinator::batch_of;
    use weir_protocol::batch::ProducerStamp;
    use weir_protocol::types::{LeaderEpoch, Offset};
    let producer_id = PRODUCER;
    let stamp = ProducerStamp { producer_id, transactional: true, ..ProducerStamp::default() };
    let mut world = World::new();
    assert_eq!(world.transactional(PRODUCER, 10), NONE);
    let mut batch = batch_of(&world.log, 0, Some(stamp)).to_vec();
    weir_protocol::batch::stamp(&mut batch, Offset::ZERO, 0);
    let groups = Groups::new(Settings::default(), 1);
    let mut next = Coordinator::new(groups, LeaderEpoch(1), Offset::ZERO, Offset(1));
    // A marker that arrives during loading is applied after the loaded records.
    next.ended(Ended { producer_id, committed: true }, Offset(2));
    assert!(!next.advance(world.now, Offset(2)));
    next.take(&batch).unwrap();
    assert!(next.advance(world.now, Offset(1)));
    world.groups = next.machine().clone();
    assert_eq!(world.fetched(true), UNSTABLE);
    assert!(!next.advance(world.now, Offset(2)));
    world.groups = next.machine().clone();
    assert_eq!(world.fetched(true), Ok(10));
}

#[test]
fn an_offset_is_not_committed_if_its_topic_was_deleted_during_the_transaction() {
    let mut world = World::new();
    assert_eq!(world.transactional(PRODUCER, 10), NONE);
    world.topics.0[0].1 = TopicId([6; 16]);
    let topics = world.topics.clone();
    world.groups.forget_deleted_topics(&topics);
    world.pump();
    world.end(PRODUCER, true);
    assert_eq!(world.fetched(true), Ok(-1));
}

#[test]
fn a_transaction_cannot_take_the_name_of_a_share_group() {
    let mut world = World::new();
    let joined = shares::beat(&mut world, "a", 0);
    assert_eq!(world.transactional(PRODUCER, 5), ErrorCode::ILLEGAL_GENERATION);
    assert_eq!(shares::beat(&mut world, "a", joined.member_epoch).error_code, ErrorCode::NONE);
}
