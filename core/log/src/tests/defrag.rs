//! Tests with an undersized index: fragmented partitions are merged, and appends that do not fit
//! are rejected.

use super::*;

const PARTITIONS: u32 = 40;

/// Creates partitions that will all write to every slot, and an index with the given limit.
fn scattered(index_runs_max: u32) -> (World, Vec<PartitionNumber>) {
    let mut world = World::with(256 << 10, 0);
    world.index_runs_max = index_runs_max;
    world.restart();
    let numbers = (1..=PARTITIONS).map(|number| world.add(number, RetentionClass::Long)).collect();
    (world, numbers)
}

/// Appends one batch per partition in each round, until an append is rejected.
fn write(world: &mut World, numbers: &[PartitionNumber], rounds: usize) -> Result<(), AppendError> {
    for _ in 0..rounds {
        for &number in numbers {
            let value = alloc::format!("{} of {}", world.end(number), number.0);
            world.append(number, &[&value, &"x".repeat(700)])?;
        }
        world.run();
    }
    Ok(())
}

/// Checks that every record is at the offset where it was written.
fn check(world: &mut World, numbers: &[PartitionNumber]) {
    for &number in numbers {
        let end = world.end(number);
        let values = world.values(number, 0);
        assert_eq!(values.len() as i64, end.0, "{number:?}");
        for (offset, value) in values.iter().enumerate().step_by(2) {
            assert_eq!(*value, alloc::format!("{offset} of {}", number.0));
        }
    }
}

#[test]
fn produce_is_rejected_while_the_index_is_full() {
    // Only one run per partition fits, so there is nothing to merge.
    let (mut world, numbers) = scattered(PARTITIONS + 10);
    assert_eq!(write(&mut world, &numbers, 80), Err(AppendError::Full));
    world.run();
    let stats = world.log.stats();
    assert!(stats.index.runs <= u64::from(PARTITIONS) + 10, "{:?}", stats.index);
    assert!(stats.slots_free > 60 && stats.full_refusals > 0);
    check(&mut world, &numbers);
    for &number in &numbers {
        let end = world.end(number);
        world.log.trim(world.now, number, end);
    }
    world.run();
    write(&mut world, &numbers, 1).unwrap();
}

#[test]
fn an_index_above_its_limit_is_defragmented_after_recovery() {
    let (mut world, numbers) = scattered(10_000);
    write(&mut world, &numbers, 60).unwrap();
    assert!(world.log.stats().index.runs > 700, "{:?}", world.log.stats().index);
    world.index_runs_max = 400;
    world.restart();
    for &number in &numbers {
        world.add(number.0, RetentionClass::Long);
    }
    world.log.expire(world.now, None);
    world.run();
    assert!(world.log.stats().index.runs < 300, "{:?}", world.log.stats().index);
    check(&mut world, &numbers);
}

#[test]
fn holes_are_defragmented_and_stay_holes() {
    let (mut world, numbers) = scattered(300);
    let mut removed = 0;
    for round in 0..60 {
        write(&mut world, &numbers, 1).unwrap();
        if round % 4 == 1 {
            let hole = Replacement::Hole(Offset(2 * round - 2)..Offset(2 * round));
            world.log.replace(world.now, numbers[7], alloc::vec![hole]).unwrap();
            removed += 2;
            world.run();
        }
    }
    assert!(world.log.stats().index.runs_gathered > 300);
    for _ in 0..2 {
        let left = world.values(numbers[7], 0).len() as i64;
        assert_eq!(left, world.end(numbers[7]).0 - removed);
        assert_eq!(world.log.stats().damaged_ranges, 0);
        world.restart();
    }
}
