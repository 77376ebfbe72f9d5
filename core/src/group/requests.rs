//! Validates requests for groups of all protocols before a group processes them.

use super::capacity::check_member_bytes;
use super::consumer::Commit;
use super::offsets::{GROUP_ID_NOT_FOUND_FROM, decide_commit};
use super::outbox::OnDurable;
use super::state::{Group, Member, State, join_error, sync_error};
use super::{Caller, Groups, OFFSETS_RETENTION_MS, Record, RequestToken, Topics, join};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::RangeInclusive;
use weir_protocol::error::ErrorCode;
use weir_protocol::types::Time;
use weir_protocol::wire::AnyResponse;
use weir_protocol::wire::group::*;
use weir_protocol::wire::offsets::*;

/// LeaveGroup from this version on has several members, each with its own error.
const LEAVE_SEVERAL_FROM: i16 = 3;
/// Kafka's `group.min.session.timeout.ms` and `group.max.session.timeout.ms`.
const SESSION_TIMEOUTS_MS: RangeInclusive<i32> = 6_000..=1_800_000;

impl Groups {
    pub fn join(
        &mut self,
        now: Time,
        caller: &Caller,
        mut request: JoinGroupRequest,
        topics: &impl Topics,
        reply_to: RequestToken,
    ) {
        // Version 0 has one timeout for both.
        if request.rebalance_timeout_ms < 0 {
            request.rebalance_timeout_ms = request.session_timeout_ms;
        }
        if let Err(code) = self.check_join(caller, &request) {
            let response = join_error(&request.member_id, code);
            return self.outbox.respond(reply_to, AnyResponse::JoinGroup(response));
        }
        let new_id = self.new_member_id(caller, &request);
        let group_id = request.group_id.clone();
        if let Some(consumer) = self.consumer_group(&group_id) {
            if !consumer.members.is_empty() {
                return self.join_consumer_group(now, caller, request, new_id, topics, reply_to);
            }
            // The consumer group is empty, so convert it and keep its offsets.
            let records = consumer.tombstones(&group_id);
            self.change_consumer_group(&group_id, None, records, None);
        }
        self.group_or_new(&group_id);
        let join = join::Join { caller, request, reply_to, new_id };
        self.with_group(now, &group_id, |group, cx| {
            group.join(cx, join);
            group.measure();
        });
        self.remove_if_unused(&group_id);
    }

    fn check_join(&self, caller: &Caller, request: &JoinGroupRequest) -> Result<(), ErrorCode> {
        if request.group_id.is_empty() {
            return Err(ErrorCode::INVALID_GROUP_ID);
        }
        if !SESSION_TIMEOUTS_MS.contains(&request.session_timeout_ms) {
            return Err(ErrorCode::INVALID_SESSION_TIMEOUT);
        }
        let protocols = request.protocols.iter().map(|p| p.name.len() + p.metadata.len() + 64);
        let instance_id = request.group_instance_id.as_ref().map_or(0, String::len);
        let bytes = protocols.sum::<usize>() + instance_id + caller.client_id.len();
        check_member_bytes(bytes).map_err(|(code, _)| code)?;
        let consumer = self.consumer_group(&request.group_id);
        let runs_streams =
            consumer.is_some_and(|it| it.streams.is_some() && !it.members.is_empty());
        if runs_streams || self.shares.get(&request.group_id).is_some() {
            return Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
        }
        if !self.groups.contains_key(&request.group_id) {
            if !request.member_id.is_empty() {
                return Err(ErrorCode::UNKNOWN_MEMBER_ID);
            }
            self.check_new_group(&request.group_id).map_err(|(code, _)| code)?;
        }
        let known = self.groups.get(&request.group_id).map(|group| &group.members);
        let replaced = known.and_then(|members| members.get(&request.member_id));
        let more = bytes.saturating_sub(replaced.map_or(0, Member::bytes));
        self.check_members_bytes(&request.group_id, more).map_err(|(code, _)| code)
    }

    /// Generates a member id in Kafka's format: the instance id or client id, and a UUID.
    fn new_member_id(&mut self, caller: &Caller, request: &JoinGroupRequest) -> String {
        let name = request.group_instance_id.as_ref().unwrap_or(&caller.client_id);
        let id = u128::from_be_bytes(self.rng.uuid());
        let part = |shift: u32, digits: u32| id >> shift & ((1 << (digits * 4)) - 1);
        format!(
            "{name}-{:08x}-{:04x}-{:04x}-{:04x}-{:012x}",
            part(96, 8),
            part(80, 4),
            part(64, 4),
            part(48, 4),
            part(0, 12)
        )
    }

    pub fn sync(
        &mut self,
        now: Time,
        request: SyncGroupRequest,
        topics: &impl Topics,
        reply_to: RequestToken,
    ) {
        let group_id = request.group_id.clone();
        if self.consumers_of(&group_id).is_some() {
            return self.sync_with_consumer_group(now, &request, topics, reply_to);
        }
        if self.with_group(now, &group_id, |group, cx| group.sync(cx, request, reply_to)).is_none()
        {
            let response = sync_error(unknown_group(&group_id));
            self.outbox.respond(reply_to, AnyResponse::SyncGroup(response));
        }
    }

    pub fn heartbeat(&mut self, now: Time, request: &HeartbeatRequest) -> HeartbeatResponse {
        let group_id = &request.group_id;
        let code = match self.consumers_of(group_id) {
            Some(consumers) => Some(consumers.classic_heartbeat(now, request)),
            None => self.with_group(now, group_id, |group, cx| group.heartbeat(cx, request)),
        };
        let error_code = code.unwrap_or_else(|| unknown_group(group_id));
        HeartbeatResponse { error_code, ..HeartbeatResponse::default() }
    }

    /// Handles LeaveGroup. Up to version 2 it has one member, whose error is the top-level error.
    pub fn leave(
        &mut self,
        now: Time,
        api_version: i16,
        mut request: LeaveGroupRequest,
    ) -> LeaveGroupResponse {
        if request.group_id.is_empty() {
            let error_code = ErrorCode::INVALID_GROUP_ID;
            return LeaveGroupResponse { error_code, ..LeaveGroupResponse::default() };
        }
        if api_version < LEAVE_SEVERAL_FROM {
            let member_id = core::mem::take(&mut request.member_id);
            request.members =
                Vec::from([MemberIdentity { member_id, ..MemberIdentity::default() }]);
        }
        let members = request.members;
        let left = match self.consumers_of(&request.group_id).is_some() {
            true => Some(self.leave_consumer_group(now, &request.group_id, &members)),
            false => self.with_group(now, &request.group_id, |group, cx| {
                let codes = group.leave(cx, &members);
                group.measure();
                codes
            }),
        };
        self.remove_if_unused(&request.group_id);
        let codes =
            left.unwrap_or_else(|| members.iter().map(|_| ErrorCode::UNKNOWN_MEMBER_ID).collect());
        if api_version < LEAVE_SEVERAL_FROM {
            let error_code = codes.first().copied().unwrap_or_default();
            return LeaveGroupResponse { error_code, ..LeaveGroupResponse::default() };
        }
        let reply = |(identity, error_code): (MemberIdentity, ErrorCode)| MemberResponse {
            member_id: identity.member_id,
            group_instance_id: identity.group_instance_id,
            error_code,
        };
        let members = members.into_iter().zip(codes).map(reply).collect();
        LeaveGroupResponse { members, ..LeaveGroupResponse::default() }
    }

    pub fn commit_offsets(
        &mut self,
        now: Time,
        api_version: i16,
        request: OffsetCommitRequest,
        topics: &impl Topics,
        reply_to: RequestToken,
    ) {
        let checked = match self.groups.get(&request.group_id) {
            Some(Group { consumer: Some(consumer), .. }) => {
                consumer.check_commit(Commit::Plain(api_version), &request, topics)
            }
            Some(group) => group.check_commit(&request),
            None => self.check_commit_of_new_group(&request, api_version),
        };
        let budget = self.offsets_budget(&request.group_id);
        let group = self.groups.get(&request.group_id);
        let wall_ms = self.wall_ms(now);
        let (records, response) =
            decide_commit(group, &request, api_version, topics, wall_ms, budget);
        let mut response = AnyResponse::OffsetCommit(response);
        if let Err(code) = checked {
            super::outbox::fail(&mut response, code);
            return self.outbox.respond(reply_to, response);
        }
        self.with_group(now, &request.group_id, |group, cx| {
            group.committed_by(cx, &request.member_id);
        });
        let records = if self.repeats(&request, &records) { Vec::new() } else { records };
        self.append_then_respond(records, reply_to, response);
    }

    /// Whether a member's commit repeats the stored offsets, and can be skipped. Idle Java
    /// consumers do that every five seconds, and each write would cost a flush. Repeats are still
    /// written once per seventh of the retention time, because an offset expires by its timestamp
    /// once no member is subscribed to the topic.
    fn repeats(&self, request: &OffsetCommitRequest, records: &[Record]) -> bool {
        let group = self.groups.get(&request.group_id);
        // A batch in flight may change the stored offsets.
        request.generation_id_or_member_epoch >= 0
            && self.outbox.in_flight().next().is_none()
            && group.is_some_and(|group| group.has_committed(records, OFFSETS_RETENTION_MS / 7))
    }

    /// A consumer that only commits offsets creates a group with its first commit.
    pub(super) fn check_commit_of_new_group(
        &self,
        request: &OffsetCommitRequest,
        api_version: i16,
    ) -> Result<(), ErrorCode> {
        if request.generation_id_or_member_epoch >= 0
            || self.shares.get(&request.group_id).is_some()
        {
            return Err(match api_version {
                GROUP_ID_NOT_FOUND_FROM.. => ErrorCode::GROUP_ID_NOT_FOUND,
                _ => ErrorCode::ILLEGAL_GENERATION,
            });
        }
        self.check_new_group(&request.group_id).map_err(|_| ErrorCode::INVALID_COMMIT_OFFSET_SIZE)
    }

    pub fn delete_offsets(
        &mut self,
        request: &OffsetDeleteRequest,
        topics: &impl Topics,
        reply_to: RequestToken,
    ) {
        let group = self.groups.get(&request.group_id);
        let error_code = match group {
            None => ErrorCode::GROUP_ID_NOT_FOUND,
            Some(Group { consumer: Some(_), .. }) => ErrorCode::NONE,
            Some(group) if group.state != State::Empty && !group.uses_consumer_protocol() => {
                ErrorCode::NON_EMPTY_GROUP
            }
            Some(_) => ErrorCode::NONE,
        };
        let mut records = Vec::new();
        let mut response = OffsetDeleteResponse { error_code, ..OffsetDeleteResponse::default() };
        if let Some(group) = group.filter(|_| !error_code.is_error()) {
            for topic in &request.topics {
                response.topics.push(decide_delete(group, topic, topics, &mut records));
            }
        }
        self.append_then_respond(records, reply_to, AnyResponse::OffsetDelete(response));
    }

    pub fn delete(&mut self, request: &DeleteGroupsRequest, reply_to: RequestToken) {
        let mut records = Vec::new();
        let mut results = Vec::new();
        let mut consumers = Vec::new();
        for group_id in &request.groups_names {
            let error_code = match self.groups.get(group_id) {
                None => match self.share_tombstones(group_id) {
                    Ok(tombstones) => {
                        records.extend(tombstones);
                        ErrorCode::NONE
                    }
                    Err(code) => code,
                },
                Some(group) if !group.is_empty() => ErrorCode::NON_EMPTY_GROUP,
                Some(group) => {
                    match group.consumer {
                        Some(_) => consumers.push(group_id),
                        None => records.extend(group.tombstones()),
                    }
                    ErrorCode::NONE
                }
            };
            results.push(DeletableGroupResult { group_id: group_id.clone(), error_code });
        }
        let response = DeleteGroupsResponse { throttle_time_ms: 0, results };
        let response = AnyResponse::DeleteGroups(response);
        let last = if records.is_empty() { consumers.pop() } else { None };
        consumers.into_iter().for_each(|id| self.delete_consumer_group(id, None));
        match last {
            Some(id) => self.delete_consumer_group(id, Some((reply_to, response))),
            None => self.append_then_respond(records, reply_to, response),
        }
    }

    pub(super) fn append_then_respond(
        &mut self,
        records: Vec<Record>,
        reply_to: RequestToken,
        response: AnyResponse,
    ) {
        if records.is_empty() {
            self.outbox.respond(reply_to, response);
        } else {
            self.outbox.append(records, OnDurable::Respond { reply_to, response });
        }
    }
}

fn unknown_group(id: &str) -> ErrorCode {
    if id.is_empty() { ErrorCode::INVALID_GROUP_ID } else { ErrorCode::UNKNOWN_MEMBER_ID }
}

/// Offsets of topics that members are subscribed to cannot be deleted.
fn decide_delete(
    group: &Group,
    topic: &OffsetDeleteRequestTopic,
    topics: &impl Topics,
    records: &mut Vec<Record>,
) -> OffsetDeleteResponseTopic {
    let known = topics.by_name(&topic.name);
    let is_subscribed = group.is_subscribed(&topic.name);
    let is_allowed = topics.is_allowed(&topic.name);
    let mut delete = |partition: &OffsetDeleteRequestPartition| {
        let partition_index = partition.partition_index;
        let exists = known.is_some_and(|t| (0..t.partitions).contains(&partition_index));
        let error_code = match (exists, is_subscribed) {
            _ if !is_allowed => ErrorCode::TOPIC_AUTHORIZATION_FAILED,
            (false, _) => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
            (true, true) => ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC,
            (true, false) => ErrorCode::NONE,
        };
        let is_stored = group.committed(&topic.name, partition_index).is_some()
            || group.has_uncommitted(&topic.name, partition_index);
        if !error_code.is_error() && is_stored {
            records.push(group.offset_tombstone(&topic.name, partition_index));
        }
        OffsetDeleteResponsePartition { partition_index, error_code }
    };
    let partitions = topic.partitions.iter().map(&mut delete).collect();
    OffsetDeleteResponseTopic { name: topic.name.clone(), partitions }
}
