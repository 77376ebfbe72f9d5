//! Tests of which groups recovery accepts: acknowledged groups survive, abandoned groups do not
//! return, and torn writes are distinguished from damage.
#![allow(clippy::unwrap_used)]

use crate::Faults;
use crate::store::layout::group::GroupHeader;
use crate::store::recovery::accept::{Candidate, Validation, in_write_order, validate};
use crate::store::recovery::salvage;
use crate::store::recovery::visit::Visited;
use alloc::vec::Vec;

/// A group of the first epoch. Each points to its predecessor and reports it as durable.
fn group(group_seq: u64) -> Candidate {
    let header = GroupHeader {
        lane: 0,
        bytes: 200,
        frames: 1,
        slot: 1,
        boot_epoch: 1,
        seg_seq: 1,
        group_seq,
        durable_seq: group_seq - 1,
        prev_group_seq: group_seq - 1,
        prev_group_crc: group_seq as u32 - 1,
        checkpoint: None,
        epoch_base: 0,
        epoch_first: 1,
        crc: group_seq as u32,
    };
    Candidate { header, at: group_seq as u32 * 4096 }
}

fn with(group_seq: u64, change: impl Fn(&mut GroupHeader)) -> Candidate {
    let mut group = group(group_seq);
    change(&mut group.header);
    group
}

/// A group of the second epoch, which starts at 10 and invalidates earlier groups above 5.
fn later(group_seq: u64) -> Candidate {
    with(group_seq, |header| {
        (header.boot_epoch, header.epoch_base, header.epoch_first) = (2, 5, 10);
        (header.slot, header.seg_seq, header.lane) = (2, 2, 1);
        (header.prev_group_seq, header.prev_group_crc) = (0, 0);
        header.durable_seq = 5;
    })
}

/// Returns the sequence numbers of the accepted groups, and the full result.
fn validated(groups: &[Candidate], covered: u64) -> (Vec<u64>, Validation) {
    let validation = validate(groups.to_vec(), covered, 0, Faults::default());
    let accepted = validation.accepted.iter().map(|group| group.header.group_seq);
    (accepted.collect(), validation)
}

/// Checks the accepted groups, and the numbers of torn, stale and missing ones.
fn check(groups: &[Candidate], covered: u64, expected: &[u64], counts: (u64, u64, u64)) {
    let (accepted, validation) = validated(groups, covered);
    assert_eq!(accepted, expected);
    assert_eq!((validation.torn, validation.stale, validation.missing), counts);
}

#[test]
fn intact_groups_are_valid_in_the_order_of_writing() {
    check(&[], 7, &[], (0, 0, 0));
    check(&[group(2), group(3), group(1)], 0, &[1, 2, 3], (0, 0, 0));
    check(&[group(2), group(3), group(1)], 2, &[1, 2, 3], (0, 0, 0));
    assert_eq!(validated(&[], 7).1.last_seq, 7);
    assert_eq!(validated(&[group(1)], 7).1.last_seq, 7);
    assert_eq!(validated(&[group(1), group(2)], 1).1.last_seq, 2);
}

#[test]
fn groups_after_a_gap_in_the_last_commit_are_torn() {
    let unflushed = |seq| with(seq, |header| header.durable_seq = 2);
    let groups = [group(1), group(2), unflushed(3), unflushed(5), unflushed(6)];
    let free = |groups: &[Candidate]| -> Vec<Candidate> {
        let named = |group: &Candidate| with_prev(*group, 2);
        groups
            .iter()
            .map(|group| if group.header.group_seq > 2 { named(group) } else { *group })
            .collect()
    };
    check(&free(&groups), 0, &[1, 2, 3], (2, 0, 0));
    check(&free(&groups[1..]), 1, &[2, 3], (2, 0, 0));
}

/// Moves the group to a separate lane, in which its predecessor is `prev`.
fn with_prev(mut group: Candidate, prev: u64) -> Candidate {
    group.header.lane = 2;
    (group.header.prev_group_seq, group.header.prev_group_crc) = (prev, 0);
    group
}

#[test]
fn a_gap_in_flushed_groups_is_damage_and_later_groups_are_valid() {
    check(&[group(1), group(4), group(5)], 0, &[1, 4, 5], (0, 0, 2));
    check(&[group(4), group(5)], 0, &[4, 5], (0, 0, 3));
    check(&[group(5)], 3, &[5], (0, 0, 1));
}

#[test]
fn a_partly_flushed_gap_is_damage_and_then_a_torn_tail() {
    // 3 and 4 are missing. 3 was flushed but 4 was not, and 5 shared a commit with 4.
    let last = with_prev(with(5, |header| header.durable_seq = 3), 0);
    check(&[group(1), group(2), last], 0, &[1, 2], (1, 0, 1));
}

#[test]
fn flushed_groups_after_the_last_one_found_count_as_missing() {
    // The only remaining evidence that 5 was flushed is another group's `durable_seq`.
    let knows = with(2, |header| header.durable_seq = 5);
    check(&[group(1), knows], 0, &[1, 2], (0, 0, 3));
    check(&[], 5, &[], (0, 0, 0));
}

#[test]
fn groups_that_a_later_epoch_invalidated_are_dropped() {
    let first: Vec<Candidate> = (1..=7).map(group).collect();
    let groups = [&first[..], &[later(10), later(11)]].concat();
    let groups: Vec<Candidate> = groups
        .iter()
        .map(|group| if group.header.group_seq == 11 { chained(*group, 10) } else { *group })
        .collect();
    check(&groups, 0, &[1, 2, 3, 4, 5, 10, 11], (0, 2, 0));
}

fn chained(mut group: Candidate, prev: u64) -> Candidate {
    (group.header.prev_group_seq, group.header.prev_group_crc) = (prev, prev as u32);
    group
}

#[test]
fn a_gap_is_damage_within_an_epoch_but_not_between_epochs() {
    let flushed = |mut group: Candidate| {
        group.header.durable_seq = 10;
        chained(group, 10)
    };
    let whole = [group(1), group(2), group(3), group(4), group(5), later(10), flushed(later(11))];
    check(&whole, 0, &[1, 2, 3, 4, 5, 10, 11], (0, 0, 0));
    let gap = [group(1), group(2), group(3), later(10), flushed(later(11))];
    // Recovery cannot tell how many of groups 4 to 9 existed.
    check(&gap, 0, &[1, 2, 3, 10, 11], (0, 0, 6));
}

#[test]
fn a_group_that_its_successor_does_not_point_to_is_dropped() {
    let other = with(2, |header| header.crc = 99);
    check(&[group(1), other, group(3)], 0, &[1, 3], (0, 1, 0));
    let skips = chained(group(3), 1);
    check(&[group(1), group(2), skips], 0, &[1, 3], (0, 1, 0));
}

#[test]
fn a_damaged_group_was_acknowledged_if_it_was_flushed_and_never_invalidated() {
    let flushed = |mut group: Candidate| {
        group.header.durable_seq = 10;
        group
    };
    let validation = validated(&[group(1), group(2), group(4), flushed(later(11))], 0).1;
    let was = |group: Candidate| validation.was_acknowledged(&group.header);
    assert!(was(group(3)) && was(group(5)) && was(later(10)));
    assert!(!was(group(6)), "given up when the second epoch began");
    assert!(!was(later(12)), "not flushed");
}

#[test]
fn a_misdirected_group_is_dropped() {
    for (found, expected) in [
        (&[1, 2, 4, 5, 3][..], &[1, 2, 4, 5][..]),
        (&[3, 4, 1, 5], &[3, 4, 5]),
        // Group 9 was written too early in the slot.
        (&[1, 9, 4, 5, 6], &[1, 4, 5, 6]),
        (&[9, 1, 2], &[1, 2]),
        (&[1, 2, 3], &[1, 2, 3]),
        (&[], &[]),
    ] {
        let groups: Vec<Candidate> = found.iter().map(|&seq| group(seq)).collect();
        let counts: Vec<u64> = in_write_order(&groups).iter().map(|g| g.header.group_seq).collect();
        assert_eq!(counts, expected, "{found:?}");
    }
}

#[test]
fn a_damaged_region_is_divided_by_the_age_of_its_groups() {
    let visited = Visited { damaged: (1..=5).map(group).collect(), ..Visited::default() };
    let (begin, middle, end) = (2 * 4096, 3 * 4096, 4 * 4096);
    let split = |later, covered| salvage::split_by_age(&visited, (begin, end), later, covered);
    let older = Some(false);
    assert_eq!(split(None, 1), [(begin, end, None)], "the only older one stands before it");
    assert_eq!(split(None, 2), [(begin, middle, older), (middle, end, None)]);
    assert_eq!(split(None, 9), [(begin, middle, older), (middle, end, older)]);
    assert_eq!(split(Some(true), 9), [(begin, end, Some(true))], "it is known");
}
