//! Timestamp search: finds the first record at or after a given timestamp.
//!
//! Footers and batch headers locate the batch, and its records give the offset. The driver
//! decompresses the batch for this. If it cannot, the result is the batch's first offset, so a
//! consumer that starts there misses nothing.

use crate::api::{Answer, FetchError, IoResult, Ticket, TimestampHit};
use crate::store::Store;
use crate::store::reader::requests::{Found, Question};
use crate::store::reader::walk::Walk;
use weir_protocol::types::{LeaderEpoch, Offset, PartitionNumber};

impl Store {
    pub fn find_timestamp(
        &mut self,
        number: PartitionNumber,
        timestamp: i64,
    ) -> Result<Answer<Option<TimestampHit>>, FetchError> {
        let question = Question::Find { partition: number, timestamp, from: Offset::ZERO };
        match self.ask(question)? {
            Answer::Now(Found::Hit(hit)) => Ok(Answer::Now(hit)),
            Answer::Now(Found::Batches(_)) => unreachable!("a search is answered with a hit"),
            Answer::Later(ticket) => Ok(Answer::Later(ticket)),
        }
    }

    /// Resumes queued searches, up to the concurrency limit.
    pub fn next_searches(&mut self) {
        while let Some(next) = self.questions.searches.next() {
            self.resume(next);
        }
    }

    /// Continues a search once its batch has been decompressed, or that has failed.
    pub(super) fn unpacked(&mut self, ticket: Ticket, result: &IoResult) {
        let Some(job) = self.questions.open.get_mut(&ticket) else { return };
        // The partition was truncated in the meantime.
        let Some(packed) = job.unpacking.take() else { return self.resume(ticket) };
        let mut question = job.question;
        let Question::Find { partition, timestamp, .. } = question else { return };
        let Ok((from, end)) = self.bounds(&question) else { return self.resume(ticket) };
        let walk = Walk { partition, from, end, seed: None };
        let hit = match result {
            IoResult::Read(batch) => walk.in_batch(batch, timestamp),
            _ => Some(TimestampHit {
                offset: packed.base_offset.max(from),
                timestamp: packed.max_timestamp,
                leader_epoch: LeaderEpoch(packed.partition_leader_epoch),
            }),
        };
        match hit {
            Some(hit) => {
                self.questions.open.remove(&ticket);
                self.answer(ticket, question, Ok(Found::Hit(Some(hit))));
            }
            None => {
                question.move_on(packed.last_offset().plus(1).max(from));
                if let Some(job) = self.questions.open.get_mut(&ticket) {
                    job.question = question;
                }
                self.resume(ticket);
            }
        }
    }
}
