//! Retention, trimming, the disk budget, and searches by timestamp.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::store::layout::frame::Kind;

fn fill(world: &mut World, a: PartitionNumber, batches: usize) {
    for _ in 0..batches {
        world.write(a, &[&"k".repeat(3000)]);
    }
}

fn start(world: &World, a: PartitionNumber) -> i64 {
    world.log.partition(a).unwrap().log_start.0
}

#[test]
fn a_trim_moves_the_log_start_frees_slots_and_survives_a_restart() {
    let mut world = World::with(u64::MAX, 0);
    let a = world.add(1, RetentionClass::Short);
    fill(&mut world, a, 100);
    let free = world.log.stats().slots_free;
    world.log.trim(world.now, a, Offset(90));
    world.run();
    world.checkpoint();
    assert!(world.log.stats().slots_free >= free + 4);
    for _ in 0..2 {
        assert_eq!((start(&world, a), world.end(a)), (90, Offset(100)));
        assert_eq!(world.fetch(spec(a, Offset(89))), Err(FetchError::OutOfRange));
        assert_eq!(world.values(a, 90).len(), 10);
        world.restart();
    }
}

#[test]
fn retention_by_bytes_keeps_about_that_many() {
    let mut world = World::with(128 << 10, 0);
    let a = PartitionNumber(1);
    let retention = Retention { ms: -1, bytes: 200_000, yields_to_pressure: false };
    world.log.set_partition(a, Policy::new(retention, Cleanup::DELETE));
    for _ in 0..10 {
        fill(&mut world, a, 40);
        world.log.expire(world.now, None);
        fill(&mut world, a, 1);
        let bytes = world.log.partition(a).unwrap().bytes;
        assert!(bytes < 200_000 + 64_000, "{bytes}");
    }
    assert!(world.log.partition(a).unwrap().bytes >= 200_000);
    assert!(world.events.iter().any(|event| matches!(event, Event::Trimmed { .. })));
}

#[test]
fn expiry_causes_no_commit_and_is_logged_with_the_next() {
    let mut world = World::with(u64::MAX, 0);
    let (a, other) = (PartitionNumber(1), world.add(2, RetentionClass::Long));
    let retention = Retention { ms: 50_000, bytes: -1, yields_to_pressure: false };
    let policy = Policy::new(retention, Cleanup::DELETE);
    // Expires half of the partition's records.
    let expire = |world: &mut World| {
        world.log.set_partition(a, policy);
        world.log.expire(world.now, None);
        fill(world, a, 50);
        let flushes = world.flushes;
        world.now = world.now.plus_ms(50_000);
        world.log.expire(world.now, None);
        world.run();
        assert_eq!(world.flushes, flushes);
        start(world, a)
    };
    world.log.set_partition(a, policy);
    fill(&mut world, a, 50);
    let kept = expire(&mut world);
    assert_eq!(kept, 50);
    assert_eq!(world.fetch(spec(a, Offset(kept - 1))), Err(FetchError::OutOfRange));
    world.restart();
    assert_eq!(start(&world, a), 0, "nothing on flash says so yet");
    // The log start joins another partition's commit in the meta lane, or its own partition's
    // group.
    for (number, lane) in [(other, RetentionClass::Meta), (a, policy.lane)] {
        world.add(other.0, RetentionClass::Long);
        let kept = expire(&mut world);
        let before = world.groups_with(Kind::LogStart).len();
        fill(&mut world, number, 1);
        let said = &world.groups_with(Kind::LogStart)[before..];
        assert!(matches!(said, [one] if one.header.lane == lane as u8), "{lane:?}: {said:?}");
        world.restart();
        assert_eq!(start(&world, a), kept, "{lane:?}");
        assert_eq!(world.values(a, kept).len() as i64, world.end(a).0 - kept);
    }
    // Without other writes, the log start is written once, after an hour.
    expire(&mut world);
    let flushes = world.flushes;
    for _ in 0..3 {
        world.now = world.now.plus_ms(3_600_000);
        world.log.expire(world.now, None);
        world.run();
    }
    assert_eq!(world.flushes, flushes + 1);
}

#[test]
fn a_full_log_rejects_user_data_only_and_expires_records_early() {
    let mut world = World::with(128 << 10, 0);
    let (a, meta) = (world.add(1, RetentionClass::Short), world.add(0, RetentionClass::Meta));
    let value = "f".repeat(3000);
    let refused = (0..3000).find(|_| {
        let refused = world.append(a, &[&value]).is_err();
        world.run();
        refused
    });
    assert!(refused.is_some_and(|count| count > 1000), "{refused:?}");
    assert_eq!(world.append(a, &[&value]), Err(AppendError::Full));
    assert_eq!(world.append(meta, &["offsets go on"]), Ok(()));
    world.run();
    world.restart();
    assert_eq!(world.values(meta, 0), ["offsets go on"]);

    let yields = Retention { yields_to_pressure: true, ..Retention::FOREVER };
    world.log.set_partition(a, Policy::new(yields, Cleanup::DELETE));
    world.log.expire(world.now, None);
    for _ in 0..20 {
        world.log.expire(world.now, None);
        world.run();
    }
    assert!(start(&world, a) > 0);
    assert!(start(&world, a) < world.end(a).0 / 2, "not more than needed");
    for _ in 0..500 {
        assert_eq!(world.append(a, &[&value]), Ok(()));
        world.run();
    }
}

#[test]
fn a_full_log_reclaims_space_without_new_writes() {
    let mut world = World::with(u64::MAX, 0);
    let a = PartitionNumber(1);
    let yields = Retention { yields_to_pressure: true, ..Retention::FOREVER };
    world.log.set_partition(a, Policy::new(yields, Cleanup::DELETE));
    // Everything is in flight together, as on a follower, so early expiry cannot intervene.
    let value = "f".repeat(3000);
    while world.append(a, &[&value]).is_ok() {}
    world.run();
    for _ in 0..20 {
        world.now = world.now.plus_ms(10_000);
        world.log.expire(world.now, None);
        world.run();
    }
    let stats = world.log.stats();
    assert!(stats.slots_free > stats.slots_refuse_below, "{} are free", stats.slots_free);
    assert_eq!(world.append(a, &[&value]), Ok(()));
    world.run();
}

#[test]
fn a_full_log_keeps_the_tail_of_a_partition_and_nothing_more() {
    for (slots, every) in [(14, 1), (14, 200), (64, 3), (64, 200)] {
        let mut world = World::shaped(SLOT_BYTES, slots, 64 << 10, 0);
        let yields = Retention { yields_to_pressure: true, ..Retention::FOREVER };
        let (queue, bulk) = (PartitionNumber(1), PartitionNumber(2));
        let policy = Policy::new(yields, Cleanup::DELETE);
        world.log.set_partition(queue, Policy { keeps_tail: true, ..policy });
        world.log.set_partition(bulk, policy);
        // Otherwise the larger partition would give way.
        world.log.set_holds(bulk, vec![Hold { from: Offset::ZERO, rank: Rank::Unsent(0) }]);
        let value = "t".repeat(1000);
        let log_records = i64::from(slots) * i64::from(SLOT_BYTES) / 1000;
        for number in 0..3 * log_records {
            let partition = if number % (every + 1) == 0 { queue } else { bulk };
            assert_eq!(world.append(partition, &[&value]), Ok(()), "{number} of {slots}, {every}");
            world.run();
        }
        // From here on, only the other partition grows.
        for _ in 0..2 * log_records {
            assert_eq!(world.append(bulk, &[&value]), Ok(()));
            world.run();
        }
        world.restart();
        let (kept, written) = (world.end(queue).0 - start(&world, queue), world.end(queue).0);
        assert!(kept >= written.min(log_records / 20), "{kept} of {written}: {slots}, {every}");
        assert!(kept <= log_records / 16 + i64::from(SLOT_BYTES) / 1000, "{kept}: {slots}");
    }
}

/// Each of the 14 slots holds records that never expire, and cleaning has only one slot to copy
/// them to.
#[test]
fn a_small_log_keeps_working_beside_records_that_never_expire() {
    for every in [2, 5, 10, 50] {
        let mut world = World::shaped(SLOT_BYTES, 14, 64 << 10, 0);
        let kept = world.add(1, RetentionClass::Long);
        let yields = Retention { yields_to_pressure: true, ..Retention::FOREVER };
        let others = [2, 3].map(PartitionNumber);
        for number in others {
            world.log.set_partition(number, Policy::new(yields, Cleanup::DELETE));
        }
        let value = "s".repeat(1500);
        let mut stays = 0;
        for number in 0..4000 {
            if number % every == 0 && stays < 100 {
                assert_eq!(world.append(kept, &[&value]), Ok(()), "{number}");
                stays += 1;
            }
            let partition = others[number % 2];
            assert_eq!(world.append(partition, &[&value]), Ok(()), "{number}, {every}");
            world.run();
        }
        assert_eq!(world.values(kept, 0).len(), stays);
        let left = others.map(|number| world.end(number).0 - start(&world, number));
        assert!(left.iter().all(|left| *left > 20), "each keeps a part: {left:?}");
    }
}

#[test]
fn a_timestamp_search_finds_the_first_record_that_is_not_older() {
    for (tail_cache_bytes, packed) in [(0, false), (0, true), (1 << 20, false), (1 << 20, true)] {
        let mut world = World::with(128 << 10, tail_cache_bytes);
        let a = world.add(1, RetentionClass::Short);
        for _ in 0..100 {
            let plain = batch(&["t", "t", &"t".repeat(2000)], world.end(a).0, None);
            let IoResult::Read(flipped) = flip::compress(&plain, Codec::Lz4) else { panic!() };
            world.append_batch(a, if packed { flipped } else { plain }).unwrap();
            world.run();
        }
        world.log.trim(world.now, a, Offset(10));
        world.run();
        for (timestamp, expected) in
            [(0, Some(10)), (10_000, Some(10)), (10_001, Some(11)), (298_500, Some(299))]
        {
            let found = world.search(a, timestamp).map(|hit| hit.offset.0);
            assert_eq!(found, expected, "{timestamp}");
        }
        assert_eq!(world.search(a, 299_001), None);
    }
}

#[test]
fn concurrent_searches_are_queued_and_all_complete() {
    let mut world = World::with(128 << 10, 0);
    let a = world.add(1, RetentionClass::Short);
    let plain = batch(&["t"; 50], 0, None);
    let IoResult::Read(flipped) = flip::compress(&plain, Codec::Zstd) else { panic!() };
    world.append_batch(a, flipped).unwrap();
    world.run();
    for at in 0..50 {
        let asked = world.log.find_timestamp(a, at * 1000).unwrap();
        assert!(matches!(asked, ReadOutcome::Later(_)));
    }
    world.run();
    let found = world.events.iter().filter_map(|event| match event {
        Event::Found { result: Ok(Some(hit)), .. } => Some(hit.offset.0),
        _ => None,
    });
    assert!(found.eq(0..50));
}

#[test]
fn a_removed_batch_is_not_served_and_searches_skip_its_hole() {
    // The hole is in the same slot as the batch that it replaces.
    let mut world = World::with(u64::MAX, 0);
    let a = world.add(1, RetentionClass::Compacted);
    for value in ["0", "1", "2", "3"] {
        world.append(a, &[value]).unwrap();
    }
    world.run();
    let hole = Replacement::Hole(Offset(1)..Offset(2));
    world.replace(a, vec![hole]);
    for _ in 0..2 {
        assert_eq!(world.values(a, 0), ["0", "2", "3"]);
        assert_eq!(world.search(a, 1).unwrap().offset, Offset(2));
        assert_eq!(world.search(a, 2_500).unwrap().offset, Offset(3));
        assert_eq!(world.log.stats().damaged_ranges, 0);
        world.restart();
    }
}

#[test]
fn a_log_that_fills_quickly_keeps_retention_bytes() {
    let mut world = World::with(64 << 10, 0);
    let a = world.add(1, RetentionClass::Long);
    let retention = Retention { bytes: 256 << 10, ..Retention::FOREVER };
    world.log.set_partition(a, Policy::new(retention, Cleanup::DELETE));
    let value = "r".repeat(3000);
    for number in 0..4000 {
        assert_eq!(world.append(a, &[&value]), Ok(()), "{number}");
        world.run();
        // Faster producers need space for the data that arrives before expired slots are freed.
        let stats = world.log.stats();
        assert!(stats.slots_free + 3 >= stats.slots / 2, "{number}: {}", stats.slots_free);
    }
    assert!(world.log.partition(a).unwrap().bytes >= 256 << 10);
}

#[test]
fn a_new_log_is_zeroed_for_small_commits_and_not_for_large_ones() {
    for (record_bytes, zeroed) in [(1_000, 0.5..20.0), (90_000, 0.0..0.1)] {
        let mut world = World::shaped(1 << 20, 16, 8 << 20, 32 << 10);
        let number = world.add(1, RetentionClass::Long);
        let before = world.log.stats();
        for _ in 0..80 {
            world.write(number, &["x".repeat(record_bytes).as_str()]);
        }
        let after = world.log.stats();
        let payload = (after.payload_bytes - before.payload_bytes) as f64;
        let ratio = (after.zeroed_bytes - before.zeroed_bytes) as f64 / payload;
        assert!(zeroed.contains(&ratio), "{ratio} with {record_bytes} bytes a commit");
    }
}

#[test]
fn write_amplification_covers_the_devices_lifetime() {
    let mut world = World::new();
    let a = world.add(1, RetentionClass::Short);
    let life = LifetimeCounters {
        written_bytes: 3 << 20,
        payload_bytes: 1 << 20,
        ..LifetimeCounters::default()
    };
    world.log.set_maintenance(world.now, MaintenanceSettings { life, ..Default::default() });
    fill(&mut world, a, 10);
    let Stats { written_bytes, payload_bytes, life, write_amplification, .. } = world.log.stats();
    assert!(written_bytes > payload_bytes && payload_bytes > 30_000);
    assert_eq!(life.payload_bytes, (1 << 20) + payload_bytes);
    let whole = ((3 << 20) + written_bytes) as f64 / life.payload_bytes as f64;
    assert_eq!(write_amplification, whole);
}
