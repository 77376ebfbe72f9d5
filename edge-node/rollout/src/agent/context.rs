//! The agent's access to its gateway and to the centre.

use super::duties::Lookout;
use super::inbox::explain;
use super::proof::main_route;
use super::step::{Event, Request};
use crate::Result;
use crate::layers::{Layers, policy};
use crate::order::partition;
use crate::outcome::Outcome;
use std::sync::Arc;
use std::time::Duration;
use weir_admin::index::Index;
use weir_admin::readings::Rule;
use weir_admin::records::Decoder;
use weir_client::reserved::{FLEET_ORDERS, FLEET_RESULTS};
use weir_client::{
    Acks, Bootstrap, Client, CommittedOffset, FetchFrom, FetchLimits, LATEST, LocalNode, Meter,
    RecordCursor,
};
use weir_config::Config;
use weir_mirror::Route;
use weir_mirror::fleet;
use weir_mirror::fleet::orders::{Policy, group};
use weir_mirror::fleet::record::SiteKey;
use weir_mqtt::Devices;
use weir_net::runtime::{LocalBoxed, within};
use weir_sql::Queries;

const SHORT_BYTES_MAX: usize = 16 << 10;
const PROBE_WITHIN: Duration = Duration::from_secs(45);

/// The running gateway, which lives in the crate above this one.
pub trait Host: Send + Sync {
    /// False while the gateway starts or stops.
    fn is_serving(&self) -> LocalBoxed<'_, bool>;
    fn config(&self) -> Arc<Config>;
    /// Applies [`Layers::config`] as a reload would. Returns whether the rest needs a restart.
    fn apply(&self) -> LocalBoxed<'_, Result<bool>>;
    fn port(&self) -> Arc<dyn LocalNode>;
    fn fleet(&self) -> &fleet::Handle;
    fn mirrors(&self) -> weir_mirror::Handle;
    fn queries(&self) -> &Queries;
    fn index(&self) -> Index;
    /// Decodes with any schema.
    fn decoder(&self) -> Decoder;
    fn silence_rule(&self) -> Rule;
    /// `None` while it runs no MQTT broker.
    fn devices(&self) -> Option<Devices>;
    fn lookout(&self) -> Box<dyn Lookout>;
    /// Acknowledges the problems with a label, or all, and returns their labels.
    fn acknowledge(&self, label: Option<String>) -> LocalBoxed<'_, Result<Vec<String>>>;
    /// The gateway's state, without secrets and without the contents of records.
    fn diagnostics(&self) -> LocalBoxed<'_, serde_json::Value>;
}

/// A gateway that takes orders, with the configuration that the machine has last seen.
pub struct Context<'a> {
    pub host: &'a dyn Host,
    pub layers: &'a Layers,
    pub site: &'a fleet::Settings,
    pub policy: &'a Policy,
    pub route: &'a Route,
}

/// A new connection to the centre, which no rate limit delays. Dropping it charges its traffic to
/// the route.
pub struct Visit {
    client: Client,
    meter: Meter,
    account: Option<Meter>,
}

impl<'a> Context<'a> {
    pub fn new(host: &'a dyn Host, layers: &'a Layers, config: &'a Config) -> Context<'a> {
        let found = config.reporting().zip(policy(config));
        let ((site, route), policy) = found.expect("the machine has checked that");
        Context { host, layers, site, policy, route }
    }

    /// The reporter has it only once a report has arrived, which may take the very secret that it
    /// would open.
    pub async fn site_key(&self) -> Result<Arc<SiteKey>> {
        match self.host.fleet().key() {
            Some(key) => Ok(key),
            None => fleet::site_key(Bootstrap::Local(self.host.port()), &self.site.name)
                .await
                .map(Arc::new),
        }
    }
}

impl Visit {
    pub fn new(host: &dyn Host, route: &Route) -> Visit {
        let meter = Meter::new(0);
        let account = host.mirrors().meter(&route.name);
        Visit { client: fleet::connect(route, meter.clone()), meter, account }
    }

    pub fn client(&self) -> &Client {
        &self.client
    }

    pub fn bytes(&self) -> u64 {
        self.meter.bytes()
    }

    pub async fn request(&self, context: &Context<'_>, request: Request) -> Event {
        let group = group(&context.site.name);
        let topic = FLEET_ORDERS.to_string();
        let partition = partition(&context.site.name);
        let event = match request {
            Request::ReadNote => {
                let notes = self.client.committed(&group, Some(&[(topic, partition)]), false).await;
                notes.map(|all| Event::Noted(all.first().and_then(|it| it.metadata.parse().ok())))
            }
            Request::WriteNote(serial, offset) => {
                let note = CommittedOffset::new(&topic, partition, offset, serial.to_string());
                self.client.commit(&group, &[note]).await.map(|()| Event::Done)
            }
            Request::Send(outcome) => {
                self.send(context, &outcome).await.map(|()| Event::Sent(outcome))
            }
        };
        event.unwrap_or_else(|error| Event::Refused(explain(&error)))
    }

    /// Prefers the reporter's connection, since a new one costs several times as much as a short
    /// record. A long one would delay the reports.
    pub async fn send(&self, context: &Context<'_>, outcome: &Outcome) -> weir_client::Result<()> {
        let fleet = context.host.fleet();
        let batch = outcome.sign(&fleet.key().expect("the caller has waited for the key"));
        let link = fleet.open_link().filter(|_| batch.len() <= SHORT_BYTES_MAX);
        let link = link.as_ref().unwrap_or(&self.client);
        // Unlike a write, this is not retried if the topic is missing.
        link.topic(FLEET_RESULTS).await?;
        link.produce(FLEET_RESULTS, 0, batch.build(None).into(), Acks::All).await.map(drop)
    }
}

impl Drop for Visit {
    fn drop(&mut self) {
        self.account.iter().for_each(|account| account.add(self.meter.bytes()));
    }
}

/// Opens a new connection with a configuration, which need not be in use.
pub async fn probe(host: &dyn Host, config: &Config) -> Result<()> {
    let Some(route) = main_route(config) else { return Ok(()) };
    let visit = Visit::new(host, route);
    let request = async {
        let Some((site, _)) = config.reporting().filter(|(site, _)| site.orders.is_some()) else {
            return visit.client().cluster(Some(&[])).await.map(drop);
        };
        // Unlike the other requests, this one is not retried, so its error is not a mere timeout.
        visit.client().topic(FLEET_ORDERS).await?;
        let partition = partition(&site.name);
        let end = visit.client().offset_at(FLEET_ORDERS, partition, LATEST).await?;
        let from = FetchFrom::new(FLEET_ORDERS, partition, end);
        RecordCursor::fetch_with_retries(visit.client(), from, FetchLimits::immediate(1))
            .await
            .map(drop)
    };
    let limit = policy(config).map_or(PROBE_WITHIN, |it| PROBE_WITHIN.min(it.confirm_within / 2));
    let result = within(limit, Box::pin(request)).await.ok_or("the centre does not respond")?;
    result.map_err(|error| explain(&error))
}
