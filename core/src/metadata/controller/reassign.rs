//! Reassignment of partitions: new replicas are added, catch up, and then replace the old ones
//! (KIP-455).

use super::super::placement::Placement;
use super::super::{Image, MetadataError, PartitionState, Topic};
use super::draft::Draft;
use super::election::Cause;
use super::{Controller, Decision};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use weir_protocol::error::ErrorCode;
use weir_protocol::types::NodeId;

/// The requested replicas of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reassignment {
    pub topic: String,
    pub index: i32,
    /// `None` cancels the reassignment in progress.
    pub replicas: Option<Vec<i32>>,
}

impl Image {
    /// The partitions that are being reassigned, ordered by topic and index.
    pub fn reassignments(&self) -> impl Iterator<Item = (&Topic, i32, &PartitionState)> {
        self.topics_by_name().flat_map(move |topic| {
            (0..).zip(&topic.partitions).filter_map(move |(index, number)| {
                let state = self.state(*number).filter(|state| state.is_reassigned())?;
                Some((topic, index, state))
            })
        })
    }
}

impl Controller {
    /// Handles AlterPartitionReassignments, each partition independently.
    pub fn reassign(
        &self,
        image: &Image,
        reassignments: &[Reassignment],
        may_change_factor: bool,
    ) -> Decision<Vec<Result<(), MetadataError>>> {
        let mut draft = Draft::new(image);
        let placement = Placement::new(image, self.settings.node);
        let one =
            |reassignment| reassign_one(&mut draft, &placement, reassignment, may_change_factor);
        let answer = reassignments.iter().map(one).collect();
        Decision { records: draft.into_records(), answer }
    }
}

fn reassign_one(
    draft: &mut Draft<'_>,
    placement: &Placement,
    reassignment: &Reassignment,
    may_change_factor: bool,
) -> Result<(), MetadataError> {
    let unknown = |what: String| MetadataError::new(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, what);
    let topic = draft.image.topic(&reassignment.topic);
    let topic = topic
        .ok_or_else(|| unknown(format!("Unable to find a topic named {}.", reassignment.topic)))?;
    let number = topic.partition(reassignment.index);
    let found = number.and_then(|number| Some((number, draft.state(number)?)));
    let (number, state) = found.ok_or_else(|| {
        unknown(format!("Unable to find partition {}-{}.", reassignment.topic, reassignment.index))
    })?;
    let target = match &reassignment.replicas {
        None => cancelled(state, &topic.name, reassignment.index)?,
        Some(replicas) => {
            let replicas = placement.check_replicas(replicas)?;
            let current = state.replicas.len() - state.adding.len();
            if !may_change_factor && replicas.len() != current {
                let why = format!(
                    "The replication factor is changed from {current} to {}",
                    replicas.len()
                );
                return Err(MetadataError::new(ErrorCode::INVALID_REPLICATION_FACTOR, why));
            }
            started(state, replicas)
        }
    };
    draft.change(number, Cause::default(), |state| *state = target);
    // A cancelled move would start again otherwise.
    topic.mark_placed(true).into_iter().for_each(|record| draft.push_once(record));
    Ok(())
}

/// The state after cancelling a reassignment: the replicas being added are removed immediately.
fn cancelled(
    state: &PartitionState,
    topic: &str,
    index: i32,
) -> Result<PartitionState, MetadataError> {
    if !state.is_reassigned() {
        let why = "No partition reassignment is in progress.";
        return Err(MetadataError::new(ErrorCode::NO_REASSIGNMENT_IN_PROGRESS, why));
    }
    let target = without(state, &state.adding);
    if target.isr.is_empty() && target.elr.is_empty() {
        let why = format!(
            "Unable to revert partition assignment for {topic}:{index} because it would require \
             an unclean leader election."
        );
        return Err(MetadataError::new(ErrorCode::INVALID_REPLICA_ASSIGNMENT, why));
    }
    Ok(PartitionState { adding: Vec::new(), removing: Vec::new(), ..target })
}

/// The state that starts a reassignment to `target`, replacing any that is in progress.
pub(super) fn started(state: &PartitionState, target: Vec<NodeId>) -> PartitionState {
    // Drop replicas that only the replaced reassignment added, unless no other replica is complete.
    let stray = |node: &NodeId| state.adding.contains(node) && !target.contains(node);
    let strays: Vec<NodeId> = state.replicas.iter().copied().filter(stray).collect();
    let trimmed = without(state, &strays);
    let mut next = match trimmed.isr.is_empty() && trimmed.elr.is_empty() {
        true => state.clone(),
        false => trimmed,
    };
    let is_original = |node: &NodeId| state.replicas.contains(node) && !state.adding.contains(node);
    let leaves = |node: &NodeId| !target.contains(node);
    next.removing = next.replicas.iter().copied().filter(leaves).collect();
    next.adding = target.iter().copied().filter(|node| !is_original(node)).collect();
    next.replicas = target.into_iter().chain(next.removing.iter().copied()).collect();
    next
}

pub(super) fn without(state: &PartitionState, removed: &[NodeId]) -> PartitionState {
    let mut state = state.clone();
    for nodes in [&mut state.replicas, &mut state.isr, &mut state.elr, &mut state.adding] {
        nodes.retain(|node| !removed.contains(node));
    }
    state
}
