//! Changes the node id in a standalone gateway's log, so that a copy can become another gateway.
//!
//! Afterwards, all metadata is in one snapshot under the new id. The caller writes the superblocks
//! last, so a power cut leaves the log either unchanged or fully renumbered.

use super::Record;
use super::rewrite::Stored;
use crate::metadata::PartitionState;
use crate::quorum::Formation;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use weir_log::OpenError;
use weir_log::inspect::Perform;
use weir_protocol::local::SESSIONS_PREFIX;
use weir_protocol::types::NodeId;

/// Changes the node id in a log that no node has open. The caller must update the superblocks.
pub fn renumber(
    medium_bytes: u64,
    (from, to): (NodeId, NodeId),
    perform: Perform<'_>,
) -> Result<(), OpenError> {
    let stored = Stored::read(medium_bytes, from, perform)?;
    let records = stored.image().snapshot().into_iter();
    let renamed: Vec<Record> = records.map(|record| rename(record, from, to)).collect();
    let formation = Formation::alone(to, stored.directory());
    stored.replace(&renamed, formation, perform)
}

/// Replaces the node id `from` with `to` in a record.
fn rename(mut record: Record, from: NodeId, to: NodeId) -> Record {
    let change = |node: &mut NodeId| {
        if *node == from {
            *node = to;
        }
    };
    match &mut record {
        Record::Broker { node, .. }
        | Record::BrokerEpoch { node, .. }
        | Record::BrokerState { node, .. }
        | Record::BrokerRemoved { node }
        | Record::BrokerConfig { node, .. }
        | Record::Voter { node, .. }
        | Record::VoterRemoved { node } => change(node),
        Record::Partition { state, .. } => {
            let PartitionState { replicas, isr, elr, leader, adding, removing, .. } = state;
            for nodes in [replicas, isr, elr, adding, removing] {
                nodes.iter_mut().for_each(change);
            }
            leader.iter_mut().for_each(change);
        }
        Record::Topic { name, .. } if *name == sessions_of(from) => *name = sessions_of(to),
        _ => {}
    }
    record
}

fn sessions_of(node: NodeId) -> String {
    format!("{SESSIONS_PREFIX}{}", node.0)
}
