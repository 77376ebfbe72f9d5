//! Identifies the request that a response belongs to, and sends the response.

use crate::types::ConnId;
use crate::wire::{self, ApiKey, Frame, Message};

/// Whom an answer is for, and how it must look.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Caller {
    pub conn: ConnId,
    /// Counts the connection's requests.
    pub sequence: u64,
    pub api: ApiKey,
    pub version: i16,
    pub correlation_id: i32,
    /// For so long nothing more is read, for a quota: the answer says it.
    pub throttle_ms: i32,
}

impl Caller {
    /// The answer as it leaves.
    pub fn frame<M: Message>(self, response: &M) -> Frame {
        if self.throttle_ms > 0 {
            let mut told = response.clone();
            told.set_throttle_time(self.throttle_ms);
            return wire::encode_response(&told, self.api, self.version, self.correlation_id);
        }
        wire::encode_response(response, self.api, self.version, self.correlation_id)
    }
}

#[derive(Debug)]
pub(super) enum Answered {
    Reply(Frame),
    /// `acks=0` has no answer.
    NoReply,
    Close,
    /// The connection ends behind it.
    Last(Frame),
}
