//! Produce responses that are waiting for a flush on this gateway or on other replicas.

use super::checks::Checks;
use crate::error::ErrorCode;
use crate::node::connections::{Answered, Caller};
use crate::node::produce::SentBack;
use crate::types::{Offset, PartitionNumber, Time};
use crate::wire::produce::{PartitionProduceResponse, ProduceResponse};
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

/// Answers that wait for the flash.
#[derive(Debug, Default)]
pub(in crate::node) struct Produces {
    next_id: u64,
    waiting: BTreeMap<u64, Waiting>,
    /// Requests whose batches are looked into first.
    pub checks: Checks,
    pub sent_back: SentBack,
    /// Empty topics that the change in flight replaces. They accept no records meanwhile.
    pub replaced: Vec<crate::types::TopicId>,
    /// Who waits for which end of a partition, ascending by the end that it waits for.
    by_partition: BTreeMap<(PartitionNumber, Acks), VecDeque<(Offset, u64)>>,
    deadlines: BTreeSet<(Time, u64)>,
}

/// Whose flash a producer waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::node) enum Acks {
    /// The leader's.
    Leader,
    /// That of every in-sync replica.
    All,
}

#[derive(Debug)]
struct Waiting {
    caller: Caller,
    /// As it will be, unless something fails meanwhile. `None`: nobody reads it.
    response: Option<ProduceResponse>,
    /// Partitions whose durable end is not there yet.
    partitions: usize,
    /// The flash of this gateway is waited for as long as it takes; others are not.
    deadline: Option<Time>,
}

impl Waiting {
    fn answer(self) -> (Caller, Answered) {
        let reply = |response| Answered::Reply(self.caller.frame(&response));
        (self.caller, self.response.map_or(Answered::NoReply, reply))
    }

    /// The answer when what was appended may be lost: everything that was not refused is to be sent
    /// again.
    fn failed(mut self, code: ErrorCode) -> (Caller, Answered) {
        let topics = self.response.iter_mut().flat_map(|response| &mut response.responses);
        let partitions = topics.flat_map(|topic| &mut topic.partition_responses);
        for partition in partitions.filter(|partition| !partition.error_code.is_error()) {
            let index = partition.index;
            *partition = PartitionProduceResponse {
                index,
                error_code: code,
                base_offset: -1,
                ..PartitionProduceResponse::default()
            };
        }
        self.answer()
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

    /// The answers that may leave now that a partition is on this gateway's flash up to `durable`,
    /// and on that of every in-sync replica up to `high_watermark`.
    pub fn advanced(
        &mut self,
        number: PartitionNumber,
        durable: Offset,
        high_watermark: Offset,
    ) -> Vec<(Caller, Answered)> {
        let mut answers = self.moved(Acks::Leader, number, durable);
        answers.extend(self.moved(Acks::All, number, high_watermark));
        answers
    }

    fn moved(
        &mut self,
        acks: Acks,
        number: PartitionNumber,
        end: Offset,
    ) -> Vec<(Caller, Answered)> {
        let mut answers = Vec::new();
        let Some(queue) = self.by_partition.get_mut(&(number, acks)) else { return answers };
        while queue.front().is_some_and(|(wanted, _)| *wanted <= end) {
            let Some((_, id)) = queue.pop_front() else { break };
            let Some(waiting) = self.waiting.get_mut(&id) else { continue };
            waiting.partitions -= 1;
            if waiting.partitions == 0
                && let Some(waiting) = self.waiting.remove(&id)
            {
                forget_deadline(&mut self.deadlines, &waiting, id);
                answers.push(waiting.answer());
            }
        }
        if queue.is_empty() {
            self.by_partition.remove(&(number, acks));
        }
        answers
    }

    fn take(&mut self, id: u64) -> Option<Waiting> {
        let waiting = self.waiting.remove(&id)?;
        forget_deadline(&mut self.deadlines, &waiting, id);
        Some(waiting)
    }

    pub fn deadline(&self) -> Option<Time> {
        self.deadlines.first().map(|(time, _)| *time)
    }

    /// Those who have waited for as long as they said they would.
    pub fn expired(&mut self, now: Time) -> Vec<(Caller, Answered)> {
        let mut answers = Vec::new();
        while let Some((time, id)) = self.deadlines.first().copied()
            && time <= now
        {
            self.deadlines.remove(&(time, id));
            let waiting = self.waiting.remove(&id);
            answers.extend(waiting.map(|one| one.failed(ErrorCode::REQUEST_TIMED_OUT)));
        }
        answers
    }

    /// Everyone who waits for a partition that is gone, or is led elsewhere.
    pub fn failed(&mut self, number: PartitionNumber, code: ErrorCode) -> Vec<(Caller, Answered)> {
        let queues =
            [Acks::Leader, Acks::All].map(|acks| self.by_partition.remove(&(number, acks)));
        let queued: Vec<(Offset, u64)> = queues.into_iter().flatten().flatten().collect();
        queued
            .into_iter()
            .filter_map(|(_, id)| self.take(id))
            .map(|waiting| waiting.failed(code))
            .collect()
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
