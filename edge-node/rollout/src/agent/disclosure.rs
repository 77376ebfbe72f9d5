//! Tells the centre what the site runs: a digest in each report, and an [`Inventory`] when that
//! changes. Both cover only what the site lets orders set.

use super::context::{Context, Visit};
use super::ledger::OrderLedger;
use super::step::Retry;
use crate::outcome::Inventory;
use crate::seal;
use crate::signature::fingerprint;
use std::time::{Duration, Instant};
use weir_admin::holdings::{self, Holdings, Outlet};
use weir_client::{Bootstrap, Client, Settings};
use weir_config::{Config, Origin, layer};
use weir_mirror::Route;
use weir_mirror::fleet::State;
use weir_mirror::fleet::orders::is_within;
use weir_net::runtime::{now, within};
use weir_net::tls::files;
use weir_protocol::checksum::crc32c;
use weir_sql::Declaration;

/// The centre keeps an inventory for 30 days.
const REPEAT_AFTER: Duration = Duration::from_secs(20 * 86_400);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(86_400);
const AUTHORITIES_MAX: usize = 20;
const MEASURED_WITHIN: Duration = Duration::from_secs(10);
const SENT_WITHIN: Duration = Duration::from_secs(20);

#[derive(Default)]
pub struct Disclosure {
    digest: Option<String>,
    sent: Option<(Inventory, Instant)>,
    /// The site's public key and the one for secrets, which is too costly to derive in each round.
    keys: (String, String),
    holdings: Holdings,
    retry: Retry,
}

impl Disclosure {
    pub fn digest(&self) -> Option<String> {
        self.digest.clone()
    }

    pub async fn update(
        &mut self,
        context: &Context<'_>,
        ledger: &OrderLedger,
        mut queries: Vec<Declaration>,
    ) {
        queries.retain(|_| context.policy.permit("queries").is_ok());
        let ordered = queries.iter().filter(|it| ledger.names().contains(&it.name));
        self.digest = Some(digest(context, &context.host.config(), ordered));
        let Ok(own) = context.layers.sources().load() else { return };
        let own_outlets = outlets(context, &own);
        let own = own.settings().iter();
        let own = own.filter(|it| it.origin != Origin::Default && is_open(context, &it.key));
        let Some(key) = context.host.fleet().key() else { return };
        if self.keys.0 != key.public() {
            self.keys = (key.public(), seal::public_key(&key));
        }
        let Route { tls, sasl, .. } = context.route;
        let cas = tls.iter().flat_map(|it| &it.ca).flat_map(|it| files::authorities(it)).flatten();
        let inventory = Inventory {
            holdings: self.holdings(context).await,
            own_outlets,
            seal_key: self.keys.1.clone(),
            certificate_request: ledger.renewal().map(|it| it.request.clone()),
            authorities: cas.take(AUTHORITIES_MAX).map(|it| fingerprint(&it)).collect(),
            has_next_password: sasl.as_ref().and_then(|it| it.password()?.uses_next())
                == Some(false),
            own_settings: own.map(|it| (it.key.clone(), it.value.clone())).collect(),
            is_suspended: context.layers.state().suspended.is_some(),
            queries,
            failed: ledger.failures().clone(),
        };
        let is_known = self
            .sent
            .as_ref()
            .is_some_and(|(it, at)| *it == inventory && now() - *at < REPEAT_AFTER);
        if is_known
            || context.host.fleet().state() != State::Reporting
            || self.retry.admit(now(), RETRY_PAUSE_MAX).is_err()
        {
            return;
        }
        let (visit, outcome) =
            (Visit::new(context.host, context.route), inventory.to_outcome(&context.site.name));
        let sent = within(SENT_WITHIN, Box::pin(visit.send(context, &outcome))).await;
        let sent = sent.map(|it| it.map_err(|error| error.to_string()));
        match self.retry.note(now(), sent.unwrap_or(Err("timed out".into()))) {
            Ok(()) => self.sent = Some((inventory, now())),
            Err(why) => log::debug!("orders: cannot send the site's inventory: {why}"),
        }
    }

    /// Returns the same figures until they have changed by much, since each change costs traffic.
    async fn holdings(&mut self, context: &Context<'_>) -> Holdings {
        if !may_set(context, "mirror") && !may_set(context, "sink") {
            return Holdings::default();
        }
        let local = Settings::new(Bootstrap::Local(context.host.port()), "weir-fleet");
        let (client, outlets) =
            (Client::new(local).budgeted(), outlets(context, &context.host.config()));
        let is_stale = self.sent.as_ref().is_some_and(|(_, at)| now() - *at >= REPEAT_AFTER)
            && self.retry.admit(now(), RETRY_PAUSE_MAX).is_ok();
        let update = async {
            let mut found = Holdings { topics: holdings::count(&client).await.ok()?, outlets };
            (is_stale || found.differs_from(&self.holdings)).then_some(())?;
            holdings::measure(&client, &mut found.topics).await.ok()?;
            Some(found)
        };
        if let Some(found) = within(MEASURED_WITHIN, Box::pin(update)).await.flatten() {
            self.holdings = found;
        }
        self.holdings.clone()
    }
}

fn outlets(context: &Context, config: &Config) -> Vec<Outlet> {
    let mut all = Outlet::all(&config.mirrors, &config.sinks);
    all.retain(|it| may_set(context, if it.is_sink { "sink" } else { "mirror" }));
    all
}

/// Whether orders may set any key of a section.
fn may_set(context: &Context, section: &str) -> bool {
    context.policy.may_set.iter().any(|key| is_within(key, section))
}

/// Equal for sites that differ only in their names, addresses and logins.
fn digest<'q>(
    context: &Context,
    config: &Config,
    queries: impl Iterator<Item = &'q Declaration>,
) -> String {
    let settings = config.settings().iter();
    let settings = settings.filter(|it| is_open(context, &it.key) && !layer::is_of_site(&it.key));
    let lines =
        settings.map(|it| format!("{} {}", it.key, it.value).replace(&context.site.name, "{site}"));
    let mut lines: Vec<String> = lines.chain(queries.map(|it| it.body.clone())).collect();
    lines.sort();
    format!("{:06x}", crc32c(lines.join("\n").as_bytes()) >> 8)
}

fn is_open(context: &Context, key: &str) -> bool {
    context.policy.permit(&layer::unnamed(key)).is_ok()
}
