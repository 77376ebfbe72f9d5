//! Decisions that make a rollback visible: of a whole site, or of the only replica of a partition.
//!
//! | event | decision |
//! |---|---|
//! | a restored gateway becomes the controller | a new restore point; all gateways are fenced |
//! | a gateway is unfenced | it claims the partitions from before that point that it fully holds |
//! | a gateway registers again | a new leader epoch for the partitions that only it holds |
//!
//! The backups of a site's gateways are taken at different times. One gateway's backup is
//! consistent across partitions, but a mixture is not: it could hold a transaction's commit without
//! its records. So the first gateway to return becomes the only in-sync replica wherever it can,
//! and the others follow it.

use super::super::{Image, PartitionState, Record, RestorePoint, epoch_by_clock};
use super::Controller;
use super::draft::Draft;
use alloc::vec::Vec;
use weir_protocol::types::{NodeId, PartitionNumber, WallTime};

impl Controller {
    pub fn set_wall_clock(&mut self, wall: Option<WallTime>) {
        self.clock_epoch = epoch_by_clock(wall);
    }

    /// Records a restore from a backup. No partition is served until it has a new leader epoch.
    pub fn restored(&self, image: &Image, random: u64) -> Vec<Record> {
        let point = RestorePoint::beyond(image, self.clock_epoch, random);
        let mut records = Vec::from([Record::NextProducerId { id: point.producer_id }]);
        for broker in image.brokers() {
            let (node, draining) = (broker.node, broker.draining);
            records.push(point.record(image, node));
            records.push(Record::BrokerState { node, fenced: true, draining });
        }
        records
    }
}

impl Draft<'_> {
    /// Whether a partition has had no leader since the site was restored.
    pub(super) fn is_unclaimed(&self, state: &PartitionState) -> bool {
        state.leader_epoch < self.restore_epoch()
    }

    /// Makes a gateway the leader and only in-sync replica of the unclaimed partitions that it
    /// held in full at the time of the backup.
    pub(super) fn claim(&mut self, node: NodeId) {
        for number in self.image.replicas_on(node) {
            let Some(state) = self.state(number).filter(|it| self.is_unclaimed(it)) else {
                continue;
            };
            let complete = if state.isr.is_empty() { &state.elr } else { &state.isr };
            if complete.contains(&node) {
                let (isr, elr, leader) = (Vec::from([node]), Vec::new(), Some(node));
                let state = PartitionState { isr, elr, leader, ..state.clone() };
                self.start_epoch(number, state, self.restore_epoch());
            }
        }
    }

    /// Gives the partitions that only this gateway holds a new leader epoch, as Kafka does at each
    /// start. The gateway may have started from an old copy of its card without knowing it.
    pub(super) fn renew_epochs(&mut self, node: NodeId, clock_epoch: i32) {
        let state_of = |number| Some((number, self.state(number)?.clone()));
        let states = self.image.replicas_on(node).filter_map(state_of);
        let own: Vec<(PartitionNumber, PartitionState)> =
            states.filter(|(_, state)| state.replicas == [node]).collect();
        let next = own.iter().map(|(_, state)| state.leader_epoch.saturating_add(1));
        let by_clock = self.image.restore_point().shifted(clock_epoch);
        let epoch = next.fold(by_clock.max(self.restore_epoch()), i32::max);
        for (number, state) in own {
            self.start_epoch(number, state, epoch);
        }
    }

    fn start_epoch(&mut self, number: PartitionNumber, state: PartitionState, leader_epoch: i32) {
        let partition_epoch = state.partition_epoch.saturating_add(1);
        self.set_state(number, PartitionState { leader_epoch, partition_epoch, ..state });
    }
}
