//! Defragments partitions: copies records that are scattered over many slots into a few, which
//! merges their runs and keeps the in-memory index within its limit.
//!
//! The index has a run for each slot that holds records of a partition, so it can grow to slots
//! times partitions: 330 MB for 2,048 slots and the maximum of 10,000 partitions. `index_runs_max`
//! is the limit, and defragmentation starts at three quarters of it. At the limit, user data is
//! rejected with a retriable error, as on a full disk. Stored records remain readable throughout.
//! Three things may exceed the limit: the meta lane, which is never rejected and has only a few
//! partitions; runs split by one key compaction write; and one run for each slot that cleaning
//! fills.
//!
//! | state | event | next state |
//! |---|---|---|
//! | Idle | the index is nearly full and some slots are worth defragmenting | Reading |
//! | Reading | one run of a partition has been read | Reading, the next run |
//! | Reading | `MOVE_BYTES_MAX` of copies are queued | Copying |
//! | Copying | all copies are durable | Reading, or Idle when the slots are done |
//!
//! The cleaner and the defragmenter never copy at the same time, and the cleaner has priority when
//! free slots are low.
//!
//! As with the cleaner, copies are replace frames in the compacted lane, and take effect once they
//! are durable. Truncated copies are dropped from the queue. Records that are being rewritten
//! ([`Log::replace`]) are not copied, because the copy would supersede the rewrite.
//!
//! # Selecting runs
//!
//! Only runs smaller than eight times the average run of a full log with a full index are merged,
//! so a run that is large enough is never copied again. Once no two adjacent runs of a partition
//! are that small, the index holds a quarter of the limit, plus one or two runs per partition and
//! lane. Slots are processed in the order in which they were filled, 16 at a time and partition by
//! partition, so the footers that are needed stay in the cache. If that finds little, the number of
//! slots is quadrupled, up to all of them.
//!
//! # Termination
//!
//! Defragmentation leaves dead records for the cleaner, and the cleaner splits runs where it fills
//! a slot, so in a crowded log each could keep the other busy forever. A round therefore starts
//! only if the index is smaller than before the last one, or if an append has needed a run since
//! then.
//!
//! # Why old runs are not paged out
//!
//! Footers record what a slot holds, not which of it is live, and checkpoints, recovery, the
//! cleaner, retention and compaction all use every run. Memory and time would be bounded only if
//! all of them supported paging, and a gateway with that many runs would read a footer of a
//! thousand partitions to get a few kilobytes of one. Defragmentation writes the affected records a
//! second time, but it bounds all of these and makes reads of one partition sequential. Few logs
//! reach the limit: it takes 500 partitions that all write to every slot of a full log.

use crate::api::{Batches, FetchSpec};
use crate::faults::Fault;
use crate::maintenance::rewrite::{Request, Response, Task};
use crate::store::Store;
use crate::store::index::partition::Partition;
use crate::store::index::space::SlotState;
use crate::store::sort::sort_by_numbers;
use crate::store::writer::pending::Pending;
use alloc::vec::Vec;
use weir_protocol::types::{Offset, PartitionNumber};

/// The initial number of slots that are defragmented together.
const WINDOW_SLOTS_MIN: usize = 16;

/// The offsets that remain to be copied from adjacent small runs of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Stretch {
    number: PartitionNumber,
    from: Offset,
    end: Offset,
}

/// The slots being defragmented, and the progress through them.
#[derive(Debug)]
struct Work {
    slots: Vec<bool>,
    stretch: Option<Stretch>,
    /// The end of the last stretch.
    done: (PartitionNumber, Offset),
    moved: bool,
}

/// The state of the index when a round began.
#[derive(Clone, Copy, Debug)]
struct Round {
    runs: u64,
    runs_requested: u64,
}

impl Round {
    fn may_follow(self, last: Round) -> bool {
        self.runs < last.runs || self.runs_requested != last.runs_requested
    }
}

#[derive(Debug, Default)]
pub struct Defragmenter {
    /// Whether copies are in flight. The job resumes once they are durable.
    pub is_copying: bool,
    work: Option<Work>,
    /// The next `seg_seq` at the time of the last search that found nothing.
    fruitless_at: Option<u64>,
    last_round: Option<Round>,
    /// Whether the warning about a full index has been logged.
    is_full: bool,
    /// The number of runs that have been merged.
    pub runs_merged: u64,
}

/// The effect of defragmenting a window of slots.
#[derive(Clone, Copy, Debug, Default)]
struct Gain {
    runs: u64,
    fewer: u64,
    bytes: u64,
}

impl Defragmenter {
    /// Discards the read in progress for a partition that is being rewritten or truncated.
    pub fn abort(&mut self, number: PartitionNumber) {
        if let Some(work) = &mut self.work {
            work.stretch.take_if(|stretch| stretch.number == number);
        }
    }

    /// Stops while the cleaner works: run sizes would become estimates if both moved records.
    pub fn pause(&mut self) {
        self.work = None;
    }

    pub fn note_full_index(&mut self, store: &Store) {
        let full = store.is_index_full();
        if full && !self.is_full {
            log::warn!(
                "the partition index is full ({} runs): rejecting produce requests until runs have \
                 been merged. To need fewer runs, use fewer partitions or write more data to each",
                store.space().runs
            );
        }
        self.is_full = full;
    }

    /// Starts a round with the slots that save the most runs per byte copied.
    fn begin(&mut self, store: &Store) {
        let opened = store.space().next_seg_seq;
        let round =
            Round { runs: store.space().runs, runs_requested: store.space().runs_requested() };
        let is_futile = self.last_round.is_some_and(|last| !round.may_follow(last));
        if is_futile || self.fruitless_at == Some(opened) {
            return;
        }
        let slots = store.space().iter().filter(|(_, slot)| slot.state == SlotState::Sealed);
        let mut order: Vec<(u64, u32)> = slots.map(|(n, slot)| (slot.seg_seq, n)).collect();
        sort_by_numbers(&mut order, |&(seg_seq, _)| [seg_seq]);
        let mut width = WINDOW_SLOTS_MIN;
        loop {
            let last = width >= order.len();
            if let Some(chosen) = best_window(store, &order, width, last) {
                let mut slots = alloc::vec![false; store.space().count() as usize];
                for &(_, slot) in order.iter().skip(chosen * width).take(width) {
                    slots[slot as usize] = true;
                }
                log::debug!("defragmenting {width} slots, {} runs in total", store.space().runs);
                let done = (PartitionNumber(0), Offset(i64::MIN));
                self.work = Some(Work { slots, stretch: None, done, moved: false });
                self.last_round = Some(round);
                return;
            }
            if last {
                self.fruitless_at = Some(opened);
                return;
            }
            width *= 4;
        }
    }

    /// Queues copies of the stretch's batches, and holes for the offsets between them.
    fn copy(&mut self, store: &Store, batches: Batches) -> Request {
        let Some(work) = &mut self.work else { return Request::Nothing };
        let Some(mut stretch) = work.stretch.take() else { return Request::Nothing };
        let number = stretch.number;
        let mut copies: Vec<Pending> = Vec::new();
        let Some(partition) = store.partitions().get(&number) else { return Request::Nothing };
        let holes = |from, until| Pending::holes(number, partition, from, until);
        let all = batches.is_empty();
        for batch in batches {
            let frame = Pending::replacement(number, batch).copied();
            let base = frame.header.base_offset;
            // The partition has changed since the read was requested, so copy nothing.
            if base < stretch.from || frame.end_offset() > stretch.end {
                return Request::Nothing;
            }
            copies.extend(holes(stretch.from, base));
            stretch.from = frame.end_offset();
            copies.push(frame);
        }
        if all {
            copies.extend(holes(stretch.from, stretch.end));
            stretch.from = stretch.end;
        }
        if store.has_fault(Fault::GatherLoses)
            && let Some(last) = copies.pop()
        {
            copies.extend(holes(last.header.base_offset, last.end_offset()));
        }
        work.moved |= !copies.is_empty();
        work.stretch = Some(stretch).filter(|stretch| stretch.from < stretch.end);
        Request::Copy { frames: copies, commits: false }
    }
}

impl Task for Defragmenter {
    fn next(&mut self, store: &Store) -> Request {
        while !self.is_copying {
            if self.work.is_none() && store.space().runs * 4 >= store.runs_max() * 3 {
                self.begin(store);
            }
            let Some(work) = &mut self.work else { break };
            let bytes_max = store.move_bytes_max();
            if store.copy_bytes() >= bytes_max {
                self.is_copying = true;
                return Request::Commit;
            }
            let Some(stretch) = work.stretch.or_else(|| next_stretch(store, work)) else {
                if !work.moved {
                    self.fruitless_at = Some(store.space().next_seg_seq);
                }
                self.work = None;
                self.is_copying = store.is_copying();
                if store.copy_bytes() > 0 {
                    return Request::Commit;
                }
                continue;
            };
            let Stretch { number: partition, from, end } = stretch;
            if work.stretch.is_none() {
                let runs = &store.partitions()[&partition].runs;
                self.runs_merged += (runs.below(end) - runs.below(from)) as u64;
                work.done = (partition, end);
            }
            work.stretch = Some(stretch);
            return Request::ReadStored(FetchSpec::of(partition, from..end, bytes_max));
        }
        Request::Nothing
    }

    fn on_response(&mut self, store: &Store, response: Response) -> Request {
        if let Response::Batches(Ok(batches)) = response {
            return self.copy(store, batches);
        }
        if let Some(work) = &mut self.work {
            work.stretch = None;
        }
        Request::Nothing
    }
}

/// Returns the window of `width` slots with the best ratio of saved runs to bytes. Unless this is
/// the last width to try, the window must save half of its runs.
fn best_window(store: &Store, order: &[(u64, u32)], width: usize, last: bool) -> Option<usize> {
    let mut window_of = alloc::vec![usize::MAX; store.space().count() as usize];
    for (rank, &(_, slot)) in order.iter().enumerate() {
        window_of[slot as usize] = rank / width;
    }
    let mut gain = alloc::vec![Gain::default(); order.len().div_ceil(width)];
    for partition in store.partitions().values() {
        let mut before = usize::MAX;
        for index in 0..partition.runs.len() {
            let run = partition.runs.at(index);
            let window = match is_small(store, partition, index) {
                true => window_of[run.slot as usize],
                false => usize::MAX,
            };
            if let Some(gain) = gain.get_mut(window) {
                gain.runs += 1;
                gain.bytes += u64::from(run.bytes);
                gain.fewer += u64::from(before == window);
            }
            before = window;
        }
    }
    let good = |gain: &Gain| gain.fewer > 0 && (last || gain.fewer * 2 >= gain.runs);
    let gain = gain.iter().enumerate().filter(|(_, gain)| good(gain));
    let key = |gain: &Gain| gain.fewer * (1 << 20) / gain.bytes.max(1);
    gain.max_by_key(|(_, gain)| key(gain)).map(|(window, _)| window)
}

/// Whether a run should be merged with its neighbours: it is small, durable, and neither trimmed
/// nor damaged.
fn is_small(store: &Store, partition: &Partition, index: usize) -> bool {
    let slots_bytes = u64::from(store.geometry().slot_bytes) * u64::from(store.space().count());
    let large = 8 * slots_bytes / store.runs_max().max(1);
    let large = large.min(u64::from(store.geometry().slot_bytes) / 2);
    let (run, end) = (partition.runs.at(index), partition.run_end(index));
    let whole = run.base_offset >= partition.log_start
        && end <= partition.durable_end
        && partition.run_data_end(index) == end;
    whole && u64::from(run.bytes) < large
}

fn next_stretch(store: &Store, work: &Work) -> Option<Stretch> {
    let (first, from) = work.done;
    for (&number, partition) in store.partitions().range(first..) {
        if store.is_rewriting(number) {
            continue;
        }
        let from = if number == first { from } else { Offset(i64::MIN) };
        let mut begin = None;
        for index in partition.runs.below(from)..=partition.runs.len() {
            let run = partition.runs.get(index);
            let joins = run.is_some_and(|run| {
                work.slots[run.slot as usize] && is_small(store, partition, index)
            });
            match begin {
                _ if joins => begin = begin.or(Some(index)),
                Some(begin) if index - begin >= 2 => {
                    let from = partition.runs.at(begin).base_offset;
                    return Some(Stretch { number, from, end: partition.run_end(index - 1) });
                }
                _ => begin = None,
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::Round;

    /// The sizes come from a crowded log that never became idle: seed 1579 of the simulation.
    #[test]
    fn rounds_without_appends_end_when_the_index_stops_shrinking() {
        let mut last = Round { runs: 41, runs_requested: 7 };
        let mut begun = alloc::vec![];
        for runs in [39, 40, 37, 41, 39, 40, 37] {
            let round = Round { runs, ..last };
            if round.may_follow(last) {
                begun.push(runs);
                last = round;
            }
        }
        assert_eq!(begun, [39, 37]);
        assert!(Round { runs: 41, runs_requested: 8 }.may_follow(last));
    }
}
