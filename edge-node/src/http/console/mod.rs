//! The pages of the console, as a browser shows them without a script. Each is made of parts: those
//! that change while it is open are sent again by [`super::events`].
//!
//! Whatever comes from outside is escaped by `maud`. All links are relative, so that the console
//! works in any folder of a proxy.

pub mod curve;
mod groups;
mod now;
mod parts;
mod readings;
mod settings;
mod site;
mod topic;
mod topics;
mod users;

use super::State;
use super::login::{Access, NO_STATUS};
use super::request::{Head, Query};
use super::response::{Response, html};
use super::status::Look;
use crate::text::units::format_age;
use maud::{DOCTYPE, Markup, html as markup};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;
use weir_core::node::Phase;

/// What every browser may have: it says nothing of the gateway.
const FILES: [(&str, &str, &str); 2] = [
    ("/console.css", "text/css; charset=utf-8", include_str!("console.css")),
    ("/console.js", "text/javascript; charset=utf-8", include_str!("console.js")),
];
/// Nothing from outside, and no script inside a page: text of a device stays text.
const POLICY: &str = "Content-Security-Policy: default-src 'self'; img-src data:; \
                      frame-ancestors 'self'; form-action 'self'; base-uri 'none'";

const PAGES: [(&str, &str); 10] = [
    ("./", "Now"),
    ("readings", "Readings"),
    ("devices", "Devices"),
    ("topics", "Topics"),
    ("groups", "Groups"),
    ("mirrors", "Mirrors"),
    ("connectors", "Connectors"),
    ("site", "Site"),
    ("users", "Users"),
    ("settings", "Settings"),
];

/// Who looks at what.
struct Ask<'a> {
    state: &'a State,
    access: &'a Access,
    query: &'a Query,
    memory: &'a mut Memory,
}

/// What a page remembers from one look to the next.
#[derive(Default)]
pub struct Memory {
    /// Only what changes is wanted.
    is_stream: bool,
    tail: Option<topic::Tail>,
    is_behind: bool,
}

impl Memory {
    pub fn of_stream() -> Memory {
        Memory { is_stream: true, ..Memory::default() }
    }

    /// How long to wait before the next look.
    pub fn pause(&self) -> Duration {
        match (self.is_behind, &self.tail) {
            (true, _) => Duration::from_millis(50),
            (false, Some(_)) => Duration::from_secs(1),
            (false, None) => Duration::from_secs(2),
        }
    }
}

/// What stands on a page; an error is a sentence.
type Parts = Result<Vec<Part>, String>;

enum Part {
    /// Sent again when it changes.
    Live(Markup),
    /// Stays as it is under somebody's hands, as forms do.
    Still(Markup),
}

/// Whether a page shows the site's status to a client that may not see it. The pages with records
/// are authorized by topic.
fn is_forbidden(path: &str, access: &Access) -> bool {
    let is_page = path == "/" || PAGES.iter().any(|(page, _)| path.strip_prefix('/') == Some(page));
    is_page && !matches!(path, "/readings" | "/topics") && !access.may_see_status()
}

/// `None`: there is no such page.
async fn made(path: &str, mut ask: Ask<'_>) -> Option<Parts> {
    let ask = &mut ask;
    Some(match path {
        _ if is_forbidden(path, ask.access) => Err(NO_STATUS.into()),
        "/" => now::page(ask).await,
        "/readings" => readings::page(ask).await,
        "/devices" => readings::devices(ask).await,
        "/topics" => topics::page(ask).await,
        "/topic" => topic::page(ask).await,
        "/groups" => groups::page(ask).await,
        "/mirrors" => site::mirrors(ask).await,
        "/connectors" => site::connectors(ask).await,
        "/site" => site::page(ask).await,
        "/users" => users::page(ask).await,
        "/settings" => settings::page(ask).await,
        _ => return None,
    })
}

pub fn file(path: &str) -> Option<Response> {
    let (_, kind, text) = FILES.iter().find(|(name, ..)| *name == path)?;
    let file = Response::new(200, kind, (*text).into());
    Some(file.with("Cache-Control: max-age=31536000"))
}

/// Where a file is: browsers keep it until another release has another one.
fn address(at: usize) -> String {
    let (name, _, text) = FILES[at];
    let mut hasher = DefaultHasher::new();
    text.hash(&mut hasher);
    format!("{}?{:x}", &name[1..], hasher.finish())
}

/// `None`: there is no such page.
pub async fn page(state: &State, access: &Access, path: &str, query: &Query) -> Option<Response> {
    let said = query.get("done").map_or("", done);
    whole(state, access, (path, query), (200, said)).await
}

/// The page with a form on it, and what came of that.
pub async fn refused(
    state: &State,
    access: &Access,
    head: &Head,
    (code, said): &(u16, String),
) -> Response {
    let page = whole(state, access, (&head.path, &head.query), (*code, said)).await;
    page.unwrap_or_else(|| super::response::text(*code, said))
}

/// Fixed sentences: an address that somebody sends around says nothing of its own.
fn done(verb: &str) -> &'static str {
    match verb {
        "create" => "Created.",
        "alter" => "Changed.",
        "delete" => "Deleted.",
        "produce" => "The record is on flash.",
        "reset" => "The offsets are committed.",
        "pause" => "Paused.",
        "resume" => "Resumed.",
        "restart" => "Restarted.",
        "drain" => "Its partitions get other leaders. Stop the gateway when it leads none.",
        "add" => "Added.",
        "remove" => "Removed.",
        "password" => "The password is changed.",
        "elect" => "The preferred replicas are leaders.",
        "reassign" => "The replicas are being moved.",
        "cancel" => "The move is cancelled.",
        "add-voter" => "The gateway is a voter now.",
        "remove-voter" => "The gateway is no voter any more.",
        _ => "",
    }
}

/// The parts that change, each with its name: the head of the page, and what the page has.
pub async fn parts(
    state: &State,
    access: &Access,
    path: &str,
    query: &Query,
    memory: &mut Memory,
) -> Vec<(String, String)> {
    let look = Look::at(state).await;
    let mut live = vec![("state".into(), condition(&look).into_string())];
    let made = made(path, Ask { state, access, query, memory }).await;
    let parts = made.unwrap_or(Ok(Vec::new())).unwrap_or_else(failed);
    let named = parts.into_iter().enumerate().filter_map(|(at, part)| match part {
        Part::Live(markup) => Some((format!("part{at}"), markup.into_string())),
        Part::Still(_) => None,
    });
    live.extend(named);
    live
}

fn failed(sentence: String) -> Vec<Part> {
    vec![Part::Live(markup! { section.problem.bad { (sentence) } })]
}

async fn whole(
    state: &State,
    access: &Access,
    (path, query): (&str, &Query),
    (code, said): (u16, &str),
) -> Option<Response> {
    let mut memory = Memory::default();
    let made = made(path, Ask { state, access, query, memory: &mut memory }).await?;
    let code = match code {
        200 if is_forbidden(path, access) => 403,
        200 if made.is_err() => 404,
        code => code,
    };
    let parts = made.unwrap_or_else(failed);
    let look = Look::at(state).await;
    let page = match path {
        "/" => "./",
        "/topic" => "topics",
        path => &path[1..],
    };
    let title = PAGES.iter().find(|(address, _)| *address == page).map_or("", |(_, title)| title);
    let title = query.get("name").unwrap_or(title);
    let text = markup! {
        (DOCTYPE)
        html lang="en" {
            (head(title))
            body data-events=(format!("events{path}?{}", query.encoded())) {
                header {
                    (name())
                    span #state { (condition(&look)) }
                    span #away .state.warn { "reconnecting; this page may be out of date" }
                    button #pause type="button" hidden { "Pause" }
                    @if let Some(user) = access.user() {
                        span.soft { (user) " " a href="logout" { "Log out" } }
                    } @else if !access.is_administrator() {
                        a href="login" { "Log in" }
                    }
                }
                nav aria-label="Pages" {
                    @for (address, title) in PAGES {
                        a href=(address) aria-current=[(address == page).then_some("page")] {
                            (title)
                        }
                    }
                }
                p #notice role="status" { (said) }
                main {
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
    Some(answer(code, text.into_string()))
}

pub fn answer(code: u16, page: String) -> Response {
    html(code, &page).with(POLICY)
}

fn head(title: &str) -> Markup {
    markup! {
        head {
            meta charset="utf-8";
            meta name="viewport" content="width=device-width, initial-scale=1";
            title { (title) " – weir" }
            link rel="icon" href="data:,";
            link rel="stylesheet" href=(address(0));
            script src=(address(1)) defer {}
        }
    }
}

fn name() -> Markup {
    markup! {
        h1 {
            svg width="26" height="26" viewBox="0 0 24 24" aria-hidden="true" {
                path d="M2 8h9c3 0 2 8 6 8h5M2 12h8c2 0 2 7 6 8" {}
            }
            "weir"
        }
    }
}

fn condition(look: &Look) -> Markup {
    let status = &look.status;
    let phase = serde_json::to_value(status.node.phase).unwrap_or_default();
    let class = match status.node.phase {
        Phase::Serving => "state",
        Phase::Fenced | Phase::Refused => "state bad",
        _ => "state warn",
    };
    markup! {
        span class=(class) { (phase.as_str().unwrap_or_default()) }
        " " span.soft {
            "node " (status.node.node) ", up "
            (format_age(Duration::from_secs(status.uptime_seconds)))
        }
    }
}

/// Asks for a name and a password.
pub fn login(said: &str) -> String {
    outside(markup! {
        form method="post" action="login" {
            label { "Name" input name="username" autocomplete="username" required autofocus; }
            label {
                "Password"
                input name="password" type="password" autocomplete="current-password" required;
            }
            button { "Log in" }
        }
        p role="alert" { (said) }
    })
}

/// The same where everybody on the way could read a password.
pub fn login_elsewhere(host: &str, tls_port: Option<u16>) -> String {
    let host = match host.rsplit_once(':') {
        Some((name, port)) if port.parse::<u16>().is_ok() => name,
        _ => host,
    };
    outside(markup! {
        p { "Everybody on the network could read a password here." }
        @match tls_port {
            Some(port) => p { a href=(format!("https://{host}:{port}/")) { "Log in over TLS" } },
            None => p { "Set " code { "http.listen_tls" } ", and log in there." },
        }
    })
}

fn outside(content: Markup) -> String {
    let page = markup! {
        (DOCTYPE)
        html lang="en" { (head("Log in")) body.login { main { (name()) (content) } } }
    };
    page.into_string()
}
