//! Tests that key compaction keeps the newest record for each key, even across power cuts.

use super::*;
use alloc::collections::BTreeMap;
use weir_protocol::types::WallTime;

const KEYS: u64 = 40;

/// The policy of a compacted partition. Rewritten batches use `codec`, if given.
fn compacted(codec: Option<Codec>) -> Policy {
    let compaction = Compaction {
        dirty_ratio_per_mille: 300,
        max_lag_ms: i64::MAX,
        min_lag_ms: 0,
        delete_retention_ms: 50_000,
        codec,
    };
    Policy::new(Retention::FOREVER, Cleanup { delete: false, compact: Some(compaction) })
}

/// Reads the entire partition. Returns the newest value of each key, and the number of records.
fn newest(world: &mut World, partition: PartitionNumber) -> (BTreeMap<u64, u64>, usize) {
    let (mut newest, mut read) = (BTreeMap::new(), 0);
    let view = world.log.partition(partition).unwrap();
    let (mut from, end) = (view.log_start, view.durable_end);
    while from < end {
        let batches = world.fetch(spec(partition, from)).unwrap();
        assert!(!batches.is_empty(), "there is something at {from} or behind");
        for batch in batches {
            let header = BatchHeader::parse(&batch).unwrap();
            assert!(header.last_offset() >= from);
            let plain = match header.codec() {
                Some(Codec::None) => batch,
                _ => match flip::unpack(&batch) {
                    IoResult::Read(batch) => batch,
                    other => panic!("{other:?}"),
                },
            };
            for record in weir_protocol::batch::records(&plain[61..], header.records_count) {
                let record = record.unwrap();
                let number = |bytes: &[u8]| u64::from_be_bytes(bytes[..8].try_into().unwrap());
                let key = number(record.key.unwrap());
                match record.value {
                    Some(value) => newest.insert(key, number(value)),
                    None => newest.remove(&key),
                };
                read += 1;
            }
            from = header.last_offset().plus(1);
        }
    }
    (newest, read)
}

/// Appends a batch and updates the model.
fn append(
    world: &mut World,
    rng: &mut Rng,
    partition: PartitionNumber,
    model: &mut BTreeMap<u64, u64>,
) {
    let mut builder = Builder::new();
    let mut after = model.clone();
    for _ in 0..=rng.below(3) {
        let (key, value) = (rng.below(KEYS), rng.below(u64::MAX));
        let mut padded = vec![7; 8 + rng.below(600) as usize];
        padded[..8].copy_from_slice(&value.to_be_bytes());
        let kept = rng.percent(80);
        match kept {
            true => after.insert(key, value),
            false => after.remove(&key),
        };
        let value = kept.then_some(&padded[..]);
        builder.push(1_000, Some(&key.to_be_bytes()), value, &[]);
    }
    let plain = builder.build(None);
    let batch = match rng.percent(50) {
        true => match flip::compress(&plain, Codec::Snappy) {
            IoResult::Read(batch) => batch,
            other => panic!("{other:?}"),
        },
        false => Bytes::from(plain),
    };
    if world.append_batch(partition, batch).is_ok() {
        *model = after;
    }
}

#[test]
fn a_compacted_partition_keeps_the_newest_record_of_each_key_and_little_else() {
    for codec in [None, Some(Codec::Lz4)] {
        let mut rng = Rng::new(5);
        let mut world = World::with(128 << 10, 16 << 10);
        let a = PartitionNumber(1);
        world.log.set_partition(a, compacted(codec));
        let mut model = BTreeMap::new();
        for round in 0..2_000i64 {
            append(&mut world, &mut rng, a, &mut model);
            world.run();
            if round % 50 == 0 {
                world.now = world.now.plus_ms(50_000);
                world.log.expire(world.now, Some(WallTime(round * 1_000)));
                world.run();
                assert_eq!(newest(&mut world, a).0, model, "round {round}");
            }
        }
        let (_, read) = newest(&mut world, a);
        assert!(read < 1_500, "{read} records are left of 4,000");
        assert!(world.log.stats().compaction.jobs > 5);
        let used = world.log.stats().slots - world.log.stats().slots_free;
        assert!(used < SLOTS / 3, "{used} slots hold what fits one");
        world.restart();
        assert_eq!(newest(&mut world, a).0, model, "after a restart");
    }
}

#[test]
fn batches_that_could_not_be_decompressed_for_lack_of_memory_are_compacted_later() {
    let mut rng = Rng::new(5);
    let mut world = World::with(128 << 10, 0);
    let a = PartitionNumber(1);
    world.log.set_partition(a, compacted(None));
    let mut model = BTreeMap::new();
    (0..200).for_each(|_| append(&mut world, &mut rng, a, &mut model));
    world.run();
    let mut compact = |is_short: bool| {
        let fails = move |io: &Io| is_short && matches!(io, Io::Unpack { .. });
        world.intercept = Box::new(move |io| fails(io).then_some(IoResult::NoMemory));
        world.now = world.now.plus_ms(1_000);
        world.log.expire(world.now, Some(WallTime(1_000)));
        world.run();
        (world.log.stats().compaction.jobs, newest(&mut world, a))
    };
    assert_eq!(compact(true).0, 0);
    let (jobs, (found, records)) = compact(false);
    assert_eq!((jobs, found), (1, model));
    assert!(records <= KEYS as usize + 3, "{records}");
}

#[test]
fn a_partition_without_anything_to_compact_is_skipped_until_it_grows() {
    let mut rng = Rng::new(5);
    let mut world = World::with(128 << 10, 0);
    let a = PartitionNumber(1);
    let mut policy = compacted(None);
    policy.cleanup.compact.as_mut().unwrap().max_lag_ms = 1;
    world.log.set_partition(a, policy);
    let mut model = BTreeMap::new();
    let expire = |world: &mut World, second: i64| {
        world.now = world.now.plus_ms(1_000);
        world.log.expire(world.now, Some(WallTime(second * 1_000)));
        world.run();
        world.log.stats().compaction.read_bytes
    };
    append(&mut world, &mut rng, a, &mut model);
    world.run();
    assert_eq!(expire(&mut world, 1), 0);
    let read = expire(&mut world, 2);
    assert!(read > 0, "the last batch has waited for its time");
    assert_eq!(expire(&mut world, 3), read);
    append(&mut world, &mut rng, a, &mut model);
    world.run();
    assert!(expire(&mut world, 4) > read);
}

#[test]
fn deleting_a_partition_that_is_being_compacted_does_not_block_others() {
    for steps in (0..40).step_by(3) {
        let mut rng = Rng::new(5);
        let mut world = World::with(128 << 10, 0);
        let [a, b] = [1, 2].map(PartitionNumber);
        let mut model = BTreeMap::new();
        for number in [a, b] {
            world.log.set_partition(number, compacted(None));
            for _ in 0..300 {
                append(&mut world, &mut rng, number, &mut model);
                world.run();
            }
        }
        world.log.expire(world.now, Some(WallTime(1_000)));
        for _ in 0..steps {
            match world.log.poll_io(world.now) {
                Some(io) => world.perform(io),
                None => world.now = world.log.deadline().unwrap_or(world.now).max(world.now),
            }
        }
        world.log.drop_partitions(world.now, &[a]);
        world.run();
        world.log.expire(world.now, Some(WallTime(2_000)));
        world.run();
        let view = world.log.partition(b).unwrap();
        assert!(view.bytes < 60_000, "{steps} steps: {} bytes are left", view.bytes);
    }
}

#[test]
fn compaction_starts_after_a_change_of_policy_and_after_appends() {
    let mut rng = Rng::new(6);
    let mut world = World::with(128 << 10, 0);
    let a = world.add(1, RetentionClass::Long);
    world.log.expire(world.now, Some(WallTime(1_000)));
    let mut model = BTreeMap::new();
    for _ in 0..500 {
        append(&mut world, &mut rng, a, &mut model);
        world.run();
    }
    assert_eq!(world.log.stats().compaction.jobs, 0);
    world.log.set_partition(a, compacted(None));
    world.run();
    assert_eq!(world.log.stats().compaction.jobs, 1);
    for _ in 0..4_000 {
        append(&mut world, &mut rng, a, &mut model);
        world.run();
    }
    assert!(world.log.stats().compaction.jobs > 1);
    assert_eq!(newest(&mut world, a).0, model);
}

#[test]
fn after_recovery_removed_records_do_not_count_for_retention() {
    let mut world = World::with(1 << 20, 0);
    let a = world.add(1, RetentionClass::Short);
    for _ in 0..4 {
        world.append(a, &[&"x".repeat(9_000)]).unwrap();
    }
    world.run();
    let hole = Replacement::Hole(Offset(0)..Offset(3));
    world.replace(a, vec![hole]);
    for _ in 0..2 {
        let bytes = world.log.partition(a).unwrap().bytes;
        assert!((9_000..10_000).contains(&bytes), "{bytes}");
        world.restart();
    }
}
