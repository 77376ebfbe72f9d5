//! Routes each group request to the coordinators of the groups that it names.

use super::super::Node;
use super::super::changes::{Continuation, ControllerRequest, OnApplied};
use super::super::connections::Caller;
use super::super::identity::Permissions;
use super::super::site::{GROUPS_LEVEL, SHARES_LEVEL, STREAMS_LEVEL};
use super::transactions::for_version;
use super::{CoordinatorState, Coordinators, MetadataView, Recipient, partition_for};
use crate::coordinator::RequestToken;
use crate::group::{self, ALL_OPERATIONS, GROUPS_FROM, Groups, Usage, refusal};
use crate::metadata::{CONSUMER_OFFSETS, Image};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use weir_protocol::auth::{Operation, ResourceType};
use weir_protocol::error::ErrorCode;
use weir_protocol::small::SmallMap;
use weir_protocol::types::{PartitionNumber, Time};
use weir_protocol::wire::consumer_group::ConsumerGroupHeartbeatResponse;
use weir_protocol::wire::group::*;
use weir_protocol::wire::offsets::{OffsetFetchRequest, OffsetFetchResponse};
use weir_protocol::wire::{AnyRequest, AnyResponse};

impl Coordinators {
    /// Returns the combined usage of the groups in all other partitions.
    pub(super) fn usage_elsewhere(&self, number: PartitionNumber) -> Usage {
        let others = self.by_number.iter().filter(|(other, _)| **other != number);
        let usage = others.map(|(_, one)| match one.machine() {
            CoordinatorState::Groups(groups) => groups.usage(),
            CoordinatorState::Transactions(_) => Usage::default(),
        });
        usage.fold(Usage::default(), |all, one| all + one)
    }

    /// Returns a group's coordinator, if the client is authorized to describe the group.
    pub(super) fn described(
        &mut self,
        permissions: &Permissions<'_>,
        image: &Image,
        group: &str,
    ) -> Result<&mut Groups, ErrorCode> {
        if !permissions.may_group(Operation::Describe, group) {
            return Err(ErrorCode::GROUP_AUTHORIZATION_FAILED);
        }
        self.serving(partition_of_group(image, group)?)
    }
}

/// Returns the partition of `__consumer_offsets` whose leader coordinates a group.
pub(in crate::node) fn partition_of_group(
    image: &Image,
    group: &str,
) -> Result<PartitionNumber, ErrorCode> {
    partition_for(image, CONSUMER_OFFSETS, group).map(|(number, _)| number)
}

impl Node {
    pub(in crate::node) fn on_group_request(
        &mut self,
        now: Time,
        caller: Caller,
        request: AnyRequest,
    ) {
        match request {
            AnyRequest::OffsetFetch(request) if caller.version >= GROUPS_FROM => {
                self.fetch_offsets(caller, request);
            }
            AnyRequest::DescribeGroups(request) => self.describe_groups(caller, request),
            AnyRequest::ListGroups(request) => self.list_groups(caller, &request),
            AnyRequest::DeleteGroups(request) => self.delete_groups(caller, request),
            one => match self.coordinator_of_request(caller, &one) {
                Ok(number) => {
                    if let Some(one) = self.verify_offsets(now, number, caller, one) {
                        self.call_group_coordinator(now, number, caller, one);
                    }
                }
                Err(code) => self.reject_group_request(caller, one, code),
            },
        }
    }

    /// Authorizes a request about one group, and returns the partition of its loaded coordinator.
    fn coordinator_of_request(
        &mut self,
        caller: Caller,
        request: &AnyRequest,
    ) -> Result<PartitionNumber, ErrorCode> {
        let (group, operation) = match request {
            AnyRequest::JoinGroup(it) => (&it.group_id, Operation::Read),
            AnyRequest::SyncGroup(it) => (&it.group_id, Operation::Read),
            AnyRequest::Heartbeat(it) => (&it.group_id, Operation::Read),
            AnyRequest::LeaveGroup(it) => (&it.group_id, Operation::Read),
            AnyRequest::ConsumerGroupHeartbeat(it) => (&it.group_id, Operation::Read),
            AnyRequest::StreamsGroupHeartbeat(it) => (&it.group_id, Operation::Read),
            AnyRequest::OffsetCommit(it) => (&it.group_id, Operation::Read),
            AnyRequest::TxnOffsetCommit(it) => (&it.group_id, Operation::Read),
            AnyRequest::OffsetFetch(it) => (&it.group_id, Operation::Describe),
            AnyRequest::OffsetDelete(it) => (&it.group_id, Operation::Delete),
            _ => unreachable!("the request is not about one group"),
        };
        let permissions = self.permissions(caller);
        if !permissions.may_group(operation, group) {
            return Err(ErrorCode::GROUP_AUTHORIZATION_FAILED);
        }
        if let AnyRequest::TxnOffsetCommit(it) = request
            && !permissions.may_transaction(Operation::Write, &it.transactional_id)
        {
            return Err(ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED);
        }
        let number = partition_of_group(&self.image, group)?;
        self.coordinators.serving(number).map(|_| number)
    }

    pub(super) fn reject_group_request(
        &mut self,
        caller: Caller,
        request: AnyRequest,
        code: ErrorCode,
    ) {
        let refusal = refusal(caller.version, request, code);
        let response = refusal.expect("only requests about groups come here");
        self.send_coordinator_response(caller, response);
    }

    /// Passes a request about one group to its coordinator, which must be loaded.
    pub(super) fn call_group_coordinator(
        &mut self,
        now: Time,
        number: PartitionNumber,
        caller: Caller,
        request: AnyRequest,
    ) {
        let who = self.group_caller(caller);
        let waits = !matches!(
            request,
            AnyRequest::Heartbeat(_) | AnyRequest::LeaveGroup(_) | AnyRequest::OffsetFetch(_)
        );
        let elsewhere = match request {
            AnyRequest::JoinGroup(_)
            | AnyRequest::ConsumerGroupHeartbeat(_)
            | AnyRequest::StreamsGroupHeartbeat(_)
            | AnyRequest::OffsetCommit(_)
            | AnyRequest::TxnOffsetCommit(_) => Some(self.coordinators.usage_elsewhere(number)),
            _ => None,
        };
        let reply_to = waits.then(|| self.coordinators.reply_to(Recipient::Caller(caller)));
        let reply_to = reply_to.unwrap_or(RequestToken(u64::MAX));
        let operation = match request {
            AnyRequest::OffsetFetch(_)
            | AnyRequest::ConsumerGroupHeartbeat(_)
            | AnyRequest::StreamsGroupHeartbeat(_) => Operation::Describe,
            _ => Operation::Read,
        };
        let client = Some((self.connections.permissions(caller, &self.rights), operation));
        let known = MetadataView { image: &self.image, client, version: self.site.applied };
        let Ok(groups) = self.coordinators.serving(number) else { return };
        if let Some(usage) = elsewhere {
            groups.set_other_usage(usage);
            groups.delete_unused_groups();
        }
        let response = match request {
            AnyRequest::JoinGroup(request) => {
                return groups.join(now, &who, request, &known, reply_to);
            }
            AnyRequest::SyncGroup(request) => return groups.sync(now, request, &known, reply_to),
            AnyRequest::ConsumerGroupHeartbeat(request) => {
                return groups.consumer_heartbeat(now, &who, &request, &known, reply_to);
            }
            AnyRequest::StreamsGroupHeartbeat(request) => {
                let missing = groups.streams_heartbeat(now, &who, &request, &known, reply_to);
                return self.create_streams_topics(now, request.group_id, missing);
            }
            AnyRequest::OffsetCommit(request) => {
                return groups.commit_offsets(now, caller.version, request, &known, reply_to);
            }
            AnyRequest::TxnOffsetCommit(request) => {
                return groups.commit_in_transaction(now, request, &known, reply_to);
            }
            AnyRequest::OffsetDelete(request) => {
                return groups.delete_offsets(&request, &known, reply_to);
            }
            AnyRequest::Heartbeat(request) => {
                AnyResponse::Heartbeat(groups.heartbeat(now, &request))
            }
            AnyRequest::LeaveGroup(request) => {
                AnyResponse::LeaveGroup(groups.leave(now, caller.version, request))
            }
            AnyRequest::OffsetFetch(request) => {
                AnyResponse::OffsetFetch(groups.fetch_offsets(caller.version, &request, &known))
            }
            _ => unreachable!("the request is not about one group"),
        };
        self.send_coordinator_response(caller, response);
    }

    pub(super) fn group_caller(&self, caller: Caller) -> group::Caller {
        let connection = self.connections.get(caller.conn);
        group::Caller {
            api_version: caller.version,
            client_id: connection.map_or_else(String::new, |one| one.client_id.clone()),
            // Java's format for an address without a host name.
            client_host: connection
                .map_or_else(String::new, |one| format!("/{}", one.identity.host)),
        }
    }

    fn fetch_offsets(&mut self, caller: Caller, request: OffsetFetchRequest) {
        let permissions = self.connections.permissions(caller, &self.rights);
        let client = Some((permissions, Operation::Describe));
        let known = MetadataView { image: &self.image, client, version: self.site.applied };
        let (mut groups, require_stable) = (Vec::new(), request.require_stable);
        for group in request.groups {
            let serving = self.coordinators.described(&permissions, &self.image, &group.group_id);
            let single = Vec::from([group]);
            let one = OffsetFetchRequest { groups: single, require_stable, ..Default::default() };
            let answered = match serving {
                Ok(serving) => serving.fetch_offsets(caller.version, &one, &known),
                Err(code) => group::offset_fetch_error(caller.version, one, code),
            };
            groups.extend(answered.groups);
        }
        self.reply(caller, OffsetFetchResponse { groups, ..OffsetFetchResponse::default() });
    }

    fn describe_groups(&mut self, caller: Caller, request: DescribeGroupsRequest) {
        let permissions = self.connections.permissions(caller, &self.rights);
        let mut groups = Vec::new();
        for id in request.groups {
            groups.push(match self.coordinators.described(&permissions, &self.image, &id) {
                Ok(serving) => {
                    let mut group = serving.describe(caller.version, &id);
                    if request.include_authorized_operations {
                        group.authorized_operations =
                            permissions.operations(ALL_OPERATIONS, ResourceType::Group, &id);
                    }
                    group
                }
                Err(error_code) => {
                    DescribedGroup { error_code, group_id: id, ..Default::default() }
                }
            });
        }
        self.reply(caller, DescribeGroupsResponse { groups, ..Default::default() });
    }

    /// Lists the groups of all coordinators on this gateway. Tools query every gateway, and retry
    /// if one is still loading.
    fn list_groups(&mut self, caller: Caller, request: &ListGroupsRequest) {
        let mut response = ListGroupsResponse::default();
        for coordinator in self.coordinators.by_number.values_mut() {
            let has_groups = matches!(coordinator.machine(), CoordinatorState::Groups(_));
            match coordinator.serving() {
                Ok(CoordinatorState::Groups(it)) => response.groups.extend(it.list(request).groups),
                Err(code) if has_groups => response.error_code = code,
                _ => {}
            }
        }
        // Describe on the cluster allows all groups.
        let permissions = self.connections.permissions(caller, &self.rights);
        if !permissions.may_cluster(Operation::Describe) {
            let may =
                |group: &ListedGroup| permissions.may_group(Operation::Describe, &group.group_id);
            response.groups.retain(may);
        }
        self.counts.error(caller.api, response.error_code);
        self.reply(caller, response);
    }

    fn delete_groups(&mut self, caller: Caller, request: DeleteGroupsRequest) {
        let mut by_number: SmallMap<PartitionNumber, Vec<String>> = SmallMap::new();
        let mut results = Vec::new();
        for group_id in request.groups_names {
            let number = match self.permissions(caller).may_group(Operation::Delete, &group_id) {
                true => partition_of_group(&self.image, &group_id),
                false => Err(ErrorCode::GROUP_AUTHORIZATION_FAILED),
            };
            let serving =
                number.and_then(|number| self.coordinators.serving(number).map(|_| number));
            match serving {
                Ok(number) => by_number.entry(number).or_default().push(group_id),
                Err(error_code) => results.push(DeletableGroupResult { group_id, error_code }),
            }
        }
        let response =
            AnyResponse::DeleteGroups(DeleteGroupsResponse { results, ..Default::default() });
        if by_number.is_empty() {
            return self.send_coordinator_response(caller, response);
        }
        let recipient = self.coordinators.combine(caller, response, by_number.len());
        for (number, groups_names) in by_number {
            let reply_to = self.coordinators.reply_to(recipient);
            let Ok(groups) = self.coordinators.serving(number) else { continue };
            groups.delete(&DeleteGroupsRequest { groups_names }, reply_to);
        }
    }

    pub(super) fn send_coordinator_response(&mut self, caller: Caller, response: AnyResponse) {
        use AnyResponse::*;
        let response = for_version(caller, response);
        let mut count = |code| self.counts.error(caller.api, code);
        match &response {
            OffsetCommit(it) => {
                it.topics.iter().flat_map(|it| &it.partitions).for_each(|it| count(it.error_code))
            }
            TxnOffsetCommit(it) => {
                it.topics.iter().flat_map(|it| &it.partitions).for_each(|it| count(it.error_code))
            }
            AddPartitionsToTxn(it) => {
                let named = it.results_by_transaction.iter().flat_map(|it| &it.topic_results);
                let topics = named.chain(&it.results_by_topic_v3_and_below);
                let partitions = topics.flat_map(|topic| &topic.results_by_partition);
                partitions.for_each(|it| count(it.partition_error_code));
            }
            _ => {}
        }
        // The top-level error code, for the responses in which it is counted.
        let (code, frame) = match response {
            JoinGroup(it) => (it.error_code, caller.frame(it)),
            SyncGroup(it) => (it.error_code, caller.frame(it)),
            Heartbeat(it) => (it.error_code, caller.frame(it)),
            LeaveGroup(it) => (it.error_code, caller.frame(it)),
            ConsumerGroupHeartbeat(it) => (it.error_code, caller.frame(it)),
            StreamsGroupHeartbeat(it) => (it.error_code, caller.frame(it)),
            ShareGroupHeartbeat(it) => (it.error_code, caller.frame(it)),
            AlterShareGroupOffsets(it) => (it.error_code, caller.frame(it)),
            DeleteShareGroupOffsets(it) => (it.error_code, caller.frame(it)),
            OffsetFetch(it) => (it.error_code, caller.frame(it)),
            InitProducerId(it) => (it.error_code, caller.frame(it)),
            AddOffsetsToTxn(it) => (it.error_code, caller.frame(it)),
            EndTxn(it) => (it.error_code, caller.frame(it)),
            OffsetCommit(it) => (ErrorCode::NONE, caller.frame(it)),
            TxnOffsetCommit(it) => (ErrorCode::NONE, caller.frame(it)),
            AddPartitionsToTxn(it) => (ErrorCode::NONE, caller.frame(it)),
            OffsetDelete(it) => (ErrorCode::NONE, caller.frame(it)),
            DeleteGroups(it) => (ErrorCode::NONE, caller.frame(it)),
            ReadShareGroupState(it) => (ErrorCode::NONE, caller.frame(it)),
            WriteShareGroupState(it) => (ErrorCode::NONE, caller.frame(it)),
            _ => unreachable!("no coordinator sends this kind of response"),
        };
        count(code);
        self.send(caller, frame);
    }

    /// Handles a request of a group protocol that needs a cluster level. The protocol's first
    /// client raises the level, if all gateways support it.
    pub(in crate::node) fn on_gated_request(
        &mut self,
        now: Time,
        caller: Caller,
        request: AnyRequest,
    ) {
        let may_read = |group: &str| self.permissions(caller).may_group(Operation::Read, group);
        let level = match &request {
            AnyRequest::ConsumerGroupHeartbeat(it) if may_read(&it.group_id) => GROUPS_LEVEL,
            AnyRequest::StreamsGroupHeartbeat(it) if may_read(&it.group_id) => STREAMS_LEVEL,
            AnyRequest::ShareGroupHeartbeat(_) | AnyRequest::AlterShareGroupOffsets(_) => {
                SHARES_LEVEL
            }
            _ => return self.route_gated_request(now, caller, request),
        };
        if self.image.level() >= level || !self.controller_supports(level) {
            return self.route_gated_request(now, caller, request);
        }
        let after = Continuation::OnApplied(OnApplied::Gated(caller, Box::new(request)));
        self.call_controller(now, ControllerRequest::Level(level), after);
    }

    /// Passes the request to its protocol, which rejects it if the level is still too low.
    pub(in crate::node) fn route_gated_request(
        &mut self,
        now: Time,
        caller: Caller,
        request: AnyRequest,
    ) {
        match request {
            AnyRequest::ConsumerGroupHeartbeat(_) if self.image.level() < GROUPS_LEVEL => {
                self.reject_consumer_protocol(caller)
            }
            AnyRequest::ConsumerGroupHeartbeat(_) => self.on_group_request(now, caller, request),
            AnyRequest::StreamsGroupHeartbeat(it) => self.route_streams_heartbeat(now, caller, it),
            other => self.route_share_request(now, caller, other),
        }
    }

    /// Rejects a heartbeat of the consumer group protocol (KIP-848). All gateways of the site must
    /// support it, as any of them may become the coordinator.
    fn reject_consumer_protocol(&mut self, caller: Caller) {
        // Clients give up after the first error, and retry after the second.
        let (error_code, why) = match self.connected_level() < GROUPS_LEVEL {
            true => (
                ErrorCode::UNSUPPORTED_VERSION,
                "A gateway in this site runs an older release that does not support the KIP-848 \
                 consumer group protocol. Use group.protocol=classic.",
            ),
            false => (
                ErrorCode::COORDINATOR_NOT_AVAILABLE,
                "The KIP-848 consumer group protocol cannot be enabled while a gateway in this \
                 site is unreachable.",
            ),
        };
        self.counts.error(caller.api, error_code);
        let error_message = Some(why.into());
        let response =
            ConsumerGroupHeartbeatResponse { error_code, error_message, ..Default::default() };
        self.reply(caller, response);
    }
}
