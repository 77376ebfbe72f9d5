//! Sends a signed order in waves, and follows the sites until they have kept it or one has failed.
//!
//! A wave is written only when it is due, so a roll-out that is stopped leaves nothing behind for
//! the later ones. The standing order comes last, for the same reason.

use super::results;
use super::soak::Soak;
use crate::order::{HEADER_AUTHOR, Order, PARTITIONS, STANDING_KEY, partition};
use crate::outcome::{Outcome, Reply};
use crate::topic;
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use weir_admin::Result;
use weir_admin::fleet::{Filter, FleetSite, Kind, Overview, Watch};
use weir_admin::text::abridged;
use weir_client::reserved::{FLEET_ORDERS, FLEET_RESULTS};
use weir_client::{Acks, Client, FetchFrom, LATEST, OwnedRecord};
use weir_mirror::fleet::orders::{Attempt, Stage};
use weir_mirror::fleet::record::HEADER_SIGNATURE;
use weir_net::runtime::{sleep, wall_ms};
use weir_protocol::batch::Builder;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const CROSSED: &str = "another operator's order with this number came first: apply yours again";

pub struct Rollout {
    order: Order,
    records: Vec<Signed>,
    sites: BTreeMap<String, SiteResult>,
    results_from: FetchFrom,
    /// The offset in each partition of the orders from which another one may have the same serial.
    read_to: Vec<i64>,
    soak: Soak,
}

pub(super) struct Target {
    pub name: String,
    pub wave: usize,
    pub is_offline: bool,
    pub is_old: bool,
    /// The key of a site that was online. Any site can report under its name with another.
    pub card: Option<String>,
}

pub(super) struct Signed {
    /// They share a wave and a partition. A standing order has none.
    pub sites: Vec<String>,
    pub author: String,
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

pub enum Notice<'n> {
    /// A site's state has changed.
    Site(&'n SiteResult),
    /// The next wave follows after this time.
    Soaking(Duration),
}

type Notify<'n> = &'n mut dyn FnMut(Notice<'_>);

impl Rollout {
    pub(super) fn new(
        order: Order,
        targets: Vec<Target>,
        records: Vec<Signed>,
        read_to: Vec<i64>,
        soak: Soak,
    ) -> Rollout {
        let site = |target: Target| {
            let (site, why, replies) = (target.name.clone(), String::new(), Vec::new());
            (site.clone(), SiteResult { site, state: "unsent", why, replies, target, offset: None })
        };
        let sites = targets.into_iter().map(site).collect();
        let results_from = FetchFrom::new(FLEET_RESULTS, 0, 0);
        Rollout { order, records, sites, results_from, read_to, soak }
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
        self.send(client, 0, notify).await?;
        let failed = self.names(&|it| it.state == "failed");
        let mut error =
            (!failed.is_empty()).then(|| format!("it has failed at {}", abridged(&failed)));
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
        if let Some(standing) =
            self.records.iter().find(|it| it.sites.is_empty() && error.is_none())
        {
            for partition in 0..PARTITIONS {
                standing.write(client, (FLEET_ORDERS, partition), STANDING_KEY).await?;
            }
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
            let is_tried =
                self.order.question().is_some() || self.sites.values().any(SiteResult::has_ended);
            let is_awaited =
                |it: &SiteResult| !(it.has_ended() || it.target.is_offline && is_tried);
            let awaited = self.names(&|it| it.offset.is_some() && is_awaited(it));
            let failed = self.names(&|it| it.state == "failed");
            if !is_tried && let Some(understudy) = self.understudy() {
                understudy.target.wave = wave;
                since = Instant::now();
                self.send(client, wave, notify).await?;
                continue;
            }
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
                    if let Some(trouble) = self.let_soak(watch, notify).await {
                        return Ok(Some(trouble));
                    }
                    (wave, since) = (wave + 1, Instant::now());
                    self.send(client, wave, notify).await?;
                }
            }
        }
    }

    /// The next site to try an order that has so far gone only to sites which have died.
    fn understudy(&mut self) -> Option<&mut SiteResult> {
        if self.sites.values().any(|it| it.offset.is_some() && !it.target.is_offline) {
            return None;
        }
        let is_single = |name: &String| self.records.iter().any(|it| it.sites == [name.clone()]);
        let mut ready = self.sites.values_mut().filter(|it| !it.target.is_offline);
        ready.find(|it| is_single(&it.site))
    }

    /// Returns the reason not to go on.
    async fn let_soak(&self, watch: &Watch, notify: Notify<'_>) -> Option<String> {
        let kept = self.names(&|it| it.state == "kept");
        let length = self.soak.length(&kept);
        if kept.is_empty() || length.is_zero() {
            return None;
        }
        notify(Notice::Soaking(length));
        sleep(length).await;
        let overview = match watch.overview() {
            Ok(overview) => overview,
            Err(why) => return Some(why),
        };
        kept.iter().find_map(|name| {
            let trouble = self.soak.trouble(overview.site(name).ok()?, self.order.intended)?;
            Some(format!("{name} has kept it, but has a new problem: {trouble}"))
        })
    }

    async fn send(&mut self, client: &Client, wave: usize, notify: Notify<'_>) -> Result<()> {
        for record in &self.records {
            let is_due = |it: &&SiteResult| it.target.wave == wave && it.offset.is_none();
            let Some(first) = record.sites.first().and_then(|it| self.sites.get(it)).filter(is_due)
            else {
                continue;
            };
            let partition = partition(&first.site);
            let offset =
                record.write(client, (FLEET_ORDERS, partition), &record.sites.join(",")).await?;
            let lost = self.lost_sites(client, partition, offset).await?;
            for name in &record.sites {
                let site = self.sites.get_mut(name).expect("records are made from the targets");
                (site.state, site.offset) = ("pending", Some(offset));
                if lost.contains(name) {
                    (site.state, site.why) = ("failed", CROSSED.into());
                    notify(Notice::Site(site));
                }
            }
        }
        Ok(())
    }

    /// Returns the sites that will take this order for a repeat, because another with its serial
    /// was written before `offset`. Their reports could not tell the two apart.
    async fn lost_sites(
        &self,
        client: &Client,
        partition: i32,
        offset: i64,
    ) -> Result<Vec<String>> {
        let mut from = FetchFrom::new(FLEET_ORDERS, partition, self.read_to[partition as usize]);
        let mut lost = Vec::new();
        let mut visit = |record: crate::Result<OwnedRecord, i64>| {
            let value = record.ok().filter(|it| it.offset < offset).and_then(|it| it.value);
            let other = Order::decode(&value.unwrap_or_default()).ok();
            lost.extend(
                other.filter(|it| it.crosses(&self.order)).into_iter().flat_map(|it| it.sites),
            );
        };
        while from.offset < offset && !topic::read(client, &mut from, &mut visit).await? {}
        Ok(lost)
    }

    async fn observe(&mut self, client: &Client, overview: &Overview, notify: Notify<'_>) {
        let is_open = |it: &&mut SiteResult| it.offset.is_some() && !it.has_ended();
        let reported = overview.list(&Filter::default()).sites;
        if let Some(command) = &self.order.command {
            let mut visit = |outcome: Outcome| {
                let site = self.sites.get_mut(&outcome.site).filter(is_open);
                let is_own =
                    outcome.serial == self.order.serial && outcome.command == command.name();
                let Some(site) = site.filter(|_| is_own) else { return };
                site.state = if outcome.replies.iter().all(|it| it.ok) { "done" } else { "failed" };
                site.replies = outcome.replies;
                notify(Notice::Site(site));
            };
            let mut from = self.results_from.clone();
            match results::read(client, &mut from, &reported, &mut visit).await {
                Ok(false) => self.results_from = from,
                Ok(true) => {}
                Err(error) => log::warn!("cannot read the results, retrying: {error}"),
            }
        }
        for reported in reported {
            let Some(site) = self.sites.get_mut(&reported.name).filter(is_open) else { continue };
            match assess(&self.order, site, reported) {
                Some(Attempt { state, why, .. })
                    if (site.state, &site.why) != (state.name(), &why) =>
                {
                    (site.state, site.why, site.target.is_offline) = (state.name(), why, false);
                }
                // A site that has announced a trial may be silent because of it.
                None if reported.has(Kind::Silent) && site.state == "pending" => {
                    if std::mem::replace(&mut site.target.is_offline, true) {
                        continue;
                    }
                    site.why = "it has gone silent, and gets the order when it returns".into();
                }
                _ => continue,
            }
            notify(Notice::Site(site));
        }
    }

    fn names(&self, is_wanted: &dyn Fn(&SiteResult) -> bool) -> Vec<String> {
        self.sites.values().filter(|it| is_wanted(it)).map(|it| it.site.clone()).collect()
    }
}

impl Signed {
    /// Returns the record's offset.
    pub async fn write(
        &self,
        client: &Client,
        (topic, partition): (&str, i32),
        key: &str,
    ) -> Result<i64> {
        let mut batch = Builder::new();
        let author = (HEADER_AUTHOR, Some(self.author.as_bytes()));
        let headers = [(HEADER_SIGNATURE, Some(&self.signature[..])), author];
        batch.push(wall_ms(), Some(key.as_bytes()), Some(&self.value), &headers);
        let batch = batch.build(None).into();
        Ok(client.produce(topic, partition, batch, Acks::All).await?.base_offset)
    }
}

impl SiteResult {
    pub(super) fn is_offline(&self) -> bool {
        self.target.is_offline
    }

    pub(super) fn has_ended(&self) -> bool {
        matches!(self.state, "kept" | "done" | "failed")
    }
}

/// Returns what a site's report says about an order.
fn assess(order: &Order, sent: &SiteResult, site: &FleetSite) -> Option<Attempt> {
    let (Order { serial, .. }, orders) = (order, site.orders()?);
    let failed = |why: &str| Some(Attempt::new(*serial, Stage::Failed, why));
    if site.has(Kind::Conflict) {
        return failed("several cards report under this name, so the result is unknown");
    }
    if sent.target.card.is_some() && sent.target.card != site.fingerprint {
        return Some(Attempt::new(*serial, Stage::Waiting, "another card reports under this name"));
    }
    let parts = order.kept_parts(orders);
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
