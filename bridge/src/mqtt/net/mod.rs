//! Sockets and channels around the [`Hub`]: one thread, one executor.
//!
//! All sockets are read into one buffer, and only what is left of a packet is kept.
//! Acknowledgements gather in the connections while one answer of the node is taken, and go out
//! with one write each.
//!
//! ```text
//! accept    new connections, TLS               serve       connections, one after the other
//! reactor   which sockets are ready
//! produce   records to partitions' leaders     fetch       records for subscribers
//! shared    shared subscriptions               membership  how gateways divide their messages
//! takeover  sessions of other gateways         downlink    messages that Kafka clients write
//! retain    the newest of those                unfinished  who has not acknowledged them
//! source    connections to existing brokers    clients     the list of connected clients
//! login     passwords, on other threads        restore     sessions of an earlier run
//! websocket MQTT over WebSocket                signal      how tasks wake each other
//! ```

pub(super) mod accept;
pub(super) mod clients;
pub(super) mod downlink;
pub(super) mod fetch;
pub(super) mod login;
pub(super) mod membership;
pub(super) mod produce;
pub(super) mod reactor;
pub(super) mod restore;
pub(super) mod retain;
mod serve;
pub(super) mod shared;
pub(super) mod signal;
pub(super) mod source;
pub(super) mod takeover;
pub(super) mod unfinished;
pub(super) mod websocket;

use self::fetch::Fetcher;
use self::reactor::{Reactor, Ready, TRANSPORTS};
use self::serve::write;
use self::signal::Signal;

use super::clock::{Clock, earlier};
use super::hub::Hub;
use super::websocket::Guard;
use crate::LocalNode;
use crate::client::Client;
use crate::ingest::{LOCAL, Wanted, topics};
use crate::slab::Key;
use crate::tls::Acceptor;
use smol::{LocalExecutor, Timer};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::io;
use std::net::TcpStream;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// What is read from a socket at once.
const READ_BYTES: usize = 64 << 10;

pub(crate) struct Net {
    pub hub: RefCell<Hub>,
    /// Its tasks hold this; when it is dropped, they end, and so do their sockets.
    executor: Weak<LocalExecutor<'static>>,
    pub client: Client,
    pub reactor: Reactor,
    pub(super) acceptor: Option<Arc<Acceptor>>,
    read_buffer: RefCell<Vec<u8>>,
    /// Looks at those who ask for a WebSocket.
    guard: Guard,
    /// For each broker of the ingest: there may be a request to send.
    pub brokers: RefCell<Vec<Rc<Signal>>>,
    /// There may be a topic to open.
    open: Signal,
    /// There may be leaders to look for.
    pub seek: Signal,
    /// There may be readers whose partitions' ends are not known.
    pub(super) place: Signal,
    /// Somebody may have to ask where the topic of retained messages ends.
    pub(super) retained: Signal,
    /// There may be sessions to read that move here.
    pub(super) moving: Signal,
    /// There may be shared subscriptions that nobody reads for.
    pub(super) share: Signal,
    /// There may be passwords to check.
    pub(super) login: Signal,
    /// Subscriptions may wait until records are retained.
    pub(super) downlink: Signal,
    pub(super) fetchers: RefCell<Vec<Fetcher>>,
    pub(super) local: Arc<dyn LocalNode>,
    /// There may be a connection to accept, by [`Transport`].
    pub(super) accept: [Signal; TRANSPORTS],
    /// Nobody is waited for any longer than needed.
    pub is_stopping: Cell<bool>,
    /// Somebody has to be looked at earlier than was thought.
    tick: Signal,
    tick_at: Cell<Option<Instant>>,
}

impl Net {
    pub fn new(
        hub: Hub,
        client: Client,
        reactor: Reactor,
        local: Arc<dyn LocalNode>,
        acceptor: Option<Arc<Acceptor>>,
        guard: Guard,
        executor: Weak<LocalExecutor<'static>>,
    ) -> Rc<Net> {
        Rc::new(Net {
            hub: RefCell::new(hub),
            executor,
            client,
            reactor,
            acceptor,
            read_buffer: RefCell::new(vec![0; READ_BYTES]),
            guard,
            brokers: RefCell::default(),
            open: Signal::default(),
            seek: Signal::default(),
            place: Signal::default(),
            retained: Signal::default(),
            moving: Signal::default(),
            share: Signal::default(),
            login: Signal::default(),
            downlink: Signal::default(),
            fetchers: RefCell::default(),
            local,
            accept: Default::default(),
            is_stopping: Cell::new(false),
            tick: Signal::default(),
            tick_at: Cell::new(None),
        })
    }

    /// Begins a task that nobody waits for.
    fn begin(&self, task: impl Future<Output = ()> + 'static) {
        if let Some(executor) = self.executor.upgrade() {
            executor.spawn(task).detach();
        }
    }

    /// After anything has happened: what is owed is written, and whoever has something to do is
    /// woken.
    pub fn settle(&self) {
        let mut hub = self.hub.borrow_mut();
        let hub = &mut *hub;
        if !hub.wills.is_empty() {
            hub.publish_wills(clock());
            let again = (!hub.wills.is_empty()).then(|| Instant::now() + Duration::from_secs(1));
            hub.tick_before = earlier(hub.tick_before, again);
        }
        let now = Instant::now();
        hub.hand_out(now);
        while !hub.dirty.is_empty() {
            let mut dirty = std::mem::take(&mut hub.dirty);
            for key in dirty.drain(..) {
                write(hub, key);
            }
            hub.dirty = dirty;
            // Sockets that have taken everything have room for more.
            hub.hand_out(now);
        }
        if let Some(when) = hub.tick_before.take() {
            self.look_before(when);
        }
        hub.delivery.count(&hub.counters);
        hub.counters.sessions.store(hub.lasting_count as u64, Relaxed);
        hub.counters.queued_bytes.store(hub.ingest.queued_bytes() as u64, Relaxed);
        let flush = !hub.dirty_sessions.is_empty();
        // This gateway's own queue always has a task, so it is there that pauses end, those
        // of partitions that others lead, too.
        let pauses = hub.ingest.deadline().is_some();
        for (number, broker) in self.brokers.borrow().iter().enumerate() {
            if flush || pauses && number == LOCAL || self.sends_now(hub, number) {
                broker.notify();
            }
        }
        if hub.ingest.has_wanted() {
            self.open.notify();
        }
        if hub.ingest.has_sought() {
            self.seek.notify();
        }
        if hub.elsewhere.has_to_read() {
            self.moving.notify();
        }
        if hub.delivery.readers.has_unplaced() || !hub.delivery.moments.is_empty() {
            self.place.notify();
        }
        if hub.logins.has_next() {
            self.login.notify();
        }
        if !hub.delivery.downlink.waiting.is_empty() {
            self.downlink.notify();
        }
        if hub.delivery.retained.has_to_ask() {
            self.retained.notify();
        }
        if hub.delivery.groups.has_new() {
            self.share.notify();
        }
        if std::mem::take(&mut hub.delivery.changed) {
            self.wake_fetchers();
        }
    }

    /// A socket has become ready, or a request has waited long enough for more records.
    pub fn ready(&self, ready: Ready) {
        match ready {
            Ready::Time => self.brokers.borrow().iter().for_each(|broker| broker.notify()),
            Ready::Listener(transport) => self.accept[transport as usize].notify(),
            Ready::Connection { key, readable, writable, hung_up } => {
                let Hub { connections, awake, .. } = &mut *self.hub.borrow_mut();
                if let Some(connection) = connections.get_mut(key) {
                    connection.readable |= readable;
                    connection.writable |= writable;
                    connection.hung_up |= hung_up;
                    connection.wake(key, awake);
                }
            }
        }
    }

    /// Gives a connection its socket.
    pub fn register(&self, key: Key, socket: TcpStream) -> io::Result<()> {
        let (mut hub, now) = (self.hub.borrow_mut(), Instant::now());
        if let Err(error) = self.reactor.add_connection(&socket, key) {
            hub.closed(key, now);
            return Err(error);
        }
        if let Some(connection) = hub.connections.get_mut(key) {
            connection.socket = Some(socket);
        }
        drop(hub);
        self.look_before(now + Duration::from_secs(10));
        Ok(())
    }

    /// The next look at everybody is not later than this.
    fn look_before(&self, when: Instant) {
        if self.tick_at.get().is_none_or(|at| at > when) {
            self.tick.notify();
        }
    }

    /// Looks at everybody whenever somebody's time may be over, once a second at most.
    pub async fn look_after(self: Rc<Net>) {
        loop {
            let clock = clock();
            let next = self.hub.borrow_mut().tick(clock);
            let trimmed = self.hub.borrow_mut().trimmed();
            self.settle();
            if let Some(below) = trimmed
                && let Err(error) = self.delete_sessions(below).await
            {
                log::debug!("mqtt: {error}");
            }
            let at = next.map(|next| next.max(clock.now + Duration::from_secs(1)));
            self.tick_at.set(at);
            self.tick.wait_until(at).await;
        }
    }

    async fn delete_sessions(&self, below: i64) -> Result<(), crate::client::Error> {
        let topic = super::session::topic(self.hub.borrow().ingest.node());
        topics::delete_below(&self.client, &topic, below).await
    }

    /// Opens the topics that are wanted.
    ///
    /// The topics of the rules are created at once, so that consumers find them before the first
    /// reading. They are opened only when a client needs a topic, because until then an operator
    /// may create them anew with other partitions.
    pub async fn open_topics(self: Rc<Net>) {
        if !self.hub.borrow().ingest.has_wanted() {
            self.create_rule_topics();
        }
        while !self.hub.borrow().ingest.has_wanted() {
            self.open.wait().await;
        }
        self.hub.borrow_mut().open_rule_topics();
        loop {
            while let Some(wanted) = self.hub.borrow_mut().ingest.next_wanted() {
                let net = self.clone();
                self.begin(net.open_topic(wanted));
            }
            self.open.wait().await;
        }
    }

    fn create_rule_topics(&self) {
        let hub = self.hub.borrow();
        for topic in hub.rule_topics.iter().flatten().collect::<BTreeSet<_>>() {
            let (client, wanted) = (self.client.clone(), hub.ingest.wanted(*topic));
            self.begin(async move {
                if let Err(error) = topics::open(&client, &wanted).await {
                    log::warn!("mqtt: {error}; trying again when the first message arrives");
                }
            });
        }
    }

    async fn open_topic(self: Rc<Net>, wanted: Wanted) {
        loop {
            let result = topics::open(&self.client, &wanted).await;
            if self.hub.borrow_mut().opened(&wanted, result, Instant::now()) {
                break;
            }
            Timer::after(Duration::from_secs(1)).await;
        }
        self.connect_brokers();
        self.settle();
    }
}

/// What the clocks say now.
pub(super) fn clock() -> Clock {
    let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Clock { now: Instant::now(), wall_ms: wall.as_millis() as i64 }
}
