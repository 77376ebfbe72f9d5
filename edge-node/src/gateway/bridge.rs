//! Starts and stops the MQTT broker, the mirrors, the schema registry, queries and sinks, and
//! collects their status.

use super::indexer::Indexer;
use crate::config::Config;
use crate::gateway::MIRROR_STACK_BYTES;
use crate::machine::spawn_thread;
use crate::status::{MemoryBudget, SafeMode};
use crate::storage::Store;
use async_channel::Sender;
use log::error;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use weir_admin::index::Index;
use weir_admin::records::Decoder;
use weir_admin::schemas::Schemas;
use weir_client::LocalNode;
use weir_client::{Bootstrap, DownlinkGate, DownlinksStarting, FollowerKind};
use weir_mirror::Route;
use weir_mqtt::Mqtt;
use weir_mqtt::settings;
use weir_net::auth::Authority;
use weir_net::budget::Budget;
use weir_net::runtime::{LocalBoxed, lock, unblock};
use weir_net::tls::Acceptor;
use weir_protocol::limits::Memory;
use weir_schema::Registry;
use weir_schema::rest::Rights;
use weir_sink::Sinks;
use weir_sql::{Coverages, FindSkips, Queries};

/// The directory of the index, within the data directory.
const INDEX: &str = "index";

/// The components that run beside the node, each on its own thread. They stop before the node does.
pub struct Bridge {
    mqtt: Mutex<Option<Mqtt>>,
    mirrors: Mutex<Mirrors>,
    registry: Option<Registry>,
    queries: Queries,
    sinks: Sinks,
    index: Index,
    indexer: Arc<Indexer>,
    downlinks: DownlinkGate,
    port: Arc<dyn LocalNode>,
    authority: Arc<Authority>,
    acceptor: Option<Arc<Acceptor>>,
    flash_bytes: u64,
    /// Whether devices may connect.
    serves: AtomicBool,
}

/// The running mirrors. Dropping `stop` ends them.
struct Mirrors {
    handle: weir_mirror::Handle,
    stop: Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl Bridge {
    /// Starts all components. `guard` checks the origin of WebSocket requests.
    pub fn start(
        config: &Config,
        store: &Store,
        guard: weir_mqtt::OriginCheck,
        port: Arc<dyn LocalNode>,
        authority: Arc<Authority>,
        acceptor: Option<Arc<Acceptor>>,
    ) -> Result<Arc<Bridge>, String> {
        let downlinks = DownlinkGate::default();
        let _starting = downlinks.close();
        let registry = config
            .schemas
            .as_ref()
            .map(|it| Registry::start(&it.registry, port.clone(), store.capacity()));
        let registry = registry.transpose()?;
        let mirrors = Mutex::new(Mirrors::start(config.mirrors.clone(), port.clone(), &downlinks)?);
        let directory: Arc<Path> = config.node.data.join(INDEX).into();
        let (index, indexer) =
            (Index::Local(directory.clone()), Indexer::new(directory, port.clone()));
        let own = index.clone();
        let find_skips: FindSkips = Box::new(move |client, topic, selection| {
            let index = own.clone();
            Box::pin(async move { index.skips(&client, &topic, &selection).await })
        });
        let (rights, schemas) = (authority.clone(), registry.clone());
        let queries = Queries::new(&config.queries, port.clone(), rights, schemas, find_skips);
        let sinks = Sinks::new(port.clone(), authority.clone(), registry.clone());
        sinks.set(&config.sinks)?;
        let bridge = Bridge {
            mqtt: Mutex::default(),
            mirrors,
            registry,
            queries,
            sinks,
            index,
            indexer,
            downlinks,
            port,
            authority,
            acceptor,
            flash_bytes: store.capacity(),
            serves: AtomicBool::new(false),
        };
        // A witness serves no clients.
        if config.node.roles.broker {
            bridge.queries.hold_everything();
            *lock(&bridge.mqtt) = Some(bridge.start_mqtt(&config.mqtt, guard)?);
        }
        Ok(Arc::new(bridge))
    }

    fn start_mqtt(
        &self,
        settings: &settings::Mqtt,
        guard: weir_mqtt::OriginCheck,
    ) -> Result<Mqtt, String> {
        let (port, authority) = (self.port.clone(), self.authority.clone());
        let settings = &self.for_this_machine(settings);
        let (acceptor, registry) = (self.acceptor.clone(), self.registry.clone());
        let started =
            Mqtt::start(settings, guard, port, authority, acceptor, registry, &self.downlinks);
        started.map_err(|error| error.0)
    }

    fn for_this_machine(&self, settings: &settings::Mqtt) -> settings::Mqtt {
        let memory = Memory::new(crate::machine::memory::available());
        settings::Mqtt { memory, flash_bytes: self.flash_bytes, ..settings.clone() }
    }

    /// `None` unless `[schemas]` has a listener.
    pub fn registry(&self) -> Option<Registry> {
        self.registry.clone()
    }

    /// Decodes with the schemas that `rights` allow.
    pub fn decoder(&self, budget: Budget, rights: &(impl Rights + Clone + 'static)) -> Decoder {
        let Some(registry) = self.registry() else { return Decoder::default() };
        let rights = rights.clone();
        Decoder::within(budget, move |id| {
            let (registry, rights) = (registry.clone(), rights.clone());
            Box::pin(async move { Schemas::new(registry, &rights).parsed(id).await })
        })
    }

    /// Holds back downward routes while the configuration changes.
    pub fn hold_downward_routes(&self) -> DownlinksStarting {
        self.downlinks.close()
    }

    pub fn index(&self) -> Index {
        self.index.clone()
    }

    pub(super) fn indexer(&self) -> &Arc<Indexer> {
        &self.indexer
    }

    pub fn queries(&self) -> &Queries {
        &self.queries
    }

    /// Returns the task that runs the alarms whenever the gateway serves alone.
    pub fn watch_cuts(&self) -> Option<LocalBoxed<'static, ()>> {
        let link = self.with_mqtt(Mqtt::alarms).filter(|_| !self.port.is_standalone())?;
        Some(self.queries.clone().watch_cuts(link, weir_mqtt::destination_of))
    }

    pub fn sinks(&self) -> &Sinks {
        &self.sinks
    }

    pub fn safe_mode_status(&self) -> Option<SafeMode> {
        self.port.safe_mode().reason().map(|reason| SafeMode { reason: reason.into() })
    }

    pub fn budget_status(&self) -> Option<MemoryBudget> {
        self.port.budget().usage().map(|usage| MemoryBudget {
            limit_bytes: usage.limit_bytes as u64,
            reserved_bytes: usage.used_bytes as u64,
            waiting: usage.waiting as u64,
            longest_wait_ms: (usage.waiting > 0).then_some(usage.longest_wait.as_millis() as u64),
            refusals: usage.refusals,
            since_refusal_ms: usage.since_refusal.map(|time| time.as_millis() as u64),
        })
    }

    /// Lets devices connect. Further calls do nothing.
    pub fn serve(&self) -> Result<(), String> {
        if self.serves.swap(true, Ordering::Relaxed) {
            return Ok(());
        }
        self.with_mqtt(Mqtt::serve).unwrap_or(Ok(())).map_err(|error| error.0)
    }

    /// Changes the settings of the running MQTT broker, and returns those that are now in force.
    /// Blocks until they are.
    ///
    /// The first TLS listener needs a restart, which loads the certificate. Until then all
    /// listeners stay as they are, because it may be meant to replace one of them.
    pub fn set_mqtt(
        &self,
        before: &settings::Mqtt,
        wanted: &settings::Mqtt,
    ) -> Result<settings::Mqtt, String> {
        let mut settings = wanted.clone();
        let Some(reloader) = self.with_mqtt(Mqtt::reloader) else { return Ok(settings) };
        let wants_tls = !wanted.listen_tls.is_empty() || !wanted.websocket_tls.is_empty();
        if wants_tls && self.acceptor.is_none() {
            settings.listen.clone_from(&before.listen);
            settings.websocket.clone_from(&before.websocket);
            settings.listen_tls.clone_from(&before.listen_tls);
            settings.websocket_tls.clone_from(&before.websocket_tls);
        }
        match reloader.reload(&self.for_this_machine(&settings)) {
            Ok(()) => Ok(settings),
            Err(why) => Err(format!("{why}. MQTT continues with the previous settings")),
        }
    }

    /// `None` on a witness, and once it has stopped.
    pub fn with_mqtt<T>(&self, use_it: impl FnOnce(&Mqtt) -> T) -> Option<T> {
        lock(&self.mqtt).as_ref().map(use_it)
    }

    /// Makes the MQTT broker refresh the statistics that it computes only on demand.
    pub async fn refresh_statistics(&self) {
        if let Some(look) = self.with_mqtt(Mqtt::look) {
            look.await;
        }
    }

    pub async fn mqtt_clients(&self) -> Vec<weir_mqtt::ClientStatus> {
        let Some(clients) = self.with_mqtt(Mqtt::clients) else { return Vec::new() };
        clients.await
    }

    pub fn port(&self) -> Arc<dyn LocalNode> {
        self.port.clone()
    }

    /// The handle of the mirrors that run now. A reload may replace them.
    pub fn mirrors(&self) -> weir_mirror::Handle {
        lock(&self.mirrors).handle.clone()
    }

    /// Replaces the mirrors. Each resumes at its position, as after a restart. Waits for open
    /// transactions.
    pub fn set_mirrors(&self, routes: Vec<Route>) -> Result<(), String> {
        self.stop_mirrors();
        *lock(&self.mirrors) = Mirrors::start(routes, self.port.clone(), &self.downlinks)?;
        Ok(())
    }

    /// Stops the mirrors. The lock is released before the join, so that status requests do not
    /// wait.
    fn stop_mirrors(&self) {
        let thread = {
            let mut mirrors = lock(&self.mirrors);
            mirrors.stop.close();
            mirrors.thread.take()
        };
        if thread.is_some_and(|thread| thread.join().is_err()) {
            error!("mirror: the thread panicked");
        }
    }

    /// Lets the bridge finish the work that it has accepted. That needs the node, so another thread
    /// waits for it.
    pub async fn stop(self: &Arc<Self>) {
        let bridge = self.clone();
        let stop = move || {
            let mqtt = lock(&bridge.mqtt).take();
            lock(&bridge.mirrors).stop.close();
            if let Some(mqtt) = mqtt {
                mqtt.stop();
            }
            bridge.queries.stop();
            bridge.sinks.stop();
            bridge.stop_mirrors();
        };
        unblock(stop).await;
    }
}

impl Mirrors {
    fn start(
        routes: Vec<Route>,
        port: Arc<dyn LocalNode>,
        downlinks: &DownlinkGate,
    ) -> Result<Mirrors, String> {
        let (handle, (stop, stopped)) = (weir_mirror::Handle::new(), async_channel::bounded(1));
        port.hold(FollowerKind::Mirrors, weir_mirror::initial_holds(&routes));
        let is_empty = routes.is_empty();
        let shown = handle.clone();
        let gateway = weir_mirror::Gateway {
            downlinks: downlinks.clone(),
            coverages: || Box::<Coverages>::default(),
        };
        let run = move || {
            let run = weir_mirror::run(routes, Bootstrap::Local(port), gateway, shown, stopped);
            if let Err(error) = weir_net::runtime::block_on(run) {
                error!("mirror: {error}");
            }
        };
        let thread = (!is_empty)
            .then(|| spawn_thread("weir-mirror", MIRROR_STACK_BYTES, Box::new(run)))
            .transpose()
            .map_err(|error| format!("cannot start a thread for the mirror: {error}"))?;
        Ok(Mirrors { handle, stop, thread })
    }
}
