//! Identifies the request that a response belongs to, and sends the response.

use weir_protocol::types::ConnId;
use weir_protocol::wire::{self, ApiKey, Frame, Message, RequestHeader};

/// The destination and encoding of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Caller {
    pub conn: ConnId,
    /// The request's sequence number within its connection.
    pub sequence: u64,
    pub api: ApiKey,
    pub version: i16,
    pub correlation_id: i32,
    /// The throttle time to report in the response. The connection is muted for this long.
    pub throttle_ms: i32,
    /// Whether the flush that the request causes may wait for the [budget](super::haste).
    pub is_patient: bool,
}

impl Caller {
    pub fn new(
        slot: (ConnId, u64),
        api: ApiKey,
        header: &RequestHeader,
        throttle_ms: i32,
    ) -> Caller {
        let (conn, sequence) = slot;
        let RequestHeader { api_version: version, correlation_id, .. } = *header;
        Caller { conn, sequence, api, version, correlation_id, throttle_ms, is_patient: false }
    }

    /// Encodes a response, including the throttle time.
    pub fn frame<M: Message>(self, mut response: M) -> Frame {
        if self.throttle_ms > 0 {
            response.set_throttle_time(self.throttle_ms);
        }
        wire::encode_response(&response, self.api, self.version, self.correlation_id)
    }
}

#[derive(Debug)]
pub(super) enum Completion {
    Reply(Frame),
    /// A produce request with `acks=0` has no response.
    NoReply,
    Close,
    /// A response after which the connection is closed.
    Last(Frame),
}
