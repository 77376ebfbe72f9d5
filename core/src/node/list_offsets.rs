//! ListOffsets and OffsetForLeaderEpoch: a partition's start and end offsets, and lookups by
//! timestamp or epoch.

use super::connections::Caller;
use super::read_context::ReadContext;
use alloc::collections::{BTreeMap, BTreeSet};
use weir_log::{FetchError, ReadOutcome, RequestId, TimestampHit};
use weir_protocol::auth::Operation;
use weir_protocol::error::ErrorCode;
use weir_protocol::types::{LeaderEpoch, Offset, PartitionNumber};
use weir_protocol::wire::ApiKey;
use weir_protocol::wire::list_offsets::*;
use weir_protocol::wire::offsets::{
    EpochEndOffset, OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse,
    OffsetForLeaderTopicResult,
};

/// The `isolation_level` that excludes records of open transactions.
const READ_COMMITTED: i8 = 1;

/// The offset that counts as the end of the partition for a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum UpTo {
    LastStableOffset,
    HighWatermark,
    LogEnd,
}

/// Timestamp lookups that are waiting for the disk.
#[derive(Debug, Default)]
pub(super) struct Searches {
    next_id: u64,
    waiting: BTreeMap<u64, Waiting>,
    request_ids: BTreeMap<RequestId, PendingPartition>,
}

#[derive(Debug)]
struct Waiting {
    caller: Caller,
    response: ListOffsetsResponse,
    outstanding: usize,
}

/// The position in a response that receives the result of a lookup.
#[derive(Clone, Copy, Debug)]
struct PendingPartition {
    search: u64,
    topic: usize,
    partition: usize,
    /// Hits at this offset and above are not durable yet.
    end: Offset,
}

/// The immediate outcome for one partition: a result, or a pending disk read.
enum Listed {
    Found(Option<TimestampHit>),
    Searched {
        request_id: RequestId,
        /// The readable end offset at the time of the request.
        end: Offset,
    },
}

impl Searches {
    pub(super) fn on_list_offsets(
        &mut self,
        cx: &mut ReadContext<'_>,
        caller: Caller,
        request: ListOffsetsRequest,
    ) {
        let search = self.next_id;
        self.next_id += 1;
        let mut seen = BTreeSet::new();
        let mut outstanding = 0;
        let up_to = match (request.replica_id, request.isolation_level) {
            (DEBUGGING_REPLICA_ID, _) => UpTo::LogEnd,
            (_, READ_COMMITTED) => UpTo::LastStableOffset,
            _ => UpTo::HighWatermark,
        };
        let mut response = ListOffsetsResponse::default();
        for (topic_at, topic) in request.topics.into_iter().enumerate() {
            let mut partitions = alloc::vec::Vec::with_capacity(topic.partitions.len());
            let may = cx.clients.permissions(caller).may_topic(Operation::Describe, &topic.name);
            for (at, requested) in topic.partitions.iter().enumerate() {
                let fresh = seen.insert((topic.name.clone(), requested.partition_index));
                let answer = match fresh {
                    _ if !may => Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED),
                    true => list_offset(cx, caller.version, &topic.name, requested, up_to),
                    false => Err(ErrorCode::INVALID_REQUEST),
                };
                let mut one = ListOffsetsPartitionResponse {
                    partition_index: requested.partition_index,
                    ..ListOffsetsPartitionResponse::default()
                };
                match answer {
                    Ok(Listed::Found(hit)) => fill(&mut one, hit),
                    Ok(Listed::Searched { request_id, end }) => {
                        outstanding += 1;
                        let position =
                            PendingPartition { search, topic: topic_at, partition: at, end };
                        self.request_ids.insert(request_id, position);
                    }
                    Err(code) => {
                        cx.clients.count_error(ApiKey::ListOffsets, code);
                        one.error_code = code;
                    }
                }
                partitions.push(one);
            }
            response.topics.push(ListOffsetsTopicResponse { name: topic.name, partitions });
        }
        if outstanding == 0 {
            return cx.clients.reply(caller, response);
        }
        self.waiting.insert(search, Waiting { caller, response, outstanding });
    }

    pub(super) fn on_found(
        &mut self,
        cx: &mut ReadContext<'_>,
        request_id: RequestId,
        result: Result<Option<TimestampHit>, FetchError>,
    ) {
        let Some(position) = self.request_ids.remove(&request_id) else { return };
        let Some(waiting) = self.waiting.get_mut(&position.search) else { return };
        let topic = waiting.response.topics.get_mut(position.topic);
        if let Some(one) = topic.and_then(|topic| topic.partitions.get_mut(position.partition)) {
            match result {
                Ok(hit) => fill(one, hit.filter(|hit| hit.offset < position.end)),
                Err(_) => one.error_code = ErrorCode::KAFKA_STORAGE_ERROR,
            }
        }
        waiting.outstanding -= 1;
        if waiting.outstanding == 0
            && let Some(waiting) = self.waiting.remove(&position.search)
        {
            cx.clients.reply(waiting.caller, waiting.response);
        }
    }
}

/// Looks up the requested offset in one partition.
fn list_offset(
    cx: &mut ReadContext<'_>,
    version: i16,
    topic: &str,
    requested: &ListOffsetsPartition,
    up_to: UpTo,
) -> Result<Listed, ErrorCode> {
    let topic = cx.image.topic(topic).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
    let number = topic.partition(requested.partition_index);
    let number = number.ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
    let leader = cx.replicas.check_epoch(number, requested.current_leader_epoch)?;
    if !leader.is_settled() {
        return Err(ErrorCode::OFFSET_NOT_AVAILABLE);
    }
    let (leader_epoch, high_watermark) = (leader.epoch(), leader.high_watermark());
    let view = cx.log.partition(number).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
    let end = match up_to {
        UpTo::LastStableOffset => view.last_stable_offset(high_watermark),
        _ => high_watermark,
    };
    let (log_start, log_end, max_timestamp) = (view.log_start, view.log_end, view.max_timestamp);
    let at = |offset| Ok(Listed::Found(Some(TimestampHit { offset, timestamp: -1, leader_epoch })));
    let nowhere = Ok(Listed::Found(None));
    let timestamp = match requested.timestamp {
        LATEST if up_to == UpTo::LogEnd => return at(log_end),
        LATEST => return at(end),
        EARLIEST => return at(log_start),
        EARLIEST_LOCAL if version >= 8 => return at(log_start),
        // There is no tiered storage.
        LATEST_TIERED if version >= 9 => return nowhere,
        EARLIEST_PENDING_UPLOAD if version >= 11 => return nowhere,
        MAX_TIMESTAMP if version >= 7 => max_timestamp,
        0.. => requested.timestamp,
        _ => return Err(ErrorCode::UNSUPPORTED_VERSION),
    };
    if log_start == end {
        return nowhere;
    }
    match cx.log.find_timestamp(number, timestamp) {
        Ok(ReadOutcome::Now(hit)) => Ok(Listed::Found(hit.filter(|hit| hit.offset < end))),
        Ok(ReadOutcome::Later(request_id)) => Ok(Listed::Searched { request_id, end }),
        Err(_) => Err(ErrorCode::KAFKA_STORAGE_ERROR),
    }
}

pub(super) fn on_offset_for_leader_epoch(
    cx: &mut ReadContext<'_>,
    caller: Caller,
    request: OffsetForLeaderEpochRequest,
) {
    let mut response = OffsetForLeaderEpochResponse::default();
    for requested in request.topics {
        let permissions = cx.clients.permissions(caller);
        let topic = permissions.topic(cx.image, &requested.topic, Operation::Describe);
        let partitions = requested.partitions.iter().map(|requested| {
            let unknown = ErrorCode::UNKNOWN_TOPIC_OR_PARTITION;
            let known = topic.and_then(|topic| topic.partition(requested.partition).ok_or(unknown));
            let epoch = requested.current_leader_epoch;
            let checked =
                known.and_then(|known| cx.replicas.check_epoch(known, epoch).map(|_| known));
            let mut one =
                EpochEndOffset { partition: requested.partition, ..EpochEndOffset::default() };
            match checked.map(|number| epoch_end(cx, number, requested.leader_epoch)) {
                Ok(Some((epoch, end))) => (one.leader_epoch, one.end_offset) = (epoch.0, end.0),
                Ok(None) => {}
                Err(code) => one.error_code = code,
            }
            one
        });
        let partitions = partitions.collect();
        response.topics.push(OffsetForLeaderTopicResult { topic: requested.topic, partitions });
    }
    cx.clients.reply(caller, response);
}

/// Returns the end offset of an epoch, like Kafka's `LeaderEpochFileCache.endOffsetFor`: an
/// epoch older than all records ends at the log start offset. Only the current epoch is capped
/// at the high watermark. A new leader's high watermark may lag, and consumers would mistake
/// that for a truncation.
fn epoch_end(
    cx: &ReadContext<'_>,
    number: PartitionNumber,
    epoch: i32,
) -> Option<(LeaderEpoch, Offset)> {
    let leader = cx.replicas.leader(number).ok()?;
    let requested = Some(LeaderEpoch(epoch)).filter(|it| it.0 >= 0 && *it <= leader.epoch())?;
    let start = cx.log.partition(number)?.log_start;
    let (epoch, end) = cx.log.epoch_end(number, requested).unwrap_or((requested, start));
    let is_current = requested == leader.epoch() && leader.is_settled();
    Some((epoch, if is_current { end.min(leader.high_watermark()) } else { end }))
}

fn fill(one: &mut ListOffsetsPartitionResponse, hit: Option<TimestampHit>) {
    if let Some(hit) = hit {
        one.timestamp = hit.timestamp;
        one.offset = hit.offset.0;
        one.leader_epoch = hit.leader_epoch.0;
    }
}
