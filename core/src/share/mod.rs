//! A partition of a share group (KIP-932): each record is delivered to one member, which
//! acknowledges it.
//!
//! | record state | event | next |
//! |---|---|---|
//! | available | a member acquires it | acquired, with one more delivery |
//! | acquired | the member accepts or rejects it, or there is no such record | done |
//! | acquired | the member renews the lock | acquired, with another lock duration |
//! | acquired | released, lock expired, or the member has left | available |
//! | acquired, at the delivery limit | the same | done |
//! | any | retention deletes it | done |
//!
//! Adjacent records with the same state are one run. There are at most twice as many runs as
//! records that are available or acquired, and their number is limited.
//!
//! [`SharePartition`] is a state machine without I/O. Its durable part is
//! [`SharePartition::state`], to be written after each change except [`SharePartition::acquire`].
//!
//! A record that keeps being redelivered is sent in ever smaller batches, and finally on its own,
//! so that a record that crashes its consumers does not affect other records (as in Kafka 4.2).
//!
//! Source: `SharePartition` of Apache Kafka 4.3, with its rules. Unlike in Kafka, completed records
//! between in-flight records do not count towards the limit.

#[cfg(test)]
mod tests;

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use weir_protocol::types::{Nanos, Offset, Time};

/// A member that acquires records, by a number that the caller assigns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Holder(pub u64);

/// The group's configs that apply to a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// `share.partition.max.record.locks`: the maximum number of available and acquired records.
    pub open_max: usize,
    /// `share.delivery.count.limit`.
    pub deliveries_max: i16,
    /// `share.record.lock.duration.ms`.
    pub lock: Nanos,
}

/// An inclusive range of offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    pub first: Offset,
    pub last: Offset,
}

/// The acknowledgement of acquired records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acknowledgement {
    /// Accept, reject or gap: Kafka's types 1, 3 and 0.
    Done,
    /// Release, for another delivery: type 2.
    Release,
    /// Renew the lock: type 4 (KIP-1222).
    Renew,
}

/// A run that was acquired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Acquired {
    pub span: Span,
    /// The delivery count, including this delivery.
    pub deliveries: i16,
}

/// The number of records that a member requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AcquireLimit {
    pub records: usize,
    /// Whether to acquire only entire batches, so that no batch is read twice.
    pub whole_batches: bool,
}

/// The durable state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    /// All records below this offset are done.
    pub start: Offset,
    /// The runs from `start` on, without gaps.
    pub runs: Vec<StateRun>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateRun {
    pub span: Span,
    pub is_done: bool,
    pub deliveries: i16,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RecordState {
    Available,
    Acquired { by: Holder, until: Time },
    Done,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Run {
    last: Offset,
    state: RecordState,
    /// 0 if the records are done.
    deliveries: i16,
}

#[derive(Clone, Debug, Default)]
pub struct SharePartition {
    start: Offset,
    /// The first offset that has never been delivered.
    end: Offset,
    /// From `start` to `end` without gaps, by first offset. The first one is not done.
    runs: BTreeMap<Offset, Run>,
    /// The number of available and acquired records.
    open: usize,
    /// No lock expires before this.
    wake: Option<Time>,
    /// The records that have reached the delivery limit since this value was created.
    undeliverable: u64,
}

impl Span {
    pub fn len(self) -> usize {
        usize::try_from(self.last.0 - self.first.0 + 1).unwrap_or(0)
    }

    pub fn is_empty(self) -> bool {
        self.last < self.first
    }

    fn within(self, other: Span) -> Span {
        Span { first: self.first.max(other.first), last: self.last.min(other.last) }
    }

    fn of_len(first: Offset, len: usize) -> Span {
        Span { first, last: first.plus(i64::try_from(len).unwrap_or(i64::MAX) - 1) }
    }
}

impl SharePartition {
    /// Restores a partition. No record is acquired.
    pub fn new(state: &State) -> SharePartition {
        let mut partition =
            SharePartition { start: state.start, end: state.start, ..SharePartition::default() };
        for run in state.runs.iter().filter(|run| !run.span.is_empty()) {
            if run.span.first != partition.end {
                break;
            }
            let state = if run.is_done { RecordState::Done } else { RecordState::Available };
            partition.push(run.span.last, state, run.deliveries);
        }
        partition.merge_runs(state.start, partition.end);
        partition
    }

    pub fn state(&self) -> State {
        let runs = self.runs.iter().map(|(first, run)| StateRun {
            span: Span { first: *first, last: run.last },
            is_done: run.state == RecordState::Done,
            deliveries: run.deliveries,
        });
        State { start: self.start, runs: runs.collect() }
    }

    /// The number of available and acquired records.
    pub fn open(&self) -> usize {
        self.open
    }

    /// The offset from which to read records for members. `None` if too many are acquired.
    pub fn next(&self, limits: Limits) -> Option<Offset> {
        let free = self.runs.iter().find(|(_, run)| run.state == RecordState::Available);
        let new = || (self.open < limits.open_max).then_some(self.end);
        free.map(|(first, _)| *first).or_else(new)
    }

    /// Acquires records for a member from the span `read` of the log. Only `batches` contain
    /// deliverable records; all other offsets in the span become done.
    pub fn acquire(
        &mut self,
        now: Time,
        holder: Holder,
        (read, batches): (Span, &[Span]),
        want: AcquireLimit,
        limits: Limits,
    ) -> Vec<Acquired> {
        let mut acquired = Vec::new();
        let mut left = want.records;
        let mut next = read.first.max(self.start);
        for batch in batches {
            let batch = batch.within(Span { first: next, last: read.last });
            if left == 0 || batch.is_empty() {
                continue;
            }
            self.skip(Span { first: next, last: batch.first.plus(-1) });
            if want.whole_batches {
                left = left.max(batch.len());
            }
            let count = self.acquire_batch(now, holder, (batch, left), limits, &mut acquired);
            // Stop at a batch that did not fit.
            let Some(count) = count.filter(|_| batch.last < self.end) else { return acquired };
            left -= count;
            next = batch.last.plus(1);
        }
        if left > 0 {
            self.skip(Span { first: next, last: read.last });
        }
        acquired
    }

    /// Acquires up to `requested` available records of a batch, and returns their number. `None`
    /// means that no later records may be acquired.
    fn acquire_batch(
        &mut self,
        now: Time,
        holder: Holder,
        (batch, requested): (Span, usize),
        limits: Limits,
        acquired: &mut Vec<Acquired>,
    ) -> Option<usize> {
        let capacity = limits.open_max.saturating_sub(self.open);
        if batch.last >= self.end && capacity > 0 {
            let new = Span { first: self.end, last: batch.last }.len().min(capacity).min(requested);
            self.push(Span::of_len(self.end, new).last, RecordState::Available, 0);
        }
        let until = now + limits.lock;
        let mut count = 0;
        for (span, deliveries) in self.free_in(batch) {
            let (most, is_last) = throttled(span.len(), deliveries, limits.deliveries_max);
            if is_last && !acquired.is_empty() {
                return None;
            }
            let span = Span::of_len(span.first, most.min(requested - count));
            let deliveries = deliveries.saturating_add(1);
            let held = RecordState::Acquired { by: holder, until };
            self.change(span, |run| Run { state: held, deliveries, ..run });
            self.wake = Some(self.wake.map_or(until, |wake| wake.min(until)));
            acquired.push(Acquired { span, deliveries });
            count += span.len();
            if is_last {
                return None;
            }
            if count == requested {
                break;
            }
        }
        Some(count)
    }

    /// Acknowledges records: all spans, or none if the member has not acquired one of them. Records
    /// that retention has deleted are ignored. Returns whether the durable state has changed.
    pub fn acknowledge(
        &mut self,
        now: Time,
        holder: Holder,
        acknowledgements: &[(Span, Acknowledgement)],
        limits: Limits,
    ) -> Result<bool, NotHeld> {
        let still = |span: Span| Span { first: span.first.max(self.start), ..span };
        let clipped = acknowledgements.iter().map(|&(span, kind)| (still(span), kind));
        let acknowledgements: Vec<_> = clipped.filter(|(span, _)| !span.is_empty()).collect();
        if !acknowledgements.iter().all(|(span, _)| self.holds(holder, *span)) {
            return Err(NotHeld);
        }
        let mut is_changed = false;
        for (span, acknowledgement) in acknowledgements {
            is_changed |= acknowledgement != Acknowledgement::Renew;
            match acknowledgement {
                Acknowledgement::Done => self.finish(span),
                Acknowledgement::Release => self.release_span(span, limits),
                Acknowledgement::Renew => {
                    let state = RecordState::Acquired { by: holder, until: now + limits.lock };
                    self.change(span, |run| Run { state, ..run });
                }
            }
        }
        Ok(is_changed)
    }

    /// Releases all records of a member. Returns whether there were any.
    pub fn release(&mut self, holder: Holder, limits: Limits) -> bool {
        self.release_if(|by, _| by == holder, limits)
    }

    /// Releases records whose lock has expired. Returns whether there were any.
    pub fn expire(&mut self, now: Time, limits: Limits) -> bool {
        if self.wake.is_none_or(|wake| now < wake) {
            return false;
        }
        let any = self.release_if(|_, until| until <= now, limits);
        let locks = self.runs.values().filter_map(|run| match run.state {
            RecordState::Acquired { until, .. } => Some(until),
            _ => None,
        });
        self.wake = locks.min();
        any
    }

    /// The time at which to call [`SharePartition::expire`].
    pub fn deadline(&self) -> Option<Time> {
        self.wake
    }

    pub fn undeliverable(&self) -> u64 {
        self.undeliverable
    }

    /// Sets the log start offset.
    pub fn trim(&mut self, log_start: Offset) {
        if log_start > self.start {
            let last = log_start.plus(-1);
            self.skip(Span { first: self.start, last });
            self.finish(Span { first: self.start, last: last.min(self.end.plus(-1)) });
        }
    }

    fn release_if(&mut self, is: impl Fn(Holder, Time) -> bool, limits: Limits) -> bool {
        let held = self.runs.iter().filter(|(_, run)| match run.state {
            RecordState::Acquired { by, until } => is(by, until),
            _ => false,
        });
        let held = held.map(|(first, run)| Span { first: *first, last: run.last });
        let held: Vec<Span> = held.collect();
        for span in &held {
            self.release_span(*span, limits);
        }
        !held.is_empty()
    }

    fn release_span(&mut self, span: Span, limits: Limits) {
        let open = self.open;
        self.change(span, |run| run.released(limits));
        self.undeliverable += (open - self.open) as u64;
    }

    fn holds(&self, holder: Holder, span: Span) -> bool {
        let is_held =
            |run: &Run| matches!(run.state, RecordState::Acquired { by, .. } if by == holder);
        span.last < self.end && self.overlapping(span).all(|(_, run)| is_held(run))
    }

    fn overlapping(&self, span: Span) -> impl Iterator<Item = (Offset, &Run)> {
        let from = self.runs.range(..=span.first).next_back().map_or(span.first, |(at, _)| *at);
        let runs = self.runs.range(from..=span.last.max(from));
        runs.map(|(first, run)| (*first, run)).filter(move |(_, run)| run.last >= span.first)
    }

    fn free_in(&self, span: Span) -> Vec<(Span, i16)> {
        let free = self.overlapping(span).filter(|(_, run)| run.state == RecordState::Available);
        let part = |(first, run): (Offset, &Run)| {
            (Span { first, last: run.last }.within(span), run.deliveries)
        };
        free.map(part).collect()
    }

    /// Marks a span without deliverable records as done, except for acquired offsets.
    pub fn skip(&mut self, span: Span) {
        if span.is_empty() {
            return;
        }
        for (free, _) in self.free_in(span) {
            self.finish(free);
        }
        if span.first <= self.end && span.last >= self.end {
            let first = self.end;
            self.push(span.last, RecordState::Done, 0);
            self.merge_runs(first, span.last);
        }
    }

    fn finish(&mut self, span: Span) {
        self.change(span, |run| Run { state: RecordState::Done, deliveries: 0, ..run });
    }

    /// Adds a run at the end.
    fn push(&mut self, last: Offset, state: RecordState, deliveries: i16) {
        let first = core::mem::replace(&mut self.end, last.plus(1));
        let run = Run { last, state, deliveries };
        self.open += run.open(first);
        self.runs.insert(first, run);
    }

    /// Changes the runs of a span, whose ends may be within runs.
    fn change(&mut self, span: Span, to: impl Fn(Run) -> Run) {
        if span.is_empty() {
            return;
        }
        self.split(span.first);
        self.split(span.last.plus(1));
        for (first, run) in self.runs.range_mut(span.first..=span.last) {
            self.open -= run.open(*first);
            *run = to(*run);
            self.open += run.open(*first);
        }
        self.merge_runs(span.first, span.last);
    }

    /// Splits the run that contains `at`, if there is one.
    fn split(&mut self, at: Offset) {
        let Some((_, run)) = self.runs.range_mut(..at).next_back() else { return };
        if run.last >= at {
            let tail = *run;
            run.last = at.plus(-1);
            self.runs.insert(at, tail);
        }
    }

    /// Merges equal runs around a change, and removes those at the start that are done.
    fn merge_runs(&mut self, first: Offset, last: Offset) {
        let mut at = self.runs.range(..first).next_back().map_or(first, |(at, _)| *at);
        while let Some(run) = self.runs.get(&at).copied().filter(|_| at <= last) {
            let next = run.last.plus(1);
            match self.runs.get(&next).copied() {
                Some(other) if other.is_like(run) => {
                    self.runs.remove(&next);
                    self.runs.insert(at, other);
                }
                _ => at = next,
            }
        }
        while let Some(entry) = self.runs.first_entry()
            && entry.get().state == RecordState::Done
        {
            self.start = entry.remove().last.plus(1);
        }
        if self.runs.is_empty() {
            self.start = self.end;
        }
    }
}

/// The member has not acquired one of the records: INVALID_RECORD_STATE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotHeld;

impl Run {
    fn released(self, limits: Limits) -> Run {
        match self.deliveries >= limits.deliveries_max {
            true => Run { state: RecordState::Done, deliveries: 0, ..self },
            false => Run { state: RecordState::Available, ..self },
        }
    }

    fn open(&self, first: Offset) -> usize {
        match self.state {
            RecordState::Done => 0,
            _ => Span { first, last: self.last }.len(),
        }
    }

    fn is_like(&self, other: Run) -> bool {
        (self.state, self.deliveries) == (other.state, other.deliveries)
    }
}

/// The number of a run's records to deliver together, and whether to deliver them apart from other
/// records. From half the delivery limit on, this is half the run, then a quarter, and finally one
/// record.
fn throttled(len: usize, deliveries: i16, deliveries_max: i16) -> (usize, bool) {
    let from = (deliveries_max / 2 + deliveries_max % 2).max(2);
    if deliveries < from {
        return (len, false);
    }
    let halved = len.checked_shr(u32::try_from(deliveries - from + 1).unwrap_or(0)).unwrap_or(0);
    let is_last = deliveries + 1 >= deliveries_max;
    (if is_last { 1 } else { halved.max(1) }, true)
}
