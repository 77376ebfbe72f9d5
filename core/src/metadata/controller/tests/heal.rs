//! Which partitions a growing site copies, and to which gateways.

use super::*;

impl World {
    /// Adds a gateway, and returns the gateways that each moving partition is then copied to.
    fn grow(&mut self, node: i32) -> Vec<Vec<i32>> {
        self.register(node, node as u8, 0).unwrap();
        self.beat(node, false).unwrap();
        let healing = Healing { is_enabled: Some(true), ..Healing::default() };
        let voters = [1, 2, 3].map(NodeId);
        let goal = Goal { healing, voters: &voters, replication_factor: None, drops_early: false };
        let records = self.controller.heal(self.now, &self.image, &goal, &voters);
        self.apply(Decision { records, answer: () });
        assert_eq!(self.controller.heal(self.now, &self.image, &goal, &voters), []);
        let ids = |state: &PartitionState| state.adding.iter().map(|node| node.0).collect();
        self.image.reassignments().map(|(_, _, state)| ids(state)).collect()
    }
}

#[test]
fn a_gateway_that_arrives_during_a_copy_does_not_wait_for_it() {
    for (partitions, moving) in [(1, 1), (7, 7), (20, 8)] {
        let mut world = World::new(1);
        let new = NewTopic {
            name: "t".into(),
            partitions,
            replication_factor: -1,
            ..NewTopic::default()
        };
        world.create_topic(&new);
        assert_eq!(world.grow(2), alloc::vec![[2]; moving]);
        assert_eq!(world.grow(3), alloc::vec![[2, 3]; moving]);
        assert_eq!(world.grow(4), alloc::vec![[2, 3]; moving]);
    }
}
