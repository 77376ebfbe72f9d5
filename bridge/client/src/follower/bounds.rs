//! Looks up where partitions start and end, with one request for each leader and no retries. A
//! leader that does not respond costs only the figures of its own partitions.

use std::collections::BTreeMap;
use std::time::Duration;

use weir_net::runtime::{self, Boxed};
use weir_protocol::small::SmallMap;
use weir_protocol::wire::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};

use crate::{Broker, Client, EARLIEST, LATEST, Partition, Place, Topic, join_all};

/// The offsets that a partition holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    pub start: i64,
    /// The last stable offset.
    pub stable: i64,
    /// The high watermark.
    pub end: i64,
}

/// One of the [`Bounds`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Edge {
    Start,
    Stable,
    End,
}

impl Client {
    /// Returns a follower's place in each partition, by topic name and index. Of a partition that
    /// ends at its `position`, only the end is looked up, and the start counts as 0.
    pub async fn places(
        &self,
        topics: &[&Topic],
        position: &dyn Fn(&Topic, i32) -> i64,
    ) -> BTreeMap<(String, i32), Place> {
        let mut wanted: Vec<_> = topics.iter().flat_map(|it| it.named_partitions()).collect();
        let ends = self.edges(&wanted, Edge::End, Duration::MAX).await;
        let mut places = BTreeMap::new();
        wanted.clear();
        for topic in topics {
            for (name, partition) in topic.named_partitions() {
                let key = (name.to_string(), partition.index);
                let bounds = ends.get(&key).map(|&end| Bounds { start: 0, stable: end, end });
                let place = Place::new(position(topic, partition.index), bounds);
                if bounds.is_some_and(|bounds| place.position < bounds.end) {
                    wanted.push((name, partition));
                }
                places.insert(key, place);
            }
        }
        let stable = self.edges(&wanted, Edge::Stable, Duration::MAX).await;
        let starts = self.edges(&wanted, Edge::Start, Duration::MAX).await;
        for (key, place) in &mut places {
            let Some(bounds) = &mut place.bounds else { continue };
            bounds.start = starts.get(key).copied().unwrap_or(0);
            bounds.stable = stable.get(key).copied().unwrap_or(bounds.end);
        }
        places
    }

    /// Returns the offsets that the leaders report within `limit`, by topic name and index.
    pub fn edges<'a>(
        &'a self,
        partitions: &[(&str, &Partition)],
        edge: Edge,
        limit: Duration,
    ) -> Boxed<'a, BTreeMap<(String, i32), i64>> {
        let timestamp = if edge == Edge::Start { EARLIEST } else { LATEST };
        let mut by_leader: SmallMap<i32, Vec<ListOffsetsTopic>> = SmallMap::new();
        for &(name, partition) in partitions.iter().filter(|(_, it)| it.leader >= 0) {
            let partition_index = partition.index;
            let wanted = ListOffsetsPartition { partition_index, timestamp, ..Default::default() };
            let topics = by_leader.entry(partition.leader).or_default();
            match topics.last_mut().filter(|last| last.name == name) {
                Some(last) => last.partitions.push(wanted),
                None => {
                    topics.push(ListOffsetsTopic { name: name.into(), partitions: vec![wanted] })
                }
            }
        }
        let ask = move |(leader, topics)| async move {
            let request = ListOffsetsRequest {
                replica_id: -1,
                // Kafka's READ_COMMITTED is 1.
                isolation_level: i8::from(edge != Edge::End),
                topics,
                timeout_ms: self.settings().request_timeout.as_millis() as i32,
            };
            let response = runtime::within(limit, self.request(Broker::Node(leader), &request));
            response.await?.inspect_err(|error| log::debug!("{error}")).ok()
        };
        let requests: Vec<_> = by_leader.into_iter().map(ask).collect();
        Box::pin(async move {
            let mut found = BTreeMap::new();
            for topic in join_all(requests).await.into_iter().flatten().flat_map(|it| it.topics) {
                for it in topic.partitions.iter().filter(|it| !it.error_code.is_error()) {
                    found.insert((topic.name.clone(), it.partition_index), it.offset.max(0));
                }
            }
            found
        })
    }
}

impl Topic {
    /// Pairs each partition with the topic's name, as [`Client::edges`] takes them.
    pub fn named_partitions(&self) -> impl Iterator<Item = (&str, &Partition)> {
        self.partitions.iter().map(|partition| (self.name.as_str(), partition))
    }
}
