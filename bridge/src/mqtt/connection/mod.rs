//! The protocol state of one MQTT connection, including its pending acknowledgements, without the
//! socket.

pub(super) mod access;
mod all;
mod extras;
mod input_memory;
pub(super) mod login;
mod output;
pub(super) mod oversize;
mod receipts;

pub(crate) use all::Connections;
pub(crate) use extras::Applicant;
pub(crate) use receipts::Receipts;

use self::extras::Extras;
use self::login::Peer;
use super::packet::{Connack, Version, reason, response};
use super::websocket::Frames;
use crate::auth::pending::PATIENCE;
use crate::ingest::PartitionHandle;
use crate::rare::Rare;
use crate::slab::Key;
use crate::tls::MaybeTls;
use std::collections::VecDeque;
use std::net::TcpStream;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// Output that a client does not take. When there is more, its packets are not read either.
pub(crate) const OUTPUT_BYTES_MAX: usize = 16 << 10;

/// There are as many as devices: a field that most of them do not need belongs in [`Extras`].
#[derive(Debug)]
pub(crate) struct Connection {
    pub phase: Phase,
    /// Known from CONNECT on.
    pub version: Option<Version>,
    /// The client is another broker's bridge.
    pub is_bridge: bool,
    pub peer: Peer,
    pub client_id: Rc<str>,
    pub session: Option<Key>,
    pub extras: Rare<Extras>,
    /// Messages that may wait for the client's acknowledgements, and the largest that it takes.
    pub receive_maximum: u16,
    pub packet_bytes_max: u32,
    /// One and a half times what the client promised; 0: it may be silent for ever.
    pub silence_ms_max: u32,
    /// When it was last heard of.
    pub heard: Instant,
    /// When a publish of it was answered last.
    pub answered: Option<Instant>,
    /// Since when it is there, and whether the other gateways were told of its client.
    pub since: Instant,
    pub is_told: bool,
    /// How many topic aliases the client takes.
    pub given_aliases_max: u16,
    /// Publishes that are not answered, oldest first; answers go out in this order (MQTT-4.6.0).
    pending: VecDeque<Pending>,
    /// The number of the first of them.
    first: u32,
    /// One more than there may be: it is told when it asks.
    pub surplus: bool,
    /// Its client had a session that lasts, and has started again.
    pub begins_anew: bool,
    pub blocked: Option<Blocked>,
    /// Its CONNECT has waited, because of a rival.
    pub was_slowed: bool,
    /// Bytes that are to be written.
    pub out: Vec<u8>,
    /// How many of them count towards the limit of all subscribers.
    pub counted_bytes: u32,
    pub tls: MaybeTls,
    /// It is a WebSocket.
    pub frames: Option<Box<Frames>>,
    /// On the list of those that have something to write.
    pub dirty: bool,
    /// It was blocked when its last bytes came.
    pub stalled: bool,
    pub server: Server,
    /// `None` in tests.
    pub socket: Option<TcpStream>,
    /// It has to ask for a WebSocket first.
    pub asks: bool,
    /// What the socket was said to be, until it turned out otherwise.
    pub readable: bool,
    pub writable: bool,
    pub hung_up: bool,
}

/// Who goes on when a connection has something to do.
#[derive(Debug)]
pub(crate) enum Server {
    /// The task that serves all of them; the flag: it was told.
    All(bool),
    /// One that waits for the client to hang up.
    Own,
}

#[derive(Debug)]
pub(crate) enum Phase {
    /// Before CONNECT.
    New,
    /// The session has to be durable first.
    Connecting(Box<Connack>),
    Open,
    /// Nothing is read any more; the output goes out, then the socket is closed.
    Ended,
}

/// Why a packet is not taken yet. It stays in the buffer, and the socket is not read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Blocked {
    /// Too much waits for this partition of the log.
    Room(PartitionHandle),
    /// The topic is not open yet.
    Topic,
    /// The registry has not loaded the subject of its rule yet.
    Schema,
    /// Too many publishes of this connection are not answered.
    Window,
    /// The session's record has to be durable first.
    Session,
    /// Its password is being checked, or was wrong.
    Login,
    /// Another device has the same client identifier, and they keep throwing each other out.
    Rival,
    /// Another gateway has the session of its client, which moves here.
    Elsewhere,
    /// A subscription waits for a sync.
    Subscription,
    /// A shared subscription waits for its group's offset.
    Group,
    /// It sends a large packet, and too many others do.
    Memory,
    /// The will of its client's last connection comes first.
    Will,
    /// The client has sent DISCONNECT. Its socket is closed when this many session records are
    /// durable, counted modulo 2³².
    Closing(u32),
    /// The client does not take what it is sent.
    Output,
    /// The gateway stops.
    Stopping,
}

#[derive(Clone, Copy, Debug)]
struct Pending {
    packet_identifier: u16,
    /// The first byte of the answer.
    answer: u8,
    /// Records that have to be durable first.
    waits_for: u8,
    /// What the answer says.
    reason: u8,
}

impl Connection {
    pub fn new(now: Instant, surplus: bool, nobody: Rc<str>) -> Connection {
        Connection {
            phase: Phase::New,
            version: None,
            is_bridge: false,
            peer: Peer::new(),
            client_id: nobody,
            session: None,
            extras: Rare::default(),
            receive_maximum: u16::MAX,
            packet_bytes_max: u32::MAX,
            silence_ms_max: 0,
            heard: now,
            answered: None,
            since: now,
            is_told: false,
            given_aliases_max: 0,
            pending: VecDeque::new(),
            first: 0,
            surplus,
            begins_anew: false,
            blocked: None,
            was_slowed: false,
            out: Vec::new(),
            counted_bytes: 0,
            tls: MaybeTls::default(),
            frames: None,
            dirty: false,
            stalled: false,
            server: Server::All(false),
            socket: None,
            asks: false,
            readable: false,
            writable: true,
            hung_up: false,
        }
    }

    pub fn has_ended(&self) -> bool {
        matches!(self.phase, Phase::Ended)
    }

    pub fn pending_count(&self) -> usize {
        self.pending.len()
    }

    /// A publish that is going to be answered when so many records are durable; returns its number.
    pub fn owe(&mut self, answer: u8, packet_identifier: u16, records: u8) -> u32 {
        let number = self.first.wrapping_add(self.pending.len() as u32);
        let reason = reason::SUCCESS;
        self.pending.push_back(Pending { packet_identifier, answer, waits_for: records, reason });
        number
    }

    /// Sets the number of records that a publish waits for, once that is known.
    pub fn set_records(&mut self, number: u32, records: u8) {
        if let Some(pending) = self.pending.get_mut(number.wrapping_sub(self.first) as usize) {
            pending.waits_for = records;
        }
    }

    /// A publish that is not for the log: it waits for nothing but those before it.
    pub fn owe_at_once(&mut self, answer: u8, packet_identifier: u16, reason: u8) -> u32 {
        let number = self.owe(answer, packet_identifier, 0);
        self.pending.back_mut().expect("it was pushed just now").reason = reason;
        number
    }

    /// A record of a publish is durable; answers go out as soon as those before them can. Returns
    /// how many did.
    ///
    /// What the log does not take gets no answer: a client treats a publish as delivered whatever
    /// reason its PUBACK or PUBREC has, and must not send it again (MQTT-4.4.0-2).
    pub fn answer(&mut self, number: u32) -> u64 {
        let at = number.wrapping_sub(self.first) as usize;
        if let Some(pending) = self.pending.get_mut(at) {
            pending.waits_for = pending.waits_for.saturating_sub(1);
        }
        let mut answers = 0;
        while let Some(Pending { packet_identifier, answer, waits_for: 0, reason }) =
            self.pending.front().copied()
        {
            if !self.has_ended() {
                response::write(answer, packet_identifier, reason, &mut self.out);
            }
            self.pending.pop_front();
            self.first = self.first.wrapping_add(1);
            answers += 1;
        }
        answers
    }

    /// The alias of a topic for this client, and whether it knows it. `None`: it takes no more.
    pub fn alias(&mut self, topic: &str) -> Option<(u16, bool)> {
        if self.given_aliases_max == 0 {
            return None;
        }
        let given = &mut self.extras.given_aliases;
        if let Some(alias) = given.get(topic) {
            return Some((*alias, true));
        }
        let next = given.len() as u16 + 1;
        (next <= self.given_aliases_max).then(|| {
            given.insert(topic.into(), next);
            (next, false)
        })
    }

    /// So much of its output has gone out.
    pub fn written(&mut self, bytes: usize) {
        self.out.drain(..bytes);
        // Most devices get a few bytes now and then, which cost next to nothing to allocate again.
        if self.out.is_empty() && self.out.capacity() <= 64 {
            self.out = Vec::new();
        }
        if let Some(frames) = &mut self.frames {
            frames.written(bytes);
        }
    }

    /// Takes the bytes that were read and are not used yet.
    pub fn take_kept(&mut self) -> Vec<u8> {
        self.extras.existing().map(|extras| std::mem::take(&mut extras.kept)).unwrap_or_default()
    }

    /// Keeps bytes until more come, or until it is no longer blocked.
    pub fn keep(&mut self, mut bytes: Vec<u8>) {
        // What follows a large packet must not keep its buffer alive.
        if bytes.capacity() > 2 * bytes.len().max(self.extras.partial_bytes) + (256 << 10) {
            bytes.shrink_to_fit();
        }
        match bytes.is_empty() {
            true => self.extras.free_if(Extras::is_empty),
            false => self.extras.kept = bytes,
        }
    }

    /// An idle connection keeps no buffers.
    pub fn shrink(&mut self) {
        self.extras.free_if(Extras::is_empty);
        if self.pending.is_empty() {
            self.pending = VecDeque::new();
        }
        if self.out.is_empty() {
            self.out = Vec::new();
        }
    }
}

/// When a connection has to be looked at, if it stays silent. Who has not said CONNECT, or does not
/// take the end of its connection, has as long as for a login.
pub(super) fn silence_ends(connection: &Connection) -> Option<Instant> {
    /// For the rest of a large packet.
    const STALL_MAX: Duration = Duration::from_secs(60);
    match connection.phase {
        // It is told when its time has come.
        Phase::New if connection.peer.is_waiting() => None,
        Phase::New if connection.peer.awaits_login() => Some(connection.since + PATIENCE),
        // Its session is being fetched, which may have to outlast the election of a leader.
        Phase::New if connection.blocked == Some(Blocked::Elsewhere) => {
            Some(connection.heard + STALL_MAX)
        }
        Phase::New | Phase::Ended => Some(connection.heard + PATIENCE),
        Phase::Connecting(_) => None,
        // Who is not read cannot be heard.
        Phase::Open if connection.blocked.is_some_and(|why| why != Blocked::Output) => None,
        Phase::Open => {
            // Others may wait for the room that its packet has.
            let stall = (connection.extras.partial_bytes > 0).then_some(STALL_MAX);
            let promised = Duration::from_millis(connection.silence_ms_max.into());
            let silence = (!promised.is_zero()).then_some(promised).into_iter().chain(stall).min();
            silence.map(|silence| connection.heard + silence)
        }
    }
}
