//! Tests that restored records are put back durably, and that a failed read leads to the exact
//! range of lost offsets.
#![allow(clippy::unwrap_used)]

use super::damage::{filled, find, read_all};
use super::*;
use weir_protocol::types::Nanos;

/// Reads the batch at an offset.
fn batch_at(world: &mut World, a: PartitionNumber, offset: i64) -> Bytes {
    world.fetch(spec(a, Offset(offset))).unwrap().remove(0)
}

/// Flips a bit of the value with this number, and fetches it so that the log notices.
fn corrupt(world: &mut World, a: PartitionNumber, number: usize) {
    let at = find(world, number);
    world.flash[at + 300] ^= 4;
    let met = world.fetch(spec(a, Offset(number as i64)));
    assert!(matches!(met, Err(FetchError::Damaged { .. })), "{met:?}");
}

fn probe(world: &mut World, a: PartitionNumber) {
    world.events.clear();
    world.log.probe(a);
    world.run();
    let said = |event: &&Event| matches!(event, Event::Probed { partition } if *partition == a);
    assert_eq!(world.events.iter().filter(said).count(), 1);
}

fn damaged(world: &World, a: PartitionNumber) -> Vec<(i64, i64)> {
    let view = world.log.partition(a).unwrap();
    assert!(view.suspect.is_none());
    view.damaged.iter().map(|(from, until)| (from.0, until.0)).collect()
}

#[test]
fn a_probe_finds_exactly_the_lost_batches() {
    let (mut world, a) = filled(64 << 10);
    world.restart();
    corrupt(&mut world, a, 5);
    probe(&mut world, a);
    assert_eq!(damaged(&world, a), [(5, 6)]);
    // The probe also finds the damage that follows.
    corrupt(&mut world, a, 61);
    corrupt(&mut world, a, 60);
    probe(&mut world, a);
    assert_eq!(damaged(&world, a), [(5, 6), (60, 62)]);
}

#[test]
fn an_unreadable_block_costs_only_its_batch() {
    let (mut world, a) = filled(64 << 10);
    world.restart();
    let bad = find(&world, 30) as u64;
    world.intercept = Box::new(move |io| match io {
        // Spare the footer's read, which covers all of such a small slot.
        Io::Read { at, len, .. }
            if *len < SLOT_BYTES && *at <= bad && bad < at + u64::from(*len) =>
        {
            Some(IoResult::Failed)
        }
        _ => None,
    });
    assert_eq!(world.fetch(spec(a, Offset(30))), Err(FetchError::Device));
    probe(&mut world, a);
    assert_eq!(damaged(&world, a), [(30, 31)]);
    let numbers: Vec<usize> = (0..30).chain(31..120).collect();
    assert_eq!(read_all(&mut world, a), (numbers, vec![(30, 31)]));
}

#[test]
fn an_unreadable_slot_is_lost_entirely() {
    let (mut world, a) = filled(64 << 10);
    world.restart();
    let slot = find(&world, 30) as u64 / u64::from(SLOT_BYTES);
    world.intercept = Box::new(move |io| match io {
        Io::Read { at, .. } if at / u64::from(SLOT_BYTES) == slot => Some(IoResult::Failed),
        _ => None,
    });
    assert!(world.fetch(spec(a, Offset(30))).is_err());
    probe(&mut world, a);
    let lost = damaged(&world, a);
    assert!(matches!(lost[..], [(from, until)] if from <= 30 && until > 31), "{lost:?}");
    assert_eq!(read_all(&mut world, a).1, lost);
}

#[test]
fn a_temporary_read_error_loses_nothing() {
    let (mut world, a) = filled(64 << 10);
    world.restart();
    world.intercept = Box::new(|io| matches!(io, Io::Read { .. }).then_some(IoResult::Failed));
    assert!(world.fetch(spec(a, Offset(30))).is_err());
    world.intercept = Box::new(|_| None);
    assert!(world.log.partition(a).unwrap().is_damaged);
    probe(&mut world, a);
    assert!(!world.log.partition(a).unwrap().is_damaged);
    assert_eq!(read_all(&mut world, a).0.len(), 120);
}

#[test]
fn restored_batches_stay_after_any_recovery() {
    for checkpoint_bytes in [64 << 10, 100 << 20] {
        let (mut world, a) = filled(checkpoint_bytes);
        let whole: Vec<Bytes> = [5, 60].map(|number| batch_at(&mut world, a, number)).into();
        let before = world.log.partition(a).unwrap().bytes;
        world.restart();
        for (number, batch) in [(5, &whole[0]), (60, &whole[1])] {
            corrupt(&mut world, a, number as usize);
            probe(&mut world, a);
            assert_eq!(damaged(&world, a), [(number, number + 1)]);
            let replacement = Replacement::Batch(batch.clone());
            world.log.replace(world.now, a, Vec::from([replacement])).unwrap();
            assert!(world.log.partition(a).unwrap().is_damaged, "not before it is durable");
            world.run();
            assert_eq!(damaged(&world, a), []);
        }
        for restart in [false, true, true] {
            if restart {
                world.restart();
            }
            let (there, lost) = read_all(&mut world, a);
            assert_eq!((there.len(), lost), (120, vec![]), "{checkpoint_bytes}");
            let view = world.log.partition(a).unwrap();
            assert!(!view.is_damaged && view.bytes.abs_diff(before) < 1_000);
        }
    }
}

#[test]
fn a_power_cut_before_a_restored_batch_is_durable_leaves_it_lost() {
    let (mut world, a) = filled(64 << 10);
    let whole = batch_at(&mut world, a, 5);
    world.restart();
    corrupt(&mut world, a, 5);
    probe(&mut world, a);
    // A checkpoint persists the quarantine.
    world.checkpoint();
    world.log.replace(world.now, a, Vec::from([Replacement::Batch(whole)])).unwrap();
    world.now = world.now + Nanos::from_ms(10);
    while let Some(io) = world.log.poll_io(world.now) {
        drop(io);
    }
    world.cut(&mut Rng::new(1));
    assert_eq!(damaged(&world, a), [(5, 6)]);
    assert_eq!(read_all(&mut world, a).1, [(5, 6)]);
}
