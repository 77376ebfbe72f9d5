//! Chooses the gateways that hold a new partition.
//!
//! As in Kafka, replicas go to different racks if there are enough racks, and fenced or drained
//! gateways are used only if there are too few others. Kafka assigns partitions round-robin; Weir
//! prefers the gateway with the fewest, because a site is small and a gateway that was added or
//! rebuilt later should not stay empty. Ties are broken randomly, so that a failed gateway's
//! partitions move to different gateways.

use super::{Image, MetadataError, PartitionState};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use weir_protocol::error::ErrorCode;
use weir_protocol::limits;
use weir_protocol::rng::Rng;
use weir_protocol::small::SmallMap;
use weir_protocol::types::NodeId;

/// A gateway that may hold partitions.
#[derive(Clone, Debug, Default)]
struct UsableBroker {
    node: NodeId,
    rack: Option<String>,
    alive: bool,
    active: bool,
    /// The number of partitions that it holds, and the number whose preferred leader it is.
    replicas: usize,
    preferred: usize,
}

#[derive(Clone, Debug)]
pub(super) struct Placement {
    brokers: Vec<UsableBroker>,
}

impl Placement {
    /// `alone` is used as the only gateway until one has registered.
    pub fn new(image: &Image, alone: NodeId) -> Placement {
        let mut preferred: SmallMap<NodeId, usize> = SmallMap::new();
        for node in image.states().filter_map(|(_, state)| state.replicas.first()) {
            *preferred.entry(*node).or_default() += 1;
        }
        let holders = image.brokers().filter(|broker| broker.takes_replicas());
        let mut brokers: Vec<UsableBroker> = holders
            .map(|broker| UsableBroker {
                node: broker.node,
                rack: broker.rack.clone(),
                alive: !broker.fenced,
                active: broker.is_active(),
                replicas: image.replicas_on(broker.node).count(),
                preferred: preferred.get(&broker.node).copied().unwrap_or(0),
            })
            .collect();
        if image.brokers().next().is_none() {
            let broker =
                UsableBroker { node: alone, alive: true, active: true, ..Default::default() };
            brokers.push(broker);
        }
        Placement { brokers }
    }

    pub fn check_factor(&self, factor: usize) -> Result<(), MetadataError> {
        let gateways = self.brokers.len();
        let why = match self.brokers.iter().any(|broker| broker.alive) {
            true if factor <= gateways && factor <= limits::REPLICAS_MAX => return Ok(()),
            true => format!(
                "Unable to replicate the partition {factor} time(s): The target replication \
                 factor of {factor} cannot be reached because only {gateways} broker(s) are \
                 registered."
            ),
            false => format!(
                "Unable to replicate the partition {factor} time(s): All brokers are currently \
                 fenced."
            ),
        };
        Err(MetadataError::new(ErrorCode::INVALID_REPLICATION_FACTOR, why))
    }

    /// Places one partition. The replication factor must already be validated.
    pub fn place(&mut self, factor: usize, rng: &mut Rng) -> PartitionState {
        let mut chosen: Vec<usize> = Vec::new();
        for _ in 0..factor {
            let free = (0..self.brokers.len()).filter(|at| !chosen.contains(at));
            let cost = |at: usize| {
                let broker = &self.brokers[at];
                let in_rack =
                    chosen.iter().filter(|t| self.brokers[**t].rack == broker.rack).count();
                (!broker.active, !broker.alive, in_rack, broker.replicas)
            };
            let best = free.min_by_key(|at| (cost(*at), rng.next_u64()));
            chosen.extend(best);
        }
        let cost = |at: usize| {
            let broker = &self.brokers[at];
            (!broker.active, !broker.alive, broker.preferred)
        };
        let leader = chosen.iter().copied().min_by_key(|at| (cost(*at), rng.next_u64()));
        if let Some(position) = chosen.iter().position(|at| Some(*at) == leader) {
            chosen[..=position].rotate_right(1);
        }
        let replicas = chosen.iter().map(|at| self.brokers[*at].node).collect();
        self.placed(replicas)
    }

    /// Chooses an active gateway for one more replica beside `others`, if there is one.
    pub fn add_replica(&mut self, others: &[NodeId]) -> Option<NodeId> {
        let in_rack = |rack: &Option<String>| {
            self.brokers.iter().filter(|it| others.contains(&it.node) && it.rack == *rack).count()
        };
        let free = self.brokers.iter().enumerate();
        let free = free.filter(|(_, it)| it.active && !others.contains(&it.node));
        let (at, _) = free.min_by_key(|(_, it)| (in_rack(&it.rack), it.replicas))?;
        self.brokers[at].replicas += 1;
        Some(self.brokers[at].node)
    }

    /// Validates a manual replica assignment.
    pub fn check_replicas(&self, replicas: &[i32]) -> Result<Vec<NodeId>, MetadataError> {
        let reject =
            |why: String| Err(MetadataError::new(ErrorCode::INVALID_REPLICA_ASSIGNMENT, why));
        if replicas.is_empty() {
            return reject(
                "The manual partition assignment includes an empty replica list.".into(),
            );
        }
        for (at, node) in replicas.iter().enumerate() {
            if replicas[..at].contains(node) {
                return reject(format!(
                    "The manual partition assignment includes the broker {node} more than once."
                ));
            }
            if !self.brokers.iter().any(|broker| broker.node.0 == *node) {
                return reject(format!(
                    "The manual partition assignment includes broker {node}, but no such broker is \
                     registered."
                ));
            }
        }
        if replicas.len() > limits::REPLICAS_MAX {
            let max = limits::REPLICAS_MAX;
            return reject(format!("A partition can have at most {max} replicas."));
        }
        Ok(replicas.iter().map(|node| NodeId(*node)).collect())
    }

    /// The state of a manually assigned partition. `None` if all its replicas are fenced.
    pub fn assign(&mut self, replicas: Vec<NodeId>) -> Option<PartitionState> {
        Some(self.placed(replicas)).filter(|state| state.leader.is_some())
    }

    fn placed(&mut self, replicas: Vec<NodeId>) -> PartitionState {
        for broker in &mut self.brokers {
            broker.replicas += usize::from(replicas.contains(&broker.node));
            broker.preferred += usize::from(replicas.first() == Some(&broker.node));
        }
        let is = |node: NodeId, what: fn(&UsableBroker) -> bool| {
            self.brokers.iter().any(|broker| broker.node == node && what(broker))
        };
        let alive = replicas.iter().copied().filter(|node| is(*node, |broker| broker.alive));
        let isr: Vec<NodeId> = alive.collect();
        let active = isr.iter().copied().find(|node| is(*node, |broker| broker.active));
        let leader = active.or(isr.first().copied());
        PartitionState { replicas, isr, leader, ..PartitionState::default() }
    }
}
