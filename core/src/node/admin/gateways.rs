//! Draining gateways before maintenance, and removing them permanently (UnregisterBroker, KIP-500).
//!
//! Kafka's protocol has no request that drains a broker or moves everything off it. Weir uses the
//! broker configs `weir.draining` and `weir.leaving`, which any Kafka tool can set.

use super::super::changes::OnApplied;
use super::super::changes::error_fields;
use super::super::connections::Caller;
use crate::metadata::configs::{DEFINITIONS, THROTTLES};
use crate::metadata::controller::{Controller, Decision};
use crate::metadata::marks::LEAVING;
use crate::metadata::{ConfigOperation, Image, MetadataError, Record, invalid};
use crate::quorum::Quorum;
use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;
use weir_protocol::error::ErrorCode;
use weir_protocol::types::{NodeId, Time};
use weir_protocol::wire::configs::IncrementalAlterableConfig;
use weir_protocol::wire::replicas::UnregisterBrokerResponse;

pub(in crate::node) const DRAINING: &str = "weir.draining";

/// Decides UnregisterBroker.
pub(in crate::node) fn unregister(
    now: Time,
    controller: &Controller,
    quorum: &Quorum,
    image: &Image,
    caller: Caller,
    node: NodeId,
) -> (Vec<Record>, OnApplied) {
    let Decision { records, answer } = match quorum.members().majority_counts(node) {
        true => Decision::only(Err(is_voter(node.0))),
        false => controller.remove(now, image, node),
    };
    let (error_code, error_message) = error_fields(answer);
    let response = UnregisterBrokerResponse { error_code, error_message, ..Default::default() };
    (records, OnApplied::reply(caller, response))
}

fn is_voter(node: i32) -> MetadataError {
    let why = format!(
        "Gateway {node} is a voter in the metadata quorum. Remove it from the quorum first (weir \
         cluster quorum remove {node})."
    );
    MetadataError::new(ErrorCode::INVALID_REQUEST, why)
}

/// Alters the configs of one broker. Only draining, leaving and throttles can be altered; the rest
/// is in its `weir.toml`.
pub(in crate::node) fn alter_gateway(
    controller: &Controller,
    image: &Image,
    name: &str,
    configs: &[IncrementalAlterableConfig],
) -> Result<Vec<Record>, MetadataError> {
    let Ok(node) = name.parse().map(NodeId) else {
        return invalid(format!(
            "'{name}' is not a broker id. This config can only be altered for a single broker."
        ));
    };
    let mut records = Vec::new();
    for config in configs {
        records.extend(match config.name.as_str() {
            DRAINING => {
                let decided = controller.drain(image, node, is_set(config)?);
                decided.answer.map(|()| decided.records)?
            }
            LEAVING => controller.set_leaving(image, node, is_set(config)?)?,
            name if THROTTLES.contains(&name) => alter_throttle(image, node, config)?,
            // A config that cannot be set has no value to delete. Kafka's tools also delete
            // throttles that only Kafka has.
            _ if is_deletion(config) => Vec::new(),
            name if DEFINITIONS.iter().any(|definition| definition.broker_name == name) => {
                return invalid(format!(
                    "{name} can only be altered for all gateways: use --entity-default instead of \
                     a broker id."
                ));
            }
            name => {
                return invalid(format!(
                    "{name} is set in weir.toml. Only {DRAINING}, {} and {} can be altered while a \
                     gateway is running.",
                    THROTTLES[0], THROTTLES[1]
                ));
            }
        });
    }
    Ok(records)
}

fn is_deletion(config: &IncrementalAlterableConfig) -> bool {
    ConfigOperation::from_code(config.config_operation) == Some(ConfigOperation::Delete)
}

fn alter_throttle(
    image: &Image,
    node: NodeId,
    config: &IncrementalAlterableConfig,
) -> Result<Vec<Record>, MetadataError> {
    let name = config.name.clone();
    if image.broker(node).is_none() {
        return invalid(format!("There is no gateway {} in this cluster.", node.0));
    }
    let operation = ConfigOperation::from_code(config.config_operation);
    let value = match (operation, config.value.as_deref().map(str::parse::<u64>)) {
        (Some(ConfigOperation::Delete), _) => None,
        (Some(ConfigOperation::Set), Some(Ok(rate))) if rate > 0 => Some(rate.to_string()),
        _ => {
            let why = format!("{name} must be at least 1 (bytes per second).");
            return Err(MetadataError::new(ErrorCode::INVALID_CONFIG, why));
        }
    };
    Ok(Vec::from([Record::BrokerConfig { node, name, value }]))
}

/// The new value of a boolean config.
fn is_set(config: &IncrementalAlterableConfig) -> Result<bool, MetadataError> {
    match (ConfigOperation::from_code(config.config_operation), config.value.as_deref()) {
        (Some(ConfigOperation::Set), Some("true")) => Ok(true),
        (Some(ConfigOperation::Set), Some("false")) | (Some(ConfigOperation::Delete), _) => {
            Ok(false)
        }
        _ => {
            let why = format!("{} must be true or false.", config.name);
            Err(MetadataError::new(ErrorCode::INVALID_CONFIG, why))
        }
    }
}
