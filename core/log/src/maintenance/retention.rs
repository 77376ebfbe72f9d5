//! Expires records: by `retention.ms`, by `retention.bytes`, and when the disk budget runs out.
//!
//! By time: from the arrival of a record (`arrivals`), by a clock that never runs ahead (`clock`).
//! Neither a wrong wall clock nor record timestamps can make records expire early.
//!
//! By bytes: records in sealed slots expire a slot at a time. Records in an open slot expire by
//! extents, but only when the limit is exceeded by an eighth, to avoid writing a new log start
//! offset for every record. If a partition has moved to another lane, its old slot counts as
//! sealed. Sizes that are estimates do not count until they have been measured (`measure`).
//!
//! Neither limit applies to records with a [hold](crate::Hold). When the disk budget runs out,
//! records are *evicted* in the order of their [`Rank`]. Without a hold, the oldest records of the
//! largest topic go first; with one, the oldest of all (`age`). The cleaner moves what remains in a
//! slot.
//!
//! If a partition keeps its records until the log is full, those older than `retention.ms` are
//! *spare*. If they are next, they are evicted just before the first warning about space, and do
//! not count as lost. `shrinking` reports if that shortens the history.
//!
//! Expiry causes no commits: see [`Store::expire`].

use crate::maintenance::age::{
    Ages, ExpiryCandidate, candidates, is_largest_undecided, retain_largest,
};
use crate::maintenance::shrinking;
use crate::policy::Rank;
use crate::store::Store;
use crate::store::index::partition::Partition;
use crate::store::index::space::SlotState;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;
use weir_protocol::limits::SINK_PRIORITY;
use weir_protocol::types::{Nanos, Offset, PartitionNumber, Time};

/// Time that a full log waits for the mirrors to report before it deletes held records anyway. A
/// log is often full when it starts, and its oldest records may be the only unsent ones.
const REPORT_TIMEOUT: Nanos = Nanos(30_000_000_000);

/// A mirror counts as losing records for this long after held records were deleted.
const LOSS_RECENT_MS: i64 = 600_000;

#[derive(Debug, Default)]
pub struct Expiry {
    /// Whether the log's owner has applied retention at least once.
    pub has_run: bool,
    requested: bool,
    /// The next `seg_seq` at the last pass that opening a slot triggered.
    applied_at: u64,
    /// The time since which early expiry has been waiting for the mirrors to report.
    unknown_since: Option<Time>,
    /// The same for the largest topic to be known as the one to evict from.
    undecided_since: Option<Time>,
    /// The rank of the held records that were deleted last, and the retention clock at that time.
    last_loss: Option<(Rank, i64)>,
    pub expired_early_records: u64,
}

impl Expiry {
    /// Requests a retention pass ahead of the owner's next periodic one. Ignored before the owner's
    /// first pass, because not all policies are known until then.
    pub fn recheck(&mut self) {
        self.requested = self.has_run;
    }

    pub fn is_requested(&mut self) -> bool {
        core::mem::take(&mut self.requested)
    }

    /// Applies retention if a slot has been opened while at most half of the slots are free, and
    /// returns whether it did. A small disk budget can fill up within seconds, and expired records
    /// are freed only a few commits later.
    pub fn apply_for_slot(&mut self, now: Time, store: &mut Store) -> bool {
        let opened = store.space().next_seg_seq;
        let is_due = store.space().free() <= store.space().count() / 2 && self.applied_at != opened;
        if is_due {
            self.applied_at = opened;
            self.apply(now, store);
        }
        is_due
    }

    pub fn apply(&mut self, now: Time, store: &mut Store) {
        store.note_arrivals(now);
        let is_unknown = |it: &Partition| it.rank_at(it.log_start) == Rank::Unknown;
        self.unknown_since.take_if(|_| !store.partitions().values().any(is_unknown));
        self.undecided_since.take_if(|_| !is_largest_undecided(store));
        let numbers: Vec<PartitionNumber> = store.partitions().keys().copied().collect();
        for number in numbers {
            if let Some(log_start) = retention_point(store, number) {
                store.expire(now, number, log_start);
            }
        }
    }

    /// Whether eviction should wait, so that it does not hit a small topic instead of a large one.
    pub fn awaits_largest(&mut self, now: Time, store: &Store) -> bool {
        let since = self.undecided_since.unwrap_or(now);
        self.undecided_since = is_largest_undecided(store).then_some(since);
        self.undecided_since.is_some() && now < since + REPORT_TIMEOUT
    }

    /// Expires the oldest records that have no hold. Returns their age in milliseconds, if any.
    pub fn expire_unheld(&mut self, now: Time, store: &mut Store) -> Option<i64> {
        self.expire_oldest(now, store, Rank::Unheld, false)
    }

    /// Like [`Expiry::expire_unheld`], for spare records.
    pub fn expire_spare(&mut self, now: Time, store: &mut Store) -> Option<i64> {
        self.expire_oldest(now, store, Rank::Unheld, true)
    }

    /// Expires the oldest records of the lowest rank. Returns whether there were any, or whether
    /// the choice is postponed until the mirrors have reported.
    pub fn expire_held(&mut self, now: Time, store: &mut Store) -> bool {
        let candidates = candidates(store);
        if candidates.iter().all(|candidate| candidate.rank != Rank::Unknown) {
            self.unknown_since = None;
        } else if now < *self.unknown_since.get_or_insert(now) + REPORT_TIMEOUT {
            return true;
        }
        let Some(rank) = candidates.iter().map(|candidate| candidate.rank).min() else {
            return false;
        };
        let before = self.expired_early_records;
        self.expire_oldest(now, store, rank, false);
        self.last_loss = Some((rank, store.clock().open_ms));
        let records = self.expired_early_records - before;
        const GAP: &str = "The target gets a gap marker for them. Restore the link";
        let (whose, advice) = match rank {
            Rank::Unsent(SINK_PRIORITY) => {
                ("a sink, a query or a downlink has not read".into(), "Find it with `weir status`")
            }
            Rank::Unsent(priority) => {
                (format!("a mirror of priority {priority} has not sent"), GAP)
            }
            Rank::Unheld | Rank::Unknown => ("a mirror may not have sent".into(), GAP),
        };
        weir_protocol::limit_reached!(
            "the log is full: deleted {records} records that {whose}, and more will follow. \
             {advice}, or raise flash.bytes"
        );
        true
    }

    /// Whether early expiry is waiting for the mirrors to report.
    pub fn awaits_holds(&self) -> bool {
        self.unknown_since.or(self.undecided_since).is_some()
    }

    /// Whether the full log has recently deleted records of a mirror with these positions.
    pub fn is_losing(
        &self,
        store: &Store,
        unsent: &BTreeMap<PartitionNumber, Offset>,
        rank: Rank,
    ) -> bool {
        let is_recent =
            |(lost, at_ms)| lost >= rank && store.clock().open_ms - at_ms < LOSS_RECENT_MS;
        let has_lost = |(number, from): (&PartitionNumber, &Offset)| {
            store.partitions().get(number).is_some_and(|partition| partition.log_start > *from)
        };
        self.last_loss.is_some_and(is_recent) && unsent.iter().any(has_lost)
    }

    /// Expires the oldest records of one rank, a slot at a time. Where they share their slots with
    /// records that stay, it continues until about half a slot has expired, because a commit for
    /// each small share would not keep up with the producers.
    fn expire_oldest(
        &mut self,
        now: Time,
        store: &mut Store,
        rank: Rank,
        only_spare: bool,
    ) -> Option<i64> {
        let (mut bytes, mut age_ms, mut ages) = (0, None, Ages::default());
        let mut known_drift = None;
        while bytes < u64::from(store.geometry().slot_bytes) / 2 {
            let (mut candidates, is_shared) = next_candidates(store, rank);
            candidates.retain(|it| it.is_spare || !only_spare);
            if candidates.is_empty() {
                break;
            }
            let drift = *known_drift.get_or_insert_with(|| shrinking::drift(store, &candidates));
            let were_moved = ages.retain_oldest(store, &mut candidates);
            for candidate in candidates {
                let before = store.partitions()[&candidate.number].log_start;
                if candidate.is_spare {
                    shrinking::note(store, candidate.number, candidate.end, drift);
                } else {
                    self.expired_early_records += (candidate.end.0 - before.0) as u64;
                }
                store.evict(now, candidate.number, candidate.end);
                bytes += u64::from(candidate.bytes);
                age_ms = Some(candidate.age_ms);
            }
            if !is_shared && !were_moved {
                break;
            }
        }
        age_ms
    }
}

/// The records of a rank that may be evicted next, and whether there are others that stay.
fn next_candidates(store: &Store, rank: Rank) -> (Vec<ExpiryCandidate>, bool) {
    let mut candidates = candidates(store);
    let count = candidates.len();
    candidates.retain(|it| it.rank == rank);
    if rank == Rank::Unheld {
        retain_largest(store, &mut candidates);
    }
    let is_shared = candidates.len() < count;
    (candidates, is_shared)
}

/// Whether the records that would be evicted next are spare.
pub(super) fn is_spare_next(store: &Store) -> bool {
    store.partitions().values().any(|it| has_spare(store, it))
        && next_candidates(store, Rank::Unheld).0.iter().any(|it| it.is_spare)
}

/// Whether a partition begins with spare records.
pub(super) fn has_spare(store: &Store, partition: &Partition) -> bool {
    let Partition { policy, log_start, .. } = *partition;
    let since = store.clock().open_ms.saturating_sub(policy.retention.ms);
    policy.keeps_until_full
        && partition.arrivals.before(since) > log_start
        && partition.rank_at(log_start) == Rank::Unheld
}

/// The first offset that retention keeps, if that deletes anything.
fn retention_point(store: &Store, number: PartitionNumber) -> Option<Offset> {
    let partition = &store.partitions()[&number];
    let retention = partition.policy.retention;
    let by_time = match partition.policy.expiry_ms() {
        ms if ms >= 0 => partition.arrivals.before(store.clock().open_ms.saturating_sub(ms)),
        _ => Offset::ZERO,
    };
    let by_bytes = u64::try_from(retention.bytes).ok();
    let by_bytes = by_bytes.map(|max| kept_by_bytes(store, number, partition, max));
    let by_bytes = by_bytes.filter(|&kept| kept > partition.log_start);
    let log_start = by_time.max(by_bytes.unwrap_or(by_time)).min(partition.stable_end());
    let log_start = log_start.min(partition.held_above(Rank::Unheld));
    (log_start > partition.eviction.deleted()).then_some(log_start)
}

/// The first offset to keep so that at least `max` bytes remain.
fn kept_by_bytes(
    store: &Store,
    number: PartitionNumber,
    partition: &Partition,
    max: u64,
) -> Offset {
    let (first, mut bytes) = partition.reliable_runs();
    let mut log_start = partition.log_start;
    if bytes < max {
        return log_start;
    }
    if let Some(last_estimated) = first.checked_sub(1) {
        log_start = log_start.max(partition.run_end(last_estimated));
    }
    for (index, run) in partition.runs.iter().enumerate().skip(first) {
        if bytes - u64::from(run.bytes) < max {
            return log_start.max(kept_in_open(store, number, partition, index, bytes, max));
        }
        bytes -= u64::from(run.bytes);
        log_start = log_start.max(partition.run_end(index));
    }
    log_start
}

/// The first offset to keep within the last run, if its slot is still open. Earlier runs that were
/// moved to an open slot expire as they would in a sealed one.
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
    // Iterate in offset order, because copies made by recovery may follow newer records.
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
