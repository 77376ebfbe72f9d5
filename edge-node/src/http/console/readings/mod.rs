//! The page for the latest value of every sensor: a tree of names, or a list of search results.

pub mod brief;
mod tree;

use super::parts::{ago, choice, field, switch, table};
use super::{Context, Part, Parts};
use crate::http::browse::{self, Selection};
use crate::http::request::Query;
use maud::{Markup, html};
use std::ops::Range;
use std::time::Duration;
use weir_admin::readings::{Coverage, Field, Kinds, Summary, View, excerpt, printable};
use weir_admin::records::PAGE_TIME;
use weir_admin::text::counted;
use weir_admin::text::units::{format_age, format_count};
use weir_client::escaped;

/// The most rows of a list, or of one branch, on a page.
const ROWS_MAX: usize = 100;
/// Characters of a name that are shown.
const NAME_CHARS_MAX: usize = 120;
/// A longer name would not fit a request, so its link searches the topic for the name's start.
const LINKED_BYTES_MAX: usize = 2_048;
const AUXILIARY: &str = "discovery, status or command topic";
const ORDERS: [(&str, &str); 3] =
    [("name", "by name"), ("silent", "oldest first"), ("new", "newest first")];

pub async fn page(context: &mut Context<'_>) -> Parts {
    let query = context.query;
    let order = query.get("order").unwrap_or("name");
    // An open page reads in short steps, so that a click does not wait long for the cache.
    let time = if context.memory.is_stream { PAGE_TIME / 4 } else { PAGE_TIME };
    let mut selection = Selection::of(query);
    let is_search = selection.filter.is_some() || selection.device.is_some();
    if selection.kinds == Kinds::All && !is_search {
        selection.kinds = Kinds::Sensors;
    }
    let is_list =
        is_search || selection.kinds == Kinds::Silent || matches!(order, "silent" | "new");
    let show = |view: &View<'_>| {
        let rows = if is_list { list(view, query, order) } else { tree::rows(view, query) };
        let first = if selection.kinds == Kinds::Auxiliary { "Topic" } else { "Sensor" };
        let content = html! {
            section.sensors {
                (totals(view, selection))
                (gaps(view))
                @if view.count() > 0 { (sensor_table("Sensors", first, rows)) }
            }
        };
        (matches!(view.coverage(), Coverage::Partial(_)), content)
    };
    let (is_behind, content) =
        browse::readings(context.state, context.access, (selection, time), show).await?;
    context.memory.is_behind = is_behind;
    Ok(vec![
        Part::Still(html! {
            section.sensor-search {
                h2 {
                    @match (selection.device, selection.kinds) {
                        (Some(device), _) => { "Published by " (shown_name(device)) },
                        (None, Kinds::Auxiliary) => "Discovery, status and command topics",
                        (None, _) => "Latest value of every sensor",
                    }
                }
                form action="readings" {
                    (field("filter", "Search by name", query.get("filter").unwrap_or("")))
                    (choice("order", "Order", &ORDERS, order))
                    @if selection.kinds != Kinds::Auxiliary {
                        (switch("silent", "Silent only", query.flag("silent")))
                    }
                    button { "Show" }
                    @for name in ["device", "auxiliary"] {
                        @if let Some(value) = query.get(name) {
                            input type="hidden" name=(name) value=(value);
                        }
                    }
                }
            }
        }),
        Part::Live(content),
    ])
}

fn sensor_table(label: &str, first_head: &str, rows: Markup) -> Markup {
    table(label, &[first_head, "Value", "#Age", "#Rate"], rows)
}

/// The counts above the table.
fn totals(view: &View<'_>, Selection { filter, device, kinds }: Selection<'_>) -> Markup {
    let (silent, auxiliary) = (view.silent_before(view.count()), view.auxiliary_count());
    let is_search = filter.is_some() || device.is_some();
    let only = |kind: &str| {
        let mut link = Query::default();
        for (name, value) in [(kind, Some("1")), ("filter", filter), ("device", device)] {
            link.push(name, value.unwrap_or(""));
        }
        format!("readings?{}", link.encoded())
    };
    html! {
        p.totals {
            @match (view.count(), kinds) {
                (0, _) if *view.coverage() != Coverage::Complete => "No sensors found so far.",
                (count, Kinds::Auxiliary) => strong { (counted(count, AUXILIARY)) },
                (0, _) if is_search => "No sensor matches.",
                (0, Kinds::Silent) => "No sensor is silent.",
                (0, _) => "No sensors yet. They appear here when a device publishes a reading.",
                (count, Kinds::Silent) => strong { (counted(count, "silent sensor")) },
                _ => {
                    strong { (counted(view.sensor_count(), "sensor")) }
                    @if silent > 0 {
                        " " a.silent href=(only("silent")) {
                            (format_count(silent as u64)) " silent"
                        }
                    }
                },
            }
            @if is_search || kinds != Kinds::Sensors {
                " " a href="readings" { "Show all sensors" }
            }
            @if auxiliary > 0 && matches!(kinds, Kinds::All | Kinds::Sensors) {
                " " a.aside href=(only("auxiliary")) { (counted(auxiliary, AUXILIARY)) }
            }
        }
    }
}

/// Any reason why sensors may be missing.
fn gaps(view: &View<'_>) -> Markup {
    html! {
        @match view.coverage() {
            Coverage::Complete => {},
            Coverage::Partial(percent) => p.soft {
                "Reading older records to find silent sensors: " (percent) "% done."
                noscript { " Reload the page to continue." }
            },
            Coverage::Unavailable(topic) => p.soft {
                "A partition of " (topic) " has no leader, so its sensors may be out of date."
            },
        }
        @if view.is_full() {
            p.soft {
                "There are more sensors than the console can hold. "
                code { "weir last" } " lists all of them."
            }
        }
    }
}

/// One page of sensors with their full names. Auxiliary topics come last.
fn list(view: &View<'_>, query: &Query, order: &str) -> Markup {
    let time = |at: usize| match order {
        "silent" => view.sensor(at).timestamp(),
        "new" => view.sensor(at).timestamp().saturating_neg(),
        _ => 0,
    };
    let sorted = sorted(view, &|at| (view.sensor(at).is_auxiliary(), time(at)));
    let last_page = view.count().saturating_sub(1) / ROWS_MAX;
    let page = query.get("page").and_then(|it| it.parse().ok()).unwrap_or(1_usize);
    let page = page.saturating_sub(1).min(last_page);
    let shown = page * ROWS_MAX..view.count().min((page + 1) * ROWS_MAX);
    let link = |page: usize| {
        let mut link = Query::default();
        for name in ["filter", "order", "silent", "device", "auxiliary"] {
            link.push(name, query.get(name).unwrap_or(""));
        }
        link.push("page", &(page + 1).to_string());
        format!("readings?{}", link.encoded())
    };
    let links = [page.checked_sub(1).map(link), (page < last_page).then(|| link(page + 1))];
    html! {
        @for (_, at) in &sorted[shown.clone()] { (sensor_row(view, *at, 0, None)) }
        (pager(0, &shown, view.count(), &links))
    }
}

/// Sorts the positions in a view by a key, and then by name.
fn sorted(view: &View<'_>, key: &dyn Fn(usize) -> (bool, i64)) -> Vec<((bool, i64), usize)> {
    let mut sorted: Vec<_> = (0..view.count()).map(|at| (key(at), at)).collect();
    sorted.sort_unstable();
    sorted
}

/// The row of a sensor. In a tree, `label` is the part of its path that no branch above it shows.
fn sensor_row(view: &View<'_>, at: usize, depth: usize, label: Option<&str>) -> Markup {
    let sensor = view.sensor(at);
    let (name, topic) = (sensor.name(), escaped(sensor.topic()));
    let link = match name.len() <= LINKED_BYTES_MAX {
        true => format!("sensor?topic={topic}&name={}", escaped(name)),
        false => format!("topic?name={topic}&search={}", escaped(&excerpt(name.as_bytes(), 256))),
    };
    let (full, label) = (shown_name(name), label.map(shown_name));
    let label = label.filter(|label| *label != full);
    let origin = match view.is_ambiguous(at) {
        true => sensor.topic(),
        false if depth == 0 => sensor.station(),
        false => "",
    };
    html! {
        tr.{ "d" (depth) }.silent[sensor.is_silent()] {
            td.name {
                a href=(link) title=[label.is_some().then_some(&full)] {
                    (label.as_ref().unwrap_or(&full))
                }
                @if !origin.is_empty() { " " span.origin { (origin) } }
            }
            td.summary { (summary(&sensor.summary())) }
            td.n.age {
                @if sensor.is_silent() { span.silent { "silent" } " " }
                @if sensor.timestamp() < 0 { "–" } @else { (ago(sensor.timestamp(), view.now())) }
            }
            td.n.rate { (sensor.interval_ms().map(rate).unwrap_or_default()) }
        }
    }
}

fn shown_name(name: &str) -> String {
    if name.is_empty() { "(empty)".into() } else { printable(name, NAME_CHARS_MAX) }
}

/// The style sheet hides the fields that do not fit the line.
fn summary(summary: &Summary) -> Markup {
    html! {
        @match summary {
            Summary::Note(note) => div.words.soft { (note) },
            Summary::Text(text) => div.words { (text) },
            Summary::Fields(fields) => div.fields {
                @for Field { name, value } in fields {
                    span { @if !name.is_empty() { span.soft { (name) } " " } b { (value) } } " "
                }
            },
        }
    }
}

fn rate(interval_ms: u64) -> String {
    match interval_ms {
        ..=666 => format!("{} per s", format_count((1_000.0 / interval_ms as f64).round() as u64)),
        _ => format!("every {}", format_age(Duration::from_millis(rounded(interval_ms)))),
    }
}

/// Rounds to the unit that [`format_age`] truncates to, so that 299 s is "5 min".
fn rounded(ms: u64) -> u64 {
    let unit = match ms {
        ..120_000 => 1_000,
        120_000..7_200_000 => 60_000,
        7_200_000..172_800_000 => 3_600_000,
        _ => 86_400_000,
    };
    (ms + unit / 2) / unit * unit
}

/// The links to the previous and the next page, if there is either.
fn pager(depth: usize, shown: &Range<usize>, all: usize, links: &[Option<String>; 2]) -> Markup {
    let count = |count: usize| format_count(count as u64);
    html! {
        @if links.iter().any(Option::is_some) {
            tr.pager.{ "d" (depth) } {
                td.name colspan="4" {
                    span.soft {
                        (count(shown.start + 1)) "–" (count(shown.end)) " of " (count(all))
                    }
                    @for (link, text) in links.iter().zip(["Previous", "Next"]) {
                        @if let Some(link) = link { " " a href=(link) { (text) } }
                    }
                }
            }
        }
    }
}
