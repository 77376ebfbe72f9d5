//! Error responses to group requests when this gateway is not the coordinator or is still loading.

use super::admin::{GROUPS_FROM, fetched};
use super::state::join_error;
use super::transactions::{as_commit, as_transactional};
use super::{outbox, share};
use alloc::vec::Vec;
use weir_protocol::error::ErrorCode;
use weir_protocol::wire::offsets::*;
use weir_protocol::wire::{AnyRequest, AnyResponse};

/// The error response to a request about one group. `None` for any other request.
pub fn refusal(api_version: i16, request: AnyRequest, code: ErrorCode) -> Option<AnyResponse> {
    let mut response = match request {
        AnyRequest::JoinGroup(it) => {
            return Some(AnyResponse::JoinGroup(join_error(&it.member_id, code)));
        }
        AnyRequest::OffsetFetch(it) => {
            return Some(AnyResponse::OffsetFetch(offset_fetch_error(api_version, it, code)));
        }
        AnyRequest::SyncGroup(_) => AnyResponse::SyncGroup(Default::default()),
        AnyRequest::Heartbeat(_) => AnyResponse::Heartbeat(Default::default()),
        AnyRequest::LeaveGroup(_) => AnyResponse::LeaveGroup(Default::default()),
        AnyRequest::OffsetCommit(it) => AnyResponse::OffsetCommit(uncommitted(it)),
        AnyRequest::TxnOffsetCommit(it) => {
            AnyResponse::TxnOffsetCommit(as_transactional(uncommitted(as_commit(it))))
        }
        AnyRequest::OffsetDelete(_) => AnyResponse::OffsetDelete(Default::default()),
        AnyRequest::ConsumerGroupHeartbeat(_) => {
            AnyResponse::ConsumerGroupHeartbeat(Default::default())
        }
        AnyRequest::StreamsGroupHeartbeat(_) => {
            AnyResponse::StreamsGroupHeartbeat(Default::default())
        }
        AnyRequest::ShareGroupHeartbeat(_) => AnyResponse::ShareGroupHeartbeat(Default::default()),
        AnyRequest::AlterShareGroupOffsets(_) => {
            AnyResponse::AlterShareGroupOffsets(Default::default())
        }
        AnyRequest::DeleteShareGroupOffsets(_) => {
            AnyResponse::DeleteShareGroupOffsets(Default::default())
        }
        AnyRequest::ReadShareGroupState(it) => AnyResponse::ReadShareGroupState(share::unread(it)),
        AnyRequest::WriteShareGroupState(it) => {
            AnyResponse::WriteShareGroupState(share::unwritten(it))
        }
        _ => return None,
    };
    outbox::fail(&mut response, code);
    Some(response)
}

fn uncommitted(request: OffsetCommitRequest) -> OffsetCommitResponse {
    let partition = |partition: &OffsetCommitRequestPartition| OffsetCommitResponsePartition {
        partition_index: partition.partition_index,
        ..OffsetCommitResponsePartition::default()
    };
    let topics = request.topics.into_iter().map(|topic| OffsetCommitResponseTopic {
        partitions: topic.partitions.iter().map(partition).collect(),
        name: topic.name,
        topic_id: topic.topic_id,
    });
    OffsetCommitResponse { topics: topics.collect(), ..OffsetCommitResponse::default() }
}

/// The error response to OffsetFetch. Version 1 has only per-partition errors, versions up to 7
/// have a top-level error, and later versions have one per group.
pub fn offset_fetch_error(
    api_version: i16,
    request: OffsetFetchRequest,
    code: ErrorCode,
) -> OffsetFetchResponse {
    if api_version >= GROUPS_FROM {
        let reject = |group: OffsetFetchRequestGroup| OffsetFetchResponseGroup {
            group_id: group.group_id,
            topics: Vec::new(),
            error_code: code,
        };
        let groups = request.groups.into_iter().map(reject).collect();
        return OffsetFetchResponse { groups, ..OffsetFetchResponse::default() };
    }
    let reject = |topic: OffsetFetchRequestTopic| OffsetFetchResponseTopic {
        name: topic.name,
        partitions: topic.partition_indexes.iter().map(|it| fetched(*it, None, code)).collect(),
    };
    let topics = request.topics.unwrap_or_default().into_iter().map(reject).collect();
    OffsetFetchResponse { error_code: code, topics, ..OffsetFetchResponse::default() }
}
