//! The checker for HistoryKept, on a site that is at rest.

use super::meter::{BATCH_RECORDS, Meter, packed_batch_bytes};
use super::run::Cluster;
use crate::checks::{Verdict, Violation};
use std::collections::BTreeMap;
use std::ops::Range;

/// Slots that hold no history: the reserves, the open slots and the checkpoints.
const OVERHEAD_SLOTS: u32 = 20;

/// A log may evict once packs fill this many percent of its other slots. Packs as small as these
/// leave much of their blocks empty.
const FULL_PERCENT: u64 = 35;

/// A history counts as shorter than another if it lacks one record in so many.
const SHORTER_ONE_IN: i64 = 8;

/// A replica loses records only to its own lack of space, after it has packed them. A new one gets
/// what the site has. The longest history leads and is readable, and the status names the others.
#[derive(Default)]
pub struct HistoryKept {
    /// The first offset of each gateway's replica at the last check.
    starts: BTreeMap<usize, i64>,
    /// The offsets that were written while a gateway was away, and may be gone when it returns.
    pub missed: Vec<Range<i64>>,
}

fn fails(what: String) -> Verdict {
    Err(Violation { checker: "HistoryKept", what })
}

impl Cluster {
    /// The offsets that each running gateway has of a meter.
    pub fn held_of(&self, meter: &Meter) -> BTreeMap<usize, Range<i64>> {
        let held = |index: usize| {
            let topics = self.gateways[index].node.as_ref()?.status().topics;
            let replica = topics.iter().find(|it| it.name == meter.target.0)?.partitions[0];
            (!replica.remote).then_some((index, replica.log_start..replica.log_end))
        };
        (0..self.gateways.len()).filter_map(held).collect()
    }

    /// The batches that a log of so many slots must hold before it evicts any.
    pub fn batches_in(&self, slots: u32) -> u64 {
        let bytes = u64::from(slots - OVERHEAD_SLOTS) * u64::from(self.plan.store.slot_bytes);
        bytes * FULL_PERCENT / 100 / packed_batch_bytes()
    }
}

impl HistoryKept {
    /// Forgets a card that has left the site, and with it the records that only it had.
    pub fn forget(&mut self, index: usize) {
        self.starts.remove(&index);
    }

    pub fn check(&mut self, cluster: &mut Cluster, meter: &Meter, slow: &Meter) -> Verdict {
        let held = cluster.held_of(meter);
        let end = held.values().map(|it| it.end).max().unwrap_or(0);
        let nearly = |start: i64| start + (end - start) / SHORTER_ONE_IN;
        let for_new = self.starts.values().min().map_or(0, |start| nearly(*start));
        for (index, has) in &held {
            let due = self.starts.insert(*index, has.start).unwrap_or(for_new);
            let fit = cluster.batches_in(cluster.gateways[*index].slots) as i64 * BATCH_RECORDS;
            if has.start > due && has.end - has.start < fit {
                let id = index + 1;
                return fails(format!(
                    "gateway {id} has {has:?}, not from {due}; {fit} records fit"
                ));
            }
        }
        let oldest = held.values().map(|it| it.start).min().unwrap_or(0);
        let Some(leader) = cluster.leader_of(Some(&meter.target)) else {
            return fails("nobody leads".into());
        };
        let start = held[&leader].start;
        if start > nearly(oldest) {
            return fails(format!(
                "gateway {} leads, although the replicas have {held:?}",
                leader + 1
            ));
        }
        let status = cluster.gateways[leader].node.as_ref().map(|node| node.status());
        let named = status.and_then(|it| it.redundancy).unwrap_or_default().short;
        let mut short = held.iter().filter(|(_, has)| has.start > nearly(oldest));
        if let Some((index, _)) = short.find(|(index, _)| !named.contains(&(**index as i32 + 1))) {
            return fails(format!("the status does not name gateway {}: {held:?}", index + 1));
        }
        let mut missing = meter.missing(cluster, start)?;
        missing.retain(|offset| !self.missed.iter().any(|missed| missed.contains(offset)));
        if let Some(offset) = missing.first() {
            return fails(format!("{} batches from {offset} on are unreadable", missing.len()));
        }
        let of_slow = cluster.held_of(slow);
        if of_slow.values().any(|it| it.start > 0) || !slow.missing(cluster, 0)?.is_empty() {
            return fails(format!("the slow meter has lost records: {of_slow:?}"));
        }
        Ok(())
    }
}
