//! A minimal controller. It runs outside the gateways, never fails, and makes the same decisions
//! as `metadata`: epochs, the in-sync set, eligible leader replicas and elections.
//!
//! Unlike `metadata`, it knows whose storage lies about flushes, and does not elect such a gateway
//! after a power cut until it is in sync again. So these runs show that replication copes with such
//! a follower, not that elections do. Comparing logs would not be enough: a lost truncation brings
//! back records of a newer epoch than the committed ones.

use super::plan::{Bug, Plan};
use std::collections::BTreeMap;
use weir_core::metadata::PartitionState;
use weir_core::replica::AlterPartition;
use weir_protocol::types::{NodeId, Time};

/// The state that the controller broadcasts. Newer states have higher versions.
#[derive(Clone, Debug)]
pub struct Metadata {
    pub version: u64,
    pub state: PartitionState,
    /// Live gateways and their incarnations.
    pub brokers: Vec<(NodeId, i64)>,
}

pub struct Controller {
    pub state: PartitionState,
    version: u64,
    brokers: BTreeMap<NodeId, Broker>,
    min_insync: usize,
    liars: i32,
    session_ms: u64,
    bug: Bug,
}

/// One registered gateway.
struct Broker {
    broker_epoch: i64,
    /// The boot of the gateway that has registered.
    boot: u64,
    heard: Time,
    fenced: bool,
    /// It has been in sync in this incarnation, so its log is known to have everything committed.
    proven: bool,
}

impl Controller {
    pub fn new(plan: &Plan) -> Controller {
        let replicas: Vec<NodeId> = (1..=plan.replicas).map(NodeId).collect();
        let state = PartitionState { isr: replicas.clone(), replicas, ..PartitionState::default() };
        Controller {
            state,
            version: 0,
            brokers: BTreeMap::new(),
            min_insync: plan.min_insync.min(plan.replicas as usize),
            liars: plan.liars,
            session_ms: plan.session_ms,
            bug: plan.bug,
        }
    }

    pub fn metadata(&self) -> Metadata {
        let live = self.brokers.iter().filter(|(_, broker)| !broker.fenced);
        Metadata {
            version: self.version,
            state: self.state.clone(),
            brokers: live.map(|(node, broker)| (*node, broker.broker_epoch)).collect(),
        }
    }

    /// Assigns a broker epoch to a gateway's boot, superseding any earlier one.
    pub fn register(&mut self, now: Time, node: NodeId, boot: u64) -> Option<i64> {
        let known = self.brokers.get(&node);
        if let Some(broker) = known.filter(|broker| broker.boot >= boot) {
            return (broker.boot == boot).then_some(broker.broker_epoch);
        }
        let soon = known.is_some_and(|broker| !broker.fenced);
        if soon && self.bug == Bug::LeadOnAfterCut {
            let broker = self.brokers.get_mut(&node)?;
            (broker.boot, broker.heard) = (boot, now);
            return Some(broker.broker_epoch);
        }
        self.fence(node);
        self.version += 1;
        let broker_epoch = self.version as i64;
        // Before the first leader all logs are empty, so there is nothing to prove.
        let fresh = self.state.leader_epoch == 0;
        let broker = Broker { broker_epoch, boot, heard: now, fenced: true, proven: fresh };
        self.brokers.insert(node, broker);
        Some(broker_epoch)
    }

    pub fn heartbeat(&mut self, now: Time, node: NodeId, broker_epoch: i64) {
        let Some(broker) = self.brokers.get_mut(&node) else { return };
        if broker.broker_epoch != broker_epoch {
            return;
        }
        broker.heard = now;
        if broker.fenced {
            broker.fenced = false;
            self.version += 1;
        }
        self.elect();
    }

    /// Fences silent gateways.
    pub fn tick(&mut self, now: Time) {
        let session_ms = self.session_ms;
        let silent = self
            .brokers
            .iter()
            .filter(|(_, broker)| !broker.fenced && now > broker.heard.plus_ms(session_ms));
        for node in silent.map(|(node, _)| *node).collect::<Vec<_>>() {
            self.fence(node);
        }
        self.elect();
    }

    /// Gives the leadership to another in-sync replica, as a preferred election does.
    pub fn move_leader(&mut self, node: NodeId) {
        let live = self.brokers.get(&node).is_some_and(|broker| !broker.fenced && broker.proven);
        if live && self.state.is_in_sync(node) && self.state.leader != Some(node) {
            self.lead(node);
        }
    }

    /// Handles AlterPartition by Kafka's rules. `None` if it is rejected.
    pub fn alter(&mut self, from: NodeId, alter_partition: &AlterPartition) -> Option<()> {
        let state = &mut self.state;
        let epochs = (alter_partition.leader_epoch.0, alter_partition.partition_epoch);
        if state.leader != Some(from) || epochs != (state.leader_epoch, state.partition_epoch) {
            return None;
        }
        for member in &alter_partition.isr {
            let broker = self.brokers.get(&member.node)?;
            let other = member.broker_epoch >= 0 && member.broker_epoch != broker.broker_epoch;
            if broker.fenced || other || !state.is_replica(member.node) {
                return None;
            }
        }
        let isr = alter_partition.isr.iter().map(|member| member.node).collect();
        self.set_isr(isr);
        for node in &self.state.isr {
            if let Some(broker) = self.brokers.get_mut(node) {
                broker.proven = true;
            }
        }
        Some(())
    }

    fn fence(&mut self, node: NodeId) {
        let Some(broker) = self.brokers.get_mut(&node) else { return };
        if !broker.fenced {
            broker.fenced = true;
            self.version += 1;
        }
        if self.state.leader == Some(node) {
            self.state.leader = None;
            self.state.leader_epoch += 1;
        }
        if self.state.is_in_sync(node) {
            let left = self.state.isr.iter().copied().filter(|member| *member != node);
            self.set_isr(left.collect());
        }
    }

    /// Sets the in-sync set. Replicas that leave a set too small to commit stay eligible (KIP-966).
    fn set_isr(&mut self, isr: Vec<NodeId>) {
        let state = &mut self.state;
        let before = state.elr.iter().chain(&state.isr).copied().collect::<Vec<_>>();
        state.elr = match isr.len() < self.min_insync {
            true => before.into_iter().filter(|node| !isr.contains(node)).collect(),
            false => Vec::new(),
        };
        state.isr = isr;
        state.partition_epoch += 1;
        self.version += 1;
    }

    fn elect(&mut self) {
        if self.state.leader.is_some() {
            return;
        }
        let eligible: Vec<NodeId> = self.state.isr.iter().chain(&self.state.elr).copied().collect();
        let live = |node: &NodeId| self.brokers.get(node).filter(|broker| !broker.fenced);
        let proven = |node: &NodeId| live(node).is_some_and(|broker| broker.proven);
        let trusted = |node: &NodeId| node.0 > self.liars || self.bug == Bug::TrustAfterCut;
        let sure = |node: &NodeId| proven(node) || trusted(node) && live(node).is_some();
        if let Some(node) = eligible.iter().copied().find(sure) {
            self.lead(node);
        }
    }

    fn lead(&mut self, node: NodeId) {
        self.state.leader = Some(node);
        self.state.leader_epoch += 1;
        match self.state.is_in_sync(node) {
            true => self.set_isr(self.state.isr.clone()),
            false => {
                let mut isr = self.state.isr.clone();
                isr.push(node);
                self.set_isr(isr);
            }
        }
        if let Some(broker) = self.brokers.get_mut(&node) {
            broker.proven = true;
        }
    }
}
