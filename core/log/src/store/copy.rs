//! Lets a follower copy a partition as it is stored: packs as packs, with the ages of the records
//! and the producers' sequences, which packs do not show.

use crate::api::{Age, Batches, FetchError, FetchSpec, ReadOutcome};
use crate::faults::Fault;
use crate::store::Store;
use crate::store::index::eviction::Eviction;
use crate::store::layout::arrivals::{Frames, Mark};
use crate::store::layout::frame::Kind;
use crate::store::reader::requests::{Mode, ReadRequest};
use crate::store::writer::pending::Pending;
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::Range;
use weir_protocol::types::{Offset, PartitionNumber, Time};

/// Younger records count as arriving when they are replicated.
const AGE_MS_MIN: i64 = 60_000;

/// A copy counts as going on for this long after its last old records.
const COPYING_MS: i64 = 600_000;

impl Store {
    pub fn fetch_for_replica(
        &mut self,
        spec: FetchSpec,
    ) -> Result<ReadOutcome<Batches>, FetchError> {
        let mode = if self.faults.has(Fault::CopyUnpacked) { Mode::Batches } else { Mode::Copy };
        self.submit_fetch(ReadRequest::Fetch(spec, mode))
    }

    pub fn ages(&self, number: PartitionNumber, offsets: Range<Offset>) -> Vec<Age> {
        let partition = self.partitions.get(&number).filter(|it| it.policy.may_pack());
        let marks = partition.map_or(&[][..], |it| &it.arrivals.marks);
        let first = marks.partition_point(|mark| mark.end <= offsets.start);
        let last = marks.partition_point(|mark| mark.end < offsets.end);
        let age = |mark: &Mark| Age {
            end: mark.end.min(offsets.end),
            ms: self.clock.open_ms.saturating_sub(mark.open_ms),
        };
        let covering = marks.iter().take(last + 1).skip(first);
        covering.map(age).take_while(|age| age.ms >= AGE_MS_MIN).collect()
    }

    pub fn learn_ages(&mut self, now: Time, number: PartitionNumber, ages: &[Age]) {
        let Some(partition) = self.partitions.get_mut(&number) else { return };
        self.clock.advance(now);
        let (clock, mut marks) = (self.clock.stored(), Vec::<Mark>::new());
        for age in ages {
            let open_ms = clock.open_ms.saturating_sub(age.ms.clamp(0, i64::MAX / 4));
            let mark = Mark { open_ms, end: age.end.min(partition.log_end) };
            if mark.end > marks.last().map_or(partition.log_start, |last| last.end) {
                partition.arrivals.learn(mark, clock.open_ms);
                marks.push(mark);
            }
        }
        if marks.is_empty() {
            return;
        }
        self.copied_at_ms = Some(clock.open_ms);
        let (lane, mut frames) = (partition.lane, Frames::new(&clock, usize::MAX));
        frames.put(number, marks.into_iter());
        for body in frames.finish() {
            // Otherwise the next checkpoint has them.
            if self.writer.lanes[lane as usize].has_space_for(&self.geometry, body.len()) {
                self.writer.push(now, lane, Pending::arrivals(body));
            }
        }
    }

    /// Whether old records are arriving from another replica.
    pub fn is_catching_up(&self) -> bool {
        self.copied_at_ms.is_some_and(|at_ms| self.clock.open_ms - at_ms < COPYING_MS)
    }

    pub fn adopt_sequences(&mut self, now: Time, number: PartitionNumber, sequences: Bytes) {
        let is_running = self.is_running();
        let Some(partition) = self.partitions.get_mut(&number).filter(|_| is_running) else {
            return;
        };
        if sequences.is_empty() && !partition.producers.has_sequences() {
            return;
        }
        if partition.producers.adopt_sequences(&sequences).is_err() {
            return log::warn!("partition {}: cannot read the leader's producers", number.0);
        }
        let (lane, end, bytes) = (partition.lane, partition.log_end, sequences.len());
        if bytes <= self.geometry.batch_bytes_max()
            && self.has_space_for_data(lane, bytes, self.space.meta_reserve())
        {
            let frame = Pending::with_body(Kind::ProducerSnapshot, number, end, sequences);
            self.writer.push(now, lane, frame);
        } else {
            self.checkpoint(now);
        }
    }

    /// Records that a partition which has just been restarted lacks records that were not deleted.
    pub fn note_evicted(&mut self, now: Time, number: PartitionNumber, deleted: Offset) {
        let is_running = self.is_running();
        let partition = self.partitions.get_mut(&number);
        if let Some(partition) = partition.filter(|it| is_running && deleted < it.log_start) {
            partition.eviction = Eviction::none(deleted);
            self.writer.push(now, partition.lane, Pending::log_start(number, partition));
        }
    }
}
