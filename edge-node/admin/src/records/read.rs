//! Reads a range of one partition, and passes on the records that match a filter.
//!
//! Records borrow from the fetched batch, so reading past one allocates nothing. The response, the
//! decompressed batch and a large record's output are each reserved from the memory budget. If that
//! fails, so does the read, and the span stays at that record.

use super::memory::{ensure, with_memory};
use super::{Decoder, Filter, Offsets, Pace, Payload, Texts};
use crate::index::Index;
use crate::readings::name_in;
use crate::{Error, Result};
use smol::Timer;
use std::ops::{ControlFlow, Range};
use std::time::{Duration, Instant};
use weir_client::{
    Client, ErrorKind, FetchFrom, FetchLimits, Handling, OutOfRange, OwnedRecord, RecordBatch,
    RecordCursor, RecordRef, RequestKind, Skips,
};
use weir_net::budget::{Budget, Pool, Reservation, Shortage};
use weir_protocol::batch::{self, Headers};
use weir_protocol::error::ErrorCode;
use weir_protocol::limit_reached;
use weir_sql::Record as Stored;

/// Fetches start small, because many callers want only a few records.
const FETCH_BYTES_MIN: usize = 32 << 10;
const FETCH_BYTES_MAX: usize = 1 << 20;
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Long enough for Apache Kafka to replace a leader.
const RETRY_TIME: Duration = Duration::from_secs(30);
/// A page's reader lives long, and its topic may be created again.
const NARROWED_FOR: Duration = Duration::from_secs(5);

/// Fewer records than this after the end of an index are read rather than searched by time.
const UNINDEXED_MAX: i64 = 20_000;

/// Receives a matching record. If it breaks, the next fetch starts with that record.
type Visit<'f> = &'f mut dyn FnMut(&Record<'_>) -> ControlFlow<()>;

/// A record with its topic, and with the JSON that schemas have decoded it to.
pub struct Record<'a> {
    pub topic: &'a str,
    pub stored: Stored<'a>,
    pub texts: &'a Texts,
}

/// The offsets of a partition that remain to be read.
#[derive(Clone)]
pub struct Span {
    pub topic: String,
    pub partition: i32,
    pub offset: i64,
    pub end: i64,
    /// The largest timestamp in the batch that was read last.
    batch_time: Option<i64>,
    fetch_bytes: usize,
}

/// The form that a caller gives each record, which determines the memory to reserve for it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Output {
    #[default]
    Excerpts,
    /// A copy of the key, the value or a header.
    Stored,
    Json,
    /// A row that holds the value this many times.
    Csv {
        copies: usize,
    },
}

#[derive(Default)]
pub struct Reader {
    output: Output,
    filter: Filter,
    decoder: Decoder,
    index: Index,
    /// For each topic, a client that skips what the filter rules out, and when it was made.
    narrowed: Vec<(String, Client, Instant)>,
    read: u64,
    damaged_count: u64,
    stalled_since: Option<Instant>,
    /// The offsets that the last fetch has passed because their records are lost.
    missing: Vec<(Range<i64>, Loss)>,
}

#[derive(Clone, Copy)]
pub enum Loss {
    Deleted,
    Damaged,
}

impl<'a> Record<'a> {
    /// The key as it is shown: decoded, if possible.
    pub fn key(&self) -> Option<&'a [u8]> {
        self.texts.json(0).or(self.stored.key)
    }

    /// The value as it is shown: decoded, if possible.
    pub fn value(&self) -> Option<&'a [u8]> {
        self.texts.json(1).or(self.stored.value)
    }

    pub fn mqtt_topic(&self) -> Option<&'a [u8]> {
        self.stored.headers.iter_bytes().find(|(name, _)| *name == b"mqtt.topic")?.1
    }

    /// The name of the record's sensor.
    pub fn sensor(&self) -> String {
        name_in(self.stored.key, self.stored.headers).unwrap_or_else(|| self.topic.into())
    }

    pub(super) fn payload(&self) -> Option<Payload<'_>> {
        let decoded = self.texts.typed[1].as_deref().map(Payload::decoded);
        decoded.or_else(|| Payload::of(self.stored.value?))
    }

    fn with_texts<'t>(&'t self, texts: &'t Texts) -> Record<'t> {
        Record { topic: self.topic, stored: Stored { ..self.stored }, texts }
    }
}

impl Span {
    pub fn new(topic: &str, partition: i32, offsets: std::ops::Range<i64>) -> Span {
        let (topic, offset, end) = (topic.into(), offsets.start.max(0), offsets.end);
        Span { topic, partition, offset, end, batch_time: None, fetch_bytes: FETCH_BYTES_MIN }
    }

    /// Returns a span for each partition of `starts`.
    pub fn between(starts: Offsets, ends: &Offsets) -> Vec<Span> {
        let span = |(place, start): ((String, i32), i64)| {
            Span::new(&place.0, place.1, start..ends.get(&place).copied().unwrap_or(start))
        };
        starts.into_iter().map(span).collect()
    }

    pub fn is_empty(&self) -> bool {
        self.offset >= self.end
    }

    pub(super) fn batch_time(&self) -> Option<i64> {
        self.batch_time
    }
}

impl Reader {
    pub fn new(filter: Filter, decoder: Decoder) -> Reader {
        Reader { filter, decoder, ..Reader::default() }
    }

    pub fn with_output(self, output: Output) -> Reader {
        Reader { output, ..self }
    }

    pub fn with_index(self, index: Index) -> Reader {
        Reader { index, ..self }
    }

    /// The number of records that it has passed because they are damaged.
    pub fn damaged_count(&self) -> u64 {
        self.damaged_count
    }

    /// The offsets that the last fetch has passed because their records are lost.
    pub fn missing(&self) -> &[(Range<i64>, Loss)] {
        &self.missing
    }

    /// Call this before records are read a second time.
    pub(super) fn forget_damage(&mut self) {
        self.damaged_count = 0;
    }

    pub fn filter(&self) -> &Filter {
        &self.filter
    }

    /// The number of records read so far, whether or not they matched.
    pub fn read(&self) -> u64 {
        self.read
    }

    /// Fetches once, reads for about a second at most, and advances the span past the committed
    /// records that were read. A partition that is unavailable for a while makes no progress, and
    /// then fails.
    pub async fn fetch(
        &mut self,
        client: &Client,
        span: &mut Span,
        visit: Visit<'_>,
    ) -> Result<ControlFlow<()>> {
        let before = span.offset;
        self.missing.clear();
        let from = FetchFrom::new(&span.topic, span.partition, before);
        let limits = FetchLimits::immediate(span.fetch_bytes as i32);
        let narrowed = self.narrow(client, &span.topic).await.budgeted();
        let cursor = match RecordCursor::fetch(&narrowed, from, limits).await {
            Err(error) if error.is_retriable() && !error.is_memory() => None,
            cursor => cursor?,
        };
        let mut flow = ControlFlow::Continue(());
        match cursor.map(|cursor| (cursor.response().error_code, cursor)) {
            Some((ErrorCode::NONE, cursor)) => {
                flow = self.batches(&client.budget(), cursor, span, visit).await?
            }
            Some((ErrorCode::OFFSET_OUT_OF_RANGE, mut cursor)) => {
                match cursor.return_into_range(client).await? {
                    OutOfRange::Deleted(_) => {
                        span.offset = cursor.offset();
                        self.missing.push((before..span.offset.min(span.end), Loss::Deleted));
                    }
                    OutOfRange::Truncated => span.offset = span.end,
                    OutOfRange::Transient => {}
                }
            }
            Some((code, _)) if !Handling::of(RequestKind::Fetch, code).repeats() => {
                let context = format!("fetching {}-{}", span.topic, span.partition);
                return Err(weir_client::Error::new(ErrorKind::Code(code), context).into());
            }
            _ => {}
        }
        match span.offset == before && flow.is_continue() {
            true => self.pause(client, span).await?,
            false => self.stalled_since = None,
        }
        Ok(flow)
    }

    /// Reads the first matching record of a span. Returns whether there is one.
    pub async fn first(
        &mut self,
        client: &Client,
        span: &mut Span,
        visit: &mut dyn FnMut(&Record<'_>),
    ) -> Result<bool> {
        let mut once = |record: &Record<'_>| {
            visit(record);
            ControlFlow::Break(())
        };
        while !span.is_empty() {
            if self.fetch(client, span, &mut once).await?.is_break() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Decodes and filters a record that a consumer has polled. Returns whether it matches.
    pub async fn polled(
        &mut self,
        (topic, partition): (&str, i32),
        record: &OwnedRecord,
        visit: &mut dyn FnMut(&Record<'_>),
    ) -> Result<bool> {
        let headers = record.headers.iter().map(|(name, value)| (name.as_str(), value.as_deref()));
        let mut buffer = Vec::new();
        let headers = Headers::encode(&headers.collect::<Vec<_>>(), &mut buffer);
        let (key, value) = (record.key.as_deref(), record.value.as_deref());
        let (offset, timestamp) = (record.offset, record.timestamp);
        let stored = Stored { partition, offset, timestamp, key, value, headers };
        let record = Record { topic, stored, texts: &Texts::default() };
        if !self.filter.matches_stored(&record) {
            return Ok(false);
        }
        let budget = &Budget::unlimited();
        let texts = self.examine(&record, (budget, &mut budget.empty(Pool::Work))).await?;
        Ok(texts.map(|texts| visit(&record.with_texts(&texts))).is_some())
    }

    /// Returns the spans of the partitions in which the index makes a search by time unnecessary.
    /// That search would unpack a whole pack, even of a partition that has nothing to read.
    pub(super) async fn indexed_spans(&mut self, client: &Client, topic: &str) -> Vec<Span> {
        let selection = self.filter.selection();
        let skips = self.index.skips(client, topic, &selection).await;
        let is_enough = |Skips { log, offsets, .. }: &&Skips| match &offsets[..] {
            [] => false,
            [all] if all.start <= log.start => log.end - all.end < UNINDEXED_MAX,
            _ => true,
        };
        let span = |it: &Skips| Span::new(topic, it.partition, it.log.clone());
        let spans = skips.iter().filter(is_enough).map(span).collect();
        let narrowed = client.narrowed(Some(topic), &selection, skips);
        self.narrowed.insert(0, (topic.into(), narrowed, Instant::now()));
        spans
    }

    async fn narrow(&mut self, client: &Client, topic: &str) -> Client {
        self.narrowed.retain(|(.., made)| made.elapsed() < NARROWED_FOR);
        let known = self.narrowed.iter().find(|(name, ..)| name == topic).map(|it| &it.1);
        if let Some(known) = known.or(client.is_narrowed().then_some(client)) {
            return known.clone();
        }
        let narrowed = self.index.narrow(client, topic, &self.filter.selection()).await;
        self.narrowed.push((topic.into(), narrowed.clone(), Instant::now()));
        narrowed
    }

    async fn pause(&mut self, client: &Client, span: &Span) -> Result<()> {
        // Fails if the topic was deleted.
        client.topic(&span.topic).await?;
        if self.stalled_since.get_or_insert_with(Instant::now).elapsed() >= RETRY_TIME {
            let Span { topic, partition, offset, .. } = span;
            let message =
                format!("cannot read {topic}-{partition} at offset {offset} at the moment");
            return Err(Error::Failed(message));
        }
        Timer::after(RETRY_PAUSE).await;
        Ok(())
    }

    async fn batches(
        &mut self,
        budget: &Budget,
        cursor: RecordCursor,
        span: &mut Span,
        visit: Visit<'_>,
    ) -> Result<ControlFlow<()>> {
        let (mut used_bytes, mut pace) = (0, Pace::new());
        for batch in cursor {
            let batch = batch?;
            let damaged = batch.damaged_count().min((span.end - span.offset).max(0) as u64);
            if damaged > 0 {
                self.damaged_count += damaged;
                let end = batch.end_offset().min(span.end);
                self.missing.push((end - damaged as i64..end, Loss::Damaged));
            }
            if batch.is_data() && batch.header().records_count > 0 {
                used_bytes += batch.header().batch_bytes as usize;
                span.batch_time = Some(batch.header().max_timestamp);
                if let Some(flow) = self.records((budget, &mut pace), &batch, span, visit).await? {
                    span.fetch_bytes = used_bytes.clamp(FETCH_BYTES_MIN, FETCH_BYTES_MAX);
                    return Ok(flow);
                }
            }
            span.offset = span.offset.max(batch.end_offset()).min(span.end);
            if span.is_empty() || pace.share_thread().await && pace.is_overdue() {
                return Ok(ControlFlow::Continue(()));
            }
        }
        span.fetch_bytes = (span.fetch_bytes * 4).min(FETCH_BYTES_MAX);
        Ok(ControlFlow::Continue(()))
    }

    /// Returns the outcome of the fetch if that ends before the batch does.
    async fn records(
        &mut self,
        (budget, pace): (&Budget, &mut Pace),
        batch: &RecordBatch,
        span: &mut Span,
        visit: Visit<'_>,
    ) -> Result<Option<ControlFlow<()>>> {
        let (header, open) = (batch.header(), batch.open_waiting().await?);
        let is_ruled_out = self.filter.rules_out(open.section());
        let is_whole = span.offset <= header.base_offset.0 && header.last_offset().0 < span.end;
        if is_ruled_out && is_whole && self.decoder.is_off() {
            self.read += u64::try_from(header.records_count).unwrap_or(0);
            return Ok(None);
        }
        let (partition, plain) = (span.partition, Texts::default());
        let mut memory = budget.empty(Pool::Work);
        for record in open.unread() {
            let RecordRef { offset, timestamp, data } = record?;
            if offset >= span.end {
                break;
            }
            let batch::Record { key, value, headers, .. } = data;
            let stored = Stored { partition, offset, timestamp, key, value, headers };
            let record = Record { topic: &span.topic, stored, texts: &plain };
            let may_be_encoded = self.decoder.applies_to([key, value]);
            let is_tested =
                (may_be_encoded || !is_ruled_out) && self.filter.matches_stored(&record);
            if is_tested {
                span.offset = span.offset.max(offset);
                if let Some(texts) = self.examine(&record, (budget, &mut memory)).await?
                    && visit(&record.with_texts(&texts)).is_break()
                {
                    span.offset = offset;
                    return Ok(Some(ControlFlow::Break(())));
                }
                memory.shrink_to(0);
            }
            self.read += 1;
            let may_be_slow = is_tested && (may_be_encoded || self.filter.condition.is_some());
            let is_due = pace.count(value.map_or(0, <[u8]>::len)) || may_be_slow;
            // One response can take minutes to search. Its memory and the caller's turn are shared.
            if is_due && pace.share_thread().await && pace.is_overdue() {
                span.offset = span.offset.max(offset.min(header.last_offset().0) + 1);
                return Ok(Some(ControlFlow::Continue(())));
            }
        }
        Ok(None)
    }

    /// Decodes a record. If it matches, reserves the memory for its output, and returns its texts.
    async fn examine(
        &mut self,
        record: &Record<'_>,
        memory: (&Budget, &mut Reservation),
    ) -> Result<Option<Texts>> {
        let parts = [record.stored.key, record.stored.value];
        if self.decoder.applies_to(parts) {
            self.decoder.look_up(parts).await?;
        }
        let attempt = |memory: &mut Reservation| {
            let texts = self.decoder.texts(parts, memory)?;
            let record = record.with_texts(&texts);
            if self.filter.condition.is_some() {
                // The condition copies the columns that it reads.
                ensure(memory, texts.bytes() + 2 * record.value().map_or(0, <[u8]>::len))?;
            }
            let matches = self.filter.matches_decoded(&record);
            if matches!(matches, Ok(true)) {
                ensure(memory, texts.bytes().saturating_add(self.output.bytes(&record)))?;
            }
            Ok(matches.map(|matches| matches.then_some(texts)))
        };
        with_memory(memory, attempt).await.map_err(|shortage| explain(shortage, record))?
    }
}

fn explain(shortage: Shortage, Record { topic, stored, .. }: &Record<'_>) -> Error {
    if !shortage.is_permanent {
        return shortage.into();
    }
    let Stored { partition, offset, .. } = stored;
    let message = format!(
        "the record at offset {offset} of {topic}-{partition} is too large: {shortage}. Read it \
         with `weir consume`, or start after it"
    );
    limit_reached!("{message}");
    Error::Failed(message)
}
