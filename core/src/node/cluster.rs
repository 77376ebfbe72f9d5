//! ApiVersions, Metadata, DescribeCluster and FindCoordinator.

use super::Node;
use super::changes::OnApplied;
use super::changes::{Continuation, ControllerRequest};
use super::connections::Caller;
use super::identity::Permissions;
use super::site::TRANSACTIONS_LEVEL;
use crate::metadata::{
    Broker, CONSUMER_OFFSETS, TRANSACTION_STATE, Topic, check_name, is_internal,
};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use weir_protocol::auth::{CLUSTER, Operation, ResourceType};
use weir_protocol::error::ErrorCode;
use weir_protocol::types::{NodeId, Time, TopicId};
use weir_protocol::wire::ApiKey;
use weir_protocol::wire::ApiKey::FindCoordinator;
use weir_protocol::wire::api_versions::{self, ApiVersionsRequest};
use weir_protocol::wire::cluster::{
    DescribeClusterBroker, DescribeClusterRequest, DescribeClusterResponse,
};
use weir_protocol::wire::group::{Coordinator, FindCoordinatorRequest, FindCoordinatorResponse};
use weir_protocol::wire::metadata::{
    MetadataRequest, MetadataRequestTopic, MetadataResponse, MetadataResponseBroker,
    MetadataResponsePartition, MetadataResponseTopic,
};

/// All operations that Kafka defines on a topic and on the cluster, as bit sets indexed by
/// `AclOperation` code. Kafka reports these when it has no authorizer.
pub(super) const TOPIC_OPERATIONS: i32 = 0b1101_1111_1000;
const CLUSTER_OPERATIONS: i32 = 0b1_1111_1010_0000;

/// FindCoordinator's key types.
const KEY_GROUP: i8 = 0;
const KEY_TRANSACTION: i8 = 1;

impl Node {
    pub(super) fn on_api_versions(&mut self, caller: Caller, request: &ApiVersionsRequest) {
        let (name, version) = (&request.client_software_name, &request.client_software_version);
        let valid = caller.version < 3 || (is_software(name) && is_software(version));
        if let Some(connection) = self.connections.get_mut(caller.conn)
            && caller.version >= 3
            && valid
        {
            connection.software = alloc::format!("{name} {version}");
        }
        let error_code = if valid { ErrorCode::NONE } else { ErrorCode::INVALID_REQUEST };
        self.counts.error(ApiKey::ApiVersions, error_code);
        let mut response = api_versions::supported(error_code);
        if caller.version >= 3 && valid {
            self.add_features(&mut response);
        }
        self.reply(caller, response);
    }

    pub(super) fn on_metadata(&mut self, now: Time, caller: Caller, request: MetadataRequest) {
        let creates = self.settings.auto_create_topics && request.allow_auto_topic_creation;
        let permissions = self.permissions(caller);
        let is_missing = |name: &&String| {
            self.image.topic(name).is_none()
                && check_name(name).is_ok()
                && !is_internal(name)
                && permissions.may_topic(Operation::Describe, name)
                && permissions.may_create_topic(name)
        };
        let names = request.topics.iter().flatten().filter_map(|topic| topic.name.as_ref());
        let names: Vec<String> = names.filter(is_missing).cloned().collect();
        if creates && !names.is_empty() {
            let after = Continuation::OnApplied(OnApplied::Metadata(caller, request));
            return self.call_controller(now, ControllerRequest::CreateTopics(names), after);
        }
        if let Some(request) = self.await_successors(now, caller, request) {
            self.respond_to_metadata(caller, &request);
        }
    }

    pub(super) fn respond_to_metadata(&mut self, caller: Caller, request: &MetadataRequest) {
        let permissions = self.permissions(caller);
        let operations = |name: &str| match request.include_topic_authorized_operations {
            true => permissions.operations(TOPIC_OPERATIONS, ResourceType::Topic, name),
            false => i32::MIN,
        };
        let creates = self.settings.auto_create_topics && request.allow_auto_topic_creation;
        let topics: Vec<MetadataResponseTopic> = match requested_topics(caller, request) {
            None => {
                let topics = self.image.topics_by_name();
                let seen = topics.filter(|it| permissions.may_topic(Operation::Describe, &it.name));
                seen.map(|topic| self.topic_metadata(topic)).collect()
            }
            Some(topics) => topics
                .iter()
                .map(|topic| self.requested_topic_metadata(permissions, creates, topic))
                .collect(),
        };
        let with_operations = |topic: MetadataResponseTopic| MetadataResponseTopic {
            topic_authorized_operations: operations(topic.name.as_deref().unwrap_or_default()),
            ..topic
        };
        let gateways = self.image.brokers().filter(|gateway| gateway.serves());
        let brokers = gateways.map(|gateway| MetadataResponseBroker {
            node_id: gateway.node.0,
            host: self.connections.host_for(&self.settings, caller, gateway),
            port: self.connections.port_for(&self.settings, caller, gateway),
            rack: gateway.rack.clone(),
        });
        let response = MetadataResponse {
            brokers: brokers.collect(),
            cluster_id: self.image.cluster_id().map(|id| id.to_string()),
            controller_id: self.named_controller().map_or(-1, |node| node.0),
            topics: topics.into_iter().map(with_operations).collect(),
            cluster_authorized_operations: match request.include_cluster_authorized_operations {
                true => cluster_operations(permissions),
                false => i32::MIN,
            },
            ..MetadataResponse::default()
        };
        for topic in &response.topics {
            self.counts.error(ApiKey::Metadata, topic.error_code);
        }
        self.reply(caller, response);
    }

    /// Returns the controller id to report to clients. A witness is not a broker to them, so if one
    /// is the controller, another gateway is reported, which forwards their requests.
    fn named_controller(&self) -> Option<NodeId> {
        let serves = |node: NodeId| self.image.broker(node).is_some_and(Broker::serves);
        let own = Some(self.settings.node).filter(|own| serves(*own));
        let any = || self.image.brokers().find(|it| it.serves()).map(|it| it.node);
        self.site.controller_id().filter(|it| serves(*it)).or(own).or_else(any)
    }

    /// Describes one requested topic. `creates` is whether missing topics are created automatically
    /// for authorized clients.
    fn requested_topic_metadata(
        &self,
        permissions: Permissions<'_>,
        creates: bool,
        requested: &MetadataRequestTopic,
    ) -> MetadataResponseTopic {
        let may = |name: &str| permissions.may_topic(Operation::Describe, name);
        let (found, error_code) = match &requested.name {
            Some(name) if check_name(name).is_err() => (None, ErrorCode::INVALID_TOPIC_EXCEPTION),
            Some(name) if !may(name) => (None, ErrorCode::TOPIC_AUTHORIZATION_FAILED),
            Some(name) => match self.image.topic(name) {
                None if creates && !permissions.may_create_topic(name) => {
                    (None, ErrorCode::TOPIC_AUTHORIZATION_FAILED)
                }
                found => (found, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
            },
            None => {
                let found = self.image.topic_by_id(requested.topic_id);
                (found.filter(|topic| may(&topic.name)), ErrorCode::UNKNOWN_TOPIC_ID)
            }
        };
        let unknown = || MetadataResponseTopic {
            error_code,
            name: requested.name.clone(),
            topic_id: requested.topic_id,
            is_internal: requested.name.as_ref().is_some_and(|name| is_internal(name)),
            ..MetadataResponseTopic::default()
        };
        found.map_or_else(unknown, |topic| self.topic_metadata(topic))
    }

    fn topic_metadata(&self, topic: &Topic) -> MetadataResponseTopic {
        let partitions = (0..).zip(&topic.partitions).map(|(partition_index, number)| {
            let state = self.image.state(*number).cloned().unwrap_or_default();
            let leader = self.known_leader(*number);
            let offline = |node: &NodeId| !self.image.is_alive(*node);
            MetadataResponsePartition {
                error_code: match leader {
                    Some(_) => ErrorCode::NONE,
                    None => ErrorCode::LEADER_NOT_AVAILABLE,
                },
                partition_index,
                leader_id: leader.map_or(-1, |node| node.0),
                leader_epoch: state.leader_epoch,
                offline_replicas: numbers(state.replicas.iter().copied().filter(offline)),
                replica_nodes: numbers(state.replicas.iter().copied()),
                isr_nodes: numbers(state.isr.iter().copied()),
            }
        });
        MetadataResponseTopic {
            name: Some(topic.name.clone()),
            topic_id: topic.id,
            is_internal: is_internal(&topic.name),
            partitions: partitions.collect(),
            ..MetadataResponseTopic::default()
        }
    }

    pub(super) fn on_describe_cluster(&mut self, caller: Caller, request: &DescribeClusterRequest) {
        let mut response = DescribeClusterResponse {
            endpoint_type: request.endpoint_type,
            cluster_id: self.image.cluster_id().unwrap_or(TopicId::NONE).to_string(),
            controller_id: self.named_controller().map_or(-1, |node| node.0),
            ..DescribeClusterResponse::default()
        };
        match request.endpoint_type {
            1 => {
                let known = self.image.brokers().filter(|gateway| gateway.holds_partitions);
                let requested =
                    known.filter(|gateway| request.include_fenced_brokers || !gateway.fenced);
                response.brokers.extend(requested.map(|gateway| DescribeClusterBroker {
                    broker_id: gateway.node.0,
                    host: self.connections.host_for(&self.settings, caller, gateway),
                    port: self.connections.port_for(&self.settings, caller, gateway),
                    rack: gateway.rack.clone(),
                    is_fenced: gateway.fenced,
                }));
            }
            2 => {
                response.error_code = ErrorCode::MISMATCHED_ENDPOINT_TYPE;
                let message = "This is a broker endpoint, not a controller endpoint.";
                response.error_message = Some(message.into());
            }
            _ => response.error_code = ErrorCode::UNSUPPORTED_ENDPOINT_TYPE,
        }
        if request.include_cluster_authorized_operations {
            response.cluster_authorized_operations = cluster_operations(self.permissions(caller));
        }
        self.counts.error(ApiKey::DescribeCluster, response.error_code);
        self.reply(caller, response);
    }

    pub(super) fn on_find_coordinator(
        &mut self,
        now: Time,
        caller: Caller,
        request: FindCoordinatorRequest,
    ) {
        let lacks = |topic| self.image.topic(topic).is_none();
        let controller_request = match request.key_type {
            KEY_GROUP if lacks(CONSUMER_OFFSETS) => ControllerRequest::CreateOffsets,
            KEY_TRANSACTION
                if lacks(TRANSACTION_STATE) && self.controller_supports(TRANSACTIONS_LEVEL) =>
            {
                ControllerRequest::CreateTransactions
            }
            _ => return self.respond_to_find_coordinator(caller, &request),
        };
        let after = Continuation::OnApplied(OnApplied::Coordinator(caller, request));
        self.call_controller(now, controller_request, after);
    }

    pub(super) fn respond_to_find_coordinator(
        &mut self,
        caller: Caller,
        request: &FindCoordinatorRequest,
    ) {
        let batched = caller.version >= 4;
        let keys = match batched {
            true => request.coordinator_keys.clone(),
            false => Vec::from([request.key.clone()]),
        };
        let one = |key| self.coordinator(caller, key, request.key_type);
        let coordinators = keys.into_iter().map(one);
        let mut coordinators: Vec<Coordinator> = coordinators.collect();
        for coordinator in &coordinators {
            self.counts.error(FindCoordinator, coordinator.error_code);
        }
        let mut response = FindCoordinatorResponse::default();
        if batched {
            response.coordinators = coordinators;
        } else if let Some(one) = coordinators.pop() {
            response.error_code = one.error_code;
            response.error_message = one.error_message;
            response.node_id = one.node_id;
            response.host = one.host;
            response.port = one.port;
        }
        self.reply(caller, response);
    }

    fn coordinator(&self, caller: Caller, key: String, key_type: i8) -> Coordinator {
        let permissions = self.permissions(caller);
        let topic = if key_type == KEY_TRANSACTION { TRANSACTION_STATE } else { CONSUMER_OFFSETS };
        let leader = self.coordinator_of(topic, &key).and_then(|leader| self.image.broker(leader));
        let (error_code, message) = match key_type {
            KEY_GROUP if !permissions.may_group(Operation::Describe, &key) => {
                (ErrorCode::GROUP_AUTHORIZATION_FAILED, "Group authorization failed.")
            }
            KEY_TRANSACTION if !permissions.may_transaction(Operation::Describe, &key) => {
                let message = "Transactional Id authorization failed.";
                (ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED, message)
            }
            KEY_TRANSACTION if self.image.level() < TRANSACTIONS_LEVEL => {
                let message = "Transactions require all gateways of the site to run a release that \
                               supports them.";
                (ErrorCode::COORDINATOR_NOT_AVAILABLE, message)
            }
            KEY_GROUP | KEY_TRANSACTION => {
                if let Some(leader) = leader {
                    return Coordinator {
                        key,
                        node_id: leader.node.0,
                        host: self.connections.host_for(&self.settings, caller, leader),
                        port: self.connections.port_for(&self.settings, caller, leader),
                        ..Coordinator::default()
                    };
                }
                let message =
                    "The coordinator's partition of the internal topic currently has no leader.";
                (ErrorCode::COORDINATOR_NOT_AVAILABLE, message)
            }
            _ => (
                ErrorCode::INVALID_REQUEST,
                "Only group and transaction coordinators are supported.",
            ),
        };
        let error_message = Some(message.into());
        Coordinator { key, node_id: -1, port: -1, error_code, error_message, host: String::new() }
    }
}

/// Returns the requested topics, or `None` for all topics. Version 0 requests all with an empty
/// list, later versions with null.
pub(super) fn requested_topics(
    caller: Caller,
    request: &MetadataRequest,
) -> Option<&Vec<MetadataRequestTopic>> {
    request.topics.as_ref().filter(|topics| caller.version > 0 || !topics.is_empty())
}

/// Returns the client's authorized operations on the cluster; none without Describe permission.
fn cluster_operations(permissions: Permissions<'_>) -> i32 {
    match permissions.may_cluster(Operation::Describe) {
        true => permissions.operations(CLUSTER_OPERATIONS, ResourceType::Cluster, CLUSTER),
        false => 0,
    }
}

/// Converts node ids to their wire format.
pub(super) fn numbers(nodes: impl Iterator<Item = NodeId>) -> Vec<i32> {
    nodes.map(|node| node.0).collect()
}

/// Validates a client software name or version (KIP-511): letters, digits, dots and dashes, with a
/// letter or digit at both ends.
fn is_software(name: &str) -> bool {
    let inner = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.');
    let ends = [name.bytes().next(), name.bytes().last()];
    ends.iter().all(|end| end.is_some_and(|byte| byte.is_ascii_alphanumeric()))
        && name.bytes().all(inner)
}
