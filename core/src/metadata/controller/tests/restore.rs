//! Leader epochs and in-sync sets after a restore, and after each start of a lone replica.

use super::*;
use weir_protocol::types::WallTime;

const NEW_YEAR_2026_MS: i64 = 1_767_225_600_000;

impl World {
    /// A restored gateway becomes the controller. Returns the first leader epoch from now on.
    fn restore(&mut self) -> i32 {
        self.controller = Controller::new(self.now, Settings::new(NodeId(1)), &self.image);
        let records = self.controller.restored(&self.image, 7);
        self.apply(Decision { records, answer: () });
        self.image.restore_point().leader_epoch
    }

    fn come_back(&mut self, node: i32, directory: u8, incarnation: u8) {
        self.register(node, directory, incarnation).unwrap();
        self.beat(node, false).unwrap();
    }
}

#[test]
fn the_first_restored_gateway_becomes_the_only_source_of_its_partitions() {
    let mut world = World::new(3);
    world.create(&[1, 2, 3], "2");
    let first_epoch = world.restore();
    assert!(first_epoch > 1_000_000 && world.image.next_producer_id() > 1 << 40);
    world.pass_ms(5_000, &[]);
    world.come_back(3, 3, 1);
    world.check(3, &[3], &[]);
    world.come_back(1, 1, 1);
    world.check(3, &[3], &[]);
    assert_eq!(world.state().leader_epoch, first_epoch);
}

#[test]
fn a_gateway_with_an_empty_card_claims_nothing_after_a_restore() {
    let mut world = World::new(3);
    world.create(&[1, 2, 3], "2");
    let first_epoch = world.restore();
    world.come_back(1, 9, 1);
    assert_eq!(world.image.leader(world.number()), None);
    world.come_back(2, 2, 1);
    world.check(2, &[2], &[]);
    assert_eq!(world.state().leader_epoch, first_epoch);
}

#[test]
fn a_topic_that_is_created_after_a_restore_begins_in_its_epoch() {
    let mut world = World::new(1);
    let first_epoch = world.restore();
    world.come_back(1, 1, 1);
    world.create(&[1], "1");
    assert_eq!(world.state().leader_epoch, first_epoch);
    assert!(world.restore() > first_epoch + 1_000_000);
}

#[test]
fn a_lone_replica_leads_in_a_new_epoch_after_each_start() {
    let mut world = World::new(1);
    world.create(&[1], "1");
    let clocks = [None, Some(NEW_YEAR_2026_MS + 90_000), Some(0), Some(i64::MAX)];
    for (start, (clock, epoch)) in (1..).zip(clocks.into_iter().zip([1, 90, 91, 92])) {
        world.controller.set_wall_clock(clock.map(WallTime));
        world.come_back(1, 1, start);
        world.check(1, &[1], &[]);
        assert_eq!(world.state().leader_epoch, epoch);
    }
}

#[test]
fn each_restore_of_one_backup_has_its_own_epoch_also_after_earlier_restores() {
    let mut world = World::new(1);
    world.create(&[1], "1");
    let mut restore = |image: &Image, second: Option<i64>, random: u64| {
        let wall = second.map(|second| WallTime(NEW_YEAR_2026_MS + second * 1_000));
        world.controller.set_wall_clock(wall);
        let mut image = image.clone();
        world.controller.restored(&image, random).iter().for_each(|it| image.apply(it, 99));
        image
    };
    let backup = restore(&World::new(1).image, Some(1_000), 1);
    let mut epoch = |second, random| restore(&backup, second, random).restore_point().leader_epoch;
    assert!(epoch(Some(1_001), 900) < epoch(Some(1_002), 5));
    assert_ne!(epoch(None, 900), epoch(None, 5));
}
