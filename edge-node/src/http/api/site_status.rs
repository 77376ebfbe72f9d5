//! Passes the status of each gateway through any other, for `weir status --site`.
//!
//! It travels over the peer port, so the client needs no route to the other gateways, no trust in
//! their certificates and no second login.

use crate::driver::peer::STATUS_REQUEST;
use crate::gateway::listeners::Listeners;
use crate::http::State;
use crate::http::dispatch::Call;
use crate::http::response::{Reply, error, json};
use crate::http::status::Status;
use crate::status::health;
use crate::status::raised_alarms::VisibleAlarms;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::time::Duration;
use weir_net::runtime::within;
use weir_protocol::types::NodeId;
use weir_sql::{Alarms, QueryStatus};

/// Shorter than the time for which a command waits.
const TIMEOUT: Duration = Duration::from_secs(6);

pub async fn get(call: Call) -> Reply {
    let node = NodeId(super::cluster::node_id(&call.name)?);
    let body = if node == call.state().parts.port.node() {
        describe(call.state()).await
    } else {
        let request = async {
            let connection = call.client().frames(node).await.ok()?;
            connection.requests.send(Bytes::from_static(STATUS_REQUEST)).await.ok()?;
            Some(connection.replies.recv().await.ok()?.0.concat().get(4..)?.to_vec())
        };
        within(TIMEOUT, request).await.flatten().ok_or_else(|| {
            let causes = "it is offline, has no HTTP listener, or runs an earlier release";
            error(502, &format!("gateway {} sends no status: {causes}", node.0))
        })?
    };
    let restricted = restrict_alarms(&body, &|topic| call.access.may_read(topic));
    let unreadable = || error(502, &format!("the status of gateway {} is unreadable", node.0));
    Ok(json(&restricted.ok_or_else(unreadable)?))
}

/// Removes the alarms that the client may not see, and keeps the fields of a newer release.
fn restrict_alarms(description: &[u8], may_read: &dyn Fn(&str) -> bool) -> Option<Value> {
    let mut description: Value = serde_json::from_slice(description).ok()?;
    let status = description.get_mut("status")?;
    let queries = Vec::<QueryStatus>::deserialize(&status["queries"]).unwrap_or_default();
    let alarms = Alarms::deserialize(&status["raised_alarms"]).unwrap_or_default();
    let mut visible = serde_json::to_value(VisibleAlarms::of(alarms, &queries, may_read)).ok()?;
    status.as_object_mut()?.extend(std::mem::take(visible.as_object_mut()?));
    Some(description)
}

/// Answers the requests of the other gateways.
pub async fn answer_peers(state: &State) {
    while let Ok(reply) = state.parts.contact.requests.recv().await {
        if !reply.is_closed() {
            let _ = reply.try_send(describe(state).await.into());
        }
    }
}

async fn describe(state: &State) -> Vec<u8> {
    #[derive(Serialize)]
    struct Description<'a> {
        listeners: &'a Listeners,
        status: Status,
    }
    let mut status = Status::collect(state).await;
    status.problems = Some(health::reported(&status));
    let description = Description { listeners: &state.parts.contact.listeners, status };
    serde_json::to_vec(&description).unwrap_or_default()
}
