//! Appends records and applies partition settings.

use crate::api::{Append, AppendError};
use crate::faults::Fault;
use crate::pack::{Contents, is_pack};
use crate::policy::{Hold, Policy, RetentionClass};
use crate::store::index::partition::Partition;
use crate::store::writer::pending::Pending;
use crate::store::{Phase, Store};
use alloc::vec::Vec;
use weir_protocol::types::{Offset, PartitionNumber, Time};

impl Store {
    pub fn write_meta_first(&mut self) {
        self.writer.meta_first = true;
    }

    pub fn append(&mut self, now: Time, append: Append) -> Result<(), AppendError> {
        let (lane, pending) = self.accept(&append)?;
        self.writer.push(now, lane, pending);
        Ok(())
    }

    pub fn append_lazily(&mut self, flush_by: Time, append: Append) -> Result<(), AppendError> {
        let (lane, pending) = self.accept(&append)?;
        self.writer.push_lazily(flush_by, lane, pending);
        Ok(())
    }

    pub fn flush_by(&mut self, time: Time) {
        self.writer.flush_by(time);
    }

    pub fn committed_at(&self) -> Time {
        self.committing_since().unwrap_or(self.window.done_at())
    }

    pub fn committing_since(&self) -> Option<Time> {
        self.commit.as_ref().map(|commit| commit.started)
    }

    /// Adds a batch to its partition, and returns the frame to write.
    fn accept(&mut self, append: &Append) -> Result<(RetentionClass, Pending), AppendError> {
        if !matches!(self.phase, Phase::Running) {
            return Err(AppendError::Fenced);
        }
        let Some(partition) = self.partitions.get_mut(&append.partition) else {
            return Err(AppendError::UnknownPartition);
        };
        let pack = is_pack(&append.header).then(|| Contents::of(&append.batch));
        let pack = pack.map(|it| it.ok_or(AppendError::UnknownFormat)).transpose()?;
        assert_eq!(append.base_offset, partition.log_end, "appends go to the log end");
        if append.batch.len() > self.geometry.batch_bytes_max() {
            return Err(AppendError::TooLarge);
        }
        partition.lane = self.writer.lane_of(append.partition, partition);
        let lane = partition.lane;
        // A truncation was diverted to the meta lane for lack of slots, and must be written first.
        let waits = lane == RetentionClass::Meta && partition.policy.lane != lane;
        // The quorum cannot repeat a write, and relies on none before it is durable.
        let is_blocked = self.is_blocked && !append.partition.is_reserved();
        if waits || is_blocked || !self.admit(lane, append) {
            self.stats.full_refusals += 1;
            return Err(AppendError::Full);
        }
        let partition = self.partitions.get_mut(&append.partition).expect("it was found above");
        partition.note_epoch(append.leader_epoch, append.base_offset);
        let begun = partition.epochs.last().filter(|&&(epoch, _)| epoch == append.leader_epoch);
        let epoch_start = begun.map_or(append.base_offset, |&(_, start)| start);
        let pending = Pending::batch(append, epoch_start);
        partition.log_end = pending.end_offset();
        partition.max_timestamp = partition.max_timestamp.max(pending.max_timestamp);
        partition.producers.apply(&append.header, append.base_offset);
        if pack.is_some() {
            let is_transactional = append.header.is_transactional();
            partition.note_copied(append.base_offset..partition.log_end, is_transactional);
            self.transactions_unread |= is_transactional;
        }
        let bytes = append.batch.len() as u64;
        partition.appended_bytes = partition.appended_bytes.saturating_add(bytes);
        self.appended_bytes += bytes;
        self.stats.payload_bytes += pack.map_or(bytes, |it| it.plain_bytes.into());
        Ok((lane, pending))
    }

    /// Returns whether the policy changed for a partition that has records.
    pub fn set_partition(&mut self, number: PartitionNumber, policy: Policy) -> bool {
        let known = self.partitions.entry(number);
        let partition = known.or_insert_with(|| Partition::new(policy.lane, Offset::ZERO));
        let changes = partition.policy != policy && partition.log_end > partition.log_start;
        partition.policy = policy;
        // Recovery only guesses the lane, from the first slot that holds the partition's records.
        partition.lane = self.writer.lane_of(number, partition);
        changes
    }

    pub fn set_holds(&mut self, number: PartitionNumber, holds: Vec<Hold>) {
        if let Some(partition) = self.partitions.get_mut(&number) {
            partition.holds = holds;
        }
    }

    pub fn set_high_watermark(&mut self, number: PartitionNumber, high_watermark: Offset) {
        if let Some(partition) = self.partitions.get_mut(&number) {
            partition.high_watermark = high_watermark;
            partition.producers.transactions.forget_ended_below(high_watermark);
        }
    }

    pub fn runs_max(&self) -> u64 {
        self.index_runs_max.into()
    }

    /// Whether the index is at its limit, so that user data may not add runs.
    pub fn is_index_full(&self) -> bool {
        let waiting = self.writer.pending() as u64;
        let full = self.space.runs + waiting >= self.runs_max();
        full && !self.faults.has(Fault::NoIndexCap)
    }
}
