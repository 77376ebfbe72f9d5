//! Tests of the responses to a producer at each step of a transaction.

use super::*;

const NONE: ErrorCode = ErrorCode::NONE;

#[test]
fn end_txn_is_answered_when_the_outcome_is_durable_and_markers_follow() {
    let mut world = World::new();
    let producer = world.begin().unwrap();
    assert_eq!((producer.1, world.state().as_str()), (0, "Empty"));
    assert_eq!(world.end(producer, true), ErrorCode::INVALID_TXN_STATE, "nothing is in it");
    assert_eq!(world.add_partitions(producer, &[0, 1]), NONE);
    assert_eq!(world.add_partitions(producer, &[1, 2]), NONE);
    world.flushes_itself = false;
    let end = world.ask_end(ID, producer, true);
    assert_eq!((world.outcome(end), world.markers.len()), (None, 0), "nothing is on flash");
    assert_eq!(world.end(producer, true), ErrorCode::CONCURRENT_TRANSACTIONS);
    assert_eq!(world.end((producer.0, 7), true), ErrorCode::PRODUCER_FENCED, "at once");
    world.flush();
    world.pump();
    assert_eq!((world.outcome(end), world.state().as_str()), (Some(NONE), "PrepareCommit"));
    let markers = world.mark(true).unwrap();
    assert_eq!((markers.producer_id, markers.producer_epoch), producer);
    assert!(markers.committed && markers.partitions["readings"].len() == 3);
    assert_eq!(world.state(), "CompleteCommit");
    assert_eq!(world.end(producer, true), NONE, "the answer was lost");
    assert_eq!(world.end(producer, false), ErrorCode::INVALID_TXN_STATE);
}

#[test]
fn complete_commit_is_written_only_if_no_transaction_follows() {
    let mut world = World::new();
    let producer = world.begin().unwrap();
    for _ in 0..2 {
        assert_eq!(
            (world.add_partitions(producer, &[0]), world.end(producer, false)),
            (NONE, NONE)
        );
        world.mark(true);
    }
    assert_eq!(world.log.len(), 5, "one for the producer, two for each transaction");
    world.pass(10_000);
    assert_eq!(world.log.len(), 6);
    world.pass(100_000);
    assert_eq!(world.log.len(), 6, "nothing is written when nothing happens");
    world.lead_anew(0);
    assert_eq!((world.state().as_str(), world.markers.len()), ("CompleteAbort", 0));
}

#[test]
fn markers_are_sent_until_all_partitions_have_them_also_by_the_next_coordinator() {
    let mut world = World::new();
    let producer = world.begin().unwrap();
    assert_eq!((world.add_partitions(producer, &[0]), world.end(producer, true)), (NONE, NONE));
    assert!(world.mark(false).is_some() && world.mark(false).is_none());
    world.pass(300);
    assert!(world.mark(false).is_some());
    world.lead_anew(0);
    assert_eq!(world.mark(true).unwrap().coordinator_epoch, 1);
    assert_eq!(world.state(), "CompleteCommit");
}

#[test]
fn requests_are_held_for_a_moment_while_markers_are_written() {
    let mut world = World::new();
    let producer = world.begin().unwrap();
    assert_eq!((world.add_partitions(producer, &[0]), world.end(producer, true)), (NONE, NONE));
    // As from several gateways that the producer writes to.
    let held: Vec<RequestToken> = (0..20).map(|_| world.ask_enrol(ID, producer, &[1])).collect();
    let concurrent = Some(ErrorCode::CONCURRENT_TRANSACTIONS);
    assert_eq!((world.outcome(held[15]), world.outcome(held[16])), (None, concurrent));
    world.mark(true);
    assert!(held[..16].iter().all(|reply_to| world.outcome(*reply_to) == Some(NONE)));
    assert_eq!(world.state(), "Ongoing");
    assert_eq!(world.end(producer, true), NONE);
    let begin = world.ask_begin(init(ID, (-1, -1)));
    world.pass(1_100);
    assert_eq!(world.begun(begin), Err(ErrorCode::CONCURRENT_TRANSACTIONS));
}

#[test]
fn init_producer_id_fences_the_previous_producer_and_aborts_its_transaction() {
    let mut world = World::new();
    let old = world.begin().unwrap();
    assert_eq!(world.add_partitions(old, &[0]), NONE);
    assert_eq!(world.begin(), Err(ErrorCode::CONCURRENT_TRANSACTIONS));
    assert_eq!(world.end(old, true), ErrorCode::PRODUCER_FENCED);
    let markers = world.mark(true).unwrap();
    assert_eq!((markers.committed, markers.producer_epoch), (false, 1), "its writes are refused");
    assert_eq!(world.begin(), Ok((old.0, 2)));
    assert_eq!(world.add_partitions(old, &[0]), ErrorCode::PRODUCER_FENCED);
    assert_eq!(world.add_partitions((old.0 + 1, 2), &[0]), ErrorCode::INVALID_PRODUCER_ID_MAPPING);
}

#[test]
fn a_transaction_that_times_out_is_aborted_and_accepts_nothing_more() {
    let mut world = World::new();
    let producer = world.begin().unwrap();
    assert_eq!(world.add_partitions(producer, &[0]), NONE);
    world.pass(59_000);
    assert_eq!(world.add_partitions(producer, &[1]), NONE, "this gives it no more time");
    assert_eq!(world.state(), "Ongoing");
    world.pass(1_100);
    assert_eq!(world.mark(true).unwrap().producer_epoch, 1);
    assert_eq!(world.end(producer, true), ErrorCode::PRODUCER_FENCED);
    assert_eq!(world.add_partitions(producer, &[0]), ErrorCode::PRODUCER_FENCED);
}

#[test]
fn a_new_coordinator_continues_the_timeout_unless_its_clock_is_implausible() {
    let wrong = [None, Some(-7_200_000), Some(7_200_000)].map(|age_ms| (age_ms, 60_000));
    for (age_ms, left_ms) in [(Some(40_000), 20_000), (Some(62_000), 0)].into_iter().chain(wrong) {
        let mut world = World::new();
        let producer = world.begin().unwrap();
        assert_eq!(world.add_partitions(producer, &[0]), NONE);
        world.pass(40_000);
        world.lead_anew_at(0, age_ms.map(|age_ms| WallTime(1_000_000 + age_ms)));
        if left_ms > 0 {
            world.pass(left_ms - 100);
            assert_eq!(world.state(), "Ongoing", "{age_ms:?}");
        }
        world.pass(200);
        assert!(world.mark(true).is_some_and(|markers| !markers.committed), "{age_ms:?}");
        assert_eq!(world.end(producer, true), ErrorCode::PRODUCER_FENCED);
    }
}

#[test]
fn a_producer_gets_the_next_epoch_and_may_repeat_the_request() {
    let mut world = World::new();
    let first = world.begin().unwrap();
    let bumped = |world: &mut World, producer| {
        let reply_to = world.ask_begin(init(ID, producer));
        world.begun(reply_to)
    };
    assert_eq!(bumped(&mut world, first), Ok((first.0, 1)));
    assert_eq!(bumped(&mut world, first), Ok((first.0, 1)), "the answer was lost");
    assert_eq!(world.begin(), Ok((first.0, 2)));
    assert_eq!(bumped(&mut world, (first.0, 1)), Err(ErrorCode::PRODUCER_FENCED));
    assert_eq!(bumped(&mut world, (first.0, -1)), Err(ErrorCode::INVALID_REQUEST));
}

#[test]
fn a_producer_with_exhausted_epochs_gets_a_new_id() {
    let mut world = World::new();
    let (id, _) = world.begin().unwrap();
    let mut last = world.transactions.by_id[ID].clone();
    last.producer_epoch = i16::MAX - 2;
    world.log.push(last.record(ID));
    world.lead_anew(0);
    assert_eq!(world.begin(), Ok((id, i16::MAX - 1)));
    let reply_to = world.ask_begin(init(ID, (id, i16::MAX - 1)));
    assert_eq!(world.begun(reply_to), Ok((id + 1, 0)));
    let again = world.ask_begin(init(ID, (id, i16::MAX - 1)));
    assert_eq!(world.begun(again), Ok((id + 1, 0)), "the answer was lost");
}

#[test]
fn bad_requests_get_kafkas_codes_and_change_nothing() {
    let mut world = World::new();
    let begin = |world: &mut World, request| {
        let reply_to = world.ask_begin(request);
        world.begun(reply_to).unwrap_err()
    };
    assert_eq!(begin(&mut world, init("", (-1, -1))), ErrorCode::INVALID_REQUEST);
    for transaction_timeout_ms in [-1, 0, 900_001] {
        let request = InitProducerIdRequest { transaction_timeout_ms, ..init(ID, (-1, -1)) };
        assert_eq!(begin(&mut world, request), ErrorCode::INVALID_TRANSACTION_TIMEOUT);
    }
    assert_eq!(world.add_partitions((1, 0), &[0]), ErrorCode::INVALID_PRODUCER_ID_MAPPING);
    assert_eq!(world.end((1, 0), true), ErrorCode::INVALID_PRODUCER_ID_MAPPING);
    assert!(world.transactions.is_empty());
    world.transactions.set_other_usage(TRANSACTIONAL_IDS_MAX);
    assert_eq!(world.begin(), Err(ErrorCode::COORDINATOR_NOT_AVAILABLE));
}

#[test]
fn a_change_that_the_log_rejects_has_no_effect() {
    let mut world = World::new();
    let refuse = |world: &mut World, reply_to| {
        // Nothing was polled yet.
        while let Some(output) = world.transactions.poll(world.now) {
            if let Output::Append { token, .. } = output {
                world.transactions.refused(world.now, token, ErrorCode::NOT_ENOUGH_REPLICAS);
            } else if let Output::Respond { reply_to: of, response } = output {
                assert_eq!(of, reply_to);
                world.replies.insert(of, response);
            }
        }
    };
    let reply_to = world.reply_to();
    world.transactions.init_producer_id(world.now, init(ID, (-1, -1)), Some(7), reply_to);
    refuse(&mut world, reply_to);
    assert_eq!(world.begun(reply_to), Err(ErrorCode::COORDINATOR_NOT_AVAILABLE));
    assert!(world.transactions.is_empty());
    let producer = world.begin().unwrap();
    assert_eq!(world.add_partitions(producer, &[0]), NONE);
    let reply_to = world.reply_to();
    let request = EndTxnRequest {
        transactional_id: ID.into(),
        producer_id: producer.0,
        producer_epoch: producer.1,
        committed: true,
    };
    world.transactions.end(world.now, &request, reply_to);
    refuse(&mut world, reply_to);
    assert_eq!(world.outcome(reply_to), Some(ErrorCode::COORDINATOR_NOT_AVAILABLE));
    assert_eq!((world.state().as_str(), world.end(producer, true)), ("Ongoing", NONE));
}

#[test]
fn records_have_kafkas_format() {
    let golden = include_str!("../../../tests/golden/__transaction_state.txt");
    let unhex = |text: &str| -> Vec<u8> {
        let byte = |at| u8::from_str_radix(&text[at..at + 2], 16).unwrap();
        (0..text.len()).step_by(2).map(byte).collect()
    };
    let mut states = Vec::new();
    for line in golden.lines() {
        let (key, value) = line.split_once(' ').unwrap();
        let record = Record { key: unhex(key).into(), value: Some(unhex(value).into()) };
        let (id, stored) = state::read(&record).unwrap().unwrap();
        let stored = stored.unwrap();
        states.push(stored.state as i8);
        // Only protocol version 1 is compared byte for byte, and Kafka does not sort the
        // partitions.
        if value.starts_with("0000") {
            let written = stored.record(&id);
            assert_eq!(state::read(&written).unwrap(), Some((id, Some(stored))));
            let sorted = |record: Record| {
                let mut bytes = record.value.unwrap().to_vec();
                bytes.sort_unstable();
                (record.key, bytes)
            };
            assert_eq!(sorted(written), sorted(record));
        }
    }
    states.sort_unstable();
    states.dedup();
    assert_eq!(states, [0, 1, 2, 3, 4, 5]);
}
