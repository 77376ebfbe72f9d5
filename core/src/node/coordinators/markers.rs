//! Sends WriteTxnMarkers to the leaders of partitions, on this gateway and on others.

use super::super::Node;
use super::CoordinatorState;
use super::internal_requests::decode_response_to;
use crate::coordinator::AppendToken;
use crate::txn::{Markers, Partitions};
use alloc::string::String;
use alloc::vec::Vec;
use weir_protocol::error::ErrorCode;
use weir_protocol::small::SmallMap;
use weir_protocol::types::{LeaderEpoch, NodeId, PartitionNumber, Time};
use weir_protocol::wire::Frame;
use weir_protocol::wire::txn::{WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest};

/// The first version of WriteTxnMarkers with the transaction version. Every release that has
/// transactions supports it.
const VERSION: i16 = 2;

/// A WriteTxnMarkers request in flight to one leader.
#[derive(Debug)]
pub(super) struct PendingMarkers {
    /// The partition of the coordinator that sent it.
    number: PartitionNumber,
    epoch: LeaderEpoch,
    transactional_id: String,
    partitions: Partitions,
}

impl Node {
    /// Called after a coordinator's record was appended. Markers and produced records that depend
    /// on a transaction state record may follow immediately if this gateway has the only replica of
    /// all partitions involved.
    pub(super) fn after_append(&mut self, number: PartitionNumber, token: AppendToken) {
        let (image, replicas) = (&self.image, &self.replicas);
        let are_local = |partitions: &Partitions| {
            let mut all = partitions.iter().flat_map(|(topic, indexes)| {
                let topic = image.topic(topic);
                indexes.iter().map(move |index| topic?.partition(*index))
            });
            all.all(|number| number.is_some_and(|number| replicas.is_only_replica(number)))
        };
        if replicas.is_only_replica(number)
            && let Ok(transactions) = self.coordinators.transactions(number)
            && transactions.appended(token, are_local)
            && !self.settings.unguarded.disorders_transactions
        {
            self.log.write_meta_first();
        }
    }

    /// Sends a transaction's markers to the leaders of its partitions.
    pub(super) fn send_markers(&mut self, now: Time, number: PartitionNumber, markers: Markers) {
        let Some(one) = self.coordinators.by_number.get(&number) else { return };
        let epoch = one.epoch();
        let (mut deleted, mut unreachable) = (Partitions::new(), Partitions::new());
        let mut by_leader: SmallMap<NodeId, Partitions> = SmallMap::new();
        for (topic, indexes) in &markers.partitions {
            for index in indexes {
                let partition = self.image.topic(topic).and_then(|topic| topic.partition(*index));
                let leader = partition.and_then(|number| self.known_leader(number));
                let is_reachable = |it: &NodeId| self.site.is_reachable(*it);
                let set = match (partition, leader.filter(is_reachable)) {
                    (None, _) => &mut deleted,
                    (_, None) => &mut unreachable,
                    (_, Some(leader)) => by_leader.entry(leader).or_default(),
                };
                set.entry(topic.clone()).or_default().insert(*index);
            }
        }
        let id = &markers.transactional_id;
        for (partitions, is_marked) in [(deleted, true), (unreachable, false)] {
            self.marked(now, (number, epoch), id, &partitions, |_, _| is_marked);
        }
        for (leader, partitions) in by_leader {
            let request = request(&markers, &partitions);
            let transactional_id = markers.transactional_id.clone();
            let pending = PendingMarkers { number, epoch, transactional_id, partitions };
            let pending = super::InternalRequest::Markers(pending);
            self.send_internal_request(now, leader, (&request, VERSION), pending);
        }
    }

    pub(super) fn on_markers_response(
        &mut self,
        now: Time,
        pending: PendingMarkers,
        frame: Option<&Frame>,
    ) {
        let response = decode_response_to::<WriteTxnMarkersRequest>(frame, VERSION);
        let topics = response.into_iter().flat_map(|response| response.markers);
        let topics: Vec<_> = topics.flat_map(|marker| marker.topics).collect();
        let is_marked = |name: &str, index: i32| {
            let topic = topics.iter().find(|topic| topic.name == name);
            let mut partitions = topic.into_iter().flat_map(|topic| &topic.partitions);
            let code = partitions.find(|it| it.partition_index == index).map(|it| it.error_code);
            // INVALID_PRODUCER_EPOCH means that the partition has a later epoch of the producer, so
            // no transaction of this epoch is open.
            matches!(code, Some(ErrorCode::NONE | ErrorCode::INVALID_PRODUCER_EPOCH))
        };
        let (coordinator, id) = ((pending.number, pending.epoch), &pending.transactional_id);
        self.marked(now, coordinator, id, &pending.partitions, is_marked);
    }

    /// Reports the outcome for some partitions to the coordinator, if its epoch is the same.
    fn marked(
        &mut self,
        now: Time,
        (number, epoch): (PartitionNumber, LeaderEpoch),
        id: &str,
        partitions: &Partitions,
        is_marked: impl Fn(&str, i32) -> bool,
    ) {
        let coordinator = self.coordinators.by_number.get_mut(&number);
        let Some(coordinator) = coordinator.filter(|one| one.epoch() == epoch) else { return };
        let Ok(CoordinatorState::Transactions(transactions)) = coordinator.serving() else {
            return;
        };
        for (topic, indexes) in partitions {
            for index in indexes {
                transactions.marked(now, id, topic, *index, is_marked(topic, *index));
            }
        }
    }
}

fn request(markers: &Markers, partitions: &Partitions) -> WriteTxnMarkersRequest {
    let topics = partitions.iter().map(|(name, indexes)| WritableTxnMarkerTopic {
        name: name.clone(),
        partition_indexes: indexes.iter().copied().collect(),
    });
    let marker = WritableTxnMarker {
        producer_id: markers.producer_id,
        producer_epoch: markers.producer_epoch,
        transaction_result: markers.committed,
        topics: topics.collect(),
        coordinator_epoch: markers.coordinator_epoch,
        transaction_version: markers.protocol.version(),
    };
    WriteTxnMarkersRequest { markers: Vec::from([marker]) }
}
