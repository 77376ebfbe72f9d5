//! An administrator's actions: disconnecting a client, deleting its session, and publishing.

use super::Hub;
use super::store::Storing;
use crate::clock::Clock;
use crate::connection::access::Viewer;
use crate::devices::{Error, NewMessage, PUBLISHER, State, Stored};
use crate::encoding::Form;
use crate::history::Cause;
use crate::ingest::{AckToken, Record};
use crate::packet::sparkplug::birth_of;
use crate::packet::{Incoming, Publish, disconnect, is_reserved, reason};
use crate::slab::Key;
use crate::topics::Internal;
use std::time::Instant;

impl Hub {
    /// Whether this gateway knows where the site's sessions were at `time`. If not, it starts a
    /// check.
    pub fn knows_sessions_at(&mut self, time: Instant) -> bool {
        !self.notices.is_site() || self.remote.checks().covers_or_fails(time)
    }

    /// Ends a client's connection with the reason "administrative action".
    ///
    /// The client has not withdrawn its will, so that is published (MQTT-3.1.2-8). EMQX sends the
    /// same reason and publishes the will too (emqx/emqx#3491, #10192). Mosquitto's
    /// `mosquitto_kick_client_by_clientid` sends the same reason, and lets its caller choose.
    pub fn disconnect_device(
        &mut self,
        client_id: &str,
        viewer: &Viewer,
        clock: Clock,
    ) -> Result<(), Error> {
        self.clock = clock;
        let session = self.local_session_of(client_id)?.and_then(|key| self.sessions.get(key));
        let key = session.and_then(|session| session.connection).ok_or(Error::NotConnected)?;
        log::info!("mqtt: {viewer} disconnects client {client_id:?}");
        self.end_for_administrator(key);
        Ok(())
    }

    /// Ends a client's connection and session. The session's key is valid until its will is
    /// durable; then its record is deleted, and [`Hub::sessions_mark`] covers that.
    pub fn delete_session(
        &mut self,
        client_id: &str,
        viewer: &Viewer,
        clock: Clock,
    ) -> Result<Key, Error> {
        self.clock = clock;
        let key = self.local_session_of(client_id)?.ok_or(Error::NoSession)?;
        let session = self.sessions.get(key).ok_or(Error::NoSession)?;
        let (name, connection) = (session.client_id.clone(), session.connection);
        let is_persistent = session.is_persistent();
        log::info!("mqtt: {viewer} deletes the session of client {client_id:?}");
        connection.into_iter().for_each(|key| self.end_for_administrator(key));
        self.record_of((&name, None), Cause::SessionDeleted, None, None);
        // A clean session has ended with its connection.
        if self.sessions.find(client_id) == Some(key) {
            self.forget(key);
        }
        if is_persistent {
            self.note_ended(&name);
            self.trim_soon();
        }
        Ok(key)
    }

    pub fn has_session(&self, key: Key) -> bool {
        self.sessions.get(key).is_some()
    }

    /// Hurries the session records written so far, and returns their number.
    pub fn sessions_mark(&mut self) -> u64 {
        let partition = self.internal_partition(Internal::Sessions);
        if self.ingest.has_pending(partition) {
            self.ingest.hurry(&"".into());
        }
        self.ingest.pushed(partition)
    }

    pub fn are_sessions_durable(&self, mark: u64) -> bool {
        self.ingest.done(self.internal_partition(Internal::Sessions)) >= mark
    }

    /// Publishes a message as a device would. Returns its receipt and its destination, or `None` if
    /// it must wait for a topic, a schema or queue capacity.
    pub fn publish_for(
        &mut self,
        new: &NewMessage,
        viewer: &Viewer,
        clock: Clock,
    ) -> Result<Option<(Key, Stored)>, Error> {
        self.clock = clock;
        self.check_message(new)?;
        let (topic, payload) = (new.topic.as_str(), new.payload.as_slice());
        let publish =
            &Publish { qos: new.qos, retain: new.retain, topic, payload, ..Publish::default() };
        let message = &Incoming { client_id: PUBLISHER, user: viewer.user(), topic, publish };
        if !viewer.may_publish(topic, None) {
            return Err(Error::Denied);
        }
        let target = self.target(message);
        if self.lacks_storage(message, target) {
            let why = "the message cannot be stored: the disk is full or the card is read-only";
            return Err(Error::Failed(why.into()));
        }
        let Ok(target) = target else { return Ok(None) };
        if !viewer.may_publish(topic, self.diverted_to(target)) {
            return Err(Error::Denied);
        }
        let bytes = self.batch_bytes(message, target.form);
        let Some(bytes_max) = self.ingest.batch_bytes_max(target.partition, bytes, clock.now)
        else {
            return Ok(None);
        };
        let (kafka_topic, partition) = self.ingest.name(target.partition);
        let is_dead_letter = target.form == Form::DeadLetter;
        let dead_letter = is_dead_letter.then(|| self.topics.encoder().reason().to_string());
        let stored = Stored { kafka_topic: kafka_topic.into(), partition, dead_letter };
        if bytes > bytes_max {
            let topic = stored.kafka_topic;
            return Err(Error::Invalid(format!(
                "the message is too large for topic {topic}, whose max.message.bytes is {bytes_max}"
            )));
        }
        if !self.may_retain(topic, publish) {
            let why = "no more topics can have a retained message: clear some, or raise \
                       mqtt.retained_max";
            return Err(Error::Failed(why.into()));
        }
        match publish.clears_retained() {
            true => log::info!("mqtt: {viewer} clears the retained message of {topic:?}"),
            false => log::info!("mqtt: {viewer} publishes {} bytes to {topic:?}", payload.len()),
        }
        let receipt = self.connections.receipts().open();
        let token = AckToken::Receipt(receipt);
        let storing =
            Storing { target, publisher: PUBLISHER, identity: None, missing: None, token };
        let records = self.push(message, storing);
        self.connections.receipts().expect(receipt, records);
        Ok(Some((receipt, stored)))
    }

    /// Clears the certificate of a Sparkplug birth, to whose topic no client may publish. Returns
    /// the receipt.
    pub fn clear_certificate(
        &mut self,
        topic: &str,
        viewer: &Viewer,
        clock: Clock,
    ) -> Result<Key, Error> {
        if !birth_of(topic).is_some_and(|birth| viewer.may_publish(birth, None)) {
            return Err(Error::Denied);
        }
        if self.is_unwritable(Internal::Retained) {
            let why = "the message cannot be cleared: the disk is full or the card is read-only";
            return Err(Error::Failed(why.into()));
        }
        log::info!("mqtt: {viewer} clears the retained message of {topic:?}");
        let (receipt, key) = (self.connections.receipts().open(), topic.as_bytes());
        let record =
            Record { timestamp: self.site.clock(clock).wall_ms, key, value: None, headers: &[] };
        let partition = self.internal_partition(Internal::Retained);
        self.ingest.push(partition, &record, AckToken::Receipt(receipt), clock.now);
        self.connections.receipts().expect(receipt, 1);
        Ok(receipt)
    }

    /// The session that a known client has on this gateway, if it has one anywhere.
    fn local_session_of(&self, client_id: &str) -> Result<Option<Key>, Error> {
        if self.remote.is_claimed(client_id) || self.remote.given(client_id).is_some() {
            let why = "the session is moving between gateways: try again in a few seconds";
            return Err(Error::Failed(why.into()));
        }
        match (self.state_of(client_id), self.other_gateway_of(client_id)) {
            (None, _) => Err(Error::NoDevice { is_site: self.notices.is_site() }),
            (Some(State::Elsewhere), Some(node)) => Err(Error::Elsewhere(node)),
            _ => Ok(self.sessions.find(client_id)),
        }
    }

    fn end_for_administrator(&mut self, key: Key) {
        let Some(connection) = self.connections.get(key) else { return };
        // No DISCONNECT may precede the CONNACK (MQTT-3.14.0-1).
        if let Some(version) = connection.version().filter(|_| connection.is_open()) {
            disconnect(version, reason::ADMINISTRATIVE_ACTION, self.output(key));
        }
        self.end_because(key, Cause::Administrator, self.clock.now);
    }

    fn check_message(&self, new: &NewMessage) -> Result<(), Error> {
        let NewMessage { topic, payload, qos, .. } = new;
        let bytes_max = self.settings.packet_bytes_max as usize;
        let why = match topic.len() {
            _ if self.connections.is_stopping() => {
                return Err(Error::Failed("the MQTT broker is stopping".into()));
            }
            0 => "the topic is missing",
            65_536.. => "the topic is longer than 65,535 bytes",
            _ if topic.contains(['+', '#', '\0']) => "a topic cannot contain +, # or NUL",
            _ if is_reserved(topic) => "only the gateway publishes to this topic",
            _ if *qos > 2 => "the QoS must be 0, 1 or 2",
            bytes if bytes + payload.len() > bytes_max => {
                "the message is larger than mqtt.packet_bytes_max"
            }
            _ => return Ok(()),
        };
        Err(Error::Invalid(why.into()))
    }
}
