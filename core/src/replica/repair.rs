//! Repairs the damaged ranges of one replica from other replicas, one part at a time.

use super::RangeFetch;
use alloc::vec::Vec;
use bytes::Bytes;
use weir_protocol::batch::{self, BatchError, Header};
use weir_protocol::limits::MESSAGE_BYTES_MAX;
use weir_protocol::small::{SmallMap, SmallSet};
use weir_protocol::types::{LeaderEpoch, Nanos, NodeId, Offset, Time};

/// An unanswered request is retried after this time.
const TIMEOUT: Nanos = Nanos(10_000_000_000);
/// The delay after a failure. It doubles with each further failure.
const BACKOFF_MS: u64 = 100;
const BACKOFF_MS_MAX: u64 = 5_000;

/// A half-open range of offsets.
type Range = (Offset, Offset);

/// Tracks the repair of one partition: which source to query for which lost range.
///
/// | state | event | next |
/// |---|---|---|
/// | idle | a range is lost, and a reachable source has not been tried for it | waiting |
/// | waiting | batches | idle; the owner stores them, which shrinks the range |
/// | waiting | the source has lost it too, or sent invalid batches | idle; tries the next source |
/// | waiting | rejected, disconnected, timed out | idle; retries after a backoff |
/// | idle | every source has lost the first range | unrecoverable: the owner decides |
///
/// Information about a source is valid for one leader epoch.
#[derive(Clone, Debug, Default)]
pub struct RepairPlanner {
    epoch: LeaderEpoch,
    pending: Option<PendingFetch>,
    /// The sources that cannot supply a range, by the range's first offset.
    unavailable: SmallMap<Offset, Unavailable>,
    /// The source that failed last. Other sources are tried first.
    failed_last: Option<NodeId>,
    /// The first offset of the request that failed last. Other ranges are tried first.
    failed_at: Option<Offset>,
    failures: u32,
    not_before: Time,
}

#[derive(Clone, Copy, Debug)]
struct PendingFetch {
    node: NodeId,
    fetch: RangeFetch,
    until: Time,
}

#[derive(Clone, Debug)]
struct Unavailable {
    /// All of `nodes` have lost the range at least up to this offset.
    until: Offset,
    nodes: SmallSet<NodeId>,
    /// Whether a source sent invalid batches.
    unfit: bool,
}

/// The next step of a repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairStep {
    /// Wait until this time.
    Wait(Time),
    Fetch(NodeId, RangeFetch),
    /// No source has this range. `unfit` is set if one of them sent invalid batches.
    Unrecoverable {
        from: Offset,
        until: Offset,
        unfit: bool,
    },
    /// No untried source is reachable.
    NoSourceReachable,
}

impl RepairPlanner {
    pub fn new(epoch: LeaderEpoch) -> RepairPlanner {
        RepairPlanner { epoch, ..RepairPlanner::default() }
    }

    pub fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    /// Returns the next step. `lost` lists the lost ranges in order. `sources` lists the replicas
    /// in order of preference, each with whether it is reachable; a range is not given up while an
    /// unreachable one may have it. `sequence` must be unique to this request.
    pub fn next(
        &mut self,
        now: Time,
        lost: &[Range],
        sources: &[(NodeId, bool)],
        sequence: u64,
    ) -> RepairStep {
        self.unavailable
            .retain(|from, _| lost.iter().any(|(begin, end)| begin <= from && from < end));
        if let Some(request) = self.pending {
            if now < request.until {
                return RepairStep::Wait(request.until);
            }
            self.failed(now, request.node, &request.fetch);
        }
        if now < self.not_before {
            return RepairStep::Wait(self.not_before);
        }
        let mut unrecoverable = None;
        let (last, first): (Vec<Range>, Vec<Range>) =
            lost.iter().partition(|(from, _)| self.failed_at == Some(*from));
        for (from, until) in first.into_iter().chain(last) {
            let unavailable = self.unavailable.get(&from);
            let until = unavailable.map_or(until, |unavailable| until.min(unavailable.until));
            let may =
                |node| unavailable.is_none_or(|unavailable| !unavailable.nodes.contains(node));
            let mut left = sources.iter().filter(|(node, _)| may(node));
            let online = left.clone().filter(|(_, reachable)| *reachable);
            match online.min_by_key(|(node, _)| self.failed_last == Some(*node)) {
                Some(&(node, _)) => {
                    let fetch = RangeFetch { leader_epoch: self.epoch, sequence, from, until };
                    self.pending = Some(PendingFetch { node, fetch, until: now + TIMEOUT });
                    return RepairStep::Fetch(node, fetch);
                }
                None if left.next().is_none() => {
                    let unfit = unavailable.is_some_and(|unavailable| unavailable.unfit);
                    unrecoverable =
                        unrecoverable.or(Some(RepairStep::Unrecoverable { from, until, unfit }));
                }
                None => {}
            }
        }
        unrecoverable.unwrap_or(RepairStep::NoSourceReachable)
    }

    /// The time at which the request in flight times out.
    pub fn deadline(&self) -> Option<Time> {
        self.pending.map(|request| request.until)
    }

    /// Completes and returns the request in flight, if this response belongs to it.
    pub fn answered(&mut self, from: NodeId, sequence: u64) -> Option<RangeFetch> {
        let is_it =
            |request: &mut PendingFetch| request.node == from && request.fetch.sequence == sequence;
        Some(self.pending.take_if(is_it)?.fetch)
    }

    /// Records that a source has also lost the requested range, up to `until`.
    pub fn lost_too(&mut self, node: NodeId, request: &RangeFetch, until: Offset) {
        self.mark_unavailable(node, request, until, false);
    }

    /// Records that a source sent invalid batches, so that it is not tried for this range again.
    pub fn unfit(&mut self, node: NodeId, request: &RangeFetch) {
        self.mark_unavailable(node, request, request.until, true);
    }

    fn mark_unavailable(&mut self, node: NodeId, request: &RangeFetch, until: Offset, unfit: bool) {
        let none = Unavailable { until: request.until, nodes: SmallSet::new(), unfit: false };
        let unavailable = self.unavailable.entry(request.from).or_insert(none);
        unavailable.until = unavailable.until.min(until.max(request.from.plus(1)));
        unavailable.nodes.insert(node);
        unavailable.unfit |= unfit;
    }

    /// Resets the backoff after part of a range was repaired.
    pub fn made_progress(&mut self) {
        (self.failures, self.failed_last, self.failed_at) = (0, None, None);
    }

    /// Backs off, for example because the batches cannot be stored now.
    pub fn pause(&mut self, now: Time) {
        let pause_ms = (BACKOFF_MS << self.failures.min(16)).min(BACKOFF_MS_MAX);
        self.failures += 1;
        self.not_before = now.plus_ms(pause_ms);
    }

    /// Backs off after a source timed out or rejected the request.
    pub fn failed(&mut self, now: Time, node: NodeId, request: &RangeFetch) {
        self.pending = None;
        (self.failed_last, self.failed_at) = (Some(node), Some(request.from));
        self.pause(now);
    }

    /// Fails the request in flight if it went to `node`, whose connection has closed.
    pub fn gone(&mut self, now: Time, node: NodeId) {
        if let Some(request) = self.pending.filter(|request| request.node == node) {
            self.failed(now, node, &request.fetch);
        }
    }

    /// Whether `node` has reported that it also lacks our lost range below `until`.
    pub fn is_known_to_lack(&self, node: NodeId, until: Offset) -> bool {
        let below = self.unavailable.range(..until).next_back();
        below.is_some_and(|(_, unavailable)| {
            until <= unavailable.until && unavailable.nodes.contains(&node)
        })
    }
}

/// The reason why received batches cannot replace a lost range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InvalidRange {
    /// The response claims to end at this offset, which is outside the requested range.
    Covers(Offset),
    Malformed(BatchError),
    /// The batch with this half-open offset range is out of order or out of range.
    Misplaced(Offset, Offset),
    /// A batch has this size in bytes, more than any topic allows.
    Large(u32),
    /// A batch's leader epoch is lower than the previous batch's, or higher than the leader's.
    Epoch(Offset, LeaderEpoch),
}

impl core::fmt::Display for InvalidRange {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            InvalidRange::Covers(until) => write!(f, "the range claims to end at {until}"),
            InvalidRange::Malformed(error) => write!(f, "a batch is malformed ({})", error.code()),
            InvalidRange::Misplaced(base, end) => {
                write!(f, "the batch from {base} to {end} is out of order or out of range")
            }
            InvalidRange::Large(bytes) => write!(f, "a batch of {bytes} bytes is too large"),
            InvalidRange::Epoch(base, epoch) => {
                write!(f, "the batch at {base} has an unexpected leader epoch, {}", epoch.0)
            }
        }
    }
}

/// Validates a repair response that claims to cover the offsets below `until`. The batches must be
/// complete, have correct checksums, be in order, and lie within the requested range.
pub fn check_range(
    request: &RangeFetch,
    until: Offset,
    mut records: Bytes,
) -> Result<Vec<(Header, Bytes)>, InvalidRange> {
    if until <= request.from || until > request.until {
        return Err(InvalidRange::Covers(until));
    }
    let (mut next, mut epoch) = (request.from, LeaderEpoch(0));
    let mut batches = Vec::new();
    while let Some(found) = batch::next_batch(&mut records) {
        let (header, batch) = found.map_err(InvalidRange::Malformed)?;
        let (base, end) = (header.base_offset, header.last_offset().plus(1));
        if base < next || end > until {
            return Err(InvalidRange::Misplaced(base, end));
        }
        if header.batch_bytes > MESSAGE_BYTES_MAX as u32 {
            return Err(InvalidRange::Large(header.batch_bytes));
        }
        let its_epoch = LeaderEpoch(header.partition_leader_epoch);
        if its_epoch < epoch || its_epoch > request.leader_epoch {
            return Err(InvalidRange::Epoch(base, its_epoch));
        }
        (next, epoch) = (end, its_epoch);
        batches.push((header, batch));
    }
    Ok(batches)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use weir_protocol::batch::Builder;

    const EPOCH: LeaderEpoch = LeaderEpoch(4);
    const LEADER: NodeId = NodeId(1);
    const OTHER: NodeId = NodeId(2);
    const LOST: [Range; 1] = [(Offset(10), Offset(20))];

    fn request(next: RepairStep) -> (NodeId, RangeFetch) {
        match next {
            RepairStep::Fetch(node, fetch) => (node, fetch),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_range_is_unrecoverable_once_every_source_was_tried() {
        let (mut repair, now) = (RepairPlanner::new(EPOCH), Time(1));
        let sources = [(LEADER, true), (OTHER, true)];
        let (node, fetch) = request(repair.next(now, &LOST, &sources, 1));
        assert_eq!((node, fetch.from, fetch.until), (LEADER, Offset(10), Offset(20)));
        assert!(matches!(repair.next(now, &LOST, &sources, 2), RepairStep::Wait(_)));
        assert_eq!(repair.answered(OTHER, 1), None, "it was not asked");
        let fetch = repair.answered(LEADER, 1).unwrap();
        repair.lost_too(LEADER, &fetch, Offset(15));
        let (node, fetch) = request(repair.next(now, &LOST, &sources, 2));
        assert_eq!((node, fetch.until), (OTHER, Offset(15)));
        repair.answered(OTHER, 2).unwrap();
        repair.lost_too(OTHER, &fetch, Offset(40));
        let unrecoverable =
            RepairStep::Unrecoverable { from: Offset(10), until: Offset(15), unfit: false };
        assert_eq!(repair.next(now, &LOST, &sources, 3), unrecoverable);
        assert!(repair.is_known_to_lack(OTHER, Offset(15)));
        assert!(!repair.is_known_to_lack(OTHER, Offset(20)));
        // An unreachable source may still have it.
        let offline = [sources[0], sources[1], (NodeId(3), false)];
        assert_eq!(repair.next(now, &LOST, &offline, 4), RepairStep::NoSourceReachable);
    }

    #[test]
    fn a_failed_source_is_retried_last_and_after_a_backoff() {
        let (mut repair, mut now) = (RepairPlanner::new(EPOCH), Time(1));
        let sources = [(LEADER, true), (OTHER, true)];
        request(repair.next(now, &LOST, &sources, 1));
        let fetch = repair.answered(LEADER, 1).unwrap();
        repair.failed(now, LEADER, &fetch);
        for node in [OTHER, LEADER] {
            let RepairStep::Wait(until) = repair.next(now, &LOST, &sources, 2) else { panic!() };
            now = until;
            assert_eq!(request(repair.next(now, &LOST, &sources, 2)).0, node);
            // It never answers.
            now = repair.deadline().unwrap();
        }
        // Other lost ranges do not wait for this one.
        let two = [LOST[0], (Offset(30), Offset(40))];
        let RepairStep::Wait(until) = repair.next(now, &two, &sources, 3) else { panic!() };
        assert_eq!(request(repair.next(until, &two, &sources, 3)).1.from, Offset(30));
    }

    #[test]
    fn batches_outside_the_requested_range_are_rejected() {
        let fetch =
            RangeFetch { leader_epoch: EPOCH, sequence: 1, from: Offset(10), until: Offset(20) };
        let batch = |base: i64, records: i64, epoch: i32| {
            let mut builder = Builder::new();
            (0..records).for_each(|_| builder.push(0, None, Some(b"v"), &[]));
            let mut batch = builder.build(None);
            batch::stamp(&mut batch, Offset(base), epoch);
            batch
        };
        let check = |until: i64, batches: &[Vec<u8>]| {
            check_range(&fetch, Offset(until), Bytes::from(batches.concat()))
                .map(|batches| batches.len())
        };
        assert_eq!(check(20, &[batch(10, 2, 3), batch(14, 6, 4)]), Ok(2));
        assert_eq!(check(20, &[]), Ok(0));
        assert_eq!(check(10, &[]), Err(InvalidRange::Covers(Offset(10))));
        assert_eq!(check(21, &[]), Err(InvalidRange::Covers(Offset(21))));
        let misplaced = |base, end| Err(InvalidRange::Misplaced(Offset(base), Offset(end)));
        assert_eq!(check(20, &[batch(9, 2, 4)]), misplaced(9, 11));
        assert_eq!(check(20, &[batch(18, 3, 4)]), misplaced(18, 21));
        assert_eq!(check(15, &[batch(14, 2, 4)]), misplaced(14, 16));
        assert_eq!(check(20, &[batch(12, 2, 4), batch(10, 2, 4)]), misplaced(10, 12));
        let epoch = |base, epoch| Err(InvalidRange::Epoch(Offset(base), LeaderEpoch(epoch)));
        assert_eq!(check(20, &[batch(12, 2, 5)]), epoch(12, 5));
        assert_eq!(check(20, &[batch(12, 2, 4), batch(14, 2, 3)]), epoch(14, 3));
        let mut large = Builder::new();
        large.push(0, None, Some(&[7; MESSAGE_BYTES_MAX as usize]), &[]);
        let mut large = large.build(None);
        batch::stamp(&mut large, Offset(12), 4);
        assert!(matches!(check(20, &[large]), Err(InvalidRange::Large(_))));
        let mut bad = batch(12, 2, 4);
        bad[70] ^= 1;
        assert_eq!(check(20, &[bad]), Err(InvalidRange::Malformed(BatchError::Checksum)));
    }
}
