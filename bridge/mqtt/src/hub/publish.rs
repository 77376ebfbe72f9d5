//! Handles a PUBLISH and turns it into a record in the open batch.

use super::{Hub, Step};
use crate::connection::Blocked;
use crate::delivery::Safeguard;
use crate::ingest::{AckToken, Part, PartitionHandle};
use crate::notices::{Merged, fingerprint};
use crate::pipeline::Storing;
use crate::session::{Exchange, Missing, exchange};
use crate::topics::Target;
use std::rc::Rc;
use std::time::Duration;
use weir_packet::slab::Key;
use weir_packet::{Burst, Incoming, MqttError, Publish, Version, is_reserved, reason, response};
use weir_protocol::auth::MqttAction;

/// A client that refills its window within this time of an acknowledgement is assumed to have
/// waited for it, so its records are sent without delay.
pub(super) const REACTION_TIME: Duration = Duration::from_millis(1);

impl Hub {
    /// Handles a PUBLISH, and as much of the burst behind it as needs no further decision.
    pub(crate) fn publish(
        &mut self,
        key: Key,
        publish: &Publish,
        burst: &mut Burst,
    ) -> Result<Step, MqttError> {
        let named = self.alias(key, publish)?;
        let topic = named.as_deref().unwrap_or(publish.topic);
        let source = self.connections.get(key).and_then(|connection| connection.source());
        if let Some(wait) = self.window(key, publish)? {
            return Ok(wait);
        }
        if publish.qos == 2 && publish.dup && publish.retain {
            self.retain_again(key, topic, publish);
        }
        if publish.qos == 2 && self.is_duplicate(key, publish) {
            return Ok(Step::Handled);
        }
        if let Some(number) = source {
            return self.publish_from_broker((key, number), &Publish { topic, ..*publish });
        }
        if is_reserved(topic) {
            let may = self.may_publish(key, topic, publish)
                && self.pipeline().publish_sys(topic, publish.payload);
            if !may {
                self.record_denial(key, "Publish to a reserved topic denied", topic);
            }
            let rejection = (!may).then_some(reason::NOT_AUTHORIZED);
            self.acknowledge_unstored(key, publish, rejection);
            return Ok(Step::Handled);
        }
        if Safeguard::Publish.holds() && !self.may_publish(key, topic, publish) {
            return Ok(self.deny(key, topic, publish));
        }
        if self.mode.waits_for_room()
            && let size = topic.len() + publish.properties.len() + publish.payload.len()
            && let Some(until) = self.delivery.awaits_room(topic, size, self.clock.now)
        {
            self.connections.tick_by(Some(until));
            return Ok(Step::Wait(Blocked::Subscriber));
        }
        let unretained = Publish { retain: false, ..*publish };
        let publish = if !publish.retain || self.pipeline().may_retain(topic, publish) {
            publish
        } else if self.version(key) == Version::V5 && publish.qos > 0 {
            self.record_denial(key, "Publish rejected: too many retained topics", topic);
            self.acknowledge_unstored(key, publish, Some(reason::QUOTA_EXCEEDED));
            return Ok(Step::Handled);
        } else {
            &unretained
        };
        self.store_publish(key, topic, publish, burst)
    }

    /// Produces an authorized publish, after any will of the same client.
    pub(super) fn store_publish(
        &mut self,
        key: Key,
        topic: &str,
        publish: &Publish,
        burst: &mut Burst,
    ) -> Result<Step, MqttError> {
        let Some(connection) = self.connections.get(key) else { return Ok(Step::Handled) };
        let (source, client_id) = (connection.source(), connection.client_id().clone());
        let user = connection.peer().user().cloned();
        if self.mode.reads_entries_back() {
            self.topics.births().check_since(topic, connection.since());
        }
        if !self.wills.is_empty() {
            self.publish_wills();
            if self.wills.is_due(&client_id) {
                return Ok(Step::Wait(Blocked::Will));
            }
        }
        let message = Incoming { client_id: &client_id, user: user.as_deref(), topic, publish };
        let token =
            if publish.qos == 0 { self.mode.qos_0_token(&message) } else { AckToken::Untracked };
        let of_source = source.map(|_| crate::source::session_name(&client_id));
        let publisher = of_source.as_deref().unwrap_or(&client_id);
        let mut pipeline = self.pipeline();
        let routed = pipeline.route(&message);
        let target = routed.and_then(|target| pipeline.check_log_capacity(&message, target));
        let lacks_storage = pipeline.lacks_storage(&message, target);
        let target = match target {
            _ if routed.is_ok_and(|target| !self.may_divert(key, target)) => {
                return Ok(self.deny(key, topic, publish));
            }
            _ if lacks_storage || self.cannot_acknowledge(key, publish.qos) => {
                match publish.qos {
                    0 => self.pipeline().publish_unstored(&message, publisher, routed.ok()),
                    _ => self.refuse_unstored(key, &message)?,
                }
                return Ok(Step::Handled);
            }
            Ok(Target { partition, .. })
                if token == AckToken::Lazy && self.ingest.is_saturated(partition)
                    || self.ingest.is_busy_for(publish.payload.len(), self.settings.memory) =>
            {
                return Ok(Step::Wait(Blocked::Queue(partition)));
            }
            Ok(target) => target,
            Err(why) => return Ok(Step::Wait(why)),
        };
        let storing = Storing::new(target, publisher, token);
        match publish.qos {
            0 => _ = self.pipeline().push(&message, storing),
            1 if self.is_known(key, &message) => self.acknowledge_unstored(key, publish, None),
            1 => self.at_least_once(key, &message, storing),
            _ => {
                let step = self.exactly_once(key, &message, storing);
                if matches!(step, Step::Handled) {
                    self.hurry_if_held_back(key);
                }
                return Ok(step);
            }
        }
        if let Some(source) = source {
            self.stats.counters().source(source, |status| status.messages += 1);
        }
        self.store_burst(key, &message, storing, burst);
        if publish.qos > 0 {
            self.hurry_if_held_back(key);
        }
        Ok(Step::Handled)
    }

    /// Whether a resent QoS 1 publish need not be stored again during a cut. It must be if an
    /// older one on its topic was, such as one from before the cut, or that would be the last.
    fn is_known(&mut self, key: Key, message: &Incoming) -> bool {
        self.mode.is_resent(message)
            && self.connections.get(key).is_some_and(|it| !it.has_resent_state(message.topic))
    }

    pub(super) fn at_least_once(&mut self, key: Key, message: &Incoming, storing: Storing) {
        let Some(connection) = self.connections.get_mut(key) else { return };
        if message.publish.dup && (message.publish.retain || self.mode.holds_acknowledgements()) {
            connection.note_resent_state(message.topic);
        }
        let number =
            connection.acks_mut().push(response::PUBACK, message.publish.packet_identifier);
        self.set_pace(key, storing.target.partition);
        let token = AckToken::Publish { connection: key, number };
        let records = self.pipeline().push(message, Storing { token, ..storing });
        if let Some(connection) = self.connections.get_mut(key) {
            connection.acks_mut().set_records(number, records);
        }
    }

    /// Tells the ingest whether a client's QoS 1 publishes may wait for those of others.
    pub(super) fn set_pace(&mut self, key: Key, partition: PartitionHandle) {
        let Some(acks) = self.connections.get(key).map(|it| it.acks()) else { return };
        let is_awaited = acks.is_awaited(REACTION_TIME, self.clock.now);
        for partition in [partition, self.ingest.log()] {
            if is_awaited {
                self.ingest.expedite(partition);
            } else if acks.may_have_backlog() {
                self.ingest.note_bulk(partition);
            }
        }
    }

    /// Flushes a client's publishes without waiting for the budget, if it cannot go on otherwise.
    fn hurry_if_held_back(&mut self, key: Key) {
        let Some(connection) = self.connections.get_mut(key) else { return };
        let acks = connection.acks_mut();
        let in_flight = acks.len();
        if acks.pacing.ask(self.clock.own_ms as u32, in_flight) {
            self.ingest.hurry_at_pace(connection.client_id().clone());
        }
    }

    /// Resolves or defines a topic alias. Returns `None` if the packet names its topic.
    fn alias(&mut self, key: Key, publish: &Publish) -> Result<Option<Rc<str>>, MqttError> {
        let Some(alias) = publish.alias else { return Ok(None) };
        let allowance = self.connections.get(key).map(|it| self.allowance(it));
        if allowance.is_some_and(|it| alias > it.topic_alias_maximum) {
            let why = "a topic alias exceeds the Topic Alias Maximum";
            return Err(MqttError::new(reason::TOPIC_ALIAS_INVALID, why));
        }
        let Some(connection) = self.connections.get_mut(key) else { return Ok(None) };
        if publish.topic.is_empty() {
            let undefined = MqttError::protocol("a topic alias has not been defined");
            return connection.incoming_alias(alias).map(Some).ok_or(undefined);
        }
        connection.define_incoming_alias(alias, publish.topic);
        Ok(None)
    }

    fn may_publish(&mut self, key: Key, topic: &str, publish: &Publish) -> bool {
        let (access, connection) = (self.auth.access(), self.connections.get(key));
        connection.is_some_and(|one| access.allows_publish((key, one), topic, publish.properties))
    }

    /// Whether the client may publish to the topic that its message is diverted to, if it is
    /// diverted.
    fn may_divert(&mut self, key: Key, target: Target) -> bool {
        if !target.is_redirected() {
            return true;
        }
        let topic = self.ingest.name(target.acl_partition).0;
        let access = self.auth.access();
        let connection = self.connections.get(key);
        connection.is_none_or(|one| access.allows_stored(one, MqttAction::Publish, topic))
    }

    fn deny(&mut self, key: Key, topic: &str, publish: &Publish) -> Step {
        self.record_denial(key, "Publish denied by the ACLs", topic);
        let (access, connection) = (self.auth.access(), self.connections.get(key));
        self.stats.count_denial(connection.is_some_and(|it| access.lacks_permission(it, topic)));
        self.acknowledge_unstored(key, publish, Some(reason::NOT_AUTHORIZED));
        Step::Handled
    }

    /// Acknowledges a publish that is not stored. `rejection` is an MQTT 5 reason code.
    pub(super) fn acknowledge_unstored(
        &mut self,
        key: Key,
        publish: &Publish,
        rejection: Option<u8>,
    ) {
        self.stats.counters().lock().publishes_refused += u64::from(rejection.is_some());
        let kind = match publish.qos {
            0 => return,
            1 => response::PUBACK,
            _ => response::PUBREC,
        };
        let Some(connection) = self.connections.get_mut(key) else { return };
        // MQTT 3.1.1 has no negative acknowledgement.
        let is_v5 = connection.version() == Some(Version::V5);
        let reason = rejection.filter(|_| is_v5).unwrap_or(reason::SUCCESS);
        let number = connection.acks_mut().push_unstored(kind, publish.packet_identifier, reason);
        self.acknowledge(key, number);
    }

    /// Enforces the limit on publishes in flight. Exceeding it is an error in MQTT 5. In 3.1.1 the
    /// publish waits, unless it depends on a PUBREL, which could be queued behind it.
    fn window(&self, key: Key, publish: &Publish) -> Result<Option<Step>, MqttError> {
        let Some(connection) = self.connections.get(key) else { return Ok(None) };
        let window = usize::from(self.allowance(connection).receive_maximum);
        let open = match connection.session().and_then(|session| self.sessions.get(session)) {
            // After a restore the client may have released the stored ones long ago.
            Some(session)
                if publish.qos == 2
                    && self.sessions.is_from_backup()
                    && session.open.len() >= window =>
            {
                session.open.values().filter(|exchange| !exchange.is_restored).count()
            }
            Some(session) if publish.qos == 2 => session.open.len(),
            _ => 0,
        };
        let known = publish.qos == 2 && publish.dup;
        let full = self.window_left(key) == 0;
        if publish.qos == 0 || (!full && (open < window || known)) {
            return Ok(None);
        }
        if connection.version() == Some(Version::V5) || !full {
            let why = "more publishes are in flight than Receive Maximum allows";
            return Err(MqttError::new(reason::RECEIVE_MAXIMUM_EXCEEDED, why));
        }
        Ok(Some(Step::Wait(Blocked::Window)))
    }

    /// The number of further publishes that a connection may have in flight.
    pub(super) fn window_left(&self, key: Key) -> usize {
        let Some(connection) = self.connections.get(key) else { return 0 };
        let window = usize::from(self.allowance(connection).receive_maximum);
        window.saturating_sub(connection.acks().len())
    }

    /// Restores the retained message of a resent QoS 2 publish. A client resends in its original
    /// order (MQTT-4.6.0-1), so a QoS 1 publish that was stored again has put an older state there.
    fn retain_again(&mut self, key: Key, topic: &str, publish: &Publish) {
        let connection = self.connections.get(key).filter(|it| it.has_resent_state(topic));
        let Some(connection) = connection else { return };
        let client_id = connection.client_id().clone();
        let user = connection.peer().user().cloned();
        let message = Incoming { client_id: &client_id, user: user.as_deref(), topic, publish };
        if self.may_publish(key, topic, publish)
            && let Ok(target) = self.pipeline().route(&message)
            && self.may_divert(key, target)
        {
            self.pipeline().retain_again(&message, target);
        }
    }

    /// Whether a QoS 2 publish is a duplicate. If so, its PUBREC is sent again.
    fn is_duplicate(&mut self, key: Key, publish: &Publish) -> bool {
        let Some(connection) = self.connections.get_mut(key) else { return false };
        let (session_key, identifier) = (connection.session(), publish.packet_identifier);
        let may_be_stale = self.sessions.is_from_backup()
            || self.mode.sessions_may_diverge(&self.sessions, self.clock.now);
        let Some(session) = session_key.and_then(|key| self.sessions.get_mut(key)) else {
            return false;
        };
        let Some(exchange) = session.open.get_mut(&identifier) else { return false };
        // A client sets DUP when it resends a publish (MQTT-3.3.1-1). If the session may come from
        // a backup, or another gateway may have had its PUBREL, a publish without it is treated as
        // new. Otherwise the flag does not matter (MQTT-4.3.3-10).
        if exchange.is_restored && !publish.dup && may_be_stale {
            self.mode.abandon(session.id, [exchange.sequence].into_iter());
            session.open.remove(&identifier);
            self.sessions.mark_dirty(session_key);
            return false;
        }
        if exchange.missing.is_some() && exchange.pending == 0 {
            return false;
        }
        self.stats.counters().lock().duplicates += 1;
        let number = connection.acks_mut().push(response::PUBREC, identifier);
        if exchange.pending == 0 {
            self.acknowledge(key, number);
        } else {
            exchange.waiting = Some((key, number));
        }
        true
    }

    /// Stores a QoS 2 publish, or the part of it that was lost in a power cut. The session tracks
    /// the exchange, and the records carry its identity.
    fn exactly_once(&mut self, key: Key, message: &Incoming, storing: Storing) -> Step {
        let Some(session_key) = self.connections.get(key).and_then(|it| it.session()) else {
            return Step::Handled;
        };
        let is_persistent =
            self.sessions.get(session_key).is_some_and(|session| session.is_persistent());
        if is_persistent
            && !(self.sessions.has_positions(session_key, storing.target.partition, &self.ingest)
                && self.is_known_publisher(session_key))
        {
            return Step::Wait(Blocked::Session);
        }
        let merged = self.find_in_merges(message);
        let both = self.sessions.get_mut(session_key).zip(self.connections.get_mut(key));
        let Some((session, connection)) = both else { return Step::Handled };
        let packet_identifier = message.publish.packet_identifier;
        let missing = session.open.get(&packet_identifier).and_then(|exchange| exchange.missing);
        let (missing, is_complete) = match merged {
            Merged::No => (missing, false),
            Merged::Unknown => return Step::Wait(Blocked::Merge),
            Merged::Yes(lacks) => (lacks, lacks.is_none() || missing == Some(Missing::Record)),
        };
        let identity = is_persistent.then(|| exchange(session.id, session.next, packet_identifier));
        let waiting = Some((key, connection.acks_mut().push(response::PUBREC, packet_identifier)));
        let exchange = Exchange { waiting, ..Exchange::new(session.next, missing) };
        session.next += 1;
        let part = Part::RetainedCopy;
        let token = AckToken::ExactlyOnce { session: session_key, packet_identifier, part };
        let storing = Storing { identity: identity.as_deref(), missing, token, ..storing };
        let records = if is_complete { 0 } else { self.pipeline().push(message, storing) };
        if let Some(session) = self.sessions.get_mut(session_key) {
            let pending = records.max(1);
            session.open.insert(packet_identifier, Exchange { pending, ..exchange });
        }
        if records == 0 {
            self.complete_exchange(session_key, packet_identifier, None);
        }
        Step::Handled
    }

    /// Whether a merge has stored a QoS 2 publish. During a cut, its own merge finds out.
    fn find_in_merges(&mut self, message: &Incoming) -> Merged {
        if self.notices.announced().is_empty() || !self.mode.coordinates() {
            return Merged::No;
        }
        let Publish { packet_identifier, payload, dup, .. } = *message.publish;
        let client_id = message.client_id.as_bytes();
        let fingerprint = fingerprint(client_id, packet_identifier, message.topic, payload);
        self.notices.announced().check(fingerprint, dup, self.clock.now)
    }
}
