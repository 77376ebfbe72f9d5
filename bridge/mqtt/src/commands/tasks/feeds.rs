//! Feeds: users' topics that are copied into the delivery log as they grow.
//!
//! A topic is fed if a downlink names it, or if gateways with an earlier release store publishes in
//! it. One gateway of a site does that, the first that is configured to. It stores its position
//! every few seconds, and whenever the log grows quickly. Each entry names the record that it was
//! copied from, so a successor finds in the log what was copied after that position, and no message
//! is copied twice.

use super::copier::{self, Copier, Purpose};
use crate::delivery::{LOG, copied_from};
use crate::hub::Hub;
use crate::net::context::Context;
use crate::notices::{Cursor, Position};
use crate::rules::matches_pattern;
use futures_lite::future::{self, BoxedLocal, FutureExt};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::task::Poll;
use std::time::{Duration, Instant};
use weir_client::headers;
use weir_client::{Client, Error, FetchFrom, FetchLimits, Fetched, LATEST, OwnedRecord, Topic};
use weir_net::runtime;
use weir_protocol::error::ErrorCode;
use weir_protocol::small::SmallMap;
use weir_protocol::types::TopicId;

/// Interval at which the topics are listed, which is also the maximum wait of a fetch.
const LIST_EVERY: Duration = Duration::from_secs(2);

/// Minimum interval between storing positions, since each time writes to the flash.
const STORE_EVERY: Duration = Duration::from_secs(5);

/// The import ends this long after the last gateway was upgraded, or after one with an earlier
/// release went offline.
const IMPORT_AFTER_UPGRADE: Duration = Duration::from_secs(10);
const IMPORT_AFTER_ABSENCE: Duration = Duration::from_secs(3_600);

/// Retriable errors are logged as warnings once they have lasted this long.
const WARN_AFTER: Duration = Duration::from_secs(60);

/// A position is deleted when its topic is missing twice at this interval. Once would not do on a
/// site, where another gateway may learn of a new topic first.
const PRUNE_EVERY: Duration = Duration::from_secs(60);

const PAUSE: Duration = Duration::from_millis(200);

pub(crate) fn key(purpose: Purpose, topic: &str) -> String {
    format!("{}/{topic}", if purpose == Purpose::Import { "import" } else { "downlink" })
}

struct Feed {
    purpose: Purpose<'static>,
    topic: Topic,
    position: Position,
    /// The log's end before the first copy that the stored position does not cover.
    unstored_from: Option<i64>,
    /// Whether the last response left records unread.
    is_behind: bool,
    copier: Copier,
}

/// A fetch in flight to one leader.
struct Pending {
    client: Client,
    response: BoxedLocal<Result<Vec<Fetched>, Error>>,
    /// For each partition in the request, the key of its feed and its index.
    requested: Vec<(String, i32)>,
}

struct Feeds {
    by_key: SmallMap<String, Feed>,
    /// By leader, and by whether it is for the import.
    pending: SmallMap<(i32, bool), Pending>,
    /// The client whose fetch has just completed, kept for the next fetch from the same leader.
    idle: Option<((i32, bool), Client)>,
    list_at: Instant,
    store_at: Instant,
    /// The [mark](Hub::flush_mark) after the last copy.
    copied: (i64, u64),
    legacy_seen_at: Instant,
    /// The keys of the positions whose topics were missing at the last check, and its time.
    orphans: (Vec<String>, Instant),
}

/// Runs this gateway's feeds forever.
pub(crate) async fn run(context: Rc<Context>) {
    copier::enable_fencing(&context).await;
    let mut warn_at = runtime::now() + WARN_AFTER;
    loop {
        let now = runtime::now();
        let (by_key, pending, idle, copied) = Default::default();
        let (list_at, store_at, legacy_seen_at) = (now, now, now);
        let orphans = (Vec::new(), now);
        let mut feeds =
            Feeds { by_key, pending, idle, list_at, store_at, copied, legacy_seen_at, orphans };
        let error = loop {
            let has_downlinks = !context.peek().delivery().downlinks().is_empty();
            let is_idle = !has_downlinks && !feeds.has_removed_downlink(&context);
            if is_idle && !context.peek().notices().offers_import() {
                feeds.by_key.clear();
                feeds.pending.clear();
                feeds.idle = None;
                context.hub().rounds().set_feeds_pin(None);
                context.wakeups.feeds.wait().await;
                feeds.list_at = runtime::now();
                continue;
            }
            if let Err(error) = feeds.step(&context).await {
                break error;
            }
            warn_at = runtime::now() + WARN_AFTER;
        };
        let mut level = log::Level::Debug;
        if !error.is_retriable() || runtime::now() >= warn_at {
            (level, warn_at) = (log::Level::Warn, runtime::now() + WARN_AFTER);
        }
        log::log!(level, "mqtt: copying records for subscribers: {error}; retrying");
        runtime::sleep(PAUSE).await;
    }
}

impl Feeds {
    async fn step(&mut self, context: &Context) -> Result<(), Error> {
        if self.has_removed_downlink(context) {
            // Another gateway may continue from there.
            self.store(context).await;
            self.list_at = runtime::now();
        }
        if runtime::now() >= self.list_at {
            self.end_import(context);
            self.list(context).await?;
            self.list_at = runtime::now() + LIST_EVERY;
        }
        if runtime::now() >= self.store_at {
            self.store(context).await;
        }
        self.send_fetches(context);
        let completed = future::poll_fn(|cx| {
            let mut all = self.pending.iter_mut();
            let ready = all.find_map(|(at, it)| match it.response.poll(cx) {
                Poll::Ready(response) => Some((*at, response)),
                Poll::Pending => None,
            });
            ready.map_or(Poll::Pending, |ready| Poll::Ready(Some(ready)))
        });
        let time_to_list = async {
            context.wakeups.feeds.wait_until(Some(self.list_at)).await;
            self.list_at = runtime::now();
            None
        };
        let time_to_store = async {
            context.wakeups.positions.wait().await;
            self.store_at = runtime::now();
            None
        };
        let event = time_to_store.or(completed).or(time_to_list).await;
        let Some((at, response)) = event else { return Ok(()) };
        let Some(Pending { client, requested, .. }) = self.pending.remove(&at) else {
            return Ok(());
        };
        let mut has_failed = response.is_err();
        for fetched in response.unwrap_or_default() {
            let purpose = if at.1 { Purpose::Import } else { Purpose::Downlink };
            let partition_key = (key(purpose, &fetched.topic), fetched.partition);
            if let Some(feed) =
                self.by_key.get_mut(&partition_key.0).filter(|_| requested.contains(&partition_key))
            {
                has_failed |= !feed.take(context, &fetched).await?;
                if !fetched.records.is_empty() {
                    self.copied = context.peek().flush_mark();
                }
            }
        }
        let pin = self.by_key.values().filter_map(|feed| feed.unstored_from).min();
        context.peek().rounds().set_feeds_pin(pin);
        if has_failed {
            runtime::sleep(PAUSE).await;
            self.list_at = runtime::now();
            return Ok(());
        }
        self.idle = Some((at, client));
        Ok(())
    }

    /// Whether a reload has removed the downlink of a feed.
    fn has_removed_downlink(&self, context: &Context) -> bool {
        let mut feeds = self.by_key.values().filter(|feed| feed.purpose == Purpose::Downlink);
        feeds.any(|feed| context.peek().delivery().downlinks().of(&feed.topic.name).is_none())
    }

    /// Sends a fetch to each leader that has none in flight.
    fn send_fetches(&mut self, context: &Context) {
        let mut idle = self.idle.take();
        let mut wanted: SmallMap<(i32, bool), (Vec<FetchFrom>, Vec<_>)> = SmallMap::new();
        let mut ids = BTreeMap::new();
        for (key, feed) in &self.by_key {
            for (partition, cursor) in feed.topic.partitions.iter().zip(&feed.position.partitions) {
                let at = (partition.leader, feed.purpose == Purpose::Import);
                if partition.leader >= 0 && !self.pending.contains_key(&at) {
                    let (topic, partition) = (feed.topic.name.clone(), partition.index);
                    ids.insert(topic.clone(), feed.topic.id);
                    let (from, requested) = wanted.entry(at).or_default();
                    from.push(FetchFrom { topic, partition, offset: cursor.next });
                    requested.push((key.clone(), partition));
                }
            }
        }
        let ids: Rc<BTreeMap<String, TopicId>> = Rc::new(ids);
        for (at, (mut from, requested)) in wanted {
            // Rotate the partitions, so that the same ones do not always fill the response.
            let first = context.peek().random() as usize % from.len();
            from.rotate_left(first);
            let kept = idle.take_if(|(leader, _)| *leader == at);
            let client = kept.map_or_else(|| context.new_client(), |(_, client)| client);
            let (own, ids) = (client.clone(), ids.clone());
            let (max_bytes, partition_max_bytes) = (512 << 10, 256 << 10);
            let limits =
                FetchLimits { max_wait: LIST_EVERY, min_bytes: 1, max_bytes, partition_max_bytes };
            let response = async move { own.fetch_by_id(&ids, &from, limits).await }.boxed_local();
            self.pending.insert(at, Pending { client, response, requested });
        }
    }

    /// Starts and stops feeds as topics and gateways come and go.
    async fn list(&mut self, context: &Context) -> Result<(), Error> {
        let topics = context.client().cluster(None).await?.topics;
        self.prune_positions(context, &topics);
        let mut wanted = SmallMap::new();
        for topic in topics.iter().filter(|topic| !topic.partitions.is_empty()) {
            for purpose in purposes(&mut context.peek(), &topic.name) {
                wanted.insert(key(purpose, &topic.name), (purpose, topic));
            }
        }
        let before = self.by_key.len();
        self.by_key.retain(|key, feed| wanted.get(key).is_some_and(|it| it.1.id == feed.topic.id));
        let mut has_changed = self.by_key.len() != before;
        for (key, (purpose, topic)) in wanted {
            if !self.by_key.contains_key(&key) {
                let feed = Feed::start(context, purpose, topic).await?;
                self.by_key.insert(key.clone(), feed);
                has_changed = true;
            }
            let Some(feed) = self.by_key.get_mut(&key) else { continue };
            let leaders =
                |topic: &Topic| topic.partitions.iter().map(|it| it.leader).collect::<Vec<_>>();
            has_changed |= leaders(&feed.topic) != leaders(topic);
            feed.topic = topic.clone();
            feed.position.partitions.resize(topic.partitions.len(), Cursor::default());
        }
        if has_changed {
            self.pending.clear();
        }
        Ok(())
    }

    /// Deletes the positions of topics that no longer exist.
    fn prune_positions(&mut self, context: &Context, topics: &[Topic]) {
        let now = runtime::now();
        if now < self.orphans.1 + PRUNE_EVERY || !context.peek().notices().trims(now) {
            return;
        }
        let exists = |key: &str| {
            let name = key.split_once('/').map(|(_, name)| name);
            topics.iter().any(|topic| Some(topic.name.as_str()) == name)
        };
        let mut keys: Vec<_> = context.peek().notices().positions().keys().cloned().collect();
        keys.retain(|key| !exists(key));
        keys.sort_unstable();
        for key in keys.iter().filter(|key| self.orphans.0.binary_search(key).is_ok()) {
            context.hub().notices().delete_position(key);
        }
        self.orphans = (keys, now);
    }

    /// Stores the positions that have moved, once their copies are durable.
    async fn store(&mut self, context: &Context) {
        if self.by_key.values().all(|feed| feed.unstored_from.is_none()) {
            return;
        }
        // Later entries are not awaited: a burst of them could push the copies out of the log.
        context.until(&|hub| hub.is_flushed(self.copied)).await;
        let log_offset = context.peek().delivery().log_durable();
        for (key, feed) in &mut self.by_key {
            if feed.unstored_from.take().is_some() {
                feed.position.log_offset = log_offset;
                context.hub().notices().write_position(key, feed.position.clone());
            }
        }
        context.until(&|hub| hub.are_notices_stored()).await;
        context.peek().rounds().set_feeds_pin(None);
        self.store_at = runtime::now() + STORE_EVERY;
    }

    fn end_import(&mut self, context: &Context) {
        let mut hub = context.peek();
        if !hub.notices().offers_import() {
            return;
        }
        let is_behind = |feed: &Feed| feed.purpose == Purpose::Import && feed.is_behind;
        if hub.notices().is_legacy_present() || self.by_key.values().any(is_behind) {
            self.legacy_seen_at = runtime::now();
        }
        let nodes: Vec<_> = hub.remote().nodes().collect();
        let is_any_legacy = nodes.into_iter().any(|node| hub.notices().is_legacy(node));
        let timeout = if is_any_legacy { IMPORT_AFTER_ABSENCE } else { IMPORT_AFTER_UPGRADE };
        drop(hub);
        if runtime::elapsed(self.legacy_seen_at) > timeout {
            context.hub().notices().stop_importing();
        }
    }
}

/// Returns the purposes for which this gateway copies a topic.
fn purposes(hub: &mut Hub, topic: &str) -> impl Iterator<Item = Purpose<'static>> + use<> {
    let has_downlink = hub.delivery().downlinks().of(topic).is_some()
        && hub.notices().reads_downlink(|pattern| matches_pattern(pattern, topic));
    let imports = hub.notices().imports() && hub.topics().may_hold(topic, "#");
    has_downlink.then_some(Purpose::Downlink).into_iter().chain(imports.then_some(Purpose::Import))
}

impl Feed {
    async fn start(
        context: &Context,
        purpose: Purpose<'static>,
        topic: &Topic,
    ) -> Result<Feed, Error> {
        let key = key(purpose, &topic.name);
        // Fencing needs transactions, and requesting them immediately raises the cluster's feature
        // level. An import must still allow a downgrade to the earlier release.
        let name = (purpose == Purpose::Downlink).then_some(key.as_str());
        let copier = Copier::start(context, name).await?;
        let stored = context.peek().notices().positions().get(&key).cloned();
        let mut unstored_from = None;
        let position = match stored.filter(|stored| stored.topic_id == topic.id.0) {
            Some(mut stored) => {
                stored.partitions.resize(topic.partitions.len(), Cursor::default());
                let position = recover(context.client(), purpose, topic, stored.clone()).await?;
                // The copies that it has found may leave the log before the next start.
                unstored_from = (position != stored).then_some(stored.log_offset);
                position
            }
            None => {
                // The topic is newer than its feed. The log may have copies from an older topic of
                // the same name, so the position must be stored before the first new one.
                let (topic_id, log_offset) = (topic.id.0, context.client().log_end(LOG, 0).await?);
                let position = Position { topic_id, log_offset, partitions: Vec::new() };
                context.hub().notices().write_position(&key, position.clone());
                context.until(&|hub| hub.are_notices_stored()).await;
                position
            }
        };
        let topic = topic.clone();
        Ok(Feed { purpose, topic, position, unstored_from, is_behind: false, copier })
    }

    /// Copies the fetched records of a partition. Returns `false` if its leader must be looked up.
    async fn take(&mut self, context: &Context, fetched: &Fetched) -> Result<bool, Error> {
        let Some(cursor) = self.position.partitions.get_mut(fetched.partition as usize) else {
            return Ok(false);
        };
        let (before, log_end) = (cursor.next, context.peek().delivery().log_durable());
        if fetched.error_code == ErrorCode::OFFSET_OUT_OF_RANGE {
            let (topic, partition) = (fetched.topic.as_str(), fetched.partition);
            let end = context.client().log_end(topic, partition).await?;
            let start = context.client().log_start(topic, partition).await?;
            cursor.next = cursor.next.min(end).max(start);
            cursor.live_from = cursor.live_from.min(end);
            let missed = cursor.next - before.max(cursor.live_from);
            if missed > 0 && self.purpose == Purpose::Downlink {
                context.peek().counters().lock().downlink_missed += missed as u64;
                log::warn!(
                    "mqtt: {missed} records of {topic}-{partition} were deleted before they were \
                     sent to subscribers. Raise flash.bytes if the log is full"
                );
            }
        } else if !fetched.error_code.is_error() {
            self.copier.copy(context, self.purpose, fetched, (cursor, i64::MAX)).await?;
            self.is_behind = cursor.next < fetched.last_stable_offset;
        }
        if cursor.next != before {
            self.unstored_from.get_or_insert(log_end);
        }
        Ok(cursor.next != before || !fetched.error_code.is_error())
    }
}

/// Moves a stored position past the records that were copied after it.
async fn recover(
    client: &Client,
    purpose: Purpose<'_>,
    topic: &Topic,
    mut position: Position,
) -> Result<Position, Error> {
    let mut has_more = false;
    for (index, cursor) in (0..).zip(&position.partitions) {
        let end = client.offset_at(&topic.name, index, LATEST).await;
        has_more |= end.map_or(true, |end| end > cursor.next);
    }
    if has_more {
        let (name, cursors) = (purpose.mark(&topic.name), &mut position.partitions);
        let each = |record: OwnedRecord| {
            let header = record.headers.iter().find(|(name, _)| name == headers::DOWNLINK_FROM);
            let from = header.and_then(|(_, value)| copied_from(value.as_deref()?));
            if let Some(((_, index), offset)) = from.filter(|((topic, _), _)| *topic == name)
                && let Some(cursor) = cursors.get_mut(index as usize)
            {
                cursor.next = cursor.next.max(offset + 1);
            }
        };
        client.read_to_end(LOG, 0, Some(position.log_offset), each).await?;
    }
    Ok(position)
}
