//! Creates missing topics, and finds the leaders and end offsets of their partitions.

use super::{Kind, PartitionMetadata, TopicMetadata, TopicNumber, TopicSpec};
use std::time::Duration;
use weir_client::{Broker, Client, Error, LATEST, NewTopic, Partition, join_all};
use weir_net::{Backoff, runtime};
use weir_protocol::error::ErrorCode;
use weir_protocol::limits::MESSAGE_BYTES_MAX;
use weir_protocol::types::NodeId;
use weir_protocol::wire::configs::{DescribeConfigsRequest, DescribeConfigsResource};
use weir_protocol::wire::topics::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};

const PAUSE: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// Time for which retriable errors are retried when opening a topic. It allows for a controller
/// election.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);

/// Kafka's `ConfigResource.Type.TOPIC`.
const RESOURCE_TOPIC: i8 = 2;

const POLICY: &str = "cleanup.policy";
const RETENTION_MS: &str = "retention.ms";
const MAX_MESSAGE_BYTES: &str = "max.message.bytes";

/// Creates a topic if it is missing, and returns its metadata. Fails if the cluster rejects the
/// topic or is unavailable for ten seconds.
pub(crate) async fn open(client: &Client, spec: &TopicSpec) -> Result<TopicMetadata, Error> {
    let (start, mut backoff) = (runtime::now(), Backoff::new(PAUSE, PAUSE_MAX));
    loop {
        match open_once(client, spec).await {
            // The client has already retried it, and devices are waiting.
            Err(error) if is_storage_error(&error) => return Err(error),
            Err(error) if error.is_retriable() && runtime::elapsed(start) < OPEN_TIMEOUT => {
                log::debug!("mqtt: {error}; retrying");
            }
            result => return result,
        }
        runtime::sleep(backoff.next_delay()).await;
    }
}

/// Like [`open`], but gives up only if the gateway cannot write. For the internal topics.
pub(crate) async fn open_required(client: &Client, spec: &TopicSpec) -> Option<TopicMetadata> {
    loop {
        match open(client, spec).await {
            Ok(found) => return Some(found),
            Err(error) if is_storage_error(&error) => return None,
            Err(error) => log::warn!("mqtt: topic {}: {error}; retrying", spec.name),
        }
        runtime::sleep(PAUSE_MAX).await;
    }
}

/// Whether a request has failed because a disk is full or a card is read-only.
pub(crate) fn is_storage_error(error: &Error) -> bool {
    error.code() == Some(ErrorCode::KAFKA_STORAGE_ERROR)
}

async fn open_once(client: &Client, spec: &TopicSpec) -> Result<TopicMetadata, Error> {
    let topic = match client.find_topic(&spec.name).await? {
        Some(topic) => topic,
        None => {
            create(client, spec).await?;
            client.topic(&spec.name).await?
        }
    };
    if let Some(bytes) = spec.batch_bytes {
        match raise_size_limit(client, &spec.name, bytes).await {
            Err(error) if error.is_retriable() => return Err(error),
            Err(error) => log::warn!("mqtt: {error}"),
            Ok(()) => {}
        }
    }
    if let Kind::Expiring { retention_ms } = spec.kind
        && client.topic_config(&spec.name, RETENTION_MS).await? != Some(retention_ms.to_string())
    {
        client.set_config(&spec.name, RETENTION_MS, retention_ms.to_string()).await?;
    }
    let policy = client.topic_config(&spec.name, POLICY).await?;
    let mut batch_bytes_max = None;
    if spec.needs_size_limit {
        let chosen = chosen_batch_bytes_max(client, &spec.name).await?;
        batch_bytes_max = Some(chosen.unwrap_or(MESSAGE_BYTES_MAX as usize));
    }
    // A partition without a leader gets end offset 0. The offset marks where the search for QoS 2
    // publishes starts after a crash.
    let found = async |p: &Partition| {
        let end =
            if p.leader < 0 { 0 } else { client.offset_at(&spec.name, p.index, LATEST).await? };
        Ok(PartitionMetadata { end: end.max(0), leader: NodeId(p.leader) })
    };
    let partitions = join_all(topic.partitions.iter().map(found)).await;
    Ok(TopicMetadata {
        id: topic.id,
        partitions: partitions.into_iter().collect::<Result<_, Error>>()?,
        compacted: policy.is_some_and(|policy| policy.contains("compact")),
        batch_bytes_max,
    })
}

/// A topic's `max.message.bytes`, unless it has the default.
async fn chosen_batch_bytes_max(client: &Client, name: &str) -> Result<Option<usize>, Error> {
    /// Kafka's `ConfigSource.DEFAULT_CONFIG`.
    const SOURCE_DEFAULT: i8 = 5;
    let request = DescribeConfigsRequest {
        resources: vec![DescribeConfigsResource {
            resource_type: RESOURCE_TOPIC,
            resource_name: name.into(),
            configuration_keys: Some(vec![MAX_MESSAGE_BYTES.into()]),
        }],
        ..Default::default()
    };
    let response = client.request(Broker::Any, &request).await?;
    let mut configs = response.results.iter().flat_map(|result| &result.configs);
    let chosen = configs.find(|config| config.config_source != SOURCE_DEFAULT);
    Ok(chosen.map(|config| {
        let bytes = config.value.as_deref().and_then(|value| value.parse().ok());
        bytes.unwrap_or(usize::MAX).min(MESSAGE_BYTES_MAX as usize)
    }))
}

/// Raises a topic's limit to fit a batch of this size, unless its `max.message.bytes` was set
/// explicitly.
async fn raise_size_limit(client: &Client, name: &str, bytes: usize) -> Result<(), Error> {
    let chosen = chosen_batch_bytes_max(client, name).await?;
    if chosen.is_some() || bytes > MESSAGE_BYTES_MAX as usize {
        return Ok(());
    }
    client.set_config(name, MAX_MESSAGE_BYTES, MESSAGE_BYTES_MAX.to_string()).await?;
    log::info!(
        "mqtt: to fit a message of {bytes} bytes, {MAX_MESSAGE_BYTES} of topic {name} was raised \
         to {MESSAGE_BYTES_MAX}"
    );
    Ok(())
}

/// Looks up the partition leaders of topics. A topic's list is empty if the lookup failed.
pub(crate) async fn leaders(
    client: &Client,
    leader_lookups: Vec<(TopicNumber, String)>,
) -> Vec<(TopicNumber, Vec<(i32, NodeId)>)> {
    let names: Vec<&str> = leader_lookups.iter().map(|(_, name)| name.as_str()).collect();
    let cluster = client.cluster(Some(&names)).await;
    let cluster = cluster.inspect_err(|error| log::debug!("mqtt: {error}"));
    let topics = cluster.map(|cluster| cluster.topics).unwrap_or_default();
    let leaders = |name: &str| {
        let topic = topics.iter().find(|topic| topic.name == name);
        let partitions = topic.into_iter().flat_map(|topic| &topic.partitions);
        partitions.map(|p| (p.index, NodeId(p.leader))).collect()
    };
    leader_lookups.iter().map(|(topic, name)| (*topic, leaders(name))).collect()
}

async fn create(client: &Client, spec: &TopicSpec) -> Result<(), Error> {
    let new = |configs: &[(&str, &str)]| NewTopic::new(&spec.name, spec.partitions as i32, configs);
    let unlimited = ("retention.bytes", "-1");
    let topic = match spec.kind {
        Kind::Plain => new(&[]),
        // With "delete" and unlimited retention, records can also be deleted by offset.
        Kind::Compacted => new(&[(POLICY, "compact,delete"), (RETENTION_MS, "-1"), unlimited]),
        Kind::Queue => new(&[(POLICY, "delete"), (RETENTION_MS, "-1"), unlimited]),
        // All are explicit, so that no default of the cluster applies.
        Kind::Expiring { retention_ms } => {
            new(&[(POLICY, "delete"), unlimited, (RETENTION_MS, &retention_ms.to_string())])
        }
    };
    if client.ensure_topic(&topic).await? {
        log::info!("mqtt: created topic {} ({} partitions)", spec.name, spec.partitions);
    }
    Ok(())
}

/// Deletes the records of a topic's only partition below an offset.
pub(crate) async fn delete_below(client: &Client, name: &str, offset: i64) -> Result<(), Error> {
    let request = DeleteRecordsRequest {
        topics: vec![DeleteRecordsTopic {
            name: name.into(),
            partitions: vec![DeleteRecordsPartition { partition_index: 0, offset }],
        }],
        timeout_ms: 30_000,
    };
    let response = client.request(Broker::Leader(name, 0), &request).await?;
    let mut results = response.topics.iter().flat_map(|topic| &topic.partitions);
    results.try_for_each(|result| {
        Error::check(result.error_code, || format!("deleting records of {name} below {offset}"))
    })
}
