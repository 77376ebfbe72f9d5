//! Limits the memory of records that are queued or in flight, in total and for each partition.
//!
//! A partition whose gateways are offline may be blocked for hours. MQTT can apply backpressure
//! only by withholding acknowledgements and not reading, so that partition's clients are blocked
//! too, but other clients must not be. Half of the memory is therefore divided into equal shares,
//! each reserved for one partition. The other half is a common pool, first come, first served.
//!
//! | partition | common pool | may push |
//! |---|---|---|
//! | below its share | any state | yes |
//! | at its share | has space | yes |
//! | at its share | exhausted | no, until its own or other batches are acknowledged |
//!
//! So a gateway's only partition may use all of the memory. One stalled partition out of four may
//! use five eighths, which leaves each of the others one eighth, more than they have in flight. A
//! connection that publishes to a full partition is not read until there is space again, whatever
//! it would publish next, because its packets are processed in order.
//!
//! A share with any space left accepts a record of any size. If large records for many stalled
//! partitions add up to twice the limit, no more records are accepted. Packets that wait count
//! against the memory for MQTT input, so enough of them also hold up other clients' large packets.

use super::{Ingest, PartitionHandle};
use weir_protocol::limits::Memory;

/// Maximum number of queued bytes, not counting the last record of each partition.
pub(crate) const QUEUED_BYTES_MAX: usize = 8 << 20;

/// The halves of that limit: the partitions' reserved shares, and the common pool.
const SHARES_BYTES: usize = QUEUED_BYTES_MAX / 2;
const COMMON_BYTES: usize = QUEUED_BYTES_MAX - SHARES_BYTES;

/// Limits for lazy records: for a partition that is keeping up, and for all partitions together.
const LAZY_PARTITION_BYTES: usize = 64 << 10;
const LAZY_BYTES: usize = 768 << 10;

/// Size from which a record counts as large. See [`Ingest::is_busy_for`].
const LARGE_BYTES: usize = QUEUED_BYTES_MAX / 4;

#[derive(Debug, Default)]
pub(super) struct QueueMemory {
    queued_bytes: usize,
    /// Size of each partition's share.
    share_bytes: usize,
    /// Total bytes that partitions have queued beyond their shares.
    beyond_bytes: usize,
}

impl QueueMemory {
    /// Recomputes the shares, given the bytes that each partition has queued.
    pub fn divide(&mut self, queued: impl ExactSizeIterator<Item = usize>) {
        let share_bytes = (SHARES_BYTES / queued.len().max(1)).max(1);
        *self = QueueMemory { share_bytes, ..QueueMemory::default() };
        queued.for_each(|bytes| self.changed(0, bytes));
    }

    /// Accounts for a change in a partition's queued bytes.
    pub fn changed(&mut self, before: usize, after: usize) {
        let beyond = |bytes: usize| bytes.saturating_sub(self.share_bytes);
        self.beyond_bytes = self.beyond_bytes + beyond(after) - beyond(before);
        self.queued_bytes = self.queued_bytes + after - before;
    }

    fn is_exceeded(&self) -> bool {
        self.queued_bytes >= 2 * QUEUED_BYTES_MAX
    }
}

impl Ingest {
    /// Whether more records may be pushed to a partition. If not, the caller must stop reading from
    /// the publisher.
    pub fn has_capacity(&self, handle: PartitionHandle) -> bool {
        let bytes = self.partitions[handle.index()].queued_bytes();
        let memory = &self.memory;
        let free = bytes < memory.share_bytes || memory.beyond_bytes < COMMON_BYTES;
        free && !memory.is_exceeded()
    }

    /// Whether so little is queued that no partition needs to be checked.
    pub fn has_capacity_everywhere(&self) -> bool {
        self.memory.queued_bytes < COMMON_BYTES
    }

    /// Whether a partition has enough queued to keep the disk busy. Publishers that do not wait for
    /// acknowledgements should then wait for its next response, or they would fill all the memory.
    pub fn is_saturated(&self, handle: PartitionHandle) -> bool {
        let partition = &self.partitions[handle.index()];
        self.memory.queued_bytes >= LAZY_BYTES
            && partition.queued_bytes() >= LAZY_PARTITION_BYTES
            && partition.is_moving()
    }

    /// Whether a record of this size should wait because it is large and enough large batches are
    /// already queued or in flight.
    pub fn is_busy_for(&self, bytes: usize, memory: Memory) -> bool {
        if bytes < LARGE_BYTES {
            return false;
        }
        let moving = self.partitions.iter().filter(|partition| partition.is_moving());
        let large = moving.flat_map(|it| it.batch_sizes()).filter(|it| *it >= LARGE_BYTES);
        large.count() >= memory.mqtt_large_batches()
    }

    /// Whether publishers that are blocked on a partition should retry. This requires a fair amount
    /// of free memory, so that they do not all wake up for every response.
    pub fn has_capacity_again(&self, handle: PartitionHandle) -> bool {
        let bytes = self.partitions[handle.index()].queued_bytes();
        let memory = &self.memory;
        let free = bytes <= memory.share_bytes / 2 || memory.beyond_bytes <= COMMON_BYTES / 2;
        free && !memory.is_exceeded()
    }

    pub fn queued_bytes(&self) -> usize {
        self.memory.queued_bytes
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::ingest::{
        AckToken, LOCAL, PRODUCE_VERSION, PartitionMetadata, Record, TopicMetadata,
    };
    use bytes::Bytes;
    use std::time::{Duration, Instant};
    use weir_protocol::error::ErrorCode;
    use weir_protocol::rng::Rng;
    use weir_protocol::types::NodeId;
    use weir_protocol::wire::produce::{
        PartitionProduceResponse, ProduceRequest, ProduceResponse, TopicProduceResponse,
    };
    use weir_protocol::wire::{ApiKey, Frame, Message, decode_request_header, encode_response};

    type HasCapacity = fn(&Ingest, PartitionHandle) -> bool;

    /// Partitions, some temporarily without a leader, and clients that fill each to its limit.
    struct World {
        ingest: Ingest,
        handles: Vec<PartitionHandle>,
        /// Whether each partition is without a leader.
        offline: Vec<bool>,
        /// The response of the others.
        error: ErrorCode,
        pushed: Vec<usize>,
        durable: usize,
        now: Instant,
        rng: Rng,
        record_bytes_max: u64,
        has_capacity: HasCapacity,
    }

    impl World {
        fn new(seed: u64, has_capacity: HasCapacity) -> World {
            let mut rng = Rng::new(seed);
            let partitions = 1 + rng.below(12) as usize;
            let record_bytes_max = [100, 10_000, 1_000_000][rng.below(3) as usize];
            let (mut ingest, now) = (Ingest::new(NodeId(1), 7, 0), Instant::now());
            let topic = ingest.topic("t", partitions as u32, crate::ingest::Kind::Plain);
            let found = PartitionMetadata { end: 0, leader: NodeId(1) };
            let found =
                TopicMetadata { partitions: vec![found; partitions], ..TopicMetadata::default() };
            ingest.opened(topic, &found, now);
            World {
                ingest,
                handles: (0..partitions).map(PartitionHandle::new).collect(),
                offline: (0..partitions).map(|_| rng.percent(40)).collect(),
                error: ErrorCode::NONE,
                pushed: vec![0; partitions],
                durable: 0,
                now,
                rng,
                record_bytes_max,
                has_capacity,
            }
        }

        /// Pushes a random number of records to each partition, within its limit. Stalled
        /// partitions get the most.
        fn push(&mut self) {
            for at in 0..self.handles.len() {
                let most = if self.offline[at] { 10_000 } else { 10 };
                for _ in 0..self.rng.below(most) {
                    if !(self.has_capacity)(&self.ingest, self.handles[at]) {
                        break;
                    }
                    let value = vec![0; self.rng.below(self.record_bytes_max) as usize];
                    let record =
                        Record { timestamp: 1, key: b"k", value: Some(&value), headers: &[] };
                    self.ingest.push(self.handles[at], &record, AckToken::Untracked, self.now);
                    self.pushed[at] += 1;
                }
            }
        }

        /// Sends all possible requests and responds to them.
        fn respond(&mut self) {
            self.now += Duration::from_secs(3);
            for topic in self.ingest.take_leader_lookups() {
                self.ingest.leaders_found(topic.0, &[], self.now);
            }
            self.ingest.resume(self.now);
            while let Some(request) = self.ingest.request(LOCAL, self.now) {
                let reply = self.node(&request);
                let answer = self.ingest.reply(LOCAL, reply, self.now, &mut Vec::new()).unwrap();
                self.durable += answer.durable.iter().map(|(_, records)| records).sum::<usize>();
            }
        }

        fn node(&self, request: &Bytes) -> Frame {
            let (header, mut reader) = decode_request_header(request).unwrap();
            let request = ProduceRequest::decode(&mut reader, PRODUCE_VERSION).unwrap();
            let mut response = ProduceResponse::default();
            for topic in request.topic_data {
                let answer = |index: i32| {
                    let offline = self.offline[index as usize];
                    let error_code =
                        if offline { ErrorCode::NOT_LEADER_OR_FOLLOWER } else { self.error };
                    PartitionProduceResponse { index, error_code, ..Default::default() }
                };
                let partition_responses =
                    topic.partition_data.iter().map(|part| answer(part.index)).collect();
                response.responses.push(TopicProduceResponse {
                    name: topic.name,
                    partition_responses,
                    ..Default::default()
                });
            }
            encode_response(&response, ApiKey::Produce, PRODUCE_VERSION, header.correlation_id)
        }

        /// Checks that stalled partitions never starve the others, and that memory is bounded.
        fn check(&self) -> Result<(), String> {
            let moving = self.handles.iter().zip(&self.offline).filter(|(_, offline)| !**offline);
            for (handle, _) in moving {
                if !(self.has_capacity)(&self.ingest, *handle) {
                    return Err(format!(
                        "{handle:?} moves and has no room: {:?}",
                        self.ingest.memory
                    ));
                }
            }
            let queued = self.ingest.partitions.iter().map(|p| p.queued_bytes()).sum::<usize>();
            assert_eq!(self.ingest.queued_bytes(), queued);
            let last_ones = self.handles.len() * (self.record_bytes_max as usize + 200);
            match queued <= QUEUED_BYTES_MAX + last_ones {
                true => Ok(()),
                false => Err(format!("{queued} bytes wait")),
            }
        }
    }

    fn run(seed: u64, has_capacity: HasCapacity) -> Result<(), String> {
        let mut world = World::new(seed, has_capacity);
        for _ in 0..6 {
            world.push();
            world.respond();
            world.check()?;
        }
        world.offline.fill(false);
        world.respond();
        let pushed: usize = world.pushed.iter().sum();
        assert_eq!((world.durable, world.ingest.queued_bytes()), (pushed, 0), "all is there");
        let all = world.handles.iter().all(|handle| world.ingest.has_capacity_again(*handle));
        if all { Ok(()) } else { Err("who waited is not told that there is room".into()) }
    }

    #[test]
    fn a_stalled_partition_does_not_starve_the_others() {
        for seed in 0..200 {
            run(seed, Ingest::has_capacity).unwrap_or_else(|what| panic!("seed {seed}: {what}"));
        }
    }

    #[test]
    fn the_checks_catch_a_queue_without_shares_or_without_a_bound() {
        let common = |ingest: &Ingest, _| ingest.queued_bytes() < QUEUED_BYTES_MAX;
        assert!((0..200).any(|seed| run(seed, common).is_err_and(|what| what.contains("no room"))));
        let endless = |_: &Ingest, _| true;
        assert!((0..200).any(|seed| run(seed, endless).is_err_and(|what| what.contains("wait"))));
    }

    #[test]
    fn large_records_take_turns_but_do_not_wait_for_a_stalled_partition() {
        let mut world = World::new(1, Ingest::has_capacity);
        let value = vec![0; LARGE_BYTES];
        let record = Record { timestamp: 1, key: b"k", value: Some(&value), headers: &[] };
        let is_busy = |world: &World, bytes| {
            [Memory::SMALLEST, Memory::default()].map(|it| world.ingest.is_busy_for(bytes, it))
        };
        for count in 0..2 {
            assert_eq!(is_busy(&world, LARGE_BYTES), [count == 1, false]);
            world.ingest.push(world.handles[0], &record, AckToken::Untracked, world.now);
        }
        assert_eq!([LARGE_BYTES, 100].map(|bytes| is_busy(&world, bytes)), [[true; 2], [false; 2]]);
        world.offline.fill(true);
        world.respond();
        assert_eq!(is_busy(&world, LARGE_BYTES), [false; 2]);
    }

    #[test]
    fn a_large_record_keeps_its_turn_while_the_limit_of_its_topic_is_raised() {
        let mut world = World::new(1, Ingest::has_capacity);
        let value = vec![0; LARGE_BYTES];
        let record = Record { timestamp: 1, key: b"k", value: Some(&value), headers: &[] };
        world.ingest.push(world.handles[0], &record, AckToken::Untracked, world.now);
        (world.offline[0], world.error) = (false, ErrorCode::MESSAGE_TOO_LARGE);
        world.respond();
        assert!(world.ingest.next_to_open().is_some_and(|it| it.batch_bytes.is_some()));
        assert!(world.ingest.is_busy_for(LARGE_BYTES, Memory::SMALLEST));
    }

    #[test]
    fn the_only_partition_may_use_all_the_memory() {
        let mut memory = QueueMemory::default();
        memory.divide([0].into_iter());
        memory.changed(0, QUEUED_BYTES_MAX - 1);
        assert!(memory.beyond_bytes < COMMON_BYTES);
        memory.changed(QUEUED_BYTES_MAX - 1, QUEUED_BYTES_MAX);
        assert_eq!((memory.beyond_bytes, memory.queued_bytes), (COMMON_BYTES, QUEUED_BYTES_MAX));
    }
}
