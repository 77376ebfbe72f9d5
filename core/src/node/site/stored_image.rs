//! The metadata of a gateway that is read-only before it has registered.
//!
//! Registering takes a write, and so does committing the stored entries. The gateway therefore
//! serves from a temporary image, which it builds from the entries that no later start can take
//! back. Those are all entries of a standalone gateway. In a site they are all but the last,
//! because a controller proposes a change only once the previous one is committed. The last one
//! counts too if this gateway has records of a topic that it creates.
//!
//! The image names this gateway, at its current address, as the leader of the partitions that only
//! it holds. Leader epochs stay as they are stored, which is safe because nothing is appended. The
//! image never reaches the log, so it cannot cause a record to be deleted.
//!
//! If the log becomes writable, the image is dropped and startup continues where it was.

use super::super::replication::Replicas;
use super::super::{AccessState, Node, Output, Phase};
use crate::metadata::{Image, PartitionState, Record};
use alloc::boxed::Box;
use alloc::vec::Vec;
use weir_log::{Policy, RetentionClass};
use weir_protocol::types::{PartitionNumber, Time};

impl Node {
    /// Starts serving without having registered. Does nothing until the metadata has been read, or
    /// if the users and ACLs are unknown.
    pub(in crate::node) fn serve_stored_image(&mut self, now: Time) {
        if !matches!(self.access_state(), AccessState::Stored | AccessState::Current) {
            return;
        }
        let Some(image) = self.stored_image() else { return };
        self.site.committed_image = Some(Box::new(core::mem::replace(&mut self.image, image)));
        self.phase = Phase::Fenced;
        self.check_lease(now);
        self.forget_unused_transactions();
        let me = self.settings.node;
        let own = self.image.states().filter(|(_, state)| state.replicas == [me]);
        for number in own.map(|(number, _)| number).collect::<Vec<PartitionNumber>>() {
            if self.log.partition(number).is_none() {
                self.log.set_partition(number, Policy::forever(RetentionClass::Long));
            }
            self.lead_stored(now, number);
        }
        self.outputs.push_back(Output::Ready);
    }

    /// Returns to waiting for the registration. Clients are disconnected, because the committed
    /// image would tell them that their topics do not exist.
    pub(in crate::node) fn drop_stored_image(&mut self, now: Time) {
        let Some(committed) = self.site.committed_image.take() else { return };
        self.connections.close_all(&mut self.outputs);
        for number in self.image.replicas_on(self.settings.node).collect::<Vec<_>>() {
            self.resign_coordinator(now, number);
        }
        self.image = *committed;
        self.replicas = Replicas::new(&self.settings);
        self.phase = Phase::Replaying;
    }

    /// Builds the temporary image. Returns `None` if the gateway has never been registered.
    pub(in crate::node) fn stored_image(&mut self) -> Option<Image> {
        let mut entries = self.site.quorum.as_ref()?.undelivered();
        let last = if self.site.has_other_members() { entries.pop() } else { None };
        let mut image = self.image.clone();
        for (position, payload) in entries {
            for record in self.decode_entry(position, &payload)? {
                image.apply(&record, position.index);
            }
        }
        if let Some((position, payload)) = last {
            let mut next = image.clone();
            for record in super::records(position, &payload).into_iter().flatten() {
                next.apply(&record, position.index);
            }
            let is_new = |number: PartitionNumber| {
                image.partition_of(number).is_none() && next.partition_of(number).is_some()
            };
            let has_records =
                |number| self.log.partition(number).is_some_and(|it| it.log_end.0 > 0);
            if self.log.partitions().any(|(number, _)| is_new(number) && has_records(number)) {
                image = next;
            }
        }
        let node = self.settings.node;
        let own = image.broker(node).filter(|own| own.directory == self.log.store())?.clone();
        // The stored incarnation keeps the gateway from taking itself for registered.
        let mut records = Vec::from([
            Record::Broker {
                node,
                directory: own.directory,
                incarnation: own.incarnation,
                rack: self.settings.rack.clone(),
                kafka: (self.settings.advertised_host.clone(), self.settings.advertised_port),
                peer: own.peer,
                broker: own.holds_partitions,
            },
            Record::BrokerState { node, fenced: false, draining: false },
        ]);
        for topic in image.topics() {
            for (index, number) in (0..).zip(&topic.partitions) {
                let Some(state) = image.state(*number).filter(|it| it.replicas == [node]) else {
                    continue;
                };
                let PartitionState { leader_epoch, partition_epoch, .. } = *state;
                let state =
                    PartitionState { leader_epoch, partition_epoch, ..PartitionState::alone(node) };
                records.push(Record::Partition { topic: topic.id, index, state });
            }
        }
        records.iter().for_each(|record| image.apply(record, own.epoch.0));
        Some(image)
    }
}
