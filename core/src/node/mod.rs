//! The broker as a state machine: it consumes inputs and produces outputs, and performs no I/O.
//!
//! The driver passes each event to [`Node::handle`], calls [`Node::poll`] until it returns `None`,
//! performs every output, and sends [`Input::Tick`] at [`Node::deadline`].
//!
//! The node connects the layers below it. A request is decoded (`requests`) and handled by the
//! module for its API family, and its response is sent in order (`connections`). Three kinds of
//! request wait: a produce for the flush (`produce`), a fetch for records or the disk (`fetch`),
//! and a metadata change for its record to become durable (`changes`). Log events and timers resume
//! them.
//!
//! Fetches, share partitions, offset lookups, logins, quotas and the repair server own their state
//! and never see the [`Node`]. They borrow only the parts of it that they need (`components`).

mod access;
mod admin;
mod caller;
mod changes;
mod clients;
mod clock;
mod cluster;
mod components;
mod configs;
mod connections;
mod coordinators;
mod decide;
mod delayed;
mod delete_records;
mod describe;
mod fetch;
mod fetch_sessions;
mod hanging;
mod haste;
mod holds;
mod identity;
mod lazy;
mod list_offsets;
mod local;
mod logins;
mod markers;
mod produce;
mod producer_ids;
mod quotas;
mod read_context;
mod read_only;
mod replication;
mod requests;
mod response_memory;
mod settings;
mod shares;
mod shrinking;
mod site;
mod start;
mod status;
mod timers;
mod topics;

pub use crate::group::MemberStatus;
pub use haste::Wearers;
pub use lazy::FLUSH_INTERVAL;
pub use replication::{ReplicaRole, ReplicaStatus};
pub use settings::{Settings, TlsAddress, Unguarded};
pub use shrinking::Shrunk;
pub use site::{
    AccessCopy, AccessState, Copy, History, Release, SiteStatus, Survey, is_unused, recover,
    renumber, survey,
};
pub use status::{
    ApiStatus, ConnectionStatus, GroupStatus, OffsetStatus, PartitionStatus, Phase, Status,
    TopicStatus,
};

use crate::metadata::{self, Image};
use crate::peer;
use crate::peer::handshake::Hello;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use clock::Clock;
use identity::Identity;
use weir_log::{Event, Io, IoResult, Log, OpenError};
use weir_protocol::auth::{Authorizer, Local, Principal};
use weir_protocol::holds::Holds;
use weir_protocol::rng::Rng;
use weir_protocol::types::{ConnId, Nanos, NodeId, OpId, PartitionNumber, Time, WallTime};
use weir_protocol::wire::Frame;

#[derive(Clone, Debug)]
pub enum Input {
    /// A client has connected. A connection that is used without this input is internal to the
    /// gateway and has all permissions.
    Opened {
        conn: ConnId,
        /// The client's address.
        host: String,
        /// Whether the connection is safe from eavesdropping, so that plaintext passwords are
        /// allowed.
        encrypted: bool,
        /// The principal established by the client's certificate, if it presented one.
        principal: Principal,
        /// The name or address that a TLS client connected to.
        dialed_host: Option<String>,
    },
    /// The result of [`Output::CheckPassword`].
    PasswordChecked {
        conn: ConnId,
        is_right: bool,
    },
    /// The users and ACLs from this gateway's configuration and its files have changed.
    LocalAccess(Arc<Local>),
    /// The time that the driver's thread spent on a request. Needed only while
    /// [`Node::meters_time`] is true.
    RequestTime {
        conn: ConnId,
        time: Nanos,
    },
    /// A request frame without its four size bytes.
    Request {
        conn: ConnId,
        frame: Bytes,
    },
    /// A client has disconnected, and its pending requests are dropped. Connection ids are never
    /// reused.
    Closed {
        conn: ConnId,
    },
    /// Another gateway of the site has connected and authenticated.
    PeerUp {
        node: NodeId,
        hello: Box<Hello>,
    },
    /// A peer has disconnected. Requests in flight to it are lost.
    PeerDown {
        node: NodeId,
    },
    Peer {
        from: NodeId,
        message: peer::Message,
    },
    /// A disk operation has completed.
    Done {
        op: OpId,
        result: IoResult,
    },
    /// [`Node::deadline`] has been reached.
    Tick,
    /// A wall clock reading, and whether the clock is trusted (set by NTP). Sent at startup and
    /// then every second.
    WallClock {
        now: WallTime,
        trusted: bool,
    },
    /// The memory still available for responses, after subtracting unread responses.
    /// Optional: without it, there is no limit on the total size of responses.
    ResponseMemory {
        bytes: usize,
    },
    /// Whether other programs have filled the disk that holds the log. While it is full, user data
    /// is rejected, so that the reserved space remains for offsets and metadata.
    DiskFull(bool),
    /// Whether a write is waiting, because the reserved space is used up too. The node is read-only
    /// meanwhile.
    WritesBlocked(bool),
    /// The device seems to have turned read-only. The node finds out by writing a checkpoint.
    TestWrites,
    /// The records that the mirrors have not delivered, which retention must keep.
    Holds(Holds),
    /// Shuts the node down. It writes a checkpoint, and emits [`Output::Stopped`] once everything
    /// is durable.
    Stop,
}

#[derive(Clone, Debug)]
pub enum Output {
    Io(Io),
    /// A response frame. The responses of a connection are emitted in request order.
    Reply {
        conn: ConnId,
        frame: Frame,
    },
    /// A request with `acks=0` has completed. It has no response.
    NoReply {
        conn: ConnId,
    },
    /// Verify a user's password and report the result with [`Input::PasswordChecked`]. Hashing
    /// takes milliseconds, too long for the node's thread.
    CheckPassword {
        conn: ConnId,
        user: String,
        password: Vec<u8>,
    },
    /// The users and ACLs to enforce from now on, subject to [`Node::access_state`]. Emitted before
    /// the response that confirms the change, and never before the log has been replayed.
    Authorizer(Arc<Authorizer>),
    /// Pause or resume reading from a connection, to enforce a quota.
    Mute {
        conn: ConnId,
        muted: bool,
    },
    /// Close the connection, for example after a malformed request, once the earlier responses have
    /// been written.
    Close {
        conn: ConnId,
    },
    /// Send a message to another gateway. It may be lost if the connection fails.
    Send {
        to: NodeId,
        message: peer::Message,
    },
    /// The peers to stay connected to, with their addresses, and the identity that this gateway
    /// presents to them from now on. Connections to gateways that do not support feature level
    /// `level` must be closed.
    Peers {
        addresses: BTreeMap<NodeId, (String, u16)>,
        cluster: Option<[u8; 16]>,
        directory: [u8; 16],
        incarnation: [u8; 16],
        level: u16,
    },
    /// Startup has finished: start accepting clients. A node that started read-only emits it again
    /// once it has registered.
    Ready,
    /// The log could not be opened.
    Refused(OpenError),
    /// The shutdown requested by [`Input::Stop`] has finished.
    Stopped,
}

pub struct Node {
    settings: Settings,
    phase: Phase,
    rng: Rng,
    clock: Clock,
    log: Log,
    image: Image,
    rights: Arc<Authorizer>,
    outputs: VecDeque<Output>,
    connections: connections::Connections,
    counts: status::Counts,
    start: start::Start,
    site: site::SiteMembership,
    changes: changes::Changes,
    producer_ids: producer_ids::ProducerIds,
    replicas: replication::Replicas,
    produces: produce::Produces,
    deletions: delete_records::Deletions,
    markers: markers::Markers,
    hanging: hanging::Hanging,
    holds: Holds,
    repair_server: replication::RepairServer,
    fetches: fetch::Fetches,
    response_memory: response_memory::ResponseMemory,
    lazy: lazy::Lazy,
    local: local::LocalStore,
    shares: shares::Shares,
    searches: list_offsets::Searches,
    coordinators: coordinators::Coordinators,
    meters: quotas::Meters,
    logins: logins::Logins,
    timers: timers::Timers,
}

impl Node {
    pub fn new(now: Time, settings: Settings) -> Node {
        let mut log = Log::open_with(
            weir_log::Settings {
                start: settings.start,
                medium_bytes: settings.medium_bytes,
                node: settings.node,
                flush_cap: settings.flush_cap,
                flush_window: settings.flush_window,
                checkpoint_bytes: settings.checkpoint_bytes,
                tail_cache_bytes: settings.tail_cache_bytes,
                footer_cache_bytes: settings.footer_cache_bytes,
                index_runs_max: settings.index_runs_max,
            },
            settings.unguarded.log,
        );
        log.set_maintenance(now, settings.upkeep);
        for (name, value) in &settings.topic_defaults {
            if let Err(why) = metadata::configs::check_limits(name, value) {
                log::warn!("[topic_defaults] in weir.toml: {why}; using that limit instead");
            }
        }
        let mut rng = Rng::new(settings.seed);
        let site = site::SiteMembership::new(settings.node, rng.uuid());
        let image = Image::new(settings.topic_defaults.clone());
        let rights = Authorizer::new(image.access().clone(), settings.local_access.clone());
        let rights = Arc::new(rights);
        Node {
            phase: Phase::Opening,
            rng,
            clock: Clock::default(),
            log,
            image,
            rights,
            outputs: VecDeque::new(),
            connections: connections::Connections::default(),
            counts: status::Counts::default(),
            start: start::Start::default(),
            site,
            changes: changes::Changes::default(),
            producer_ids: producer_ids::ProducerIds::default(),
            replicas: replication::Replicas::new(&settings),
            produces: produce::Produces::default(),
            deletions: delete_records::Deletions::default(),
            markers: markers::Markers::default(),
            hanging: hanging::Hanging::default(),
            holds: Holds::default(),
            repair_server: replication::RepairServer::default(),
            fetches: fetch::Fetches::default(),
            response_memory: response_memory::ResponseMemory::default(),
            lazy: lazy::Lazy::default(),
            local: local::LocalStore::default(),
            shares: shares::Shares::default(),
            searches: list_offsets::Searches::default(),
            coordinators: coordinators::Coordinators::default(),
            meters: quotas::Meters::default(),
            logins: logins::Logins::new(settings.nonces.clone()),
            timers: timers::Timers::new(now),
            settings,
        }
    }

    pub fn handle(&mut self, now: Time, input: Input) {
        self.connections.set_time(now);
        self.check_lease(now);
        match input {
            Input::Opened { conn, host, encrypted, principal, dialed_host } => {
                let quotas = self.image.quotas();
                self.meters.charge_connection(now, quotas, conn, &host, &mut self.outputs);
                let identity = Identity::new(principal, host, encrypted, &self.rights);
                self.connections.open(conn, identity, dialed_host);
            }
            Input::PasswordChecked { conn, is_right } => {
                self.with_logins(|it, clients| {
                    it.on_password_checked(clients, now, conn, is_right)
                });
            }
            Input::LocalAccess(local) => self.set_local_access(local),
            Input::RequestTime { conn, time } => {
                self.meters.charge_time(now, self.image.quotas(), self.connections.get(conn), time);
            }
            Input::Request { conn, frame } => self.on_request(now, conn, &frame, None),
            Input::Closed { conn } => {
                self.logins.on_closed(conn);
                self.connections.remove(conn);
                self.fetches.on_closed(conn);
                self.local.on_closed(conn);
                self.with_shares(now, |shares, cx| shares.on_closed(cx, now, conn));
                self.meters.forget_mute(conn);
            }
            Input::PeerUp { node, hello } => self.on_peer_up(now, node, *hello),
            Input::PeerDown { node } => self.on_peer_down(now, node),
            Input::Peer { from, message } => self.on_peer(now, from, message),
            Input::Done { op, result } => {
                self.log.done(now, op, result);
                // A write concerns nothing but the log until its flush is done.
                if !self.log.has_events() {
                    return;
                }
            }
            Input::Tick => {}
            Input::WallClock { now: reading, trusted } => {
                self.clock.update(now, reading, trusted);
                self.set_coordinators_clock(now);
            }
            Input::ResponseMemory { bytes } => {
                self.response_memory.set(bytes);
                self.with_fetches(|fetches, cx| fetches.read_queued(cx));
            }
            Input::DiskFull(full) => self.log.set_disk_full(full),
            Input::WritesBlocked(blocked) => self.on_writes_blocked(now, blocked),
            Input::TestWrites => self.log.checkpoint(now),
            Input::Holds(holds) => self.set_holds(holds),
            Input::Stop => self.on_stop(now),
        }
        self.on_timers(now);
        self.on_events(now);
        self.follow_access();
    }

    /// Returns the next output for the driver to perform, or `None` if there is none.
    pub fn poll(&mut self, now: Time) -> Option<Output> {
        loop {
            if let Some(io) = self.log.poll_io(now) {
                return Some(Output::Io(io));
            }
            let mut any = false;
            while let Some(output) = self.outputs.pop_front() {
                match self.intercept_internal(now, output) {
                    Some(output) => return Some(site::to_peer(output)),
                    None => any = true,
                }
            }
            any |= self.on_events(now);
            self.follow_access();
            if !any && self.outputs.is_empty() {
                break;
            }
        }
        self.response_memory.on_drained();
        if self.phase == Phase::Stopping && self.log.is_idle() {
            self.phase = Phase::Stopped;
            return Some(Output::Stopped);
        }
        None
    }

    pub fn deadline(&self) -> Option<Time> {
        let all = [
            self.log.deadline(),
            self.timers.deadline(),
            self.fetches.deadline(),
            self.lazy.deadline(),
            self.shares.deadline(),
            self.coordinators.deadline(),
            self.produces.deadline(),
            self.deletions.deadline(),
            self.replicas.deadline(),
            self.meters.deadline(),
            self.logins.deadline(),
            self.lease_end(),
            self.site_deadline(),
        ];
        all.into_iter().flatten().min()
    }

    /// Handles the log's pending events. Returns whether any progress was made.
    fn on_events(&mut self, now: Time) -> bool {
        let mut any = false;
        while let Some(event) = self.log.poll_event() {
            any = true;
            match event {
                Event::Ready => self.on_log_ready(now),
                Event::Refused(error) => {
                    self.phase = Phase::Refused;
                    self.outputs.push_back(Output::Refused(error));
                }
                Event::Durable { partitions } => self.on_durable(now, &partitions),
                Event::Fetched { request_id, result } => self.on_read(now, request_id, result),
                Event::Found { request_id, result } => {
                    self.with_searches(|searches, cx| searches.on_found(cx, request_id, result));
                }
                Event::Unpacked { request_id, batch } => self.on_unpacked(now, request_id, &batch),
                Event::Replaced { partition } | Event::Probed { partition } => {
                    self.advance_repair(now, partition);
                    self.moved(now, partition);
                }
                Event::Trimmed { partition, .. } | Event::Stable { partition } => {
                    self.moved(now, partition);
                }
                Event::Shrunk(loss) => self.counts.shrinking.note(&self.image, loss),
                Event::WriteFailed => {
                    log::error!("a flash write failed: writing the same data to another location");
                }
                // The log has already reported the damage, and later reads take it into account.
                Event::Damage(_) => {}
                Event::Fenced => self.on_fenced(now),
            }
        }
        if self.produces.checks.waits_for_log_space {
            self.log.hurry(now, "");
            any |= self.append_checked(now);
        }
        any |= self.with_shares(now, |shares, cx| shares.serve_moved(cx, now));
        any |= self.poll_coordinators(now);
        any | self.take_internal_responses(now)
    }

    fn on_durable(&mut self, now: Time, partitions: &[PartitionNumber]) {
        let mut own_moved = false;
        for &number in partitions {
            match number.is_reserved() {
                true => own_moved = true,
                false if number.is_local() => self.resume_local(None),
                false => self.moved(now, number),
            }
        }
        if own_moved {
            self.on_quorum_durable(now);
        }
        self.on_lazy_durable(now);
        if self.phase == Phase::Serving {
            self.maintain_packing(now);
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
