//! The server of `weir fleet serve`: the fleet's page, its JSON and its metrics.
//!
//! It shares the console's connections, limits and guard. It changes nothing, so it needs no roles
//! and no sessions: a login is HTTP Basic, which browsers and Prometheus both speak.

use super::connection::Connection;
use super::events::{self, STREAMS_MAX};
use super::login::{self, Credentials};
use super::request::{Head, Query, decode_name};
use super::response::{Reply, Response, error, json, text};
use super::tally::Tally;
use super::{BUSY, Server, Service, console, metrics};
use crate::gateway::origin::OriginGuard;
use http::Method;
use http::request::Parts;
use smol::LocalExecutor;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use weir_admin::fleet::{Filter, Watch};
use weir_client::Client;
use weir_net::auth::Authority;
use weir_net::listen::Endpoint;
use weir_net::runtime::spawn_local;
use weir_net::tls::Acceptor;

/// Requests are rejected while clients have left this many bytes of responses unread. The metrics
/// of 10,000 sites take 9 MB.
const UNREAD_BYTES_MAX: usize = 48 << 20;
const UPDATE_EVERY: Duration = Duration::from_secs(2);

pub struct Settings {
    /// A client of the central cluster.
    pub client: Client,
    pub watch: Rc<Watch>,
    pub guard: Arc<OriginGuard>,
    pub authority: Arc<Authority>,
    pub requires_login: bool,
}

pub(super) struct State {
    settings: Settings,
    event_streams: Tally,
}

/// Follows the status topic and serves it. Never returns.
pub async fn serve(listener: (Endpoint, Option<Arc<Acceptor>>), settings: Settings) {
    let authority = settings.authority.clone();
    let state = Rc::new(State { settings, event_streams: Tally::default() });
    let (connections, unread_bytes) = (Tally::default(), Tally::default());
    let service = Service::Fleet(state.clone());
    let server = Rc::new(Server { service, authority, connections, unread_bytes });
    let executor = Rc::new(LocalExecutor::new());
    spawn_local(&executor, super::serve(listener, server, executor.clone())).detach();
    executor.run(state.settings.watch.run(&state.settings.client)).await;
}

pub(super) async fn respond(connection: &Rc<Connection>, state: &Rc<State>, parts: Parts) -> Reply {
    let mut head = Head::new(parts)?;
    if let Some((code, message)) = state.settings.guard.rejection(&head.path, &head.sender) {
        let message = message.replace("to http.host_names", "with --host-name");
        return Err(text(code, &message.replace("this gateway", "this server")));
    }
    if head.method != Method::GET && head.method != Method::HEAD {
        return Err(error(405, "this server accepts only GET").with("Allow: GET, HEAD"));
    }
    let overview = state.settings.watch.overview();
    match &*head.path {
        "/healthz" => return Ok(text(200, "ok\n")),
        "/readyz" if overview.is_ok() => return Ok(text(200, "ready\n")),
        "/readyz" => return Err(error(503, "the centre cannot be read")),
        path => console::file(path).map_or(Ok(()), Err)?,
    }
    authenticate(connection, &state.settings, &head).await?;
    if connection.unread_bytes() >= UNREAD_BYTES_MAX {
        return Err(error(503, BUSY));
    }
    head.decode_query();
    let known = || overview.as_ref().map_err(|reason| error(503, reason));
    match &*head.path {
        "/" | "/site" => Ok(console::fleet::page(&overview, &head.path, &head.query)),
        "/events/" | "/events/site" => events(connection, state, head),
        "/metrics" => {
            let page = metrics::fleet::render(overview.as_deref().ok());
            Ok(Response::new(200, "text/plain; version=0.0.4; charset=utf-8", page.into()))
        }
        "/api/v1/fleet" => Ok(json(&known()?.list(&filter(&head.query)))),
        path => {
            let name = path.strip_prefix("/api/v1/fleet/sites/").ok_or_else(|| {
                error(404, "no such path: try /, /metrics, /healthz, /readyz or /api/v1/fleet")
            })?;
            let site = known()?.site(&decode_name(name));
            Ok(json(site.map_err(|unknown| error(404, &unknown.to_string()))?))
        }
    }
}

/// Reads the parameters `label`, `site` and `problems`, which are those of `weir fleet list`.
pub(super) fn filter(query: &Query) -> Filter {
    /// Each condition is tested against every site.
    const CONDITIONS_MAX: usize = 32;
    let [labels, names] = ["label", "site"].map(|name| {
        let mut values = query.list(name);
        values.truncate(CONDITIONS_MAX);
        values
    });
    Filter { labels, names, only_problems: query.flag("problems") }
}

async fn authenticate(
    connection: &Connection,
    settings: &Settings,
    head: &Head,
) -> Result<(), Response> {
    if settings.requires_login {
        let client_info = connection.client_info();
        if !client_info.is_private(head) {
            let message = "passwords are accepted only over TLS, or from this machine. A proxy \
                           that terminates TLS must send X-Forwarded-Proto: https";
            return Err(error(403, message));
        }
        let credentials = Credentials::from_header(&head.authorization);
        let credentials = credentials.ok_or_else(login::basic_challenge)?;
        if !credentials.are_right(&settings.authority, &client_info).await {
            return Err(login::basic_challenge());
        }
    }
    connection.mark_authenticated();
    Ok(())
}

/// Streams the changes of a page, as `events` does for the console.
fn events(connection: &Rc<Connection>, state: &Rc<State>, head: Head) -> Reply {
    if state.event_streams.get() >= STREAMS_MAX {
        return Err(error(503, "too many pages are open"));
    }
    let (client, state) = (connection.clone(), state.clone());
    Ok(events::follow(connection.clone(), state.event_streams.add(1), async move || {
        let path = head.path.strip_prefix("/events")?;
        authenticate(&client, &state.settings, &head).await.ok()?;
        Some((
            console::fleet::parts(&state.settings.watch.overview(), path, &head.query),
            UPDATE_EVERY,
        ))
    }))
}
