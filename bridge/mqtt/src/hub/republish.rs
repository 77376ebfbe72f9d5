//! The outgoing direction of a source: a persistent local session whose client is another broker.
//!
//! The session exists from the first start, so messages wait in it until the broker can be reached.
//! On a site it lives at the gateway that runs the source, and moves like any other session. Its
//! subscriptions have No Local, so messages that came from the broker do not go back to it.

use super::Hub;
use crate::delivery::Link;
use crate::delivery::filters::Options;
use crate::packet::{Acknowledged, Acknowledgement, Version, reason};
use crate::session::Session;
use crate::slab::Key;
use crate::source::BrokerLink;
use std::rc::Rc;
use std::time::Instant;

pub(super) use crate::source::{is_of_source, session_name};

impl Hub {
    /// Logs the sessions of sources that no longer publish. They stay until they expire, because
    /// the configuration may have been read while it was half written.
    pub(super) fn report_obsolete_sources(&self) {
        let sessions = self.sessions.iter();
        for (_, session) in sessions.filter(|(_, it)| self.sources.is_obsolete(&it.client_id)) {
            log::warn!(
                "mqtt: {} no longer publishes. Its messages are queued for another {} hours, in \
                 case it is configured again",
                session.client_id.trim_start_matches('\0'),
                session.expiry.div_ceil(3_600)
            );
        }
    }

    pub(super) fn source_subscriber(&self, number: usize) -> Option<Key> {
        self.source_session(number)?.1.subscriber
    }

    fn source_session_name(&self, number: usize) -> Rc<str> {
        session_name(&self.sources.get(number).settings.name)
    }

    /// The session of a source, if it is here and not about to move away.
    fn source_session(&self, number: usize) -> Option<(Key, &Session)> {
        let key = self.sessions.find(&self.source_session_name(number))?;
        self.sessions.get(key).filter(|session| session.moves_to.is_none()).map(|it| (key, it))
    }

    /// Returns whether a source's session is here or does not exist. Otherwise it starts to move
    /// here.
    pub fn claim_source_session(&mut self, number: usize) -> bool {
        let name = self.source_session_name(number);
        let is_leaving = self.sessions.of_client(&name).is_some_and(|it| it.moves_to.is_some());
        !is_leaving && self.is_session_here(&name)
    }

    /// Announces the filters that a source's session lacks. Returns whether there are any.
    pub fn announce_source_filters(&mut self, number: usize) -> bool {
        let source = self.sources.get(number).clone();
        let subscriber = self.source_subscriber(number);
        let mut has_new = false;
        for filter in source.outgoing.filters().keys() {
            self.notices.cover(filter);
            has_new |= subscriber.is_none_or(|it| !self.delivery.is_subscribed(it, filter));
        }
        has_new
    }

    /// Gives a source a session with exactly the configured subscriptions. Call it when
    /// [`Hub::claim_source_session`] has returned true.
    pub fn subscribe_source(&mut self, number: usize, now: Instant) {
        self.clock.advance_to(now);
        let (source, name) = (self.sources.get(number).clone(), self.source_session_name(number));
        if let Some((old, _)) = self.source_session(number).filter(|_| source.has_clean_queue()) {
            self.forget(old);
        }
        let key = self.sessions.find(&name).unwrap_or_else(|| {
            let session = Session::new(name.clone(), self.sessions.next_id());
            let epoch = self.remote.new_epoch();
            self.sessions.insert(Session { stored: true, expiry: u32::MAX, epoch, ..session })
        });
        let Some(session) = self.sessions.get_mut(key) else { return };
        let mut has_changed = std::mem::replace(&mut session.expiry, u32::MAX) != u32::MAX;
        let new = || self.delivery.insert(key, name, true);
        let subscriber = *session.subscriber.get_or_insert_with(new);
        let filters = source.outgoing.filters();
        // New filters come first: unsubscribing drops the waiting messages that no filter matches.
        for (filter, &qos) in filters {
            let options = Options { qos, no_local: true, as_published: true, ..Options::default() };
            if self.delivery.subscribe(subscriber, filter, options) {
                // Otherwise the comparison of retained values sends them.
                if !source.settings.retain && !source.has_clean_queue() {
                    self.delivery.send_retained(subscriber, filter, self.retained_request(false));
                }
                has_changed = true;
            }
        }
        let obsolete = self.delivery.paths_of(subscriber).filter(|it| !filters.contains_key(*it));
        for filter in obsolete.map(String::from).collect::<Vec<_>>() {
            has_changed |= self.delivery.unsubscribe(subscriber, &filter);
        }
        self.sessions.mark_dirty(has_changed.then_some(key));
    }

    /// Whether a source's session is here, and has no change that a crash could undo.
    pub fn is_source_session_durable(&self, number: usize) -> bool {
        self.source_session(number).is_some_and(|(_, it)| !it.dirty && it.is_durable(it.written))
    }

    /// Whether any gateway of the site has a source's session.
    pub fn has_source_session(&self, number: usize) -> bool {
        let name = self.source_session_name(number);
        self.sessions.find(&name).is_some() || self.remote.has_copy(&name)
    }

    /// Attaches a source's session to the connection that its broker has accepted.
    pub(super) fn start_republishing(&mut self, number: usize, version: Version, now: Instant) {
        let Some((key, broker)) = self.sources.link(number) else { return };
        if self.sources.get(number).outgoing.is_empty() {
            return;
        }
        let found = self.source_session(number).and_then(|(key, it)| Some((key, it.subscriber?)));
        let Some((session_key, subscriber)) = found else {
            self.sources.fail(number, "another gateway has taken over the source".into());
            return self.source_leaves(key, now);
        };
        if let Some(session) = self.sessions.get_mut(session_key) {
            (session.connection, session.ended) = (Some(key), None);
        }
        self.connections.get_mut(key).into_iter().for_each(|it| it.attach_session(session_key));
        let limits = broker.limits();
        let link = Link {
            connection: key,
            version,
            receive_maximum: limits.receive_maximum,
            packet_bytes_max: limits.packet_bytes_max,
            bridge: Some(broker),
        };
        let (delivery, mut outputs) = self.outputs();
        delivery.connected(subscriber, link, &mut outputs);
        self.sessions.mark_dirty(Some(session_key));
    }

    /// Handles a broker's acknowledgement of a message, and its reason code if it has one.
    pub(crate) fn republished(&mut self, key: Key, ack: Acknowledgement, reason: Option<u8>) {
        let Some(number) = self.connections.get(key).and_then(|it| it.source()) else { return };
        let Some((_, broker)) = self.sources.link(number) else { return };
        let reason = reason.unwrap_or(reason::SUCCESS);
        let must_resend = ack.what == Acknowledged::Once
            && broker.on_puback(ack.packet_identifier, reason, self.clock.now);
        self.retry_released(number, &broker);
        if must_resend {
            self.retry_at_broker(number, ack.packet_identifier);
            self.tick_by(broker.paused_until());
        } else {
            self.acknowledged(key, ack);
        }
    }

    pub(super) fn retry_released(&mut self, number: usize, broker: &BrokerLink) {
        broker.take_released().into_iter().for_each(|id| self.retry_at_broker(number, id));
    }

    fn retry_at_broker(&mut self, number: usize, packet_identifier: u16) {
        let Some(subscriber) = self.source_subscriber(number) else { return };
        let (delivery, mut outputs) = self.outputs();
        delivery.retry(subscriber, packet_identifier, &mut outputs);
    }
}
