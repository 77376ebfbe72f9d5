//! A leader's process dies, and a client looks up the new leader on another gateway.

use super::crowd;
use super::gateway::End;
use super::plan::{Bug, Plan};
use super::run::Cluster;
use crate::checks::{Verdict, Violation};
use crate::runner::{Tally, must_find, seeds};
use weir_protocol::rng::Rng;
use weir_protocol::types::Nanos;
use weir_protocol::wire::metadata::{MetadataRequest, MetadataRequestTopic};

/// No client is directed to a gateway that has disconnected, or waits long for a new leader.
struct LeadersLive;

impl LeadersLive {
    fn fails(what: String) -> Verdict {
        Err(Violation { checker: "LeadersLive", what })
    }
}

/// The time for an election, plus the session timeout of a silent gateway.
const ANSWERED_WITHIN_MS: u64 = 3_000;

fn random(seed: u64, change: impl Fn(&mut Plan)) -> Result<Tally, Violation> {
    let mut plan = Plan::random(&mut Rng::new(seed));
    plan.calm();
    change(&mut plan);
    let mut cluster = Cluster::new(seed, plan);
    cluster.run_succession()?;
    Ok(cluster.tally())
}

impl Cluster {
    fn run_succession(&mut self) -> Verdict {
        self.faulty = false;
        self.begin()?;
        self.converge()?;
        for target in crowd::targets().into_iter().take(3) {
            let Some(dead) = self.leader_of(Some(&target)) else { continue };
            // A gateway that has only just started may not be connected to the leader yet, and so
            // cannot notice that it hangs up.
            let linked = |index: &usize| self.net.link((*index, dead)) != 0;
            let linked: Vec<usize> = (0..self.gateways.len()).filter(linked).collect();
            self.end(dead, End::Kill);
            let after_ms = 5 + self.world.rng.below(500);
            self.pass(Nanos::from_ms(after_ms))?;
            self.query_leader(&linked, &target.0, dead)?;
            self.boot(dead)?;
            self.converge()?;
        }
        self.audit()
    }

    fn query_leader(&mut self, among: &[usize], topic: &str, dead: usize) -> Verdict {
        let serving = |index: &usize| *index != dead && self.gateways[*index].serves;
        let Some(asked) = among.iter().copied().find(serving) else { return Ok(()) };
        let topic = MetadataRequestTopic { name: Some(topic.into()), ..Default::default() };
        let request = MetadataRequest { topics: Some(vec![topic]), ..Default::default() };
        let (conn, begin) = (self.own_conn(asked), self.world.now);
        let answer = self.ask(conn, 12, &request)?;
        let took = self.world.now.since(begin);
        if took > Nanos::from_ms(ANSWERED_WITHIN_MS) {
            return LeadersLive::fails(format!("gateway {} answers after {took:?}", asked + 1));
        }
        let partitions = answer.iter().flat_map(|it| &it.topics).flat_map(|it| &it.partitions);
        match partitions.into_iter().find(|it| it.leader_id == dead as i32 + 1) {
            Some(_) => LeadersLive::fails(format!("gateway {} has hung up, and leads", dead + 1)),
            None => Ok(()),
        }
    }
}

#[test]
fn no_client_is_directed_to_a_disconnected_leader() {
    seeds("no_client_is_directed", 6, |seed| random(seed, |_| {}));
}

#[test]
fn gateways_that_learn_late_of_a_death_are_found() {
    must_find("LateHangUps", &["LeadersLive"], |seed| {
        random(seed, |plan| plan.bug = Bug::LateHangUps)
    });
}
