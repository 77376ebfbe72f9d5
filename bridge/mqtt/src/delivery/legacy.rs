//! Subscribers as session formats 3 and 5 store them, with an offset in each partition of the
//! users' topics, and their upgrade.
//!
//! An upgraded session first reads those partitions up to where they ended at the upgrade, and then
//! continues in the delivery log. Nothing is copied, so the upgrade is quick and needs no space.

use super::entry::{Origin, Source};
use super::jobs::{History, Scope};
use super::queue::Terms;
use super::record::{Page, SentRecord, SubscriberRecord, SubscriptionRecord};
use super::replay;
use serde::{Deserialize, Serialize};
use weir_protocol::small::SmallMap;

/// End offsets of the partitions of the users' topics, by topic and index.
pub(crate) type Ends = SmallMap<(String, i32), i64>;

const PAGE_SIZE: usize = super::subscriptions::PAGE_SIZE as usize;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LegacyRecord {
    /// Filter, QoS, No Local, Retain As Published and subscription identifier.
    subscriptions: Vec<(String, u8, bool, bool, u32)>,
    /// Topic, partition, and the offset from which on nothing was sent.
    cursors: Vec<(String, i32, i64)>,
    /// Packet identifier, QoS, whether it is released, topic, partition and offset.
    sent: Vec<(u16, u8, bool, String, i32, i64)>,
    /// Filter, topic, partition, and the offset at which that subscription begins.
    since: Vec<(String, String, i32, i64)>,
    /// Filters whose retained messages are still to be sent; format 5 appends them.
    #[serde(skip)]
    pub pending_retained: Vec<(String, i64)>,
}

impl LegacyRecord {
    pub fn filters(&self) -> impl Iterator<Item = &str> {
        self.subscriptions.iter().map(|(path, ..)| super::plain_filter(path))
    }

    /// The topics in which it has an offset.
    pub fn topics(&self) -> impl Iterator<Item = &str> {
        self.cursors.iter().map(|(topic, ..)| topic.as_str())
    }

    /// Converts the record. `is_generated` tells whether a rule with captures may have created a
    /// topic for a filter: such a topic is newer than the session if the record does not know it.
    pub fn upgrade(
        &self,
        ends: &Ends,
        log_end: i64,
        is_generated: impl Fn(&str, &str) -> bool,
    ) -> SubscriberRecord {
        let filters = || self.subscriptions.iter().map(|(path, ..)| replay::filter(path));
        let ranges = ends.iter().filter_map(|((topic, index), end)| {
            let cursor = self.cursors.iter().find(|it| it.0 == *topic && it.1 == *index);
            let is_new = || {
                self.topics().any(|it| it == topic) || filters().any(|it| is_generated(topic, it))
            };
            let from = cursor.map(|(.., next)| *next).or_else(|| is_new().then_some(0))?;
            (from < *end).then(|| (Source::named(topic, *index), from..*end))
        });
        let origin =
            |topic: &str, index, offset| Origin { source: Source::named(topic, index), offset };
        let since = self.since.iter().map(|it| (it.0.clone(), origin(&it.1, it.2, it.3))).collect();
        let history = History { scope: Scope::Upgrade { since }, ranges: ranges.collect() };
        let sent = self.sent.iter().map(|(packet_identifier, qos, released, topic, index, at)| {
            let origin = origin(topic, *index, *at);
            let retain = origin.source == Source::Retained;
            let terms = Terms { qos: *qos, retain, identifiers: Vec::new() };
            let (packet_identifier, is_released) = (*packet_identifier, *released);
            SentRecord { packet_identifier, is_released, terms, origin, copy: None }
        });
        let pages = self.subscriptions.chunks(PAGE_SIZE).map(|page| {
            let page =
                page.iter().cloned().map(|(path, qos, no_local, as_published, identifier)| {
                    SubscriptionRecord { path, qos, no_local, as_published, identifier, from: -1 }
                });
            Page(page.collect())
        });
        let mut pages: SmallMap<u16, Page> = (0..).zip(pages).collect();
        SubscriberRecord {
            subscriptions: pages.remove(&0).unwrap_or_default(),
            pages_count: pages.len() as u16,
            pages,
            next: log_end,
            sent: sent.collect(),
            pending_retained: self.pending_retained.clone(),
            history: (!history.ranges.is_empty()).then_some(history),
            ..SubscriberRecord::default()
        }
    }
}
