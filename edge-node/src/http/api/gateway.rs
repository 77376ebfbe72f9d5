//! The state of this gateway: health, status, alarms, history, metrics, devices, mirrors, queries,
//! sinks and settings.

use crate::http::dispatch::Call;
use crate::http::response::{Reply, Response, done, done_with, error, json, text};
use crate::http::status::{self, Status};
use crate::status::health;
use crate::status::history::Span;
use crate::status::raised_alarms::AlarmsAndProblems;
use serde_json::json;
use smol::Timer;
use std::time::{Duration, Instant};

/// The time that a request waits for a mirror to pause or resume, so that the next status shows it.
const MIRROR_WAIT: Duration = Duration::from_secs(3);

/// Responds only if the broker's thread does.
pub async fn health(call: Call) -> Reply {
    call.state().parts.node.query(|_| ()).await;
    Ok(text(200, "alive\n"))
}

/// A gateway that fails this check may still deliver messages, so it is no reason for a restart.
/// With `?site`, it also fails while the gateway serves alone.
pub async fn readiness(call: Call) -> Reply {
    let (parts, query) = (&call.state().parts, &call.head.query);
    let needs_site = query.flag("site") || query.all("site").any(str::is_empty);
    match parts.observer.readiness(&parts.running.config()).await {
        Some(Ok(())) if parts.running.is_restarting() => Err(error(503, "restarting")),
        Some(Ok(())) if needs_site && !parts.observer.is_in_site() => {
            Err(error(503, "cut off from its site, or still merging: see `weir status`"))
        }
        Some(Ok(())) => Ok(text(200, "serving\n")),
        Some(Err(why)) => {
            Err(error(503, &format!("not taking readings: {why}. See `weir status`")))
        }
        None => Err(error(503, "not serving: see `weir status`")),
    }
}

pub async fn listeners(call: Call) -> Reply {
    Ok(json(&call.state().parts.contact.listeners))
}

pub async fn metrics(call: Call) -> Reply {
    let mut status = Status::collect(call.state()).await;
    status.restrict_alarms(&|topic| call.access.may_read(topic));
    call.state().ages.mark_caught_up(&mut status.node);
    let metrics = crate::http::metrics::render(&status);
    Ok(Response::new(200, "text/plain; version=0.0.4; charset=utf-8", metrics.into_bytes()))
}

pub async fn status(call: Call) -> Reply {
    let mut status = Status::collect(call.state()).await;
    status.problems = Some(health::reported(&status));
    status.restrict_alarms(&|topic| call.access.may_read(topic));
    Ok(json(&status))
}

pub async fn alarms(call: Call) -> Reply {
    let status = status::collect(call.state()).await;
    let visible = status.visible_alarms(&|topic| call.access.may_read(topic));
    let problems = call.state().parts.observer.problem_log().list();
    Ok(json(&AlarmsAndProblems { visible, problems }))
}

pub async fn history(call: Call) -> Reply {
    let span = call.head.query.get("span").map_or(Some(Span::Hour), Span::parse);
    let span = span.ok_or_else(|| error(400, "span must be hour or day"))?;
    Ok(json(&call.state().trends.borrow().view(span, usize::MAX, &|_, _| true)))
}

pub async fn devices(call: Call) -> Reply {
    Ok(json(&json!(call.access.devices(call.state().parts.bridge.mqtt_clients().await))))
}

pub async fn mirrors(call: Call) -> Reply {
    Ok(json(&call.state().parts.bridge.mirrors().snapshot()))
}

pub async fn queries(call: Call) -> Reply {
    Ok(json(&call.state().parts.bridge.queries().status()))
}

pub async fn sinks(call: Call) -> Reply {
    Ok(json(&call.state().parts.bridge.sinks().status()))
}

pub async fn test_sink(call: Call) -> Reply {
    let config = call.state().parts.running.config();
    let tested = Box::pin(crate::gateway::notify::test(&config, &call.name)).await;
    Ok(json(&tested.map_err(|why| error(404, &why))?))
}

pub async fn pause_mirror(call: Call) -> Reply {
    set_paused(&call, true).await
}

pub async fn resume_mirror(call: Call) -> Reply {
    set_paused(&call, false).await
}

async fn set_paused(call: &Call, is_paused: bool) -> Reply {
    let (bridge, name) = (&call.state().parts.bridge, &call.name);
    let mirrors = bridge.mirrors();
    let requested = if is_paused { mirrors.pause(name) } else { mirrors.resume(name) };
    if requested.is_err() {
        let message = format!("there is no mirror {name}: `weir mirror status` lists them");
        return Err(error(404, &message));
    }
    let has_followed = || {
        let status = bridge.mirrors().snapshot();
        let route = status.routes.iter().find(|route| route.name == *name);
        route.is_none_or(|route| match route.state {
            weir_mirror::State::Standby => true,
            weir_mirror::State::Paused => is_paused,
            _ => !is_paused,
        })
    };
    let until = Instant::now() + MIRROR_WAIT;
    while !has_followed() {
        if Instant::now() >= until {
            return Ok(text(200, "done; the mirror completes its transaction first\n"));
        }
        Timer::after(Duration::from_millis(50)).await;
    }
    Ok(done())
}

pub async fn settings(call: Call) -> Reply {
    let parts = &call.state().parts;
    Ok(json(&parts.running.config().report().with_access(parts.auth.authority.rights().local())))
}

/// Reloads the configuration, as SIGHUP does.
pub async fn reload(call: Call) -> Reply {
    let reloaded = call.state().parts.running.read_again().await;
    let reloaded = reloaded.map_err(|message| error(409, &message))?;
    Ok(if call.parameters.flag("keys") { json(&reloaded) } else { done_with(&[reloaded.summary]) })
}
