//! The site page: gateways, the quorum and partition placement.

use super::parts::{button, checkbox, field, required, wide_table};
use super::{Context, Part, Parts};
use maud::{Markup, html};
use weir_admin::cluster::{self, Gateway, Status};
use weir_admin::partitions::Reassignment;

pub async fn page(context: &mut Context<'_>) -> Parts {
    let site = cluster::status(&context.state.client).await?;
    let rows = html! { @for gateway in &site.gateways { (row(&site, gateway)) } };
    let warnings = site.warnings();
    let heads =
        ["Gateway", "Address", "State", "Quorum", "#Replicas", "#Leads", "#Not in sync", "Actions"];
    Ok(vec![
        Part::Live(html! {
            section {
                h2 { "Gateways in this site" }
                (wide_table("Gateways", &heads, rows))
                @if context.state.parts.port.is_standalone() {
                    p {
                        "This gateway runs on its own. In a site of three, records are replicated, "
                        "and stay available when one gateway fails."
                    }
                } @else {
                    p { "The quorum has " (site.strength()) "." }
                }
            }
            section {
                h2 { "Partitions" }
                @if warnings.is_empty() {
                    p { "All partitions are in sync and on their preferred leaders." }
                }
                @for warning in &warnings { p { (warning) } }
                @if !site.moving.is_empty() { (moves(&site.moving)) }
            }
        }),
        Part::Still(changes(&site)),
    ])
}

fn row(site: &Status, gateway: &Gateway) -> Markup {
    let count = |is_one: fn(&&Gateway) -> bool| site.gateways.iter().filter(is_one).count();
    // Draining needs another broker to take over.
    let has_others = count(|gateway| gateway.broker) > 1;
    let node = gateway.node.to_string();
    html! {
        tr {
            td { "node " (node) }
            td.text { (gateway.address) }
            td { (gateway.state()) }
            td { (site.role(gateway)) }
            td.n { (gateway.replicas) }
            td.n { (gateway.leads) }
            td.n { (gateway.behind) }
            td {
                @if gateway.draining { (button("site?do=resume", &node, "Resume")) }
                @else if gateway.broker && has_others {
                    (button("site?do=drain", &node, "Drain"))
                }
                @if site.role(gateway) == "observer" {
                    (button("site?do=add-voter", &node, "Make a voter"))
                }
            }
        }
    }
}

fn moves(moving: &[Reassignment]) -> Markup {
    let nodes = |nodes: &[i32]| nodes.iter().map(i32::to_string).collect::<Vec<_>>().join(", ");
    let rows = html! {
        @for one in moving {
            @let name = format!("{}:{}", one.topic, one.partition);
            tr {
                td { (name) }
                td { (nodes(&one.replicas)) }
                td { (nodes(&one.adding)) }
                td { (nodes(&one.removing)) }
                td { (button("site?do=cancel&of=partitions", &name, "Cancel")) }
            }
        }
    };
    wide_table(
        "Partitions being moved",
        &["Partition", "Replicas", "Adding", "Removing", "Actions"],
        rows,
    )
}

fn changes(site: &Status) -> Markup {
    if site.gateways.len() < 2 {
        return html! {};
    }
    html! {
        section {
            h3 { "Elect the preferred leaders" }
            form method="post" action="site?do=elect&of=partitions" {
                (field("name", "Topics, or a partition such as sensors:0 (empty for all)", ""))
                (checkbox("unclean", "Unclean election: may lose acknowledged records"))
                button { "Elect" }
            }
            h3 { "Move replicas to other gateways" }
            form method="post" action="site?do=reassign&of=partitions" {
                (required("name", "Topics, or a partition such as sensors:0"))
                (required("to", "Node ids, such as 1,2,3"))
                button { "Move" }
            }
            h3 { "Remove a voter from the quorum" }
            form method="post" action="site?do=remove-voter" {
                (required("name", "Node id of the voter"))
                button.danger { "Make an observer" }
            }
            h3 { "Remove a gateway permanently" }
            form method="post" action="site?do=remove" {
                (required("name", "Node id of the gateway"))
                button.danger { "Remove" }
            }
        }
    }
}
