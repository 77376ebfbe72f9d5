//! Consumer groups (KIP-848): members only send heartbeats, and the coordinator assigns partitions.
//!
//! | epoch | of | increases when |
//! |---|---|---|
//! | group epoch | the group | members, subscriptions or topics change |
//! | assignment epoch | the target assignment | it was computed for the group epoch |
//! | member epoch | a member | it has revoked partitions as required, and gets the others |
//!
//! A member keeps the partitions that are in both assignments and revokes the rest. Only then do
//! the new owners receive them, so no member pauses for a rebalance.
//!
//! A heartbeat is processed on a [`Draft`] of the group. Each change is a [`Delta`]: a record of
//! `__consumer_offsets`, which takes effect only through [`ConsumerGroup::apply`], both live and
//! during loading. The next request sees the change immediately, and responses are sent once the
//! records are durable. A heartbeat that changes nothing writes nothing.
//!
//! Source: the group coordinator of Apache Kafka 4.3.1, with its rules, error codes and record
//! format. Differences:
//!
//! - Regular expressions are matched immediately, using the syntax of `regex-lite`, which has no
//!   Unicode classes.
//! - A static member may rejoin if it missed the response; Kafka rejects that.
//! - The assignment is computed immediately (`consumer.assignment.interval.ms` is 0), so that a
//!   second consumer need not wait for its next heartbeat.

mod admin;
mod assign;
mod classic;
mod draft;
mod heartbeat;
mod migration;
mod offsets;
mod reconcile;
mod records;
mod requests;

use super::Topics;
use super::streams::{Process, Streams};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use weir_protocol::small::SmallMap;
use weir_protocol::types::{Time, TopicId};

pub(super) use admin::{UNAUTHORIZED_TOPICS, named, not_found};
pub(super) use draft::{Draft, Env, GroupError, hash_topics};
pub(super) use heartbeat::{topic_partitions, unknown_member};
pub(super) use offsets::Commit;
pub(super) use records::{Delta, assignment_epoch_value, by_topic, decoded, encoded, owned};
pub(super) use requests::{Change, Undo};

/// A topic id and a partition index.
pub(super) type Partition = (TopicId, i32);

pub(super) type Partitions = BTreeSet<Partition>;

/// The partitions of a member, with the member epoch in which each was assigned.
pub(super) type Owned = BTreeMap<Partition, i32>;

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct ConsumerGroup {
    /// 0 before the first member.
    pub epoch: i32,
    /// The hash of the subscribed topics when the epoch began.
    pub metadata_hash: i64,
    pub assignment_epoch: i32,
    /// The time of the last assignment, or when the last member left: milliseconds since 1970, or
    /// 0.
    pub assigned_ms: i64,
    pub members: SmallMap<String, Member>,
    /// The target assignment.
    pub targets: SmallMap<String, Partitions>,
    /// The topics that each regular expression matches.
    pub regexes: SmallMap<String, Matched>,
    /// Set for a streams group, whose members have tasks instead of partitions.
    pub streams: Option<Box<Streams>>,
    /// The metadata version for which the topics were last checked. In memory only.
    pub checked_version: Option<u64>,
    /// The time at which this gateway computed the assignment. In memory only.
    pub assigned_at: Option<Time>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Member {
    pub subscription: Subscription,
    pub current: Current,
    /// The end of its session. In memory only, like `revokes`.
    pub expires: Option<Time>,
    /// The deadline for revoking partitions or, with the classic protocol, for joining or syncing.
    pub revokes: Option<Time>,
}

/// A member's subscription and metadata.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Subscription {
    pub instance_id: Option<String>,
    pub rack_id: Option<String>,
    pub client_id: String,
    pub client_host: String,
    pub topics: BTreeSet<String>,
    pub regex: Option<String>,
    pub rebalance_timeout_ms: i32,
    pub assignor: Option<String>,
    /// For a member that uses the classic protocol.
    pub classic: Option<Classic>,
    /// For a member of a streams group.
    pub process: Option<Box<Process>>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Classic {
    pub session_timeout_ms: i32,
    /// Protocol names and subscriptions, in order of preference.
    pub protocols: Vec<(String, Bytes)>,
}

/// The current assignment of a member.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Current {
    pub epoch: i32,
    /// The epoch that a member sends if it missed the last response.
    pub previous_epoch: i32,
    pub state: MemberState,
    pub assigned: Owned,
    /// The partitions that the member must revoke.
    pub revoking: Owned,
}

/// | state | event | next state |
/// |---|---|---|
/// | Stable | the new assignment lacks some of its partitions | Unrevoked |
/// | Stable | another member still has some of its new partitions | Unreleased |
/// | Unrevoked | it has revoked them | Stable or Unreleased |
/// | Unreleased | the other members have revoked them | Stable |
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum MemberState {
    #[default]
    Stable = 0,
    Unrevoked = 1,
    Unreleased = 2,
}

impl MemberState {
    pub fn from_code(code: i8) -> Option<MemberState> {
        let states = [MemberState::Stable, MemberState::Unrevoked, MemberState::Unreleased];
        states.into_iter().find(|state| *state as i8 == code)
    }
}

/// The topics that a regular expression matches.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Matched {
    pub topics: BTreeSet<String>,
    /// The metadata version for which it was matched.
    pub version: i64,
    pub matched_ms: i64,
}

/// Special member epochs (KIP-848), also used by share and streams groups: join, leave, and leave
/// temporarily as a static member that is restarting.
pub(super) const JOIN_EPOCH: i32 = 0;
pub(super) const LEAVE_EPOCH: i32 = -1;
pub(super) const STATIC_LEAVE_EPOCH: i32 = -2;

impl ConsumerGroup {
    /// Kafka's name of the group's state.
    pub fn state(&self) -> &'static str {
        let is_settled = |member: &Member| {
            let current = &member.current;
            current.state == MemberState::Stable && current.epoch == self.assignment_epoch
        };
        match () {
            () if self.members.is_empty() => "Empty",
            () if self.streams.is_some() && !self.is_ready() => "NotReady",
            () if self.epoch > self.assignment_epoch => "Assigning",
            () if !self.members.values().all(is_settled) => "Reconciling",
            () => "Stable",
        }
    }

    /// The member with an instance id, and its member id.
    pub fn static_member(&self, instance_id: &str) -> Option<(&String, &Member)> {
        let is = |member: &Member| member.subscription.instance_id.as_deref() == Some(instance_id);
        self.members.iter().find(|(_, member)| is(member))
    }

    /// The topics that a member is subscribed to, whether they exist or not.
    pub fn topics_of<'a>(
        &'a self,
        subscription: &'a Subscription,
    ) -> impl Iterator<Item = &'a str> {
        let regex = subscription.regex.as_ref().and_then(|regex| self.regexes.get(regex));
        let matched = regex.into_iter().flat_map(|matched| &matched.topics);
        subscription.topics.iter().chain(matched).map(String::as_str)
    }

    /// The topics that any member is subscribed to.
    pub fn subscribed_topics(&self) -> BTreeSet<&str> {
        let members = self.members.values();
        match &self.streams {
            Some(streams) if !self.members.is_empty() => streams.source_topics().collect(),
            _ => members.flat_map(|member| self.topics_of(&member.subscription)).collect(),
        }
    }

    /// The ids of the existing topics that a member is subscribed to.
    fn topic_ids_of(&self, subscription: &Subscription, topics: &impl Topics) -> BTreeSet<TopicId> {
        let ids = self.topics_of(subscription).filter_map(|name| Some(topics.by_name(name)?.id));
        ids.collect()
    }

    /// The earliest timeout of any member.
    pub fn deadline(&self) -> Option<Time> {
        let members = self.members.values();
        members.flat_map(|member| member.expires.into_iter().chain(member.revokes)).min()
    }

    /// The group's approximate size in memory.
    pub fn bytes(&self) -> usize {
        let members = self.members.iter().map(|(id, member)| id.len() + member.bytes());
        let regexes = self.regexes.iter().map(|(regex, matched)| {
            regex.len() + matched.topics.iter().map(|topic| topic.len() + 32).sum::<usize>()
        });
        let topology = self.streams.as_ref().map_or(0, |streams| streams.bytes);
        members.sum::<usize>() + regexes.sum::<usize>() + topology
    }
}

impl Member {
    fn bytes(&self) -> usize {
        let subscription = &self.subscription;
        let texts = [
            &subscription.instance_id,
            &subscription.rack_id,
            &subscription.regex,
            &subscription.assignor,
        ];
        let texts = texts.into_iter().flatten().map(String::len).sum::<usize>();
        let topics = subscription.topics.iter().map(|topic| topic.len() + 32).sum::<usize>();
        let protocols = subscription.classic.iter().flat_map(|classic| &classic.protocols);
        let protocols = protocols.map(|(name, metadata)| name.len() + metadata.len());
        let process = subscription.process.as_ref().map_or(0, |process| process.bytes());
        let others = protocols.sum::<usize>() + process;
        size_of::<Member>() + subscription.client_id.len() + texts + topics + others
    }
}
