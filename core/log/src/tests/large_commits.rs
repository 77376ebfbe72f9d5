//! Tests of large commits from fast producers, which have several groups per lane.
#![allow(clippy::unwrap_used)]

use super::*;
use alloc::string::String;

/// A log whose last commit had one group and took `commit_ms`. Four more groups are pending.
fn with_backlog(commit_ms: u64, tail_bytes: usize) -> (World, PartitionNumber, Vec<String>) {
    let mut world = World::shaped(2 << 20, 32, 64 << 20, tail_bytes);
    let partition = world.add(1, RetentionClass::Short);
    let values: Vec<String> = (0..5).map(|n| alloc::format!("{n}").repeat(600_000)).collect();
    world.append(partition, &[&values[0]]).unwrap();
    let operations = next_commit(&mut world);
    world.now = world.now + weir_protocol::types::Nanos(commit_ms * 1_000_000);
    operations.into_iter().for_each(|io| world.perform(io));
    values[1..].iter().for_each(|value| world.append(partition, &[value]).unwrap());
    (world, partition, values)
}

fn next_commit(world: &mut World) -> Vec<Io> {
    world.now = world.now.plus_ms(100);
    core::iter::from_fn(|| world.log.poll_io(world.now)).collect()
}

fn groups_of_next_commit(world: &mut World) -> usize {
    let is_group = |io: &&Io| matches!(io, Io::Write { bytes, .. } if bytes.len() > 500_000);
    next_commit(world).iter().filter(is_group).count()
}

#[test]
fn a_commit_takes_what_the_disk_writes_in_50_ms_and_the_tail_cache_holds() {
    for (commit_ms, tail_bytes, groups) in
        [(1, 4 << 20, 4), (15, 4 << 20, 2), (60, 4 << 20, 1), (1, 1 << 20, 1)]
    {
        let (mut world, ..) = with_backlog(commit_ms, tail_bytes);
        let written = groups_of_next_commit(&mut world);
        assert_eq!(written, groups, "{commit_ms} ms, {tail_bytes} bytes");
    }
}

#[test]
fn a_power_cut_leaves_the_groups_of_a_commit_before_the_first_missing_one() {
    // Each group is written in three chunks, of which up to two are lost.
    for (first, second) in (0..=12).flat_map(|first| (first..=12).map(move |it| (first, it))) {
        let (mut world, partition, values) = with_backlog(1, 4 << 20);
        let writes = next_commit(&mut world).into_iter().filter_map(|io| match io {
            Io::Write { at, bytes, .. } => Some((at, bytes)),
            _ => None,
        });
        assert_eq!(writes.clone().count(), 12);
        for (_, (at, bytes)) in writes.enumerate().filter(|(n, _)| ![first, second].contains(n)) {
            world.keep(at, &bytes);
        }
        world.restart();
        let left = &values[..=first / 3];
        same(&world.values(partition, 0), left, &alloc::format!("without {first} and {second}"));
    }
}

#[test]
fn all_groups_of_a_failed_commit_are_written_again() {
    let (mut world, partition, values) = with_backlog(1, 4 << 20);
    world.failing = 1;
    world.run();
    assert_eq!(world.log.stats().write_failures, 1);
    same(&world.values(partition, 0), &values, "after the failure");
    world.restart();
    same(&world.values(partition, 0), &values, "after a restart");
}

#[test]
fn a_log_that_is_short_of_slots_writes_one_group_a_commit() {
    let (mut world, partition, values) = with_backlog(1, 4 << 20);
    world.run();
    while world.log.stats().pressure < Pressure::Expiring {
        world.write(partition, &[&values[0]]);
    }
    values[..2].iter().for_each(|value| world.append(partition, &[value]).unwrap());
    assert_eq!(groups_of_next_commit(&mut world), 1);
}

#[test]
fn large_batches_are_copied_into_the_tail_cache_only_once_there_is_a_reader() {
    let (mut world, partition, values) = with_backlog(1, 4 << 20);
    world.run();
    same(&world.values(partition, 0), &values, "from the disk");
    world.append(partition, &[&values[0]]).unwrap();
    let operations = next_commit(&mut world);
    let is_whole = |io: &Io| matches!(io, Io::Write { bytes, .. } if bytes.len() > 600_000);
    assert!(operations.iter().any(is_whole));
    operations.into_iter().for_each(|io| world.perform(io));
    let reads = world.reads;
    same(&world.values(partition, 5), &values[..1], "from the cache");
    assert_eq!(world.reads, reads);
}

#[test]
fn a_checkpoint_copies_little_more_of_the_backlog_than_the_tail_cache_holds() {
    for batch_bytes in [40_000, 600_000] {
        let (mut world, partition, mut values) = with_backlog(1, 1 << 20);
        world.run();
        same(&world.values(partition, 0), &values, "a reader");
        let backlog = alloc::vec!["x".repeat(batch_bytes); 12_000_000 / batch_bytes];
        backlog.iter().for_each(|value| world.append(partition, &[value]).unwrap());
        values.extend(backlog);
        world.log.checkpoint(world.now);
        let operations = next_commit(&mut world);
        // A chunk that was not copied lies within one value.
        let shared = operations.iter().map(|io| match io {
            Io::Write { bytes, .. } if bytes.iter().all(|byte| *byte == b'x') => bytes.len(),
            _ => 0,
        });
        let shared: usize = shared.sum();
        assert!(shared > 8_500_000, "{shared} bytes in batches of {batch_bytes}");
        operations.into_iter().for_each(|io| world.perform(io));
        world.run();
        same(&world.values(partition, 0), &values, "after the checkpoint");
        world.restart();
        same(&world.values(partition, 0), &values, "after a restart");
    }
}

#[test]
fn a_commit_waits_for_the_rest_of_a_burst_only_until_it_is_full() {
    let (mut world, partition, values) = with_backlog(1, 2 << 20);
    world.run();
    for _ in 0..4 {
        values[..3].iter().for_each(|value| world.append(partition, &[value]).unwrap());
        let operations = next_commit(&mut world);
        world.now = world.now.plus_ms(10);
        operations.into_iter().for_each(|io| world.perform(io));
    }
    for closes in [false, true] {
        world.append(partition, &[&values[0]]).unwrap();
        let mut operations = core::iter::from_fn(|| world.log.poll_io(world.now));
        assert_eq!(operations.any(|io| matches!(io, Io::Flush { .. })), closes);
    }
}
