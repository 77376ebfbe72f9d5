//! ReadShareGroupState and WriteShareGroupState: a partition leader reads and stores a share
//! group's progress at the group's coordinator.

use super::schema::message;
use crate::error::ErrorCode;
use crate::types::TopicId;
use alloc::string::String;
use alloc::vec::Vec;

message! {
    pub struct ReadShareGroupStateRequest { group_id: String, topics: Vec<ReadStateData> }

    pub struct ReadStateData { topic_id: TopicId, partitions: Vec<ReadPartition> }

    pub struct ReadPartition { partition: i32, leader_epoch: i32 }

    pub struct ReadShareGroupStateResponse { results: Vec<ReadStateResult> }

    pub struct ReadStateResult { topic_id: TopicId, partitions: Vec<ReadPartitionResult> }

    pub struct ReadPartitionResult {
        partition: i32,
        error_code: ErrorCode,
        error_message: Option<String>,
        state_epoch: i32,
        start_offset: i64,
        state_batches: Vec<StateBatch>,
    }

    pub struct StateBatch {
        first_offset: i64,
        last_offset: i64,
        delivery_state: i8,
        delivery_count: i16,
    }
}

message! {
    pub struct WriteShareGroupStateRequest { group_id: String, topics: Vec<WriteStateData> }

    pub struct WriteStateData { topic_id: TopicId, partitions: Vec<WritePartition> }

    pub struct WritePartition {
        partition: i32,
        state_epoch: i32,
        leader_epoch: i32,
        start_offset: i64,
        delivery_complete_count: i32 [1..] = -1,
        state_batches: Vec<StateBatch>,
    }

    pub struct WriteShareGroupStateResponse { results: Vec<WriteStateResult> }

    pub struct WriteStateResult { topic_id: TopicId, partitions: Vec<WritePartitionResult> }

    pub struct WritePartitionResult {
        partition: i32,
        error_code: ErrorCode,
        error_message: Option<String>,
    }
}
