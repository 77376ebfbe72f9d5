//! Builds the response to a fetch.

use super::read::with_aborted;
use super::{Fetch, Fetches, Found};
use crate::node::fetch_sessions::{Kind, Told, TopicKey, Wanted};
use crate::node::read_context::ReadContext;
use alloc::string::String;
use alloc::vec::Vec;
use weir_protocol::error::ErrorCode;
use weir_protocol::types::TopicId;
use weir_protocol::wire::ApiKey;
use weir_protocol::wire::fetch::{FetchResponse, FetchableTopicResponse, PartitionData};

impl Fetches {
    /// Sends the response, and records it in the session.
    pub(super) fn respond(&mut self, cx: &mut ReadContext<'_>, fetch: Fetch, found: Vec<Found>) {
        let session_id = match fetch.kind {
            Kind::Sessionless => 0,
            Kind::Opened(id) | Kind::Incremental(id) => id,
        };
        let mut response = FetchResponse { session_id, ..FetchResponse::default() };
        let mut told = Vec::new();
        for (target, found) in fetch.targets.into_iter().zip(found) {
            let found = with_aborted(cx.log, &target, found);
            let (wanted, read_committed) = (target.wanted, target.read_committed);
            cx.clients.count_error(ApiKey::Fetch, found.error_code);
            if found.error_code == ErrorCode::KAFKA_STORAGE_ERROR {
                cx.replicas.met_damage();
            }
            let news = found.error_code.is_error()
                || found.nearby.is_some()
                || !found.records.is_empty()
                || wanted.told != Some((found.high_watermark, found.log_start));
            if matches!(fetch.kind, Kind::Incremental(_)) && !news {
                continue;
            }
            if session_id != 0 {
                let told_now = Told {
                    high_watermark: found.high_watermark,
                    log_start: found.log_start,
                    had_records: !found.records.is_empty(),
                };
                told.push((wanted.topic.clone(), wanted.partition, told_now));
            }
            push_partition(&mut response, wanted, found, read_committed);
        }
        self.sessions.told(fetch.kind, told.into_iter());
        let frame = fetch.caller.frame(&response);
        cx.room.answered(frame.len());
        cx.clients.send(fetch.caller, frame);
    }
}

/// Adds a partition to the last topic of the response, or to a new topic entry.
fn push_partition(
    response: &mut FetchResponse,
    wanted: Wanted,
    found: Found,
    read_committed: bool,
) {
    let data = partition_data(wanted.partition, found, read_committed);
    let (topic, topic_id) = match wanted.topic {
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

fn partition_data(partition_index: i32, found: Found, read_committed: bool) -> PartitionData {
    PartitionData {
        partition_index,
        error_code: found.error_code,
        high_watermark: found.high_watermark,
        last_stable_offset: found.last_stable_offset,
        log_start_offset: found.log_start,
        aborted_transactions: read_committed.then_some(found.aborted),
        preferred_read_replica: found.nearby.map_or(-1, |node| node.0),
        records: found.records.into(),
        ..PartitionData::default()
    }
}
