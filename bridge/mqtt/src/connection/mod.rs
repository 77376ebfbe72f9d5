//! The protocol state of one MQTT connection, including its pending acknowledgements, without the
//! socket.

pub(super) mod access;
mod all;
mod extras;
mod input_memory;
pub(super) mod login;
pub(super) mod oversize;
mod receipts;
mod socket;

pub(crate) use all::Connections;
pub(crate) use extras::Applicant;
pub(crate) use receipts::Receipts;

use self::extras::Extras;
use self::login::Peer;
use super::packet::{Connack, Version, reason, response};
use super::websocket::Frames;
use crate::ingest::PartitionHandle;
use crate::rare::Rare;
use crate::slab::Key;
use std::collections::VecDeque;
use std::net::TcpStream;
use std::rc::Rc;
use std::time::{Duration, Instant};
use weir_net::auth::pending::PATIENCE;
use weir_net::tls::MaybeTls;

/// Limit on a connection's unsent output. Above it, the client's packets are not read either.
pub(crate) const OUTPUT_BYTES_MAX: usize = 16 << 10;

/// One instance exists per device, so a field that most connections do not need belongs in
/// [`Extras`].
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
    /// The client's Receive Maximum and Maximum Packet Size.
    pub receive_maximum: u16,
    pub packet_bytes_max: u32,
    /// One and a half times the keep-alive interval, or 0 if there is no timeout.
    pub silence_ms_max: u32,
    /// Time at which the client last sent data.
    pub heard: Instant,
    /// Time at which one of its publishes was last acknowledged.
    pub answered: Option<Instant>,
    /// Time at which the connection was accepted, and whether other gateways were notified of its
    /// client.
    pub since: Instant,
    pub is_told: bool,
    /// The client's Topic Alias Maximum.
    pub given_aliases_max: u16,
    /// Unacknowledged publishes, oldest first. They are acknowledged in this order (MQTT-4.6.0).
    pending: VecDeque<Pending>,
    /// Sequence number of the oldest one.
    first: u32,
    /// The connection exceeds the connection limit, so its CONNECT will be rejected.
    pub surplus: bool,
    /// The client had a persistent session and has restarted.
    pub begins_anew: bool,
    pub blocked: Option<Blocked>,
    /// Its CONNECT was delayed because of a duplicate client identifier.
    pub was_slowed: bool,
    /// Output that has not been written to the socket yet.
    pub out: Vec<u8>,
    /// The part of `out` that counts towards the limit for all subscribers.
    pub counted_bytes: u32,
    pub tls: MaybeTls,
    /// Set if the connection is a WebSocket.
    pub frames: Option<Box<Frames>>,
    /// Whether it is on the list of connections with output.
    pub dirty: bool,
    /// Whether it was blocked when its last input arrived.
    pub stalled: bool,
    pub server: Server,
    /// `None` in tests.
    pub socket: Option<TcpStream>,
    /// Whether it still awaits the WebSocket upgrade request.
    pub asks: bool,
    /// Readiness as reported by the reactor. A flag stays set until an operation would block.
    pub readable: bool,
    pub writable: bool,
    pub hung_up: bool,
}

/// The task to wake when a connection has work to do.
#[derive(Debug)]
pub(crate) enum Server {
    /// The task that serves all connections. The flag is set while the connection is in its ready
    /// queue.
    All(bool),
    /// The connection's own task, which waits for the client to close the socket.
    Own,
}

#[derive(Debug)]
pub(crate) enum Phase {
    /// Before CONNECT.
    New,
    /// The CONNACK waits for the session to become durable.
    Connecting(Box<Connack>),
    Open,
    /// No more input is read. The socket is closed once the output is written.
    Ended,
}

/// The reason why a connection's next packet cannot be handled yet. The packet stays in the buffer,
/// and the socket is not read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Blocked {
    /// This partition's queue is full.
    Room(PartitionHandle),
    /// The topic is not open yet.
    Topic,
    /// The registry has not loaded the subject of its rule yet.
    Schema,
    /// The connection has too many unacknowledged publishes.
    Window,
    /// The session's record must become durable first.
    Session,
    /// Its password is being checked, or was wrong.
    Login,
    /// Another device uses the same client identifier, and they keep disconnecting each other.
    Rival,
    /// The client's session is moving here from another gateway.
    Elsewhere,
    /// A subscription waits for a sync.
    Subscription,
    /// A shared subscription waits for its group's offset.
    Group,
    /// There is not enough input memory for its large packet.
    Memory,
    /// The will of the client's previous connection must be published first.
    Will,
    /// The client has sent DISCONNECT. Its socket is closed when this many session records are
    /// durable, counted modulo 2³².
    Closing(u32),
    /// The client is not reading its output.
    Output,
    /// The gateway is shutting down.
    Stopping,
}

#[derive(Clone, Copy, Debug)]
struct Pending {
    packet_identifier: u16,
    /// First byte of the acknowledgement.
    answer: u8,
    /// Number of records that must become durable first.
    waits_for: u8,
    /// Reason code of the acknowledgement.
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

    /// Queues an acknowledgement that is sent once `records` records are durable. Returns its
    /// sequence number.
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

    /// Queues an acknowledgement for a publish that is not stored. It waits only for earlier
    /// acknowledgements.
    pub fn owe_at_once(&mut self, answer: u8, packet_identifier: u16, reason: u8) -> u32 {
        let number = self.owe(answer, packet_identifier, 0);
        self.pending.back_mut().expect("it was pushed just now").reason = reason;
        number
    }

    /// Notes that one record of a publish is durable, and writes the acknowledgements that are now
    /// due, in order. Returns their number.
    ///
    /// A publish that the log rejects is not acknowledged. A client treats a publish as delivered
    /// regardless of the reason code in PUBACK or PUBREC, and must not resend it (MQTT-4.4.0-2).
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

    /// Returns the outgoing alias of a topic, and whether the client already knows it. Returns
    /// `None` if the client accepts no more aliases.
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

    /// Removes `bytes` bytes that were written from the output.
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

    /// Takes the buffered input.
    pub fn take_kept(&mut self) -> Vec<u8> {
        self.extras.existing().map(|extras| std::mem::take(&mut extras.kept)).unwrap_or_default()
    }

    /// Buffers input until more arrives or the connection is unblocked.
    pub fn keep(&mut self, mut bytes: Vec<u8>) {
        // The bytes after a large packet must not keep its buffer alive.
        if bytes.capacity() > 2 * bytes.len().max(self.extras.partial_bytes) + (256 << 10) {
            bytes.shrink_to_fit();
        }
        match bytes.is_empty() {
            true => self.extras.free_if(Extras::is_empty),
            false => self.extras.kept = bytes,
        }
    }

    /// Frees the buffers of an idle connection.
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

/// Returns the time at which a connection times out if it stays silent. The login timeout also
/// applies before CONNECT, and to an ended connection whose client does not read its last output.
pub(super) fn silence_ends(connection: &Connection) -> Option<Instant> {
    /// Timeout for the rest of a large packet.
    const STALL_MAX: Duration = Duration::from_secs(60);
    match connection.phase {
        // It is woken when its login completes.
        Phase::New if connection.peer.is_waiting() => None,
        Phase::New if connection.peer.awaits_login() => Some(connection.since + PATIENCE),
        // Its session is being fetched, which may need to outlast a leader election.
        Phase::New if connection.blocked == Some(Blocked::Elsewhere) => {
            Some(connection.heard + STALL_MAX)
        }
        Phase::New | Phase::Ended => Some(connection.heard + PATIENCE),
        Phase::Connecting(_) => None,
        // A connection that is not being read cannot time out.
        Phase::Open if connection.blocked.is_some_and(|why| why != Blocked::Output) => None,
        Phase::Open => {
            // Other connections may be waiting for the memory that its packet has reserved.
            let stall = (connection.extras.partial_bytes > 0).then_some(STALL_MAX);
            let promised = Duration::from_millis(connection.silence_ms_max.into());
            let silence = (!promised.is_zero()).then_some(promised).into_iter().chain(stall).min();
            silence.map(|silence| connection.heard + silence)
        }
    }
}
