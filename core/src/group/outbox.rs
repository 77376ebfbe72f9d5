//! The context of a group's state machine, and the actions to run once a batch is durable.

use super::RequestToken;
use super::state::{join_error, sync_error};
use crate::coordinator;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use weir_protocol::error::ErrorCode;
use weir_protocol::small::SmallMap;
use weir_protocol::types::Time;
use weir_protocol::wire::AnyResponse;
use weir_protocol::wire::consumer_group::ConsumerGroupHeartbeatResponse;
use weir_protocol::wire::streams_group::StreamsGroupHeartbeatResponse;

pub(super) type Outbox = coordinator::Outbox<OnDurable>;

/// The context of every step of a group's state machine.
pub(super) struct Context<'a> {
    pub now: Time,
    /// Milliseconds since 1970, or -1 while the clock is not trusted.
    pub wall_ms: i64,
    pub outbox: &'a mut Outbox,
}

impl Context<'_> {
    /// Sets a timer, and returns its time.
    pub fn wake_in(&mut self, ms: i64) -> Time {
        let at = self.now.plus_timeout(ms);
        self.outbox.wake_at(at);
        at
    }
}

/// The action to run once a batch is durable.
#[derive(Clone, Debug, Default)]
pub(super) enum OnDurable {
    #[default]
    Nothing,
    Respond {
        reply_to: RequestToken,
        response: AnyResponse,
    },
    /// Send the leader's assignment to the members.
    Assign {
        group: String,
        generation: i32,
        assignments: SmallMap<String, Bytes>,
    },
    /// Respond to a static member that has rejoined.
    Rejoin {
        group: String,
        generation: i32,
        member: String,
        reply_to: RequestToken,
        leader: Option<String>,
    },
    /// Send the responses that depend on this change of a consumer group.
    Consumers {
        group: String,
        replies: Vec<(RequestToken, AnyResponse)>,
    },
}

/// Turns a response into an error response, for example because its records were rejected.
pub(super) fn fail(response: &mut AnyResponse, code: ErrorCode) {
    match response {
        AnyResponse::OffsetCommit(response) => {
            let topics = response.topics.iter_mut();
            topics.flat_map(|topic| &mut topic.partitions).for_each(|p| p.error_code = code);
        }
        AnyResponse::TxnOffsetCommit(response) => {
            let topics = response.topics.iter_mut();
            topics.flat_map(|topic| &mut topic.partitions).for_each(|p| p.error_code = code);
        }
        AnyResponse::JoinGroup(response) => *response = join_error("", code),
        AnyResponse::SyncGroup(response) => *response = sync_error(code),
        AnyResponse::Heartbeat(response) => response.error_code = code,
        AnyResponse::LeaveGroup(response) => response.error_code = code,
        AnyResponse::ShareGroupHeartbeat(response) => response.error_code = code,
        AnyResponse::ConsumerGroupHeartbeat(response) => {
            *response = ConsumerGroupHeartbeatResponse { error_code: code, ..Default::default() };
        }
        AnyResponse::StreamsGroupHeartbeat(response) => {
            *response = StreamsGroupHeartbeatResponse { error_code: code, ..Default::default() };
        }
        AnyResponse::OffsetDelete(response) => {
            response.error_code = code;
            response.topics.clear();
        }
        AnyResponse::DeleteGroups(response) => {
            response.results.iter_mut().for_each(|result| result.error_code = code);
        }
        AnyResponse::ReadShareGroupState(response) => {
            let topics = response.results.iter_mut();
            topics.flat_map(|topic| &mut topic.partitions).for_each(|p| p.error_code = code);
        }
        AnyResponse::WriteShareGroupState(response) => {
            let topics = response.results.iter_mut();
            topics.flat_map(|topic| &mut topic.partitions).for_each(|p| p.error_code = code);
        }
        AnyResponse::AlterShareGroupOffsets(response) => {
            response.error_code = code;
            response.responses.clear();
        }
        AnyResponse::DeleteShareGroupOffsets(response) => {
            response.error_code = code;
            response.responses.clear();
        }
        _ => unreachable!("the response is not about a group"),
    }
}
