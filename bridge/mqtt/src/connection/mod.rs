//! The state of one MQTT connection, and the set of all connections.
//!
//! ```text
//! socket     TCP, TLS, WebSocket and output    io         events and buffered input
//! limits     the negotiated limits             acks       pending acknowledgements
//! handshake  from CONNECT to CONNACK           extras     rarely needed state
//! login      the client's identity             access     its permissions
//! oversize   packets above the size limit      receipts   publishes without a connection
//! all        the set of connections            input_memory  memory for large packets
//! ```

pub(super) mod access;
mod all;
mod decisions;
mod extras;
mod handshake;
mod input_memory;
mod io;
mod limits;
pub(super) mod login;
pub(super) mod oversize;
mod receipts;
mod socket;

pub(crate) use all::Connections;
pub(crate) use handshake::{CLIENT_ID_BYTES_MAX, ClaimedIdentity};
pub(crate) use io::Event;
pub(crate) use limits::{Allowance, Limits};
pub(crate) use receipts::Receipts;

use self::extras::Extras;
use self::handshake::Handshake;
use self::login::Peer;
use self::socket::Socket;
use crate::ingest::PartitionHandle;
use std::rc::Rc;
use std::time::{Duration, Instant};
use weir_net::auth::pending::LOGIN_TIMEOUT;
use weir_packet::acks::PendingAcks;
use weir_packet::lazy_box::LazyBox;
use weir_packet::slab::Key;
use weir_packet::{Connack, Version};
use weir_protocol::auth::Principal;

/// Limit on a connection's unsent output. Above it, the client's packets are not read either.
pub(crate) const OUTPUT_BYTES_MAX: usize = 16 << 10;

/// One instance exists per device, so a field that most connections do not need belongs in
/// [`Extras`].
///
/// | phase | event | next |
/// |---|---|---|
/// | new | its CONNECT is [accepted](Connection::accept) | connecting |
/// | connecting | its session is durable, so it is [opened](Connection::open) | open |
/// | any | a DISCONNECT, an error or a timeout [ends](Connection::end) it | ended |
///
/// The connection of a source starts in the open phase.
#[derive(Debug)]
pub(crate) struct Connection {
    phase: Phase,
    /// Known from CONNECT on.
    version: Option<Version>,
    /// The client is another broker's bridge.
    is_bridge: bool,
    peer: Peer,
    client_id: Rc<str>,
    session: Option<Key>,
    socket: Socket,
    limits: Limits,
    acks: PendingAcks,
    extras: LazyBox<Extras>,
    /// Time at which the connection was accepted.
    since: Instant,
    /// Time at which the client last sent data.
    last_seen: Instant,
    /// Whether the other gateways were notified of its client.
    is_announced: bool,
    blocked: Option<Blocked>,
    /// Whether it was blocked after its last event, so that its buffered input must be retried.
    was_blocked: bool,
    /// Whether it is on the list of connections with output.
    is_dirty: bool,
    /// The part of its output that counts towards the limit for all subscribers.
    counted_bytes: u32,
    served_by: ServedBy,
}

#[derive(Debug)]
enum Phase {
    New(Handshake),
    /// The CONNACK waits for the session to become durable.
    Connecting(Box<Connack>),
    Open,
    /// No more input is read. The socket is closed once the output is written.
    Ended,
}

/// The task to wake when a connection has work to do.
#[derive(Debug)]
enum ServedBy {
    /// The task that serves all connections. The flag is set while the connection is in its ready
    /// queue.
    All(bool),
    /// The connection's own task, which waits for the client to close the socket.
    Own,
}

/// The reason why a connection's next packet cannot be handled yet. The packet stays in the buffer,
/// and the socket is not read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Blocked {
    /// This partition's queue is full.
    Queue(PartitionHandle),
    /// The topic is not open yet.
    Topic,
    /// The registry has not loaded the subject of its rule yet.
    Schema,
    /// The births of its Sparkplug node are being read.
    Birth,
    /// The connection has too many unacknowledged publishes.
    Window,
    /// The session's record must become durable first.
    Session,
    /// Its password is being checked, or was wrong.
    Login,
    /// Another device uses the same client identifier, and they keep disconnecting each other.
    DuplicateId,
    /// The client's session is moving here from another gateway.
    RemoteSession,
    /// Another gateway's merge may have stored the publish that the client resends.
    Merge,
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
    /// A large publish waits briefly for room in a subscriber's queue.
    Subscriber,
    /// The client is not reading its output.
    Output,
    /// The gateway is shutting down.
    Stopping,
}

impl Connection {
    /// Creates the connection of a client. `client_id` is a placeholder until its CONNECT.
    fn new(now: Instant, is_surplus: bool, client_id: Rc<str>) -> Connection {
        Connection {
            phase: Phase::New(Handshake::new(is_surplus)),
            version: None,
            is_bridge: false,
            peer: Peer::default(),
            client_id,
            session: None,
            socket: Socket::new(),
            limits: Limits::INITIAL,
            acks: PendingAcks::default(),
            extras: LazyBox::default(),
            since: now,
            last_seen: now,
            is_announced: false,
            blocked: None,
            was_blocked: false,
            is_dirty: false,
            counted_bytes: 0,
            served_by: ServedBy::All(false),
        }
    }

    /// Creates the outgoing connection of the source with this index and name.
    pub fn for_source(source: usize, name: Rc<str>, now: Instant) -> Connection {
        let mut connection = Connection { phase: Phase::Open, ..Connection::new(now, false, name) };
        connection.peer.principal = Principal::Gateway;
        connection.extras.source = Some(source);
        connection
    }

    /// Whether no CONNECT has been accepted yet.
    pub fn is_new(&self) -> bool {
        matches!(self.phase, Phase::New(_))
    }

    /// Whether its CONNECT was accepted, and the CONNACK is still held.
    pub fn is_connecting(&self) -> bool {
        matches!(self.phase, Phase::Connecting(_))
    }

    pub fn is_open(&self) -> bool {
        matches!(self.phase, Phase::Open)
    }

    pub fn has_ended(&self) -> bool {
        matches!(self.phase, Phase::Ended)
    }

    /// Stops handling input. The pending output is still written.
    pub fn end(&mut self) {
        (self.phase, self.blocked) = (Phase::Ended, None);
    }

    pub fn version(&self) -> Option<Version> {
        self.version
    }

    pub fn is_bridge(&self) -> bool {
        self.is_bridge
    }

    pub fn client_id(&self) -> &Rc<str> {
        &self.client_id
    }

    pub fn session(&self) -> Option<Key> {
        self.session
    }

    /// Attaches a source's session, once its broker has accepted the connection.
    pub fn attach_session(&mut self, session: Key) {
        self.session = Some(session);
    }

    pub fn peer(&self) -> &Peer {
        &self.peer
    }

    pub fn peer_mut(&mut self) -> &mut Peer {
        &mut self.peer
    }

    pub fn socket(&self) -> &Socket {
        &self.socket
    }

    pub fn socket_mut(&mut self) -> &mut Socket {
        &mut self.socket
    }

    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    pub fn acks(&self) -> &PendingAcks {
        &self.acks
    }

    pub fn acks_mut(&mut self) -> &mut PendingAcks {
        &mut self.acks
    }

    pub fn blocked(&self) -> Option<Blocked> {
        self.blocked
    }

    pub fn is_announced(&self) -> bool {
        self.is_announced
    }

    pub fn mark_announced(&mut self) {
        self.is_announced = true;
    }

    pub fn since(&self) -> Instant {
        self.since
    }

    pub fn last_seen(&self) -> Instant {
        self.last_seen
    }

    /// Restarts the keep-alive timeout.
    pub fn mark_seen(&mut self, now: Instant) {
        self.last_seen = now;
    }

    /// Sets the time for which a source's broker may stay silent. Zero means no limit.
    pub fn allow_silence(&mut self, silence: Duration) {
        self.limits.allow_silence(silence);
    }

    /// Returns the time at which the connection times out if it stays silent. The login timeout
    /// also applies before CONNECT, and to an ended connection whose client does not read its last
    /// output.
    pub fn deadline(&self) -> Option<Instant> {
        /// Timeout for the rest of a large packet.
        const STALL_MAX: Duration = Duration::from_secs(60);
        match self.phase {
            // It is woken when its login completes.
            Phase::New(_) if self.peer.is_waiting() => None,
            Phase::New(_) if self.peer.awaits_login() => Some(self.since + LOGIN_TIMEOUT),
            // Its session is being fetched, which may need to outlast a leader election.
            Phase::New(_) if self.blocked == Some(Blocked::RemoteSession) => {
                Some(self.last_seen + STALL_MAX)
            }
            Phase::New(_) | Phase::Ended => Some(self.last_seen + LOGIN_TIMEOUT),
            Phase::Connecting(_) => None,
            // A connection that is not being read cannot time out.
            Phase::Open if self.blocked.is_some_and(|why| why != Blocked::Output) => None,
            Phase::Open => {
                // Other connections may be waiting for the memory that its packet has reserved.
                let stall = (self.reserved_bytes() > 0).then_some(STALL_MAX);
                let silence = self.limits.silence_max().into_iter().chain(stall).min();
                silence.map(|silence| self.last_seen + silence)
            }
        }
    }

    /// Frees the buffers of an idle connection.
    pub fn shrink(&mut self) {
        self.extras.free_if(Extras::is_empty);
        self.acks.shrink();
        self.socket.shrink();
    }

    /// Notes that one record of a publish is durable, and writes the acknowledgements that are now
    /// due. Returns their number.
    fn acknowledge(&mut self, number: u32) -> u64 {
        let out = (!self.has_ended()).then(|| self.socket.output());
        self.acks.complete(number, out)
    }
}
