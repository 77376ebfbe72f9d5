//! Messages out: from what is published, and from the log, to subscribers.
//!
//! ```text
//! filters     who has subscribed to what
//! subscriber  how far each is            window    what it has not acknowledged
//! readers     what is read of the log    retained  the newest message of each topic
//! deliver     a message to all who want it, when their time has come
//! replay      what is stored since a moment
//! reading     requests and answers     record    what a session's record has of it
//! again       what was not acknowledged  unread  what was read before there was room for it
//! message     packets                downlink  records that Kafka clients have written
//! groups      shared subscriptions   shared    what is read for them
//! stripes     which gateway hands out what of them
//! withheld    their messages that no connected member may read
//! properties  headers of records as MQTT 5 properties
//! gaps        what retention took first
//! figures     what is told of subscribers
//! ```
//!
//! Messages with QoS 0 go out when they are published; all others when they are durable, in the
//! order of the log. So a subscriber needs no queue: who is behind has an offset in each partition,
//! and is sent from there what it missed. A slow client, or one that is away, costs no more than
//! that.

mod again;
mod capacity;
mod deliver;
mod downlink;
mod figures;
pub(crate) mod filters;
mod gaps;
pub(crate) mod groups;
mod guard;
mod message;
mod properties;
mod readers;
mod reading;
mod record;
pub(crate) mod replay;
mod retained;
mod shared;
pub(crate) mod stripes;
mod subscriber;
mod unfinished;
mod unread;
mod window;
mod withheld;
mod withholding;

pub(crate) use downlink::{Source as DownlinkSource, Waiting, copied};
pub(crate) use guard::Guard;
pub(crate) use readers::Kind;
pub(crate) use record::SubscriberRecord;
pub(crate) use retained::{TOPIC as RETAINED, Want};
pub(crate) use subscriber::Link;

use super::connection::Outputs;
use super::connection::access::Access;
use super::packet::{Incoming, pubrel};
use crate::ingest::{Ingest, PartitionHandle, TopicNumber};
use crate::mqtt::packet::is_sys;
use crate::slab::{Key, Slab};
use bytes::Bytes;
use deliver::At;
use downlink::Downlink;
use filters::{Filters, Options, Subscription, memory_bytes};
use gaps::Gaps;
use groups::{Groups, is_shared};
use message::Message;
use readers::Readers;
use replay::Moment;
use retained::Retained;
use std::collections::BTreeSet;
use std::rc::Rc;
use subscriber::Subscriber;
use unread::Unread;
use weir_core::types::NodeId;

pub(crate) use capacity::{Capacity, Granted};

#[derive(Debug, Default)]
pub(crate) struct Delivery {
    filters: Filters,
    subscribers: Slab<Subscriber>,
    /// Those that are not among them, because their clients are away.
    pub asleep_count: usize,
    pub readers: Readers,
    /// There may be something else to read than there was.
    pub changed: bool,
    pub retained: Retained,
    /// Partitions that are read for somebody else, and what came of them.
    watched: BTreeSet<PartitionHandle>,
    pub seen: Vec<Seen>,
    /// Where somebody has to look for a moment.
    pub moments: Vec<Moment>,
    /// What the filters of all clients take up in memory.
    filters_bytes: usize,
    /// Of large messages that clients have not taken yet.
    pub large_bytes: usize,
    pub capacity: Capacity,
    pub downlink: Downlink,
    pub groups: Groups,
    pub access: Access,
    /// Packets that go out when the session's next record is durable.
    pub after_record: Vec<(Key, Box<[u8]>)>,
    pub delivered: u64,
    /// Their payloads.
    pub delivered_bytes: u64,
    /// Messages with QoS 0 that a slow client did not take.
    pub dropped: u64,
    /// Messages that are larger than a client takes.
    pub too_large: u64,
    /// Messages that a client may not have.
    pub withheld: u64,
    /// Records that retention took before somebody had read them.
    pub overtaken: u64,
    pub gaps: Gaps,
    unread: Vec<Unread>,
    /// Somebody has no room for more of what is being read, or needs no more.
    has_stopped: bool,
    /// Kept from message to message, so that nothing is allocated for it.
    found: Vec<Subscription>,
    unfinished: Vec<Key>,
    #[cfg(test)]
    pub unguarded: Option<Guard>,
    properties: Vec<u8>,
}

/// A record of a session, as another gateway has written it.
#[derive(Clone, Debug)]
pub(crate) struct Seen {
    pub place: PartitionHandle,
    pub offset: i64,
    pub client_id: Box<str>,
    pub epoch: u32,
    pub claims: bool,
    pub given_to: Option<NodeId>,
    /// The client is there without a stored session, as this user; empty for nobody.
    pub is_here: Option<Box<str>>,
    pub value: Option<Bytes>,
}

impl Delivery {
    /// Reads a partition of another gateway's sessions from an offset on.
    pub fn watch(&mut self, place: PartitionHandle, from: i64) {
        self.watched.insert(place);
        self.readers.read_from(place, from);
        self.changed = true;
    }

    /// Whether the site has no other gateway.
    pub fn is_alone(&self) -> bool {
        self.watched.is_empty()
    }

    /// A client subscribes for the first time.
    pub fn insert(&mut self, session: Key, client_id: Rc<str>, link: Link, lasts: bool) -> Key {
        self.subscribers.insert(Subscriber {
            session,
            client_id,
            prefix: None,
            subscriptions: Vec::new(),
            since: Vec::new(),
            topics: Vec::new(),
            window: window::Window::default(),
            filters_bytes: 0,
            held_bytes: 0,
            wants_large: false,
            replays_waiting: 0,
            cursors: Vec::new(),
            link: Some(link),
            lasts,
            acknowledged_at: None,
        })
    }

    pub fn session_of(&self, key: Key) -> Option<Key> {
        self.subscribers.get(key).map(|subscriber| subscriber.session)
    }

    /// A client's messages may be in these topics, too. Whether it is known from where on they are
    /// new.
    pub fn follow(&mut self, key: Key, topics: &[TopicNumber], ingest: &Ingest) -> bool {
        let Some(subscriber) = self.subscribers.get_mut(key) else { return true };
        for topic in topics {
            if !subscriber.topics.contains(topic) {
                subscriber.topics.push(*topic);
                self.readers.join(*topic, ingest);
            }
        }
        self.is_placed()
    }

    /// Whether anybody is still to be sent something that is in the log.
    pub fn is_anybody_behind(&self) -> bool {
        !self.retained.is_idle()
            || self.readers.by_place.values().any(|one| !one.behind.is_empty())
            || self.is_group_behind()
    }

    /// Whether it is known of each partition that is read where its new messages begin.
    pub fn is_placed(&self) -> bool {
        self.readers.is_placed()
    }

    /// A topic has partitions that it did not have.
    pub fn grown(&mut self, topic: TopicNumber, ingest: &Ingest) {
        self.readers.grown(topic, ingest);
    }

    /// A topic has come into being: everything in it is new for those with a filter that it may
    /// have messages for.
    pub fn found(&mut self, topic: TopicNumber, may_match: impl Fn(&str) -> bool, ingest: &Ingest) {
        let (name, downlinks) = (ingest.name_of(topic), &self.downlink.rules);
        let may_match = |path: &str| {
            let filter = replay::filter(path);
            !is_shared(path) && (may_match(filter) || downlinks.may_match(name, filter))
        };
        for (_, subscriber) in self.subscribers.iter_mut() {
            let mut filters = subscriber.subscriptions.iter();
            let is_new = subscriber.link.is_some() && !subscriber.topics.contains(&topic);
            if is_new && filters.any(|(filter, _)| may_match(filter)) {
                subscriber.topics.push(topic);
                self.readers.join_new(topic, ingest);
            }
        }
    }

    /// Adds a subscription; returns whether it is new.
    pub fn subscribe(&mut self, key: Key, filter: &str, options: Options, ingest: &Ingest) -> bool {
        let Some(subscriber) = self.subscribers.get_mut(key) else { return false };
        let known = subscriber.subscriptions.iter_mut().find(|(known, _)| **known == *filter);
        let is_new = known.is_none();
        match known {
            Some((_, known)) => *known = options,
            None => {
                subscriber.subscriptions.push((filter.into(), options));
                subscriber.filters_bytes += memory_bytes(filter);
                self.filters_bytes += memory_bytes(filter);
                if options.since.is_none() {
                    let topics = subscriber.topics.clone();
                    let places = topics.iter().flat_map(|topic| ingest.places(*topic));
                    let next = |place| Some((place, self.readers.next(place)?, ingest.end(place)));
                    subscriber.begins(filter, places.filter_map(next));
                }
            }
        }
        if is_new && options.since.is_none() && !is_shared(filter) {
            self.returns(key, filter, ingest);
        }
        match is_shared(filter) {
            true => {
                self.groups.join(filter, key, options);
                self.changed = true;
            }
            false => self
                .filters
                .insert(replay::filter(filter), Subscription { subscriber: key, options }),
        }
        is_new
    }

    pub fn is_subscribed(&self, key: Key, filter: &str) -> bool {
        let subscriber = self.subscribers.get(key);
        subscriber.is_some_and(|one| one.subscriptions.iter().any(|(f, _)| **f == *filter))
    }

    /// A client gets what is retained for a filter, unless it has unsubscribed meanwhile.
    pub fn want_retained(
        &mut self,
        key: Key,
        filter: &str,
        want: Want,
        place: PartitionHandle,
        ingest: &Ingest,
    ) {
        if !self.is_subscribed(key, filter) {
            return;
        }
        self.read_retained(place);
        let is_alone = self.is_alone() || !self.has(Guard::CopiesRead);
        self.retained.wanted(key, filter, want, is_alone, ingest);
        self.answered(ingest);
        self.changed = true;
    }

    /// The log has taken records. The last of them may have been read before, so those who wait for
    /// retained messages are looked at here, too.
    pub fn answered(&mut self, ingest: &Ingest) {
        if let Some(next) = self.retained.place.and_then(|place| self.readers.next(place)) {
            self.retained.known_to(next, ingest);
            self.changed |= !self.retained.is_idle();
        }
    }

    /// From now on it is known what is retained.
    pub fn read_retained(&mut self, place: PartitionHandle) {
        if self.retained.place.is_none() {
            self.retained.place = Some(place);
            self.readers.read_from_start(place);
            self.changed = true;
        }
    }

    /// Gives a message with QoS 0 to those who listen.
    pub fn published(&mut self, message: &Incoming, outputs: &mut Outputs) {
        // What another broker tells of itself is for the log alone.
        if self.subscribers.len() > 0 && !is_sys(message.topic) {
            let mut properties = std::mem::take(&mut self.properties);
            let Incoming { client_id, topic, publish, .. } = *message;
            let message = Message::published(topic, client_id, publish, &mut properties);
            self.deliver(&message, At::Now, outputs);
            self.properties = properties;
        }
    }

    /// A message with QoS 2 has gone out that was held back.
    pub fn released(&mut self, key: Key, bytes: usize) {
        if let Some(subscriber) = self.subscribers.get_mut(key) {
            subscriber.held_bytes = subscriber.held_bytes.saturating_sub(bytes);
        }
    }

    /// Ends a subscription; returns whether there was one.
    pub fn unsubscribe(&mut self, key: Key, filter: &str) -> bool {
        let Some(subscriber) = self.subscribers.get_mut(key) else { return false };
        let before = subscriber.subscriptions.len();
        subscriber.subscriptions.retain(|(known, _)| **known != *filter);
        subscriber.since.retain(|since| *since.filter != *filter);
        self.groups.leave(filter, key);
        let is_replay = replay::filter(filter) != filter;
        self.filters.remove(replay::filter(filter), (key, is_replay));
        self.retained.forget(key, Some(filter));
        let is_known = subscriber.subscriptions.len() < before;
        if is_known {
            subscriber.filters_bytes -= memory_bytes(filter);
            self.filters_bytes -= memory_bytes(filter);
        }
        is_known
    }

    /// The filters of a client.
    pub fn filters_of(&self, key: Key) -> Vec<Box<str>> {
        let subscriber = self.subscribers.get(key).into_iter();
        subscriber.flat_map(|one| &one.subscriptions).map(|(filter, _)| filter.clone()).collect()
    }

    /// A client is back, and its messages may be in these topics: it is sent what it missed.
    pub fn connected(
        &mut self,
        key: Key,
        link: Link,
        mut topics: Vec<TopicNumber>,
        ingest: &Ingest,
        outputs: &mut Outputs,
    ) {
        let Some(subscriber) = self.subscribers.get(key) else { return };
        let is_retained = |sent: &&window::Sent| ingest.name(sent.place).0 == RETAINED;
        let retained = subscriber.window.iter().find(is_retained).map(|sent| sent.place);
        if let Some(place) = retained {
            self.read_retained(place);
        }
        let Some(subscriber) = self.subscribers.get_mut(key) else { return };
        subscriber.link = Some(link);
        self.retained.connected(key);
        let waiting = self.downlink.waiting.iter_mut().filter(|one| one.subscriber == key);
        waiting.for_each(|one| one.want.newer.clear());
        for (name, options) in subscriber.subscriptions.iter().filter(|(one, _)| is_shared(one)) {
            self.groups.join(name, key, *options);
        }
        // What it has not acknowledged is read again, whatever it is still subscribed to.
        for sent in subscriber.window.iter().filter(|sent| Some(sent.place) != retained) {
            let topic = ingest.topic_of(sent.place);
            topics.extend((!topics.contains(&topic)).then_some(topic));
        }
        for topic in &topics {
            self.readers.join(*topic, ingest);
            for place in ingest.places(*topic) {
                // What is not known came into being while it was away.
                if !subscriber.is_behind(place) {
                    subscriber.falls_behind(place, 0);
                }
            }
        }
        self.changed = true;
        subscriber.topics = topics;
        let readers = &self.readers.by_place;
        subscriber.cursors.retain(|c| c.next < i64::MAX && readers.contains_key(&c.place));
        for cursor in &subscriber.cursors {
            self.readers.is_behind(cursor.place, key);
        }
        let retained = self.retained.place;
        let again = subscriber.window.iter().filter(|sent| sent.state == window::State::Again);
        let again = again.filter(|sent| Some(sent.place) == retained).map(|sent| sent.offset);
        self.retained.again(key, again.collect());
        if let Some(output) = outputs.get(link.connection) {
            for sent in subscriber.window.iter() {
                if sent.state == window::State::Released {
                    pubrel(sent.packet_identifier, 0, output);
                }
            }
        }
        // A topic is not read for a client that has no subscription for it any more.
        let readers = &self.readers.by_place;
        subscriber.gives_up(|sent| !readers.contains_key(&sent.place), outputs);
    }

    /// A client's connection is gone.
    pub fn disconnected(&mut self, key: Key, ingest: &Ingest) {
        let has_window = self.has(Guard::Window);
        let Some(subscriber) = self.subscribers.get_mut(key) else { return };
        if subscriber.link.take().is_none() {
            return;
        }
        self.groups.disconnected(key);
        self.gaps.disconnected(&subscriber.client_id);
        for topic in std::mem::take(&mut subscriber.topics) {
            for place in ingest.places(topic) {
                // Where a partition is not placed yet, its subscription was not answered.
                subscriber.falls_behind(place, self.readers.next(place).unwrap_or(i64::MAX));
                self.readers.is_up_to_date(place, key);
            }
            self.readers.leave(topic, ingest);
        }
        subscriber.step_back();
        if !has_window {
            subscriber.window = window::Window::default();
        }
        if !subscriber.lasts {
            self.remove(key, ingest);
        }
    }

    /// A client's session is over.
    pub fn remove(&mut self, key: Key, ingest: &Ingest) {
        if self.subscribers.get(key).is_some_and(|subscriber| subscriber.link.is_some()) {
            self.disconnected(key, ingest);
        }
        let Some(subscriber) = self.subscribers.remove(key) else { return };
        self.retained.forget(key, None);
        self.filters_bytes -= subscriber.filters_bytes;
        for (filter, options) in &subscriber.subscriptions {
            self.filters.remove(replay::filter(filter), (key, options.since.is_some()));
        }
    }

    /// What a subscriber gets stands below another topic.
    pub fn set_prefix(&mut self, key: Key, prefix: &str) {
        if let Some(subscriber) = self.subscribers.get_mut(key) {
            subscriber.prefix = (!prefix.is_empty()).then(|| prefix.into());
        }
    }

    /// A session lasts from now on, or no longer.
    pub fn set_lasts(&mut self, key: Key, lasts: bool) {
        if let Some(subscriber) = self.subscribers.get_mut(key) {
            subscriber.lasts = lasts;
        }
    }
}
