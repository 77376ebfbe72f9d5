//! Renders sensors as a tree of stations and topic levels.
//!
//! No tree is built. The sensors of a branch are adjacent in a [`View`], so a binary search finds
//! its end, and the cost of a page depends on the rows that it shows.
//!
//! The URL holds the state, with a branch named by a hash of its path: `open=ID`, `closed=ID`, and
//! `from=ID-N` for a branch that is shown from its sensor `N`.

use super::{ROWS_MAX, pager, sensor_row, shown_name};
use crate::http::request::Query;
use maud::{Markup, PreEscaped, html};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;
use weir_admin::readings::View;
use weir_admin::text::counted;
use weir_admin::text::units::format_count;

/// A branch this deep lists its sensors without further branches.
const DEPTH_MAX: usize = 6;
/// The most branches that a URL opens, closes or pages. This bounds the size of a page.
const CHOICES_MAX: usize = 16;

/// Sensors whose paths start alike.
#[derive(Clone)]
struct Branch {
    sensors: Range<usize>,
    /// The bytes of their names that this branch and those above it show, including the last slash.
    shared: usize,
    /// 0 is the root, whose children may be stations.
    depth: usize,
}

struct Tree<'a> {
    view: &'a View<'a>,
    /// The parameters of the URL, each as name, branch id and the rest of its value.
    choices: Vec<(&'a str, &'a str, &'a str)>,
    /// The ids of the branches around the row that is being rendered.
    path: Vec<String>,
    is_auxiliary: bool,
    html: String,
}

pub fn rows(view: &View<'_>, query: &Query) -> Markup {
    let mut choices = Vec::new();
    for name in ["open", "closed", "from"] {
        for value in query.all(name).filter(|value| value.len() <= 20) {
            let (id, rest) = value.split_at(value.find('-').unwrap_or(value.len()));
            choices.push((name, id, rest));
        }
    }
    choices.truncate(CHOICES_MAX);
    let is_auxiliary = query.flag("auxiliary");
    let mut tree = Tree { view, choices, path: Vec::new(), is_auxiliary, html: String::new() };
    tree.children(&Branch { sensors: 0..view.count(), shared: 0, depth: 0 }, "top");
    PreEscaped(tree.html)
}

impl Tree<'_> {
    /// Renders one page of a branch's children.
    fn children(&mut self, branch: &Branch, id: &str) {
        let Range { start, end } = branch.sensors;
        if start == end {
            return;
        }
        let from = self.choice("from", id).and_then(|it| it.get(1..)?.parse::<usize>().ok());
        let first = self.child(branch, start.saturating_add(from.unwrap_or(0)).min(end - 1)).start;
        self.path.push(id.into());
        let (mut next, mut previous) = (first, first);
        for _ in 0..ROWS_MAX {
            if next < end {
                let child = self.child(branch, next);
                next = child.end;
                self.row(branch, child);
            }
            if previous > start {
                previous = self.child(branch, previous - 1).start;
            }
        }
        let link = |to: usize| self.link("from", id, Some(&format!("-{}", to - start)));
        let links = [(first > start).then(|| link(previous)), (next < end).then(|| link(next))];
        let pager = pager(branch.depth, &(first - start..next - start), end - start, &links);
        self.html += &pager.0;
        self.path.pop();
    }

    /// Renders a child. A branch with a single sensor is shown as that sensor.
    fn row(&mut self, parent: &Branch, sensors: Range<usize>) {
        let (view, depth) = (self.view, parent.depth);
        let (first, last) = (view.sensor(sensors.start), view.sensor(sensors.end - 1));
        let is_station = depth == 0 && !first.station().is_empty();
        if sensors.len() == 1 && !is_station {
            let label = &first.name()[parent.shared..];
            self.html += &sensor_row(view, sensors.start, depth, Some(label)).0;
            return;
        }
        // Levels with a single child are joined to one branch.
        let shared = if is_station { 0 } else { shared_levels(first.name(), last.name()) };
        let label = if is_station { first.station() } else { &first.name()[parent.shared..shared] };
        let mut hasher = DefaultHasher::new();
        (first.station(), &first.name()[..shared]).hash(&mut hasher);
        let id = format!("{:08x}", hasher.finish() as u32);
        let is_open_by_default = view.count() <= ROWS_MAX || sensors == parent.sensors;
        let choice = if is_open_by_default { "closed" } else { "open" };
        let is_chosen = self.choice(choice, &id).is_some();
        let is_open = is_open_by_default != is_chosen;
        let link = self.link(choice, &id, (!is_chosen).then_some(""));
        let silent = view.silent_before(sensors.end) - view.silent_before(sensors.start);
        let noun = if self.is_auxiliary { "topic" } else { "sensor" };
        let row = html! {
            tr.branch.{ "d" (depth) } id={ "b" (id) } {
                td.name colspan="4" {
                    a href=(link) aria-expanded=(is_open) { (shown_name(label)) }
                    " " span.soft { (counted(sensors.len(), noun)) }
                    @if silent > 0 { " " span.silent { (format_count(silent as u64)) " silent" } }
                }
            }
        };
        self.html += &row.0;
        if is_open {
            self.children(&Branch { sensors, shared, depth: depth + 1 }, &id);
        }
    }

    /// The sensors of the branch's child that contains the sensor `at`.
    fn child(&self, branch: &Branch, at: usize) -> Range<usize> {
        // A sensor such as `lamp` is not in the branch `lamp/`, so that its value is always shown.
        let level = |at: usize| {
            let sensor = self.view.sensor(at);
            if branch.depth == 0 && !sensor.station().is_empty() {
                return Some((true, sensor.station()));
            }
            Some((false, sensor.name()[branch.shared..].split_once('/')?.0))
        };
        let own = level(at);
        if own.is_none() || branch.depth == DEPTH_MAX {
            return at..at + 1;
        }
        let start = first_where(branch.sensors.start..at, &|at| level(at) == own);
        start..first_where(at..branch.sensors.end, &|at| level(at) != own)
    }

    fn choice(&self, name: &str, id: &str) -> Option<&str> {
        self.choices.iter().find(|it| (it.0, it.1) == (name, id)).map(|it| it.2)
    }

    /// This page with one choice set or removed, scrolled to its branch.
    fn link(&self, name: &str, id: &str, rest: Option<&str>) -> String {
        let mut kept: Vec<_> = self.choices.clone();
        kept.retain(|it| (it.0, it.1) != (name, id));
        if kept.len() + 1 >= CHOICES_MAX {
            kept.retain(|it| self.path.iter().any(|around| around == it.1));
        }
        let mut query = Query::default();
        if self.is_auxiliary {
            query.push("auxiliary", "1");
        }
        for (name, id, rest) in kept.into_iter().chain(rest.map(|rest| (name, id, rest))) {
            query.push(name, &[id, rest].concat());
        }
        format!("readings?{}#b{id}", query.encoded())
    }
}

/// The bytes of the complete levels that two names start with.
fn shared_levels(a: &str, b: &str) -> usize {
    let same = a.bytes().zip(b.bytes()).take_while(|(a, b)| a == b).count();
    a.as_bytes()[..same].iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1)
}

/// The first index for which a condition holds that also holds for all later ones.
fn first_where(Range { mut start, mut end }: Range<usize>, holds: &dyn Fn(usize) -> bool) -> usize {
    while start < end {
        let middle = start + (end - start) / 2;
        if holds(middle) { end = middle } else { start = middle + 1 }
    }
    start
}
