//! Removes a gateway from its site, once the controller has moved its replicas and its vote.

use super::configs::{self, Change, GatewayState, LEAVING, Resource};
use super::error::{check_response, retry_change};
use super::{Error, Result, cluster, quorum};
use std::time::{Duration, Instant};
use weir_client::{Broker, Client};
use weir_protocol::error::ErrorCode;
use weir_protocol::wire::replicas::UnregisterBrokerRequest;

const POLL_EVERY: Duration = Duration::from_millis(250);
const REPORT_EVERY: Duration = Duration::from_secs(2);
/// The time for which the site may fail to respond.
const PATIENCE: Duration = Duration::from_secs(30);
/// The time for which a running gateway must stay empty. The election after it has given up its
/// vote can cut it off for a moment, and its MQTT broker begins and ends that cut a little later.
const EMPTY_FOR: Duration = Duration::from_secs(3);

/// The things that a leaving gateway still has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Left {
    pub replicas: usize,
    pub votes: bool,
    /// Whether it has messages from a cut that are not merged yet.
    pub has_unmerged: bool,
}

pub async fn set_leaving(client: &Client, node: i32, is_leaving: bool) -> Result<()> {
    let change = Change { name: LEAVING.into(), value: Some(is_leaving.to_string()) };
    let action = format!("removing gateway {node}");
    configs::apply(client, Resource::Gateway(node), &[change], &action).await
}

/// Returns when a gateway holds nothing, with whether it is still running. The controller
/// unregisters it once it is not. It also goes on after a timeout, and if this future is dropped.
pub async fn remove(
    client: &Client,
    node: i32,
    timeout: Option<Duration>,
    mut progress: impl FnMut(Left),
) -> Result<bool> {
    // An earlier release can only unregister it. The same request reports an unknown gateway.
    if state_of(client, Broker::Any, node).await?.is_none_or(|state| state.replicas.is_none()) {
        return unregister(client, node).await.map(|()| false);
    }
    set_leaving(client, node, true).await?;
    let began = Instant::now();
    let (mut reported, mut heard_at) = ((None, began), began);
    let mut empty_since = None;
    loop {
        let stage = stage_of(client, node).await;
        empty_since =
            matches!(stage, Ok(Stage::Empty)).then(|| empty_since.unwrap_or_else(Instant::now));
        match stage {
            Ok(Stage::Removed) => return Ok(false),
            Ok(Stage::Empty) if empty_since.is_some_and(|at| at.elapsed() >= EMPTY_FOR) => {
                return Ok(true);
            }
            Ok(Stage::Empty) => heard_at = Instant::now(),
            Ok(Stage::Holds(left)) => {
                heard_at = Instant::now();
                if reported.0 != Some(left) && reported.1.elapsed() >= REPORT_EVERY {
                    reported = (Some(left), heard_at);
                    progress(left);
                }
            }
            Ok(Stage::Offline) => {}
            // The removal of the controller causes an election, during which nobody responds.
            Err(_) if heard_at.elapsed() < PATIENCE => {}
            Err(error) => return Err(error),
        }
        if empty_since.is_none() && timeout.is_some_and(|timeout| began.elapsed() > timeout) {
            return Err(Error::Failed(format!(
                "gateway {node} is not empty yet. The site goes on moving its replicas, and then \
                 removes it"
            )));
        }
        smol::Timer::after(POLL_EVERY).await;
    }
}

enum Stage {
    Holds(Left),
    /// It runs, and can be switched off.
    Empty,
    /// It holds nothing, and the controller is about to unregister it.
    Offline,
    Removed,
}

async fn stage_of(client: &Client, node: i32) -> Result<Stage> {
    let Some(state) = state_of(client, Broker::Any, node).await? else { return Ok(Stage::Removed) };
    let members = quorum::describe(client).await?.members;
    let member = members.iter().find(|member| member.node == node);
    let (replicas, votes) = (state.replicas.unwrap_or(0), member.is_some_and(|it| it.voter));
    let mut left = Left { replicas, votes, has_unmerged: false };
    if replicas > 0 || votes {
        return Ok(Stage::Holds(left));
    }
    if !cluster::metadata(client, Some(&[])).await?.brokers.contains_key(&node) {
        // A witness is not listed.
        return Ok(if member.is_some_and(|it| it.is_heard()) {
            Stage::Empty
        } else {
            Stage::Offline
        });
    }
    let own = state_of(client, Broker::Node(node), node).await?;
    left.has_unmerged = own.is_some_and(|own| own.has_unmerged);
    Ok(if left.has_unmerged { Stage::Holds(left) } else { Stage::Empty })
}

async fn state_of(client: &Client, source: Broker<'_>, node: i32) -> Result<Option<GatewayState>> {
    Ok(configs::gateway_states(client, source, &[node]).await?.remove(&node))
}

async fn unregister(client: &Client, node: i32) -> Result<()> {
    let request = UnregisterBrokerRequest { broker_id: node };
    let action = format!("removing gateway {node}");
    let attempt = async || {
        let response = client.request(Broker::Controller, &request).await?;
        check_response(response.error_code, &response.error_message, &action)
    };
    Ok(retry_change(client, ErrorCode::BROKER_ID_NOT_REGISTERED, attempt).await?)
}
