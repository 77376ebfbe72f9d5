//! Holds: retention spares unsent records, and a full log deletes them last.

use super::*;
use crate::store::index::space::SlotState;
use alloc::collections::BTreeMap;

const RECORD_BYTES: usize = 2_000;
const UNLIMITED: Retention = Retention { yields_to_pressure: true, ..Retention::FOREVER };

fn add(world: &mut World, number: u32, retention: Retention, holds: &[Hold]) -> PartitionNumber {
    let number = PartitionNumber(number);
    world.log.set_partition(number, Policy::new(retention, Cleanup::DELETE));
    world.log.set_holds(number, holds.to_vec());
    number
}

fn unsent(from: i64, priority: i32) -> Hold {
    Hold { from: Offset(from), rank: Rank::Unsent(priority) }
}

fn fill(world: &mut World, number: PartitionNumber, batches: usize) {
    (0..batches).for_each(|_| world.write(number, &[&"h".repeat(RECORD_BYTES)]));
}

fn start(world: &World, number: PartitionNumber) -> i64 {
    world.log.partition(number).unwrap().log_start.0
}

fn pass(world: &mut World, ms: u64) {
    world.now = world.now.plus_ms(ms);
    world.log.expire(world.now, None);
    world.run();
}

#[test]
fn retention_stops_at_the_lowest_hold_but_a_trim_does_not() {
    for retention in [Retention { ms: 1_000, ..UNLIMITED }, Retention { bytes: 1, ..UNLIMITED }] {
        let mut world = World::new();
        let a = add(&mut world, 1, retention, &[unsent(70, 9), unsent(40, -9)]);
        fill(&mut world, a, 200);
        (0..2).for_each(|_| pass(&mut world, 5_000));
        assert_eq!(start(&world, a), 40);
        world.log.trim(world.now, a, Offset(50));
        pass(&mut world, 5_000);
        assert_eq!(start(&world, a), 50);
        world.log.set_holds(a, vec![unsent(70, 9)]);
        pass(&mut world, 5_000);
        assert_eq!(start(&world, a), 70);
        world.log.set_holds(a, Vec::new());
        pass(&mut world, 5_000);
        assert!(start(&world, a) >= 199);
    }
}

#[test]
fn a_few_unsent_records_in_every_slot_outlive_the_sent_ones_around_them() {
    for slots in [14, SLOTS] {
        let mut world = World::shaped(SLOT_BYTES, slots, 64 << 10, 0);
        let alarms = add(&mut world, 1, UNLIMITED, &[unsent(0, -100)]);
        let bulk = add(&mut world, 2, UNLIMITED, &[]);
        for _ in 0..400 {
            world.write(alarms, &["alarm"]);
            fill(&mut world, bulk, 12);
        }
        assert!(start(&world, bulk) > 0);
        assert_eq!(world.values(alarms, 0).len(), 400);
    }
}

#[test]
fn a_full_log_waits_for_the_first_report_but_not_forever() {
    let mut world = World::new();
    let unknown = [Hold { from: Offset::ZERO, rank: Rank::Unknown }];
    let (old, new) =
        (add(&mut world, 1, UNLIMITED, &unknown), add(&mut world, 2, UNLIMITED, &unknown));
    let fill_up = |world: &mut World| {
        while world.append(new, &[&"h".repeat(RECORD_BYTES)]).is_ok() {
            world.run();
        }
        world.run();
    };
    fill(&mut world, old, 50);
    fill_up(&mut world);
    assert_eq!((start(&world, old), start(&world, new)), (0, 0));
    world.log.set_holds(old, vec![unsent(0, 0)]);
    world.log.set_holds(new, Vec::new());
    world.run();
    fill(&mut world, new, 100);
    assert!(start(&world, old) == 0 && start(&world, new) > 0);

    pass(&mut world, 60_000);
    world.log.set_holds(new, unknown.to_vec());
    fill_up(&mut world);
    assert_eq!(start(&world, old), 0);
    pass(&mut world, 60_000);
    fill(&mut world, new, 100);
}

#[test]
fn the_outlook_predicts_the_first_loss() {
    let mut world = World::new();
    let (sent, held) =
        (add(&mut world, 1, UNLIMITED, &[]), add(&mut world, 2, UNLIMITED, &[unsent(0, 0)]));
    let outlook =
        |world: &World| world.log.outlook(&BTreeMap::from([(held, Offset::ZERO)]), Rank::Unsent(0));
    fill(&mut world, sent, 2_000);
    assert!(!outlook(&world).is_at_risk);
    fill(&mut world, held, 800);
    let early = outlook(&world);
    let predicted = 800 + early.room_bytes * 800 / early.kept_bytes;
    while start(&world, held) == 0 {
        fill(&mut world, held, 1);
    }
    let actual = world.end(held).0 as u64;
    assert!(predicted.abs_diff(actual) < actual / 5, "{predicted} for {actual}");
    assert_eq!(outlook(&world).room_bytes, 0);
}

#[test]
fn the_outlook_of_a_route_without_holds_follows_retention() {
    let mut world = World::new();
    let a = add(&mut world, 1, Retention { ms: 100_000, ..UNLIMITED }, &[]);
    fill(&mut world, a, 5);
    pass(&mut world, 0);
    pass(&mut world, 30_000);
    let outlook = world.log.outlook(&BTreeMap::from([(a, Offset(2))]), Rank::Unheld);
    assert_eq!((outlook.waiting_ms, outlook.expires_in_ms), (30_000, Some(70_000)));
}

/// Random partitions, routes and progress. Every append must succeed, and a record may be deleted
/// only when records of a lower rank are left in the open slots at most.
#[test]
fn a_full_log_deletes_records_in_order_of_rank() {
    let mut held_losses = 0;
    for seed in weir_protocol::rng::seeds().take(200) {
        let mut rng = Rng::new(seed);
        let mut world = World::shaped(SLOT_BYTES, 24 + rng.below(24) as u32, 64 << 10, 0);
        let mut all: Vec<(PartitionNumber, Vec<Hold>)> = Vec::new();
        for number in 1..3 + rng.below(4) as u32 {
            let holds: Vec<Hold> =
                (0..rng.below(3)).map(|_| unsent(0, rng.below(3) as i32 - 1)).collect();
            let ms = [-1, 3_600_000][rng.below(2) as usize];
            all.push((add(&mut world, number, Retention { ms, ..UNLIMITED }, &holds), holds));
        }
        for _ in 0..2_000 {
            let index = rng.below(all.len() as u64) as usize;
            let (number, holds) = &mut all[index];
            let number = *number;
            if let Some(hold) = holds.last_mut().filter(|_| rng.below(400) == 0) {
                hold.from =
                    hold.from.plus(rng.below((world.end(number).0 - hold.from.0) as u64) as i64);
                world.log.set_holds(number, holds.clone());
            }
            let before: Vec<i64> = all.iter().map(|(number, _)| start(&world, *number)).collect();
            let space = world.log.store.space();
            let open = space.iter().filter(|(_, slot)| slot.state == SlotState::Open);
            let unsealed = open.map(|(_, slot)| slot.seg_seq).collect::<Vec<u64>>();
            let unused = space.next_seg_seq;
            world.write(number, &[&"h".repeat(500 + rng.below(3_000) as usize)]);
            held_losses +=
                check_order(&world, &before, |seq| seq < unused && !unsealed.contains(&seq));
        }
    }
    assert!(held_losses > 0);
}

/// `was_sealed` tells by its `seg_seq` whether a slot was sealed before the records were deleted.
/// Returns the number of partitions that have lost held records.
fn check_order(world: &World, before: &[i64], was_sealed: impl Fn(u64) -> bool) -> usize {
    let store = &world.log.store;
    let partitions = store.partitions().iter().filter(|(number, _)| !number.is_reserved());
    let partitions: Vec<_> = partitions.map(|(_, partition)| partition).collect();
    let trimmed = partitions.iter().zip(before).filter(|(it, before)| it.log_start.0 > **before);
    let lost: Vec<Rank> = trimmed.map(|(it, _)| it.rank_at(it.log_start.plus(-1))).collect();
    for partition in &partitions {
        let Some(index) = partition.run_at(partition.log_start) else { continue };
        let is_sealed = was_sealed(store.space().slot(partition.runs.at(index).slot).seg_seq);
        if is_sealed && partition.log_start < partition.log_end {
            let kept = partition.rank_at(partition.log_start);
            assert!(lost.iter().all(|lost| *lost <= kept), "lost {lost:?}, kept {kept:?}");
        }
    }
    lost.iter().filter(|rank| **rank > Rank::Unheld).count()
}
