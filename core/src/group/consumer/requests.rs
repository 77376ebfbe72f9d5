//! Handles consumer group requests and session timeouts, and writes the resulting records.

use super::draft::{Env, GroupError};
use super::{ConsumerGroup, Delta, Draft, heartbeat};
use crate::coordinator::{AppendToken, Record, RequestToken};
use crate::group::capacity::{check_member_bytes, log_large_group};
use crate::group::outbox::{OnDurable, fail};
use crate::group::state::{Group, State};
use crate::group::{Caller, Groups, Topics, records};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use weir_protocol::error::ErrorCode;
use weir_protocol::limits::GROUP_RECORD_BYTES_MAX;
use weir_protocol::types::{Time, TopicId};
use weir_protocol::wire::AnyResponse;
use weir_protocol::wire::consumer_group::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse,
};

/// A group before a change that the log may still reject.
#[derive(Clone, Debug)]
pub(in crate::group) struct Undo {
    token: AppendToken,
    group: String,
    before: Option<Box<ConsumerGroup>>,
    /// The classic group that the consumer group has replaced.
    pub(super) classic: Option<Box<Group>>,
}

/// The changed group and its records, or `None` if nothing has changed.
pub(in crate::group) type Change = Option<(ConsumerGroup, Vec<Record>)>;

impl Groups {
    pub fn consumer_heartbeat(
        &mut self,
        now: Time,
        caller: &Caller,
        request: &ConsumerGroupHeartbeatRequest,
        topics: &impl Topics,
        reply_to: RequestToken,
    ) {
        let new_id = match request.member_id.is_empty() {
            true => TopicId(self.rng.uuid()).to_string(),
            false => request.member_id.clone(),
        };
        let decided = self.decide_heartbeat(now, caller, &new_id, request, topics);
        let (change, response) = match decided {
            Ok(decided) => decided,
            Err((error_code, why)) => {
                let mut response = ConsumerGroupHeartbeatResponse::default();
                (response.error_code, response.error_message) = (error_code, Some(why));
                let response = AnyResponse::ConsumerGroupHeartbeat(response);
                return self.outbox.respond(reply_to, response);
            }
        };
        let group_id = &request.group_id;
        let reply = (reply_to, AnyResponse::ConsumerGroupHeartbeat(response));
        let session_ms = topics.configs(group_id).session_timeout_ms;
        let stays = !heartbeat::leaves(request);
        let session = stays.then_some((new_id.as_str(), session_ms));
        self.finish_heartbeat(now, group_id, change, reply, session);
        if let Some(group) = self.consumers_of(group_id).filter(|_| stays) {
            group.checked_version = Some(topics.version());
        }
    }

    /// Applies the outcome of a heartbeat. `session` is the member whose session to renew, with its
    /// session timeout in milliseconds.
    pub(in crate::group) fn finish_heartbeat(
        &mut self,
        now: Time,
        group_id: &str,
        change: Change,
        reply: (RequestToken, AnyResponse),
        session: Option<(&str, i32)>,
    ) {
        match change {
            Some((group, records)) => {
                let classic = self.retire_classic(now, group_id);
                self.change_consumer_group(group_id, Some(group), records, Some(reply));
                if let Some(undo) = self.undo.back_mut() {
                    undo.classic = classic;
                }
            }
            None => self.respond_after_changes(group_id, reply),
        }
        let Some(group) = self.consumers_of(group_id) else { return };
        if let Some((id, session_ms)) = session
            && let Some(member) = group.members.get_mut(id)
        {
            member.expires = Some(now.plus_timeout(session_ms));
        }
        group.start_classic_sessions(now);
        if let Some(at) = group.deadline() {
            self.outbox.wake_at(at);
        }
        self.downgrade(now, group_id);
    }

    fn decide_heartbeat(
        &self,
        now: Time,
        caller: &Caller,
        id: &str,
        request: &ConsumerGroupHeartbeatRequest,
        topics: &impl Topics,
    ) -> Result<(Change, ConsumerGroupHeartbeatResponse), GroupError> {
        heartbeat::check(caller.api_version, request)?;
        check_size(caller, request)?;
        let names = request.subscribed_topic_names.iter().flatten();
        if !names.into_iter().all(|name| topics.is_allowed(name)) {
            let why = "Topic authorization failed.".into();
            return Err((ErrorCode::TOPIC_AUTHORIZATION_FAILED, why));
        }
        let group_id = &request.group_id;
        let known = self.groups.get(group_id);
        let mut new = ConsumerGroup::default();
        let mut records = Vec::new();
        let not_found = |why| Err((ErrorCode::GROUP_ID_NOT_FOUND, why));
        let other_kind = || not_found(format!("Group {group_id} is not a consumer group."));
        let joins = heartbeat::joins(request);
        let before = match known.map(|group| (group, &group.consumer)) {
            Some((_, Some(consumer))) if consumer.streams.is_none() => &**consumer,
            Some((_, Some(_))) => return other_kind(),
            Some(_) if !joins => return other_kind(),
            None if !joins => return not_found(format!("Consumer group {group_id} not found.")),
            // An empty classic group is converted, and keeps its offsets.
            Some((group, None)) if group.state == State::Empty => {
                records.extend(group.classic_tombstone());
                &new
            }
            Some((group, None)) => {
                new = ConsumerGroup::upgraded(group, topics)?;
                records.extend(group.classic_tombstone());
                records.extend(new.deltas().iter().map(|delta| delta.record(group_id)));
                &new
            }
            None if self.shares.get(group_id).is_some() => return other_kind(),
            None => {
                self.check_new_group(group_id)?;
                &new
            }
        };
        let wall_ms = self.wall_ms(now);
        let configs = topics.configs(group_id);
        let mut draft = Draft::new(group_id, before);
        let response = if heartbeat::leaves(request) {
            draft.leave(wall_ms, request)?
        } else {
            let env = Env { now, wall_ms, topics, configs };
            draft.heartbeat(&env, caller, id, request)?
        };
        let change = self.changed(group_id, before, draft.into_change(), records)?;
        Ok((change, response))
    }

    /// Prepends `records` to a change. Checks that there is memory for it, and that it fits in one
    /// batch, since it must be atomic.
    pub(in crate::group) fn changed(
        &self,
        group_id: &str,
        before: &ConsumerGroup,
        change: Change,
        mut records: Vec<Record>,
    ) -> Result<Change, GroupError> {
        let Some((after, change_records)) = change else { return Ok(None) };
        records.extend(change_records);
        self.check_members_bytes(group_id, after.bytes().saturating_sub(before.bytes()))?;
        if records.iter().map(Record::bytes).sum::<usize>() > GROUP_RECORD_BYTES_MAX {
            log_large_group(group_id);
            return Err((ErrorCode::UNKNOWN_SERVER_ERROR, "The group is too large.".into()));
        }
        Ok(Some((after, records)))
    }

    /// Replaces a consumer group, or removes it if `after` is `None`, and writes the records.
    pub(in crate::group) fn change_consumer_group(
        &mut self,
        id: &str,
        after: Option<ConsumerGroup>,
        records: Vec<Record>,
        reply: Option<(RequestToken, AnyResponse)>,
    ) {
        let group = self.group_or_new(id);
        let before = core::mem::replace(&mut group.consumer, after.map(Box::new));
        group.measure();
        let replies = reply.into_iter().collect();
        let token = self
            .outbox
            .append_atomically(records, OnDurable::Consumers { group: id.into(), replies });
        self.undo.push_back(Undo { token, group: id.into(), before, classic: None });
    }

    /// Responds once the group's earlier changes are durable, because the response may depend on
    /// them.
    pub(super) fn respond_after_changes(&mut self, id: &str, reply: (RequestToken, AnyResponse)) {
        let changes =
            |it: &OnDurable| matches!(it, OnDurable::Consumers { group, .. } if group == id);
        match self.outbox.last_in_flight(changes) {
            Some(OnDurable::Consumers { replies, .. }) => replies.push(reply),
            _ => self.outbox.respond(reply.0, reply.1),
        }
    }

    /// Drops the undo state of appended changes, which the log can no longer reject.
    pub(in crate::group) fn forget_undo(&mut self) {
        let appended = self.outbox.polled();
        self.undo.retain(|undo| undo.token >= appended);
    }

    /// Rolls a group back to before a change that the log rejected, and fails all later requests.
    pub(in crate::group) fn undo(&mut self, now: Time, refused: AppendToken, code: ErrorCode) {
        let Some(position) = self.undo.iter().position(|undo| undo.token == refused) else {
            return;
        };
        let Some(undo) = self.undo.remove(position) else { return };
        let Undo { group, before, classic, .. } = undo;
        let later = self.undo.iter().filter(|undo| undo.group == group);
        for token in later.map(|undo| undo.token).collect::<Vec<_>>() {
            if let Some(OnDurable::Consumers { replies, .. }) = self.outbox.withdraw(token) {
                self.fail_all(replies, code);
            }
        }
        self.undo.retain(|undo| undo.group != group);
        self.retire_classic(now, &group);
        let kept = self.group_or_new(&group);
        if let Some(classic) = classic {
            kept.replace_classic(*classic);
        }
        kept.consumer = before;
        kept.measure();
        self.remove_if_unused(&group);
    }

    pub(in crate::group) fn fail_all(
        &mut self,
        replies: Vec<(RequestToken, AnyResponse)>,
        code: ErrorCode,
    ) {
        for (reply_to, mut response) in replies {
            fail(&mut response, code);
            self.outbox.respond(reply_to, response);
        }
    }

    /// Removes members whose session has expired, or that did not revoke partitions in time.
    pub(in crate::group) fn fire_consumer_timers(&mut self, now: Time) -> Option<Time> {
        let is_late = |at: Option<Time>| at.is_some_and(|at| at <= now);
        let mut late: Vec<(String, Vec<String>)> = Vec::new();
        for (id, group) in &self.groups {
            let Some(consumer) = &group.consumer else { continue };
            let members = consumer.members.iter();
            let removed = members.filter(|(_, it)| is_late(it.expires) || is_late(it.revokes));
            let removed: Vec<String> = removed.map(|(id, _)| id.clone()).collect();
            if !removed.is_empty() {
                late.push((id.clone(), removed));
            }
        }
        for (id, removed) in late {
            self.remove_consumers(now, &id, &removed);
        }
        let consumers = self.groups.values().filter_map(|group| group.consumer.as_ref());
        consumers.filter_map(|it| it.deadline()).min()
    }

    /// Applies a record while loading.
    pub(in crate::group) fn load_consumer_group(
        &mut self,
        id: &str,
        delta: &Delta,
        record: &Record,
    ) {
        if record.value.is_none() && self.consumer_group(id).is_none() {
            return;
        }
        let group = self.group_or_new(id);
        match delta {
            Delta::Epoch(None) => group.consumer = None,
            delta => group.consumer.get_or_insert_default().apply(delta.clone()),
        }
        self.remove_if_unused(id);
    }

    /// Starts the sessions of all members after loading.
    pub(in crate::group) fn start_sessions(&mut self, now: Time) {
        let expires = now.plus_timeout(crate::group::GroupConfigs::default().session_timeout_ms);
        for group in self.groups.values_mut().filter_map(|group| group.consumer.as_mut()) {
            for member in group.members.values_mut() {
                member.expires = Some(expires);
                let revokes = (member.current.state == super::MemberState::Unrevoked)
                    .then(|| now.plus_timeout(member.subscription.rebalance_timeout_ms));
                member.revokes = revokes;
                self.outbox.wake_at(revokes.map_or(expires, |at| at.min(expires)));
            }
        }
    }

    /// Removes an empty consumer group, and its offsets with it.
    pub(in crate::group) fn delete_consumer_group(
        &mut self,
        id: &str,
        reply: Option<(RequestToken, AnyResponse)>,
    ) {
        let Some(records) = self.groups.get(id).map(Group::tombstones) else { return };
        self.change_consumer_group(id, None, records, reply);
    }
}

impl Group {
    /// The tombstone of the classic group, if it has a record.
    pub fn classic_tombstone(&self) -> Option<Record> {
        let is_written = self.record.is_some() || self.generation > 0;
        is_written.then(|| records::tombstone(records::group_key(&self.id)))
    }
}

/// Limits the size of a member.
fn check_size(caller: &Caller, request: &ConsumerGroupHeartbeatRequest) -> Result<(), GroupError> {
    let texts = [&request.instance_id, &request.rack_id, &request.subscribed_topic_regex];
    let texts = texts.into_iter().flatten().map(String::len).sum::<usize>();
    let names = request.subscribed_topic_names.iter().flatten().map(|name| name.len() + 32);
    let ids = request.group_id.len() + request.member_id.len() + caller.client_id.len();
    check_member_bytes(texts + ids + names.sum::<usize>())
}
