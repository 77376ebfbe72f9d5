//! The flow diagram of the overview: inputs, rules, topics, queries and outputs, with their rates.
//!
//! Each column is a list of fixed-height boxes, and an SVG between two columns draws their
//! connections. Each box also names its inputs in text. Screen readers read that instead of the
//! lines, and phones show it when they stack the columns.

mod graph;
mod layout;
#[cfg(test)]
mod tests;

use super::problems::badge;
use crate::status::health::{Problem, Severity};
use crate::status::rates::Rates;
use crate::status::{Status, excerpt};
use layout::Column;
use maud::{Markup, html};
use weir_admin::text::abridged;
use weir_client::escaped;
use weir_mqtt::settings;

const STAGES: [Stage; 5] =
    [Stage::Inputs, Stage::Rules, Stage::Topics, Stage::Queries, Stage::Outputs];
const GROUP: &str = "Consumer group";
const NAME_CHARACTERS_MAX: usize = 60;
const INPUT_CHARACTERS_MAX: usize = 24;
/// A longer name is not put in a link. It is enough for any topic.
const LINK_BYTES_MAX: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Default)]
enum Stage {
    #[default]
    Inputs,
    Rules,
    Topics,
    Queries,
    Outputs,
}

#[derive(Clone, Default)]
struct Node {
    stage: Stage,
    caption: &'static str,
    name: String,
    page: String,
    figures: String,
    /// Records per second, if that is known.
    rate: Option<f64>,
    /// The severity and label of its most urgent problem.
    trouble: Option<(Severity, String)>,
    /// The nodes that it receives records from.
    from: Vec<usize>,
    /// The topic of a query's results.
    output: Option<String>,
    /// In a long column, the nodes with the highest weights are shown.
    weight: u32,
    is_remainder: bool,
}

impl Node {
    fn new(stage: Stage, caption: &'static str, name: &str, page: String) -> Node {
        let name = excerpt(name, NAME_CHARACTERS_MAX);
        Node { stage, caption, name, page, ..Node::default() }
    }

    fn is_active(&self) -> bool {
        self.rate.is_some_and(|rate| rate > 0.0)
    }
}

pub fn diagram(
    status: &Status,
    mqtt: &settings::Mqtt,
    rates: &Rates,
    problems: &[Problem],
) -> Markup {
    let nodes = layout::fold(graph::Graph::nodes(status, mqtt, rates, problems));
    let columns = layout::columns(&nodes);
    let height = columns.iter().map(|column| column.height).max().unwrap_or(0);
    html! {
        @if columns.is_empty() { p { "This gateway has no topics." } }
        div.flow {
            @for (at, column) in columns.iter().enumerate() {
                @if at > 0 { (wires(&nodes, &columns[at - 1], column, height)) }
                div.stage {
                    h3 { (title(column.stage)) }
                    ul {
                        @for slot in &column.slots {
                            @let node = &nodes[slot.node];
                            @if slot.is_lane {
                                li.lane.active[node.is_active()] aria-hidden="true" {}
                            } @else {
                                (part(node, &nodes))
                            }
                        }
                    }
                }
            }
        }
    }
}

/// The address of an item's page, or of its list if the name is too long.
fn link(page: &str, name: &str) -> String {
    let name = escaped(name);
    if name.len() > LINK_BYTES_MAX { page.into() } else { format!("{page}?name={name}") }
}

fn title(stage: Stage) -> &'static str {
    match stage {
        Stage::Inputs => "Inputs",
        Stage::Rules => "Rules",
        Stage::Topics => "Topics",
        Stage::Queries => "Queries",
        Stage::Outputs => "Outputs",
    }
}

fn part(node: &Node, nodes: &[Node]) -> Markup {
    let is_critical = matches!(node.trouble, Some((Severity::Critical, _)));
    let input = |from: &usize| excerpt(&nodes[*from].name, INPUT_CHARACTERS_MAX);
    let inputs: Vec<String> = node.from.iter().map(input).collect();
    let (is_fed, has_trouble) = (!inputs.is_empty(), node.trouble.is_some());
    let tooltip = (node.name.len() > 16).then_some(&node.name);
    html! {
        li.node.fed[is_fed].more[node.is_remainder].trouble[has_trouble].bad[is_critical] {
            @if !node.is_remainder {
                small {
                    (node.caption)
                    @if let Some(topic) = &node.output {
                        " and its " a href=(link("topic", topic)) { "result topic" }
                    }
                }
            }
            " " a href=(node.page) title=[tooltip] { (node.name) }
            @if let Some((_, label)) = &node.trouble {
                " " (badge(label, is_critical))
            }
            " " span { (node.figures) }
            @if is_fed { " " small.from { "from " (abridged(&inputs)) } }
        }
    }
}

/// The connections that end in a column.
fn wires(nodes: &[Node], before: &Column, column: &Column, height: i32) -> Markup {
    let mut paths = ["idle", "active", "trouble"].map(|class| (class, String::new()));
    for slot in &column.slots {
        let (node, to) = (&nodes[slot.node], slot.y);
        let inputs = if slot.is_lane { std::slice::from_ref(&slot.node) } else { &node.from[..] };
        for input in inputs {
            let source = &nodes[*input];
            let is_blocked = node.stage > Stage::Topics && node.trouble.is_some()
                || source.stage == Stage::Inputs && source.trouble.is_some();
            let is_active = node.is_active() && source.is_active();
            let path =
                &mut paths[if is_blocked && !slot.is_lane { 2 } else { usize::from(is_active) }].1;
            match (before.y(*input), column.y(*input)) {
                (Some(from), _) => *path += &format!("M0 {from}C50 {from} 50 {to} 100 {to}"),
                // A query that reads the results of another.
                (None, Some(from)) => {
                    let from = from + 18 * (to - from).signum();
                    *path += &format!("M100 {from}C45 {from} 45 {to} 100 {to}");
                }
                (None, None) => {}
            }
        }
    }
    html! {
        div.wires aria-hidden="true" {
            svg viewBox=(format!("0 {} 100 {height}", -height / 2)) preserveAspectRatio="none" {
                @for (class, path) in &paths {
                    @if !path.is_empty() { path class=(class) d=(path) {} }
                }
            }
        }
    }
}
