//! Connects [`Sources`] to the connections, the timers and the log.

use super::{Hub, Step};
use crate::clock::earlier;
use crate::connection::{Blocked, Connection};
use crate::ingest::{AckToken, Kind, Record, TopicNumber};
use crate::packet::client::{self, BrokerPacket, StateMessage};
use crate::packet::{MqttError, Version, acknowledgement};
use crate::slab::Key;
use crate::source::{Hello, Outcome, Source, Sources, TOPIC};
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
                if self.sources.get(number).has_clean_queue() {
                    self.subscribe_source(number, now);
                }
                self.announce_source(number);
                if has_requests {
                    self.store_source(number, AckToken::Source { connection: key });
                }
                self.start_republishing(number, version, now);
                self.tick_by(Some(now));
            }
            Outcome::Store => self.store_source(number, AckToken::Patient),
            Outcome::Leave => self.source_leaves(key, now),
            Outcome::Close => self.end(key, now),
        }
        Ok(Step::Handled)
    }

    /// Tells a source's broker that the source is connected.
    fn announce_source(&mut self, number: usize) {
        let source = self.sources.get(number).clone();
        let both = source.remote_state_topic().zip(self.sources.link(number));
        let Some((topic, limits)) = both.map(|(topic, it)| (topic, it.1.limits())) else { return };
        let state = StateMessage { topic, qos: limits.qos_max.min(1), retain: limits.retains };
        let id = self.spare_identifier(number);
        self.write_to_broker(number, |_, version, out| client::announce(version, state, id, out));
    }

    pub(super) fn spare_identifier(&mut self, number: usize) -> u16 {
        let spare =
            self.source_subscriber(number).and_then(|it| self.delivery.spare_identifier(it));
        spare.unwrap_or_else(|| self.sources.next_identifier(number))
    }

    /// Stores a source's record if it has changed.
    pub fn store_source(&mut self, number: usize, token: AckToken) {
        let source = self.sources.get(number).clone();
        let value = self.sources.subscriptions(number).take_unstored();
        let is_pending =
            value.is_some_and(|it| self.store_for_source(&source.settings.name, Some(&it), token));
        if let (false, AckToken::Source { connection }) = (is_pending, token) {
            self.source_durable(connection);
        }
    }

    /// Returns whether the token will be completed.
    pub(super) fn store_for_source(
        &mut self,
        key: &str,
        value: Option<&[u8]>,
        token: AckToken,
    ) -> bool {
        let Some(topic) = self.sources_topic() else { return false };
        let (key, clock) = (key.as_bytes(), self.clock);
        let record = Record { timestamp: clock.wall_ms, key, value, headers: &[] };
        let partition = self.ingest.partition_for(topic, key);
        let is_writable =
            !self.ingest.is_unwritable(partition) && !self.ingest.is_paused(partition);
        if is_writable {
            self.ingest.push(partition, &record, token, clock.now);
        } else if self.ingest.can_hold(partition, key.len() + value.map_or(0, <[u8]>::len)) {
            self.ingest.push(partition, &record, AckToken::Untracked, clock.now);
        }
        is_writable
    }

    /// Sends the requests that waited for a source's record.
    pub(crate) fn source_durable(&mut self, key: Key) {
        if let Some(number) = self.connections.get(key).and_then(|it| it.source()) {
            self.send_planned_requests(number);
        }
    }

    pub fn send_planned_requests(&mut self, number: usize) {
        self.write_to_broker(number, |all, version, out| {
            all.subscriptions(number).write(version, out)
        });
    }

    /// Writes packets to a source's broker, if it is still connected.
    pub fn write_to_broker(
        &mut self,
        number: usize,
        write: impl FnOnce(&mut Sources, Version, &mut Vec<u8>),
    ) {
        let Some((key, _)) = self.sources.link(number) else { return };
        if self.connections.get(key).is_some_and(|connection| !connection.has_ended()) {
            let (version, mut packets) = (self.version(key), Vec::new());
            write(&mut self.sources, version, &mut packets);
            self.output(key).extend(packets);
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
            self.retry_released(number, &link);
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

    /// Disconnects a source. With a state topic it sends no DISCONNECT, so that the broker
    /// publishes its will.
    pub fn source_leaves(&mut self, key: Key, now: Instant) {
        let connection = self.connections.get(key).filter(|it| !it.has_ended());
        let Some(number) = connection.and_then(|it| it.source()) else { return };
        self.store_ledger(number);
        if self.sources.get(number).remote_state_topic().is_none() {
            client::leave(self.output(key));
        }
        self.end(key, now);
    }
}
