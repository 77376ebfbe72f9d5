//! How many gateways a site can lose at this moment, and what limits that.

use super::marks::Strain;
use super::{Image, PartitionState, Topic};
use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use weir_protocol::types::NodeId;

/// The number of topics that a status names.
const NAMED_MAX: usize = 5;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Redundancy {
    /// Any so many gateways may fail, and every partition still accepts records.
    pub may_fail: usize,
    /// The same, counting only the voters.
    pub voters_may_fail: usize,
    /// The number of topics that cannot lose a gateway, and the first of their names.
    pub weak_topics_count: usize,
    pub weak_topics: Vec<String>,
    /// Whether an operator has given all of these topics too few replicas.
    pub is_weak_by_choice: bool,
    /// Partitions that have several replicas, and acknowledge records with one of them.
    pub single_copies: usize,
    /// Partitions that are being copied to other gateways.
    pub moving: usize,
    /// The gateways that are being removed, whose cards are slow, and whose logs are nearly full.
    pub leaving: Vec<i32>,
    pub slow: Vec<i32>,
    pub full: Vec<i32>,
    /// The gateways that have evicted records which others still have, the number of topics that
    /// this concerns, and the first of their names.
    pub short: Vec<i32>,
    pub short_topics_count: usize,
    pub short_topics: Vec<String>,
}

impl Image {
    /// `voters` are the quorum's, each with the store that it votes with.
    pub fn redundancy(&self, voters: &[(NodeId, [u8; 16])]) -> Redundancy {
        let is_there = |(node, store): &&(NodeId, [u8; 16])| {
            self.broker(*node).is_some_and(|it| !it.fenced && it.directory == *store)
        };
        let voters_may_fail =
            voters.iter().filter(is_there).count().saturating_sub(voters.len() / 2 + 1);
        let gateways = |holds: fn(&super::Broker) -> bool| {
            self.brokers().filter(|it| holds(it)).map(|it| it.node.0).collect()
        };
        let mut found = Redundancy {
            may_fail: voters_may_fail,
            voters_may_fail,
            is_weak_by_choice: true,
            leaving: gateways(|it| it.is_leaving()),
            slow: gateways(|it| it.strain() == Strain::Slow),
            full: gateways(|it| matches!(it.strain(), Strain::Full(_))),
            ..Redundancy::default()
        };
        for topic in self.topics_by_name() {
            self.add_topic(topic, &mut found);
            self.add_short_history(topic, &mut found);
        }
        found
    }

    fn add_short_history(&self, topic: &Topic, found: &mut Redundancy) {
        let mut is_short = false;
        for &number in &topic.partitions {
            let replicas = self.state(number).into_iter().flat_map(|state| &state.replicas);
            for node in replicas.filter(|node| self.shortness(number, **node) > 0) {
                is_short = true;
                if let Err(at) = found.short.binary_search(&node.0) {
                    found.short.insert(at, node.0);
                }
            }
        }
        found.short_topics_count += usize::from(is_short);
        if is_short && found.short_topics.len() < NAMED_MAX {
            found.short_topics.push(topic.name.clone());
        }
    }

    fn add_topic(&self, topic: &Topic, found: &mut Redundancy) {
        let mut is_weak = false;
        for state in topic.partitions.iter().filter_map(|number| self.state(*number)) {
            let required = state.in_sync_required(topic.policy.min_insync_replicas);
            let in_sync = state.isr.iter().filter(|node| self.is_alive(**node)).count();
            let may_fail = in_sync.saturating_sub(required);
            found.may_fail = found.may_fail.min(may_fail);
            found.moving += usize::from(state.is_reassigned());
            found.single_copies += usize::from(in_sync == 1 && required == 1 && settled(state) > 1);
            is_weak |= may_fail == 0;
            found.is_weak_by_choice &= may_fail > 0 || topic.is_placed && in_sync == settled(state);
        }
        found.weak_topics_count += usize::from(is_weak);
        if is_weak && found.weak_topics.len() < NAMED_MAX {
            found.weak_topics.push(topic.name.clone());
        }
    }
}

/// The number of replicas without those that are being added.
fn settled(state: &PartitionState) -> usize {
    state.replicas.len() - state.adding.len()
}
