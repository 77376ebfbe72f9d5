//! The topics, fifty at a time: a site may have ten thousand partitions.

use super::super::status::{Look, Status};
use super::parts::{field, needed, rate, table};
use super::{Ask, Part, Parts};
use crate::text::units::{format_age, format_bytes, format_count};
use maud::{Markup, html};
use std::time::Duration;
use weir_bridge::client::escaped;
use weir_core::node::TopicStatus;

const ROWS: usize = 50;

pub async fn page(ask: &mut Ask<'_>) -> Parts {
    let look = Look::at(ask.state).await;
    let search = ask.query.get("search").unwrap_or("");
    let wanted = search.to_lowercase();
    let topics = look.status.node.topics.iter().filter(|topic| !topic.internal);
    let topics = topics.filter(|topic| ask.access.may_describe(&topic.name));
    let found: Vec<&TopicStatus> =
        topics.filter(|topic| topic.name.to_lowercase().contains(&wanted)).collect();
    let from: usize = ask.query.get("from").and_then(|text| text.parse().ok()).unwrap_or(0);
    let from = from.min(found.len().saturating_sub(1)) / ROWS * ROWS;
    let shown = &found[from..found.len().min(from + ROWS)];
    let rows = html! { @for topic in shown { (row(&look, topic)) } };
    let heads = ["Topic", "#Partitions", "#Records", "#Bytes", "#Written/s", "#Newest"];
    Ok(vec![
        Part::Still(html! {
            section {
                h2 { "Topics" }
                form { (field("search", "Part of its name", search)) button { "Show" } }
            }
        }),
        Part::Live(html! {
            section {
                @if found.is_empty() { p { "No topics found." } }
                @else { (table("Topics", &heads, rows)) }
                (pages(found.len(), from, search))
            }
        }),
        Part::Still(html! {
            section {
                h3 { "New topic" }
                form method="post" action="topics?do=create" {
                    (needed("name", "Name"))
                    label { "Partitions" input name="partitions" type="number" min="1"; }
                    label { "Replicas" input name="replicas" type="number" min="1"; }
                    label { "Keep records for" input name="retention" placeholder="7d"; }
                    button { "Create" }
                }
            }
        }),
    ])
}

fn row(look: &Look, topic: &TopicStatus) -> Markup {
    let end = |status: &Status| {
        let topics = &status.node.topics;
        let at = topics.binary_search_by(|other| other.name.cmp(&topic.name));
        at.map_or(0.0, |at| topics[at].partitions.iter().map(|it| it.log_end as f64).sum())
    };
    let records = topic.partitions.iter().map(|it| it.log_end - it.log_start).sum::<i64>();
    let newest = look.status.newest_record_ms.get(&topic.name).copied().map(Duration::from_millis);
    html! {
        tr {
            td { a href=(format!("topic?name={}", escaped(&topic.name))) { (topic.name) } }
            td.n { (topic.partitions.len()) }
            td.n { (format_count(records.max(0) as u64)) }
            td.n { (format_bytes(topic.partitions.iter().map(|it| it.bytes).sum())) }
            td.n { (rate(look.rate(end))) }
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
