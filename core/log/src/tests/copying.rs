//! One log copies another as a follower does, and tells evicted records from deleted ones.

use super::packing::{A, WEEK, add_readings, packing, read_all};
use super::*;
use weir_protocol::batch::Sequence;

const DAY_MS: u64 = 86_400_000;
const KEEPING: Policy =
    Policy { retention: WEEK, cleanup: Cleanup::DELETE, keeps_until_full: true, ..LONG };
const LONG: Policy = Policy::forever(RetentionClass::Long);

/// Copies what the follower lacks, and returns the bytes that it received.
fn copy(leader: &mut World, follower: &mut World) -> u64 {
    let mut bytes = 0;
    while follower.end(A) < leader.end(A) {
        let from = follower.end(A);
        let outcome = leader.log.fetch_for_replica(spec(A, from));
        for batch in leader.fetched(outcome).unwrap() {
            bytes += batch.len() as u64;
            follower.append_batch(A, batch).unwrap();
        }
        follower.log.learn_ages(follower.now, A, &leader.log.ages(A, from..follower.end(A)));
        follower.run();
    }
    bytes
}

fn pass_days(world: &mut World, days: u64) {
    for _ in 0..days {
        add_readings(world, 500, "bay");
        world.log.expire(world.now, None);
        world.now = world.now.plus_ms(DAY_MS);
    }
    world.log.expire(world.now, None);
    world.run();
}

#[test]
fn a_copy_takes_the_space_of_its_original_and_is_as_old() {
    let (mut leader, mut follower) = (packing(32, KEEPING), packing(32, KEEPING));
    pass_days(&mut leader, 60);
    let (stored, batches) = (leader.log.partition(A).unwrap().bytes, read_all(&mut leader, None));
    assert!(batches.iter().map(Bytes::len).sum::<usize>() > 32 * SLOT_BYTES as usize);
    assert!(copy(&mut leader, &mut follower) < stored + stored / 20);
    for _ in 0..3 {
        assert!(read_all(&mut follower, None) == batches);
        let days = follower.log.stats().history.seconds.unwrap() * 1_000 / DAY_MS;
        assert!((59..=60).contains(&days), "{days}");
        follower.restart();
        follower.log.set_partition(A, KEEPING);
        follower.checkpoint();
    }
}

#[test]
fn a_follower_learns_the_sequences_that_packs_hide() {
    let (mut leader, mut follower) = (packing(32, KEEPING), packing(32, KEEPING));
    let stamped = |base_sequence| {
        let (producer_id, producer_epoch, transactional) = (7, 0, false);
        let stamp = ProducerStamp { producer_id, producer_epoch, base_sequence, transactional };
        batch(&["r"], 0, Some(stamp))
    };
    let check = |world: &World, sequence| {
        let header = BatchHeader::parse(&stamped(sequence)).unwrap();
        world.log.partition(A).unwrap().producers.check(&header)
    };
    for sequence in 0..2 {
        copy(&mut leader, &mut follower);
        leader.append_batch(A, stamped(sequence)).unwrap();
        leader.run();
    }
    add_readings(&mut leader, 2_000, "bay");
    copy(&mut leader, &mut follower);
    assert_eq!(check(&follower, 2), Ok(Sequence::Append), "an outdated sequence is forgotten");
    let sequences = leader.log.partition(A).unwrap().producers.sequences_below(follower.end(A));
    follower.log.adopt_sequences(follower.now, A, sequences.into());
    follower.run();
    follower.restart();
    assert_eq!(check(&follower, 1), Ok(Sequence::Duplicate { base_offset: Offset(1) }));
}

#[test]
fn evicted_records_do_not_count_as_deleted_after_any_restart() {
    let mut world = packing(24, KEEPING);
    let starts = |world: &World| {
        let view = world.log.partition(A).unwrap();
        (view.durable_deleted.0, view.log_start.0)
    };
    while starts(&world).1 < 2_000 {
        pass_days(&mut world, 1);
    }
    let start = starts(&world).1;
    for deleted in [0, 1_000, start] {
        world.log.trim(world.now, A, Offset(deleted));
        world.run();
        for _ in 0..2 {
            world.restart();
            assert_eq!(starts(&world), (deleted, start));
            world.checkpoint();
        }
    }
    world.log.restart_after(world.now, A, Offset(5)..Offset(900_000));
    world.run();
    world.restart();
    assert_eq!(starts(&world), (5, 900_000));
}

#[test]
fn a_lowered_retention_holds_to_an_eighth() {
    let mut world = packing(SLOTS, KEEPING);
    pass_days(&mut world, 200);
    let month = Retention { ms: 32 * DAY_MS as i64, ..WEEK };
    world.log.set_partition(A, Policy::new(month, Cleanup::DELETE));
    world.run();
    let view = world.log.partition(A).unwrap();
    let days = (view.log_end.0 - view.log_start.0) / 500;
    assert!((31..=36).contains(&days) && view.deleted == view.log_start, "{days}");
}
