//! A site that grows from one gateway to three, replaces a lost one with a spare, and shrinks to
//! one again, with faults during every step. After each, it must converge on its goal.

use super::chaos::Converges;
use super::crowd::TOPICS;
use super::gateway::{End, REPLACE_AFTER_MS, node_id};
use super::operator::Operation;
use super::plan::{Bug, Plan};
use super::run::Cluster;
use crate::checks::{Verdict, Violation};
use crate::runner::{Tally, must_find, seeds};
use weir_core::metadata::PartitionState;
use weir_core::node::Node;
use weir_protocol::rng::Rng;
use weir_protocol::types::{Nanos, NodeId};

const FAULTS_MS: u64 = 5_000;
const CONVERGE_MS: u64 = 60_000;

pub fn random(seed: u64, bug: Bug) -> Result<Tally, Violation> {
    let random = Plan::random(&mut Rng::new(seed));
    let mut plan = Plan { gateways: 4, voters: 3, witness: false, ..random.clone() };
    plan.calm();
    (plan.kills, plan.cuts, plan.partitions, plan.pauses) = (true, true, true, random.pauses);
    (plan.fault_every_ms, plan.min_insync, plan.pace) = (1_000, 2, 10);
    (plan.heals, plan.bug) = (true, bug);
    let mut cluster = Cluster::new(seed, plan);
    cluster.truth.checks_moves = true;
    cluster.run_healing()?;
    Ok(cluster.tally())
}

impl Cluster {
    /// Starts the first gateway without a site.
    pub fn begin_alone(&mut self) -> Verdict {
        self.faulty = false;
        self.gateways[0].is_single = true;
        self.gateways[1..].iter_mut().for_each(|gateway| gateway.is_absent = true);
        self.begin()?;
        let has_topics = |node: &Node| {
            TOPICS.iter().all(|(name, _)| node.status().topics.iter().any(|it| it.name == *name))
        };
        while !self.gateways[0].node.as_ref().is_some_and(has_topics) {
            self.pass(Nanos::from_ms(500))?;
        }
        self.pass(Nanos::from_ms(2_000))
    }

    /// Makes that gateway the first of a site.
    pub fn grow(&mut self, site: &[usize]) -> Verdict {
        self.end(0, End::Kill);
        self.gateways[0].is_single = false;
        site.iter().try_for_each(|index| self.add(*index))?;
        self.settle(site, None)
    }

    fn run_healing(&mut self) -> Verdict {
        self.begin_alone()?;
        let mut site = vec![0, 1, 2];
        self.grow(&site)?;

        let lost = site.remove(self.world.rng.below(3) as usize);
        self.add(3)?;
        self.take_away(lost);
        self.pass(Nanos::from_ms(REPLACE_AFTER_MS - 2_000))?;
        let has_lost = |state: &PartitionState| state.is_replica(node_id(lost));
        let mut survivor =
            self.gateways[site[0]].node.iter().flat_map(|node| node.replicas_status());
        let is_moving = survivor.any(|it| has_lost(&it.state) && it.state.is_reassigned());
        drop(survivor);
        if is_moving || self.members().is_some_and(|it| !it.majority_counts(node_id(lost))) {
            return Converges::fails("a gateway was replaced before its time".into());
        }
        site.push(3);
        self.settle(&site, None)?;
        self.settle(&site, Some(lost))?;

        while site.len() > 1 {
            let leaving = site.remove(self.world.rng.below(site.len() as u64) as usize);
            self.settle(&site, Some(leaving))?;
            self.take_away(leaving);
            // If it was offline for a moment, it has been unregistered and may have joined again.
            self.settle(&site, Some(leaving))?;
        }
        self.audit()
    }

    pub fn add(&mut self, index: usize) -> Verdict {
        self.gateways[index].is_absent = false;
        self.boot(index)
    }

    pub fn take_away(&mut self, index: usize) {
        self.gateways[index].is_absent = true;
        self.end(index, End::Cut);
    }

    /// Runs with faults, and then until exactly the gateways of `site` have all replicas and votes.
    /// From some moment on, the operator keeps asking for `leaving` to be removed.
    pub fn settle(&mut self, site: &[usize], leaving: Option<usize>) -> Verdict {
        let began = self.world.now;
        let asks_from = began + Nanos::from_ms(self.world.rng.below(FAULTS_MS));
        self.faulty = true;
        self.next_chaos();
        loop {
            if let Some(index) = leaving.filter(|_| self.world.now >= asks_from) {
                self.set_gateway_config(Operation::Else, index, ("weir.leaving", true));
            }
            self.pass(Nanos::from_ms(250))?;
            let elapsed = self.world.now.since(began);
            if self.faulty && elapsed > Nanos::from_ms(FAULTS_MS) {
                self.heal()?;
            }
            match self.is_at(site, leaving) {
                Ok(()) if !self.faulty => return Ok(()),
                Err(why) if elapsed > Nanos::from_ms(CONVERGE_MS) => return Converges::fails(why),
                _ => {}
            }
        }
    }

    /// Checks the voters and the replicas, and that all of them are in sync. A gateway that leaves
    /// must be unregistered if it is offline.
    fn is_at(&self, site: &[usize], leaving: Option<usize>) -> Result<(), String> {
        let mut goal: Vec<NodeId> = site.iter().copied().map(node_id).collect();
        goal.sort_unstable();
        let members = self.members().ok_or("nobody decides")?;
        let gone = leaving.filter(|index| self.gateways[*index].is_absent).map(node_id);
        let is_changing = members.is_changing()
            || !members.demoted.is_empty()
            || members.observers.iter().any(|it| Some(it.node) == gone);
        if is_changing || !members.voters.iter().map(|it| it.node).eq(goal.clone()) {
            return Err(format!("the voters are not {goal:?}: {members:?}"));
        }
        for gateway in site.iter().map(|it| &self.gateways[*it]).filter(|it| !it.is_absent) {
            let replicas = gateway.node.iter().flat_map(|node| node.replicas_status());
            let replicas: Vec<_> = replicas.collect();
            let is_wrong = |it: &&weir_core::node::ReplicaStatus| {
                let mut nodes = it.state.replicas.clone();
                nodes.sort_unstable();
                nodes != goal || !it.is_whole()
            };
            let wrong = replicas.iter().find(is_wrong);
            if wrong.is_some() || replicas.is_empty() || !gateway.serves {
                return Err(format!("gateway {} is not at {goal:?}: {wrong:?}", gateway.id.0));
            }
        }
        Ok(())
    }
}

#[test]
fn a_site_grows_heals_and_shrinks_under_faults() {
    seeds("a_site_grows_heals_and_shrinks", 4, |seed| random(seed, Bug::None));
}

#[test]
fn a_replica_that_is_dropped_too_early_is_found() {
    must_find("DropsEarly", &["CopiesKept"], |seed| random(seed, Bug::DropsEarly));
}
