//! The MQTT broker without its I/O: bytes in, packets out, records to the log.
//!
//! One thread owns the hub. It passes bytes from sockets to [`Hub::bytes`], and results to the
//! method that their [`Action`] names. Then it calls [`Hub::run_pending`], writes to the
//! connections that have output, and performs the new actions. So acknowledgements that are ready
//! together share a write.
//!
//! The hub only connects its components, each of which owns its state and never sees the hub.
//!
//! ```text
//! sockets    accepting and writing        input      bytes to packets
//! connect    CONNECT; disconnect: its end login      user names and passwords; scram: AUTH
//! publish    PUBLISH; store: its records  outcomes   from a durable record to PUBACK
//! subscribe  SUBSCRIBE, acknowledgements  sys        messages under `$SYS`; stats: counters
//! wills      will messages                timers     timeouts and session expiry
//! restore    sessions after a restart     takeover   sessions that move between gateways
//! actions    the I/O that it requests     tails      partitions that it follows
//! rounds     syncs and trimming           downlinks  messages from users' topics
//! source     subscriptions at brokers     republish  messages to those brokers
//! presence   clients without a stored session, on a site
//! schemas    encoded records and dead letters
//! burst      publishes to one topic that arrive together
//! capacity   limits on sessions, retained messages and wills
//! events     the history of each client   inspect    what an operator is shown
//! manage     an administrator's actions   outage     a full disk or a read-only card
//! alone      service without the site     rejoin     the return to the site
//! unsubscribe  UNSUBSCRIBE, and the end of a shared subscription
//! safekeeping  what a full disk must not delete with the delivery log
//! ```

mod actions;
mod alone;
mod burst;
mod capacity;
mod certificates;
mod connect;
mod disconnect;
mod downlinks;
mod events;
mod input;
mod inspect;
pub(super) mod login;
mod manage;
mod outage;
mod outcomes;
mod presence;
mod publish;
mod rejoin;
mod republish;
pub(super) mod restore;
mod rounds;
mod safekeeping;
mod schemas;
mod scram;
mod sockets;
mod source;
mod source_retained;
mod stats;
mod store;
mod subscribe;
pub(super) mod sys;
mod tails;
mod takeover;
mod timers;
mod unsubscribe;
mod wills;

pub(crate) use actions::{Action, ReadResult};
pub(crate) use alone::FROZEN_FROM;
pub(crate) use downlinks::{Copies, Forward};
pub(crate) use rejoin::{Rejoin, SiteSessions};
pub(crate) use tails::Tail;

use super::clock::Clock;
use super::connection::access::Access;
use super::connection::{Blocked, Connections};
use super::delivery::{Delivery, Outputs};
use super::encoding::Encoder;
use super::history::Cause;
use super::notices::Notices;
use super::packet::{self, MqttError, Packet, Version, decode, disconnect, pingresp, reason};
use super::session::{Release, RemoteSessions, Session, SessionRecord, SessionStore, Wills};
use super::source::Sources;
use super::status::{Counters, Diverted};
use super::topics::{Internal, TopicMap};
use crate::ingest::{AckToken, Ingest, PartitionHandle, Record};
use crate::rules::Rules;
use crate::rules::settings;
use crate::slab::Key;
use alone::Site;
use login::Auth;
use rounds::Rounds;
use stats::Stats;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};
use weir_client::TrueTime;
use weir_net::auth::Authority;
use weir_protocol::small::SmallMap;

pub(crate) struct Hub {
    /// The time of the most recent event, and so of the one that is being handled.
    clock: Clock,
    settings: settings::Mqtt,
    connections: Connections,
    auth: Auth,
    sessions: SessionStore,
    remote: RemoteSessions,
    wills: Wills,
    sources: Sources,
    topics: TopicMap,
    ingest: Ingest,
    delivery: Delivery,
    notices: Notices,
    rounds: Rounds,
    stats: Stats,
    site: Site,
}

/// The dependencies of a hub, apart from its settings.
pub(crate) struct Parts {
    pub rules: Rules,
    pub encoder: Encoder,
    pub counters: Arc<Counters>,
    pub authority: Arc<Authority>,
    pub ingest: Ingest,
    pub time: TrueTime,
    /// Whether other gateways may share the cluster.
    pub is_site: bool,
}

/// The result of handling a valid packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Handled,
    Wait(Blocked),
}

impl Hub {
    pub fn new(settings: &settings::Mqtt, parts: Parts, clock: Clock) -> Hub {
        let Parts { rules, encoder, counters, authority, mut ingest, time, is_site } = parts;
        let topics = TopicMap::new(rules.clone(), encoder, settings, &mut ingest);
        if is_site {
            ingest.keep_until_read(topics.internal()[Internal::Log as usize]);
        }
        Hub {
            clock,
            settings: settings.clone(),
            connections: Connections::default(),
            auth: Auth::new(Access::new(authority, Some(rules))),
            sessions: SessionStore::default(),
            remote: RemoteSessions::new(ingest.node(), is_site),
            wills: Wills::default(),
            sources: Sources::new(counters.clone()),
            topics,
            notices: Notices::new(ingest.node(), is_site),
            delivery: Delivery::new(settings, ingest.node(), time),
            ingest,
            rounds: Rounds::new(clock.now),
            stats: Stats::new(counters, clock.now),
            site: Site::default(),
        }
    }

    /// Returns the Produce queues, for the tasks that send their requests.
    pub fn ingest(&mut self) -> &mut Ingest {
        &mut self.ingest
    }

    pub fn delivery(&mut self) -> &mut Delivery {
        &mut self.delivery
    }

    pub fn notices(&mut self) -> &mut Notices {
        &mut self.notices
    }

    pub fn counters(&self) -> &Counters {
        self.stats.counters()
    }

    /// Completes the work that recent events have made possible.
    pub fn run_pending(&mut self, clock: Clock) {
        self.clock = clock;
        self.follow_outage();
        if !self.wills.is_empty() {
            self.publish_wills(clock);
            self.tick_by(self.wills.deadline().map(|_| clock.now + Duration::from_secs(1)));
        }
        self.advance_sync();
        let claims_due = self.advance_claims();
        self.tick_by(claims_due);
        self.release_held_back();
        let (delivery, mut outputs) = self.outputs();
        delivery.run_pending(&mut outputs);
        self.run_safekeeping();
        self.collect_unwritten();
        self.tick_by(self.maintenance_deadline());
        let (counters, counts) = (self.stats.counters(), self.delivery.counts());
        for (counter, value) in [
            (&counters.sessions, self.sessions.persistent_count() as u64),
            (&counters.queued_bytes, self.ingest.queued_bytes() as u64),
            (&counters.subscribers, self.delivery.subscribers_count() as u64),
            (&counters.retained, self.delivery.retained().len() as u64),
            (&counters.delivered, counts.delivered),
            (&counters.dropped, counts.dropped),
            (&counters.too_large, counts.too_large),
            (&counters.withheld, counts.withheld),
            (&counters.overtaken, counts.missed),
        ] {
            counter.store(value, Relaxed);
        }
        if let count @ 1.. = self.ingest.take_transferred_count() {
            counters.diverted[Diverted::Unusable as usize].fetch_add(count, Relaxed);
        }
    }

    fn internal_partition(&self, topic: Internal) -> PartitionHandle {
        self.topics.internal_partition(topic, &self.ingest)
    }

    /// The protocol version in which to respond on a connection.
    fn version(&self, key: Key) -> Version {
        self.connections.get(key).and_then(|it| it.version()).unwrap_or_default()
    }

    fn outputs(&mut self) -> (&mut Delivery, Outputs<'_>) {
        let (connections, access) = (&mut self.connections, self.auth.access());
        (&mut self.delivery, Outputs { connections, access, clock: self.site.clock(self.clock) })
    }

    /// Handles any packet other than PUBLISH.
    pub(super) fn packet(
        &mut self,
        key: Key,
        version: Option<Version>,
        first: u8,
        body: &[u8],
        packet: &[u8],
    ) -> Result<Step, MqttError> {
        let packet =
            decode(version, first, body, packet).map_err(|(response_version, rejection)| {
                if let Some(connection) = self.connections.get_mut(key) {
                    connection.assume_version(response_version);
                }
                rejection
            })?;
        match packet {
            Packet::Connect(connect) => return self.connect(key, *connect),
            Packet::Auth(auth) => return self.handle_auth(key, &auth),
            Packet::PubRel { packet_identifier } => self.release(key, packet_identifier),
            Packet::Acknowledgement(what) => self.acknowledged(key, what),
            Packet::PingReq => pingresp(self.output(key)),
            Packet::Subscribe { packet_identifier, filters } => {
                return Ok(self.subscribe(key, packet_identifier, &filters));
            }
            Packet::Unsubscribe { packet_identifier, filters } => {
                self.unsubscribe(key, packet_identifier, &filters);
            }
            Packet::Disconnect { with_will, session_expiry } => {
                self.disconnected(key, with_will, session_expiry)?;
            }
        }
        Ok(Step::Handled)
    }

    /// Returns a connection's output buffer, and counts one packet as sent.
    pub fn output(&mut self, key: Key) -> &mut Vec<u8> {
        self.stats.traffic().packets_sent += 1;
        let connection = self.connections.mark_dirty(key);
        connection.expect("the connection has just sent a packet").socket_mut().output()
    }

    /// Ends a connection because of an error, and sends the reason code if the protocol version
    /// allows it.
    pub fn reject(&mut self, key: Key, rejection: MqttError, now: Instant) {
        let Some(connection) = self.connections.get(key) else { return };
        if let Some(source) = connection.source() {
            self.sources.fail(source, rejection.why.into());
            return self.end(key, now);
        }
        let (version, client) = (connection.version(), connection.claimed_client_id().clone());
        let new = connection.is_new() || connection.is_connecting();
        let host = connection.peer().host();
        let why = rejection.why;
        match client.is_empty() {
            true => {
                log::info!("mqtt: a client without an identifier from {host} is refused: {why}")
            }
            false => log::info!("mqtt: client {client:?} from {host} is refused: {why}"),
        }
        self.stats.counters().refused.fetch_add(1, Relaxed);
        match version {
            Some(version) if new && rejection.reason != 0 => {
                packet::connack(version, Err(rejection.reason), self.output(key));
            }
            Some(version) if !new => disconnect(version, rejection.reason, self.output(key)),
            _ => {}
        }
        self.end_because(key, Cause::Ended(rejection), now);
    }

    /// Handles a PUBREL by forgetting its packet identifier, durably if the session is persistent.
    fn release(&mut self, key: Key, packet_identifier: u16) {
        let session_key = self.connections.get(key).and_then(|connection| connection.session());
        let Some(session) = session_key.and_then(|key| self.sessions.get_mut(key)) else { return };
        let exchange = session.open.remove(&packet_identifier);
        let known = exchange.is_some();
        // The PUBREC may have come from another gateway, which has then stored a resend.
        let doubtful = exchange.filter(|it| it.is_restored || it.pending > 0);
        self.site.abandon(session.id, doubtful.into_iter().map(|it| it.sequence));
        if known && session.is_persistent() {
            let version = session.next_version();
            session.releases.push_back((version, Release::Pubcomp(packet_identifier)));
            match self.connections.get(key).is_some_and(|it| it.acks().pacing.is_held_back()) {
                true => self.sessions.mark_dirty(session_key),
                false => self.sessions.mark_outdated(session_key),
            }
            return;
        }
        let is_it = |release: &Release| *release == Release::Pubcomp(packet_identifier);
        if session.releases.iter().any(|(_, release)| is_it(release)) {
            return;
        }
        let is_unknown = !known && self.version(key) == Version::V5;
        let reason = if is_unknown { reason::PACKET_IDENTIFIER_NOT_FOUND } else { reason::SUCCESS };
        self.complete(key, packet_identifier, reason);
    }

    fn collect_unwritten(&mut self) {
        while let Some(key) = self.delivery.next_unwritten() {
            self.sessions.mark_dirty(Some(key));
        }
    }

    /// Schedules a session's record to be written with all its pages.
    fn rewrite_session(&mut self, key: Key) {
        self.subscriber_of(Some(key)).into_iter().for_each(|it| self.delivery.rewrite_pages(it));
        self.sessions.mark_dirty(Some(key));
    }

    /// Whether [`Hub::flush_records`] has anything to write.
    pub fn has_unwritten(&self) -> bool {
        self.sessions.has_dirty() && !self.is_unwritable(Internal::Sessions)
            || self.notices.has_unwritten() && self.writes_notices()
    }

    fn writes_notices(&self) -> bool {
        !self.is_unwritable(Internal::Notices) && self.cut().is_none()
    }

    /// Whether all of this gateway's notices are durable.
    pub fn are_notices_stored(&self) -> bool {
        let partition = self.internal_partition(Internal::Notices);
        self.cut().is_none() && !self.notices.has_unwritten() && !self.ingest.has_pending(partition)
    }

    /// Produces the records of the sessions and notices that have changed. Call it before a request
    /// is sent, so that many changes share one record. During an outage they all do.
    pub fn flush_records(&mut self, clock: Clock) {
        self.clock = clock;
        self.collect_unwritten();
        let is_writable = !self.is_unwritable(Internal::Sessions);
        for key in if is_writable { self.sessions.take_dirty() } else { Vec::new() } {
            let Some(session) = self.sessions.get_mut(key) else { continue };
            if session
                .subscriber
                .is_some_and(|it| self.delivery.commands().journal().has_unwritten_answer(it))
            {
                self.sessions.defer(key);
                continue;
            }
            (session.dirty, session.written) = (false, session.next_version());
            (session.acknowledged, session.record_before) = (0, None);
            let is_awaited =
                std::mem::take(&mut session.is_awaited) && session.connection.is_some();
            let (version, subscriber) = (session.written, session.subscriber);
            let (client_id, epoch) = (session.client_id.clone(), session.epoch);
            let record = self.sessions.get(key).map(|session| self.session_record(session));
            let token = AckToken::Session { session: key, version };
            self.push_record(&client_id, record.as_ref(), epoch, &[], token, clock);
            if is_awaited {
                self.ingest.hurry(&client_id);
            }
            let Some(subscriber) = subscriber else { continue };
            self.delivery.record_written(subscriber, version);
            if self.delivery.is_ahead_of_log(subscriber) {
                self.record_soon(key, clock.now);
            }
        }
        if !self.writes_notices() {
            return;
        }
        for (key, value) in self.notices.take_unwritten() {
            let partition = self.internal_partition(Internal::Notices);
            let retained = self.internal_partition(Internal::Retained);
            let (key, value) = (key.as_bytes(), value.as_deref());
            let record = Record { timestamp: clock.wall_ms, key, value, headers: &[] };
            self.ingest.expedite(partition);
            // A retained message without an entry must be stored before a new filter is
            // acknowledged, or that subscription would get neither.
            let token = AckToken::Untracked;
            match self.notices.is_site() && self.ingest.has_pending(retained) {
                true => {
                    self.ingest.push_after(retained, false, partition, &record, token, clock.now)
                }
                false => self.ingest.push(partition, &record, token, clock.now),
            }
        }
        if self.notices.take_awaited() {
            self.ingest.hurry(&"".into());
        }
    }

    /// Builds the record of a session's current state.
    fn session_record(&self, session: &Session) -> SessionRecord {
        let log = self.internal_partition(Internal::Log);
        let end = |partition: PartitionHandle| {
            let (topic, index) = self.ingest.stored_in(partition);
            let read = if partition == log { self.delivery.log_durable() } else { 0 };
            // On a site, an entry can be read before the response to its own request arrives.
            let is_answered = !self.ingest.has_pending(partition);
            (topic, index, self.ingest.end(partition).max(if is_answered { read } else { 0 }))
        };
        let subscriber = session.subscriber.filter(|_| session.is_persistent());
        let (may_be_cut, clock) =
            (self.site.may_be_cut(self.clock.now), self.site.clock(self.clock));
        let subscriber = subscriber.and_then(|key| {
            let mut record = Box::new(self.delivery.record(key)?);
            record.exclusions = self.delivery.stored_exclusions(key, may_be_cut, clock);
            Some(record)
        });
        let partitions = session.positions.iter().map(|it| it.partition);
        let partitions = partitions.filter(|partition| *partition != log && self.cut().is_none());
        let ids = partitions.map(|it| (self.ingest.name(it).0.into(), self.ingest.topic_id(it).0));
        let topic_ids = Vec::from_iter(SmallMap::from_iter(ids));
        let seen_ms = if may_be_cut { self.seen_ms(session) } else { 0 };
        SessionRecord { subscriber, topic_ids, seen_ms, ..session.record(end) }
    }
}
