//! Acknowledges past losses, so that the gateways of the site stop warning of them.

use super::sensors;
use crate::gateway::site::{self, Selection};
use crate::http::dispatch::Call;
use crate::http::response::{Reply, error, json};
use crate::http::status::Status;
use crate::status::Kind;
use crate::status::health::{self, Acknowledged, Problem};

/// Acknowledges all problems that allow it, or those with a `label` and perhaps a `name`.
/// The name for silent sensors is that of one sensor, which is then retired.
pub async fn acknowledge(call: Call) -> Reply {
    let (label, name) = (call.parameters.get("label"), call.parameters.get("name"));
    let silence = Problem { label: health::SENSORS_SILENT.into(), ..Problem::default() };
    if let Some(name) = name.filter(|_| label.is_some_and(|label| silence.has_label(label))) {
        sensors::retire_named(&call, name).await?;
        let summary = format!("The sensor {name} is retired.");
        let retired = Problem { kind: Kind::Sensor, name: name.into(), summary, ..silence };
        return Ok(json(&Acknowledged {
            acknowledged: vec![retired],
            saved: true,
            pending: Vec::new(),
        }));
    }
    let selection = Selection { label, name };
    let status = Status::collect(call.state()).await;
    let mut problems = health::reported(&status);
    problems.retain(|it| selection.includes(status.node.node, it));
    let is_present = !problems.is_empty();
    let user = call.access.user().unwrap_or("an anonymous administrator");
    let done = site::acknowledge(&call.state().parts.observer, problems, selection, user).await;
    if done.acknowledged.is_empty() && label.or(name).is_some() {
        return Err(match is_present {
            true => error(409, health::NOT_ACKNOWLEDGEABLE),
            false => {
                error(404, "there is no such problem to acknowledge: `weir status` lists them")
            }
        });
    }
    let mut response = json(&done);
    response.notice = (!done.saved).then(|| health::NOT_SAVED.into());
    Ok(response)
}
