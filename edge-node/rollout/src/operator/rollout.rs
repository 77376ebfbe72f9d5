//! Sends a signed order in waves, and follows the sites until they have kept it or one has failed.
//!
//! A wave is written only when it is due, so a roll-out that is stopped leaves nothing behind for
//! the later ones.

use super::results;
use crate::order::Order;
use crate::outcome::{Outcome, Reply};
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use weir_admin::Result;
use weir_admin::fleet::{Filter, FleetSite, Kind, Overview, Watch};
use weir_admin::text::abridged;
use weir_client::reserved::{FLEET_ORDERS, FLEET_RESULTS};
use weir_client::{Acks, Client, FetchFrom, LATEST};
use weir_mirror::fleet::orders::{Attempt, Stage};
use weir_mirror::fleet::record::HEADER_SIGNATURE;
use weir_net::runtime::{sleep, wall_ms};
use weir_protocol::batch::Builder;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub struct Rollout {
    order: Order,
    records: Vec<Signed>,
    sites: BTreeMap<String, SiteResult>,
    results_from: FetchFrom,
}

pub(super) struct Target {
    pub name: String,
    pub wave: usize,
    pub is_offline: bool,
    /// The key of a site that was online. Any site can report under its name with another.
    pub card: Option<String>,
}

pub(super) struct Signed {
    pub wave: usize,
    pub partition: i32,
    pub sites: Vec<String>,
    pub value: Vec<u8>,
    pub signature: Vec<u8>,
}

/// The JSON keys of this and of [`SiteResult`] are a published interface.
#[derive(Serialize)]
pub struct Summary {
    pub serial: u64,
    /// The reason why the roll-out has stopped early.
    pub error: Option<String>,
    pub sites: Vec<SiteResult>,
}

#[derive(Serialize)]
pub struct SiteResult {
    pub site: String,
    /// `unsent`, `pending`, a stage of a change, or `done` for a command.
    pub state: &'static str,
    pub why: String,
    pub replies: Vec<Reply>,
    #[serde(skip)]
    target: Target,
    /// The offset of its record, once that is sent.
    #[serde(skip)]
    offset: Option<i64>,
}

/// Receives a site whenever its state changes.
type Notify<'n> = &'n mut dyn FnMut(&SiteResult);

impl Rollout {
    pub(super) fn new(order: Order, targets: Vec<Target>, records: Vec<Signed>) -> Rollout {
        let site = |target: Target| {
            let (site, why, replies) = (target.name.clone(), String::new(), Vec::new());
            (site.clone(), SiteResult { site, state: "unsent", why, replies, target, offset: None })
        };
        let sites = targets.into_iter().map(site).collect();
        Rollout { order, records, sites, results_from: FetchFrom::new(FLEET_RESULTS, 0, 0) }
    }

    /// `timeout` limits the wait for each wave. Without it, only the first wave is sent.
    pub async fn run(
        mut self,
        client: &Client,
        timeout: Option<Duration>,
        notify: Notify<'_>,
    ) -> Result<Summary> {
        if self.order.command.is_some() {
            self.results_from.offset = client.offset_at(FLEET_RESULTS, 0, LATEST).await?;
        }
        self.send(client, 0).await?;
        let mut error = None;
        if let Some(timeout) = timeout {
            // Its long polls would delay other requests on the same connection.
            let (watch, own) = (Watch::default(), Client::new(client.settings().clone()));
            let reports = async {
                watch.run(&own).await;
                Ok(None)
            };
            let waves = self.follow(client, &watch, timeout, notify);
            error = smol::future::or(Box::pin(waves), Box::pin(reports)).await?;
        }
        Ok(Summary { serial: self.order.serial, error, sites: self.sites.into_values().collect() })
    }

    /// Returns the reason for stopping early.
    async fn follow(
        &mut self,
        client: &Client,
        watch: &Watch,
        timeout: Duration,
        notify: Notify<'_>,
    ) -> Result<Option<String>> {
        let (mut wave, mut since) = (0, Instant::now());
        loop {
            sleep(POLL_INTERVAL).await;
            if let Ok(overview) = watch.overview() {
                self.observe(client, &overview, notify).await;
            }
            // Offline sites hold up a roll-out only until some site has tried the order.
            let is_tried = self.sites.values().any(SiteResult::has_ended);
            let is_awaited =
                |it: &SiteResult| !(it.has_ended() || it.target.is_offline && is_tried);
            let awaited = self.names(&|it| it.offset.is_some() && is_awaited(it));
            let failed = self.names(&|it| it.state == "failed");
            let is_over = awaited.is_empty() || since.elapsed() >= timeout;
            match (is_over, &failed[..], &awaited[..]) {
                (false, ..) => {}
                (true, [_, ..], _) => {
                    return Ok(Some(format!("it has failed at {}", abridged(&failed))));
                }
                (true, [], [_, ..]) => {
                    let names = abridged(&awaited);
                    return Ok(Some(format!(
                        "the wait for {names} has timed out; the order stands there"
                    )));
                }
                _ if self.sites.values().all(|it| it.target.wave <= wave) => return Ok(None),
                _ => {
                    (wave, since) = (wave + 1, Instant::now());
                    self.send(client, wave).await?;
                }
            }
        }
    }

    async fn send(&mut self, client: &Client, wave: usize) -> Result<()> {
        for record in self.records.iter().filter(|record| record.wave == wave) {
            let (mut batch, key) = (Builder::new(), record.sites.join(","));
            let headers = [(HEADER_SIGNATURE, Some(&record.signature[..]))];
            batch.push(wall_ms(), Some(key.as_bytes()), Some(&record.value), &headers);
            let batch = batch.build(None).into();
            let produced = client.produce(FLEET_ORDERS, record.partition, batch, Acks::All).await?;
            for name in &record.sites {
                let site = self.sites.get_mut(name).expect("records are made from the targets");
                (site.state, site.offset) = ("pending", Some(produced.base_offset));
            }
        }
        Ok(())
    }

    async fn observe(&mut self, client: &Client, overview: &Overview, notify: Notify<'_>) {
        let is_open = |it: &&mut SiteResult| it.offset.is_some() && !it.has_ended();
        let reported = overview.list(&Filter::default()).sites;
        if self.order.command.is_some() {
            let mut visit = |outcome: Outcome| {
                let site = self.sites.get_mut(&outcome.site).filter(is_open);
                let Some(site) = site.filter(|_| outcome.serial == self.order.serial) else {
                    return;
                };
                site.state = if outcome.replies.iter().all(|it| it.ok) { "done" } else { "failed" };
                site.replies = outcome.replies;
                notify(site);
            };
            let mut from = self.results_from.clone();
            match results::read(client, &mut from, &reported, &mut visit).await {
                Ok(false) => self.results_from = from,
                Ok(true) => {}
                Err(error) => log::warn!("cannot read the results, retrying: {error}"),
            }
        }
        for reported in reported {
            if let Some(site) = self.sites.get_mut(&reported.name).filter(is_open)
                && let Some(Attempt { state, why, .. }) = assess(&self.order, site, reported)
                && (site.state, &site.why) != (state.name(), &why)
            {
                (site.state, site.why, site.target.is_offline) = (state.name(), why, false);
                notify(site);
            }
        }
    }

    fn names(&self, is_wanted: &dyn Fn(&SiteResult) -> bool) -> Vec<String> {
        self.sites.values().filter(|it| is_wanted(it)).map(|it| it.site.clone()).collect()
    }
}

impl SiteResult {
    fn has_ended(&self) -> bool {
        matches!(self.state, "kept" | "done" | "failed")
    }
}

/// Returns what a site's report says about an order.
fn assess(order: &Order, sent: &SiteResult, site: &FleetSite) -> Option<Attempt> {
    let (Order { serial, change, .. }, orders) = (order, site.orders()?);
    let failed = |why: &str| Some(Attempt::new(*serial, Stage::Failed, why));
    if site.has(Kind::Conflict) {
        return failed("several cards report under this name, so the result is unknown");
    }
    if sent.target.card.is_some() && sent.target.card != site.fingerprint {
        return Some(Attempt::new(*serial, Stage::Waiting, "another card reports under this name"));
    }
    let parts = [
        change.config.as_ref().and(Some(orders.config)),
        change.queries.as_ref().and(Some(orders.queries)),
        change.release.as_ref().and(Some(orders.release)),
    ];
    let parts: Vec<Option<u64>> = parts.into_iter().flatten().collect();
    if !parts.is_empty() {
        if let Some(attempt) = orders.tried.iter().find(|it| it.serial == *serial) {
            return Some(attempt.clone());
        }
        if parts.iter().all(|kept| *kept == Some(*serial)) {
            return Some(Attempt::new(*serial, Stage::Kept, ""));
        }
        if parts.iter().any(|kept| *kept > Some(*serial)) {
            return failed("a later order has replaced it");
        }
    }
    failed(&orders.rejected.as_ref().filter(|it| Some(it.offset) == sent.offset)?.why)
}
