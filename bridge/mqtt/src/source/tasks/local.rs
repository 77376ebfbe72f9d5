//! Reads and changes this gateway's retained messages on behalf of a source.

use crate::delivery::{Message, RETAINED, each_retained};
use crate::net::context::Context;
use crate::source::{Flow, Local, RetainedLedger, Source, Value, value_of};
use futures_lite::future;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use weir_client::FetchFrom;
use weir_net::runtime;
use weir_packet::Publish;

const FETCH_BYTES: i32 = 64 << 10;
const TOPICS_PER_TURN: usize = 1_000;
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// Its methods take the names that topics have at the remote broker.
pub(super) struct LocalState<'a> {
    context: &'a Context,
    number: usize,
    source: Rc<Source>,
}

impl<'a> LocalState<'a> {
    pub fn new(context: &'a Context, number: usize) -> LocalState<'a> {
        LocalState { context, number, source: context.peek().sources().get(number).clone() }
    }

    pub fn ledger<T>(&self, action: impl FnOnce(&mut RetainedLedger) -> T) -> T {
        action(self.context.peek().sources().traffic(self.number).ledger())
    }

    /// Waits until the index has every retained message. Returns [`RetainedLedger::events`] from
    /// before.
    pub async fn sync(&self) -> u64 {
        self.context.until(&|hub| !hub.ingest().has_outage() && hub.mode().coordinates()).await;
        let since = self.ledger(|ledger| ledger.events());
        self.context.sync().await;
        since
    }

    /// Brings the whole ledger up to date, and schedules the topics that have changed.
    pub async fn read_all(&self) {
        let since = self.sync().await;
        let mut after = None;
        while let Some(last) = self.add_topics(after.as_deref()) {
            after = Some(last);
            future::yield_now().await;
        }
        for topics in self.ledger(|ledger| ledger.topics()).chunks(TOPICS_PER_TURN) {
            for topic in self.read(topics, since).await {
                self.ledger(|ledger| ledger.compare_at(&topic, runtime::now()));
            }
        }
    }

    /// Adds the next retained topics to the ledger, if they are bridged. Returns the last one.
    fn add_topics(&self, after: Option<&str>) -> Option<String> {
        let mut hub = self.context.peek();
        let next = hub.delivery().retained().after(after).take(TOPICS_PER_TURN);
        let mut topics: Vec<String> = next.map(|(topic, _)| topic.into()).collect();
        let Source { incoming, outgoing, .. } = &*self.source;
        for local in &topics {
            let sent = outgoing.qos_of(local).and_then(|_| outgoing.remap(local));
            for (remote, direction) in [(sent, Flow::Out), (incoming.origin_of(local), Flow::In)] {
                if let Some(remote) = remote
                    && let Some((_, flow)) = self.source.route(&remote, direction)
                {
                    hub.sources().traffic(self.number).ledger().add(&remote, flow);
                }
            }
        }
        topics.pop()
    }

    /// Updates the ledger's local values. Returns the topics that have changed.
    pub async fn read(&self, topics: &[Rc<str>], since: u64) -> Vec<Rc<str>> {
        let offsets: Vec<_> = topics.iter().map(|topic| self.offset_of(topic)).collect();
        let mut found = BTreeMap::new();
        self.each_message(offsets.iter().flatten().copied().collect(), &mut |message, offset| {
            let is_theirs = message.publisher == self.source.settings.name
                && self.source.incoming.origin_of(message.topic).is_some();
            found.insert(offset, Local { value: value_of(message.payload), is_theirs });
        })
        .await;
        let mut changed = Vec::new();
        for (topic, offset) in topics.iter().zip(offsets) {
            let local = offset.and_then(|offset| found.get(&offset).copied());
            // Compaction removes a message that was replaced meanwhile.
            let is_replaced = local.is_none() && offset != self.offset_of(topic);
            if is_replaced || self.ledger(|it| it.on_read(topic, local.unwrap_or_default(), since))
            {
                changed.push(topic.clone());
            }
        }
        changed
    }

    /// Sends a topic's retained message with at least `qos_min`, or clears it at the remote broker.
    /// It does nothing if the topic has changed, since a live message then carries its state.
    pub async fn send(&self, topic: &str, value: Value, since: u64, qos_min: u8) {
        let Some((local, _)) = self.route(topic) else { return };
        let qos_max = self.source.outgoing.qos_of(&local).unwrap_or(0);
        let mut is_done = false;
        while !is_done {
            self.context.until(&|hub| hub.source(self.number).has_forwarded_all()).await;
            let mut forward = |message: &Message, offset| {
                is_done = self.context.peek().source(self.number).has_forwarded_all();
                let is_overtaken = self.ledger(|ledger| ledger.is_overtaken(topic, since));
                if is_done && !is_overtaken && value_of(message.payload) == value {
                    // An empty message has no record from which it could be resent.
                    let qos = value.map_or(0, |_| message.qos.min(qos_max).max(qos_min));
                    self.context.hub().source(self.number).forward_retained((message, offset), qos);
                }
            };
            if self.each_message(Vec::from_iter(self.offset_of(topic)), &mut forward).await == 0 {
                forward(&Message { topic: &local, retain: true, ..Message::default() }, 0);
            }
        }
    }

    /// Clears a topic's retained message if it still has this value. Subscribers get an empty
    /// message if `is_news`.
    pub async fn clear(&self, topic: &Rc<str>, value: Value, since: u64, is_news: bool) {
        let Some((local, flow)) = self.route(topic) else { return };
        let empty = Publish { topic: &local, retain: true, ..Publish::default() };
        loop {
            self.read(std::slice::from_ref(topic), since).await;
            if self.ledger(|it| it.is_overtaken(topic, since) || !it.is_local(topic, value)) {
                return;
            }
            let is_cleared = match is_news {
                true => self.source.publish(&mut self.context.hub().pipeline(), &empty),
                false => self.source.retain_only(&mut self.context.hub().pipeline(), &empty),
            };
            if is_cleared {
                return self.ledger(|ledger| ledger.on_taken(topic, flow, None, runtime::now()));
            }
            runtime::sleep(RETRY_AFTER).await;
        }
    }

    fn route(&self, topic: &str) -> Option<(String, Flow)> {
        self.source.route(topic, self.ledger(|ledger| ledger.flow_of(topic))?)
    }

    fn offset_of(&self, topic: &str) -> Option<i64> {
        let (local, _) = self.route(topic)?;
        self.context.peek().delivery().retained().offset_of(&local)
    }

    /// Visits the unexpired messages at these offsets, and returns their number.
    async fn each_message(
        &self,
        mut offsets: Vec<i64>,
        each: &mut dyn FnMut(&Message, i64),
    ) -> usize {
        offsets.sort_unstable();
        let mut rest = &offsets[..];
        let mut count = 0;
        while let Some(&offset) = rest.first() {
            let from = FetchFrom { topic: RETAINED.into(), partition: 0, offset };
            let bytes = if rest.len() == 1 { 1 } else { FETCH_BYTES };
            let Ok(cursor) = self.context.fetch(from, bytes).await else {
                runtime::sleep(RETRY_AFTER).await;
                continue;
            };
            let wall_ms = self.context.site_ms();
            let end = each_retained(cursor.response(), offset, &mut |message, at| {
                if rest.binary_search(&at).is_ok() && !message.has_expired(wall_ms) {
                    count += 1;
                    each(message, at);
                }
            });
            rest = &rest[rest.partition_point(|at| *at < end.max(offset + 1))..];
        }
        count
    }
}
