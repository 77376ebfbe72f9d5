//! A consumer group while a request is being processed: its previous state plus pending changes.

use super::assign::{ASSIGNORS, Candidate, UNIFORM, assign};
use super::reconcile::Step;
use super::{ConsumerGroup, Current, Delta, Matched, MemberState, Partitions};
use crate::coordinator::Record;
use crate::group::{GroupConfigs, Topics, streams};
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use regex_lite::{Regex, RegexBuilder};
use weir_protocol::error::ErrorCode;
use weir_protocol::small::{SmallMap, SmallSet};
use weir_protocol::types::{Time, TopicId};

/// The largest compiled regular expression.
const REGEX_BYTES_MAX: usize = 64 << 10;

/// An error code and its message, which is Kafka's if there is one.
pub(in crate::group) type GroupError = (ErrorCode, String);

/// The environment of a request: time, topics and the group's configs.
pub(in crate::group) struct Env<'a, T> {
    pub now: Time,
    /// Milliseconds since 1970, or -1.
    pub wall_ms: i64,
    pub topics: &'a T,
    pub configs: GroupConfigs,
}

/// A copy-on-write view of a group, with the records of its changes.
#[derive(Debug)]
pub(in crate::group) struct Draft<'a> {
    pub id: &'a str,
    before: &'a ConsumerGroup,
    after: Option<ConsumerGroup>,
    records: Vec<Record>,
}

impl<'a> Draft<'a> {
    pub fn new(id: &'a str, before: &'a ConsumerGroup) -> Draft<'a> {
        Draft { id, before, after: None, records: Vec::new() }
    }

    /// The group with all changes so far.
    pub fn group(&self) -> &ConsumerGroup {
        self.after.as_ref().unwrap_or(self.before)
    }

    pub fn emit(&mut self, delta: Delta) {
        self.records.push(self.group().record(&delta, self.id));
        self.after.get_or_insert_with(|| self.before.clone()).apply(delta);
    }

    /// The changed group and its records, or `None` if nothing has changed.
    pub fn into_change(self) -> Option<(ConsumerGroup, Vec<Record>)> {
        Some((self.after?, self.records))
    }

    /// Raises the group epoch, unless the present one has no assignment yet.
    pub fn bump_epoch(&mut self, metadata_hash: i64) {
        let group = self.group();
        let epoch = match group.epoch > group.assignment_epoch {
            true => group.epoch,
            false => group.epoch.saturating_add(1),
        };
        if (epoch, metadata_hash) != (group.epoch, group.metadata_hash) {
            self.emit(Delta::Epoch(Some((epoch, metadata_hash))));
        }
    }

    /// Removes members, which have left or whose session has expired.
    pub fn remove(&mut self, members: &[String], wall_ms: i64) {
        for id in members {
            self.remove_one(id);
        }
        self.forget_regexes();
        self.bump_epoch(self.group().metadata_hash);
        if self.group().members.is_empty() {
            // The retention of offsets counts from when the last member left.
            let epoch = self.group().epoch;
            self.emit(Delta::AssignmentEpoch(Some((epoch, wall_ms.max(0)))));
        }
    }

    fn remove_one(&mut self, id: &str) {
        self.emit(Delta::Current(id.into(), None));
        self.emit(Delta::Target(id.into(), None));
        self.emit(Delta::Member(id.into(), None));
    }

    /// Gives a static member another member id.
    pub fn rename(&mut self, old_id: &str, id: &str) {
        let Some(member) = self.group().members.get(old_id).cloned() else { return };
        let target = self.group().targets.get(old_id).cloned().unwrap_or_default();
        self.remove_one(old_id);
        self.emit(Delta::Member(id.into(), Some(member.subscription)));
        self.emit(Delta::Target(id.into(), Some(target)));
        let current = Current { epoch: 0, previous_epoch: 0, ..member.current };
        self.emit(Delta::Current(id.into(), Some(current)));
    }

    /// Matches regular expressions against the topics, and raises the group epoch if subscribed
    /// topics have changed. `is_new` means that a member has changed its subscription.
    pub fn follow_topics(&mut self, env: &Env<'_, impl Topics>, is_new: bool) {
        let version = env.topics.version();
        let is_checked = self.group().checked_version == Some(version);
        if is_checked && !is_new {
            return;
        }
        self.forget_regexes();
        let members = self.group().members.values();
        let regexes = members.filter_map(|member| member.subscription.regex.clone());
        for regex in regexes.collect::<BTreeSet<String>>() {
            let known = self.group().regexes.get(&regex);
            if is_checked && known.is_some() {
                continue;
            }
            // It was valid when the member sent it.
            let Ok(compiled) = compile(&regex) else { continue };
            let names = env.topics.names().filter(|name| compiled.is_match(name));
            let names = names.filter(|name| env.topics.is_allowed(name));
            let topics: BTreeSet<String> = names.map(String::from).collect();
            if known.is_none_or(|known| known.topics != topics) {
                let version = i64::try_from(version).unwrap_or(i64::MAX);
                let matched_ms = env.wall_ms.max(0);
                self.emit(Delta::Regex(regex, Some(Matched { topics, version, matched_ms })));
            }
        }
        let hash = self.metadata_hash(env.topics);
        if is_new || hash != self.group().metadata_hash {
            self.bump_epoch(hash);
        }
    }

    fn forget_regexes(&mut self) {
        let group = self.group();
        let members = group.members.values();
        let used: SmallSet<&String> =
            members.filter_map(|member| member.subscription.regex.as_ref()).collect();
        let unused = group.regexes.keys().filter(|regex| !used.contains(regex));
        for regex in unused.cloned().collect::<Vec<_>>() {
            self.emit(Delta::Regex(regex, None));
        }
    }

    fn metadata_hash(&self, topics: &impl Topics) -> i64 {
        hash_topics(&self.group().subscribed_topics(), topics)
    }

    /// Computes the target assignment, if the group epoch has none and the assignment interval has
    /// passed.
    pub fn assign(&mut self, env: &Env<'_, impl Topics>) {
        if self.group().epoch > self.group().assignment_epoch {
            // A member that has left may have been the only one with a topic.
            self.bump_epoch(self.metadata_hash(env.topics));
        }
        let group = self.group();
        if group.epoch <= group.assignment_epoch || self.is_early(env) {
            return;
        }
        let mut topics: SmallMap<TopicId, i32> = SmallMap::new();
        let known = group.subscribed_topics().into_iter();
        for topic in known.filter_map(|name| env.topics.by_name(name)) {
            topics.insert(topic.id, topic.partitions);
        }
        let candidate = |(id, member): (&String, &super::Member)| Candidate {
            topics: group.topic_ids_of(&member.subscription, env.topics),
            target: group.targets.get(id),
        };
        let candidates: Vec<Candidate<'_>> = group.members.iter().map(candidate).collect();
        let assigned = assign(group.assignor(), &candidates, &topics);
        self.set_targets(env, assigned);
    }

    /// Whether the assignment interval since the last assignment has yet to pass.
    pub fn is_early(&self, env: &Env<'_, impl Topics>) -> bool {
        let group = self.group();
        let interval_ms = env.configs.assignment_interval_ms;
        let is_young = group.assigned_at.is_some_and(|at| env.now < at.plus_timeout(interval_ms));
        is_young && group.assignment_epoch > 0
    }

    /// Sets the target assignment for the group epoch. `assigned` is in member id order.
    pub fn set_targets(&mut self, env: &Env<'_, impl Topics>, assigned: Vec<Partitions>) {
        let group = self.group();
        let mut deltas = Vec::new();
        for (id, target) in group.members.keys().zip(assigned) {
            if *group.targets.get(id).unwrap_or(&Partitions::new()) != target {
                deltas.push(Delta::Target(id.clone(), Some(target)));
            }
        }
        deltas.push(Delta::AssignmentEpoch(Some((group.epoch, env.wall_ms.max(0)))));
        deltas.into_iter().for_each(|delta| self.emit(delta));
        if let Some(group) = &mut self.after {
            group.assigned_at = Some(env.now);
        }
    }

    /// Updates the current assignment of a member.
    pub fn reconcile(
        &mut self,
        env: &Env<'_, impl Topics>,
        id: &str,
        is_changed: bool,
        reported: Option<&Partitions>,
    ) {
        let group = self.group();
        let Some(member) = group.members.get(id) else { return };
        let topics = match &group.streams {
            Some(_) => group.targets.get(id).into_iter().flatten().map(|task| task.0).collect(),
            None => group.topic_ids_of(&member.subscription, env.topics),
        };
        let next = Step { group, id, member, topics, is_changed, reported }.next();
        if next == member.current {
            return;
        }
        // A classic member has its own timeout, for joining.
        let is_classic = member.subscription.classic.is_some();
        let revokes = (next.state == MemberState::Unrevoked && !is_classic)
            .then(|| env.now.plus_timeout(member.subscription.rebalance_timeout_ms));
        self.emit(Delta::Current(id.into(), Some(next)));
        if let Some(member) = self.after.as_mut().and_then(|group| group.members.get_mut(id)) {
            member.revokes = revokes;
        }
    }
}

/// The FNV-1a hash of the ids and partition counts of these topics, skipping missing ones.
pub(in crate::group) fn hash_topics(names: &BTreeSet<&str>, topics: &impl Topics) -> i64 {
    let mut hash = 0xcbf2_9ce4_8422_2325_u64;
    let mut add = |bytes: &[u8]| {
        for byte in bytes {
            hash = (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        }
    };
    for topic in names.iter().filter_map(|name| topics.by_name(name)) {
        add(&topic.id.0);
        add(&topic.partitions.to_be_bytes());
    }
    hash as i64
}

impl ConsumerGroup {
    /// The assignor that most members request.
    pub fn assignor(&self) -> &str {
        if self.streams.is_some() {
            return streams::ASSIGNOR;
        }
        let named = |name: &str| {
            let members = self.members.values();
            members.filter(|it| it.subscription.assignor.as_deref() == Some(name)).count()
        };
        // `max_by_key` returns the last of equal elements, which is the default.
        let most = ASSIGNORS.into_iter().rev().max_by_key(|name| named(name));
        most.filter(|name| named(name) > 0).unwrap_or(UNIFORM)
    }
}

/// Compiles a subscription pattern, which must match the entire topic name, as in Kafka.
pub(super) fn compile(regex: &str) -> Result<Regex, GroupError> {
    let compiled = RegexBuilder::new(&format!("^(?:{regex})$")).size_limit(REGEX_BYTES_MAX).build();
    compiled.map_err(|why| {
        let why = why.to_string();
        let message =
            format!("SubscribedTopicRegex `{regex}` is not a valid regular expression: {why}.");
        (ErrorCode::INVALID_REGULAR_EXPRESSION, message)
    })
}
