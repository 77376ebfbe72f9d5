//! Builds the response to a fetch.

use super::read::with_aborted;
use super::{Fetch, Fetches, PartitionResult};
use crate::node::fetch_sessions::{RequestedPartition, SessionKind, TopicKey};
use crate::node::read_context::ReadContext;
use alloc::string::String;
use alloc::vec::Vec;
use weir_protocol::error::ErrorCode;
use weir_protocol::types::TopicId;
use weir_protocol::wire::ApiKey;
use weir_protocol::wire::fetch::{FetchResponse, FetchableTopicResponse, PartitionData};

impl Fetches {
    /// Sends the response, and records it in the session.
    pub(super) fn respond(
        &mut self,
        cx: &mut ReadContext<'_>,
        fetch: Fetch,
        found: Vec<PartitionResult>,
    ) {
        let session_id = match fetch.kind {
            SessionKind::Sessionless => 0,
            SessionKind::Opened(id) | SessionKind::Incremental(id) => id,
        };
        let mut response = FetchResponse { session_id, ..FetchResponse::default() };
        let mut session = self.sessions.get_mut(session_id);
        for (target, found) in fetch.targets.into_iter().zip(found) {
            let found = with_aborted(cx.log, &target, found);
            let (requested, read_committed) = (target.requested, target.read_committed);
            cx.clients.count_error(ApiKey::Fetch, found.error_code);
            if found.error_code == ErrorCode::KAFKA_STORAGE_ERROR {
                cx.replicas.note_damage();
            }
            let offsets = (found.high_watermark, found.log_start);
            let has_changed = found.error_code.is_error()
                || found.nearby.is_some()
                || !found.records.is_empty()
                || requested.sent != Some(offsets);
            if matches!(fetch.kind, SessionKind::Incremental(_)) && !has_changed {
                continue;
            }
            if let Some(session) = &mut session {
                let key = (requested.topic.clone(), requested.partition);
                session.sent(&key, offsets, !found.records.is_empty());
            }
            push_partition(&mut response, requested, found, read_committed);
        }
        let frame = fetch.caller.frame(response);
        cx.response_memory.note_response(frame.len());
        cx.clients.send(fetch.caller, frame);
    }
}

/// Adds a partition to the last topic of the response, or to a new topic entry.
fn push_partition(
    response: &mut FetchResponse,
    requested: RequestedPartition,
    found: PartitionResult,
    read_committed: bool,
) {
    let data = PartitionData {
        partition_index: requested.partition,
        error_code: found.error_code,
        high_watermark: found.high_watermark,
        last_stable_offset: found.last_stable_offset,
        log_start_offset: found.log_start,
        aborted_transactions: read_committed.then_some(found.aborted),
        preferred_read_replica: found.nearby.map_or(-1, |node| node.0),
        records: found.records.into(),
        ..PartitionData::default()
    };
    let (topic, topic_id) = match requested.topic {
        TopicKey::Name(name) => (name, TopicId::NONE),
        TopicKey::Id(id) => (String::new(), id),
    };
    match response.responses.last_mut() {
        Some(last) if last.topic == topic && last.topic_id == topic_id => {
            last.partitions.push(data);
        }
        _ => {
            let partitions = Vec::from([data]);
            response.responses.push(FetchableTopicResponse { topic, topic_id, partitions });
        }
    }
}
