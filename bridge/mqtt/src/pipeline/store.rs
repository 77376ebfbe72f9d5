//! Writes an accepted publish: its record, its retained copy and its entry in the delivery log.
//!
//! The retained copy comes first, so that a subscription that is too late for the entry finds the
//! copy. The publish is acknowledged when all of them are durable.

use super::{Pipeline, Storing, with_headers};
use crate::clock::Clock;
use crate::connection::Blocked;
use crate::delivery::entry::{self, Entry};
use crate::delivery::{Message, Safeguard};
use crate::encoding::{Form, Header};
use crate::ingest::{AckToken, Part, PartitionHandle, Record};
use crate::mode::EntryLog;
use crate::session::Missing;
use crate::topics::{Diverted, Target};
use weir_client::headers;
use weir_packet::sparkplug::{certificate_of, is_certificate};
use weir_packet::{Incoming, is_gateways};

impl Pipeline<'_> {
    /// Chooses the partition of a message, or returns the reason why it must wait.
    pub fn target(&mut self, message: &Incoming) -> Result<Target, Blocked> {
        let target = self.route(message)?;
        self.check_log_capacity(message, target)
    }

    /// The first half of [`Pipeline::target`], which concerns the message's own record.
    pub fn route(&mut self, message: &Incoming) -> Result<Target, Blocked> {
        if self.mode.holds_messages() {
            return Err(Blocked::Topic);
        }
        self.topics.map(message, self.ingest);
        if let Some(address) = self.topics.births().address(message.topic) {
            self.prepare_sparkplug(address)?;
        }
        match self.topics.subject() {
            None => self.topics.route(message, self.ingest, self.outputs.clock.now),
            Some(_) => self.route_by_schema(message),
        }
    }

    /// The second half, which concerns its entry and its certificate.
    pub fn check_log_capacity(
        &self,
        message: &Incoming,
        target: Target,
    ) -> Result<Target, Blocked> {
        if self.ingest.has_capacity_everywhere() {
            return Ok(target);
        }
        let log = self.ingest.log();
        let retained = self.ingest.retained();
        let certificate = certificate_of(message.topic);
        if certificate.is_some() && !self.ingest.has_capacity(retained) {
            return Err(Blocked::Queue(retained));
        }
        let mut topics = certificate.as_deref().into_iter().chain([message.topic]);
        if self.ingest.has_capacity(log) || !topics.any(|it| self.needs_entry(it)) {
            Ok(target)
        } else {
            Err(Blocked::Queue(log))
        }
    }

    /// Whether a message needs an entry, whatever this gateway's subscribers want.
    pub(super) fn needs_entry(&self, topic: &str) -> bool {
        self.mode.needs_entry(self.notices, topic, self.outputs.clock.now)
    }

    /// The topic that a message is stored in, if that is not its rule's.
    pub fn diverted_to(&self, target: Target) -> Option<&str> {
        target.is_redirected().then(|| self.ingest.name(target.acl_partition).0)
    }

    /// Appends the records of a publish to the open batches, and returns their number.
    pub fn push(&mut self, message: &Incoming, storing: Storing) -> u16 {
        let publish = message.publish;
        let Storing { target, identity, missing, token, .. } = storing;
        let Clock { now, own_ms, .. } = self.outputs.clock;
        self.stats.count_publishes(publish.qos, 1, publish.payload.len() as u64);
        if let Some(bytes) = publish.left_out {
            self.stats.left_out(message.topic, bytes, "mqtt.packet_bytes_max", now);
        }
        match target.diverted {
            Some(Diverted::TopicsMax) => self.stats.counters().lock().diverted_topics_max += 1,
            Some(Diverted::Unusable) => self.stats.counters().lock().diverted_unusable += 1,
            None => {}
        }
        let (certificate, mut records) = self.certify(message, storing);
        let sparkplug = self.topics.births().address(message.topic).map(|it| (message, it));
        records +=
            sparkplug.map_or(0, |it| self.follow_session(it, storing, certificate.is_some()));
        let is_retained = publish.retain && missing.is_none() && !is_certificate(message.topic);
        let copy = is_retained.then(|| {
            self.retain_publish(message.topic, message, storing, target.may_be_dead_letter())
        });
        records += u16::from(copy.is_some());
        let copy = copy.filter(|_| Safeguard::CopyFirst.holds());
        // Another broker's status messages are stored but not delivered.
        if missing != Some(Missing::Record)
            && self.may_be_delivered()
            && publish.left_out.is_none()
            && !is_gateways(message.topic)
        {
            records +=
                u16::from(self.deliver_publish(message, None, storing, copy.or(certificate)));
        }
        // A birth's record waits for its certificate only if a restart would treat the record as
        // proof of it. Otherwise data with another key could overtake the birth.
        let first = copy.or(certificate.filter(|_| identity.is_some()));
        if missing == Some(Missing::Entry) {
            return records;
        }
        if !matches!(target.form, Form::Plain | Form::Waiting) {
            self.count_checked(message, target);
        }
        let metrics = sparkplug.and_then(|it| self.push_metrics(it, storing));
        let readings = metrics.iter().flat_map(|it| it.partitions.iter().copied());
        let first = (first.into_iter().chain(readings), self.mode.shares_requests());
        let key = self.topics.record_key(message);
        let identity = identity.map(|identity| (headers::EXCHANGE, identity));
        let token = for_part(token, Part::Record);
        let dating = self.mode.dating(self.outputs.clock);
        let write = |value: &[u8], headers: &[Header]| {
            let dated = dating.as_ref().map(|it| [headers, &[clock_header(it)]].concat());
            let headers = dated.as_deref().unwrap_or(headers);
            let value = (!target.tombstone).then_some(value);
            let record = Record { timestamp: own_ms, key, value, headers };
            self.ingest.push_after(first, target.partition, &record, token, now);
        };
        with_headers(message, identity, |headers| {
            let noted = metrics.as_ref().map(|it| it.headers(headers));
            let plain = (publish.payload, noted.as_deref().unwrap_or(headers));
            self.topics.encoder().with_record(target.form, plain, write);
        });
        records + metrics.map_or(0, |it| it.readings_count) + 1
    }

    /// Whether any subscriber, at this gateway or another, could want a message.
    pub fn may_be_delivered(&self) -> bool {
        self.mode.exchanges_notices() || self.delivery.has_audience()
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
        let Clock { now, wall_ms, .. } = self.outputs.clock;
        let time = storing.backdated_ms.unwrap_or(wall_ms);
        let mut properties = Vec::new();
        let names = (incoming.topic, storing.publisher);
        let message = Message::published(names, incoming.publish, time, &mut properties);
        let message = certificate.map_or(message, |topic| message.certificate(topic));
        let identified = storing.identity.map(|identity| {
            let client_id = incoming.client_id.as_bytes();
            let identity = (headers::EXCHANGE, Some(identity.as_bytes()));
            [identity, (headers::CLIENT_ID, Some(client_id)), (headers::DUP, Some(b"1"))]
        });
        let log = self.mode.entry_log();
        // A merge compares the entry of a resend with those of the site.
        let count = 2 + usize::from(incoming.publish.dup && log == EntryLog::Local);
        let headers = identified.as_ref().map_or(&[][..], |headers| &headers[..count]);
        let stored_in = self.ingest.name(storing.target.acl_partition).0;
        let message = Message { stored_in: Some(stored_in), ..message };
        // Subscribers are waiting to read the entry, and sessions store its offset.
        let token = match storing.token {
            AckToken::Lazy | AckToken::Patient => AckToken::Untracked,
            token => token,
        };
        match log {
            EntryLog::Own => {
                let Some(logged) = self.delivery.publish(message, &mut self.outputs) else {
                    return false;
                };
                let can_wait = logged.can_wait && token == AckToken::Untracked;
                let token = if can_wait { AckToken::Patient } else { token };
                self.push_entry((logged.entry.bytes(), headers), copy, token);
            }
            EntryLog::Site if !self.needs_entry(message.topic) => return false,
            EntryLog::Site => {
                let is_awaited = self.notices.has_listener(message.topic, now);
                self.push_entry((&entry::encode(&message), headers), copy, token);
                if is_awaited {
                    self.ingest.hurry(storing.publisher);
                }
            }
            EntryLog::Local => {
                if let Some(offset) = self.mode.earlier_entry(incoming) {
                    self.delivery.skip_repeat(incoming.topic, offset);
                }
                let delivered = self.delivery.publish_alone(message, &mut self.outputs);
                self.push_local_entry(delivered, headers, copy, token);
            }
        }
        true
    }

    /// Delivers a message that no publisher waits for, on a gateway that writes its own log.
    /// Returns whether it gets an entry.
    pub fn log_own(
        &mut self,
        it: Message,
        headers: &[Header],
        copy: Option<PartitionHandle>,
    ) -> bool {
        let Some(logged) = self.delivery.publish(it, &mut self.outputs) else { return false };
        self.push_entry((logged.entry.bytes(), headers), copy, AckToken::Untracked);
        true
    }

    /// Appends an entry to the local store, with the shared subscriptions that have got it.
    pub fn push_local_entry(
        &mut self,
        (entry, groups): (Entry, String),
        headers: &[Header],
        copy: Option<PartitionHandle>,
        token: AckToken,
    ) {
        let groups =
            (!groups.is_empty()).then_some((headers::LOCAL_GROUPS, Some(groups.as_bytes())));
        self.push_entry((entry.bytes(), &[headers, groups.as_slice()].concat()), copy, token);
    }

    /// Appends an entry to the delivery log, behind the retained copy that was pushed last if there
    /// is one. All entries have the same key, so none overtakes one that waits for its copy.
    pub(super) fn push_entry(
        &mut self,
        (value, headers): (&[u8], &[Header]),
        copy: Option<PartitionHandle>,
        token: AckToken,
    ) {
        let Clock { now, wall_ms, .. } = self.outputs.clock;
        let record = Record { timestamp: wall_ms, key: b"", value: Some(value), headers };
        let first = (copy, self.mode.shares_requests());
        self.ingest.push_after(
            first,
            self.ingest.log(),
            &record,
            for_part(token, Part::Entry),
            now,
        );
    }
}

fn for_part(mut token: AckToken, stored: Part) -> AckToken {
    if let AckToken::ExactlyOnce { part, .. } = &mut token {
        *part = stored;
    }
    token
}

pub(super) fn clock_header(dating: &str) -> Header<'_> {
    (headers::LOCAL_CLOCK, Some(dating.as_bytes()))
}
