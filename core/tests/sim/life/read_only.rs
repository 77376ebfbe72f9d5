//! Requests that change nothing on a standalone gateway. Their responses must be decodable.

use crate::checks::{StateAsAcknowledged, Verdict};
use crate::client::{Call, Context, read};
use bytes::Bytes;
use weir_protocol::wire::Request;
use weir_protocol::wire::acls::*;
use weir_protocol::wire::api_versions::ApiVersionsRequest;
use weir_protocol::wire::cluster::DescribeClusterRequest;
use weir_protocol::wire::configs::ListConfigResourcesRequest;
use weir_protocol::wire::consumer_group::{
    ConsumerGroupDescribeRequest, ConsumerGroupHeartbeatRequest,
};
use weir_protocol::wire::features::UpdateFeaturesRequest;
use weir_protocol::wire::group::*;
use weir_protocol::wire::list_offsets::*;
use weir_protocol::wire::log_dirs::{AlterReplicaLogDirsRequest, DescribeLogDirsRequest};
use weir_protocol::wire::offsets::*;
use weir_protocol::wire::producers::{self, DescribeProducersRequest, InitProducerIdRequest};
use weir_protocol::wire::quorum::*;
use weir_protocol::wire::quotas::*;
use weir_protocol::wire::replicas::*;
use weir_protocol::wire::topics::{DescribeTopicPartitionsRequest, TopicRequest};
use weir_protocol::wire::txn::*;

const TIMEOUT_MS: i32 = 30_000;

/// Requests with default fields. These refer to gateway 0 (which does not exist), to no group, or
/// to everything.
const PLAIN: &[fn(&mut Context<'_>)] = &[
    plain::<AddOffsetsToTxnRequest, 4>,
    plain::<AddPartitionsToTxnRequest, 3>,
    plain::<AddRaftVoterRequest, 1>,
    plain::<AlterClientQuotasRequest, 1>,
    plain::<AlterReplicaLogDirsRequest, 2>,
    plain::<ApiVersionsRequest, 4>,
    plain::<ConsumerGroupDescribeRequest, 1>,
    plain::<ConsumerGroupHeartbeatRequest, 1>,
    plain::<CreateAclsRequest, 3>,
    plain::<DeleteAclsRequest, 3>,
    plain::<DescribeAclsRequest, 3>,
    plain::<DescribeClientQuotasRequest, 1>,
    plain::<DescribeClusterRequest, 2>,
    plain::<DescribeLogDirsRequest, 5>,
    plain::<DescribeQuorumRequest, 2>,
    plain::<DescribeTransactionsRequest, 0>,
    plain::<DescribeUserScramCredentialsRequest, 0>,
    plain::<EndTxnRequest, 4>,
    plain::<InitProducerIdRequest, 5>,
    plain::<LeaveGroupRequest, 5>,
    plain::<ListConfigResourcesRequest, 1>,
    plain::<ListPartitionReassignmentsRequest, 0>,
    plain::<ListTransactionsRequest, 2>,
    plain::<RemoveRaftVoterRequest, 0>,
    plain::<TxnOffsetCommitRequest, 4>,
    plain::<UnregisterBrokerRequest, 0>,
    plain::<UpdateFeaturesRequest, 2>,
    plain::<WriteTxnMarkersRequest, 2>,
];

/// Sends a random request, about partition 0 of a topic if it needs one.
pub fn ask(context: &mut Context<'_>, prefix: &str, topic: Option<&String>) {
    let group = format!("{prefix}g0");
    match context.rng.below(8) {
        0..4 => PLAIN[context.rng.below(PLAIN.len() as u64) as usize](context),
        4 => {
            let coordinator_keys = vec![group];
            let request = FindCoordinatorRequest { coordinator_keys, ..Default::default() };
            question::<_, 6>(context, request);
        }
        5 => {
            let request = DescribeGroupsRequest { groups: vec![group], ..Default::default() };
            question::<_, 6>(context, request);
        }
        _ => ask_about(context, topic.map_or_else(|| format!("{prefix}0"), String::clone)),
    }
}

fn plain<R: Request + Default, const VERSION: i16>(context: &mut Context<'_>) {
    question::<R, VERSION>(context, R::default());
}

fn ask_about(context: &mut Context<'_>, name: String) {
    match context.rng.below(6) {
        0 => {
            let topics = vec![TopicRequest { name }];
            let response_partition_limit = 2000;
            question::<_, 0>(
                context,
                DescribeTopicPartitionsRequest { topics, response_partition_limit, cursor: None },
            );
        }
        1 => {
            let topics = vec![producers::TopicRequest { name, partition_indexes: vec![0] }];
            question::<_, 0>(context, DescribeProducersRequest { topics });
        }
        2 => {
            let partition = OffsetForLeaderPartition { leader_epoch: 0, ..Default::default() };
            let topics = vec![OffsetForLeaderTopic { topic: name, partitions: vec![partition] }];
            question::<_, 4>(context, OffsetForLeaderEpochRequest { replica_id: -1, topics });
        }
        3 => {
            let timestamp = context.shared.true_ms - context.rng.below(100_000) as i64;
            let partition = ListOffsetsPartition { timestamp, ..Default::default() };
            let topics = vec![ListOffsetsTopic { name, partitions: vec![partition] }];
            let request = ListOffsetsRequest { replica_id: -1, topics, ..Default::default() };
            question::<_, 11>(context, request);
        }
        4 => {
            let partitions = vec![TopicPartitions { topic: name, partitions: vec![0] }];
            let topic_partitions = Some(partitions);
            let request =
                ElectLeadersRequest { election_type: 0, topic_partitions, timeout_ms: TIMEOUT_MS };
            question::<_, 2>(context, request);
        }
        _ => {
            let partition = ReassignablePartition { partition_index: 0, replicas: Some(vec![1]) };
            let topics = vec![ReassignableTopic { name, partitions: vec![partition] }];
            let request = AlterPartitionReassignmentsRequest { topics, ..Default::default() };
            question::<_, 1>(context, request);
        }
    }
}

fn question<R: Request, const VERSION: i16>(context: &mut Context<'_>, request: R) {
    context.ask(&request, VERSION, Call::Question(is_readable::<R, VERSION>));
}

fn is_readable<R: Request, const VERSION: i16>(frame: &Bytes) -> Verdict {
    read::<R>(frame, VERSION).map(drop)
}

pub fn answered(call: Call, frame: &Bytes) -> Verdict {
    match call {
        Call::Question(is_readable) => is_readable(frame),
        call => StateAsAcknowledged::fails(format!("a user never asked for {call:?}")),
    }
}
