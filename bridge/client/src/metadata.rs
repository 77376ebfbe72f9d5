//! Cluster metadata, cached until a broker's response shows that it is stale.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use weir_protocol::error::ErrorCode;
use weir_protocol::small::{OrderBy, SmallMap};
use weir_protocol::types::TopicId;
use weir_protocol::wire::metadata::{
    MetadataRequest, MetadataRequestTopic, MetadataResponse, MetadataResponseTopic,
};

use super::error::{Error, ErrorKind, Result};
use super::handling::RequestKind;
use super::{Broker, Client};
use weir_net::runtime::{self, Boxed};

/// The most topics in the cache, which is cleared when it overflows.
const TOPICS_MAX: usize = 10_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    pub cluster_id: Option<String>,
    pub controller: i32,
    /// Each broker's `host:port`, by node id.
    pub brokers: BTreeMap<i32, String>,
    pub topics: Vec<Topic>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topic {
    pub name: String,
    /// [`TopicId::NONE`] from brokers older than Kafka 2.8.
    pub id: TopicId,
    pub is_internal: bool,
    pub error_code: ErrorCode,
    /// Sorted by index.
    pub partitions: Vec<Partition>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Partition {
    pub index: i32,
    pub error_code: ErrorCode,
    /// -1 if the partition has no leader.
    pub leader: i32,
    pub leader_epoch: i32,
    pub replicas: Vec<i32>,
    pub in_sync_replicas: Vec<i32>,
}

#[derive(Default)]
pub(super) struct MetadataCache {
    brokers: BTreeMap<i32, String>,
    /// The number of brokers in the last metadata response.
    brokers_count: Option<usize>,
    controller: Option<i32>,
    /// By topic: the time of the response, and the leader of each partition.
    topics: HashMap<String, (Instant, SmallMap<i32, i32>)>,
}

impl MetadataCache {
    pub fn expire(&mut self) {
        self.controller = None;
        self.topics.clear();
    }

    pub fn forget_topic(&mut self, topic: &str) {
        self.topics.remove(topic);
    }

    pub fn cache_address(&mut self, node: i32, address: String) {
        self.brokers.insert(node, address);
    }

    pub fn addresses(&self) -> Vec<String> {
        self.brokers.values().cloned().collect()
    }

    fn update(&mut self, cluster: &Cluster) {
        self.brokers = cluster.brokers.clone();
        self.brokers_count = Some(cluster.brokers.len());
        self.controller = (cluster.controller >= 0).then_some(cluster.controller);
        if self.topics.len() + cluster.topics.len() > TOPICS_MAX {
            self.topics.clear();
        }
        for topic in cluster.topics.iter().filter(|topic| !topic.error_code.is_error()) {
            let leaders = topic.partitions.iter().filter(|p| p.leader >= 0);
            let leaders = leaders.map(|p| (p.index, p.leader)).collect();
            self.topics.insert(topic.name.clone(), (runtime::now(), leaders));
        }
    }

    fn leader(&self, topic: &str, partition: i32, age_max: Duration) -> Option<i32> {
        let (cached_at, leaders) = self.topics.get(topic)?;
        leaders.get(&partition).copied().filter(|_| runtime::elapsed(*cached_at) < age_max)
    }
}

impl Client {
    /// Requests metadata for some topics or for all, without creating any. Each topic has its own
    /// error code.
    pub fn cluster<'a>(&'a self, topics: Option<&'a [&'a str]>) -> Boxed<'a, Result<Cluster>> {
        Box::pin(async move {
            let named = |name: &&str| MetadataRequestTopic {
                name: Some(name.to_string()),
                ..Default::default()
            };
            let request = MetadataRequest {
                topics: topics.map(|topics| topics.iter().map(named).collect()),
                allow_auto_topic_creation: false,
                ..Default::default()
            };
            // Bypasses `Client::request`, which needs metadata.
            let connection = self.any_connection().await?;
            let response = connection.request(&request).await?;
            Error::check(response.error_code, || "requesting metadata".to_string())?;
            let cluster = Cluster::from(response);
            self.state().metadata.update(&cluster);
            Ok(cluster)
        })
    }

    /// Requests one topic's metadata, and fails if it has an error code.
    pub fn topic<'a>(&'a self, name: &'a str) -> Boxed<'a, Result<Topic>> {
        Box::pin(async move {
            let cluster = self.cluster(Some(&[name])).await?;
            let topic = cluster.topics.into_iter().find(|topic| topic.name == name);
            let context = || format!("requesting the metadata of {name}");
            let topic = topic.ok_or_else(|| Error::malformed(context()))?;
            Error::check(topic.error_code, || format!("topic {name}"))?;
            Ok(topic)
        })
    }

    /// Like [`Client::topic`], but returns `None` if the topic does not exist.
    pub async fn find_topic(&self, name: &str) -> Result<Option<Topic>> {
        match self.topic(name).await {
            Err(error) if error.code() == Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) => Ok(None),
            topic => topic.map(Some),
        }
    }

    /// Returns a topic's id, or [`TopicId::NONE`] if it does not exist.
    pub async fn topic_id(&self, name: &str) -> Result<TopicId> {
        Ok(self.find_topic(name).await?.map_or(TopicId::NONE, |topic| topic.id))
    }

    /// Waits until a new topic appears in the metadata, retrying as for a request to `to`.
    pub async fn await_topic(&self, to: Broker<'_>, name: &str) -> Result<Topic> {
        self.retry(to, async || self.topic(name).await).await
    }

    /// Returns the leader's node id, from the cache if possible.
    pub fn leader<'a>(&'a self, topic: &'a str, partition: i32) -> Boxed<'a, Result<i32>> {
        Box::pin(async move { self.leaders(&[(topic, partition)]).await?.remove(0) })
    }

    /// Returns the leaders' node ids, in order. One request looks up all that are not cached.
    pub(super) async fn leaders(&self, partitions: &[(&str, i32)]) -> Result<Vec<Result<i32>>> {
        let age_max = self.settings().metadata_age_max;
        let mut unknown: Vec<&str> = {
            let cache = &self.state().metadata;
            let unknown = partitions.iter().filter(|p| cache.leader(p.0, p.1, age_max).is_none());
            unknown.map(|(topic, _)| *topic).collect()
        };
        unknown.sort_unstable();
        unknown.dedup();
        let asked = match unknown.is_empty() {
            true => Vec::new(),
            false => self.cluster(Some(&unknown)).await?.topics,
        };
        let state = self.state();
        let leaders = partitions.iter().map(|&(topic, partition)| {
            if let Some(node) = state.metadata.leader(topic, partition, age_max) {
                return Ok(node);
            }
            let refused = asked.iter().find(|t| t.name == topic && t.error_code.is_error());
            let code = refused.map_or(ErrorCode::LEADER_NOT_AVAILABLE, |t| t.error_code);
            Err(Error::new(ErrorKind::Code(code), format!("the leader of {topic}-{partition}")))
        });
        Ok(leaders.collect())
    }

    pub(super) async fn controller(&self) -> Result<i32> {
        let cached = self.state().metadata.controller;
        if let Some(node) = cached {
            return Ok(node);
        }
        let controller = self.cluster(Some(&[])).await?.controller;
        if controller >= 0 {
            return Ok(controller);
        }
        let code = ErrorKind::Code(ErrorCode::NOT_CONTROLLER);
        Err(Error::new(code, "the cluster currently has no controller"))
    }

    /// Whether the cluster has only one broker. The cached addresses cannot tell, because
    /// FindCoordinator also adds to them.
    pub(super) async fn is_lone_broker(&self) -> Result<bool> {
        let cached = self.state().metadata.brokers_count;
        let count = match cached {
            Some(count) => count,
            None => self.cluster(Some(&[])).await?.brokers.len(),
        };
        Ok(count == 1)
    }

    pub(super) async fn node_address(&self, node: i32) -> Result<String> {
        let cached = self.state().metadata.brokers.get(&node).cloned();
        if let Some(address) = cached {
            return Ok(address);
        }
        let cluster = self.cluster(Some(&[])).await?;
        cluster.brokers.get(&node).cloned().ok_or_else(|| {
            let code = ErrorKind::Code(ErrorCode::LEADER_NOT_AVAILABLE);
            Error::new(code, format!("node {node} is currently not in the cluster"))
        })
    }
}

impl Broker<'_> {
    /// The kind of request that goes to this destination, if it affects how errors are handled.
    pub(super) fn request_kind(&self) -> Option<RequestKind> {
        match self {
            Broker::Leader(..) => Some(RequestKind::Fetch),
            Broker::Group(_) => Some(RequestKind::Group),
            Broker::Transaction(_) => Some(RequestKind::Transaction),
            Broker::Any | Broker::Controller | Broker::Node(_) => None,
        }
    }
}

impl From<MetadataResponse> for Cluster {
    fn from(response: MetadataResponse) -> Cluster {
        let brokers = response.brokers.into_iter();
        Cluster {
            cluster_id: response.cluster_id,
            controller: response.controller_id,
            brokers: brokers.map(|b| (b.node_id, format!("{}:{}", b.host, b.port))).collect(),
            topics: response.topics.into_iter().map(Topic::from).collect(),
        }
    }
}

impl From<MetadataResponseTopic> for Topic {
    fn from(topic: MetadataResponseTopic) -> Topic {
        let partitions = topic.partitions.into_iter().map(|p| Partition {
            index: p.partition_index,
            error_code: p.error_code,
            leader: p.leader_id,
            leader_epoch: p.leader_epoch,
            replicas: p.replica_nodes,
            in_sync_replicas: p.isr_nodes,
        });
        let mut partitions: Vec<Partition> = partitions.collect();
        partitions.order_by_key(|p| p.index);
        Topic {
            name: topic.name.unwrap_or_default(),
            id: topic.topic_id,
            is_internal: topic.is_internal,
            error_code: topic.error_code,
            partitions,
        }
    }
}
