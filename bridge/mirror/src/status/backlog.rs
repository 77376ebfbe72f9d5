//! Measures a route's backlog using only the source, so that the lag is known while the link is
//! down, while the route is paused, and right after startup.
//!
//! The lag reaches to the high watermark, so it includes the records behind an open transaction. It
//! is unknown while a leader does not respond.

mod stall;
mod waiting;

use std::cell::RefCell;
use std::collections::HashMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::{Duration, Instant};

use weir_client::{
    Bootstrap, Broker, Client, Cluster, EARLIEST, FetchFrom, FetchLimits, LATEST, RecordCursor,
    Result, Settings, Topic, TopicFilter, join_all, record_timestamp,
};
use weir_net::runtime::{self, wall_ms};
use weir_protocol::client_ids::MIRROR_CLIENT_ID;
use weir_protocol::small::{OrderBy, SmallMap};
use weir_protocol::wire::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use weir_protocol::wire::log_dirs::{DescribableLogDirTopic, DescribeLogDirsRequest};

use self::stall::Stall;
use self::waiting::Waiting;
use crate::context::RouteContext;
use crate::pattern::unmatched;
use crate::settings::Route;
use crate::status::{LAG_UNKNOWN, State};

/// Minimum interval between measurements. Measuring is also limited to a twentieth of the time,
/// which matters on a gateway with thousands of partitions.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
const REFRESH_INTERVAL_MAX: Duration = Duration::from_secs(10);
const REFRESH_SHARE: u32 = 20;

/// The minimum interval while the lag is 0 and no reader would notice the first new record.
const REFRESH_INTERVAL_EMPTY: Duration = Duration::from_millis(500);

/// The time after its linger within which a route that keeps up has committed a record.
const COMMIT_WITHIN: Duration = Duration::from_secs(3);

/// The lag of a gateway that takes longer to respond is unknown.
const RESPONSE_WITHIN: Duration = Duration::from_secs(3);

/// Time that the first records have to create a route's topics, before its patterns are reported.
const TOPICS_WITHIN: Duration = Duration::from_secs(15);

/// Maximum number of partitions whose oldest record is read per measurement. The rest follow in
/// later ones.
const READS_MAX: usize = 50;

/// Kafka's isolation levels.
const READ_UNCOMMITTED: i8 = 0;
const READ_COMMITTED: i8 = 1;

type Key = (String, i32);

pub(crate) struct Backlog {
    source: Client,
    route: Rc<RouteContext>,
    others: Vec<Other>,
    /// The partitions that have unsent records.
    waiting: RefCell<HashMap<Key, Waiting>>,
    /// The patterns that select no topic, and since when.
    unmatched: RefCell<(Vec<String>, Instant)>,
}

/// Another route with the same target and direction.
struct Other {
    name: String,
    filter: TopicFilter,
    /// Whether one route's filter matches a pattern of the other, so that they overlap regardless
    /// of which topics exist.
    overlaps: bool,
}

impl Backlog {
    pub fn new(source: &Bootstrap, route: Rc<RouteContext>, routes: &[Route]) -> Backlog {
        let source = Client::new(Settings {
            connect_timeout: RESPONSE_WITHIN,
            request_timeout: RESPONSE_WITHIN,
            retry_for: Duration::ZERO,
            ..Settings::new(source.clone(), MIRROR_CLIENT_ID)
        });
        let (own, mut others) = (route.settings(), Vec::new());
        let matches_any =
            |filter: &TopicFilter, route: &Route| route.topics.iter().any(|t| filter.matches(t));
        for other in routes.iter().filter(|it| it.name != own.name && it.direction == own.direction)
        {
            if other.bootstrap.iter().any(|at| own.bootstrap.contains(at))
                && let Ok(filter) = other.filter()
            {
                let overlaps = matches_any(route.filter(), other) || matches_any(&filter, own);
                others.push(Other { name: other.name.clone(), filter, overlaps });
            }
        }
        let unmatched = RefCell::new((Vec::new(), runtime::now()));
        Backlog { source, route, others, waiting: RefCell::default(), unmatched }
    }

    /// Keeps the status up to date. Never returns.
    pub async fn watch(&self) {
        let (mut stall, meter) = (Stall::default(), self.route.account().meter());
        loop {
            let start = runtime::now();
            self.refresh().await;
            let (linger, mut interval) = (self.route.account().linger(), REFRESH_INTERVAL);
            self.route.handle().update(|status| {
                let stalled = stall.observe(status, meter.bytes(), runtime::now());
                status.stalled_seconds = stalled.saturating_sub(linger).as_secs();
                if status.lag == 0 && status.state != State::Streaming {
                    interval = REFRESH_INTERVAL_EMPTY;
                }
            });
            let wait = runtime::elapsed(start) * REFRESH_SHARE;
            runtime::sleep(wait.clamp(interval, REFRESH_INTERVAL_MAX)).await;
        }
    }

    /// Updates the status of every partition, if this gateway runs the route.
    pub async fn refresh(&self) {
        let handle = self.route.handle();
        if !handle.is_active() {
            return self.waiting.borrow_mut().clear();
        }
        let mut topics = match self.source.cluster(None).await {
            Ok(cluster) => mirrored_topics(self.route.filter(), cluster),
            Err(error) => {
                log::debug!("mirror: measuring the backlog: {error}");
                return handle.update(|status| status.forget_lag());
            }
        };
        sort_by_name(&mut topics);
        let ends = list_offsets(&self.source, &topics, LATEST, READ_UNCOMMITTED).await;
        // Another gateway may have taken over meanwhile.
        if handle.is_active() {
            self.report_overlaps(&topics);
            self.report_unmatched(&topics);
            self.count(&topics, &ends);
            self.measure(topics, &ends).await;
        }
    }

    fn count(&self, topics: &[Topic], ends: &HashMap<Key, i64>) {
        let (waiting, now) = (&mut *self.waiting.borrow_mut(), runtime::now());
        let (mut rows, mut earlier) = (HashMap::new(), std::mem::take(waiting));
        self.route.handle().update(|status| {
            for row in status.partitions.drain(..) {
                rows.insert((row.topic.clone(), row.partition), row);
            }
            for topic in topics {
                for partition in &topic.partitions {
                    let key = (topic.name.clone(), partition.index);
                    let (row, end) = (rows.remove(&key), ends.get(&key).copied());
                    let is_first = row.as_ref().is_none_or(|row| row.lag == LAG_UNKNOWN);
                    let mut row = row.unwrap_or_default();
                    (row.topic, row.partition) = key.clone();
                    row.target_topic = self.route.target_name(&topic.name);
                    row.source_end = end.unwrap_or(row.source_end);
                    row.lag = end.map_or(LAG_UNKNOWN, |_| 0);
                    let stored = self.route.store().partition_progress(topic, partition.index);
                    let progress = self.route.store().progress(topic, partition.index);
                    row.moved(&progress, stored.target_next);
                    let mut history = earlier.remove(&key).filter(|_| row.lag != 0);
                    if row.lag > 0 {
                        let unsent = progress.oldest_unsent()..row.source_end;
                        history.get_or_insert_default().observe(unsent, is_first, now);
                    }
                    waiting.extend(history.map(|history| (key, history)));
                    status.partitions.push(row);
                }
            }
            status.update_totals();
        });
    }

    fn report_unmatched(&self, topics: &[Topic]) {
        let names: Vec<&str> = topics.iter().map(|topic| topic.name.as_str()).collect();
        let found = unmatched(self.route.patterns(), &names);
        let (before, since) = &mut *self.unmatched.borrow_mut();
        if before.is_empty() {
            *since = runtime::now();
        }
        *before = found;
        let is_due = runtime::elapsed(*since) >= TOPICS_WITHIN;
        let shown = if is_due { before.clone() } else { Vec::new() };
        self.route.handle().update(|status| status.unmatched = shown);
    }

    fn report_overlaps(&self, topics: &[Topic]) {
        for other in &self.others {
            let both = topics.iter().find(|topic| other.filter.matches(&topic.name));
            self.route.handle().update(|status| {
                if both.is_none() && !other.overlaps {
                    return status.overlaps.retain(|name| *name != other.name);
                } else if status.overlaps.contains(&other.name) {
                    return;
                }
                status.overlaps.push(other.name.clone());
                let example =
                    both.map_or(String::new(), |topic| format!(" (for example {})", topic.name));
                log::warn!(
                    "mirror {}: route {} sends some of the same topics to the same \
                     target{example}: their records are sent twice",
                    status.name,
                    other.name
                );
            });
        }
    }

    /// Estimates the size and age of the unsent records, and looks for open transactions and for
    /// records that have been deleted.
    async fn measure(&self, mut topics: Vec<Topic>, ends: &HashMap<Key, i64>) {
        for Topic { name, partitions, .. } in &mut topics {
            partitions.retain(|partition| {
                let key = (name.clone(), partition.index);
                ends.contains_key(&key) && self.waiting.borrow().contains_key(&key)
            });
        }
        let stable = offsets(&self.source, &topics, LATEST).await;
        let starts = offsets(&self.source, &topics, EARLIEST).await;
        let bytes = sizes(&self.source, &topics).await;
        self.read_timestamps(&starts).await;
        let (waiting, now) = (&mut *self.waiting.borrow_mut(), runtime::now());
        let now_ms = wall_ms();
        self.route.handle().update(|status| {
            for row in status.partitions.iter_mut().filter(|row| row.lag != 0) {
                let key = (row.topic.clone(), row.partition);
                let Some(waiting) = waiting.get_mut(&key) else { continue };
                let open = stable.get(&key).filter(|stable| Some(*stable) < ends.get(&key));
                waiting.observe_transaction(open.copied(), now);
                row.open_transaction_ms =
                    waiting.transaction_age(now).map(|age| age.as_millis() as u64);
                row.oldest_waiting_ms = waiting.age_ms(now, now_ms);
                let Some(start) = starts.get(&key) else { continue };
                if let Ok(at) = topics.binary_search_by(|topic| topic.name.cmp(&row.topic)) {
                    let progress = self.route.store().progress(&topics[at], row.partition);
                    row.deleted = progress.unsent_before(*start) as u64;
                }
                if let Some(size) = bytes.get(&key) {
                    let share = row.lag as f64 / (row.source_end - start).max(1) as f64;
                    row.bytes_waiting = (*size as f64 * share.clamp(0.0, 1.0)) as u64;
                }
            }
            if !status.partitions.is_empty() {
                status.update_totals();
            }
        });
    }

    /// Reads the timestamps of the oldest unsent records, starting with the most outdated ones.
    async fn read_timestamps(&self, starts: &HashMap<Key, i64>) {
        let (mut usual_wait, now) = (self.route.account().linger() + COMMIT_WITHIN, runtime::now());
        self.route.handle().update(|status| {
            if status.state != State::Streaming {
                usual_wait = Duration::ZERO;
            }
        });
        let wanted = |(key, waiting): (&Key, &Waiting)| {
            let (read_at, position) = waiting.wanted(usual_wait, now)?;
            Some((read_at, key.clone(), position, *starts.get(key)?))
        };
        let mut wanted: Vec<_> = self.waiting.borrow().iter().filter_map(wanted).collect();
        wanted.order_by_key(|(read_at, ..)| *read_at);
        for (_, key, position, start) in wanted.into_iter().take(READS_MAX) {
            let timestamp = match self.time_at(&key, position.max(start)).await {
                Ok(timestamp) => timestamp,
                Err(error) => return log::debug!("mirror: measuring the backlog: {error}"),
            };
            if let Some(waiting) = self.waiting.borrow_mut().get_mut(&key) {
                waiting.note_timestamp(position, timestamp, now);
            }
        }
    }

    /// Returns the timestamp at which the first batch at or after an offset starts.
    async fn time_at(&self, key: &Key, offset: i64) -> Result<Option<i64>> {
        let from = FetchFrom::new(&key.0, key.1, offset);
        let cursor = RecordCursor::fetch(&self.source, from, FetchLimits::immediate(1)).await?;
        let first = cursor.and_then(|mut cursor| cursor.next()?.ok());
        Ok(first.map(|batch| record_timestamp(batch.header(), 0)))
    }
}

/// Selects the topics of a cluster that a route mirrors.
pub(crate) fn mirrored_topics(filter: &TopicFilter, cluster: Cluster) -> Vec<Topic> {
    let is_mirrored =
        |t: &Topic| filter.matches(&t.name) && !t.is_internal && !t.error_code.is_error();
    cluster.topics.into_iter().filter(is_mirrored).collect()
}

pub(crate) fn sort_by_name(topics: &mut [Topic]) {
    topics.order_by(|a, b| a.name.cmp(&b.name));
}

/// Returns the range from a partition's log start offset to its last stable offset.
pub(crate) async fn log_range(client: &Client, partition: (&str, i32)) -> Result<Range<i64>> {
    let offset_at = |time| client.offset_at(partition.0, partition.1, time);
    Ok(offset_at(EARLIEST).await?..offset_at(LATEST).await?)
}

/// Lists the log start offsets or last stable offsets of all partitions of `topics`, with one
/// request per leader. Unavailable partitions are omitted.
pub(crate) async fn offsets(client: &Client, topics: &[Topic], at: i64) -> HashMap<Key, i64> {
    list_offsets(client, topics, at, READ_COMMITTED).await
}

async fn list_offsets(
    client: &Client,
    topics: &[Topic],
    at: i64,
    isolation_level: i8,
) -> HashMap<Key, i64> {
    let ask = |(leader, topics): (i32, SmallMap<String, Vec<i32>>)| {
        let query = ListOffsetsPartition { timestamp: at, ..Default::default() };
        let partition = |partition_index| ListOffsetsPartition { partition_index, ..query };
        let topics = topics.into_iter().map(|(name, partitions)| ListOffsetsTopic {
            name,
            partitions: partitions.into_iter().map(partition).collect(),
        });
        let request = ListOffsetsRequest {
            replica_id: -1,
            isolation_level,
            topics: topics.collect(),
            timeout_ms: client.settings().request_timeout.as_millis() as i32,
        };
        async move { client.request(Broker::Node(leader), &request).await }
    };
    let mut found = HashMap::new();
    for response in join_all(by_leader(topics).into_iter().map(ask)).await {
        let response = match response {
            Ok(response) => response,
            Err(error) => {
                log::debug!("mirror: {error}");
                continue;
            }
        };
        for topic in response.topics {
            for result in topic.partitions.iter().filter(|result| !result.error_code.is_error()) {
                found.insert((topic.name.clone(), result.partition_index), result.offset);
            }
        }
    }
    found
}

/// Returns the size in bytes of each partition on its leader.
pub(crate) async fn sizes(client: &Client, topics: &[Topic]) -> HashMap<Key, i64> {
    let mut found = HashMap::new();
    for (leader, topics) in by_leader(topics) {
        let topic = |(topic, partitions)| DescribableLogDirTopic { topic, partitions };
        let request =
            DescribeLogDirsRequest { topics: Some(topics.into_iter().map(topic).collect()) };
        let Ok(response) = client.request(Broker::Node(leader), &request).await else { continue };
        for topic in response.results.into_iter().flat_map(|result| result.topics) {
            for partition in topic.partitions {
                found.insert(
                    (topic.name.clone(), partition.partition_index),
                    partition.partition_size,
                );
            }
        }
    }
    found
}

fn by_leader(topics: &[Topic]) -> SmallMap<i32, SmallMap<String, Vec<i32>>> {
    let mut leaders: SmallMap<i32, SmallMap<String, Vec<i32>>> = SmallMap::new();
    for topic in topics {
        for partition in topic.partitions.iter().filter(|partition| partition.leader >= 0) {
            let topics = leaders.entry(partition.leader).or_default();
            topics.entry(topic.name.clone()).or_default().push(partition.index);
        }
    }
    leaders
}
