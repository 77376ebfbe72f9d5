//! The followers on this gateway: fetch from the leader, and truncate to the common log.

use super::super::Node;
use super::{Response, log_state};
use crate::peer::Message;
use crate::replica::{Content, LogState, Step};
use bytes::Bytes;
use weir_log::{Append, AppendError};
use weir_protocol::batch::{self, Header};
use weir_protocol::types::{LeaderEpoch, NodeId, Offset, PartitionNumber, Time};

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
        let (me, level) = (self.settings.node, self.settings.release.level);
        // The high watermark waits for an in-sync replica, and its leader's producers for packing.
        let is_behind = || self.image.state(number).is_some_and(|it| !it.is_in_sync(me));
        if self.log.pending_bytes() > self.settings.replica_limits.pending
            || self.log.is_packing_outrun() && is_behind()
        {
            self.replicas.schedule.set(number, None);
            self.replicas.held.insert(number);
            return;
        }
        let Some(following) = self.replicas.following(number) else { return };
        let fetch = following.follower.next_fetch(now, &state);
        let fetch = fetch.map(|fetch| following.copy.complete(fetch, level));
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

    /// Resumes the paused followers once the log has flushed or packed enough.
    pub(super) fn fetch_held(&mut self, now: Time) {
        if self.log.pending_bytes() <= self.settings.replica_limits.pending {
            for number in core::mem::take(&mut self.replicas.held) {
                self.fetch_next(now, number);
            }
        }
    }

    /// Handles the leader's response to a fetch.
    pub(in crate::node) fn on_replica_response(&mut self, now: Time, from: NodeId, it: Response) {
        let (number, answer) = (it.number, it.answer);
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
        let continues = following.follower.is_matched()
            && answer.leader_epoch == following.follower.leader_epoch()
            && matches!(answer.content, Content::Batches { from, .. } if from == state.end);
        let is_prepared = !continues || self.before_copy(now, &it);
        for step in steps {
            match step {
                Step::Truncate(_) if self.is_compacted_backup(number, &state) => {
                    self.copy_anew(now, &it, answer.log_start);
                }
                Step::Truncate(to) => {
                    log::info!(
                        "partition {}: truncated to offset {to} to match the new leader's log",
                        number.0
                    );
                    self.log.truncate(now, number, to);
                }
                Step::RestartAt(start) => self.copy_anew(now, &it, start),
                Step::Append if !is_prepared => self.back_off(now, number),
                Step::Append if !self.append_response(now, &it) => break,
                Step::Append => {}
                Step::HighWatermark(offset) => self.set_high_watermark(number, offset),
            }
        }
        if let Some(client) = it.extras.and_then(|extras| extras.hurried_by) {
            self.log.hurry(now, &client);
        }
        self.fetch_next(now, number);
    }

    fn copy_anew(&mut self, now: Time, response: &Response, start: Offset) {
        log::info!(
            "partition {}: local copy discarded; copying from the leader, starting at offset \
             {start}",
            response.number.0
        );
        let deleted = response.extras.as_ref().map_or(start, |extras| extras.deleted);
        self.note_discarded(response, deleted..start);
        self.log.restart_after(now, response.number, deleted..start);
    }

    fn back_off(&mut self, now: Time, number: PartitionNumber) {
        if let Some(following) = self.replicas.following(number) {
            following.follower.failed(now);
        }
    }

    /// Returns whether the remaining steps may run. They do if the log is full, because the
    /// leader's deletions and high watermark may free space.
    fn append_response(&mut self, now: Time, response: &Response) -> bool {
        let Response { number, ref records, .. } = *response;
        let appended = self.append_fetched(now, number, records.clone());
        self.after_copy(now, response);
        let Err(error) = appended else { return true };
        self.back_off(now, number);
        let is_unfit = matches!(
            error,
            FetchedBatchError::Log(AppendError::TooLarge | AppendError::UnknownFormat)
        );
        let following = self.replicas.following(number).filter(|_| is_unfit);
        if !following.is_some_and(|it| it.copy.refuse_packs(records)) {
            error.log(number);
        }
        matches!(error, FetchedBatchError::Log(AppendError::Full))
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
                self.log.restart_after(now, number, ours.deleted..base_offset);
                ours.end = base_offset;
            }
            // The leader has no records here, because they were compacted, lost or evicted.
            let is_gap = header.records_count == 0 && base_offset < ours.end && ours.end < end;
            let epoch = LeaderEpoch(header.partition_leader_epoch);
            let (until, epoch) = match is_gap {
                true => (end, epoch),
                false => (base_offset, ours.last_epoch.unwrap_or(epoch)),
            };
            while ours.end < until {
                let (empty, batch) = batch::empty(ours.end, until, epoch);
                self.append_one(now, number, empty, batch.into())?;
                ours.end = empty.last_offset().plus(1);
            }
            if is_gap {
                continue;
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
            // The log reports that itself, unless it is only making room.
            FetchedBatchError::Log(AppendError::Full) => {}
            FetchedBatchError::Log(error) => warn(error),
            FetchedBatchError::Malformed => warn(&"a batch is malformed"),
            FetchedBatchError::NotBehindOurLog => warn(&"they do not continue this replica's log"),
        }
    }
}
