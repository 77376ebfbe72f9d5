//! Reads runs whose size is an estimate, so that `retention.bytes` can count them. See
//! [`sizes`](crate::store::index::sizes).
//!
//! A partition is read only while it seems to exceed its limit, and only until the limit is
//! accounted for. Records that cannot be read count as nothing, which at worst delays expiry.

use crate::api::{FetchError, FetchSpec};
use crate::maintenance::rewrite::{Request, Response, Task};
use crate::store::Store;
use core::ops::Range;
use weir_protocol::batch::Header;
use weir_protocol::types::{Offset, PartitionNumber};

/// Bytes to read before yielding to other work.
const TURN_BYTES: usize = 256 << 10;

#[derive(Debug, Default)]
pub struct Measurer {
    job: Option<Job>,
    previous: Option<PartitionNumber>,
    turn_bytes: usize,
}

#[derive(Debug)]
struct Job {
    number: PartitionNumber,
    /// The first offset that `bytes` covers.
    from: Offset,
    unread: Range<Offset>,
    bytes: u32,
}

impl Measurer {
    pub fn is_idle(&self) -> bool {
        self.job.is_none()
    }

    /// Chooses a run unless one is being measured. Partitions take turns, except for the one that
    /// is being compacted, whose sizes are about to change.
    pub fn choose(&mut self, store: &mut Store, compacting: Option<PartitionNumber>) {
        if self.job.is_some() {
            return;
        }
        let partitions = store.partitions();
        let later = partitions.iter().filter(|&(&number, _)| Some(number) > self.previous);
        let mut in_turn = later.chain(partitions);
        let next =
            in_turn.find(|&(&number, it)| Some(number) != compacting && it.needs_measuring());
        let Some((&number, partition)) = next else { return };
        let log_start = partition.log_start;
        self.previous = Some(number);
        self.job = store.begin_measurement(number).map(|unread| Job {
            number,
            from: unread.start.max(log_start),
            unread,
            bytes: 0,
        });
    }

    /// Stores the size of a run that has been read to its end, and returns its partition.
    pub fn finish(&mut self, store: &mut Store) -> Option<PartitionNumber> {
        let job = self.job.take_if(|job| job.unread.is_empty())?;
        store.finish_measurement(job.number, job.from, job.bytes);
        Some(job.number)
    }
}

impl Task for Measurer {
    fn next(&mut self, store: &Store) -> Request {
        let Some(Job { number, unread, .. }) = &mut self.job else { return Request::Nothing };
        let Some(partition) = store.partitions().get(number).filter(|it| it.sizes.is_measuring())
        else {
            unread.start = unread.end;
            return Request::Nothing;
        };
        unread.start = unread.start.max(partition.log_start);
        // A run that is not durable yet is read after the next commit.
        if unread.is_empty() || unread.end > partition.durable_end {
            return Request::Nothing;
        }
        if self.turn_bytes >= TURN_BYTES {
            self.turn_bytes = 0;
            return Request::Yield;
        }
        Request::ReadStored(FetchSpec::of(*number, unread.clone(), TURN_BYTES))
    }

    fn on_response(&mut self, _: &Store, response: Response) -> Request {
        let (Some(job), Response::Batches(result)) = (&mut self.job, response) else {
            return Request::Nothing;
        };
        job.unread.start = match result {
            Ok(batches) => {
                let mut next = job.unread.end;
                for batch in &batches {
                    let Ok(header) = Header::parse(batch) else { continue };
                    job.from = job.from.min(header.base_offset);
                    job.bytes = job.bytes.saturating_add(batch.len() as u32);
                    self.turn_bytes += batch.len();
                    next = header.last_offset().plus(1);
                }
                next
            }
            Err(FetchError::Damaged { until }) => until,
            // The log start has advanced, and the next read starts there.
            Err(FetchError::OutOfRange) => job.unread.start,
            Err(FetchError::Device | FetchError::UnknownPartition) => job.unread.end,
        };
        Request::Nothing
    }
}
