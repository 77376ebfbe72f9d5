//! The page with the history of problems, and its table, which the overview shares.

use super::parts::{table, time};
use super::{Context, Part, Parts};
use crate::http::status::Snapshot;
use crate::status::health::Remedy;
use crate::status::problem_log::{Episode, Episodes};
use maud::{Markup, html};
use std::time::Duration;
use weir_admin::text::units::format_age;
use weir_client::escaped;

pub async fn page(context: &mut Context<'_>) -> Parts {
    // Collecting the status updates the episodes.
    Snapshot::current(context.state).await;
    let episodes = context.state.parts.observer.problem_log().list();
    let remedies = context.query.get("label").map(Remedy::of).unwrap_or_default();
    Ok(vec![Part::Live(html! {
        @for Remedy { labels, meaning, steps } in remedies {
            section {
                h2 { (labels.join(", ")) }
                p { (meaning) }
                p { strong { "What to do:" } " " (steps) }
            }
        }
        (section(&episodes, usize::MAX))
    })])
}

/// A link to the manual's entry for a label.
pub fn remedy_link(label: &str) -> Markup {
    html! {
        a href={ "problems?label=" (escaped(label)) } aria-label={ "What to do about " (label) } {
            "What to do"
        }
    }
}

/// The first episodes of the list, with a link to the others.
pub fn section(Episodes { since_ms, episodes, .. }: &Episodes, shown_max: usize) -> Markup {
    let rows = html! { @for episode in episodes.iter().take(shown_max) { (row(episode)) } };
    html! {
        section.episodes {
            h2 { "History of problems" }
            @if episodes.is_empty() {
                p { "No problems since " (time(*since_ms)) "." }
            } @else {
                (table("History of problems", &["Problem", "Start", "End", "#Duration"], rows))
                p.soft {
                    "Recorded since " (time(*since_ms)) ". "
                    @if episodes.len() > shown_max {
                        a href="problems" { "Show all " (episodes.len()) }
                    }
                }
            }
        }
    }
}

/// The label of a problem. Its sign differs in shape between warnings and critical problems.
pub fn badge(label: &str, is_critical: bool) -> Markup {
    html! {
        b.badge.bad[is_critical] {
            span.unseen { @if is_critical { "Critical: " } @else { "Warning: " } } (label)
        }
    }
}

fn row(episode: &Episode) -> Markup {
    html! {
        tr.ended[episode.end_ms.is_some()] {
            td.text {
                (badge(&episode.label, episode.critical)) " " (episode.summary) " "
                (remedy_link(&episode.label))
            }
            td.start { (time(episode.start_ms)) }
            td.end {
                @match episode.end_ms {
                    Some(end_ms) => (time(end_ms)),
                    None => strong { "still active" },
                }
                @if episode.interrupted { " " small.soft { "last seen before a restart" } }
            }
            td.n {
                (format_age(Duration::from_millis(episode.duration_ms)))
                @if episode.count > 1 { " " small.soft { (episode.count) " times" } }
            }
        }
    }
}
