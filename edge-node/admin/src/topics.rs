//! Creates, lists, describes, alters and deletes topics.

use super::configs::{self, Change, Resource};
use super::error::check_response;
use super::{Result, cluster};
use serde::Serialize;
use std::collections::BTreeMap;
use weir_client::{Client, EARLIEST, LATEST, Topic};
use weir_protocol::small::OrderBy;
use weir_protocol::types::is_reserved;

/// A topic to create. Anything left unset gets the site's default.
#[derive(Clone, Default)]
pub struct NewTopic {
    pub name: String,
    pub partitions: Option<i32>,
    pub replication_factor: Option<i16>,
    pub configs: Vec<Change>,
}

#[derive(Serialize)]
pub struct Description {
    pub name: String,
    pub internal: bool,
    pub partitions: Vec<Partition>,
    /// The configs that override a default. [`list`] leaves this empty.
    pub configs: BTreeMap<String, String>,
}

#[derive(Serialize)]
pub struct Partition {
    pub partition: i32,
    pub leader: i32,
    pub replicas: Vec<i32>,
    pub in_sync_replicas: Vec<i32>,
    pub log_start: i64,
    pub high_watermark: i64,
}

impl Description {
    pub fn records(&self) -> u64 {
        self.partitions.iter().map(Partition::records).sum()
    }
}

impl Partition {
    /// Counts offsets, so transaction markers and compacted records are included.
    pub fn records(&self) -> u64 {
        self.high_watermark.saturating_sub(self.log_start).max(0) as u64
    }
}

pub async fn create(client: &Client, topic: &NewTopic) -> Result<()> {
    Ok(client.create_topic(&kafka_topic(topic)).await?)
}

/// Creates a topic unless it exists. Returns whether it was created.
pub async fn create_if_missing(client: &Client, topic: &NewTopic) -> Result<bool> {
    Ok(client.ensure_topic(&kafka_topic(topic)).await?)
}

fn kafka_topic(topic: &NewTopic) -> weir_client::NewTopic {
    /// Kafka's value for "use the broker's default".
    const DEFAULT: i16 = -1;
    let config = |change: &Change| Some((change.name.clone(), change.kafka_value()?));
    weir_client::NewTopic {
        name: topic.name.clone(),
        partitions: topic.partitions.unwrap_or(DEFAULT.into()),
        replication_factor: topic.replication_factor.unwrap_or(DEFAULT),
        configs: topic.configs.iter().filter_map(config).collect(),
    }
}

/// Changes the configs first, then raises the number of partitions, which cannot decrease. The two
/// steps are not atomic.
pub async fn alter(
    client: &Client,
    name: &str,
    changes: &[Change],
    partitions: Option<i32>,
) -> Result<()> {
    configs::alter(client, Resource::Topic(name), changes).await?;
    if let Some(count) = partitions {
        client.create_partitions(name, count).await?;
    }
    Ok(())
}

pub async fn delete(client: &Client, name: &str) -> Result<()> {
    Ok(client.delete_topic(name).await?)
}

/// Returns the names of all topics except the internal ones.
pub async fn names(client: &Client) -> Result<Vec<String>> {
    let topics = client.cluster(None).await?.topics.into_iter().map(|topic| topic.name);
    Ok(topics.filter(|name| !is_reserved(name)).collect())
}

/// Returns the leader and the replicas of each partition of a topic.
pub async fn metadata(client: &Client, name: &str) -> Result<Topic> {
    Ok(client.topic(name).await?)
}

/// Returns all topics with their offsets, sorted by name.
pub async fn list(client: &Client, with_internal: bool) -> Result<Vec<Description>> {
    let mut descriptions = Vec::new();
    for topic in sorted(client, None).await? {
        if with_internal || !is_reserved(&topic.name) {
            descriptions.push(with_offsets(client, topic).await?);
        }
    }
    Ok(descriptions)
}

/// Returns the named topics, or all topics if `names` is empty, with their offsets and configs.
pub async fn describe(client: &Client, names: &[String]) -> Result<Vec<Description>> {
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let mut descriptions = Vec::new();
    for topic in sorted(client, (!names.is_empty()).then_some(&names[..])).await? {
        check_response(topic.error_code, &None, &format!("describing topic {}", topic.name))?;
        let mut description = with_offsets(client, topic).await?;
        description.configs =
            configs::overrides(client, Resource::Topic(&description.name)).await?;
        descriptions.push(description);
    }
    Ok(descriptions)
}

async fn sorted(client: &Client, names: Option<&[&str]>) -> Result<Vec<Topic>> {
    let mut topics = cluster::metadata(client, names).await?.topics;
    topics.order_by(|a, b| a.name.cmp(&b.name));
    Ok(topics)
}

/// Looks up the log start offset and the high watermark of each partition.
async fn with_offsets(client: &Client, topic: Topic) -> Result<Description> {
    let (name, mut partitions) = (topic.name, Vec::new());
    for partition in topic.partitions {
        let at = |time| (name.clone(), partition.index, time);
        let bounds = client.list_offsets(&[at(EARLIEST), at(LATEST)]).await?;
        partitions.push(Partition {
            partition: partition.index,
            leader: partition.leader,
            replicas: partition.replicas,
            in_sync_replicas: partition.in_sync_replicas,
            log_start: bounds[0].offset,
            high_watermark: bounds[1].offset,
        });
    }
    Ok(Description { internal: is_reserved(&name), name, partitions, configs: BTreeMap::new() })
}
