//! Shared subscriptions on a site: each message reaches one member, on any gateway, and another
//! member if that one leaves, whichever gateway is killed.

use super::listener::Listener;
use super::seeds::for_each_seed;
use super::sharing::NAME;
use super::site::{FAILOVER_SECONDS, GATEWAYS, numbers, publish_at, site};
use super::world::World;
use std::collections::BTreeMap;
use weir_protocol::rng::Rng;

/// Long enough for the gateways to rebalance a group.
const REBALANCE_SECONDS: u64 = 20;

struct Scene {
    world: World,
    members: Vec<Listener>,
    gone: Vec<Listener>,
    sent: usize,
}

impl Scene {
    fn new(gateways: &[usize]) -> Scene {
        let mut scene = Scene { world: site(), members: Vec::new(), gone: Vec::new(), sent: 0 };
        gateways.iter().for_each(|gateway| scene.join(*gateway));
        scene.world.passes(REBALANCE_SECONDS);
        scene
    }

    fn join(&mut self, gateway: usize) {
        let name = format!("member-{}", self.members.len() + self.gone.len());
        self.members.push(Listener::subscribed(&mut self.world, gateway, &name, NAME));
    }

    fn leave(&mut self, member: usize) {
        let mut member = self.members.remove(member);
        member.close(&mut self.world);
        self.gone.push(member);
    }

    fn kill(&mut self, gateway: usize) {
        self.world.cut_power(gateway);
        while let Some(member) = self.members.iter().position(|member| member.is_at(gateway)) {
            self.leave(member);
        }
        self.world.start(gateway);
    }

    fn publish(&mut self, gateway: usize, count: usize) {
        publish_at(&mut self.world, gateway, "job/a", &numbers(self.sent..self.sent + count));
        self.sent += count;
    }

    fn publish_everywhere(&mut self, count_each: usize) {
        (0..GATEWAYS).for_each(|gateway| self.publish(gateway, count_each));
    }

    /// All members read their messages, and all but the first `silent` acknowledge them.
    fn finish(&mut self, silent: usize) {
        loop {
            let members = self.members.iter_mut().enumerate();
            let world = &mut self.world;
            if members.map(|(at, it)| it.listen(world, at >= silent)).filter(|it| *it).count() == 0
            {
                break;
            }
        }
    }

    /// Returns the number of times that each message was received.
    fn received(&self) -> BTreeMap<usize, usize> {
        let mut received = BTreeMap::new();
        for (_, payload) in self.members.iter().chain(&self.gone).flat_map(|member| &member.got) {
            *received.entry(payload.parse().unwrap()).or_default() += 1;
        }
        received
    }
}

#[test]
fn a_member_that_never_acknowledges_does_not_block_the_group() {
    let mut scene = Scene::new(&[0, 1]);
    scene.publish_everywhere(100);
    scene.finish(1);
    let silent = scene.members[0].got.len();
    assert!(silent <= 20, "{silent}");
    scene.world.passes(60 + REBALANCE_SECONDS);
    scene.finish(1);
    assert_eq!(scene.received().len(), 300, "the other gateway has its share");
    scene.publish_everywhere(30);
    scene.finish(1);
    assert_eq!((scene.received().len(), scene.members[0].got.len()), (390, silent));
    // It wakes up, and gets its share again.
    scene.finish(0);
    scene.world.passes(REBALANCE_SECONDS);
    scene.publish_everywhere(30);
    scene.finish(0);
    let share = scene.members[0].got.len() - silent;
    assert!((25..65).contains(&share), "{share} of 90");
}

#[test]
fn each_member_gets_its_share_of_one_topic_wherever_it_is() {
    let mut scene = Scene::new(&[0, 1, 1, 2]);
    scene.publish_everywhere(130);
    scene.finish(0);
    for member in &scene.members {
        assert!((85..110).contains(&member.got.len()), "{}: {}", member.name, member.got.len());
    }
    assert_eq!(scene.received(), (0..scene.sent).map(|number| (number, 1)).collect());
    // One member joins, and one that has acknowledged everything leaves.
    scene.join(0);
    scene.world.passes(REBALANCE_SECONDS);
    scene.publish(1, 50);
    scene.finish(0);
    scene.leave(3);
    scene.world.passes(REBALANCE_SECONDS);
    scene.publish(2, 50);
    scene.finish(0);
    assert_eq!(scene.received(), (0..scene.sent).map(|number| (number, 1)).collect());
}

#[test]
fn a_gateway_that_keeps_its_share_sends_nothing_twice_when_the_group_is_divided() {
    let mut scene = Scene::new(&[0, 1]);
    scene.publish(2, 10);
    scene.finish(2);
    // Both gateways' weights double, so both keep their shares.
    scene.join(0);
    scene.join(1);
    scene.finish(0);
    scene.world.passes(REBALANCE_SECONDS);
    scene.publish(2, 10);
    scene.finish(0);
    assert_eq!(scene.received(), (0..20).map(|number| (number, 1)).collect());
}

/// Members come, go and stall while gateways are killed.
fn run_seed(seed: u64) -> Result<(), String> {
    let mut rng = Rng::new(seed);
    let mut scene = Scene::new(&[rng.below(3) as usize]);
    for _ in 0..40 {
        let gateway = rng.below(3) as usize;
        let member = rng.below(scene.members.len().max(1) as u64) as usize;
        match rng.below(16) {
            0 => scene.kill(gateway),
            1 | 2 => scene.join(gateway),
            3 if !scene.members.is_empty() => scene.leave(member),
            4 | 5 => scene.world.passes(rng.below(5)),
            6..10 if !scene.members.is_empty() => {
                scene.members[member].listen(&mut scene.world, rng.percent(70));
            }
            _ => scene.publish(gateway, 1 + rng.below(3) as usize),
        }
    }
    scene.join(0);
    for _ in 0..6 {
        scene.finish(0);
        if scene.received().len() == scene.sent {
            return Ok(());
        }
        scene.world.passes(FAILOVER_SECONDS);
    }
    let received = scene.received();
    let lost: Vec<_> = (0..scene.sent).filter(|number| !received.contains_key(number)).collect();
    Err(format!("SharedOnce: no member got {lost:?} of {} messages", scene.sent))
}

#[test]
fn no_message_of_a_shared_subscription_is_lost_with_a_member_or_a_gateway() {
    for_each_seed(6, run_seed);
}
