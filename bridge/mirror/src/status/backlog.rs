//! Measures a route's backlog using only the source, so that the lag is known while the link is
//! down, while the route is paused, and right after startup.

mod stall;

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;
use std::time::{Duration, Instant};

use weir_client::{
    Bootstrap, Broker, Client, Cluster, Edge, FetchFrom, FetchLimits, Follower, Place,
    RecordCursor, Result, Settings, Topic, TopicFilter, Waiting, record_timestamp,
};
use weir_net::runtime::{self, wall_ms};
use weir_protocol::client_ids::MIRROR_CLIENT_ID;
use weir_protocol::small::{OrderBy, SmallMap};
use weir_protocol::wire::log_dirs::{DescribableLogDirTopic, DescribeLogDirsRequest};

use self::stall::Stall;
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

type Key = (String, i32);

pub(crate) struct Backlog {
    source: Client,
    route: Rc<RouteContext>,
    follower: RefCell<Follower<Key>>,
    /// The patterns that select no topic, and since when.
    unmatched: RefCell<(Vec<String>, Instant)>,
}

impl Backlog {
    pub fn new(source: &Bootstrap, route: Rc<RouteContext>) -> Backlog {
        let source = Client::new(Settings {
            connect_timeout: RESPONSE_WITHIN,
            request_timeout: RESPONSE_WITHIN,
            retry_for: Duration::ZERO,
            ..Settings::new(source.clone(), MIRROR_CLIENT_ID)
        });
        let unmatched = RefCell::new((Vec::new(), runtime::now()));
        let follower = RefCell::new(Follower::new(runtime::now()));
        Backlog { source, route, follower, unmatched }
    }

    /// Keeps the status up to date. Never returns.
    pub async fn watch(&self) {
        let (mut stall, meter) = (Stall::default(), self.route.account().meter());
        loop {
            let start = runtime::now();
            self.refresh().await;
            let (linger, mut interval) = (self.route.account().linger(), REFRESH_INTERVAL);
            self.route.handle().update(|status| {
                let follower = &mut self.follower.borrow_mut();
                let stalled = stall.observe(follower, status, meter.bytes(), runtime::now());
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
            return;
        }
        let mut topics = match self.source.cluster(None).await {
            Ok(cluster) => mirrored_topics(self.route.filter(), cluster),
            Err(error) => {
                log::debug!("mirror: measuring the backlog: {error}");
                return handle.update(|status| status.forget_lag());
            }
        };
        sort_by_name(&mut topics);
        let position =
            |topic: &Topic, index| self.route.store().progress(topic, index).oldest_unsent();
        let places = self.source.places(&topics.iter().collect::<Vec<_>>(), &position).await;
        // Another gateway may have taken over meanwhile.
        if handle.is_active() {
            self.report_overlaps(&topics);
            self.report_unmatched(&topics);
            self.count(&topics, &places);
            self.measure(topics, &places).await;
        }
    }

    fn count(&self, topics: &[Topic], all: &BTreeMap<Key, Place>) {
        let mut rows = HashMap::new();
        let mut places = Vec::new();
        self.route.handle().update(|status| {
            for row in status.partitions.drain(..) {
                rows.insert((row.topic.clone(), row.partition), row);
            }
            for topic in topics {
                for partition in &topic.partitions {
                    let key = (topic.name.clone(), partition.index);
                    let bounds = all.get(&key).and_then(|place| place.bounds);
                    let mut row = rows.remove(&key).unwrap_or_default();
                    (row.topic, row.partition) = key.clone();
                    row.target_topic = self.route.target_name(&topic.name);
                    row.source_end = bounds.map_or(row.source_end, |it| it.end);
                    row.lag = bounds.map_or(LAG_UNKNOWN, |_| 0);
                    let stored = self.route.store().partition_progress(topic, partition.index);
                    let progress = self.route.store().progress(topic, partition.index);
                    row.moved(&progress, stored.target_next);
                    if let Some(bounds) = bounds.filter(|_| row.lag > 0) {
                        row.deleted = progress.unsent_before(bounds.start) as u64;
                    }
                    let position = progress.oldest_unsent();
                    let read_ahead = progress.position - position - progress.backlog_count();
                    places.push((key, Place { position, read_ahead, bounds }));
                    status.partitions.push(row);
                }
            }
            status.update_totals();
        });
        self.follower.borrow_mut().observe(places, runtime::now());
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
        let own = self.route.settings();
        let matches_any =
            |filter: &TopicFilter, route: &Route| route.topics.iter().any(|t| filter.matches(t));
        for (other, filter) in self.route.others() {
            if !other.bootstrap.iter().any(|at| own.bootstrap.contains(at)) {
                continue;
            }
            // If one filter matches a pattern of the other, they overlap whichever topics exist.
            let overlaps = matches_any(self.route.filter(), other) || matches_any(filter, own);
            let both = topics.iter().find(|topic| filter.matches(&topic.name));
            self.route.handle().update(|status| {
                if both.is_none() && !overlaps {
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

    /// Estimates the size and age of the unsent records.
    async fn measure(&self, mut topics: Vec<Topic>, all: &BTreeMap<Key, Place>) {
        for Topic { name, partitions, .. } in &mut topics {
            partitions.retain(|partition| {
                let place = all[&(name.clone(), partition.index)];
                place.bounds.is_some_and(|bounds| place.position < bounds.end)
            });
        }
        let bytes = sizes(&self.source, &topics).await;
        self.read_timestamps(all).await;
        let follower = &mut *self.follower.borrow_mut();
        let now = runtime::now();
        self.route.handle().update(|status| {
            for row in status.partitions.iter_mut().filter(|row| row.lag != 0) {
                let key = (row.topic.clone(), row.partition);
                let Some(waiting) = follower.partition(&key) else { continue };
                row.open_transaction_ms =
                    waiting.transaction_age(now).map(|age| age.as_millis() as u64);
                row.oldest_waiting_ms = waiting.age_ms(now, wall_ms());
                if let Some((size, bounds)) =
                    bytes.get(&key).zip(all.get(&key).and_then(|it| it.bounds))
                {
                    let share = row.lag as f64 / (row.source_end - bounds.start).max(1) as f64;
                    row.bytes_waiting = (*size as f64 * share.clamp(0.0, 1.0)) as u64;
                }
            }
            if !status.partitions.is_empty() {
                status.update_totals();
            }
        });
    }

    /// Reads the timestamps of the oldest unsent records, starting with the most outdated ones.
    async fn read_timestamps(&self, all: &BTreeMap<Key, Place>) {
        let (mut usual_wait, now) = (self.route.account().linger() + COMMIT_WITHIN, runtime::now());
        self.route.handle().update(|status| {
            if status.state != State::Streaming {
                usual_wait = Duration::ZERO;
            }
        });
        let wanted = |(key, waiting): (&Key, &Waiting)| {
            let (read_at, position) = waiting.wanted(usual_wait, now)?;
            Some((read_at, key.clone(), position, all.get(key)?.bounds?.start))
        };
        let mut wanted: Vec<_> = self.follower.borrow().partitions().filter_map(wanted).collect();
        wanted.order_by_key(|(read_at, ..)| *read_at);
        for (_, key, position, start) in wanted.into_iter().take(READS_MAX) {
            let timestamp = match self.time_at(&key, position.max(start)).await {
                Ok(timestamp) => timestamp,
                Err(error) => return log::debug!("mirror: measuring the backlog: {error}"),
            };
            if let Some(waiting) = self.follower.borrow_mut().partition(&key) {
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

/// Lists one edge of all partitions of `topics`, with one request per leader. Unavailable
/// partitions are omitted.
pub(crate) async fn offsets(client: &Client, topics: &[Topic], edge: Edge) -> BTreeMap<Key, i64> {
    let partitions: Vec<_> = topics.iter().flat_map(Topic::named_partitions).collect();
    client.edges(&partitions, edge, Duration::MAX).await
}

/// Returns the size in bytes of each partition on its leader.
pub(crate) async fn sizes(client: &Client, topics: &[Topic]) -> HashMap<Key, i64> {
    let mut by_leader: SmallMap<i32, SmallMap<String, Vec<i32>>> = SmallMap::new();
    let partitions = topics.iter().flat_map(Topic::named_partitions);
    for (name, partition) in partitions.filter(|(_, partition)| partition.leader >= 0) {
        let topics = by_leader.entry(partition.leader).or_default();
        topics.entry(name.into()).or_default().push(partition.index);
    }
    let mut found = HashMap::new();
    for (leader, topics) in by_leader {
        let topic = |(topic, partitions)| DescribableLogDirTopic { topic, partitions };
        let request =
            DescribeLogDirsRequest { topics: Some(topics.into_iter().map(topic).collect()) };
        let Ok(response) = client.request(Broker::Node(leader), &request).await else { continue };
        for topic in response.results.into_iter().flat_map(|result| result.topics) {
            for partition in topic.partitions {
                let key = (topic.name.clone(), partition.partition_index);
                found.insert(key, partition.partition_size);
            }
        }
    }
    found
}
