//! The MQTT broker for 3.1.1 and 5.0: accepts clients, stores their publishes in the log, and
//! delivers messages to subscribers.
//!
//! ```text
//! packet      encoding and validation of packets
//! websocket   MQTT over WebSocket: handshake and frames
//! rules       settings, and the rules that map between MQTT and Kafka topics
//! topics      applies the rules to messages; the gateway's internal topics
//! encoding    payloads that rules encode with a schema
//! waiting     payloads whose schema is not available yet
//! connection  the state of each connection, its login and its permissions
//! session     persistent state: sessions and wills
//! delivery    subscriptions, retained messages and delivery to subscribers
//! notices     coordination of the delivery log between gateways
//! commands    downlinks: records of Kafka topics that are sent to devices, each once
//! cut         service without the site, and the merge that ends it
//! source      connections to other brokers
//! mode        standalone, in a site or alone, and the decisions that depend on that
//! pipeline    the way of a message to its topic and its subscribers
//! stats       totals, and the messages under `$SYS`
//! hub         the handlers for each packet and event, without I/O
//! net         sockets, and the tasks that perform the hub's Kafka requests
//! thread      the start and the end of the broker's thread
//! wiring      how the configuration connects sources, rules and topics
//! status      counters for other threads
//! devices     inspection and management of clients, for other threads
//! history     the recent events of each client
//! clock       the time, as passed to the hub
//! safeguard   safeguards that the simulation disables to test its checkers
//! ```

mod clock;
mod commands;
mod connection;
mod cut;
mod delivery;
pub mod devices;
mod encoding;
mod history;
mod hub;
mod ingest;
mod lazy_box;
mod mode;
mod net;
mod notices;
mod packet;
mod pipeline;
mod rules;
mod safeguard;
mod session;
mod slab;
mod source;
mod stats;
mod status;
mod thread;
mod topics;
mod waiting;
mod websocket;
mod wiring;

pub use net::devices::Devices;
pub use net::reactor::Transport;
pub use packet::sparkplug::birth_of;
pub use rules::{KafkaTopics, settings};
pub use stats::sys::is_read_only;
pub use status::{
    ClientStatus, CutStatus, Histogram, Missed, RefusedClient, SourceStatus, Status, SubjectStatus,
    SubscriberLag, Waiting,
};
pub use websocket::{OriginCheck, OriginHeaders};
pub use wiring::Wiring;

use async_channel::Sender;
use hub::Hub;
use net::accept::bind_to;
use net::context::Query;
use net::reactor::Reactor;
use rules::Rules;
use source::Source;
use status::Counters;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use std::{fmt, io};
use thread::{Setup, run};
use weir_client::{DownlinkGate, LocalNode};
use weir_net::auth::Authority;
use weir_net::listen::bind_each;
use weir_net::runtime::within;
use weir_net::tls::Acceptor;
use weir_schema::Registry;

/// Time that a status query waits for the MQTT thread.
const QUERY_TIMEOUT: Duration = Duration::from_millis(500);

/// Length of the kernel's accept queue. When it is full, a device resends its SYN a second later.
/// Linux caps it at `net.core.somaxconn`.
const BACKLOG: i32 = 16_384;

/// The running MQTT broker: one thread that owns every MQTT connection, session and source.
#[derive(Debug)]
pub struct Mqtt {
    counters: Arc<Counters>,
    bound: Vec<Bound>,
    serve: Sender<()>,
    queries: Sender<Query>,
    stop: Sender<()>,
    thread: JoinHandle<()>,
}

/// A bound socket, which does not listen until [`Mqtt::serve`].
#[derive(Debug)]
struct Bound {
    transport: Transport,
    address: SocketAddr,
    socket: TcpListener,
}

/// An error message for the operator, explaining why the MQTT broker did not start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StartError(pub String);

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Mqtt {
    /// Binds the listeners, validates rules and sources, and starts the thread. Clients cannot
    /// connect before [`Mqtt::serve`], so a device that knows several gateways picks one that is
    /// ready.
    ///
    /// `origin_check` checks WebSocket upgrade requests, `authority` has the users and their
    /// permissions, and `acceptor` serves the TLS listeners. Rules with a subject need the
    /// `registry`.
    pub fn start(
        settings: &settings::Mqtt,
        origin_check: OriginCheck,
        local: Arc<dyn LocalNode>,
        authority: Arc<Authority>,
        acceptor: Option<Arc<Acceptor>>,
        registry: Option<Registry>,
        downlinks: &DownlinkGate,
    ) -> Result<Mqtt, StartError> {
        settings.check().map_err(StartError)?;
        let rules = Rules::new(settings).map_err(StartError)?;
        let sources: Result<Vec<_>, _> = settings.source.iter().map(Source::new).collect();
        let sources = sources.map_err(StartError)?;
        let counters = Arc::new(Counters::new(sources.iter().map(Source::status).collect()));
        track_subjects(settings, registry.as_ref(), &counters)?;
        authority.set_mapping(settings.mapping());
        let bound = bind_all(settings, acceptor.is_some())?;
        commands::tasks::backlog::reset_holds(&*local, !settings.downlink.is_empty());
        let listeners = bound.chunk_by(|a, b| a.transport == b.transport).map(|same| {
            let sockets = same.iter().map(|one| one.socket.try_clone());
            Ok((same[0].transport, sockets.collect::<io::Result<_>>()?))
        });
        let listeners = listeners.collect::<io::Result<_>>();
        let (serve, serving) = async_channel::bounded(1);
        let (stop, stopped) = async_channel::bounded(1);
        let (queries, query_receiver) = async_channel::bounded(16);
        let setup = Setup {
            settings: settings.clone(),
            rules,
            registry,
            sources,
            listeners: listeners
                .map_err(|error| StartError(format!("cannot listen for MQTT: {error}")))?,
            origin_check,
            local,
            authority,
            acceptor,
            counters: counters.clone(),
            serving,
            query_receiver,
            stopped,
            reactor: Reactor::new()
                .map_err(|error| StartError(format!("cannot wait for MQTT sockets: {error}")))?,
        };
        let starting = (!settings.downlink.is_empty()).then(|| downlinks.close());
        let thread = std::thread::Builder::new()
            .name("weir-mqtt".into())
            .stack_size(weir_schema::STACK_BYTES)
            .spawn(move || run(setup, starting))
            .map_err(|error| StartError(format!("cannot start a thread for MQTT: {error}")))?;
        Ok(Mqtt { counters, bound, serve, queries, stop, thread })
    }

    /// Starts listening. Call it once the local node is ready.
    pub fn serve(&self) -> Result<(), StartError> {
        for Bound { address, socket, .. } in &self.bound {
            rustix::net::listen(socket, BACKLOG)
                .map_err(|error| StartError(format!("cannot listen on {address}: {error}")))?;
        }
        self.serve.close();
        Ok(())
    }

    /// Returns the address of the listener for a transport, if there is one.
    pub fn address(&self, transport: Transport) -> Option<SocketAddr> {
        self.bound.iter().find(|one| one.transport == transport).map(|one| one.address)
    }

    pub fn status(&self) -> Status {
        self.counters.status()
    }

    /// Refreshes the statistics that are computed only on demand, for the next [`Mqtt::status`].
    pub fn look(&self) -> impl Future<Output = ()> + use<> {
        let response = self.query(Hub::update_status);
        async { response.await.unwrap_or_default() }
    }

    /// Whether the broker's thread responds in time.
    pub fn responds(&self) -> impl Future<Output = bool> + use<> {
        let response = self.query(Hub::update_status);
        async { response.await.is_some() }
    }

    /// Lists up to 2,000 connected clients, sorted by identifier.
    pub fn clients(&self) -> impl Future<Output = Vec<ClientStatus>> + use<> {
        let response = self.query(|hub| hub.directory().clients());
        async { response.await.unwrap_or_default() }
    }

    /// The clients and retained messages, as a user may see and change them.
    pub fn devices(&self, user: weir_net::auth::User) -> Devices {
        Devices::new(self.queries.clone(), user)
    }

    fn query<T: Send + 'static>(
        &self,
        read: fn(&Hub) -> T,
    ) -> impl Future<Output = Option<T>> + use<T> {
        let queries = self.queries.clone();
        async move {
            let (sender, response) = async_channel::bounded(1);
            let query: Query = Box::new(move |it| _ = sender.try_send(read(&it.hub_now())));
            queries.try_send(query).ok()?;
            within(QUERY_TIMEOUT, response.recv()).await?.ok()
        }
    }

    /// Closes all connections once accepted messages are durable and acknowledged, waiting at most
    /// a second. Blocks until then. Stop the node afterwards.
    pub fn stop(self) {
        self.stop.close();
        if self.thread.join().is_err() {
            log::error!("mqtt: the thread panicked");
        }
    }
}

/// Makes the registry load the rules' subjects.
fn track_subjects(
    settings: &settings::Mqtt,
    registry: Option<&Registry>,
    counters: &Counters,
) -> Result<(), StartError> {
    let subjects: Vec<&str> = settings.rule.iter().filter_map(|it| it.subject.as_deref()).collect();
    if let Some(registry) = registry {
        registry.set_rule_subjects(&subjects);
    } else if !subjects.is_empty() {
        let why = "mqtt.rule.subject needs the schema registry, which starts only with the gateway";
        return Err(StartError(why.into()));
    }
    subjects.iter().for_each(|subject| counters.subject(subject, |_| {}));
    Ok(())
}

/// Binds the configured addresses without listening on them.
fn bind_all(settings: &settings::Mqtt, has_tls: bool) -> Result<Vec<Bound>, StartError> {
    let all = [
        (Transport::Tcp, &settings.listen, "mqtt.listen"),
        (Transport::WebSocket, &settings.websocket, "mqtt.websocket"),
        (Transport::Tls, &settings.listen_tls, "mqtt.listen_tls"),
        (Transport::WebSocketTls, &settings.websocket_tls, "mqtt.websocket_tls"),
    ];
    let mut bound = Vec::new();
    for (transport, listen, key) in all.into_iter().filter(|(_, listen, _)| !listen.is_empty()) {
        if transport.is_encrypted() && !has_tls {
            return Err(StartError(format!("{key}: no TLS certificate is configured")));
        }
        bound.extend(bind(transport, listen, key)?);
    }
    Ok(bound)
}

fn bind(transport: Transport, listen: &str, key: &str) -> Result<Vec<Bound>, StartError> {
    let cannot = |error: io::Error| {
        let hint = match error.kind() {
            io::ErrorKind::AddrInUse => {
                "another program is using this port, perhaps Mosquitto: stop it (sudo systemctl \
                 stop mosquitto), or choose another port"
            }
            io::ErrorKind::PermissionDenied => "choose a port of 1024 or higher",
            _ => "choose another address",
        };
        let what = format!("cannot listen for MQTT on {listen}: {error}: {hint}");
        StartError(format!("{what} with --set {key}=HOST:PORT"))
    };
    let bound =
        |socket: TcpListener| Ok(Bound { transport, address: socket.local_addr()?, socket });
    bind_each(listen, bind_to).and_then(|all| all.into_iter().map(bound).collect()).map_err(cannot)
}

#[cfg(test)]
mod tests;
