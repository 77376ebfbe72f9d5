//! Relieves a gateway whose card is nearly full or slow.
//!
//! | card | harm | relief |
//! |---|---|---|
//! | nearly full | as a leader, it evicts records before they are sent | others lead |
//! | slow | every acknowledgement waits for it | others lead, and it leaves the in-sync sets |
//!
//! A slow gateway keeps copying, and rejoins an in-sync set at once when that set needs it.

use super::super::marks::Strain;
use super::super::{Image, PartitionState, Record};
use super::Controller;
use super::draft::Draft;
use super::election::Cause;
use alloc::vec::Vec;
use core::cmp::Reverse;
use serde::{Deserialize, Serialize};
use weir_protocol::types::{NodeId, PartitionNumber};

/// A card is slow if a flush takes this long, and this many times as long as on any other card of
/// the site. It stays so until it is twice as fast. A good SD card takes 5 to 20 ms.
const SLOW_MS: u32 = 100;
const SLOW_RATIO: u32 = 5;

/// The condition of a gateway's card, which it sends with its heartbeats.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CardReport {
    /// The usual time of its recent flushes, once it has had enough of them.
    pub flush_ms: Option<u32>,
    /// The size of its log in bytes, if that is nearly full of records that must not be deleted.
    pub full_at: Option<u64>,
}

impl Image {
    /// Whether a partition has enough replicas in sync to do without a gateway that is slow.
    pub fn spares_slow(&self, number: PartitionNumber, node: NodeId) -> bool {
        let is_slow = |node| self.broker(node).is_some_and(|it| it.strain() == Strain::Slow);
        let has_enough = |(state, min_insync): (&PartitionState, usize)| {
            let others = state.isr.iter().filter(|it| !is_slow(**it)).count();
            others >= state.in_sync_required(min_insync).max(2) && !state.adding.contains(&node)
        };
        let min_insync = || self.topic_of(number).map(|topic| topic.policy.min_insync_replicas);
        // It leads if it has the longest history.
        let is_matched = |state: &&PartitionState| {
            let mut others = state.isr.iter().filter(|it| !is_slow(**it));
            others.any(|it| self.shortness(number, *it) <= self.shortness(number, node))
        };
        is_slow(node)
            && self.state(number).filter(is_matched).zip(min_insync()).is_some_and(has_enough)
    }
}

impl Controller {
    pub fn note_card(&mut self, node: NodeId, report: CardReport) {
        self.cards.insert(node, report);
    }

    /// Marks the gateways whose strain has changed, or else moves work off the marked ones.
    pub(super) fn relieve(&self, image: &Image) -> Vec<Record> {
        let mut draft = Draft::new(image);
        for broker in image.brokers().filter(|broker| broker.serves()) {
            let (node, before) = (broker.node, broker.strain());
            let strain = self.strain_of(image, node, before).unwrap_or(before);
            if strain != before {
                log_change(node, strain);
                return Vec::from([strain.record(node)]);
            }
            for number in image.replicas_on(node).filter(|_| strain != Strain::None) {
                let is_spared = image.spares_slow(number, node);
                draft.change(number, Cause::default(), |state| {
                    state.isr.retain(|it| *it != node || !is_spared);
                });
            }
        }
        draft.into_records()
    }

    /// `None` until the reports that decide it have arrived.
    fn strain_of(&self, image: &Image, node: NodeId, before: Strain) -> Option<Strain> {
        let own = self.cards.get(&node)?;
        if let Some(bytes) = own.full_at {
            return Some(Strain::Full(Reverse(bytes)));
        }
        let mut slowest_ms = None;
        for other in image.brokers().filter(|it| it.serves() && it.node != node) {
            let report = self.cards.get(&other.node).filter(|_| other.strain() != Strain::Slow);
            match report.and_then(|report| report.flush_ms) {
                None if before == Strain::Slow && !self.cards.contains_key(&other.node) => {
                    return None;
                }
                flush_ms => slowest_ms = slowest_ms.max(flush_ms),
            }
        }
        let is_slow = own.flush_ms.zip(slowest_ms).is_some_and(|(own_ms, slowest_ms)| {
            let own_ms = if before == Strain::Slow { own_ms.saturating_mul(2) } else { own_ms };
            own_ms >= SLOW_MS.max(slowest_ms.saturating_mul(SLOW_RATIO))
        });
        Some(if is_slow { Strain::Slow } else { Strain::None })
    }
}

fn log_change(NodeId(node): NodeId, strain: Strain) {
    match strain {
        Strain::None => log::info!("gateway {node} can take its share of the work again"),
        Strain::Slow => log::warn!(
            "the card of gateway {node} is slow: the others lead its partitions and do not wait \
             for it"
        ),
        Strain::Full(_) => log::warn!(
            "the log of gateway {node} is nearly full: gateways with more room lead its partitions"
        ),
    }
}
