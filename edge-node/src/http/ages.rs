//! Ages of records: how long the oldest record waits that a group has not read, and how long ago a
//! topic got its newest one.
//!
//! A node counts in offsets; a record's time stands in the record. So that is read where it is not
//! known yet, a few records with each look, and nothing while nobody looks.

use crate::cli::consume::at_time;
use crate::cli::waiting::oldest_waiting;
use crate::text::moment::Moment;
use smol::Timer;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use weir_bridge::client::{Batch, Batches, Client, FetchFrom, FetchLimits, LATEST};
use weir_core::node::{OffsetStatus, Status, TopicStatus};

/// One look reads so many records, and takes so long. The others have their turn in the next.
const READS_MAX: usize = 50;
const PATIENCE: Duration = Duration::from_millis(100);

/// Topic, partition and offset.
type Place = (String, i32, i64);

#[derive(Default)]
pub struct Ages {
    /// By committed offset.
    next: RefCell<BTreeMap<Place, Next>>,
    newest: RefCell<BTreeMap<String, Newest>>,
}

/// The search for the record that a group reads next.
struct Next {
    /// Where the search continues.
    from: FetchFrom,
    /// The group's lag when the search found nothing: it continues once that changes.
    ended_at_lag: Option<i64>,
    time: Option<i64>,
}

/// The newest record of a topic.
#[derive(Clone, Copy)]
struct Newest {
    /// The sum of its partitions' log end offsets: it grows with each record.
    ends: i64,
    time: Option<i64>,
}

impl Ages {
    /// Completes the groups' offsets; gives the age of each topic's newest record in milliseconds.
    pub async fn tell(&self, client: &Client, status: &mut Status) -> BTreeMap<String, u64> {
        smol::future::or(ask_elsewhere(client, status), patience()).await;
        let now = Moment::now().0;
        let waiting = self.look(status, now);
        let read = async { self.read(client, status, waiting).await };
        smol::future::or(read, patience()).await;
        let age = |time: i64| (now - time).max(0) as u64;
        let next = self.next.borrow();
        for offset in status.groups.iter_mut().flat_map(|group| &mut group.offsets) {
            if offset.lag > 0 {
                let place = (offset.topic.clone(), offset.partition, offset.committed);
                offset.oldest_waiting_ms = next.get(&place).and_then(|next| next.time).map(age);
            }
        }
        let newest = self.newest.borrow();
        let newest = newest.iter().filter_map(|(name, it)| Some((name.clone(), age(it.time?))));
        newest.collect()
    }

    /// Forgets what is over, and gives the places whose time is not known, with their lag.
    fn look(&self, status: &Status, now: i64) -> Vec<(Place, i64)> {
        let offsets = status.groups.iter().flat_map(|group| &group.offsets);
        let waiting = offsets.filter(|offset| offset.lag > 0);
        let waiting: BTreeMap<Place, i64> =
            waiting.map(|it| ((it.topic.clone(), it.partition, it.committed), it.lag)).collect();
        let mut next = self.next.borrow_mut();
        next.retain(|place, _| waiting.contains_key(place));
        let mut newest = self.newest.borrow_mut();
        let before = std::mem::take(&mut *newest);
        for topic in status.topics.iter().filter(|topic| !topic.internal) {
            let ends = topic.partitions.iter().map(|partition| partition.log_end).sum();
            let time = match before.get(&topic.name) {
                Some(known) if known.ends == ends => known.time,
                Some(known) if known.ends < ends => Some(now),
                _ => None,
            };
            newest.insert(topic.name.clone(), Newest { ends, time });
        }
        let is_known = |(place, lag): &(Place, i64)| {
            next.get(place).is_some_and(|it| it.time.is_some() || it.ended_at_lag == Some(*lag))
        };
        waiting.into_iter().filter(|waiting| !is_known(waiting)).collect()
    }

    async fn read(&self, client: &Client, status: &Status, waiting: Vec<(Place, i64)>) {
        let mut reads = 0;
        for (place, lag) in waiting.into_iter().take(READS_MAX) {
            reads += 1;
            let (topic, partition, offset) = place.clone();
            let from = self.next.borrow().get(&place).map(|next| next.from.clone());
            let mut from = from.unwrap_or(FetchFrom { topic, partition, offset });
            let skipped = |from: &FetchFrom| {
                let next = Next { from: from.clone(), ended_at_lag: None, time: None };
                self.next.borrow_mut().insert(place.clone(), next);
            };
            if let Ok(time) = oldest_waiting(client, &mut from, skipped).await {
                self.next.borrow_mut().insert(place, Next { from, ended_at_lag: Some(lag), time });
            }
        }
        for topic in &status.topics {
            let known = self.newest.borrow().get(&topic.name).copied();
            if known.is_none_or(|known| known.time.is_some() || known.ends == 0) {
                continue;
            }
            reads += topic.partitions.len();
            if reads > READS_MAX.max(topic.partitions.len()) {
                return;
            }
            let time = newest(client, topic).await;
            if let Some(known) = self.newest.borrow_mut().get_mut(&topic.name) {
                known.time = known.time.max(time);
            }
        }
    }
}

async fn patience() {
    Timer::after(PATIENCE).await;
}

/// Of partitions that only other gateways hold, these know where they end, and so the lag.
async fn ask_elsewhere(client: &Client, status: &mut Status) {
    let topics = &status.topics;
    let is_elsewhere = |offset: &&OffsetStatus| {
        let at = topics.binary_search_by(|topic| topic.name.cmp(&offset.topic));
        let partitions = at.map_or(&[][..], |at| &topics[at].partitions);
        let held = usize::try_from(offset.partition).ok().and_then(|index| partitions.get(index));
        held.is_some_and(|held| held.log_end == 0 || held.log_end < offset.committed)
    };
    let offsets = status.groups.iter().flat_map(|group| &group.offsets).filter(is_elsewhere);
    let asked: BTreeSet<_> = offsets.map(|it| (it.topic.clone(), it.partition)).collect();
    let asked: Vec<_> = asked.into_iter().take(READS_MAX).collect();
    let Ok(ends) = at_time(client, &asked, LATEST).await else { return };
    for offset in status.groups.iter_mut().flat_map(|group| &mut group.offsets) {
        if let Some(end) = ends.get(&(offset.topic.clone(), offset.partition)) {
            offset.lag = (end - offset.committed).max(0);
        }
    }
}

async fn newest(client: &Client, topic: &TopicStatus) -> Option<i64> {
    let mut newest = None;
    for (index, partition) in (0..).zip(&topic.partitions) {
        if partition.log_end > partition.log_start {
            let (topic, offset) = (topic.name.clone(), partition.log_end - 1);
            let from = [FetchFrom { topic, partition: index, offset }];
            let fetched = client
                .fetch(
                    &from,
                    FetchLimits {
                        max_wait: Duration::ZERO,
                        min_bytes: 0,
                        max_bytes: 1,
                        partition_max_bytes: 1,
                    },
                )
                .await;
            let batch = fetched.iter().flatten().find_map(|fetched| Batches::new(fetched).next());
            if let Some(Ok(Batch::Data(header, _) | Batch::Skipped(header))) = batch {
                newest = newest.max(Some(header.max_timestamp));
            }
        }
    }
    newest
}

#[cfg(test)]
mod tests {
    use super::*;
    use weir_core::node::PartitionStatus;

    #[test]
    fn a_topic_that_grows_is_as_young_as_the_look_at_it() {
        let ages = Ages::default();
        let status = |log_end| {
            let partitions = vec![PartitionStatus { log_end, ..Default::default() }];
            let topic = TopicStatus { name: "t".into(), partitions, ..Default::default() };
            Status { topics: vec![topic], ..Default::default() }
        };
        let time = |log_end, now| {
            assert!(ages.look(&status(log_end), now).is_empty());
            ages.newest.borrow()["t"].time
        };
        assert_eq!(
            [time(5, 10), time(6, 20), time(6, 30), time(2, 40)],
            [None, Some(20), Some(20), None]
        );
    }
}
