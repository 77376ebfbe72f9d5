//! Sends the batches of one transaction, in requests that are sized for the link and the target.

use std::time::Duration;

use weir_client::{
    Error, ErrorKind, Handling, LATEST, ProduceTimes, Produced, RequestKind, Result, ToPartition,
};
use weir_net::runtime;
use weir_protocol::batch::{Codec, seal};
use weir_protocol::error::ErrorCode;
use weir_protocol::small::SmallMap;

use super::slice::Slice;
use super::{Reason, Reasons, Writer, Written};
use crate::progress::{Key, Lane};
use crate::send::batch_set::PartitionBatches;
use crate::send::rebatch::TargetBatch;
use crate::send::rejection::{BatchRejection, concerns_codec, has_workaround};

/// No target closes a connection for the size of a smaller request.
const SUSPECT_BYTES_MIN: usize = 16 << 10;

/// Azure Event Hubs closes the connection on a larger request, without a response (Microsoft,
/// "Recommended configurations for Apache Kafka clients"). 1 KiB is left for the request's header.
const EVENT_HUBS_BYTES_MAX: usize = 1_046_528 - 1_024;

/// Number of times that the connection must close on one record before its size is blamed.
const CLOSES_MIN: u32 = 3;

/// A batch, identified by its part and its index there.
type Sent<'a> = (&'a PartitionBatches, usize);

impl Writer {
    /// Sends the slices. `next` gets the positions to commit, and the failures are returned. If the
    /// transaction takes too long, the slices are shortened to the batches that were sent.
    pub(super) async fn produce(
        &mut self,
        all: &mut [Slice<'_>],
        rejected: &Reasons,
        next: &mut SmallMap<Key, Written>,
        retry_for: Duration,
    ) -> Result<Reasons> {
        let (mut failed, start) = (Reasons::new(), runtime::now());
        let mut slices = all.to_vec();
        slices.retain(|slice| slice.is_included() && !rejected.contains_key(&slice.part.key));
        for Slice { part, from, to } in &slices {
            let Some(mut written) = self.written.get(&part.key).cloned() else { continue };
            if self.lane == Lane::Live {
                written.position.epoch = part.epoch;
            }
            if from == to {
                written.position.progress.advance(self.lane, part.next);
            }
            next.insert(part.key.clone(), written);
        }
        while failed.is_empty() || self.transaction.is_none() {
            slices.retain(|slice| slice.from < slice.to && !failed.contains_key(&slice.part.key));
            if slices.is_empty() {
                break;
            }
            if self.transaction.is_some() && self.link.is_overdue(runtime::elapsed(start)) {
                for slice in all.iter_mut() {
                    let unsent = slices.iter().find(|it| it.part.key == slice.part.key);
                    slice.to = unsent.map_or(slice.to, |it| it.from);
                }
                break;
            }
            let sent = self.next_request(&mut slices, &mut failed);
            for ((part, at), result) in sent.iter().zip(self.send(&sent, retry_for).await?) {
                let (batch, (topic, partition)) = (&part.batches[*at], self.partition(&part.key));
                match (result, next.get_mut(&part.key)) {
                    (Ok(produced), Some(written)) => {
                        self.appended((part, *at), produced, written)?
                    }
                    (Ok(_), None) => {}
                    (Err(error), _) => {
                        let reason = failure(error, topic.clone(), batch)?;
                        if let (Reason::Batch { .. }, Some(it)) = (&reason, &mut self.transaction) {
                            it.rewind_sequence(&topic, partition, batch.header.records_count);
                        }
                        failed.insert(part.key.clone(), reason);
                    }
                }
            }
        }
        Ok(failed)
    }

    /// Selects at most one batch for each target partition, within the size limit of a request.
    fn next_request<'a>(&self, slices: &mut [Slice<'a>], failed: &mut Reasons) -> Vec<Sent<'a>> {
        let (mut sent, mut bytes, bytes_max) = (Vec::new(), 0, self.link.request_bytes());
        for slice in slices {
            let (key, batch) = (&slice.part.key, &slice.part.batches[slice.from]);
            if batch.link_bytes() > self.link.batch_bytes_max() {
                let topic = self.topic(key);
                let context = format!("{} bytes for {topic} exceed a request", batch.link_bytes());
                let error = Error::new(ErrorKind::Code(ErrorCode::MESSAGE_TOO_LARGE), context);
                let rejection = BatchRejection::new(batch, error);
                failed.insert(key.clone(), Reason::Batch { topic, rejection });
                continue;
            }
            let is_shared = self.written.get(key).is_some_and(|it| it.position.shared.is_some());
            if is_shared && sent.iter().any(|(part, _): &Sent<'_>| part.key.0 == key.0) {
                continue;
            }
            // Send a record that may be skipped next on its own, so that no other can be the cause.
            let is_suspect = batch.header.records_count == 1 && self.is_failing(key);
            if sent.is_empty() || !is_suspect && bytes + batch.link_bytes() <= bytes_max {
                sent.push((slice.part, slice.from));
                slice.from += 1;
                bytes += batch.link_bytes();
                if is_suspect {
                    break;
                }
            }
        }
        sent
    }

    fn appended(
        &mut self,
        (part, at): Sent<'_>,
        produced: Produced,
        written: &mut Written,
    ) -> Result<()> {
        let end = produced.base_offset + i64::from(part.batches[at].header.records_count);
        let before = self.ends.insert((self.lane, part.key.clone()), end).unwrap_or(0);
        if (0..before).contains(&produced.base_offset) {
            // The next session detects this by the topic's id, and resends the missing records.
            let topic = self.topic(&part.key);
            let context = format!("topic {topic} was deleted and created again at the target");
            return Err(Error::new(ErrorKind::Code(ErrorCode::UNKNOWN_TOPIC_ID), context));
        }
        if written.position.shared.is_some() {
            match self.appended.iter_mut().find(|(topic, _)| *topic == part.key.0) {
                Some((_, offsets)) => offsets.end = offsets.end.max(end),
                None => self.appended.push((part.key.0.clone(), produced.base_offset..end)),
            }
        }
        written.position.progress.advance(self.lane, part.position_after(at));
        if self.lane == Lane::Live {
            written.position.target_next = end;
        }
        Ok(())
    }

    /// Sends batches concurrently, and returns the result of each. The outer error means that the
    /// link has failed.
    async fn send(
        &mut self,
        batches: &[Sent<'_>],
        retry_for: Duration,
    ) -> Result<Vec<Result<Produced>>> {
        let (mut request, mut bytes) = (Vec::new(), 0);
        for (part, at) in batches {
            let (batch, (topic, partition)) = (&part.batches[*at], self.partition(&part.key));
            let count = batch.header.records_count;
            let stamp = self.transaction.as_mut().map(|it| it.stamp(&topic, partition, count));
            let sealed = seal(batch.header, batch.codec, &batch.section, stamp).into();
            request.push(ToPartition { topic, partition, batch: sealed });
            bytes += batch.link_bytes();
        }
        let repeat_for = if bytes > EVENT_HUBS_BYTES_MAX { Duration::ZERO } else { retry_for };
        let times = ProduceTimes { repeat_for, carry: self.link.allowance(bytes) };
        let start = runtime::now();
        let results = match &self.transaction {
            Some(transaction) => transaction.produce(&request, times).await,
            None => self.target.produce_many(None, &request, times).await,
        };
        // If only some brokers do not respond, only their partitions fail; if none responds, the
        // link has failed. After a broken connection, the next request to the coordinator shows
        // which.
        let silent = results.iter().all(|a| a.as_ref().is_err_and(|e| e.code().is_none()));
        let errors = || results.iter().filter_map(|result| result.as_ref().err());
        let hangs = errors().find(|error| error.kind == ErrorKind::TimedOut);
        if hangs.is_some() {
            self.link.timed_out(bytes, runtime::elapsed(start));
        }
        let is_lost = |error: &Error| error.kind == ErrorKind::Network;
        let lost = batches.iter().zip(&results).filter(|(_, it)| it.as_ref().is_err_and(is_lost));
        let lost: Vec<Sent<'_>> = lost.map(|(batch, _)| *batch).collect();
        if hangs.is_none() && self.was_too_large(&lost).await? {
            return Ok(results);
        }
        let without_coordinator = errors().next().filter(|_| self.transaction.is_none());
        if let Some(error) = hangs.or(without_coordinator).filter(|_| silent) {
            return Err(error.clone());
        }
        if results.iter().all(Result::is_ok) {
            // A delay that a quota imposes counts as a slow link.
            self.link
                .request_succeeded(bytes, runtime::elapsed(start) + self.target.throttled_for());
        }
        Ok(results)
    }

    /// Whether a connection may have been closed for the size of its request, because its broker
    /// still responds to a small one. Later requests are then smaller.
    ///
    /// A bad link looks the same, so a single record is skipped only on more evidence: it fails
    /// repeatedly, and it exceeds the topic's limit or, if that is unknown, that of Event Hubs.
    async fn was_too_large(&mut self, lost: &[Sent<'_>]) -> Result<bool> {
        let bytes: usize = lost.iter().map(|(part, at)| part.batches[*at].link_bytes()).sum();
        let Some((part, at)) = lost.first().filter(|_| bytes >= SUSPECT_BYTES_MIN) else {
            return Ok(false);
        };
        let (batch, (topic, partition)) = (&part.batches[*at], self.partition(&part.key));
        if self.target.offset_at(&topic, partition, LATEST).await.is_err() {
            return Ok(false);
        }
        self.link.closed(bytes);
        if lost.len() > 1 || batch.header.records_count > 1 && !batch.passed {
            return Ok(true);
        }
        let closed = self.closed_on.entry(part.key.clone()).or_default();
        *closed = (batch.first, if closed.0 == batch.first { closed.1 + 1 } else { 1 });
        if closed.1 >= CLOSES_MIN {
            if bytes > self.message_bytes_max(&topic).await?.unwrap_or(EVENT_HUBS_BYTES_MAX) {
                self.link.lower_batch_bytes_max(bytes - 1_024);
            } else {
                log::warn!(
                    "mirror: the connection closes whenever {bytes} bytes are sent to {topic}. If \
                     the target limits the size of requests, set request_bytes_max"
                );
            }
        }
        Ok(true)
    }
}

/// Classifies a produce error as the batch's or the partition's. An error of the producer is
/// returned as `Err`.
fn failure(error: Error, topic: String, batch: &TargetBatch) -> Result<Reason> {
    // The target requires another message format, which is no fault of these records.
    if concerns_codec(&error) && batch.codec == Codec::None {
        return Ok(Reason::Partition(error));
    }
    match error.handling(Some(RequestKind::Produce)) {
        Handling::Records if has_workaround(batch, &error) => {
            Ok(Reason::Batch { topic, rejection: BatchRejection::new(batch, error) })
        }
        // Without its marker a gap would go unnoticed, so the partition waits for the target.
        Handling::Records => {
            let context = format!("the target rejects a gap marker: {}", error.context);
            Ok(Reason::Partition(Error { context, ..error }))
        }
        Handling::Retry | Handling::Refresh | Handling::Partition => Ok(Reason::Partition(error)),
        Handling::Abort | Handling::Restart | Handling::Fatal => Err(error),
    }
}
