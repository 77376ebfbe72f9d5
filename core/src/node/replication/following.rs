//! The followers on this gateway: fetch from the leader, and truncate to the common log.

use super::super::Node;
use super::log_state;
use crate::peer::Message;
use crate::replica::{self, LogState, Step};
use bytes::Bytes;
use weir_log::{Append, AppendError};
use weir_protocol::batch::{self, Header};
use weir_protocol::types::{LeaderEpoch, NodeId, PartitionNumber, Time};

impl Node {
    /// Sends the next fetch if one is due and the leader is reachable.
    pub(in crate::node) fn fetch_next(&mut self, now: Time, number: PartitionNumber) {
        self.advance_repair(now, number);
        self.trim_as_leader(now, number);
        let Some(mut state) = log_state(&self.log, number) else { return };
        if self.settings.unguarded.unmatched_ranges && self.first_lost(number).is_some() {
            return;
        }
        if !self.settings.unguarded.whole_while_damaged {
            state.durable = self.reported_durable(number, state.durable);
        }
        let Some(leader) = self.replicas.following(number).map(|it| it.leader) else { return };
        if !self.site.is_connected(leader) {
            return;
        }
        if self.log.pending_bytes() > self.settings.replica_limits.pending {
            self.replicas.schedule.set(number, None);
            self.replicas.held.insert(number);
            return;
        }
        let Some(following) = self.replicas.following(number) else { return };
        let fetch = following.follower.next_fetch(now, &state);
        let due = following.follower.deadline();
        self.replicas.schedule.set(number, Some(due));
        if let Some(fetch) = fetch {
            self.send_to_peer(leader, Message::Fetch(fetch.encode(number).into()));
        }
    }

    /// Trims the records that the leader has deleted.
    fn trim_as_leader(&mut self, now: Time, number: PartitionNumber) {
        let Some(state) = log_state(&self.log, number) else { return };
        let following = self.replicas.following(number);
        if let Some(to) = following.and_then(|it| it.follower.trim_due(&state)) {
            self.log.trim(now, number, to);
        }
    }

    /// Resumes the paused followers once enough pending bytes have been flushed.
    pub(super) fn fetch_held(&mut self, now: Time) {
        if self.log.pending_bytes() <= self.settings.replica_limits.pending {
            for number in core::mem::take(&mut self.replicas.held) {
                self.fetch_next(now, number);
            }
        }
    }

    /// Handles the leader's response to a fetch.
    pub(in crate::node) fn on_replica_response(
        &mut self,
        now: Time,
        from: NodeId,
        (number, answer): (PartitionNumber, replica::FetchReply),
        records: Bytes,
    ) {
        let Some(state) = log_state(&self.log, number) else { return };
        let (log, is_being_replaced) = (&self.log, self.is_being_replaced(number));
        let epoch_end = |epoch: LeaderEpoch| log.epoch_end(number, epoch);
        let following = self.replicas.following(number);
        let Some(following) = following.filter(|following| following.leader == from) else {
            return;
        };
        if is_being_replaced {
            following.follower.failed(now);
            return self.fetch_next(now, number);
        }
        let committed = following.follower.high_watermark();
        let steps = following.follower.answered(now, &answer, &state, epoch_end);
        self.counts.rollbacks += u64::from(following.follower.high_watermark() < committed);
        for step in steps {
            let step = match step {
                Step::Truncate(_) if self.is_compacted_backup(number, &state) => {
                    Step::RestartAt(answer.log_start)
                }
                step => step,
            };
            match step {
                Step::Truncate(to) => {
                    log::info!(
                        "partition {}: truncated to offset {to} to match the new leader's log",
                        number.0
                    );
                    self.log.truncate(now, number, to);
                }
                Step::RestartAt(start) => {
                    log::info!(
                        "partition {}: local copy discarded; copying from the leader, starting at \
                         offset {start}",
                        number.0
                    );
                    self.log.restart_at(now, number, start);
                }
                Step::Append => {
                    if let Err(error) = self.append_fetched(now, number, records.clone()) {
                        error.log(number);
                        if let Some(following) = self.replicas.following(number) {
                            following.follower.failed(now);
                        }
                        // If the log is full, the remaining steps still run: the leader's log start
                        // offset and high watermark may free space.
                        if !matches!(error, FetchedBatchError::Log(AppendError::Full)) {
                            break;
                        }
                    }
                }
                Step::HighWatermark(offset) => self.set_high_watermark(number, offset),
            }
        }
        self.fetch_next(now, number);
    }

    /// Whether this is a compacted partition that is still as it was restored. If its backup is
    /// newer than the leader's, compaction may have removed records that a truncation would make
    /// the newest of their keys again.
    fn is_compacted_backup(&self, number: PartitionNumber, state: &LogState) -> bool {
        self.image.topic_of(number).is_some_and(|topic| topic.policy.cleanup.compact.is_some())
            && state.last_epoch.is_some_and(|it| it.0 < self.image.restore_point().leader_epoch)
    }

    fn append_fetched(
        &mut self,
        now: Time,
        number: PartitionNumber,
        mut records: Bytes,
    ) -> Result<(), FetchedBatchError> {
        while let Some(next) = batch::next_batch(&mut records) {
            let (header, batch): (Header, Bytes) =
                next.map_err(|_| FetchedBatchError::Malformed)?;
            let base_offset = header.base_offset;
            let mut ours =
                log_state(&self.log, number).ok_or(FetchedBatchError::NotBehindOurLog)?;
            let end = header.last_offset().plus(1);
            if ours.start == ours.end && base_offset < ours.end && ours.end < end {
                // Records were deleted up to the middle of this batch, which is where the leader's
                // log, and so this one, starts. The batch is stored in full, and trimmed once it is
                // durable. Kafka does the same
                // (`Partition.appendRecordsToFollowerOrFutureReplica`).
                self.log.restart_at(now, number, base_offset);
                ours.end = base_offset;
            }
            while ours.end < base_offset {
                // The leader has no records here, because they were compacted or lost.
                let epoch = LeaderEpoch(header.partition_leader_epoch);
                let epoch = ours.last_epoch.unwrap_or(epoch);
                let (empty, batch) = batch::empty(ours.end, base_offset, epoch);
                self.append_one(now, number, empty, batch.into())?;
                ours.end = empty.last_offset().plus(1);
            }
            if base_offset < ours.end {
                return Err(FetchedBatchError::NotBehindOurLog);
            }
            self.append_one(now, number, header, batch)?;
        }
        Ok(())
    }

    fn append_one(
        &mut self,
        now: Time,
        number: PartitionNumber,
        header: Header,
        batch: Bytes,
    ) -> Result<(), FetchedBatchError> {
        let leader_epoch = LeaderEpoch(header.partition_leader_epoch);
        let base_offset = header.base_offset;
        let append = Append { partition: number, leader_epoch, base_offset, header, batch };
        self.log.append(now, append).map_err(FetchedBatchError::Log)
    }
}

/// The reason that fetched batches could not be appended.
#[derive(Debug)]
enum FetchedBatchError {
    Malformed,
    NotBehindOurLog,
    Log(AppendError),
}

impl FetchedBatchError {
    fn log(&self, PartitionNumber(number): PartitionNumber) {
        let warn = |why: &dyn core::fmt::Display| {
            log::warn!("partition {number}: cannot append the leader's records: {why}");
        };
        match self {
            FetchedBatchError::Log(AppendError::TooLarge) => log::warn!(
                "partition {number}: the leader sent a batch that is larger than a slot of this \
                 log, so this replica stays out of sync until the batch expires. Recreate this \
                 gateway's log with the leader's flash.slot_bytes, or lower max.message.bytes"
            ),
            FetchedBatchError::Log(error) => warn(error),
            FetchedBatchError::Malformed => warn(&"a batch is malformed"),
            FetchedBatchError::NotBehindOurLog => warn(&"they do not continue this replica's log"),
        }
    }
}
