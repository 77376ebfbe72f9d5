//! Sockets and channels around the [`Hub`]: one thread, one executor.
//!
//! All sockets are read into one buffer, and only incomplete packets are kept. Acknowledgements
//! accumulate while a response from the node is processed, and are then sent with one write per
//! connection.
//!
//! ```text
//! accept     new connections, TLS             serve       reads and writes all connections
//! reactor    socket readiness                 websocket   MQTT over WebSocket
//! produce    records to partition leaders     listeners   the bound sockets
//! ```
//!
//! The other modules need no sockets, only a [`Context`]:
//!
//! ```text
//! start      from the log to a running hub    restore     sessions of an earlier run
//! actions    the hub's I/O requests           tails       partitions that it follows
//! shared     shared subscriptions             membership  how gateways divide their messages
//! takeover   sessions of other gateways       manage      an operator's requests
//! waiting    messages that are encoded late   expiry      expired retained messages
//! ```
//!
//! [Commands](crate::commands::tasks), [cuts](crate::cut::tasks) and
//! [sources](crate::source::tasks) have their tasks in their own directories.

mod accept;
pub(super) mod actions;
mod births;
pub(super) mod context;
pub(super) mod devices;
mod expiry;
#[cfg(test)]
mod inspect;
pub(super) mod listeners;
mod manage;
mod membership;
mod produce;
pub(super) mod reactor;
pub(super) mod restore;
mod serve;
mod shared;
pub(super) mod start;
pub(super) mod tails;
pub(super) mod takeover;
mod waiting;
mod websocket;

use self::context::{Context, Query};
use self::reactor::{Reactor, Ready, TRANSPORTS};
use super::hub::Action;
use crate::cut::tasks::alone;
use crate::ingest::LOCAL;
use async_channel::Receiver;
use std::cell::{Cell, RefCell};
use std::io;
use std::net::TcpStream;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};
use weir_net::runtime::receive_buffers::ReceiveBuffers;
use weir_net::runtime::{self, Signal};
use weir_net::tls::Acceptor;
use weir_net::websocket::OriginCheck;
use weir_packet::slab::Key;

/// Minimum time between two ticks.
const TICK_GAP: Duration = Duration::from_millis(100);

/// Interval at which permissions are checked for changes, so that a revocation takes effect within
/// a second.
const PERMISSIONS_EVERY: Duration = Duration::from_millis(500);

/// Maximum size of one read from a socket.
const READ_BYTES: usize = 64 << 10;

pub(crate) struct Net {
    context: Rc<Context>,
    reactor: Reactor,
    acceptor: Option<Arc<Acceptor>>,
    read_buffer: RefCell<Vec<u8>>,
    receive_buffers: RefCell<ReceiveBuffers>,
    /// Validates WebSocket upgrade requests.
    origin_check: OriginCheck,
    /// One signal per broker of the ingest, set when there may be a request to send.
    brokers: RefCell<Vec<Rc<Signal>>>,
    /// The era in which their tasks were spawned.
    era: Cell<u64>,
    /// One signal per transport, set when there may be a connection to accept.
    accept: [Signal; TRANSPORTS],
    /// A tick is due earlier than `tick_at`.
    tick: Signal,
    tick_at: Cell<Option<Instant>>,
}

impl Net {
    pub fn new(
        context: Rc<Context>,
        reactor: Reactor,
        acceptor: Option<Arc<Acceptor>>,
        origin_check: OriginCheck,
    ) -> Rc<Net> {
        Rc::new(Net {
            context,
            reactor,
            acceptor,
            read_buffer: RefCell::new(vec![0; READ_BYTES]),
            receive_buffers: RefCell::default(),
            origin_check,
            brokers: RefCell::default(),
            era: Cell::new(0),
            accept: Default::default(),
            tick: Signal::default(),
            tick_at: Cell::new(None),
        })
    }

    pub fn context(&self) -> &Rc<Context> {
        &self.context
    }

    /// Starts the tasks that serve the connections and produce their records.
    pub fn start(self: &Rc<Net>, query_receiver: Receiver<Query>) {
        self.connect_brokers();
        self.context.spawn(self.clone().follow_changes());
        self.context.spawn(alone::supervise(self.context.clone()));
        self.context.spawn(self.clone().serve());
        self.context.spawn(self.clone().run_ticks());
        self.context.spawn(self.clone().watch_node());
        self.context.spawn(self.clone().serve_queries(query_receiver));
    }

    async fn serve_queries(self: Rc<Net>, query_receiver: Receiver<Query>) {
        while let Ok(query) = query_receiver.recv().await {
            query(&self.context);
        }
    }

    /// Runs the thread until `task` is done.
    pub fn block_on(&self, task: impl Future<Output = ()>) {
        self.reactor.block_on(task, |ready| self.ready(ready));
    }

    /// Flushes the hub whenever another task has changed it.
    pub async fn follow_changes(self: Rc<Net>) {
        loop {
            self.connect_brokers();
            self.flush();
            self.context.changed().await;
        }
    }

    /// Lets the hub finish its pending work, writes its output, and spawns its actions.
    fn flush(&self) {
        let mut hub = self.context.hub_now();
        let mut has_written = true;
        // Writing the output frees buffer space, so the hub may be able to deliver more.
        while std::mem::take(&mut has_written) {
            hub.run_pending();
            while let Some(key) = hub.connections().next_dirty() {
                hub.write(key);
                has_written = true;
            }
        }
        while let Some(action) = hub.poll_action() {
            let is_login = matches!(action, Action::CheckPassword(_));
            let task = actions::perform(self.context.clone(), action);
            if is_login { self.context.spawn(task) } else { self.context.spawn_in_era(task) }
        }
        if let Some(when) = hub.connections().take_deadline() {
            self.tick_before(when);
        }
        // The local queue always has a task, so that task writes the session records and ends the
        // backoffs of all partitions.
        let has_work = hub.has_unwritten() || hub.ingest().deadline().is_some();
        for (number, broker) in self.brokers.borrow().iter().enumerate() {
            if has_work && number == LOCAL || self.sends_now(hub.ingest(), number) {
                broker.notify();
            }
        }
        let pause = if has_work { Duration::ZERO } else { hub.read_pause() };
        self.reactor.pause_when_idle(pause);
    }

    /// Handles a socket that became ready, or the end of a request's wait for more records.
    fn ready(&self, ready: Ready) {
        match ready {
            Ready::Time => self.brokers.borrow().iter().for_each(|broker| broker.notify()),
            Ready::Listener(transport) => self.accept[transport as usize].notify(),
            Ready::Connection { key, readable, writable, hung_up } => {
                let mut hub = self.context.peek();
                if let Some(connection) = hub.connections().get_mut(key) {
                    connection.socket_mut().mark_ready(readable, writable, hung_up);
                    hub.connections().wake(key);
                }
            }
        }
    }

    /// Attaches a socket to a connection and registers it with the reactor.
    pub fn register(&self, key: Key, socket: TcpStream) -> io::Result<()> {
        let mut hub = self.context.hub_now();
        if let Err(error) = self.reactor.add_connection(&socket, key) {
            hub.closed(key);
            return Err(error);
        }
        if let Some(connection) = hub.connections().get_mut(key) {
            connection.socket_mut().attach(socket);
        }
        drop(hub);
        self.tick_before(runtime::now() + Duration::from_secs(10));
        Ok(())
    }

    /// Schedules a tick no later than `when`.
    fn tick_before(&self, when: Instant) {
        if self.tick_at.get().is_none_or(|at| at > when) {
            self.tick_at.set(Some(when));
            self.tick.notify();
        }
    }

    /// Ticks whenever something may be due. A tick visits all connections and sessions, so the
    /// deadlines that it finds share one tick a second.
    pub async fn run_ticks(self: Rc<Net>) {
        loop {
            let now = runtime::now();
            let next = self.context.hub_now().tick();
            self.tick_at.set(next.map(|next| next.max(now + Duration::from_secs(1))));
            self.flush();
            let due = || self.tick_at.get().map(|at| at.max(now + TICK_GAP));
            while due().is_none_or(|at| at > runtime::now()) {
                self.tick.wait_until(due()).await;
            }
        }
    }

    /// Follows changes of the permissions, and of whether the node can write.
    async fn watch_node(self: Rc<Net>) {
        loop {
            runtime::tick(PERMISSIONS_EVERY).await;
            let has_changed = self.context.hub_now().enforce_permissions();
            let is_read_only = self.context.client().is_read_only();
            if self.context.peek().ingest().set_read_only(is_read_only, runtime::now())
                || has_changed
            {
                self.flush();
            }
        }
    }
}
