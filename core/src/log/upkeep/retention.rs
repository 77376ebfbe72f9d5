//! Expires records: by `retention.ms`, by `retention.bytes`, and when the disk budget runs out.
//!
//! By time: from the arrival of a record (`arrivals`), by a clock that never runs ahead (`clock`).
//! Neither a wrong wall clock nor record timestamps can make records expire early.
//!
//! By bytes: records in sealed slots expire a slot at a time. Records in an open slot expire by
//! extents, but only when the limit is exceeded by an eighth, to avoid writing a new log start
//! offset for every record. If a partition has moved to another lane, its old slot counts as
//! sealed.
//!
//! Expiry causes no commits: see [`Store::expire`].

use crate::log::store::Store;
use crate::log::store::index::partition::Partition;
use crate::log::store::index::runs::Run;
use crate::log::store::index::space::SlotState;
use crate::types::{Offset, PartitionNumber, Time};
use alloc::vec::Vec;

#[derive(Debug, Default)]
pub struct Expiry {
    /// The owner has looked once.
    pub begun: bool,
    wanted: bool,
    /// The next `seg_seq` when retention was applied for a slot.
    applied_at: u64,
    pub expired_early_records: u64,
}

impl Expiry {
    /// Asks for a look at what policies let go, without waiting for the owner's next one; but not
    /// before its first, when all policies are known.
    pub fn look_again(&mut self) {
        self.wanted = self.begun;
    }

    pub fn is_wanted(&mut self) -> bool {
        core::mem::take(&mut self.wanted)
    }

    /// Each time that a slot was opened while less than half of them are free, retention is
    /// applied: a small disk budget is filled within seconds, and what expires is free only some
    /// commits later.
    pub fn apply_for_slot(&mut self, now: Time, store: &mut Store) {
        let opened = store.space().next_seg_seq;
        if store.space().free() <= store.space().count() / 2 && self.applied_at != opened {
            self.applied_at = opened;
            self.apply(now, store);
        }
    }

    pub fn apply(&self, now: Time, store: &mut Store) {
        store.note_arrivals(now);
        let numbers: Vec<PartitionNumber> = store.partitions().keys().copied().collect();
        for number in numbers {
            if let Some(log_start) = retention_point(store, number) {
                store.expire(now, number, log_start);
            }
        }
    }

    /// Expires the records in the oldest slot of partitions that allow it. Returns whether there
    /// were any.
    pub fn expire_oldest(&mut self, now: Time, store: &mut Store) -> bool {
        // Copies in a slot that is still open expire with the slot behind them.
        let is_sealed = |run: Run| store.space().slot(run.slot).state == SlotState::Sealed;
        let yielding = store.partitions().iter().filter_map(|(&number, partition)| {
            let yields = partition.policy.retention.yields_to_pressure;
            let first = partition.runs.iter().position(is_sealed).filter(|_| yields)?;
            let seg_seq = store.space().slot(partition.runs.at(first).slot).seg_seq;
            let end = partition.run_end(first);
            (end <= partition.final_end()).then_some((seg_seq, number, end))
        });
        let mut yielding: Vec<(u64, PartitionNumber, Offset)> = yielding.collect();
        let Some(oldest) = yielding.iter().map(|&(seg_seq, ..)| seg_seq).min() else {
            return false;
        };
        yielding.retain(|&(seg_seq, ..)| seg_seq == oldest);
        for (_, number, log_start) in yielding {
            let before = store.partitions()[&number].log_start;
            self.expired_early_records += (log_start.0 - before.0) as u64;
            store.expire(now, number, log_start);
        }
        true
    }
}

/// The first offset that retention keeps, if that is beyond the log start.
fn retention_point(store: &Store, number: PartitionNumber) -> Option<Offset> {
    let partition = &store.partitions()[&number];
    let retention = partition.policy.retention;
    let by_time = match retention.ms {
        ms if ms >= 0 => partition.arrivals.before(store.clock().open_ms.saturating_sub(ms)),
        _ => Offset::ZERO,
    };
    let by_bytes = u64::try_from(retention.bytes).ok();
    let by_bytes = by_bytes.map(|max| kept_by_bytes(store, number, partition, max));
    let log_start = by_time.max(by_bytes.unwrap_or(by_time)).min(partition.stable_end());
    (log_start > partition.log_start).then_some(log_start)
}

/// The first offset to keep, so that `max` bytes are left.
fn kept_by_bytes(
    store: &Store,
    number: PartitionNumber,
    partition: &Partition,
    max: u64,
) -> Offset {
    let mut bytes = partition.bytes;
    let mut log_start = partition.log_start;
    for (index, run) in partition.runs.iter().enumerate() {
        if bytes - u64::from(run.bytes) < max {
            return log_start.max(kept_in_open(store, number, partition, index, bytes, max));
        }
        bytes -= u64::from(run.bytes);
        log_start = log_start.max(partition.run_end(index));
    }
    log_start
}

/// The first offset that is kept of the last run, if its slot is still open. What was moved to
/// such a slot goes as in a sealed one.
fn kept_in_open(
    store: &Store,
    number: PartitionNumber,
    partition: &Partition,
    index: usize,
    mut bytes: u64,
    max: u64,
) -> Offset {
    let run = partition.runs.at(index);
    let is_open = store.space().slot(run.slot).state == SlotState::Open;
    let part = is_open.then(|| store.index_of(run.slot)?.parts.get(&number)).flatten();
    let last = index + 1 == partition.runs.len();
    let Some(part) = part.filter(|_| last) else { return partition.log_start };
    // By offset: copies of recovery may be behind newer records.
    let appended = || {
        let mut next = run.base_offset;
        core::iter::from_fn(move || {
            if next >= partition.log_end {
                return None;
            }
            let (found, end) = part.extent_at(next, u32::MAX)?;
            next = end;
            Some((part.extents.at(found), end))
        })
    };
    let dead = appended().take_while(|&(_, end)| end <= partition.log_start);
    let dead: u64 = dead.map(|(extent, _)| u64::from(extent.bytes)).sum();
    if bytes.saturating_sub(dead) <= max + max / 8 {
        return partition.log_start;
    }
    let mut kept = partition.log_start;
    for (extent, end) in appended() {
        let left = bytes.saturating_sub(u64::from(extent.bytes));
        if end > partition.log_start {
            if left < max {
                break;
            }
            kept = end;
        }
        bytes = left;
    }
    kept
}
