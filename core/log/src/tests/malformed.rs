//! Tests that malformed data, even with a correct checksum, affects only itself and never causes a
//! panic.
#![allow(clippy::unwrap_used)]

use super::damage::{filled, read_all};
use super::forge::batch_frame;
use super::*;
use crate::store::layout::Geometry;
use crate::store::layout::frame::{FrameHeader, Kind};
use crate::store::layout::superblock;
use alloc::string::String;

const A: PartitionNumber = PartitionNumber(1);

/// A log with three short batches, one group each, and no checkpoint.
fn short() -> World {
    let mut world = World::with(u64::MAX, 0);
    let a = world.add(A.0, RetentionClass::Short);
    for value in ["0", "1", "2"] {
        world.write(a, &[value]);
    }
    world
}

fn mark(kind: Kind, base_offset: i64) -> (FrameHeader, Bytes) {
    let (header, _) = batch_frame(A, base_offset, "");
    (FrameHeader { kind, ..header }, Bytes::new())
}

#[test]
fn another_nodes_device_and_a_newer_or_misplaced_superblock_copy_are_rejected() {
    let refused = |change: &dyn Fn(&mut Vec<u8>)| {
        let mut world = short();
        change(&mut world.flash);
        let before = world.flash.clone();
        world.reopen();
        assert!(world.flash == before, "nothing is overwritten");
        match world.events.pop() {
            Some(Event::Refused(error)) => error,
            other => panic!("{other:?}"),
        }
    };
    let unit = SLOT_BYTES as usize;
    let geometry = Geometry { store: STORE, node: 2, slot_bytes: SLOT_BYTES, slots: SLOTS };
    let other = superblock::encode(&geometry);
    let error = refused(&|flash| {
        flash[..44].copy_from_slice(&other[..44]);
        flash[unit..unit + 44].copy_from_slice(&other[..44]);
    });
    assert!(matches!(error, OpenError::Settings(what) if what.contains("node 2")));
    let newer = OpenError::NewerFormat { found: 7, known: 1 };
    let change = |flash: &mut Vec<u8>| (flash[unit + 9], flash[unit + 43]) = (7, !flash[unit + 43]);
    assert_eq!(refused(&change), newer);
    // A copy whose slot size does not match its position is ignored.
    let error = refused(&|flash| {
        flash.copy_within(unit..unit + 44, unit / 2);
        flash[..100].fill(0xee);
        flash[unit..unit + 100].fill(0xee);
    });
    assert_eq!(error, OpenError::NotALog);
    let start = Start::Format { store: STORE, slot_bytes: SLOT_BYTES, slots: 3 };
    let mut log = Log::open(settings(start, 0, 0, 0));
    assert!(matches!(log.poll_event(), Some(Event::Refused(OpenError::Settings(_)))));
    assert!(log.poll_io(Time::ZERO).is_none(), "nothing is written");
}

#[test]
fn a_batch_written_twice_is_applied_once_and_a_log_start_never_decreases() {
    let mut world = short();
    let (again, lower) = (batch_frame(A, 1, "1"), mark(Kind::LogStart, 0));
    let start = mark(Kind::LogStart, 1);
    world.write_next(RetentionClass::Short, &[again, start, lower, batch_frame(A, 3, "3")]);
    world.restart();
    assert_eq!(world.log.partition(A).unwrap().log_start, Offset(1));
    assert_eq!(world.values(A, 1), ["1", "2", "3"]);
}

#[test]
fn a_malformed_batch_is_lost_and_the_next_one_is_served() {
    let mut world = short();
    let (header, _) = batch_frame(A, 3, "");
    let none = (header, Bytes::from_static(&[0; 80]));
    world.write_next(RetentionClass::Short, &[none, batch_frame(A, 4, "4")]);
    world.restart();
    assert_eq!(world.fetch(spec(A, Offset(3))), Err(FetchError::Damaged { until: Offset(4) }));
    assert_eq!(world.values(A, 4), ["4"]);
}

#[test]
fn intact_frames_of_all_kinds_are_salvaged() {
    let mut world = short();
    let root = mark(Kind::Checkpoint, 3);
    let hole = mark(Kind::Replace, 1);
    world.write_next(
        RetentionClass::Short,
        &[batch_frame(A, 3, "3"), mark(Kind::LogStart, 1), hole, root],
    );
    let damaged = *world.groups().last().unwrap();
    world.write_next(RetentionClass::Short, &[batch_frame(A, 4, "4")]);
    world.corrupt(&damaged);
    world.restart();
    assert_eq!(world.log.stats().damaged_groups, 1);
    assert_eq!(world.log.partition(A).unwrap().log_start, Offset(1));
    assert_eq!(world.values(A, 2), ["2", "3", "4"]);
}

#[test]
fn damaged_groups_of_another_slot_or_epoch_are_not_salvaged() {
    // Bytes of the group header: an unused one, the slot, and the boot epoch.
    for (harmed, is_looked_into) in [(68, true), (19, false), (23, false)] {
        let mut world = short();
        let meta = world.add(2, RetentionClass::Meta);
        world.write(meta, &["before"]);
        world.write_next(RetentionClass::Short, &[batch_frame(A, 3, "3")]);
        let last = *world.groups().last().unwrap();
        // Another lane's group proves that it was flushed.
        world.write_next(RetentionClass::Meta, &[batch_frame(meta, 1, "behind")]);
        let at = world.position(last.header.slot, last.at);
        world.flash[at + harmed] ^= 1;
        world.restart();
        assert_eq!(world.log.stats().damaged_groups, 1, "byte {harmed}");
        assert_eq!(world.values(meta, 0), ["before", "behind"], "byte {harmed}");
        let expected = ["0", "1", "2", "3"];
        let count = if is_looked_into { 4 } else { 3 };
        assert_eq!(world.values(A, 0), expected[..count], "byte {harmed}");
    }
}

#[test]
fn a_group_above_the_last_one_of_the_footer_is_dropped() {
    let mut world = short();
    world.restart();
    let groups = world.groups();
    let last = groups.iter().rev().find(|group| group.header.slot == 0).unwrap();
    world.reseal(last, |header| header.group_seq = 1 << 40);
    world.restart();
    assert_eq!(world.values(A, 0)[..2], [String::from("0"), String::from("1")]);
    assert!(world.log.partition(A).unwrap().log_end <= Offset(3));
}

#[test]
fn a_footer_that_claims_to_fill_its_slot_is_ignored() {
    for payload_bytes in [SLOT_BYTES, SLOT_BYTES - 4096] {
        let mut world = short();
        world.restart();
        let at = world.position(0, SLOT_BYTES) - 40;
        world.flash[at..at + 4].copy_from_slice(&payload_bytes.to_be_bytes());
        world.restart();
        assert_eq!(world.values(A, 0), ["0", "1", "2"]);
    }
}

#[test]
fn a_slot_of_a_checkpoint_may_lose_its_header() {
    let (mut world, a) = filled(32 << 10);
    let meta: Vec<u32> =
        world.groups_with(Kind::Checkpoint).iter().map(|g| g.header.slot).collect();
    for slot in meta {
        let at = world.position(slot, 0);
        world.flash[at + 20] ^= 1;
    }
    world.restart();
    assert_eq!(read_all(&mut world, a), ((0..120).collect(), vec![]));
}
