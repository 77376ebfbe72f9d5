//! The registered gateways of the cluster, their addresses, and whether they may lead partitions.

use super::configs::{Configs, TLS_HOST, TLS_PORT};
use super::{Image, PartitionState, Record};
use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use weir_protocol::types::{BrokerEpoch, NodeId, PartitionNumber};

/// Three replicas survive the loss of two gateways, or of one while another is under maintenance.
const REPLICATION_FACTOR_DEFAULT: usize = 3;

/// A registered gateway.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Broker {
    pub node: NodeId,
    /// Increases with each registration.
    pub epoch: BrokerEpoch,
    pub directory: [u8; 16],
    pub incarnation: [u8; 16],
    pub rack: Option<String>,
    pub kafka: (String, u16),
    pub peer: (String, u16),
    /// Whether it holds partitions; a witness does not.
    pub holds_partitions: bool,
    /// Whether the controller has lost contact with it. A fenced gateway neither leads nor counts
    /// as in sync.
    pub fenced: bool,
    /// Whether it is about to be stopped. A draining gateway leads only partitions that no other
    /// can.
    pub draining: bool,
    /// Configs set at runtime, by Kafka's names: see [`THROTTLES`](super::configs::THROTTLES).
    pub configs: Configs,
}

impl Broker {
    /// Whether it may be given leaderships and new replicas.
    pub fn is_active(&self) -> bool {
        self.holds_partitions && !self.fenced && !self.draining
    }

    /// Whether it holds partitions, and is not being removed.
    pub fn takes_replicas(&self) -> bool {
        self.holds_partitions && !self.is_leaving()
    }

    /// Whether it is advertised to clients.
    pub fn serves(&self) -> bool {
        self.holds_partitions && !self.fenced
    }

    /// The port for TLS clients, if it has one.
    pub fn tls_port(&self) -> Option<u16> {
        self.configs.get(TLS_PORT)?.parse().ok()
    }

    /// The host for TLS clients, if it differs from the registered one.
    pub fn tls_host(&self) -> Option<&str> {
        self.configs.get(TLS_HOST).map(String::as_str)
    }

    /// The records that describe this gateway in a snapshot.
    pub(super) fn records(&self) -> Vec<Record> {
        let node = self.node;
        let registration = Record::Broker {
            node,
            directory: self.directory,
            incarnation: self.incarnation,
            rack: self.rack.clone(),
            kafka: self.kafka.clone(),
            peer: self.peer.clone(),
            broker: self.holds_partitions,
        };
        let (fenced, draining) = (self.fenced, self.draining);
        let state = Record::BrokerState { node, fenced, draining };
        let set = self.configs.iter().map(|(name, value)| {
            let (name, value) = (name.clone(), Some(value.clone()));
            Record::BrokerConfig { node, name, value }
        });
        let epoch = Record::BrokerEpoch { node, epoch: self.epoch };
        [registration, epoch, state].into_iter().chain(set).collect()
    }
}

impl Image {
    /// All registered gateways, in node id order.
    pub fn brokers(&self) -> impl Iterator<Item = &Broker> {
        self.brokers.values()
    }

    pub fn broker(&self, node: NodeId) -> Option<&Broker> {
        self.brokers.get(&node)
    }

    /// Whether the gateway is registered and not fenced.
    pub fn is_alive(&self, node: NodeId) -> bool {
        self.broker(node).is_some_and(|broker| !broker.fenced)
    }

    pub fn is_active(&self, node: NodeId) -> bool {
        self.broker(node).is_some_and(Broker::is_active)
    }

    /// The replication factor of a topic that specifies none: the configured one, or else the
    /// number of gateways, up to 3.
    pub fn default_replication_factor(&self, configured: Option<i16>) -> u8 {
        let gateways = self.brokers().filter(|broker| broker.takes_replicas()).count();
        let all = gateways.clamp(1, REPLICATION_FACTOR_DEFAULT) as u8;
        configured.and_then(|factor| u8::try_from(factor).ok()).unwrap_or(all)
    }

    /// The voters of the metadata quorum, and the stores that they vote with.
    pub fn voters(&self) -> impl Iterator<Item = (NodeId, [u8; 16])> {
        self.voters.iter().map(|(node, directory)| (*node, *directory))
    }

    /// `None` for a partition created by an older release, until the first controller assigns it.
    pub fn state(&self, number: PartitionNumber) -> Option<&PartitionState> {
        self.states.get(&number)
    }

    /// The states of all partitions, in order of their numbers.
    pub fn states(&self) -> impl Iterator<Item = (PartitionNumber, &PartitionState)> {
        self.states.iter().map(|(number, state)| (*number, state))
    }

    /// The partition's leader, unless it is fenced.
    pub fn leader(&self, number: PartitionNumber) -> Option<NodeId> {
        self.state(number)?.leader.filter(|leader| self.is_alive(*leader))
    }

    /// Partitions that the gateway is a replica of.
    pub fn replicas_on(&self, node: NodeId) -> impl Iterator<Item = PartitionNumber> {
        self.replicas.get(&node).into_iter().flatten().copied()
    }

    /// The number of partitions that the gateway is a replica of.
    pub fn replicas_count(&self, node: NodeId) -> usize {
        self.replicas.get(&node).map_or(0, BTreeSet::len)
    }

    /// Partitions that the gateway leads, fenced or not.
    pub fn led_by(&self, node: NodeId) -> impl Iterator<Item = PartitionNumber> {
        let leads = move |number: &PartitionNumber| {
            self.state(*number).is_some_and(|state| state.leader == Some(node))
        };
        self.replicas_on(node).filter(leads)
    }

    pub(super) fn set_state(&mut self, number: PartitionNumber, state: PartitionState) {
        self.remove_state(number);
        for node in &state.replicas {
            self.replicas.entry(*node).or_default().insert(number);
        }
        self.states.insert(number, state);
    }

    pub(super) fn remove_state(&mut self, number: PartitionNumber) {
        for node in self.states.remove(&number).iter().flat_map(|state| &state.replicas) {
            let of = self.replicas.get_mut(node);
            let emptied =
                of.is_some_and(|of: &mut BTreeSet<_>| of.remove(&number) && of.is_empty());
            if emptied {
                self.replicas.remove(node);
            }
        }
    }
}
