//! Requests about share groups (KIP-932): member heartbeats, admin requests, and the state that
//! partition leaders read and write. Share groups have the same coordinators as other groups.
//!
//! They can be used once all gateways of the site support them, as any may become the coordinator.

use super::super::Node;
use super::super::changes::{After, Ask, Then};
use super::super::connections::Caller;
use super::super::site::SHARES_LEVEL;
use super::groups::partition_of_group;
use super::internal_requests::answer_of;
use super::{Asked, Asker, Known};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use weir_protocol::auth::Operation;
use weir_protocol::error::ErrorCode;
use weir_protocol::types::{NodeId, Offset, PartitionNumber, Time, TopicId};
use weir_protocol::wire::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use weir_protocol::wire::share_group::*;
use weir_protocol::wire::share_state::*;
use weir_protocol::wire::{AnyRequest, AnyResponse, Frame};

/// Versions of requests between gateways.
const READ_VERSION: i16 = 0;
const WRITE_VERSION: i16 = 1;
const OFFSETS_VERSION: i16 = 7;

/// A partition that a share group reads.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::node) struct SharePlace {
    pub number: PartitionNumber,
    pub group: String,
}

/// The response to a share partition's request.
#[derive(Debug)]
pub(in crate::node) enum ShareAnswer {
    Read(ReadPartitionResult),
    /// The start offset for a group that is new to the partition.
    Start(Result<i64, ErrorCode>),
    Written(ErrorCode),
    /// The request was not sent, because the coordinator cannot be reached.
    Unreachable,
}

/// A request that a share partition needs the node to send.
#[derive(Debug)]
pub(in crate::node) struct ShareRequest {
    pub gateway: NodeId,
    pub place: SharePlace,
    /// Returned with the response, so that stale responses can be ignored.
    pub id: u64,
    pub body: ShareRequestBody,
}

#[derive(Debug)]
pub(in crate::node) enum ShareRequestBody {
    Read(ReadShareGroupStateRequest),
    Write(WriteShareGroupStateRequest),
    /// ListOffsets, for the first record that is not older than `timestamp`.
    Start {
        topic: TopicId,
        index: i32,
        timestamp: i64,
    },
}

/// The kind of request that a share partition sends.
#[derive(Clone, Copy, Debug)]
pub(super) enum Question {
    /// Reads the group's state for the partition.
    Read,
    /// Writes that state.
    Write,
    /// Looks up the start offset by timestamp.
    Start,
}

impl Node {
    /// The first use of share groups raises the cluster level, if all gateways support it.
    pub(in crate::node) fn on_share_group_request(
        &mut self,
        now: Time,
        caller: Caller,
        request: AnyRequest,
    ) {
        let creates = matches!(
            request,
            AnyRequest::ShareGroupHeartbeat(_) | AnyRequest::AlterShareGroupOffsets(_)
        );
        let is_known = self.image.level() >= SHARES_LEVEL;
        if is_known || !creates || !self.controller_knows(SHARES_LEVEL) {
            return self.answer_share_group(now, caller, request);
        }
        let after = After::Then(Then::ShareGroup(caller, Box::new(request)));
        self.ask(now, Ask::Level(SHARES_LEVEL), after);
    }

    pub(in crate::node) fn answer_share_group(
        &mut self,
        now: Time,
        caller: Caller,
        request: AnyRequest,
    ) {
        match request {
            AnyRequest::ShareGroupDescribe(request) => self.describe_share_groups(caller, request),
            AnyRequest::DescribeShareGroupOffsets(request) => {
                self.describe_share_offsets(caller, request);
            }
            one => match self.coordinator_of_share(caller, &one) {
                Ok(number) => self.ask_share_coordinator(now, number, caller, one),
                Err(code) => self.refuse_group_request(caller, one, code),
            },
        }
    }

    /// Authorizes a request, and returns the partition of `__consumer_offsets` that coordinates its
    /// group.
    fn coordinator_of_share(
        &mut self,
        caller: Caller,
        request: &AnyRequest,
    ) -> Result<PartitionNumber, ErrorCode> {
        let (group, operation) = match request {
            AnyRequest::ShareGroupHeartbeat(it) => (&it.group_id, Some(Operation::Read)),
            AnyRequest::AlterShareGroupOffsets(it) => (&it.group_id, Some(Operation::Read)),
            AnyRequest::DeleteShareGroupOffsets(it) => (&it.group_id, Some(Operation::Delete)),
            AnyRequest::ReadShareGroupState(it) => (&it.group_id, None),
            AnyRequest::WriteShareGroupState(it) => (&it.group_id, None),
            other => unreachable!("{other:?} is no request about one share group"),
        };
        let asking = self.asking(caller);
        match operation {
            Some(operation) if !asking.may_group(operation, group) => {
                return Err(ErrorCode::GROUP_AUTHORIZATION_FAILED);
            }
            // Only gateways send these.
            None if !asking.may_cluster(Operation::ClusterAction) => {
                return Err(ErrorCode::CLUSTER_AUTHORIZATION_FAILED);
            }
            _ => {}
        }
        if self.image.level() < SHARES_LEVEL {
            // Clients give up after the first error, and retry after the second.
            return Err(match self.level_of_those_here() < SHARES_LEVEL {
                true => ErrorCode::UNSUPPORTED_VERSION,
                false => ErrorCode::COORDINATOR_NOT_AVAILABLE,
            });
        }
        let number = partition_of_group(&self.image, group)?;
        self.coordinators.serving(number).map(|_| number)
    }

    fn ask_share_coordinator(
        &mut self,
        now: Time,
        number: PartitionNumber,
        caller: Caller,
        request: AnyRequest,
    ) {
        let who = self.group_caller(caller);
        let elsewhere = self.coordinators.usage_beside(number);
        let waits = !matches!(
            request,
            AnyRequest::ShareGroupHeartbeat(_) | AnyRequest::ReadShareGroupState(_)
        );
        let ticket = waits.then(|| self.coordinators.ticket(Asker::Caller(caller)));
        let asking = self.connections.asking(caller, &self.rights);
        let client = Some((asking, Operation::Describe));
        let known = Known { image: &self.image, client, version: self.site.applied };
        let Ok(groups) = self.coordinators.serving(number) else { return };
        groups.set_elsewhere(elsewhere);
        let response = match (request, ticket) {
            (AnyRequest::ShareGroupHeartbeat(request), _) => {
                let said = groups.share_heartbeat(now, &who, &request, &known);
                AnyResponse::ShareGroupHeartbeat(said)
            }
            (AnyRequest::ReadShareGroupState(request), _) => {
                AnyResponse::ReadShareGroupState(groups.read_share_state(&request))
            }
            (AnyRequest::WriteShareGroupState(request), Some(ticket)) => {
                return groups.write_share_state(now, request, ticket);
            }
            (AnyRequest::AlterShareGroupOffsets(request), Some(ticket)) => {
                return groups.alter_share_offsets(now, &request, &known, ticket);
            }
            (AnyRequest::DeleteShareGroupOffsets(request), Some(ticket)) => {
                return groups.delete_share_offsets(&request, &known, ticket);
            }
            (other, _) => unreachable!("{other:?} is no request about one share group"),
        };
        self.answer_coordinated(caller, response);
    }

    fn describe_share_groups(&mut self, caller: Caller, request: ShareGroupDescribeRequest) {
        let ShareGroupDescribeRequest { group_ids, include_authorized_operations } = request;
        let groups = self.describe_each(
            caller,
            group_ids,
            include_authorized_operations,
            |serving, id, known| serving.describe_share_group(id, known),
        );
        self.reply(caller, &ShareGroupDescribeResponse { groups, ..Default::default() });
    }

    fn describe_share_offsets(
        &mut self,
        caller: Caller,
        request: DescribeShareGroupOffsetsRequest,
    ) {
        let asking = self.connections.asking(caller, &self.rights);
        let client = Some((asking, Operation::Describe));
        let known = Known { image: &self.image, client, version: self.site.applied };
        let (image, log, replicas) = (&self.image, &self.log, &self.replicas);
        // The lag is known only for partitions that this gateway has.
        let end = |topic: TopicId, index: i32| {
            let number = image.topic_by_id(topic)?.partition(index)?;
            log.partition(number).map(|_| replicas.high_watermark(number).0)
        };
        let mut groups = Vec::new();
        for asked in request.groups {
            groups.push(match self.coordinators.described(&asking, image, &asked.group_id) {
                Ok(serving) => serving.describe_share_offsets(&asked, &known, end),
                Err(error_code) => {
                    let group_id = asked.group_id;
                    let refused = DescribeShareGroupOffsetsResponseGroup::default();
                    DescribeShareGroupOffsetsResponseGroup { group_id, error_code, ..refused }
                }
            });
        }
        self.reply(caller, &DescribeShareGroupOffsetsResponse { groups, ..Default::default() });
    }

    pub(super) fn share_frame(&mut self, caller: Caller, response: &AnyResponse) -> Frame {
        let code = match response {
            AnyResponse::ShareGroupHeartbeat(response) => response.error_code,
            AnyResponse::AlterShareGroupOffsets(response) => response.error_code,
            AnyResponse::DeleteShareGroupOffsets(response) => response.error_code,
            AnyResponse::StreamsGroupHeartbeat(response) => response.error_code,
            _ => ErrorCode::NONE,
        };
        self.counts.error(caller.api, code);
        match response {
            AnyResponse::ShareGroupHeartbeat(response) => caller.frame(response),
            AnyResponse::AlterShareGroupOffsets(response) => caller.frame(response),
            AnyResponse::DeleteShareGroupOffsets(response) => caller.frame(response),
            AnyResponse::ReadShareGroupState(response) => caller.frame(response),
            AnyResponse::WriteShareGroupState(response) => caller.frame(response),
            AnyResponse::StreamsGroupHeartbeat(response) => caller.frame(response),
            other => unreachable!("{other:?} is no answer of a coordinator"),
        }
    }

    /// Sends a request that a share partition has queued.
    pub(in crate::node) fn send_share_request(&mut self, now: Time, request: ShareRequest) {
        let ShareRequest { gateway, place, id, body } = request;
        let asked = |question| Asked::Share(place, id, question);
        match body {
            ShareRequestBody::Read(request) => {
                self.ask_gateway(now, gateway, (&request, READ_VERSION), asked(Question::Read));
            }
            ShareRequestBody::Write(request) => {
                self.ask_gateway(now, gateway, (&request, WRITE_VERSION), asked(Question::Write));
            }
            ShareRequestBody::Start { topic, index: partition_index, timestamp } => {
                let name = self.image.topic_by_id(topic).map(|topic| topic.name.clone());
                let name = name.unwrap_or_default();
                let partition =
                    ListOffsetsPartition { partition_index, timestamp, ..Default::default() };
                let topics =
                    Vec::from([ListOffsetsTopic { name, partitions: Vec::from([partition]) }]);
                let request = ListOffsetsRequest { replica_id: -1, topics, ..Default::default() };
                self.ask_gateway(now, gateway, (&request, OFFSETS_VERSION), asked(Question::Start));
            }
        }
    }

    pub(super) fn on_share_question_answered(
        &mut self,
        now: Time,
        (place, number): (&SharePlace, u64),
        question: Question,
        frame: Option<&Frame>,
    ) {
        let lost = ErrorCode::COORDINATOR_NOT_AVAILABLE;
        let answer = match question {
            Question::Read => {
                let response = answer_of::<ReadShareGroupStateRequest>(frame, READ_VERSION);
                let results = response.into_iter().flat_map(|response| response.results);
                let read = results.flat_map(|topic| topic.partitions).next();
                let nothing = ReadPartitionResult { error_code: lost, ..Default::default() };
                ShareAnswer::Read(read.unwrap_or(nothing))
            }
            Question::Write => {
                let response = answer_of::<WriteShareGroupStateRequest>(frame, WRITE_VERSION);
                let results = response.into_iter().flat_map(|response| response.results);
                let written = results.flat_map(|topic| topic.partitions).next();
                ShareAnswer::Written(written.map_or(lost, |written| written.error_code))
            }
            Question::Start => {
                let response = answer_of::<ListOffsetsRequest>(frame, OFFSETS_VERSION);
                let topics = response.into_iter().flat_map(|response| response.topics);
                let found = topics.flat_map(|topic| topic.partitions).next();
                let end = self.replicas.high_watermark(place.number);
                ShareAnswer::Start(match found {
                    Some(found) if found.error_code.is_error() => Err(found.error_code),
                    // All records are older.
                    Some(found) if found.offset < 0 => Ok(end.max(Offset::ZERO).0),
                    Some(found) => Ok(found.offset),
                    None => Err(lost),
                })
            }
        };
        self.with_shares(now, |shares, cx| {
            shares.on_state_response(cx, now, (place, number), answer)
        });
    }
}
