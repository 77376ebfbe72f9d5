//! `weir status --alarms`: the current and past alarms of a gateway.

use crate::cli::Outcome;
use crate::cli::args::HttpTarget;
use crate::cli::output::{print_folded, print_json};
use crate::status::alarms::{Alarm, Alarms};
use crate::status::excerpt;
use std::time::Duration;
use weir_admin::text::moment::format_time;
use weir_admin::text::units::format_age;

const PATH: &str = "/api/v1/alarms";
const LINE_CHARACTERS_MAX: usize = 1_000;

pub fn command(target: &HttpTarget) -> Outcome {
    if target.json {
        return print_json(&target.get::<serde_json::Value>(PATH)?);
    }
    let Alarms { since_ms, alarms, .. } = target.get(PATH)?;
    let heading = if alarms.is_empty() { "No alarms" } else { "Alarms" };
    let entries: String = alarms.iter().map(entry).collect();
    print_folded(&format!("{heading} since {} UTC\n{entries}", date(since_ms)))
}

fn entry(alarm: &Alarm) -> String {
    let (start, duration) = (date(alarm.start_ms), Duration::from_millis(alarm.duration_ms));
    let (end, duration) = (alarm.end_ms.map_or("now".into(), date), format_age(duration));
    let mut notes = if alarm.critical { ", critical".to_string() } else { String::new() };
    if alarm.count > 1 {
        notes += &format!(", {} times", alarm.count);
    }
    if alarm.interrupted {
        notes += ", until the gateway stopped";
    }
    let line = |text: &str| excerpt(text, LINE_CHARACTERS_MAX);
    let (label, summary) = (line(&alarm.label), line(&alarm.summary));
    format!("\n{start} to {end} ({duration}{notes})\n{label}: {summary}\n")
}

/// Formats a time in UTC, to the second.
fn date(ms: i64) -> String {
    let time = format_time(ms.max(0) as u64);
    time.split('.').next().unwrap_or_default().replace('T', " ")
}
