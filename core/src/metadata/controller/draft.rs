//! A decision in progress: the image plus the records decided so far.
//!
//! One decision may change a partition for several reasons, such as two gateways being fenced
//! together. Each change sees the result of the previous one, and a single record holds the
//! outcome.

use super::super::marks::Strain;
use super::super::shortness::Shortness;
use super::super::{Image, PartitionState, Record};
use super::election::{self, Cause};
use super::partitions::Ranking;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use weir_protocol::small::{SmallMap, SmallSet};
use weir_protocol::types::{NodeId, PartitionNumber};

/// Whether a gateway may lead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Liveness {
    pub alive: bool,
    /// Alive, and not about to be stopped.
    pub active: bool,
    pub strain: Strain,
    /// Of the partition in question: see [`Image::shortness`].
    pub shortness: u8,
}

impl Liveness {
    /// Of the gateways that may lead, one with the least of this does. A log that is about to lose
    /// unsent records is worse than a short history, and that is worse than a slow card.
    pub fn handicap(self) -> (Strain, u8, Strain) {
        let full = if self.strain == Strain::Slow { Strain::None } else { self.strain };
        (full, self.shortness, self.strain)
    }
}

#[derive(Debug)]
pub(super) struct Draft<'a> {
    pub image: &'a Image,
    liveness: SmallMap<NodeId, Liveness>,
    states: BTreeMap<PartitionNumber, PartitionState>,
    records: Vec<Record>,
    /// `None` while it is the image's.
    shortness: Option<Shortness>,
    /// The first leader epoch after the last restore.
    restore_epoch: i32,
}

impl<'a> Draft<'a> {
    pub fn new(image: &'a Image) -> Draft<'a> {
        let liveness = image.brokers().map(|broker| {
            let (alive, active) = (!broker.fenced, broker.is_active());
            (broker.node, Liveness { alive, active, strain: broker.strain(), shortness: 0 })
        });
        let (liveness, restore_epoch) = (liveness.collect(), image.restore_point().leader_epoch);
        let (states, records) = (BTreeMap::new(), Vec::new());
        Draft { image, liveness, states, records, shortness: None, restore_epoch }
    }

    pub fn restore_epoch(&self) -> i32 {
        self.restore_epoch
    }

    pub fn set_state(&mut self, number: PartitionNumber, state: PartitionState) {
        self.states.insert(number, state);
    }

    pub fn push(&mut self, record: Record) {
        self.records.push(record);
    }

    /// Like [`Draft::push`], for a record that each partition of a topic may ask for in turn.
    pub fn push_once(&mut self, record: Record) {
        if self.records.last() != Some(&record) {
            self.records.push(record);
        }
    }

    pub fn into_records(self) -> Vec<Record> {
        let image = self.image;
        let partitions = self.states.into_iter().filter_map(|(number, state)| {
            let of = image.partition_of(number)?;
            Some(Record::Partition { topic: of.topic, index: of.index, state })
        });
        self.records.into_iter().chain(partitions).collect()
    }

    pub fn liveness(&self, node: NodeId) -> Liveness {
        self.liveness.get(&node).copied().unwrap_or_default()
    }

    /// Like [`Draft::liveness`], for one of a gateway's replicas.
    pub fn fitness(&self, number: PartitionNumber, node: NodeId) -> Liveness {
        let shortness = self.shortness.as_ref().unwrap_or(&self.image.shortness);
        Liveness { shortness: shortness.get(number, node), ..self.liveness(node) }
    }

    /// Marks the replicas with a short history. Their partitions keep their leaders for now.
    pub fn rank<'r>(&mut self, rankings: impl Iterator<Item = &'r Ranking>) {
        let mut changed = SmallSet::new();
        for Ranking { number, shortness: replicas, .. } in rankings {
            let all = self.shortness.get_or_insert_with(|| self.image.shortness.clone());
            let is_new = |(node, shortness): &&(NodeId, u8)| all.set(*number, *node, *shortness);
            changed.extend(replicas.iter().filter(is_new).map(|(node, _)| *node));
        }
        if let Some(all) = &self.shortness {
            self.records.extend(changed.into_iter().map(|node| all.record(self.image, node)));
        }
    }

    pub fn state(&self, number: PartitionNumber) -> Option<&PartitionState> {
        self.states.get(&number).or_else(|| self.image.state(number))
    }

    /// Applies `alter_partition` to one partition, then derives the consequences, including the
    /// leader. Returns whether anything changed.
    pub fn change(
        &mut self,
        number: PartitionNumber,
        cause: Cause,
        alter_partition: impl FnOnce(&mut PartitionState),
    ) -> bool {
        let Some(topic) = self.image.topic_of(number) else { return false };
        let Some(before) = self.state(number) else { return false };
        let mut requested = before.clone();
        alter_partition(&mut requested);
        let liveness = |node| self.fitness(number, node);
        let changed = election::derive_state(before, requested, &topic.policy, cause, liveness);
        let Some(mut state) = changed else { return false };
        if state.leader.is_some() {
            state.leader_epoch = state.leader_epoch.max(self.restore_epoch);
        }
        self.set_state(number, state);
        true
    }

    /// Fences a gateway that is stopping: it leaves the in-sync sets, and others take over its
    /// leaderships.
    pub fn fence(&mut self, node: NodeId) {
        self.leave_together(&[node], None);
    }

    /// Removes a gateway from the in-sync sets. `condition` determines whether it stays eligible to
    /// lead.
    pub fn leave(&mut self, node: NodeId, condition: LogCondition) {
        self.leave_together(&[], Some((node, condition)));
    }

    /// Fences gateways, and removes them and one that `returns` from the in-sync sets in one step.
    /// None of them can have missed a record that another has committed, so if they leave a set too
    /// small, each stays eligible.
    pub fn leave_together(&mut self, fenced: &[NodeId], returns: Option<(NodeId, LogCondition)>) {
        for &node in fenced {
            let draining = self.image.broker(node).is_some_and(|broker| broker.draining);
            self.set_state_of(node, true, draining);
        }
        let all: Vec<_> =
            fenced.iter().map(|it| (*it, LogCondition::Intact)).chain(returns).collect();
        all.iter().for_each(|(node, _)| _ = self.liveness.insert(*node, Liveness::default()));
        let numbers = all.iter().flat_map(|(node, _)| self.image.replicas_on(*node));
        for number in numbers.collect::<BTreeSet<PartitionNumber>>() {
            let Some(state) = self.state(number) else { continue };
            let is_lost = |(node, condition): &(NodeId, LogCondition)| match condition {
                LogCondition::Intact => false,
                LogCondition::Incomplete => state.isr.iter().chain(&state.elr).any(|it| it != node),
                LogCondition::Wiped => true,
            };
            // After a restore, each gateway of the in-sync set may still claim the partition. One
            // with a single replica keeps its leader, and clients wait for that to return.
            let stays = |it: &(NodeId, LogCondition)| {
                self.is_unclaimed(state) && it.1 != LogCondition::Wiped
                    || state.replicas == [it.0] && !is_lost(it)
            };
            let leaving = all.iter().filter(|it| state.is_replica(it.0) && !stays(it));
            let lost = leaving.clone().find(|it| is_lost(it)).map(|(node, _)| *node);
            let leaving: Vec<NodeId> = leaving.map(|(node, _)| *node).collect();
            if !leaving.is_empty() {
                let cause = Cause { lost, ..Cause::default() };
                self.change(number, cause, |state| state.isr.retain(|it| !leaving.contains(it)));
            }
        }
    }

    /// Unfences a gateway, which then leads the leaderless partitions that it is eligible for.
    pub fn unfence(&mut self, node: NodeId, draining: bool) {
        self.set_state_of(node, false, draining);
        self.claim(node);
        for number in self.image.replicas_on(node) {
            if self.state(number).is_some_and(|state| state.leader.is_none()) {
                self.change(number, Cause::default(), |_| {});
            }
        }
    }

    /// Marks a gateway as draining, and moves its leaderships where possible.
    pub fn drain(&mut self, node: NodeId) {
        self.set_state_of(node, false, true);
        self.hand_over_leaderships(node);
    }

    /// Moves each of a gateway's leaderships that another replica can take over.
    pub fn hand_over_leaderships(&mut self, node: NodeId) {
        for number in self.image.led_by(node) {
            self.change(number, Cause::default(), |_| {});
        }
    }

    pub fn set_state_of(&mut self, node: NodeId, fenced: bool, draining: bool) {
        let broker = self.image.broker(node);
        let holds = broker.is_some_and(|broker| broker.holds_partitions);
        let strain = broker.map(|broker| broker.strain()).unwrap_or_default();
        let (alive, active) = (!fenced, holds && !fenced && !draining);
        self.liveness.insert(node, Liveness { alive, active, strain, shortness: 0 });
        self.records.push(Record::BrokerState { node, fenced, draining });
    }
}

/// The state of the log of a gateway that has left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LogCondition {
    Intact,
    /// The log lacks some flushed data. It counts only if no other replica is complete.
    Incomplete,
    /// The store has been replaced.
    Wiped,
}
