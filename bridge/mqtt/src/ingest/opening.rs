//! Tracks the state of the topics that records are produced to, and falls back to the default topic
//! when one cannot be used.
//!
//! | state | event | next |
//! |---|---|---|
//! | closed | a record arrives | opening: created if missing, its partitions are counted |
//! | opening | the topic exists | open |
//! | opening | creation fails or hangs | its records go to the default topic for a minute |
//! | open | the topic was deleted | opening; queued records are kept |
//! | open | a record is permanently rejected | its records go to the default topic for a minute |
//! | open | in use for ten seconds | its partitions are counted again, since topics can grow |
//!
//! A name collision, a policy or a limit therefore never blocks a client indefinitely. Records wait
//! only for the default topic and the gateway's internal topics.

use super::partition::Partition;
use super::size_limit::SizeLimit;
use super::{Ingest, PartitionHandle, TopicNumber};
use std::fmt::Display;
use std::time::{Duration, Instant};
use weir_net::runtime;
use weir_protocol::types::{NodeId, TopicId, is_reserved};

/// Time for which an unusable topic's records go to the default topic before it is retried.
const UNUSABLE_FOR: Duration = Duration::from_secs(60);

/// Interval at which the partition count of a topic in use is refreshed. Kafka's producers, which
/// need the network for it, use five minutes (`metadata.max.age.ms`).
const COUNT_EVERY: Duration = Duration::from_secs(10);

/// Maximum age of a topic's cached `cleanup.policy`.
const CONFIGS_AGE_MAX: Duration = Duration::from_secs(1);

/// A topic to open, which means creating it if it is missing and reading its partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TopicSpec {
    pub topic: TopicNumber,
    pub name: String,
    /// Partition count to use if the topic must be created.
    pub partitions: u32,
    pub kind: Kind,
    /// The largest batch that the topic must accept, if that exceeds Kafka's default.
    pub batch_bytes: Option<usize>,
    /// Whether [`TopicMetadata::batch_bytes_max`] is needed.
    pub needs_size_limit: bool,
}

/// Selects the configs of a new topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Kind {
    #[default]
    Plain,
    Compacted,
    /// An internal topic that holds users' messages until its reader deletes them.
    Queue,
    /// This retention is also set if the topic exists already.
    Expiring {
        retention_ms: i64,
    },
}

/// A topic's metadata, as reported by the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TopicMetadata {
    pub id: TopicId,
    /// Indexed by partition.
    pub partitions: Vec<PartitionMetadata>,
    /// Its `cleanup.policy` contains "compact".
    pub compacted: bool,
    /// The largest batch that it accepts or can be made to accept, if that was requested.
    pub batch_bytes_max: Option<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PartitionMetadata {
    pub end: i64,
    pub leader: NodeId,
}

#[derive(Debug, Default)]
pub(super) struct Topic {
    pub spec: TopicSpec,
    /// The topic's id when it was last opened.
    pub id: TopicId,
    /// Indexes into `Ingest::partitions`, in partition order. Empty until the topic is open.
    pub partitions: Vec<usize>,
    compacted: bool,
    size_limit: SizeLimit,
    state: State,
    /// Time until which its records go to the default topic.
    unusable_until: Option<Instant>,
    /// Whether the warning that the topic is unusable has been logged.
    is_logged: bool,
    /// Times of the last opening and of the next refresh of the partition count.
    opened_at: Option<Instant>,
    recount_at: Option<Instant>,
    /// Whether it was opened during a cut, so that its partitions are a guess.
    is_provisional: bool,
    /// Whether a leader lookup is pending.
    pub is_looking_up: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Closed,
    Opening {
        since: Instant,
    },
    Open,
}

impl Ingest {
    /// Registers a topic, without opening it, and returns its index. If the topic must be created,
    /// it gets the highest partition count that any caller has requested. Callers that only read it
    /// request one.
    pub fn topic(&mut self, name: &str, partitions: u32, kind: Kind) -> TopicNumber {
        if let Some(number) = self.by_name.get(name) {
            let spec = &mut self.topics[number.0].spec;
            spec.partitions = spec.partitions.max(partitions);
            return *number;
        }
        let topic = TopicNumber(self.topics.len());
        let spec = TopicSpec { topic, name: name.into(), partitions, kind, ..TopicSpec::default() };
        self.topics.push(Topic { spec, compacted: kind == Kind::Compacted, ..Topic::default() });
        self.by_name.insert(name.into(), topic);
        topic
    }

    /// Sets the partition counts with which users' topics are created, by their names.
    pub fn set_partition_counts(&mut self, count_of: impl Fn(&str) -> u32) {
        for Topic { spec, .. } in self.topics.iter_mut().filter(|it| it.spec.kind == Kind::Plain) {
            spec.partitions = count_of(&spec.name);
        }
    }

    /// Sets the fallback topic for the records of unusable topics.
    pub fn set_default(&mut self, topic: TopicNumber) {
        self.default = Some(topic);
    }

    pub fn name_of(&self, topic: TopicNumber) -> &str {
        &self.topics[topic.0].spec.name
    }

    pub fn knows(&self, name: &str) -> bool {
        self.by_name.contains_key(name)
    }

    /// Whether records can be pushed to a topic. If not, schedules it to be opened.
    pub fn is_open(&mut self, topic: TopicNumber) -> bool {
        let known = !self.topics[topic.0].partitions.is_empty();
        if !known {
            self.schedule_open(topic);
        }
        known
    }

    /// Returns the topic that currently receives the records of `topic`: itself or the default
    /// topic. `None` means that it must be opened first, which is scheduled.
    pub fn effective_topic(&mut self, topic: TopicNumber, now: Instant) -> Option<TopicNumber> {
        if let Some(until) = self.topics[topic.0].unusable_until {
            if until <= now {
                self.schedule_open(topic);
            }
            return self.default_for(topic);
        }
        if !self.is_open(topic) {
            return None;
        }
        let recount_at = self.topics[topic.0].recount_at.get_or_insert_with(|| now + COUNT_EVERY);
        if now > *recount_at {
            *recount_at = now + COUNT_EVERY;
            self.look_up_leaders(topic);
        }
        Some(topic)
    }

    /// Returns the default topic if it is open and may replace `topic`. It never replaces the
    /// gateway's internal topics, whose records its consumers must not see.
    fn default_for(&self, topic: TopicNumber) -> Option<TopicNumber> {
        let default =
            self.default.filter(|it| *it != topic && !is_reserved(self.name_of(topic)))?;
        (!self.topics[default.0].partitions.is_empty()).then_some(default)
    }

    /// Whether an open topic is compacted. Returns `None` if the cached config is too old, and
    /// schedules the topic to be reopened.
    pub fn is_compacted(&mut self, topic: TopicNumber, now: Instant) -> Option<bool> {
        let known = &self.topics[topic.0];
        let fresh = known.opened_at.is_some_and(|at| now < at + CONFIGS_AGE_MAX);
        if fresh {
            return Some(known.compacted);
        }
        self.schedule_open(topic);
        None
    }

    /// Returns the size limit of a partition's topic for a batch of `bytes`. Returns `None` if the
    /// limit must be read first, and schedules the topic to be reopened.
    pub fn batch_bytes_max(
        &mut self,
        handle: PartitionHandle,
        bytes: usize,
        now: Instant,
    ) -> Option<usize> {
        let number = TopicNumber(self.partitions[handle.index()].topic);
        let topic = &mut self.topics[number.0];
        let limit = topic.size_limit.for_batch(bytes, now);
        if limit.is_none() {
            topic.spec.needs_size_limit = true;
            self.schedule_open(number);
        }
        limit
    }

    pub(super) fn schedule_open(&mut self, topic: TopicNumber) {
        let state = &mut self.topics[topic.0].state;
        if !matches!(state, State::Opening { .. }) {
            *state = State::Opening { since: runtime::now() };
            self.to_open.push(topic);
        }
    }

    /// Retries the unusable topics without waiting for their turn.
    pub fn retry_unusable(&mut self) {
        for number in 0..self.topics.len() {
            if self.topics[number].unusable_until.is_some() {
                self.schedule_open(TopicNumber(number));
            }
        }
    }

    /// The earliest time since which a topic that messages would wait for is being opened.
    pub fn opening_since(&self) -> Option<Instant> {
        let since = |topic: &Topic| match topic.state {
            State::Opening { since } if topic.unusable_until.is_none() => Some(since),
            _ => None,
        };
        self.topics.iter().filter_map(since).min()
    }

    /// Takes the number of queued records that have been moved to the default topic.
    pub fn take_transferred_count(&mut self) -> u64 {
        std::mem::take(&mut self.transferred_count)
    }

    /// Returns the settings with which a topic is opened.
    pub fn spec(&self, topic: TopicNumber) -> TopicSpec {
        self.topics[topic.0].spec.clone()
    }

    /// Returns the next topic to open. The caller reports the result with [`Ingest::opened`] or
    /// [`Ingest::unusable`].
    pub fn next_to_open(&mut self) -> Option<TopicSpec> {
        self.to_open.pop().map(|topic| self.topics[topic.0].spec.clone())
    }

    /// Applies the metadata of a topic that has been opened.
    pub fn opened(&mut self, topic: TopicNumber, found: &TopicMetadata, now: Instant) {
        let known = std::mem::take(&mut self.topics[topic.0].partitions);
        let before = std::mem::replace(&mut self.topics[topic.0].id, found.id);
        let another = before != found.id;
        let mut numbers = Vec::with_capacity(found.partitions.len());
        for (index, PartitionMetadata { end, leader }) in found.partitions.iter().enumerate() {
            numbers.push(known.get(index).copied().unwrap_or(self.partitions.len()));
            if let Some(number) = known.get(index) {
                self.partitions[*number].reopened(another.then_some(*end), now);
            } else {
                let partition = Partition::new(topic.0, index as i32, *end, self.producer);
                self.partitions.push(partition);
                self.redirect(numbers[index]);
            }
            self.led_by(numbers[index], *leader, now);
        }
        for (index, removed) in known.iter().enumerate().skip(found.partitions.len()) {
            let successor = numbers[index % numbers.len()];
            if let Ok([successor, removed]) =
                self.partitions.get_disjoint_mut([successor, *removed])
            {
                successor.adopt(removed);
            }
        }
        for number in &numbers {
            self.list(*number);
        }
        self.memory.divide(self.partitions.iter().map(Partition::queued_bytes));
        let topic = &mut self.topics[topic.0];
        (topic.partitions, topic.compacted) = (numbers, found.compacted);
        topic.is_provisional = false;
        (topic.state, topic.unusable_until, topic.is_logged) = (State::Open, None, false);
        (topic.opened_at, topic.recount_at) = (Some(now), Some(now + COUNT_EVERY));
        if found.batch_bytes_max.is_some() {
            topic.size_limit.read(found.batch_bytes_max, now);
        }
    }

    /// Opens a topic during a cut: with its last known metadata, or else with one partition.
    pub fn open_locally(&mut self, topic: TopicNumber, now: Instant) {
        let Topic { id, partitions, compacted, is_provisional, .. } = &self.topics[topic.0];
        let is_provisional = *is_provisional || partitions.is_empty();
        let partition = PartitionMetadata { end: 0, leader: self.node() };
        let partitions = vec![partition; partitions.len().max(1)];
        let found =
            TopicMetadata { id: *id, partitions, compacted: *compacted, ..Default::default() };
        self.opened(topic, &found, now);
        self.topics[topic.0].is_provisional = is_provisional;
        self.topics[topic.0].size_limit.read(None, now);
    }

    /// Makes the next record wait until a topic's real partitions are known. Returns whether they
    /// were a guess.
    pub(super) fn close_if_provisional(&mut self, topic: TopicNumber) -> bool {
        let topic = &mut self.topics[topic.0];
        if topic.is_provisional {
            topic.partitions.clear();
        }
        std::mem::take(&mut topic.is_provisional)
    }

    /// Repeats the openings whose tasks were cancelled, and allows new leader lookups.
    pub(super) fn reopen_interrupted(&mut self) {
        self.topics.iter_mut().for_each(|topic| topic.is_looking_up = false);
        let opening = self.topics.iter().filter(|it| matches!(it.state, State::Opening { .. }));
        self.to_open = opening.map(|topic| topic.spec.topic).collect();
    }

    /// Handles a failure to refresh a topic's metadata. Returns whether the topic remains usable
    /// with its cached metadata.
    pub fn remains_usable(&mut self, topic: TopicNumber, now: Instant) -> bool {
        let known = &mut self.topics[topic.0];
        let waits = |number: &usize| self.partitions[*number].waits_for_topic();
        let remains_usable = !known.partitions.is_empty()
            && known.unusable_until.is_none()
            && !known.partitions.iter().any(waits);
        if remains_usable {
            (known.state, known.opened_at) = (State::Open, Some(now));
            known.size_limit.read(None, now);
        }
        remains_usable
    }

    /// Handles a topic that cannot be opened or permanently rejects records. Its queued records,
    /// and those of the next minute, go to the default topic. Returns `false` if there is no
    /// default topic, in which case the caller must retry.
    pub fn unusable(&mut self, topic: TopicNumber, why: &dyn Display, now: Instant) -> bool {
        let Some(default) = self.default_for(topic) else { return false };
        if !std::mem::replace(&mut self.topics[topic.0].is_logged, true) {
            let (name, default) = (self.name_of(topic), self.name_of(default));
            log::warn!(
                "mqtt: topic {name} cannot be used: {why}; its messages go to {default}, and the \
                 topic is retried every minute"
            );
        }
        self.topics[topic.0].state = State::Closed;
        self.topics[topic.0].unusable_until = Some(now + UNUSABLE_FOR);
        for number in self.topics[topic.0].partitions.clone() {
            self.transfer(number, default, now);
        }
        self.release();
        true
    }

    /// Moves a partition's queued records to another topic, partitioning them by key.
    fn transfer(&mut self, number: usize, to: TopicNumber, now: Instant) {
        let before = self.partitions[number].queued_bytes();
        let waiting = self.partitions[number].take_waiting();
        self.memory.changed(before, self.partitions[number].queued_bytes());
        for (bytes, tokens) in waiting {
            self.transferred_count += tokens.len() as u64;
            self.push_batch(&bytes, tokens, to, now);
        }
    }
}
