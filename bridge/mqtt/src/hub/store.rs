//! Writes an accepted publish: its record, its retained copy and its entry in the delivery log.
//!
//! The retained copy comes first, so that a subscription that is too late for the entry finds the
//! copy. The publish is acknowledged when all of them are durable.

use super::Hub;
use crate::clock::Clock;
use crate::connection::Blocked;
use crate::delivery::{Message, Outputs, Safeguard, entry};
use crate::encoding::{Form, Header};
use crate::ingest::{AckToken, LEFT_OUT, Part, PartitionHandle, Record};
use crate::packet::sparkplug::{certificate_of, is_certificate};
use crate::packet::{Incoming, Value, is_gateways, property};
use crate::session::Missing;
use crate::topics::{Internal, Target};
use std::borrow::Cow;
use std::sync::atomic::Ordering::Relaxed;
use weir_client::headers;

/// Parameters for storing a publish.
#[derive(Clone, Copy, Debug)]
pub(super) struct Storing<'a> {
    pub target: Target,
    /// The name by which No Local recognizes its sender.
    pub publisher: &'a str,
    /// The value of [`headers::EXCHANGE`], for a publish that must be stored only once.
    pub identity: Option<&'a str>,
    /// The part to write if the rest has survived a power cut.
    pub missing: Option<Missing>,
    /// Completed once for each record.
    pub token: AckToken,
}

impl Hub {
    /// Chooses the partition of a message, or returns the reason why it must wait.
    pub(super) fn target(&mut self, message: &Incoming) -> Result<Target, Blocked> {
        let target = self.route(message)?;
        self.check_log_capacity(message, target)
    }

    /// The first half of [`Hub::target`], which concerns the message's own record.
    pub(super) fn route(&mut self, message: &Incoming) -> Result<Target, Blocked> {
        if self.site.holds_messages() {
            return Err(Blocked::Topic);
        }
        self.topics.map(message, &mut self.ingest);
        match self.topics.subject() {
            None => self.topics.route(message, &mut self.ingest, self.clock.now),
            Some(_) => self.route_by_schema(message),
        }
    }

    /// The second half, which concerns its entry and its certificate.
    pub(super) fn check_log_capacity(
        &self,
        message: &Incoming,
        target: Target,
    ) -> Result<Target, Blocked> {
        if self.ingest.has_capacity_everywhere() {
            return Ok(target);
        }
        let (log, retained) =
            (self.internal_partition(Internal::Log), self.internal_partition(Internal::Retained));
        let certificate = certificate_of(message.topic);
        if certificate.is_some() && !self.ingest.has_capacity(retained) {
            return Err(Blocked::Queue(retained));
        }
        let mut topics = certificate.as_deref().into_iter().chain([message.topic]);
        if self.ingest.has_capacity(log) || !topics.any(|it| self.is_logged(it)) {
            Ok(target)
        } else {
            Err(Blocked::Queue(log))
        }
    }

    /// Appends the records of a publish to the open batches, and returns their number.
    pub(super) fn push(&mut self, message: &Incoming, storing: Storing) -> u8 {
        let (publish, Storing { target, identity, missing, token, .. }) =
            (message.publish, storing);
        self.count_publish(message, target);
        let certified = self.certify(message, storing);
        let is_retained = publish.retain && missing.is_none() && !is_certificate(message.topic);
        let copy = is_retained.then(|| {
            let topic = target
                .may_be_dead_letter()
                .then(|| self.ingest.name(target.acl_partition).0.to_string());
            let stored_in = topic.as_deref().map(|topic| (headers::STORED_IN, topic));
            self.retain(message, stored_in, token, self.site.message_ms(self.clock))
        });
        let mut records = certified.records + u8::from(copy.is_some());
        let copy = copy.filter(|_| Safeguard::CopyFirst.holds());
        // Another broker's status messages are stored but not delivered.
        if missing != Some(Missing::Record)
            && self.may_be_delivered()
            && publish.left_out.is_none()
            && !is_gateways(message.topic)
        {
            let copy = copy.or(certified.copy);
            records += u8::from(self.deliver_publish(message, None, storing, copy));
        }
        // A birth's record waits for its certificate only if a restart would treat the record as
        // proof of it. Otherwise data with another key could overtake the birth.
        let copy = copy.or(certified.copy.filter(|_| identity.is_some()));
        if missing == Some(Missing::Entry) {
            return records;
        }
        if !matches!(target.form, Form::Plain | Form::Waiting) {
            self.count_checked(message, target);
        }
        let (key, is_standalone) = (self.topics.record_key(message), !self.shares_log());
        let identity = identity.map(|identity| (headers::EXCHANGE, identity));
        let token = for_part(token, Part::Record);
        let write = |value: &[u8], headers: &[Header]| {
            let value = (!target.tombstone).then_some(value);
            let record = Record { timestamp: self.clock.wall_ms, key, value, headers };
            let (partition, now) = (target.partition, self.clock.now);
            match copy {
                Some(copy) => {
                    self.ingest.push_after(copy, is_standalone, partition, &record, token, now)
                }
                None => self.ingest.push(partition, &record, token, now),
            }
        };
        with_headers(message, identity, |headers| {
            self.topics.encoder().with_record(target.form, (publish.payload, headers), write);
        });
        records + 1
    }

    /// Whether any subscriber, at this gateway or another, could want a message.
    pub(super) fn may_be_delivered(&self) -> bool {
        self.notices.is_site() || self.delivery.has_audience()
    }

    pub(super) fn count_payloads(&mut self, qos: u8, count: u64, bytes: u64) {
        self.stats.counters().publishes[usize::from(qos)].add(count);
        self.stats.traffic().payload_bytes_received += bytes;
    }

    fn count_publish(&mut self, message: &Incoming, target: Target) {
        let publish = message.publish;
        self.count_payloads(publish.qos, 1, publish.payload.len() as u64);
        if let Some(bytes) = publish.left_out {
            self.stats.left_out(message.topic, bytes, "mqtt.packet_bytes_max", self.clock.now);
        }
        if let Some(why) = target.diverted {
            self.stats.counters().diverted[why as usize].fetch_add(1, Relaxed);
        }
    }

    /// Delivers a publish, or its certificate under the given topic. Returns whether that gets an
    /// entry in the delivery log.
    pub(super) fn deliver_publish(
        &mut self,
        incoming: &Incoming,
        certificate: Option<&str>,
        storing: Storing,
        copy: Option<PartitionHandle>,
    ) -> bool {
        let (time, mut properties) = (self.site.message_ms(self.clock), Vec::new());
        let names = (incoming.topic, storing.publisher);
        let message = Message::published(names, incoming.publish, time, &mut properties);
        let message = certificate.map_or(message, |topic| message.certificate(topic));
        let identified = storing.identity.map(|identity| {
            let client_id = incoming.client_id.as_bytes();
            let identity = (headers::EXCHANGE, Some(identity.as_bytes()));
            [identity, (headers::CLIENT_ID, Some(client_id)), (headers::DUP, Some(b"1"))]
        });
        // A merge compares the entry of a resend with those of the site.
        let count = 2 + usize::from(incoming.publish.dup && self.cut().is_some());
        let headers = identified.as_ref().map_or(&[][..], |headers| &headers[..count]);
        let stored_in = self.ingest.name(storing.target.acl_partition).0;
        // Subscribers are waiting to read the entry, and sessions store its offset.
        let mut token = match storing.token {
            AckToken::Lazy | AckToken::Patient => AckToken::Untracked,
            token => token,
        };
        if self.cut().is_some() {
            let stored_in = stored_in.to_string();
            self.skip_if_delivered(incoming);
            let message = Message { stored_in: Some(&stored_in), ..message };
            self.log_alone(message, headers, copy, token);
            return true;
        }
        let message = Message { stored_in: Some(stored_in), ..message };
        let (encoded, entry);
        let value = if self.notices.is_site() {
            encoded = self.is_logged(message.topic).then(|| entry::encode(&message));
            encoded.as_deref()
        } else {
            let clock = self.site.clock(self.clock);
            let (connections, access) = (&mut self.connections, self.auth.access());
            entry = self.delivery.publish(message, &mut Outputs { connections, access, clock });
            if entry.as_ref().is_some_and(|it| it.can_wait) && token == AckToken::Untracked {
                token = AckToken::Patient;
            }
            entry.as_ref().map(|logged| logged.entry.bytes())
        };
        let Some(value) = value else { return false };
        let is_awaited =
            self.notices.is_site() && self.notices.has_listener(message.topic, self.clock.now);
        self.push_entry((value, headers), copy, token);
        if is_awaited {
            self.ingest.hurry(&storing.publisher.into());
        }
        true
    }

    /// Appends an entry to the delivery log, behind the retained copy that was pushed last if there
    /// is one. All entries have the same key, so none overtakes one that waits for its copy.
    pub(super) fn push_entry(
        &mut self,
        (value, headers): (&[u8], &[Header]),
        copy: Option<PartitionHandle>,
        token: AckToken,
    ) {
        let Clock { now, wall_ms } = self.site.clock(self.clock);
        let (log, is_standalone) = (self.internal_partition(Internal::Log), !self.shares_log());
        let token = for_part(token, Part::Entry);
        let record = Record { timestamp: wall_ms, key: b"", value: Some(value), headers };
        match copy {
            Some(copy) => self.ingest.push_after(copy, is_standalone, log, &record, token, now),
            None => self.ingest.push(log, &record, token, now),
        }
    }

    /// Replaces the retained message of a topic; an empty one clears it (MQTT-3.3.1-6).
    pub(super) fn retain(
        &mut self,
        message: &Incoming,
        copied: Option<(&str, &str)>,
        token: AckToken,
        timestamp: i64,
    ) -> PartitionHandle {
        let partition = self.internal_partition(Internal::Retained);
        retained_record(message, copied, timestamp, |record| {
            self.ingest.push(partition, record, token, self.clock.now);
        });
        partition
    }
}

fn for_part(mut token: AckToken, stored: Part) -> AckToken {
    if let AckToken::ExactlyOnce { part, .. } = &mut token {
        *part = stored;
    }
    token
}

/// Builds the record of a retained message. `copied` is a header that identifies the record that it
/// comes from.
pub(super) fn retained_record(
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

/// Builds a record's headers: its origin, its MQTT metadata, then the user properties. False and
/// absent values are omitted, so `mqtt.retain` and `mqtt.dup` appear only when set.
pub(super) fn with_headers(
    message: &Incoming,
    identity: Option<(&str, &str)>,
    push: impl FnOnce(&[Header]),
) {
    let publish = message.publish;
    let qos = [b'0' + publish.qos];
    let mut fixed: [Header; 8] = [("", None); 8];
    let left_out = publish.left_out.map(|bytes| bytes.to_string());
    let mut count = 0;
    let mut add = |name, value| {
        fixed[count] = (name, Some(value));
        count += 1;
    };
    add(headers::TOPIC, message.topic.as_bytes());
    add(headers::CLIENT_ID, message.client_id.as_bytes());
    add(headers::QOS, &qos);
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

/// Returns the header that stores a property, if the property is forwarded to subscribers.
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
