//! Tests that a record is never lost unnoticed, whichever block is overwritten with whatever.

use super::damage::{find, read_all, value};
use super::scrub::scrub;
use super::*;
use crate::inspect::{self, Checked};

const BLOCK: usize = 4096;
/// Enough commits to seal one slot, and to leave the next open.
const COUNT: usize = 18;

/// A running log whose last commit is a checkpoint, as before a clean stop.
fn checkpointed() -> (World, PartitionNumber) {
    let mut world = World::with(u64::MAX, 0);
    let a = world.add(1, RetentionClass::Short);
    (0..COUNT).for_each(|number| world.write(a, &[&value(number)]));
    world.checkpoint();
    (world, a)
}

/// Calls `check` with each block of the log replaced by rubbish, zeros, and each of its neighbours.
fn for_each_overwrite(mut check: impl FnMut(World, PartitionNumber, &str)) {
    let flash = checkpointed().0.flash;
    let is_used = |at: &usize| flash[*at..*at + BLOCK].iter().any(|&byte| byte != 0);
    let used: Vec<usize> =
        (2 * SLOT_BYTES as usize..flash.len()).step_by(BLOCK).filter(is_used).collect();
    for (index, &at) in used.iter().enumerate() {
        let neighbour = |step: usize| &flash[used[(index + step) % used.len()]..][..BLOCK];
        let contents = [&[0xa5; BLOCK][..], &[0; BLOCK], neighbour(used.len() - 1), neighbour(1)];
        for (kind, content) in contents.into_iter().enumerate() {
            let (mut world, a) = checkpointed();
            world.flash[at..at + BLOCK].copy_from_slice(content);
            check(world, a, &alloc::format!("content {kind} at {at}"));
        }
    }
}

/// The offsets below `end` that cannot be read.
fn unreadable(world: &mut World, a: PartitionNumber, end: usize) -> Vec<i64> {
    let (there, _) = read_all(world, a);
    (0..end).filter(|number| !there.contains(number)).map(|number| number as i64).collect()
}

fn lost(damages: &[Damage]) -> Vec<i64> {
    let ranges = damages.iter().flat_map(|damage| &damage.lost);
    ranges.flat_map(|&(_, from, until)| from..until).collect()
}

/// The offsets that `weir log check` lists.
fn named_by_check(world: &World) -> Vec<i64> {
    let mut damages = Vec::new();
    let mut read = |at: u64, len: u32| Some(world.read(at, len));
    let checked = inspect::check(world.flash.len() as u64, &mut read, &mut |checked| {
        if let Checked::Damage(damage) = checked {
            damages.push(damage.clone());
        }
    });
    let mut named = lost(&damages);
    let partitions = checked.unwrap().partitions;
    named.extend(partitions.iter().flat_map(|it| &it.damaged).flat_map(|it| it.0..it.1));
    named.sort_unstable();
    named
}

#[test]
fn a_check_names_exactly_the_records_that_are_gone() {
    let mut losses = 0;
    for_each_overwrite(|mut world, a, what| {
        let named = named_by_check(&world);
        world.restart();
        assert_eq!(named, unreadable(&mut world, a, COUNT), "{what}");
        losses += named.len();
    });
    assert!(losses >= 4 * COUNT, "{losses}");
}

#[test]
fn the_scrub_of_a_running_log_names_exactly_the_records_that_are_gone() {
    for_each_overwrite(|mut world, a, what| {
        let named = lost(&scrub(&mut world));
        let is_there = |number: &usize| {
            let needle = value(*number);
            let at = (2 * SLOT_BYTES as usize + BLOCK) + number * BLOCK;
            // Each slot has a header and a footer, and 14 commits between them.
            let at = at + number / 14 * 2 * BLOCK;
            world.flash[at..at + BLOCK].windows(needle.len()).any(|it| it == needle.as_bytes())
        };
        let gone: Vec<i64> = (0..COUNT).filter(|it| !is_there(it)).map(|it| it as i64).collect();
        assert_eq!(named, gone, "{what}");
        assert_eq!(unreadable(&mut world, a, COUNT), gone, "{what}");
    });
}

#[test]
fn a_check_names_exactly_the_records_that_wider_damage_destroys() {
    let (mut rng, mut losses) = (Rng::new(11), 0);
    let mut world = World::with(u64::MAX, 0);
    let a = world.add(1, RetentionClass::Short);
    (0..3 * COUNT).for_each(|number| world.write(a, &[&value(number)]));
    world.checkpoint();
    let intact = world.flash.clone();
    for round in 0..1_200 {
        world.flash.clone_from(&intact);
        // The checkpoint has the last slot, and stays intact.
        let slot = SLOT_BYTES as usize;
        let end = (world.flash.len() - 1) / slot * slot;
        let mut pick =
            |unit: usize| 2 * slot + rng.below((end - 2 * slot) as u64) as usize / unit * unit;
        let unit = [512, BLOCK, slot][round % 3];
        let (at, from, other) = (pick(unit), pick(unit), pick(unit));
        let len = if unit == slot { slot } else { (other % slot + unit).min(end - at.max(from)) };
        match round / 3 % 4 {
            0 => world.flash[at..at + len].fill(0),
            1 => world.flash[at..at + len].fill(0xff),
            2 => world.flash[at..at + len].iter_mut().for_each(|byte| *byte ^= 0x10),
            _ => world.flash.copy_within(from..from + len, at),
        }
        let named = named_by_check(&world);
        world.restart();
        // Data that is shifted onto itself leaves stray copies. The scrub recovers some, and a
        // reader may find others although their records were overwritten in their proper place.
        if round / 3 % 4 == 3 && at.abs_diff(from) < len {
            scrub(&mut world);
            let gone = unreadable(&mut world, a, 3 * COUNT);
            assert!(gone.iter().all(|it| named.contains(it)), "round {round}: {gone:?}, {named:?}");
            continue;
        }
        assert_eq!(named, unreadable(&mut world, a, 3 * COUNT), "round {round}: {len} at {at}");
        assert_eq!(named_by_check(&world), named, "round {round}, after a start");
        losses += named.len();
    }
    assert!(losses > 200, "{losses}");
}

#[test]
fn each_damaged_place_that_readers_meet_counts_once() {
    let (mut world, a) = checkpointed();
    for (number, count) in [(3, 1), (9, 2)] {
        let at = find(&world, number);
        world.flash[at] ^= 4;
        for _ in 0..2 {
            read_all(&mut world, a);
            assert_eq!(world.log.partition(a).unwrap().damage_found, count);
        }
    }
}

#[test]
fn a_start_reports_a_loss_in_an_open_slot_and_leaves_it_for_a_check_to_name() {
    for (startup, number) in [(Startup::Tolerant, 15), (Startup::ReadOnly, COUNT - 1)] {
        let (mut world, a) = checkpointed();
        let at = find(&world, number) / BLOCK * BLOCK;
        world.flash[at..at + BLOCK].fill(0xa5);
        world.startup = startup;
        world.reopen();
        let view = world.log.partition(a).unwrap();
        assert_eq!((view.suspect, view.damage_found), (Some(Offset(number as i64)), 1));
        assert!(view.damaged.is_empty(), "{startup:?}");
        assert_eq!(named_by_check(&world), [number as i64], "{startup:?}");
    }
}
