//! Builds the response to a fetch.

use super::Found;
use crate::node::session::{TopicKey, Wanted};
use alloc::string::String;
use alloc::vec::Vec;
use weir_protocol::types::TopicId;
use weir_protocol::wire::fetch::{FetchResponse, FetchableTopicResponse, PartitionData};

/// Adds a partition to the last topic of the response, or to a new topic entry.
pub(super) fn push_partition(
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
