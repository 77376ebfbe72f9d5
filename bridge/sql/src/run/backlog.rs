//! Measures the unread input of queries that are not reading it, such as paused ones.

use std::collections::HashMap;
use std::time::Duration;

use crate::catalog::{Progress, Query};
use crate::status::QueryStatus;
use weir_client::{Bounds, Client, Edge, Follower, Place};
use weir_net::runtime;
use weir_protocol::types::TopicId;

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
    topics: HashMap<String, (TopicId, Vec<Option<Bounds>>)>,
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
                self.topics.insert(source.topic.clone(), look_up(client, &source.topic).await);
            }
            let (id, partitions) = &self.topics[&source.topic];
            let position = |index| positions.offset(*id, index).unwrap_or(0);
            places
                .extend((0..).zip(partitions).map(|(index, it)| Place::new(position(index), *it)));
        }
        let mut follower = Follower::new(runtime::now());
        follower.observe(places.into_iter().enumerate(), runtime::now());
        let lag = follower.lag().map(|lag| lag.saturating_sub(follower.missed()));
        Backlog { lag, missed: at.counters.missed + follower.missed() }
    }
}

/// Leaves out the last stable offsets, because each request for an end may cost a flush.
async fn look_up(client: &Client, name: &str) -> (TopicId, Vec<Option<Bounds>>) {
    let Ok(topic) = client.topic(name).await else { return (TopicId::NONE, vec![None]) };
    let all: Vec<_> = topic.named_partitions().collect();
    let starts = client.edges(&all, Edge::Start, Duration::MAX).await;
    let ends = client.edges(&all, Edge::End, Duration::MAX).await;
    let bounds = |key| Some(Bounds { start: *starts.get(&key)?, stable: 0, end: *ends.get(&key)? });
    (topic.id, all.iter().map(|(_, it)| bounds((name.into(), it.index))).collect())
}
