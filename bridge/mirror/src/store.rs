//! The state of a route that the site itself stores, in the compacted topic `__mirrors`.
//!
//! ```text
//! key                     value: version 1, then postcard
//! route <route>           RouteRecord: the route's name at the target, its processes, its patterns
//! paused <route>          empty while the route is paused, a tombstone after it is resumed
//! topic <route> <topic>   TopicRecord: the topic ids on both sides, each partition's position
//! topic <route> <topic> <target topic> <centre>   the same, for an earlier destination
//! usage                   the traffic of all routes in this month (see `usage`)
//! ```
//!
//! Route and topic records are followed by their history, also encoded with postcard. A topic's
//! history is followed by its backfills, and a route's by its floor for thinning. Last come the
//! topic's placement, carrier, superseded positions, backfilled ranges, predecessors and former
//! partitions, and the site's name in the route's identity. Earlier releases ignore what is new.
//!
//! The target's committed positions take precedence, but they expire after seven days
//! (`offsets.retention.minutes`); the saved ones then show what the target had confirmed. The topic
//! is replicated, so the next gateway to run the route has the same state.
//!
//! The offsets of a local consumer group would not do: they expire too, and cannot hold the paused
//! state or the route's identity.
//!
//! Confirmed positions are saved at the first transaction after a pause, then every
//! [`SAVE_INTERVAL`], when the link fails, and at shutdown. Saving them for every transaction would
//! double the flushes of a card that receives one reading per second.
//!
//! On a read-only card or a full disk, the state stays in memory and the route keeps sending.

mod encoding;
mod records;

pub(crate) use records::{
    BackfilledRanges, Carrier, Floor, PartitionProgress, Predecessor, RouteRecord, TopicRecord,
};

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::rc::Rc;
use std::time::{Duration, Instant};

use weir_client::{
    Acks, Client, Error, ErrorKind, NewTopic, OwnedRecord, Result, StateTopic, Topic,
};
use weir_net::runtime::{self, wall_ms};
use weir_protocol::batch::Builder;
use weir_protocol::error::ErrorCode;
use weir_protocol::types::TopicId;

use self::encoding::{decode_route, decode_topic, encode, encode_topic};
use crate::position::Position;
use crate::progress::{Key, Progress};

pub(crate) const TOPIC: &str = "__mirrors";

/// Interval between saves of the confirmed positions while records flow.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);

/// Interval between attempts to write to storage that has failed. Each delays the route.
const UNWRITABLE_RETRY: Duration = Duration::from_secs(60);

/// Maximum number of records per batch.
const BATCH_RECORDS: usize = 1_000;

/// Number of process tokens that are kept. The target has only the newest few, since each session
/// commits all positions once.
const TOKENS_MAX: usize = 16;

/// The records of all routes, as they are stored.
#[derive(Default)]
pub(super) struct AllRecords {
    pub routes: HashMap<String, RouteRecord>,
    /// By route, and by the rest of the key.
    pub topics: BTreeMap<(String, String), TopicRecord>,
}

/// The records of one route. Cheap to clone; clones share them.
#[derive(Clone)]
pub(super) struct RouteStore(Rc<Inner>);

struct Inner {
    client: Client,
    route: String,
    state: RefCell<State>,
}

#[derive(Default)]
struct State {
    /// Whether the topic has been read. Nothing is saved before that, as it could overwrite newer
    /// state.
    is_read: bool,
    /// The next offset to read.
    offset: i64,
    route: Option<RouteRecord>,
    is_paused: bool,
    topics: HashMap<String, TopicRecord>,
    /// Topics whose record has changed since it was saved.
    unsaved: BTreeSet<String>,
    /// Topics whose positions come from this process's own commits, and whether the last saved
    /// record is behind them. The route's previous gateway can still save after a failover.
    confirmed: HashMap<String, bool>,
    is_route_unsaved: bool,
    /// The keys of records that this route has taken over, to be deleted with the next save.
    taken: Vec<String>,
    /// The cluster for which the route has taken over what other routes have sent.
    taken_for: Option<String>,
    saved_at: Option<Instant>,
    /// The storage error of the last write, and its time.
    unwritable: Option<(Error, Instant)>,
}

impl State {
    fn record(&self, topic: &Topic) -> Option<&TopicRecord> {
        self.topics.get(&topic.name).filter(|record| !ids_differ(record.source_id, topic.id))
    }

    fn apply_topic(&mut self, name: &str, saved: Option<TopicRecord>) {
        if let Some(is_behind) = self.confirmed.get_mut(name)
            && let Some((saved, own)) = saved.as_ref().zip(self.topics.get(name))
        {
            let lags = |index| {
                let (saved, own) = (saved.progress(index), own.progress(index));
                saved.position < own.position || saved.oldest_unsent() < own.oldest_unsent()
            };
            *is_behind =
                saved.source_id == own.source_id && (0..own.partitions.len() as i32).any(lags);
            if *is_behind || saved == own {
                return;
            }
        }
        self.confirmed.remove(name);
        match saved {
            Some(record) => self.topics.insert(name.to_string(), record),
            None => self.topics.remove(name),
        };
    }
}

impl RouteStore {
    /// `client` must not be used for long-polling fetches, which block later requests.
    pub fn new(client: Client, route: &str) -> RouteStore {
        RouteStore(Rc::new(Inner { client, route: route.to_string(), state: RefCell::default() }))
    }

    /// Reads the records written since the last call. Creates the topic if it is missing.
    pub async fn refresh(&self) -> Result<()> {
        let client = &self.0.client;
        if client.find_topic(TOPIC).await?.is_none() {
            let create = async {
                check_writable(client)?;
                client.ensure_topic(&NewTopic::compacted(TOPIC)).await.map(drop)
            };
            match self.attempt(create).await {
                // A site that cannot create the topic has saved nothing.
                Err(_) if self.is_unwritable() => {}
                created => created?,
            }
        }
        let mut topic = StateTopic::new(TOPIC, 0).at(self.0.state.borrow().offset);
        topic.catch_up(client, &mut |record| self.apply(&record)).await?;
        let state = &mut *self.0.state.borrow_mut();
        (state.offset, state.is_read) = (topic.offset(), true);
        for (name, is_behind) in &mut state.confirmed {
            state.unsaved.extend(std::mem::take(is_behind).then(|| name.clone()));
        }
        Ok(())
    }

    /// Reads the records of all routes, unless the topic cannot be read.
    pub async fn read_all(&self) -> Result<Option<AllRecords>> {
        if !self.is_read() {
            return Ok(None);
        }
        let mut all = AllRecords::default();
        let apply = |record: OwnedRecord| match (split_key(&record), record.value.as_deref()) {
            ([Some("route"), Some(route), None], value) => {
                all.routes.extend(value.and_then(decode_route).map(|it| (route.into(), it)));
            }
            ([Some("topic"), Some(route), Some(rest)], value) => {
                let key = (route.to_string(), rest.to_string());
                all.topics.remove(&key);
                all.topics.extend(value.and_then(decode_topic).map(|it| (key, it)));
            }
            _ => {}
        };
        self.0.client.read_to_end(TOPIC, 0, None, apply).await?;
        Ok(Some(all))
    }

    /// Deletes a record of any route, together with the next save.
    pub fn take_topic(&self, route: &str, rest: &str) {
        self.0.state.borrow_mut().taken.push(format!("topic {route} {rest}"));
    }

    pub fn has_taken_over(&self, centre: &str) -> bool {
        self.0.state.borrow().taken_for.as_deref() == Some(centre)
    }

    pub fn set_taken_over(&self, centre: &str) {
        self.0.state.borrow_mut().taken_for = Some(centre.into());
    }

    /// Discards the state in memory, saved or not, because another gateway runs the route.
    pub fn clear(&self) {
        *self.0.state.borrow_mut() = State::default();
    }

    /// The route's own record; an empty one if it has none yet.
    pub fn route(&self) -> RouteRecord {
        self.0.state.borrow().route.clone().unwrap_or_default()
    }

    /// Whether the saved records are known.
    pub fn is_read(&self) -> bool {
        self.0.state.borrow().is_read
    }

    pub fn is_paused(&self) -> bool {
        self.0.state.borrow().is_paused
    }

    pub fn topic(&self, name: &str) -> Option<TopicRecord> {
        self.0.state.borrow().topics.get(name).cloned()
    }

    /// The record of a topic, unless the topic has been recreated since.
    pub fn record(&self, topic: &Topic) -> Option<TopicRecord> {
        self.0.state.borrow().record(topic).cloned()
    }

    /// The confirmed position of a partition, unless the topic has been recreated since.
    pub fn partition_progress(&self, topic: &Topic, partition: i32) -> PartitionProgress {
        self.0.state.borrow().record(topic).map(|it| it.stored(partition)).unwrap_or_default()
    }

    /// The offsets that the target has of a partition, unless the topic has been recreated since.
    pub fn progress(&self, topic: &Topic, partition: i32) -> Progress {
        self.0.state.borrow().record(topic).map(|it| it.progress(partition)).unwrap_or_default()
    }

    /// Changes a topic's record in memory; [`RouteStore::save`] writes it.
    pub fn set_topic(&self, name: &str, record: TopicRecord) {
        let mut state = self.0.state.borrow_mut();
        if state.topics.get(name) != Some(&record) {
            state.topics.insert(name.to_string(), record);
            state.unsaved.insert(name.to_string());
        }
    }

    /// Records that the route holds its identity at the target in this leader epoch of a partition,
    /// and, if `is_marked`, that any pending gap marker has arrived. Returns whether that changed
    /// the record.
    pub fn confirm_epoch(&self, (topic, partition): &Key, epoch: i32, is_marked: bool) -> bool {
        let mut state = self.0.state.borrow_mut();
        let Some(record) = state.topics.get_mut(&**topic) else { return false };
        let (history, index) = (&mut record.history, *partition as usize);
        if history.epochs.len() <= index {
            history.epochs.resize(index + 1, -1);
        }
        let has_changed = std::mem::replace(&mut history.epochs[index], epoch) != epoch;
        let has_changed = is_marked && history.unmarked.remove(partition) || has_changed;
        if has_changed {
            state.unsaved.insert(topic.to_string());
        }
        has_changed
    }

    /// Records a position that the target has committed.
    pub fn confirm(&self, (topic, partition): &Key, position: &Position) {
        let mut state = self.0.state.borrow_mut();
        let Some(record) = state.topics.get_mut(&**topic) else { return };
        let stored = record.set_progress(*partition, &position.progress);
        stored.target_next = stored.target_next.max(position.target_next);
        state.confirmed.insert(topic.to_string(), false);
        state.unsaved.insert(topic.to_string());
    }

    /// Whether the card or the disk has refused the last write.
    pub fn is_unwritable(&self) -> bool {
        self.0.state.borrow().unwritable.is_some()
    }

    pub fn has_unsaved(&self) -> bool {
        let state = self.0.state.borrow();
        state.is_read
            && (!state.unsaved.is_empty() || state.is_route_unsaved || !state.taken.is_empty())
    }

    /// Whether there are unsaved changes and [`SAVE_INTERVAL`] has passed.
    pub fn is_due(&self) -> bool {
        let saved_at = self.0.state.borrow().saved_at;
        self.has_unsaved() && saved_at.is_none_or(|at| runtime::elapsed(at) >= SAVE_INTERVAL)
    }

    /// Changes the route's own record in memory; [`RouteStore::save`] writes it.
    pub fn set_route(&self, mut record: RouteRecord) {
        let surplus = record.tokens.len().saturating_sub(TOKENS_MAX);
        record.tokens.drain(..surplus);
        let mut state = self.0.state.borrow_mut();
        (state.route, state.is_route_unsaved) = (Some(record), true);
    }

    /// Writes the changed records. After a failure, the next call tries again.
    pub async fn save(&self) -> Result<()> {
        self.save_with(None).await
    }

    /// Saves, with one more key and value in the same batch.
    pub async fn save_with(&self, extra: Option<(String, Vec<u8>)>) -> Result<()> {
        if !self.is_read() {
            return Err(Error::new(ErrorKind::Network, format!("{TOPIC} has not been read yet")));
        }
        let (names, records) = {
            let mut state = self.0.state.borrow_mut();
            state.saved_at = Some(runtime::now());
            let names = std::mem::take(&mut state.unsaved);
            let record = |name: &String| {
                let topic = state.topics.get(name)?;
                let value = encode_topic(topic);
                Some((format!("topic {} {name}", self.0.route), Some(value)))
            };
            let mut records: Vec<_> = names.iter().filter_map(record).collect();
            if let Some(route) = state.route.as_ref().filter(|_| state.is_route_unsaved) {
                let value = encode(&(route, &route.history, &route.floor, &route.site));
                records.push((format!("route {}", self.0.route), Some(value)));
            }
            records.extend(state.taken.iter().map(|key| (key.clone(), None)));
            records.extend(extra.map(|(key, value)| (key, Some(value))));
            (names, records)
        };
        for records in records.chunks(BATCH_RECORDS) {
            if let Err(error) = self.attempt(write(&self.0.client, records)).await {
                self.0.state.borrow_mut().unsaved.extend(names);
                return Err(error);
            }
        }
        let mut state = self.0.state.borrow_mut();
        state.is_route_unsaved = false;
        state.taken.retain(|key| records.iter().all(|(saved, _)| saved != key));
        Ok(())
    }

    pub async fn save_paused(&self, is_paused: bool) -> Result<()> {
        let value = is_paused.then(Vec::new);
        self.attempt(write(&self.0.client, &[(format!("paused {}", self.0.route), value)])).await?;
        self.0.state.borrow_mut().is_paused = is_paused;
        Ok(())
    }

    /// Runs a write, unless the storage has refused one recently.
    async fn attempt(&self, write: impl Future<Output = Result<()>>) -> Result<()> {
        let failed = self.0.state.borrow().unwritable.clone();
        if let Some((error, _)) = failed.filter(|(_, at)| runtime::elapsed(*at) < UNWRITABLE_RETRY)
        {
            return Err(error);
        }
        let result = write.await;
        let error = result.clone().err();
        let error = error.filter(|it| it.code() == Some(ErrorCode::KAFKA_STORAGE_ERROR));
        self.0.state.borrow_mut().unwritable = error.map(|error| (error, runtime::now()));
        result
    }

    fn apply(&self, record: &OwnedRecord) {
        let [kind, route, topic] = split_key(record);
        if route != Some(&self.0.route) {
            return;
        }
        let value = record.value.as_deref();
        let mut state = self.0.state.borrow_mut();
        // Unsaved changes are newer than any record in the topic.
        let is_newer = |unsaved: bool| state.is_read && unsaved;
        match (kind, topic) {
            (Some("paused"), None) => state.is_paused = value.is_some(),
            (Some("route"), None) if !is_newer(state.is_route_unsaved) => {
                let known = state.route.take().unwrap_or_default().tokens;
                state.route = value.and_then(decode_route).map(|it| it.with_tokens(known));
            }
            (Some("topic"), Some(topic)) if !is_newer(state.unsaved.contains(topic)) => {
                state.apply_topic(topic, value.and_then(decode_topic));
            }
            _ => {}
        }
    }
}

/// The kind of a record, its route, and the rest of its key.
fn split_key(record: &OwnedRecord) -> [Option<&str>; 3] {
    let key = record.key.as_deref().and_then(|key| std::str::from_utf8(key).ok());
    let mut words = key.unwrap_or("").splitn(3, ' ');
    [words.next(), words.next(), words.next()]
}

/// Appends keys and values to [`TOPIC`], in one batch.
pub(crate) async fn write(client: &Client, records: &[(String, Option<Vec<u8>>)]) -> Result<()> {
    check_writable(client)?;
    let now_ms = wall_ms();
    let mut builder = Builder::new();
    for (key, value) in records {
        builder.push(now_ms, Some(key.as_bytes()), value.as_deref(), &[]);
    }
    client.produce(TOPIC, 0, builder.build(None).into(), Acks::All).await.map(drop)
}

/// Fails immediately on a read-only card, whose errors the client would retry.
fn check_writable(client: &Client) -> Result<()> {
    let code = if client.is_read_only() { ErrorCode::KAFKA_STORAGE_ERROR } else { ErrorCode::NONE };
    Error::check(code, || format!("writing {TOPIC}"))
}

/// The prefix of the identities of a named site's new routes.
pub(super) fn site_prefix(site: &str) -> String {
    format!("weir.site.{site}.")
}

/// Whether two topic ids are known and differ.
pub(super) fn ids_differ(before: TopicId, now: TopicId) -> bool {
    before != TopicId::NONE && now != TopicId::NONE && before != now
}

/// The group that holds a site's notes of commands. It names neither the mirror nor the card, and
/// lies outside the prefix of the upward mirrors' groups, which operators may delete.
pub(crate) fn notes_group(site: Option<&str>) -> String {
    site.map_or("weir.commands".into(), |site| format!("weir.commands.{site}"))
}
