//! Store and forward: passes the mirrors' positions to the log, which holds unsent records.
//!
//! Every gateway gets the positions from its own bridge and applies them to its own replicas, so
//! holds need no replication and do not depend on leadership. A partition that the last report does
//! not cover is held in full until the next one: it may be new, or the gateway has just started.

use super::Node;
use crate::log::{Hold, Log, Outlook, Rank};
use crate::metadata::Topic;
use crate::types::{Offset, TopicId, is_reserved};
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

/// A report of the records that the mirrors have not delivered yet. The default holds nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Holds {
    pub routes: Vec<RouteHolds>,
    /// The topics that the report covers, mirrored or not, and their partition counts.
    pub topics: BTreeMap<TopicId, usize>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RouteHolds {
    pub name: String,
    pub priority: i32,
    /// Whether retention waits for the route. If not, its positions only serve its outlook.
    pub retention_waits: bool,
    /// The first unsent offset of each partition of the route's topics.
    pub unsent: BTreeMap<TopicId, Vec<Offset>>,
}

impl Holds {
    /// Sets the holds on a topic's partitions.
    pub(super) fn apply(&self, topic: &Topic, log: &mut Log) {
        let waiting = || self.routes.iter().filter(|route| route.retention_waits);
        let may_be_held = !is_reserved(&topic.name) && waiting().next().is_some();
        let covered = self.topics.get(&topic.id).copied().unwrap_or(0);
        for (index, &number) in topic.partitions.iter().enumerate() {
            let hold = |route: &RouteHolds| {
                let from = *route.unsent.get(&topic.id)?.get(index)?;
                Some(Hold { from, rank: route.rank() })
            };
            let holds = match may_be_held && index >= covered {
                true => alloc::vec![Hold { from: Offset::ZERO, rank: Rank::Unknown }],
                false => waiting().filter_map(hold).collect(),
            };
            log.set_holds(number, holds);
        }
    }
}

impl RouteHolds {
    fn rank(&self) -> Rank {
        if self.retention_waits { Rank::Unsent(self.priority) } else { Rank::Unheld }
    }
}

impl Node {
    /// Returns the outlook of each route in the last report, by name, for this gateway's replicas.
    /// Scans the entire index once per route.
    pub fn outlooks(&self) -> BTreeMap<String, Outlook> {
        let outlook = |route: &RouteHolds| {
            let topics = route.unsent.iter().filter_map(|(id, offsets)| {
                let numbers = self.image.topic_by_id(*id)?.partitions.iter().copied();
                Some(numbers.zip(offsets.iter().copied()))
            });
            (route.name.clone(), self.log.outlook(&topics.flatten().collect(), route.rank()))
        };
        self.holds.routes.iter().map(outlook).collect()
    }

    pub(super) fn set_holds(&mut self, holds: Holds) {
        if holds != self.holds {
            self.image.topics().for_each(|topic| holds.apply(topic, &mut self.log));
            self.holds = holds;
        }
    }
}
