//! Classifies the errors of a Produce request by how the producer recovers from them.

use weir_protocol::error::ErrorCode;

/// The way to recover from a Produce error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ErrorAction {
    /// Resend after a backoff.
    Retry,
    /// Look up the partition's leader, then resend.
    FindLeader,
    /// Reopen the topic, then resend.
    Reopen,
    /// The batch is too large. Split it, raise the topic's limit, or drop the value of its only
    /// record.
    Shrink,
    /// The node expects another sequence. Start a new producer epoch.
    NewEpoch,
    /// The leader's clock disagrees with the timestamps. Resend, and eventually drop the
    /// timestamps.
    RetryTimestamps,
    /// The topic permanently rejects these records.
    Reject,
}

impl ErrorAction {
    pub fn of(error: ErrorCode) -> ErrorAction {
        match error {
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION => ErrorAction::Reopen,
            ErrorCode::MESSAGE_TOO_LARGE | ErrorCode::RECORD_LIST_TOO_LARGE => ErrorAction::Shrink,
            ErrorCode::INVALID_TIMESTAMP => ErrorAction::RetryTimestamps,
            ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER
            | ErrorCode::UNKNOWN_PRODUCER_ID
            | ErrorCode::INVALID_PRODUCER_EPOCH => ErrorAction::NewEpoch,
            ErrorCode::NOT_LEADER_OR_FOLLOWER
            | ErrorCode::LEADER_NOT_AVAILABLE
            | ErrorCode::FENCED_LEADER_EPOCH
            | ErrorCode::UNKNOWN_LEADER_EPOCH
            | ErrorCode::NETWORK_EXCEPTION => ErrorAction::FindLeader,
            error if error.is_retriable() => ErrorAction::Retry,
            _ => ErrorAction::Reject,
        }
    }
}
