//! A full log reports a history that shrinks, and not one that wraps steadily.

use super::*;
use alloc::collections::BTreeSet;

const METER: PartitionNumber = PartitionNumber(1);
const DOOR: PartitionNumber = PartitionNumber(2);
const CAMERA: PartitionNumber = PartitionNumber(3);

/// Writes so many records of each topic every hour. Returns the topics that shrank, and the causes.
fn live(world: &mut World, hours: u32, rates: &[(PartitionNumber, usize)]) -> Vec<(u32, u32)> {
    let retention = Retention { ms: 25_200_000, bytes: -1, yields_to_pressure: true };
    let policy = Policy { keeps_until_full: true, ..Policy::new(retention, Cleanup::DELETE) };
    [METER, DOOR, CAMERA].into_iter().for_each(|it| world.log.set_partition(it, policy));
    world.events.clear();
    for _ in 0..hours {
        for &(number, count) in rates {
            (0..count).for_each(|_| world.write(number, &[&"r".repeat(3_800)]));
        }
        world.log.expire(world.now, None);
        world.now = world.now.plus_ms(3_600_000);
    }
    let shrunk = world.events.iter().filter_map(|event| match event {
        Event::Shrunk(loss) => Some((loss.partition.0, loss.cause.0)),
        _ => None,
    });
    shrunk.collect::<BTreeSet<_>>().into_iter().collect()
}

/// A log that has wrapped twice, without a report.
fn wrapped() -> World {
    let mut world = World::new();
    assert_eq!(live(&mut world, 1_500, &[(METER, 3), (DOOR, 1)]), []);
    assert!(world.log.partition(METER).unwrap().log_start > Offset(2_000));
    world
}

#[test]
fn a_new_topic_is_named_as_the_cause_even_after_a_restart() {
    let mut world = wrapped();
    world.restart();
    let shrunk = live(&mut world, 30, &[(METER, 3), (DOOR, 1), (CAMERA, 10)]);
    assert!(shrunk.contains(&(METER.0, CAMERA.0)), "{shrunk:?}");
    assert!(shrunk.iter().all(|(_, cause)| *cause == CAMERA.0), "{shrunk:?}");
}

#[test]
fn steady_topics_of_any_sizes_are_not_reported() {
    for rates in [[1, 1, 1], [4, 3, 2], [9, 1, 1], [5, 5, 1]] {
        let rates: Vec<_> = [METER, DOOR, CAMERA].into_iter().zip(rates).collect();
        assert_eq!(live(&mut World::new(), 1_000, &rates), [], "{rates:?}");
    }
}

#[test]
fn a_topic_whose_rate_rises_is_its_own_cause() {
    let shrunk = live(&mut wrapped(), 30, &[(METER, 20), (DOOR, 1)]);
    assert_eq!(shrunk, [(METER.0, METER.0)]);
}

#[test]
fn a_topic_that_slows_down_is_not_reported() {
    assert_eq!(live(&mut wrapped(), 600, &[(METER, 1), (DOOR, 1)]), []);
}

#[test]
fn each_topic_has_its_own_history() {
    let mut world = World::new();
    live(&mut world, 100, &[(METER, 1)]);
    live(&mut world, 100, &[(METER, 1), (CAMERA, 40)]);
    let hours = |number| world.log.histories()[&number].seconds.unwrap() / 3_600;
    assert!(hours(METER) >= 199 && hours(CAMERA) < 30, "{} {}", hours(METER), hours(CAMERA));
}
