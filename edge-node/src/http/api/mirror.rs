//! `weir mirror verify` and `weir mirror offsets`. A job that takes longer than a request should is
//! answered with status 202 and an id to poll.

use crate::http::dispatch::Call;
use crate::http::response::{Reply, error, json};
use std::time::Duration;
use weir_admin::mirror::{self, Polled, Task};
use weir_admin::text::moment::Moment;
use weir_client::{Bootstrap, Meter};
use weir_mirror::audit::{Access, Destination, Move, Verify};

/// Both are well below the timeouts of the command line and of reverse proxies.
const FIRST_WAIT: Duration = Duration::from_secs(3);
const POLL_WAIT: Duration = Duration::from_secs(1);

pub async fn verify(call: Call) -> Reply {
    let time = |name: &str| match call.parameters.get(name).map(Moment::parse).transpose() {
        Ok(time) => Ok(time.map(|time| time.0)),
        Err(why) => Err(error(400, &format!("{name}: {why}"))),
    };
    let (topics, since, until) = (call.parameters.list("topic"), time("since")?, time("until")?);
    start(&call, Task::Verify(Verify { topics, since, until })).await
}

pub async fn move_group(call: Call) -> Reply {
    let to = match call.parameters.get("to") {
        None | Some("centre") => Destination::Centre,
        Some("gateway") => Destination::Gateway,
        Some(_) => return Err(error(400, "to must be centre or gateway")),
    };
    let request = Move {
        group: call.parameters.get("group").unwrap_or_default().into(),
        to,
        topics: call.parameters.list("topic"),
        dry_run: call.parameters.flag("preview"),
    };
    start(&call, Task::Move(request)).await
}

pub async fn job(call: Call) -> Reply {
    respond(&call, &call.name, POLL_WAIT).await
}

async fn start(call: &Call, task: Task) -> Reply {
    let state = call.state();
    let route = mirror::find(&state.parts.running.config().mirrors, &call.name)?;
    // With the mirror's own meter, the job counts towards its rate limit and its monthly traffic.
    let meter = state.parts.bridge.mirrors().meter(&route.name);
    let meter = meter.unwrap_or_else(|| Meter::new(route.bytes_per_second));
    let gateway = Bootstrap::Local(state.parts.port.clone());
    let id = state.mirror_jobs.start(Access { route, gateway, meter }, task)?;
    respond(call, &id, FIRST_WAIT).await
}

async fn respond(call: &Call, id: &str, wait: Duration) -> Reply {
    match call.state().mirror_jobs.poll(id, wait).await? {
        Polled::Done(result) => Ok(json(&result)),
        Polled::Running(running) => {
            let mut response = json(&running);
            response.code = 202;
            Ok(response)
        }
    }
}
