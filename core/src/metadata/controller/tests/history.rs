//! Elections after a power cut, and among replicas whose histories differ.

use super::*;

impl World {
    fn lose_power(&mut self) {
        self.controller = Controller::new(self.now, Settings::new(NodeId(3)), &self.image);
    }

    /// Restarts gateways with their stores, and lets them ask until they are registered.
    fn return_from_cut(&mut self, nodes: &[i32]) {
        for _ in 0..12 {
            for &node in nodes {
                self.register(node, node as u8, 1).unwrap();
                if self.image.broker(NodeId(node)).unwrap().incarnation == [1; 16] {
                    self.beat(node, false).unwrap();
                }
            }
            self.pass_ms(250, &[]);
        }
    }

    fn rank(&mut self, shortness: &[(i32, u8)]) {
        let (leader, leader_epoch) = (self.state().leader.unwrap(), self.state().leader_epoch);
        let shortness = shortness.iter().map(|&(node, rank)| (NodeId(node), rank)).collect();
        let ranking = Ranking { number: self.number(), leader_epoch, shortness };
        let from = (leader, self.epoch(leader.0));
        let decision =
            self.controller.alter_partitions(self.now, &self.image, from, (&[], &[ranking]));
        self.apply(decision).unwrap();
    }
}

#[test]
fn either_of_two_replicas_leads_if_it_alone_returns_from_a_power_cut() {
    for returning in [[1, 3], [3, 1], [2, 3], [3, 2]] {
        let mut world = World::new(3);
        world.create(&[1, 2], "1");
        world.lose_power();
        world.return_from_cut(&returning);
        let survivor = returning.into_iter().min().unwrap();
        world.check(survivor, &[survivor], &[]);
    }
}

#[test]
fn replicas_that_fall_silent_together_both_stay_eligible() {
    let mut world = World::new(3);
    world.create(&[1, 2], "1");
    world.pass_ms(250, &[2, 3]);
    world.pass_ms(3_000, &[3]);
    world.check(-1, &[], &[1, 2]);
}

#[test]
fn the_longest_history_leads_even_against_the_preferred_replica() {
    let mut world = World::new(3);
    world.create(&[1, 2, 3], "2");
    world.rank(&[(1, 2), (2, 1), (3, 0)]);
    world.pass_ms(12_000, &[1, 2, 3]);
    assert_eq!(world.elect(Election::Preferred), Err(ErrorCode::ELECTION_NOT_NEEDED));
    world.check(3, &[1, 2, 3], &[]);
    assert_eq!(world.image.redundancy(&[]).short, [1, 2]);
    world.pass_ms(3_000, &[1, 2]);
    world.check(2, &[1, 2], &[]);
    world.rank(&[(1, 0), (2, 0), (3, 0)]);
    world.pass_ms(12_000, &[1, 2]);
    world.check(1, &[1, 2], &[]);
    assert!(world.image.redundancy(&[]).short.is_empty());
}
