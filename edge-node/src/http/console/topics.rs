//! The topic list, in pages of fifty because a site may have ten thousand partitions.

use super::parts::{field, rate, required, wide_table};
use super::{Context, Part, Parts};
use crate::http::status::Snapshot;
use crate::status::{Status, TopicTotals, history_span};
use maud::{Markup, html};
use std::time::Duration;
use weir_admin::text::units::{format_age, format_bytes, format_count};
use weir_client::escaped;
use weir_core::node::TopicStatus;

const ROWS: usize = 50;

pub async fn page(context: &mut Context<'_>) -> Parts {
    let snapshot = Snapshot::current(context.state).await;
    let search = context.query.get("search").unwrap_or("");
    let wanted = search.to_lowercase();
    let topics = snapshot.status.user_topics();
    let topics = topics.filter(|topic| context.access.may_describe(&topic.name));
    let found: Vec<&TopicStatus> =
        topics.filter(|topic| topic.name.to_lowercase().contains(&wanted)).collect();
    let from: usize = context.query.get("from").and_then(|text| text.parse().ok()).unwrap_or(0);
    let from = from.min(found.len().saturating_sub(1)) / ROWS * ROWS;
    let shown = &found[from..found.len().min(from + ROWS)];
    let rows = html! { @for topic in shown { (row(&snapshot, topic)) } };
    let heads = ["Topic", "#Partitions", "#Records", "#Size", "#History", "#Written/s", "#Newest"];
    Ok(vec![
        Part::Still(html! {
            section {
                h2 { "Topics" }
                form { (field("search", "Search by name", search)) button { "Show" } }
            }
        }),
        Part::Live(html! {
            section {
                @if found.is_empty() { p { "No topics found." } }
                @else { (wide_table("Topics", &heads, rows)) }
                (pages(found.len(), from, search))
            }
        }),
        Part::Still(html! {
            section {
                h3 { "New topic" }
                form method="post" action="topics?do=create" {
                    (required("name", "Name"))
                    label { "Partitions" input name="partitions" type="number" min="1"; }
                    label { "Replicas" input name="replicas" type="number" min="1"; }
                    label { "Keep records for" input name="retention" placeholder="7d"; }
                    button { "Create" }
                }
            }
        }),
    ])
}

fn row(snapshot: &Snapshot, topic: &TopicStatus) -> Markup {
    let written = |status: &Status| status.records_written_to(&topic.name) as f64;
    let totals = TopicTotals::of(topic);
    let known = |figure: String| if totals.is_complete() { figure } else { "–".into() };
    let newest =
        snapshot.status.newest_record_ms.get(&topic.name).copied().map(Duration::from_millis);
    html! {
        tr {
            td { a href=(format!("topic?name={}", escaped(&topic.name))) { (topic.name) } }
            td.n { (topic.partitions.len()) }
            td.n { (known(format_count(totals.records))) }
            td.n { (known(format_bytes(totals.bytes))) }
            td.n { (topic.history_seconds.map_or("–".into(), history_span)) }
            td.n { (known(rate(snapshot.rate(written)))) }
            td.n { (newest.map_or("–".into(), |age| format!("{} ago", format_age(age)))) }
        }
    }
}

fn pages(all: usize, from: usize, search: &str) -> Markup {
    let address = |from: usize| format!("topics?search={}&from={from}", escaped(search));
    html! {
        @if all > ROWS {
            p {
                (from + 1) " to " (all.min(from + ROWS)) " of " (format_count(all as u64)) " "
                @if from > 0 { a href=(address(from - ROWS)) { "Previous" } " " }
                @if from + ROWS < all { a href=(address(from + ROWS)) { "Next" } }
            }
        }
    }
}
