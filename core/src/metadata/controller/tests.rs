//! Unit tests of the controller's decisions. The simulation covers its behaviour under faults.

mod heal;
mod history;
mod restore;

use super::super::configs::Configs;
use super::super::{CreatedTopic, NewTopic, PartitionState, Plan, TopicDefaults};
use super::*;
use alloc::format;
use alloc::string::String;
use weir_protocol::error::ErrorCode;
use weir_protocol::rng::Rng;
use weir_protocol::types::{BrokerEpoch, PartitionNumber};

/// A site with live gateways 1 to `gateways`, and the controller on gateway 1.
struct World {
    image: Image,
    controller: Controller,
    now: Time,
    index: u64,
}

impl World {
    fn new(gateways: i32) -> World {
        World::with(gateways, Configs::new())
    }

    fn with(gateways: i32, defaults: Configs) -> World {
        let image = Image::new(defaults);
        let now = Time(1);
        let controller = Controller::new(now, Settings::new(NodeId(1)), &image);
        let mut world = World { image, controller, now, index: 0 };
        for node in 1..=gateways {
            world.register(node, node as u8, 0).unwrap();
            world.beat(node, false).unwrap();
        }
        world
    }

    fn apply<T>(&mut self, decision: Decision<T>) -> T {
        self.index += 1;
        for record in decision.records {
            self.image.apply(&record, self.index);
        }
        decision.answer
    }

    fn register(&mut self, node: i32, directory: u8, incarnation: u8) -> Result<(), ErrorCode> {
        let asked = Registration {
            node: NodeId(node),
            cluster_id: None,
            directory: [directory; 16],
            incarnation: [incarnation; 16],
            rack: None,
            kafka: (format!("gw{node}"), 9092),
            peer: (format!("gw{node}"), 9093),
            holds_partitions: true,
            intact: true,
        };
        let decision = self.controller.register(self.now, &self.image, &asked);
        self.apply(decision).map_err(|refusal| refusal.code)
    }

    fn epoch(&self, node: i32) -> BrokerEpoch {
        self.image.broker(NodeId(node)).unwrap().epoch
    }

    fn beat(&mut self, node: i32, stopping: bool) -> Result<HeartbeatReply, ErrorCode> {
        let (node, epoch) = (NodeId(node), self.epoch(node));
        let heard = Heartbeat { node, epoch, applied: self.index, stopping };
        let decision = self.controller.heartbeat(self.now, &self.image, &heard);
        self.apply(decision)
    }

    /// Advances time, with heartbeats only from the gateways in `heard`.
    fn pass_ms(&mut self, ms: u64, heard: &[i32]) {
        for _ in 0..ms / 250 {
            self.now = self.now.plus_ms(250);
            for node in heard {
                self.beat(*node, false).unwrap();
            }
            let records = self.controller.tick(self.now, &self.image);
            self.apply(Decision { records, answer: () });
        }
    }

    fn create(&mut self, replicas: &[i32], min_insync: &str) -> CreatedTopic {
        let new = NewTopic {
            name: "t".into(),
            partitions: -1,
            replication_factor: -1,
            assignments: Vec::from([(0, replicas.to_vec())]),
            configs: Vec::from([("min.insync.replicas".into(), Some(min_insync.into()))]),
        };
        self.create_topic(&new)
    }

    fn create_topic(&mut self, new: &NewTopic) -> CreatedTopic {
        let defaults = TopicDefaults { partitions: 1, replication_factor: None };
        let mut rng = Rng::new(1);
        let image = self.image.clone();
        let mut plan = Plan::new(&image, NodeId(1), &mut rng);
        let created = plan.create_topic(new, defaults).unwrap();
        let records = plan.into_records();
        self.apply(Decision { records, answer: created })
    }

    fn number(&self) -> PartitionNumber {
        self.image.topic("t").unwrap().partition(0).unwrap()
    }

    fn state(&self) -> &PartitionState {
        self.image.state(self.number()).unwrap()
    }

    /// Asserts the leader, the in-sync set and the eligible leader replicas.
    fn check(&self, leader: i32, isr: &[i32], elr: &[i32]) {
        let nodes = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect::<Vec<_>>();
        let state = self.state();
        let led_by = state.leader.map_or(-1, |leader| leader.0);
        let found = (led_by, nodes(&state.isr), nodes(&state.elr));
        assert_eq!(found, (leader, isr.to_vec(), elr.to_vec()));
    }

    /// The leader requests this in-sync set.
    fn alter_partition(&mut self, isr: &[i32]) -> Result<(), ErrorCode> {
        let state = self.state();
        let leader = state.leader.unwrap();
        let alter_partition = IsrChange {
            number: self.number(),
            leader_epoch: state.leader_epoch,
            partition_epoch: state.partition_epoch,
            isr: isr.iter().map(|node| (NodeId(*node), Some(self.epoch(*node)))).collect(),
        };
        self.ask(leader.0, alter_partition)
    }

    fn ask(&mut self, leader: i32, alter_partition: IsrChange) -> Result<(), ErrorCode> {
        let from = (NodeId(leader), self.epoch(leader));
        let decision = self.controller.alter_partitions(
            self.now,
            &self.image,
            from,
            (&[alter_partition], &[]),
        );
        self.apply(decision).map(|answers| answers[0])?
    }

    fn reassign(&mut self, replicas: Option<&[i32]>) -> Result<(), ErrorCode> {
        let replicas = replicas.map(<[i32]>::to_vec);
        let alter_partition = Reassignment { topic: "t".into(), index: 0, replicas };
        let decision = self.controller.reassign(&self.image, &[alter_partition], true);
        let mut answers = self.apply(decision);
        answers.remove(0).map_err(|refusal| refusal.code)
    }

    fn elect(&mut self, election: Election) -> Result<(), ErrorCode> {
        let asked = [(String::from("t"), 0)];
        let decision = self.controller.elect(&self.image, election, Some(&asked));
        let mut answers = self.apply(decision);
        answers.remove(0).2.map_err(|refusal| refusal.code)
    }
}

#[test]
fn a_topic_with_default_replication_survives_the_loss_of_any_minority() {
    let minimum = |gateways, factor, configured: Option<&str>| {
        let configs = configured.map(|value| ("min.insync.replicas".into(), value.into()));
        let mut world = World::with(gateways, configs.into_iter().collect());
        let new = NewTopic {
            name: "t".into(),
            partitions: 1,
            replication_factor: factor,
            ..NewTopic::default()
        };
        world.create_topic(&new);
        world.image.topic("t").unwrap().policy.min_insync_replicas
    };
    assert_eq!([1, 2, 3, 5].map(|gateways| minimum(gateways, -1, None)), [1, 1, 2, 2]);
    assert_eq!(minimum(3, 3, None), 1, "chosen, as with Kafka");
    assert_eq!(minimum(3, -1, Some("1")), 1, "configured");
}

#[test]
fn a_living_gateway_keeps_its_node_id() {
    let mut world = World::new(2);
    assert_eq!(world.register(2, 9, 1), Err(ErrorCode::DUPLICATE_BROKER_REGISTRATION));
    assert_eq!(world.register(3, 2, 1), Err(ErrorCode::INVALID_REGISTRATION));
    let epoch = world.epoch(2);
    world.pass_ms(4_000, &[1]);
    assert_eq!(world.register(2, 9, 1), Ok(()));
    assert!(world.epoch(2) > epoch);
}

#[test]
fn a_new_controller_registers_a_restarted_gateway_immediately() {
    let mut world = World::new(2);
    world.controller = Controller::new(world.now, Settings::new(NodeId(1)), &world.image);
    assert_eq!(world.register(2, 9, 1), Err(ErrorCode::DUPLICATE_BROKER_REGISTRATION));
    assert_eq!(world.register(2, 2, 1), Ok(()));
}

#[test]
fn a_silent_leader_is_fenced_after_its_session_and_another_leads() {
    let mut world = World::new(3);
    world.create(&[1, 2, 3], "2");
    world.pass_ms(1_250, &[2, 3]);
    world.check(1, &[1, 2, 3], &[]);
    world.pass_ms(250, &[2, 3]);
    world.check(2, &[2, 3], &[]);
    assert_eq!(world.state().leader_epoch, 1);
    assert_eq!(world.image.leader(world.number()), Some(NodeId(2)));
}

#[test]
fn a_new_or_stalled_controller_gives_every_gateway_a_full_session() {
    let mut world = World::new(3);
    world.create(&[1, 2, 3], "1");
    world.pass_ms(1_000, &[]);
    world.controller = Controller::new(world.now, Settings::new(NodeId(2)), &world.image);
    world.pass_ms(1_000, &[]);
    world.check(1, &[1, 2, 3], &[]);
    world.now = world.now.plus_ms(60_000);
    world.pass_ms(1_000, &[]);
    world.check(1, &[1, 2, 3], &[]);
    world.pass_ms(750, &[2, 3]);
    world.check(2, &[2, 3], &[]);
}

#[test]
fn an_already_silent_gateway_gets_no_full_session_from_a_new_controller() {
    let mut world = World::new(3);
    world.create(&[1, 2, 3], "1");
    world.pass_ms(1_000, &[]);
    world.controller = Controller::new(world.now, Settings::new(NodeId(2)), &world.image);
    world.controller.heard_before(world.now, NodeId(1), Time(1));
    world.pass_ms(250, &[2, 3]);
    world.check(1, &[1, 2, 3], &[]);
    world.pass_ms(250, &[2, 3]);
    world.check(2, &[2, 3], &[]);
}

#[test]
fn a_disconnected_gateway_is_fenced_sooner_and_may_register_again_immediately() {
    let mut world = World::new(3);
    world.create(&[1, 2, 3], "1");
    world.controller.disconnected(world.now, NodeId(1));
    world.pass_ms(500, &[2, 3]);
    world.check(1, &[1, 2, 3], &[]);
    world.controller.heard(world.now, NodeId(1));
    world.pass_ms(1_250, &[2, 3]);
    world.check(1, &[1, 2, 3], &[]);
    world.controller.heard(world.now, NodeId(1));
    world.controller.disconnected(world.now, NodeId(1));
    world.pass_ms(750, &[2, 3]);
    world.check(2, &[2, 3], &[]);
    assert_eq!(world.register(1, 1, 1), Ok(()));
}

#[test]
fn only_replicas_that_leave_below_the_minimum_stay_eligible() {
    let mut world = World::new(3);
    world.create(&[1, 2, 3], "2");
    world.pass_ms(4_000, &[1, 2]);
    world.check(1, &[1, 2], &[]);
    world.pass_ms(4_000, &[1]);
    world.check(1, &[1], &[2]);
    world.pass_ms(4_000, &[]);
    world.check(-1, &[], &[1, 2]);
    world.register(3, 3, 1).unwrap();
    world.beat(3, false).unwrap();
    world.check(-1, &[], &[1, 2]);
    world.register(2, 2, 1).unwrap();
    world.beat(2, false).unwrap();
    world.check(2, &[2], &[1]);
    assert_eq!(world.alter_partition(&[2, 3]), Ok(()));
    world.check(2, &[2, 3], &[]);
}

#[test]
fn a_wiped_gateway_is_neither_in_sync_nor_eligible() {
    let mut world = World::new(2);
    world.create(&[1, 2], "2");
    world.pass_ms(4_000, &[1]);
    world.check(1, &[1], &[2]);
    world.register(2, 7, 1).unwrap();
    world.check(1, &[1], &[]);
    world.pass_ms(4_000, &[2]);
    world.check(-1, &[], &[1]);
    assert_eq!(world.elect(Election::Preferred), Err(ErrorCode::PREFERRED_LEADER_NOT_AVAILABLE));
    assert_eq!(world.elect(Election::Unclean), Ok(()));
    world.check(2, &[2], &[]);
}

#[test]
fn the_only_replica_leads_on_after_a_restart() {
    let mut world = World::new(1);
    world.create(&[1], "1");
    let before = world.state().clone();
    world.register(1, 1, 1).unwrap();
    assert_eq!(world.image.leader(world.number()), None);
    world.beat(1, false).unwrap();
    let after = PartitionState { leader_epoch: 1, partition_epoch: 1, ..before };
    assert_eq!((world.image.leader(world.number()), world.state()), (Some(NodeId(1)), &after));
}

#[test]
fn requests_of_other_epochs_and_unknown_brokers_are_refused() {
    let mut world = World::new(3);
    world.create(&[1, 2], "1");
    let good = IsrChange {
        number: world.number(),
        leader_epoch: 0,
        partition_epoch: 0,
        isr: Vec::from([(NodeId(1), None), (NodeId(2), Some(world.epoch(2)))]),
    };
    let mut check = |leader, alter_partition: IsrChange, code| {
        assert_eq!(world.ask(leader, alter_partition), Err(code))
    };
    check(2, good.clone(), ErrorCode::INVALID_REQUEST);
    check(1, IsrChange { leader_epoch: -1, ..good.clone() }, ErrorCode::FENCED_LEADER_EPOCH);
    check(1, IsrChange { leader_epoch: 1, ..good.clone() }, ErrorCode::NOT_CONTROLLER);
    check(1, IsrChange { partition_epoch: -1, ..good.clone() }, ErrorCode::INVALID_UPDATE_VERSION);
    let of = |nodes: &[(i32, u64)]| IsrChange {
        isr: nodes.iter().map(|(node, at)| (NodeId(*node), Some(BrokerEpoch(*at)))).collect(),
        ..good.clone()
    };
    let (one, two, three) = (world.epoch(1).0, world.epoch(2).0, world.epoch(3).0);
    let mut check = |nodes: &[(i32, u64)], code| assert_eq!(world.ask(1, of(nodes)), Err(code));
    check(&[(2, two)], ErrorCode::INVALID_REQUEST);
    check(&[(1, one), (3, three)], ErrorCode::INVALID_REQUEST);
    check(&[(1, one), (1, one)], ErrorCode::INVALID_REQUEST);
    check(&[(1, one), (2, two - 1)], ErrorCode::INELIGIBLE_REPLICA);
    assert_eq!(world.ask(1, good), Ok(()));
    assert_eq!(world.state().partition_epoch, 1, "a granted request is a new partition epoch");
}

#[test]
fn a_preferred_leader_that_is_in_sync_again_leads_again() {
    let mut world = World::new(2);
    world.create(&[1, 2], "1");
    world.pass_ms(4_000, &[2]);
    world.check(2, &[2], &[]);
    world.register(1, 1, 1).unwrap();
    world.pass_ms(12_000, &[1, 2]);
    world.check(2, &[2], &[]);
    world.alter_partition(&[2, 1]).unwrap();
    world.pass_ms(12_000, &[1, 2]);
    world.check(1, &[2, 1], &[]);
    assert_eq!(world.elect(Election::Preferred), Err(ErrorCode::ELECTION_NOT_NEEDED));
}

#[test]
fn a_stopping_gateway_hands_over_its_leaderships_first() {
    let mut world = World::new(2);
    world.create(&[1, 2], "1");
    let standing = world.beat(1, true).unwrap();
    assert_eq!((standing.draining, standing.may_stop), (true, false));
    world.check(2, &[1, 2], &[]);
    let standing = world.beat(1, true).unwrap();
    assert_eq!((standing.fenced, standing.may_stop), (true, true));
    world.check(2, &[2], &[]);
    assert!(world.beat(2, true).is_ok() && world.beat(2, true).unwrap().may_stop);
    world.check(-1, &[], &[2]);
}

#[test]
fn a_reassignment_ends_when_all_that_it_adds_are_in_sync() {
    let mut world = World::new(4);
    world.create(&[1, 2], "1");
    assert_eq!(world.reassign(None), Err(ErrorCode::NO_REASSIGNMENT_IN_PROGRESS));
    assert_eq!(world.reassign(Some(&[9])), Err(ErrorCode::INVALID_REPLICA_ASSIGNMENT));
    world.reassign(Some(&[3, 4])).unwrap();
    assert_eq!(world.image.reassignments().count(), 1);
    assert_eq!(world.state().replicas, [3, 4, 1, 2].map(NodeId));
    world.alter_partition(&[1, 2, 3]).unwrap();
    world.check(1, &[1, 2, 3], &[]);
    world.alter_partition(&[1, 2, 3, 4]).unwrap();
    world.check(3, &[3, 4], &[]);
    assert_eq!(world.state().replicas, [3, 4].map(NodeId));
    assert_eq!(world.image.reassignments().count(), 0);
    world.reassign(Some(&[1])).unwrap();
    world.reassign(None).unwrap();
    assert_eq!(world.state().replicas, [3, 4].map(NodeId));
    world.check(3, &[3, 4], &[]);
}

#[test]
fn only_a_dead_gateway_whose_data_is_not_needed_is_removed() {
    let mut world = World::new(3);
    world.create(&[2], "1");
    let remove = |world: &mut World, node| {
        let decision = world.controller.remove(world.now, &world.image, NodeId(node));
        world.apply(decision).map_err(|refusal| refusal.code)
    };
    assert_eq!(remove(&mut world, 7), Err(ErrorCode::BROKER_ID_NOT_REGISTERED));
    assert_eq!(remove(&mut world, 3), Err(ErrorCode::INVALID_REQUEST));
    world.pass_ms(4_000, &[1]);
    assert_eq!(remove(&mut world, 2), Err(ErrorCode::INVALID_REQUEST));
    assert_eq!(remove(&mut world, 3), Ok(()));
    assert!(world.image.broker(NodeId(3)).is_none());
}

#[test]
fn a_gateway_that_lost_a_part_leads_no_more_and_is_out_of_sync() {
    let mut world = World::new(2);
    world.create(&[1, 2], "2");
    let lost = |world: &World, node: i32| {
        let asked = (NodeId(node), world.epoch(node));
        world.controller.lost(&world.image, asked, world.number())
    };
    world.apply(lost(&world, 1)).unwrap();
    world.check(2, &[2], &[]);
    // The last in-sync replica stays in the set.
    world.apply(lost(&world, 2)).unwrap();
    world.check(2, &[2], &[]);
    let stale = (NodeId(2), BrokerEpoch(0));
    let decided = world.controller.lost(&world.image, stale, world.number());
    assert_eq!(decided.answer, Err(ErrorCode::STALE_BROKER_EPOCH));
}
