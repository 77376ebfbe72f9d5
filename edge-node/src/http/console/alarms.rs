//! The alarms page, and the table of alarms that the overview shares.

use super::parts::{table, time};
use super::{Context, Part, Parts};
use crate::http::status::Snapshot;
use crate::status::alarms::{Alarm, Alarms};
use maud::{Markup, html};
use std::time::Duration;
use weir_admin::text::units::format_age;

pub async fn page(context: &mut Context<'_>) -> Parts {
    // Collecting the status updates the alarms.
    Snapshot::current(context.state).await;
    let alarms = context.state.parts.observer.alarms().list();
    Ok(vec![Part::Live(section(&alarms, usize::MAX))])
}

/// The first alarms of the list, with a link to the others.
pub fn section(Alarms { since_ms, alarms, .. }: &Alarms, shown_max: usize) -> Markup {
    let rows = html! { @for alarm in alarms.iter().take(shown_max) { (row(alarm)) } };
    html! {
        section.alarms {
            h2 { "Alarms" }
            @if alarms.is_empty() {
                p { "No alarms since " (time(*since_ms)) "." }
            } @else {
                (table("Alarms", &["Alarm", "Start", "End", "#Duration"], rows))
                p.soft {
                    "Recorded since " (time(*since_ms)) ". "
                    @if alarms.len() > shown_max {
                        a href="alarms" { "Show all " (alarms.len()) }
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

fn row(alarm: &Alarm) -> Markup {
    html! {
        tr.ended[alarm.end_ms.is_some()] {
            td.text { (badge(&alarm.label, alarm.critical)) " " (alarm.summary) }
            td.start { (time(alarm.start_ms)) }
            td.end {
                @match alarm.end_ms {
                    Some(end_ms) => (time(end_ms)),
                    None => strong { "still active" },
                }
                @if alarm.interrupted { " " small.soft { "last seen before a restart" } }
            }
            td.n {
                (format_age(Duration::from_millis(alarm.duration_ms)))
                @if alarm.count > 1 { " " small.soft { (alarm.count) " times" } }
            }
        }
    }
}
