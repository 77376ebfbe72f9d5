//! Reloads the configuration while the gateway runs, on `weir reload`, on SIGHUP or from the
//! console, with the same messages. Changes are applied immediately where possible, and
//! sections that need a restart are listed. Certificate, password and ACL files need no reload:
//! they are read again when they change. A reload also ends safe mode.

use crate::config::kept::Scope;
use crate::config::{Config, Origin, Sources};
use crate::gateway::crashes::Crashes;
use crate::gateway::fleet::Fleet;
use crate::gateway::notify::Notifications;
use crate::gateway::observer::Observer;
use crate::gateway::origin::OriginGuard;
use crate::gateway::signals::hangups;
use log::{error, info, warn};
use serde::{Deserialize, Serialize};
use smol::io::AsyncReadExt;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use weir_admin::text::abridged;
use weir_net::runtime::{lock, sleep, spawn, unblock};
use weir_rollout::{Agent, Layers};

const RESTART_DELAY: Duration = Duration::from_millis(500);

/// The configuration that is in use.
pub struct Running {
    config: Mutex<Arc<Config>>,
    layers: Arc<Layers>,
    agent: Agent,
    observer: Arc<Observer>,
    fleet: Arc<Fleet>,
    notifications: Arc<Notifications>,
    guard: Arc<OriginGuard>,
    crashes: Arc<Crashes>,
    /// Held during a reload.
    reload_lock: Mutex<()>,
    is_restarting: AtomicBool,
}

/// The result of a reload, with the keys of the settings. The JSON keys are a published interface.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Reloaded {
    pub summary: String,
    pub changed: Vec<String>,
    /// These take effect at the next start.
    pub pending: Vec<String>,
    /// The gateway's own values for these have no effect, because an order sets them.
    pub overridden: Vec<String>,
    /// Settings that are valid, but probably mistakes.
    pub warnings: Vec<String>,
}

impl Running {
    pub fn new(
        config: &Config,
        layers: &Arc<Layers>,
        observer: &Arc<Observer>,
        fleet: &Arc<Fleet>,
        guard: &Arc<OriginGuard>,
        crashes: &Arc<Crashes>,
    ) -> Arc<Running> {
        let config = Arc::new(config.clone());
        Arc::new(Running {
            notifications: Notifications::new(config.clone(), observer.clone()),
            config: Mutex::new(config),
            layers: layers.clone(),
            agent: Agent::default(),
            observer: observer.clone(),
            fleet: fleet.clone(),
            guard: guard.clone(),
            crashes: crashes.clone(),
            reload_lock: Mutex::default(),
            is_restarting: AtomicBool::new(false),
        })
    }

    pub fn config(&self) -> Arc<Config> {
        lock(&self.config).clone()
    }

    pub fn notifications(&self) -> Arc<Notifications> {
        self.notifications.clone()
    }

    pub fn sources(&self) -> Sources {
        self.layers.sources()
    }

    pub(super) fn layers(&self) -> &Layers {
        &self.layers
    }

    /// Restarts the gateway, once the response to the request for that has had time to leave.
    pub(super) fn restart(&self, purpose: &str) {
        info!("restarting the gateway {purpose}");
        self.is_restarting.store(true, Ordering::Relaxed);
        let layers = self.layers.clone();
        let restart = async move {
            sleep(RESTART_DELAY).await;
            layers.request_restart();
        };
        spawn(restart).detach();
    }

    pub fn is_restarting(&self) -> bool {
        self.is_restarting.load(Ordering::Relaxed)
    }

    pub(super) fn observer(&self) -> &Arc<Observer> {
        &self.observer
    }

    /// Starts to take orders, or to confirm an update, if there is any need.
    pub fn wake_agent(self: &Arc<Self>) -> Result<(), String> {
        self.agent.wake(self.clone(), self.layers.clone())
    }

    /// Applies another layer from an order. Blocks, and returns whether a restart is needed too.
    pub(super) fn switch_layer(&self) -> Result<bool, String> {
        let _lock = lock(&self.reload_lock);
        let [_, later] = self.apply(self.layers.config()?)?;
        Ok(!later.is_empty())
    }

    /// Reloads the configuration, and returns a message about the changes or the error. Waits for
    /// replaced mirrors to stop.
    pub async fn read_again(self: &Arc<Self>) -> Result<Reloaded, String> {
        // Parts that restart forget their counters, so their losses are recorded first.
        self.observer.status(&self.config()).await;
        let running = self.clone();
        let result = unblock(move || {
            let _lock = lock(&running.reload_lock);
            let reloaded = running.reload();
            running.wake_agent().and(reloaded)
        });
        let result = result.await;
        self.observer.set_reload_error(result.as_ref().err().cloned());
        // A counter that regained its old value before the next sample would hide a new loss.
        self.observer.status(&self.config()).await;
        match &result {
            Err(message) => error!("{message}"),
            Ok(done) if done.pending.is_empty() && done.overridden.is_empty() => {
                info!("{}", done.summary)
            }
            Ok(done) => warn!("{}", done.summary),
        }
        result
    }

    fn reload(&self) -> Result<Reloaded, String> {
        let wrong = |why| format!("the configuration is invalid, and a restart would fail: {why}");
        let (used, wanted) = (self.config(), self.layers.reload().map_err(wrong)?);
        if used.has_file_settings && !wanted.has_file_settings {
            let message = "the configuration file has no settings, perhaps because it is still \
                           being written, so nothing has changed. Reload when it is complete, or \
                           restart the gateway to use the defaults";
            return Err(message.into());
        }
        let own = self.sources().load()?;
        let is_set = |key: &String| {
            own.settings().iter().any(|it| it.key == *key && it.origin != Origin::Default)
        };
        let overridden = changed_keys(&own, &wanted).into_iter().filter(is_set).collect::<Vec<_>>();
        let [now, later] = self.apply(wanted)?;
        let mut summary = message(&now, &later);
        if !overridden.is_empty() {
            summary += &format!(". An order from the centre overrides {}", abridged(&overridden));
        }
        if self.crashes.resume() {
            summary += ". Safe mode has ended: queries, sinks and the registry resume";
        }
        let config = self.config();
        let pending = config.pending_settings().iter().map(|it| it.key.clone()).collect();
        let changed = changed_keys(&used, &config);
        Ok(Reloaded { summary, changed, pending, overridden, warnings: config.rule_warnings() })
    }

    /// Returns the sections that have changed, and those that need a restart.
    fn apply(&self, wanted: Config) -> Result<[Vec<&'static str>; 2], String> {
        let used = self.config();
        let mut config = Config::clone(&used);
        config.has_file_settings = wanted.has_file_settings;
        config.http.host_names.clone_from(&wanted.http.host_names);
        config.connect.clone_from(&wanted.connect);
        config.mirrors.clone_from(&wanted.mirrors);
        config.fleet.clone_from(&wanted.fleet);
        config.enrolment.clone_from(&wanted.enrolment);
        let bridge = self.observer.bridge();
        let _starting = bridge.hold_downward_routes();
        if differ(&used.mirrors, &wanted.mirrors) {
            bridge.set_mirrors(wanted.mirrors.clone())?;
        }
        if used.sinks != wanted.sinks {
            bridge.sinks().set(&wanted.sinks)?;
            config.sinks.clone_from(&wanted.sinks);
        }
        let mut failed = None;
        if differ(&used.mqtt, &wanted.mqtt) {
            match bridge.set_mqtt(&used.mqtt, &wanted.mqtt) {
                Ok(in_force) => config.mqtt = in_force,
                Err(why) => failed = Some(why),
            }
        }
        self.guard.set_host_names(&wanted.http.host_names);
        let (now, later) = (changed(&used, &config), changed(&config, &wanted));
        config.adopt_settings(&wanted, &|key| match key.split('.').next() {
            Some("mirror" | "uplink" | "fleet" | "sink" | "connect") => true,
            // The first TLS listener waits for a restart, and the other listeners with it.
            Some("mqtt") if Scope::of(key, false) == Scope::Listener => !later.contains(&"[mqtt]"),
            Some("mqtt") => failed.is_none(),
            _ => key == "http.host_names",
        });
        let config = Arc::new(config);
        *lock(&self.config) = config.clone();
        self.observer.on_reloaded(&config);
        weir_rollout::keep_log_lines(&config);
        self.notifications.set(config.clone())?;
        if !now.is_empty() {
            self.fleet.set(config)?;
        }
        wanted.log_warnings();
        failed.map_or(Ok([now, later]), Err)
    }
}

pub async fn watch(running: Arc<Running>) {
    let Ok(mut signals) = hangups().inspect_err(|error| warn!("cannot handle SIGHUP: {error}"))
    else {
        return;
    };
    let mut byte = [0];
    while let Ok(1) = signals.read(&mut byte).await {
        // The result has been logged.
        let _ = running.read_again().await;
    }
}

fn message(now: &[&str], later: &[&str]) -> String {
    let mut parts = Vec::new();
    if !now.is_empty() {
        parts.push(format!("now in effect: {}", now.join(", ")));
    }
    if !later.is_empty() {
        parts.push(format!("restart the gateway to apply {}", later.join(", ")));
    }
    match parts.is_empty() {
        true => "the configuration was reloaded: nothing has changed".into(),
        false => format!("the configuration has changed: {}", parts.join("; ")),
    }
}

/// The keys whose values differ, apart from the defaults of a mirror, a rule or the like that only
/// one of the configurations has.
fn changed_keys(one: &Config, other: &Config) -> Vec<String> {
    let mut before: BTreeMap<_, _> = one.settings().iter().map(|it| (&it.key, it)).collect();
    let mut changed = Vec::new();
    for new in other.settings() {
        let old = before.remove(&new.key);
        if old.map_or(new.origin != Origin::Default, |old| !old.has_same_value(new)) {
            changed.push(new.key.clone());
        }
    }
    let removed = before.into_values().filter(|it| it.origin != Origin::Default);
    changed.into_iter().chain(removed.map(|it| it.key.clone())).collect()
}

fn differ(one: &dyn std::fmt::Debug, other: &dyn std::fmt::Debug) -> bool {
    format!("{one:?}") != format!("{other:?}")
}

/// The sections and keys that differ.
fn changed(one: &Config, other: &Config) -> Vec<&'static str> {
    let listens = |config: &Config| (config.http.listen.clone(), config.http.listen_tls.clone());
    [
        ("[node]", differ(&one.node, &other.node)),
        ("[cluster] or [peer]", differ(&one.cluster, &other.cluster)),
        ("[kafka]", differ(&one.kafka, &other.kafka)),
        ("[mqtt]", differ(&one.mqtt, &other.mqtt)),
        ("[[mirror]]", differ(&one.mirrors, &other.mirrors)),
        ("[fleet]", one.fleet != other.fleet),
        ("[[sink]]", one.sinks != other.sinks),
        ("[http]", differ(&listens(one), &listens(other))),
        ("http.host_names", one.http.host_names != other.http.host_names),
        ("[connect]", one.connect != other.connect),
        ("[schemas]", differ(&one.schemas, &other.schemas)),
        ("[queries]", one.queries != other.queries),
        ("[tls]", differ(&one.tls, &other.tls)),
        ("[auth]", differ(&one.auth, &other.auth)),
        ("[flash]", differ(&one.flash, &other.flash)),
        ("[topic_defaults]", one.topic_defaults != other.topic_defaults),
    ]
    .into_iter()
    .filter_map(|(name, differs)| differs.then_some(name))
    .collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::config::load;

    #[test]
    fn changed_sections_are_listed() {
        let config = |flags: &[&str]| {
            let flags: Vec<String> = flags.iter().map(ToString::to_string).collect();
            load(None, std::iter::empty(), &flags).unwrap()
        };
        assert!(changed(&config(&[]), &config(&[])).is_empty());
        let other = config(&["mqtt.listen=off", "flash.scrub_days=3"]);
        assert_eq!(changed(&config(&[]), &other), ["[mqtt]", "[flash]"]);
        let other = config(&["http.host_names=[\"gw.example\"]"]);
        assert_eq!(changed(&config(&[]), &other), ["http.host_names"]);
        let other = config(&["mqtt.rule.0.filter=a", "mqtt.rule.0.topic=a", "flash.scrub_days=7"]);
        assert_eq!(changed_keys(&other, &config(&[])), ["mqtt.rule.1.filter", "mqtt.rule.1.topic"]);
    }

    #[test]
    fn the_message_lists_applied_changes_and_pending_restarts() {
        assert!(message(&[], &[]).ends_with("nothing has changed"));
        let both = message(&["[[mirror]]"], &["[mqtt]", "[flash]"]);
        let wanted = "the configuration has changed: now in effect: [[mirror]]; restart the \
                      gateway to apply [mqtt], [flash]";
        assert_eq!(both, wanted);
    }
}
