//! The subscriptions of a source at its broker: CONNECT, SUBSCRIBE, and the site's record of them.
//!
//! An MQTT broker does not tell what a session is subscribed to, and sends retained messages again
//! whenever a client subscribes again. So the site remembers it in a topic of its own,
//! `__mqtt_sources`: key is the source's name, value a [`Record`].
//!
//! | event | then |
//! |---|---|
//! | the broker has the session, and the filters are the same | nothing is sent |
//! | filters are missing or left over | a record with all of them, then SUBSCRIBE and UNSUBSCRIBE |
//! | all are answered | a record with what the broker has now |
//! | one is refused | it is named, and asked for again at the next connection; the others go on |
//!
//! The record is durable before a subscription is made, so a filter that is taken out of the
//! configuration is always found, whatever was killed when.

use super::{Hub, Step};
use crate::ingest::{Kind, Record as LogRecord, Ticket, TopicNumber};
use crate::mqtt::connection::source::Source;
use crate::mqtt::connection::{Connection, Phase};
use crate::mqtt::packet::client::{self, Answer, Login};
use crate::mqtt::packet::{Refusal, Version, reason};
use crate::slab::Key;
use async_channel::Sender;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};
use weir_core::auth::Principal;

/// Where sources are remembered, for all gateways of a site.
pub(crate) const TOPIC: &str = "__mqtt_sources";

/// The first byte of a record. A gateway that is older than the record leaves it alone.
const FORMAT: u8 = 1;

/// For the answer to CONNECT.
const ANSWERED_WITHIN: Duration = Duration::from_secs(10);

/// How often in a row a connection may end at once before another client is suspected to have the
/// same client identifier.
const CUT_SHORT_MAX: u32 = 3;

/// What a source's broker knows of it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub client_id: String,
    /// Filters, and the QoS of each.
    pub filters: BTreeMap<String, u8>,
}

/// A source, as far as it is not a socket.
#[derive(Debug)]
pub(crate) struct Subscriber {
    pub source: Source,
    pub connection: Option<Key>,
    /// Closes when its connection is over.
    pub is_served: Option<Sender<()>>,
    record: Record,
    /// What the session is called that no other site has.
    own_id: String,
    /// By packet identifier: what was asked for and is not answered.
    asked: BTreeMap<u16, Asked>,
    /// The broker has let it in; when.
    let_in: Option<Instant>,
    cut_short: u32,
    /// The broker does not take the connection of a bridge.
    is_plain: bool,
    /// Why the connection ends, if that is known.
    pub error: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Asked {
    Subscribe(String, u8),
    Unsubscribe(String),
}

impl Record {
    /// A source that was never connected. Up to the first version that kept these records, all
    /// gateways called it `weir-` and its name: the session may have messages.
    pub fn new(source: &Source, site: &str, upgraded: bool) -> Record {
        let client_id = match upgraded {
            true => format!("weir-{}", source.settings.name),
            false => own_id(source, site),
        };
        Record { client_id, filters: BTreeMap::new() }
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![FORMAT];
        bytes.extend(postcard::to_allocvec(self).expect("a source's record has a size"));
        bytes
    }

    /// `None`: bytes that are no record of this format.
    pub fn decode(bytes: &[u8]) -> Option<Record> {
        match bytes.split_first() {
            Some((&FORMAT, bytes)) => postcard::from_bytes(bytes).ok(),
            _ => None,
        }
    }
}

/// Two sites may read the same broker with the same configuration.
fn own_id(source: &Source, site: &str) -> String {
    format!("weir-{site}-{}", source.settings.name)
}

impl Subscriber {
    pub fn new(source: Source) -> Subscriber {
        Subscriber {
            source,
            connection: None,
            is_served: None,
            record: Record::default(),
            own_id: String::new(),
            asked: BTreeMap::new(),
            let_in: None,
            cut_short: 0,
            is_plain: false,
            error: None,
        }
    }

    /// What is to be asked of the broker, so that it has the configured filters and no others.
    fn differences(&self) -> Vec<Asked> {
        let settings = &self.source.settings;
        let new = settings
            .filters
            .iter()
            .filter(|filter| self.record.filters.get(*filter) != Some(&settings.qos));
        let new = new.map(|filter| Asked::Subscribe(filter.clone(), settings.qos));
        let known = self.record.filters.keys();
        let old = known.filter(|filter| !settings.filters.contains(filter));
        new.chain(old.map(|filter| Asked::Unsubscribe(filter.clone()))).collect()
    }
}

impl Hub {
    pub fn set_sources(&mut self, sources: &[Source]) {
        self.sources = sources.iter().cloned().map(Subscriber::new).collect();
    }

    /// The topic in which sources are remembered, if there are any.
    pub(super) fn sources_topic(&mut self) -> Option<TopicNumber> {
        (!self.sources.is_empty()).then(|| self.ingest.topic(TOPIC, 1, Kind::Compacted))
    }

    pub fn source(&mut self, number: usize) -> &mut Subscriber {
        &mut self.sources[number]
    }

    /// A random number, to spread reconnects.
    pub fn random(&mut self) -> u64 {
        self.sessions.next_id()
    }

    /// A source has a socket: it introduces itself.
    pub fn source_connected(
        &mut self,
        number: usize,
        record: Record,
        site: &str,
        now: Instant,
    ) -> Key {
        self.clock.go_on(now);
        let receive_maximum = self.settings.receive_maximum;
        let subscriber = &mut self.sources[number];
        let Subscriber { source, .. } = subscriber;
        let own_id = own_id(source, site);
        let settings = &source.settings;
        let mut record = record;
        if !settings.client_id.is_empty() {
            record.client_id.clone_from(&settings.client_id);
        } else if subscriber.cut_short >= CUT_SHORT_MAX && record.client_id != own_id {
            log::warn!(
                "mqtt: source \"{}\": another client uses the client identifier \"{}\": this site \
                 uses \"{own_id}\" from now on",
                settings.name,
                record.client_id
            );
            record = Record { client_id: own_id.clone(), filters: BTreeMap::new() };
        }
        let mut connection = Connection::new(now, false, settings.name.as_str().into());
        connection.version = Some(source.version);
        connection.peer.principal = Principal::Gateway;
        connection.phase = Phase::Open;
        connection.silence_ms_max = ANSWERED_WITHIN.as_millis() as u32;
        connection.extras.source = Some(number);
        let login = Login {
            version: source.version,
            client_id: &record.client_id,
            keep_alive: settings.keep_alive,
            is_bridge: !settings.publish.is_empty() && !subscriber.is_plain,
            receive_maximum,
            username: &settings.username,
            password: &source.password,
        };
        client::connect(&login, &mut connection.out);
        (subscriber.record, subscriber.own_id) = (record, own_id);
        (subscriber.let_in, subscriber.error) = (None, None);
        subscriber.asked.clear();
        let key = self.connections.insert(connection);
        self.sources[number].connection = Some(key);
        self.output(key);
        key
    }

    /// A packet of a source's broker that is no PUBLISH.
    pub(crate) fn source_packet(
        &mut self,
        key: Key,
        number: usize,
        version: Version,
        first: u8,
        body: &[u8],
        now: Instant,
    ) -> Result<Step, Refusal> {
        match Answer::parse(version, first, body)? {
            Answer::Connack { session_present, reason: 0 } => {
                self.source_let_in(key, number, session_present, now);
            }
            Answer::Connack { reason, .. } => {
                // A broker that does not know Mosquitto's bridges is asked as any client does.
                let is_unknown = version != Version::V5 && reason == 1;
                self.sources[number].is_plain |= is_unknown;
                let why =
                    format!("the broker refuses the connection: {}", refusal(version, reason));
                self.source_fails(key, number, why, now);
            }
            Answer::Suback { packet_identifier, reasons } => {
                let granted = reasons.first().is_some_and(|reason| *reason < 0x80);
                self.source_answered(number, packet_identifier, granted);
            }
            Answer::Unsuback { packet_identifier } => {
                self.source_answered(number, packet_identifier, true);
            }
            Answer::Pingresp => {}
            Answer::Disconnect { reason } => {
                if reason == reason::SESSION_TAKEN_OVER {
                    self.sources[number].cut_short = CUT_SHORT_MAX;
                }
                let why = format!("the broker ends the connection with reason {reason:#04x}");
                self.source_fails(key, number, why, now);
            }
        }
        Ok(Step::Taken)
    }

    fn source_let_in(&mut self, key: Key, number: usize, session_present: bool, now: Instant) {
        let subscriber = &mut self.sources[number];
        subscriber.let_in = Some(now);
        let keep_alive = u32::from(subscriber.source.settings.keep_alive);
        if !session_present {
            subscriber.record.filters.clear();
        }
        log::info!("mqtt: source \"{}\" is connected", subscriber.source.settings.name);
        let differences = subscriber.differences();
        if let Some(connection) = self.connections.get_mut(key) {
            connection.silence_ms_max = keep_alive * 1_500;
        }
        self.stats
            .counters()
            .source(number, |status| (status.connected, status.error) = (true, None));
        self.republish(key, now);
        if differences.is_empty() {
            return;
        }
        let subscriber = &mut self.sources[number];
        for (asked, identifier) in differences.into_iter().zip(1..) {
            if let Asked::Subscribe(filter, qos) = &asked {
                subscriber.record.filters.insert(filter.clone(), *qos);
            }
            subscriber.asked.insert(identifier, asked);
        }
        self.write_source(number, Ticket::Source { connection: key });
    }

    /// The record is durable that names everything the source will be subscribed to.
    pub(crate) fn source_durable(&mut self, key: Key) {
        let Some(connection) = self.connections.get(key).filter(|c| !c.has_ended()) else { return };
        let (Some(number), Some(version)) = (connection.extras.source, connection.version) else {
            return;
        };
        for (identifier, asked) in self.sources[number].asked.clone() {
            let out = self.output(key);
            match asked {
                Asked::Subscribe(filter, qos) => {
                    client::subscribe(version, identifier, &filter, qos, out);
                }
                Asked::Unsubscribe(filter) => {
                    client::unsubscribe(version, identifier, &filter, out)
                }
            }
        }
    }

    fn source_answered(&mut self, number: usize, packet_identifier: u16, granted: bool) {
        let subscriber = &mut self.sources[number];
        match subscriber.asked.remove(&packet_identifier) {
            Some(Asked::Subscribe(filter, _)) if !granted => {
                let name = &subscriber.source.settings.name;
                log::warn!("mqtt: source \"{name}\": the broker refuses the filter \"{filter}\"");
                let why = format!("the broker refuses the filter \"{filter}\"");
                self.stats.counters().source(number, |status| status.error = Some(why));
                subscriber.record.filters.remove(&filter);
            }
            Some(Asked::Unsubscribe(filter)) => drop(subscriber.record.filters.remove(&filter)),
            Some(Asked::Subscribe(..)) => {}
            None => return,
        }
        if subscriber.asked.is_empty() {
            self.write_source(number, Ticket::Nobody);
        }
    }

    fn write_source(&mut self, number: usize, ticket: Ticket) {
        let Some(topic) = self.sources_topic() else { return };
        let subscriber = &self.sources[number];
        let (value, clock) = (subscriber.record.encode(), self.clock);
        let key = subscriber.source.settings.name.as_bytes();
        let record = LogRecord { timestamp: clock.wall_ms, key, value: Some(&value), headers: &[] };
        let place = self.ingest.place(topic, key);
        self.ingest.push(place, &record, ticket, clock.now);
    }

    pub fn source_pings(&mut self, key: Key) {
        if self.connections.get(key).is_some_and(|connection| !connection.has_ended()) {
            client::pingreq(self.output(key));
        }
    }

    /// Another gateway reads the source from now on, or none; its session goes on.
    pub fn source_leaves(&mut self, key: Key, now: Instant) {
        if self.connections.get(key).is_some_and(|connection| !connection.has_ended()) {
            client::leave(self.output(key));
            self.end(key, now);
        }
    }

    fn source_fails(&mut self, key: Key, number: usize, why: String, now: Instant) {
        self.sources[number].error = Some(why);
        self.end(key, now);
    }

    /// The connection is over; says why.
    pub fn source_ended(&mut self, number: usize, result: io::Result<()>, now: Instant) -> String {
        let subscriber = &mut self.sources[number];
        subscriber.connection = None;
        if let Some(let_in) = subscriber.let_in.take() {
            let short = now.saturating_duration_since(let_in) < ANSWERED_WITHIN;
            subscriber.cut_short = if short { subscriber.cut_short + 1 } else { 0 };
        }
        let known = subscriber.error.take();
        let why = known.or_else(|| result.err().map(|error| error.to_string()));
        let why = why.unwrap_or_else(|| "the connection has ended".into());
        self.stats.counters().source(number, |status| {
            (status.connected, status.error) = (false, Some(why.clone()));
            status.reconnects += 1;
        });
        why
    }
}

fn refusal(version: Version, reason: u8) -> String {
    match (version, reason) {
        (Version::V3 | Version::V4, 2) | (Version::V5, 0x85) => "its client identifier".into(),
        (Version::V3 | Version::V4, 4) | (Version::V5, 0x86) => "user name or password".into(),
        (Version::V3 | Version::V4, 5) | (Version::V5, 0x87) => "it is not authorized".into(),
        (_, reason) => format!("reason {reason:#04x}"),
    }
}
