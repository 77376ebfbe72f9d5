//! Enforces the limits that all groups on a gateway share.
//!
//! Kafka has no such limits, and therefore no error codes for them. Clients silently retry
//! COORDINATOR_NOT_AVAILABLE forever, so a rejected member gets GROUP_MAX_SIZE_REACHED and a
//! rejected commit gets INVALID_COMMIT_OFFSET_SIZE, both of which clients report.
//!
//! Committed offsets are never evicted to free memory, because their consumer would skip or repeat
//! records.

use super::Groups;
use super::consumer::GroupError;
use super::offsets::Committed;
use super::state::Group;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use weir_protocol::error::ErrorCode;
use weir_protocol::limit_reached;
use weir_protocol::limits::{GROUP_MEMBER_BYTES_MAX, GROUP_MEMBERS_MAX, GROUP_OFFSETS_MAX};

/// Memory for one committed offset without its metadata, including spare capacity in its map.
const OFFSET_BYTES: usize = 130;

/// Memory for a group's first offset in a topic: the topic's name and that map.
const TOPIC_BYTES: usize = 800;

/// The usage of the limits that all groups on a gateway share.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    pub groups: usize,
    pub members_bytes: usize,
    pub offsets: usize,
    pub offsets_bytes: usize,
}

impl core::ops::Add for Usage {
    type Output = Usage;

    fn add(self, other: Usage) -> Usage {
        Usage {
            groups: self.groups + other.groups,
            members_bytes: self.members_bytes + other.members_bytes,
            offsets: self.offsets + other.offsets,
            offsets_bytes: self.offsets_bytes + other.offsets_bytes,
        }
    }
}

/// The capacity that is left for the offsets of one commit.
pub(super) struct OffsetsBudget {
    count: usize,
    bytes: usize,
    bytes_max: usize,
}

impl Groups {
    /// The usage of this partition's groups.
    pub fn usage(&self) -> Usage {
        let mut usage = Usage {
            groups: self.groups.len() + self.shares.len(),
            members_bytes: self.shares.members_bytes(),
            offsets: self.offsets_count(),
            offsets_bytes: 0,
        };
        for group in self.groups.values() {
            // A classic group's assignments are counted only in the size of its record.
            let record_bytes = group.record.as_ref().map_or(0, |record| record.len());
            usage.members_bytes += id_bytes(&group.id) + group.members_bytes.max(record_bytes);
            usage.offsets_bytes += group.offsets_bytes;
        }
        usage
    }

    /// Sets the usage of the groups in other partitions, which share the limits.
    pub fn set_other_usage(&mut self, usage: Usage) {
        self.other_usage = usage;
    }

    /// Deletes groups with neither members nor offsets when the group limit is near. They would
    /// otherwise stay until the next check for expired offsets, which needs a trusted clock.
    pub fn delete_unused_groups(&mut self) {
        let is_near = self.groups_count() >= self.settings.memory.groups() / 10 * 9;
        // A batch in flight may give a group its first offset.
        if !is_near || self.outbox.in_flight().next().is_some() {
            return;
        }
        let (mut records, mut consumers) = (Vec::new(), Vec::new());
        for group in self.groups.values().filter(|it| it.is_bare() && it.offsets.is_empty()) {
            match group.consumer {
                Some(_) => consumers.push(group.id.clone()),
                None => records.extend(group.tombstones()),
            }
        }
        consumers.iter().for_each(|id| self.delete_consumer_group(id, None));
        self.outbox.append_unawaited(records);
    }

    /// Checks that this gateway may have another group.
    pub(super) fn check_new_group(&self, id: &str) -> Result<(), GroupError> {
        let max = self.settings.memory.groups();
        if self.groups_count() < with_reserve(max, id) {
            return self.check_members_bytes(id, id_bytes(id));
        }
        limit_reached!(
            "group {id:.100} is rejected: this gateway has reached its limit of {max} groups. \
             Delete unused groups with `weir group delete`, and give each consumer a fixed group \
             id"
        );
        let why = format!("This gateway has reached its limit of {max} groups.");
        Err((ErrorCode::GROUP_MAX_SIZE_REACHED, why))
    }

    /// Checks that a group's members may use `more` additional bytes.
    pub(super) fn check_members_bytes(&self, id: &str, more: usize) -> Result<(), GroupError> {
        let max = self.settings.memory.members_bytes();
        let held = self.usage().members_bytes + self.other_usage.members_bytes;
        if more == 0 || held + more <= with_reserve(max, id) {
            return Ok(());
        }
        let mib = max >> 20;
        limit_reached!(
            "a member of group {id:.100} is rejected: group members have reached their limit of \
             {mib} MiB of memory. Stop unused consumers, or give the gateway more memory"
        );
        let why = format!("This gateway has reached its limit of {mib} MiB for group members.");
        Err((ErrorCode::GROUP_MAX_SIZE_REACHED, why))
    }

    pub(super) fn offsets_budget(&self, id: &str) -> OffsetsBudget {
        let (used, bytes_max) =
            (self.usage() + self.other_usage, self.settings.memory.offsets_bytes());
        OffsetsBudget {
            count: with_reserve(GROUP_OFFSETS_MAX, id).saturating_sub(used.offsets),
            bytes: with_reserve(bytes_max, id).saturating_sub(used.offsets_bytes),
            bytes_max,
        }
    }

    /// Whether a share group may have state for one more partition.
    pub(super) fn can_add_share_state(&self) -> bool {
        let fits = self.offsets_count() + self.other_usage.offsets < GROUP_OFFSETS_MAX;
        if !fits {
            limit_reached!(
                "a share group cannot read another partition: this gateway has reached its limit \
                 of {GROUP_OFFSETS_MAX} committed offsets. Delete unused groups"
            );
        }
        fits
    }

    fn groups_count(&self) -> usize {
        self.groups.len() + self.shares.len() + self.other_usage.groups
    }
}

impl OffsetsBudget {
    /// Reserves capacity for an offset, and returns whether it fits. An offset that replaces `old`
    /// without larger metadata always fits. `is_new_topic` marks the group's first offset in a
    /// topic.
    pub fn reserve(
        &mut self,
        id: &str,
        old: Option<&Committed>,
        new: &Committed,
        is_new_topic: bool,
    ) -> bool {
        let count = usize::from(old.is_none());
        let bytes = new.bytes().saturating_sub(old.map_or(0, Committed::bytes));
        let bytes = bytes + if is_new_topic { TOPIC_BYTES } else { 0 };
        if count > self.count || bytes > self.bytes {
            limit_reached!(
                "an offset commit by group {id:.100} is rejected: this gateway has reached its \
                 limit of {GROUP_OFFSETS_MAX} committed offsets or {} MiB of memory for them. \
                 Delete unused groups with `weir group delete`",
                self.bytes_max >> 20
            );
            return false;
        }
        (self.count, self.bytes) = (self.count - count, self.bytes - bytes);
        true
    }
}

impl Committed {
    /// The memory that this offset counts for. Metadata is rounded up, so that a position that
    /// gains a digit needs no more capacity.
    pub(super) fn bytes(&self) -> usize {
        OFFSET_BYTES + self.metadata.len().next_multiple_of(64)
    }
}

impl Group {
    /// Stores or deletes a committed offset, and returns the previous one.
    pub(super) fn set_offset(
        &mut self,
        topic: String,
        partition: i32,
        new: Option<Committed>,
    ) -> Option<Committed> {
        self.offsets_bytes += new.as_ref().map_or(0, Committed::bytes);
        let topics_before = self.offsets.len();
        let old = match new {
            Some(new) => self.offsets.entry(topic).or_default().insert(partition, new),
            None => {
                let partitions = self.offsets.get_mut(&topic)?;
                let old = partitions.remove(&partition);
                if partitions.is_empty() {
                    self.offsets.remove(&topic);
                }
                old
            }
        };
        self.offsets_bytes += self.offsets.len() * TOPIC_BYTES;
        self.offsets_bytes -=
            topics_before * TOPIC_BYTES + old.as_ref().map_or(0, Committed::bytes);
        old
    }

    /// Whether the group has no members, pending members or open transactions.
    pub(super) fn is_bare(&self) -> bool {
        self.is_empty() && self.pending.is_empty() && self.uncommitted.is_empty()
    }
}

/// Checks the size of a member's subscription and metadata.
pub(super) fn check_member_bytes(bytes: usize) -> Result<(), GroupError> {
    if bytes <= GROUP_MEMBER_BYTES_MAX {
        return Ok(());
    }
    limit_reached!(
        "a group member is rejected: its subscription and metadata total {bytes} bytes, and the \
         limit is {GROUP_MEMBER_BYTES_MAX}. Subscribe to fewer topics"
    );
    Err((ErrorCode::INVALID_REQUEST, "The member's metadata is too large.".into()))
}

/// Logs that a group has reached its member limit.
pub(super) fn log_full_group(id: &str, max: usize) {
    limit_reached!("group {id:.100} has reached its limit of {max} members and rejects new ones");
}

/// Logs that a `kind` of group has reached the member limit, and returns the error.
pub(super) fn full_group(kind: &str, id: &str) -> GroupError {
    log_full_group(id, GROUP_MEMBERS_MAX);
    let why = format!(
        "The {kind} group has reached its maximum capacity of {GROUP_MEMBERS_MAX} members."
    );
    (ErrorCode::GROUP_MAX_SIZE_REACHED, why)
}

/// Logs that the members and assignments of a group do not fit into one record batch.
pub(super) fn log_large_group(id: &str) {
    limit_reached!(
        "group {id:.100} cannot rebalance: its members and assignments exceed the limit of {} \
         bytes. Split it into several groups",
        weir_protocol::limits::GROUP_RECORD_BYTES_MAX
    );
}

/// A group's id is stored twice.
fn id_bytes(id: &str) -> usize {
    2 * id.len()
}

/// The gateway's own groups may exceed a limit a little, so that abandoned consumer groups stop
/// neither shared subscriptions nor downlinks.
fn with_reserve(limit: usize, id: &str) -> usize {
    match id {
        _ if id.starts_with("weir.") => limit + limit / 5,
        _ if id.starts_with("$share/") => limit + limit / 10,
        _ => limit,
    }
}
