//! From a PUBLISH to a record in the open batch.

use super::target::{Target, record_key};
use super::{Hub, Step};
use crate::ingest::{LEFT_OUT, PartitionHandle, Record, Ticket};
use crate::mqtt::clock::Clock;
use crate::mqtt::connection::Blocked;
use crate::mqtt::delivery::Guard;
use crate::mqtt::headers;
use crate::mqtt::packet::{
    Incoming, Publish, Refusal, Value, Version, is_reserved, property, reason, response,
};
use crate::mqtt::session::{Exchange, Position, exchange};
use crate::slab::Key;
use std::borrow::Cow;
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use weir_core::auth::{MqttAction, Principal};

/// A client that publishes so soon after an answer has waited for that, and is not held up. Others
/// publish when they have something.
const AT_ONCE: Duration = Duration::from_millis(1);

impl Hub {
    /// A PUBLISH of a connection.
    pub(crate) fn publish(
        &mut self,
        key: Key,
        version: Version,
        publish: &Publish,
        clock: Clock,
    ) -> Result<Step, Refusal> {
        let named = self.alias(key, publish)?;
        let topic = named.as_deref().unwrap_or(publish.topic);
        let source = self.connections.get(key).and_then(|connection| connection.extras.source);
        let below = source.map(|source| &self.sources[source].source.settings.prefix);
        let below =
            below.filter(|prefix| !prefix.is_empty()).map(|prefix| format!("{prefix}{topic}"));
        let topic = below.as_deref().unwrap_or(topic);
        if let Some(wait) = self.window(key, version, publish)? {
            return Ok(wait);
        }
        if publish.qos == 2 && self.repeated(key, publish) {
            return Ok(Step::Taken);
        }
        if is_reserved(topic) && source.is_none() {
            let may =
                self.may_publish(key, topic, publish) && self.tells_sys(topic, publish.payload);
            self.answer_at_once(key, version, publish, may);
            return Ok(Step::Taken);
        }
        if self.delivery.has(Guard::Publish) && !self.may_publish(key, topic, publish) {
            return Ok(self.deny(key, version, publish));
        }
        let unretained = Publish { retain: false, ..*publish };
        let publish = if self.may_retain(topic, publish) {
            publish
        } else if version == Version::V5 && publish.qos > 0 && source.is_none() {
            self.reject_over_quota(key, publish);
            return Ok(Step::Taken);
        } else {
            &unretained
        };
        self.store_publish(key, version, topic, publish, clock)
    }

    /// Hands an authorized publish to the log, behind any will of the same client.
    fn store_publish(
        &mut self,
        key: Key,
        version: Version,
        topic: &str,
        publish: &Publish,
        clock: Clock,
    ) -> Result<Step, Refusal> {
        let Some(connection) = self.connections.get(key) else { return Ok(Step::Taken) };
        let source = connection.extras.source;
        if !self.wills.is_empty() {
            let client_id = connection.client_id.clone();
            self.publish_wills(clock);
            if self.wills.iter().any(|will| will.client_id == client_id) {
                return Ok(Step::Wait(Blocked::Will));
            }
        }
        let Some(connection) = self.connections.get(key) else { return Ok(Step::Taken) };
        if source.is_some() && publish.qos == 2 {
            return Err(Refusal::protocol("a QoS 2 message for a subscription with QoS 1"));
        }
        let client_id = connection.client_id.clone();
        let user = match &connection.peer.principal {
            Principal::User(name) => Some(name.clone()),
            Principal::Anonymous | Principal::Gateway => None,
        };
        let message = Incoming { client_id: &client_id, user: user.as_deref(), topic, publish };
        let target = match self.target(&message, clock.now) {
            Ok(target) if !self.may_divert(key, target) => {
                return Ok(self.deny(key, version, publish));
            }
            Ok(target) => target,
            Err(why) => return Ok(Step::Wait(why)),
        };
        match publish.qos {
            0 => self.push(target, &message, None, [Ticket::Nobody; 2], clock),
            1 => {
                let Some(connection) = self.connections.get_mut(key) else {
                    return Ok(Step::Taken);
                };
                let number =
                    connection.owe(response::PUBACK, publish.packet_identifier, records(publish));
                let ticket = Ticket::Publish { connection: key, number };
                if connection.answered.is_some_and(|at| clock.now < at + AT_ONCE) {
                    self.ingest.hurry(target.place);
                }
                self.push(target, &message, None, [ticket; 2], clock);
            }
            _ => return Ok(self.exactly(key, target, &message, clock)),
        }
        if let Some(source) = source {
            self.counters.source(source, |status| status.messages += 1);
        }
        Ok(Step::Taken)
    }

    /// The topic that an alias stands for, or `None` if the packet names its topic.
    fn alias(&mut self, key: Key, publish: &Publish) -> Result<Option<Rc<str>>, Refusal> {
        let Some(alias) = publish.alias else { return Ok(None) };
        if alias > self.settings.topic_alias_maximum {
            let why = "a topic alias is larger than is allowed";
            return Err(Refusal::new(reason::TOPIC_ALIAS_INVALID, why));
        }
        let Some(connection) = self.connections.get_mut(key) else { return Ok(None) };
        let at = usize::from(alias) - 1;
        if publish.topic.is_empty() {
            let known = connection.extras.aliases.get(at).cloned().flatten();
            return known.map(Some).ok_or(Refusal::protocol("a topic alias stands for nothing"));
        }
        if connection.extras.aliases.len() <= at {
            connection.extras.aliases.resize(at + 1, None);
        }
        connection.extras.aliases[at] = Some(publish.topic.into());
        Ok(None)
    }

    fn may_publish(&mut self, key: Key, topic: &str, publish: &Publish) -> bool {
        let (access, connection) = (&mut self.delivery.access, self.connections.get(key));
        connection.is_some_and(|one| access.allows_publish((key, one), topic, publish.properties))
    }

    /// A message that cannot go to its rule's topic must not be denied the default topic either.
    fn may_divert(&self, key: Key, target: Target) -> bool {
        let (access, topic) = (&self.delivery.access, self.diverted_to(target));
        let both = self.connections.get(key).zip(topic);
        both.is_none_or(|(one, topic)| access.allows_stored(one, MqttAction::Publish, topic))
    }

    pub(super) fn diverted_to(&self, target: Target) -> Option<&str> {
        target.diverted.map(|_| self.settings.default_topic.as_str())
    }

    fn deny(&mut self, key: Key, version: Version, publish: &Publish) -> Step {
        self.counters.publishes_denied.fetch_add(1, Relaxed);
        self.answer_at_once(key, version, publish, false);
        Step::Taken
    }

    /// Answers a publish that is not for the log.
    fn answer_at_once(&mut self, key: Key, version: Version, publish: &Publish, may: bool) {
        self.counters.publishes_refused.fetch_add(u64::from(!may), Relaxed);
        let answer = match publish.qos {
            0 => return,
            1 => response::PUBACK,
            _ => response::PUBREC,
        };
        let Some(connection) = self.connections.get_mut(key) else { return };
        // MQTT 3.1.1 has no way to say no.
        let says_no = !may && version == Version::V5;
        let reason = if says_no { reason::NOT_AUTHORIZED } else { reason::SUCCESS };
        let number = connection.owe_at_once(answer, publish.packet_identifier, reason);
        self.answer(key, number);
    }

    /// Whether the connection has too many publishes in flight for one more. MQTT 5 forbids to send
    /// it; in 3.1.1 it waits, but for QoS 2, where a PUBREL that has to come first may stand
    /// behind it.
    fn window(
        &self,
        key: Key,
        version: Version,
        publish: &Publish,
    ) -> Result<Option<Step>, Refusal> {
        let window = usize::from(self.settings.receive_maximum);
        let Some(connection) = self.connections.get(key) else { return Ok(None) };
        let open = match connection.session.and_then(|session| self.sessions.get(session)) {
            // After a restore the client may have released the stored ones long ago.
            Some(session)
                if publish.qos == 2
                    && self.has_sessions_from_backup
                    && session.open.len() >= window =>
            {
                session.open.values().filter(|exchange| !exchange.is_restored).count()
            }
            Some(session) if publish.qos == 2 => session.open.len(),
            _ => 0,
        };
        let known = publish.qos == 2 && publish.dup;
        let full = connection.pending_count() >= window;
        if publish.qos == 0 || (!full && (open < window || known)) {
            return Ok(None);
        }
        if version == Version::V5 || !full {
            let why = "more publishes are in flight than Receive Maximum";
            return Err(Refusal::new(reason::RECEIVE_MAXIMUM_EXCEEDED, why));
        }
        Ok(Some(Step::Wait(Blocked::Window)))
    }

    /// Whether a QoS 2 publish was taken before; it gets its PUBREC again then.
    fn repeated(&mut self, key: Key, publish: &Publish) -> bool {
        let Some(connection) = self.connections.get_mut(key) else { return false };
        let (session_key, identifier) = (connection.session, publish.packet_identifier);
        let Some(session) = session_key.and_then(|key| self.sessions.get_mut(key)) else {
            return false;
        };
        let Some(exchange) = session.open.get_mut(&identifier) else { return false };
        // A client sets DUP when it sends a publish again (MQTT-3.3.1-1). If the session may come
        // from a backup, a publish without it is taken for a new one. Otherwise the flag does not
        // matter (MQTT-4.3.3-10).
        if exchange.is_restored && !publish.dup && self.has_sessions_from_backup {
            session.open.remove(&identifier);
            self.write_session(session_key);
            return false;
        }
        self.counters.duplicates.fetch_add(1, Relaxed);
        let number = connection.owe(response::PUBREC, identifier, 1);
        if exchange.durable {
            self.answer(key, number);
        } else {
            exchange.waiting = Some((key, number));
        }
        true
    }

    /// A QoS 2 publish that is new: its session remembers it, and its record says which it is.
    fn exactly(&mut self, key: Key, target: Target, message: &Incoming, clock: Clock) -> Step {
        let session_key = self.connections.get(key).and_then(|connection| connection.session);
        let Some((session_key, session)) =
            session_key.and_then(|key| Some((key, self.sessions.get_mut(key)?)))
        else {
            return Step::Taken;
        };
        let lasts = session.lasts();
        if lasts && !self.has_position(session_key, target.place) {
            return Step::Wait(Blocked::Session);
        }
        let Some(session) = self.sessions.get_mut(session_key) else { return Step::Taken };
        let packet_identifier = message.publish.packet_identifier;
        let identity = lasts.then(|| exchange(session.id, session.next, packet_identifier));
        let Some(connection) = self.connections.get_mut(key) else { return Step::Taken };
        let records = records(message.publish);
        let number = connection.owe(response::PUBREC, packet_identifier, records);
        let waiting = Some((key, number));
        let exchange =
            Exchange { sequence: session.next, durable: false, is_restored: false, waiting };
        session.open.insert(packet_identifier, exchange);
        session.next += 1;
        let ticket = Ticket::Exactly { session: session_key, packet_identifier };
        let retained = Ticket::Publish { connection: key, number };
        self.push(target, message, identity.as_deref(), [ticket, retained], clock);
        Step::Taken
    }

    /// Whether a start would look for what a session publishes to a partition; if not yet, the
    /// session's record is on its way.
    pub(crate) fn has_position(&mut self, session_key: Key, place: PartitionHandle) -> bool {
        let Some(session) = self.sessions.get_mut(session_key) else { return true };
        if let Some(position) = session.positions.iter().find(|one| one.place == place) {
            return session.is_durable(position.version);
        }
        let version = session.next_version();
        session.positions.push(Position { place, version });
        self.write_session(Some(session_key));
        false
    }

    /// Appends the record to the open batch of its partition, behind a copy if it is retained; each
    /// has a ticket. What has QoS 0 goes to those who listen at once.
    pub(crate) fn push(
        &mut self,
        target: Target,
        message: &Incoming,
        identity: Option<&str>,
        [ticket, retained]: [Ticket; 2],
        clock: Clock,
    ) {
        let publish = message.publish;
        if publish.qos == 0 && publish.left_out.is_none() {
            self.publish_now(message);
        }
        self.counters.publishes[usize::from(publish.qos)].fetch_add(1, Relaxed);
        self.traffic.payload_bytes_received += publish.payload.len() as u64;
        if let Some(bytes) = publish.left_out {
            self.left_out(message.topic, bytes, "mqtt.packet_bytes_max", clock.now);
        }
        if let Some(why) = target.diverted {
            self.counters.diverted[why as usize].fetch_add(1, Relaxed);
        }
        let copy = publish.retain.then(|| self.retain(message, retained, clock));
        let copy = copy.filter(|_| self.delivery.has(Guard::CopyFirst));
        let (key, place) = (record_key(&self.mapped.key, message), target.place);
        let (ingest, is_alone) = (&mut self.ingest, self.delivery.is_alone());
        let identity = identity.map(|identity| (headers::EXCHANGE, identity));
        with_headers(message, identity, |headers| {
            let value = (!target.tombstone).then_some(publish.payload);
            let record = Record { timestamp: clock.wall_ms, key, value, headers };
            match copy {
                Some(copy) => {
                    ingest.push_behind(copy, is_alone, place, &record, ticket, clock.now);
                }
                None => ingest.push(place, &record, ticket, clock.now),
            }
        });
    }

    /// A retained message takes the place of the last one of its topic; an empty one takes it away
    /// (MQTT-3.3.1-6). Returns where it stands.
    fn retain(&mut self, message: &Incoming, ticket: Ticket, clock: Clock) -> PartitionHandle {
        let place = self.ingest.place(self.retained_topic, message.topic.as_bytes());
        retained_record(message, None, clock.wall_ms, |record| {
            self.ingest.push(place, record, ticket, clock.now);
        });
        place
    }
}

/// Makes the record of a retained message. `copied` is a header that says which record it comes
/// from.
pub(crate) fn retained_record(
    message: &Incoming,
    copied: Option<(&str, &str)>,
    timestamp: i64,
    push: impl FnOnce(&Record),
) {
    let (publish, key) = (message.publish, message.topic.as_bytes());
    let is_there = !publish.payload.is_empty() && publish.left_out.is_none();
    with_headers(message, copied, |headers| {
        let value = is_there.then_some(publish.payload);
        push(&Record { timestamp, key, value, headers });
    });
}

/// How many records a publish becomes.
pub(crate) fn records(publish: &Publish) -> u8 {
    if publish.retain { 2 } else { 1 }
}

type Header<'a> = (&'a str, Option<&'a [u8]>);

/// Makes a record's headers: where it came from, what MQTT said about it, then the user properties.
/// Those that say no or nothing are left out: `mqtt.retain` and `mqtt.dup` are there when they are
/// set.
fn with_headers(message: &Incoming, identity: Option<(&str, &str)>, push: impl FnOnce(&[Header])) {
    let publish = message.publish;
    let mut fixed: [Header; 8] = [("", None); 8];
    let left_out = publish.left_out.map(|bytes| bytes.to_string());
    let mut count = 0;
    let mut add = |name, value| {
        fixed[count] = (name, Some(value));
        count += 1;
    };
    add(headers::TOPIC, message.topic.as_bytes());
    add(headers::CLIENT_ID, message.client_id.as_bytes());
    add(headers::QOS, [&b"0"[..], b"1", b"2"][usize::from(publish.qos)]);
    if let Some(user) = message.user {
        add(headers::USER, user.as_bytes());
    }
    if publish.retain {
        add(headers::RETAIN, b"1");
    }
    if publish.dup {
        add(headers::DUP, b"1");
    }
    if let Some((name, identity)) = identity {
        add(name, identity.as_bytes());
    }
    if let Some(left_out) = &left_out {
        add(LEFT_OUT, left_out.as_bytes());
    }
    if publish.properties.is_empty() {
        return push(&fixed[..count]);
    }
    let mut all = fixed[..count].to_vec();
    let expiry = publish.properties.number(property::MESSAGE_EXPIRY_INTERVAL);
    let expiry = expiry.map(|seconds| seconds.to_string());
    if let Some(expiry) = &expiry {
        all.push((headers::EXPIRY, Some(expiry.as_bytes())));
    }
    let properties: Vec<_> = publish.properties.iter().filter_map(property_header).collect();
    all.extend(properties.iter().map(|(name, value)| (&**name, Some(*value))));
    push(&all);
}

/// Returns the header that stores a property, if subscribers are to get it.
fn property_header((id, value): (u8, Value<'_>)) -> Option<(Cow<'_, str>, &[u8])> {
    let (name, value): (&str, &[u8]) = match (id, value) {
        (property::PAYLOAD_FORMAT, Value::Number(1)) => (headers::PAYLOAD_FORMAT, b"1"),
        (property::CONTENT_TYPE, Value::Text(text)) => (headers::CONTENT_TYPE, text.as_bytes()),
        (property::RESPONSE_TOPIC, Value::Text(text)) => (headers::RESPONSE_TOPIC, text.as_bytes()),
        (property::CORRELATION_DATA, Value::Binary(data)) => (headers::CORRELATION_DATA, data),
        (_, Value::Pair(name, value)) => {
            return Some((headers::of_property(name), value.as_bytes()));
        }
        _ => return None,
    };
    Some((name.into(), value))
}
