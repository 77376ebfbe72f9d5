//! Tests of rebuilding a footer when a damaged group contained the truncate frame for earlier
//! records.
#![allow(clippy::unwrap_used)]

use super::damage::read_all;
use super::scrub::scrub;
use super::*;
use crate::store::layout::frame::Kind;
use crate::store::layout::group::GROUP_HEADER_BYTES;

/// A partition whose offsets 2 and 3 were truncated and appended again in one group, followed by
/// `others` batches of 20 KB in another partition, and a checkpoint.
fn truncated(others: usize) -> (World, PartitionNumber) {
    let mut world = World::with(u64::MAX, 0);
    let (a, b) = (world.add(1, RetentionClass::Short), world.add(2, RetentionClass::Short));
    for value in ["a", "b", "c", "d", "e"] {
        world.append(a, &[value]).unwrap();
    }
    world.run();
    world.log.truncate(world.now, a, Offset(2));
    world.append_in(a, 4, &["x", "y"]);
    world.run();
    world.append_in(a, 4, &["z"]);
    world.run();
    for _ in 0..others {
        world.write(b, &[&"b".repeat(20_000)]);
    }
    world.checkpoint();
    (world, a)
}

fn damage(world: &mut World) {
    let said = world.groups_with(Kind::Truncate)[0];
    let (at, end) = (world.position(said.header.slot, said.at), said.header.bytes as usize);
    world.flash[at + GROUP_HEADER_BYTES..at + end].fill(0xee);
}

fn check(world: &mut World, a: PartitionNumber) {
    assert_eq!(read_all(world, a), (vec![0, 1, 4], vec![(2, 4)]));
    assert_eq!((world.end(a), world.values(a, 4)), (Offset(5), vec!["z".into()]));
}

#[test]
fn truncated_records_do_not_return_when_a_footer_is_damaged() {
    for scrubbed in [false, true] {
        let (mut world, a) = truncated(4);
        let slot = world.groups_with(Kind::Truncate)[0].header.slot;
        world.restart();
        damage(&mut world);
        let trailer = world.position(slot + 1, 0) - 40;
        world.flash[trailer] ^= 1;
        if scrubbed {
            let lost: Vec<_> = scrub(&mut world).into_iter().flat_map(|found| found.lost).collect();
            assert_eq!(lost, [(1, 2, 4)]);
        }
        check(&mut world, a);
        world.restart();
        check(&mut world, a);
    }
}

#[test]
fn truncated_records_do_not_return_when_recovery_rebuilds_a_footer() {
    let (mut world, a) = truncated(1);
    damage(&mut world);
    for _ in 0..2 {
        world.restart();
        check(&mut world, a);
    }
}
