//! The site's gateways, voters and partitions, as in `weir cluster`.

use crate::http::dispatch::Call;
use crate::http::response::{Reply, Response, done, error, json};
use serde_json::json;
use std::time::Duration;
use weir_admin::partitions::{self, Election};
use weir_admin::{cluster, level, quorum, removal};

/// The time allowed for an observer to catch up before it becomes a voter.
const VOTER_TIMEOUT: Duration = Duration::from_secs(10);

/// The time after which a removal goes on without the request.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(10);

pub async fn status(call: Call) -> Reply {
    Ok(json(&json!(level::describe(call.client()).await?)))
}

pub async fn drain(call: Call) -> Reply {
    cluster::set_draining(call.client(), node_id(&call.name)?, true).await?;
    Ok(done())
}

pub async fn resume(call: Call) -> Reply {
    cluster::set_draining(call.client(), node_id(&call.name)?, false).await?;
    Ok(done())
}

pub async fn remove(call: Call) -> Reply {
    removal::remove(call.client(), node_id(&call.name)?, Some(REMOVAL_TIMEOUT), |_| {}).await?;
    Ok(done())
}

pub async fn add_voter(call: Call) -> Reply {
    quorum::add_voter(call.client(), node_id(&call.name)?, VOTER_TIMEOUT).await?;
    Ok(done())
}

pub async fn remove_voter(call: Call) -> Reply {
    quorum::remove_voter(call.client(), node_id(&call.name)?).await?;
    Ok(done())
}

pub async fn elect(call: Call) -> Reply {
    let is_unclean = call.parameters.flag("unclean");
    let election = if is_unclean { Election::Unclean } else { Election::Preferred };
    let results = partitions::elect(call.client(), &words(&call.name), election).await?;
    done_unless(&partitions::failures(&results))
}

pub async fn reassign(call: Call) -> Reply {
    let replicas = call.parameters.all("to").flat_map(words);
    let replicas = replicas.map(|node| node_id(&node)).collect::<Result<Vec<_>, _>>()?;
    let results = partitions::reassign(call.client(), &words(&call.name), &replicas).await?;
    done_unless(&partitions::failures(&results))
}

pub async fn cancel_reassignment(call: Call) -> Reply {
    let results = partitions::cancel_reassignment(call.client(), &words(&call.name)).await?;
    done_unless(&partitions::failures(&results))
}

pub(super) fn node_id(text: &str) -> Result<i32, Response> {
    text.parse().map_err(|_| error(400, &format!("{text:?} is not a gateway's node id")))
}

/// Splits a list at commas and spaces.
fn words(text: &str) -> Vec<String> {
    text.split([',', ' ']).filter(|word| !word.is_empty()).map(String::from).collect()
}

fn done_unless(failures: &[String]) -> Reply {
    if failures.is_empty() { Ok(done()) } else { Err(error(409, &failures.join("\n"))) }
}
