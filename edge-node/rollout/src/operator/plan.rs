//! Chooses the sites and the serial of an order, and describes what it would change.

use super::content::Content;
use super::rollout::{Rollout, Signed, Target};
use super::sign::sign;
use super::waves::Waves;
use crate::order::{self, Change, Order, partition};
use crate::topic;
use similar::TextDiff;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use weir_admin::fleet::{self, Filter, FleetSite, Kind};
use weir_admin::text::units::format_bytes;
use weir_admin::text::{abridged, counted};
use weir_admin::{Error, Result};
use weir_client::reserved::FLEET_ORDERS;
use weir_client::{Client, FetchFrom, OwnedRecord};
use weir_mirror::fleet::orders::Orders;
use weir_net::runtime::wall_ms;
use weir_protocol::small::OrderBy;

/// A serial from a clock that is far ahead would block all orders until that time.
const SKEW_SECONDS_MAX: u64 = 3_600;

pub struct Plan {
    serial: u64,
    /// The centre's clock minus this machine's.
    skew_ms: i64,
    labels: Vec<String>,
    /// In the order of their waves, each with the orders that it has reported.
    targets: Vec<(Target, Option<Orders>)>,
    left_out: usize,
    /// The orders that the sites run, by serial. They are not verified, and only displayed.
    earlier: BTreeMap<u64, Change>,
}

impl Plan {
    pub async fn new(client: &Client, filter: &Filter, waves: &Waves) -> Result<Plan> {
        check_topic(client).await?;
        let overview = fleet::read(client).await?;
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
        check_sites(&sites)?;
        // Sites that can respond soon make the best first waves.
        sites.order_by_key(|site| (is_offline(site), site.name.clone()));
        let target = |(site, wave): (&&FleetSite, usize)| {
            let (name, is_offline) = (site.name.clone(), is_offline(site));
            let card = site.fingerprint.clone().filter(|_| !is_offline);
            let target = Target { name, wave, is_offline, card };
            (target, site.orders().filter(|it| !it.unknown).cloned())
        };
        let targets: Vec<_> = sites.iter().zip(waves.assign(sites.len())).map(target).collect();
        let mut plan = Plan {
            serial: wall_ms() as u64 / 1_000,
            skew_ms,
            labels: filter.labels.clone(),
            left_out: sites.len() - targets.len(),
            targets,
            earlier: BTreeMap::new(),
        };
        plan.read_earlier(client).await?;
        Ok(plan)
    }

    /// Describes the difference for each group of sites that run the same, and lists the waves.
    pub fn describe(&self, content: &Content) -> String {
        let Order { change, command, .. } = content.order(0);
        let mut text = String::new();
        if let Some(new) = &change.config {
            text += &self.difference("Configuration", new, |it| it.config, |it| &it.config);
        }
        if let Some(new) = &change.queries {
            text += &self.difference("Queries", new, |it| it.queries, |it| &it.queries);
        }
        if let Some(release) = &change.release {
            let (name, size) = (&release.name, format_bytes(release.bytes));
            let older = if release.rollback { ", even if it is older" } else { "" };
            for (installed, names) in self.groups(|(_, it)| it.as_ref()?.installed.clone()) {
                let old = installed.unwrap_or("unknown".into());
                text += &format!("Release of {names}:\n-{old}\n+{name} ({size}){older}\n\n");
            }
        }
        let command = command.map(|it| format!(" ({})", it.name())).unwrap_or_default();
        let sites = counted(self.targets.len(), "site");
        text += &format!("Order {}{command} goes to {sites}.\n", self.serial);
        for ((wave, is_offline), names) in self.groups(|(it, _)| (it.wave + 1, it.is_offline)) {
            text += &format!("Wave {wave}{}: {names}\n", if is_offline { ", offline" } else { "" });
        }
        if self.left_out > 0 {
            text += &format!("The waves leave out {}.\n", counted(self.left_out, "site"));
        }
        text
    }

    /// Signs all waves, with at most one prompt for a passphrase. A release must be uploaded first.
    pub fn sign(self, content: &Content, key: &Path) -> Result<Rollout> {
        let now_ms = wall_ms() + self.skew_ms;
        let order = Order { serial: self.serial, labels: self.labels, ..content.order(now_ms) };
        let targets: Vec<Target> = self.targets.into_iter().map(|(target, _)| target).collect();
        let mut groups = BTreeMap::<_, Vec<String>>::new();
        for Target { name, wave, .. } in &targets {
            groups.entry((*wave, partition(name))).or_default().push(name.clone());
        }
        let (mut places, mut values) = (Vec::new(), Vec::new());
        for (place, names) in &groups {
            for sites in names.chunks(order::SITES_MAX) {
                let value = serde_json::to_vec(&Order { sites: sites.into(), ..order.clone() });
                values.push(value.expect("an order is plain data"));
                places.push((*place, sites.to_vec()));
            }
        }
        if values.iter().any(|value| value.len() > order::BYTES_MAX) {
            return Err(Error::Invalid("the order is too large: send its parts one by one".into()));
        }
        let signatures = sign(key, &values).map_err(Error::Failed)?;
        let records = places.into_iter().zip(values.into_iter().zip(signatures));
        let records = records.map(|(((wave, partition), sites), (value, signature))| Signed {
            wave,
            partition,
            sites,
            value,
            signature,
        });
        Ok(Rollout::new(order, targets, records.collect()))
    }

    async fn read_earlier(&mut self, client: &Client) -> Result<()> {
        let reported = self.targets.iter().filter_map(|(_, orders)| orders.as_ref());
        let running: BTreeSet<u64> =
            reported.flat_map(|it| [it.config, it.queries]).flatten().collect();
        // A forged record must not use up the serials.
        let plausible = self.serial + 2 * SKEW_SECONDS_MAX;
        let mut visit = |record: crate::Result<OwnedRecord, i64>| {
            let value = record.ok().and_then(|record| record.value).unwrap_or_default();
            let Ok(order) = Order::decode(&value) else { return };
            if order.serial <= plausible {
                self.serial = self.serial.max(order.serial + 1);
            }
            let is_ours = || self.targets.iter().any(|(it, _)| order.sites.contains(&it.name));
            if running.contains(&order.serial) && order.command.is_none() && is_ours() {
                self.earlier.entry(order.serial).or_insert(order.change);
            }
        };
        for partition in 0..order::PARTITIONS {
            let mut from = FetchFrom::new(FLEET_ORDERS, partition, 0);
            topic::read_to_end(client, &mut from, &mut visit).await?;
        }
        Ok(())
    }

    fn difference(
        &self,
        title: &str,
        new: &str,
        serial: fn(&Orders) -> Option<u64>,
        part: fn(&Change) -> &Option<String>,
    ) -> String {
        let old = |(_, orders): &(Target, Option<Orders>)| match serial(orders.as_ref()?) {
            Some(serial) => part(self.earlier.get(&serial)?).as_deref(),
            None => Some(""),
        };
        let describe = |(old, names): (Option<&str>, String)| {
            let remark = match old {
                None => " the present one is unknown",
                Some(old) if old == new => " no change",
                Some(_) => "",
            };
            let diff = TextDiff::from_lines(old.unwrap_or_default(), new);
            let lines = diff.unified_diff().missing_newline_hint(false).to_string();
            format!("{title} of {names}:{remark}\n{lines}\n")
        };
        self.groups(old).into_iter().map(describe).collect()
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

async fn check_topic(client: &Client) -> Result<()> {
    let found = client.find_topic(FLEET_ORDERS).await?;
    let why = match found.map(|topic| topic.partitions.len() as i32) {
        None => format!("the centre has no topic {FLEET_ORDERS}: run `weir fleet init`"),
        Some(..order::PARTITIONS) => {
            format!("{FLEET_ORDERS} needs {} partitions", order::PARTITIONS)
        }
        Some(_) => {
            for (config, wanted) in [("cleanup.policy", "delete"), ("retention.ms", "-1")] {
                let value = client.topic_config(FLEET_ORDERS, config).await.ok().flatten();
                if value.is_some_and(|value| value != wanted) {
                    log::warn!(
                        "offline sites may miss orders: set {config}={wanted} on {FLEET_ORDERS}"
                    );
                }
            }
            return Ok(());
        }
    };
    Err(Error::Failed(why))
}

fn check_sites(sites: &[&FleetSite]) -> Result<()> {
    let closed = sites.iter().filter(|site| site.report.is_some() && site.orders().is_none());
    match &closed.map(|site| site.name.clone()).collect::<Vec<_>>()[..] {
        [] if sites.is_empty() => {
            Err(Error::Failed("no site matches: `weir fleet` lists them".into()))
        }
        [] => Ok(()),
        names => Err(Error::Failed(format!(
            "these sites take no orders: {}. Set fleet.order_keys there, or choose others",
            abridged(names)
        ))),
    }
}

fn is_offline(site: &FleetSite) -> bool {
    [Kind::Silent, Kind::Missing, Kind::Stopped, Kind::Budget].into_iter().any(|it| site.has(it))
}
