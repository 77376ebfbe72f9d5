//! Tests of which producers may continue after the coordinator has aborted their transaction.

use super::*;

const NONE: ErrorCode = ErrorCode::NONE;

/// A producer with an open transaction.
fn in_transaction() -> (World, (i64, i16)) {
    let mut world = World::new();
    let producer = world.begin().unwrap();
    assert_eq!(world.add_partitions(producer, &[0]), NONE);
    (world, producer)
}

fn timed_out() -> (World, (i64, i16)) {
    let (mut world, producer) = in_transaction();
    world.pass(61_000);
    assert!(!world.mark(true).unwrap().committed);
    (world, producer)
}

fn init_as(world: &mut World, producer: (i64, i16)) -> Result<(i64, i16), ErrorCode> {
    let reply_to = world.ask_begin(init(ID, producer));
    world.begun(reply_to)
}

/// Sends EndTxn of protocol version 2.
fn end(world: &mut World, producer: (i64, i16), committed: bool) -> Result<(i64, i16), ErrorCode> {
    let request = EndTxnRequest {
        transactional_id: ID.into(),
        producer_id: producer.0,
        producer_epoch: producer.1,
        committed,
    };
    let reply_to = world.reply_to();
    world.transactions.end_and_bump(world.now, &request, None, reply_to);
    world.pump();
    let Some(AnyResponse::EndTxn(reply)) = world.replies.remove(&reply_to) else { panic!() };
    match reply.error_code {
        NONE => Ok((reply.producer_id, reply.producer_epoch)),
        code => Err(code),
    }
}

#[test]
fn a_producer_continues_in_the_next_epoch_after_its_transaction_timed_out() {
    let (mut world, producer) = timed_out();
    let next = (producer.0, producer.1 + 1);
    assert_eq!(end(&mut world, producer, true), Err(ErrorCode::INVALID_TXN_STATE));
    assert_eq!(end(&mut world, producer, false), Ok(next));
    world.pass(10_000);
    assert_eq!(init_as(&mut world, producer), Ok(next));
    assert_eq!(world.add_partitions(next, &[0]), NONE);
}

#[test]
fn a_producer_that_timed_out_is_fenced_once_another_one_has_its_id() {
    let (mut world, producer) = timed_out();
    world.begin().unwrap();
    assert_eq!(end(&mut world, producer, false), Err(ErrorCode::PRODUCER_FENCED));
    assert_eq!(init_as(&mut world, producer), Err(ErrorCode::PRODUCER_FENCED));
}

#[test]
fn only_the_producer_that_aborts_by_init_producer_id_continues() {
    for is_own in [true, false] {
        let (mut world, producer) = in_transaction();
        let asking = if is_own { producer } else { (-1, -1) };
        assert_eq!(init_as(&mut world, asking), Err(ErrorCode::CONCURRENT_TRANSACTIONS));
        world.mark(true).unwrap();
        let expected = is_own.then_some((producer.0, 1)).ok_or(ErrorCode::PRODUCER_FENCED);
        assert_eq!(init_as(&mut world, producer), expected);
    }
}

#[test]
fn a_restore_aborts_open_transactions_and_fences_every_epoch_of_their_producers() {
    let (mut world, producer) = in_transaction();
    (world.first_producer_id, world.next_producer_id) = (5_000, 5_000);
    world.lead_anew(0);
    assert!(!world.mark(true).unwrap().committed);
    for epoch in 0..4 {
        let zombie = (producer.0, epoch);
        assert_eq!(world.end(zombie, true), ErrorCode::PRODUCER_FENCED);
        assert_eq!(end(&mut world, zombie, false), Err(ErrorCode::PRODUCER_FENCED));
        assert_eq!(world.add_partitions(zombie, &[0]), ErrorCode::PRODUCER_FENCED);
        assert_eq!(init_as(&mut world, zombie), Err(ErrorCode::PRODUCER_FENCED));
    }
    let successor = world.begin().unwrap();
    assert!(successor.0 >= 5_000);
    assert_eq!(world.add_partitions(successor, &[0]), NONE);
    world.lead_anew(0);
    assert_eq!(world.state(), "Ongoing", "a restart after the restore aborts nothing");
}

#[test]
fn a_restore_completes_a_commit_that_was_decided() {
    let (mut world, producer) = in_transaction();
    assert_eq!(world.end(producer, true), NONE);
    world.first_producer_id = 5_000;
    world.lead_anew(0);
    assert!(world.mark(true).unwrap().committed);
}
