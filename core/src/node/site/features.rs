//! Kafka's features (KIP-584), as `weir cluster status` and `kafka-features` show and change them.
//!
//! Each feature follows from the cluster level (see `level`). So an upgrade raises the cluster to
//! the newest level that all gateways support, without the usual wait, and there is no downgrade.
//! The checks and their messages are those of Apache Kafka 4.3.1 (`FeatureControlManager`).

use super::super::Node;
use super::super::changes::{Continuation, ControllerRequest, OnApplied, result_fields};
use super::super::connections::Caller;
use super::{GROUPS_LEVEL, SHARES_LEVEL, STREAMS_LEVEL, TRANSACTIONS_V2_LEVEL};
use crate::metadata::MetadataError;
use crate::peer;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use weir_protocol::auth::Operation;
use weir_protocol::error::ErrorCode;
use weir_protocol::types::Time;
use weir_protocol::wire::api_versions::{
    ApiVersionsResponse, FinalizedFeatureKey, SupportedFeatureKey,
};
use weir_protocol::wire::features::{
    FeatureUpdateKey, UpdatableFeatureResult, UpdateFeaturesRequest, UpdateFeaturesResponse,
};

/// The cluster level itself.
const LEVEL_FEATURE: &str = "weir.level";

/// Kafka's features: name, version, and the cluster level that enables that version.
const KAFKA_FEATURES: [(&str, i16, u16); 4] = [
    ("transaction.version", 2, TRANSACTIONS_V2_LEVEL), // KIP-890
    ("group.version", 1, GROUPS_LEVEL),                // KIP-848
    ("share.version", 1, SHARES_LEVEL),                // KIP-932
    ("streams.version", 1, STREAMS_LEVEL),             // KIP-1071
];

/// `FeatureUpdate.UpgradeType`.
const UPGRADE: i8 = 1;
const SAFE_DOWNGRADE: i8 = 2;
const UNSAFE_DOWNGRADE: i8 = 3;

#[derive(Default)]
struct Feature {
    name: &'static str,
    min: i16,
    max: i16,
    current: i16,
    /// The cluster level that enables the feature; `None` for the level itself.
    level: Option<u16>,
}

impl Node {
    pub(in crate::node) fn add_features(&self, response: &mut ApiVersionsResponse) {
        for Feature { name, min, max, current, .. } in self.features() {
            let supported =
                SupportedFeatureKey { name: name.into(), min_version: min, max_version: max };
            response.supported_features.push(supported);
            // Like Kafka, omit a disabled feature.
            if current > 0 {
                response.finalized_features.push(FinalizedFeatureKey {
                    name: name.into(),
                    max_version_level: current,
                    min_version_level: current,
                });
            }
        }
        response.finalized_features_epoch = self.site.applied as i64;
    }

    pub(in crate::node) fn on_update_features(
        &mut self,
        now: Time,
        caller: Caller,
        request: UpdateFeaturesRequest,
    ) {
        match self.level_needed(caller, &request) {
            // A controller below level 7 does not support the request to raise the level.
            Ok(Some(level))
                if !request.validate_only && self.controller_supports(level.max(GROUPS_LEVEL)) =>
            {
                let after = Continuation::OnApplied(OnApplied::Features(caller, request));
                self.call_controller(now, ControllerRequest::Level(level), after);
            }
            _ => self.respond_to_update_features(caller, &request),
        }
    }

    /// Responds once the controller has raised the cluster level, or could not.
    pub(in crate::node) fn respond_to_update_features(
        &mut self,
        caller: Caller,
        request: &UpdateFeaturesRequest,
    ) {
        let outcome = match self.level_needed(caller, request) {
            Ok(Some(level)) if !request.validate_only || self.connected_level() < level => {
                Err(failed(&format!(
                    "The feature requires cluster level {level}: every gateway must be connected \
                     and run a release that supports it, and none may be trying an update. See \
                     `weir cluster status`."
                )))
            }
            outcome => outcome,
        };
        let result = |update: &FeatureUpdateKey| UpdatableFeatureResult {
            feature: update.feature.clone(),
            error_code: ErrorCode::NONE,
            error_message: Some("NONE".into()),
        };
        let results = outcome.map(|_| request.feature_updates.iter().map(result).collect());
        let (results, error_code, error_message) = result_fields(results);
        let response =
            UpdateFeaturesResponse { error_code, error_message, results, ..Default::default() };
        self.counts.error(caller.api, response.error_code);
        self.reply(caller, response);
    }

    /// Validates a request. Returns the cluster level that it needs, unless the cluster has reached
    /// it.
    fn level_needed(
        &self,
        caller: Caller,
        request: &UpdateFeaturesRequest,
    ) -> Result<Option<u16>, MetadataError> {
        if !self.permissions(caller).may_cluster(Operation::Alter) {
            let code = ErrorCode::CLUSTER_AUTHORIZATION_FAILED;
            return Err(MetadataError::new(code, "Cluster authorization failed."));
        }
        let mut needed = None;
        for update in &request.feature_updates {
            let (name, version) = (&update.feature, update.max_version_level);
            let level = self.check_update(update).map_err(|why| {
                failed(&format!("Invalid update version {version} for feature {name}. {why}"))
            })?;
            needed = needed.max(level);
        }
        Ok(needed)
    }

    fn check_update(&self, update: &FeatureUpdateKey) -> Result<Option<u16>, String> {
        let known = self.features().into_iter().find(|feature| feature.name == update.feature);
        let Feature { min, max, current, level, .. } = known.unwrap_or_default();
        let (version, node) = (update.max_version_level, self.settings.node.0);
        let kind = if update.allow_downgrade { SAFE_DOWNGRADE } else { update.upgrade_type };
        // An upgrade goes to the newest level, so it may have passed the one that was requested.
        if update.feature == LEVEL_FEATURE && kind == UPGRADE && (min..current).contains(&version) {
            return Ok(None);
        }
        Err(if !(UPGRADE..=UNSAFE_DOWNGRADE).contains(&kind) {
            "The controller does not support the given upgrade type.".into()
        } else if version < 0 {
            "A feature version cannot be less than 0.".into()
        } else if max == 0 && version == 0 {
            format!("Feature {} not found.", update.feature)
        } else if version == current {
            return Ok(None);
        } else if max == 0 {
            format!("Local controller {node} does not support this feature.")
        } else if !(min..=max).contains(&version) {
            format!("Local controller {node} only supports versions {min}-{max}")
        } else if version < current && kind == UPGRADE {
            "Can't downgrade the version of this feature without setting the upgrade type to \
             either safe or unsafe downgrade."
                .into()
        } else if version < current {
            "Can't downgrade the version of this feature.".into()
        } else if kind != UPGRADE {
            "Can't downgrade to a newer version.".into()
        } else {
            return Ok(Some(level.unwrap_or(version.unsigned_abs())));
        })
    }

    fn features(&self) -> Vec<Feature> {
        let short = |level: u16| i16::try_from(level).unwrap_or(i16::MAX);
        let own = Feature {
            name: LEVEL_FEATURE,
            min: short(peer::VERSION_MIN),
            max: short(self.settings.release.level),
            current: short(self.image.level()),
            level: None,
        };
        let kafka = KAFKA_FEATURES.map(|(name, max, level)| {
            let current = if self.image.level() >= level { max } else { 0 };
            Feature { name, min: 0, max, current, level: Some(level) }
        });
        [own].into_iter().chain(kafka).collect()
    }
}

fn failed(why: &str) -> MetadataError {
    let message = format!(
        "The update failed for all features since the following feature had an error: {why}"
    );
    MetadataError::new(ErrorCode::INVALID_UPDATE_VERSION, message)
}
