//! Record ages for the status: of the oldest record that each group has not read, and of each
//! topic's newest record.
//!
//! The node tracks only offsets; timestamps are inside the records. Each status request reads a
//! few of the missing ones and caches them, so an unobserved gateway reads nothing. A group
//! that works through a backlog is at a new record every time. Until that one has been read, the
//! group keeps the age that was measured last, and the oldest measurement is renewed first.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::{Duration, Instant};
use weir_admin::records::{age_ms, batch_timestamp, oldest_waiting};
use weir_admin::text::moment::Moment;
use weir_client::{Client, Edge, FetchFrom, Partition};
use weir_core::node::{OffsetStatus, Status, TopicStatus};
use weir_net::runtime::sleep;
use weir_protocol::small::{OrderBy, SmallMap};
use weir_protocol::types::NodeId;

/// Limits of one update. The next update continues with the remaining records.
const READS_MAX: usize = 50;
const TIMEOUT: Duration = Duration::from_millis(100);
/// The limits while the age of some backlog is unknown, or was measured too long ago.
const OVERDUE_READS_MAX: usize = 500;
const OVERDUE_TIMEOUT: Duration = Duration::from_millis(500);
const OVERDUE_AFTER: Duration = Duration::from_secs(30);
/// A measured age stands in for the current one for this long.
const MEASURED_FOR: Duration = Duration::from_secs(120);
/// A topic that has grown since an update at most this long ago has a new record.
const RECENT_MS: i64 = 20_000;

/// Topic, partition and offset.
type Position = (String, i32, i64);
/// Group, topic and partition.
type Backlog = (String, String, i32);

#[derive(Default)]
pub struct Ages {
    /// By committed offset.
    next: RefCell<HashMap<Position, Next>>,
    /// The last age of each backlog and when it was measured.
    measured: RefCell<HashMap<Backlog, (Instant, u64)>>,
    newest: RefCell<SmallMap<String, Newest>>,
    /// The time of the last update.
    updated: Cell<i64>,
}

/// The search for the record that a group reads next.
struct Next {
    /// The position at which the search continues.
    from: FetchFrom,
    /// The group's lag when the search found nothing: it continues once that changes.
    ended_at_lag: Option<i64>,
    time: Option<i64>,
    /// The start of the last attempt.
    tried: Instant,
}

/// A position whose record has yet to be read.
struct Missing {
    position: Position,
    lag: i64,
    /// The last attempt to measure this backlog. One that has failed or taken too long counts too,
    /// so that it holds up no other.
    tried: Option<Instant>,
}

/// The newest record of a topic.
#[derive(Clone, Copy)]
struct Newest {
    /// The sum of the topic's log end offsets, which grows with each record.
    ends: i64,
    time: Option<i64>,
}

impl Missing {
    fn is_overdue(&self) -> bool {
        self.tried.is_none_or(|at| at.elapsed() >= OVERDUE_AFTER)
    }
}

impl Ages {
    /// Fills in the groups' time lags, and returns the age of each topic's newest record in
    /// milliseconds.
    pub async fn update(&self, client: &Client, status: &mut Status) -> SmallMap<String, u64> {
        let now = Moment::now().0;
        let missing = self.refresh(status, now);
        let timeout =
            if missing.iter().any(Missing::is_overdue) { OVERDUE_TIMEOUT } else { TIMEOUT };
        smol::future::or(self.read(client, status, missing), sleep(timeout)).await;
        self.fill_in(status, now);
        let newest = self.newest.borrow();
        newest
            .iter()
            .filter_map(|(name, it)| Some((name.clone(), age_ms(it.time?, now)?)))
            .collect()
    }

    /// Sets the time lag to 0 where a group has only transaction markers and aborted records left.
    /// This is for the metrics, which omit an unknown age.
    pub fn mark_caught_up(&self, status: &mut Status) {
        let next = self.next.borrow();
        let offsets = status.groups.iter_mut().flat_map(|group| &mut group.offsets);
        for offset in offsets.filter(|it| it.lag > 0 && it.oldest_waiting_ms.is_none()) {
            let found = next.get(&(offset.topic.clone(), offset.partition, offset.committed));
            let end = offset.committed.saturating_add(offset.lag);
            if found.is_some_and(|it| it.time.is_none() && it.from.offset >= end) {
                offset.oldest_waiting_ms = Some(0);
            }
        }
    }

    fn fill_in(&self, status: &mut Status, now: i64) {
        let (next, mut measured) = (self.next.borrow(), self.measured.borrow_mut());
        let mut before = std::mem::take(&mut *measured);
        for group in &mut status.groups {
            for offset in group.offsets.iter_mut().filter(|offset| offset.lag > 0) {
                let key = (group.id.clone(), offset.topic.clone(), offset.partition);
                let age = match next.get(&(key.1.clone(), key.2, offset.committed)) {
                    Some(Next { time: Some(time), .. }) => {
                        age_ms(*time, now).map(|age| (Instant::now(), age))
                    }
                    Some(Next { ended_at_lag: Some(_), .. }) => None,
                    _ => before.remove(&key).filter(|(at, _)| at.elapsed() < MEASURED_FOR),
                };
                offset.oldest_waiting_ms = age.map(|(_, age)| age);
                measured.extend(age.map(|age| (key, age)));
            }
        }
    }

    /// Drops stale cache entries, and returns the positions to read, the most overdue first.
    fn refresh(&self, status: &Status, now: i64) -> Vec<Missing> {
        let (mut waiting, measured) = (BTreeMap::new(), self.measured.borrow());
        for group in &status.groups {
            for it in group.offsets.iter().filter(|offset| offset.lag > 0) {
                let at = measured.get(&(group.id.clone(), it.topic.clone(), it.partition));
                let at = at.map(|(at, _)| *at).filter(|at| at.elapsed() < MEASURED_FOR);
                waiting.insert((it.topic.clone(), it.partition, it.committed), (it.lag, at));
            }
        }
        let mut next = self.next.borrow_mut();
        next.retain(|position, _| waiting.contains_key(position));
        let mut newest = self.newest.borrow_mut();
        let is_recent = (0..=RECENT_MS).contains(&(now - self.updated.replace(now)));
        let before = std::mem::take(&mut *newest);
        for topic in status.topics.iter().filter(|topic| !topic.internal) {
            let ends = topic.partitions.iter().map(|partition| partition.log_end).sum();
            let time = match before.get(&topic.name) {
                Some(cached) if cached.ends == ends => cached.time,
                Some(cached) if cached.ends < ends && is_recent => Some(now),
                _ => None,
            };
            newest.insert(topic.name.clone(), Newest { ends, time });
        }
        let is_cached = |Missing { position, lag, .. }: &Missing| {
            next.get(position).is_some_and(|it| it.time.is_some() || it.ended_at_lag == Some(*lag))
        };
        let missing = waiting.into_iter().map(|(position, (lag, measured))| {
            let tried = next.get(&position).map(|next| next.tried).max(measured);
            Missing { position, lag, tried }
        });
        let mut missing: Vec<Missing> = missing.filter(|it| !is_cached(it)).collect();
        missing.order_by_key(|missing| missing.tried);
        missing
    }

    async fn read(&self, client: &Client, status: &Status, missing: Vec<Missing>) {
        let overdue = missing.iter().filter(|it| it.is_overdue()).count();
        let mut reads = missing.len().min(READS_MAX);
        let reads_max = overdue.clamp(READS_MAX, OVERDUE_READS_MAX);
        for Missing { position, lag, .. } in missing.into_iter().take(reads_max) {
            let (topic, partition, offset) = position.clone();
            let from = self.next.borrow().get(&position).map(|next| next.from.clone());
            let mut from = from.unwrap_or(FetchFrom { topic, partition, offset });
            let tried = Instant::now();
            let note = |from: &FetchFrom, ended_at_lag, time| {
                let next = Next { from: from.clone(), ended_at_lag, time, tried };
                self.next.borrow_mut().insert(position.clone(), next);
            };
            note(&from, None, None);
            if let Ok(time) = oldest_waiting(client, &mut from, |it| note(it, None, None)).await {
                note(&from, Some(lag), time);
            }
        }
        for topic in &status.topics {
            let cached = self.newest.borrow().get(&topic.name).copied();
            if cached.is_none_or(|cached| cached.time.is_some() || cached.ends == 0) {
                continue;
            }
            reads += topic.partitions.len();
            if reads > READS_MAX.max(topic.partitions.len()) {
                return;
            }
            let time = newest_timestamp(client, topic).await;
            if let Some(cached) = self.newest.borrow_mut().get_mut(&topic.name) {
                cached.time = cached.time.max(time);
            }
        }
    }
}

/// Marks all lags as unknown, for a gateway whose view of its partitions may be out of date.
pub fn forget_lags(status: &mut Status) {
    status.groups.iter_mut().flat_map(|group| &mut group.offsets).for_each(|it| it.lag = -1);
}

/// Computes the lag on partitions of which this gateway has no current replica by querying their
/// leaders, which reads no records. It is unknown where they do not respond within `timeout`.
///
/// Without a controller, other gateways may have taken over a replicated partition unnoticed.
pub async fn fill_in_lags(
    (client, own): (&Client, NodeId),
    status: &mut Status,
    timeout: Duration,
) {
    let offsets = || status.groups.iter().flat_map(|group| &group.offsets);
    let names: BTreeSet<&str> = offsets().map(|offset| &*offset.topic).collect();
    if names.is_empty() {
        return;
    }
    let names: Vec<&str> = names.into_iter().collect();
    let Ok(mut cluster) = client.cluster(Some(&names)).await else { return forget_lags(status) };
    cluster.topics.order_by(|one, other| one.name.cmp(&other.name));
    let find = |offset: &OffsetStatus| {
        let at = cluster.topics.binary_search_by(|topic| topic.name.cmp(&offset.topic)).ok()?;
        let topic = &cluster.topics[at];
        Some((&*topic.name, topic.partitions.get(usize::try_from(offset.partition).ok()?)?))
    };
    let has_controller = status.controller_reachable;
    let is_certain = |it: &Partition| has_controller || it.replicas.len() == 1;
    let is_current =
        |it: &Partition| is_certain(it) && it.leader >= 0 && it.in_sync_replicas.contains(&own.0);
    let mut remote: Vec<_> = offsets().filter_map(find).collect();
    remote.retain(|(_, it)| is_certain(it) && !is_current(it));
    remote.order_by_key(|(name, partition)| (*name, partition.index));
    remote.dedup_by_key(|(name, partition)| (*name, partition.index));
    let ends = client.edges(&remote, Edge::End, timeout).await;
    for offset in status.groups.iter_mut().flat_map(|group| &mut group.offsets) {
        if !find(offset).is_some_and(|(_, partition)| is_current(partition)) {
            let end = ends.get(&(offset.topic.clone(), offset.partition));
            offset.lag = end.map_or(-1, |end| (end - offset.committed).max(0));
        }
    }
}

async fn newest_timestamp(client: &Client, topic: &TopicStatus) -> Option<i64> {
    let mut newest = None;
    for (index, partition) in (0..).zip(&topic.partitions) {
        if partition.log_end > partition.log_start {
            let (topic, offset) = (topic.name.clone(), partition.log_end - 1);
            let time = batch_timestamp(client, FetchFrom { topic, partition: index, offset }).await;
            newest = newest.max(time.ok().flatten());
        }
    }
    newest
}

#[cfg(test)]
mod tests {
    use super::*;
    use weir_core::node::{GroupStatus, PartitionStatus};

    /// Notes that the search from a partition's committed offset has reached another.
    fn note(ages: &Ages, (partition, committed): (i32, i64), reached: i64, time: Option<i64>) {
        let from = FetchFrom::new("", partition, reached);
        let next = Next { from, ended_at_lag: None, time, tried: Instant::now() };
        ages.next.borrow_mut().insert((String::new(), partition, committed), next);
    }

    /// One group with the same position in two partitions.
    fn status(committed: i64, lag: i64) -> Status {
        let offset = |partition| OffsetStatus { partition, committed, lag, ..Default::default() };
        let group = GroupStatus { offsets: vec![offset(0), offset(1)], ..Default::default() };
        Status { groups: vec![group], ..Default::default() }
    }

    #[test]
    fn a_record_that_cannot_be_read_goes_last_and_has_no_age() {
        let (ages, mut status) = (Ages::default(), status(5, 2));
        note(&ages, (0, 5), 6, None);
        let missing = ages.refresh(&status, 0).into_iter();
        assert!(missing.map(|it| (it.position.1, it.is_overdue())).eq([(1, true), (0, false)]));
        note(&ages, (1, 5), 7, None);
        ages.mark_caught_up(&mut status);
        assert!(status.groups[0].offsets.iter().map(|it| it.oldest_waiting_ms).eq([None, Some(0)]));
    }

    #[test]
    fn a_topic_that_has_just_grown_is_dated_to_the_update() {
        let ages = Ages::default();
        let status = |log_end| {
            let partitions = vec![PartitionStatus { log_end, ..Default::default() }];
            let topic = TopicStatus { name: "t".into(), partitions, ..Default::default() };
            Status { topics: vec![topic], ..Default::default() }
        };
        let time = |log_end, now| {
            assert!(ages.refresh(&status(log_end), now).is_empty());
            ages.newest.borrow()["t"].time
        };
        assert_eq!(
            [time(5, 10), time(6, 20), time(6, 30), time(2, 40), time(3, 86_400_000)],
            [None, Some(20), Some(20), None, None]
        );
    }

    #[test]
    fn a_moving_backlog_keeps_its_age_and_is_measured_in_turn() {
        let ages = Ages::default();
        let shown = |mut status: Status| {
            ages.fill_in(&mut status, 9_000);
            [0, 1].map(|index| status.groups[0].offsets[index].oldest_waiting_ms)
        };
        note(&ages, (0, 5), 5, Some(2_000));
        assert_eq!(shown(status(5, 9)), [Some(7_000), None]);
        let missing = ages.refresh(&status(6, 9), 9_000);
        assert_eq!(missing.iter().map(|it| it.position.1).collect::<Vec<_>>(), [1, 0]);
        assert_eq!(shown(status(6, 9)), [Some(7_000), None]);
        // The next backlog is a new one.
        assert_eq!((shown(status(15, 0)), shown(status(15, 1))), ([None; 2], [None; 2]));
    }
}
