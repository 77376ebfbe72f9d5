//! Tests that a damaged header is trusted no more than necessary.
#![allow(clippy::unwrap_used)]

use super::damage::{filled, read_all};
use super::*;
use crate::store::layout::frame::Kind;

#[test]
fn a_damaged_batch_that_claims_more_offsets_hides_no_later_ones() {
    let (mut world, a) = filled(u64::MAX);
    let frame = world.first_frame(&world.groups_with(Kind::Batch)[40]);
    world.flash[frame + 18] ^= 1;
    for _ in 0..2 {
        world.restart();
        let (there, damaged) = read_all(&mut world, a);
        assert_eq!((there.len(), damaged, world.end(a)), (119, vec![(40, 41)], Offset(120)));
    }
}

#[test]
fn batches_salvaged_after_the_last_intact_group_are_applied_in_order() {
    let mut world = World::with(u64::MAX, 0);
    let (a, meta) = (world.add(1, RetentionClass::Short), world.add(2, RetentionClass::Meta));
    let ten = ["v"; 10];
    let append = |world: &mut World, number, values: &[&str]| {
        world.write(number, values);
    };
    append(&mut world, meta, &["m"]);
    append(&mut world, a, &ten);
    append(&mut world, a, &ten);
    world.log.trim(world.now, a, Offset(15));
    append(&mut world, meta, &["m"]);
    append(&mut world, a, &["behind"]);
    let trimmed = world.groups_with(Kind::LogStart).pop().unwrap();
    world.corrupt(&trimmed);
    for start in 0..2 {
        world.restart();
        assert_eq!(world.log.stats().damaged_ranges, 0, "start {start}");
        assert_eq!(world.values(a, 15), ["v", "v", "v", "v", "v", "behind"], "start {start}");
    }
}

#[test]
fn losing_the_first_write_of_the_newest_slot_costs_only_its_records() {
    let mut world = World::with(u64::MAX, 0);
    let a = world.add(1, RetentionClass::Short);
    for value in ["a", "b", "c"] {
        world.write(a, &[value]);
    }
    let second = world.groups_with(Kind::Batch)[1];
    let at = world.position(second.header.slot, 0);
    world.flash[at..at + second.at as usize].fill(0);
    for start in 0..2 {
        world.restart();
        assert_eq!(read_all(&mut world, a).1, [(0, 1)], "start {start}");
        assert_eq!(world.values(a, 1), ["b", "c"], "start {start}");
    }
}

#[test]
fn a_footer_takes_precedence_over_a_damaged_group_header() {
    let (mut world, a) = filled(u64::MAX);
    let groups = world.groups_with(Kind::Batch);
    let slot = groups[0].header.slot;
    let last = *groups.iter().rfind(|group| group.header.slot == slot).unwrap();
    assert!(last.header.group_seq < groups.last().unwrap().header.group_seq);
    let at = world.position(slot, last.at);
    // This changes its boot epoch to 0, which precedes the first.
    world.flash[at + 23] ^= 1;
    world.restart();
    let (there, damaged) = read_all(&mut world, a);
    assert_eq!((there.len(), damaged), (120, vec![]));
}

#[test]
fn the_sequence_of_a_lost_acknowledged_group_is_not_reused() {
    let mut world = World::with(u64::MAX, 0);
    let a = world.add(1, RetentionClass::Short);
    for value in ["a", "b"] {
        world.write(a, &[value]);
    }
    let last = world.groups_with(Kind::Batch).pop().unwrap();
    // This restart writes a footer that proves both were flushed. Its later writes are lost.
    world.restart();
    for group in world.groups().iter().filter(|group| group.header.slot != last.header.slot) {
        let at = world.position(group.header.slot, 0);
        world.flash[at..at + SLOT_BYTES as usize].fill(0);
    }
    let at = world.position(last.header.slot, last.at);
    world.flash[at..at + 200].fill(0xee);
    world.restart();
    assert_eq!(world.log.stats().damaged_groups, 1);
    world.write(a, &["c"]);
    let seqs: Vec<u64> = world.groups().iter().map(|group| group.header.group_seq).collect();
    assert!(seqs.len() > 1 && !seqs.contains(&last.header.group_seq), "{seqs:?}");
}

#[test]
fn a_hole_may_extend_beyond_the_batches_that_are_left() {
    let mut world = World::with(u64::MAX, 0);
    let a = world.add(1, RetentionClass::Short);
    for values in [["v"; 5], ["w"; 5]] {
        world.write(a, &values);
    }
    let hole = Replacement::Hole(Offset(0)..Offset(10));
    world.write(a, &["x"]);
    world.replace(a, vec![hole]);
    for group in &world.groups_with(Kind::Batch)[1..] {
        // Corrupt the frame's offset too, so that nothing in it can be trusted.
        let frame = world.first_frame(group);
        world.flash[frame + 8] ^= 1;
    }
    world.write(a, &["y"]);
    world.restart();
    assert_eq!(world.log.partition(a).unwrap().damaged, [(Offset(10), Offset(11))]);
    assert_eq!(world.values(a, 11), ["y"]);
}
