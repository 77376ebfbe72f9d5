//! Tests that acknowledged records survive power cuts, restarts and failed writes.
#![allow(clippy::unwrap_used)]

use super::*;
use weir_protocol::batch::Sequence;

#[test]
fn appended_records_are_durable_after_one_write_and_one_flush() {
    let mut world = World::new();
    let (a, b) = (world.add(1, RetentionClass::Short), world.add(2, RetentionClass::Short));
    let flushes = world.flushes;
    for value in ["x", "y"] {
        world.append(a, &[value, "and more"]).unwrap();
        world.append(b, &[value]).unwrap();
    }
    assert_eq!(world.log.partition(a).unwrap().durable_end, Offset(0));
    world.run();
    assert_eq!(world.flushes, flushes + 1);
    assert_eq!(world.log.partition(a).unwrap().durable_end, Offset(4));
    assert_eq!(world.values(a, 0), ["x", "and more", "y", "and more"]);
    assert_eq!(world.values(a, 1), ["and more", "y", "and more"]);
    assert_eq!(world.values(b, 1), ["y"]);
    assert_eq!(world.reads, 0, "the tail is read from memory");
    let durable = world.events.iter().find_map(|event| match event {
        Event::Durable { partitions } => Some(partitions.clone()),
        _ => None,
    });
    assert_eq!(durable, Some(vec![a, b]));
}

#[test]
fn recovery_finds_all_durable_records() {
    let mut world = World::new();
    let (a, meta) = (world.add(1, RetentionClass::Short), world.add(0, RetentionClass::Meta));
    let mut written = Vec::new();
    for round in 0..300 {
        let value = alloc::format!("{round} {}", "x".repeat(round * 7 % 900));
        world.append(a, &[&value]).unwrap();
        written.push(value);
        if round % 3 == 0 {
            world.append(meta, &["meta"]).unwrap();
        }
        world.run();
    }
    assert!(world.log.stats().checkpoints > 0);
    for _ in 0..3 {
        world.restart();
        same(&world.values(a, 0), &written, "restart");
        assert_eq!(world.values(meta, 0).len(), 100);
        assert_eq!(world.log.epoch_end(a, LeaderEpoch(7)), Some((LeaderEpoch(3), Offset(300))));
        assert_eq!(world.log.stats().damaged_groups, 0);
    }
}

#[test]
fn a_failed_write_moves_to_another_slot_and_a_second_in_a_row_fences() {
    let mut world = World::new();
    let a = world.add(1, RetentionClass::Short);
    world.write(a, &["before"]);
    for failing in 1..=2 {
        world.failing = failing;
        world.write(a, &["during"]);
        world.write(a, &["after"]);
    }
    let expected = ["before", "during", "after", "during", "after"];
    assert_eq!(world.values(a, 0), expected);
    assert!(world.events.iter().any(|event| matches!(event, Event::WriteFailed)));
    world.restart();
    assert_eq!(world.values(a, 0), expected);
    assert_eq!(world.log.stats().damaged_groups, 0);

    world.append(a, &["never acknowledged"]).unwrap();
    world.failing = 10;
    world.run();
    assert!(world.events.iter().any(|event| matches!(event, Event::Fenced)));
    assert_eq!(world.append(a, &["refused"]), Err(AppendError::Fenced));
    assert_eq!(world.values(a, 0), expected, "reads go on");
}

#[test]
fn an_idempotent_producers_sequence_survives_a_restart() {
    let mut world = World::with(32 << 10, 0);
    let a = world.add(1, RetentionClass::Short);
    for sequence in 0..200 {
        let stamp = ProducerStamp { producer_id: 9, base_sequence: sequence, ..Default::default() };
        let batch = batch(&[&"x".repeat(500)], 0, Some(stamp));
        world.append_batch(a, batch.clone()).unwrap();
        world.run();
        if sequence % 37 == 0 {
            world.restart();
            let header = BatchHeader::parse(&batch).unwrap();
            let base_offset = Offset(i64::from(sequence));
            let view = world.log.partition(a).unwrap();
            assert_eq!(view.producers.check(&header), Ok(Sequence::Duplicate { base_offset }));
        }
    }
}
