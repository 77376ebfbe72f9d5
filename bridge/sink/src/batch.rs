//! Collects rendered records until a batch is full or has lingered, and builds request bodies.
//!
//! Each item reserves the memory that it needs until it is delivered or rejected. A sink waits for
//! memory only while it has no items; otherwise it sends those first. The sinks together have half
//! of the work pool, in equal shares, so servers that hang cannot starve anything else. A sink
//! borrows beyond its share for a single record, or if its server works and the pool is nearly
//! empty. It returns that memory if its server is slow and another task is waiting.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_lite::future;
use sha1::{Digest, Sha1};
use weir_net::text::hex;
use weir_protocol::limits::LOG_TARGET;

use super::endpoint::RejectedResponse;
use super::positions::{Partition, Position};
use super::reader::{Content, Entry, Reader};
use super::rejected::COPY_BYTES_MAX;
use super::render::{RenderError, Renderer};
use super::template::Format;
use super::{Context, Sink};
use weir_client::Client;
use weir_net::budget::{Budget, Pool, Reservation};
use weir_net::runtime;

/// The time that an idle fetch waits. A new topic is included in the next one.
const IDLE_WAIT: Duration = Duration::from_millis(500);

/// The time for which a sink may keep fetched batches while other tasks wait for memory.
const TURN: Duration = Duration::from_secs(1);
/// The interval at which a waiting sink checks whether its memory is needed.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The records of a batch may take this many times the size of its body.
const RECORD_BYTES_FACTOR: usize = 4;
/// The memory that an item takes besides its record and text, in a queue that doubles.
const ITEM_BYTES: usize = 2 * size_of::<Item>();
/// The first attempt to render a record gets this multiple of its size, plus a constant.
const RENDER_FACTOR: usize = 6;
const RENDER_BYTES_MIN: usize = 16 << 10;
/// The reservation grows by at least this much, so that few records need the budget's lock.
const STEP_BYTES: usize = 16 << 10;

/// A batch may borrow while at most this fraction of the work pool is in use.
const BORROWING_PART: usize = 4;
/// A single record that borrows leaves this fraction of the work pool free.
const SLACK_PART: usize = 8;

pub(super) struct Item {
    pub entry: Entry,
    pub text: Text,
}

pub(super) enum Text {
    /// There is no record, or it has been delivered.
    None,
    /// The record's part of a body.
    Ready(String),
    /// The record has no reading to send.
    Ignored,
    /// With the reason, and any response of the server.
    Rejected(String, Option<Rc<RejectedResponse>>),
}

pub(super) struct Batcher<'a> {
    sink: &'a Sink,
    context: &'a Context,
    client: &'a Client,
    reader: Reader<'a>,
    renderer: Renderer<'a>,
    /// An entry that could not be rendered yet, for lack of memory or of its schema.
    waiting: Option<Entry>,
    /// The partition of the first dropped item, with which the next batch starts again.
    resumed: Option<Rc<Partition>>,
    budget: Budget,
    /// The memory for the items, and the part of it that they use.
    reserved: Reservation,
    used_bytes: usize,
    limit_bytes: usize,
    item_bytes_max: usize,
    is_limit_logged: bool,
}

#[allow(clippy::large_enum_variant, reason = "it is only returned, once for each record")]
enum Next {
    Item(Item),
    /// All fetched records have been returned.
    Drained,
    /// The items must be sent before there is memory for more.
    Full,
}

impl Item {
    pub fn sendable(&self) -> Option<&str> {
        if let Text::Ready(text) = &self.text { Some(text) } else { None }
    }

    /// The peak memory of the item. Its text is copied into the body and the connection's buffer.
    /// If it is rejected, its record is copied into a batch and a request instead.
    fn memory(&self) -> usize {
        let (record, text) = (self.entry.record_bytes(), self.sendable().map_or(0, str::len));
        let copied = if record <= COPY_BYTES_MAX { record } else { 0 };
        ITEM_BYTES + record + (3 * text).max(2 * copied)
    }
}

impl<'a> Batcher<'a> {
    pub fn new(sink: &'a Sink, context: &'a Context, client: &'a Client) -> Batcher<'a> {
        let budget = client.budget();
        Batcher {
            sink,
            context,
            client,
            reader: Reader::new(sink, client),
            renderer: Renderer::new(sink, context),
            waiting: None,
            resumed: None,
            reserved: budget.empty(Pool::Work),
            item_bytes_max: budget.bytes_max(Pool::Work),
            budget,
            used_bytes: 0,
            limit_bytes: 0,
            is_limit_logged: false,
        }
    }

    /// Adds items until the batch is full or has lingered. An idle sink returns with none.
    pub async fn fill(
        &mut self,
        items: &mut VecDeque<Item>,
        may_borrow: bool,
    ) -> Result<(), String> {
        self.renderer.forget_schemas();
        let spare = if may_borrow { self.budget.capacity(Pool::Work) / BORROWING_PART } else { 0 };
        self.limit_bytes = self.share_bytes().max(spare);
        self.trim(items);
        let filled = self.collect(items).await;
        self.reserved.shrink_to(self.used_bytes);
        filled
    }

    /// Releases the memory of the items that are no longer among `items`.
    pub fn trim(&mut self, items: &VecDeque<Item>) {
        self.used_bytes = items.iter().map(Item::memory).sum();
        self.reserved.shrink_to(self.used_bytes);
    }

    /// Whether the items take more than the sink's share of the budget.
    pub fn is_borrowing(&self) -> bool {
        self.reserved.bytes() > self.share_bytes()
    }

    /// Whether the items take more than all sinks' shares, as only a single record can.
    pub fn is_large(&self) -> bool {
        self.reserved.bytes() > self.share_bytes() * self.context.sinks_count
    }

    /// Drops the fetched batches, which are fetched again when they are needed. The items get
    /// copies of their records.
    pub fn drop_batches(&mut self, items: &mut VecDeque<Item>) {
        self.waiting.take().inspect(|entry| entry.unread());
        self.reader.clear();
        self.renderer.forget_schemas();
        items.iter_mut().for_each(|item| item.entry.detach());
    }

    /// Drops the items too, so that their records are read again.
    pub fn drop_all(&mut self, items: &mut VecDeque<Item>) {
        self.drop_batches(&mut VecDeque::new());
        self.resumed = items.front().map(|it| it.entry.partition.clone()).or(self.resumed.take());
        std::mem::take(items).iter().rev().for_each(|item| item.entry.unread());
        self.trim(items);
    }

    /// Drops the fetched batches once they have had their turn and another task needs memory.
    /// It runs beside a slow operation, and never returns.
    pub async fn give_way<T>(&mut self, items: &mut VecDeque<Item>) -> T {
        end_of_turn(&self.budget, self.reader.opened_at()).await;
        self.drop_batches(items);
        future::pending().await
    }

    /// Like [`Self::give_way`], but completes once another task waits for memory that the items
    /// have borrowed. That is at `earliest` or later.
    pub async fn recalled(&mut self, items: &mut VecDeque<Item>, earliest: Instant) {
        if !self.is_borrowing() {
            return self.give_way(items).await;
        }
        end_of_turn(&self.budget, self.reader.opened_at()).await;
        self.drop_batches(items);
        runtime::sleep_until(earliest).await;
        while !self.reserved.is_awaited() {
            runtime::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Returns the record at an offset if it can be sent, without moving the position. The caller
    /// must hold no items, and keeps the reservation while it sends.
    pub async fn peek(&self, partition: &Partition, offset: i64) -> Option<(Item, Reservation)> {
        let copy = Rc::new(partition.clone());
        copy.read.set(Position::at(offset));
        // Losses are counted when the sink itself gets to them.
        copy.lost_until.set(i64::MAX);
        let mut other = Batcher::new(self.sink, self.context, self.client);
        other.reader.fetch(vec![copy], Duration::ZERO, true).await.ok()?;
        let Next::Item(item) = other.next(true).await.ok()? else { return None };
        item.sendable()?;
        let memory = other.reserved.split(item.memory());
        Some((item, memory))
    }

    /// Returns the body of a request for some items, and its `Idempotency-Key`.
    pub fn request(&self, items: &mut dyn Iterator<Item = &Item>) -> (String, String) {
        let settings = &self.sink.settings;
        let (open, separator, close) = match settings.format {
            Format::Json if settings.batch_records > 1 => ("[", ",", "]"),
            Format::Json | Format::Text => ("", "", ""),
            Format::Ndjson | Format::Line => ("", "\n", "\n"),
        };
        let texts: Vec<_> = items.filter_map(|it| Some((&it.entry, it.sendable()?))).collect();
        let length: usize = texts.iter().map(|(_, text)| text.len() + 1).sum();
        let (mut body, mut key) = (String::with_capacity(length + 1) + open, String::new());
        let (mut others, mut digest) = (0, Sha1::new());
        for (entry, text) in texts {
            let id = entry.id(&self.context.cluster_id.borrow());
            if key.is_empty() {
                key = id;
            } else {
                body.push_str(separator);
                digest.update(id);
                others += 1;
            }
            body.push_str(text);
        }
        // A server that has seen the first record in another batch must not drop this one.
        if others > 0 {
            key.push_str(&format!("+{others}-"));
            key.push_str(&hex(&digest.finalize()[..8]));
        }
        (body + close, key)
    }

    pub fn share_bytes(&self) -> usize {
        self.budget.capacity(Pool::Work) / 2 / self.context.sinks_count
    }

    async fn collect(&mut self, items: &mut VecDeque<Item>) -> Result<(), String> {
        let settings = &self.sink.settings;
        let (mut records, mut bytes, mut memory) = (0, 0, 0);
        let (mut counted, mut deadline) = (0, None::<Instant>);
        let linger = if self.resumed.is_some() { Duration::ZERO } else { settings.linger };
        loop {
            for item in items.range(counted..) {
                records += usize::from(item.sendable().is_some());
                bytes += item.sendable().map_or(0, |text| text.len() + 1);
                memory += size_of::<Entry>() + item.entry.record_bytes();
            }
            counted = items.len();
            if records >= settings.records_max()
                || bytes >= settings.batch_bytes
                || memory >= settings.batch_bytes * RECORD_BYTES_FACTOR
                || counted > 0 && self.used_bytes >= self.limit_bytes
            {
                return Ok(());
            }
            let may_wait = items.is_empty();
            match self.next(may_wait).await? {
                Next::Item(item) => {
                    items.push_back(item);
                    continue;
                }
                Next::Full => return Ok(()),
                Next::Drained => self.reserved.shrink_to(self.used_bytes),
            }
            if deadline.is_some_and(|deadline| runtime::now() >= deadline) {
                return Ok(());
            }
            if !items.is_empty() {
                deadline.get_or_insert_with(|| runtime::now() + linger);
            }
            // A fetch that waits would wait for every idle leader of a site.
            if self.fetch(Duration::ZERO, may_wait).await? {
                continue;
            }
            match deadline {
                Some(_) if self.is_borrowing() => return Ok(()),
                Some(deadline) => {
                    future::or(runtime::sleep_until(deadline), self.give_way(items)).await;
                    self.fetch(Duration::ZERO, may_wait).await?;
                }
                None if self.fetch(IDLE_WAIT, may_wait).await? => {}
                None => return Ok(()),
            }
        }
    }

    async fn fetch(&mut self, wait: Duration, may_wait: bool) -> Result<bool, String> {
        let resumed = self.resumed.take().map(|partition| vec![partition]);
        let partitions = resumed.unwrap_or_else(|| self.sink.positions.partitions());
        let fetched = self.reader.fetch(partitions, wait, may_wait).await;
        fetched.map_err(|error| error.to_string())
    }

    /// Renders the next entry. After an error, the caller may continue without losing it.
    async fn next(&mut self, may_wait: bool) -> Result<Next, String> {
        let entry = match self.waiting.take() {
            Some(entry) => Some(entry),
            None => self.reader.next(may_wait).await.map_err(|error| error.to_string())?,
        };
        let Some(mut entry) = entry else { return Ok(Next::Drained) };
        if !self.restore(&mut entry, may_wait).await? {
            return Ok(Next::Full);
        }
        let mut item = Item { entry, text: Text::None };
        match self.render(&mut item, may_wait).await {
            Ok(true) => {
                self.used_bytes += item.memory();
                Ok(Next::Item(item))
            }
            other => {
                self.waiting = Some(item.entry);
                other.map(|_| Next::Full)
            }
        }
    }

    /// In a replay, gives an entry its original record. Returns false at the end of the replay.
    async fn restore(&mut self, entry: &mut Entry, may_wait: bool) -> Result<bool, String> {
        let Some(replay) = self.sink.replay.as_ref().filter(|_| entry.source.is_none()) else {
            return Ok(true);
        };
        let client = match may_wait {
            true => self.client.budgeted(),
            false => self.client.budgeted_without_waiting(),
        };
        let restored = match entry.previous.offset < replay.offsets.end {
            true => Box::pin(replay.restore(entry, (self.sink, self.context), &client))
                .await
                .map(|()| true),
            false => Ok(false),
        };
        if !matches!(restored, Ok(true)) {
            self.reader.clear();
            entry.unread();
        }
        restored.map_err(|error| error.to_string())
    }

    /// Gives an item its text, with more memory in each attempt. Returns false if there is none.
    async fn render(&mut self, item: &mut Item, may_wait: bool) -> Result<bool, String> {
        let mut room = item.entry.record_bytes().saturating_mul(RENDER_FACTOR) + RENDER_BYTES_MIN;
        loop {
            room = room.min(self.item_bytes_max);
            if !self.make_room(room, may_wait).await? {
                return Ok(false);
            }
            let record = match &item.entry.content {
                Content::Record(record) => record,
                Content::Lost => {
                    item.text = Text::Ignored;
                    return Ok(true);
                }
                other => {
                    item.text = other.reason().map_or(Text::None, |why| Text::Rejected(why, None));
                    return Ok(true);
                }
            };
            let (budget, opened_at) = (&self.budget, self.reader.opened_at());
            let rendered = async { Some(self.renderer.render(&item.entry, record, room).await) };
            let interrupted = async {
                runtime::sleep(TURN).await;
                end_of_turn(budget, opened_at).await;
                None
            };
            item.text = match future::or(rendered, interrupted).await {
                Some(Ok(text)) => text.map(shrunk).map_or(Text::Ignored, Text::Ready),
                Some(Err(RenderError::Invalid(why))) => Text::Rejected(why, None),
                Some(Err(RenderError::NeedsMoreMemory)) => Text::None,
                Some(Err(RenderError::Unavailable(error))) => {
                    return Err(format!("looking up a schema: {error}"));
                }
                None => return Err("looking up a schema: the registry is slow".into()),
            };
            if !matches!(item.text, Text::None) && item.memory() <= room {
                return Ok(true);
            }
            if room == self.item_bytes_max {
                self.give_up(item);
                return Ok(true);
            }
            room = room.saturating_mul(2);
        }
    }

    /// Makes sure that `bytes` are reserved beyond those of the items.
    async fn make_room(&mut self, bytes: usize, may_wait: bool) -> Result<bool, String> {
        let total = self.used_bytes.saturating_add(bytes);
        if total <= self.reserved.bytes() {
            return Ok(true);
        }
        let share = self.share_bytes();
        if !may_wait {
            let others = self.budget.used_bytes(Pool::Work).saturating_sub(self.reserved.bytes());
            let limit = self.limit_bytes.saturating_sub(others).max(share);
            let stepped = total.saturating_add(STEP_BYTES).min(limit);
            return Ok(total <= limit && self.reserved.try_resize(stepped).is_ok());
        }
        self.reserved.shrink_to(0);
        let slack = if total > share { self.budget.capacity(Pool::Work) / SLACK_PART } else { 0 };
        let reserved = self.budget.reserve(Pool::Work, (total + slack).min(self.item_bytes_max));
        self.reserved = reserved.await.map_err(|shortage| shortage.to_string())?;
        self.reserved.shrink_to(total);
        Ok(true)
    }

    /// Rejects a record that needs more than the largest reservation.
    fn give_up(&mut self, item: &mut Item) {
        let reason = format!(
            "the record needs more than the {} MiB of memory that this gateway allows a request",
            self.item_bytes_max >> 20
        );
        if !std::mem::replace(&mut self.is_limit_logged, true) {
            let name = &self.sink.settings.name;
            log::warn!(
                target: LOG_TARGET,
                "sink {name} rejects a record: {reason}. Send smaller records, use a template \
                 that selects less of them, or give the gateway more memory"
            );
        }
        if item.entry.record_bytes() > COPY_BYTES_MAX {
            item.entry.content = Content::TooLarge;
        }
        item.text = Text::Rejected(reason, None);
    }
}

/// Completes once another task needs memory, and batches opened at this time have had their turn.
async fn end_of_turn(budget: &Budget, opened_at: Option<Instant>) {
    while opened_at.is_some_and(|at| runtime::elapsed(at) < TURN) || !budget.is_contended() {
        runtime::sleep(CHECK_INTERVAL).await;
    }
}

fn shrunk(mut text: String) -> String {
    // Small texts fit the constant part of an item's memory.
    if text.capacity() - text.len() > size_of::<Item>() {
        text.shrink_to_fit();
    }
    text
}
