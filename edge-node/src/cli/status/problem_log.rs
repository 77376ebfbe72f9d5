//! `weir status --alarms`: the current and past problems of a gateway.

use crate::cli::Outcome;
use crate::cli::args::HttpTarget;
use crate::cli::output::{print_folded, print_json};
use crate::status::excerpt;
use crate::status::problem_log::{Episode, Episodes};
use std::time::Duration;
use weir_admin::text::moment::format_time;
use weir_admin::text::units::format_age;

const PATH: &str = "/api/v1/alarms";
const LINE_CHARACTERS_MAX: usize = 1_000;

pub fn command(target: &HttpTarget) -> Outcome {
    if target.json {
        return print_json(&target.get::<serde_json::Value>(PATH)?);
    }
    let Episodes { since_ms, episodes, .. } = target.get(PATH)?;
    let heading = if episodes.is_empty() { "No problems" } else { "Problems" };
    let entries: String = episodes.iter().map(entry).collect();
    print_folded(&format!("{heading} since {} UTC\n{entries}", date(since_ms)))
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
