//! Acknowledges past losses, so that the status stops warning of them.

use super::sensors;
use crate::http::dispatch::Call;
use crate::http::response::{Reply, error, json};
use crate::http::status::Status;
use crate::status::Kind;
use crate::status::health::{self, Acknowledged, Problem};
use std::time::Duration;
use weir_net::runtime::within;

/// The time that a request waits for the card. The acknowledgement holds even if that is too short.
const SAVE_WAIT: Duration = Duration::from_secs(5);

/// Acknowledges all problems that allow it, or those with a `label` and perhaps a `name`.
/// The name for silent sensors is that of one sensor, which is then retired.
pub async fn acknowledge(call: Call) -> Reply {
    let (label, name) = (call.parameters.get("label"), call.parameters.get("name"));
    let silence = Problem { label: health::SENSORS_SILENT.into(), ..Problem::default() };
    if let Some(name) = name.filter(|_| label.is_some_and(|label| silence.has_label(label))) {
        sensors::retire_named(&call, name).await?;
        let summary = format!("The sensor {name} is retired.");
        let retired = Problem { kind: Kind::Sensor, name: name.into(), summary, ..silence };
        return Ok(json(&Acknowledged { acknowledged: vec![retired], saved: true }));
    }
    let is_named = |it: &Problem| {
        label.is_none_or(|label| it.has_label(label)) && name.is_none_or(|name| name == it.name)
    };
    let mut problems = health::reported(&Status::collect(call.state()).await);
    problems.retain(is_named);
    let is_all = label.is_none() && name.is_none();
    if !is_all && problems.is_empty() {
        return Err(error(404, "the gateway has no such problem: `weir status` lists them"));
    }
    let observer = &call.state().parts.observer;
    let user = call.access.user().unwrap_or("an anonymous administrator");
    let acknowledged = observer.acknowledge(problems, user);
    if !is_all && acknowledged.is_empty() {
        return Err(error(409, health::NOT_ACKNOWLEDGEABLE));
    }
    let saved = within(SAVE_WAIT, observer.save_losses()).await.unwrap_or(false);
    let mut response = json(&Acknowledged { acknowledged, saved });
    response.notice = (!saved).then(|| health::NOT_SAVED.into());
    Ok(response)
}
