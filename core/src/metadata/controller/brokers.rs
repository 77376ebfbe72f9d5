//! Registration, heartbeats and draining of gateways.

use super::super::configs::{TLS_HOST, TLS_PORT};
use super::super::{Broker, Image, MetadataError, PartitionState, Record, marks};
use super::draft::{Draft, LogCondition};
use super::{Controller, Decision, SESSION_MS, Session};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::ops::Range;
use serde::{Deserialize, Serialize};
use weir_protocol::error::ErrorCode;
use weir_protocol::limits;
use weir_protocol::types::{BrokerEpoch, NodeId, Time, TopicId};

/// The request that a gateway sends to the controller after it starts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registration {
    pub node: NodeId,
    /// The cluster that it belonged to before, if any.
    pub cluster_id: Option<TopicId>,
    pub directory: [u8; 16],
    pub incarnation: [u8; 16],
    pub rack: Option<String>,
    pub kafka: (String, u16),
    pub peer: (String, u16),
    pub holds_partitions: bool,
    /// Whether its log still has all flushed data, as far as recovery could tell.
    pub intact: bool,
}

/// A gateway's heartbeat, sent about four times a second.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heartbeat {
    pub node: NodeId,
    pub epoch: BrokerEpoch,
    /// The index up to which it has applied the metadata log.
    pub applied: u64,
    /// Whether it is shutting down, and waits for permission to stop.
    pub stopping: bool,
}

/// The response to a [`Heartbeat`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeartbeatReply {
    pub fenced: bool,
    pub draining: bool,
    /// Whether the controlled shutdown is complete.
    pub may_stop: bool,
}

impl Controller {
    /// Handles a registration. The broker epoch appears in the image once the records are applied.
    /// There are none while it is postponed, so the gateway asks until it finds its incarnation.
    pub fn register(
        &mut self,
        now: Time,
        image: &Image,
        request: &Registration,
    ) -> Decision<Result<(), MetadataError>> {
        self.forgive_stall(now, image);
        if let Err(refusal) = self.check_registration(now, image, request) {
            log::warn!("refused to register gateway {}: {}", request.node.0, refusal.message);
            return Decision::only(Err(refusal));
        }
        let mut draft = Draft::new(image);
        if let Some(known) = image.broker(request.node) {
            if known.incarnation == request.incarnation {
                self.renew_session(now, request.node);
                return Decision::only(Ok(()));
            }
            let Some(silent) = self.supersede(now, image, known) else {
                return Decision::only(Ok(()));
            };
            let condition = match request {
                _ if known.directory != request.directory => LogCondition::Wiped,
                Registration { intact: false, .. } => LogCondition::Incomplete,
                _ => LogCondition::Intact,
            };
            draft.leave_together(&silent, Some((request.node, condition)));
            draft.renew_epochs(request.node, self.clock_epoch);
        }
        self.renew_session(now, request.node);
        draft.push(Record::Broker {
            node: request.node,
            directory: request.directory,
            incarnation: request.incarnation,
            rack: request.rack.clone(),
            kafka: request.kafka.clone(),
            peer: request.peer.clone(),
            broker: request.holds_partitions,
        });
        if request.node == self.settings.node {
            adopt(&mut draft, request.node);
        }
        if image.broker(request.node).is_none() && image.heals_by_default() {
            // A single gateway needs no mark.
            let unmarked = image.brokers().filter(|it| !it.configs.contains_key(marks::HEALS));
            let own = image.brokers().next().map(|_| request.node);
            let all = unmarked.map(|broker| broker.node).chain(own);
            all.for_each(|node| draft.push(marks::record(node, marks::HEALS, Some("true"))));
        }
        Decision { records: draft.into_records(), answer: Ok(()) }
    }

    /// Ends the session of a gateway that has restarted. Returns the other gateways that have
    /// failed with it, or `None` until that is known.
    fn supersede(&mut self, now: Time, image: &Image, known: &Broker) -> Option<Vec<NodeId>> {
        if known.fenced {
            return Some(Vec::new());
        }
        let session = self.sessions.entry(known.node).or_insert_with(|| Session::heard(now));
        session.superseded_at.get_or_insert(now);
        let silent = self.silent_for_good(now, image)?;
        Some(silent.into_iter().filter(|node| *node != known.node).collect())
    }

    fn check_registration(
        &self,
        now: Time,
        image: &Image,
        request: &Registration,
    ) -> Result<(), MetadataError> {
        let node = request.node.0;
        let reject = |code, why: String| Err(MetadataError::new(code, why));
        if let (Some(theirs), Some(ours)) = (request.cluster_id, image.cluster_id())
            && theirs != ours
        {
            let why =
                format!("Gateway {node} belongs to cluster {theirs}, but this is cluster {ours}.");
            return reject(ErrorCode::INCONSISTENT_CLUSTER_ID, why);
        }
        let twin = image
            .brokers()
            .find(|other| other.node != request.node && other.directory == request.directory);
        if let Some(twin) = twin {
            let why = format!(
                "The data of gateway {node} is a copy of the data of gateway {}. Start it with an \
                 empty data directory, or remove the other gateway from the cluster.",
                twin.node.0
            );
            return reject(ErrorCode::INVALID_REGISTRATION, why);
        }
        let Some(known) = image.broker(request.node) else {
            if image.brokers().count() < limits::BROKERS_MAX {
                return Ok(());
            }
            let why = format!("A cluster can have at most {} gateways.", limits::BROKERS_MAX);
            return reject(ErrorCode::POLICY_VIOLATION, why);
        };
        let session = self.sessions.get(&known.node);
        // A store cannot be open twice unless it was copied, and then the other copy would have
        // been heard.
        let came_back = known.directory == request.directory
            && session.is_none_or(|session| !session.is_confirmed);
        let may = known.incarnation == request.incarnation
            || known.fenced
            || came_back
            || request.node == self.settings.node
            || self.is_silent(now, known.node);
        if may {
            return Ok(());
        }
        let why = format!(
            "Node id {node} is in use by the gateway at {}:{}, which was seen within the last {} \
             ms. Give this gateway a different [node] id, or wait.",
            known.peer.0, known.peer.1, SESSION_MS
        );
        reject(ErrorCode::DUPLICATE_BROKER_REGISTRATION, why)
    }

    pub fn heartbeat(
        &mut self,
        now: Time,
        image: &Image,
        heartbeat: &Heartbeat,
    ) -> Decision<Result<HeartbeatReply, ErrorCode>> {
        self.forgive_stall(now, image);
        let broker = match check_epoch(image, heartbeat.node, heartbeat.epoch) {
            Ok(broker) => broker,
            Err(code) => return Decision::only(Err(code)),
        };
        self.renew_session(now, heartbeat.node);
        let mut draft = Draft::new(image);
        let mut standing =
            HeartbeatReply { fenced: broker.fenced, draining: broker.draining, may_stop: false };
        if heartbeat.stopping && broker.fenced {
            standing.may_stop = true;
        } else if heartbeat.stopping && !broker.draining {
            draft.drain(heartbeat.node);
            standing.draining = true;
        } else if heartbeat.stopping && others_can_lead(image, heartbeat.node) {
            draft.hand_over_leaderships(heartbeat.node);
        } else if heartbeat.stopping {
            draft.fence(heartbeat.node);
            (standing.fenced, standing.may_stop) = (true, true);
        } else if broker.fenced && heartbeat.applied >= heartbeat.epoch.0 {
            draft.unfence(heartbeat.node, broker.draining);
            // Any return ends an absence, however brief.
            self.absences.remove(&heartbeat.node);
            standing.fenced = false;
        }
        Decision { records: draft.into_records(), answer: Ok(standing) }
    }

    /// Records a gateway's address for TLS clients.
    pub fn tls_address(
        &self,
        image: &Image,
        (node, epoch): (NodeId, BrokerEpoch),
        (host, port): (Option<String>, Option<u16>),
    ) -> Vec<Record> {
        let Ok(known) = check_epoch(image, node, epoch) else { return Vec::new() };
        let mut records = Vec::new();
        for (name, value) in [(TLS_HOST, host), (TLS_PORT, port.map(|port| port.to_string()))] {
            if known.configs.get(name) != value.as_ref() {
                records.push(Record::BrokerConfig { node, name: name.into(), value });
            }
        }
        records
    }

    /// Moves leaderships off a gateway before maintenance, or returns it to service. A drained
    /// gateway remains a follower, and a restart also returns it to service.
    pub fn drain(
        &self,
        image: &Image,
        node: NodeId,
        draining: bool,
    ) -> Decision<Result<(), MetadataError>> {
        let Some(broker) = image.broker(node) else { return Decision::only(Err(unknown(node))) };
        let mut draft = Draft::new(image);
        match draining {
            _ if broker.draining == draining => {}
            true if !broker.fenced => draft.drain(node),
            _ => draft.set_state_of(node, broker.fenced, draining),
        }
        Decision { records: draft.into_records(), answer: Ok(()) }
    }

    /// Allocates producer ids to a gateway. `block` is relative to the lowest unused id.
    pub fn producer_ids(
        &self,
        image: &Image,
        node: NodeId,
        epoch: BrokerEpoch,
        block: Range<i64>,
    ) -> Decision<Result<Range<i64>, ErrorCode>> {
        if let Err(code) = check_epoch(image, node, epoch) {
            return Decision::only(Err(code));
        }
        let unused = image.next_producer_id();
        let (first, end) = (unused.saturating_add(block.start), unused.saturating_add(block.end));
        let records = Vec::from([Record::NextProducerId { id: end }]);
        Decision { records, answer: Ok(first..end) }
    }
}

pub(super) fn check_epoch(
    image: &Image,
    node: NodeId,
    epoch: BrokerEpoch,
) -> Result<&Broker, ErrorCode> {
    let broker = image.broker(node).ok_or(ErrorCode::BROKER_ID_NOT_REGISTERED)?;
    match broker.epoch == epoch {
        true => Ok(broker),
        false => Err(ErrorCode::STALE_BROKER_EPOCH),
    }
}

pub(super) fn unknown(node: NodeId) -> MetadataError {
    let why = format!("There is no gateway {} in this cluster.", node.0);
    MetadataError::new(ErrorCode::BROKER_ID_NOT_REGISTERED, why)
}

/// Whether the gateway leads a partition that another in-sync replica could lead.
fn others_can_lead(image: &Image, node: NodeId) -> bool {
    image
        .led_by(node)
        .filter_map(|number| image.state(number))
        .any(|state| state.isr.iter().any(|other| *other != node && image.is_active(*other)))
}

/// Assigns the partitions of a release without replication to the gateway that has them, which is
/// the only gateway when it first registers.
fn adopt(draft: &mut Draft<'_>, node: NodeId) {
    let image = draft.image;
    if image.brokers().any(|broker| broker.node != node) {
        return;
    }
    for topic in image.topics() {
        for (index, number) in (0..).zip(&topic.partitions) {
            if image.state(*number).is_none() {
                let state = PartitionState::alone(node);
                draft.push(Record::Partition { topic: topic.id, index, state });
            }
        }
    }
}
