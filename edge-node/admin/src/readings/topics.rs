//! Selects the Kafka topics that hold readings.

use crate::Result;
use serde_json::Value;
use std::collections::HashMap;
use weir_client::{Client, OwnedRecord};
use weir_protocol::types::is_reserved;

/// Its first partition holds the definition of each stream, table and query, by name.
const CATALOG: &str = "__queries";

/// The Kafka topics to read.
#[derive(Clone, Copy)]
pub enum Topics<'a> {
    Only(&'a [String]),
    /// All that may hold readings, except these outputs of queries.
    Except(&'a [String]),
}

impl Topics<'_> {
    pub fn contains(self, topic: &str) -> bool {
        match self {
            Topics::Only(topics) => topics.iter().any(|it| it == topic),
            Topics::Except(outputs) => {
                may_hold_readings(topic) && outputs.iter().all(|it| it != topic)
            }
        }
    }
}

/// False for internal topics, a fleet's topics and answers, rejected records, and the topic of a
/// schema registry, also with a mirror's prefix.
fn may_hold_readings(topic: &str) -> bool {
    let prefix = topic.strip_suffix(weir_schema::TOPIC);
    !is_reserved(topic)
        && !prefix.is_some_and(|it| it.is_empty() || it.ends_with(['.', '-', '_']))
        && !weir_client::reserved::is_of_fleet(topic)
        && ![".rejected", ".answers", ".pulled"].iter().any(|end| topic.ends_with(end))
}

/// Returns the topics that queries write their results to, for a client that has no other way to
/// ask. The list is empty if the client may not read the catalog, or the cluster has none.
pub async fn query_outputs(client: &Client) -> Result<Vec<String>> {
    if client.cluster(None).await?.topics.iter().all(|topic| topic.name != CATALOG) {
        return Ok(Vec::new());
    }
    let mut outputs = HashMap::new();
    let apply = |record: OwnedRecord| {
        let definition = record.value.and_then(|it| serde_json::from_slice::<Value>(&it).ok());
        let query = definition.filter(|definition| !definition["query"].is_null());
        let output = query.and_then(|it| it["source"]["topic"].as_str().map(String::from));
        outputs.insert(record.key, output);
    };
    if let Err(error) = client.read_to_end(CATALOG, 0, None, apply).await {
        log::debug!("cannot tell the results of queries from readings: {error}");
    }
    Ok(outputs.into_values().flatten().collect())
}
