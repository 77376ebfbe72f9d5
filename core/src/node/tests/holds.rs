//! Tests of the mirrors' holds on topics.

use super::*;
use alloc::collections::BTreeMap;
use weir_protocol::holds::{Holds, RouteHolds};
use weir_protocol::types::Offset;

fn report(world: &mut World, retention_waits: bool, topics: &[(TopicId, Option<i64>)]) {
    let unsent = topics.iter().filter_map(|&(id, from)| Some((id, vec![Offset(from?)])));
    let route = RouteHolds { retention_waits, unsent: unsent.collect(), ..RouteHolds::default() };
    let topics: BTreeMap<TopicId, usize> = topics.iter().map(|&(id, _)| (id, 1)).collect();
    world.input(Input::Holds(Holds { routes: vec![route], topics }));
}

fn expiring(world: &mut World, name: &str) -> TopicId {
    let id = world.create_topic(name, 1, &[("retention.ms", "1000")]);
    for value in ["a", "b", "c"] {
        assert_eq!(world.produce(name, batch(&[value])).error_code, ErrorCode::NONE);
    }
    id
}

/// The log start offset after two retention passes.
fn start(world: &mut World, name: &str) -> i64 {
    world.pass_ms(25_000);
    world.fetch(name, 3).log_start_offset
}

#[test]
fn a_topic_is_held_in_full_until_a_report_covers_it() {
    let mut world = World::new();
    report(&mut world, true, &[]);
    let (mirrored, local) = (expiring(&mut world, "mirrored"), expiring(&mut world, "local"));
    assert_eq!((start(&mut world, "mirrored"), start(&mut world, "local")), (0, 0));
    report(&mut world, true, &[(mirrored, Some(1)), (local, None)]);
    assert_eq!((start(&mut world, "mirrored"), start(&mut world, "local")), (1, 3));
    expiring(&mut world, "later");
    assert_eq!(start(&mut world, "later"), 0);
    world.input(Input::Holds(Holds::default()));
    assert_eq!((start(&mut world, "mirrored"), start(&mut world, "later")), (3, 3));
}

#[test]
fn a_route_that_retention_does_not_wait_for_holds_nothing() {
    let mut world = World::new();
    let known = expiring(&mut world, "known");
    report(&mut world, false, &[(known, Some(0))]);
    expiring(&mut world, "new");
    assert_eq!((start(&mut world, "known"), start(&mut world, "new")), (3, 3));
}
