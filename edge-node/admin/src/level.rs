//! The cluster level of a site: what its gateways support, what holds it back, and raising it.
//!
//! Every release reports the level as a Kafka feature (KIP-584). Since 0.4, a gateway also has
//! read-only configs with its version and the levels of its peers, which include witnesses.

use super::cluster::{self, Status};
use super::configs::Resource;
use super::error::{check_response, send};
use super::{Error, Result};
use crate::text::units::format_age;
use serde::Serialize;
use std::time::{Duration, Instant};
use weir_client::{Broker, Client};
use weir_net::runtime::{sleep, within};
use weir_protocol::error::ErrorCode;
use weir_protocol::wire::api_versions::ApiVersionsRequest;
use weir_protocol::wire::configs::DescribeConfigsRequest;
use weir_protocol::wire::features::{
    FeatureUpdateKey, UpdateFeaturesRequest, UpdateFeaturesResponse,
};

const FEATURE: &str = "weir.level";
const KEYS: [&str; 4] = ["weir.version", "weir.levels", "weir.on.trial", "weir.level.wait.ms"];
/// The releases that do not report their version, by their level.
const EARLY_VERSIONS: [(i16, &str); 3] = [(2, "0.1"), (9, "0.2"), (10, "0.3")];
/// The time allowed for each gateway, so that a silent one does not hold up the status.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The time that the controller may need to learn what each gateway has just said of itself.
const SETTLE_TIME: Duration = Duration::from_secs(5);

/// Whether the client is connected to a gateway, rather than to another Kafka broker.
pub async fn is_gateway(client: &Client) -> Result<bool> {
    let features = client.request(Broker::Any, &features_request()).await?.supported_features;
    Ok(features.iter().any(|it| it.name == FEATURE))
}

fn features_request() -> ApiVersionsRequest {
    ApiVersionsRequest {
        client_software_name: "weir".into(),
        client_software_version: env!("CARGO_PKG_VERSION").into(),
    }
}

/// The status of a site with its level.
#[derive(Serialize)]
pub struct SiteDescription {
    #[serde(flatten)]
    status: Status,
    level: Level,
}

/// `None` stands for unknown.
#[derive(Default, Serialize)]
pub struct Level {
    current: Option<i16>,
    supported_by_all: Option<i16>,
    /// Whether a gateway may still go back to its previous release.
    on_trial: Option<bool>,
    /// The time until the controller raises the level by itself.
    raised_in_ms: Option<u64>,
    held_back_by: Vec<String>,
    gateways: Vec<Release>,
    /// The level and the id of the newest gateway that has responded.
    #[serde(skip)]
    newest: Option<(i16, i32)>,
}

#[derive(Serialize)]
struct Release {
    node: i32,
    version: Option<String>,
    supports: Option<i16>,
    #[serde(skip)]
    is_up: bool,
}

impl SiteDescription {
    pub fn status(&self) -> &Status {
        &self.status
    }

    pub fn level(&self) -> &Level {
        &self.level
    }
}

pub async fn describe(client: &Client) -> Result<SiteDescription> {
    let status = cluster::status(client).await?;
    let release = |it: &cluster::Gateway| Release {
        node: it.node,
        version: None,
        supports: None,
        is_up: status.is_up(it),
    };
    let gateways = status.gateways.iter().map(release).collect();
    let mut level = Level { gateways, ..Level::default() };
    for gateway in status.gateways.iter().filter(|it| it.broker && status.is_up(it)) {
        if let Some(Err(error)) = within(TIMEOUT, level.query(client, gateway.node)).await {
            log::debug!("gateway {} does not report its release: {error}", gateway.node);
        }
    }
    level.conclude();
    Ok(SiteDescription { status, level })
}

/// Raises the cluster to [`Level::next`]. The controller checks the conditions again.
pub async fn raise(client: &Client, level: &Level) -> Result<()> {
    let Some((max_version_level, (_, node))) = level.next()?.zip(level.newest) else {
        return Ok(());
    };
    let update =
        FeatureUpdateKey { feature: FEATURE.into(), max_version_level, ..Default::default() };
    let request = UpdateFeaturesRequest { feature_updates: vec![update], ..Default::default() };
    let check = |it: &UpdateFeaturesResponse| {
        check_response(it.error_code, &it.error_message, "raising the cluster level")
    };
    let deadline = Instant::now() + SETTLE_TIME;
    loop {
        match send(client, Broker::Node(node), &request, check).await {
            Err(error)
                if error.code() == Some(ErrorCode::INVALID_UPDATE_VERSION)
                    && Instant::now() < deadline =>
            {
                sleep(SETTLE_TIME / 20).await;
            }
            raised => return Ok(raised.map(drop)?),
        }
    }
}

impl Level {
    /// Returns a gateway's version and the highest level that it supports.
    pub fn release(&self, node: i32) -> (Option<&str>, Option<i16>) {
        let release = self.gateways.iter().find(|it| it.node == node);
        release.map_or((None, None), |it| (it.version.as_deref(), it.supports))
    }

    /// Returns the level to which the cluster can be raised now, or `None` if it is at the highest.
    /// Fails if it is held back.
    pub fn next(&self) -> Result<Option<i16>> {
        if self.current.is_some() && self.highest() <= self.current {
            return Ok(None);
        }
        match self.supported_by_all > self.current && self.on_trial != Some(true) {
            true => Ok(self.supported_by_all),
            false => Err(Error::Failed(format!(
                "the cluster level cannot be raised: {}",
                self.held_back_by.join("; ")
            ))),
        }
    }

    /// Describes the level and its prospects, in one or more lines.
    pub fn summary(&self) -> Vec<String> {
        let Some(current) = self.current else { return vec!["cluster level unknown".into()] };
        let when = match (self.raised_in_ms, self.on_trial) {
            (Some(ms), _) => format!("in {}", format_age(Duration::from_millis(ms))),
            (None, Some(_)) => "within 10 min".into(),
            (None, None) => "within 10 min unless an update is on trial".into(),
        };
        let first = match self.next() {
            Ok(None) => format!("cluster level {current}, the highest that its gateways support"),
            Ok(Some(next)) => format!(
                "cluster level {current}; it rises to {next} {when}, or now with --raise-level"
            ),
            Err(_) => format!("cluster level {current}"),
        };
        let reasons = self.held_back_by.iter().map(|why| format!("held back: {why}"));
        [first].into_iter().chain(reasons).collect()
    }

    fn highest(&self) -> Option<i16> {
        self.gateways.iter().filter_map(|it| it.supports).max()
    }

    /// Adds what one gateway knows.
    async fn query(&mut self, client: &Client, node: i32) -> Result<()> {
        let features = client.request(Broker::Node(node), &features_request()).await?;
        let own = features.supported_features.iter().find(|it| it.name == FEATURE);
        let current = features.finalized_features.iter().find(|it| it.name == FEATURE);
        let Some((own, current)) = own.zip(current) else { return Ok(()) };
        self.current = self.current.max(Some(current.max_version_level));
        self.newest = self.newest.max(Some((own.max_version, node)));
        self.learn(node, own.max_version, None);

        let resources = vec![Resource::Gateway(node).select(Some(&KEYS))];
        let request = DescribeConfigsRequest { resources, ..Default::default() };
        let results = client.request(Broker::Node(node), &request).await?.results;
        let [version, levels, on_trial, wait_ms] = KEYS
            .map(|key| results.first()?.configs.iter().find(|it| it.name == key)?.value.as_deref());
        self.learn(node, own.max_version, version);
        for (peer, level) in levels.unwrap_or("").split(',').filter_map(|it| it.split_once(':')) {
            if let (Ok(peer), Ok(level)) = (peer.parse(), level.parse()) {
                self.learn(peer, level, None);
            }
        }
        self.on_trial = self.on_trial.max(on_trial.map(|it| it == "true"));
        self.raised_in_ms = self.raised_in_ms.or(wait_ms.and_then(|ms| ms.parse().ok()));
        Ok(())
    }

    fn learn(&mut self, node: i32, level: i16, version: Option<&str>) {
        let Some(release) = self.gateways.iter_mut().find(|it| it.node == node) else { return };
        let early = EARLY_VERSIONS.iter().find(|it| it.0 == level).map(|it| it.1);
        release.version = version.or(early).map(String::from).or(release.version.take());
        release.supports = Some(level);
    }

    fn conclude(&mut self) {
        self.supported_by_all = self.gateways.iter().map(|it| it.supports).min().flatten();
        let highest = self.highest();
        if self.current.is_some() && highest <= self.current {
            return;
        }
        for Release { node, supports, is_up, .. } in &self.gateways {
            self.held_back_by.push(match supports {
                Some(_) if *supports == highest => continue,
                Some(level) => format!("gateway {node} supports only level {level}, so upgrade it"),
                None if *is_up => format!("gateway {node} does not report its level"),
                None => format!("gateway {node} is offline, so start it or remove it"),
            });
        }
        if self.on_trial == Some(true) {
            self.held_back_by.push("an update is on trial, and may still be rolled back".into());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn site(current: i16, supports: [i16; 2]) -> Level {
        let release = |node| Release { node, version: None, supports: None, is_up: true };
        let mut level = Level {
            current: Some(current),
            gateways: [1, 2].map(release).into(),
            ..Level::default()
        };
        (1..).zip(supports).for_each(|(node, supports)| level.learn(node, supports, None));
        level.conclude();
        level
    }

    #[test]
    fn the_oldest_release_limits_the_level() {
        let held = site(10, [11, 10]);
        assert!(held.next().is_err());
        assert_eq!(held.summary()[1], "held back: gateway 2 supports only level 10, so upgrade it");
        assert_eq!(held.release(2), (Some("0.3"), Some(10)));
        assert_eq!(site(2, [11, 10]).next().ok(), Some(Some(10)));
        assert_eq!(site(10, [10, 10]).next().ok(), Some(None));
    }
}
