//! The mirrors page: each mirror's state, lag and traffic, the ACLs it needs at the centre, the
//! HTTP sinks, and the history of their backlog. With `name`, the history is that of one of them.

use super::overview::trends::{self, Trends};
use super::parts::{button, rate, wide_table};
use super::{Context, Part, Parts};
use crate::http::status::Snapshot;
use crate::status::rates::{Counter, Rates};
use crate::status::{Status, direction_name, health};
use maud::{Markup, html};
use std::time::Duration;
use weir_admin::text::units::{format_age, format_bytes, format_count, format_seconds};
use weir_client::escaped;
use weir_mirror::{MonthStatus, RouteStatus, State, rights};
use weir_sink::SinkStatus;

pub async fn page(context: &mut Context<'_>) -> Parts {
    let snapshot = Snapshot::current(context.state).await;
    let routes = &snapshot.status.mirror.routes;
    let rows = html! { @for route in routes { (mirror(&snapshot.status, route)) } };
    let trends = Trends::new(context, &snapshot.status, trends::FULL);
    let heads = [
        "Mirror",
        "State",
        "#Time lag",
        "#Lag",
        "#Bytes waiting",
        "#Loss in",
        "#Sent",
        "#Records/s",
        "#Gaps",
        "Actions",
    ];
    Ok(vec![
        Part::Live(html! {
            section {
                h2 { "Mirrors to central clusters" }
                @if routes.is_empty() {
                    p {
                        "No mirrors yet. A mirror sends topics to a central Kafka cluster, and "
                        "catches up after an outage. Add a " code { "[[mirror]]" } " section to "
                        code { "weir.toml" } "."
                    }
                } @else { (wide_table("Mirrors", &heads, rows)) }
                @for problem in health::mirror_problems(&snapshot.status) {
                    p.text.warning { strong { (problem.summary) } " " (problem.advice) }
                }
            }
            (sinks(&snapshot.status, &context.state.snapshots.rates()))
        }),
        Part::Live(trends.section("mirrors", &[trends.backlog()])),
        Part::Live(html! { @if !routes.is_empty() { (traffic(&snapshot.status)) } }),
        Part::Still(html! { @for route in routes { section { (required_acls(route)) } } }),
    ])
}

/// The name of a mirror or sink, as a link to its history.
fn link(name: &str) -> Markup {
    html! { a href=(format!("mirrors?name={}#history", escaped(name))) { (name) } }
}

fn sinks(status: &Status, rates: &Rates) -> Markup {
    let sinks = &status.sinks;
    let row = |sink: &SinkStatus| {
        html! {
            tr {
                td { (link(&sink.name)) }
                td { (sink.state) }
                td.n { (sink.backlog.map_or("unknown".into(), format_count)) }
                td.n { (format_count(sink.records_sent)) }
                td.n { (rate(rates.of(Counter::Sink(&sink.name)))) }
                td.n { (format_count(sink.records_rejected)) }
                td.n { (format_count(sink.records_missed)) }
                td.text { (sink.topics.join(", ")) }
                td.text { (sink.target) }
            }
        }
    };
    let heads = [
        "Sink",
        "State",
        "#Lag",
        "#Sent",
        "#Records/s",
        "#Rejected",
        "#Missed",
        "Topics",
        "Target",
    ];
    html! {
        section {
            h2 { "HTTP sinks" }
            @if sinks.is_empty() {
                p {
                    "No sinks yet. A sink posts records to a database or a webhook. Add a "
                    code { "[[sink]]" } " section to " code { "weir.toml" } "."
                }
            } @else {
                (wide_table("Sinks", &heads, html! { @for sink in sinks { (row(sink)) } }))
            }
            @for problem in health::sink_problems(status) {
                p.text.warning { strong { (problem.summary) } " " (problem.advice) }
            }
        }
    }
}

fn traffic(status: &Status) -> Markup {
    let row = |name: &str, direction: &str, month: &MonthStatus| {
        html! {
            tr {
                td { (name) }
                td { (direction) }
                td.n { (format_bytes(month.bytes)) }
                td.n { (month.forecast_bytes.map_or("–".into(), format_bytes)) }
                td.n { (month.budget_bytes.map_or("none".into(), format_bytes)) }
            }
        }
    };
    let rows = html! {
        @for route in &status.mirror.routes {
            (row(&route.name, direction_name(route), &route.month))
        }
        (row("All mirrors", "", &status.mirror.uplink))
    };
    let heads = ["Mirror", "Direction", "#So far", "#Forecast", "#Budget"];
    html! {
        section {
            h2 { "Traffic this month" }
            (wide_table("Traffic this month", &heads, rows))
        }
    }
}

/// The same ACLs that `weir mirror acls` lists.
fn required_acls(route: &RouteStatus) -> Markup {
    let rows = html! {
        @for right in rights(route) {
            tr {
                td { (right.resource) }
                td.text { (right.name) @if right.is_prefix { "*" } }
                td.text { (right.operations.join(", ")) }
                td.text { (right.why) }
            }
        }
    };
    let heads = ["Resource", "Name", "Operations", "Purpose"];
    html! {
        details {
            summary { "ACLs that " (route.name) " needs at its central cluster" }
            (wide_table("ACLs at the central cluster", &heads, rows))
            p { code { "weir mirror acls " (route.name) } " prints the commands that create them." }
        }
    }
}

fn mirror(status: &Status, route: &RouteStatus) -> Markup {
    let (action, text) = match route.state {
        State::Paused => ("mirrors?do=resume", "Resume"),
        _ => ("mirrors?do=pause", "Pause"),
    };
    let unknown = || "unknown".to_string();
    let age = route.oldest_waiting_ms.map(|ms| format_age(Duration::from_millis(ms)));
    let age = age.or((route.lag == 0).then(|| "–".into())).unwrap_or_else(unknown);
    let bytes = route.backlog_bytes().map_or_else(unknown, format_bytes);
    let loss = route.loss_in_seconds.map_or("–".into(), format_seconds);
    html! {
        tr {
            td { (link(&route.name)) }
            td { (status.mirror_state_name(route)) }
            td.n { (age) }
            td.n {
                (route.backlog().map_or_else(unknown, format_count))
                @if route.backfill_lag > 0 {
                    " (" (format_count(route.backfill_lag as u64)) " backfill)"
                }
            }
            td.n { (bytes) }
            td.n { (loss) }
            td.n { (format_count(route.records)) }
            td.n { (rate(Some(route.records_per_second))) }
            td.n { (format_count(route.gaps)) }
            td { (button(action, &route.name, text)) }
        }
    }
}
