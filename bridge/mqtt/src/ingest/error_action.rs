//! Classifies the errors of a Produce request by how the producer recovers from them.

use weir_protocol::error::ErrorCode;

/// The way to recover from a Produce error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Remedy {
    /// Resend after a backoff.
    Retry,
    /// Look up the partition's leader, then resend.
    Seek,
    /// Reopen the topic, then resend.
    Reopen,
    /// The batch is too large. Split it, raise the topic's limit, or drop the value of its only
    /// record.
    Shrink,
    /// The node expects another sequence. Start a new producer epoch.
    Renew,
    /// The leader's clock disagrees with the timestamps. Resend, and eventually drop the
    /// timestamps.
    Untime,
    /// The topic permanently rejects these records.
    Refuse,
}

impl Remedy {
    pub fn of(error: ErrorCode) -> Remedy {
        match error {
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION => Remedy::Reopen,
            ErrorCode::MESSAGE_TOO_LARGE | ErrorCode::RECORD_LIST_TOO_LARGE => Remedy::Shrink,
            ErrorCode::INVALID_TIMESTAMP => Remedy::Untime,
            ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER
            | ErrorCode::UNKNOWN_PRODUCER_ID
            | ErrorCode::INVALID_PRODUCER_EPOCH => Remedy::Renew,
            ErrorCode::NOT_LEADER_OR_FOLLOWER
            | ErrorCode::LEADER_NOT_AVAILABLE
            | ErrorCode::FENCED_LEADER_EPOCH
            | ErrorCode::UNKNOWN_LEADER_EPOCH
            | ErrorCode::NETWORK_EXCEPTION => Remedy::Seek,
            error if error.is_retriable() => Remedy::Retry,
            _ => Remedy::Refuse,
        }
    }
}
