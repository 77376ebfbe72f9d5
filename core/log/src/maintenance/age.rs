//! Finds the records that a full log evicts first: the oldest ones of the largest topic.
//!
//! The order in which slots were opened does not say which are oldest: cleaning, defragmentation
//! and compaction move old records to new slots, and a quiet lane adds new records to an old slot.
//! Three things do limit how recently a record can have arrived:
//!
//! - the last write to its slot;
//! - the last write to any slot that holds later records of its partition;
//! - its partition's arrival marks, which are coarse but survive every move.
//!
//! The marks only rule out records that are clearly newer than a copy. Among the rest, the slots
//! decide, so that a slot usually empties in one step and nothing needs to be copied out of it.

use crate::policy::{Rank, RetentionClass};
use crate::store::Store;
use crate::store::index::partition::Partition;
use crate::store::index::runs::Run;
use crate::store::index::space::{Slot, SlotState};
use alloc::vec::Vec;
use weir_protocol::limits::kept_tail_bytes;
use weir_protocol::small::SmallMap;
use weir_protocol::types::{Offset, PartitionNumber};

/// The records that a partition would lose next if the disk budget runs out.
pub(super) struct ExpiryCandidate {
    pub number: PartitionNumber,
    pub rank: Rank,
    pub end: Offset,
    pub bytes: u32,
    /// The last group of the sealed slot in which these records end.
    last_seq: u64,
    /// A lower bound on the age of the newest of these records.
    pub age_ms: i64,
    /// Whether the records have outlived their retention only because there was space.
    pub is_spare: bool,
    may_be_copied: bool,
    /// Whether the records are known to be committed.
    is_final: bool,
}

/// The run of a partition whose slot was least recently written.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct OldestRun {
    pub last_seq: u64,
    base_offset: Offset,
}

impl OldestRun {
    /// Searches the runs from offset `from` onwards.
    pub fn find(store: &Store, partition: &Partition, from: Offset) -> Option<OldestRun> {
        let runs = partition.runs.iter().skip(partition.run_at(from)?);
        let dated = runs.map(|Run { slot, base_offset, .. }| OldestRun {
            last_seq: store.space().slot(slot).last_seq,
            base_offset,
        });
        dated.min()
    }
}

/// Orders candidates during one round of expiry, for which it searches each partition only once.
#[derive(Default)]
pub(super) struct Ages(SmallMap<PartitionNumber, Option<OldestRun>>);

/// A sort key that puts the oldest first. Moved records sort before the slot that bounds their age.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct SortKey {
    written_by: u64,
    is_in_order: bool,
    last_seq: u64,
}

impl Ages {
    /// Keeps the oldest candidates, which share a slot. Returns whether they were moved there from
    /// an older one, in which case the slot may hold newer records too.
    pub fn retain_oldest(&mut self, store: &Store, candidates: &mut Vec<ExpiryCandidate>) -> bool {
        // Marks are up to an eighth of their age apart.
        let copies = candidates.iter().filter(|it| it.may_be_copied);
        let age_max = copies.map(|it| it.age_ms).max().unwrap_or(0);
        candidates.retain(|it| it.age_ms >= age_max / 4 * 3);
        let oldest = candidates.iter().map(|it| self.sort_key(store, it)).min();
        candidates.retain(|it| Some(self.sort_key(store, it)) == oldest);
        oldest.is_some_and(|sort_key| !sort_key.is_in_order)
    }

    fn sort_key(&mut self, store: &Store, candidate: &ExpiryCandidate) -> SortKey {
        let &ExpiryCandidate { number, end, last_seq, .. } = candidate;
        let find = || OldestRun::find(store, &store.partitions()[&number], end);
        let later = self.0.entry(number).or_insert_with(find).filter(|it| it.base_offset >= end);
        let written_by = later.map_or(last_seq, |run| run.last_seq.min(last_seq));
        SortKey { written_by, is_in_order: written_by == last_seq, last_seq }
    }
}

fn topic_sizes(store: &Store) -> SmallMap<PartitionNumber, u64> {
    let mut topics = SmallMap::<PartitionNumber, u64>::new();
    for (&number, partition) in store.partitions() {
        *topics.entry(partition.topic(number)).or_default() += partition.bytes;
    }
    topics
}

/// Whether a smaller topic would be evicted only because too little is known about a larger one.
/// After a start, the mirrors have not reported and a leader's high watermark is at its log start.
pub(super) fn is_largest_undecided(store: &Store) -> bool {
    let (topics, all) = (topic_sizes(store), all_candidates(store));
    let largest = |is_wanted: fn(&&ExpiryCandidate) -> bool| {
        let topic = |it: &ExpiryCandidate| store.partitions()[&it.number].topic(it.number);
        all.iter().filter(is_wanted).filter_map(|it| topics.get(&topic(it)).copied()).max()
    };
    let ready = largest(|it| it.is_final && it.rank == Rank::Unheld);
    let undecided =
        largest(|it| it.rank == Rank::Unknown || it.rank == Rank::Unheld && !it.is_final);
    ready.zip(undecided).is_some_and(|(ready, undecided)| ready < undecided / 8 * 7)
}

/// Keeps the candidates of the topics that use most of the log, so that a topic loses records only
/// to topics that are smaller. Topics of nearly the same size go together, which empties the slots
/// that they share; among them, spare records go first.
pub(super) fn retain_largest(store: &Store, candidates: &mut Vec<ExpiryCandidate>) {
    let topics = topic_sizes(store);
    let partition = |it: &ExpiryCandidate| &store.partitions()[&it.number];
    let topic = |it: &ExpiryCandidate| partition(it).topic(it.number);
    let topic_bytes = |it: &ExpiryCandidate| topics.get(&topic(it)).copied().unwrap_or(0);
    let most = candidates.iter().map(topic_bytes).max().unwrap_or(0);
    candidates.retain(|it| topic_bytes(it) >= most / 8 * 7);
    // Within a topic, a quiet partition is spared in the same way.
    let mut largest = SmallMap::<PartitionNumber, u64>::new();
    for it in candidates.iter() {
        let bytes = largest.entry(topic(it)).or_default();
        *bytes = partition(it).bytes.max(*bytes);
    }
    candidates.retain(|it| largest.get(&topic(it)) <= Some(&(partition(it).bytes * 2)));
    if candidates.iter().any(|it| it.is_spare) {
        candidates.retain(|it| it.is_spare);
    }
}

/// Returns the index of the first run that belongs to a partition's kept tail, or the number of
/// runs if its policy keeps none.
pub(super) fn kept_tail(store: &Store, partition: &Partition) -> usize {
    let capacity = u64::from(store.space().count()) * u64::from(store.geometry().slot_bytes);
    let (mut first, mut bytes) = (partition.runs.len(), 0);
    while partition.policy.keeps_tail && first > 0 && bytes < kept_tail_bytes(capacity) {
        first -= 1;
        bytes += u64::from(partition.runs.at(first).bytes);
    }
    first
}

pub(super) fn candidates(store: &Store) -> Vec<ExpiryCandidate> {
    let mut candidates = all_candidates(store);
    candidates.retain(|it| it.is_final);
    candidates
}

fn all_candidates(store: &Store) -> Vec<ExpiryCandidate> {
    let candidate = |(&number, partition): (&PartitionNumber, &Partition)| {
        if !partition.policy.retention.yields_to_pressure {
            return None;
        }
        // Copies in a slot that is still open expire together with the partition's next sealed run.
        let is_next = |&(index, run): &(usize, Run)| {
            store.space().slot(run.slot).state == SlotState::Sealed
                && partition.run_end(index) > partition.log_start
        };
        let (index, run) = partition.runs.iter().enumerate().find(is_next)?;
        if index >= kept_tail(store, partition) {
            return None;
        }
        let rank = partition.rank_at(partition.log_start);
        let run_end = partition.run_end(index);
        let end = run_end.min(partition.held_above(rank));
        let bytes = run.share(partition.log_start.max(run.base_offset), end, run_end);
        let &Slot { last_seq, lane, .. } = store.space().slot(run.slot);
        let may_be_copied = lane == RetentionClass::Compacted as u8 || lane != partition.lane as u8;
        let arrived = partition.arrivals.by(end).unwrap_or(i64::MAX);
        let age_ms = store.clock().open_ms.saturating_sub(arrived).max(0);
        let is_overdue = age_ms >= partition.policy.retention.ms && rank == Rank::Unheld;
        let is_spare = partition.policy.keeps_until_full && is_overdue;
        let is_final = end <= partition.final_end();
        Some(ExpiryCandidate {
            number,
            rank,
            end,
            bytes,
            last_seq,
            age_ms,
            is_spare,
            may_be_copied,
            is_final,
        })
    };
    store.partitions().iter().filter_map(candidate).collect()
}
