//! Creates the local topics of a downward route.

use weir_client::{Broker, Client, NewTopic, Result};

/// Creates a topic, or adds the partitions that it lacks.
pub(super) async fn create_or_grow(local: &Client, topic: &NewTopic) -> Result<()> {
    let name = topic.name.as_str();
    let found = match local.find_topic(name).await? {
        Some(found) => found,
        None => {
            local.ensure_topic(topic).await?;
            local.await_topic(Broker::Leader(name, 0), name).await?
        }
    };
    if found.partitions.len() < topic.partitions as usize {
        local.create_partitions(name, topic.partitions).await?;
    }
    Ok(())
}
