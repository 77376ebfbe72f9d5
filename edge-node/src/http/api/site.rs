//! Invitations, joining and the settings of a site, as in `weir cluster invite`, `join` and `sync`.

use crate::gateway::site::{self, Others, Terms};
use crate::http::dispatch::Call;
use crate::http::response::{Reply, Response, error, json};
use serde_json::json;
use std::time::Duration;
use weir_net::runtime::unblock;

const VALID_SECONDS_MAX: u64 = 30 * 86_400;

pub async fn invite(call: Call) -> Reply {
    check_privacy(&call)?;
    // It has no default, because a request that is sent by mistake would restart the gateway.
    let seconds = call.parameters.number("valid_seconds")?.unwrap_or(0);
    if !(1..=VALID_SECONDS_MAX).contains(&seconds) {
        return Err(error(400, "valid_seconds is required: a token is valid for 1 s to 30 days"));
    }
    let terms = Terms {
        valid_for: Duration::from_secs(seconds),
        is_for_witness: call.parameters.flag("witness"),
        replaces: call.parameters.number("replace")?,
        opens_tls: call.parameters.flag("tls"),
        advertise: call.parameters.get("advertise").map(String::from),
    };
    let parts = &call.state().parts;
    let (running, others) = (parts.running.clone(), parts.node.query(Others::of).await);
    let invited = unblock(move || site::invite(&running, &terms, &others)).await;
    Ok(json(&invited.map_err(|why| error(409, &why))?))
}

pub async fn join(call: Call) -> Reply {
    check_privacy(&call)?;
    let token = call.parameters.get("token").unwrap_or_default();
    let joined = site::join(&call.state().parts.running, token, call.parameters.flag("erase"));
    Ok(json(&joined.await.map_err(|failure| error(409, &failure.message()))?))
}

pub async fn differences(call: Call) -> Reply {
    let parts = &call.state().parts;
    let others = parts.node.query(Others::of).await;
    Ok(json(&parts.observer.site().comparison(parts.running.config().node.id, others.ids())))
}

pub async fn sync(call: Call) -> Reply {
    let node = super::cluster::node_id(&call.name)?;
    let restarts = site::bring_into_line(&call.state().parts.running, node).await;
    Ok(json(&json!({ "restarts": restarts.map_err(|why| error(409, &why))? })))
}

/// A token is worth the site's secrets. Until a site has an administrator, every client is one.
fn check_privacy(call: &Call) -> Result<(), Response> {
    let client = call.connection.client_info();
    if client.is_local(&call.head) || call.access.user().is_some() && client.is_private(&call.head)
    {
        return Ok(());
    }
    let message = "a token must not be overheard: run this command on the gateway itself, or \
                   connect with TLS and log in";
    Err(error(403, message))
}
