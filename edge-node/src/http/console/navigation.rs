//! The tabs. A feature has one while it is in use, and is listed under "More" otherwise.

use super::is_forbidden;
use crate::http::State;
use crate::http::login::Access;
use crate::status::Status;
use maud::{Markup, html};

/// The address and title of each page, and its description under "More".
const PAGES: [(&str, &str, &str); 15] = [
    ("./", "Overview", ""),
    ("readings", "Readings", ""),
    ("charts", "Charts", ""),
    ("devices", "Devices", ""),
    ("topics", "Topics", ""),
    ("schemas", "Schemas", "Avro, Protobuf and JSON Schema"),
    ("queries", "Queries", "Filter and aggregate with SQL"),
    ("groups", "Groups", "Kafka consumers and their lag"),
    ("mirrors", "Mirrors and sinks", "Forward to Kafka or over HTTP"),
    ("alarms", "Alarms", ""),
    ("problems", "Problems", ""),
    ("connectors", "Connectors", "Manage Kafka Connect"),
    ("site", "Site", "Replicate across gateways"),
    ("users", "Users", "Logins and permissions"),
    ("settings", "Settings", ""),
];

/// The address and title of the tab that a path belongs to.
pub fn tab_of(path: &str) -> Option<(&'static str, &'static str)> {
    let address = match path {
        "/" => "./",
        "/sensor" => "readings",
        "/device" | "/retained" => "devices",
        "/topic" | "/record" => "topics",
        path => path.strip_prefix('/')?,
    };
    PAGES.iter().find(|page| page.0 == address).map(|page| (page.0, page.1))
}

/// Pages that the client may not open are left out.
pub fn tabs(state: &State, access: &Access, status: &Status, current: &str) -> Markup {
    let is_site = !state.parts.port.is_standalone();
    let has_tab = |address: &str| match address {
        _ if address == current => true,
        "schemas" => status.schemas.is_some(),
        "queries" => !status.queries.is_empty() || !access.may_see_status(),
        // The status lacks the groups that other gateways coordinate.
        "groups" => is_site || status.user_groups().next().is_some(),
        "mirrors" => !status.mirror.routes.is_empty() || !status.sinks.is_empty(),
        "connectors" => state.parts.running.config().connect.is_some(),
        "site" => is_site,
        "users" => access.user().is_some() && access.is_administrator(),
        _ => true,
    };
    let allowed = PAGES.into_iter().filter(|page| !is_forbidden(page.0, access));
    let (tabs, more): (Vec<_>, Vec<_>) = allowed.partition(|page| has_tab(page.0));
    html! {
        nav aria-label="Pages" {
            @for (address, title, _) in tabs {
                a href=(address) aria-current=[(address == current).then_some("page")] { (title) }
            }
            @if !more.is_empty() {
                details #more {
                    summary { "More" }
                    div {
                        @for (address, title, purpose) in more {
                            a href=(address) { (title) " " small { (purpose) } }
                        }
                    }
                }
            }
            (refresh_switch())
        }
    }
}

/// The script shows this switch. It is apart from the gateway's state, which it does not affect.
pub fn refresh_switch() -> Markup {
    html! {
        label.tick.refresh hidden {
            input #refresh type="checkbox" checked autocomplete="off"; "Auto-refresh"
        }
    }
}
