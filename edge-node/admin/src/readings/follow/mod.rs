//! Reads the log for the table of sensors: new records forwards, and old ones backwards.
//!
//! Kafka cannot fetch backwards, so each partition is read in windows of offsets, the newest window
//! first, until the [index](recall) takes over. Partitions take turns.
//! A cancelled read can be resumed.

mod fetch;
mod recall;
#[cfg(test)]
mod tests;

use super::cursor::{Cursor, Followed, Indexed};
use super::silence::Rule;
use super::table::{Limits, Source, Table};
use super::topics::Topics;
use super::view::{Reader, View};
use crate::Result;
use crate::index::Index;
use crate::records::Decoder;
use crate::text::moment::Moment;
use std::collections::{BTreeSet, HashMap};
use std::time::{Duration, Instant};
use weir_client::{Client, Topic};
use weir_mirror::fleet::Saved;
use weir_protocol::auth::matches;
use weir_protocol::error::ErrorCode;
use weir_protocol::types::TopicId;

/// The progress of reading the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Coverage {
    Complete,
    /// More remains to be read. Holds the percentage that is done.
    Partial(u8),
    /// All that remains is in partitions without a leader. Names one of their topics.
    Unavailable(String),
}

pub struct Readings {
    client: Client,
    index: Index,
    decoder: Decoder,
    filters: Vec<String>,
    limits: Limits,
    since: Option<i64>,
    /// Older records are not read in a topic that has given this many.
    look_back_records: u64,
    device: Option<String>,
    saved: Saved,
    table: Table,
    /// The progress in each of the table's sources. `None` marks the slot of a deleted topic.
    topics: Vec<Option<Followed>>,
    /// The partition whose turn it is to be read backwards, counted across topics.
    turn: usize,
}

/// A source and a partition.
type PartitionId = (usize, usize);

impl Readings {
    /// `filters` are MQTT topic filters; none means all sensors.
    pub fn new(
        client: &Client,
        decoder: Decoder,
        filters: Vec<String>,
        limits: Limits,
    ) -> Readings {
        Readings {
            client: client.budgeted(),
            index: Index::None,
            decoder,
            filters,
            limits,
            since: None,
            look_back_records: u64::MAX,
            device: None,
            saved: Saved::sensors(client.clone()),
            table: Table::new(limits, client.budget()),
            topics: Vec::new(),
            turn: 0,
        }
    }

    /// Reads only the records that are newer than an index.
    pub fn with_index(self, index: Index) -> Readings {
        Readings { index, ..self }
    }

    /// Does not look back beyond a time.
    pub fn since(self, time: i64) -> Readings {
        Readings { since: Some(time), ..self }
    }

    /// Does not look back beyond about this many records of each topic.
    pub fn looking_back(self, records: u64) -> Readings {
        Readings { look_back_records: records, ..self }
    }

    /// Reads only the records that the MQTT client with this identifier has published.
    pub fn of_device(self, client_id: &str) -> Readings {
        Readings { device: Some(client_id.into()), ..self }
    }

    pub fn device(&self) -> Option<&str> {
        self.device.as_deref()
    }

    /// Lifts the limit that [`Readings::since`] has set.
    pub fn read_further_back(&mut self) {
        self.since = None;
        let cursors = self.topics.iter_mut().flatten().flat_map(|topic| &mut topic.cursors);
        for cursor in cursors {
            cursor.older.set_floor(cursor.log_start);
            cursor.indexed = Indexed::Unasked;
        }
    }

    /// Applies a gateway's rule for silence, and catches up with the sensors that its site saves.
    pub async fn apply(&mut self, rule: Rule) -> Result<()> {
        if self.table.judge.set_rule(rule) {
            self.restart();
        }
        let judge = &mut self.table.judge;
        if !judge.rule().reports {
            judge.saved.clear();
            self.saved = Saved::sensors(self.client.clone());
            return Ok(());
        }
        let mut apply = |name: &str, sensor| match sensor {
            Some(sensor) => _ = judge.saved.insert(name.into(), sensor),
            None => _ = judge.saved.remove(name),
        };
        Ok(self.saved.read(&mut apply).await?)
    }

    /// Reads new records and then older ones, until all are read or `time` has passed.
    pub async fn read(&mut self, topics: Topics<'_>, time: Duration) -> Result<()> {
        if self.table.is_in_the_way() || self.table.could_be_larger() {
            self.restart();
        }
        self.follow(topics).await?;
        // The time spent listing the offsets of many partitions must not use up the time to read.
        let until = Instant::now() + time;
        let partitions = self.partitions();
        let (mut behind, mut idle, mut left) = (partitions.clone(), 0, time);
        while !left.is_zero() && (!behind.is_empty() || idle < partitions.len()) {
            // New records come first, but a flood of them must not stop the look back.
            if !behind.is_empty() && (idle == partitions.len() || left > time / 4) {
                behind = self.read_new(&behind).await?;
            } else {
                self.turn = (self.turn + 1) % partitions.len();
                idle = if self.read_old(partitions[self.turn]).await? { 0 } else { idle + 1 };
            }
            left = until.saturating_duration_since(Instant::now());
        }
        let (has_looked_back, is_site) = (self.has_looked_back(), self.device.is_none());
        let is_wanted = |name: &str| is_site && is_among(&self.filters, name);
        self.table.recall(&is_wanted, has_looked_back, Moment::now().0);
        Ok(())
    }

    /// The sensors that a reader may see.
    pub fn view(&mut self, reader: &Reader<'_>) -> View<'_> {
        self.table.sort();
        let sources = self.table.sources.iter().zip(&self.topics);
        let may_read = sources.map(|(source, it)| it.is_some() && (reader.may_read)(&source.name));
        let may_read: Vec<bool> = may_read.collect();
        let lag_ms = |it: &Cursor| it.caught_up.map_or(0, |at| at.elapsed().as_millis() as i64);
        for (source, topic) in self.table.sources.iter_mut().zip(&self.topics) {
            source.lags_ms = topic.iter().flat_map(|it| &it.cursors).map(lag_ms).collect();
        }
        View::new(&self.table, &may_read, self.coverage_of(&may_read), reader)
    }

    pub fn coverage(&self) -> Coverage {
        self.coverage_of(&vec![true; self.topics.len()])
    }

    /// Whether all old records have been read, even if new ones are waiting.
    pub fn has_looked_back(&self) -> bool {
        self.cursors().all(|cursor| cursor.is_available && cursor.older.is_finished())
    }

    /// Whether a partition is half read, even one whose last fetch has failed. The table may then
    /// lack a sensor's latest record. A partition without a leader is not started.
    pub fn is_looking_back(&self) -> bool {
        self.cursors().any(|cursor| !cursor.older.is_finished())
    }

    /// Makes room in a full table, at the expense of the names that have had only one record.
    pub fn make_room(&mut self) {
        self.table.drop_singles();
    }

    /// Whether any sensors were omitted because of the limits.
    pub fn is_full(&self) -> bool {
        self.table.sources.iter().any(|source| source.is_full)
    }

    /// Whether the table holds memory of the budget that other work needs.
    pub fn is_in_the_way(&self) -> bool {
        self.table.is_in_the_way()
    }

    pub fn is_empty(&self) -> bool {
        self.table.entries.is_empty()
    }

    pub fn records(&self) -> u64 {
        self.table.sources.iter().map(|source| source.records).sum()
    }

    /// The schemas that values were decoded with.
    pub fn schema_ids(&self) -> &BTreeSet<u32> {
        &self.table.schema_ids
    }

    fn cursors(&self) -> impl Iterator<Item = &Cursor> {
        self.topics.iter().flatten().flat_map(|topic| &topic.cursors)
    }

    fn coverage_of(&self, sources: &[bool]) -> Coverage {
        let (mut done, mut left, mut unavailable) = (0, 0, None);
        for (source, topic) in self.topics.iter().enumerate().filter(|(at, _)| sources[*at]) {
            for cursor in topic.iter().flat_map(|topic| &topic.cursors) {
                if cursor.is_available {
                    let (oldest, floor) = (cursor.older.oldest(), cursor.older.floor());
                    done += cursor.next - oldest;
                    left += (oldest - floor).max(0) + (cursor.end - cursor.next).max(0);
                } else {
                    unavailable = Some(&self.table.sources[source].name);
                }
            }
        }
        match unavailable {
            _ if left > 0 => Coverage::Partial((100.0 * done as f64 / (done + left) as f64) as u8),
            Some(topic) => Coverage::Unavailable(topic.clone()),
            None => Coverage::Complete,
        }
    }

    /// Starts following new topics and partitions, and forgets deleted ones.
    async fn follow(&mut self, wanted: Topics<'_>) -> Result<()> {
        let mut topics = self.client.cluster(None).await?.topics;
        // A saved sensor outlasts its topic.
        let mut deleted: BTreeSet<&str> =
            self.table.judge.saved.values().map(|it| &*it.topic).collect();
        for topic in &topics {
            deleted.remove(&*topic.name);
        }
        topics.extend(deleted.into_iter().map(|name| Topic {
            name: name.into(),
            id: TopicId::NONE,
            is_internal: false,
            error_code: ErrorCode::NONE,
            partitions: Vec::new(),
        }));
        topics.retain(|topic| wanted.contains(&topic.name));
        let listed: HashMap<&str, &Topic> = topics.iter().map(|it| (&*it.name, it)).collect();
        for source in 0..self.topics.len() {
            let topic = listed.get(&*self.table.sources[source].name);
            let is_current = |known: &Followed| topic.is_some_and(|it| known.is_current(it));
            if self.topics[source].as_ref().is_some_and(|known| !is_current(known)) {
                self.forget(source);
            }
        }
        let mut sources = self.sources_by_name();
        for topic in &topics {
            let source = sources.remove(&topic.name).unwrap_or_else(|| self.add_source(topic));
            let Some(followed) = &mut self.topics[source] else { continue };
            let count = followed.cursors.len().max(topic.partitions.len());
            followed.cursors.resize_with(count, Cursor::default);
            for (partition, cursor) in topic.partitions.iter().zip(&mut followed.cursors) {
                cursor.is_available = partition.leader >= 0;
                if cursor.is_available && cursor.leader_epoch.is_none() {
                    cursor.is_available = false;
                    match Cursor::start(&self.client, &topic.name, partition, self.since).await {
                        Ok(started) => *cursor = started,
                        Err(error) if error.is_retriable() => log::debug!("{error}"),
                        Err(error) => return Err(error.into()),
                    }
                }
            }
        }
        Ok(())
    }

    fn sources_by_name(&self) -> HashMap<String, usize> {
        let sources = (0..self.topics.len()).filter(|source| self.topics[*source].is_some());
        sources.map(|source| (self.table.sources[source].name.clone(), source)).collect()
    }

    fn add_source(&mut self, topic: &Topic) -> usize {
        let source = self.topics.iter().position(Option::is_none).unwrap_or(self.topics.len());
        if source == self.topics.len() {
            self.topics.push(None);
            self.table.sources.push(Source::default());
        }
        self.topics[source] = Some(Followed { id: topic.id, cursors: Vec::new() });
        self.table.sources[source] = Source { name: topic.name.clone(), ..Source::default() };
        source
    }

    fn forget(&mut self, source: usize) {
        if self.is_full() {
            // There may be room now for the sensors that were omitted.
            self.restart();
        }
        self.topics[source] = None;
        self.table.sources[source] = Source::default();
        self.table.retain(&|entry| entry.source as usize != source);
    }

    /// Empties the table, so that the log is read again.
    fn restart(&mut self) {
        self.topics.fill_with(|| None);
        let empty = Table::new(self.limits, self.client.budget());
        let old = std::mem::replace(&mut self.table, empty);
        self.table.judge = old.judge;
        self.table.sources.resize_with(self.topics.len(), Source::default);
    }

    fn partitions(&self) -> Vec<PartitionId> {
        let mut partitions = Vec::new();
        for (source, topic) in self.topics.iter().enumerate() {
            let cursors = topic.iter().flat_map(|topic| topic.cursors.iter().enumerate());
            partitions
                .extend(cursors.filter(|(_, it)| it.is_available).map(|(at, _)| (source, at)));
        }
        partitions
    }

    fn cursor(&mut self, (source, partition): PartitionId) -> Option<&mut Cursor> {
        self.topics.get_mut(source)?.as_mut()?.cursors.get_mut(partition)
    }
}

fn is_among(filters: &[String], name: &str) -> bool {
    filters.is_empty() || filters.iter().any(|filter| matches(filter, name))
}
