//! The web console. Its pages work without JavaScript; with it, `events` resends the parts of an
//! open page that have changed.
//!
//! Pages only render: their data comes from `admin` and `status`. `maud` escapes all text from
//! outside. Links are relative, so the console works under any path of a reverse proxy.

mod alarms;
mod chart;
mod connectors;
mod devices;
mod files;
pub mod fleet;
mod flow;
mod groups;
mod mirrors;
mod navigation;
mod overview;
mod parts;
mod problems;
mod queries;
mod readings;
mod record;
mod schemas;
mod sensor;
mod series;
mod settings;
mod site;
mod topic;
mod topics;
mod users;

pub use files::file;
pub use queries::submit as run_queries_form;

use super::State;
use super::dispatch::Call;
use super::login::{Access, NO_STATUS};
use super::request::Query;
use super::response::Response;
use super::status::Snapshot;
use crate::status::health;
use maud::{DOCTYPE, Markup, html};
use std::time::Duration;
use weir_admin::records::Listing;
use weir_admin::text::units::format_seconds;
use weir_core::node::Phase;

/// Forbids external resources and inline scripts, so a device's payload can never run as code.
const POLICY: &str = "Content-Security-Policy: default-src 'self'; img-src data:; \
                      frame-ancestors 'self'; form-action 'self'; base-uri 'none'";

/// The request that a page is rendered for.
struct Context<'a> {
    state: &'a State,
    access: &'a Access,
    query: &'a Query,
    memory: &'a mut Memory,
}

impl<'a> Context<'a> {
    /// Returns the topic that a parameter names, if the client may read it.
    fn readable_topic(&self, parameter: &'a str) -> Result<&'a str, &'static str> {
        let topic = self.query.get(parameter).ok_or("No topic was specified.")?;
        let is_allowed = self.access.may_read(topic);
        if is_allowed { Ok(topic) } else { Err("You are not allowed to read this topic.") }
    }
}

/// State that an open page keeps between updates.
#[derive(Default)]
pub struct Memory {
    /// Whether only the live parts are needed.
    is_stream: bool,
    /// The records that an open page has found so far.
    tail: Option<Listing>,
    sensor: Option<sensor::Open>,
    is_behind: bool,
    /// The fields of the form that was just submitted.
    form: Query,
    /// The output of the SQL that was just submitted.
    results: Option<Markup>,
}

impl Memory {
    pub fn of_stream() -> Memory {
        Memory { is_stream: true, ..Memory::default() }
    }

    /// The delay before the next update.
    pub fn pause(&self) -> Duration {
        match (self.is_behind, &self.tail) {
            (true, _) => Duration::from_millis(50),
            (false, Some(_)) => Duration::from_secs(1),
            (false, None) => Duration::from_secs(2),
        }
    }
}

/// The content of a page, or an error message to show instead.
type Parts = Result<Vec<Part>, String>;

enum Part {
    /// Sent again when it changes.
    Live(Markup),
    /// Never replaced, so that a form keeps what the user has typed.
    Still(Markup),
}

/// Whether a tab shows the site's status to a client that may not see it. The pages with records
/// are authorized by topic.
fn is_forbidden(tab: &str, access: &Access) -> bool {
    !matches!(tab, "readings" | "charts" | "topics" | "schemas" | "queries")
        && !access.may_see_status()
}

/// Returns `None` if there is no such page.
async fn content(path: &str, mut context: Context<'_>) -> Option<Parts> {
    let (context, (tab, _)) = (&mut context, navigation::tab_of(path)?);
    Some(match path {
        _ if is_forbidden(tab, context.access) => Err(NO_STATUS.into()),
        // These pages have no live parts.
        "/retained" | "/schemas" | "/settings" if context.memory.is_stream => Ok(Vec::new()),
        "/" => overview::page(context).await,
        "/readings" => readings::page(context).await,
        "/sensor" => sensor::page(context).await,
        "/charts" => series::page(context),
        "/devices" => devices::page(context).await,
        "/device" => devices::device_page(context).await,
        "/retained" => devices::retained_page(context).await,
        "/topics" => topics::page(context).await,
        "/topic" => topic::page(context).await,
        "/record" => record::page(context).await,
        "/schemas" => schemas::page(context).await,
        "/queries" => queries::page(context).await,
        "/groups" => groups::page(context).await,
        "/mirrors" => mirrors::page(context).await,
        "/alarms" => alarms::page(context).await,
        "/problems" => problems::page(context).await,
        "/connectors" => connectors::page(context).await,
        "/site" => site::page(context).await,
        "/users" => users::page(context).await,
        "/settings" => settings::page(context).await,
        _ => return None,
    })
}

/// Renders a complete page. Returns `None` if there is no such page.
pub async fn page(state: &State, access: &Access, path: &str, query: &Query) -> Option<Response> {
    let message = query.get("done").map_or("", done);
    render(state, access, (path, query), Memory::default(), (200, message)).await
}

/// Renders the page of a submitted form again, with the result as a message.
pub async fn form_result(call: &Call, (code, message): &(u16, String)) -> Response {
    let memory = Memory { form: call.parameters.clone(), ..Memory::default() };
    let place = (&*call.head.path, &call.head.query);
    let page = render(call.state(), &call.access, place, memory, (*code, message)).await;
    page.unwrap_or_else(|| super::response::text(*code, message))
}

/// The confirmation for an action. These are fixed, so a crafted link cannot put text on a page.
fn done(verb: &str) -> &'static str {
    match verb {
        "acknowledge" => "Acknowledged. The warning returns if it happens again.",
        "create" => "Created.",
        "alter" => "Changed.",
        "delete" => "Deleted.",
        "disconnect" => "Disconnected. The device may connect again.",
        "clear" => "The retained message was cleared.",
        "retire" => "The sensor was retired. It returns if it reports again.",
        "drop" => "Dropped.",
        "produce" => "The record was written.",
        "reset" => "The offsets were reset.",
        "pause" => "Paused.",
        "resume" => "Resumed.",
        "restart" => "Restarted.",
        "drain" => "Draining. Stop the gateway once it leads no partitions.",
        "add" => "Added.",
        "remove" => "Removed.",
        "password" => "Password changed.",
        "elect" => "Leaders elected.",
        "reassign" => "The replicas are being moved.",
        "cancel" => "The move was cancelled.",
        "add-voter" => "The gateway is now a voter.",
        "remove-voter" => "The gateway is now an observer.",
        _ => "",
    }
}

/// Renders the live parts of a page, including its header, as pairs of element id and HTML.
pub async fn parts(
    state: &State,
    access: &Access,
    path: &str,
    query: &Query,
    memory: &mut Memory,
) -> Vec<(String, String)> {
    let snapshot = Snapshot::current(state).await;
    let mut live = vec![("state".into(), condition(&snapshot, access).into_string())];
    let content = content(path, Context { state, access, query, memory }).await;
    let parts = content.unwrap_or(Ok(Vec::new())).unwrap_or_else(failed);
    let named = parts.into_iter().enumerate().filter_map(|(at, part)| match part {
        Part::Live(markup) => Some((format!("part{at}"), markup.into_string())),
        Part::Still(_) => None,
    });
    live.extend(named);
    live
}

fn failed(message: String) -> Vec<Part> {
    vec![Part::Live(html! { section.problem.bad { (message) } })]
}

async fn render(
    state: &State,
    access: &Access,
    (path, query): (&str, &Query),
    mut memory: Memory,
    (code, message): (u16, &str),
) -> Option<Response> {
    let content = content(path, Context { state, access, query, memory: &mut memory }).await?;
    let (tab, title) = navigation::tab_of(path)?;
    let code = match code {
        200 if is_forbidden(tab, access) => 403,
        200 if content.is_err() => 404,
        code => code,
    };
    let parts = content.unwrap_or_else(failed);
    let snapshot = Snapshot::current(state).await;
    let title = query.get("name").unwrap_or(title);
    let site = snapshot.status.site();
    let title = site.map_or_else(|| title.into(), |site| format!("{title} – {site}"));
    let text = html! {
        (DOCTYPE)
        html lang="en" {
            (head(&title, None))
            body data-events=(format!("events{path}?{}", query.encoded())) {
                a.skip href="#content" { "Skip to the content" }
                header {
                    (name())
                    span #state { (condition(&snapshot, access)) }
                    span #away .state.warn { "reconnecting; this page may be out of date" }
                    @if let Some(user) = access.user() {
                        span.soft.account { (user) " " a href="logout" { "Log out" } }
                    } @else if !access.is_administrator() {
                        a.account href="login" { "Log in" }
                    }
                }
                (navigation::tabs(state, access, &snapshot.status, tab))
                p #notice role="status" { (message) }
                main #content {
                    @for (at, part) in parts.iter().enumerate() {
                        @match part {
                            Part::Live(markup) => div #{"part" (at)} { (markup) },
                            Part::Still(markup) => (markup),
                        }
                    }
                }
            }
        }
    };
    Some(page_response(code, text.into_string()))
}

pub fn page_response(code: u16, page: String) -> Response {
    Response::new(code, "text/html; charset=utf-8", page.into()).with(POLICY)
}

/// A browser without JavaScript reloads the page every `reload_seconds`.
fn head(title: &str, reload_seconds: Option<u32>) -> Markup {
    html! {
        head {
            meta charset="utf-8";
            meta name="viewport" content="width=device-width, initial-scale=1";
            title { (title) " – weir" }
            link rel="icon" href="data:,";
            link rel="stylesheet" href=(files::STYLE.address());
            script src=(files::SCRIPT.address()) defer {}
            @if let Some(seconds) = reload_seconds {
                noscript { meta http-equiv="refresh" content=(seconds); }
            }
        }
    }
}

fn name() -> Markup {
    html! {
        h1 {
            svg width="26" height="26" viewBox="0 0 24 24" aria-hidden="true" {
                path d="M2 8h9c3 0 2 8 6 8h5M2 12h8c2 0 2 7 6 8" {}
            }
            "weir"
        }
    }
}

fn condition(snapshot: &Snapshot, access: &Access) -> Markup {
    let status = &snapshot.status;
    let class = match status.node.phase {
        _ if status.serving && status.cut().is_some() => "state warn",
        Phase::Serving if status.serving => "state",
        Phase::Serving | Phase::Fenced | Phase::Refused => "state bad",
        _ => "state warn",
    };
    let alarms = status.visible_alarms(&|topic| access.may_read(topic)).headline();
    html! {
        @if let Some(site) = status.site() { strong #site { (site) } " " }
        span class=(class) { (status.condition()) }
        @if access.may_see_status() && !health::is_healthy(&health::problems(status)) {
            " " a.state.warn href="./" { "see problems" }
        }
        @if let Some(alarms) = alarms.filter(|_| access.may_see_status()) {
            " " a.state.bad href="alarms" { (alarms) }
        }
        " " span.soft {
            "node " (status.node.node) ", up "
            (format_seconds(status.uptime_seconds))
        }
    }
}

/// The login form.
pub fn login(message: &str) -> String {
    login_page(html! {
        form method="post" action="login" {
            label { "Name" input name="username" autocomplete="username" required autofocus; }
            label {
                "Password"
                input name="password" type="password" autocomplete="current-password" required;
            }
            button { "Log in" }
        }
        p role="alert" { (message) }
    })
}

/// Replaces the login form on an unencrypted connection from another host.
pub fn login_elsewhere(host: &str, tls_port: Option<u16>) -> String {
    let host = match host.rsplit_once(':') {
        Some((name, port)) if port.parse::<u16>().is_ok() => name,
        _ => host,
    };
    login_page(html! {
        p { "This connection is not encrypted, so others on the network could read your password." }
        @match tls_port {
            Some(port) => p { a href=(format!("https://{host}:{port}/")) { "Log in over TLS" } },
            None => p { "Set " code { "http.listen_tls" } " to log in over TLS." },
        }
    })
}

fn login_page(content: Markup) -> String {
    let page = html! {
        (DOCTYPE)
        html lang="en" { (head("Log in", None)) body.login { main { (name()) (content) } } }
    };
    page.into_string()
}
