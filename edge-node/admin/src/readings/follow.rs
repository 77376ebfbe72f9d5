//! Reads the log for the table of sensors: new records forwards, and old ones backwards.
//!
//! Kafka cannot fetch backwards, so each partition is read in windows of offsets, the newest window
//! first. Partitions take turns. A cancelled read can be resumed.

use super::cursor::{Cursor, Followed};
use super::narrow_to;
use super::table::{Arrival, Limits, Source, Table};
use super::topics::Topics;
use super::view::{Reader, View};
use crate::Result;
use crate::error::check_response;
use crate::records::{Decoder, Pace};
use crate::text::moment::Moment;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;
use std::time::{Duration, Instant};
use weir_client::{
    Client, FetchFrom, FetchLimits, Handling, OpenBatch, RecordCursor, RecordRef, RequestKind,
    Topic, headers,
};
use weir_protocol::auth::matches;
use weir_protocol::batch::Record;
use weir_protocol::error::ErrorCode;

const FETCH: FetchLimits = FetchLimits::immediate(256 << 10);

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
    decoder: Decoder,
    filters: Vec<String>,
    limits: Limits,
    since: Option<i64>,
    device: Option<String>,
    table: Table,
    /// The progress in each of the table's sources. `None` marks the slot of a deleted topic.
    topics: Vec<Option<Followed>>,
    /// The partition whose turn it is to be read backwards, counted across topics.
    turn: usize,
    /// The last time at which no new records were waiting.
    caught_up: Instant,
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
            decoder,
            filters,
            limits,
            since: None,
            device: None,
            table: Table::new(limits, client.budget()),
            topics: Vec::new(),
            turn: 0,
            caught_up: Instant::now(),
        }
    }

    /// Does not look back beyond a time.
    pub fn since(self, time: i64) -> Readings {
        Readings { since: Some(time), ..self }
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
        cursors.for_each(|cursor| cursor.older.set_floor(cursor.log_start));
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
                if behind.is_empty() {
                    self.caught_up = Instant::now();
                }
            } else {
                self.turn = (self.turn + 1) % partitions.len();
                idle = if self.read_old(partitions[self.turn]).await? { 0 } else { idle + 1 };
            }
            left = until.saturating_duration_since(Instant::now());
        }
        Ok(())
    }

    /// The sensors that a reader may see.
    pub fn view(&mut self, reader: &Reader<'_>) -> View<'_> {
        self.table.sort();
        let sources = self.table.sources.iter().zip(&self.topics);
        let may_read = sources.map(|(source, it)| it.is_some() && (reader.may_read)(&source.name));
        let may_read: Vec<bool> = may_read.collect();
        let progress = (self.coverage_of(&may_read), self.caught_up.elapsed());
        View::new(&self.table, &may_read, progress, reader)
    }

    pub fn coverage(&self) -> Coverage {
        self.coverage_of(&vec![true; self.topics.len()])
    }

    /// Whether all old records have been read, even if new ones are waiting.
    pub fn has_looked_back(&self) -> bool {
        let mut cursors = self.topics.iter().flatten().flat_map(|topic| &topic.cursors);
        cursors.all(|cursor| cursor.is_available && cursor.older.is_finished())
    }

    /// Whether any sensors were omitted because of the limits.
    pub fn is_full(&self) -> bool {
        self.table.sources.iter().any(|source| source.is_full)
    }

    /// Whether the table holds memory of the budget that other work needs.
    pub fn is_in_the_way(&self) -> bool {
        self.table.is_in_the_way()
    }

    pub fn records(&self) -> u64 {
        self.table.sources.iter().map(|source| source.records).sum()
    }

    /// The schemas that values were decoded with.
    pub fn schema_ids(&self) -> &BTreeSet<u32> {
        &self.table.schema_ids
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
        self.table = Table::new(self.limits, self.client.budget());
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

    fn fetch_from(&self, (source, partition): PartitionId, offset: i64) -> FetchFrom {
        let topic = self.table.sources[source].name.clone();
        FetchFrom { topic, partition: partition as i32, offset }
    }

    /// Fetches new records once. Returns the partitions that have more, starting with any that got
    /// none.
    async fn read_new(&mut self, partitions: &[PartitionId]) -> Result<Vec<PartitionId>> {
        let mut positions = Vec::new();
        for partition_id in partitions {
            let next = self.cursor(*partition_id).map(|cursor| cursor.next);
            positions.extend(next.map(|next| self.fetch_from(*partition_id, next)));
        }
        let sources = self.sources_by_name();
        let (mut waiting, mut served, mut has_progress) = (Vec::new(), Vec::new(), false);
        for mut fetched in self.fetch(&positions).await? {
            let Some(source) = sources.get(&fetched.response().topic) else { continue };
            let partition_id = (*source, fetched.response().partition as usize);
            if !self.check(partition_id, &mut fetched).await? {
                continue;
            }
            let Some(cursor) = self.cursor(partition_id) else { continue };
            let from = cursor.next;
            let (read, _) = self.add(partition_id, &mut fetched, from..i64::MAX).await?;
            let Some(cursor) = self.cursor(partition_id) else { continue };
            (cursor.next, cursor.end) = (read.end, fetched.response().last_stable_offset);
            has_progress |= read.end > from;
            if cursor.next < cursor.end {
                if read.end > from { served.push(partition_id) } else { waiting.push(partition_id) }
            }
        }
        if !has_progress {
            // Compaction or damage has left nothing up to the end.
            for partition_id in waiting.drain(..) {
                self.cursor(partition_id).into_iter().for_each(|cursor| cursor.next = cursor.end);
            }
        }
        waiting.append(&mut served);
        Ok(waiting)
    }

    /// Fetches older records once. Returns whether there were any to fetch.
    async fn read_old(&mut self, partition_id: PartitionId) -> Result<bool> {
        let cursor =
            self.cursor(partition_id).filter(|it| it.is_available && !it.older.is_finished());
        let Some(cursor) = cursor else { return Ok(false) };
        let (from, wanted) = cursor.next_window();
        let Some(mut fetched) = self.fetch(&[self.fetch_from(partition_id, from)]).await?.pop()
        else {
            return Ok(false);
        };
        if self.check(partition_id, &mut fetched).await? {
            let (read, bytes) = self.add(partition_id, &mut fetched, wanted).await?;
            if let Some(cursor) = self.cursor(partition_id) {
                cursor.advance_window(&read, bytes);
            }
        }
        Ok(true)
    }

    /// Fetches once. An unreachable broker makes its partitions unavailable, which is not an error.
    async fn fetch(&mut self, positions: &[FetchFrom]) -> Result<Vec<RecordCursor>> {
        let is_name =
            |it: &str| !it.contains(['+', '#']) && positions.iter().all(|at| at.topic != it);
        let client = match &self.filters[..] {
            [filter] if is_name(filter) => narrow_to(&self.client, filter),
            _ => self.client.clone(),
        };
        match RecordCursor::fetch_all(&client, &BTreeMap::new(), positions, FETCH).await {
            Err(error) if error.is_retriable() && !error.is_memory() => log::debug!("{error}"),
            fetched => return Ok(fetched?),
        }
        let sources = self.sources_by_name();
        for at in positions {
            let Some(source) = sources.get(&at.topic) else { continue };
            if let Some(cursor) = self.cursor((*source, at.partition as usize)) {
                cursor.is_available = false;
            }
        }
        Ok(Vec::new())
    }

    /// Applies deletions and errors that a response shows. Returns whether it has usable records.
    async fn check(
        &mut self,
        partition_id: PartitionId,
        fetched: &mut RecordCursor,
    ) -> Result<bool> {
        let (code, client) = (fetched.response().error_code, self.client.clone());
        let Some(cursor) = self.cursor(partition_id) else { return Ok(false) };
        let log_start = match code {
            ErrorCode::NONE => fetched.response().log_start_offset,
            ErrorCode::OFFSET_OUT_OF_RANGE => {
                let log_start = fetched.skip_deleted(&client).await?;
                if log_start <= cursor.log_start {
                    // The log was truncated. The next read starts the topic again.
                    (cursor.leader_epoch, cursor.is_available) = (Some(i32::MIN), false);
                }
                cursor.end = cursor.end.max(log_start + 1);
                log_start
            }
            _ => {
                if !Handling::of(RequestKind::Fetch, code).repeats() {
                    let response = fetched.response();
                    let action = format!("fetching {}-{}", response.topic, response.partition);
                    check_response(code, &None, &action)?;
                }
                cursor.is_available = false;
                return Ok(false);
            }
        };
        if log_start > cursor.log_start {
            (cursor.log_start, cursor.next) = (log_start, cursor.next.max(log_start));
            cursor.older.raise_floor(log_start);
            self.table.retain(&|entry| {
                (entry.source as usize, entry.partition as usize) != partition_id
                    || entry.offset >= log_start
            });
        }
        Ok(code == ErrorCode::NONE)
    }

    /// Adds the records with wanted offsets. Returns the offsets that the response has covered of
    /// them, and the size of their batches. If memory is short, they end before that record.
    async fn add(
        &mut self,
        partition_id: PartitionId,
        fetched: &mut RecordCursor,
        wanted: Range<i64>,
    ) -> Result<(Range<i64>, i64)> {
        // The first batch may hold records that have just been deleted.
        let wanted = wanted.start.max(fetched.response().log_start_offset)..wanted.end;
        let (mut read, mut bytes) = (wanted.end..wanted.start, 0);
        let (from, mut pace) = (fetched.offset(), Pace::new());
        // A damaged batch ends the response, and is skipped like a gap.
        for batch in fetched.map_while(|batch| batch.ok()) {
            let header = batch.header();
            if header.base_offset.0 >= wanted.end {
                read.end = wanted.end;
                break;
            }
            read.start = read.start.min(header.base_offset.0.max(wanted.start));
            read.end = read.end.max(header.base_offset.0);
            let added = match batch.open_waiting().await {
                Ok(open) => {
                    bytes += open.section().len() as i64;
                    self.add_batch(partition_id, &open, (&wanted, &mut read.end), &mut pace).await
                }
                Err(error) if error.is_memory() => Err(error.into()),
                Err(_) => Ok(()),
            };
            match added {
                Ok(()) => read.end = read.end.max(batch.end_offset()),
                // A window that has not advanced would count as empty.
                Err(_) if read.end > wanted.start.max(from) => break,
                Err(error) => return Err(error),
            }
            pace.share_thread().await;
        }
        Ok((read, bytes))
    }

    /// Advances `next` past each record that is added.
    async fn add_batch(
        &mut self,
        partition_id: PartitionId,
        batch: &OpenBatch,
        (wanted, next): (&Range<i64>, &mut i64),
        pace: &mut Pace,
    ) -> Result<()> {
        let (now, filters) = (Moment::now().0, &self.filters);
        let is_wanted =
            |name: &str| filters.is_empty() || filters.iter().any(|it| matches(it, name));
        let end = batch.header().last_offset().0;
        for record in batch.records().map_while(|it| it.ok()) {
            let RecordRef { offset, timestamp, data: record } = record;
            if !wanted.contains(&offset) {
                continue;
            }
            if self.device().is_some_and(|it| publisher(batch, &record) != Some(it.as_bytes())) {
                if pace.count(0) {
                    pace.share_thread().await;
                }
                continue;
            }
            let decoded = self.decoder.value(record.value).await?;
            let value = decoded.as_ref().map_or(record.value, |it| Some(it.json.as_bytes()));
            let arrival = Arrival {
                source: partition_id.0 as u32,
                partition: partition_id.1 as i32,
                offset,
                timestamp,
                is_external: batch.header().is_external(),
                record: &Record { value, ..record },
                schema_id: decoded.as_ref().map(|decoded| decoded.schema_id),
            };
            self.table.add(&arrival, &is_wanted, now);
            *next = offset.min(end).saturating_add(1).max(*next);
            if pace.count(value.map_or(0, <[u8]>::len)) {
                pace.share_thread().await;
            }
        }
        Ok(())
    }
}

/// The MQTT client that has published a record on this site. A Kafka client can write any header.
fn publisher<'a>(batch: &OpenBatch, record: &Record<'a>) -> Option<&'a [u8]> {
    let (_, client_id) = record.headers.iter().find(|(name, _)| *name == headers::CLIENT_ID)?;
    client_id.filter(|_| !batch.header().is_external())
}
