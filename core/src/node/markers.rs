//! WriteTxnMarkers: the coordinator of a transaction ends it in partitions that this gateway leads.
//!
//! | state | event | next state |
//! |---|---|---|
//! | new | no marker could be appended | answered, with errors |
//! | new | markers were appended | waiting for all in-sync replicas |
//! | waiting | the high watermark has passed all markers | answered |
//! | waiting | another gateway leads, or the topic is deleted | answered, with an error |
//!
//! There is no timeout: the coordinator would only write the same markers again.

use super::Node;
use super::connections::Caller;
use super::delayed::DelayedRequests;
use super::produce::append_rejection;
use crate::coordinator::Ended;
use alloc::vec::Vec;
use bytes::Bytes;
use weir_log::Append;
use weir_protocol::auth::Operation;
use weir_protocol::batch::{Header, Marker, ProducerStamp, marker_batch};
use weir_protocol::error::ErrorCode;
use weir_protocol::types::{Offset, PartitionNumber, Time};
use weir_protocol::wire::ApiKey;
use weir_protocol::wire::txn::{
    WritableTxnMarker, WritableTxnMarkerPartitionResult, WritableTxnMarkerResult,
    WritableTxnMarkerTopicResult, WriteTxnMarkersRequest, WriteTxnMarkersResponse,
};

/// Requests that are waiting for all in-sync replicas to store their markers.
pub(super) type Markers = DelayedRequests<WriteTxnMarkersResponse, Marked>;

/// One marker in one partition.
#[derive(Clone, Copy, Debug)]
pub(super) struct Marked {
    /// The indexes of the marker, the topic and the partition in the response.
    position: [usize; 3],
    end: Offset,
}

impl Node {
    pub(super) fn on_write_txn_markers(
        &mut self,
        now: Time,
        caller: Caller,
        request: WriteTxnMarkersRequest,
    ) {
        let permissions = self.permissions(caller);
        let may =
            [Operation::Alter, Operation::ClusterAction].map(|it| permissions.may_cluster(it));
        let (mut response, mut pending) = (WriteTxnMarkersResponse::default(), Vec::new());
        for (marker_at, marker) in request.markers.iter().enumerate() {
            let mut topics = Vec::with_capacity(marker.topics.len());
            for (topic_at, topic) in marker.topics.iter().enumerate() {
                let mut partitions = Vec::with_capacity(topic.partition_indexes.len());
                for (at, &partition_index) in topic.partition_indexes.iter().enumerate() {
                    let written = match may.contains(&true) {
                        true => self.write_marker(now, marker, &topic.name, partition_index),
                        false => Err(ErrorCode::CLUSTER_AUTHORIZATION_FAILED),
                    };
                    if let Ok((number, end)) = written {
                        let position = [marker_at, topic_at, at];
                        pending.push((number, Marked { position, end }));
                    }
                    let error_code = written.err().unwrap_or_default();
                    partitions
                        .push(WritableTxnMarkerPartitionResult { partition_index, error_code });
                }
                topics.push(WritableTxnMarkerTopicResult { name: topic.name.clone(), partitions });
            }
            let producer_id = marker.producer_id;
            response.markers.push(WritableTxnMarkerResult { producer_id, topics });
        }
        if pending.is_empty() {
            return self.respond_to_markers(caller, response);
        }
        self.markers.add(caller, response, &pending);
        for (number, _) in pending {
            self.advance_markers(number);
        }
    }

    /// Appends a transaction marker to a partition. Returns the offset after it.
    pub(super) fn write_marker(
        &mut self,
        now: Time,
        marker: &WritableTxnMarker,
        topic: &str,
        index: i32,
    ) -> Result<(PartitionNumber, Offset), ErrorCode> {
        let topic = self.image.topic(topic).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
        let number = topic.partition(index).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
        let leader = self.replicas.leader(number)?;
        leader.check_insync()?;
        let leader_epoch = leader.epoch();
        let producer = ProducerStamp {
            producer_id: marker.producer_id,
            producer_epoch: marker.producer_epoch,
            base_sequence: -1,
            transactional: true,
        };
        let (committed, coordinator_epoch) = (marker.transaction_result, marker.coordinator_epoch);
        let control = Marker { committed, coordinator_epoch };
        let batch = Bytes::from(marker_batch(producer, control, self.clock.wall_ms(now)));
        let header = Header::parse(&batch).expect("our own batch has a header");
        let view = self.log.partition(number).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
        let base_offset = view.log_end;
        view.producers.check(&header)?;
        // In transaction protocol version 2, a marker has a higher epoch than the transaction that
        // it ends. This marker is stale, and would end the next transaction.
        if marker.transaction_version >= 2
            && view.producers.has_open((marker.producer_id, marker.producer_epoch))
        {
            return Err(ErrorCode::INVALID_PRODUCER_EPOCH);
        }
        if self.settings.unguarded.loses_markers {
            return Ok((number, Offset::ZERO));
        }
        let copy = batch.clone();
        let append = Append { partition: number, leader_epoch, base_offset, header, batch };
        self.log.append(now, append).map_err(|error| append_rejection(error).code)?;
        self.hurrying(now).flush(None, [number]);
        self.note_appended(now, number, base_offset, &copy);
        let end = base_offset.plus(1);
        let producer_id = marker.producer_id;
        self.complete_transaction(number, end, Ended { producer_id, committed });
        Ok((number, end))
    }

    /// Completes the requests whose markers are now below the partition's high watermark.
    pub(super) fn advance_markers(&mut self, number: PartitionNumber) {
        let Ok(leader) = self.replicas.leader(number) else { return };
        let high_watermark = leader.high_watermark();
        let is_complete = |_, marked: Marked| marked.end <= high_watermark;
        for (_, caller, response) in self.markers.complete(number, is_complete, |_, _| {}) {
            self.respond_to_markers(caller, response);
        }
    }

    /// Fails a partition's pending markers after a loss of leadership. The coordinator retries with
    /// the new leader.
    pub(super) fn fail_markers(&mut self, number: PartitionNumber, code: ErrorCode) {
        let fail = |response: &mut WriteTxnMarkersResponse, marked: Marked| {
            let [marker, topic, partition] = marked.position;
            response.markers[marker].topics[topic].partitions[partition].error_code = code;
        };
        for (_, caller, response) in self.markers.complete(number, |_, _| true, fail) {
            self.respond_to_markers(caller, response);
        }
    }

    fn respond_to_markers(&mut self, caller: Caller, response: WriteTxnMarkersResponse) {
        let topics = response.markers.iter().flat_map(|marker| &marker.topics);
        for result in topics.flat_map(|topic| &topic.partitions) {
            self.counts.error(ApiKey::WriteTxnMarkers, result.error_code);
        }
        self.reply(caller, response);
    }
}
