//! The page of the alarms that queries have raised, and its table, which the overview shares.

use super::parts::{table, time};
use super::{Context, Part, Parts};
use crate::http::status::Snapshot;
use crate::status::excerpt;
use crate::status::raised_alarms::{VisibleAlarms, value_line};
use maud::{Markup, html};
use weir_admin::text::units::format_count;
use weir_client::escaped;
use weir_sql::Alarm;

const NAME_CHARACTERS_MAX: usize = 200;

pub async fn page(context: &mut Context<'_>) -> Parts {
    let snapshot = Snapshot::current(context.state).await;
    let visible = snapshot.status.visible_alarms(&|topic| context.access.may_read(topic));
    Ok(vec![Part::Live(content(&visible))])
}

/// The newest raised alarms, with a link to the others. Empty if none is known to be raised.
pub fn brief(visible: &VisibleAlarms, shown_max: usize) -> Markup {
    let alarms = &visible.alarms;
    let shown = &alarms.raised[..alarms.raised.len().min(shown_max)];
    html! {
        @if alarms.raised_count > 0 {
            section.alarms.problem.bad {
                div.heading {
                    h2 { "Raised alarms" }
                    @if alarms.raised.len() > shown.len() {
                        a href="alarms" { "Show all " (format_count(alarms.raised_count)) }
                    } @else if alarms.raised_count > shown.len() as u64 {
                        span.soft {
                            "The newest " (shown.len()) " of " (format_count(alarms.raised_count))
                        }
                    }
                }
                (list("Raised alarms", &["Sensor", "Value", "Query", "Since"], shown))
            }
        }
    }
}

fn content(visible: &VisibleAlarms) -> Markup {
    let cleared = &visible.alarms.cleared;
    let heads = ["Sensor", "Value", "Query", "Raised", "Cleared"];
    html! {
        @if visible.alarms.raised_count > 0 {
            (brief(visible, usize::MAX))
            @if let Some(doubt) = visible.doubt() { p.soft { (doubt) } }
        } @else {
            section {
                h2 { "Alarms" }
                p { (visible.doubt().unwrap_or("No alarm is raised.")) }
            }
        }
        @if !cleared.is_empty() {
            section.alarms { h2 { "Recently cleared" } (list("Recently cleared", &heads, cleared)) }
        }
        p.soft {
            "A " a href="queries" { "query" } " with " code { "WHEN" } " raises an alarm. "
            "The gateway's own troubles are under " a href="problems" { "Problems" } "."
        }
    }
}

fn list(label: &str, heads: &[&str], alarms: &[Alarm]) -> Markup {
    let rows = html! {
        @for alarm in alarms {
            tr {
                td.text { strong { (excerpt(&alarm.sensor, NAME_CHARACTERS_MAX)) } }
                td.text { (value_line(alarm)) }
                td { a href={ "topic?name=" (escaped(&alarm.output)) } { (alarm.query) } }
                td.start { (time(alarm.since_ms)) }
                @if let Some(cleared_ms) = alarm.cleared_ms { td.end { (time(cleared_ms)) } }
            }
        }
    };
    table(label, heads, rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::Status;
    use crate::status::raised_alarms::tests::alarmed;

    #[test]
    fn an_alarm_is_shown_as_text_and_none_is_claimed_only_if_that_is_known() {
        let page = |status: &Status, may_read: bool| {
            content(&status.visible_alarms(&|_| may_read)).into_string()
        };
        let all = page(&alarmed(), true);
        for words in ["walk-in", "temperature=-9.5", "2027-01-15 08:00:00", "door=&lt;ajar&gt;"] {
            assert!(all.contains(words), "{words}: {all}");
        }
        assert!(!all.contains("<safe>") && !all.contains('\u{1b}'), "{all}");
        let mut quiet = Status::default();
        for page in [all, page(&alarmed(), false), page(&quiet, true)] {
            assert!(!page.contains("No alarm"), "{page}");
        }
        quiet.raised_alarms.is_known = true;
        assert!(page(&quiet, true).contains("No alarm is raised."));
    }
}
