//! Creates the registry's topics, and corrects configs that would lose schemas.

use weir_protocol::types::TopicId;

use weir_client::{Client, NewTopic, Result};

/// The largest batch that a gateway accepts, because escaping can double the size of a schema.
const CONFIGS: [(&str, &str); 2] =
    [("cleanup.policy", "compact"), ("max.message.bytes", "4177920")];

/// Makes sure that a topic exists with the right configs, and returns its id.
pub async fn prepare(client: &Client, name: &str) -> Result<TopicId> {
    if client.topic_id(name).await? == TopicId::NONE {
        client.ensure_topic(&NewTopic::new(name, 1, &CONFIGS)).await?;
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
