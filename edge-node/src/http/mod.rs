//! Console, metrics, status and API over HTTP/1.1: small and bounded, on a thread of its own, so
//! that no page holds up the broker.
//!
//! | module | what it does |
//! |---|---|
//! | `connection` | requests of a client, one after the other |
//! | `guard`, `login`, `proxy`, `starting` | who may ask, and from which page |
//! | `pages`, `events` | what a browser shows, and what changes there |
//! | `browse`, `operate`, `users` | the API: looks into topics; changes what runs, and who may |
//!
//! Why no HTTP library but a parser of heads: requests are small and come one after the other, and
//! hyper would add 150 KB to a binary that has little room left. Does not compress. Who needs that
//! puts a proxy in front.

mod ages;
mod backup;
mod browse;
mod connection;
mod connectors;
mod console;
mod events;
mod export;
mod login;
mod look;
mod metrics;
mod node;
mod operate;
mod proxy;
mod request;
mod response;
mod starting;
mod status;
mod users;

pub use backup::PIECE_BYTES;
pub use login::Door;
pub use node::Node;

use crate::gateway::bridge::Bridge;
use crate::gateway::guard::Guard;
use crate::gateway::reload::Running;
use async_net::TcpListener;
use connection::Connection;
use console::curve::Curve;
use log::{debug, info};
use smol::{Async, LocalExecutor};
use std::cell::Cell;
use std::fs::File;
use std::io::ErrorKind;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};
use weir_bridge::LocalNode;
use weir_bridge::client::{Bootstrap, Client, Settings};
use weir_bridge::listen::{Admitted, Listener};
use weir_bridge::tls::{self, Acceptor};

/// A page needs two connections, one of them for its events; scrapers and tools a few more.
const CONNECTIONS_MAX: usize = 64;

/// What the pages show, and who may see it.
pub struct Parts {
    pub node: Node,
    pub bridge: Arc<Bridge>,
    pub running: Arc<Running>,
    pub guard: Arc<Guard>,
    pub door: Door,
    /// To the node in this process, for what the status does not hold.
    pub port: Arc<dyn LocalNode>,
    /// The flash log, for backups.
    pub log: Arc<File>,
}

struct State {
    parts: Parts,
    client: Client,
    readings: browse::Cache,
    looked: status::Looked,
    curve: Curve,
    ages: ages::Ages,
    started: Instant,
    starting: starting::Starting,
    connections: Cell<usize>,
    /// Pages that are being kept up to date.
    watched: Cell<usize>,
    unread_bytes: Cell<usize>,
}

/// Serves until the process ends; with an acceptor clients speak TLS.
pub fn start(
    listeners: [(Option<TcpListener>, Option<Arc<Acceptor>>); 2],
    parts: Parts,
) -> Result<(), String> {
    let listeners = listeners.into_iter();
    let listeners = listeners.filter_map(|(listener, acceptor)| Some((listener?, acceptor)));
    let listeners: Vec<_> = listeners.collect();
    if listeners.is_empty() {
        return Ok(());
    }
    let started = Instant::now();
    let run = move || {
        let mut settings = Settings::new(Bootstrap::Local(parts.port.clone()), "weir-console");
        settings.retry_for = Duration::from_secs(5);
        let state = Rc::new(State {
            parts,
            client: Client::new(settings),
            readings: browse::Cache::default(),
            looked: status::Looked::default(),
            curve: Curve::default(),
            ages: ages::Ages::default(),
            started,
            starting: starting::Starting::default(),
            connections: Cell::new(0),
            watched: Cell::new(0),
            unread_bytes: Cell::new(0),
        });
        let executor = Rc::new(LocalExecutor::new());
        for listener in listeners {
            executor.spawn(serve(listener, state.clone(), executor.clone())).detach();
        }
        smol::block_on(executor.run(state.curve.draw(&state)));
    };
    let thread = std::thread::Builder::new().name("weir-http".into()).spawn(run);
    thread.map(drop).map_err(|error| format!("cannot start a thread for HTTP: {error}"))
}

async fn serve(
    (socket, acceptor): (TcpListener, Option<Arc<Acceptor>>),
    state: Rc<State>,
    executor: Rc<LocalExecutor<'static>>,
) {
    let listener = Listener::new("http", acceptor);
    let socket: Arc<Async<std::net::TcpListener>> = socket.into();
    loop {
        let (stream, peer) = listener.next(&socket).await;
        if state.connections.get() >= CONNECTIONS_MAX {
            listener.refuse(peer, &format!("{CONNECTIONS_MAX} connections are open"));
            continue;
        }
        // They are few, so whoever has been served nothing counts, also where nobody logs in.
        let admitted = listener.admit((&stream, peer), true, &state.parts.door.authority);
        let Some(Admitted { tls, place }) = admitted else { continue };
        state.connections.set(state.connections.get() + 1);
        let state = state.clone();
        let connection = async move {
            match Connection::serve(&state, (stream, tls), peer, place).await {
                Err(error) if error.kind() == ErrorKind::InvalidData => {
                    info!("http: {peer}: closed: {}", tls::explain(&error));
                }
                Err(error) => debug!("http: {peer}: {error}"),
                Ok(()) => {}
            }
            state.connections.set(state.connections.get() - 1);
        };
        executor.spawn(connection).detach();
    }
}
