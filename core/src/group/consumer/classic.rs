//! Members of the classic protocol in a consumer group, while the clients of a group are upgraded
//! or downgraded one by one.
//!
//! | classic request | in a consumer group |
//! |---|---|
//! | JoinGroup | like a full heartbeat; the response has no leader |
//! | SyncGroup | returns the member's assignment |
//! | Heartbeat | returns REBALANCE_IN_PROGRESS if the member must rejoin |
//! | LeaveGroup | the member leaves |
//!
//! A classic group becomes a consumer group when the first member of the consumer protocol joins,
//! and reverts when the last one leaves. Members keep their partitions throughout.

use super::draft::{Env, GroupError};
use super::{
    Classic, ConsumerGroup, Current, Draft, Member, MemberState, Partition, Partitions,
    Subscription,
};
use crate::group::state::Group;
use crate::group::{Caller, Topics, state};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use weir_protocol::error::ErrorCode;
use weir_protocol::small::SmallMap;
use weir_protocol::types::Time;
use weir_protocol::wire::consumer_protocol::{
    ConsumerProtocolAssignment, ConsumerProtocolSubscription, TopicPartition, decode, encode,
};
use weir_protocol::wire::group::{
    HeartbeatRequest, JoinGroupRequest, JoinGroupResponse, MemberIdentity, SyncGroupRequest,
    SyncGroupResponse,
};

const CONSUMER: &str = "consumer";

impl Draft<'_> {
    /// Handles JoinGroup: a first join, or a rejoin after REBALANCE_IN_PROGRESS.
    pub fn join_classic(
        &mut self,
        env: &Env<'_, impl Topics>,
        caller: &Caller,
        id: &str,
        request: &JoinGroupRequest,
    ) -> Result<JoinGroupResponse, ErrorCode> {
        let inconsistent = ErrorCode::INCONSISTENT_GROUP_PROTOCOL;
        let mut names = request.protocols.iter().map(|it| it.name.as_str());
        if request.protocol_type != CONSUMER || !names.any(|name| self.group().supports(name)) {
            return Err(inconsistent);
        }
        let first = request.protocols.first().ok_or(inconsistent)?;
        let declared: ConsumerProtocolSubscription =
            decode(first.metadata.clone()).map_err(|_| inconsistent)?;
        let instance_id = request.group_instance_id.as_deref();
        let known = instance_id.and_then(|instance_id| self.group().static_member(instance_id));
        match known.map(|(old_id, _)| old_id.clone()).filter(|old_id| old_id != id) {
            // A restarted process has no member id yet.
            Some(old_id) if request.member_id.is_empty() => self.rename(&old_id, id),
            Some(_) => return Err(ErrorCode::FENCED_INSTANCE_ID),
            None => {}
        }
        let reported = by_id(&declared.owned_partitions, env.topics);
        let protocols = request.protocols.iter();
        let protocols =
            protocols.map(|it| (it.name.clone(), Bytes::copy_from_slice(&it.metadata))).collect();
        let declared = Subscription {
            instance_id: request.group_instance_id.clone(),
            rack_id: declared.rack_id,
            client_id: caller.client_id.clone(),
            client_host: caller.client_host.clone(),
            topics: declared.topics.into_iter().collect(),
            rebalance_timeout_ms: request.rebalance_timeout_ms,
            classic: Some(Classic { session_timeout_ms: request.session_timeout_ms, protocols }),
            ..Subscription::default()
        };
        self.subscribe(env, id, declared, Some(&reported));
        let current = self.group().members.get(id).map(|member| member.current.epoch);
        Ok(JoinGroupResponse {
            generation_id: current.unwrap_or_default(),
            protocol_type: Some(CONSUMER.into()),
            protocol_name: Some(first.name.clone()),
            member_id: id.into(),
            ..JoinGroupResponse::default()
        })
    }
}

impl ConsumerGroup {
    /// Whether all members of the classic protocol support an assignor, for a downgrade.
    fn supports(&self, protocol: &str) -> bool {
        let mut classics = self.members.values().filter_map(|it| it.subscription.classic.as_ref());
        classics.all(|classic| classic.protocols.iter().any(|(name, _)| name == protocol))
    }

    /// Whether all members but these use the classic protocol.
    pub fn is_classic_without(&self, removed: &[String]) -> bool {
        let mut left = self.members.iter().filter(|(id, _)| !removed.contains(id)).peekable();
        left.peek().is_some() && left.all(|(_, member)| member.subscription.classic.is_some())
    }

    fn classic_member(
        &self,
        id: &str,
        instance_id: Option<&str>,
        generation: i32,
    ) -> Result<&Member, ErrorCode> {
        if let Some(instance_id) = instance_id {
            let (known, _) = self.static_member(instance_id).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
            if known != id {
                return Err(ErrorCode::FENCED_INSTANCE_ID);
            }
        }
        let member = self.members.get(id).filter(|it| it.subscription.classic.is_some());
        let member = member.ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
        match member.current.epoch == generation {
            true => Ok(member),
            false => Err(ErrorCode::ILLEGAL_GENERATION),
        }
    }

    /// A heartbeat of the classic protocol.
    pub fn classic_heartbeat(&mut self, now: Time, request: &HeartbeatRequest) -> ErrorCode {
        let (id, instance_id) = (&request.member_id, request.group_instance_id.as_deref());
        let member = match self.classic_member(id, instance_id, request.generation_id) {
            Ok(member) => member,
            Err(code) => return code,
        };
        let has_to_join = match member.current.state {
            _ if member.current.epoch < self.epoch => true,
            MemberState::Stable => false,
            MemberState::Unrevoked => true,
            MemberState::Unreleased => !self.waits_for_others(id, &member.current),
        };
        let Some(member) = self.members.get_mut(id) else { return ErrorCode::UNKNOWN_MEMBER_ID };
        member.renew_classic_session(now);
        match has_to_join {
            true => {
                let timeout_ms = member.subscription.rebalance_timeout_ms;
                member.revokes.get_or_insert(now.plus_timeout(timeout_ms));
                ErrorCode::REBALANCE_IN_PROGRESS
            }
            false => ErrorCode::NONE,
        }
    }

    /// Whether another member still has partitions of this one's target assignment.
    fn waits_for_others(&self, id: &str, current: &Current) -> bool {
        let missing = self.targets.get(id).into_iter().flatten();
        let mut missing = missing.filter(|it| !current.assigned.contains_key(it));
        missing.any(|partition| {
            let mut others = self.members.iter().filter(|(other, _)| *other != id);
            others.any(|(_, member)| member.current.owned().any(|it| it == partition))
        })
    }

    /// Handles SyncGroup.
    pub fn classic_sync(
        &mut self,
        now: Time,
        request: &SyncGroupRequest,
        topics: &impl Topics,
    ) -> Result<SyncGroupResponse, ErrorCode> {
        let (id, instance_id) = (&request.member_id, request.group_instance_id.as_deref());
        let member = self.classic_member(id, instance_id, request.generation_id)?;
        let protocol = member.subscription.classic.as_ref().and_then(|it| it.protocols.first());
        let (name, metadata) = protocol.ok_or(ErrorCode::INCONSISTENT_GROUP_PROTOCOL)?;
        let is_other = |requested: &Option<String>, known: &str| {
            requested.as_ref().is_some_and(|requested| requested != known)
        };
        if is_other(&request.protocol_type, CONSUMER) || is_other(&request.protocol_name, name) {
            return Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
        }
        if self.epoch > member.current.epoch && member.current.state != MemberState::Unrevoked {
            return Err(ErrorCode::REBALANCE_IN_PROGRESS);
        }
        let assignment = assignment(member.current.assigned.keys(), metadata, topics);
        if let Some(member) = self.members.get_mut(id) {
            member.renew_classic_session(now);
            member.revokes = None;
        }
        Ok(SyncGroupResponse {
            protocol_type: request.protocol_type.clone(),
            protocol_name: request.protocol_name.clone(),
            assignment,
            ..SyncGroupResponse::default()
        })
    }

    /// The member ids that a LeaveGroup request refers to. Admin tools identify static members by
    /// instance id only.
    pub fn classic_leavers(&self, members: &[MemberIdentity]) -> Vec<Result<String, ErrorCode>> {
        let find = |identity: &MemberIdentity| match &identity.group_instance_id {
            Some(instance_id) => match self.static_member(instance_id) {
                None => Err(ErrorCode::UNKNOWN_MEMBER_ID),
                Some((id, _)) if identity.member_id.is_empty() || *id == identity.member_id => {
                    Ok(id.clone())
                }
                Some(_) => Err(ErrorCode::FENCED_INSTANCE_ID),
            },
            None if self.members.contains_key(&identity.member_id) => {
                Ok(identity.member_id.clone())
            }
            None => Err(ErrorCode::UNKNOWN_MEMBER_ID),
        };
        members.iter().map(find).collect()
    }

    /// Converts a classic group with members. They keep the leader's last assignment.
    pub fn upgraded(group: &Group, topics: &impl Topics) -> Result<ConsumerGroup, GroupError> {
        let refused = |why: &str| {
            let why = format!(
                "Cannot upgrade classic group {} to consumer group because {why}.",
                group.id
            );
            (ErrorCode::GROUP_ID_NOT_FOUND, why)
        };
        if !group.uses_consumer_protocol() {
            return Err(refused("the group does not use the consumer embedded protocol"));
        }
        let protocol = group.protocol_name.as_deref().unwrap_or_default();
        let epoch = group.generation;
        let mut upgraded =
            ConsumerGroup { epoch, assignment_epoch: epoch, ..ConsumerGroup::default() };
        for (id, member) in &group.members {
            let protocol = match protocol {
                "" => member.protocols.first().map_or("", |(name, _)| name.as_str()),
                name => name,
            };
            let malformed = || refused("the embedded consumer protocol is malformed");
            let declared: ConsumerProtocolSubscription =
                decode(member.metadata(protocol)).map_err(|_| malformed())?;
            let assigned: ConsumerProtocolAssignment = match member.assignment.is_empty() {
                true => ConsumerProtocolAssignment::default(),
                false => decode(member.assignment.clone()).map_err(|_| malformed())?,
            };
            if assigned.user_data.is_some_and(|data| !data.is_empty()) {
                return Err(refused("an unsupported custom assignor is in use"));
            }
            let partitions = by_id(&assigned.assigned_partitions, topics);
            let classic = Classic {
                session_timeout_ms: member.session_timeout_ms,
                protocols: member.protocols.clone(),
            };
            let subscription = Subscription {
                instance_id: member.instance_id.clone(),
                rack_id: declared.rack_id,
                client_id: member.client_id.clone(),
                client_host: member.client_host.clone(),
                topics: declared.topics.into_iter().collect(),
                rebalance_timeout_ms: member.rebalance_timeout_ms,
                classic: Some(classic),
                ..Subscription::default()
            };
            let mut assigned = super::Owned::new();
            assigned.extend(partitions.iter().map(|partition| (*partition, epoch)));
            let current = Current { epoch, previous_epoch: epoch, assigned, ..Current::default() };
            let member = Member { subscription, current, ..Member::default() };
            upgraded.members.insert(id.clone(), member);
            upgraded.targets.insert(id.clone(), partitions);
        }
        Ok(upgraded)
    }

    /// Converts to a classic group, whose members must rejoin.
    pub fn downgraded(&self, id: &str) -> Group {
        let mut group = Group::new(id.into());
        // Use the members' current epoch, so that their next heartbeat gets REBALANCE_IN_PROGRESS.
        group.generation = self.assignment_epoch;
        for (id, member) in &self.members {
            let declared = &member.subscription;
            let Some(classic) = &declared.classic else { continue };
            let member = state::Member {
                instance_id: declared.instance_id.clone(),
                client_id: declared.client_id.clone(),
                client_host: declared.client_host.clone(),
                rebalance_timeout_ms: declared.rebalance_timeout_ms,
                session_timeout_ms: classic.session_timeout_ms,
                protocols: classic.protocols.clone(),
                synced: true,
                expires: member.expires,
                ..state::Member::default()
            };
            group.add_member(id.clone(), CONSUMER.into(), member);
        }
        group.state = state::State::Stable;
        group.protocol_name = Some(group.select_protocol());
        group
    }
}

impl Member {
    pub(super) fn renew_classic_session(&mut self, now: Time) {
        let session_ms = self.subscription.classic.as_ref().map(|it| it.session_timeout_ms);
        let session_ms = u64::try_from(session_ms.unwrap_or_default()).unwrap_or(0);
        self.expires = Some(now.plus_ms(session_ms));
    }
}

/// Partitions by topic id, without those of unknown topics.
fn by_id(named: &[TopicPartition], topics: &impl Topics) -> Partitions {
    let mut partitions = Partitions::new();
    for topic in named {
        if let Some(known) = topics.by_name(&topic.topic) {
            partitions.extend(topic.partitions.iter().map(|index| (known.id, *index)));
        }
    }
    partitions
}

/// An assignment in the format of the classic consumer protocol, in the version of the member's
/// metadata.
fn assignment<'a>(
    partitions: impl Iterator<Item = &'a Partition>,
    metadata: &Bytes,
    topics: &impl Topics,
) -> Bytes {
    let mut named: SmallMap<&str, Vec<i32>> = SmallMap::new();
    for (topic, index) in partitions {
        if let Some(known) = topics.by_id(*topic) {
            named.entry(known.name).or_default().push(*index);
        }
    }
    let topic =
        |(topic, partitions): (&str, Vec<i32>)| TopicPartition { topic: topic.into(), partitions };
    let assigned = ConsumerProtocolAssignment {
        assigned_partitions: named.into_iter().map(topic).collect(),
        user_data: None,
    };
    let version = metadata.first_chunk().map_or(0, |version| i16::from_be_bytes(*version));
    encode(&assigned, version.clamp(0, 3))
}
