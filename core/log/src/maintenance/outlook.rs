//! Estimates how much more a mirror's backlog can grow before some of it is deleted.
//!
//! The estimate counts the records that are deleted no earlier than the backlog, slot by slot.
//! Everything else counts as free space, because it can be expired or cleaned away first. One
//! estimate visits every run and reads nothing from disk.

use crate::maintenance::age::OldestRun;
use crate::policy::Rank;
use crate::store::Store;
use crate::store::index::partition::Partition;
use crate::store::index::space::SlotState;
use alloc::collections::BTreeMap;
use weir_protocol::holds::Outlook;
use weir_protocol::types::{Offset, PartitionNumber};

/// Slots that are in use but mostly empty when early expiry starts, since each lane has one open.
const OPEN_SLOTS: u32 = 2;

/// The cleaner skips a slot whose live fraction exceeds this many sixteenths if none of its records
/// has died.
const FULL: u64 = 9;

/// Computes the outlook from each partition's first unsent offset and the rank of the mirror's
/// holds.
pub fn outlook(store: &Store, unsent: &BTreeMap<PartitionNumber, Offset>, rank: Rank) -> Outlook {
    let mut outlook = Outlook::default();
    let mut written_by = u64::MAX;
    for (number, &from) in unsent {
        let Some(partition) = store.partitions().get(number) else { continue };
        let from = from.max(partition.log_start);
        if from >= partition.stable_end() || !partition.policy.retention.yields_to_pressure {
            continue;
        }
        let arrived = partition.arrivals.by(from.plus(1)).unwrap_or(i64::MAX);
        let waiting_ms = store.clock().open_ms.saturating_sub(arrived).max(0) as u64;
        outlook.is_at_risk = true;
        outlook.waiting_ms = outlook.waiting_ms.max(waiting_ms);
        if partition.rank_at(from) == Rank::Unheld {
            let expiry = expires_in_ms(partition, from, waiting_ms);
            outlook.expires_in_ms = outlook.expires_in_ms.into_iter().chain(expiry).min();
            let oldest = OldestRun::find(store, partition, from);
            written_by = written_by.min(oldest.map_or(u64::MAX, |run| run.last_seq));
        }
    }
    let mut kept = alloc::vec![0; store.space().count() as usize];
    for (number, partition) in store.partitions() {
        let held = partition.holds.iter().filter(|hold| hold.rank >= rank).map(|hold| hold.from);
        let from = match partition.policy.retention.yields_to_pressure {
            true => held.chain(unsent.get(number).copied()).min().unwrap_or(partition.log_end),
            false => partition.log_start,
        };
        for (index, run) in partition.runs.iter().enumerate() {
            // Records without a hold are deleted by age alone.
            let is_newer = store.space().slot(run.slot).last_seq >= written_by;
            let from = if is_newer { partition.log_start } else { from.max(partition.log_start) };
            kept[run.slot as usize] += u64::from(run.live_bytes(partition.run_end(index), from));
        }
    }
    (outlook.kept_bytes, outlook.room_bytes) = measure(store, &kept);
    outlook
}

/// Given the kept batch bytes in each slot, returns their size with frame headers, and how many
/// more such bytes would fit.
fn measure(store: &Store, kept: &[u64]) -> (u64, u64) {
    let (space, slot_bytes) = (store.space(), u64::from(store.geometry().slot_bytes));
    let (mut framed, mut occupied) = (0, 0);
    for (number, slot) in space.iter() {
        let bytes = space.framed(number, kept[number as usize]);
        let is_full = slot.state != SlotState::Open && bytes * 16 > slot_bytes * FULL;
        framed += bytes;
        occupied += if is_full { slot_bytes.max(bytes) } else { bytes };
    }
    let usable = u64::from(space.count().saturating_sub(space.pressure() + OPEN_SLOTS));
    let room = (usable * slot_bytes).saturating_sub(occupied);
    // New records will waste as much of their slots as the present ones do.
    let room = u128::from(room) * u128::from(framed.max(1)) / u128::from(occupied.max(1));
    (framed, room as u64)
}

/// The time until `retention.ms` or `retention.bytes` reaches the record at `from`.
fn expires_in_ms(partition: &Partition, from: Offset, waiting_ms: u64) -> Option<u64> {
    let retention = partition.policy.retention;
    let by_time =
        u64::try_from(partition.policy.expiry_ms()).ok().map(|ms| ms.saturating_sub(waiting_ms));
    let by_bytes = u64::try_from(retention.bytes).ok().filter(|_| waiting_ms > 0).map(|max| {
        let runs = partition.runs.iter().enumerate();
        let bytes = runs.map(|(index, run)| run.live_bytes(partition.run_end(index), from));
        let bytes: u64 = bytes.map(u64::from).sum();
        waiting_ms.saturating_mul(max.saturating_sub(bytes)) / bytes.max(1)
    });
    by_time.into_iter().chain(by_bytes).min()
}
