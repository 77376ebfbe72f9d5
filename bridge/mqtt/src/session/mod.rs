//! Sessions: the state of a client that outlives its connection, and how it is stored.
//!
//! A QoS 2 publish must be stored exactly once, whenever a crash happens. The record and the state
//! of its packet identifier are in different partitions, which cannot be written atomically. So the
//! record carries its own identity (header `mqtt.exchange`: session, sequence, packet identifier),
//! and the session's record in `__mqtt_sessions-N` holds the offsets from which to search for such
//! records:
//!
//! ```text
//! event                                 durable before the response           response
//! first QoS 2 publish to a partition    session with the partition's position (continues)
//! QoS 2 publish                         the record, with its identity         PUBREC
//! PUBREL                                session without the identifier        PUBCOMP
//! end of the connection                 session without positions, later      none
//! will that is due                      session with the partition's position (continues)
//! will                                  the record, with its identity         none
//! startup                               partitions are read from the positions: a record that is
//!                                       not older than the session's is an open identifier
//! ```
//!
//! The publish may also have an entry in the delivery log, with the same identity. If recovery
//! finds only one of the two, the other is written when the client repeats the publish.
//!
//! A position is the partition's acknowledged end offset at the time the session's record was
//! written, so every unacknowledged record lies above it. Each session record carries new
//! positions, so recovery reads only what arrived since the last PUBREL of each session that was
//! connected at the crash. A clean session without expiry ends with the gateway and needs none of
//! this. A topic that was recreated since the record was written is read from its start.
//!
//! Recovery reads from the partition's leader, which may be another gateway. A request that was in
//! flight when this gateway was killed must not arrive later: its record would be in the log
//! without an open identifier, and the device's retry would be stored again. Three things prevent
//! that: the connection is reset when the process ends, so its kernel sends nothing more; no more
//! requests are in flight than a leader reads ahead; and a frozen leader has lost its leadership
//! when it resumes. One case remains: a leader so short of request memory that it leaves the last
//! requests unread while this gateway dies, restarts and recovers. These records are stored twice.
//! Closing that gap would require the leader to reject requests from a gateway's previous run once
//! the new run has queried it.
//!
//! Each gateway of a site has its own session topic, which only that gateway writes and trims. A
//! session lives where its client last connected, and moves when the client connects to another
//! gateway: see [`super::hub::takeover`]. The topic is replicated like any other, so a gateway that
//! was wiped gets its sessions back.

mod checks;
mod copies;
mod record;
mod remote;
mod store;
mod wills;

pub(crate) use checks::Checks;
pub(crate) use copies::{Entry, Role, Seen};
pub(crate) use record::{
    CHOSEN_HEADER, IDLE_HEADER, PageRecord, SessionRecord, WillRecord, has_subscription,
};
pub(crate) use remote::{RemoteSessions, SILENCED_WITHIN, ToRead};
pub(crate) use store::SessionStore;
pub(crate) use wills::{DueWill, Wills};

use super::connection::access::Owner;
use crate::ingest::{Part, PartitionHandle};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::{Duration, Instant};
use weir_packet::lazy_box::LazyBox;
use weir_packet::slab::Key;
use weir_packet::{Version, Will};
use weir_protocol::types::NodeId;

/// Returns the topic of a gateway's sessions. The key is the client identifier, and the value is a
/// [`SessionRecord`].
pub(crate) fn topic(node: NodeId) -> String {
    format!("{TOPIC_PREFIX}{}", node.0)
}

/// Reverses [`topic`].
pub(crate) fn node_of(topic: &str) -> Option<NodeId> {
    topic.strip_prefix(TOPIC_PREFIX)?.parse().ok().map(NodeId)
}

const TOPIC_PREFIX: &str = weir_protocol::local::SESSIONS_PREFIX;

/// The packet identifier of a will, which has none, among a session's open publishes.
pub(crate) const WILL: u16 = 0;

#[derive(Debug, Default)]
pub(crate) struct Session {
    pub client_id: Rc<str>,
    /// The only user that may resume it. With `None`, any client may.
    pub owner: Option<Owner>,
    /// The client's last address, for ACLs on its will. It is not stored.
    pub address: Option<std::net::IpAddr>,
    /// Distinguishes this session from earlier ones of the same client.
    pub id: u64,
    /// Sequence of the next QoS 2 publish.
    pub next: u64,
    /// Packet identifiers of QoS 2 publishes that were not released.
    pub open: LazyBox<BTreeMap<u16, Exchange>>,
    /// Partitions to search for its publishes after a crash.
    pub positions: LazyBox<Vec<Position>>,
    pub connection: Option<Key>,
    /// Session expiry interval, in seconds.
    pub expiry: u32,
    /// Whether the client has asked for exactly `mqtt.session_expiry_max`, and not for more.
    pub has_chosen_max: bool,
    /// Time at which its last connection ended.
    pub ended: Option<Instant>,
    /// It has, or is going to have, a record.
    pub stored: bool,
    /// Whether it is on the list of sessions to write.
    pub dirty: bool,
    /// Whether its client waits for the next record.
    pub is_awaited: bool,
    /// The version of the record that was written last, and the last that is durable.
    pub written: u32,
    pub durable: u32,
    /// Packets to send to its client, each once a version of the record is durable.
    pub releases: LazyBox<VecDeque<(u32, Release)>>,
    /// Its subscriber in [`super::delivery::Delivery`].
    pub subscriber: Option<Key>,
    /// Number of messages acknowledged since the last record, and the deadline for the next record.
    pub acknowledged: u32,
    pub record_before: Option<Instant>,
    /// A version that the trimming of the topic waits for.
    pub trim: Option<u32>,
    pub will: Option<Box<SessionWill>>,
    /// The record version that must be durable before the CONNACK, since it has the connection's
    /// will.
    pub admits: u32,
    /// Whether it is included in the count of persistent sessions.
    pub counted: bool,
    /// Increases whenever the session moves to another gateway.
    pub epoch: u32,
    /// The gateway that has claimed it.
    pub moves_to: Option<NodeId>,
    /// When its client was last heard, by the site's clock; 0 if unknown. If two gateways have
    /// served the session during a cut, the later one keeps it.
    pub seen_ms: i64,
}

/// A packet that may be sent only after the session's record is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Release {
    /// The PUBCOMP of a packet identifier.
    Pubcomp(u16),
    /// The PUBREL for a message that the client has received.
    Pubrel(u16),
}

/// The will of a session's client. It is stored in the session's record before the CONNACK, even
/// for a clean session, and stays there until it is published or withdrawn. So a gateway that is
/// killed publishes it after its next start (MQTT 3.1.1, 3.1.2.5).
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct SessionWill {
    pub will: Will,
    pub state: WillState,
    /// The part that is left to publish after a restart.
    pub missing: Option<Missing>,
}

/// | state | event | then |
/// |---|---|---|
/// | held | DISCONNECT that takes the will back | none |
/// | held | the connection ends otherwise | due, after its delay |
/// | due | the client comes back to its session | none, or the next connection's |
/// | due | its time has come, or the session ends | sent: up to five records |
/// | sent | durable | none |
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WillState {
    Held,
    Due(Instant),
    /// Records that are not durable yet.
    Sent(u16),
}

/// A QoS 2 publish that was not released yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Exchange {
    pub sequence: u64,
    /// Its records that are not durable yet.
    pub pending: u16,
    /// The part that is written when the client repeats the publish.
    pub missing: Option<Missing>,
    /// It comes from storage, or during a cut from an earlier connection. After a restore or a cut
    /// the client may be past it.
    pub is_restored: bool,
    /// The rounds of safekeeping that have seen it. The second one writes it to its session.
    pub rounds: u8,
    /// The connection that awaits the PUBREC, and the sequence number of that acknowledgement.
    pub waiting: Option<(Key, u32)>,
}

impl Exchange {
    /// Creates an exchange whose record is in flight.
    pub fn new(sequence: u64, missing: Option<Missing>) -> Exchange {
        Exchange { sequence, pending: 1, missing, is_restored: false, rounds: 0, waiting: None }
    }

    /// Notes that one part is durable. A session's positions may pass it from now on, so its record
    /// must say that only the other part is to be searched for.
    pub fn note_stored(&mut self, part: Part) {
        self.missing = match part {
            Part::Record => Some(Missing::Entry),
            Part::Entry => self.missing.or(Some(Missing::Record)),
            Part::RetainedCopy => self.missing,
        };
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Position {
    pub partition: PartitionHandle,
    /// The first record version that includes this position.
    pub version: u32,
    /// On a site, when a publish first found it durable. Only a session's first position has this.
    pub used_since: Option<Instant>,
}

/// The part of a QoS 2 publish or will that is not stored, although the other one is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Missing {
    /// Its record in the topic of its rule.
    Record,
    /// Its entry in the delivery log, which it may not have needed.
    Entry,
}

/// An unreleased publish that was found after a session's positions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct UnreleasedPublish {
    pub packet_identifier: u16,
    pub sequence: u64,
    pub missing: Option<Missing>,
}

impl Session {
    pub fn new(client_id: Rc<str>, id: u64) -> Session {
        Session { client_id, id, ..Session::default() }
    }

    /// Restores a session from its record. `found` are the unreleased publishes that were found in
    /// the partitions.
    pub fn restored(
        client_id: Rc<str>,
        record: &SessionRecord,
        found: &[UnreleasedPublish],
        now: Instant,
    ) -> Session {
        let known = record.open.iter().filter_map(|&(packet_identifier, sequence, is_durable)| {
            let partial = record.partial.iter().find(|(other, _)| *other == packet_identifier);
            let missing = partial.map(|(_, missing)| *missing);
            (is_durable || missing.is_some()).then_some(UnreleasedPublish {
                packet_identifier,
                sequence,
                missing,
            })
        });
        let (mut open, mut sent) = (LazyBox::<BTreeMap<_, _>>::default(), None);
        for publish in known.chain(found.iter().copied()) {
            if publish.packet_identifier == WILL {
                sent = Some(publish.missing);
            } else {
                let exchange = Exchange::new(publish.sequence, publish.missing);
                let exchange = Exchange { pending: 0, is_restored: true, ..exchange };
                open.insert(publish.packet_identifier, exchange);
            }
        }
        let will = record.will.as_ref().filter(|_| sent != Some(None)).map(|stored| {
            let version = if stored.v5 { Version::V5 } else { Version::V4 };
            let (packet, missing) = (stored.packet.clone().into(), sent.flatten());
            let delay = if missing.is_some() { 0 } else { stored.delay.min(record.expiry) };
            let state = WillState::Due(now + Duration::from_secs(delay.into()));
            let will = Will { version, packet, delay: stored.delay };
            Box::new(SessionWill { will, state, missing })
        });
        let after = found.iter().map(|found| found.sequence + 1).max().unwrap_or(0);
        Session {
            owner: record.owner.clone(),
            open,
            next: record.next.max(after),
            expiry: record.expiry,
            has_chosen_max: record.has_chosen_max,
            ended: Some(now),
            stored: true,
            seen_ms: record.seen_ms,
            will,
            ..Session::new(client_id, record.id)
        }
    }

    /// The version that the next record is going to have.
    pub fn next_version(&self) -> u32 {
        self.written.wrapping_add(1)
    }

    /// Whether a version of the record is durable.
    pub fn is_durable(&self, version: u32) -> bool {
        (self.durable.wrapping_sub(version) as i32) >= 0
    }

    /// Whether the session is persistent, so that its QoS 2 publishes are remembered across a
    /// crash.
    pub fn is_persistent(&self) -> bool {
        self.stored && self.expiry > 0
    }

    /// Notes that its will, or the `missing` part of it, is being produced. Returns the identity by
    /// which a restart finds it in the log.
    pub fn publishes_will(&mut self, missing: Option<Missing>) -> String {
        let sequence = self.next;
        self.next += 1;
        self.open.insert(WILL, Exchange::new(sequence, missing));
        exchange(self.id, sequence, WILL)
    }

    /// Whether it has no open exchange, pending packet or will.
    pub fn holds_nothing(&self) -> bool {
        self.open.is_empty() && self.releases.is_empty() && self.will.is_none()
    }

    pub fn all_durable(&self) -> bool {
        self.open.values().all(|exchange| exchange.pending == 0)
    }

    /// Builds the session's record. `end` returns a partition's topic, index and end offset.
    pub fn record<'a>(
        &self,
        end: impl Fn(PartitionHandle) -> (&'a str, i32, i64),
    ) -> SessionRecord {
        let mut open: Vec<_> =
            self.open.iter().map(|(id, it)| (*id, it.sequence, it.pending == 0)).collect();
        let mut partial: Vec<_> =
            self.open.iter().filter_map(|(id, it)| Some((*id, it.missing?))).collect();
        if let Some(missing) = self.will.as_ref().and_then(|will| will.missing)
            && !self.open.contains_key(&WILL)
        {
            open.push((WILL, 0, true));
            partial.push((WILL, missing));
        }
        let ends = self.positions.iter().map(|position| end(position.partition));
        SessionRecord {
            id: self.id,
            expiry: self.expiry,
            has_chosen_max: self.has_chosen_max,
            owner: self.owner.clone(),
            next: self.next,
            open,
            partial,
            positions: ends.map(|(topic, index, offset)| (topic.into(), index, offset)).collect(),
            will: self.will.as_ref().map(|one| WillRecord {
                packet: one.will.packet.to_vec(),
                v5: one.will.version == Version::V5,
                delay: one.will.delay,
            }),
            ..SessionRecord::default()
        }
    }
}

/// The value of [`headers::EXCHANGE`].
pub(crate) fn exchange(id: u64, sequence: u64, packet_identifier: u16) -> String {
    format!("{id:016x}.{sequence}.{packet_identifier}")
}

/// Parses the value of [`headers::EXCHANGE`] into session id, sequence and packet identifier.
pub(crate) fn parse_exchange(value: &[u8]) -> Option<(u64, u64, u16)> {
    let mut parts = std::str::from_utf8(value).ok()?.split('.');
    let id = u64::from_str_radix(parts.next()?, 16).ok()?;
    let sequence = parts.next()?.parse().ok()?;
    let packet_identifier = parts.next()?.parse().ok()?;
    parts.next().is_none().then_some((id, sequence, packet_identifier))
}
