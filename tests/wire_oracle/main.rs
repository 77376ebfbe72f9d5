//! Checks every Kafka message and version against two other implementations, `kafka-protocol` and
//! `kafka-wire`.
//!
//! The decoder of `kafka-protocol` reads from a buffer that generates values on demand (`source`),
//! so each message has every field that this decoder knows. All three implementations must then
//! decode the same bytes, re-encode them unchanged, and agree on the name of each field (`names`).
#![allow(clippy::unwrap_used)]

mod names;
mod source;

use bytes::{Bytes, BytesMut};
use kafka_protocol::protocol::{Decodable, Encodable, Message};
use kafka_wire::KafkaMessage;
use kafka_wire_core::{ApiVersion, DecodeLimits};
use std::fmt::Debug;
use weir_protocol::bytes::Reader;
use weir_protocol::rng::Rng;
use weir_protocol::types::TopicId;
use weir_protocol::wire::versions::ApiRange;
use weir_protocol::wire::{AnyRequest, AnyResponse, ApiKey, CLIENT, Writer};

/// Messages made for each version of each request and response. With fewer, some field would keep
/// one value where there are few versions.
const MESSAGES: u64 = 40;

/// Without APIs that `kafka-protocol` does not have. Of these, `wire_golden` has bytes of Kafka.
fn comparable() -> impl Iterator<Item = &'static ApiRange> {
    let lacking = [ApiKey::StreamsGroupHeartbeat, ApiKey::StreamsGroupDescribe];
    CLIENT.iter().filter(move |range| !lacking.contains(&range.key))
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Side {
    Request,
    Response,
}

/// One of our messages, of whatever type.
enum Ours {
    Request(AnyRequest),
    Response(AnyResponse),
}

impl Ours {
    fn decode(side: Side, key: ApiKey, version: i16, bytes: &Bytes) -> Option<Ours> {
        let reader = &mut Reader::new(bytes.clone());
        match side {
            Side::Request => AnyRequest::decode(key, version, reader).ok().map(Ours::Request),
            Side::Response => AnyResponse::decode(key, version, reader).ok().map(Ours::Response),
        }
    }

    fn encode(&self, version: i16) -> Bytes {
        let mut writer = Writer::default();
        match self {
            Ours::Request(request) => request.encode(&mut writer, version),
            Ours::Response(response) => response.encode(&mut writer, version),
        }
        writer.into_vec().into()
    }

    /// Gives values to the fields of the versions that `kafka-protocol` does not know.
    fn fill_newest(&mut self, rng: &mut Rng) {
        let mut id = || TopicId(rng.uuid());
        match self {
            Ours::Request(AnyRequest::OffsetCommit(request)) => {
                request.topics.iter_mut().for_each(|topic| topic.topic_id = id());
            }
            Ours::Request(AnyRequest::OffsetFetch(request)) => {
                let topics = request.groups.iter_mut().flat_map(|group| group.topics.iter_mut());
                topics.flatten().for_each(|topic| topic.topic_id = id());
            }
            Ours::Response(AnyResponse::DescribeLogDirs(response)) => {
                response.results.iter_mut().for_each(|result| result.is_cordoned = true);
            }
            Ours::Request(AnyRequest::AddRaftVoter(request)) => {
                request.ack_when_committed = rng.percent(50);
            }
            Ours::Response(AnyResponse::AddRaftVoter(_) | AnyResponse::WriteTxnMarkers(_)) => {}
            Ours::Request(AnyRequest::WriteTxnMarkers(request)) => {
                let version = rng.below(3) as i8;
                request.markers.iter_mut().for_each(|marker| marker.transaction_version = version);
            }
            // Version 11 changes only the meaning of a timestamp.
            Ours::Request(AnyRequest::ListOffsets(_))
            | Ours::Response(AnyResponse::ListOffsets(_)) => {}
            Ours::Request(AnyRequest::DescribeLogDirs(_)) => {}
            Ours::Request(AnyRequest::ShareFetch(request)) => {
                request.share_acquire_mode = rng.below(2) as i8;
                request.is_renew_ack = rng.percent(50);
            }
            Ours::Request(AnyRequest::ShareAcknowledge(request)) => {
                request.is_renew_ack = rng.percent(50);
            }
            Ours::Response(AnyResponse::ShareAcknowledge(response)) => {
                response.acquisition_lock_timeout_ms = rng.below(60_000) as i32;
            }
            Ours::Request(AnyRequest::WriteShareGroupState(request)) => {
                let partitions = request.topics.iter_mut().flat_map(|topic| &mut topic.partitions);
                partitions.for_each(|it| it.delivery_complete_count = rng.below(99) as i32);
            }
            Ours::Response(AnyResponse::DescribeShareGroupOffsets(response)) => {
                let topics = response.groups.iter_mut().flat_map(|group| &mut group.topics);
                let partitions = topics.flat_map(|topic| &mut topic.partitions);
                partitions.for_each(|it| it.lag = rng.below(99) as i64);
            }
            // These change only what they are answered, or what was asked.
            Ours::Response(AnyResponse::ShareFetch(_) | AnyResponse::WriteShareGroupState(_))
            | Ours::Request(AnyRequest::DescribeShareGroupOffsets(_)) => {}
            _ => panic!("{} has a version that kafka-protocol lacks", self.debug()),
        }
    }

    /// Null records, which we read in any version.
    fn lacks_records(&self) -> bool {
        let Ours::Response(AnyResponse::ShareFetch(response)) = self else { return false };
        let mut partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        partitions.any(|partition| partition.records.is_null())
    }

    fn debug(&self) -> String {
        match self {
            Ours::Request(request) => format!("{request:#?}"),
            Ours::Response(response) => format!("{response:#?}"),
        }
    }
}

/// Decodes with `kafka-wire`, and checks that it encodes the same bytes again. Returns `None` if it
/// rejects them.
fn wire_debug<W: KafkaMessage + Debug>(what: &str, version: i16, bytes: &Bytes) -> Option<String> {
    let version = ApiVersion::new(version);
    let limits = DecodeLimits::default();
    let message = W::decode_from_bytes(bytes.clone(), version, limits).ok()?;
    assert_eq!(message.encode_to_bytes(version).unwrap(), bytes, "{what}: kafka-wire writes back");
    Some(format!("{message:#?}"))
}

/// A random message of kafka-protocol's, in bytes. It lacks the last version of some messages; then
/// its last one is made, read by us, given the new fields and written by us.
fn make_up<P>(side: Side, key: ApiKey, version: i16, rng: &mut Rng) -> (String, Option<Bytes>)
where
    P: Decodable + Encodable + Message + Debug,
{
    let known = version.min(P::VERSIONS.max);
    let theirs: P = source::make_up(rng, known);
    let mut bytes = BytesMut::new();
    theirs.encode(&mut bytes, known).unwrap();
    let mut bytes = Some(bytes.freeze());
    if known < version {
        bytes = Ours::decode(side, key, known, &bytes.unwrap()).map(|mut ours| {
            ours.fill_newest(rng);
            ours.encode(version)
        });
    }
    (format!("{side:?} {key:?} version {version}: {theirs:#?}"), bytes)
}

/// Compares all versions that we speak; returns how many messages were compared.
fn check<P, W>(side: Side, key: ApiKey) -> u64
where
    P: Decodable + Encodable + Message + Debug,
    W: KafkaMessage + Debug,
{
    let range = CLIENT.iter().find(|range| range.key == key).unwrap();
    assert!(P::VERSIONS.min <= range.min, "{key:?}: kafka-protocol knows our first version");
    let (mut compared, mut seen) = (0, names::Seen::default());
    for version in range.min..=range.max {
        let mut rng = Rng::new((version as u64) << 16 | key as u64);
        let mut left = MESSAGES;
        while left > 0 {
            let (what, bytes) = make_up::<P>(side, key, version, &mut rng);
            let Some(bytes) = bytes else { continue };
            let ours = Ours::decode(side, key, version, &bytes);
            // kafka-protocol takes a null in versions that have none.
            let Some(wire) = wire_debug::<W>(&what, version, &bytes) else {
                let is_lenient = ours.as_ref().is_none_or(Ours::lacks_records);
                assert!(is_lenient, "{what}: kafka-wire refuses what we take");
                continue;
            };
            let ours = ours.unwrap_or_else(|| panic!("{what}: we refuse {bytes:?}"));
            assert_eq!(ours.encode(version), bytes, "{what}: we write back");
            names::check_same(key, &what, &ours.debug(), &wire);
            seen.add(&ours.debug());
            left -= 1;
            compared += 1;
        }
    }
    let no_fields: [&str; 0] = [];
    assert_eq!(seen.stuck(), no_fields, "{side:?} {key:?}: fields that never changed");
    compared
}

macro_rules! check_all {
    ($($api:ident $request:ident $response:ident)*) => {
        [$(
            (
                ApiKey::$api,
                check::<kafka_protocol::messages::$request, kafka_wire::$request>(
                    Side::Request,
                    ApiKey::$api,
                ) + check::<kafka_protocol::messages::$response, kafka_wire::$response>(
                    Side::Response,
                    ApiKey::$api,
                ),
            ),
        )*]
    };
}

fn of_newer_apis() -> impl IntoIterator<Item = (ApiKey, u64)> {
    check_all! {
        ShareGroupHeartbeat ShareGroupHeartbeatRequest ShareGroupHeartbeatResponse
        ShareGroupDescribe ShareGroupDescribeRequest ShareGroupDescribeResponse
        ShareFetch ShareFetchRequest ShareFetchResponse
        ShareAcknowledge ShareAcknowledgeRequest ShareAcknowledgeResponse
        AddRaftVoter AddRaftVoterRequest AddRaftVoterResponse
        RemoveRaftVoter RemoveRaftVoterRequest RemoveRaftVoterResponse
        ReadShareGroupState ReadShareGroupStateRequest ReadShareGroupStateResponse
        WriteShareGroupState WriteShareGroupStateRequest WriteShareGroupStateResponse
        DescribeShareGroupOffsets
            DescribeShareGroupOffsetsRequest DescribeShareGroupOffsetsResponse
        AlterShareGroupOffsets AlterShareGroupOffsetsRequest AlterShareGroupOffsetsResponse
        DeleteShareGroupOffsets DeleteShareGroupOffsetsRequest DeleteShareGroupOffsetsResponse
    }
}

#[test]
fn three_implementations_agree_on_every_message_and_version() {
    let others = check_all! {
        Produce ProduceRequest ProduceResponse
        Fetch FetchRequest FetchResponse
        ListOffsets ListOffsetsRequest ListOffsetsResponse
        Metadata MetadataRequest MetadataResponse
        OffsetCommit OffsetCommitRequest OffsetCommitResponse
        OffsetFetch OffsetFetchRequest OffsetFetchResponse
        FindCoordinator FindCoordinatorRequest FindCoordinatorResponse
        JoinGroup JoinGroupRequest JoinGroupResponse
        Heartbeat HeartbeatRequest HeartbeatResponse
        LeaveGroup LeaveGroupRequest LeaveGroupResponse
        SyncGroup SyncGroupRequest SyncGroupResponse
        DescribeGroups DescribeGroupsRequest DescribeGroupsResponse
        ListGroups ListGroupsRequest ListGroupsResponse
        SaslHandshake SaslHandshakeRequest SaslHandshakeResponse
        ApiVersions ApiVersionsRequest ApiVersionsResponse
        CreateTopics CreateTopicsRequest CreateTopicsResponse
        DeleteTopics DeleteTopicsRequest DeleteTopicsResponse
        DeleteRecords DeleteRecordsRequest DeleteRecordsResponse
        InitProducerId InitProducerIdRequest InitProducerIdResponse
        OffsetForLeaderEpoch OffsetForLeaderEpochRequest OffsetForLeaderEpochResponse
        AddPartitionsToTxn AddPartitionsToTxnRequest AddPartitionsToTxnResponse
        AddOffsetsToTxn AddOffsetsToTxnRequest AddOffsetsToTxnResponse
        EndTxn EndTxnRequest EndTxnResponse
        WriteTxnMarkers WriteTxnMarkersRequest WriteTxnMarkersResponse
        TxnOffsetCommit TxnOffsetCommitRequest TxnOffsetCommitResponse
        DescribeAcls DescribeAclsRequest DescribeAclsResponse
        CreateAcls CreateAclsRequest CreateAclsResponse
        DeleteAcls DeleteAclsRequest DeleteAclsResponse
        DescribeConfigs DescribeConfigsRequest DescribeConfigsResponse
        AlterConfigs AlterConfigsRequest AlterConfigsResponse
        AlterReplicaLogDirs AlterReplicaLogDirsRequest AlterReplicaLogDirsResponse
        DescribeLogDirs DescribeLogDirsRequest DescribeLogDirsResponse
        SaslAuthenticate SaslAuthenticateRequest SaslAuthenticateResponse
        CreatePartitions CreatePartitionsRequest CreatePartitionsResponse
        DeleteGroups DeleteGroupsRequest DeleteGroupsResponse
        ElectLeaders ElectLeadersRequest ElectLeadersResponse
        IncrementalAlterConfigs IncrementalAlterConfigsRequest IncrementalAlterConfigsResponse
        AlterPartitionReassignments
            AlterPartitionReassignmentsRequest AlterPartitionReassignmentsResponse
        ListPartitionReassignments
            ListPartitionReassignmentsRequest ListPartitionReassignmentsResponse
        OffsetDelete OffsetDeleteRequest OffsetDeleteResponse
        DescribeClientQuotas DescribeClientQuotasRequest DescribeClientQuotasResponse
        AlterClientQuotas AlterClientQuotasRequest AlterClientQuotasResponse
        DescribeUserScramCredentials
            DescribeUserScramCredentialsRequest DescribeUserScramCredentialsResponse
        AlterUserScramCredentials
            AlterUserScramCredentialsRequest AlterUserScramCredentialsResponse
        DescribeQuorum DescribeQuorumRequest DescribeQuorumResponse
        UpdateFeatures UpdateFeaturesRequest UpdateFeaturesResponse
        DescribeCluster DescribeClusterRequest DescribeClusterResponse
        DescribeProducers DescribeProducersRequest DescribeProducersResponse
        UnregisterBroker UnregisterBrokerRequest UnregisterBrokerResponse
        DescribeTransactions DescribeTransactionsRequest DescribeTransactionsResponse
        ListTransactions ListTransactionsRequest ListTransactionsResponse
        ConsumerGroupHeartbeat ConsumerGroupHeartbeatRequest ConsumerGroupHeartbeatResponse
        ConsumerGroupDescribe ConsumerGroupDescribeRequest ConsumerGroupDescribeResponse
        ListConfigResources ListConfigResourcesRequest ListConfigResourcesResponse
        DescribeTopicPartitions DescribeTopicPartitionsRequest DescribeTopicPartitionsResponse
    };
    check_complete(others.into_iter().chain(of_newer_apis()).collect());
}

/// Each API was compared in each of its versions.
fn check_complete(mut compared: Vec<(ApiKey, u64)>) {
    compared.sort_unstable();
    let checked = compared.iter().map(|(key, _)| *key);
    assert!(checked.eq(comparable().map(|range| range.key)), "every API is compared, in order");
    for (range, (key, messages)) in comparable().zip(compared) {
        let versions = (range.max - range.min + 1) as u64;
        assert_eq!(messages, 2 * versions * MESSAGES, "{key:?}");
    }
}
