//! A subscriber as its session's record has it.

use super::filters::{Options, Subscription, memory_bytes};
use super::groups::is_shared;
use super::retained::Want;
use super::subscriber::{Cursor, Since, Subscriber};
use super::window::{Sent, State, Window};
use super::{Delivery, RETAINED, replay};
use crate::ingest::{Ingest, PartitionHandle};
use crate::slab::Key;
use serde::{Deserialize, Serialize};
use std::rc::Rc;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SubscriberRecord {
    subscriptions: Vec<SubscriptionRecord>,
    /// Topic, partition, and from where on everything is new.
    cursors: Vec<(String, i32, i64)>,
    sent: Vec<SentRecord>,
    since: Vec<SinceRecord>,
    /// Filters whose retained messages it is still to be sent, and from which offset on.
    #[serde(skip)]
    pub owed: Vec<(String, i64)>,
}

/// A subscription that is newer than what its subscriber is still to be sent of a partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct SinceRecord {
    filter: String,
    topic: String,
    index: i32,
    offset: i64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct SubscriptionRecord {
    filter: String,
    qos: u8,
    no_local: bool,
    as_published: bool,
    identifier: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct SentRecord {
    packet_identifier: u16,
    qos: u8,
    released: bool,
    topic: String,
    index: i32,
    offset: i64,
}

impl SubscriberRecord {
    /// The topics that it names: their partitions have to be known before it is taken up again.
    pub fn topics(&self) -> impl Iterator<Item = &str> {
        let cursors = self.cursors.iter().map(|(topic, ..)| topic.as_str());
        let owed = self.owed.iter().map(|_| RETAINED);
        cursors.chain(self.sent.iter().map(|sent| sent.topic.as_str())).chain(owed)
    }

    /// Where it stands, as far as the partitions are known; that is no longer in the record then.
    pub fn take_places(&mut self, ingest: &Ingest) -> Vec<(PartitionHandle, i64)> {
        let mut places = Vec::new();
        self.cursors.retain(|(topic, index, next)| {
            let place = ingest.place_named(topic, *index);
            places.extend(place.map(|place| (place, *next)));
            place.is_none()
        });
        places
    }

    /// Puts it back.
    pub fn put_places(&mut self, places: &[(PartitionHandle, i64)], ingest: &Ingest) {
        self.cursors.extend(places.iter().map(|(place, next)| {
            let (topic, index) = ingest.name(*place);
            (topic.into(), index, *next)
        }));
    }

    /// How many subscriptions it has, and how many that are shared.
    pub fn subscriptions_counts(&self) -> [u32; 2] {
        let shared = self.subscriptions.iter().filter(|one| is_shared(&one.filter)).count();
        [(self.subscriptions.len() - shared) as u32, shared as u32]
    }

    /// The memory that its filters take once its client is connected.
    pub fn filters_bytes(&self) -> usize {
        self.subscriptions.iter().map(|one| memory_bytes(&one.filter)).sum()
    }

    /// Whether one of its subscriptions is for a filter like that.
    pub fn has_filter(&self, is_it: impl Fn(&str) -> bool) -> bool {
        self.subscriptions.iter().any(|one| is_it(replay::filter(&one.filter)))
    }
}

impl Delivery {
    /// A subscriber at this moment.
    pub fn record(&self, key: Key, ingest: &Ingest) -> Option<SubscriberRecord> {
        let subscriber = self.subscribers.get(key)?;
        let subscriptions = subscriber.subscriptions.iter().map(|(filter, options)| {
            let Options { qos, no_local, as_published, identifier, .. } = *options;
            let filter = filter.to_string();
            SubscriptionRecord { filter, qos, no_local, as_published, identifier }
        });
        let behind = subscriber.cursors.iter().map(|cursor| {
            let (topic, index) = ingest.name(cursor.place);
            (topic.to_string(), index, cursor.next.max(cursor.new_from))
        });
        let places = subscriber.topics.iter().flat_map(|topic| ingest.places(*topic));
        let up_to_date = places.filter(|place| !subscriber.is_behind(*place)).filter_map(|place| {
            let (topic, index) = ingest.name(place);
            Some((topic.to_string(), index, self.readers.next(place)?))
        });
        let sent = subscriber.window.iter().map(|sent| {
            let (topic, index) = ingest.name(sent.place);
            SentRecord {
                packet_identifier: sent.packet_identifier,
                qos: sent.qos,
                released: sent.state == State::Released,
                topic: topic.into(),
                index,
                offset: sent.offset,
            }
        });
        let since = subscriber.since.iter().filter(|since| subscriber.is_behind(since.place));
        let since = since.map(|since| {
            let ((topic, index), filter) = (ingest.name(since.place), since.filter.to_string());
            SinceRecord { filter, topic: topic.into(), index, offset: since.offset }
        });
        let owed = self.retained.owed(key).map(|(filter, from)| (filter.to_string(), from));
        let later = self.downlink.waiting.iter().filter(|waiting| waiting.subscriber == key);
        let later = later.map(|waiting| (waiting.filter.to_string(), waiting.want.from));
        Some(SubscriberRecord {
            owed: owed.chain(later).collect(),
            subscriptions: subscriptions.collect(),
            cursors: behind.chain(up_to_date).collect(),
            sent: sent.collect(),
            since: since.collect(),
        })
    }

    /// Takes up a subscriber whose session was stored. Its topics are open.
    pub fn restore(
        &mut self,
        session: Key,
        client_id: Rc<str>,
        record: &SubscriberRecord,
        ingest: &Ingest,
    ) -> Key {
        let place =
            |topic: &str, index| -> Option<PartitionHandle> { ingest.place_named(topic, index) };
        let sent = record.sent.iter().filter_map(|sent| {
            Some(Sent {
                packet_identifier: sent.packet_identifier,
                qos: sent.qos,
                place: place(&sent.topic, sent.index)?,
                offset: sent.offset,
                state: if sent.released { State::Released } else { State::Again },
            })
        });
        let cursors = record.cursors.iter().filter_map(|(topic, index, next)| {
            let place = place(topic, *index)?;
            Some(Cursor { place, next: *next, new_from: *next, reads: false })
        });
        let since = record.since.iter().filter_map(|since| {
            let (place, filter) = (place(&since.topic, since.index)?, since.filter.as_str().into());
            Some(Since { filter, place, offset: since.offset })
        });
        let options = |one: &SubscriptionRecord| Options {
            qos: one.qos,
            no_local: one.no_local,
            as_published: one.as_published,
            identifier: one.identifier,
            // What it asked for was before the start.
            since: (replay::filter(&one.filter) != one.filter).then_some(i64::MAX),
        };
        let subscriptions =
            record.subscriptions.iter().map(|one| (one.filter.as_str().into(), options(one)));
        let mut subscriber = Subscriber {
            session,
            client_id,
            prefix: None,
            subscriptions: subscriptions.collect(),
            since: since.collect(),
            topics: Vec::new(),
            window: Window::restored(sent),
            filters_bytes: 0,
            held_bytes: 0,
            wants_large: false,
            replays_waiting: 0,
            cursors: cursors.collect(),
            link: None,
            lasts: true,
            acknowledged_at: None,
        };
        subscriber.step_back();
        let subscriptions = subscriber.subscriptions.clone();
        subscriber.filters_bytes = subscriptions.iter().map(|(one, _)| memory_bytes(one)).sum();
        self.filters_bytes += subscriber.filters_bytes;
        let key = self.subscribers.insert(subscriber);
        for (filter, options) in subscriptions.into_iter().filter(|(one, _)| !is_shared(one)) {
            self.filters.insert(replay::filter(&filter), Subscription { subscriber: key, options });
            let owed = record.owed.iter().find(|(owed, _)| **owed == *filter);
            if let (Some((_, from)), Some(place)) = (owed, place(RETAINED, 0)) {
                self.read_retained(place);
                let want = Want::new(options, *from);
                self.retained.wanted(key, &filter, want, self.is_alone(), ingest);
            }
        }
        key
    }
}
