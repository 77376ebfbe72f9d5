//! Tests that a deleted partition stays deleted after a restart while its records are still on
//! flash.
#![allow(clippy::unwrap_used)]

use super::*;

#[test]
fn a_deleted_partition_stays_deleted_after_a_restart_and_the_others_are_intact() {
    for checkpoint_bytes in [0, 1 << 30] {
        let mut world = World::with(checkpoint_bytes, 0);
        let (a, b) = (world.add(1, RetentionClass::Short), world.add(2, RetentionClass::Short));
        world.append(a, &["gone"]).unwrap();
        world.write(b, &["x"]);
        world.log.drop_partitions(world.now, &[a]);
        world.run();
        for _ in 0..3 {
            world.restart();
            assert!(world.log.partition(a).is_none(), "it is back");
            assert_eq!(world.values(b, 0), ["x"]);
        }
        let again = world.add(1, RetentionClass::Short);
        world.write(again, &["new"]);
        world.restart();
        assert_eq!(world.values(again, 0), ["new"]);
    }
}
