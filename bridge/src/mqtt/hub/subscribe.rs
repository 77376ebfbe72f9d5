//! SUBSCRIBE, UNSUBSCRIBE and acknowledgements of subscribers, and how a session's subscriptions
//! outlive its connection.

use super::{Hub, Step};
use crate::ingest::TopicNumber;
use crate::mqtt::clock::{Clock, earlier};
use crate::mqtt::connection::{Blocked, Outputs};
use crate::mqtt::delivery::filters::{LEVELS_MAX, Options};
use crate::mqtt::delivery::groups::{is_shared, shared_filter};
use crate::mqtt::delivery::{Granted, Guard, Link, RETAINED, replay};
use crate::mqtt::packet::{
    Acknowledged, Acknowledgement, Filter, Incoming, RetainHandling, Version, is_sys, pubrel,
    reason, suback, unsuback,
};
use crate::mqtt::session::{Release, Session};
use crate::slab::Key;
use std::time::{Duration, Instant};

/// How much a session's record may lag behind what its client has acknowledged: after a cut it is
/// sent that once more.
const ACKNOWLEDGED_MAX: u32 = 1_000;
const RECORD_AGE_MAX: Duration = Duration::from_secs(60);

impl Hub {
    pub(crate) fn subscribe(
        &mut self,
        key: Key,
        version: Version,
        packet_identifier: u16,
        filters: &[Filter],
        clock: Clock,
    ) -> Step {
        let Some(connection) = self.connections.get(key) else { return Step::Taken };
        let Some(session_key) = connection.session else { return Step::Taken };
        // What a bridge brings would go round and round between two brokers. Before MQTT 5 it has
        // no words for that, so Mosquitto takes it for granted.
        let is_bridge = connection.is_bridge;
        self.delivery.access.refresh();
        let reasons = self.grant((key, session_key), version, filters);
        let granted = || filters.iter().zip(&reasons).filter(|(_, reason)| **reason <= 2);
        let topics = self.topics_of(granted().map(|(filter, _)| replay::filter(&filter.path)));
        let needed = topics.iter().chain([&self.retained_topic]);
        if needed.filter(|topic| !self.ingest.is_open(**topic)).count() > 0 {
            return Step::Wait(Blocked::Topic);
        }
        let shared = granted().map(|(filter, _)| &filter.path).filter(|path| is_shared(path));
        if shared.filter(|path| self.delivery.groups.begin(path) == Some(false)).count() > 0 {
            return Step::Wait(Blocked::Group);
        }
        let Some(subscriber) = self.subscriber(key, session_key) else { return Step::Taken };
        if !self.delivery.follow(subscriber, &topics, &self.ingest) {
            return Step::Wait(Blocked::Subscription);
        }
        let mut retained = Vec::new();
        for (filter, granted) in granted() {
            let options = Options {
                qos: *granted,
                no_local: filter.no_local || is_bridge,
                as_published: filter.as_published || is_bridge,
                identifier: filter.identifier,
                since: replay::split(&filter.path, clock.wall_ms).and_then(|(_, since)| since),
            };
            let is_new = self.delivery.subscribe(subscriber, &filter.path, options, &self.ingest);
            if let Some(since) = options.since {
                // What is retained is among what is stored.
                self.delivery.replay(subscriber, since, &self.ingest);
                continue;
            }
            let wanted = match filter.retained {
                _ if is_shared(&filter.path) => false,
                RetainHandling::Always => true,
                RetainHandling::IfNew => is_new,
                RetainHandling::Never => false,
            };
            self.listens(&filter.path);
            retained.extend(wanted.then(|| (filter.path.as_str().into(), options)));
        }
        let mut packet = Vec::new();
        suback(version, packet_identifier, &reasons, &mut packet);
        self.after_record(session_key, Release::Suback { packet: packet.into(), retained });
        Step::Taken
    }

    pub(crate) fn unsubscribe(
        &mut self,
        key: Key,
        version: Version,
        packet_identifier: u16,
        filters: &[String],
    ) {
        let session_key = self.connections.get(key).and_then(|connection| connection.session);
        let Some(session_key) = session_key else { return };
        let subscriber = self.sessions.get(session_key).and_then(|session| session.subscriber);
        let mut end = |filter: &String| {
            let known = subscriber.is_some_and(|one| self.delivery.unsubscribe(one, filter));
            if known { reason::SUCCESS } else { reason::NO_SUBSCRIPTION_EXISTED }
        };
        let reasons: Vec<u8> = filters.iter().map(&mut end).collect();
        let mut packet = Vec::new();
        unsuback(version, packet_identifier, &reasons, &mut packet);
        self.after_record(session_key, Release::Packet(packet.into()));
    }

    /// The granted QoS of each filter, or why there is none.
    fn grant(
        &self,
        (key, session_key): (Key, Key),
        version: Version,
        filters: &[Filter],
    ) -> Vec<u8> {
        let may = |path: &str| {
            let filter = shared_filter(path).unwrap_or(replay::filter(path));
            let connection = self.connections.get(key);
            connection.is_some_and(|one| self.delivery.access.allows_filter(one, filter))
        };
        let subscriber = self.sessions.get(session_key).and_then(|session| session.subscriber);
        let mut granted = Granted::default();
        let refused =
            |reason| if version == Version::V5 { reason } else { reason::UNSPECIFIED_ERROR };
        let grant = |filter: &Filter| match filter {
            _ if replay::split(&filter.path, 0).is_none()
                || filter.path.split('/').count() > LEVELS_MAX =>
            {
                refused(reason::TOPIC_FILTER_INVALID)
            }
            _ if !may(&filter.path) => refused(reason::NOT_AUTHORIZED),
            _ if !self.delivery.grant_filter(subscriber, &filter.path, &mut granted) => {
                refused(reason::QUOTA_EXCEEDED)
            }
            Filter { path, qos, .. } if is_shared(path) => match shared_filter(path) {
                None => refused(reason::TOPIC_FILTER_INVALID),
                Some(_) if !self.delivery.groups.has_place_for(path) => {
                    refused(reason::QUOTA_EXCEEDED)
                }
                Some(_) => (*qos).min(1),
            },
            _ => filter.qos,
        };
        filters.iter().map(grant).collect()
    }

    /// The subscriber of a session; a new one, if it has none.
    fn subscriber(&mut self, key: Key, session_key: Key) -> Option<Key> {
        let link = self.link(key)?;
        let session = self.sessions.get_mut(session_key)?;
        if session.subscriber.is_none() {
            let (client_id, lasts) = (session.client_id.clone(), session.lasts());
            let subscriber = self.delivery.insert(session_key, client_id, link, lasts);
            session.subscriber = Some(subscriber);
        }
        session.subscriber
    }

    fn link(&self, key: Key) -> Option<Link> {
        let connection = self.connections.get(key)?;
        Some(Link {
            connection: key,
            version: connection.version?,
            receive_maximum: connection.receive_maximum,
            packet_bytes_max: connection.packet_bytes_max,
        })
    }

    /// Which topics of the log messages may be in that match any of these filters; for shared ones
    /// they are read otherwise.
    pub(crate) fn topics_of<'a>(&self, filters: impl Iterator<Item = &'a str>) -> Vec<TopicNumber> {
        let mut topics = Vec::new();
        let mut add = |topic| {
            if !topics.contains(&topic) {
                topics.push(topic);
            }
        };
        let (rules, downlinks) = (&self.rules, &self.delivery.downlink.rules);
        for filter in filters.filter(|filter| !is_shared(filter) && !is_sys(filter)) {
            add(self.default_topic);
            if !downlinks.is_empty() {
                let named = self.ingest.topics_named(|name| downlinks.may_match(name, filter));
                named.for_each(&mut add);
            }
            let topics = self.rule_topics.iter().enumerate();
            for (rule, topic) in topics.filter(|(rule, _)| rules.may_match(*rule, filter)) {
                match topic {
                    Some(topic) => add(*topic),
                    None => {
                        self.ingest.topics_named(|name| rules.makes(rule, name)).for_each(&mut add)
                    }
                }
            }
        }
        topics
    }

    /// A client is let in: if its session has subscriptions, it is sent what it missed.
    pub(crate) fn resume(&mut self, key: Key) {
        let session = self.connections.get(key).and_then(|connection| connection.session);
        let subscriber = session.and_then(|session| self.sessions.get(session)?.subscriber);
        let (Some(subscriber), Some(link)) = (subscriber, self.link(key)) else { return };
        let lasts = session.and_then(|key| self.sessions.get(key)).is_some_and(Session::lasts);
        self.delivery.set_lasts(subscriber, lasts);
        let filters = self.delivery.filters_of(subscriber);
        filters.iter().for_each(|filter| self.listens(filter));
        let topics = self.topics_of(filters.iter().map(|path| replay::filter(path)));
        let Hub { delivery, ingest, connections, dirty, .. } = self;
        delivery.connected(subscriber, link, topics, ingest, &mut Outputs { connections, dirty });
    }

    /// What a client says of a message that it was sent.
    pub(crate) fn acknowledged(
        &mut self,
        key: Key,
        version: Version,
        acknowledgement: Acknowledgement,
        now: Instant,
    ) {
        let Acknowledgement { what, packet_identifier, refused } = acknowledgement;
        let session_key = self.connections.get(key).and_then(|connection| connection.session);
        let Some(session_key) = session_key else { return };
        let subscriber = self.sessions.get(session_key).and_then(|session| session.subscriber);
        let delivery = &mut self.delivery;
        let known = subscriber.is_some_and(|one| match what {
            Acknowledged::Once => delivery.acknowledged(one, packet_identifier, 1, now),
            Acknowledged::Received if refused => {
                delivery.acknowledged(one, packet_identifier, 2, now)
            }
            Acknowledged::Received => delivery.received(one, packet_identifier),
            Acknowledged::Completed => delivery.completed(one, packet_identifier, now),
        });
        if what == Acknowledged::Received && !refused {
            let unknown = version == Version::V5 && !known;
            let reason = if unknown { reason::PACKET_IDENTIFIER_NOT_FOUND } else { 0 };
            let mut packet = Vec::new();
            pubrel(packet_identifier, reason, &mut packet);
            match known && self.delivery.has(Guard::Release) {
                true => self.after_record(session_key, Release::Packet(packet.into())),
                false => self.output(key).extend_from_slice(&packet),
            }
        }
        let Some(session) = self.sessions.get_mut(session_key).filter(|one| one.lasts()) else {
            return;
        };
        session.acknowledged += 1;
        match session.acknowledged >= ACKNOWLEDGED_MAX {
            true => self.write_session(Some(session_key)),
            false => self.record_soon(session_key, now),
        }
    }

    /// The record of a session that lasts may lag behind for a while.
    fn record_soon(&mut self, session_key: Key, now: Instant) {
        let Some(session) = self.sessions.get_mut(session_key) else { return };
        if session.lasts() && session.record_before.is_none() {
            session.record_before = Some(now + RECORD_AGE_MAX);
            self.tick_before = earlier(self.tick_before, session.record_before);
        }
    }

    /// Something goes to a client as soon as its session's next record is durable; at once, if the
    /// session ends with the connection.
    pub(crate) fn after_record(&mut self, session_key: Key, release: Release) {
        let Some(session) = self.sessions.get_mut(session_key) else { return };
        if session.lasts() {
            let version = session.next_version();
            session.releases.push_back((version, release));
            self.write_session(Some(session_key));
        } else if let Some(key) = session.connection {
            self.let_go(key, session_key, release);
        }
    }

    /// The time of an answer has come.
    pub(crate) fn let_go(&mut self, key: Key, session_key: Key, release: Release) {
        match release {
            Release::Pubcomp(packet_identifier) => self.complete(key, packet_identifier),
            Release::Packet(packet) => self.output(key).extend_from_slice(&packet),
            Release::Publish(packet) => {
                self.output(key).extend_from_slice(&packet);
                // It was counted when it was delivered.
                self.traffic.packets_sent -= 1;
                let subscriber = self.sessions.get(session_key).and_then(|one| one.subscriber);
                subscriber.into_iter().for_each(|one| self.delivery.released(one, packet.len()));
            }
            Release::Suback { packet, retained } => {
                self.output(key).extend_from_slice(&packet);
                let subscriber = self.sessions.get(session_key).and_then(|one| one.subscriber);
                for (filter, options) in retained {
                    let Some(subscriber) = subscriber else { continue };
                    match is_sys(&filter) {
                        true => self.tell_figures(subscriber, &filter, options),
                        false => self.want_retained(subscriber, &filter, options),
                    }
                }
            }
        }
    }

    /// Messages that wait until their sessions know of them.
    pub(crate) fn hold_messages(&mut self) {
        for (session_key, packet) in std::mem::take(&mut self.delivery.after_record) {
            self.after_record(session_key, Release::Publish(packet));
        }
        for subscriber in std::mem::take(&mut self.delivery.retained.done) {
            let session = self.delivery.session_of(subscriber);
            session.into_iter().for_each(|key| self.record_soon(key, self.clock.now));
        }
    }

    /// Gives a message with QoS 0 to those who listen, before it is in the log.
    pub(crate) fn publish_now(&mut self, message: &Incoming) {
        let Hub { delivery, connections, dirty, .. } = self;
        delivery.published(message, &mut Outputs { connections, dirty });
    }

    /// A topic is open that was not, or has more partitions.
    pub(crate) fn topic_grown(&mut self, topic: TopicNumber) {
        let (rules, name) = (&self.rules, self.ingest.name_of(topic));
        let makers: Vec<usize> = (0..rules.len()).filter(|rule| rules.makes(*rule, name)).collect();
        let is_downlink = self.delivery.downlink.rules.of(name).is_some();
        if !makers.is_empty() || is_downlink {
            let may_match = |filter: &str| {
                !is_sys(filter) && makers.iter().any(|rule| rules.may_match(*rule, filter))
            };
            self.delivery.found(topic, may_match, &self.ingest);
        }
        if is_downlink {
            self.missed_by_those_away(topic, |_, _| 0);
        }
        self.delivery.grown(topic, &self.ingest);
    }

    /// Has the topics opened whose rules always name the same one.
    pub(crate) fn open_rule_topics(&mut self) {
        for topic in self.rule_topics.iter().flatten() {
            self.ingest.is_open(*topic);
        }
    }

    /// The name of the topic of retained messages.
    pub(crate) fn retained_topic(ingest: &mut crate::ingest::Ingest) -> TopicNumber {
        ingest.topic(RETAINED, 1, true)
    }
}
