//! Reads the committed records of a sink's partitions, and decodes them one at a time.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use weir_protocol::batch::Header;
use weir_protocol::error::ErrorCode;

use super::Sink;
use super::positions::{Partition, Position};
use weir_client::{
    Client, FetchFrom, FetchLimits, OpenBatch, OutOfRange, OwnedRecord, RecordBatch, RecordCursor,
    Result, murmur2,
};
use weir_net::budget::Pool;
use weir_net::runtime;

/// The pause after a fetch that had errors and no records.
const ERROR_PAUSE: Duration = Duration::from_millis(200);

/// The memory of a decoded header besides its name and value. An encoded one can have two bytes.
const HEADER_BYTES: usize = 96;

/// A step in a partition. Once it is handled, the sink is at `next`.
pub(super) struct Entry {
    pub partition: Rc<Partition>,
    pub next: Position,
    pub content: Content,
    /// In a replay: the partition that the record came from, with the position after it as `done`.
    pub source: Option<Rc<Partition>>,
    pub previous: Position,
    /// Whether the record has buffers of its own, instead of sharing those of its batch.
    is_detached: bool,
}

pub(super) enum Content {
    Record(OwnedRecord),
    /// A record batch from this offset on that cannot be decoded, and the reason.
    Unreadable(i64, String),
    /// A record that is too large to hold in memory.
    TooLarge,
    /// In a replay: the copy of a deleted record, and the reason why it cannot be sent.
    Untrusted(OwnedRecord, &'static str),
    /// In a replay: an entry that leads to no record.
    Lost,
    /// Transaction markers, aborted records, or offsets that no longer exist.
    Nothing,
}

pub(super) struct Reader<'a> {
    sink: &'a Sink,
    client: &'a Client,
    fetched: VecDeque<(Rc<Partition>, RecordCursor)>,
    open: Option<CurrentBatch>,
    /// Changes of position that precede all fetched records of their partitions.
    moves: VecDeque<Entry>,
    /// Rotates the partitions, because brokers fill a response in the order of the request.
    turn: usize,
    /// The time at which the first batch of the last fetch was opened.
    opened_at: Option<Instant>,
    headers_max: usize,
}

/// The record batch that is being read. It may have far more records than a request.
struct CurrentBatch {
    partition: Rc<Partition>,
    header: Header,
    /// The records, or the reason why the rest of them cannot be read.
    records: std::result::Result<OpenBatch, String>,
    /// The byte position of the next record.
    position: usize,
}

impl<'a> Reader<'a> {
    pub fn new(sink: &'a Sink, client: &'a Client) -> Reader<'a> {
        let (fetched, moves) = Default::default();
        let headers_max = headers_max(client);
        Reader { sink, client, fetched, open: None, moves, turn: 0, opened_at: None, headers_max }
    }

    pub fn opened_at(&self) -> Option<Instant> {
        self.opened_at
    }

    /// Drops everything that has not been returned. The next fetch gets it again.
    pub fn clear(&mut self) {
        self.moves.drain(..).rev().for_each(|entry| entry.unread());
        self.fetched.clear();
        (self.open, self.opened_at) = (None, None);
    }

    /// Returns the next entry that has been fetched. A caller that holds records may not wait for
    /// memory. After an error, the remaining entries must be fetched again.
    pub async fn next(&mut self, may_wait: bool) -> Result<Option<Entry>> {
        // A database keeps the history of alarms, whereas any other server may page a person.
        let wants_past = self.sink.settings.database.is_some();
        loop {
            let read = || self.open.as_mut()?.next(self.headers_max, wants_past);
            if let Some(entry) = self.moves.pop_front().or_else(read) {
                return Ok(Some(entry));
            }
            self.open = None;
            let Some((partition, mut cursor)) = self.fetched.pop_front() else { return Ok(None) };
            let Some(batch) = cursor.next().transpose()? else { continue };
            match self.open_batch(&partition, batch, may_wait).await {
                Ok(true) => self.fetched.push_front((partition, cursor)),
                Ok(false) => {}
                Err(error) => {
                    self.clear();
                    return Err(error);
                }
            }
        }
    }

    /// Fetches more, and returns whether there was anything. Call it only after [`Reader::next`]
    /// has returned `None`.
    pub async fn fetch(
        &mut self,
        mut partitions: Vec<Rc<Partition>>,
        wait: Duration,
        may_wait: bool,
    ) -> Result<bool> {
        if partitions.is_empty() {
            runtime::sleep(wait).await;
            return Ok(false);
        }
        self.turn = (self.turn + 1) % partitions.len();
        partitions.rotate_left(self.turn);
        let (mut ids, mut from) = (BTreeMap::new(), Vec::new());
        for partition in &partitions {
            let (topic, offset) = (partition.topic.clone(), partition.read.get().offset);
            ids.insert(topic.clone(), partition.topic_id);
            from.push(FetchFrom { topic, partition: partition.index, offset });
        }
        let client = match may_wait {
            true => self.client.budgeted(),
            false => self.client.budgeted_without_waiting(),
        };
        let share = client.budget().capacity(Pool::Fetch) / 8;
        let max_bytes = self.sink.settings.batch_bytes.min(share).max(16 << 10) as i32;
        let limits =
            FetchLimits { max_wait: wait, min_bytes: 1, max_bytes, partition_max_bytes: max_bytes };
        let mut failure = None;
        self.opened_at = None;
        for mut cursor in RecordCursor::fetch_all(&client, &ids, &from, limits).await? {
            let (partition, response) = (&partitions[cursor.index()], cursor.response());
            partition.note_response(response);
            match response.error_code {
                ErrorCode::NONE if response.records.is_empty() => {}
                ErrorCode::NONE => {
                    cursor.release_records();
                    self.fetched.push_back((partition.clone(), cursor));
                }
                ErrorCode::OFFSET_OUT_OF_RANGE => {
                    let moved = self.return_into_range(partition, cursor).await;
                    failure = moved.err().map(|error| error.to_string()).or(Some(String::new()));
                }
                // An election or the deletion of a topic. The other partitions continue.
                code => failure = Some(code.to_string()),
            }
        }
        let has_news = !self.fetched.is_empty() || !self.moves.is_empty();
        if let (Some(failure), false) = (failure, has_news) {
            log::debug!("sink {}: fetching: {failure}", self.sink.settings.name);
            runtime::sleep(ERROR_PAUSE).await;
        }
        Ok(has_news)
    }

    /// Starts reading a batch. Returns false if the position has moved back instead.
    async fn open_batch(
        &mut self,
        partition: &Rc<Partition>,
        batch: RecordBatch,
        may_wait: bool,
    ) -> Result<bool> {
        let header = *batch.header();
        if header.partition_leader_epoch != partition.read.get().epoch
            && let Some(fork) = self.fork(partition).await?
        {
            self.move_back(partition, fork);
            return Ok(false);
        }
        self.check_for_hole(partition, header.base_offset.0).await?;
        let records = match if may_wait { batch.open_waiting().await } else { batch.open() } {
            Err(error) if error.is_memory() => return Err(error),
            records => records.map_err(|error| error.context),
        };
        self.opened_at.get_or_insert_with(runtime::now);
        self.open =
            Some(CurrentBatch { partition: partition.clone(), header, records, position: 0 });
        Ok(true)
    }

    /// Counts the offsets that are missing before a batch as damaged, unless compaction has removed
    /// them.
    async fn check_for_hole(&self, partition: &Partition, base_offset: i64) -> Result<()> {
        let (from, topic) = (partition.read.get().offset, &partition.topic);
        if base_offset <= from || partition.is_compacted.get() {
            return Ok(());
        }
        let is_compacted = self.client.is_compacted(topic).await?;
        let was_compacted = self.client.was_compacted(topic).await?;
        if is_compacted || was_compacted {
            partition.is_compacted.set(true);
        } else if let count @ 1.. = partition.count_loss(from..base_offset) {
            log::warn!(
                "sink {}: {count} records of {topic}-{} are damaged and cannot be sent; resuming \
                 at offset {base_offset}",
                self.sink.settings.name,
                partition.index,
            );
            self.sink.update(|status| status.records_damaged += count);
        }
        Ok(())
    }

    /// Returns the offset at which the log diverges from the records that the sink has read, as
    /// after a restore (KIP-320).
    async fn fork(&self, partition: &Partition) -> Result<Option<i64>> {
        let Position { offset, epoch } = partition.read.get();
        if epoch < 0 {
            return Ok(None);
        }
        let end = self.client.epoch_end(&partition.topic, partition.index, epoch).await?;
        Ok(end.map(|end| end.offset).filter(|end| *end < offset))
    }

    async fn return_into_range(
        &mut self,
        partition: &Rc<Partition>,
        mut cursor: RecordCursor,
    ) -> Result<()> {
        let cause = cursor.return_into_range(self.client).await?;
        let (start, nearest) = (cursor.response().log_start_offset, cursor.offset());
        if let OutOfRange::Deleted(_) = cause {
            let count = partition.count_loss(partition.read.get().offset..start);
            let (name, topic, index) =
                (&self.sink.settings.name, &partition.topic, partition.index);
            if count > 0 {
                log::warn!(
                    "sink {name}: {count} records of {topic}-{index} were deleted before they \
                     were sent; resuming at offset {start}"
                );
            }
            self.sink.update(|status| status.records_missed += count);
            self.move_to(partition, start);
            return Ok(());
        }
        match self.fork(partition).await? {
            Some(fork) => self.move_back(partition, fork.min(nearest).max(start)),
            None if cause == OutOfRange::Truncated => self.move_back(partition, nearest),
            None => {}
        }
        Ok(())
    }

    fn move_back(&mut self, partition: &Rc<Partition>, offset: i64) {
        log::warn!(
            "sink {}: {}-{} no longer has the records before offset {} (restored?); resuming at \
             {offset}",
            self.sink.settings.name,
            partition.topic,
            partition.index,
            partition.read.get().offset,
        );
        partition.lost_until.set(offset);
        self.move_to(partition, offset);
    }

    fn move_to(&mut self, partition: &Rc<Partition>, offset: i64) {
        self.moves.push_back(Entry::new(partition, Position::at(offset), Content::Nothing));
    }
}

impl Entry {
    /// Also moves the partition's read position.
    fn new(partition: &Rc<Partition>, next: Position, content: Content) -> Entry {
        let previous = partition.read.replace(next);
        let partition = partition.clone();
        Entry { partition, next, content, source: None, previous, is_detached: false }
    }

    /// Moves the read position back before this entry, which must be its partition's last.
    pub fn unread(&self) {
        self.partition.read.set(self.previous);
    }

    /// Copies the record, so that it no longer keeps its batch in memory.
    pub fn detach(&mut self) {
        let (Content::Record(record) | Content::Untrusted(record, _)) = &mut self.content else {
            return;
        };
        if !std::mem::replace(&mut self.is_detached, true) {
            let headers = record.headers.iter_mut().map(|(_, value)| value);
            for bytes in headers.chain([&mut record.key, &mut record.value]).flatten() {
                *bytes = Bytes::copy_from_slice(bytes);
            }
        }
    }

    /// The partition that has the record, and the position after it.
    pub fn origin(&self) -> (&Partition, Position) {
        self.source.as_deref().map_or((&self.partition, self.next), |it| (it, it.done.get()))
    }

    /// A hash that is equal for the records of one topic and key.
    pub fn sensor(&self) -> u32 {
        let key = self.record().and_then(|record| record.key.as_deref());
        murmur2(self.origin().0.topic.as_bytes()).rotate_left(1) ^ murmur2(key.unwrap_or_default())
    }

    /// Returns `ORIGIN/TOPIC/PARTITION/OFFSET`. Besides the cluster, the origin has the topic's id
    /// and the leader epoch, because a recreated topic and a restore both reuse offsets.
    pub fn id(&self, cluster: &str) -> String {
        let (Partition { topic, topic_id, index, .. }, next) = self.origin();
        let (topic_id, epoch) = (u128::from_be_bytes(topic_id.0) as u32, next.epoch);
        format!("{cluster}.{topic_id:08x}.{epoch}/{topic}/{index}/{}", next.offset - 1)
    }

    /// The memory of a copy of the record.
    pub fn record_bytes(&self) -> usize {
        let Some(record) = self.record() else { return 0 };
        let size = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
        let headers = record.headers.iter().map(|(name, it)| HEADER_BYTES + name.len() + size(it));
        size(&record.key) + size(&record.value) + headers.sum::<usize>()
    }

    pub fn record(&self) -> Option<&OwnedRecord> {
        match &self.content {
            Content::Record(record) | Content::Untrusted(record, _) => Some(record),
            _ => None,
        }
    }
}

impl Content {
    /// The reason why there is no record to send, if there should be one.
    pub fn reason(&self) -> Option<String> {
        match self {
            Content::Unreadable(_, why) => Some(why.clone()),
            Content::TooLarge => Some("the record is too large for this gateway's memory".into()),
            Content::Untrusted(_, why) => Some(format!("the record has been deleted, and {why}")),
            Content::Record(_) | Content::Lost | Content::Nothing => None,
        }
    }
}

impl CurrentBatch {
    fn next(&mut self, headers_max: usize, wants_past: bool) -> Option<Entry> {
        let (from, end) = (self.partition.read.get().offset, self.header.last_offset().0 + 1);
        if from >= end {
            return None;
        }
        let (offset, content) = loop {
            let open = match &mut self.records {
                Ok(open) if self.position >= open.section().len() => break (end, Content::Nothing),
                Ok(open) => open,
                Err(why) => {
                    let first = from.max(self.header.base_offset.0);
                    break (end, Content::Unreadable(first, std::mem::take(why)));
                }
            };
            // The broker does not look inside a compressed batch, so its offsets may be anything.
            let next = open.record_at(self.position).filter(|(record, _)| record.offset < end);
            let Some((record, position)) = next else {
                self.records = Err("the record batch is malformed".into());
                continue;
            };
            self.position = position;
            if record.offset >= from && record.data.headers.len() > headers_max {
                break (record.offset + 1, Content::TooLarge);
            } else if record.offset >= from {
                let is_past = |(name, _)| name == weir_client::headers::PAST;
                if !wants_past
                    && !self.header.is_external()
                    && record.data.headers.iter().any(is_past)
                {
                    break (record.offset + 1, Content::Nothing);
                }
                break (record.offset + 1, Content::Record(open.owned(&record)));
            }
        };
        let epoch = self.header.partition_leader_epoch;
        Some(Entry::new(&self.partition, Position { offset, epoch }, content))
    }
}

/// The most headers of one record, which are decoded before their memory is reserved.
pub(super) fn headers_max(client: &Client) -> usize {
    client.budget().capacity(Pool::Work) / 8 / HEADER_BYTES
}
