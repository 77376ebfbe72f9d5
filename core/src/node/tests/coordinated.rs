//! Tests of transactions through the node: coordinator lookup, markers and committed reads.

use super::groups::committed;
use super::*;
use weir_protocol::wire::group::FindCoordinatorRequest;
use weir_protocol::wire::producers::InitProducerIdRequest;
use weir_protocol::wire::txn::*;

/// A producer with a transaction in topic `t`.
pub(super) struct Producer {
    id: i64,
    epoch: i16,
    sequences: BTreeMap<i32, i32>,
}

fn find(world: &mut World, key_type: i8) {
    let request = FindCoordinatorRequest {
        key_type,
        coordinator_keys: vec!["pump".into()],
        ..FindCoordinatorRequest::default()
    };
    let found = world.call(4, request).coordinators.remove(0);
    assert_eq!((found.error_code, found.node_id), (ErrorCode::NONE, 1), "{found:?}");
}

/// Sends InitProducerId until the response is not a retriable error.
pub(super) fn begin(world: &mut World) -> Producer {
    for _ in 0..100 {
        let request = InitProducerIdRequest {
            transactional_id: Some("pump".into()),
            transaction_timeout_ms: 10_000,
            producer_id: -1,
            producer_epoch: -1,
        };
        let said = world.call(4, request);
        match said.error_code {
            ErrorCode::NONE => {
                let (id, epoch) = (said.producer_id, said.producer_epoch);
                return Producer { id, epoch, sequences: BTreeMap::new() };
            }
            code => assert!(code.is_retriable(), "{code:?}"),
        }
        world.pass_ms(100);
    }
    panic!("the producer does not begin");
}

impl Producer {
    /// Returns the producer id and epoch.
    pub(super) fn stamp(&self) -> (i64, i16) {
        (self.id, self.epoch)
    }

    pub(super) fn add_partitions(&self, world: &mut World, partitions: &[i32]) -> ErrorCode {
        self.enrol_in(world, "t", partitions)
    }

    fn enrol_in(&self, world: &mut World, topic: &str, partitions: &[i32]) -> ErrorCode {
        let topic = AddPartitionsToTxnTopic { name: topic.into(), partitions: partitions.to_vec() };
        let request = AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: "pump".into(),
            v3_and_below_producer_id: self.id,
            v3_and_below_producer_epoch: self.epoch,
            v3_and_below_topics: vec![topic],
            ..AddPartitionsToTxnRequest::default()
        };
        let said = world.call(3, request).results_by_topic_v3_and_below.remove(0);
        said.results_by_partition[0].partition_error_code
    }

    pub(super) fn write(&mut self, world: &mut World, value: &str) -> ErrorCode {
        let sequence = self.sequences.entry(0).or_default();
        let stamp = ProducerStamp {
            producer_id: self.id,
            producer_epoch: self.epoch,
            base_sequence: *sequence,
            transactional: true,
        };
        *sequence += 1;
        let mut request = produce_request("t", -1, stamped(&[value], Some(stamp)));
        request.transactional_id = Some("pump".into());
        world.call(11, request).responses[0].partition_responses[0].error_code
    }

    pub(super) fn end(&self, world: &mut World, committed: bool) -> ErrorCode {
        let request = EndTxnRequest {
            transactional_id: "pump".into(),
            producer_id: self.id,
            producer_epoch: self.epoch,
            committed,
        };
        world.call(4, request).error_code
    }

    /// Commits an offset of group `g` for topic `t` within the transaction.
    fn commit_offset(&self, world: &mut World, offset: i64) -> ErrorCode {
        let add = AddOffsetsToTxnRequest {
            transactional_id: "pump".into(),
            producer_id: self.id,
            producer_epoch: self.epoch,
            group_id: "g".into(),
        };
        assert_eq!(world.call(3, add).error_code, ErrorCode::NONE);
        let partition = TxnOffsetCommitRequestPartition {
            committed_offset: offset,
            ..TxnOffsetCommitRequestPartition::default()
        };
        let topic = TxnOffsetCommitRequestTopic { name: "t".into(), partitions: vec![partition] };
        let request = TxnOffsetCommitRequest {
            transactional_id: "pump".into(),
            group_id: "g".into(),
            producer_id: self.id,
            producer_epoch: self.epoch,
            topics: vec![topic],
            ..TxnOffsetCommitRequest::default()
        };
        world.call(3, request).topics[0].partitions[0].error_code
    }
}

/// Returns the values that a `read_committed` consumer sees: those below the last stable offset,
/// except for aborted transactions.
pub(super) fn stable(world: &mut World) -> (i64, Vec<String>) {
    let request = FetchRequest { isolation_level: 1, ..fetch_request("t", 0) };
    let data = world.call(12, request).responses.remove(0).partitions.remove(0);
    let mut aborted = data.aborted_transactions.clone().unwrap_or_default();
    let (mut dropped, mut values) = (BTreeSet::new(), Vec::new());
    for piece in data.records.pieces() {
        let mut bytes = piece.clone();
        while let Some(batch) = weir_protocol::batch::next_batch(&mut bytes) {
            let (header, batch) = batch.unwrap();
            let begun = aborted.extract_if(.., |it| it.first_offset <= header.last_offset().0);
            dropped.extend(begun.map(|it| it.producer_id));
            if header.is_control() {
                dropped.remove(&header.producer_id);
            } else if !header.is_transactional() || !dropped.contains(&header.producer_id) {
                let section = &batch[weir_protocol::batch::HEADER_BYTES..];
                let records = weir_protocol::batch::records(section, header.records_count);
                let value =
                    |record: weir_protocol::batch::Record<'_>| record.value.unwrap().to_vec();
                values.extend(records.map(|it| String::from_utf8(value(it.unwrap())).unwrap()));
            }
        }
    }
    (data.last_stable_offset, values)
}

pub(super) fn world() -> World {
    let mut world = World::new();
    world.create_topic("t", 1, &[]);
    find(&mut world, 0);
    find(&mut world, 1);
    world
}

const NONE: ErrorCode = ErrorCode::NONE;

#[test]
fn consumers_see_committed_records_and_never_aborted_ones() {
    let mut world = world();
    let mut producer = begin(&mut world);
    assert_eq!(producer.add_partitions(&mut world, &[7]), ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    let internal = producer.enrol_in(&mut world, "__consumer_offsets", &[0]);
    assert_eq!(internal, ErrorCode::TOPIC_AUTHORIZATION_FAILED);
    for (value, commits) in [("a", true), ("b", false), ("c", true)] {
        assert_eq!(producer.add_partitions(&mut world, &[0]), NONE);
        assert_eq!(producer.write(&mut world, value), NONE);
        assert!(!stable(&mut world).1.contains(&value.into()), "it is open");
        assert_eq!(producer.end(&mut world, commits), NONE);
        world.pass_ms(100);
    }
    assert_eq!(stable(&mut world), (6, vec!["a".into(), "c".into()]));
    let mut world = world.restarted();
    assert_eq!(stable(&mut world).1, ["a", "c"]);
    assert_eq!(producer.add_partitions(&mut world, &[0]), NONE, "the producer goes on");
}

#[test]
fn offsets_take_effect_when_the_transaction_is_committed() {
    let mut world = world();
    let producer = begin(&mut world);
    for (offset, commits, counts) in [(5, true, 5), (6, false, 5), (7, true, 7)] {
        assert_eq!(producer.commit_offset(&mut world, offset), NONE);
        assert_ne!(committed(&mut world, "g"), offset);
        assert_eq!(producer.end(&mut world, commits), NONE);
        world.pass_ms(100);
        assert_eq!(committed(&mut world, "g"), counts);
    }
    assert_eq!(producer.commit_offset(&mut world, 8), NONE);
    let mut world = world.restarted();
    assert_eq!(committed(&mut world, "g"), 7);
    assert_eq!(producer.end(&mut world, true), NONE);
    world.pass_ms(100);
    assert_eq!(committed(&mut world, "g"), 8, "what was open before the cut");
}

#[test]
fn a_hanging_producer_blocks_readers_for_its_timeout_and_is_fenced() {
    let mut world = world();
    let mut producer = begin(&mut world);
    assert_eq!(producer.add_partitions(&mut world, &[0]), NONE);
    assert_eq!(producer.write(&mut world, "hung"), NONE);
    world.produce("t", batch(&["other"]));
    world.pass_ms(9_000);
    assert_eq!(stable(&mut world), (0, vec![]));
    world.pass_ms(2_000);
    assert_eq!(stable(&mut world), (3, vec!["other".into()]));
    assert_eq!(producer.write(&mut world, "late"), ErrorCode::INVALID_PRODUCER_EPOCH);
    assert_eq!(producer.end(&mut world, true), ErrorCode::PRODUCER_FENCED);
    let mut next = begin(&mut world);
    assert_eq!((next.id, next.epoch), (producer.id, producer.epoch + 2));
    assert_eq!(
        (next.add_partitions(&mut world, &[0]), next.write(&mut world, "next")),
        (NONE, NONE)
    );
}

#[test]
fn an_acknowledged_commit_survives_a_power_cut_before_its_markers() {
    let mut world = world();
    let mut producer = begin(&mut world);
    assert_eq!(producer.add_partitions(&mut world, &[0]), NONE);
    assert_eq!(producer.write(&mut world, "a"), NONE);
    assert_eq!(producer.end(&mut world, true), NONE);
    // The power cut loses everything written since.
    let mut world = world.restarted();
    world.pass_ms(1_000);
    assert_eq!(stable(&mut world).1, ["a"]);
}
