//! Streams groups (KIP-1071): the coordinator keeps the topology of a Kafka Streams application,
//! creates its internal topics, and assigns its tasks to the threads of its instances.
//!
//! | term | meaning |
//! |---|---|
//! | subtopology | a part of the topology that shares no state with the others |
//! | task | a subtopology for one partition of its source topics |
//! | role | an active task processes records; a standby task only replicates the state |
//! | process | an instance of the application; its threads (members) share a state directory |
//!
//! A streams group is a [`ConsumerGroup`] whose members have tasks instead of partitions:
//! [`subtopology_key`] encodes role and subtopology as a [`TopicId`]. The consumer group code
//! therefore reconciles members, expires their sessions and stores offsets.
//!
//! Source: the group coordinator of Apache Kafka 4.3.1, with its rules, error codes and record
//! formats. As in Kafka, regular expressions for source topics, static members and warm-up tasks
//! are rejected; clients of that version do not use them. Differences:
//!
//! - The initial rebalance delay is 200 ms, not 3 s, and the heartbeat interval is shorter while
//!   members wait for that delay or for internal topics.
//! - A member can get an active task in the heartbeat in which it gives up its standby task.

mod admin;
mod assign;
mod heartbeat;
mod records;
mod requests;
mod topology;

pub(super) use records::decode;

use super::consumer::{ConsumerGroup, Partition, Partitions, by_topic};
use super::{Topics, consumer};
use alloc::string::String;
use alloc::vec::Vec;
use weir_protocol::types::{Time, TopicId};
use weir_protocol::wire::consumer_offsets::encode_value;
use weir_protocol::wire::streams_group::{Endpoint, KeyValue, Subtopology, TaskIds, Topology};

/// Kafka's only assignor of streams groups.
pub(super) const ASSIGNOR: &str = "sticky";

/// The protocol type of streams groups in ListGroups.
pub(super) const PROTOCOL_TYPE: &str = "streams";

/// The topology of a streams group, and its state in memory.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Streams {
    pub topology: Topology,
    /// The approximate size of the topology in memory.
    pub bytes: usize,
    /// The end of the initial rebalance delay. In memory only, like the following fields.
    pub delayed_until: Option<Time>,
    /// The errors of the last attempt to create internal topics.
    pub failure: Option<String>,
    /// The member that has requested a shutdown of the application.
    pub shutdown_by: Option<String>,
}

/// The instance of the application that a member belongs to.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Process {
    pub id: String,
    pub topology_epoch: i32,
    /// `application.server`, for interactive queries.
    pub endpoint: Option<Endpoint>,
    pub tags: Vec<KeyValue>,
}

/// The role of a member for a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Active,
    Standby,
    Warmup,
}

impl Role {
    pub const ALL: [Role; 3] = [Role::Active, Role::Standby, Role::Warmup];
}

/// Encodes a role and a subtopology id in the 16 bytes of a topic id. `None` if the id does not
/// fit; Kafka Streams uses small numbers.
pub(super) fn subtopology_key(role: Role, subtopology: &str) -> Option<TopicId> {
    let mut id = [0; 16];
    let is_plain = !subtopology.is_empty() && !subtopology.contains('\0');
    id[0] = role as u8;
    id[1..]
        .get_mut(..subtopology.len())
        .filter(|_| is_plain)?
        .copy_from_slice(subtopology.as_bytes());
    Some(TopicId(id))
}

/// The subtopology id in such a key.
fn id_of_key(key: TopicId) -> String {
    let id = key.0[1..].iter().copied().take_while(|byte| *byte != 0);
    String::from_utf8(id.collect()).unwrap_or_default()
}

/// The same task in another role.
fn with_role(role: Role, (mut key, index): Partition) -> Partition {
    key.0[0] = role as u8;
    (key, index)
}

/// The tasks with a role, grouped by subtopology.
fn task_ids(tasks: &Partitions, role: Role) -> Vec<TaskIds> {
    let of_role = tasks.iter().filter(|task| task.0.0[0] == role as u8);
    let topics = by_topic(of_role.map(|task| (*task, None))).into_iter();
    let ids = topics
        .map(|it| TaskIds { subtopology_id: id_of_key(it.topic_id), partitions: it.partitions });
    ids.collect()
}

impl Streams {
    pub fn new(topology: Topology) -> Streams {
        // Strings take more in memory than in the record.
        let bytes = 2 * encode_value(&topology, 0).len();
        Streams { topology, bytes, ..Streams::default() }
    }

    /// The source topics, including repartition topics.
    pub fn source_topics(&self) -> impl Iterator<Item = &str> {
        self.topology.subtopologies.iter().flat_map(sources)
    }
}

fn sources(subtopology: &Subtopology) -> impl Iterator<Item = &str> {
    let internal = subtopology.repartition_source_topics.iter().map(|topic| topic.name.as_str());
    subtopology.source_topics.iter().map(String::as_str).chain(internal)
}

/// All topics of a subtopology, internal ones included.
pub fn topics_of(subtopology: &Subtopology) -> impl Iterator<Item = &str> {
    let changelogs = subtopology.state_changelog_topics.iter().map(|topic| topic.name.as_str());
    let sinks = subtopology.repartition_sink_topics.iter().map(String::as_str);
    sources(subtopology).chain(changelogs).chain(sinks)
}

impl Process {
    pub fn bytes(&self) -> usize {
        let tags = self.tags.iter().map(|tag| tag.key.len() + tag.value.len() + 48).sum::<usize>();
        let endpoint = self.endpoint.as_ref().map_or(0, |endpoint| endpoint.host.len());
        size_of::<Process>() + self.id.len() + endpoint + tags
    }
}

impl consumer::Current {
    /// The tasks without their assignment epochs.
    fn tasks(&self) -> Partitions {
        self.assigned.keys().copied().collect()
    }
}

impl consumer::Member {
    fn process_id(&self) -> Option<&str> {
        self.subscription.process.as_ref().map(|process| process.id.as_str())
    }
}

impl ConsumerGroup {
    /// Whether the topology was valid when the group epoch was bumped.
    pub fn is_ready(&self) -> bool {
        self.metadata_hash & 1 == 1
    }

    /// The key of a partition among a member's assigned ones: the partition, or its active task.
    pub fn as_assigned(&self, partition: Partition, topics: &impl Topics) -> Partition {
        let Some(streams) = &self.streams else { return partition };
        let name = topics.by_id(partition.0).map_or("", |topic| topic.name);
        let mut subtopologies = streams.topology.subtopologies.iter();
        let reader = subtopologies.find(|it| sources(it).any(|topic| topic == name));
        let key = reader.and_then(|it| subtopology_key(Role::Active, &it.subtopology_id));
        (key.unwrap_or(partition.0), partition.1)
    }

    /// The tasks that a member cannot get yet. A task is active in one member only, and a process
    /// has it in one role only.
    pub fn tasks_of_others(&self, id: &str) -> Partitions {
        let own = self.members.get(id).and_then(consumer::Member::process_id);
        let mut taken = Partitions::new();
        for (_, member) in self.members.iter().filter(|(other, _)| *other != id) {
            let is_same_process = member.process_id() == own;
            for task in member.current.owned() {
                match is_same_process {
                    true => taken.extend(Role::ALL.map(|role| with_role(role, *task))),
                    false if task.0.0[0] == Role::Active as u8 => drop(taken.insert(*task)),
                    false => {}
                }
            }
        }
        taken
    }
}
