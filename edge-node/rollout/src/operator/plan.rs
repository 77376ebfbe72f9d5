//! Chooses the sites and the serial of an order, and describes what it would change.

use super::content::Content;
use super::mailbox::{SKEW_SECONDS_MAX, Sent};
use super::rollout::{Rollout, Signed, Target};
use super::sign::Signer;
use super::soak::Soak;
use super::waves::Waves;
use super::{difference, is_old, results};
use crate::order::{self, Change, Order, partition};
use crate::outcome::Inventory;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use weir_admin::fleet::{self, Filter, FleetSite, Kind, Overview};
use weir_admin::text::units::format_bytes;
use weir_admin::text::{abridged, counted};
use weir_admin::{Error, Result};
use weir_client::Client;
use weir_client::reserved::FLEET_ORDERS;
use weir_config::layer;
use weir_mirror::fleet::orders::Orders;
use weir_net::runtime::wall_ms;
use weir_protocol::small::OrderBy;

/// The sites after the first wave that are signed for one by one, so that each can take the place
/// of a first wave that has died.
const UNDERSTUDIES: usize = 3;

/// The newest records of each partition, among which a question looks for the highest serial.
const RECENT_RECORDS: i64 = 20;

const FORECASTS_MAX: usize = 5;

/// Describes a change from the site's last order and its inventory.
type Describe<'d> = &'d dyn Fn(Option<&str>, Option<&Inventory>) -> String;

pub struct Plan {
    serial: u64,
    /// The centre's clock minus this machine's.
    skew_ms: i64,
    labels: Vec<String>,
    /// The patterns of the names for which a change also holds later.
    standing: Vec<String>,
    soak: Soak,
    inventories: BTreeMap<String, Inventory>,
    /// In the order of their waves, each with the orders that it has reported.
    targets: Vec<(Target, Option<Orders>)>,
    left_out: usize,
    /// The selected sites that take no orders.
    closed: Vec<String>,
    /// Those whose release would reject the order.
    old: Vec<String>,
    /// The offset up to which each partition of the orders was read.
    read_to: Vec<i64>,
    /// The orders that the sites run, by serial. They are not verified, and only displayed.
    earlier: BTreeMap<u64, Change>,
}

impl Plan {
    /// `soak` is the time between two waves, if the operator has chosen one.
    pub async fn new(
        client: &Client,
        filter: &Filter,
        waves: &Waves,
        soak: Option<Duration>,
    ) -> Result<Plan> {
        let overview = read_fleet(client).await?;
        let (mut plan, sites) = Plan::select(&overview, filter, (waves, soak))?;
        // Without them, the difference is still that to the sites' last orders.
        plan.inventories = results::inventories(client, &sites).await.unwrap_or_default();
        plan.read_earlier(client).await?;
        Ok(plan)
    }

    /// A question shows no difference, so its cost does not grow with the fleet's history.
    pub(super) async fn for_question(client: &Client, filter: &Filter) -> Result<Plan> {
        let overview = read_fleet(client).await?;
        let (mut plan, _) = Plan::select(&overview, filter, (&Waves::all(), None))?;
        plan.old = plan.targets.extract_if(.., |it| it.0.is_old).map(|it| it.0.name).collect();
        let sent = Sent::read_last(client, RECENT_RECORDS, &mut drop).await?;
        (plan.serial, plan.read_to) = (sent.serial, sent.read_to);
        Ok(plan)
    }

    pub(super) fn serial(&self) -> u64 {
        self.serial
    }

    pub(super) fn names(&self) -> impl Iterator<Item = String> {
        self.targets.iter().map(|(target, _)| target.name.clone())
    }

    /// The selected sites that cannot be asked, each with the reason.
    pub(super) fn skipped(&self) -> Vec<(String, &'static str)> {
        let closed = self.closed.iter().map(|it| (it.clone(), "it takes no orders"));
        let old = self.old.iter().map(|it| (it.clone(), "its release takes no questions"));
        closed.chain(old).collect()
    }

    fn select<'o>(
        overview: &'o Overview,
        filter: &Filter,
        (waves, soak): (&Waves, Option<Duration>),
    ) -> Result<(Plan, Vec<&'o FleetSite>)> {
        for name in filter.names.iter().filter(|name| !name.contains('*')) {
            overview.site(name)?;
        }
        let listing = overview.list(filter);
        let (mut sites, skew_ms) = (listing.sites, listing.now_ms.saturating_sub(wall_ms()));
        if skew_ms.unsigned_abs() > SKEW_SECONDS_MAX * 1_000 {
            let why = "this machine's clock and the centre's differ by more than an hour";
            return Err(Error::Failed(format!("{why}: correct the one that is wrong")));
        }
        sites.retain(|site| !site.is_stray());
        let closed = remove_closed(&mut sites, filter)?;
        // Sites that can respond soon make the best first waves.
        sites.order_by_key(|site| (is_offline(site), site.name.clone()));
        let target = |(site, wave): (&&FleetSite, usize)| {
            let (name, is_offline) = (site.name.clone(), is_offline(site));
            let card = site.fingerprint.clone().filter(|_| !is_offline);
            let target = Target { name, wave, is_offline, is_old: is_old(site), card };
            (target, site.orders().filter(|it| !it.unknown).cloned())
        };
        let targets: Vec<_> = sites.iter().zip(waves.assign(sites.len())).map(target).collect();
        let is_complete = sites.len() == targets.len();
        let every = filter.names.is_empty().then(|| "*".to_string());
        let patterns = filter.names.iter().filter(|it| it.contains('*')).cloned().chain(every);
        let plan = Plan {
            serial: wall_ms() as u64 / 1_000,
            skew_ms,
            labels: filter.labels.clone(),
            standing: patterns.filter(|_| is_complete).collect(),
            soak: Soak::new(soak, &sites),
            inventories: BTreeMap::new(),
            old: Vec::new(),
            left_out: sites.len() - targets.len(),
            closed,
            read_to: Vec::new(),
            targets,
            earlier: BTreeMap::new(),
        };
        Ok((plan, sites))
    }

    /// Describes the difference for each group of sites that run the same, and lists the waves.
    pub fn describe(&self, content: &Content) -> String {
        let Order { change, command, .. } = content.order(0);
        let mut text = String::new();
        if let Some(new) = &change.config {
            text += &self.differences(
                "Configuration",
                |it| it.config,
                |it| &it.config,
                &|old, site| difference::of_settings(old, new, site),
            );
            text += &self.forecasts(new);
        }
        if let Some(new) = &change.queries {
            text +=
                &self.differences("Queries", |it| it.queries, |it| &it.queries, &|old, site| {
                    difference::of_queries(old, new, site)
                });
        }
        for (key, content) in &change.files {
            text += &format!(
                "{} the file of {key}.\n",
                if content.is_empty() { "Removes" } else { "Sets" }
            );
        }
        text.extend(content.secret_keys().iter().map(|key| format!("Sets the secret of {key}.\n")));
        if let Some(release) = &change.release {
            let (name, size) = (&release.name, format_bytes(release.bytes));
            let older = if release.rollback { ", even if it is older" } else { "" };
            for (installed, names) in self.groups(|(_, it)| it.as_ref()?.installed.clone()) {
                let old = installed.unwrap_or("unknown".into());
                text += &format!("Release of {names}:\n-{old}\n+{name} ({size}){older}\n\n");
            }
        }
        let stands = self.stands(content);
        let command = command.map(|it| format!(" ({})", it.name())).unwrap_or_default();
        let sites = counted(self.targets.len(), "site");
        text += &format!("Order {}{command} goes to {sites}.\n", self.serial);
        for ((wave, is_offline), names) in self.groups(|(it, _)| (it.wave + 1, it.is_offline)) {
            text += &format!("Wave {wave}{}: {names}\n", if is_offline { ", offline" } else { "" });
        }
        if self.left_out > 0 {
            text += &format!("The waves leave out {}.\n", counted(self.left_out, "site"));
        }
        if stands {
            text += "Once it has succeeded, it also holds for matching sites that join later.\n";
        }
        if !self.closed.is_empty() {
            text += &format!("Skipped, since they take no orders: {}\n", abridged(&self.closed));
        }
        text
    }

    /// Signs all waves, with at most one prompt for a passphrase. A release must be uploaded first.
    pub fn sign(self, content: &Content, signer: &Signer) -> Result<Rollout> {
        let (now_ms, stands) = (wall_ms() + self.skew_ms, self.stands(content));
        let secrets = content.secret_keys();
        let mut order = Order { serial: self.serial, labels: self.labels, ..content.order(now_ms) };
        let targets: Vec<Target> = self.targets.into_iter().map(|(target, _)| target).collect();
        let first_wave = targets.iter().filter(|it| it.wave == 0).count();
        let mut groups = BTreeMap::<_, Vec<String>>::new();
        for (at, Target { name, wave, is_old, .. }) in targets.iter().enumerate() {
            let single =
                (*wave > 0 && at < first_wave + UNDERSTUDIES || !secrets.is_empty()).then_some(at);
            // Release 0.4 would reject the flag, and has no trial that needs it.
            let intended = order.intended && !is_old;
            groups
                .entry((*wave, partition(name), single, intended))
                .or_default()
                .push(name.clone());
        }
        let mut orders = Vec::new();
        for ((.., intended), names) in &groups {
            let part =
                |it: &[String]| Order { sites: it.into(), intended: *intended, ..order.clone() };
            orders.extend(names.chunks(order::SITES_MAX).map(part));
        }
        for order in &mut orders {
            content.seal(order)?;
        }
        if stands {
            orders.push(Order { standing: self.standing, ..order.clone() });
        }
        let encode = |order| serde_json::to_vec(order).expect("an order is plain data");
        let values: Vec<Vec<u8>> = orders.iter().map(encode).collect();
        if values.iter().any(|value| value.len() > order::BYTES_MAX) {
            return Err(Error::Invalid("the order is too large: send its parts one by one".into()));
        }
        let signatures = signer.sign(&values).map_err(Error::Failed)?;
        let author = signer.author();
        let records = orders.into_iter().zip(values.into_iter().zip(signatures));
        let records = records.map(|(Order { sites, .. }, (value, signature))| Signed {
            sites,
            value,
            signature,
            author: author.clone(),
        });
        // The roll-out needs to know only that there are such parts.
        order.change.files.extend(secrets.into_iter().map(|key| (key, String::new())));
        Ok(Rollout::new(order, targets, records.collect(), self.read_to, self.soak))
    }

    async fn read_earlier(&mut self, client: &Client) -> Result<()> {
        let reported = self.targets.iter().filter_map(|(_, orders)| orders.as_ref());
        let running: BTreeSet<u64> =
            reported.flat_map(|it| [it.config, it.queries]).flatten().collect();
        let mut visit = |order: Order| {
            let is_ours = || {
                !order.standing.is_empty()
                    || self.targets.iter().any(|(it, _)| order.sites.contains(&it.name))
            };
            if running.contains(&order.serial) && order.command.is_none() && is_ours() {
                self.earlier.entry(order.serial).or_insert(order.change);
            }
        };
        let sent = Sent::read(client, &mut visit).await?;
        (self.serial, self.read_to) = (sent.serial, sent.read_to);
        Ok(())
    }

    /// Says what new mirrors and sinks would send first, at the sites that store the most.
    fn forecasts(&self, layer: &str) -> String {
        let mut all = Vec::new();
        for (name, Inventory { holdings, own_outlets, .. }) in &self.inventories {
            let lines = holdings.forecast(&layer::outlets(layer, name, own_outlets.clone()));
            let records = holdings.topics.iter().map(|it| it.records).fold(0, u64::saturating_add);
            all.extend((!lines.is_empty()).then_some((Reverse(records), name, lines)));
        }
        all.order_by_key(|it| it.0);
        let mut text = String::new();
        for (_, name, lines) in all.iter().take(FORECASTS_MAX) {
            text.extend(lines.iter().map(|line| format!("At {name}, {line}.\n")));
        }
        if all.len() > FORECASTS_MAX {
            let more = counted(all.len() - FORECASTS_MAX, "more site");
            text += &format!("The same holds at {more}, with fewer stored records.\n");
        }
        text
    }

    /// A secret opens on one card only.
    fn stands(&self, content: &Content) -> bool {
        let is_public = content.order(0).command.is_none() && content.secret_keys().is_empty();
        is_public && !self.standing.is_empty()
    }

    fn differences(
        &self,
        title: &str,
        serial: fn(&Orders) -> Option<u64>,
        part: fn(&Change) -> &Option<String>,
        describe: Describe<'_>,
    ) -> String {
        let old = |orders: &Option<Orders>| match serial(orders.as_ref()?) {
            Some(serial) => part(self.earlier.get(&serial)?).as_deref(),
            None => Some(""),
        };
        let groups =
            self.groups(|(it, orders)| describe(old(orders), self.inventories.get(&it.name)));
        groups.into_iter().map(|(text, names)| format!("{title} of {names}:{text}")).collect()
    }

    /// Lists the names of the sites that have the same key.
    fn groups<K: Ord>(&self, key: impl Fn(&(Target, Option<Orders>)) -> K) -> Vec<(K, String)> {
        let mut groups = BTreeMap::<K, Vec<String>>::new();
        for target in &self.targets {
            groups.entry(key(target)).or_default().push(target.0.name.clone());
        }
        groups.into_iter().map(|(key, names)| (key, abridged(&names))).collect()
    }
}

async fn read_fleet(client: &Client) -> Result<Overview> {
    let found = client.find_topic(FLEET_ORDERS).await?;
    let why = match found.map(|topic| topic.partitions.len() as i32) {
        None => format!("the centre has no topic {FLEET_ORDERS}: run `weir fleet init`"),
        Some(..order::PARTITIONS) => {
            format!("{FLEET_ORDERS} needs {} partitions", order::PARTITIONS)
        }
        Some(_) => {
            super::warn_of_deletion(client).await;
            return fleet::read(client).await;
        }
    };
    Err(Error::Failed(why))
}

/// Removes the sites that take no orders, and returns their names. It is an error to name one.
fn remove_closed(sites: &mut Vec<&FleetSite>, filter: &Filter) -> Result<Vec<String>> {
    let closed = sites.extract_if(.., |site| site.report.is_some() && site.orders().is_none());
    let names: Vec<String> = closed.map(|site| site.name.clone()).collect();
    if sites.is_empty() && names.is_empty() {
        return Err(Error::Failed("no site matches: `weir fleet` lists them".into()));
    }
    match sites.is_empty() || names.iter().any(|name| filter.names.contains(name)) {
        true => Err(Error::Failed(format!(
            "these sites take no orders: {}. Set fleet.order_keys there, or choose others",
            abridged(&names)
        ))),
        false => Ok(names),
    }
}

pub(super) fn is_offline(site: &FleetSite) -> bool {
    [Kind::Silent, Kind::Missing, Kind::Stopped, Kind::Budget].into_iter().any(|it| site.has(it))
}
