//! Puts events into words.

use std::collections::BTreeMap;

use serde_json::Value;
use weir_net::text::{Replacement, first_chars, is_control_bidi_or_separator, replace_controls};
use weir_protocol::small::OrderBy;

use super::condition::{Condition, Event, Id, Kind};
use super::zone::Zone;

const NAME_CHARS_MAX: usize = 100;
const DETAIL_CHARS_MAX: usize = 300;

/// The sender, as a message names it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Origin {
    pub site: String,
    /// The gateway's id, if its site can have several.
    pub gateway: Option<i32>,
}

/// Plain text without control characters, and the events behind it.
pub(super) struct Message<'a> {
    pub origin: &'a Origin,
    pub title: String,
    /// One for each event, the most important first.
    pub lines: Vec<String>,
    pub events: Vec<&'a Event>,
}

impl<'a> Message<'a> {
    /// `raised_count` is the number of all raised alarms, if the events may not name them all.
    pub fn new(
        origin: &'a Origin,
        events: &'a [Event],
        raised_count: Option<u64>,
        zone: &Zone,
    ) -> Message<'a> {
        // A hundred alarms of one query must not displace the only one of another.
        let mut counts = BTreeMap::new();
        let mut ranked = Vec::new();
        for event in events {
            let Condition { id, is_urgent, .. } = &event.latest;
            let is_over = !event.latest.is_active();
            let earlier: &mut u32 = counts.entry((&id.name, is_over)).or_default();
            ranked.push(((*earlier, is_over, !is_urgent), event));
            *earlier += 1;
        }
        ranked.order_by_key(|(rank, _)| *rank);
        let events: Vec<&Event> = ranked.into_iter().map(|(_, event)| event).collect();
        let mut summary = match events[..] {
            [event] => headline(&event.latest, origin),
            _ => totals(&events),
        };
        if let Some(count) = raised_count {
            summary += &format!(" ({count} raised in all)");
        }
        let lines = events.iter().map(|event| line(event, origin, zone)).collect();
        Message { origin, title: format!("{}: {summary}", name(&origin.site)), lines, events }
    }

    pub fn test(origin: &'a Origin, zone: &Zone, now_ms: i64) -> Message<'a> {
        let title = format!("{}: Test message", name(&origin.site));
        let line = format!("Notifications from Weir arrive here. Sent at {}.", zone.format(now_ms));
        Message { origin, title, lines: vec![line], events: Vec::new() }
    }
}

fn headline(condition: &Condition, origin: &Origin) -> String {
    let Id { kind, name: label, subject } = &condition.id;
    let (label, subject) = (name(label), name(subject));
    match (kind, condition.is_active()) {
        (Kind::Alarm, is_active) => {
            let sensor = if subject.is_empty() { subject } else { format!(" for {subject}") };
            format!("Alarm {label} {}{sensor}", if is_active { "raised" } else { "cleared" })
        }
        (Kind::Silence, true) => format!("Site {subject} is silent"),
        (Kind::Silence, false) => format!("Site {subject} is no longer silent"),
        (Kind::Problem | Kind::SiteProblem, is_active) => {
            let part = if subject.is_empty() { subject } else { format!(" ({subject})") };
            let gateway = origin.gateway.filter(|_| *kind == Kind::Problem);
            let place = gateway.map(|id| format!(" on gateway {id}")).unwrap_or_default();
            format!("Problem {label}{part} {}{place}", if is_active { "started" } else { "ended" })
        }
    }
}

/// Counts the events, as in `100 alarms raised, 1 problem ended`.
fn totals(events: &[&Event]) -> String {
    let mut counts: BTreeMap<_, usize> = BTreeMap::new();
    for Event { latest, .. } in events {
        let (noun, started, ended) = match latest.id.kind {
            Kind::Alarm => ("alarm", "raised", "cleared"),
            Kind::Silence => ("site", "silent", "no longer silent"),
            Kind::Problem | Kind::SiteProblem => ("problem", "started", "ended"),
        };
        let is_over = !latest.is_active();
        *counts.entry((is_over, noun, if is_over { ended } else { started })).or_default() += 1;
    }
    let total = |((_, noun, verb), count): ((bool, &str, &str), usize)| {
        format!("{count} {noun}{} {verb}", if count == 1 { "" } else { "s" })
    };
    counts.into_iter().map(total).collect::<Vec<_>>().join(", ")
}

fn line(Event { latest, count, first_ms }: &Event, origin: &Origin, zone: &Zone) -> String {
    let (mut line, first) = (headline(latest, origin), zone.format(*first_ms));
    let times = if *count > 1 { format!(", {count} times") } else { String::new() };
    line += &match latest.ended_ms {
        None if *count > 1 => format!("{times} since {first}"),
        None => format!(", since {first}"),
        Some(ended_ms) => format!(" at {} (began {first}{times})", zone.format(ended_ms)),
    };
    let detail = match latest.id.kind {
        Kind::Alarm => columns(latest),
        Kind::Silence if !latest.is_active() => String::new(),
        _ => latest.detail.clone(),
    };
    if !detail.is_empty() {
        line += if latest.is_active() { ": " } else { ". It was: " };
        line += &plain(&detail, DETAIL_CHARS_MAX);
    }
    line
}

/// Lists the columns of an alarm, except those that repeat its sensor or its state.
fn columns(Condition { id, detail, .. }: &Condition) -> String {
    let Ok(Value::Object(columns)) = serde_json::from_str(detail) else { return detail.clone() };
    let column = |(name, value): (String, Value)| match value {
        Value::Bool(_) if name.eq_ignore_ascii_case("alarm") => None,
        Value::String(text) => (text != id.subject).then(|| format!("{name} = {text}")),
        other => Some(format!("{name} = {other}")),
    };
    columns.into_iter().filter_map(column).collect::<Vec<_>>().join(", ")
}

fn name(text: &str) -> String {
    plain(text, NAME_CHARS_MAX)
}

/// Shortens text from outside, and keeps it on its line.
fn plain(text: &str, chars_max: usize) -> String {
    let start = first_chars(text, chars_max);
    let line = replace_controls(start, is_control_bidi_or_separator, Replacement::Char(' '));
    if start.len() < text.len() { line + "…" } else { line }
}
