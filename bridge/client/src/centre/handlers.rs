//! Handles requests for metadata, topics, records and offsets. Transactions are in `transactions`.

use weir_protocol::error::ErrorCode;
use weir_protocol::types::TopicId;
use weir_protocol::wire::api_versions::{ApiVersion, ApiVersionsResponse, FinalizedFeatureKey};
use weir_protocol::wire::configs::{
    DescribeConfigsRequest, DescribeConfigsResourceResult, DescribeConfigsResponse,
    DescribeConfigsResult,
};
use weir_protocol::wire::fetch::{
    FetchPartition, FetchRequest, FetchResponse, FetchableTopicResponse, PartitionData,
};
use weir_protocol::wire::group::FindCoordinatorResponse;
use weir_protocol::wire::list_offsets::{
    ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopicResponse,
};
use weir_protocol::wire::log_dirs::DescribeLogDirsResponse;
use weir_protocol::wire::metadata::{
    MetadataRequest, MetadataResponse, MetadataResponseBroker, MetadataResponsePartition,
    MetadataResponseTopic,
};
use weir_protocol::wire::topics::{
    CreatableTopicResult, CreatePartitionsRequest, CreatePartitionsResponse,
    CreatePartitionsTopicResult, CreateTopicsRequest, CreateTopicsResponse,
};
use weir_protocol::wire::{AnyRequest, ApiKey, CLIENT, Frame, Message, encode_response};

use super::log::Log;
use super::{FETCH_HELD, State, Topic};
use crate::EARLIEST;

/// The fields that are needed to encode a response.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reply {
    pub key: ApiKey,
    pub version: i16,
    pub correlation_id: i32,
}

impl Reply {
    pub fn with<M: Message>(self, response: &M) -> Frame {
        encode_response(response, self.key, self.version, self.correlation_id)
    }
}

impl State {
    pub(super) fn respond(&mut self, node: i32, request: AnyRequest, reply: Reply) -> Frame {
        let errors = &mut self.script.errors;
        let scripted = errors.iter().position(|(key, _)| *key == reply.key);
        self.scripted = scripted.and_then(|at| errors.remove(at)).map(|(_, code)| code);
        match request {
            AnyRequest::ApiVersions(_) => reply.with(&self.versions()),
            AnyRequest::Metadata(request) => reply.with(&self.metadata(node, request)),
            AnyRequest::FindCoordinator(_) => reply.with(&self.find_coordinator()),
            AnyRequest::CreateTopics(request) => reply.with(&self.create_topics(request)),
            AnyRequest::CreatePartitions(request) => reply.with(&self.create_partitions(request)),
            AnyRequest::DescribeConfigs(request) => reply.with(&self.configs(request)),
            AnyRequest::DescribeLogDirs(_) => reply.with(&DescribeLogDirsResponse::default()),
            AnyRequest::ListOffsets(request) => reply.with(&self.list_offsets(node, request)),
            AnyRequest::Fetch(request) => reply.with(&self.fetch(node, request)),
            AnyRequest::Produce(request) => reply.with(&self.produce(node, request, reply.version)),
            AnyRequest::InitProducerId(request) => reply.with(&self.producer_id(request)),
            AnyRequest::AddPartitionsToTxn(request) => reply.with(&self.add_partitions(request)),
            AnyRequest::AddOffsetsToTxn(request) => reply.with(&self.add_offsets(request)),
            AnyRequest::TxnOffsetCommit(request) => {
                reply.with(&self.commit_in_transaction(request, reply.version))
            }
            AnyRequest::EndTxn(request) => reply.with(&self.end(request, reply.version)),
            AnyRequest::OffsetCommit(request) => reply.with(&self.commit(request)),
            AnyRequest::OffsetFetch(request) => reply.with(&self.committed(request)),
            other => panic!("the simulated centre has no answer to {other:?}"),
        }
    }

    /// Fails with the error code that is injected for this request, if any.
    pub(super) fn scripted(&self) -> Result<(), ErrorCode> {
        self.scripted.filter(|code| code.is_error()).map_or(Ok(()), Err)
    }

    /// Returns a partition's log, or an error if the node is not its leader.
    pub(super) fn leader_log(
        &mut self,
        node: i32,
        topic: &str,
        partition: i32,
    ) -> Result<&mut Log, ErrorCode> {
        self.scripted()?;
        let topic = self.topics.get_mut(topic).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
        let log = topic.partitions.get_mut(partition as usize);
        let log = log.ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
        if log.leader == node { Ok(log) } else { Err(ErrorCode::NOT_LEADER_OR_FOLLOWER) }
    }

    fn versions(&self) -> ApiVersionsResponse {
        let max = |key: ApiKey, max: i16| {
            self.script.versions_max.get(&key).copied().unwrap_or(i16::MAX).min(max)
        };
        // Rollbacks of the source are tested with real gateways.
        let served = CLIENT.iter().filter(|range| range.key != ApiKey::OffsetForLeaderEpoch);
        let api_keys = served.map(|range| ApiVersion {
            api_key: range.key as i16,
            min_version: range.min,
            max_version: max(range.key, range.max),
        });
        let feature = self.script.transactions_v2.then(|| FinalizedFeatureKey {
            name: "transaction.version".into(),
            max_version_level: 2,
            min_version_level: 2,
        });
        let (api_keys, finalized_features) = (api_keys.collect(), feature.into_iter().collect());
        ApiVersionsResponse { api_keys, finalized_features, ..Default::default() }
    }

    fn metadata(&self, node: i32, request: MetadataRequest) -> MetadataResponse {
        let names: Vec<String> = match request.topics {
            None => self.topics.keys().cloned().collect(),
            Some(topics) => topics.into_iter().filter_map(|topic| topic.name).collect(),
        };
        let brokers = self.nodes.iter().map(|(id, node)| MetadataResponseBroker {
            node_id: *id,
            host: node.address.ip().to_string(),
            port: i32::from(node.address.port()),
            rack: None,
        });
        MetadataResponse {
            brokers: brokers.collect(),
            cluster_id: Some(self.cluster_id.clone()),
            controller_id: self.first_node(),
            topics: names.into_iter().map(|name| self.topic(node, name)).collect(),
            ..Default::default()
        }
    }

    fn topic(&self, node: i32, name: String) -> MetadataResponseTopic {
        let found = self.topics.get(&name);
        let code = found.map_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, |_| ErrorCode::NONE);
        let partition = |(index, log): (usize, &Log)| MetadataResponsePartition {
            error_code: match log.leader {
                -1 => ErrorCode::LEADER_NOT_AVAILABLE,
                _ => ErrorCode::NONE,
            },
            partition_index: index as i32,
            leader_id: if self.script.cut_off == Some(node) { node } else { log.leader },
            leader_epoch: log.leader_epoch,
            ..Default::default()
        };
        let logs = found.map_or(&[][..], |topic| &topic.partitions);
        MetadataResponseTopic {
            error_code: self.scripted.unwrap_or(code),
            name: Some(name),
            topic_id: found.map_or(TopicId::NONE, |topic| topic.id),
            partitions: logs.iter().enumerate().map(partition).collect(),
            ..Default::default()
        }
    }

    /// The first running node, which is the controller and every coordinator.
    fn first_node(&self) -> i32 {
        let running = self.nodes.iter().find(|(_, node)| node.task.is_some());
        running.map_or(-1, |(id, _)| *id)
    }

    fn find_coordinator(&self) -> FindCoordinatorResponse {
        let node_id = self.first_node();
        let address = self.nodes[&node_id].address;
        FindCoordinatorResponse {
            error_code: self.scripted.unwrap_or_default(),
            node_id,
            host: address.ip().to_string(),
            port: i32::from(address.port()),
            ..Default::default()
        }
    }

    fn create_topics(&mut self, request: CreateTopicsRequest) -> CreateTopicsResponse {
        let topics = request.topics.into_iter().map(|topic| {
            let there = self.topics.contains_key(&topic.name);
            let code = if there { ErrorCode::TOPIC_ALREADY_EXISTS } else { ErrorCode::NONE };
            let error_code = self.scripted.unwrap_or(code);
            let mut topic_id = TopicId::NONE;
            if !error_code.is_error() && !request.validate_only {
                topic_id = self.create(&topic.name, topic.num_partitions.max(1) as usize);
            }
            CreatableTopicResult { name: topic.name, topic_id, error_code, ..Default::default() }
        });
        CreateTopicsResponse { topics: topics.collect(), ..Default::default() }
    }

    fn create_partitions(&mut self, request: CreatePartitionsRequest) -> CreatePartitionsResponse {
        let leader = self.first_node();
        let results = request.topics.into_iter().map(|grown| {
            let result = self.scripted().and_then(|()| {
                let topic = self.topics.get_mut(&grown.name);
                let Topic { partitions, .. } =
                    topic.ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
                partitions.resize_with(grown.count as usize, || Log::new(leader));
                Ok(())
            });
            CreatePartitionsTopicResult {
                name: grown.name,
                error_code: result.err().unwrap_or_default(),
                error_message: None,
            }
        });
        CreatePartitionsResponse { results: results.collect(), ..Default::default() }
    }

    fn configs(&self, request: DescribeConfigsRequest) -> DescribeConfigsResponse {
        let results = request.resources.into_iter().map(|resource| {
            let configs = [("cleanup.policy", "delete"), ("max.message.bytes", "1048588")];
            let configs = configs.into_iter().map(|(name, value)| DescribeConfigsResourceResult {
                name: name.into(),
                value: Some(value.into()),
                ..Default::default()
            });
            DescribeConfigsResult {
                error_code: self.scripted.unwrap_or_default(),
                resource_type: resource.resource_type,
                resource_name: resource.resource_name,
                configs: configs.collect(),
                error_message: None,
            }
        });
        DescribeConfigsResponse { results: results.collect(), ..Default::default() }
    }

    fn list_offsets(&mut self, node: i32, request: ListOffsetsRequest) -> ListOffsetsResponse {
        let topics = request.topics.into_iter().map(|topic| {
            let partitions = topic.partitions.iter().map(|asked| {
                let found = self.leader_log(node, &topic.name, asked.partition_index);
                let found = found.map(|log| match asked.timestamp {
                    EARLIEST => log.start,
                    _ => log.last_stable(),
                });
                ListOffsetsPartitionResponse {
                    partition_index: asked.partition_index,
                    error_code: found.err().unwrap_or_default(),
                    offset: found.unwrap_or(-1),
                    ..Default::default()
                }
            });
            let partitions = partitions.collect();
            ListOffsetsTopicResponse { name: topic.name, partitions }
        });
        ListOffsetsResponse { topics: topics.collect(), ..Default::default() }
    }

    fn fetch(&mut self, node: i32, request: FetchRequest) -> FetchResponse {
        let responses = request.topics.into_iter().map(|mut topic| {
            if topic.topic_id != TopicId::NONE {
                let named = self.topics.iter().find(|(_, known)| known.id == topic.topic_id);
                topic.topic = named.map_or(String::new(), |(name, _)| name.clone());
            }
            let partitions = topic.partitions.into_iter().map(|asked| {
                let mut read = self.read(node, &topic.topic, asked);
                if topic.topic.is_empty() {
                    read.error_code = ErrorCode::UNKNOWN_TOPIC_ID;
                }
                read
            });
            let partitions = partitions.collect();
            FetchableTopicResponse { topic: topic.topic, topic_id: topic.topic_id, partitions }
        });
        let responses: Vec<FetchableTopicResponse> = responses.collect();
        if responses.iter().flat_map(|topic| &topic.partitions).all(|p| p.records.is_empty()) {
            self.held = FETCH_HELD;
        }
        FetchResponse { responses, ..Default::default() }
    }

    fn read(&mut self, node: i32, topic: &str, asked: FetchPartition) -> PartitionData {
        let partition_index = asked.partition;
        let failed = |error_code| PartitionData {
            partition_index,
            error_code,
            high_watermark: -1,
            ..Default::default()
        };
        let log = match self.leader_log(node, topic, partition_index) {
            Ok(log) => log,
            Err(code) => return failed(code),
        };
        if !(log.start..=log.end).contains(&asked.fetch_offset) {
            return failed(ErrorCode::OFFSET_OUT_OF_RANGE);
        }
        PartitionData {
            partition_index,
            high_watermark: log.end,
            last_stable_offset: log.last_stable(),
            log_start_offset: log.start,
            records: log.read(asked.fetch_offset, asked.partition_max_bytes as usize).into(),
            ..Default::default()
        }
    }
}
