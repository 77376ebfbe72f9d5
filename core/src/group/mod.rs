//! The group coordinator: groups of all protocols and their committed offsets. This module
//! implements the classic protocol; [`consumer`] implements consumer groups (KIP-848), [`share`]
//! share groups (KIP-932), and [`streams`] streams groups (KIP-1071).
//!
//! [`Groups`] is a state machine without I/O. Its durable state is stored in `__consumer_offsets`
//! in Kafka's format. Members of classic groups and their sessions are held only in memory, and are
//! restored from the last assignment after a restart.
//!
//! Usage:
//!
//! - When the gateway becomes the partition's leader, a [`coordinator::Coordinator`] loads the
//!   groups through [`Machine`]. Call [`Groups::forget_deleted_topics`] before handling requests.
//! - Each request is one call. Some calls return the response. The others take a [`RequestToken`]
//!   and respond through [`Output::Respond`], which may take minutes (a join waits for other
//!   members).
//! - Call [`Groups::expire_offsets`] periodically, and [`Groups::forget_deleted_topics`] after
//!   topics are deleted. Both write tombstones, and compaction keeps the topic small.
//!
//! Source: the group coordinator of Apache Kafka 4.3, with its rules and error codes. Unlike in
//! Kafka, no record is written for a group with neither an assignment nor offsets, or for a
//! member's commit that repeats the previous one.

mod admin;
mod capacity;
mod consumer;
mod errors;
mod join;
mod offsets;
mod outbox;
mod records;
mod requests;
mod share;
mod state;
mod streams;
mod sync;
#[cfg(test)]
mod tests;
mod topics;
mod transactions;

use crate::coordinator::{self, AppendToken, Clock, Ended, Machine, Output, Record, RequestToken};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;
use consumer::Undo;
use outbox::{Context, OnDurable, Outbox};
use records::DecodedRecord;
use share::ShareGroups;
use state::{Group, join_error};
use weir_protocol::bytes::Malformed;
use weir_protocol::error::ErrorCode;
use weir_protocol::limits::Memory;
use weir_protocol::rng::Rng;
use weir_protocol::types::{Time, WallTime};
use weir_protocol::wire::AnyResponse;

pub use admin::{ALL_OPERATIONS, GROUPS_FROM, GroupView, MemberStatus};
pub use capacity::Usage;
pub use errors::{offset_fetch_error, refusal};
pub use state::State;
pub use streams::topics_of;
pub use topics::{GroupConfigs, KnownTopic, StreamsConfigs, Topics};

/// The request's API version and the client's identity.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Caller {
    pub api_version: i16,
    pub client_id: String,
    /// In Kafka's format: `/192.168.1.7`.
    pub client_host: String,
}

/// `group.initial.rebalance.delay.ms`: the time that the first member of an empty group waits for
/// others. Kafka's 3 s save rebalances when hundreds of members start together, but a gateway's
/// groups have two or three, and a user of `kcat -G` is waiting for the first record. The
/// `server.properties` shipped with Kafka until 3.x set 0 for that reason. 200 ms is enough for
/// members that one script starts, and a later member costs only one quick rebalance.
pub const INITIAL_REBALANCE_DELAY_MS: i64 = 200;
/// Kafka's `offsets.retention.minutes`. Applies to empty groups and to individual offsets.
const OFFSETS_RETENTION_MS: i64 = 7 * 24 * 3_600_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// `offsets.retention.check.interval.ms`. The check also removes empty groups without offsets.
    pub offsets_retention_check_interval_ms: u64,
    /// Determines the limits that all groups share.
    pub memory: Memory,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings { offsets_retention_check_interval_ms: 600_000, memory: Memory::default() }
    }
}

/// The groups of one partition of `__consumer_offsets`.
#[derive(Clone, Debug, Default)]
pub struct Groups {
    settings: Settings,
    rng: Rng,
    groups: BTreeMap<String, Group>,
    shares: ShareGroups,
    /// The number of committed offsets in all groups.
    offsets_count: usize,
    /// The usage of the groups in other partitions.
    other_usage: Usage,
    clock: Clock,
    /// The time of the next check for expired offsets.
    expiry_due: Time,
    outbox: Outbox,
    /// Changes of consumer groups that the log may still reject.
    undo: VecDeque<Undo>,
}

impl Groups {
    /// `seed` is used for member ids, and must differ after each restart.
    pub fn new(settings: Settings, seed: u64) -> Groups {
        Groups { settings, rng: Rng::new(seed), ..Groups::default() }
    }

    /// Removes expired offsets, and empty groups without offsets, if the check is due. `latest_ms`
    /// is the retention clock's time, and keeps a wall clock that runs ahead from expiring anything
    /// early.
    pub fn expire_offsets(&mut self, now: Time, latest_ms: i64) {
        let Some(first_ms) = self.clock.first_ms().filter(|_| now >= self.expiry_due) else {
            return;
        };
        self.expiry_due = now.plus_ms(self.settings.offsets_retention_check_interval_ms);
        let now_ms = self.wall_ms(now).min(latest_ms);
        let mut records = Vec::new();
        let mut consumers = Vec::new();
        for group in self.groups.values() {
            let expired = group.expired(now_ms, OFFSETS_RETENTION_MS, first_ms);
            if group.is_bare() && expired.len() == group.all_offsets().count() {
                match group.consumer {
                    Some(_) => consumers.push(group.id.clone()),
                    None => records.extend(group.tombstones()),
                }
            } else {
                records.extend(expired);
            }
        }
        consumers.iter().for_each(|id| self.delete_consumer_group(id, None));
        self.outbox.append_unawaited(records);
    }

    /// Removes the offsets of deleted topics, even if they were recreated under the same name.
    pub fn forget_deleted_topics(&mut self, topics: &impl Topics) {
        let orphans = self.groups.values().flat_map(|group| group.orphaned(topics));
        let mut records: Vec<Record> = orphans.collect();
        records.extend(self.orphaned_shares(topics));
        self.outbox.append_unawaited(records);
    }

    fn fire_timers(&mut self, now: Time) {
        let wall_ms = self.wall_ms(now);
        // Firing may set new timers, so the next deadline is computed below.
        self.outbox.set_wake(None);
        let members = [self.fire_consumer_timers(now), self.expire_share_members(now)];
        let mut next = members.into_iter().flatten().min();
        for group in self.groups.values_mut() {
            let wake = group.fire_timers(&mut Context { now, wall_ms, outbox: &mut self.outbox });
            next = [next, wake].into_iter().flatten().min();
        }
        self.outbox.set_wake(next);
        self.groups.retain(|_, group| !group.is_forgettable());
    }

    /// Applies a durable record, which may be part of a transaction.
    fn apply_durable(&mut self, decoded: DecodedRecord, producer_id: Option<i64>) {
        match decoded {
            DecodedRecord::Offset { key, committed: Some(committed) } if producer_id.is_some() => {
                self.apply_uncommitted(producer_id.unwrap_or_default(), key, committed);
            }
            DecodedRecord::Offset { key, committed: Some(committed) } => {
                self.supersede(&key);
                let group = self.group_or_new(&key.group);
                let old = group.set_offset(key.topic, key.partition, Some(committed));
                self.offsets_count += usize::from(old.is_none());
            }
            DecodedRecord::Offset { key, committed: None } => {
                self.supersede(&key);
                let Some(group) = self.groups.get_mut(&key.group) else { return };
                if group.set_offset(key.topic, key.partition, None).is_none() {
                    return;
                }
                self.offsets_count -= 1;
                self.remove_if_unused(&key.group);
            }
            DecodedRecord::Group { group, record: Some((value, _)) } => {
                self.group_or_new(&group).record = Some(value);
            }
            DecodedRecord::Group { group, record: None } => {
                let Some(kept) = self.groups.get_mut(&group) else { return };
                kept.record = None;
                self.remove_if_unused(&group);
            }
            DecodedRecord::ShareGroup { group, epoch } => self.shares.apply_group(&group, epoch),
            DecodedRecord::Share { key, state } => self.shares.apply_durable(key, state),
            // Consumer group records were already applied when their request was processed.
            DecodedRecord::Consumer { .. } | DecodedRecord::Unknown => {}
        }
    }

    /// The consumer or streams group with this id, if there is one.
    fn consumer_group(&self, id: &str) -> Option<&consumer::ConsumerGroup> {
        self.groups.get(id)?.consumer.as_deref()
    }

    fn group_or_new(&mut self, id: &str) -> &mut Group {
        self.groups.entry(id.into()).or_insert_with(|| Group::new(id.into()))
    }

    fn remove_if_unused(&mut self, id: &str) {
        if self.groups.get(id).is_some_and(Group::is_forgettable) {
            self.groups.remove(id);
        }
    }

    /// Calls `step` with a group, if it exists.
    fn with_group<T>(
        &mut self,
        now: Time,
        id: &str,
        step: impl FnOnce(&mut Group, &mut Context<'_>) -> T,
    ) -> Option<T> {
        let wall_ms = self.wall_ms(now);
        let group = self.groups.get_mut(id)?;
        Some(step(group, &mut Context { now, wall_ms, outbox: &mut self.outbox }))
    }

    /// Milliseconds since 1970, or -1 while the clock is not trusted.
    fn wall_ms(&self, now: Time) -> i64 {
        self.clock.wall_ms(now)
    }
}

impl Machine for Groups {
    /// A malformed record changes nothing.
    fn apply(&mut self, record: &Record, producer_id: Option<i64>) -> Result<(), Malformed> {
        let decoded = DecodedRecord::decode(record)?;
        match &decoded {
            DecodedRecord::Group { group, record: Some((_, value)) } => {
                self.group_or_new(group).restore(value.clone());
            }
            // Its members may have moved to a consumer group.
            DecodedRecord::Group { group, record: None } => {
                self.groups.entry(group.clone()).and_modify(|group| drop(group.forget_classic()));
            }
            DecodedRecord::Consumer { group, delta } => {
                self.load_consumer_group(group, delta, record)
            }
            _ => {}
        }
        self.apply_durable(decoded, producer_id);
        Ok(())
    }

    fn end_transaction(&mut self, ended: Ended) {
        self.complete_transaction(ended);
    }

    /// Starts the sessions of all restored members, in their stored generation.
    fn loaded(&mut self, now: Time) {
        let wall_ms = self.wall_ms(now);
        let mut cx = Context { now, wall_ms, outbox: &mut self.outbox };
        self.expiry_due = now.plus_ms(self.settings.offsets_retention_check_interval_ms);
        for group in self.groups.values_mut() {
            group.members.values_mut().for_each(|member| member.renew_session(&mut cx));
            group.measure();
        }
        self.start_sessions(now);
        self.downgrade_all(now);
    }

    /// Sets the wall clock. While it is `None` (not trusted), commits have no timestamp and nothing
    /// expires.
    fn set_wall_clock(&mut self, now: Time, wall: Option<WallTime>) {
        self.clock.set(now, wall);
    }

    fn resign(mut self, now: Time) -> Vec<(RequestToken, AnyResponse)> {
        let (code, wall_ms) = (ErrorCode::NOT_COORDINATOR, self.wall_ms(now));
        let mut cx = Context { now, wall_ms, outbox: &mut self.outbox };
        for group in self.groups.values() {
            group.members.iter().for_each(|(id, member)| member.fail_waiting(&mut cx, id, code));
        }
        let (mut responses, waiting) = self.outbox.resign();
        // Waiting members of the classic protocol were answered above.
        let replies = waiting.into_iter().flat_map(|on_durable| match on_durable {
            OnDurable::Respond { reply_to, response } => Vec::from([(reply_to, response)]),
            OnDurable::Consumers { replies, .. } => replies,
            OnDurable::Nothing | OnDurable::Assign { .. } | OnDurable::Rejoin { .. } => Vec::new(),
        });
        responses.extend(replies.map(|(reply_to, mut response)| {
            outbox::fail(&mut response, code);
            (reply_to, response)
        }));
        responses
    }

    /// Fires the timers that are due, and returns the next output.
    fn poll(&mut self, now: Time) -> Option<Output> {
        if self.outbox.wake().is_some_and(|wake| wake <= now) {
            self.fire_timers(now);
        }
        self.forget_undo();
        self.outbox.poll()
    }

    fn deadline(&self) -> Option<Time> {
        self.outbox.wake()
    }

    fn durable(&mut self, now: Time, token: AppendToken) {
        let batch = self.outbox.take_oldest(token);
        let producer_id = batch.producer.map(|producer| producer.producer_id);
        for record in &batch.records {
            self.apply_durable(
                DecodedRecord::decode(record).expect("our own records are well-formed"),
                producer_id,
            );
        }
        match batch.on_durable {
            OnDurable::Nothing => {}
            OnDurable::Respond { reply_to, response } => self.outbox.respond(reply_to, response),
            OnDurable::Consumers { group, replies } => {
                for (reply_to, response) in replies {
                    self.outbox.respond(reply_to, response);
                }
                self.remove_if_unused(&group);
            }
            OnDurable::Assign { group, generation, assignments } => {
                self.with_group(now, &group, |group, cx| {
                    if group.state == State::CompletingRebalance && group.generation == generation {
                        group.assigned(cx, assignments);
                    }
                });
            }
            OnDurable::Rejoin { group, generation, member, reply_to, leader } => {
                self.with_group(now, &group, |group, cx| {
                    if group.generation == generation {
                        group.on_static_durable(cx, &member, reply_to, leader.unwrap_or_default());
                    }
                });
            }
        }
    }

    /// Sends the error `code` to the clients that wait for a rejected batch.
    fn refused(&mut self, now: Time, token: AppendToken, code: ErrorCode) {
        let Some(batch) = self.outbox.remove(token) else { return };
        let code = coordinator::append_error_code(code);
        match batch.on_durable {
            OnDurable::Nothing => {}
            OnDurable::Respond { reply_to, mut response } => {
                outbox::fail(&mut response, code);
                self.outbox.respond(reply_to, response);
            }
            OnDurable::Consumers { replies, .. } => {
                self.undo(now, token, code);
                self.fail_all(replies, code);
            }
            OnDurable::Assign { group, generation, .. } => {
                self.with_group(now, &group, |group, cx| {
                    if group.state == State::CompletingRebalance && group.generation == generation {
                        group.on_assignment_rejected(cx, code);
                    }
                });
            }
            OnDurable::Rejoin { group, member, reply_to, .. } => {
                self.with_group(now, &group, |group, cx| {
                    let waiting = group.members.get(&member).map(|m| m.awaiting_join);
                    if waiting == Some(Some(reply_to)) {
                        group.respond_to_join(cx, &member, join_error("", code));
                    }
                });
            }
        }
    }
}
