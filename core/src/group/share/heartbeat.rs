//! ShareGroupHeartbeat: members of share groups and their assignments.

use super::{Partition, ShareGroup};
use crate::group::capacity::check_member_bytes;
use crate::group::consumer::{
    GroupError, JOIN_EPOCH, LEAVE_EPOCH, topic_partitions, unknown_member,
};
use crate::group::{Caller, Groups, Topics};
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use weir_protocol::error::ErrorCode;
use weir_protocol::limits::SHARE_GROUP_MEMBERS_MAX;
use weir_protocol::small::SmallMap;
use weir_protocol::types::{Time, TopicId};
use weir_protocol::wire::share_group::{
    Assignment, ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse,
};

impl Groups {
    pub fn share_heartbeat(
        &mut self,
        now: Time,
        caller: &Caller,
        request: &ShareGroupHeartbeatRequest,
        topics: &impl Topics,
    ) -> ShareGroupHeartbeatResponse {
        let checked =
            check(request).and_then(|()| self.check_share_member(caller, request, topics));
        if let Err((error_code, why)) = checked {
            let error_message = Some(why);
            return ShareGroupHeartbeatResponse { error_code, error_message, ..Default::default() };
        }
        let configs = topics.share_configs(&request.group_id);
        let expires = now.plus_timeout(configs.session_timeout_ms);
        let group = self.shares.by_id.entry(request.group_id.clone()).or_default();
        let (member_epoch, assignment) = if request.member_epoch == LEAVE_EPOCH {
            group.members.remove(&request.member_id);
            group.update_assignment(topics, true);
            (LEAVE_EPOCH, None)
        } else {
            let assignment = group.heartbeat(caller, request, topics, expires);
            (group.epoch, assignment)
        };
        self.shares.remove_if_unused(&request.group_id);
        self.outbox.wake_at(expires);
        ShareGroupHeartbeatResponse {
            member_id: Some(request.member_id.clone()),
            member_epoch,
            heartbeat_interval_ms: configs.heartbeat_interval_ms,
            assignment,
            ..ShareGroupHeartbeatResponse::default()
        }
    }

    /// Checks that the member exists, or may join.
    fn check_share_member(
        &self,
        caller: &Caller,
        request: &ShareGroupHeartbeatRequest,
        topics: &impl Topics,
    ) -> Result<(), GroupError> {
        let (group_id, id, epoch) = (&request.group_id, &request.member_id, request.member_epoch);
        let names = request.subscribed_topic_names.iter().flatten();
        let bytes = names.clone().map(|name| name.len() + 32).sum::<usize>()
            + request.rack_id.as_ref().map_or(0, String::len)
            + [group_id, id, &caller.client_id].map(String::len).iter().sum::<usize>();
        check_member_bytes(bytes)?;
        if !names.clone().all(|name| topics.is_allowed(name)) {
            return reject(ErrorCode::TOPIC_AUTHORIZATION_FAILED, "Topic authorization failed.");
        }
        if self.groups.contains_key(group_id) {
            return Err(self.no_share_group(group_id));
        }
        let group = self.shares.get(group_id);
        let Some(member) = group.and_then(|group| group.members.get(id)) else {
            let members = group.map_or(0, |group| group.members.len());
            return match epoch {
                // Members also get this after the gateway restarts, and then rejoin.
                epoch if epoch != JOIN_EPOCH => Err(unknown_member(id, group_id)),
                _ if members >= SHARE_GROUP_MEMBERS_MAX => {
                    crate::group::capacity::log_full_group(group_id, SHARE_GROUP_MEMBERS_MAX);
                    let why = "The share group has reached its maximum capacity.";
                    reject(ErrorCode::GROUP_MAX_SIZE_REACHED, why)
                }
                _ => {
                    if group.is_none() {
                        self.check_new_group(group_id)?;
                    }
                    self.check_members_bytes(group_id, bytes)
                }
            };
        };
        let is_known = [JOIN_EPOCH, LEAVE_EPOCH, member.epoch, member.previous_epoch];
        if is_known.contains(&epoch) {
            return Ok(());
        }
        let known = member.epoch;
        let why = format!("Member {id} is at epoch {known}, but its heartbeat has epoch {epoch}.");
        Err((ErrorCode::FENCED_MEMBER_EPOCH, why))
    }

    /// Removes members whose session has expired. Returns when the next one expires.
    pub(in crate::group) fn expire_share_members(&mut self, now: Time) -> Option<Time> {
        for group in self.shares.by_id.values_mut() {
            let before = group.members.len();
            group.members.retain(|_, member| member.expires > now);
            if group.members.len() < before {
                // The next heartbeat computes another assignment.
                group.checked_version = None;
            }
        }
        self.shares.by_id.retain(|_, group| !group.is_bare());
        let members = self.shares.by_id.values().flat_map(|group| group.members.values());
        members.map(|member| member.expires).min()
    }
}

/// The checks that do not depend on the group.
fn check(request: &ShareGroupHeartbeatRequest) -> Result<(), GroupError> {
    let topics = request.subscribed_topic_names.as_ref();
    let why = match request.member_epoch {
        _ if request.group_id.is_empty() => "GroupId can't be empty.",
        _ if request.member_id.is_empty() => "MemberId can't be empty.",
        _ if request.rack_id.as_ref().is_some_and(String::is_empty) => "RackId can't be empty.",
        JOIN_EPOCH if topics.is_none_or(Vec::is_empty) => {
            "SubscribedTopicNames must be set in first request."
        }
        epoch if epoch < LEAVE_EPOCH => "MemberEpoch is invalid.",
        _ => return Ok(()),
    };
    reject(ErrorCode::INVALID_REQUEST, why)
}

fn reject(code: ErrorCode, why: &str) -> Result<(), GroupError> {
    Err((code, why.into()))
}

impl ShareGroup {
    /// Adds or updates a member, and returns its assignment if its epoch is out of date.
    fn heartbeat(
        &mut self,
        caller: &Caller,
        request: &ShareGroupHeartbeatRequest,
        topics: &impl Topics,
        expires: Time,
    ) -> Option<Assignment> {
        let mut is_changed = !self.members.contains_key(&request.member_id);
        let member = self.members.entry(request.member_id.clone()).or_default();
        member.expires = expires;
        member.client_id.clone_from(&caller.client_id);
        member.client_host.clone_from(&caller.client_host);
        member.rack_id = request.rack_id.clone().or(member.rack_id.take());
        if let Some(names) = &request.subscribed_topic_names {
            let names: BTreeSet<String> = names.iter().cloned().collect();
            is_changed |= names != member.topics;
            member.topics = names;
        }
        self.update_assignment(topics, is_changed);
        let member = self.members.get_mut(&request.member_id)?;
        if member.epoch != self.epoch {
            member.previous_epoch = core::mem::replace(&mut member.epoch, self.epoch);
        }
        (request.member_epoch != self.epoch)
            .then(|| Assignment { topic_partitions: topic_partitions(member.assigned.iter()) })
    }

    /// Computes the assignment if members or topics may have changed.
    fn update_assignment(&mut self, topics: &impl Topics, is_changed: bool) {
        if !is_changed && self.checked_version == Some(topics.version()) {
            return;
        }
        self.checked_version = Some(topics.version());
        let mut assigned = self.assignments(topics);
        let mut is_other = is_changed;
        for (id, member) in &mut self.members {
            let partitions = assigned.remove(id).unwrap_or_default();
            is_other |= partitions != member.assigned;
            member.assigned = partitions;
        }
        self.epoch += i32::from(is_other);
    }

    /// Each partition gets a member, and each member a partition, if the subscriptions allow it.
    /// With more members than partitions, several members have the same one.
    fn assignments(&self, topics: &impl Topics) -> SmallMap<String, BTreeSet<Partition>> {
        let mut readers: SmallMap<TopicId, (i32, Vec<&String>)> = SmallMap::new();
        for (id, member) in &self.members {
            for topic in member.topics.iter().filter_map(|name| topics.by_name(name)) {
                readers.entry(topic.id).or_insert((topic.partitions, Vec::new())).1.push(id);
            }
        }
        let mut assigned: SmallMap<String, BTreeSet<Partition>> = SmallMap::new();
        // Each topic begins with another member, so that small topics do not all go to the first.
        let mut turn = 0;
        for (topic, (partitions, readers)) in readers {
            let count = usize::try_from(partitions).unwrap_or(0);
            if count == 0 {
                continue;
            }
            for at in 0..count.max(readers.len()) {
                let index = i32::try_from(at % count).unwrap_or(0);
                let reader = readers[(turn + at) % readers.len()];
                assigned.entry(reader.clone()).or_default().insert((topic, index));
            }
            turn += count;
        }
        assigned
    }
}
