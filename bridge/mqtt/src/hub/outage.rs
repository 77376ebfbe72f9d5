//! Keeps devices connected and talking to each other while a disk is full or a card is read-only.
//!
//! | request | while a partition that it needs is unwritable |
//! |---|---|
//! | CONNECT | accepted, unless it starts a persistent session; its will is stored afterwards |
//! | SUBSCRIBE | granted; a persistent session's record is written afterwards |
//! | QoS 0 publish, will | delivered; its record waits in memory, or is dropped and counted |
//! | QoS 1 or 2 publish, MQTT 5 | refused with "quota exceeded" |
//! | the same, earlier versions | the connection is closed, which is the only way to refuse |
//! | the same, resent or from a source | ignored; the connection is closed when the outage ends |
//!
//! Why a resent publish is ignored: a client resends it as soon as it has reconnected, so closing
//! that connection too would cut off its subscriptions and its QoS 0 messages. A source's broker
//! would discard a message that is refused, but keeps one that is not acknowledged.

use super::Hub;
use super::downlinks::with_publish;
use super::store::Storing;
use crate::connection::Blocked;
use crate::delivery::{Message, entry};
use crate::ingest::AckToken;
use crate::packet::sparkplug::{certificate_of, is_certificate};
use crate::packet::{Incoming, MqttError, Version, is_gateways, reason};
use crate::session::{Missing, Session};
use crate::slab::Key;
use crate::topics::{Internal, Target};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;
use weir_client::headers;
use weir_protocol::error::ErrorCode;
use weir_protocol::limit_reached;

pub(super) const NO_STORAGE: MqttError = MqttError::new(
    reason::QUOTA_EXCEEDED,
    "its message cannot be stored, because the disk is full or the card is read-only",
);
pub(super) const NO_SESSION: MqttError =
    MqttError::new(reason::QUOTA_EXCEEDED, "there is no disk space for a persistent session");
/// Headers of retained records that name the topic whose permissions apply.
const ORIGIN_HEADERS: [&str; 2] = [headers::STORED_IN, headers::DOWNLINK_FROM];
const RECONNECT: MqttError = MqttError::new(
    reason::UNSPECIFIED_ERROR,
    "storage accepts writes again, so it must reconnect and resend what was not acknowledged",
);

/// Messages.
impl Hub {
    pub fn has_outage(&self) -> bool {
        self.ingest.has_outage()
    }

    /// Whether this is a read-only gateway of a site, which can reach no partition even to read.
    pub fn is_isolated(&self) -> bool {
        self.shares_log() && self.ingest.is_read_only()
    }

    pub(super) fn is_unwritable(&self, topic: Internal) -> bool {
        self.ingest.has_outage() && self.ingest.is_unwritable(self.internal_partition(topic))
    }

    /// Whether a session record that is written now would wait for storage.
    pub(super) fn is_full(&self) -> bool {
        self.ingest.is_full(self.clock.now) || self.is_unwritable(Internal::Sessions)
    }

    /// Whether an outage keeps a message from being stored at its [target](Hub::target).
    pub(super) fn lacks_storage(
        &self,
        message: &Incoming,
        target: Result<Target, Blocked>,
    ) -> bool {
        if !self.ingest.has_outage() {
            return false;
        }
        let publish = message.publish;
        let lacks_record = match target {
            Ok(target) => self.ingest.is_unwritable(target.partition),
            // With an empty queue, it waits for memory that unwritable partitions hold.
            Err(Blocked::Queue(it)) => {
                self.ingest.is_unwritable(it) || !self.ingest.has_pending(it)
            }
            Err(_) => publish.qos == 0 || self.is_unwritable(Internal::Notices),
        };
        let is_retained = publish.retain || certificate_of(message.topic).is_some();
        lacks_record
            || is_retained && self.is_unwritable(Internal::Retained)
            || self.is_logged(message.topic) && self.is_unwritable(Internal::Log)
    }

    /// Whether an outage keeps a connection's next QoS 1 or 2 publish from being acknowledged,
    /// wherever it would be stored.
    pub(super) fn cannot_acknowledge(&self, key: Key, qos: u8) -> bool {
        let connection = self.connections.get(key).filter(|_| qos > 0 && self.ingest.has_outage());
        let Some(connection) = connection else { return false };
        let session = connection.session().and_then(|session| self.sessions.get(session));
        let needs_record = qos == 2 && session.is_some_and(Session::is_persistent);
        connection.must_reconnect() || needs_record && self.is_unwritable(Internal::Sessions)
    }

    /// Refuses a QoS 1 or 2 publish that cannot be stored.
    pub(super) fn refuse_unstored(
        &mut self,
        key: Key,
        message: &Incoming,
    ) -> Result<(), MqttError> {
        let Some(connection) = self.connections.get_mut(key) else { return Ok(()) };
        let (publish, is_v5) = (message.publish, connection.version() == Some(Version::V5));
        // A part of a resent QoS 2 publish may be stored, so its identifier must stay in use.
        let is_ignored = connection.must_reconnect()
            || connection.source().is_some()
            || publish.dup && (!is_v5 || publish.qos == 2);
        if !is_ignored && !is_v5 {
            self.stats.counters().publishes_refused.fetch_add(1, Relaxed);
            return Err(NO_STORAGE);
        }
        limit_reached!(
            "mqtt: a publish of client {client:?} is {}: the disk is full or the card is \
             read-only. Free disk space or replace the card",
            if is_ignored { "not acknowledged" } else { "refused" },
            client = message.client_id
        );
        if is_ignored {
            connection.require_reconnect();
        } else {
            self.stats.counters().unstored.fetch_add(1, Relaxed);
            self.record_denial(key, "Publish rejected: storage accepts no writes", message.topic);
            self.acknowledge_unstored(key, publish, Some(NO_STORAGE.reason));
        }
        Ok(())
    }

    /// Delivers a QoS 0 publish or a will that cannot be stored now. `target` is known if its
    /// partition has capacity.
    pub(super) fn publish_unstored(
        &mut self,
        incoming: &Incoming,
        publisher: &str,
        target: Option<Target>,
    ) {
        let (publish, mut properties) = (incoming.publish, Vec::new());
        let time = self.site.message_ms(self.clock);
        let names = (incoming.topic, publisher);
        let message = Message::published(names, publish, time, &mut properties);
        if publish.retain && !is_certificate(message.topic) {
            self.retain_unstored(incoming, &message);
        }
        if certificate_of(message.topic).is_some() {
            self.stats.counters().not_retained.fetch_add(1, Relaxed);
        }
        if publish.left_out.is_none() && !is_gateways(message.topic) {
            self.deliver_unstored(message);
        }
        let target = target.filter(|it| self.ingest.can_hold(it.partition, message.size()));
        if let Some(target) = target {
            let (missing, token) = (Some(Missing::Record), AckToken::Untracked);
            self.push(incoming, Storing { target, publisher, identity: None, missing, token });
        } else {
            self.stats.counters().publishes[usize::from(publish.qos)].add(1);
            self.stats.traffic().payload_bytes_received += publish.payload.len() as u64;
        }
        // Offline sessions miss a will with QoS 1 or 2, even if its record is stored later.
        if target.is_none() || publish.qos > 0 {
            self.stats.counters().unstored.fetch_add(1, Relaxed);
            limit_reached!(
                "mqtt: a message for \"{:.100}\" reaches only connected subscribers: the disk is \
                 full or the card is read-only. Free disk space or replace the card",
                message.topic
            );
        }
    }

    /// On a site, the delivery log is the only way to the other gateways' subscribers.
    fn deliver_unstored(&mut self, message: Message) {
        let log = self.internal_partition(Internal::Log);
        if !self.shares_log() || self.ingest.is_unwritable(log) || !self.ingest.has_capacity(log) {
            let (delivery, mut outputs) = self.outputs();
            delivery.publish_unstored(message, &mut outputs);
        } else if self.notices.is_needed(message.topic, self.clock.now) {
            self.push_entry((&entry::encode(&message), &[]), None, AckToken::Untracked);
        }
    }

    fn retain_unstored(&mut self, incoming: &Incoming, message: &Message) {
        let partition = self.internal_partition(Internal::Retained);
        let is_retained = if self.ingest.is_unwritable(partition) {
            self.delivery.retain_unstored(message, self.clock.now)
        } else if self.ingest.has_capacity(partition) {
            self.retain(incoming, None, AckToken::Untracked, message.time);
            true
        } else {
            false
        };
        self.stats.counters().not_retained.fetch_add(u64::from(!is_retained), Relaxed);
    }
}

/// The start and the end of an outage.
impl Hub {
    /// Answers the clients that wait for a partition that has become unwritable, and catches up on
    /// the writes for one that no longer is.
    pub(super) fn follow_outage(&mut self) {
        if !self.ingest.take_outage_change() {
            return;
        }
        self.stats.note_outage(self.ingest.has_outage());
        let is_unwritable = self.is_unwritable(Internal::Sessions);
        let is_isolated = self.is_isolated();
        let (delivery, mut outputs) = self.outputs();
        delivery.set_unwritable(is_unwritable, &mut outputs);
        delivery.set_unreadable(is_isolated);
        self.follow_retained();
        for token in self.ingest.unwritable_tokens() {
            self.stop_waiting(token);
        }
        for key in self.connections.iter().map(|(key, _)| key).collect::<Vec<_>>() {
            match is_unwritable {
                true => self.continue_without_record(key),
                false => self.recover(key),
            }
        }
        if !self.ingest.has_outage() {
            self.ingest.retry_unusable();
        }
        self.wills.retry_now();
        self.unblock();
    }

    /// Disconnects the clients that were served before the stored sessions could be read.
    pub fn disconnect_all(&mut self, now: Instant) {
        let connections = self.connections.iter().filter(|(_, it)| !it.has_ended());
        for key in connections.map(|(key, _)| key).collect::<Vec<_>>() {
            self.reject(key, RECONNECT, now);
        }
    }

    /// Serves the queued retained messages from memory, or stores those that were kept there.
    fn follow_retained(&mut self) {
        let partition = self.internal_partition(Internal::Retained);
        if !self.ingest.is_unwritable(partition) {
            for entry in self.delivery.take_unstored_retained() {
                let message = entry.message();
                with_publish(&message, &mut |incoming| {
                    self.retain(incoming, None, AckToken::Untracked, message.time);
                });
            }
        } else if !self.delivery.has_unstored_retained() {
            for (time, record) in self.ingest.queued(partition) {
                let mut properties = Vec::new();
                // Certificates and copies have permissions that `with_publish` would lose.
                let is_plain = |message: &Message| {
                    record.key == Some(message.topic.as_bytes())
                        && record.headers.iter().all(|(name, _)| !ORIGIN_HEADERS.contains(&name))
                };
                if let Some(it) = Message::stored(&record, time, &mut properties).filter(is_plain) {
                    self.delivery.retain_unstored(&it, self.clock.now);
                }
            }
        }
    }

    /// Answers the sender of a record that stays queued until the outage ends.
    fn stop_waiting(&mut self, token: AckToken) {
        match token {
            AckToken::Publish { connection: key, number } => {
                let connection = self.connections.get_mut(key).filter(|it| !it.has_ended());
                let connection = connection.filter(|it| it.acks().is_pending(number));
                let Some(connection) = connection else { return };
                self.stats.counters().publishes_refused.fetch_add(1, Relaxed);
                if connection.version() != Some(Version::V5) || connection.source().is_some() {
                    return self.reject(key, NO_STORAGE, self.clock.now);
                }
                connection.acks_mut().refuse(number, NO_STORAGE.reason);
                self.acknowledge(key, number);
            }
            // A reason code would free an identifier that the queued record still uses.
            AckToken::ExactlyOnce { session, packet_identifier, .. } => {
                let session = self.sessions.get_mut(session);
                let exchange = session.and_then(|it| it.open.get_mut(&packet_identifier));
                if let Some((key, _)) = exchange.and_then(|it| it.waiting.take())
                    && self.connections.get(key).is_some_and(|it| !it.has_ended())
                {
                    self.reject(key, NO_STORAGE, self.clock.now);
                }
            }
            AckToken::Source { connection } => self.source_durable(connection),
            AckToken::Receipt(receipt) => {
                let error = Some(ErrorCode::KAFKA_STORAGE_ERROR);
                self.connections.receipts().on_outcome(receipt, error);
            }
            AckToken::Untracked
            | AckToken::Lazy
            | AckToken::Patient
            | AckToken::Session { .. }
            | AckToken::Will { .. } => {}
        }
    }

    /// Sends a client the packets that wait for its session's record, or else disconnects it.
    fn continue_without_record(&mut self, key: Key) {
        let Some(connection) = self.connections.get(key).filter(|it| !it.has_ended()) else {
            return;
        };
        let Some(session_key) = connection.session() else { return };
        let is_persistent = self.sessions.get(session_key).is_some_and(Session::is_persistent);
        if is_persistent && connection.awaits_new_session() {
            self.reject(key, NO_SESSION, self.clock.now);
            return self.forget(session_key);
        }
        self.connected(key);
        let subscriber = self.subscriber_of(Some(session_key));
        let (delivery, mut outputs) = self.outputs();
        if !subscriber.is_none_or(|it| delivery.release_staged(it, &mut outputs)) {
            let why = "its QoS 2 messages need a session record, which cannot be stored";
            self.reject(key, MqttError::new(NO_STORAGE.reason, why), self.clock.now);
        }
    }

    /// Stores a will that was accepted without a record, and makes its client resend the
    /// publishes that were ignored.
    fn recover(&mut self, key: Key) {
        let Some(connection) = self.connections.get(key).filter(|it| it.is_open()) else { return };
        let session_key = connection.session();
        if connection.must_reconnect() && !self.ingest.has_outage() {
            return self.reject(key, RECONNECT, self.clock.now);
        }
        let lacks_record = |it: &Session| it.will.is_some() && !it.stored;
        if let Some(key) = session_key.filter(|it| self.sessions.get(*it).is_some_and(lacks_record))
        {
            self.sessions.store(key);
            self.sessions.mark_dirty(Some(key));
        }
    }
}
