//! Measures the unread input of queries that are not reading it, such as paused ones.

use std::collections::{BTreeMap, HashMap};

use crate::catalog::{Progress, Query};
use crate::status::QueryStatus;
use weir_client::{Bounds, Client, Follower, Place, Topic};
use weir_net::runtime;

/// A query's input after its committed positions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    /// `None` if a partition is unavailable.
    pub lag: Option<u64>,
    /// The query's count, including the deleted offsets that it will find once it continues.
    pub missed: u64,
}

/// The bounds of topics, each of which is looked up once for all queries.
#[derive(Default)]
pub struct Survey {
    topics: HashMap<String, Option<Topic>>,
    bounds: BTreeMap<(String, i32), Bounds>,
}

impl Backlog {
    pub fn report(self, status: &mut QueryStatus) {
        status.lag = self.lag;
        status.counters.missed = self.missed.max(status.counters.missed);
    }
}

impl Survey {
    pub async fn backlog(&mut self, client: &Client, query: &Query, at: &Progress) -> Backlog {
        let query = query.replaced(at).map_or(query, |(_, before)| before);
        let mut places = Vec::new();
        for (source, positions) in query.inputs.iter().zip(&at.inputs) {
            if !self.topics.contains_key(&source.topic) {
                let topic = client.topic(&source.topic).await.ok();
                self.bounds.extend(client.bounds(&Vec::from_iter(&topic), &|_, _| 0).await);
                self.topics.insert(source.topic.clone(), topic);
            }
            let Some(topic) = &self.topics[&source.topic] else {
                places.push(Place::new(0, None));
                continue;
            };
            places.extend(topic.partitions.iter().map(|partition| {
                let bounds = self.bounds.get(&(topic.name.clone(), partition.index));
                Place::new(
                    positions.offset(topic.id, partition.index).unwrap_or(0),
                    bounds.copied(),
                )
            }));
        }
        let mut follower = Follower::new(runtime::now());
        follower.observe(places.into_iter().enumerate(), runtime::now());
        let lag = follower.lag().map(|lag| lag.saturating_sub(follower.missed()));
        Backlog { lag, missed: at.counters.missed + follower.missed() }
    }
}
