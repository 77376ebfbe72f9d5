//! Derives the consequences of a partition change: completion of a reassignment, the eligible
//! leader replicas (KIP-966), the leader, and the epochs.
//!
//! | in-sync set after the change | eligible leader replicas | leader candidates |
//! |---|---|---|
//! | at least the required size | none | the in-sync set |
//! | smaller | previously in-sync or eligible replicas that kept their log | the in-sync set |
//! | empty | the same | the eligible leader replicas |
//!
//! This is safe because a leader does not advance the high watermark while fewer than
//! [`PartitionState::in_sync_required`] replicas are in sync. A replica that leaves the set at that
//! point has every committed record.

use super::super::PartitionState;
use super::super::configs::Policy;
use super::draft::Liveness;
use alloc::vec::Vec;
use weir_protocol::small::SmallSet;
use weir_protocol::types::NodeId;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Election {
    /// Keep the current leader as long as it is eligible.
    #[default]
    Any,
    /// Elect the first replica if it is eligible.
    Preferred,
    /// If no replica is eligible, elect any live one. This can lose acknowledged records.
    Unclean,
}

/// The circumstances of a partition change that affect its outcome.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Cause {
    pub election: Election,
    /// A replica that has lost data.
    pub lost: Option<NodeId>,
    /// Whether this grants an AlterPartition request. The leader learns of that from a new
    /// partition epoch, so the epoch increases even if nothing else changes.
    pub granted: bool,
}

impl PartitionState {
    /// The number of in-sync replicas needed to commit: `min.insync.replicas`, capped at the number
    /// of replicas. Those that are being added do not count, or writes would wait for their copy.
    pub fn in_sync_required(&self, min_insync_replicas: usize) -> usize {
        min_insync_replicas.min(self.replicas.len().saturating_sub(self.adding.len())).max(1)
    }

    pub fn is_reassigned(&self) -> bool {
        !self.adding.is_empty() || !self.removing.is_empty()
    }
}

/// Derives the full new state from a requested change. `None` if nothing changes.
pub(super) fn derive_state(
    before: &PartitionState,
    requested: PartitionState,
    policy: &Policy,
    cause: Cause,
    liveness: impl Fn(NodeId) -> Liveness,
) -> Option<PartitionState> {
    let mut state = requested;
    complete_reassignment(&mut state);
    set_eligible(before, &mut state, policy, cause.lost);
    elect(before, &mut state, policy, cause.election, liveness);
    if state == *before && !cause.granted {
        return None;
    }
    // A new leader epoch stops a removed replica from fetching.
    let shrunk = before.replicas.iter().any(|node| !state.replicas.contains(node));
    if state.leader != before.leader || shrunk {
        state.leader_epoch = before.leader_epoch.saturating_add(1);
    }
    state.partition_epoch = before.partition_epoch.saturating_add(1);
    Some(state)
}

/// Completes a reassignment once all added replicas are in sync and at least one in-sync replica
/// stays.
fn complete_reassignment(state: &mut PartitionState) {
    let stays = |node: &NodeId| !state.removing.contains(node);
    let added = state.adding.iter().all(|node| state.isr.contains(node));
    if !state.is_reassigned() || !added || !state.isr.iter().any(stays) {
        return;
    }
    let staying =
        |nodes: &[NodeId]| -> Vec<NodeId> { nodes.iter().copied().filter(stays).collect() };
    let (replicas, isr) = (staying(&state.replicas), staying(&state.isr));
    (state.replicas, state.isr) = (replicas, isr);
    state.adding.clear();
    state.removing.clear();
}

fn set_eligible(
    before: &PartitionState,
    state: &mut PartitionState,
    policy: &Policy,
    lost: Option<NodeId>,
) {
    if state.isr.len() >= state.in_sync_required(policy.min_insync_replicas) {
        return state.elr.clear();
    }
    let mut elr: SmallSet<NodeId> = state.elr.iter().copied().collect();
    elr.extend(before.isr.iter().copied().filter(|node| !before.elr.contains(node)));
    elr.retain(|node| {
        state.replicas.contains(node) && !state.isr.contains(node) && lost != Some(*node)
    });
    state.elr = elr.into_iter().collect();
}

fn elect(
    before: &PartitionState,
    state: &mut PartitionState,
    policy: &Policy,
    election: Election,
    liveness: impl Fn(NodeId) -> Liveness,
) {
    let eligible = if state.isr.is_empty() { &state.elr } else { &state.isr };
    let preferred = state.replicas.first().filter(|_| election == Election::Preferred);
    let candidates = || preferred.into_iter().chain(&before.leader).chain(&state.replicas).copied();
    let first = |may: &dyn Fn(Liveness) -> bool, among: &[NodeId]| {
        let able = candidates().filter(|node| among.contains(node) && may(liveness(*node)));
        able.min_by_key(|node| liveness(*node).handicap())
    };
    let (active, alive) = (|node: Liveness| node.active, |node: Liveness| node.alive);
    let clean = first(&active, eligible).or_else(|| first(&alive, eligible));
    let may_be_unclean = election == Election::Unclean || policy.unclean_leader_election;
    let replicas = &state.replicas;
    let unclean = || first(&active, replicas).or_else(|| first(&alive, replicas));
    state.leader = clean.or_else(|| unclean().filter(|_| may_be_unclean));
    let Some(leader) = state.leader.filter(|leader| !state.isr.contains(leader)) else { return };
    // After an unclean election, no other replica is known to match the leader's log.
    if clean.is_none() {
        state.elr.clear();
    }
    state.isr = Vec::from([leader]);
    state.elr.retain(|node| *node != leader);
    if state.in_sync_required(policy.min_insync_replicas) <= 1 {
        state.elr.clear();
    }
}
