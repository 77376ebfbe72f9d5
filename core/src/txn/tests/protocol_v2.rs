//! Tests of transaction protocol version 2: per-transaction epochs and partition verification.

use super::*;

const NONE: ErrorCode = ErrorCode::NONE;

/// The request of a partition leader on the coordinator's own gateway.
fn asked(producer: (i64, i16), partitions: &[i32]) -> PartitionAddition {
    let transaction = AddPartitionsToTxnTransaction {
        transactional_id: ID.into(),
        producer_id: producer.0,
        producer_epoch: producer.1,
        verify_only: false,
        topics: vec![AddPartitionsToTxnTopic {
            name: "readings".into(),
            partitions: partitions.to_vec(),
        }],
    };
    PartitionAddition::of_transaction(transaction, true)
}

fn codes(response: AnyResponse) -> Vec<ErrorCode> {
    let AnyResponse::AddPartitionsToTxn(response) = response else { panic!("{response:?}") };
    let partitions = &response.results_by_transaction[0].topic_results[0].results_by_partition;
    partitions.iter().map(|it| it.partition_error_code).collect()
}

impl World {
    fn enrol_by_producing(&mut self, producer: (i64, i16), partitions: &[i32]) -> Vec<ErrorCode> {
        let reply_to = self.reply_to();
        self.transactions.add_partitions(self.now, asked(producer, partitions), reply_to);
        self.pump();
        codes(self.replies.remove(&reply_to).expect("an answer"))
    }

    /// Ends a transaction, and returns the producer id and epoch for the next one.
    fn bump(&mut self, producer: (i64, i16), committed: bool) -> Result<(i64, i16), ErrorCode> {
        let reply_to = self.reply_to();
        let request = EndTxnRequest {
            transactional_id: ID.into(),
            producer_id: producer.0,
            producer_epoch: producer.1,
            committed,
        };
        let new_id = self.transactions.end_needs_producer_id(ID).then(|| {
            self.next_producer_id += 1;
            self.next_producer_id
        });
        self.transactions.end_and_bump(self.now, &request, new_id, reply_to);
        self.pump();
        match self.replies.remove(&reply_to).expect("an answer") {
            AnyResponse::EndTxn(response) if response.error_code == NONE => {
                Ok((response.producer_id, response.producer_epoch))
            }
            AnyResponse::EndTxn(response) => {
                assert_eq!((response.producer_id, response.producer_epoch), (-1, -1));
                Err(response.error_code)
            }
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn each_transaction_has_an_epoch_of_its_own() {
    let mut world = World::new();
    let first = world.begin().unwrap();
    assert_eq!(world.enrol_by_producing(first, &[0, 1]), [NONE, NONE]);
    let second = (first.0, 1);
    assert_eq!(world.bump(first, true), Ok(second));
    assert_eq!(world.bump(first, true), Err(ErrorCode::CONCURRENT_TRANSACTIONS));
    assert_eq!(world.bump(first, false), Err(ErrorCode::INVALID_TXN_STATE));
    let markers = world.mark(true).unwrap();
    assert_eq!((markers.producer_epoch, markers.protocol), (1, Protocol::Second));
    assert_eq!(world.bump(first, true), Ok(second), "the answer was lost");
    assert_eq!(world.bump(first, false), Err(ErrorCode::INVALID_TXN_STATE));
    assert_eq!(world.enrol_by_producing(first, &[0]), [ErrorCode::PRODUCER_FENCED]);
    assert_eq!(world.enrol_by_producing(second, &[2]), [NONE]);
    assert_eq!(world.bump(first, true), Err(ErrorCode::PRODUCER_FENCED), "it came late");
    assert_eq!(world.bump(second, false), Ok((first.0, 2)));
}

#[test]
fn a_repeated_end_txn_gets_the_same_answer_also_from_the_next_coordinator() {
    let mut world = World::new();
    let first = world.begin().unwrap();
    world.enrol_by_producing(first, &[0]);
    let second = world.bump(first, true).unwrap();
    world.lead_anew(0);
    assert_eq!(world.bump(first, true), Err(ErrorCode::CONCURRENT_TRANSACTIONS));
    assert_eq!(world.mark(true).unwrap().producer_epoch, 1);
    assert_eq!(world.bump(first, true), Ok(second));
    let reply_to = world.ask_begin(init(ID, first));
    assert_eq!(world.begun(reply_to), Ok(second), "it begins with what it knows");
    // A fenced producer must not be mistaken for one that retries after a lost response.
    world.enrol_by_producing(second, &[0]);
    assert_eq!(world.begin(), Err(ErrorCode::CONCURRENT_TRANSACTIONS));
    world.mark(true);
    for _ in 0..2 {
        assert_eq!(world.bump(second, false), Err(ErrorCode::PRODUCER_FENCED));
        world.pass(6_000);
        world.lead_anew(0);
    }
}

#[test]
fn after_exhausted_epochs_the_next_transaction_has_another_producer_id() {
    let mut world = World::new();
    let (id, _) = world.begin().unwrap();
    let mut last = world.transactions.by_id[ID].clone();
    last.producer_epoch = i16::MAX - 1;
    world.log.push(last.record(ID));
    world.lead_anew(0);
    let last = (id, i16::MAX - 1);
    assert_eq!(world.enrol_by_producing(last, &[0]), [NONE]);
    let next = (id + 1, 0);
    assert_eq!(world.bump(last, true), Ok(next));
    // The producer continues before the markers are written.
    let reply_to = world.reply_to();
    world.transactions.add_partitions(world.now, asked(next, &[0]), reply_to);
    assert_eq!(world.mark(true).unwrap().producer_epoch, i16::MAX);
    assert_eq!(codes(world.replies.remove(&reply_to).unwrap()), [NONE]);
    assert_eq!(world.bump(next, true), Ok((id + 1, 1)));
    world.mark(true);
    world.lead_anew(0);
    world.mark(true);
    assert_eq!(world.bump(next, true), Ok((id + 1, 1)));
}

#[test]
fn an_abort_may_have_no_partitions_and_a_commit_may_not() {
    let mut world = World::new();
    let first = world.begin().unwrap();
    assert_eq!(world.bump(first, true), Err(ErrorCode::INVALID_TXN_STATE));
    assert_eq!(world.bump(first, false), Ok((first.0, 1)));
    assert_eq!(world.bump((first.0, 1), true), Err(ErrorCode::INVALID_TXN_STATE));
    assert_eq!(world.bump((first.0, 1), false), Ok((first.0, 2)));
    assert_eq!(world.bump((first.0 + 9, 2), false), Err(ErrorCode::INVALID_PRODUCER_ID_MAPPING));
    assert_eq!(world.state(), "CompleteAbort");
}

#[test]
fn partitions_are_verified_to_be_in_a_transaction() {
    let mut world = World::new();
    let producer = world.begin().unwrap();
    let verify = |world: &World, producer, partitions: &[i32]| {
        codes(world.transactions.verify(asked(producer, partitions)))
    };
    assert_eq!(verify(&world, producer, &[0]), [ErrorCode::TRANSACTION_ABORTABLE]);
    assert_eq!(world.add_partitions(producer, &[0]), NONE);
    let mixed = [NONE, ErrorCode::TRANSACTION_ABORTABLE];
    assert_eq!(verify(&world, producer, &[0, 1]), mixed);
    let fenced = [ErrorCode::PRODUCER_FENCED];
    assert_eq!(verify(&world, (producer.0, 7), &[0]), fenced);
    let unknown = [ErrorCode::INVALID_PRODUCER_ID_MAPPING];
    assert_eq!(verify(&world, (producer.0 + 1, 0), &[0]), unknown);
    assert_eq!(world.end(producer, true), NONE);
    assert_eq!(verify(&world, producer, &[0]), [ErrorCode::CONCURRENT_TRANSACTIONS]);
    world.mark(true);
    assert_eq!(verify(&world, producer, &[0]), [ErrorCode::TRANSACTION_ABORTABLE], "it is late");
}

#[test]
fn in_one_log_records_and_markers_do_not_wait_for_the_flush_and_clients_do() {
    let mut world = World::new();
    let first = world.begin().unwrap();
    (world.flushes_itself, world.are_local) = (false, true);
    assert_eq!(world.enrol_by_producing(first, &[0, 1]), [NONE, NONE]);
    assert!(world.flush());
    let reply_to = world.ask_end(ID, first, true);
    assert_eq!(world.outcome(reply_to), None, "the client waits");
    let late = world.transactions.verify(asked(first, &[0]));
    assert_eq!(codes(late), [ErrorCode::CONCURRENT_TRANSACTIONS]);
    assert!(world.flush());
    let markers = world.mark(true).expect("markers that were asked for before the flush");
    assert!(markers.committed && world.markers.is_empty(), "once");
    assert_eq!((world.outcome(reply_to), &*world.state()), (Some(NONE), "CompleteCommit"));

    // A client of protocol version 1 still waits for the flush.
    let reply_to = world.ask_enrol(ID, first, &[0]);
    assert_eq!(world.outcome(reply_to), None);
    assert!(world.flush());
    world.ask_end(ID, first, false);
    assert!(world.mark(true).is_some() && world.flush());
    assert!(world.mark(true).is_some(), "once more, as the record was not known to be durable");
    assert_eq!(world.state(), "CompleteAbort");
}

/// Apache Flink does this with a producer that it restores from a checkpoint.
#[test]
fn the_first_protocol_may_end_a_transaction_of_the_second() {
    let mut world = World::new();
    let producer = world.begin().unwrap();
    world.enrol_by_producing(producer, &[0]);
    assert_eq!(world.end(producer, true), NONE);
    let markers = world.mark(true).unwrap();
    assert_eq!((markers.producer_epoch, markers.protocol), (producer.1, Protocol::First));
    assert_eq!(world.end(producer, true), NONE);
    assert_eq!(world.enrol_by_producing(producer, &[0]), [NONE]);
}
