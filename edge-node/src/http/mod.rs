//! The HTTP/1.1 server for the API, the console and the metrics. It runs on its own thread, so that
//! no request delays the broker.
//!
//! | module | purpose |
//! |---|---|
//! | `connection` | runs hyper on a client's socket; timeouts and limits |
//! | `request`, `body`, `response` | parameters from query strings, forms and JSON; responses |
//! | `routes`, `dispatch` | the route table, and the checks that precede a handler |
//! | `login`, `proxy`, `starting` | authentication |
//! | `api` | handlers that parse a request, call `admin` and render the result |
//! | `console`, `forms`, `events` | the console's pages, their forms and their live updates |
//! | `registry` | the schema registry's API, with a thread and connections of its own |
//! | `fleet` | the server of `weir fleet serve`, which runs without a gateway |
//!
//! The server does not compress responses or speak HTTP/2. A reverse proxy can add both.

mod ages;
mod api;
mod body;
mod browse;
mod connection;
mod console;
mod dispatch;
mod events;
mod first_line;
pub mod fleet;
mod forms;
mod login;
mod metrics;
mod proxy;
mod record_access;
mod registry;
mod request;
mod response;
mod routes;
mod starting;
mod status;
mod tally;

pub use api::backup::CHUNK_BYTES;
pub use login::AuthConfig;

use crate::gateway::bridge::Bridge;
use crate::gateway::listeners::Contact;
use crate::gateway::node::Node;
use crate::gateway::observer::Observer;
use crate::gateway::origin::OriginGuard;
use crate::gateway::reload::Running;
use crate::machine::spawn_thread;
use crate::status::history::History;
use log::debug;
use smol::LocalExecutor;
use std::cell::{Cell, RefCell};
use std::fs::File;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tally::Tally;
use weir_client::LocalNode;
use weir_client::{Bootstrap, Client, Settings};
use weir_net::auth::Authority;
use weir_net::listen::{Admitted, Endpoint, Listener};
use weir_net::runtime::spawn_local;
use weir_net::tls::Acceptor;
use weir_schema::Registry;

/// Requests are rejected while clients have left this many bytes of responses unread. The metrics
/// of 10,000 partitions take 3 MB.
const UNREAD_BYTES_MAX: usize = 8 << 20;
const BUSY: &str = "other clients are not reading their responses: try again";

/// The parts of the gateway that the server uses.
#[derive(Clone)]
pub struct Parts {
    pub node: Node,
    pub bridge: Arc<Bridge>,
    pub observer: Arc<Observer>,
    pub running: Arc<Running>,
    pub guard: Arc<OriginGuard>,
    pub auth: AuthConfig,
    /// The in-process Kafka connection to this gateway's node.
    pub port: Arc<dyn LocalNode>,
    /// The flash log, for backups.
    pub log: Arc<File>,
    pub contact: Contact,
}

/// A listener with an acceptor uses TLS.
type Listeners = [(Option<Endpoint>, Option<Arc<Acceptor>>); 2];

/// The API that a server offers.
enum Service {
    Console(Rc<State>),
    Registry(Rc<State>, Registry),
    Fleet(Rc<fleet::State>),
}

/// The state that the connections of a server share, whatever it serves.
struct Server {
    service: Service,
    authority: Arc<Authority>,
    connections: Tally,
    unread_bytes: Tally,
}

struct State {
    parts: Parts,
    client: Client,
    /// See [`record_access::take_turn`].
    turn: smol::lock::Mutex<()>,
    readings: browse::Cache,
    histories: api::history::Cache,
    snapshots: status::SnapshotCache,
    trends: RefCell<History>,
    ages: ages::Ages,
    mirror_jobs: weir_admin::mirror::Jobs,
    started: Instant,
    /// Set once the node has the site's current users and ACLs.
    has_users: Cell<bool>,
    event_streams: Tally,
    downloads: Tally,
    unread_bytes: Tally,
    /// The size of the request bodies in memory.
    body_bytes: Tally,
}

impl State {
    fn index(&self) -> weir_admin::index::Index {
        self.parts.bridge.index()
    }
}

impl Service {
    fn connections_max(&self) -> usize {
        match self {
            // A page needs two, one of them for its events; scrapers and tools a few more.
            Service::Console(_) | Service::Fleet(_) => 64,
            // Every serializer keeps its connection open.
            Service::Registry(..) => 512,
        }
    }

    /// The idle timeout of a client that has logged in.
    fn idle_timeout(&self) -> Duration {
        match self {
            Service::Console(_) | Service::Fleet(_) => Duration::from_secs(30),
            Service::Registry(..) => Duration::from_secs(120),
        }
    }
}

/// Serves the API, the console and the metrics until the process ends.
pub fn start(listeners: Listeners, parts: Parts) -> Result<(), String> {
    if listeners.iter().all(|(listener, _)| listener.is_none()) {
        parts.contact.requests.close();
    }
    start_service(None, listeners, parts)
}

/// Serves the schema registry, if there is one, until the process ends.
pub fn start_registry(listeners: Listeners, parts: Parts) -> Result<(), String> {
    let Some(registry) = parts.bridge.registry() else { return Ok(()) };
    start_service(Some(registry), listeners, parts)
}

/// Serves the registry if one is given, and otherwise the console.
fn start_service(
    registry: Option<Registry>,
    listeners: Listeners,
    parts: Parts,
) -> Result<(), String> {
    let bound = |(listener, acceptor): (Option<Endpoint>, _)| Some((listener?, acceptor));
    let listeners: Vec<_> = listeners.into_iter().filter_map(bound).collect();
    if listeners.is_empty() {
        return Ok(());
    }
    let started = Instant::now();
    let name = if registry.is_some() { "weir-registry" } else { "weir-http" };
    let run = move || {
        let mut settings = Settings::new(Bootstrap::Local(parts.port.clone()), "weir-console");
        settings.retry_for = Duration::from_secs(5);
        let state = Rc::new(State {
            parts,
            client: Client::new(settings),
            turn: Default::default(),
            readings: browse::Cache::default(),
            histories: Default::default(),
            snapshots: status::SnapshotCache::default(),
            trends: RefCell::default(),
            ages: ages::Ages::default(),
            mirror_jobs: Default::default(),
            started,
            has_users: Cell::new(false),
            event_streams: Tally::default(),
            downloads: Tally::default(),
            unread_bytes: Tally::default(),
            body_bytes: Tally::default(),
        });
        let server = Rc::new(Server {
            service: match registry {
                Some(registry) => Service::Registry(state.clone(), registry),
                None => Service::Console(state.clone()),
            },
            authority: state.parts.auth.authority.clone(),
            connections: Tally::default(),
            unread_bytes: state.unread_bytes.clone(),
        });
        let executor = Rc::new(LocalExecutor::new());
        for listener in listeners {
            spawn_local(&executor, serve(listener, server.clone(), executor.clone())).detach();
        }
        weir_net::runtime::block_on(executor.run(async {
            match server.service {
                Service::Console(_) => {
                    smol::future::zip(
                        status::maintain(&state),
                        api::site_status::answer_peers(&state),
                    )
                    .await;
                }
                _ => std::future::pending().await,
            }
        }));
    };
    let thread = spawn_thread(name, weir_schema::STACK_BYTES, Box::new(run));
    thread.map(drop).map_err(|error| format!("cannot start a thread for HTTP: {error}"))
}

async fn serve(
    (socket, acceptor): (Endpoint, Option<Arc<Acceptor>>),
    server: Rc<Server>,
    executor: Rc<LocalExecutor<'static>>,
) {
    let name = if matches!(server.service, Service::Registry(..)) { "registry" } else { "http" };
    let listener = Listener::new(name, acceptor);
    let connections_max = server.service.connections_max();
    loop {
        let (stream, peer) = listener.next(&socket).await;
        if server.connections.get() >= connections_max {
            listener.refuse(peer, &format!("{connections_max} connections are open"));
            continue;
        }
        // Connections are scarce, so the limit per address applies even if no login is required.
        let admitted = listener.admit((&stream, peer), true, &server.authority);
        let Some(Admitted { tls, place }) = admitted else { continue };
        let (share, server) = (server.connections.add(1), server.clone());
        let connection = async move {
            if let Err(error) = connection::serve(server, (stream, tls), peer, place).await {
                debug!("http: {peer}: {error}");
            }
            drop(share);
        };
        spawn_local(&executor, connection).detach();
    }
}
