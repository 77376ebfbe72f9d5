//! Share groups (KIP-932): members read the same partitions together, record by record.
//!
//! | state | where | after a restart |
//! |---|---|---|
//! | members and their assignments | here, in memory | members rejoin |
//! | the group, once it has read a record | here, as a record | kept |
//! | the group's state in each partition | here, as records of `__consumer_offsets` | kept |
//! | acquired records | on the partition's leader ([`crate::share`]) | available again |
//!
//! The leader of a partition reads the group's state with ReadShareGroupState, and writes it with
//! WriteShareGroupState when members have acknowledged records. Heartbeats write nothing.
//!
//! Source: the group coordinator and the share coordinator of Apache Kafka 4.3. Unlike in Kafka,
//! members are not stored: they have no partitions to hand over, so a single heartbeat is enough to
//! rejoin after a restart.

mod admin;
mod heartbeat;
mod offsets;
mod state;

pub(super) use state::{unread, unwritten};

use super::Groups;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use weir_protocol::small::SmallMap;
use weir_protocol::types::{Time, TopicId};
use weir_protocol::wire::consumer_offsets::ShareStateValue;

/// Kafka's only assignor of share groups.
pub(super) const ASSIGNOR: &str = "simple";

/// The protocol type of share groups in ListGroups.
pub(super) const PROTOCOL_TYPE: &str = "share";

type Partition = (TopicId, i32);

#[derive(Clone, Debug, Default)]
pub(super) struct ShareGroups {
    by_id: BTreeMap<String, ShareGroup>,
    /// The number of partition states in all groups.
    states_count: usize,
    batches_count: usize,
}

#[derive(Clone, Debug, Default)]
pub(super) struct ShareGroup {
    /// Raised when the assignment changes.
    pub epoch: i32,
    pub members: SmallMap<String, Member>,
    /// Whether the group has a record, which it does from its first state until it is deleted.
    pub is_stored: bool,
    /// The durable states.
    pub states: BTreeMap<Partition, ShareStateValue>,
    /// The newest leader epoch that has read each partition's state: earlier leaders are fenced.
    readers: BTreeMap<Partition, i32>,
    /// The metadata version of the assignment.
    checked_version: Option<u64>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Member {
    pub rack_id: Option<String>,
    pub client_id: String,
    pub client_host: String,
    pub topics: BTreeSet<String>,
    /// The member's current epoch, and the previous one in case it missed the last response.
    pub epoch: i32,
    pub previous_epoch: i32,
    pub assigned: BTreeSet<Partition>,
    pub expires: Time,
}

impl Groups {
    /// The number of offsets of all groups, of all protocols.
    pub(super) fn offsets_count(&self) -> usize {
        self.offsets_count + self.shares.states_count
    }
}

impl ShareGroups {
    pub fn get(&self, id: &str) -> Option<&ShareGroup> {
        self.by_id.get(id)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&String, &ShareGroup)> {
        self.by_id.iter()
    }

    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Bytes of all members.
    pub fn members_bytes(&self) -> usize {
        let members = self.by_id.values().flat_map(|group| &group.members);
        members.map(|(id, member)| id.len() + member.bytes()).sum()
    }

    fn remove_if_unused(&mut self, id: &str) {
        if self.by_id.get(id).is_some_and(ShareGroup::is_bare) {
            self.by_id.remove(id);
        }
    }
}

impl ShareGroup {
    fn is_bare(&self) -> bool {
        self.members.is_empty() && self.states.is_empty() && !self.is_stored
    }

    /// Kafka's name of the group's state.
    pub fn state(&self) -> &'static str {
        if self.members.is_empty() { "Empty" } else { "Stable" }
    }
}

impl Member {
    fn bytes(&self) -> usize {
        let topics = self.topics.iter().map(|topic| topic.len() + 32).sum::<usize>();
        let rack = self.rack_id.as_ref().map_or(0, String::len);
        size_of::<Member>() + self.client_id.len() + rack + topics + 24 * self.assigned.len()
    }
}
