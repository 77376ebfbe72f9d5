//! Chooses the format of committed positions by the site's feature level.
//!
//! A site raises its feature level by itself some minutes after an upgrade, which leaves time to
//! roll back. A route requests the level earlier only if that prevents no rollback: the route is
//! new, or it uses a setting that an earlier release would reject.

use weir_client::{Bootstrap, Broker};
use weir_protocol::wire::features::{FeatureUpdateKey, UpdateFeaturesRequest};

use crate::ended::Ended;
use crate::position::Format;
use crate::route::Running;
use crate::settings::{LinkKind, Order};

const FEATURE: &str = "weir.level";
const FORMAT_2_LEVEL: i16 = 10;

/// `FeatureUpdate.UpgradeType`.
const UPGRADE: i8 = 1;

impl Running {
    /// Returns the newest format that all gateways which may run the route can read.
    pub async fn format(&self) -> Result<Format, Ended> {
        let is_gateway = matches!(self.source.settings().bootstrap, Bootstrap::Local(_));
        if !is_gateway || self.has_level().await? {
            return Ok(Format::Two);
        }
        let (order, link) = (self.settings.order, self.settings.link);
        if self.is_new || order == Order::LiveFirst || link == LinkKind::Metered {
            self.ask_for_level().await;
            if self.has_level().await? {
                return Ok(Format::Two);
            }
        }
        Ok(Format::One)
    }

    async fn has_level(&self) -> Result<bool, Ended> {
        // A connection caches the feature level from the time it was opened.
        self.source.disconnect();
        Ok(self.source.feature(FEATURE).await.map_err(Ended::Source)? >= Some(FORMAT_2_LEVEL))
    }

    /// Requests the feature level. The controller rejects this while a gateway is offline or runs
    /// an earlier release.
    async fn ask_for_level(&self) {
        let update = FeatureUpdateKey {
            feature: FEATURE.into(),
            max_version_level: FORMAT_2_LEVEL,
            upgrade_type: UPGRADE,
            ..Default::default()
        };
        let request = UpdateFeaturesRequest { feature_updates: vec![update], ..Default::default() };
        if let Err(error) = self.source.request(Broker::Controller, &request).await {
            log::debug!("mirror {}: {error}", self.settings.name);
        }
    }
}
