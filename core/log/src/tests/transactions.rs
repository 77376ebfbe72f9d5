//! Tests that open and aborted transactions are recovered after every restart, with or without a
//! checkpoint.
#![allow(clippy::unwrap_used)]

use super::recovery::roots;
use super::*;
use weir_protocol::batch::{Marker, marker_batch};

type Known = (Offset, Vec<(i64, Offset, Offset)>);

/// The last stable offset, and the aborted transactions.
fn known(world: &World, number: PartitionNumber) -> Known {
    let view = world.log.partition(number).unwrap();
    let transactions = view.producers.transactions();
    assert_eq!(transactions.to_read(), None);
    let aborted = transactions.aborted(Offset::ZERO..view.log_end);
    let aborted = aborted.map(|one| (one.producer_id, one.first, one.marker));
    (view.last_stable_offset(view.log_end), aborted.collect())
}

/// Producers send and end transactions at random.
fn transact(world: &mut World, rng: &mut Rng, number: PartitionNumber, sequences: &mut [i32; 4]) {
    for _ in 0..60 {
        let producer = rng.below(4) as usize;
        let mut stamp = ProducerStamp {
            producer_id: producer as i64,
            producer_epoch: 0,
            base_sequence: -1,
            transactional: true,
        };
        let batch = match rng.percent(40) {
            true => {
                let marker = Marker { committed: rng.percent(50), coordinator_epoch: 0 };
                Bytes::from(marker_batch(stamp, marker, 0))
            }
            false => {
                stamp.base_sequence = sequences[producer];
                sequences[producer] += 1;
                batch(&[&"v".repeat(2_000)], world.end(number).0, Some(stamp))
            }
        };
        world.append_batch(number, batch).unwrap();
        if rng.percent(50) {
            world.run();
        }
    }
    world.run();
}

#[test]
fn transaction_state_survives_every_kind_of_recovery() {
    for seed in 0..8 {
        let mut rng = Rng::new(seed);
        let mut world = World::with(u64::MAX, 0);
        let (number, mut sequences) = (world.add(1, RetentionClass::Short), [0; 4]);
        for round in 0..4 {
            transact(&mut world, &mut rng, number, &mut sequences);
            let truth = known(&world, number);
            assert!(!truth.1.is_empty());
            if rng.percent(50) {
                world.checkpoint();
            }
            world.restart();
            assert_eq!(known(&world, number), truth, "seed {seed} round {round}");
            // With every checkpoint lost, footers alone cannot restore transaction state.
            for root in roots(&world) {
                world.corrupt(&root);
            }
            world.restart();
            assert_eq!(known(&world, number), truth, "seed {seed} round {round}, by footers");
        }
    }
}
