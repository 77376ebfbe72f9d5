//! Arranges the nodes in columns: limits their number, reserves lanes for connections that skip a
//! column, and orders each column so that few connections cross.
//!
//! This is the layered method of Sugiyama et al., with a single pass from left to right.

use super::graph::each;
use super::{GROUP, Node, STAGES, Stage};
use weir_admin::text::units::format_count;

/// The most nodes in a column, including the one that stands for all the others.
const NODES_MAX: usize = 7;
/// The heights of a node and a lane with their margins, in 1/16 rem. They must match `flow.css`.
const NODE_HEIGHT: i32 = 80;
const LANE_HEIGHT: i32 = 20;

const TROUBLE: u32 = 1 << 20;
const FEEDS_TROUBLE: u32 = 1 << 15;
const IS_READ: u32 = 1 << 10;

pub struct Column {
    pub stage: Stage,
    /// From top to bottom.
    pub slots: Vec<Slot>,
    pub height: i32,
}

/// A node, or the lane in which the connections from a node cross a later column.
pub struct Slot {
    pub node: usize,
    pub is_lane: bool,
    /// The distance of its middle from the middle of the diagram.
    pub y: i32,
}

impl Column {
    /// The position of a node, or of its lane.
    pub fn y(&self, node: usize) -> Option<i32> {
        self.slots.iter().find(|slot| slot.node == node).map(|slot| slot.y)
    }
}

/// Replaces the least important nodes of each long column with one that inherits their connections.
/// A part in trouble is the most important, followed by the topics that it reads.
pub fn fold(mut nodes: Vec<Node>) -> Vec<Node> {
    let own = |node: &Node| {
        node.weight
            + u32::from(!node.from.is_empty())
            + node.trouble.as_ref().map_or(0, |_| TROUBLE)
    };
    let mut weights: Vec<u32> = nodes.iter().map(own).collect();
    for node in nodes.iter().filter(|node| node.stage > Stage::Topics) {
        let weight = node.trouble.as_ref().map_or(IS_READ, |_| FEEDS_TROUBLE);
        node.from.iter().for_each(|from| weights[*from] |= weight);
    }
    let (mut shown, mut moved_to) = (Vec::new(), vec![0; nodes.len()]);
    for stage in STAGES {
        let members: Vec<usize> = (0..nodes.len()).filter(|at| nodes[*at].stage == stage).collect();
        let mut ranked: Vec<_> = members.iter().map(|at| (-i64::from(weights[*at]), *at)).collect();
        ranked.sort_unstable();
        ranked.truncate(if members.len() > NODES_MAX { NODES_MAX - 1 } else { NODES_MAX });
        let (kept, hidden): (Vec<usize>, Vec<usize>) =
            members.iter().partition(|at| ranked.iter().any(|(_, kept)| kept == *at));
        for at in kept {
            moved_to[at] = shown.len();
            shown.push(Node { from: std::mem::take(&mut nodes[at].from), ..nodes[at].clone() });
        }
        if !hidden.is_empty() {
            hidden.iter().for_each(|at| moved_to[*at] = shown.len());
            shown.push(remainder(stage, &hidden.iter().map(|at| &nodes[*at]).collect::<Vec<_>>()));
        }
    }
    let count = shown.len();
    for (at, node) in shown.iter_mut().enumerate() {
        let mut is_input = vec![false; count];
        node.from.iter().for_each(|from| is_input[moved_to[*from]] = true);
        node.from = (0..count).filter(|from| is_input[*from] && *from != at).collect();
    }
    shown
}

/// The node that stands for the hidden nodes of a column.
fn remainder(stage: Stage, hidden: &[&Node]) -> Node {
    let (noun, page) = match stage {
        Stage::Inputs => ("inputs", "devices"),
        Stage::Rules => ("rules", "topics"),
        Stage::Topics => ("topics", "topics"),
        Stage::Queries => ("queries", "queries"),
        Stage::Outputs if hidden.iter().all(|node| node.caption == GROUP) => ("groups", "groups"),
        Stage::Outputs => ("outputs", "mirrors"),
    };
    let name = format!("{} more {noun}", format_count(hidden.len() as u64));
    let rate = hidden.iter().filter_map(|node| node.rate).reduce(|a, b| a + b);
    // In the other columns, a sum would count records twice.
    let figures = if stage == Stage::Topics { format!("{} in all", each(rate)) } else { "".into() };
    Node {
        figures,
        rate,
        trouble: hidden.iter().filter_map(|node| node.trouble.clone()).min(),
        from: hidden.iter().flat_map(|node| &node.from).copied().collect(),
        is_remainder: true,
        ..Node::new(stage, "", &name, page.into())
    }
}

/// The columns that have nodes, from left to right.
pub fn columns(nodes: &[Node]) -> Vec<Column> {
    let mut columns: Vec<Column> = Vec::new();
    for stage in STAGES.into_iter().filter(|stage| nodes.iter().any(|it| it.stage == *stage)) {
        let y_before = |node: usize| columns.last()?.y(node).map(i64::from);
        let crosses = |at| nodes.iter().any(|it| it.stage > stage && it.from.contains(&at));
        let mut order = Vec::new();
        for (at, node) in nodes.iter().enumerate() {
            let position = match node.stage {
                other if other < stage && crosses(at) => y_before(at).unwrap_or(0),
                other if other != stage => continue,
                // The first rule that matches applies, so rules keep their order.
                Stage::Inputs | Stage::Rules => i64::MIN,
                _ if node.is_remainder => i64::MAX,
                _ => {
                    // A query that reads another one goes next to it.
                    let reads = node.from.iter().filter(|it| nodes[**it].stage == stage);
                    let from = reads.flat_map(|it| &nodes[*it].from).chain(&node.from);
                    let inputs: Vec<i64> = from.filter_map(|it| y_before(*it)).collect();
                    let mean = inputs.iter().sum::<i64>().checked_div(inputs.len() as i64);
                    mean.unwrap_or(if node.trouble.is_some() { i64::MIN } else { i64::MAX })
                }
            };
            order.push((position, at));
        }
        order.sort_unstable();
        columns.push(stack(stage, nodes, &order));
    }
    columns
}

/// Stacks nodes and lanes around the middle of the diagram.
fn stack(stage: Stage, nodes: &[Node], order: &[(i64, usize)]) -> Column {
    let (mut slots, mut height) = (Vec::new(), 0);
    for &(_, node) in order {
        let is_lane = nodes[node].stage != stage;
        let own = if is_lane { LANE_HEIGHT } else { NODE_HEIGHT };
        slots.push(Slot { node, is_lane, y: height + own / 2 });
        height += own;
    }
    slots.iter_mut().for_each(|slot| slot.y -= height / 2);
    Column { stage, slots, height }
}
