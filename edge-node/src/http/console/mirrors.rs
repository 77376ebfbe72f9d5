//! The mirrors page: each mirror's state and lag, and the ACLs it needs at its central cluster.

use super::parts::{button, rate, table};
use super::{Context, Part, Parts};
use crate::http::status::Snapshot;
use crate::status::{Status, health};
use crate::text::units::{format_age, format_bytes, format_count};
use maud::{Markup, html};
use std::time::Duration;
use weir_bridge::mirror::{RouteStatus, State, rights};

pub async fn page(context: &mut Context<'_>) -> Parts {
    let snapshot = Snapshot::current(context.state).await;
    let routes = &snapshot.status.mirror.routes;
    let rows = html! { @for route in routes { (mirror(&snapshot.status, route)) } };
    let heads = [
        "Mirror",
        "State",
        "#Time lag",
        "#Lag",
        "#Bytes waiting",
        "#Sent",
        "#Records/s",
        "#Gaps",
        "Change",
    ];
    Ok(vec![
        Part::Live(html! {
            section {
                h2 { "Mirrors to central clusters" }
                @if routes.is_empty() {
                    p { "There is no " code { "[[mirror]]" } " in the configuration." }
                } @else { (table("Mirrors", &heads, rows)) }
                @for problem in health::mirror_problems(&snapshot.status) {
                    p { strong { (problem.summary) } " " (problem.advice) }
                }
            }
        }),
        Part::Still(html! { @for route in routes { section { (required_acls(route)) } } }),
    ])
}

/// The same ACLs that `weir mirror acls` lists.
fn required_acls(route: &RouteStatus) -> Markup {
    let rows = html! {
        @for right in rights(route) {
            tr {
                td { (right.resource) }
                td { (right.name) @if right.is_prefix { "*" } }
                td.text { (right.operations.join(", ")) }
                td.text { (right.why) }
            }
        }
    };
    let heads = ["Resource", "Name", "Operations", "Purpose"];
    html! {
        details {
            summary { "ACLs that " (route.name) " needs at its central cluster" }
            (table("ACLs at the central cluster", &heads, rows))
            p { code { "weir mirror acls " (route.name) } " prints the commands that create them." }
        }
    }
}

fn mirror(status: &Status, route: &RouteStatus) -> Markup {
    let (verb, text) = match route.state {
        State::Paused => ("resume", "Resume"),
        _ => ("pause", "Pause"),
    };
    // The lag is unknown until the mirror has found its partitions.
    let known = |text: String| if route.partitions.is_empty() { "unknown".into() } else { text };
    let age =
        route.oldest_waiting_ms.map_or("–".into(), |ms| format_age(Duration::from_millis(ms)));
    html! {
        tr {
            td { (route.name) }
            td { (status.mirror_state_name(route)) }
            td.n { (known(age)) }
            td.n { (known(format_count(route.lag.max(0) as u64))) }
            td.n { (known(format_bytes(route.bytes_waiting))) }
            td.n { (format_count(route.records)) }
            td.n { (rate(Some(route.records_per_second))) }
            td.n { (format_count(route.gaps)) }
            td { (button("mirrors", verb, &route.name, text)) }
        }
    }
}
