//! Checks new settings on the caller's thread, and passes them to the running broker.
//!
//! Everything that can fail happens here, so the broker gets either all of them or none.

use crate::StartError;
use crate::net::listeners::{Bound, Listeners};
use crate::rules::{Rules, settings};
use crate::source::Source;
use async_channel::Sender;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use weir_client::{DownlinkGate, DownlinksStarting};
use weir_net::auth::Authority;
use weir_net::runtime::{lock, within};
use weir_schema::Registry;

/// Time that a reload waits for the broker, which may still be waiting for its site.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Changes the settings of a running broker.
pub struct Reloader {
    pub(crate) listeners: Mutex<Listeners>,
    pub(crate) changes: Sender<Change>,
    pub(crate) authority: Arc<Authority>,
    pub(crate) registry: Option<Registry>,
    pub(crate) downlinks: DownlinkGate,
    pub(crate) has_tls: bool,
}

/// Valid settings, with their rules and sources.
pub(crate) struct Compiled {
    pub settings: settings::Mqtt,
    pub rules: Rules,
    pub sources: Vec<Source>,
}

/// New settings for the MQTT thread. They are complete, so a later change can replace this one.
pub(crate) struct Change {
    pub compiled: Compiled,
    pub listeners: Vec<Arc<Bound>>,
    /// Dropped when new downlinks have stored where they start.
    pub downlinks: Option<DownlinksStarting>,
    /// Dropped when the settings are in force.
    pub done: Sender<()>,
}

impl Reloader {
    /// Puts new settings in force, and blocks until they are. Only a listener that is changed or
    /// removed closes its connections. After an error, the previous settings remain.
    pub fn reload(&self, settings: &settings::Mqtt) -> Result<(), StartError> {
        let (compiled, listeners) = self.prepare(settings)?;
        let (done, is_done) = async_channel::bounded(1);
        let downlinks = self.hold_downward_routes(settings);
        // This fails only if the broker has stopped.
        let _ = self.changes.force_send(Change { compiled, listeners, downlinks, done });
        if weir_net::runtime::block_on(within(TIMEOUT, is_done.recv())).is_none() {
            log::warn!(
                "mqtt: the new settings are not fully in effect yet, because the broker is waiting \
                 for its log or for other gateways. It applies them as soon as it can"
            );
        }
        Ok(())
    }

    /// Validates settings, binds their listeners, and tells the registry and the ACLs their rules.
    pub(crate) fn prepare(
        &self,
        settings: &settings::Mqtt,
    ) -> Result<(Compiled, Vec<Arc<Bound>>), StartError> {
        let compiled = Compiled::new(settings).map_err(StartError)?;
        let subjects = settings.subjects();
        if self.registry.is_none() && !subjects.is_empty() {
            let why =
                "mqtt.rule.subject needs the schema registry, which starts only with the gateway";
            return Err(StartError(why.into()));
        }
        let mut listeners = lock(&self.listeners);
        listeners.set(settings, self.has_tls).map_err(StartError)?;
        self.registry.iter().for_each(|registry| registry.set_rule_subjects(&subjects));
        self.authority.set_mapping(settings.mapping());
        Ok((compiled, listeners.all()))
    }

    pub(crate) fn hold_downward_routes(&self, it: &settings::Mqtt) -> Option<DownlinksStarting> {
        (!it.downlink.is_empty()).then(|| self.downlinks.close())
    }
}

impl Compiled {
    /// The error is a message for the operator.
    pub fn new(settings: &settings::Mqtt) -> Result<Compiled, String> {
        settings.check()?;
        Ok(Compiled {
            rules: Rules::new(settings)?,
            sources: settings.source.iter().map(Source::new).collect::<Result<_, _>>()?,
            settings: settings.clone(),
        })
    }
}
