//! Collects the gateway's status, for the HTTP server and for fleet reports.
//!
//! Both collect it periodically, which is also how losses and silent parts are noticed. The
//! observer therefore needs no timer of its own.

use super::bridge::Bridge;
use super::logins::Logins;
use super::node::Node;
use super::site::Dealings;
use crate::config::Config;
use crate::driver::Handle;
use crate::status::health::{self, Onsets, Problem};
use crate::status::losses::LossLog;
use crate::status::outages::Outages;
use crate::status::problem_log::ProblemLog;
use crate::status::readiness::{Readiness, Verdict};
use crate::status::{ClockOffset, RelayedLink, Status, excerpt};
use crate::storage::Store;
use crate::tls::{Expiries, system_ca_age_seconds};
use log::info;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use weir_admin::readings::Rule;
use weir_mirror::fleet;
use weir_net::runtime::lock;
use weir_net::tls::client::SYSTEM_CA;
use weir_protocol::local::Standing;

pub struct Observer {
    node: Node,
    bridge: Arc<Bridge>,
    logins: Logins,
    started: Instant,
    expiries: Expiries,
    fleet: fleet::Handle,
    site: Dealings,
    problem_log: Arc<ProblemLog>,
    losses: Arc<LossLog>,
    outages: Outages,
    readiness: Mutex<Readiness>,
    onsets: Mutex<Onsets>,
    shadowed_rules: Mutex<Vec<weir_mqtt::Shadowed>>,
    started_alone: AtomicBool,
    memory_shortfall: Mutex<Option<String>>,
    reload_error: Mutex<Option<String>>,
    /// Held while a status is collected. The ledger would take an older counter for a reset.
    turn: smol::lock::Mutex<()>,
}

impl Observer {
    pub fn new(
        node: Node,
        bridge: Arc<Bridge>,
        logins: Logins,
        store: &Store,
        config: &Config,
    ) -> Arc<Observer> {
        Arc::new(Observer {
            node,
            bridge,
            logins,
            started: Instant::now(),
            expiries: Expiries::default(),
            fleet: fleet::Handle::default(),
            site: Dealings::default(),
            problem_log: ProblemLog::open(&config.node.data),
            losses: LossLog::open(&config.node.data),
            outages: Outages::open(&config.node.data, store),
            readiness: Mutex::default(),
            onsets: Mutex::default(),
            shadowed_rules: Mutex::new(config.mqtt.shadowed()),
            started_alone: AtomicBool::new(false),
            memory_shortfall: Mutex::new(config.footprint().shortfall()),
            reload_error: Mutex::default(),
            turn: smol::lock::Mutex::new(()),
        })
    }

    pub fn on_reloaded(&self, config: &Config) {
        *lock(&self.shadowed_rules) = config.mqtt.shadowed();
        *lock(&self.memory_shortfall) = config.footprint().shortfall();
    }

    /// Notes why the last reload has failed, or that it has not.
    pub fn set_reload_error(&self, error: Option<String>) {
        *lock(&self.reload_error) = error;
    }

    /// Whether logins are required only because they were before the configuration was lost.
    pub fn has_inherited_logins(&self) -> bool {
        self.logins.is_inherited()
    }

    /// Rejects settings from the site that need more memory than this gateway has.
    pub fn check_memory(&self, config: &Config) -> Result<(), String> {
        match config.footprint().shortfall().filter(|_| lock(&self.memory_shortfall).is_none()) {
            Some(why) => {
                Err(format!("the site's settings do not fit this gateway's memory: {why}"))
            }
            None => Ok(()),
        }
    }

    pub fn node(&self) -> &Node {
        &self.node
    }

    pub fn site(&self) -> &Dealings {
        &self.site
    }

    pub fn uptime(&self) -> Duration {
        self.started.elapsed()
    }

    pub fn problem_log(&self) -> &Arc<ProblemLog> {
        &self.problem_log
    }

    pub fn losses(&self) -> &LossLog {
        &self.losses
    }

    pub fn bridge(&self) -> &Bridge {
        &self.bridge
    }

    pub fn fleet(&self) -> &fleet::Handle {
        &self.fleet
    }

    /// `reporting` holds the site's settings if it reports to a fleet.
    pub fn silence_rule(&self, reporting: Option<&fleet::Settings>) -> Rule {
        let timeout = reporting.and_then(|settings| settings.sensor_timeout);
        let timeout_ms = timeout.map(|it| it.as_millis() as i64);
        self.outages.update();
        Rule { reports: reporting.is_some(), timeout_ms, outages: self.outages.list() }
    }

    pub fn has_started_alone(&self) -> bool {
        self.started_alone.load(Ordering::Relaxed)
    }

    /// See [`Status::started_alone`].
    pub fn set_started_alone(&self, started_alone: bool) {
        self.started_alone.store(started_alone, Ordering::Relaxed);
    }

    /// Returns everything except the ages of records and the process statistics. Counting open
    /// files is slow on a busy gateway.
    pub async fn status(&self, config: &Config) -> Status {
        self.probe_mqtt(config).await;
        self.outages.update();
        let _turn = self.turn.lock().await;
        let mut status = self.collect(config).await;
        status.accepts_clients = status.serving;
        status.index = self.bridge.indexer().look(&status);
        lock(&self.readiness).observe(&mut status, Instant::now());
        let is_complete = status.accepts_clients
            && status.safe_mode.is_none()
            && status.node.controller_reachable;
        let queue_losses = status.mqtt.as_ref().map_or(&[][..], |mqtt| &mqtt.overtaken_clients);
        status.losses = self.losses.observe(health::tallies(&status), queue_losses, is_complete);
        let problems = health::problems(&status);
        self.losses.set_problems(&problems);
        status.recent_problems = lock(&self.onsets).observe(&problems, Instant::now());
        status
    }

    pub async fn is_serving(&self) -> bool {
        self.node.query(|node| node.is_serving()).await
    }

    /// Whether the gateway can take readings; `None` while it is starting or stopping.
    pub async fn readiness(&self, config: &Config) -> Option<Verdict> {
        let started_alone = self.has_started_alone();
        if !started_alone && !self.is_serving().await {
            return None;
        }
        if !lock(&self.readiness).is_fresh(Instant::now()) {
            self.status(config).await;
        }
        lock(&self.readiness).verdict()
    }

    /// Whether the gateway was in its site, with nothing left to merge, at the latest verdict.
    pub fn is_in_site(&self) -> bool {
        lock(&self.readiness).is_in_site()
    }

    /// Acknowledges those of the problems that allow it, and returns them. They must come from a
    /// current status. `user` is for the log.
    pub fn acknowledge(&self, mut problems: Vec<Problem>, user: &str) -> Vec<Problem> {
        problems.retain(|it| it.is_acknowledgeable && self.losses.acknowledge(&it.subject()));
        for Problem { label, summary, .. } in &problems {
            info!("{user} has acknowledged {label}: {}", excerpt(summary, 300));
        }
        problems
    }

    /// Returns whether the card has all losses and acknowledgements.
    pub async fn save_losses(&self) -> bool {
        self.losses.save().await
    }

    /// Saves the losses and the problems. Call this when the gateway stops.
    pub async fn close(&self) {
        self.losses.save().await;
        self.problem_log.close().await;
    }

    async fn probe_mqtt(&self, config: &Config) {
        if lock(&self.readiness).take_probe(Instant::now()) {
            let responds = match self.bridge.with_mqtt(weir_mqtt::Mqtt::responds) {
                Some(responds) => responds.await,
                // A witness has no MQTT broker. Any other gateway has lost it in a reload.
                None => !config.node.roles.broker,
            };
            lock(&self.readiness).on_probed(responds, Instant::now());
        }
    }

    async fn collect(&self, config: &Config) -> Status {
        let started_alone = self.has_started_alone();
        let of_node = self.node.query(node_status).await;
        if self.logins.files().take_reloaded() {
            *lock(&self.memory_shortfall) = config.footprint().shortfall();
        }
        let mut refused = self.logins.refusals(config);
        refused.extend(lock(&self.reload_error).clone());
        let mirror = self.bridge.mirrors().snapshot();
        let mirrored = mirror.routes.iter().flat_map(|route| route.schema_ids.iter());
        let schemas = self.bridge.registry().map(|registry| registry.status(mirrored));
        let downlinks = config.mqtt.downlink.iter().filter(|_| config.node.roles.broker);
        Status {
            incidents: weir_net::incidents::Incidents::so_far(),
            version: env!("CARGO_PKG_VERSION").into(),
            started_alone: started_alone && !of_node.serving,
            uptime_seconds: self.uptime().as_secs(),
            mqtt: self.bridge.with_mqtt(weir_mqtt::Mqtt::status),
            downlinks: downlinks.map(|it| it.topic.clone()).collect(),
            shadowed_rules: lock(&self.shadowed_rules).clone(),
            mirror,
            queries: self.bridge.queries().status(),
            raised_alarms: self.bridge.queries().alarms(),
            sinks: self.bridge.sinks().status(),
            schemas,
            fleet: config.fleet.as_ref().map(|settings| self.fleet.snapshot(settings)),
            joining: (config.enrolment.is_some() && config.fleet.is_none())
                .then(|| self.fleet.joining()),
            key_remarks: weir_rollout::key_remarks(config),
            certificates: self.expiries.of(config),
            system_ca_age_seconds: system_ca_age_seconds(config, Path::new(SYSTEM_CA)),
            safe_mode: self.bridge.safe_mode_status(),
            memory_budget: self.bridge.budget_status(),
            memory_shortfall: lock(&self.memory_shortfall).clone(),
            refused_files: refused.iter().map(|why| without_quotations(why)).collect(),
            logins_inherited: self.logins.is_inherited(),
            differences: self.site.differences(),
            join_error: self.site.join_error(),
            ..of_node
        }
    }
}

/// Ends an error before it quotes a file, which may hold secrets. The status reaches the centre.
fn without_quotations(error: &str) -> String {
    match error.split_once(['"', '`', '\n']) {
        Some((start, _)) => format!("{} …", start.trim_end()),
        None => error.into(),
    }
}

/// Collects the part of the status that only the node's thread can read.
fn node_status(handle: &Handle) -> Status {
    let mut status = Status {
        serving: handle.is_serving(),
        kafka_connections: handle.sockets(),
        request_bytes: handle.request_bytes(),
        node: handle.status(),
        ..Status::default()
    };
    status.log_full_in_seconds = status.node.log.history.early_expiry_in_seconds;
    // The node reports only the loss of a controller that it has reached since its start.
    status.node.controller_reachable &= handle.site().standing != Standing::CutOff;
    if let Some(peers) = handle.peers() {
        status.refusals = peers.refusals();
        status.site_gateways = peers.members().len() + 1;
        for (node, relay) in peers.relayed() {
            status.relayed_links.push(RelayedLink { node: node.0, relay: relay.0 });
        }
        for (node, ahead_ms) in peers.clock_offsets() {
            status.clock_offsets.push(ClockOffset { node: node.0, ahead_ms });
        }
    }
    status
}
