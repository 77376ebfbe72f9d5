//! JoinGroup: collects the members of the next generation and decides when it starts.

use super::outbox::{Context, OnDurable};
use super::state::{Group, InitialDelay, Member, State, join_error};
use super::{Caller, INITIAL_REBALANCE_DELAY_MS, RequestToken, records};
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use weir_protocol::error::ErrorCode;
use weir_protocol::limits::GROUP_MEMBERS_MAX;
use weir_protocol::small::SmallMap;
use weir_protocol::wire::AnyResponse;
use weir_protocol::wire::group::{JoinGroupRequest, JoinGroupResponse};

/// The time after which a new member that still waits for the rebalance is removed. It sends no
/// heartbeats, and its client may have died (`CLASSIC_GROUP_NEW_MEMBER_JOIN_TIMEOUT_MS` in Kafka).
const NEW_MEMBER_JOIN_TIMEOUT_MS: i64 = 300_000;

/// The shortest time that a rebalance waits for static members.
const STATIC_WAIT_MS_MIN: i64 = 1_000;

/// From this version on JoinGroup first returns a member id, and the client joins with that
/// (KIP-394).
pub(super) const MEMBER_ID_REQUIRED_FROM: i16 = 4;

/// From this version on a leader that rejoins a stable group may keep the assignment (KIP-814).
const SKIP_ASSIGNMENT_FROM: i16 = 9;

/// A JoinGroup request.
pub(super) struct Join<'a> {
    pub caller: &'a Caller,
    pub request: JoinGroupRequest,
    pub reply_to: RequestToken,
    /// The id for a new member.
    pub new_id: String,
}

impl Join<'_> {
    fn protocols(&self) -> Vec<(String, Bytes)> {
        let protocols = self.request.protocols.iter();
        // Copied, because a slice would keep the entire request in memory.
        protocols.map(|p| (p.name.clone(), Bytes::copy_from_slice(&p.metadata))).collect()
    }

    fn has_protocols_of(&self, member: &Member) -> bool {
        let requested = self.request.protocols.iter().map(|it| (&it.name, &it.metadata));
        requested.eq(member.protocols.iter().map(|(name, metadata)| (name, metadata)))
    }

    fn respond(&self, cx: &mut Context<'_>, response: JoinGroupResponse) {
        cx.outbox.respond(self.reply_to, AnyResponse::JoinGroup(response));
    }

    fn reject(&self, cx: &mut Context<'_>, code: ErrorCode) {
        self.respond(cx, join_error(&self.request.member_id, code));
    }
}

impl Group {
    pub fn join(&mut self, cx: &mut Context<'_>, join: Join<'_>) {
        let id = join.request.member_id.clone();
        if !self.admits(&id, join.request.group_instance_id.as_deref()) {
            super::capacity::log_full_group(&self.id, GROUP_MEMBERS_MAX);
            self.remove_member(cx, &id);
            return join.respond(cx, join_error("", ErrorCode::GROUP_MAX_SIZE_REACHED));
        }
        let names = join.request.protocols.iter().map(|protocol| protocol.name.as_str());
        if !self.supports(&join.request.protocol_type, names) {
            return join.reject(cx, ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
        }
        if id.is_empty() {
            return self.join_new(cx, join);
        }
        if self.pending.contains_key(&id) && join.request.group_instance_id.is_none() {
            return self.add_and_rebalance(cx, join, id);
        }
        match self.check_member(&id, join.request.group_instance_id.as_deref()) {
            Ok(()) => self.rejoin(cx, join, id),
            Err(code) => join.reject(cx, code),
        }
    }

    /// Whether the member limit admits this member. During a rebalance only waiting members count,
    /// so the last ones to rejoin are rejected. A returning static member replaces itself.
    fn admits(&self, id: &str, instance_id: Option<&str>) -> bool {
        let is_known = match self.state {
            State::Empty => self.members.is_empty() && self.pending.len() < GROUP_MEMBERS_MAX,
            State::PreparingRebalance => {
                let waits = |member: &Member| member.awaiting_join.is_some();
                let waiting = self.members.values().filter(|member| waits(member)).count();
                waiting < GROUP_MEMBERS_MAX || self.members.get(id).is_some_and(waits)
            }
            State::CompletingRebalance | State::Stable => {
                self.members.len() < GROUP_MEMBERS_MAX || self.members.contains_key(id)
            }
        };
        let is_back = instance_id.is_some_and(|id| self.static_members.contains_key(id));
        let has_ids = self.pending.len() < GROUP_MEMBERS_MAX || self.pending.contains_key(id);
        (is_known || is_back) && has_ids
    }

    fn join_new(&mut self, cx: &mut Context<'_>, join: Join<'_>) {
        let new_id = join.new_id.clone();
        if let Some(instance_id) = &join.request.group_instance_id {
            return match self.static_members.get(instance_id).cloned() {
                Some(old_id) => self.replace_static(cx, join, &old_id),
                None => self.add_and_rebalance(cx, join, new_id),
            };
        }
        if join.caller.api_version < MEMBER_ID_REQUIRED_FROM {
            return self.add_and_rebalance(cx, join, new_id);
        }
        let until = cx.wake_in(join.request.session_timeout_ms.into());
        self.pending.insert(new_id.clone(), until);
        join.respond(cx, join_error(&new_id, ErrorCode::MEMBER_ID_REQUIRED));
    }

    fn add_and_rebalance(&mut self, cx: &mut Context<'_>, join: Join<'_>, id: String) {
        if let Some(initial) = &mut self.initial {
            initial.member_added = true;
        }
        let member = Member {
            instance_id: join.request.group_instance_id.clone(),
            client_id: join.caller.client_id.clone(),
            client_host: join.caller.client_host.clone(),
            rebalance_timeout_ms: join.request.rebalance_timeout_ms,
            session_timeout_ms: join.request.session_timeout_ms,
            protocols: join.protocols(),
            awaiting_join: Some(join.reply_to),
            is_new: true,
            expires: Some(cx.wake_in(NEW_MEMBER_JOIN_TIMEOUT_MS)),
            ..Member::default()
        };
        self.add_member(id, join.request.protocol_type, member);
        self.rebalance_or_complete(cx);
    }

    fn rejoin(&mut self, cx: &mut Context<'_>, join: Join<'_>, id: String) {
        let member = self.members.get(&id).expect("check_member found it");
        let same = join.has_protocols_of(member);
        let keeps = match self.state {
            State::PreparingRebalance => false,
            // The member may have missed the response to its first request.
            State::CompletingRebalance => same,
            // The leader rejoins to change the assignment, for example for new partitions.
            State::Stable => same && !self.is_leader(&id),
            State::Empty => return join.reject(cx, ErrorCode::UNKNOWN_MEMBER_ID),
        };
        if keeps {
            return join.respond(cx, self.join_response(&id));
        }
        self.update_member(cx, &join, &id);
        self.rebalance_or_complete(cx);
    }

    fn update_member(&mut self, cx: &mut Context<'_>, join: &Join<'_>, id: &str) {
        let Some(member) = self.members.get_mut(id) else { return };
        member.protocols = join.protocols();
        member.rebalance_timeout_ms = join.request.rebalance_timeout_ms;
        member.session_timeout_ms = join.request.session_timeout_ms;
        // The client has retried, and its earlier request still needs a response.
        if let Some(reply_to) = member.awaiting_join.replace(join.reply_to) {
            let response = join_error(id, ErrorCode::REBALANCE_IN_PROGRESS);
            cx.outbox.respond(reply_to, AnyResponse::JoinGroup(response));
        }
    }

    /// Gives a static member that rejoins without its member id a new one, and fences the old id. A
    /// stable group does not rebalance unless its protocol changes (KIP-345).
    fn replace_static(&mut self, cx: &mut Context<'_>, join: Join<'_>, old_id: &str) {
        let id = join.new_id.clone();
        let mut member = self.members.remove(old_id).expect("static members are members");
        member.fail_waiting(cx, old_id, ErrorCode::FENCED_INSTANCE_ID);
        (member.awaiting_join, member.awaiting_sync, member.is_new) = (None, None, false);
        member.renew_session(cx);
        let instance_id = member.instance_id.clone().expect("static members have one");
        self.static_members.insert(instance_id, id.clone());
        self.members.insert(id.clone(), member);
        let leader_before = self.leader.clone();
        if self.is_leader(old_id) {
            self.leader = Some(id.clone());
        }
        self.update_member(cx, &join, &id);
        match self.state {
            State::Stable if self.protocol_name.as_deref() == Some(&*self.select_protocol()) => {
                let can_skip = join.caller.api_version >= SKIP_ASSIGNMENT_FROM;
                self.write_static_member(cx, &join, leader_before, can_skip);
            }
            State::Stable => self.rebalance_or_complete(cx),
            // The leader may be assigning partitions to the old member id.
            State::CompletingRebalance => self.prepare_rebalance(cx),
            State::PreparingRebalance | State::Empty => self.complete_if_joined(cx),
        }
    }

    /// Writes the group with the member's new id, and responds once that is durable.
    fn write_static_member(
        &mut self,
        cx: &mut Context<'_>,
        join: &Join<'_>,
        leader_before: Option<String>,
        can_skip: bool,
    ) {
        let assignments = self.members.iter().map(|(id, m)| (id.clone(), m.assignment.clone()));
        let record = records::group(self, &assignments.collect());
        let on_durable = OnDurable::Rejoin {
            group: self.id.clone(),
            generation: self.generation,
            member: join.new_id.clone(),
            reply_to: join.reply_to,
            // An old client that saw itself as leader would compute a new assignment, so it gets
            // the previous leader id.
            leader: if can_skip { self.leader.clone() } else { leader_before },
        };
        cx.outbox.append(Vec::from([record]), on_durable);
    }

    /// Responds to a static member whose new id is durable, unless a rebalance has started.
    pub fn on_static_durable(
        &mut self,
        cx: &mut Context<'_>,
        id: &str,
        reply_to: RequestToken,
        leader: String,
    ) {
        let waits = self.members.get(id).is_some_and(|m| m.awaiting_join == Some(reply_to));
        if !waits || self.state != State::Stable {
            return;
        }
        let mut response = self.join_response(id);
        response.skip_assignment = leader == id;
        if leader != id {
            response.members.clear();
        }
        response.leader = leader;
        self.respond_to_join(cx, id, response);
    }

    /// Starts a rebalance, or ends the join phase if all members have joined.
    pub fn rebalance_or_complete(&mut self, cx: &mut Context<'_>) {
        match self.state {
            State::PreparingRebalance => self.complete_if_joined(cx),
            State::Empty | State::CompletingRebalance | State::Stable => self.prepare_rebalance(cx),
        }
    }

    pub fn prepare_rebalance(&mut self, cx: &mut Context<'_>) {
        if self.state == State::CompletingRebalance {
            self.members.values_mut().for_each(|member| member.assignment = Bytes::new());
            self.respond_to_syncs(cx, ErrorCode::REBALANCE_IN_PROGRESS);
        }
        self.sync_deadline = None;
        self.assigning = false;
        let was_empty = self.state == State::Empty;
        self.set_state(cx, State::PreparingRebalance);
        if was_empty {
            let delay_ms = INITIAL_REBALANCE_DELAY_MS;
            let remaining_ms = (self.rebalance_timeout_ms() - delay_ms).max(0);
            self.initial = Some(InitialDelay { remaining_ms, delay_ms, member_added: false });
            self.join_deadline = Some(cx.wake_in(delay_ms));
        } else if self.all_joined() {
            self.complete_join(cx);
        } else {
            self.join_deadline = Some(cx.wake_in(self.rebalance_timeout_ms()));
        }
    }

    pub fn complete_if_joined(&mut self, cx: &mut Context<'_>) {
        let gathering = self.state == State::PreparingRebalance;
        if gathering && self.initial.is_none() && self.all_joined() {
            self.complete_join(cx);
        }
    }

    /// Handles the join deadline: extends the initial delay, or ends the join phase.
    pub fn on_join_timeout(&mut self, cx: &mut Context<'_>) {
        match self.initial {
            Some(InitialDelay { remaining_ms, delay_ms, member_added: true })
                if remaining_ms > 0 =>
            {
                let next_ms = INITIAL_REBALANCE_DELAY_MS.min(remaining_ms);
                self.initial = Some(InitialDelay {
                    remaining_ms: (remaining_ms - delay_ms).max(0),
                    delay_ms: next_ms,
                    member_added: false,
                });
                self.join_deadline = Some(cx.wake_in(next_ms));
            }
            _ => self.complete_join(cx),
        }
    }

    /// Starts the next generation with the members that have joined, and with static members, which
    /// may be restarting.
    pub fn complete_join(&mut self, cx: &mut Context<'_>) {
        (self.join_deadline, self.initial) = (None, None);
        let missing =
            |member: &Member| member.awaiting_join.is_none() && member.instance_id.is_none();
        let missing = self.members.iter().filter(|(_, member)| missing(member));
        for id in missing.map(|(id, _)| id.clone()).collect::<Vec<_>>() {
            self.remove_member(cx, &id);
        }
        if !self.members.is_empty() && !self.elect_joined_leader() {
            // Only static members are left, and none has joined, so wait for their sessions to
            // expire. The minimum keeps the timer from firing continuously.
            let wait_ms = self.rebalance_timeout_ms().max(STATIC_WAIT_MS_MIN);
            self.join_deadline = Some(cx.wake_in(wait_ms));
            return;
        }
        self.generation = self.generation.checked_add(1).unwrap_or(1);
        if self.members.is_empty() {
            (self.protocol_name, self.leader) = (None, None);
            self.set_state(cx, State::Empty);
            let record = records::group(self, &SmallMap::new());
            cx.outbox.append(Vec::from([record]), OnDurable::Nothing);
            return;
        }
        self.protocol_name = Some(self.select_protocol());
        self.set_state(cx, State::CompletingRebalance);
        for id in self.members.keys().cloned().collect::<Vec<_>>() {
            let response = self.join_response(&id);
            self.respond_to_join(cx, &id, response);
        }
        for member in self.members.values_mut() {
            (member.is_new, member.synced) = (false, false);
        }
        self.sync_deadline = Some(cx.wake_in(self.rebalance_timeout_ms()));
    }

    fn elect_joined_leader(&mut self) -> bool {
        let joined = |member: &Member| member.awaiting_join.is_some();
        let leader = self.leader.as_ref().and_then(|leader| self.members.get(leader));
        if leader.is_some_and(joined) {
            return true;
        }
        let elected = self.members.iter().find(|(_, member)| joined(member));
        let Some((id, _)) = elected else { return false };
        self.leader = Some(id.clone());
        true
    }
}
