//! Describes and alters the dynamic configs of topics, gateways and the site.

use super::Result;
use super::error::{check_response, send};
use crate::text::units::config_value;
use std::collections::BTreeMap;
use weir_client::{Broker, Client};
use weir_protocol::error::ErrorCode;
use weir_protocol::small::SmallMap;
use weir_protocol::wire::configs::{
    DescribeConfigsRequest, DescribeConfigsResource, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResource, IncrementalAlterableConfig,
};

/// The gateway config that keeps partition leadership off that gateway.
pub(super) const DRAINING: &str = "weir.draining";
pub(super) const LEAVING: &str = "weir.leaving";

/// The owner of a set of configs.
#[derive(Clone, Copy)]
pub enum Resource<'a> {
    Topic(&'a str),
    Gateway(i32),
    /// The topic defaults that apply to every gateway of the site.
    Site,
}

impl Resource<'_> {
    /// Returns Kafka's resource type and name.
    fn id(self) -> (i8, String) {
        match self {
            Resource::Topic(name) => (2, name.into()),
            Resource::Gateway(node) => (4, node.to_string()),
            Resource::Site => (4, String::new()),
        }
    }

    /// Selects some of its configs for a request, or else all.
    pub(super) fn select(self, keys: Option<&[&str]>) -> DescribeConfigsResource {
        let (resource_type, resource_name) = self.id();
        let configuration_keys = keys.map(|keys| keys.iter().map(|key| key.to_string()).collect());
        DescribeConfigsResource { resource_type, resource_name, configuration_keys }
    }

    /// Returns Kafka's `ConfigSource` for a value that is set on this resource itself.
    fn source(self) -> i8 {
        match self {
            Resource::Topic(_) => 1,
            Resource::Gateway(_) => 2,
            Resource::Site => 3,
        }
    }

    fn label(self) -> String {
        match self {
            Resource::Topic(name) => format!("topic {name}"),
            Resource::Gateway(node) => format!("gateway {node}"),
            Resource::Site => "defaults".into(),
        }
    }
}

/// A change to one config. Durations and sizes may have units, such as `7d` or `1GiB`.
#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    pub name: String,
    /// `None` restores the default.
    pub value: Option<String>,
}

impl Change {
    /// Parses `NAME=VALUE`. An empty or missing value restores the default.
    pub fn parse(text: &str) -> Change {
        let (name, value) = text.split_once('=').unwrap_or((text, ""));
        let value = Some(value.trim()).filter(|value| !value.is_empty());
        Change { name: name.trim().into(), value: value.map(String::from) }
    }

    /// Returns the value as Kafka expects it, in milliseconds or bytes.
    pub(super) fn kafka_value(&self) -> Option<String> {
        self.value.as_ref().map(|value| config_value(&self.name, value))
    }
}

/// A config with its current value.
pub struct Setting {
    pub name: String,
    pub value: String,
    /// Whether the value overrides the default.
    pub is_set: bool,
    is_site_default: bool,
    is_read_only: bool,
    pub documentation: String,
}

/// Applies changes and leaves all other configs as they are.
pub async fn alter(client: &Client, resource: Resource<'_>, changes: &[Change]) -> Result<()> {
    apply(client, resource, changes, &format!("altering {}", resource.label())).await
}

/// Like [`alter`], with `action` as the start of any error message.
pub(super) async fn apply(
    client: &Client,
    resource: Resource<'_>,
    changes: &[Change],
    action: &str,
) -> Result<()> {
    /// Kafka's `AlterConfigOp.OpType`.
    const SET: i8 = 0;
    const DELETE: i8 = 1;
    if changes.is_empty() {
        return Ok(());
    }
    let config = |change: &Change| IncrementalAlterableConfig {
        name: change.name.clone(),
        config_operation: if change.value.is_some() { SET } else { DELETE },
        value: change.kafka_value(),
    };
    let (resource_type, resource_name) = resource.id();
    let configs = changes.iter().map(config).collect();
    let request = IncrementalAlterConfigsRequest {
        resources: vec![IncrementalAlterConfigsResource { resource_type, resource_name, configs }],
        validate_only: false,
    };
    let response = send(client, Broker::Controller, &request, |response| {
        let mut results = response.responses.iter();
        results.try_for_each(|it| check_response(it.error_code, &it.error_message, action))
    });
    Ok(response.await.map(drop)?)
}

/// Returns every config of a resource, including defaults.
pub async fn describe(client: &Client, resource: Resource<'_>) -> Result<Vec<Setting>> {
    let action = format!("describing the configs of {}", resource.label());
    let request = DescribeConfigsRequest {
        resources: vec![resource.select(None)],
        include_documentation: true,
        ..Default::default()
    };
    let response = client.request(Broker::Any, &request).await?;
    let mut settings = Vec::new();
    for result in response.results {
        check_response(result.error_code, &None, &action)?;
        settings.extend(result.configs.into_iter().map(|config| Setting {
            name: config.name,
            value: config.value.unwrap_or_default(),
            is_set: config.config_source == resource.source(),
            is_site_default: config.config_source == Resource::Site.source(),
            is_read_only: config.read_only,
            documentation: config.documentation.unwrap_or_default(),
        }));
    }
    Ok(settings)
}

/// Returns the configs that are set on the resource itself.
pub async fn overrides(
    client: &Client,
    resource: Resource<'_>,
) -> Result<BTreeMap<String, String>> {
    let settings = describe(client, resource).await?.into_iter().filter(|setting| setting.is_set);
    let mut overrides = BTreeMap::new();
    overrides.extend(settings.map(|setting| (setting.name, setting.value)));
    Ok(overrides)
}

/// Returns every site-wide default that can be changed, as gateway `node` sees it.
pub async fn site_defaults(client: &Client, node: i32) -> Result<Vec<Setting>> {
    let mut settings = describe(client, Resource::Gateway(node)).await?;
    settings.retain(|setting| !setting.is_read_only && setting.name != DRAINING);
    settings.iter_mut().for_each(|setting| setting.is_set = setting.is_site_default);
    Ok(settings)
}

/// The state of a gateway that Kafka's protocol has no fields for. Other Kafka brokers and earlier
/// releases lack parts of it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct GatewayState {
    pub is_draining: bool,
    pub is_leaving: bool,
    /// The number of its replicas, including those of internal topics.
    pub replicas: Option<usize>,
    /// The number of gateways that its site can lose now.
    pub may_fail: Option<usize>,
    /// Whether it has records from a cut that are not merged. Only the gateway itself knows.
    pub has_unmerged: bool,
}

/// Describes those among `nodes` that are registered, as the gateway `source` knows them.
pub(super) async fn gateway_states(
    client: &Client,
    source: Broker<'_>,
    nodes: &[i32],
) -> Result<SmallMap<i32, GatewayState>> {
    const KEYS: [&str; 5] = [DRAINING, LEAVING, "weir.replicas", "weir.may.fail", "weir.unmerged"];
    let resources = nodes.iter().map(|node| Resource::Gateway(*node).select(Some(&KEYS))).collect();
    let request = DescribeConfigsRequest { resources, ..Default::default() };
    let attempt = async || client.request(source, &request).await;
    let response = client.retry(source, attempt).await?;
    let found = response.results.iter().filter(|result| result.error_code == ErrorCode::NONE);
    let states = found.filter_map(|result| {
        let [draining, leaving, replicas, may_fail, unmerged] = KEYS
            .map(|key| result.configs.iter().find(|config| config.name == key)?.value.as_deref());
        let state = GatewayState {
            is_draining: draining == Some("true"),
            is_leaving: leaving == Some("true"),
            replicas: replicas.and_then(|count| count.parse().ok()),
            has_unmerged: unmerged == Some("true"),
            may_fail: may_fail.and_then(|count| count.parse().ok()),
        };
        Some((result.resource_name.parse().ok()?, state))
    });
    Ok(states.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_converts_units_and_restores_the_default_without_a_value() {
        let value = |text| Change::parse(text).kafka_value();
        assert_eq!(value(" retention.ms = 7d ").as_deref(), Some("604800000"));
        assert_eq!(value("cleanup.policy=compact").as_deref(), Some("compact"));
        assert_eq!((value("retention.ms="), value("retention.ms")), (None, None));
    }
}
