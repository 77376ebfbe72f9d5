//! Produce responses that are waiting for a flush on this gateway or on other replicas.

use super::BatchRejection;
use super::checks::Checks;
use crate::node::connections::{Caller, Completion};
use crate::node::produce::RetrySequences;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use weir_protocol::error::ErrorCode;
use weir_protocol::types::{Offset, PartitionNumber, Time};
use weir_protocol::wire::produce::ProduceResponse;

/// Produce requests that are waiting for their checks or for a flush.
#[derive(Debug, Default)]
pub(in crate::node) struct Produces {
    next_id: u64,
    waiting: BTreeMap<u64, Waiting>,
    /// Requests whose batches are still being checked.
    pub checks: Checks,
    pub retry_sequences: RetrySequences,
    /// Empty topics that the change in flight replaces. They accept no records meanwhile.
    pub replaced: Vec<weir_protocol::types::TopicId>,
    /// The requests waiting on each partition, in ascending order of the end offset that they need.
    by_partition: BTreeMap<(PartitionNumber, Acks), VecDeque<(Offset, u64)>>,
    deadlines: BTreeSet<(Time, u64)>,
}

/// The replicas whose flush a producer waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::node) enum Acks {
    /// The leader only.
    Leader,
    /// Every in-sync replica.
    All,
}

#[derive(Debug)]
struct Waiting {
    caller: Caller,
    /// The response, prepared as if the wait will succeed. `None` for `acks=0`.
    response: Option<ProduceResponse>,
    /// The number of partitions that have not reached their end offset.
    partitions: usize,
    /// The timeout for other replicas. The wait for the local flush is unlimited.
    deadline: Option<Time>,
}

impl Waiting {
    fn complete(self) -> (Caller, Completion) {
        let reply = |response| Completion::Reply(self.caller.frame(response));
        (self.caller, self.response.map_or(Completion::NoReply, reply))
    }

    /// Builds the response for when the appended records may be lost. Every batch that was not
    /// already rejected gets `code`, so that it is resent.
    fn failed(mut self, code: ErrorCode) -> (Caller, Completion) {
        let topics = self.response.iter_mut().flat_map(|response| &mut response.responses);
        let partitions = topics.flat_map(|topic| &mut topic.partition_responses);
        for partition in partitions.filter(|partition| !partition.error_code.is_error()) {
            *partition = BatchRejection::from(code).into_response(partition.index);
        }
        self.complete()
    }
}

impl Produces {
    pub fn wait(
        &mut self,
        (caller, response): (Caller, Option<ProduceResponse>),
        acks: Acks,
        deadline: Option<Time>,
        ends: &[(PartitionNumber, Offset)],
    ) {
        let id = self.next_id;
        self.next_id += 1;
        self.waiting.insert(id, Waiting { caller, response, partitions: ends.len(), deadline });
        self.deadlines.extend(deadline.map(|deadline| (deadline, id)));
        for (number, end) in ends {
            let queue = self.by_partition.entry((*number, acks)).or_default();
            let at = queue.partition_point(|(other, _)| other <= end);
            queue.insert(at, (*end, id));
        }
    }

    /// The partitions whose followers some request is waiting for.
    pub fn partitions(&self) -> impl Iterator<Item = PartitionNumber> {
        let awaited = self.by_partition.iter().filter(|(_, queue)| !queue.is_empty());
        awaited.filter(|((_, acks), _)| *acks == Acks::All).map(|((number, _), _)| *number)
    }

    /// Returns the responses that are complete now that a partition is durable up to `durable` on
    /// this gateway, and up to `high_watermark` on every in-sync replica.
    pub fn advanced(
        &mut self,
        number: PartitionNumber,
        durable: Offset,
        high_watermark: Offset,
    ) -> Vec<(Caller, Completion)> {
        let mut completions = Vec::new();
        self.moved((number, Acks::Leader), durable, &mut completions);
        self.moved((number, Acks::All), high_watermark, &mut completions);
        completions
    }

    fn moved(
        &mut self,
        key: (PartitionNumber, Acks),
        end: Offset,
        completions: &mut Vec<(Caller, Completion)>,
    ) {
        let Some(queue) = self.by_partition.get_mut(&key) else { return };
        while queue.front().is_some_and(|(wanted, _)| *wanted <= end) {
            let Some((_, id)) = queue.pop_front() else { break };
            let Some(waiting) = self.waiting.get_mut(&id) else { continue };
            waiting.partitions -= 1;
            if waiting.partitions == 0
                && let Some(waiting) = self.waiting.remove(&id)
            {
                forget_deadline(&mut self.deadlines, &waiting, id);
                completions.push(waiting.complete());
            }
        }
        if queue.is_empty() {
            self.by_partition.remove(&key);
        }
    }

    fn take(&mut self, id: u64) -> Option<Waiting> {
        let waiting = self.waiting.remove(&id)?;
        forget_deadline(&mut self.deadlines, &waiting, id);
        Some(waiting)
    }

    pub fn deadline(&self) -> Option<Time> {
        self.deadlines.first().map(|(time, _)| *time)
    }

    /// Fails the requests whose timeout has expired, and returns their responses.
    pub fn expired(&mut self, now: Time) -> Vec<(Caller, Completion)> {
        let mut completions = Vec::new();
        while let Some((time, id)) = self.deadlines.first().copied()
            && time <= now
        {
            self.deadlines.remove(&(time, id));
            let waiting = self.waiting.remove(&id);
            completions.extend(waiting.map(|one| one.failed(ErrorCode::REQUEST_TIMED_OUT)));
        }
        completions
    }

    /// Fails all requests waiting on a partition that was deleted or has another leader, and
    /// returns their responses.
    pub fn failed(
        &mut self,
        number: PartitionNumber,
        code: ErrorCode,
    ) -> Vec<(Caller, Completion)> {
        let queues =
            [Acks::Leader, Acks::All].map(|acks| self.by_partition.remove(&(number, acks)));
        let queued = queues.into_iter().flatten().flatten();
        queued.filter_map(|(_, id)| Some(self.take(id)?.failed(code))).collect()
    }

    pub fn drain(&mut self) -> impl Iterator<Item = Caller> + use<> {
        self.by_partition.clear();
        self.deadlines.clear();
        let waiting = core::mem::take(&mut self.waiting);
        let checked = core::mem::take(&mut self.checks).into_callers();
        waiting.into_values().map(|waiting| waiting.caller).chain(checked)
    }

    pub fn len(&self) -> usize {
        self.waiting.len()
    }
}

fn forget_deadline(deadlines: &mut BTreeSet<(Time, u64)>, waiting: &Waiting, id: u64) {
    if let Some(deadline) = waiting.deadline {
        deadlines.remove(&(deadline, id));
    }
}
