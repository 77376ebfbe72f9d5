//! The state of a partition that the controller decides: replicas, leader, in-sync set, epochs.

use alloc::vec;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use weir_protocol::types::NodeId;

/// One partition's replication, as KRaft's `PartitionRegistration`. Each list has at most
/// [`REPLICAS_MAX`](weir_protocol::limits::REPLICAS_MAX) nodes and none twice.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionState {
    /// The first one is the preferred leader.
    pub replicas: Vec<NodeId>,
    /// In-sync replicas. Each has all records below the high watermark on flash.
    pub isr: Vec<NodeId>,
    /// Eligible leader replicas (KIP-966). They are no longer in sync, but have all records below
    /// the high watermark, which has not moved since they left.
    pub elr: Vec<NodeId>,
    pub leader: Option<NodeId>,
    /// Increases with each new leader, and whenever followers must recheck their logs.
    pub leader_epoch: i32,
    /// Increases with each change of this state. Requests with an older epoch are rejected.
    pub partition_epoch: i32,
    /// Replicas that a reassignment is adding. They are already in `replicas`.
    pub adding: Vec<NodeId>,
    /// Replicas that a reassignment will remove. They stay in `replicas` until it completes.
    pub removing: Vec<NodeId>,
}

impl PartitionState {
    /// The state of a partition whose only replica is on `node`.
    pub fn alone(node: NodeId) -> PartitionState {
        PartitionState {
            replicas: vec![node],
            isr: vec![node],
            leader: Some(node),
            ..PartitionState::default()
        }
    }

    pub fn is_replica(&self, node: NodeId) -> bool {
        self.replicas.contains(&node)
    }

    pub fn is_in_sync(&self, node: NodeId) -> bool {
        self.isr.contains(&node)
    }
}
