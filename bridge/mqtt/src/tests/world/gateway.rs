//! The MQTT thread of a gateway: its real tasks, polled by the test.

use crate::hub::Hub;
use crate::net::Net;
use crate::net::context::{Context, Query};
use crate::net::reactor::Reactor;
use crate::reload::{Change, Compiled};
use crate::rules::settings;
use crate::running::Running;
use crate::source::Source;
use crate::status::{Counters, Status};
use crate::thread::{Setup, begin, wind_down};
use async_channel::{Receiver, Sender};
use smol::LocalExecutor;
use std::cell::{Cell, OnceCell, RefMut};
use std::net::{IpAddr, TcpStream};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Instant;
use weir_client::LocalNode;
use weir_net::auth::Authority;
use weir_net::listen::Admitted;
use weir_net::tls::MaybeTls;

pub(in crate::tests) struct Gateway {
    executor: Rc<LocalExecutor<'static>>,
    /// Set when startup is complete.
    started: Rc<OnceCell<(Rc<Context>, Rc<Net>)>>,
    has_stopped: Rc<Cell<bool>>,
    authority: Arc<Authority>,
    counters: Arc<Counters>,
    queries: Sender<Query>,
    changes: Sender<Change>,
}

impl Gateway {
    pub(super) fn start(
        settings: &settings::Mqtt,
        local: Arc<dyn LocalNode>,
        authority: Arc<Authority>,
    ) -> Gateway {
        let (queries, query_receiver) = async_channel::bounded(16);
        let (changes, change_receiver) = async_channel::bounded(1);
        let compiled = Compiled::new(settings).unwrap();
        let counters =
            Arc::new(Counters::new(compiled.sources.iter().map(Source::status).collect()));
        let setup = Setup {
            compiled,
            changes: change_receiver,
            listeners: Vec::new(),
            origin_check: Box::new(|_| None),
            local,
            authority: authority.clone(),
            acceptor: None,
            registry: None,
            counters: counters.clone(),
            serving: async_channel::bounded(1).1,
            query_receiver,
            stopped: async_channel::bounded(1).1,
            reactor: Reactor::new().unwrap(),
        };
        let (executor, started) = (Rc::new(LocalExecutor::new()), Rc::new(OnceCell::new()));
        executor.spawn(start(setup, Rc::downgrade(&executor), started.clone())).detach();
        let has_stopped = Rc::default();
        Gateway { executor, started, has_stopped, authority, counters, queries, changes }
    }

    /// Returns a channel that closes when the settings are in force.
    pub fn reload(&self, settings: &settings::Mqtt) -> Receiver<()> {
        let (done, is_done) = async_channel::bounded(1);
        let compiled = Compiled::new(settings).unwrap();
        let change = Change { compiled, listeners: Vec::new(), downlinks: None, done };
        assert!(self.changes.force_send(change).is_ok());
        is_done
    }

    pub fn hub(&self) -> RefMut<'_, Hub> {
        self.started().0.hub()
    }

    /// Whether a merge is in its last pass. Unlike [`Gateway::hub`], this does not wake the hub.
    pub fn finishes_merge(&self) -> bool {
        self.started().0.peek().mode().holds_messages()
    }

    fn started(&self) -> &(Rc<Context>, Rc<Net>) {
        self.started.get().expect("the gateway serves")
    }

    pub(super) fn serves(&self) -> bool {
        self.started.get().is_some()
    }

    pub(super) fn stop(&self) {
        let (context, has_stopped) = (self.started().0.clone(), self.has_stopped.clone());
        let stop = async move {
            wind_down(&context).await;
            has_stopped.set(true);
        };
        self.executor.spawn(stop).detach();
    }

    pub(super) fn has_stopped(&self) -> bool {
        self.has_stopped.get()
    }

    /// Asks for the counters that are not kept up to date.
    pub(super) fn refresh_status(&self) {
        self.queries.try_send(Box::new(|context| context.hub_now().update_status())).ok().unwrap();
    }

    pub fn status(&self) -> Status {
        self.counters.status()
    }

    /// Hands over a connection, as a listener does. Returns whether it is accepted.
    pub(super) fn accept(&self, socket: TcpStream, address: IpAddr) -> bool {
        let mut hub = self.started().0.hub_now();
        let place =
            match hub.auth().requires_login().then(|| self.authority.pending().enter(address)) {
                Some(None) => return false,
                place => place.flatten(),
            };
        let Some(key) = hub.accepted() else { return false };
        hub.arrived(key, address, Admitted { tls: MaybeTls::default(), place });
        drop(hub);
        self.started().1.register(key, socket).is_ok()
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.started.get()?.1.deadline()
    }

    /// Polls the sockets once and the tasks until all of them wait. Returns whether any task ran.
    pub(super) fn run(&self) -> bool {
        self.started.get().into_iter().for_each(|(_, net)| net.poll_events());
        (0..50).take_while(|_| self.executor.try_tick()).count() > 0
    }
}

/// Performs the MQTT thread's startup, up to accepting connections.
async fn start(
    setup: Setup,
    executor: Weak<LocalExecutor<'static>>,
    started: Rc<OnceCell<(Rc<Context>, Rc<Net>)>>,
) {
    let (context, upgraded) = begin(&setup, executor).await.unwrap();
    let net = Net::new(context.clone(), setup.reactor, None, setup.origin_check);
    net.start(setup.query_receiver);
    let mut running = Running::new(net.clone(), setup.serving);
    running.start(setup.listeners, upgraded).await;
    let _ = started.set((context, net));
    running.follow(setup.changes).await;
}
