//! Tracks the open and aborted transactions of one partition (KIP-98).
//!
//! The state is derived only from batches and markers, in offset order. This applies on the leader,
//! on followers, during recovery and on truncation.
//!
//! | event | result |
//! |---|---|
//! | a producer's first batch in a transaction | the transaction is open |
//! | a marker | it has ended, and is aborted if the marker is an abort marker |
//! | the high watermark passes the marker | its end can no longer be truncated |
//! | a truncation at or below the marker | it is open again |
//! | a truncation at or below its first batch | it is forgotten |
//!
//! `read_committed` consumers read up to the *last stable offset*: every transaction below it has
//! ended, and its marker is on all in-sync replicas. The last stable offset therefore never
//! decreases.
//!
//! **Rebuilding.** Some events leave gaps in the state: recovery without a checkpoint, restoring a
//! lost batch from another gateway, and truncation below the high watermark. The partition is then
//! read again from the start. The last stable offset advances with that read, and newer events are
//! buffered until the read reaches them. A follower reads the packs that it copies in the same way.
//!
//! Checkpoint encoding (all integers are varints):
//!
//! - open transactions: count; for each: producer id, first offset;
//! - ended transactions: count; for each: producer id, first offset, marker minus first offset;
//! - aborted transactions: count; for each, in ascending marker order: producer id minus the
//!   previous one, marker minus the previous one, marker minus first offset, marker minus stable
//!   offset;
//! - the offset below which ended transactions are forgotten;
//! - the offset up to which the partition must be read again, or -1.

use super::header::Header;
use super::marker::Marker;
use crate::bytes::{Malformed, SliceReader, put_varlong};
use crate::limits::PRODUCERS_PER_PARTITION_MAX;
use crate::types::Offset;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::ops::Range;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transactions {
    /// Sorted by first offset.
    open: Vec<Open>,
    /// Sorted by marker offset. An entry is kept until the high watermark passes its marker.
    ended: VecDeque<Ended>,
    /// Sorted by marker offset.
    aborted: VecDeque<Aborted>,
    /// Transactions that ended below this offset are no longer in `ended`, so their first offsets
    /// are unknown.
    forgotten_end: Offset,
    rebuilding: Option<Rebuilding>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Open {
    producer_id: i64,
    first: Offset,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Ended {
    producer_id: i64,
    first: Offset,
    marker: Offset,
}

/// An aborted transaction. `read_committed` consumers skip the producer's records from `first` up
/// to the marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Aborted {
    pub producer_id: i64,
    pub first: Offset,
    pub marker: Offset,
    /// No transaction that ended later starts below this offset, so a search can stop here.
    stable: Offset,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Rebuilding {
    /// All batches below this offset have been read.
    at: Offset,
    /// The offset at which the read ends and the buffered events start.
    until: Offset,
    /// Events from `until` onwards, in order.
    buffered: Vec<Event>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Event {
    producer_id: i64,
    at: Offset,
    /// `None` for a data batch.
    marker: Option<Marker>,
}

/// Maximum number of events buffered during a rebuild. On overflow, the read is extended to cover
/// them instead.
const BUFFERED_EVENTS_MAX: usize = 10_000;

impl Event {
    fn of(header: &Header, at: Offset) -> Option<Event> {
        let event = Event { producer_id: header.producer_id, at, marker: header.marker };
        // Compaction keeps empty batches and markers only for their sequences and epochs.
        let counts = header.is_transactional() && header.records_count > 0;
        (counts && header.is_control() == header.marker.is_some()).then_some(event)
    }
}

impl Transactions {
    pub fn is_empty(&self) -> bool {
        *self == Transactions::default()
    }

    pub fn open_count(&self) -> usize {
        self.open.len()
    }

    /// Producers with an open transaction.
    pub fn open_producers(&self) -> impl Iterator<Item = i64> {
        self.open.iter().map(|open| open.producer_id)
    }

    /// The number of aborted transactions that consumers must be told about.
    pub fn aborted_count(&self) -> usize {
        self.aborted.len()
    }

    /// The first offset of a producer's open transaction.
    pub fn first_offset(&self, producer_id: i64) -> Option<Offset> {
        self.open.iter().find(|open| open.producer_id == producer_id).map(|open| open.first)
    }

    /// The offset below which all transactions have irrevocably ended, capped at `high_watermark`.
    pub fn last_stable_offset(&self, high_watermark: Offset) -> Offset {
        let uncommitted = self.ended.iter().filter(|ended| ended.marker >= high_watermark);
        let uncommitted = uncommitted.map(|ended| ended.first);
        let open = self.open.first().map(|open| open.first);
        let read = self.rebuilding.as_ref().map(|rebuilding| rebuilding.at);
        uncommitted.chain(open).chain(read).fold(high_watermark, Offset::min)
    }

    /// The aborted transactions that overlap `range`, in marker order.
    pub fn aborted(&self, range: Range<Offset>) -> impl Iterator<Item = &Aborted> {
        let first = self.aborted.partition_point(|aborted| aborted.marker < range.start);
        let mut is_done = false;
        let candidates = self.aborted.range(first..).take_while(move |aborted| {
            !core::mem::replace(&mut is_done, aborted.stable >= range.end)
        });
        candidates.filter(move |aborted| aborted.first < range.end)
    }

    /// Whether the batch of a producer at that offset was aborted.
    pub fn is_aborted(&self, producer_id: i64, at: Offset) -> bool {
        self.aborted(at..at.plus(1)).any(|aborted| aborted.producer_id == producer_id)
    }

    /// Applies a batch that was appended or recovered at the end of the partition.
    pub(super) fn apply(&mut self, header: &Header, base_offset: Offset) {
        let Some(event) = Event::of(header, base_offset) else { return };
        let Some(rebuilding) = &mut self.rebuilding else { return self.apply_event(event) };
        rebuilding.buffered.push(event);
        if rebuilding.buffered.len() > BUFFERED_EVENTS_MAX {
            rebuilding.until = base_offset.plus(i64::from(header.last_offset_delta) + 1);
            rebuilding.buffered.clear();
        }
    }

    fn apply_event(&mut self, event: Event) {
        let Event { producer_id, at, marker } = event;
        let known = self.open.iter().position(|open| open.producer_id == producer_id);
        let Some(marker) = marker else {
            if known.is_none() {
                self.open.push(Open { producer_id, first: at });
            }
            return;
        };
        // The transaction wrote no records to this partition.
        let Some(known) = known else { return };
        let Open { first, .. } = self.open.remove(known);
        if self.ended.len() >= PRODUCERS_PER_PARTITION_MAX {
            // The high watermark is unknown during recovery. A producer waits for a marker before
            // it continues, so only its newest transaction can be truncated.
            self.forget_first_ended();
        }
        self.ended.push_back(Ended { producer_id, first, marker: at });
        if !marker.committed {
            let stable = self.open.first().map_or(at.plus(1), |open| open.first);
            self.aborted.push_back(Aborted { producer_id, first, marker: at, stable });
        }
    }

    /// Drops ended transactions below the high watermark, which can no longer be truncated.
    pub fn forget_ended_below(&mut self, high_watermark: Offset) {
        while self.ended.front().is_some_and(|ended| ended.marker < high_watermark) {
            self.forget_first_ended();
        }
    }

    fn forget_first_ended(&mut self) {
        if let Some(ended) = self.ended.pop_front() {
            self.forgotten_end = ended.marker.plus(1);
        }
    }

    /// Undoes everything at or after `to`, the new log end offset.
    pub(super) fn truncate(&mut self, to: Offset) {
        if to <= Offset::ZERO {
            *self = Transactions::default();
            return;
        }
        let read = self.rebuilding.as_ref().map(|rebuilding| rebuilding.at);
        if to < self.forgotten_end || read.is_some_and(|read| to < read) {
            return self.rebuild(to);
        }
        if let Some(rebuilding) = &mut self.rebuilding {
            rebuilding.until = to.min(rebuilding.until);
            rebuilding.buffered.retain(|event| event.at < to);
        }
        self.open.retain(|open| open.first < to);
        while let Some(ended) = self.ended.back().copied().filter(|ended| ended.marker >= to) {
            self.ended.pop_back();
            if ended.first < to {
                let open = Open { producer_id: ended.producer_id, first: ended.first };
                let index = self.open.partition_point(|other| other.first < open.first);
                self.open.insert(index, open);
            }
        }
        while self.aborted.back().is_some_and(|aborted| aborted.marker >= to) {
            self.aborted.pop_back();
        }
    }

    /// Drops aborted transactions that ended below the new log start offset.
    pub fn trim(&mut self, log_start: Offset) {
        while self.aborted.front().is_some_and(|aborted| aborted.marker < log_start) {
            self.aborted.pop_front();
        }
    }

    /// Drops aborted transactions whose markers compaction removes. A marker is removed after all
    /// records of its transaction, and consumers must no longer wait for it.
    pub fn remove(&mut self, offsets: &Range<Offset>) {
        let first = self.aborted.partition_point(|aborted| aborted.marker < offsets.start);
        let end = self.aborted.partition_point(|aborted| aborted.marker < offsets.end);
        self.aborted.drain(first..end.max(first));
    }

    /// Discards the state and starts rebuilding it from the batches below `end`.
    pub fn rebuild(&mut self, end: Offset) {
        let rebuilding = Rebuilding { at: Offset::ZERO, until: end, buffered: Vec::new() };
        *self = Transactions { rebuilding: Some(rebuilding), ..Transactions::default() };
    }

    /// Keeps the state, and reads batches that were appended without being applied.
    pub fn read_later(&mut self, offsets: Range<Offset>) {
        let at = self.rebuilding.as_ref().map_or(offsets.start, |rebuilding| rebuilding.at);
        self.rebuilding = Some(Rebuilding { at, until: offsets.end, buffered: Vec::new() });
    }

    /// The offsets that the rebuild has yet to read.
    pub fn to_read(&self) -> Option<Range<Offset>> {
        self.rebuilding.as_ref().map(|rebuilding| rebuilding.at..rebuilding.until)
    }

    /// Applies a batch that the rebuild has read.
    pub fn read(&mut self, header: &Header) {
        let expected = self.to_read().filter(|offsets| header.last_offset() >= offsets.start);
        if expected.is_some_and(|offsets| header.base_offset < offsets.end) {
            Event::of(header, header.base_offset)
                .into_iter()
                .for_each(|event| self.apply_event(event));
            self.read_up_to(header.last_offset().plus(1));
        }
    }

    /// Advances the rebuild: all batches below `offset` have been read.
    pub fn read_up_to(&mut self, offset: Offset) {
        let Some(rebuilding) = &mut self.rebuilding else { return };
        rebuilding.at = offset.max(rebuilding.at);
        if rebuilding.at >= rebuilding.until {
            let buffered = core::mem::take(&mut rebuilding.buffered);
            self.rebuilding = None;
            buffered.into_iter().for_each(|event| self.apply_event(event));
        }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_varlong(out, self.open.len() as i64);
        for open in &self.open {
            put_varlong(out, open.producer_id);
            put_varlong(out, open.first.0);
        }
        put_varlong(out, self.ended.len() as i64);
        for ended in &self.ended {
            put_varlong(out, ended.producer_id);
            put_varlong(out, ended.first.0);
            put_varlong(out, ended.marker.0 - ended.first.0);
        }
        put_varlong(out, self.aborted.len() as i64);
        let (mut id_before, mut marker_before) = (0i64, 0);
        for aborted in &self.aborted {
            put_varlong(out, aborted.producer_id.wrapping_sub(id_before));
            put_varlong(out, aborted.marker.0 - marker_before);
            put_varlong(out, aborted.marker.0 - aborted.first.0);
            put_varlong(out, aborted.marker.0 - aborted.stable.0);
            (id_before, marker_before) = (aborted.producer_id, aborted.marker.0);
        }
        put_varlong(out, self.forgotten_end.0);
        // After a restart, the rebuild also covers the buffered events.
        let rebuilding = self.rebuilding.as_ref();
        let end = rebuilding.map(|it| it.buffered.last().map_or(it.until, |last| last.at.plus(1)));
        put_varlong(out, end.map_or(-1, |end| end.0));
    }

    pub(super) fn decode(reader: &mut SliceReader<'_>) -> Result<Transactions, Malformed> {
        let mut found = Transactions::default();
        for _ in 0..reader.varlong()? {
            found.open.push(Open { producer_id: reader.varlong()?, first: offset(reader, 0)? });
        }
        for _ in 0..reader.varlong()? {
            let (producer_id, first) = (reader.varlong()?, offset(reader, 0)?);
            found.ended.push_back(Ended { producer_id, first, marker: offset(reader, first.0)? });
        }
        let (mut producer_id, mut marker) = (0i64, Offset::ZERO);
        for _ in 0..reader.varlong()? {
            producer_id = producer_id.wrapping_add(reader.varlong()?);
            marker = offset(reader, marker.0)?;
            let mut below = || marker.0.checked_sub(reader.varlong()?).ok_or(Malformed);
            let (first, stable) = (Offset(below()?), Offset(below()?));
            found.aborted.push_back(Aborted { producer_id, first, marker, stable });
        }
        found.forgotten_end = offset(reader, 0)?;
        let end = reader.varlong()?;
        if end >= 0 {
            found.rebuild(Offset(end));
        }
        Ok(found)
    }
}

/// Reads an offset that is encoded as a non-negative delta from `before`.
pub(super) fn offset(reader: &mut SliceReader<'_>, before: i64) -> Result<Offset, Malformed> {
    let offset = before.checked_add(reader.varlong()?).filter(|offset| *offset >= before);
    offset.map(Offset).ok_or(Malformed)
}

#[cfg(test)]
mod tests;
