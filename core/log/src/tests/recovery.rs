//! Tests that recovery finds the newest intact checkpoint or works without one, tolerates failed
//! reads, and reports failed writes.
#![allow(clippy::unwrap_used)]

use super::damage::{filled, read_all};
use super::*;
use crate::store::index::image::{self as format, PartPosition};
use crate::store::index::space::SlotState;
use crate::store::layout::BLOCK;
use crate::store::layout::footer::SlotIndex;
use crate::store::layout::frame::{FRAME_HEADER_BYTES, FrameHeader, Kind};
use crate::store::layout::group::{GROUP_HEADER_BYTES, SlotPosition};
use crate::store::layout::slot::SlotHeader;
use crate::store::recovery::accept::Candidate;
use alloc::collections::BTreeSet;
use alloc::format;

const WIDE: u32 = 2000;

/// A log with enough single-record partitions that a checkpoint needs several parts. It has two
/// checkpoints and one later record.
fn wide() -> World {
    let mut world = World::with(u64::MAX, 0);
    for number in 1..=WIDE {
        let partition = world.add(number, RetentionClass::Short);
        world.append(partition, &["first"]).unwrap();
        if number % 50 == 0 {
            world.run();
        }
    }
    world.checkpoint();
    for value in ["second", "third"] {
        world.append(PartitionNumber(WIDE), &[value]).unwrap();
        world.checkpoint();
    }
    world.write(PartitionNumber(1), &["last"]);
    world
}

/// Restarts and checks that all data of [`wide`] exists. Returns the last group covered by the
/// checkpoint that recovery used.
fn start_wide(world: &mut World, what: &str) -> u64 {
    world.restart();
    for number in 2..WIDE {
        assert_eq!(world.end(PartitionNumber(number)), Offset(1), "{what}");
    }
    assert_eq!(world.values(PartitionNumber(77), 0), ["first"], "{what}");
    assert_eq!(world.values(PartitionNumber(1), 0), ["first", "last"], "{what}");
    assert_eq!(world.values(PartitionNumber(WIDE), 0), ["first", "second", "third"], "{what}");
    assert_eq!(world.log.stats().damaged_ranges, 0, "{what}");
    world.log.store.checkpointed()
}

/// The groups that hold checkpoint roots, oldest first.
pub fn roots(world: &World) -> Vec<Candidate> {
    let is_root =
        |frame: &FrameHeader| frame.kind == Kind::Checkpoint && frame.partition == format::ROOT;
    let is_root = |group: &Candidate| world.frames(group).iter().any(|(frame, _)| is_root(frame));
    world.groups_with(Kind::Checkpoint).into_iter().filter(is_root).collect()
}

/// Rewrites the newest root with a different list of parts or a different end of the stream.
fn forge(world: &mut World, change: impl FnOnce(&mut Vec<PartPosition>, &mut Vec<u8>)) {
    let group = roots(world).pop().unwrap();
    let mut frames = world.frames(&group);
    let (as_of, mut parts, last) = format::parse_root(frames[0].1.clone()).unwrap();
    let mut last = last.to_vec();
    change(&mut parts, &mut last);
    frames[0].1 = format::root(as_of, &parts, &last);
    world.write_group(group, &frames);
}

#[test]
fn recovery_uses_the_checkpoint_before_a_damaged_one() {
    let mut world = wide();
    let whole = world.flash.clone();
    let stands_for: Vec<u64> = roots(&world)
        .iter()
        .map(|root| format::parse_root(world.frames(root)[0].1.clone()).unwrap().0)
        .collect();
    let [.., before, newest] = stands_for[..] else { panic!("{stands_for:?}") };
    assert_eq!(start_wide(&mut world, "whole"), newest);
    type Corruption = fn(&mut World);
    let harms: [(&str, Corruption); 9] = [
        ("a part that is damaged", |world| {
            let parts = world.groups_with(Kind::Checkpoint);
            let part = *parts.iter().rev().nth(1).unwrap();
            let at = world.position(part.header.slot, part.at) + 500;
            world.flash[at] ^= 1;
        }),
        ("a root that is damaged", |world| {
            let root = roots(world).pop().unwrap();
            world.corrupt(&root);
        }),
        ("a part in a slot that is not there", |world| {
            forge(world, |parts, _| parts[0].slot = SLOTS);
        }),
        ("a part beyond the end of its slot", |world| {
            forge(world, |parts, _| parts[0].bytes = SLOT_BYTES);
        }),
        ("a part beyond all slots", |world| forge(world, |parts, _| parts[0].at = u32::MAX)),
        ("a part less", |world| forge(world, |parts, _| parts.truncate(1))),
        ("another end", |world| forge(world, |_, last| last.push(0))),
        ("a root without a root", |world| {
            let root = roots(world).pop().unwrap();
            let mut frames = world.frames(&root);
            frames[0].0.partition = PartitionNumber(0);
            world.write_group(root, &frames);
        }),
        ("a root that ends too early", |world| {
            let root = roots(world).pop().unwrap();
            let mut frames = world.frames(&root);
            frames[0].1.truncate(7);
            world.write_group(root, &frames);
        }),
    ];
    for (what, corrupt) in harms {
        world.flash.clone_from(&whole);
        corrupt(&mut world);
        assert_eq!(start_wide(&mut world, what), before, "{what}");
    }
    for position in
        [SlotPosition { slot: SLOTS, at: 4096 }, SlotPosition { slot: 0, at: SLOT_BYTES }]
    {
        world.flash.clone_from(&whole);
        let last = world.groups().pop().unwrap();
        world.reseal(&last, |header| header.checkpoint = Some(position));
        assert_eq!(start_wide(&mut world, "a root nowhere"), newest);
    }
}

/// Recovery by footers forgets producers' sequences, so it is the last resort.
#[test]
fn the_checkpoint_before_the_newest_keeps_its_slot() {
    let mut world = World::with(u64::MAX, 0);
    let (kept, own) = (world.add(1, RetentionClass::Long), world.add(2, RetentionClass::Meta));
    let stamp = ProducerStamp { producer_id: 9, ..Default::default() };
    world.append_batch(kept, batch(&["first"], 0, Some(stamp))).unwrap();
    world.run();
    world.checkpoint();
    let before = roots(&world).pop().unwrap();
    // Fill the checkpoint's slot and a little more, and then trim all of it.
    for _ in 0..12 {
        world.write(own, &[&"t".repeat(12_000)]);
    }
    let end = world.end(own);
    world.log.trim(world.now, own, end);
    world.run();
    world.checkpoint();
    let newest = roots(&world).pop().unwrap();
    assert_ne!(newest.header.slot, before.header.slot);
    let slot = world.log.store.space().slot(before.header.slot);
    let needed_until = slot.last_seq.max(slot.moved_seq);
    assert!(slot.runs == 0 && needed_until <= world.log.store.checkpointed());
    assert_eq!(slot.state, SlotState::Sealed, "only the checkpoint in it keeps it");
    world.corrupt(&newest);
    world.restart();
    assert_eq!(world.log.partition(kept).unwrap().producers.len(), 1);
    assert_eq!(world.values(kept, 0), ["first"]);
}

/// Otherwise a crash loop that is cut after each checkpoint would never free the slots that
/// recovery leaves.
#[test]
fn recovery_begins_with_the_newest_checkpoint_in_any_slot() {
    let mut world = World::new();
    let partition = world.add(1, RetentionClass::Short);
    world.write(partition, &["first"]);
    for round in 0..3 * SLOTS {
        world.checkpoint();
        let newest = world.log.store.checkpointed();
        world.restart();
        assert_eq!(world.log.store.checkpointed(), newest, "round {round}");
        assert_eq!(world.values(partition, 0), ["first"]);
    }
}

#[test]
fn the_records_of_a_lost_slot_are_reported_without_a_checkpoint() {
    let (mut world, a) = filled(32 << 10);
    for root in roots(&world) {
        world.corrupt(&root);
    }
    let groups = world.groups();
    let slots: BTreeSet<u32> = groups
        .iter()
        .filter(|group| group.header.lane == 0)
        .map(|group| group.header.slot)
        .collect();
    let &slot = slots.iter().nth(slots.len() / 2).unwrap();
    let lost: Vec<i64> = groups
        .iter()
        .filter(|group| group.header.slot == slot)
        .flat_map(|group| world.frames(group))
        .map(|(frame, _)| frame.base_offset.0)
        .collect();
    let (first, last) = (lost[0], lost[lost.len() - 1]);
    assert!(first > 0 && last < 119, "it is a slot in the middle: {first} to {last}");
    let begin = world.position(slot, 0);
    world.flash[begin..begin + SLOT_BYTES as usize].fill(0xee);
    world.restart();
    let (there, damaged) = read_all(&mut world, a);
    assert_eq!(there.len(), 120 - lost.len());
    assert_eq!(damaged, [(first, last + 1)]);
    assert_eq!(world.log.partition(a).unwrap().log_start, Offset(0));
}

#[test]
fn footers_and_groups_may_be_longer_than_one_read() {
    let mut world = World::shaped(4 << 20, 12, u64::MAX, 0);
    let big = world.add(0, RetentionClass::Long);
    // The second group starts in the first read and ends after it.
    let values = [1_000, 1_500_000, 1_500_000].map(|len| "v".repeat(len));
    for value in &values {
        world.write(big, &[value]);
    }
    for number in 1..=6000 {
        let partition = world.add(number, RetentionClass::Short);
        world.append(partition, &["a record"]).unwrap();
    }
    world.run();
    for _ in 0..3 {
        world.restart();
        for number in 1..=6000 {
            assert_eq!(world.end(PartitionNumber(number)), Offset(1));
        }
        same(&world.values(big, 0), &values, "long groups");
        assert_eq!(world.values(PartitionNumber(6000), 0), ["a record"]);
        assert_eq!(world.log.stats().damaged_groups, 0);
    }
}

#[test]
fn a_damaged_slot_without_space_for_a_footer_is_scanned_again() {
    let mut world = World::shaped(1 << 20, 12, u64::MAX, 0);
    let a = world.add(1, RetentionClass::Short);
    for number in 0..12_000 {
        world.append(a, &[&format!("{number:05}")]).unwrap();
        if number % 30 == 29 {
            world.run();
        }
    }
    // The damage splits one extent into one for every other batch.
    let first = world.groups()[0].header.slot;
    let groups = world.groups().into_iter().filter(|group| group.header.slot == first);
    let groups: Vec<_> = groups.collect();
    let mut hit = 0;
    for group in &groups {
        let mut at = world.position(first, group.at) + GROUP_HEADER_BYTES;
        for (number, (header, body)) in world.frames(group).iter().enumerate() {
            at += FRAME_HEADER_BYTES + body.len();
            if number % 2 == 0 && header.kind == Kind::Batch {
                world.flash[at - 1] ^= 1;
                hit += 1;
            }
        }
    }
    assert!(hit > 3_000, "{hit}");
    let end = world.position(first, 1 << 20);
    world.flash[end - 1] ^= 1;
    let bad = world.flash[end - 100..end].to_vec();
    for start in 0..2 {
        world.restart();
        assert_eq!(world.flash[end - 100..end], bad, "no footer is written");
        let (there, damaged) = read_all(&mut world, a);
        let lost: i64 = damaged.iter().map(|(from, until)| until - from).sum();
        // Without a footer, readers still find the intact groups.
        assert_eq!(there.len() as i64 + lost, 12_000, "start {start}");
        assert!((12_000 - 3 * hit..=12_000 - hit).contains(&there.len()), "start {start}");
    }
}

#[test]
fn the_sequence_in_the_footer_of_a_torn_slot_is_not_reused() {
    let mut world = World::with(u64::MAX, 0);
    let a = world.add(1, RetentionClass::Short);
    world.write(a, &["a"]);
    // A power cut tore the second slot, recovery gave it an empty footer, and its next segment is
    // torn too.
    let (begin, end) = (world.position(1, 0), world.position(2, 0));
    world.flash.resize(world.flash.len().max(end), 0);
    let footer = SlotIndex::new(RetentionClass::Short as u8, 2).encode(&STORE, 1);
    world.flash[end - footer.len()..end].copy_from_slice(&footer);
    world.flash[begin..begin + 512].fill(0xee);
    for values in [&["a", "b"][..], &["a", "b", "c"]] {
        world.restart();
        world.write(a, &values[values.len() - 1..]);
        world.restart();
        assert_eq!(world.values(a, 0), values);
    }
}

#[test]
fn a_group_that_recovery_did_not_find_is_not_brought_back_by_the_next_torn_write() {
    let mut world = World::with(u64::MAX, 0);
    let a = world.add(1, RetentionClass::Short);
    world.write(a, &[&"too much to be carried to the next slot".repeat(500)]);
    // The next slot is free, and still has the header of an earlier segment.
    let stale = SlotHeader { lane: 0, slot: 1, boot_epoch: 1, seg_seq: 0, prev_seg_seq: 0 };
    world.keep(world.position(1, 0) as u64, &stale.encode(&STORE));
    let b = PartitionNumber(2);
    // Half of the group survives from the first write, and only the rest from the second.
    let (value, mut segments) = ("v".repeat(BLOCK as usize), Vec::new());
    for kept in [&[1][..], &[0, 2]] {
        world.add(b.0, RetentionClass::Long);
        world.append(b, &[&value]).unwrap();
        loop {
            match world.log.poll_io(world.now) {
                Some(Io::Flush { .. }) => break,
                Some(io) => world.perform(io),
                None => world.now = world.now.max(world.log.deadline().unwrap()),
            }
        }
        let header = world.read(world.position(1, 0) as u64, BLOCK);
        segments.push(SlotHeader::parse(&header, &STORE, 1).unwrap().seg_seq);
        for block in kept {
            let at = world.position(1, block * BLOCK) as u64;
            world.keep(at, &world.read(at, BLOCK));
        }
        world.restart();
        world.add(b.0, RetentionClass::Long);
        assert_eq!(world.end(b), Offset(0), "after blocks {kept:?}");
    }
    assert!(segments[0] < segments[1], "{segments:?}");
}

/// Records the reads that recovery issues.
fn reads_of_a_start(world: &mut World) -> Vec<(u64, u32)> {
    let seen = alloc::rc::Rc::new(core::cell::RefCell::new(Vec::new()));
    let note = seen.clone();
    world.intercept = Box::new(move |io| {
        if let Io::Read { at, len, .. } = io {
            note.borrow_mut().push((*at, *len));
        }
        None
    });
    world.restart();
    world.intercept = Box::new(|_| None);
    seen.take()
}

/// The fault injected into a read.
#[derive(Clone, Copy, Debug)]
enum Ends {
    /// The read fails, but each of its blocks can be read separately.
    Fails,
    /// Its first block cannot be read.
    Unreadable,
    /// The read returns only this many bytes.
    Early(usize),
}

#[test]
fn a_failed_or_short_read_during_recovery_costs_only_its_records() {
    let ways = [Ends::Fails, Ends::Unreadable, Ends::Early(300), Ends::Early(0)];
    for checkpoint_bytes in [u64::MAX, 32 << 10] {
        let (mut world, a) = filled(checkpoint_bytes);
        let whole = world.flash.clone();
        let mut reads = reads_of_a_start(&mut world);
        reads.dedup();
        for ((bad, bad_len), how) in reads.into_iter().flat_map(|read| ways.map(|how| (read, how)))
        {
            world.flash.clone_from(&whole);
            let begin = Bytes::copy_from_slice(&whole[bad as usize..][..300]);
            world.intercept = Box::new(move |io| {
                let Io::Read { at, len, .. } = io else { return None };
                let same = (*at, *len) == (bad, bad_len);
                let over = *at < bad + u64::from(crate::store::layout::BLOCK)
                    && *at + u64::from(*len) > bad;
                match how {
                    Ends::Fails if same => Some(IoResult::Failed),
                    Ends::Unreadable if over => Some(IoResult::Failed),
                    Ends::Early(bytes) if same => Some(IoResult::Read(begin.slice(..bytes))),
                    _ => None,
                }
            });
            world.restart();
            world.intercept = Box::new(|_| None);
            let (there, damaged) = read_all(&mut world, a);
            let lost: i64 = damaged.iter().map(|(from, until)| until - from).sum();
            let start = world.log.partition(a).unwrap().log_start.0;
            let end = world.end(a).0;
            let what =
                format!("{how:?}: read of {bad_len} at {bad}, {checkpoint_bytes}: {damaged:?}");
            assert_eq!(there.len() as i64 + lost, end - start, "{what}");
            let stats = world.log.stats();
            let said = stats.damaged_groups > 0 || stats.damaged_ranges > 0;
            assert!(there.len() == 120 || said, "silently {} of 120: {what}", there.len());
        }
    }
}

#[test]
fn recovery_that_cannot_write_fails_and_the_next_one_loses_nothing() {
    let (mut world, a) = filled(32 << 10);
    let whole = world.flash.clone();
    for refused in 0.. {
        world.flash.clone_from(&whole);
        // The superblock is rewritten as well.
        world.flash[..100].fill(0xee);
        let mut left = refused;
        world.intercept = Box::new(move |io| {
            if matches!(io, Io::Read { .. }) {
                return None;
            }
            left -= 1;
            (left == -1).then_some(IoResult::Failed)
        });
        world.reopen();
        world.intercept = Box::new(|_| None);
        let [Event::Refused(error)] = &world.events[..] else {
            assert!(matches!(world.events[0], Event::Ready) && refused >= 4, "{refused}");
            break;
        };
        assert_eq!(*error, OpenError::Device);
        world.restart();
        assert_eq!(read_all(&mut world, a).0.len(), 120);
    }
    for failing in 0..3 {
        let start = Start::Format { store: STORE, slot_bytes: SLOT_BYTES, slots: SLOTS };
        world.log = Log::open(settings(start, 0, 0, 0));
        world.events.clear();
        let mut left = failing;
        world.intercept = Box::new(move |_| {
            left -= 1;
            (left == -1).then_some(IoResult::Failed)
        });
        world.run();
        assert!(matches!(world.events[..], [Event::Refused(OpenError::Device)]), "{failing}");
    }
}
