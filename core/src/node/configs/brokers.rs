//! DescribeConfigs and ListConfigResources for brokers and other non-topic resources.
//!
//! A gateway reports the same configs as a Kafka broker, where they apply to it.

use super::super::admin::DRAINING;
use super::super::connections::Caller;
use super::super::timers::EXPIRE_EVERY;
use super::super::{Node, Settings};
use super::{
    BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP, Source, TOPIC, default_source, is_requested,
};
use crate::group;
use crate::metadata::configs::{self, DEFINITIONS, Definition, FOLLOWER_RATE, TLS_HOST, TLS_PORT};
use crate::metadata::group_configs::GROUP_CONFIGS;
use crate::metadata::{Broker, Image, MetadataError, invalid, marks};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use weir_protocol::error::ErrorCode;
use weir_protocol::limits;
use weir_protocol::restore::RESTORE_POINT;
use weir_protocol::types::NodeId;
use weir_protocol::wire::configs::{
    ConfigResource, DescribeConfigsResource, DescribeConfigsResourceResult, DescribeConfigsSynonym,
    ListConfigResourcesRequest, ListConfigResourcesResponse,
};

/// `DescribeConfigsResponse.ConfigType`.
const BOOLEAN: i8 = 1;
const STRING: i8 = 2;
const INT: i8 = 3;
const LONG: i8 = 5;

const MAY_FAIL: &str = "weir.may.fail";
const LEVELS: &str = "weir.levels";

type Described = Result<Vec<DescribeConfigsResourceResult>, MetadataError>;

impl Node {
    pub(in crate::node) fn broker_configs(&self, resource: &DescribeConfigsResource) -> Described {
        let wanted = |mut configs: Vec<DescribeConfigsResourceResult>| {
            configs.retain(|config| is_requested(resource, &config.name));
            Ok(configs)
        };
        if resource.resource_name.is_empty() {
            return wanted(cluster_configs(&self.image));
        }
        let node = resource.resource_name.parse().map(NodeId).ok();
        // Every gateway knows whether a gateway is draining, but only the gateway itself knows its
        // other configs.
        let broker = node.and_then(|node| self.image.broker(node));
        let own = node == Some(self.settings.node);
        if !own && broker.is_none() {
            return invalid(format!("Unexpected broker id, expected {}.", self.settings.node.0));
        }
        let mut known = match own {
            true => own_configs(&self.settings, &self.image),
            false => Vec::new(),
        };
        known.push(draining_config(broker.is_some_and(|it| it.draining)));
        let set = broker.map(|it| &it.configs);
        let is_hidden = |name: &str| {
            [TLS_HOST, TLS_PORT, RESTORE_POINT].contains(&name) || marks::ALL.contains(&name)
        };
        let set = set.into_iter().flatten().filter(|(name, _)| !is_hidden(name));
        if let Some(broker) = broker
            && resource.configuration_keys.iter().flatten().any(|key| key == MAY_FAIL)
        {
            known.extend(figures(&self.image, broker, self.site.redundancy(&self.image).may_fail));
            let about = "Whether it has records from a cut that are not merged yet.";
            let unmerged = ("weir.unmerged", self.has_unmerged().to_string(), BOOLEAN, about);
            known.extend(own.then(|| broker_config(unmerged, Source::StaticBroker)));
        }
        if own && resource.configuration_keys.iter().flatten().any(|key| key == LEVELS) {
            known.extend(self.release_configs());
        }
        // The restore point is the site's, so gateways that have joined since report it too.
        known.extend(node.and(self.image.restore_config()).map(|value| {
            let about = "The first producer id and the first leader epoch after each restore.";
            let config = (RESTORE_POINT, value.into(), STRING, about);
            let config = broker_config(config, Source::DynamicBroker);
            DescribeConfigsResourceResult { read_only: true, ..config }
        }));
        known.extend(set.map(|(name, value)| {
            let documentation = match name == FOLLOWER_RATE {
                true => {
                    "The maximum rate, in bytes per second, for copying replicas to this gateway."
                }
                false => "No effect: followers are throttled, not leaders.",
            };
            broker_config((name, value.clone(), LONG, documentation), Source::DynamicBroker)
        }));
        wanted(known)
    }

    /// The read-only configs from which `weir cluster status` learns what holds the cluster level
    /// back. They are described only on request.
    fn release_configs(&self) -> [DescribeConfigsResourceResult; 4] {
        let levels = self.supported_levels().map(|(node, level)| format!("{}:{level}", node.0));
        let levels = levels.collect::<Vec<_>>().join(",");
        let on_trial = self.settings.release.is_on_trial.to_string();
        let wait_ms = self.level_wait_ms().map_or("-1".into(), |ms| ms.to_string());
        [
            ("weir.version", env!("CARGO_PKG_VERSION").into(), STRING, "This gateway's version."),
            (LEVELS, levels, STRING, "The highest cluster level of each connected gateway."),
            ("weir.on.trial", on_trial, BOOLEAN, "Whether a gateway is trying an update."),
            ("weir.level.wait.ms", wait_ms, LONG, "The time until this gateway raises the level."),
        ]
        .map(|described| broker_config(described, Source::StaticBroker))
    }

    pub(in crate::node) fn on_list_config_resources(
        &mut self,
        caller: Caller,
        request: &ListConfigResourcesRequest,
    ) {
        // Loggers and metrics subscriptions have no configs here, so none is listed.
        const KNOWN: [i8; 5] = [TOPIC, BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP];
        let requested = &request.resource_types;
        let mut response = ListConfigResourcesResponse::default();
        if requested.iter().all(|kind| KNOWN.contains(kind)) {
            // Version 0 lists only client metrics subscriptions.
            let is_requested =
                |kind| caller.version > 0 && (requested.is_empty() || requested.contains(&kind));
            let topics = self.image.topics_by_name().map(|topic| (TOPIC, topic.name.clone()));
            let brokers = self.image.brokers().filter(|broker| Broker::serves(broker));
            let brokers = brokers.map(|broker| (BROKER, broker.node.0.to_string()));
            let groups = self.image.group_configs().map(|(group, _)| (GROUP, group.into()));
            let found = topics.chain(brokers).chain(groups).filter(|(kind, _)| is_requested(*kind));
            let resource =
                |(resource_type, resource_name)| ConfigResource { resource_name, resource_type };
            response.config_resources = found.map(resource).collect();
        } else {
            response.error_code = ErrorCode::UNSUPPORTED_VERSION;
        }
        self.counts.error(caller.api, response.error_code);
        self.reply(caller, response);
    }
}

/// The read-only configs from which `weir cluster` learns what Metadata does not tell: only the
/// gateways know all internal topics. They are described only on request.
fn figures(image: &Image, broker: &Broker, may_fail: usize) -> [DescribeConfigsResourceResult; 3] {
    let replicas = image.replicas_count(broker.node);
    [
        (MAY_FAIL, may_fail.to_string(), INT, "The number of gateways that may fail now."),
        ("weir.replicas", replicas.to_string(), INT, "The number of replicas on this gateway."),
        (marks::LEAVING, broker.is_leaving().to_string(), BOOLEAN, "Whether it is being removed."),
    ]
    .map(|described| broker_config(described, Source::StaticBroker))
}

/// Returns the cluster-wide defaults that were set at runtime.
fn cluster_configs(image: &Image) -> Vec<DescribeConfigsResourceResult> {
    let set = image.cluster_defaults().iter();
    let described = set.filter_map(|(name, value)| {
        let definition = configs::definition(name)?;
        Some(topic_default(definition, value, Source::DynamicDefaultBroker))
    });
    described.collect()
}

fn topic_default(
    definition: &Definition,
    value: &str,
    source: Source,
) -> DescribeConfigsResourceResult {
    let (kind, documentation) = (definition.kind.config_type(), definition.documentation);
    broker_config((definition.broker_name, value.into(), kind, documentation), source)
}

/// Returns the Kafka broker configs that apply to a gateway.
fn own_configs(settings: &Settings, image: &Image) -> Vec<DescribeConfigsResourceResult> {
    let (host, port) = (&settings.advertised_host, settings.advertised_port);
    let mut listeners = format!("PLAINTEXT://{host}:{port}");
    if let Some(tls) = &settings.advertised_tls {
        listeners += &format!(",SSL://{}:{}", tls.host.as_deref().unwrap_or_default(), tls.port);
    }
    let factor = image.default_replication_factor(settings.default_replication_factor).to_string();
    let own = [
        ("advertised.listeners", listeners),
        ("auto.create.topics.enable", settings.auto_create_topics.to_string()),
        ("broker.id", settings.node.0.to_string()),
        ("broker.rack", settings.rack.clone().unwrap_or_default()),
        ("default.replication.factor", factor.clone()),
        ("delete.topic.enable", "true".into()),
        ("fetch.max.bytes", limits::FETCH_BYTES_MAX.to_string()),
        ("group.initial.rebalance.delay.ms", group::INITIAL_REBALANCE_DELAY_MS.to_string()),
        ("log.cleaner.backoff.ms", (EXPIRE_EVERY.0 / 1_000_000).to_string()),
        ("node.id", settings.node.0.to_string()),
        ("num.partitions", settings.num_partitions.to_string()),
        ("offset.metadata.max.bytes", limits::OFFSET_METADATA_MAX.to_string()),
        ("offsets.topic.num.partitions", limits::OFFSETS_PARTITIONS.to_string()),
        ("offsets.topic.replication.factor", factor),
        ("process.roles", "broker,controller".into()),
        ("socket.request.max.bytes", limits::FRAME_BYTES_MAX.to_string()),
    ];
    let own = own.into_iter().map(|(name, value)| {
        let (config_type, documentation) = about(name);
        broker_config((name, value, config_type, documentation), Source::StaticBroker)
    });
    let topics = DEFINITIONS.iter().map(|definition| {
        let value = configs::effective(definition.name, image.defaults(), image.defaults());
        topic_default(definition, value, default_source(definition.name, image))
    });
    own.chain(topics).collect()
}

/// Returns the type and documentation of a gateway's own config.
fn about(name: &str) -> (i8, &'static str) {
    match name {
        "advertised.listeners" => (STRING, "The addresses that clients are told to connect to."),
        "auto.create.topics.enable" => {
            (BOOLEAN, "Whether a topic is created automatically when a client requests it.")
        }
        "broker.id" | "node.id" => (INT, "The node id of this gateway."),
        "broker.rack" => (STRING, "The rack of this gateway. Replicas are spread across racks."),
        "default.replication.factor" => (INT, "The default replication factor for new topics."),
        "delete.topic.enable" => (BOOLEAN, "Topics can always be deleted."),
        "fetch.max.bytes" => {
            (INT, "The maximum record bytes in a fetch response, unless the first batch is larger.")
        }
        "group.initial.rebalance.delay.ms" => {
            (INT, "How long the first rebalance of a classic group waits for more members.")
        }
        "log.cleaner.backoff.ms" => {
            (LONG, "How often the gateway checks for partitions to compact.")
        }
        "num.partitions" => (INT, "The default number of partitions for new topics."),
        "offset.metadata.max.bytes" => {
            (INT, "The maximum length, in characters, of the metadata of a committed offset.")
        }
        "offsets.topic.num.partitions" => {
            (INT, "The number of partitions that __consumer_offsets is created with.")
        }
        "offsets.topic.replication.factor" => {
            (INT, "The replication factor that __consumer_offsets is created with.")
        }
        "process.roles" => (STRING, "A gateway serves clients and can lead the metadata quorum."),
        "socket.request.max.bytes" => (INT, "The maximum size of a request, in bytes."),
        _ => unreachable!("the node has no other configs of its own"),
    }
}

/// Describes the configs of a group, or of a resource type that has none.
pub(in crate::node) fn other_configs(
    image: &Image,
    kind: i8,
    resource: &DescribeConfigsResource,
) -> Described {
    let name = &resource.resource_name;
    match kind {
        GROUP if name.is_empty() => invalid("Group name must not be empty"),
        GROUP => {
            let set = image.group_configs().find(|(group, _)| group == name);
            let wanted = GROUP_CONFIGS.iter().filter(|config| is_requested(resource, config.name));
            let described = wanted.map(|config| {
                let is_set = set.is_some_and(|(_, set)| set.contains_key(config.name));
                let source = if is_set { Source::DynamicGroup } else { Source::Default };
                let value = image.group_config(name, config.name).to_string();
                let described = (config.name, value, config.config_type(), config.documentation);
                broker_config(described, source)
            });
            Ok(described.collect())
        }
        CLIENT_METRICS if name.is_empty() => {
            invalid("Client metrics subscription name must not be empty")
        }
        CLIENT_METRICS => Ok(Vec::new()),
        BROKER_LOGGER => invalid("Log levels are set at startup with WEIR_LOG."),
        _ => invalid("This resource type has no configs."),
    }
}

fn draining_config(draining: bool) -> DescribeConfigsResourceResult {
    let source = if draining { Source::DynamicBroker } else { Source::Default };
    let documentation =
        "Whether this gateway hands over partition leadership to prepare for maintenance.";
    let described = (DRAINING, draining.to_string(), BOOLEAN, documentation);
    broker_config(described, source)
}

/// Describes a config from its name, value, type and documentation.
fn broker_config(
    (name, value, config_type, documentation): (&str, String, i8, &str),
    source: Source,
) -> DescribeConfigsResourceResult {
    DescribeConfigsResourceResult {
        name: name.into(),
        value: Some(value.clone()),
        // `weir.toml` takes precedence over dynamic configs.
        read_only: source == Source::StaticBroker,
        config_source: source as i8,
        synonyms: Vec::from([DescribeConfigsSynonym {
            name: name.into(),
            value: Some(value),
            source: source as i8,
        }]),
        config_type,
        documentation: Some(documentation.into()),
        ..DescribeConfigsResourceResult::default()
    }
}
