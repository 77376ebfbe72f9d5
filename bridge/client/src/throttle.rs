//! Kafka's throttle time: how long a client must pause after a response (KIP-219).
//!
//! The broker responds immediately and then stops reading the connection for `throttle_time_ms`. A
//! client that keeps sending mistakes the silence for a hung link, and its retries on a new
//! connection count against the quota again.

use std::any::Any;
use std::time::Duration;

use weir_protocol::wire::fetch::FetchResponse;
use weir_protocol::wire::group::{
    FindCoordinatorResponse, HeartbeatResponse, JoinGroupResponse, LeaveGroupResponse,
    SyncGroupResponse,
};
use weir_protocol::wire::list_offsets::ListOffsetsResponse;
use weir_protocol::wire::metadata::MetadataResponse;
use weir_protocol::wire::offsets::{OffsetCommitResponse, OffsetFetchResponse};
use weir_protocol::wire::produce::ProduceResponse;
use weir_protocol::wire::producers::InitProducerIdResponse;
use weir_protocol::wire::topics::{
    CreatePartitionsResponse, CreateTopicsResponse, DeleteRecordsResponse, DeleteTopicsResponse,
};
use weir_protocol::wire::txn::{
    AddOffsetsToTxnResponse, AddPartitionsToTxnResponse, EndTxnResponse, TxnOffsetCommitResponse,
};

/// Returns the throttle time of a response, or zero for the types that are rarely used.
pub(super) fn throttle_time(response: &dyn Any) -> Duration {
    macro_rules! of {
        ($($answer:ty),* $(,)?) => {
            None$(.or_else(|| response.downcast_ref::<$answer>().map(|r| r.throttle_time_ms)))*
        };
    }
    let milliseconds: Option<i32> = of!(
        ProduceResponse,
        FetchResponse,
        MetadataResponse,
        ListOffsetsResponse,
        OffsetCommitResponse,
        OffsetFetchResponse,
        FindCoordinatorResponse,
        JoinGroupResponse,
        SyncGroupResponse,
        HeartbeatResponse,
        LeaveGroupResponse,
        InitProducerIdResponse,
        AddPartitionsToTxnResponse,
        AddOffsetsToTxnResponse,
        TxnOffsetCommitResponse,
        EndTxnResponse,
        CreateTopicsResponse,
        CreatePartitionsResponse,
        DeleteTopicsResponse,
        DeleteRecordsResponse,
    );
    Duration::from_millis(milliseconds.unwrap_or(0).max(0) as u64)
}
