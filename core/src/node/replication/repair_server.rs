//! Serves repair requests from replicas with damaged offset ranges.
//!
//! This gateway responds only in the requester's leader epoch, and only if its own log is known to
//! be a prefix of that leader's log: it is the leader or one of its followers. Only the leader may
//! report that offsets have no records, because a follower may have expired records that other
//! replicas still have.

use super::super::Output;
use super::{Replicas, Role};
use crate::metadata::Image;
use crate::peer::Message;
use crate::replica::{RangeContent, RangeFetch, RangeReply};
use weir_log::{Batches, FetchError, FetchSpec, Log, MOVE_BYTES_MAX, ReadOutcome, RequestId};
use weir_protocol::batch;
use weir_protocol::error::ErrorCode;
use weir_protocol::limits;
use weir_protocol::small::SmallMap;
use weir_protocol::types::{LeaderEpoch, NodeId, Offset, PartitionNumber};

#[derive(Debug, Default)]
pub(in crate::node) struct RepairServer {
    /// The requests that are waiting for a disk read.
    reads: SmallMap<RequestId, RepairRequest>,
}

/// A repair request, and the replica that sent it.
#[derive(Clone, Copy, Debug)]
struct RepairRequest {
    to: NodeId,
    number: PartitionNumber,
    fetch: RangeFetch,
}

impl Replicas {
    /// Returns the leader epoch in which the local log is known to be a prefix of the leader's.
    pub(super) fn matched_epoch(&self, number: PartitionNumber) -> Option<LeaderEpoch> {
        match &self.by_number.get(&number)?.role {
            Role::Leads(leading) => Some(leading.leader.epoch()),
            Role::Follows(following) => {
                let matched = following.follower.is_matched() || self.unguarded.unmatched_ranges;
                matched.then(|| following.follower.leader_epoch())
            }
            Role::Waits => None,
        }
    }
}

impl RepairServer {
    /// Handles another replica's request for a range that it has lost. Returns the response, unless
    /// it must wait for a disk read.
    pub fn on_request(
        &mut self,
        image: &Image,
        log: &mut Log,
        replicas: &mut Replicas,
        to: NodeId,
        number: PartitionNumber,
        fetch: RangeFetch,
    ) -> Option<Output> {
        let request = RepairRequest { to, number, fetch };
        match self.read_for(image, log, replicas, &request) {
            Ok(ReadOutcome::Now(batches)) => Some(request.complete(replicas, Ok(batches))),
            Ok(ReadOutcome::Later(request_id)) => {
                self.reads.insert(request_id, request);
                None
            }
            Err(content) => Some(request.response(content, Batches::new())),
        }
    }

    /// Whether a disk read was started for a repair request.
    pub fn awaits(&self, request_id: RequestId) -> bool {
        self.reads.contains_key(&request_id)
    }

    /// Handles a completed disk read, and returns the response.
    pub fn on_read(
        &mut self,
        replicas: &mut Replicas,
        request_id: RequestId,
        result: Result<Batches, FetchError>,
    ) -> Option<Output> {
        Some(self.reads.remove(&request_id)?.complete(replicas, result))
    }

    /// Starts reading the requested range, or returns the response to send instead.
    fn read_for(
        &self,
        image: &Image,
        log: &mut Log,
        replicas: &Replicas,
        request: &RepairRequest,
    ) -> Result<ReadOutcome<Batches>, RangeContent> {
        let RepairRequest { to, number, fetch } = *request;
        let refuse = |code: ErrorCode| Err(RangeContent::Refused(code.0));
        let is_replica = image.state(number).is_some_and(|state| state.is_replica(to));
        if !is_replica || replicas.matched_epoch(number) != Some(fetch.leader_epoch) {
            return refuse(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
        if fetch.from < Offset::ZERO || fetch.from >= fetch.until {
            let (node, RangeFetch { from, until, .. }) = (to.0, fetch);
            log::warn!(
                "refused a repair request from gateway {node}: the offset range {from} to {until} \
                 is empty"
            );
            return refuse(ErrorCode::INVALID_REQUEST);
        }
        let Some(view) = log.partition(number) else {
            return refuse(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
        };
        let (start, durable) = (view.log_start, view.durable_end);
        if fetch.from >= durable {
            return refuse(ErrorCode::OFFSET_NOT_AVAILABLE);
        }
        let leads = replicas.led(number).is_some();
        if fetch.from < view.deleted && view.deleted < start && leads {
            return Err(RangeContent::Batches { until: fetch.until.min(view.deleted) });
        }
        // Another replica may have the records that this one has evicted.
        if fetch.from < start && (!leads || view.deleted < start) {
            return Err(RangeContent::Lost { until: fetch.until.min(start) });
        }
        if fetch.until <= start {
            return Err(RangeContent::Batches { until: fetch.until });
        }
        if self.reads.len() >= limits::REPAIR_READS_MAX {
            return refuse(ErrorCode::THROTTLING_QUOTA_EXCEEDED);
        }
        let spec = FetchSpec {
            partition: number,
            from: fetch.from.max(start),
            end: durable,
            bytes_max: MOVE_BYTES_MAX,
            at_least_one: true,
        };
        log.fetch(spec).map_err(|error| failed(&fetch, error))
    }
}

impl RepairRequest {
    /// Returns the response for the result of the read.
    fn complete(&self, replicas: &mut Replicas, result: Result<Batches, FetchError>) -> Output {
        let RepairRequest { number, fetch, .. } = *self;
        if replicas.matched_epoch(number) != Some(fetch.leader_epoch) {
            let content = RangeContent::Refused(ErrorCode::NOT_LEADER_OR_FOLLOWER.0);
            return self.response(content, Batches::new());
        }
        let (content, batches) = match result {
            Ok(batches) => select_range(&fetch, batches, replicas.led(number).is_some()),
            Err(error) => {
                replicas.note_damage();
                (failed(&fetch, error), Batches::new())
            }
        };
        self.response(content, batches)
    }

    fn response(&self, content: RangeContent, batches: Batches) -> Output {
        let RangeFetch { leader_epoch, sequence, .. } = self.fetch;
        let answer = RangeReply { leader_epoch, sequence, content };
        let head = postcard::to_allocvec(&(self.number, answer));
        let head = head.expect("an answer has no type that postcard lacks");
        Output::Send { to: self.to, message: Message::Range(head.into(), batches) }
    }
}

/// Keeps the batches that belong to the requested range, and describes how much of the range they
/// cover.
fn select_range(fetch: &RangeFetch, mut batches: Batches, leads: bool) -> (RangeContent, Batches) {
    let (mut next, mut keep) = (fetch.from, 0);
    let mut behind = None;
    for batch in &batches {
        let Ok(header) = batch::Header::parse(batch) else { break };
        let base = header.base_offset;
        if base >= fetch.until || base > next && !leads {
            behind = Some(base);
            break;
        }
        next = header.last_offset().plus(1);
        keep += 1;
    }
    let is_all = leads && (behind.is_some() || batches.is_empty());
    batches.truncate(keep);
    let content = match is_all {
        true => RangeContent::Batches { until: fetch.until },
        false if keep > 0 => RangeContent::Batches { until: next },
        false => RangeContent::Lost { until: behind.unwrap_or(fetch.until).min(fetch.until) },
    };
    (content, batches)
}

/// Converts a read error into the response to a repair request.
fn failed(fetch: &RangeFetch, error: FetchError) -> RangeContent {
    match error {
        FetchError::Damaged { until } => RangeContent::Lost { until: until.min(fetch.until) },
        // This gateway's own damage check will determine exactly which range is unreadable.
        FetchError::Device => RangeContent::Refused(ErrorCode::KAFKA_STORAGE_ERROR.0),
        FetchError::OutOfRange => RangeContent::Refused(ErrorCode::OFFSET_NOT_AVAILABLE.0),
        FetchError::UnknownPartition => {
            RangeContent::Refused(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.0)
        }
    }
}
