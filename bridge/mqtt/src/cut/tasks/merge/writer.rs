//! Produces the records of a merge. It is an [`Ingest`] of its own, since the hub's writes to the
//! local store meanwhile.

use super::site::concurrently;
use crate::cut::tasks::with_alone;
use crate::delivery::{LOG, RETAINED};
use crate::ingest::{AckToken, Ingest, LOCAL, Outcome, Record, TopicMetadata, TopicNumber};
use crate::ingest::{TopicSpec, topics};
use crate::net::context::Context;
use bytes::Bytes;
use std::collections::HashMap;
use std::time::{Duration, Instant};
use weir_client::{Error, ErrorKind, MemoryConnection, join_all};
use weir_net::runtime::{self, within};
use weir_protocol::types::NodeId;
use weir_protocol::wire::Frame;

/// A merge starts over if the site stores nothing for this long.
const PROGRESS_WITHIN: Duration = Duration::from_secs(12);

/// Time for which a topic without a leader may keep the gateway from its site. Then its records go
/// to the default topic.
const BLOCKED_MAX: Duration = Duration::from_secs(300);

const PAUSE: Duration = Duration::from_millis(10);

pub(super) struct Writer {
    ingest: Ingest,
    /// The topics that were opened, each with its metadata unless it is unusable.
    topics: HashMap<String, (TopicNumber, Option<TopicMetadata>)>,
    default: String,
    connections: HashMap<usize, MemoryConnection>,
}

impl Writer {
    pub async fn new(context: &Context, (id, epoch): (i64, i16)) -> Result<Writer, Error> {
        let ingest = Ingest::new(context.peek().ingest().node(), id, epoch);
        let default = context.peek().topics().default_topic();
        let default = context.peek().ingest().spec(default);
        let mut specs = context.peek().internal_topics();
        specs.retain(|spec| matches!(spec.name.as_str(), LOG | RETAINED));
        let (topics, connections) = Default::default();
        let mut writer = Writer { ingest, topics, default: default.name.clone(), connections };
        specs.push(default);
        writer.open(context, &specs).await?;
        writer.ingest.set_default(writer.topics[&writer.default].0);
        Ok(writer)
    }

    pub fn default_topic(&self) -> &str {
        &self.default
    }

    /// Opens the topics that are not open yet.
    pub async fn open(&mut self, context: &Context, specs: &[TopicSpec]) -> Result<(), Error> {
        let mut new = Vec::new();
        for spec in specs.iter().filter(|spec| !self.topics.contains_key(&spec.name)) {
            let number = self.ingest.topic(&spec.name, spec.partitions, spec.kind);
            new.push(self.ingest.spec(number));
        }
        let lookups =
            new.iter().map(|spec| async { Ok(topics::open(context.client(), spec).await) });
        for (spec, result) in new.iter().zip(concurrently(lookups).await?) {
            let found = self.opened(context, spec, result)?;
            self.topics.insert(spec.name.clone(), (spec.topic, found));
        }
        Ok(())
    }

    /// The number of an open topic's partitions. An unusable topic has none.
    pub fn partitions_count(&self, topic: &str) -> i32 {
        self.topics[topic].1.as_ref().map_or(0, |found| found.partitions.len() as i32)
    }

    /// Returns the metadata of a topic that was looked up, or `None` if it is unusable.
    fn opened(
        &mut self,
        context: &Context,
        spec: &TopicSpec,
        result: Result<TopicMetadata, Error>,
    ) -> Result<Option<TopicMetadata>, Error> {
        let number = spec.topic;
        let error = match result {
            Ok(found) if found.partitions.iter().all(|partition| partition.leader.0 >= 0) => {
                self.ingest.opened(number, &found, runtime::now());
                return Ok(Some(found));
            }
            Ok(_) => Error::new(ErrorKind::Network, format!("{} has no leader", spec.name)),
            Err(error) => error,
        };
        let since = with_alone(context, |it| Some(it.merge().blocked.as_ref()?.1)).flatten();
        let is_final =
            !error.is_retriable() || since.is_some_and(|at| runtime::elapsed(at) > BLOCKED_MAX);
        if is_final && self.ingest.unusable(number, &error, runtime::now()) {
            return Ok(None);
        }
        note_blocked(context, vec![spec.name.clone()]);
        Err(error)
    }

    pub fn is_compacted(&self, topic: &str) -> bool {
        self.topics.get(topic).and_then(|it| it.1.as_ref()).is_some_and(|found| found.compacted)
    }

    /// Queues a record for an open topic, or for the default topic if that one is unusable.
    pub fn push(&mut self, context: &Context, topic: &str, record: &Record) {
        let now = runtime::now();
        let wanted = self.topics.get(topic).filter(|it| it.1.is_some()).map(|it| it.0);
        let number = wanted.and_then(|wanted| self.ingest.effective_topic(wanted, now));
        if number.is_none() || number != wanted {
            context.peek().counters().lock().diverted_unusable += 1;
        }
        let number = number.unwrap_or_else(|| self.topics[&self.default].0);
        let partition = self.ingest.partition_for(number, record.key);
        self.ingest.push(partition, record, AckToken::Untracked, now);
    }

    /// Returns when the queued records are durable.
    pub async fn flush(&mut self, context: &Context) -> Result<(), Error> {
        let mut deadline = runtime::now() + PROGRESS_WITHIN;
        while !self.ingest.is_idle() {
            while let Some(spec) = self.ingest.next_to_open() {
                self.opened(context, &spec, topics::open(context.client(), &spec).await)?;
            }
            if self.ingest.has_leader_lookups() {
                let lookups = self.ingest.take_leader_lookups();
                for (topic, leaders) in topics::leaders(context.client(), lookups).await {
                    self.ingest.leaders_found(topic, &leaders, runtime::now());
                }
            }
            self.ingest.resume(runtime::now());
            if self.exchange(context, deadline).await {
                deadline = runtime::now() + PROGRESS_WITHIN;
            } else if runtime::now() < deadline {
                runtime::sleep(PAUSE).await;
            } else {
                let waits = |it: &TopicNumber| {
                    self.ingest.partitions_of(*it).any(|it| self.ingest.has_pending(it))
                };
                let blocked = self.topics.iter().filter(|(_, (number, _))| waits(number));
                note_blocked(context, blocked.map(|(name, _)| name.clone()).collect());
                return Err(Error::new(ErrorKind::TimedOut, "storing the records"));
            }
        }
        let count = self.ingest.take_transferred_count();
        context.peek().counters().lock().diverted_unusable += count;
        Ok(())
    }

    /// Sends each broker its next request. Returns whether any record has completed.
    async fn exchange(&mut self, context: &Context, deadline: Instant) -> bool {
        let timeout = deadline.saturating_duration_since(runtime::now());
        let mut exchanges = Vec::new();
        self.ingest.hurry_unnamed();
        for (broker, node) in Vec::from_iter(self.ingest.brokers()).into_iter().enumerate() {
            let Some(request) = self.ingest.request(broker, runtime::now()) else { continue };
            let sent = send(context, (broker, node), self.connections.remove(&broker), request);
            exchanges.push(async move { (broker, within(timeout, sent).await.flatten()) });
        }
        let mut has_stored = false;
        for (broker, response) in join_all(exchanges).await {
            has_stored |= self.on_response(context, broker, response);
        }
        has_stored
    }

    fn on_response(
        &mut self,
        context: &Context,
        broker: usize,
        response: Option<(Frame, MemoryConnection)>,
    ) -> bool {
        let mut done = Vec::new();
        let result = response.and_then(|(frame, connection)| {
            let result = self.ingest.reply(broker, frame, runtime::now(), &mut done).ok()?;
            self.connections.insert(broker, connection);
            Some(result)
        });
        let Some(result) = result else {
            self.ingest.disconnected(broker, runtime::now());
            return false;
        };
        let rejected = done.iter().filter(|(_, outcome)| *outcome != Outcome::Durable).count();
        let hub = context.peek();
        hub.counters().lock().rejected += rejected as u64;
        hub.counters().lock().left_out += result.left_out.len() as u64;
        !done.is_empty()
    }
}

/// Returns the response to a request, and the connection for the next one.
async fn send(
    context: &Context,
    (broker, node): (usize, NodeId),
    known: Option<MemoryConnection>,
    request: Bytes,
) -> Option<(Frame, MemoryConnection)> {
    let connection = match known {
        Some(connection) => connection,
        None if broker == LOCAL => context.store().0.connect(),
        None => context.client().frames(node).await.ok()?,
    };
    connection.requests.send(request).await.ok()?;
    Some((connection.replies.recv().await.ok()?, connection))
}

fn note_blocked(context: &Context, mut topics: Vec<String>) {
    topics.sort_unstable();
    context.hub().update_merge(|merge| {
        let since = merge.blocked.take().map_or_else(runtime::now, |(_, since)| since);
        merge.blocked = Some((topics, since));
    });
}
