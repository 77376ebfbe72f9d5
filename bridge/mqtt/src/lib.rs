//! The MQTT broker for 3.1.1 and 5.0: accepts clients, stores their publishes in the log, and
//! delivers messages to subscribers.
//!
//! ```text
//! websocket   MQTT over WebSocket: handshake and frames
//! rules       settings, and the rules that map between MQTT and Kafka topics
//! topics      applies the rules to messages; the gateway's internal topics
//! encoding    payloads that rules encode with a schema
//! waiting     payloads whose schema is not available yet
//! sparkplug   the births that name Sparkplug's metrics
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
//! reload      new settings for the running broker
//! running     the tasks of listeners and sources, which a reload replaces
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
mod mode;
mod net;
mod notices;
mod pipeline;
mod reload;
mod rules;
mod running;
mod safeguard;
mod session;
mod source;
mod sparkplug;
mod stats;
mod status;
mod thread;
mod topics;
mod waiting;
mod wiring;

pub use cut::tasks::alarms::destination_of;
pub use net::devices::Devices;
pub use net::reactor::Transport;
pub use reload::Reloader;
pub use rules::{KafkaTopics, Shadowed, settings};
pub use sparkplug::headers as sparkplug_headers;
pub use stats::sys::is_read_only;
pub use status::{
    ClientStatus, CutStatus, DuplicateId, Histogram, Missed, RefusedClient, SourceStatus, Status,
    SubjectStatus, SubscriberLag, Waiting,
};
pub use weir_net::websocket::{OriginCheck, OriginHeaders};
pub use weir_packet::sparkplug::birth_of;
pub use wiring::Wiring;

use async_channel::Sender;
use hub::Hub;
use net::context::Query;
use net::reactor::Reactor;
use source::Source;
use status::Counters;
use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;
use thread::{Setup, run};
use weir_client::{AlarmLink, DownlinkGate, LocalNode};
use weir_net::auth::Authority;
use weir_net::runtime::{lock, within};
use weir_net::tls::Acceptor;
use weir_schema::Registry;

/// Time that a status query waits for the MQTT thread.
const QUERY_TIMEOUT: Duration = Duration::from_millis(500);

/// The running MQTT broker: one thread that owns every MQTT connection, session and source.
pub struct Mqtt {
    counters: Arc<Counters>,
    reloader: Arc<Reloader>,
    serve: Sender<()>,
    queries: Sender<Query>,
    stop: Sender<()>,
    thread: JoinHandle<()>,
}

/// An error message for the operator, explaining why the MQTT broker cannot use its settings.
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
        let (changes, change_receiver) = async_channel::bounded(1);
        let reloader = Arc::new(Reloader {
            listeners: Mutex::default(),
            changes,
            authority: authority.clone(),
            registry: registry.clone(),
            downlinks: downlinks.clone(),
            has_tls: acceptor.is_some(),
        });
        let (compiled, listeners) = reloader.prepare(settings)?;
        let counters =
            Arc::new(Counters::new(compiled.sources.iter().map(Source::status).collect()));
        counters.set_subjects(&settings.subjects());
        commands::tasks::backlog::reset_holds(&*local, !settings.downlink.is_empty());
        let (serve, serving) = async_channel::bounded(1);
        let (stop, stopped) = async_channel::bounded(1);
        let (queries, query_receiver) = async_channel::bounded(16);
        let setup = Setup {
            compiled,
            registry,
            listeners,
            changes: change_receiver,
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
        let starting = reloader.hold_downward_routes(settings);
        let thread = std::thread::Builder::new()
            .name("weir-mqtt".into())
            .stack_size(weir_schema::STACK_BYTES)
            .spawn(move || run(setup, starting))
            .map_err(|error| StartError(format!("cannot start a thread for MQTT: {error}")))?;
        Ok(Mqtt { counters, reloader, serve, queries, stop, thread })
    }

    /// Starts listening. Call it once the local node is ready.
    pub fn serve(&self) -> Result<(), StartError> {
        lock(&self.reloader.listeners).listen().map_err(StartError)?;
        self.serve.close();
        Ok(())
    }

    /// Returns the address of the listener for a transport, if there is one.
    pub fn address(&self, transport: Transport) -> Option<SocketAddr> {
        lock(&self.reloader.listeners).address(transport)
    }

    pub fn reloader(&self) -> Arc<Reloader> {
        self.reloader.clone()
    }

    /// The link to the alarms that run while this gateway serves alone.
    pub fn alarms(&self) -> AlarmLink {
        self.counters.alarms().clone()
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

#[cfg(test)]
mod tests;
