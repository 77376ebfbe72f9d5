//! Store and forward: passes the mirrors' positions to the log, which holds unsent records.
//!
//! Every gateway gets the positions from its own bridge and applies them to its own replicas, so
//! holds need no replication and do not depend on leadership. A partition that the last report does
//! not cover is held in full until the next one: it may be new, or the gateway has just started.

use super::Node;
use crate::metadata::Topic;
use alloc::collections::BTreeMap;
use alloc::string::String;
use weir_log::{Hold, Log, Rank};
use weir_protocol::holds::Outlook;
use weir_protocol::holds::{Holds, RouteHolds};
use weir_protocol::types::{Offset, is_reserved};

/// Sets the holds on a topic's partitions.
pub(super) fn apply(report: &Holds, topic: &Topic, log: &mut Log) {
    let waiting = || report.routes.iter().filter(|route| route.retention_waits);
    let may_be_held = !is_reserved(&topic.name) && waiting().next().is_some();
    let covered = report.topics.get(&topic.id).copied().unwrap_or(0);
    for (index, &number) in topic.partitions.iter().enumerate() {
        let hold = |route: &RouteHolds| {
            let from = *route.unsent.get(&topic.id)?.get(index)?;
            Some(Hold { from, rank: rank(route) })
        };
        let holds = match may_be_held && index >= covered {
            true => alloc::vec![Hold { from: Offset::ZERO, rank: Rank::Unknown }],
            false => waiting().filter_map(hold).collect(),
        };
        log.set_holds(number, holds);
    }
}

fn rank(route: &RouteHolds) -> Rank {
    if route.retention_waits { Rank::Unsent(route.priority) } else { Rank::Unheld }
}

impl Node {
    /// Returns the outlook of each route in the last report, by name, for this gateway's replicas.
    /// Scans the entire index once per route. The controller is told if the log is nearly full.
    pub fn outlooks(&mut self) -> BTreeMap<String, Outlook> {
        let mut outlooks = BTreeMap::new();
        for route in &self.holds.routes {
            let mut unsent = BTreeMap::new();
            for (id, offsets) in &route.unsent {
                let Some(topic) = self.image.topic_by_id(*id) else { continue };
                unsent.extend(topic.partitions.iter().copied().zip(offsets.iter().copied()));
            }
            outlooks.insert(route.name.clone(), self.log.outlook(&unsent, rank(route)));
        }
        self.site.card.note_outlooks(outlooks.values());
        outlooks
    }

    pub(super) fn set_holds(&mut self, holds: Holds) {
        if holds != self.holds {
            self.image.topics().for_each(|topic| apply(&holds, topic, &mut self.log));
            if holds.routes.is_empty() {
                self.site.card.note_outlooks([].iter());
            }
            self.holds = holds;
        }
    }
}
