//! Fetches the partitions of a query's inputs, and decides which one is read next.
//!
//! A table is loaded first, and its later changes are read in their order of arrival among the rows
//! that are joined with it. Of the streams, the partition that is furthest behind in time comes
//! first. Otherwise a backlog would keep the windows of one partition open until all others had
//! caught up.
//!
//! If memory is too short for a batch of every partition, those without one are passed over, and
//! are the first to be fetched once the others have moved ahead. One batch is therefore all that a
//! query needs to make progress.

use std::collections::{BTreeMap, HashSet};
use std::time::{Duration, Instant};

use futures_lite::FutureExt;
use weir_protocol::error::ErrorCode;
use weir_protocol::types::TopicId;

use super::clock::{Feed, LONG_AGO, Moment, Receipt};
use super::cursor::Cursor;
use crate::catalog::{InputPositions, Position};
use crate::plan::{Mode, Plan};
use weir_client::{Client, Error, FetchFrom, FetchLimits, OutOfRange, RecordCursor};
use weir_net::runtime::sleep;

/// The interval at which a query checks for new partitions.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);

/// The bytes that are fetched for all partitions of an input together, and for each at least.
const FETCH_BYTES: usize = 512 << 10;
const PARTITION_BYTES_MIN: usize = 16 << 10;

/// No further batch of an input is opened while it has this many bytes buffered.
const BUFFERED_BYTES_MAX: usize = 8 << 20;

/// The same for a query that could not keep its records, and would decompress them in vain.
const FRUGAL_BYTES_MAX: usize = 2 << 20;

#[derive(Default)]
pub struct Inputs {
    topics: Vec<InputTopic>,
    cursors: Vec<Cursor>,
    is_bounded: bool,
    is_timed: bool,
    /// Whether unread records have been dropped since the query last reached its end.
    is_frugal: bool,
    refreshed: Option<Instant>,
    /// Whether the saved positions have been compared with the history of the logs.
    is_verified: bool,
    /// The inputs whose topics were created again, until [`Inputs::take_replaced`] is called.
    replaced: Vec<usize>,
    /// Whether the last fetch brought a record, or at least markers and aborted batches.
    has_moved: bool,
    now: Moment,
}

struct InputTopic {
    name: String,
    id: TopicId,
    is_lookup: bool,
    /// Set if queries write to it.
    feed: Option<Feed>,
}

/// Waits until one of the partitions has a record at its offset, for at most `limit`.
pub async fn wait_for_records(client: &Client, mut from: Vec<FetchFrom>, limit: Duration) {
    let mut seen = HashSet::new();
    from.retain(|it| seen.insert((it.topic.clone(), it.partition)));
    let limits =
        FetchLimits { max_wait: limit, min_bytes: 1, max_bytes: 1, partition_max_bytes: 1 };
    let is_fine =
        |all: Vec<RecordCursor>| all.iter().all(|it| !it.response().error_code.is_error());
    let (client, ids) = (client.budgeted_without_waiting(), BTreeMap::new());
    if from.is_empty()
        || !RecordCursor::fetch_all(&client, &ids, &from, limits).await.is_ok_and(is_fine)
    {
        sleep(limit.min(Duration::from_millis(250))).await;
    }
}

impl Inputs {
    pub fn new(plan: &Plan, positions: &[InputPositions]) -> Inputs {
        let (is_bounded, mut topics, mut cursors) = (plan.mode == Mode::Bounded, vec![], vec![]);
        for (index, input) in plan.inputs.iter().enumerate() {
            let InputPositions { topic_id, partitions } =
                positions.get(index).cloned().unwrap_or_default();
            topics.push(InputTopic {
                name: input.source.topic.clone(),
                id: topic_id,
                is_lookup: input.is_lookup,
                feed: None,
            });
            let partitions = partitions.into_iter().zip(0..);
            cursors.extend(
                partitions.map(|(at, partition)| Cursor::new((index, partition), at, is_bounded)),
            );
        }
        Inputs { topics, cursors, is_bounded, is_timed: plan.is_timed(), ..Inputs::default() }
    }

    pub fn positions(&self) -> Vec<InputPositions> {
        let of_input = |(index, topic): (usize, &InputTopic)| {
            let own = self.cursors.iter().filter(|cursor| cursor.input() == index);
            InputPositions {
                topic_id: topic.id,
                partitions: own.map(|it| it.position().clone()).collect(),
            }
        };
        self.topics.iter().enumerate().map(of_input).collect()
    }

    pub fn has_moved(&self) -> bool {
        self.has_moved
    }

    /// Whether queries write to an input.
    pub fn is_fed(&self, input: usize) -> bool {
        self.topics[input].feed.is_some()
    }

    pub fn take_replaced(&mut self) -> Vec<usize> {
        std::mem::take(&mut self.replaced)
    }

    pub fn cursors(&self) -> &[Cursor] {
        &self.cursors
    }

    pub fn cursor(&mut self, index: usize) -> &mut Cursor {
        &mut self.cursors[index]
    }

    /// The partitions that have a time, which are all but those of tables that are looked up.
    pub fn streams(&mut self) -> impl Iterator<Item = &mut Cursor> {
        self.cursors.iter_mut().filter(|cursor| !self.topics[cursor.input()].is_lookup)
    }

    pub fn resume_at(&mut self, horizon: i64) {
        self.cursors.iter_mut().for_each(|cursor| cursor.resume_at(horizon));
    }

    pub fn set_feeds(&mut self, feeds: &[Option<Feed>]) {
        self.topics.iter_mut().zip(feeds).for_each(|(topic, feed)| topic.feed = *feed);
    }

    pub fn start_turn(&mut self, now: Moment) {
        self.now = now;
    }

    /// The uptime before which everything that arrived in the streams has been read.
    pub fn horizon(&self) -> i64 {
        let streams = self.cursors.iter().filter(|cursor| self.rank(cursor).0);
        streams.map(Cursor::horizon).min().unwrap_or(LONG_AGO)
    }

    /// Describes the arrival of a cursor's next record. Only clocks that sensors share need more
    /// than their own arrivals.
    pub fn receipt(&mut self, index: usize, needs_frontier: bool) -> Receipt {
        let (cursor, now) = (&mut self.cursors[index], self.now);
        let feed = self.topics[cursor.input()].feed;
        let is_stamped = cursor.check_stamp(feed.is_some_and(|feed| feed.is_stamped));
        let (stamp, arrival) = (cursor.timestamp(), self.is_timed.then(|| cursor.arrival(now)));
        let needs_frontier = needs_frontier && arrival.flatten().is_some();
        let frontier = needs_frontier.then(|| self.streams().map(|it| it.frontier(now)).min());
        let frontier = frontier.flatten().unwrap_or(LONG_AGO);
        let is_merged = self.cursors[index].is_merged();
        Receipt { stamp, is_stamped, is_merged, arrival: arrival.flatten(), frontier }
    }

    /// The time that all partitions with unread records have reached.
    pub fn backlog_time(&mut self) -> Option<i64> {
        self.streams().filter(|cursor| !cursor.is_idle()).map(|cursor| cursor.time()).min()
    }

    /// The earliest and the latest time of the partitions' last records.
    pub fn times(&mut self) -> (i64, i64) {
        let times = self.streams().map(|cursor| cursor.position().time);
        times.map(|it| (it, it)).reduce(|a, b| (a.0.min(b.0), a.1.max(b.1))).unwrap_or_default()
    }

    /// The offsets at which a new record would let the query continue.
    pub fn awaited(&self) -> impl Iterator<Item = FetchFrom> {
        self.cursors.iter().filter(|it| it.needs_records()).map(|it| self.from(it))
    }

    /// Whether it cannot continue for lack of memory.
    pub fn is_starved(&self) -> bool {
        self.next().is_none() && self.cursors.iter().any(Cursor::is_starved)
    }

    pub fn buffered_bytes(&self) -> usize {
        self.cursors.iter().map(Cursor::buffered_bytes).sum()
    }

    /// Drops the records that have been fetched but not read.
    pub fn release(&mut self) {
        self.is_frugal |= self.buffered_bytes() > 0;
        self.cursors.iter_mut().for_each(Cursor::release);
    }

    /// Returns the cursor with the record that is next, unless a fetch is needed first.
    pub fn next(&self) -> Option<usize> {
        let (stream, table) = (self.first(true), self.first(false));
        let table = table.filter(|table| !self.is_ahead(&self.cursors[*table], stream));
        let stream = stream.filter(|stream| !self.awaits_table(&self.cursors[*stream]));
        table.or(stream).filter(|index| self.cursors[*index].has_record())
    }

    /// Returns the cursor of a stream, or of a table, that is furthest behind.
    fn first(&self, of_stream: bool) -> Option<usize> {
        if !of_stream && self.topics.len() == 1 {
            return None;
        }
        let (mut best, mut best_rank) = (None, (true, true, i64::MAX));
        for (index, cursor) in self.cursors.iter().enumerate() {
            let (is_stream, time) = self.rank(cursor);
            let can_pass = is_stream && cursor.has_failed() && !self.is_timed;
            if is_stream != of_stream || !cursor.has_record() && (can_pass || cursor.is_at_end()) {
                continue;
            }
            let is_dated = !is_stream && self.change_arrival(cursor).is_some();
            let rank = (is_dated, cursor.is_starved(), time);
            if best.is_none() || rank < best_rank {
                (best, best_rank) = (Some(index), rank);
            }
        }
        best
    }

    /// When the next record arrived, if that is known and was after the query's creation.
    fn change_arrival(&self, cursor: &Cursor) -> Option<i64> {
        let Position { offset, history_end, .. } = cursor.position();
        cursor.arrival(self.now).filter(|_| offset >= history_end && cursor.has_record())
    }

    /// Whether a table's next change may have arrived after the next record of a stream.
    fn is_ahead(&self, table: &Cursor, stream: Option<usize>) -> bool {
        let stream = stream.map(|index| &self.cursors[index]).filter(|it| !it.has_failed());
        self.change_arrival(table).zip(stream).is_some_and(|(changed, stream)| {
            !stream.is_starved()
                && (!stream.has_record() || stream.arrival(self.now).is_some_and(|at| at < changed))
        })
    }

    /// Whether the query that writes a table has yet to reach the next record of a stream.
    fn awaits_table(&self, stream: &Cursor) -> bool {
        let is_fed_table = |topic: &InputTopic| topic.is_lookup && topic.feed.is_some();
        self.topics.iter().any(is_fed_table) && {
            let at = self.change_arrival(stream).unwrap_or(LONG_AGO);
            let is_behind = |it: &Cursor| !it.has_record() && it.horizon() <= at;
            self.cursors.iter().any(|it| is_fed_table(&self.topics[it.input()]) && is_behind(it))
        }
    }

    /// Fetches for the partitions that have no record left, and counts the offsets that are gone.
    /// After an error, the partitions that it does not concern can still be read. It waits for
    /// memory for at most `patience`, and only if the query could not continue otherwise.
    pub async fn fill(
        &mut self,
        client: &Client,
        feeds: &[Option<Feed>],
        missed: &mut u64,
        patience: Duration,
    ) -> weir_client::Result<()> {
        self.set_feeds(feeds);
        let mut outcome = self.refresh(client).await;
        self.has_moved = false;
        self.is_frugal = self.is_frugal && !self.cursors.iter().all(Cursor::is_at_end);
        if self.is_verified {
            for (input, wanted) in self.wanted() {
                outcome = outcome.and(self.fetch(client, (input, &wanted), missed).await);
            }
        }
        if self.is_starved() {
            self.fetch_first(client).or(sleep(patience)).await;
        }
        if outcome.is_err() {
            self.refreshed = None;
        }
        outcome
    }

    /// Returns whether a cursor reads a stream, and its time.
    fn rank(&self, cursor: &Cursor) -> (bool, i64) {
        let is_stream = !self.topics[cursor.input()].is_lookup;
        (
            is_stream,
            if self.is_timed && is_stream { cursor.merge_time() } else { cursor.timestamp() },
        )
    }

    /// Returns the cursors to fetch for, by input. The streams that are furthest behind come first.
    /// Tables follow the streams, so that they are at least as new.
    fn wanted(&self) -> Vec<(usize, Vec<usize>)> {
        let is_stream = |cursor: &Cursor| self.rank(cursor).0;
        let comes_first = |it: &Cursor| it.has_record() && self.change_arrival(it).is_none();
        let is_loading =
            self.cursors.iter().any(|it| !is_stream(it) && (comes_first(it) || it.is_starved()));
        // Memory that was short is free again only once another partition has run dry.
        let is_dry = |it: &Cursor| it.needs_records() && !it.is_starved() && !it.is_at_end();
        let has_room = self.next().is_none() || self.cursors.iter().any(is_dry);
        let is_wanted = |it: &Cursor| {
            it.needs_records() && (has_room || !it.is_starved()) && !(is_loading && is_stream(it))
        };
        let mut indexes: Vec<usize> =
            (0..self.cursors.len()).filter(|index| is_wanted(&self.cursors[*index])).collect();
        indexes.sort_by_key(|index| {
            let (is_stream, time) = self.rank(&self.cursors[*index]);
            (!is_stream, time)
        });
        let mut wanted = Vec::<(usize, Vec<usize>)>::new();
        for index in indexes {
            let input = self.cursors[index].input();
            match wanted.iter_mut().find(|(known, _)| *known == input) {
                Some((_, indexes)) => indexes.push(index),
                None => wanted.push((input, vec![index])),
            }
        }
        wanted
    }

    async fn fetch(
        &mut self,
        client: &Client,
        (input, wanted): (usize, &[usize]),
        missed: &mut u64,
    ) -> weir_client::Result<()> {
        let own = self.cursors.iter().filter(|cursor| cursor.input() == input);
        let limit = if self.is_frugal { FRUGAL_BYTES_MAX } else { BUFFERED_BYTES_MAX };
        let mut room = limit.saturating_sub(own.map(Cursor::buffered_bytes).sum());
        let covered = self.topics[input].feed.map_or_else(|| Moment::now().uptime, |it| it.passed);
        for index in wanted {
            self.cursors[*index].start_fetch();
            self.cursors[*index].note_request(covered);
        }
        let responses = match self.request(&client.budgeted_without_waiting(), wanted).await {
            Err(error) if error.is_memory() => {
                wanted.iter().for_each(|index| self.cursors[*index].starve());
                return Ok(());
            }
            responses => responses?,
        };
        let (name, mut outcome) = (&self.topics[input].name, Ok(()));
        for mut fetched in responses {
            let cursor = &mut self.cursors[wanted[fetched.index()]];
            let (partition, offset) = (cursor.partition(), cursor.position().offset);
            match fetched.response().error_code {
                ErrorCode::NONE => {
                    cursor.fill(fetched, room > 0);
                    let used = if cursor.is_starved() { room } else { cursor.buffered_bytes() };
                    room = room.saturating_sub(used);
                }
                ErrorCode::OFFSET_OUT_OF_RANGE => match fetched.return_into_range(client).await? {
                    OutOfRange::Deleted(count) => {
                        *missed += count;
                        cursor.jump(fetched.offset());
                    }
                    OutOfRange::Truncated => cursor.jump(fetched.offset()),
                    OutOfRange::Transient => {}
                },
                code => outcome = Error::check(code, || format!("reading {name}-{partition}")),
            }
            self.has_moved |= cursor.has_record() || cursor.position().offset != offset;
        }
        outcome
    }

    /// Drops all records, and waits for the memory to read the partition that is needed most.
    async fn fetch_first(&mut self, client: &Client) {
        self.cursors.iter_mut().filter(|cursor| cursor.has_record()).for_each(Cursor::starve);
        let starved = (0..self.cursors.len()).filter(|index| self.cursors[*index].is_starved());
        let ranks = starved.map(|index| {
            let cursor = &self.cursors[index];
            // A partition that had nothing new when it was last asked cannot help.
            (self.rank(cursor).0, cursor.lag() == 0, self.rank(cursor).1, index)
        });
        let mut ranks: Vec<_> = ranks.collect();
        ranks.sort_unstable();
        for (.., index) in ranks {
            // The next ordinary fetch reports any error.
            let Ok(mut responses) = self.request(&client.budgeted(), &[index]).await else {
                return;
            };
            let fetched = responses.pop().filter(|it| !it.response().error_code.is_error());
            let Some(fetched) = fetched else { continue };
            self.cursors[index].fill_waiting(fetched).await;
            if self.cursors[index].has_record() {
                self.has_moved = true;
                break;
            }
        }
        // Tables must be at least as new as the record that is joined with them.
        let tables = self.cursors.iter_mut().filter(|it| self.topics[it.input()].is_lookup);
        tables.filter(|it| it.needs_records() && !it.is_starved()).for_each(Cursor::start_fetch);
    }

    /// Fetches for some cursors of one input.
    async fn request(
        &self,
        client: &Client,
        wanted: &[usize],
    ) -> weir_client::Result<Vec<RecordCursor>> {
        let from: Vec<FetchFrom> =
            wanted.iter().map(|index| self.from(&self.cursors[*index])).collect();
        let limits = FetchLimits {
            max_wait: Duration::ZERO,
            min_bytes: 0,
            max_bytes: BUFFERED_BYTES_MAX as i32 / 4,
            partition_max_bytes: (FETCH_BYTES / self.cursors.len()).max(PARTITION_BYTES_MIN) as i32,
        };
        let InputTopic { name, id, .. } = &self.topics[self.cursors[wanted[0]].input()];
        let mut ids = BTreeMap::new();
        ids.insert(name.clone(), *id);
        RecordCursor::fetch_all(client, &ids, &from, limits).await
    }

    /// Notices new partitions, and topics that were created again.
    async fn refresh(&mut self, client: &Client) -> weir_client::Result<()> {
        if self.is_bounded || self.refreshed.is_some_and(|at| at.elapsed() < REFRESH_INTERVAL) {
            self.is_verified |= self.is_bounded;
            return Ok(());
        }
        for (input, known) in self.topics.iter_mut().enumerate() {
            let topic = client.topic(&known.name).await?;
            if std::mem::replace(&mut known.id, topic.id) != topic.id {
                self.cursors.retain(|cursor| cursor.input() != input);
                self.replaced.push(input);
            }
            let count = self.cursors.iter().filter(|cursor| cursor.input() == input).count();
            for partition in count as i32..topic.partitions.len() as i32 {
                self.cursors.push(Cursor::new((input, partition), Position::default(), false));
            }
        }
        // A restore can take back records that were read, and new ones then reuse their offsets.
        for cursor in self.cursors.iter_mut().filter(|_| !self.is_verified) {
            let (name, Position { offset, epoch, .. }) =
                (&self.topics[cursor.input()].name, cursor.position());
            if let Some(epoch) = *epoch
                && let Some(end) = client.epoch_end(name, cursor.partition(), epoch).await?
                && end.offset < *offset
            {
                cursor.jump(end.offset);
            }
        }
        (self.is_verified, self.refreshed) = (true, Some(Instant::now()));
        Ok(())
    }

    fn from(&self, cursor: &Cursor) -> FetchFrom {
        let topic = &self.topics[cursor.input()].name;
        FetchFrom::new(topic, cursor.partition(), cursor.position().offset)
    }
}
