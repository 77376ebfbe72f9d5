//! Lists, describes, resets and deletes consumer groups, share groups and streams groups.

mod describe;
mod offsets;

pub use describe::{Description, describe};
pub use offsets::{Reset, ResetTo, reset};

use super::Result;
use super::error::{check_response, send};
use serde::Serialize;
use weir_client::{Broker, Client};
use weir_protocol::small::OrderBy;
use weir_protocol::wire::group::{DeleteGroupsRequest, ListGroupsRequest};

#[derive(Serialize)]
pub struct Summary {
    pub group: String,
    pub state: String,
    pub protocol_type: String,
}

/// A committed offset after a reset.
#[derive(Serialize)]
pub struct NewOffset {
    pub topic: String,
    pub partition: i32,
    pub offset: i64,
}

/// Whether MQTT brokers, mirrors or orders keep their positions in a group. It has no lag: its
/// offsets move only for some of a topic's records, or count those of another topic.
pub fn is_bookmark(group: &str) -> bool {
    const CLUSTER_ID_BYTES: usize = 22;
    let owner = group.strip_prefix("weir.").and_then(|rest| rest.split_once('.'));
    group == "weir.commands"
        || owner.is_some_and(|(owner, _)| {
            matches!(owner, "mqtt" | "site" | "commands" | "orders")
                || owner.len() == CLUSTER_ID_BYTES
        })
}

/// Returns all groups, sorted by name. Queries every gateway, because each one knows only the
/// groups that it coordinates.
pub async fn list(client: &Client) -> Result<Vec<Summary>> {
    let attempt = async || {
        let mut groups = Vec::new();
        for node in client.cluster(Some(&[])).await?.brokers.into_keys() {
            let request = ListGroupsRequest::default();
            let response = client.request(Broker::Node(node), &request).await?;
            check_response(response.error_code, &None, "listing groups")?;
            groups.extend(response.groups.into_iter().map(|group| Summary {
                group: group.group_id,
                state: group.group_state,
                protocol_type: group.protocol_type,
            }));
        }
        Ok(groups)
    };
    let mut groups = client.retry(Broker::Any, attempt).await?;
    groups.order_by(|a, b| a.group.cmp(&b.group));
    Ok(groups)
}

/// Deletes a group and its committed offsets. The group must have no members.
pub async fn delete(client: &Client, name: &str) -> Result<()> {
    let request = DeleteGroupsRequest { groups_names: vec![name.into()] };
    let action = format!("deleting group {name}");
    let response = send(client, Broker::Group(name), &request, |response| {
        response.results.iter().try_for_each(|it| check_response(it.error_code, &None, &action))
    });
    Ok(response.await.map(drop)?)
}
