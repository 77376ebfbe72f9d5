//! Gives the thread that takes orders its access to the running gateway.

use super::fleet::summary;
use super::lookout::GatewayLookout;
use super::reload::Running;
use crate::config::Config;
use crate::status::{Process, Status, health};
use serde_json::{Value, json};
use std::sync::Arc;
use weir_admin::index::Index;
use weir_admin::readings::Rule;
use weir_admin::records::Decoder;
use weir_client::LocalNode;
use weir_mqtt::Devices;
use weir_net::auth::User;
use weir_net::runtime::LocalBoxed;
use weir_protocol::auth::Principal;
use weir_rollout::{Host, Lookout};
use weir_schema::Unrestricted;
use weir_sql::{Queries, QueryStatus};

/// The past problems, and the partitions of each mirror, that diagnostics list.
const ROWS_MAX: usize = 32;

impl Running {
    async fn status(&self) -> Status {
        self.observer().status(&self.config()).await
    }
}

impl Host for Running {
    fn is_serving(&self) -> LocalBoxed<'_, bool> {
        Box::pin(self.observer().is_serving())
    }

    fn config(&self) -> Arc<Config> {
        Running::config(self)
    }

    fn apply(&self) -> LocalBoxed<'_, Result<bool, String>> {
        Box::pin(async {
            // As for a reload, the counters of losses are sampled on both sides of their reset.
            self.status().await;
            let needs_restart = self.switch_layer();
            self.status().await;
            needs_restart
        })
    }

    fn port(&self) -> Arc<dyn LocalNode> {
        self.observer().bridge().port()
    }

    fn fleet(&self) -> &weir_mirror::fleet::Handle {
        self.observer().fleet()
    }

    fn mirrors(&self) -> weir_mirror::Handle {
        self.observer().bridge().mirrors()
    }

    fn queries(&self) -> &Queries {
        self.observer().bridge().queries()
    }

    fn index(&self) -> Index {
        self.observer().bridge().index()
    }

    fn decoder(&self) -> Decoder {
        self.observer().bridge().decoder(self.port().budget(), &Unrestricted)
    }

    fn silence_rule(&self) -> Rule {
        self.observer().silence_rule(self.config().reporting().map(|(settings, _)| settings))
    }

    fn devices(&self) -> Option<Devices> {
        let user = User { principal: Principal::Gateway, host: String::new() };
        self.observer().bridge().with_mqtt(|mqtt| mqtt.devices(user))
    }

    fn lookout(&self) -> Box<dyn Lookout> {
        Box::new(GatewayLookout::new(self.observer().clone()))
    }

    fn acknowledge(&self, label: Option<String>) -> LocalBoxed<'_, Result<Vec<String>, String>> {
        Box::pin(async move {
            let mut problems = health::reported(&self.status().await);
            problems.retain(|it| label.as_ref().is_none_or(|label| it.has_label(label)));
            let is_named = label.is_some() && !problems.is_empty();
            let done = self.observer().acknowledge(problems, "an order from the centre");
            if is_named && done.is_empty() {
                return Err(health::NOT_ACKNOWLEDGEABLE.into());
            }
            match self.observer().save_losses().await {
                true => Ok(done.into_iter().map(|it| it.label).collect()),
                false => Err(health::NOT_SAVED.into()),
            }
        })
    }

    /// Lists what may leave the gateway, so that a new field of the status does not do so unseen.
    fn diagnostics(&self) -> LocalBoxed<'_, Value> {
        Box::pin(async {
            let mut status = self.status().await;
            let problems = summary::problems(&status);
            status.mirror.routes.iter_mut().for_each(|it| it.partitions.truncate(ROWS_MAX));
            let mut episodes = self.observer().problem_log().list().episodes;
            episodes.truncate(ROWS_MAX);
            episodes.iter_mut().for_each(|episode| episode.summary.clear());
            let queries = status.queries.iter().map(|it| QueryStatus { error: None, ..it.clone() });
            json!({
                "version": env!("WEIR_VERSION"),
                "condition": status.condition(),
                "uptime_seconds": status.uptime_seconds,
                "problems": problems,
                "alarms": episodes,
                "process": Process::current(status.uptime_seconds),
                "memory_budget": status.memory_budget,
                "safe_mode": status.safe_mode,
                "kafka_connections": status.kafka_connections,
                "mqtt_connections": status.mqtt_connections(),
                "mqtt_publishes": status.mqtt_publishes(),
                "log": status.node.log,
                "mirror": status.mirror,
                "queries": queries.collect::<Vec<_>>(),
                "certificates": status.certificates,
                "fleet": status.fleet,
            })
        })
    }
}
