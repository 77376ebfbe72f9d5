//! Decides whether a client may read a partition here, and which replica a consumer should read
//! from.

use super::{Replicas, Role};
use crate::metadata::Image;
use crate::replica::Leader;
use weir_protocol::error::ErrorCode;
use weir_protocol::types::{LeaderEpoch, NodeId, Offset, PartitionNumber};

impl Replicas {
    /// Validates a client's current leader epoch, as Kafka does. An epoch of -1 skips the check.
    pub fn check_epoch(
        &self,
        number: PartitionNumber,
        current_leader_epoch: i32,
    ) -> Result<&Leader, ErrorCode> {
        let leader = self.leader(number)?;
        same_epoch(current_leader_epoch, leader.epoch())?;
        Ok(leader)
    }

    /// Checks that a consumer may read the partition here. `nearby` is whether it can read from a
    /// follower (KIP-392), whose log must be a prefix of the leader's.
    pub fn check_reader(
        &self,
        number: PartitionNumber,
        nearby: bool,
        current_leader_epoch: i32,
    ) -> Result<(), ErrorCode> {
        let epoch = match self.by_number.get(&number).map(|replica| &replica.role) {
            Some(Role::Leads(leading)) => leading.leader.epoch(),
            Some(Role::Follows(following)) if nearby && following.follower.is_matched() => {
                following.follower.leader_epoch()
            }
            _ => return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER),
        };
        if self.is_cut_off(number) {
            return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
        same_epoch(current_leader_epoch, epoch)
    }

    /// Whether a partition is withheld from clients, because another gateway may have taken over.
    pub(super) fn is_cut_off(&self, number: PartitionNumber) -> bool {
        let is_own = |leader: &Leader| leader.followers().next().is_none();
        self.cut_off && !(self.is_read_only && self.led(number).is_some_and(is_own))
    }

    /// Returns a partition's leader as reported to clients. This gateway does not report itself
    /// while it is cut off, and no other gateway while it is read-only.
    pub fn known_leader(&self, image: &Image, number: PartitionNumber) -> Option<NodeId> {
        if self.is_read_only {
            return self.leader(number).is_ok().then_some(self.node);
        }
        image.leader(number).filter(|leader| !(self.cut_off && *leader == self.node))
    }

    /// Returns the preferred read replica in a consumer's rack (KIP-392). It must be in sync, have
    /// the requested offset, and be known to serve consumers.
    pub fn nearby_replica(
        &self,
        image: &Image,
        number: PartitionNumber,
        rack: &str,
        from: Offset,
    ) -> Option<NodeId> {
        let is_there = |node: NodeId| {
            let broker = image.broker(node);
            broker.is_some_and(|it| it.serves() && it.rack.as_deref() == Some(rack))
        };
        let leader = self.leader(number).ok()?;
        if is_there(self.node) {
            return None;
        }
        let followers = leader.followers();
        let fit = followers.filter(|it| {
            let has_offset = it.start <= Some(from) && from <= it.fetch_offset;
            it.in_sync && it.is_readable && has_offset && is_there(it.node)
        });
        fit.max_by_key(|it| it.fetch_offset).map(|it| it.node)
    }
}

fn same_epoch(believed: i32, epoch: LeaderEpoch) -> Result<(), ErrorCode> {
    match believed {
        -1 => Ok(()),
        believed if believed < epoch.0 => Err(ErrorCode::FENCED_LEADER_EPOCH),
        believed if believed > epoch.0 => Err(ErrorCode::UNKNOWN_LEADER_EPOCH),
        _ => Ok(()),
    }
}
