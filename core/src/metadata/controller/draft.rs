//! A decision in progress: the image plus the records decided so far.
//!
//! One decision may change a partition for several reasons, such as two gateways being fenced
//! together. Each change sees the result of the previous one, and a single record holds the
//! outcome.

use super::super::marks::Strain;
use super::super::{Image, PartitionState, Record};
use super::election::{self, Cause};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use weir_protocol::small::SmallMap;
use weir_protocol::types::{NodeId, PartitionNumber};

/// Whether a gateway may lead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Liveness {
    pub alive: bool,
    /// Alive, and not about to be stopped.
    pub active: bool,
    /// Of the gateways that may lead, one with the least strain does.
    pub strain: Strain,
}

#[derive(Debug)]
pub(super) struct Draft<'a> {
    pub image: &'a Image,
    liveness: SmallMap<NodeId, Liveness>,
    states: BTreeMap<PartitionNumber, PartitionState>,
    records: Vec<Record>,
    /// The first leader epoch after the last restore.
    restore_epoch: i32,
}

impl<'a> Draft<'a> {
    pub fn new(image: &'a Image) -> Draft<'a> {
        let liveness = image.brokers().map(|broker| {
            let (alive, active) = (!broker.fenced, broker.is_active());
            (broker.node, Liveness { alive, active, strain: broker.strain() })
        });
        let (liveness, restore_epoch) = (liveness.collect(), image.restore_point().leader_epoch);
        Draft { image, liveness, states: BTreeMap::new(), records: Vec::new(), restore_epoch }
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
        let liveness = |node| self.liveness(node);
        let changed = election::derive_state(before, requested, &topic.policy, cause, liveness);
        let Some(mut state) = changed else { return false };
        if state.leader.is_some() {
            state.leader_epoch = state.leader_epoch.max(self.restore_epoch);
        }
        self.set_state(number, state);
        true
    }

    /// Fences a gateway that timed out or is stopping: it leaves the in-sync sets, and others take
    /// over its leaderships.
    pub fn fence(&mut self, node: NodeId) {
        let draining = self.image.broker(node).is_some_and(|broker| broker.draining);
        self.set_state_of(node, true, draining);
        self.leave(node, LogCondition::Intact);
    }

    /// Removes a gateway from the in-sync sets. `condition` determines whether it stays eligible to
    /// lead.
    pub fn leave(&mut self, node: NodeId, condition: LogCondition) {
        self.liveness.insert(node, Liveness::default());
        for number in self.image.replicas_on(node) {
            let Some(state) = self.state(number) else { continue };
            // After a restore, each gateway of the in-sync set may still claim the partition.
            if self.is_unclaimed(state) && condition != LogCondition::Wiped {
                continue;
            }
            // A partition with one replica keeps its leader, and clients wait for it to return.
            let alone = state.replicas == [node];
            let only = state.isr.iter().chain(&state.elr).all(|other| *other == node);
            let lost = match condition {
                LogCondition::Intact => false,
                LogCondition::Incomplete => !only,
                LogCondition::Wiped => true,
            };
            if !lost && alone {
                continue;
            }
            let cause = Cause { lost: lost.then_some(node), ..Cause::default() };
            self.change(number, cause, |state| state.isr.retain(|other| *other != node));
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
        let liveness = Liveness { alive: !fenced, active: holds && !fenced && !draining, strain };
        self.liveness.insert(node, liveness);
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
