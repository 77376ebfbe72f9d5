//! The driver: runs the node and performs its I/O.
//!
//! One thread owns the [`Node`] and serves the clients' sockets, because passing each request and
//! response between threads costs more than handling it. All pending inputs are handled before
//! outputs are polled, so requests that arrive together are committed together. The disk has its
//! own threads, and so does the bridge, which connects in memory.

mod access_copy;
mod budget;
mod clock;
mod codecs;
mod disk;
mod frames;
mod holds;
mod inbox;
mod listener;
mod memory;
#[cfg(test)]
#[path = "../../src/noise.rs"]
mod noise;
mod page_cache;
pub mod peer;
mod reserve;
mod shared;
mod socket;
pub mod stream;
mod time_slice;

pub use clock::is_clock_synchronized;
pub use memory::Port;
use weir_storage::{Extent, is_read_only};

use access_copy::AccessFile;
use async_channel::{Receiver, Sender};
use budget::Budget;
use clock::{Clock, WallClock};
use disk::Disk;
use inbox::Inbox;
use peer::Peers;
use shared::{Route, Shared};
use smol::LocalExecutor;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fs::File;
use std::future::poll_fn;
use std::io;
use std::path::Path;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::{Duration, Instant};
use weir_client::SiteView;
use weir_config::Address;
use weir_core::node::{Input, Node, Output, Settings, Status};
use weir_log::{OpenError, Startup};
use weir_net::auth::Authority;
use weir_net::listen::Endpoint;
use weir_net::runtime::{Timer, lock, next_tick, sleep, spawn_local};
use weir_net::tls::Acceptor;
use weir_protocol::auth::Local;
use weir_protocol::limits::Memory;
use weir_protocol::small::SmallMap;
use weir_protocol::types::{ConnId, Nanos, NodeId, Time};
use weir_rollout::Trials;

/// The interval between checks for stalled and idle connections.
const PROGRESS_CHECK_SECONDS: u32 = 5;
/// The interval at which freed memory is returned even without a peak, as after startup.
const TRIM_SECONDS: u32 = 20;
/// Seconds without progress after which a partial frame or an unread response closes the
/// connection.
const STALL_SECONDS_MAX: u32 = 60;
/// The same limit while other connections wait for memory. It is several times the retransmission
/// time of a radio link.
const STALL_SECONDS_SHORT: u32 = 5;

#[derive(Clone, Debug)]
pub struct Limits {
    pub connections_max: usize,
    /// Kafka's `connections.max.idle.ms`, in seconds.
    pub idle_seconds_max: u32,
    /// The memory available to the gateway.
    pub memory_bytes: u64,
    /// The time of the last write to the log. An earlier wall clock is not trusted.
    pub clock_floor_ms: Option<i64>,
    pub trials: Arc<Trials>,
}

/// The stages of startup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The log is open and belongs to this gateway, which may now connect to its peers.
    Open,
    /// Clients may be served.
    Ready,
}

/// The reason why the driver returned.
#[derive(Debug)]
pub enum End {
    Stopped,
    Refused(OpenError),
}

/// Inspects the running node and stops it.
#[derive(Clone)]
pub struct Handle {
    node: Rc<RefCell<Node>>,
    shared: Rc<Shared>,
    peers: Option<Rc<Peers>>,
    site: Arc<Mutex<SiteView>>,
}

pub struct Driver {
    handle: Handle,
    disk: Disk,
    clock: Clock,
    wall_clock: WallClock,
    executor: Rc<LocalExecutor<'static>>,
    limits: Limits,
    progress: Sender<Progress>,
    opened: Cell<bool>,
    /// Opens connections to this node and to the site's other nodes, from any thread.
    pub port: Port,
}

impl Driver {
    /// Creates the node and its threads, which are idle until [`Driver::run`]. `peers` is `None`
    /// for a standalone gateway.
    pub fn new(
        settings: Settings,
        limits: Limits,
        log_file: (&Path, File, Extent),
        peers: Option<peer::Settings>,
        authority: Arc<Authority>,
        executor: Rc<LocalExecutor<'static>>,
    ) -> io::Result<(Driver, Handle, Receiver<Progress>)> {
        let clock = Clock::start();
        let inbox = Arc::new(Inbox::default());
        let startup = if is_read_only(&log_file.1) { Startup::ReadOnly } else { Startup::Tolerant };
        let disk = Disk::start(log_file.0, log_file.1, log_file.2, inbox.clone())?;
        let memory = usize::try_from(limits.memory_bytes).unwrap_or(usize::MAX);
        let scaled = Memory::new(limits.memory_bytes);
        let budget = Rc::new(Budget::new(scaled.requests_bytes()));
        let (port, opens) = Port::new(settings.node, peers.is_none());
        let peers = peers.map(|peers| {
            Peers::new(peers, port.clone(), inbox.clone(), budget.clone(), executor.clone())
        });
        let shared = Rc::new(Shared::new(inbox, budget, authority, memory));
        let served = memory::serve(opens, peers.clone(), executor.clone(), shared.clone());
        spawn_local(&executor, served).detach();
        let node = Node::new(clock.now(), settings).with_memory(scaled).with_startup(startup);
        let node = Rc::new(RefCell::new(node));
        let (progress, progressed) = async_channel::unbounded();
        let (handle, opened) =
            (Handle { node, shared, peers, site: port.site.clone() }, Cell::new(false));
        let wall_clock = WallClock::new(limits.clock_floor_ms);
        let driver =
            Driver { handle, disk, clock, wall_clock, executor, limits, progress, opened, port };
        let handle = driver.handle.clone();
        Ok((driver, handle, progressed))
    }

    /// Returns a callback that passes the users and permissions of this gateway's files to the
    /// node, from any thread.
    pub fn set_local_access(&self) -> impl Fn(Arc<Local>) + Send + use<> {
        let inbox = self.handle.shared.inbox.clone();
        move |local| inbox.push(Input::LocalAccess(local))
    }

    /// Gives the node the stored copy of the site's users and ACLs, and keeps that copy up to date.
    pub fn keep_access_copy(&self, directory: &Path) -> Rc<AccessFile> {
        let file = Rc::new(AccessFile::new(directory));
        if let Some(copy) = file.read() {
            self.handle.node.borrow_mut().set_access_copy(copy);
        }
        let (followed, handle) = (file.clone(), self.handle.clone());
        let follow = async move { followed.follow(&handle, &handle.shared.authority).await };
        spawn_local(&self.executor, follow).detach();
        file
    }

    /// Serves Kafka clients on each listener until its future is dropped, over TLS if there is an
    /// acceptor.
    pub fn listen(
        &self,
        listeners: [Option<(Endpoint, Option<Arc<Acceptor>>)>; 2],
    ) -> Vec<impl Future<Output = ()> + use<>> {
        let (max, shared) = (self.limits.connections_max, &self.handle.shared);
        let accept = |it| listener::accept(it, max, self.executor.clone(), shared.clone());
        listeners.into_iter().flatten().map(accept).collect()
    }

    /// Sets the response of the Kafka listeners to an HTTP `OPTIONS` request.
    pub fn answer_options_with(&self, response: String) {
        self.handle.shared.options_response.replace(response.into());
    }

    pub fn status_requests(&self) -> peer::StatusRequests {
        let peers = self.handle.peers.as_ref();
        peers.map_or_else(|| async_channel::bounded(1).1, |peers| peers.status_requests())
    }

    /// Runs the node until it has stopped, or has failed to open the log.
    pub async fn run(self) -> End {
        let mut inputs = Vec::new();
        let mut timer = Timer::at(Instant::now());
        let mut second_at = self.clock.now();
        loop {
            let now = self.clock.now();
            if now >= second_at {
                second_at = self.clock.time(next_tick(Duration::from_secs(1)));
                self.every_second();
            }
            let due = self.handle.node.borrow().deadline().unwrap_or(second_at);
            let deadline = self.clock.instant(due.min(second_at));
            if timer.deadline() != deadline {
                timer = Timer::at(deadline);
            }
            let mut has_waited = false;
            poll_fn(|cx| {
                if self.handle.shared.inbox.poll_take(cx, &mut inputs).is_ready() {
                    return Poll::Ready(());
                }
                let expired = Pin::new(&mut timer).poll(cx);
                has_waited |= expired.is_pending();
                expired
            })
            .await;
            if !has_waited {
                // Let ready connections add their requests to the same commit.
                futures_lite::future::yield_now().await;
                self.handle.shared.inbox.take_more(&mut inputs);
            }
            let now = self.clock.now();
            if due <= now {
                inputs.push(Input::Tick);
            }
            if let Some(end) = self.step(now, &mut inputs) {
                return end;
            }
        }
    }

    /// Handles all inputs, then performs all outputs.
    fn step(&self, now: Time, inputs: &mut Vec<Input>) -> Option<End> {
        let Handle { shared, peers, .. } = &self.handle;
        let mut node = self.handle.node.borrow_mut();
        let mut end = None;
        self.port.holds.deliver(now, &mut node, self.limits.trials.holds_records());
        let own = self.limits.trials.holds_level();
        node.set_on_trial(peers.as_ref().map_or(own, |peers| peers.share_trial(own)));
        if let Some(bytes) = shared.capacity_update() {
            node.handle(now, Input::ResponseMemory { bytes });
        }
        // The node must learn of a clock step before it handles records stamped after the step.
        if let Some((wall, trusted)) = self.wall_clock.poll_update(now) {
            node.handle(now, Input::WallClock { now: wall, trusted });
            self.port.time.set_own(trusted.then_some(wall.0));
        }
        for input in inputs.drain(..) {
            if let (Input::PeerUp { node: peer, .. }, Some(peers)) = (&input, peers) {
                // Output for the previous connection must not be sent on this one.
                end = end.or(self.perform(now, &mut node));
                peers.open(*peer);
            }
            let metered = match &input {
                Input::Request { conn, .. } if node.meters_time() => Some((*conn, Instant::now())),
                _ => None,
            };
            if matches!(input, Input::Stop) {
                self.disk.stop();
            }
            node.handle(now, input);
            if let Some((conn, begun)) = metered {
                let time = Nanos(begun.elapsed().as_nanos() as u64);
                node.handle(now, Input::RequestTime { conn, time });
            }
        }
        if let Some(peers) = peers {
            peers.taken();
        }
        end.or(self.perform(now, &mut node))
    }

    /// Performs all outputs.
    fn perform(&self, now: Time, node: &mut Node) -> Option<End> {
        let Handle { shared, peers, .. } = &self.handle;
        let mut operations = Vec::new();
        let mut end = None;
        while let Some(output) = node.poll(now) {
            match output {
                Output::Io(io) => operations.push(io),
                Output::Reply { conn, frame } => {
                    let awaited_login = shared.complete_request(conn, Some(frame));
                    if awaited_login && !node.awaits_login(conn) {
                        shared.logged_in(conn);
                    }
                }
                Output::NoReply { conn } => _ = shared.complete_request(conn, None),
                Output::Authorizer(rights) => shared.authority.set_rights(rights),
                Output::CheckPassword { conn, user, password } => {
                    self.check_password(conn, user, password);
                }
                Output::Mute { conn, muted } => shared.mute(conn, muted),
                Output::Close { conn } => shared.close(conn),
                Output::Send { to, message } => {
                    if let Some(peers) = peers {
                        peers.send(to, message);
                    }
                }
                Output::Peers { addresses, cluster, directory, incarnation, level } => {
                    let addresses = dialable(addresses);
                    let site =
                        peer::SitePeers { addresses, cluster, directory, incarnation, level };
                    self.set_site(site);
                }
                Output::Ready => _ = self.progress.try_send(Progress::Ready),
                Output::Refused(error) => end = Some(End::Refused(error)),
                Output::Stopped => end = Some(End::Stopped),
            }
        }
        self.port.read_only.store(node.is_read_only(), Ordering::Relaxed);
        let mut site = lock(&self.port.site);
        site.set_standing(node.standing(now), self.clock.instant(now));
        site.metadata_index = node.metadata_index();
        drop(site);
        if let Some(peers) = peers {
            peers.set_withdrawn(node.is_read_only());
        }
        if !operations.is_empty() {
            self.disk.note_fetched(node.log().fetched_bytes());
            self.disk.submit(operations);
        }
        end
    }

    /// Checks a password on a background thread, as that takes milliseconds.
    fn check_password(&self, conn: ConnId, user: String, password: Vec<u8>) {
        let shared = self.handle.shared.clone();
        let check = async move {
            let is_right = shared.authority.check(&user, &password).await;
            shared.inbox.push(Input::PasswordChecked { conn, is_right });
        };
        spawn_local(&self.executor, check).detach();
    }

    /// Applies the node's new view of itself and the site.
    fn set_site(&self, site: peer::SitePeers) {
        if let Some(peers) = &self.handle.peers {
            peers.set_site(site);
            peers.set_clock(self.wall_clock.trusted_ms());
        }
        if !self.opened.replace(true) {
            let _ = self.progress.try_send(Progress::Open);
        }
    }

    fn every_second(&self) {
        let Handle { shared, peers, .. } = &self.handle;
        shared.inbox.push(Input::Tick);
        if let Some(peers) = peers {
            peers.set_clock(self.wall_clock.trusted_ms());
        }
        let seconds = u32::try_from(self.clock.now().0 / 1_000_000_000).unwrap_or(u32::MAX);
        // A busy gateway can miss a second.
        let before = shared.seconds.replace(seconds);
        let is_due = |interval: u32| before / interval != seconds / interval;
        if shared.budget.is_backlogged() {
            shared.budget.wake_all();
        }
        let short = shared.is_short_of_memory();
        if short || is_due(PROGRESS_CHECK_SECONDS) {
            let stall_max = if short { STALL_SECONDS_SHORT } else { STALL_SECONDS_MAX };
            for route in shared.routes.borrow().values() {
                if let Route::Socket(socket) = route {
                    socket.check_progress(seconds, stall_max, self.limits.idle_seconds_max);
                }
            }
        }
        shared.release_memory(is_due(TRIM_SECONDS));
    }
}

/// Formats the addresses that have both a host and a port.
fn dialable(addresses: BTreeMap<NodeId, (String, u16)>) -> SmallMap<NodeId, String> {
    let dialable = addresses.into_iter().filter(|(_, (host, port))| !host.is_empty() && *port > 0);
    dialable.map(|(node, (host, port))| (node, Address { host, port }.to_string())).collect()
}

impl Handle {
    pub fn status(&self) -> Status {
        self.node.borrow().status()
    }

    /// Gives read access to the node, for details that the status lacks.
    pub fn inspect<T>(&self, inspect: impl FnOnce(&Node) -> T) -> T {
        inspect(&self.node.borrow())
    }

    /// Bytes of requests that are being received or handled.
    pub fn request_bytes(&self) -> usize {
        self.shared.budget.used()
    }

    pub fn sockets(&self) -> usize {
        self.shared.sockets.get()
    }

    /// Whether clients are accepted, which is from the end of startup to the start of shutdown.
    pub fn is_serving(&self) -> bool {
        self.shared.serving.get()
    }

    pub fn set_serving(&self, serving: bool) {
        self.shared.serving.set(serving);
    }

    /// Requests a clean shutdown. [`Driver::run`] returns once everything is on flash.
    pub fn stop(&self) {
        self.shared.inbox.push(Input::Stop);
    }

    pub fn site(&self) -> SiteView {
        *lock(&self.site)
    }

    /// The connections to the site's other gateways.
    pub fn peers(&self) -> Option<&Rc<Peers>> {
        self.peers.as_ref()
    }

    /// Waits until all pending responses and peer messages are written, or `limit` has passed.
    pub async fn written(&self, limit: Duration) {
        let end = Instant::now() + limit;
        let unsent = || {
            let peers = self.peers.as_ref().map_or(0, |peers| peers.queued_bytes());
            self.shared.unsent_bytes.get() + peers
        };
        while unsent() > 0 && Instant::now() < end {
            sleep(Duration::from_millis(5)).await;
        }
    }
}
