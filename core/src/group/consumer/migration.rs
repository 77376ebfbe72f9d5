//! Migration between the classic and the consumer protocol, with members of both in one group.

use super::draft::Env;
use super::{Change, ConsumerGroup, Draft};
use crate::coordinator::RequestToken;
use crate::group::join::MEMBER_ID_REQUIRED_FROM;
use crate::group::state::{Group, join_error, sync_error};
use crate::group::{Caller, Groups, Topics, records};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use weir_protocol::error::ErrorCode;
use weir_protocol::limits::GROUP_MEMBERS_MAX;
use weir_protocol::small::SmallMap;
use weir_protocol::types::Time;
use weir_protocol::wire::AnyResponse;
use weir_protocol::wire::group::{
    JoinGroupRequest, JoinGroupResponse, MemberIdentity, SyncGroupRequest,
};

impl Groups {
    /// The consumer group with this id, if there is one.
    pub(in crate::group) fn consumers_of(&mut self, group: &str) -> Option<&mut ConsumerGroup> {
        self.groups.get_mut(group)?.consumer.as_deref_mut()
    }

    /// Handles a classic JoinGroup for a consumer group.
    pub(in crate::group) fn join_consumer_group(
        &mut self,
        now: Time,
        caller: &Caller,
        request: JoinGroupRequest,
        new_id: String,
        topics: &impl Topics,
        reply_to: RequestToken,
    ) {
        let group_id = &request.group_id;
        let Some(consumers) = self.consumer_group(group_id) else { return };
        let instance_id = request.group_instance_id.as_deref();
        let is_new = request.member_id.is_empty();
        let replaced = instance_id.and_then(|it| consumers.static_member(it)).filter(|_| is_new);
        // The member replaces the last one of the consumer protocol, so the group becomes classic.
        if let Some((old_id, old)) = replaced
            && old.subscription.classic.is_none()
            && consumers.is_classic_without(core::slice::from_ref(old_id))
        {
            let old_id = old_id.clone();
            self.remove_consumers(now, group_id, &[old_id]);
            return self.join(now, caller, request, topics, reply_to);
        }
        let is_full = consumers.members.len() >= GROUP_MEMBERS_MAX;
        let is_known = replaced.is_some() || consumers.members.contains_key(&request.member_id);
        let id = if is_new { new_id } else { request.member_id.clone() };
        let answered = if is_full && !is_known {
            Err(join_error("", ErrorCode::GROUP_MAX_SIZE_REACHED))
        } else if is_new && instance_id.is_none() && caller.api_version >= MEMBER_ID_REQUIRED_FROM {
            Err(join_error(&id, ErrorCode::MEMBER_ID_REQUIRED))
        } else {
            let joined = self.decide_join(now, caller, &id, &request, topics);
            joined.map_err(|code| join_error(&request.member_id, code))
        };
        let (change, response) = match answered {
            Ok(joined) => joined,
            Err(response) => {
                return self.outbox.respond(reply_to, AnyResponse::JoinGroup(response));
            }
        };
        let reply = (reply_to, AnyResponse::JoinGroup(response));
        match change {
            Some((group, records)) => {
                self.change_consumer_group(group_id, Some(group), records, Some(reply));
            }
            None => self.respond_after_changes(group_id, reply),
        }
        let Some(consumers) = self.consumers_of(group_id) else { return };
        consumers.checked_version = Some(topics.version());
        if let Some(member) = consumers.members.get_mut(&id) {
            // The member must send SyncGroup within its rebalance timeout.
            member.expires = None;
            member.revokes = Some(now.plus_timeout(request.rebalance_timeout_ms));
        }
        consumers.start_classic_sessions(now);
        if let Some(at) = consumers.deadline() {
            self.outbox.wake_at(at);
        }
    }

    fn decide_join(
        &self,
        now: Time,
        caller: &Caller,
        id: &str,
        request: &JoinGroupRequest,
        topics: &impl Topics,
    ) -> Result<(Change, JoinGroupResponse), ErrorCode> {
        let group_id = &request.group_id;
        let before = self.consumer_group(group_id).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
        let (wall_ms, configs) = (self.wall_ms(now), topics.configs(group_id));
        let mut draft = Draft::new(group_id, before);
        let env = Env { now, wall_ms, topics, configs };
        let response = draft.join_classic(&env, caller, id, request)?;
        let change = self.changed(group_id, before, draft.into_change(), Vec::new());
        Ok((change.map_err(|(code, _)| code)?, response))
    }

    pub(in crate::group) fn sync_with_consumer_group(
        &mut self,
        now: Time,
        request: &SyncGroupRequest,
        topics: &impl Topics,
        reply_to: RequestToken,
    ) {
        let Some(consumers) = self.consumers_of(&request.group_id) else { return };
        let synced = consumers.classic_sync(now, request, topics).unwrap_or_else(sync_error);
        self.respond_after_changes(&request.group_id, (reply_to, AnyResponse::SyncGroup(synced)));
    }

    pub(in crate::group) fn leave_consumer_group(
        &mut self,
        now: Time,
        group_id: &str,
        members: &[MemberIdentity],
    ) -> Vec<ErrorCode> {
        let Some(consumers) = self.consumers_of(group_id) else { return Vec::new() };
        let found = consumers.classic_leavers(members);
        let removed: Vec<String> =
            found.iter().filter_map(|it| it.as_ref().ok().cloned()).collect();
        if !removed.is_empty() {
            self.remove_consumers(now, group_id, &removed);
        }
        found.into_iter().map(|it| it.err().unwrap_or_default()).collect()
    }

    pub(super) fn remove_consumers(&mut self, now: Time, group_id: &str, removed: &[String]) {
        let wall_ms = self.wall_ms(now);
        let Some(before) = self.consumer_group(group_id) else { return };
        let mut draft = Draft::new(group_id, before);
        draft.remove(removed, wall_ms);
        if let Some((after, records)) = draft.into_change() {
            self.change_consumer_group(group_id, Some(after), records, None);
        }
        self.downgrade(now, group_id);
    }

    /// Converts a group to a classic one if all members use the classic protocol, and makes them
    /// rejoin.
    pub(super) fn downgrade(&mut self, now: Time, group_id: &str) {
        let consumers = self.consumer_group(group_id);
        let Some(consumers) = consumers.filter(|it| it.is_classic_without(&[])) else { return };
        let mut classic = consumers.downgraded(group_id);
        let mut stored = consumers.tombstones(group_id);
        // Store the next generation, so that members also rejoin if this gateway restarts first.
        classic.generation += 1;
        stored.push(records::group(&classic, &SmallMap::new()));
        classic.generation -= 1;
        self.change_consumer_group(group_id, None, stored, None);
        self.group_or_new(group_id).replace_classic(classic);
        self.with_group(now, group_id, |group, cx| {
            group.members.values_mut().for_each(|member| member.renew_session(cx));
            group.prepare_rebalance(cx);
            group.measure();
        });
    }

    /// Completes any downgrades that a restart interrupted.
    pub(in crate::group) fn downgrade_all(&mut self, now: Time) {
        let ids: Vec<String> = self.groups.keys().cloned().collect();
        ids.iter().for_each(|id| self.downgrade(now, id));
    }

    /// Removes the classic group that a consumer group replaces. Waiting members join again.
    pub(super) fn retire_classic(&mut self, now: Time, group_id: &str) -> Option<Box<Group>> {
        self.groups.get(group_id).filter(|group| !group.members.is_empty())?;
        self.with_group(now, group_id, |group, cx| {
            for (id, member) in &mut group.members {
                member.fail_waiting(cx, id, ErrorCode::REBALANCE_IN_PROGRESS);
                (member.awaiting_join, member.awaiting_sync) = (None, None);
            }
            Box::new(group.forget_classic())
        })
    }
}

impl ConsumerGroup {
    /// Starts the sessions of members that were in the classic group.
    pub(super) fn start_classic_sessions(&mut self, now: Time) {
        let silent = self.members.values_mut().filter(|member| member.expires.is_none());
        silent.for_each(|member| member.renew_classic_session(now));
    }
}
