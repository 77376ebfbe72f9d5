//! Chooses the format of committed positions by the site's feature level.
//!
//! A site raises its feature level by itself some minutes after an upgrade, which leaves time to
//! roll back. A route requests the level earlier only if that prevents no rollback: the route is
//! new, or it uses a setting that an earlier release would reject.

use weir_client::Broker;
use weir_protocol::wire::features::{FeatureUpdateKey, UpdateFeaturesRequest};

use crate::context::RouteContext;
use crate::position::Format;
use crate::session_end::SessionEnd;
use crate::settings::{LinkKind, Order};

pub(crate) const FEATURE: &str = "weir.level";
const FORMAT_2_LEVEL: i16 = 10;

/// `FeatureUpdate.UpgradeType`.
const UPGRADE: i8 = 1;

/// Returns the newest format that all gateways which may run the route can read.
/// `is_new` is true if no earlier release has run the route.
pub(crate) async fn position_format(
    route: &RouteContext,
    is_new: bool,
) -> Result<Format, SessionEnd> {
    if route.local().settings().bootstrap.local_node().is_none() || has_level(route).await? {
        return Ok(Format::Two);
    }
    let (order, link) = (route.settings().order, route.settings().link);
    let is_wanted = is_new || order == Order::LiveFirst || link == LinkKind::Metered;
    if is_wanted && !route.store().is_unwritable() {
        request_level(route).await;
        if has_level(route).await? {
            return Ok(Format::Two);
        }
    }
    Ok(Format::One)
}

async fn has_level(route: &RouteContext) -> Result<bool, SessionEnd> {
    // A connection caches the feature level from the time it was opened.
    route.local().disconnect();
    Ok(route.local().feature(FEATURE).await.map_err(SessionEnd::Source)? >= Some(FORMAT_2_LEVEL))
}

/// Requests the feature level. The controller rejects this while a gateway is offline or runs
/// an earlier release.
async fn request_level(route: &RouteContext) {
    let update = FeatureUpdateKey {
        feature: FEATURE.into(),
        max_version_level: FORMAT_2_LEVEL,
        upgrade_type: UPGRADE,
        ..Default::default()
    };
    let request = UpdateFeaturesRequest { feature_updates: vec![update], ..Default::default() };
    if let Err(error) = route.local().request(Broker::Controller, &request).await {
        log::debug!("mirror {}: {error}", route.name());
    }
}
