//! Connects [`Sources`] to the connections, the timers and the log.

use super::{Hub, Step};
use crate::clock::earlier;
use crate::connection::{Blocked, Connection};
use crate::ingest::{AckToken, Kind, Record, TopicNumber};
use crate::packet::client::{self, BrokerPacket};
use crate::packet::{MqttError, acknowledgement};
use crate::session::sources::{Hello, Outcome, Source, Sources, TOPIC};
use crate::slab::Key;
use async_channel::Receiver;
use std::time::{Duration, Instant};

const CONNACK_TIMEOUT: Duration = Duration::from_secs(10);

impl Hub {
    pub fn set_sources(&mut self, sources: &[Source]) {
        sources.iter().for_each(|source| self.sources.add(source.clone()));
    }

    pub fn sources(&mut self) -> &mut Sources {
        &mut self.sources
    }

    /// The topic of the sources' records, if there are any sources.
    pub(super) fn sources_topic(&mut self) -> Option<TopicNumber> {
        (self.sources.count() > 0).then(|| self.ingest.topic(TOPIC, 1, Kind::Compacted))
    }

    /// A random number, to spread reconnects.
    pub fn random(&mut self) -> u64 {
        self.sessions.next_id()
    }

    /// Adds the connection of a source and sends CONNECT. The channel closes with the socket.
    pub fn source_connected(
        &mut self,
        number: usize,
        hello: Hello,
        now: Instant,
    ) -> (Key, Receiver<()>) {
        self.clock.advance_to(now);
        let name = self.sources.get(number).settings.name.as_str();
        let mut connection = Connection::for_source(number, name.into(), now);
        connection.allow_silence(CONNACK_TIMEOUT);
        let (key, mut packet) = (self.connections.insert(connection), Vec::new());
        let receive_maximum = self.settings.receive_maximum;
        let (version, closed) =
            self.sources.connect(number, key, hello, receive_maximum, &mut packet);
        self.connections.get_mut(key).into_iter().for_each(|it| it.assume_version(Some(version)));
        self.output(key).extend(packet);
        (key, closed)
    }

    /// Handles a packet of a source's broker that is not a PUBLISH.
    pub(crate) fn source_packet(
        &mut self,
        key: Key,
        number: usize,
        first: u8,
        body: &[u8],
    ) -> Result<Step, MqttError> {
        let (version, now) = (self.version(key), self.clock.now);
        if matches!(first >> 4, 4 | 5 | 7) {
            self.republished(key, acknowledgement(first, body)?, body.get(2).copied());
            return Ok(Step::Handled);
        }
        match self.sources.on_packet(number, BrokerPacket::parse(version, first, body)?, now) {
            Outcome::Nothing => {}
            Outcome::Accepted { has_requests } => {
                if has_requests {
                    self.store_source(number, AckToken::Source { connection: key });
                }
                self.start_republishing(number, version, now);
                self.tick_by(Some(now));
            }
            Outcome::Store => self.store_source(number, AckToken::Untracked),
            Outcome::Leave => self.source_leaves(key, now),
            Outcome::Close => self.end(key, now),
        }
        Ok(Step::Handled)
    }

    fn store_source(&mut self, number: usize, token: AckToken) {
        let Some(topic) = self.sources_topic() else { return };
        let (value, clock) = (self.sources.record(number).encode(), self.clock);
        let key = self.sources.get(number).settings.name.as_bytes();
        let record = Record { timestamp: clock.wall_ms, key, value: Some(&value), headers: &[] };
        let partition = self.ingest.partition_for(topic, key);
        if !self.ingest.is_unwritable(partition) && !self.ingest.is_paused(partition) {
            return self.ingest.push(partition, &record, token, clock.now);
        }
        if self.ingest.can_hold(partition, value.len()) {
            self.ingest.push(partition, &record, AckToken::Untracked, clock.now);
        }
        if let AckToken::Source { connection } = token {
            self.source_durable(connection);
        }
    }

    /// Sends the requests that waited for a source's record.
    pub(crate) fn source_durable(&mut self, key: Key) {
        let connection = self.connections.get(key).filter(|it| !it.has_ended());
        let Some(number) = connection.and_then(|it| it.source()) else { return };
        for packet in self.sources.requests(number) {
            self.output(key).extend(packet);
        }
    }

    /// Sends pings, ends pauses and updates the brokers' time-outs. Returns when more is due.
    pub(super) fn tick_sources(&mut self, now: Instant) -> Option<Instant> {
        let mut next = None;
        for number in 0..self.sources.count() {
            let Some((key, link)) = self.sources.link(number) else { continue };
            let connection = self.connections.get_mut(key).filter(|it| !it.has_ended());
            let Some(connection) = connection else { continue };
            let (due, session) = (link.tick(now), connection.session());
            connection.allow_silence(link.silence_max());
            if connection.blocked() == Some(Blocked::Output) {
                // The broker's responses are not read until it has read more of the output.
                connection.mark_seen(now);
            }
            if due.ping {
                client::pingreq(self.output(key));
            }
            if let Some(subscriber) = self.subscriber_of(session).filter(|_| due.resume) {
                let (delivery, mut outputs) = self.outputs();
                delivery.flush(subscriber, &mut outputs);
            }
            if let Some(session) = session.filter(|_| due.store) {
                self.record_soon(session, now);
            }
            next = earlier(next, due.next);
        }
        next
    }

    /// Disconnects a source. The broker keeps its session for the next connection.
    pub fn source_leaves(&mut self, key: Key, now: Instant) {
        if self.connections.get(key).is_some_and(|connection| !connection.has_ended()) {
            client::leave(self.output(key));
            self.end(key, now);
        }
    }
}
