//! Timestamp search: finds the first record at or after a given timestamp.
//!
//! Footers and batch headers locate the batch, and its records give the offset. The driver
//! decompresses the batch for this. If it cannot, the result is the batch's first offset, so a
//! consumer that starts there misses nothing.

use crate::api::{FetchError, IoResult, ReadOutcome, RequestId, TimestampHit};
use crate::store::Store;
use crate::store::reader::requests::{ReadRequest, ReadResult};
use crate::store::reader::walk::Walk;
use weir_protocol::types::{LeaderEpoch, Offset, PartitionNumber};

impl Store {
    pub fn find_timestamp(
        &mut self,
        number: PartitionNumber,
        timestamp: i64,
    ) -> Result<ReadOutcome<Option<TimestampHit>>, FetchError> {
        let request = ReadRequest::Find { partition: number, timestamp, from: Offset::ZERO };
        match self.submit_read(request)? {
            ReadOutcome::Now(found) => Ok(ReadOutcome::Now(found.into_hit())),
            ReadOutcome::Later(request_id) => Ok(ReadOutcome::Later(request_id)),
        }
    }

    /// Resumes queued searches, up to the concurrency limit.
    pub fn next_searches(&mut self) {
        while let Some(next) = self.reads.searches.next() {
            self.resume(next);
        }
    }

    /// Continues a read once its batch or pack has been unpacked, or that has failed.
    pub(super) fn unpacked(&mut self, request_id: RequestId, result: IoResult) {
        let Some(job) = self.reads.open.get_mut(&request_id) else { return };
        // The partition was truncated in the meantime.
        let Some((packed, pack)) = job.unpacking.take() else { return self.resume(request_id) };
        let mut request = job.request;
        if let Some(pack) = pack {
            return self.pack_done((request_id, request), pack, result);
        }
        let ReadRequest::Find { partition, timestamp, .. } = request else { return };
        let Ok((from, end)) = self.bounds(&request) else { return self.resume(request_id) };
        let walk = Walk { partition, from, end, seed: None };
        let hit = match result {
            IoResult::Read(batch) => walk.in_batch(&batch, timestamp),
            _ => Some(TimestampHit {
                offset: packed.base_offset.max(from),
                timestamp: packed.max_timestamp,
                leader_epoch: LeaderEpoch(packed.partition_leader_epoch),
            }),
        };
        if hit.is_some() {
            return self.complete_read(request_id, request, Ok(ReadResult::Hit(hit)));
        }
        request.advance(packed.last_offset().plus(1).max(from));
        self.proceed(request_id, request);
    }
}
