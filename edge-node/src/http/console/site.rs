//! What is around the gateway: the others of its site, central clusters, and Kafka Connect.

use super::super::connectors;
use super::super::response::Response;
use super::super::status::Look;
use super::parts::{button, button_of, field, needed, rate, table, tick};
use super::{Ask, Part, Parts};
use crate::cli::cluster::partitions::Moving;
use crate::cli::cluster::status::{Gateway, Status};
use crate::cli::said::said;
use crate::text::units::{format_age, format_bytes, format_count};
use maud::{Markup, html};
use serde_json::Value;
use std::time::Duration;
use weir_bridge::client::escaped;
use weir_bridge::mirror::{RouteStatus, State, rights};

pub async fn page(ask: &mut Ask<'_>) -> Parts {
    let site = Status::ask(&ask.state.client).await.map_err(|error| said(&error))?;
    let rows = html! { @for gateway in &site.gateways { (row(&site, gateway)) } };
    let heads =
        ["#Gateway", "Address", "State", "Quorum", "#Replicas", "#Leads", "#Not in sync", "Change"];
    Ok(vec![
        Part::Live(html! {
            section {
                h2 { "Gateways of this site" }
                (table("Gateways", &heads, rows))
                p { "The quorum has " (site.quorum.strength()) "." }
            }
            section {
                h2 { "Partitions" }
                @if site.remarks().is_empty() {
                    p { "All partitions are in sync, with their preferred leaders." }
                }
                @for line in site.remarks().lines() { p { (line) } }
                @if !site.moving.is_empty() { (moves(&site.moving)) }
            }
        }),
        Part::Still(changes(&site)),
    ])
}

fn row(site: &Status, gateway: &Gateway) -> Markup {
    let count = |is_one: fn(&&Gateway) -> bool| site.gateways.iter().filter(is_one).count();
    // One alone has nobody to hand anything to.
    let has_others = count(|gateway| gateway.broker) > 1;
    let node = gateway.node.to_string();
    html! {
        tr {
            td.n { (node) }
            td { (gateway.address) }
            td { (gateway.state()) }
            td { (site.role(gateway)) }
            td.n { (gateway.replicas) }
            td.n { (gateway.leads) }
            td.n { (gateway.behind) }
            td {
                @if gateway.draining { (button("site", "resume", &node, "Take back")) }
                @else if gateway.broker && has_others {
                    (button("site", "drain", &node, "Drain"))
                }
                @if site.role(gateway) == "observer" {
                    (button("site", "add-voter", &node, "Make a voter"))
                }
            }
        }
    }
}

fn moves(moving: &[Moving]) -> Markup {
    let nodes = |nodes: &[i32]| nodes.iter().map(i32::to_string).collect::<Vec<_>>().join(", ");
    let rows = html! {
        @for one in moving {
            @let name = format!("{}:{}", one.topic, one.partition);
            tr {
                td { (name) }
                td { (nodes(&one.replicas)) }
                td { (nodes(&one.adding)) }
                td { (nodes(&one.removing)) }
                td { (button_of("site", "partitions", ("cancel", &name), "Cancel")) }
            }
        }
    };
    table(
        "Partitions being moved",
        &["Partition", "Replicas", "Adding", "Removing", "Change"],
        rows,
    )
}

fn changes(site: &Status) -> Markup {
    if site.gateways.len() < 2 {
        return html! {};
    }
    html! {
        section {
            h3 { "Make the preferred replicas leaders again" }
            form method="post" action="site?do=elect&of=partitions" {
                (field("name", "Topics, or a partition as sensors:0; all, if empty", ""))
                (tick("unclean", "Unclean: may lose acknowledged records"))
                button { "Elect" }
            }
            h3 { "Move replicas to other gateways" }
            form method="post" action="site?do=reassign&of=partitions" {
                (needed("name", "Topics, or a partition as sensors:0"))
                (needed("to", "Gateways, as in 1,2,3"))
                button { "Move" }
            }
            h3 { "End the vote of a gateway" }
            form method="post" action="site?do=remove-voter" {
                (needed("name", "Number of the voter"))
                button.danger { "Make an observer" }
            }
            h3 { "Remove a gateway that will not come back" }
            form method="post" action="site?do=remove" {
                (needed("name", "Number of the gateway"))
                button.danger { "Remove" }
            }
        }
    }
}

pub async fn mirrors(ask: &mut Ask<'_>) -> Parts {
    let look = Look::at(ask.state).await;
    let routes = &look.status.mirror.routes;
    let rows = html! { @for route in routes { (mirror(route)) } };
    let heads = [
        "Mirror",
        "State",
        "#Behind",
        "#Records",
        "#Bytes",
        "#Sent",
        "#A second",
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
                @for route in routes {
                    @if let State::BackingOff { reason, .. } = &route.state {
                        p { strong { (route.name) } " tries again: " (reason) }
                    }
                }
            }
        }),
        Part::Still(html! { @for route in routes { section { (rights_of(route)) } } }),
    ])
}

/// What `weir mirror acls` shows.
fn rights_of(route: &RouteStatus) -> Markup {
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
    let heads = ["Resource", "Name", "Operations", "So that"];
    html! {
        details {
            summary { "ACLs that " (route.name) " needs at its central cluster" }
            (table("ACLs at the central cluster", &heads, rows))
            p { code { "weir mirror acls " (route.name) } " prints the commands for them." }
        }
    }
}

fn mirror(route: &RouteStatus) -> Markup {
    let (state, verb, text) = match route.state {
        State::Connecting => ("connecting", "pause", "Pause"),
        State::Streaming => ("streaming", "pause", "Pause"),
        State::BackingOff { .. } => ("trying again", "pause", "Pause"),
        State::Paused => ("paused", "resume", "Resume"),
        State::Standby => ("another gateway runs it", "pause", "Pause"),
    };
    // Before it has heard of a partition it knows nothing.
    let known = |text: String| if route.partitions.is_empty() { "unknown".into() } else { text };
    let age =
        route.oldest_waiting_ms.map_or("–".into(), |ms| format_age(Duration::from_millis(ms)));
    html! {
        tr {
            td { (route.name) }
            td { (state) }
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

pub async fn connectors(ask: &mut Ask<'_>) -> Parts {
    if let Some(name) = ask.query.get("name") {
        return match ask.memory.is_stream {
            true => Ok(Vec::new()),
            false => connector_config(ask, name).await,
        };
    }
    let found = connectors::list(ask.state).await;
    let found = found.map_err(|refusal| String::from_utf8_lossy(&refusal.body).trim().to_string());
    let connectors = match &found {
        Ok(found) => found.as_array().map_or(&[][..], Vec::as_slice),
        Err(_) => &[],
    };
    let rows = html! { @for one in connectors { (connector(one)) } };
    let heads = ["Connector", "Type", "State", "Tasks", "Error", "Change"];
    Ok(vec![Part::Live(html! {
        section {
            h2 { "Connectors of Kafka Connect" }
            @match &found {
                Err(sentence) => p { (sentence) },
                Ok(_) if connectors.is_empty() => p { "No connectors yet." },
                Ok(_) => (table("Connectors", &heads, rows)),
            }
        }
    })])
}

async fn connector_config(ask: &Ask<'_>, name: &str) -> Parts {
    if !ask.access.is_administrator() {
        return Err("only administrators see a connector's config".into());
    }
    let said = |refusal: Response| String::from_utf8_lossy(&refusal.body).trim().to_string();
    let config = connectors::config(ask.state, name).await.map_err(said)?;
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), String::from);
    Ok(vec![Part::Still(html! {
        section {
            h2 { (name) }
            dl {
                @for (key, value) in config.as_object().into_iter().flatten() {
                    dt { (key) } dd { (text(value)) }
                }
            }
            form method="post" action=(format!("connectors?name={}&do=alter", escaped(name))) {
                (needed("config", "Config"))
                (field("value", "Value; empty to take it out", ""))
                button { "Change" }
            }
        }
    })])
}

fn connector(one: &Value) -> Markup {
    let text = |name: &str| one[name].as_str().unwrap_or_default();
    let tasks = one["tasks"].as_array().map_or(&[][..], Vec::as_slice);
    let running = tasks.iter().filter(|task| task["state"] == "RUNNING").count();
    let errors = std::iter::once(one).chain(tasks).filter_map(|it| it["error"].as_str());
    let name = text("name");
    html! {
        tr {
            td { a href=(format!("connectors?name={}", escaped(name))) { (name) } }
            td { (text("type")) }
            td { (text("state").to_lowercase()) }
            td { (running) " of " (tasks.len()) " run" }
            td.text { (errors.collect::<Vec<_>>().join("; ")) }
            td {
                @if text("state") == "PAUSED" { (button("connectors", "resume", name, "Resume")) }
                @else { (button("connectors", "pause", name, "Pause")) }
                (button("connectors", "restart", name, "Restart"))
            }
        }
    }
}
