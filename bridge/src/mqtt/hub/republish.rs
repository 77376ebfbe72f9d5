//! Sends messages to existing brokers: a source with `publish` is a bridge in both directions.
//!
//! At this side it is a subscriber like any other, with a session that lasts: what is published
//! while the link is down goes out later, in order. What came from that broker does not go back to
//! it, and it is asked to send nothing back either: MQTT 5 has an option for that, and brokers that
//! know Mosquitto's bridges a bit in the protocol level of 3.1.1.

use super::Hub;
use crate::mqtt::delivery::filters::Options;
use crate::mqtt::delivery::{Bridge, Link};
use crate::mqtt::packet::{Acknowledgement, Refusal, Version, acknowledgement};
use crate::mqtt::session::Session;
use crate::slab::Key;
use std::rc::Rc;
use std::time::Instant;

/// In front of a source's name: its session among those of clients. No client can have such an
/// identifier (MQTT-1.5.4-2).
const SESSION: &str = "\0source/";

/// The session of a source. Its messages have this name as their publisher, which no client can.
pub(super) fn session_name(source: &str) -> Rc<str> {
    format!("{SESSION}{source}").into()
}

/// Puts a prefix in front of the topics that go to a broker.
#[derive(Debug)]
struct Prefixed(String);

impl Bridge for Prefixed {
    fn remote_topic(&self, topic: &str) -> String {
        format!("{}{topic}", self.0)
    }
}

/// Whether a session is a source's, and not a client's.
pub(crate) fn is_of_source(client_id: &str) -> bool {
    client_id.starts_with(SESSION)
}

impl Hub {
    /// Gives a source's broker what it is to have, once the session is here and everything is known
    /// that it needs. Call it again and again; it does nothing more then.
    pub fn republish(&mut self, key: Key, now: Instant) {
        self.clock.go_on(now);
        let Some(connection) = self.connections.get(key).filter(|c| !c.has_ended()) else { return };
        let (Some(number), Some(version)) = (connection.extras.source, connection.version) else {
            return;
        };
        let settings = self.sources[number].source.settings.clone();
        if settings.publish.is_empty() || connection.session.is_some() {
            return;
        }
        let client_id = session_name(&settings.name);
        if !self.is_session_here(&client_id) {
            return;
        }
        let session_key = self.source_session(&client_id);
        let link = Link {
            connection: key,
            version,
            receive_maximum: u16::MAX,
            packet_bytes_max: u32::MAX,
            bridge: Some(Rc::new(Prefixed(settings.remote_prefix.clone()))),
        };
        let Some(session) = self.sessions.get_mut(session_key) else { return };
        (session.connection, session.ended) = (Some(key), None);
        if let Some(connection) = self.connections.get_mut(key) {
            connection.session = Some(session_key);
        }
        let new = || self.delivery.insert(session_key, client_id, true);
        let subscriber = *session.subscriber.get_or_insert_with(new);
        self.subscribe_source(subscriber, &settings.publish, settings.qos);
        let (delivery, mut outputs) = self.outputs();
        delivery.connected(subscriber, link, &mut outputs);
        self.sessions.mark_dirty(Some(session_key));
        log::debug!("mqtt: source \"{}\" is published to since {now:?}", settings.name);
    }

    /// The session of a source, which has no end.
    fn source_session(&mut self, client_id: &Rc<str>) -> Key {
        if let Some(known) = self.sessions.find(client_id) {
            return known;
        }
        let id = self.sessions.next_id();
        let session =
            Session { stored: true, expiry: u32::MAX, ..Session::new(client_id.clone(), id) };
        self.sessions.insert(session)
    }

    /// Subscribes to what is configured, and to nothing else.
    fn subscribe_source(&mut self, subscriber: Key, filters: &[String], qos: u8) {
        for old in self.delivery.paths_of(subscriber).map(String::from).collect::<Vec<_>>() {
            if !filters.iter().any(|filter| *filter == old) {
                self.delivery.unsubscribe(subscriber, &old);
            }
        }
        let options = Options { qos, no_local: true, as_published: true, ..Options::default() };
        for filter in filters {
            self.notices.cover(filter);
            if self.delivery.subscribe(subscriber, filter, options) {
                self.delivery.send_retained(subscriber, filter, self.is_retained_synced());
            }
        }
    }

    /// A broker acknowledges what it was sent.
    pub(crate) fn republished(
        &mut self,
        key: Key,
        version: Version,
        first: u8,
        body: &[u8],
        now: Instant,
    ) -> Result<(), Refusal> {
        let acknowledgement: Acknowledgement = acknowledgement(first, body)?;
        self.acknowledged(key, version, acknowledgement, now);
        Ok(())
    }
}
