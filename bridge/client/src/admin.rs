//! Creates and deletes topics, and adds partitions.

use weir_net::runtime::Boxed;
use weir_protocol::error::ErrorCode;
use weir_protocol::wire::configs::{
    DescribeConfigsRequest, DescribeConfigsResource, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResource, IncrementalAlterableConfig,
};
use weir_protocol::wire::topics::{
    CreatableTopic, CreatableTopicConfig, CreatePartitionsRequest, CreatePartitionsTopic,
    CreateTopicsRequest, DeleteTopicsRequest,
};

use super::error::{Error, Result, explained};
use super::{Broker, Client, Topic};

/// A topic to be created.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewTopic {
    pub name: String,
    /// -1 is the cluster's default.
    pub partitions: i32,
    /// -1 is the cluster's default.
    pub replication_factor: i16,
    /// Kafka's topic configs by name.
    pub configs: Vec<(String, String)>,
}

impl NewTopic {
    /// Uses the cluster's default replication factor.
    pub fn new(name: &str, partitions: i32, configs: &[(&str, &str)]) -> NewTopic {
        let configs = configs.iter().map(|&(name, value)| (name.into(), value.into())).collect();
        NewTopic { name: name.into(), partitions, replication_factor: -1, configs }
    }

    /// A compacted topic with one partition.
    pub fn compacted(name: &str) -> NewTopic {
        NewTopic::new(name, 1, &[("cleanup.policy", "compact")])
    }

    fn request(&self, validate_only: bool) -> CreateTopicsRequest {
        let configs = self.configs.iter().map(|(name, value)| CreatableTopicConfig {
            name: name.clone(),
            value: Some(value.clone()),
        });
        CreateTopicsRequest {
            topics: vec![CreatableTopic {
                name: self.name.clone(),
                num_partitions: self.partitions,
                replication_factor: self.replication_factor,
                assignments: Vec::new(),
                configs: configs.collect(),
            }],
            timeout_ms: TIMEOUT_MS,
            validate_only,
        }
    }
}

const TIMEOUT_MS: i32 = 30_000;

/// Kafka's `ConfigResource.Type.TOPIC`.
const RESOURCE_TOPIC: i8 = 2;

impl Client {
    /// Creates a topic unless it exists, and returns whether it did. A caller that may lack the
    /// permission to create topics should try [`Client::find_topic`] first.
    pub async fn ensure_topic(&self, topic: &NewTopic) -> Result<bool> {
        match self.create_topic(topic).await {
            Err(error) if error.code() == Some(ErrorCode::TOPIC_ALREADY_EXISTS) => Ok(false),
            created => created.map(|()| true),
        }
    }

    /// Sets one config of a topic, and leaves the others as they are.
    pub fn set_config<'a>(
        &'a self,
        topic: &'a str,
        name: &'a str,
        value: String,
    ) -> Boxed<'a, Result<()>> {
        Box::pin(async move {
            /// Kafka's `OpType.SET`.
            const SET: i8 = 0;
            let config = IncrementalAlterableConfig {
                name: name.into(),
                config_operation: SET,
                value: Some(value),
            };
            let request = IncrementalAlterConfigsRequest {
                resources: vec![IncrementalAlterConfigsResource {
                    resource_type: RESOURCE_TOPIC,
                    resource_name: topic.into(),
                    configs: vec![config],
                }],
                validate_only: false,
            };
            let response = self.request(Broker::Controller, &request).await?;
            for answer in response.responses {
                Error::check(answer.error_code, || format!("setting {name} of {topic}"))?;
            }
            Ok(())
        })
    }

    /// Creates a topic. Fails with `TOPIC_ALREADY_EXISTS` if it exists.
    pub fn create_topic<'a>(&'a self, topic: &'a NewTopic) -> Boxed<'a, Result<()>> {
        let request = topic.request(false);
        self.retry_request(Broker::Controller, request, move |response| {
            for answer in response.topics {
                let what = format!("creating topic {}", topic.name);
                Error::check(answer.error_code, || explained(what, answer.error_message))?;
            }
            Ok(())
        })
    }

    /// Like [`Client::ensure_topic`], but leaves out the `optional` configs if the cluster rejects
    /// the topic's configs. Managed services allow only some: Amazon MSK Serverless has no
    /// `segment.ms`, for example (AWS, "Configuration properties for MSK Serverless clusters").
    pub async fn ensure_topic_or_without(
        &self,
        topic: &NewTopic,
        optional: &[&str],
    ) -> Result<bool> {
        let mut fewer = topic.clone();
        fewer.configs.retain(|(name, _)| !optional.contains(&name.as_str()));
        match self.ensure_topic(topic).await {
            Err(error) if error.refuses_config() && fewer != *topic => {
                self.ensure_topic(&fewer).await
            }
            created => created,
        }
    }

    /// Returns a topic's metadata, after [`Client::ensure_topic_or_without`] if it is missing.
    pub async fn find_or_create_topic(&self, topic: &NewTopic, optional: &[&str]) -> Result<Topic> {
        if let Some(found) = self.find_topic(&topic.name).await? {
            return Ok(found);
        }
        self.ensure_topic_or_without(topic, optional).await?;
        self.await_topic(Broker::Leader(&topic.name, 0), &topic.name).await
    }

    /// Returns the value that a config would have in a new topic, if the cluster tells (KIP-525).
    pub async fn config_of_new(&self, topic: &NewTopic, config: &str) -> Result<Option<String>> {
        let response = self.request(Broker::Controller, &topic.request(true)).await?;
        let mut configs = response.topics.into_iter().flat_map(|it| it.configs).flatten();
        Ok(configs.find(|found| found.name == config).and_then(|found| found.value))
    }

    pub fn delete_topic<'a>(&'a self, name: &'a str) -> Boxed<'a, Result<()>> {
        let request = DeleteTopicsRequest {
            topic_names: vec![name.to_string()],
            timeout_ms: TIMEOUT_MS,
            ..Default::default()
        };
        let deleted = self.retry_request(Broker::Controller, request, move |response| {
            for answer in response.responses {
                let result = Error::check(answer.error_code, || format!("deleting topic {name}"));
                // This code is retriable for a producer, but final here.
                if answer.error_code == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION {
                    return Ok(result);
                }
                result?;
            }
            Ok(Ok(()))
        });
        Box::pin(async move { deleted.await? })
    }

    /// Returns a topic config such as `cleanup.policy`, or `None` if the broker reports no value.
    pub async fn topic_config(&self, topic: &str, config: &str) -> Result<Option<String>> {
        self.config(RESOURCE_TOPIC, topic, config).await
    }

    /// Whether a topic is compacted, or its broker reports no cleanup policy.
    pub async fn is_compacted(&self, topic: &str) -> Result<bool> {
        let policy = self.topic_config(topic, "cleanup.policy").await?;
        Ok(policy.is_none_or(|policy| policy.contains("compact")))
    }

    pub async fn was_compacted(&self, topic: &str) -> Result<bool> {
        Ok(self.topic_config(topic, "weir.was.compacted").await?.as_deref() == Some("true"))
    }

    pub(super) fn config<'a>(
        &'a self,
        resource_type: i8,
        name: &'a str,
        config: &'a str,
    ) -> Boxed<'a, Result<Option<String>>> {
        let request = DescribeConfigsRequest {
            resources: vec![DescribeConfigsResource {
                resource_type,
                resource_name: name.to_string(),
                configuration_keys: Some(vec![config.to_string()]),
            }],
            ..Default::default()
        };
        self.retry_request(Broker::Any, request, move |response| {
            let mut value = None;
            for answer in response.results {
                Error::check(answer.error_code, || format!("reading {config} of {name}"))?;
                let found = answer.configs.into_iter().find(|found| found.name == config);
                value = found.and_then(|found| found.value);
            }
            Ok(value)
        })
    }

    /// Increases a topic's number of partitions to `count`.
    pub fn create_partitions<'a>(&'a self, name: &'a str, count: i32) -> Boxed<'a, Result<()>> {
        let request = CreatePartitionsRequest {
            topics: vec![CreatePartitionsTopic {
                name: name.to_string(),
                count,
                assignments: None,
            }],
            timeout_ms: TIMEOUT_MS,
            validate_only: false,
        };
        self.retry_request(Broker::Controller, request, move |response| {
            for answer in response.results {
                let what = format!("increasing topic {name} to {count} partitions");
                Error::check(answer.error_code, || explained(what, answer.error_message))?;
            }
            self.forget(Broker::Leader(name, 0));
            Ok(())
        })
    }
}
