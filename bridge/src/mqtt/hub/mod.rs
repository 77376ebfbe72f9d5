//! Everything of the MQTT side but sockets: bytes in, packets out, records to the log.
//!
//! One thread owns it. Whoever reads a socket gives the bytes to [`Hub::bytes`]; what a connection
//! is to be sent gathers in its output, so that the acknowledgements of one moment go out in one
//! write.
//!
//! ```text
//! input      bytes to packets             connect    CONNECT, DISCONNECT, and what ends a session
//! login      user names and passwords     scram      AUTH
//! publish    PUBLISH to record            target     which topic and partition a record goes to
//! outcomes   durable record to PUBACK     subscribe  SUBSCRIBE, UNSUBSCRIBE, acknowledgements
//! wills      when a client vanishes       timers     time-outs, and sessions that expire
//! asleep     sessions of absent clients   restore    sessions after a start
//! sys        messages below `$SYS`        capacity   limits of retained messages and wills
//! takeover   sessions that move between the gateways of a site
//! source     subscriptions at existing brokers
//! republish  what is published to existing brokers
//! ```

pub(super) mod asleep;
mod capacity;
pub(super) mod connect;
pub(super) mod input;
pub(super) mod login;
pub(super) mod outcomes;
pub(super) mod publish;
pub(super) mod republish;
pub(super) mod restore;
pub(super) mod scram;
pub(super) mod source;
pub(super) mod subscribe;
pub(super) mod sys;
pub(super) mod takeover;
pub(super) mod target;
pub(super) mod timers;
pub(super) mod wills;

use self::asleep::Asleep;
use self::login::Logins;
use self::source::Subscriber;
use self::sys::{Sys, Traffic};
use self::takeover::Elsewhere;
use self::wills::DueWill;
use super::clock::Clock;
use super::connection::{Awake, Blocked, Connection, Phase};
use super::delivery::{Capacity, Delivery, Guard};
use super::packet::{
    self, Packet, Refusal, Version, decode, disconnect, pingresp, reason, response,
};
use super::session::{self, Release, Session, SessionRecord};
use super::status::Counters;
use crate::ingest::{Ingest, PartitionHandle, Ticket, TopicNumber};
use crate::rules::{Downlinks, Mapped, Rules};
use crate::settings;
use crate::slab::{Key, Slab};
use std::collections::{HashMap, HashSet, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

pub(crate) struct Hub {
    /// What the clocks said when something happened last.
    pub clock: Clock,
    pub settings: settings::Mqtt,
    pub rules: Rules,
    pub counters: Arc<Counters>,
    /// Some stored sessions predate a restore, and may hold packet identifiers that are free again.
    pub has_sessions_from_backup: bool,
    pub ingest: Ingest,
    pub connections: Slab<Connection>,
    pub awake: Awake,
    pub sessions: Slab<Session>,
    pub by_client: HashMap<Rc<str>, Key>,
    /// Sessions whose clients are away.
    pub asleep: HashSet<Asleep>,
    /// What they are subscribed to: ordinary subscriptions, and shared ones.
    pub asleep_subscriptions: [u64; 2],
    /// How often connections of these clients took over from each other, and since when.
    pub rivals: HashMap<Rc<str>, (u32, Instant)>,
    /// The topics of rules that always have the same.
    pub rule_topics: Vec<Option<TopicNumber>>,
    pub default_topic: TopicNumber,
    pub sessions_topic: TopicNumber,
    pub retained_topic: TopicNumber,
    pub delivery: Delivery,
    pub elsewhere: Elsewhere,
    pub logins: Logins,
    /// Topics that were there when the gateway started: rules may use them beyond `topics_max`, so
    /// that a name keeps its topic over a restart. Empty where no rule makes names.
    pub existing_topics: HashSet<String>,
    /// Since when, and how often, messages were said to be too large.
    pub left_out_said: (Option<Instant>, u32),
    /// That there are as many topics as rules may make was said already.
    pub topics_max_said: bool,
    /// Sessions that are stored, those of them that outlive their connection, and records written
    /// since their topic was trimmed.
    pub stored_count: usize,
    pub lasting_count: usize,
    pub written_count: usize,
    pub trim: Option<Trim>,
    pub dirty_sessions: Vec<Key>,
    /// Connections with output that nobody has tried to write yet.
    pub dirty: Vec<Key>,
    pub blocked: Vec<Key>,
    /// When the log answered last.
    pub answered: Option<Instant>,
    /// What packets take up that have come only in part, as soon as they are complete.
    pub partial_bytes: usize,
    pub wills: VecDeque<DueWill>,
    /// Clients whose wills are due, or on their way to the log.
    pub wills_sent: HashSet<Rc<str>>,
    /// Clients that have ended their sessions, until so many records of sessions are durable.
    pub sessions_ended: HashMap<Rc<str>, u64>,
    /// Those that are left wait at least until then.
    pub wills_wait_until: Option<Instant>,
    /// Something is due that [`Hub::tick`] did not know of.
    pub tick_before: Option<Instant>,
    pub sources: Vec<Subscriber>,
    /// Where sources are remembered; `None` without any.
    pub sources_topic: Option<TopicNumber>,
    /// Kept from message to message, so that nothing is allocated for it.
    pub mapped: Mapped,
    pub ids: Ids,
    pub traffic: Traffic,
    pub sys: Sys,
    nobody: Rc<str>,
}

/// The sessions' topic is being trimmed: every session is written again, then what lies below goes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Trim {
    pub below: i64,
    /// Sessions whose new record is not durable yet.
    pub waiting: usize,
    /// So many records have to be durable, those of sessions that are asleep.
    pub after: u64,
}

/// Numbers that do not come again, for names of sessions and clients.
#[derive(Debug, Default)]
pub(crate) struct Ids {
    random: std::hash::RandomState,
    count: u64,
}

impl Ids {
    pub fn next(&mut self) -> u64 {
        use std::hash::BuildHasher;
        self.count += 1;
        self.random.hash_one(self.count)
    }
}

/// What became of a packet that is no error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Taken,
    Wait(Blocked),
}

impl Hub {
    pub fn new(
        settings: &settings::Mqtt,
        rules: Rules,
        counters: Arc<Counters>,
        mut ingest: Ingest,
        clock: Clock,
    ) -> Hub {
        let sessions_topic = ingest.topic(&session::topic(ingest.node()), 1, true);
        let retained_topic = Hub::retained_topic(&mut ingest);
        let rule_topics: Vec<_> = (0..rules.len())
            .map(|rule| {
                rules.topic(rule).map(|name| ingest.topic(name, rules.partitions(rule), false))
            })
            .collect();
        let default_topic = rule_topics.last().copied().flatten();
        let default_topic = default_topic.expect("the default rule has a topic of its own");
        ingest.set_default(default_topic);
        let mut delivery = Delivery::default();
        delivery.capacity = Capacity::new(settings.memory);
        delivery.downlink.rules =
            Downlinks::new(&settings.downlink).expect("settings are checked before");
        Hub {
            clock,
            settings: settings.clone(),
            rules,
            counters,
            has_sessions_from_backup: false,
            ingest,
            connections: Slab::default(),
            awake: Awake::default(),
            sessions: Slab::default(),
            by_client: HashMap::new(),
            asleep: HashSet::new(),
            asleep_subscriptions: [0; 2],
            rivals: HashMap::new(),
            rule_topics,
            default_topic,
            sessions_topic,
            retained_topic,
            delivery,
            elsewhere: Elsewhere::default(),
            logins: Logins::default(),
            existing_topics: HashSet::new(),
            left_out_said: (None, 0),
            topics_max_said: false,
            stored_count: 0,
            lasting_count: 0,
            written_count: 0,
            trim: None,
            dirty_sessions: Vec::new(),
            dirty: Vec::new(),
            blocked: Vec::new(),
            answered: None,
            partial_bytes: 0,
            wills: VecDeque::new(),
            wills_sent: HashSet::new(),
            sessions_ended: HashMap::new(),
            wills_wait_until: None,
            tick_before: None,
            sources: Vec::new(),
            sources_topic: None,
            mapped: Mapped::default(),
            ids: Ids::default(),
            traffic: Traffic::default(),
            sys: Sys::new(clock.now),
            nobody: Rc::from(""),
        }
    }

    /// A new socket. `None`: there are so many that it is not even asked what it wants.
    pub fn accepted(&mut self, now: Instant) -> Option<Key> {
        // These many more may wait to be told that there are too many.
        const SURPLUS_MAX: usize = 64;
        let count = self.connections.len();
        if count >= self.settings.connections_max + SURPLUS_MAX {
            return None;
        }
        self.counters.connected.fetch_add(1, Relaxed);
        self.counters.connections.fetch_add(1, Relaxed);
        let surplus = count >= self.settings.connections_max;
        Some(self.connections.insert(Connection::new(now, surplus, self.nobody.clone())))
    }

    /// Any packet but a PUBLISH.
    pub(super) fn packet(
        &mut self,
        key: Key,
        version: Option<Version>,
        first: u8,
        body: &[u8],
        packet: &[u8],
        now: Instant,
    ) -> Result<Step, Refusal> {
        let packet = decode(version, first, body, packet).map_err(|(answer_in, refusal)| {
            if let Some(connection) = self.connections.get_mut(key) {
                connection.version = connection.version.or(answer_in);
            }
            refusal
        })?;
        let version = version.unwrap_or(Version::V4);
        match packet {
            Packet::Connect(connect) => return self.connect(key, *connect, now),
            Packet::Auth(auth) => return self.authenticates(key, &auth, now),
            Packet::PubRel { packet_identifier } => self.release(key, version, packet_identifier),
            Packet::Acknowledgement(what) => self.acknowledged(key, version, what, now),
            Packet::PingReq => pingresp(self.output(key)),
            Packet::Subscribe { packet_identifier, filters } => {
                let clock = self.clock;
                return Ok(self.subscribe(key, version, packet_identifier, &filters, clock));
            }
            Packet::Unsubscribe { packet_identifier, filters } => {
                self.unsubscribe(key, version, packet_identifier, &filters);
            }
            Packet::Disconnect { with_will, session_expiry } => {
                if let Some(expiry) = session_expiry {
                    self.change_expiry(key, expiry)?;
                }
                if !with_will {
                    self.take_back_will(key);
                }
                self.end(key, now);
            }
        }
        Ok(Step::Taken)
    }

    /// The output of a connection, for one more packet.
    pub fn output(&mut self, key: Key) -> &mut Vec<u8> {
        self.traffic.packets_sent += 1;
        let connection =
            self.connections.get_mut(key).expect("who is answered has sent something just now");
        if !connection.dirty {
            connection.dirty = true;
            self.dirty.push(key);
        }
        &mut connection.out
    }

    /// Ends a connection for what it sent, or for what was thought of it, and says why if MQTT has
    /// a way.
    pub fn refuse(&mut self, key: Key, refusal: Refusal, now: Instant) {
        let Some(connection) = self.connections.get(key) else { return };
        if let Some(source) = connection.extras.source {
            self.sources[source].error = Some(refusal.why.into());
            return self.end(key, now);
        }
        let (version, client) = (connection.version, connection.client_id.clone());
        let new = matches!(connection.phase, Phase::New);
        let host = connection.peer.host();
        log::info!("mqtt: client \"{client}\" from {host} is refused: {}", refusal.why);
        self.counters.refused.fetch_add(1, Relaxed);
        match version {
            Some(version) if new && refusal.reason != 0 => {
                packet::connack(version, Err(refusal.reason), self.output(key));
            }
            Some(version) if !new => disconnect(version, refusal.reason, self.output(key)),
            _ => {}
        }
        self.end(key, now);
    }

    /// A PUBREL: the packet identifier is forgotten, durably if the session is.
    fn release(&mut self, key: Key, version: Version, packet_identifier: u16) {
        let session_key = self.connections.get(key).and_then(|connection| connection.session);
        let Some(session) = session_key.and_then(|key| self.sessions.get_mut(key)) else { return };
        let known = session.open.remove(&packet_identifier).is_some();
        if known && session.lasts() {
            let version = session.next_version();
            session.releases.push_back((version, Release::Pubcomp(packet_identifier)));
            self.write_session(session_key);
            return;
        }
        let is_it = |release: &Release| *release == Release::Pubcomp(packet_identifier);
        if session.releases.iter().any(|(_, release)| is_it(release)) {
            return;
        }
        let reason = match version {
            Version::V5 if !known => reason::PACKET_IDENTIFIER_NOT_FOUND,
            _ => reason::SUCCESS,
        };
        response::write(response::PUBCOMP, packet_identifier, reason, self.output(key));
        self.counters.acks.fetch_add(1, Relaxed);
    }

    /// Puts a session on the list of those that are written next.
    pub fn write_session(&mut self, key: Option<Key>) {
        if let Some(key) = key
            && let Some(session) = self.sessions.get_mut(key)
            && !session.dirty
        {
            session.dirty = true;
            self.dirty_sessions.push(key);
        }
    }

    /// Makes the records of sessions that have changed. Call before a request is sent.
    pub fn flush_sessions(&mut self, clock: Clock) {
        for key in std::mem::take(&mut self.dirty_sessions) {
            let Some(session) = self.sessions.get_mut(key) else { continue };
            session.dirty = false;
            session.written = session.next_version();
            (session.acknowledged, session.record_before) = (0, None);
            let ticket = Ticket::Session { session: key, version: session.written };
            let (client_id, epoch) = (session.client_id.clone(), session.epoch);
            let value = self.sessions.get(key).map(|session| self.session_record(session).encode());
            self.push_record(&client_id, value.as_deref(), epoch, &[], ticket, clock);
        }
    }

    /// A session as it is now.
    pub(super) fn session_record(&self, session: &Session) -> SessionRecord {
        let end = |place: PartitionHandle| {
            let (topic, index) = self.ingest.name(place);
            (topic, index, self.ingest.end(place))
        };
        let subscriber = session.subscriber.filter(|_| session.lasts());
        let mut subscriber = subscriber.and_then(|one| self.delivery.record(one, &self.ingest));
        if let Some(subscriber) = &mut subscriber {
            subscriber.owed.extend(session.owed_with_suback());
            subscriber.owed.retain(|_| self.delivery.has(Guard::Owed));
        }
        SessionRecord { subscriber, ..session.record(end) }
    }
}
