//! Creates the registry's topics, and corrects configs that would lose schemas.

use weir_protocol::error::ErrorCode;
use weir_protocol::types::TopicId;

use weir_client::{Client, NewTopic, Result};

/// The largest batch that a gateway accepts, because escaping can double the size of a schema.
const CONFIGS: [(&str, &str); 2] =
    [("cleanup.policy", "compact"), ("max.message.bytes", "4177920")];

/// Returns a topic's id, or [`TopicId::NONE`] if it does not exist.
pub async fn id(client: &Client, name: &str) -> Result<TopicId> {
    match client.topic(name).await {
        Err(error) if error.code() == Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) => {
            Ok(TopicId::NONE)
        }
        topic => Ok(topic?.id),
    }
}

/// Makes sure that a topic exists with the right configs, and returns its id.
pub async fn prepare(client: &Client, name: &str) -> Result<TopicId> {
    if id(client, name).await? == TopicId::NONE {
        let configs = CONFIGS.map(|(name, value)| (name.into(), value.into())).into();
        let topic = NewTopic { name: name.into(), partitions: 1, replication_factor: -1, configs };
        match client.create_topic(&topic).await {
            Err(error) if error.code() == Some(ErrorCode::TOPIC_ALREADY_EXISTS) => {}
            created => created?,
        }
    }
    let topic = client.topic(name).await?;
    correct_configs(client, name).await?;
    Ok(topic.id)
}

/// Resets the configs of a topic that a client has created or altered.
pub async fn correct_configs(client: &Client, topic: &str) -> Result<()> {
    for (name, wanted) in CONFIGS {
        let found = client.topic_config(topic, name).await?.unwrap_or_default();
        if found == wanted {
            continue;
        }
        client.set_config(topic, name, wanted.into()).await?;
        log::warn!(
            "schemas: changed {name} of {topic} from {found} to {wanted}, which the registry needs"
        );
    }
    Ok(())
}
