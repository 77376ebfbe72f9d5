//! `weir status --alarms`: the raised alarms, and the gateway's current and past problems.

use crate::cli::Outcome;
use crate::cli::args::HttpTarget;
use crate::cli::output::{print_folded, print_json};
use crate::status::excerpt;
use crate::status::problem_log::{Episode, Episodes};
use crate::status::raised_alarms::{AlarmsAndProblems, VisibleAlarms, value_line};
use std::time::Duration;
use weir_admin::text::counted;
use weir_admin::text::moment::format_time;
use weir_admin::text::units::format_age;
use weir_sql::Alarm;

const PATH: &str = "/api/v1/alarms";
const LINE_CHARACTERS_MAX: usize = 1_000;

pub fn command(target: &HttpTarget) -> Outcome {
    if target.json {
        return print_json(&target.get::<serde_json::Value>(PATH)?);
    }
    let AlarmsAndProblems { visible, problems } = target.get(PATH)?;
    let mut text: String = lines(&visible, usize::MAX).iter().map(|it| format!("{it}\n")).collect();
    if let Some(remark) = remark(&visible) {
        text += &format!("{remark}\n");
    }
    let Episodes { since_ms, episodes, .. } = problems;
    let heading = if episodes.is_empty() { "No problems" } else { "Problems" };
    let entries: String = episodes.iter().map(entry).collect();
    print_folded(&format!("{text}\n{heading} since {} UTC\n{entries}", date(since_ms)))
}

/// A line for each of the newest raised alarms, and one for the others.
pub fn lines(VisibleAlarms { alarms, .. }: &VisibleAlarms, shown_max: usize) -> Vec<String> {
    let line = |alarm: &Alarm| {
        let since = format!("since {} UTC", date(alarm.since_ms));
        let mut details = vec![alarm.sensor.clone(), value_line(alarm), since];
        details.retain(|detail| !detail.is_empty());
        excerpt(&format!("ALARM {}: {}", alarm.query, details.join(", ")), LINE_CHARACTERS_MAX)
    };
    let mut lines: Vec<String> = alarms.raised.iter().take(shown_max).map(line).collect();
    let more = (alarms.raised_count as usize).saturating_sub(lines.len());
    if more > 0 {
        let hint = if alarms.raised.len() > shown_max { "; see weir status --alarms" } else { "" };
        lines.push(format!("and {}{hint}", counted(more, "older alarm")));
    }
    lines
}

/// Says that no alarm is raised, or why the list may lack some.
pub fn remark(visible: &VisibleAlarms) -> Option<&'static str> {
    visible.doubt().or((visible.alarms.raised_count == 0).then_some("No alarm is raised."))
}

fn entry(episode: &Episode) -> String {
    let (start, duration) = (date(episode.start_ms), Duration::from_millis(episode.duration_ms));
    let (end, duration) = (episode.end_ms.map_or("now".into(), date), format_age(duration));
    let mut notes = if episode.critical { ", critical".to_string() } else { String::new() };
    if episode.count > 1 {
        notes += &format!(", {} times", episode.count);
    }
    if episode.interrupted {
        notes += ", until the gateway stopped";
    }
    let line = |text: &str| excerpt(text, LINE_CHARACTERS_MAX);
    let (label, summary) = (line(&episode.label), line(&episode.summary));
    format!("\n{start} to {end} ({duration}{notes})\n{label}: {summary}\n")
}

/// Formats a time in UTC, to the second.
fn date(ms: i64) -> String {
    let time = format_time(ms.max(0) as u64);
    time.split('.').next().unwrap_or_default().replace('T', " ")
}
