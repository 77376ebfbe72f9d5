//! A session: the state of a client that outlives its connection, and how that is stored.
//!
//! A QoS 2 publish must be stored once, whatever is killed when. A record and the memory of its
//! packet identifier lie in different partitions, and nothing writes two partitions at once; so the
//! record itself carries its identity (header `mqtt.exchange`: session, sequence, packet
//! identifier), and the session's record in `__mqtt_sessions-N` says from which offsets on
//! such records have to be looked for:
//!
//! ```text
//! event                                 durable before it is answered         answer
//! first QoS 2 publish to a partition    session with the partition's position (goes on)
//! QoS 2 publish                         the record, with its identity         PUBREC
//! PUBREL                                session without the identifier        PUBCOMP
//! end of the connection                 session without positions, later      none
//! will that is due                      session with the partition's position (goes on)
//! will                                  the record, with its identity         none
//! start of the gateway                  positions are read on to the end: what is there and is
//!                                       not older than the session's record is an open identifier
//! ```
//!
//! A position is the partition's end as acknowledged when the session's record was made; everything
//! that was not acknowledged then lies above. Each session's record carries new ones, so the start
//! reads what came since the last PUBREL of each session that was connected at the cut. A session
//! of one connection (clean, no expiry) ends with the gateway and needs none of this.
//!
//! The start looks at what the leader of a partition has, and that may be another gateway. What
//! was on its way there when this one was killed must not arrive later: the record would be in the
//! log, its identifier not open, and the publish that the device repeats be stored again. So the
//! connection is reset by the end of the process, and its kernel sends nothing more; no more
//! requests are under way than a leader reads at once; and a leader that was frozen leads nothing
//! when it goes on. What remains is a leader that has so little memory for requests that it leaves
//! the last ones unread while this gateway dies, starts and looks: what it reads then is stored
//! twice. To close that, it would have to refuse what an earlier life of a gateway has sent, once
//! it was asked by the next.
//!
//! Each gateway of a site has a topic of its own for them, and only that one writes and trims it. A
//! session is where its client connected last; when that goes to another gateway, the session moves
//! there: see [`super::hub::takeover`]. The topic is replicated like any other: a gateway that was
//! wiped finds it again.

use super::connection::access::Owner;
use super::delivery::SubscriberRecord;
use super::delivery::filters::Options;
use super::packet::{Version, Will};
use crate::ingest::PartitionHandle;
use crate::mqtt::packet::is_sys;
use crate::rare::Rare;
use crate::slab::Key;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::{Duration, Instant};
use weir_core::types::NodeId;

/// Where a gateway's sessions are kept: key is the client identifier, value a [`SessionRecord`].
pub(crate) fn topic(node: NodeId) -> String {
    format!("{TOPIC_PREFIX}{}", node.0)
}

pub(crate) const TOPIC_PREFIX: &str = "__mqtt_sessions-";

/// The packet identifier of a will, which has none, among a session's open publishes.
pub(crate) const WILL: u16 = 0;

/// The first byte of a session's record. A gateway that is older than the record leaves it alone.
const FORMAT: u8 = 1;

/// The same, with a [`WillRecord`] behind it.
const FORMAT_WITH_WILL: u8 = 2;

/// The same, with an optional [`WillRecord`] and a [`SubscriberRecord`] behind it.
const FORMAT_WITH_SUBSCRIPTIONS: u8 = 3;

/// An [`Owner`], and behind it a record of one of the formats above. Sessions of clients that do
/// not log in have none, so that older gateways read them.
const FORMAT_WITH_OWNER: u8 = 4;

/// As [`FORMAT_WITH_SUBSCRIPTIONS`], and behind it the retained messages that the subscriber is
/// still to be sent.
const FORMAT_WITH_OWED: u8 = 5;

#[derive(Debug)]
pub(crate) struct Session {
    pub client_id: Rc<str>,
    /// Nobody else may have it. `None`: it goes to the first who comes.
    pub owner: Option<Owner>,
    /// The client's last address, for ACLs on its will. It is not stored.
    pub address: Option<std::net::IpAddr>,
    /// Tells this session from earlier ones of the same client.
    pub id: u64,
    /// Sequence of the next QoS 2 publish.
    pub next: u64,
    /// Packet identifiers of QoS 2 publishes that were not released.
    pub open: Rare<BTreeMap<u16, Exchange>>,
    /// Partitions to look at after a cut.
    pub positions: Rare<Vec<Position>>,
    pub connection: Option<Key>,
    /// Seconds for which it outlives its connection.
    pub expiry: u32,
    /// Since when it has none.
    pub ended: Option<Instant>,
    /// It has, or is going to have, a record.
    pub stored: bool,
    /// On the list of those that have to be written.
    pub dirty: bool,
    /// The version of the record that was written last, and the last that is durable.
    pub written: u32,
    pub durable: u32,
    /// What its client gets when a version of the record is durable.
    pub releases: Rare<VecDeque<(u32, Release)>>,
    /// What it is subscribed to, in [`super::delivery::Delivery`].
    pub subscriber: Option<Key>,
    /// Messages that its client has acknowledged since the last record, and when that is written at
    /// the latest.
    pub acknowledged: u32,
    pub record_before: Option<Instant>,
    /// A version that the trimming of the topic waits for.
    pub trim: Option<u32>,
    pub will: Option<Box<SessionWill>>,
    /// The version of its record that lets its connection in: it has the connection's will.
    pub admits: u32,
    /// Among the sessions that outlive their connection.
    pub counted: bool,
    /// How often it has moved from gateway to gateway.
    pub epoch: u32,
    /// The gateway that has claimed it.
    pub moves_to: Option<NodeId>,
    /// Where the gateway that had it, and is away, has left a record of it.
    pub left_in: Option<PartitionHandle>,
}

/// Something for a client that its session has to know of first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Release {
    /// The PUBCOMP of a packet identifier.
    Pubcomp(u16),
    Packet(Box<[u8]>),
    /// A message with QoS 2.
    Publish(Box<[u8]>),
    /// And then what is retained for these filters.
    Suback {
        packet: Box<[u8]>,
        retained: Vec<(Box<str>, Options)>,
    },
}

/// The will of a session's client. It stands in the session's record before the client is let in,
/// also where nothing else of the session is kept, and until it is in the log or taken back: a
/// gateway that is killed publishes it after its next start (MQTT 3.1.1, 3.1.2.5).
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct SessionWill {
    pub will: Will,
    pub state: WillState,
}

/// | state | event | then |
/// |---|---|---|
/// | held | DISCONNECT that takes the will back | none |
/// | held | the connection ends otherwise | due, after its delay |
/// | due | the client comes back to its session | none, or the next connection's |
/// | due | its time has come, or the session ends | sent: one record, or two |
/// | sent | durable | none |
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WillState {
    Held,
    Due(Instant),
    /// Records that are not durable yet.
    Sent(u8),
}

/// A QoS 2 publish that was not released yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Exchange {
    pub sequence: u64,
    pub durable: bool,
    /// It was read from storage, which is older than the client's state after a restore.
    pub is_restored: bool,
    /// The connection that gets the PUBREC, and the number among its answers.
    pub waiting: Option<(Key, u32)>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Position {
    pub place: PartitionHandle,
    /// The version of the record that has it first.
    pub version: u32,
}

/// A session as it is stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SessionRecord {
    pub id: u64,
    pub expiry: u32,
    pub next: u64,
    /// Packet identifier, sequence, and whether the publish was durable.
    pub open: Vec<(u16, u64, bool)>,
    /// Topic, partition and offset.
    pub positions: Vec<(String, i32, i64)>,
    #[serde(skip)]
    pub owner: Option<Owner>,
    #[serde(skip)]
    pub will: Option<WillRecord>,
    #[serde(skip)]
    pub subscriber: Option<SubscriberRecord>,
}

/// A will as it is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WillRecord {
    /// The PUBLISH that it is going to be, and whether that is MQTT 5's.
    pub packet: Vec<u8>,
    pub v5: bool,
    /// Seconds.
    pub delay: u32,
}

impl SessionRecord {
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        if let Some(owner) = &self.owner {
            bytes.push(FORMAT_WITH_OWNER);
            bytes.extend(postcard::to_allocvec(owner).expect("an owner has a size"));
        }
        bytes.push(match (&self.subscriber, &self.will) {
            (Some(subscriber), _) if !subscriber.owed.is_empty() => FORMAT_WITH_OWED,
            (Some(_), _) => FORMAT_WITH_SUBSCRIPTIONS,
            (None, Some(_)) => FORMAT_WITH_WILL,
            (None, None) => FORMAT,
        });
        bytes.extend(postcard::to_allocvec(self).expect("a session's record has a size"));
        if let Some(subscriber) = &self.subscriber {
            let more = postcard::to_allocvec(&(&self.will, subscriber));
            bytes.extend(more.expect("a subscriber's record has a size"));
            if !subscriber.owed.is_empty() {
                let owed = postcard::to_allocvec(&subscriber.owed);
                bytes.extend(owed.expect("a list of filters has a size"));
            }
        } else if let Some(will) = &self.will {
            bytes.extend(postcard::to_allocvec(will).expect("a will has a size"));
        }
        bytes
    }

    /// `None`: bytes that are no session of this format.
    pub fn decode(bytes: &[u8]) -> Option<SessionRecord> {
        let (owner, bytes) = SessionRecord::split_owner(bytes)?;
        Some(SessionRecord { owner, ..SessionRecord::decode_rest(bytes)? })
    }

    /// Who a stored session belongs to, and the rest of its record.
    pub fn split_owner(bytes: &[u8]) -> Option<(Option<Owner>, &[u8])> {
        let Some((&FORMAT_WITH_OWNER, rest)) = bytes.split_first() else {
            return Some((None, bytes));
        };
        let (owner, rest) = postcard::take_from_bytes(rest).ok()?;
        Some((Some(owner), rest))
    }

    fn decode_rest(bytes: &[u8]) -> Option<SessionRecord> {
        match bytes.split_first() {
            Some((&FORMAT, bytes)) => postcard::from_bytes(bytes).ok(),
            Some((&FORMAT_WITH_WILL, bytes)) => {
                let (record, rest) = postcard::take_from_bytes::<SessionRecord>(bytes).ok()?;
                let will = Some(postcard::from_bytes(rest).ok()?);
                Some(SessionRecord { will, ..record })
            }
            Some((&FORMAT_WITH_SUBSCRIPTIONS, bytes)) => {
                let (record, rest) = postcard::take_from_bytes::<SessionRecord>(bytes).ok()?;
                let (will, subscriber) = postcard::from_bytes(rest).ok()?;
                Some(SessionRecord { will, subscriber: Some(subscriber), ..record })
            }
            Some((&FORMAT_WITH_OWED, bytes)) => {
                let (record, rest) = postcard::take_from_bytes::<SessionRecord>(bytes).ok()?;
                let (subscribed, rest) = postcard::take_from_bytes(rest).ok()?;
                let (will, mut subscriber): (_, SubscriberRecord) = subscribed;
                subscriber.owed = postcard::from_bytes(rest).ok()?;
                Some(SessionRecord { will, subscriber: Some(subscriber), ..record })
            }
            _ => None,
        }
    }

    /// Whether there is nothing to do for it until its client comes back.
    pub fn can_sleep(&self) -> bool {
        let is_empty = self.open.is_empty() && self.positions.is_empty() && self.will.is_none();
        is_empty && self.expiry > 0
    }

    /// Whether a publish that is found after a position still waits for its PUBREL.
    pub fn is_open(&self, packet_identifier: u16, sequence: u64) -> bool {
        sequence >= self.next || self.open.contains(&(packet_identifier, sequence, false))
    }
}

impl Session {
    pub fn new(client_id: Rc<str>, id: u64) -> Session {
        Session {
            client_id,
            owner: None,
            address: None,
            id,
            next: 0,
            open: Rare::default(),
            positions: Rare::default(),
            connection: None,
            expiry: 0,
            ended: None,
            stored: false,
            dirty: false,
            written: 0,
            durable: 0,
            releases: Rare::default(),
            subscriber: None,
            acknowledged: 0,
            record_before: None,
            trim: None,
            will: None,
            admits: 0,
            counted: false,
            epoch: 0,
            moves_to: None,
            left_in: None,
        }
    }

    /// As its record says, after the partitions were looked at: `found` are the open publishes
    /// there.
    pub fn restored(
        client_id: Rc<str>,
        record: &SessionRecord,
        found: &[(u16, u64)],
        now: Instant,
    ) -> Session {
        let durable = record.open.iter().filter(|(_, _, durable)| *durable);
        let known = durable.map(|(identifier, sequence, _)| (*identifier, *sequence));
        let is_sent = found.iter().any(|(identifier, _)| *identifier == WILL);
        let open: BTreeMap<u16, Exchange> = known
            .chain(found.iter().copied())
            .filter(|(identifier, _)| *identifier != WILL)
            .map(|(id, sequence)| {
                (id, Exchange { sequence, durable: true, is_restored: true, waiting: None })
            })
            .collect();
        let will = record.will.as_ref().filter(|_| !is_sent).map(|stored| {
            let version = if stored.v5 { Version::V5 } else { Version::V4 };
            let packet = stored.packet.clone().into();
            let after = Duration::from_secs(stored.delay.min(record.expiry).into());
            let will = Will { version, packet, delay: stored.delay };
            Box::new(SessionWill { will, state: WillState::Due(now + after) })
        });
        let after = found.iter().map(|(_, sequence)| sequence + 1).max().unwrap_or(0);
        Session {
            owner: record.owner.clone(),
            open: open.into(),
            next: record.next.max(after),
            expiry: record.expiry,
            ended: Some(now),
            stored: true,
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

    /// Whether it outlives its connection, so that QoS 2 publishes are remembered over a cut.
    pub fn lasts(&self) -> bool {
        self.stored && self.expiry > 0
    }

    /// Its will goes to the log; returns what tells a start that it is there.
    pub fn publishes_will(&mut self) -> String {
        let sequence = self.next;
        self.next += 1;
        let pending = Exchange { sequence, durable: false, is_restored: false, waiting: None };
        self.open.insert(WILL, pending);
        exchange(self.id, sequence, WILL)
    }

    /// Whether nothing is lost with it.
    pub fn holds_nothing(&self) -> bool {
        self.open.is_empty() && self.releases.is_empty() && self.will.is_none()
    }

    /// Filters whose retained messages follow a SUBACK that waits for the session's record.
    pub fn owed_with_suback(&self) -> impl Iterator<Item = (String, i64)> {
        let filters = self.releases.iter().flat_map(|(_, release)| match release {
            Release::Suback { retained, .. } => retained.as_slice(),
            _ => &[],
        });
        filters.filter(|(filter, _)| !is_sys(filter)).map(|(filter, _)| (filter.to_string(), 0))
    }

    pub fn all_durable(&self) -> bool {
        self.open.values().all(|exchange| exchange.durable)
    }

    /// Its record at this moment; `end` says where partitions end.
    pub fn record<'a>(
        &self,
        end: impl Fn(PartitionHandle) -> (&'a str, i32, i64),
    ) -> SessionRecord {
        SessionRecord {
            id: self.id,
            expiry: self.expiry,
            owner: self.owner.clone(),
            next: self.next,
            open: self
                .open
                .iter()
                .map(|(identifier, exchange)| (*identifier, exchange.sequence, exchange.durable))
                .collect(),
            positions: self
                .positions
                .iter()
                .map(|position| {
                    let (topic, index, offset) = end(position.place);
                    (topic.into(), index, offset)
                })
                .collect(),
            will: self.will.as_ref().map(|one| WillRecord {
                packet: one.will.packet.to_vec(),
                v5: one.will.version == Version::V5,
                delay: one.will.delay,
            }),
            subscriber: None,
        }
    }
}

/// The value of [`headers::EXCHANGE`].
pub(crate) fn exchange(id: u64, sequence: u64, packet_identifier: u16) -> String {
    format!("{id:016x}.{sequence}.{packet_identifier}")
}

/// Session, sequence and packet identifier of a header's value.
pub(crate) fn parse_exchange(value: &[u8]) -> Option<(u64, u64, u16)> {
    let mut parts = std::str::from_utf8(value).ok()?.split('.');
    let id = u64::from_str_radix(parts.next()?, 16).ok()?;
    let sequence = parts.next()?.parse().ok()?;
    let packet_identifier = parts.next()?.parse().ok()?;
    parts.next().is_none().then_some((id, sequence, packet_identifier))
}
