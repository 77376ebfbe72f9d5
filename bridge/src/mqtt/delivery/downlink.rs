//! Records that Kafka clients have written, as messages for subscribers.
//!
//! A record that a gateway stored for an MQTT publish is a message already. Any other record,
//! whatever its headers claim, becomes a message only if a `[[mqtt.downlink]]` names its topic.

use super::message::Message;
use super::retained::Want;
use super::{Delivery, replay};
use crate::ingest::{Ingest, PartitionHandle};
use crate::mqtt::connection::Outputs;
use crate::mqtt::headers;
use crate::rules::{Downlinks, Written};
use crate::slab::Key;
use std::collections::BTreeMap;
use std::time::Instant;
use weir_core::batch::{Header, Record};

/// Lines a minute about records without a topic.
const LINES_MAX: u32 = 10;

#[derive(Debug, Default)]
pub(crate) struct Downlink {
    pub rules: Downlinks,
    /// Topics that are known only for their sake.
    pub topics_count: usize,
    /// Topics that were created again, for whoever retains their messages.
    pub renewed: Vec<String>,
    /// Where clients begin that subscribe now, since their gateway was lost a moment ago.
    pub returning: BTreeMap<PartitionHandle, i64>,
    /// Up to where their messages are retained, as far as is known.
    retained_to: BTreeMap<(Box<str>, i32), i64>,
    /// More is known of that than when somebody looked last.
    pub has_news: bool,
    /// Subscriptions to which a message may be missing among the retained ones.
    pub waiting: Vec<Waiting>,
    /// Records whose template gives no MQTT topic.
    pub nameless: u64,
    /// Up to where they were counted: a partition may be read more than once.
    counted: BTreeMap<(Box<str>, i32), i64>,
    /// The minute of the last line about them, and how many it has had.
    said: (i64, u32),
    /// Kept from record to record, so that nothing is allocated for it.
    pub(super) mqtt_topic: String,
}

/// A subscription that wants what is retained, a moment later.
#[derive(Debug)]
pub(crate) struct Waiting {
    pub subscriber: Key,
    pub filter: Box<str>,
    pub want: Want,
    /// What has to be retained first.
    pub needs: Vec<(PartitionHandle, i64)>,
    /// It waits no longer than that.
    pub until: Instant,
}

/// The value of [`headers::DOWNLINK_FROM`].
pub(crate) fn copied((topic, partition): (&str, i32), offset: i64) -> String {
    format!("{topic}/{partition}/{offset}")
}

/// The partition and offset that a downlink's retained message was copied from.
pub(super) fn copied_from<'a>(record: &Record<'a>) -> Option<((&'a str, i32), i64)> {
    let (_, value) = record.headers.iter().find(|(name, _)| *name == headers::DOWNLINK_FROM)?;
    let (from, offset) = std::str::from_utf8(value?).ok()?.rsplit_once('/')?;
    let (topic, partition) = from.rsplit_once('/')?;
    Some(((topic, partition.parse().ok()?), offset.parse().ok()?))
}

/// Where a record was read, and when.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Source<'a> {
    partition: (&'a str, i32),
    offset: i64,
    /// Milliseconds since 1970.
    wall_ms: i64,
    /// When the record was written, and how many seconds ago.
    written: (i64, u32),
}

impl Source<'_> {
    /// `timestamp` is the record's.
    pub fn new(partition: (&str, i32), offset: i64, timestamp: i64, wall_ms: i64) -> Source<'_> {
        let age = (wall_ms.saturating_sub(timestamp) / 1_000).clamp(0, u32::MAX.into()) as u32;
        Source { partition, offset, wall_ms, written: (timestamp, age) }
    }
}

impl Downlink {
    /// A retained message was read.
    pub fn copied(&mut self, record: &Record) {
        if let Some((partition, offset)) = copied_from(record) {
            self.is_retained_to(partition, offset.saturating_add(1));
        }
    }

    /// Everything of a partition is retained that stands below an offset.
    pub fn is_retained_to(&mut self, (topic, partition): (&str, i32), offset: i64) {
        let known = self.retained_to.entry((topic.into(), partition)).or_default();
        self.has_news |= offset > *known;
        *known = offset.max(*known);
    }

    /// Whether that is known.
    pub fn is_retained(&self, (topic, partition): (&str, i32), end: i64) -> bool {
        let known = self.retained_to.get(&(topic.into(), partition));
        end <= known.copied().unwrap_or(0)
    }

    /// The message that a record is, or becomes. `mqtt_topic` and `properties` are where these are
    /// kept.
    pub fn message<'a>(
        &mut self,
        source: Source,
        (batch, record): (&Header, &Record<'a>),
        mqtt_topic: &'a mut String,
        properties: &'a mut Vec<u8>,
    ) -> Option<Message<'a>> {
        let has_topic = || record.headers.iter().any(|(name, _)| name == headers::TOPIC);
        if !batch.is_external() && (self.rules.is_empty() || has_topic()) {
            return Message::stored(
                record.value,
                record.headers.iter(),
                source.written,
                properties,
            );
        }
        self.rules.of(source.partition.0)?;
        let headers: Vec<_> = record.headers.iter().collect();
        let record = Written { key: record.key, value: record.value, headers: &headers };
        self.written(source, &record, mqtt_topic, properties)
    }

    /// The message that a record becomes which was not published over MQTT.
    pub fn written<'a>(
        &mut self,
        source: Source,
        record: &Written<'_, 'a>,
        mqtt_topic: &'a mut String,
        properties: &'a mut Vec<u8>,
    ) -> Option<Message<'a>> {
        let topic = source.partition.0;
        let downlink = self.rules.of(topic)?;
        if !downlink.mqtt_topic(topic, record, mqtt_topic) {
            self.has_no_topic(source);
            return None;
        }
        let (qos, retain) = (downlink.qos, downlink.retain);
        Message::written(record, source.written, mqtt_topic, (qos, retain), properties)
    }

    fn has_no_topic(&mut self, Source { partition, offset, wall_ms, .. }: Source) {
        let (topic, index) = partition;
        let counted = self.counted.entry((topic.into(), index)).or_insert(-1);
        if offset <= *counted {
            return;
        }
        *counted = offset;
        self.nameless += 1;
        let minute = wall_ms / 60_000;
        let lines = if self.said.0 == minute { self.said.1 + 1 } else { 1 };
        self.said = (minute, lines);
        if lines <= LINES_MAX {
            log::warn!(
                "mqtt: the record at offset {offset} of {topic}-{index} is not sent to \
                 subscribers: what mqtt.downlink makes of its key and headers is no MQTT topic"
            );
        }
    }
}

impl Delivery {
    /// What new subscriptions to a filter might not get: it was written before, and is not retained
    /// yet, as far as is known.
    pub fn not_retained_yet(&self, filter: &str, ingest: &Ingest) -> Vec<(PartitionHandle, i64)> {
        let rules = &self.downlink.rules;
        if !rules.retains() {
            return Vec::new();
        }
        let is_retained = |name: &str| rules.of(name).is_some_and(|downlink| downlink.retain);
        let topics = ingest.topics_named(|name| is_retained(name) && rules.may_match(name, filter));
        let places = topics.flat_map(|topic| ingest.places(topic));
        let ends = places.filter_map(|place| Some((place, self.readers.next(place)?)));
        ends.filter(|(place, end)| !self.downlink.is_retained(ingest.name(*place), *end)).collect()
    }

    /// A topic was deleted, and another one has its name: everything in that is new for everybody.
    pub fn renewed(&mut self, topic: &str, places: &[PartitionHandle], outputs: &mut Outputs) {
        self.downlink.retained_to.retain(|(name, _), _| **name != *topic);
        for place in places {
            if let Some(reader) = self.readers.by_place.get_mut(place) {
                reader.next = reader.next.map(|_| 0);
            }
            self.groups.renewed(*place);
            for (_, subscriber) in self.subscribers.iter_mut() {
                subscriber.gives_up(|sent| sent.place == *place, outputs);
                if let Some(cursor) = subscriber.cursor(*place) {
                    (cursor.next, cursor.new_from, cursor.reads) = (0, 0, false);
                }
            }
        }
        self.changed = true;
    }

    /// Subscribers that are away have missed what is in a topic from these offsets on, if they know
    /// nothing of it. Returns their sessions, which have to be written.
    pub fn missed_by_those_away(
        &mut self,
        topic: &str,
        from: &[(PartitionHandle, i64)],
    ) -> Vec<Key> {
        let Delivery { subscribers, downlink, .. } = self;
        let mut sessions = Vec::new();
        for (_, subscriber) in subscribers.iter_mut().filter(|(_, one)| one.link.is_none()) {
            let mut filters = subscriber.subscriptions.iter();
            let is_wanted =
                filters.any(|(path, _)| downlink.rules.may_match(topic, replay::filter(path)));
            if is_wanted && !from.iter().any(|(place, _)| subscriber.is_behind(*place)) {
                for (place, offset) in from {
                    subscriber.falls_behind(*place, *offset);
                }
                sessions.push(subscriber.session);
            }
        }
        sessions
    }
}
