//! Replaces the committed batches of users' topics with [packs](crate::pack), oldest first.
//!
//! | state | event | next state |
//! |---|---|---|
//! | idle | a partition has enough for a full pack | reading |
//! | reading | a pack is full, or the next batch cannot join it | packing |
//! | packing | the driver has answered | reading while there is enough; then writing |
//! | writing | the packs are durable | idle |
//! | any | the partition is truncated or rewritten | idle |
//!
//! Several packs share a commit, because each commit costs a flush and half a block. The newest
//! records stay as they are, for the readers that are a little behind. Smaller packs are made only
//! if many partitions together keep a log short of space.
//!
//! Batches that are larger than a pack or do not shrink by a quarter are left alone, and so is a
//! growing amount after them: a topic of photos is hardly read. Compacted and internal topics are
//! never packed, and records that expire within hours only when space is short.

use crate::api::{Batches, CodecError, FetchError, FetchSpec, Replacement};
use crate::maintenance::rewrite::{Request, Response, Task};
use crate::pack::{self, PLAIN_BYTES_MAX};
use crate::policy::RetentionClass;
use crate::stats::PackingStats;
use crate::store::Store;
use crate::store::index::partition::Partition;
use alloc::vec::Vec;
use core::cmp::Reverse;
use weir_protocol::batch::Header;
use weir_protocol::small::SmallMap;
use weir_protocol::types::{Nanos, Offset, PartitionNumber, Time};

/// The most packs in one commit.
const PACKS_MAX: usize = 16;

/// After repeated failures, one part in 2 to the power of this is still tried.
const FAILURES_MAX: u8 = 4;

/// The gateway is busy if it appends this much within this time, or reads it for clients that are
/// catching up. It stays so for a while.
const BUSY_BYTES: u64 = 1 << 20;
const BUSY_WITHIN: Nanos = Nanos(250_000_000);
const BUSY_FOR: Nanos = Nanos(1_000_000_000);

#[derive(Debug, Default)]
pub struct Packer {
    is_enabled: bool,
    /// Whether to look for a partition at the next turn.
    is_wanted: bool,
    job: Option<Job>,
    /// The number of attempts in a row that have failed, for the partitions that have any.
    failures: SmallMap<PartitionNumber, u8>,
    /// The jobs in a row that lacked memory or space.
    failed_jobs: u32,
    /// The log's appended bytes at the last look.
    looked_at_bytes: u64,
    appends: Load,
    reads: Load,
    read_bytes: u64,
    /// Whether producers could be held back at the last turn, and when they were last let go.
    may_hold_back: bool,
    is_busy: bool,
    released_at: Time,
}

/// Follows a growing count of bytes, to tell whether it keeps the gateway busy.
#[derive(Debug, Default)]
struct Load {
    /// A time and the count then, by which the rate is measured.
    sample: (Time, u64),
    busy_until: Time,
}

impl Load {
    fn note(&mut self, now: Time, bytes: u64) {
        if bytes - self.sample.1 >= BUSY_BYTES {
            let is_busy = now.since(self.sample.0) < BUSY_WITHIN;
            self.busy_until = if is_busy { now + BUSY_FOR } else { Time::ZERO };
            self.sample = (now, bytes);
        }
    }
}

#[derive(Debug)]
struct Job {
    number: PartitionNumber,
    /// The partition's count of changes when the job began.
    changes: u32,
    state: State,
    /// The offset that is read next, and the end of the last read.
    next: Offset,
    read_end: Offset,
    /// The batches for the next pack, and the first of them.
    plain: Vec<u8>,
    first: Option<Header>,
    packs: Vec<Replacement>,
    packs_bytes: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Reading,
    /// The batches are complete.
    Full,
    /// Other work has its turn before the next pack.
    Pausing,
    Writing,
    Finished,
    /// Nothing was written, and the same offsets are tried again later.
    Abandoned,
}

/// The bytes of batches in a full pack. Its copy must fit into a slot.
fn plain_bytes_max(store: &Store) -> usize {
    PLAIN_BYTES_MAX.min(store.geometry().slot_bytes as usize / 2)
}

fn is_short(store: &Store) -> bool {
    store.space().available() <= store.space().tight().max(store.space().count() / 4)
}

fn may_pack(store: &Store, partition: &Partition) -> bool {
    partition.policy.may_pack()
        && (partition.policy.lane != RetentionClass::Short || is_short(store))
}

fn enough_bytes(store: &Store) -> u64 {
    plain_bytes_max(store) as u64 / 4 * 5
}

/// Whether there is enough for a full pack from an offset on.
fn has_enough(store: &Store, partition: &Partition, from: Offset) -> bool {
    partition.final_bytes_from(from, enough_bytes(store)) >= enough_bytes(store)
}

impl Packer {
    /// Returns whether that changes anything.
    pub fn enable(&mut self) -> bool {
        !core::mem::replace(&mut self.is_enabled, true)
    }

    pub fn add_stats(&self, store: &Store, stats: &mut PackingStats) {
        stats.is_enabled = self.is_enabled;
        stats.is_outrun = self.is_outrun(store);
        stats.failures = self.failed_jobs;
    }

    fn is_idle(&self) -> bool {
        self.job.is_none()
    }

    pub fn number(&self) -> Option<PartitionNumber> {
        self.job.as_ref().map(|job| job.number)
    }

    /// Whether packing is about to free space, or about to find out that it cannot.
    pub fn is_promising(&self) -> bool {
        self.is_wanted
            || self.job.as_ref().is_some_and(|it| !self.failures.contains_key(&it.number))
    }

    /// Starts a job if there is enough to pack, and returns whether it did. After a job has failed,
    /// only [`Packer::want`] starts the next.
    pub fn start(&mut self, store: &Store) -> bool {
        if !self.is_enabled || !self.is_idle() || self.failed_jobs > 0 {
            return false;
        }
        self.job = self.choose(store);
        !self.is_idle()
    }

    /// Requests a look at the partitions, and returns whether that needs a new turn.
    pub fn want(&mut self) -> bool {
        self.is_wanted = self.is_enabled && self.is_idle();
        self.is_wanted
    }

    /// Notes a commit, and returns whether enough was appended for another look.
    pub fn note_commit(&mut self, now: Time, store: &Store) -> bool {
        let appended = store.written().payload_bytes;
        self.appends.note(now, appended);
        appended - self.looked_at_bytes >= plain_bytes_max(store) as u64 / 4
    }

    /// Notes batches that were read from the disk for a client.
    pub fn note_read(&mut self, now: Time, batches: &Batches) {
        self.read_bytes += batches.iter().map(|batch| batch.len() as u64).sum::<u64>();
        self.reads.note(now, self.read_bytes);
    }

    pub fn read_bytes(&self) -> u64 {
        self.read_bytes
    }

    pub fn note_time(&mut self, now: Time) {
        // Devices and in-sync followers are not held back, and may keep the gateway busy for ever.
        if now.since(self.released_at) >= BUSY_FOR {
            self.released_at = now;
        }
        self.may_hold_back = now != self.released_at;
        self.is_busy = now < self.appends.busy_until;
    }

    /// Whether producers are about to fill the log with records that it could still pack. They are
    /// held back for no longer than [`BUSY_FOR`] at a time.
    pub fn is_outrun(&self, store: &Store) -> bool {
        let space = store.space();
        let limit = if self.is_busy { space.tight() } else { space.pressure() };
        self.may_hold_back && self.is_promising() && space.available() <= limit
    }

    /// The time before which packing leaves the machine to the clients.
    pub fn waits_until(&self, store: &Store) -> Time {
        if is_short(store) {
            Time::ZERO
        } else {
            self.appends.busy_until.max(self.reads.busy_until)
        }
    }

    /// Ends a job that has nothing left to do. Returns whether there may be more to pack.
    pub fn finish(&mut self, store: &mut Store) -> bool {
        let job = self.job.take_if(|job| matches!(job.state, State::Finished | State::Abandoned));
        let job = job.filter(|job| job.state == State::Finished);
        job.is_some_and(|job| store.note_packed(job.number, job.changes, job.next))
    }

    /// Chooses the partition with the most unpacked bytes. If space is short, it is the one with
    /// the oldest, because a slot is free only when all its partitions are packed.
    fn choose(&mut self, store: &Store) -> Option<Job> {
        self.looked_at_bytes = store.written().payload_bytes;
        self.failures.retain(|number, _| store.partitions().contains_key(number));
        let full = plain_bytes_max(store) as u64;
        let unpacked = |(&number, it): (&PartitionNumber, &Partition)| {
            let is_free = may_pack(store, it) && !store.is_rewriting(number);
            is_free.then(|| (it.final_bytes_from(it.packed_end, PACKS_MAX as u64 * full), number))
        };
        let all: Vec<_> = store.partitions().iter().filter_map(unpacked).collect();
        let total: u64 = all.iter().map(|(bytes, _)| bytes).sum();
        if total < full {
            self.failed_jobs = 0;
        }
        if store.space().free() <= store.space().meta_reserve() || store.is_index_full() {
            return None;
        }
        let capacity = u64::from(store.space().count()) * u64::from(store.geometry().slot_bytes);
        let is_needed = is_short(store) && total > capacity / 16;
        let enough = if is_needed { full / 16 } else { enough_bytes(store) };
        let urgency = |&(bytes, number): &(u64, PartitionNumber)| {
            let partition = &store.partitions()[&number];
            let run = partition.run_at(partition.packed_end.max(partition.log_start));
            let slot = run.filter(|_| is_short(store)).map(|run| partition.runs.at(run).slot);
            let written = slot.map(|slot| Reverse(store.space().slot(slot).seg_seq));
            (is_short(store) && !self.failures.contains_key(&number), written, bytes)
        };
        let (_, number) = all.into_iter().filter(|it| it.0 >= enough).max_by_key(urgency)?;
        let partition = &store.partitions()[&number];
        Some(Job {
            number,
            changes: partition.changes,
            state: State::Reading,
            next: partition.packed_end,
            read_end: partition.packed_end,
            plain: Vec::new(),
            first: None,
            packs: Vec::new(),
            packs_bytes: 0,
        })
    }
}

impl Job {
    /// Adds the batches that can join the pack. Stops after one that is too large for any pack, and
    /// returns its base offset.
    fn add(&mut self, batches: &Batches, bytes_max: usize) -> Option<Offset> {
        for batch in batches {
            let Ok(header) = Header::parse(batch) else {
                self.skip_to(self.read_end);
                return None;
            };
            let is_left = pack::is_pack(&header) || batch.len() > bytes_max;
            let fits = |first: &Header| {
                first.partition_leader_epoch == header.partition_leader_epoch
                    && self.plain.len() + batch.len() <= bytes_max
            };
            if self.first.as_ref().is_some_and(|first| is_left || !fits(first)) {
                self.state = State::Full;
                return None;
            }
            self.next = header.last_offset().plus(1);
            if is_left && !pack::is_pack(&header) {
                return Some(header.base_offset);
            }
            if !is_left {
                // A copy, because the batch keeps all blocks of its read in memory.
                self.plain.reserve_exact(bytes_max - self.plain.len());
                self.plain.extend_from_slice(batch);
                self.first.get_or_insert(header);
            }
        }
        if self.first.is_none() {
            self.state = State::Pausing;
        }
        None
    }

    /// Leaves the batches since `from` as they are, and more of them with each failure in a row.
    fn skip_unpackable(&mut self, from: Offset, failures: &mut u8) {
        self.next = self.next.plus((self.next.0 - from.0).saturating_mul((1 << *failures) - 1));
        (*failures, self.state) = (FAILURES_MAX.min(*failures + 1), State::Pausing);
    }

    /// Ends the pack, and continues at an offset after it.
    fn skip_to(&mut self, offset: Offset) {
        match self.first {
            Some(_) => self.state = State::Full,
            None => (self.next, self.state) = (offset, State::Pausing),
        }
    }

    fn request(&mut self, store: &Store, partition: &Partition) -> Request {
        let (bytes_max, end) = (plain_bytes_max(store), partition.final_end());
        if self.first.is_none() {
            self.next = partition.next_to_pack(self.next);
        }
        match self.state {
            State::Reading if self.next.max(partition.log_start) < end => {
                (self.next, self.read_end) = (self.next.max(partition.log_start), end);
                let left = bytes_max - self.plain.len();
                Request::ReadStored(FetchSpec::of(self.number, self.next..end, left))
            }
            State::Reading | State::Full if self.first.is_some() => {
                Request::Pack(core::mem::take(&mut self.plain).into())
            }
            State::Pausing
                if self.packs.len() < PACKS_MAX
                    && self.packs_bytes < store.move_bytes_max() / 2
                    && has_enough(store, partition, self.next) =>
            {
                self.state = State::Reading;
                Request::Yield
            }
            State::Finished | State::Abandoned => Request::Nothing,
            _ if self.packs.is_empty() => {
                self.state = State::Finished;
                Request::Nothing
            }
            _ => {
                self.state = State::Writing;
                Request::WritePacks(self.number, core::mem::take(&mut self.packs))
            }
        }
    }
}

impl Task for Packer {
    fn next(&mut self, store: &Store) -> Request {
        if core::mem::take(&mut self.is_wanted) && self.is_idle() {
            self.job = self.choose(store);
        }
        let Some(job) = &mut self.job else { return Request::Nothing };
        let partition = store.partitions().get(&job.number);
        match partition.filter(|it| it.changes == job.changes && it.policy.may_pack()) {
            Some(partition) => job.request(store, partition),
            None => {
                job.state = State::Abandoned;
                Request::Nothing
            }
        }
    }

    fn on_response(&mut self, store: &Store, response: Response) -> Request {
        let Some(job) = &mut self.job else { return Request::Nothing };
        let partition = store.partitions().get(&job.number);
        match response {
            Response::Batches(Ok(batches)) if batches.is_empty() => {
                job.skip_to(job.read_end);
            }
            Response::Batches(Ok(batches)) => {
                if let Some(from) = job.add(&batches, plain_bytes_max(store)) {
                    job.skip_unpackable(from, self.failures.entry(job.number).or_default());
                }
            }
            Response::Batches(Err(FetchError::Damaged { until })) => job.skip_to(until),
            // A sector may stay unreadable, so the rest of its slot is left alone.
            Response::Batches(Err(FetchError::Device)) => {
                let run_end = partition.and_then(|it| Some(it.run_end(it.run_at(job.next)?)));
                job.skip_to(run_end.unwrap_or(job.next));
            }
            // The log start has advanced, and the next read begins there.
            Response::Batches(Err(FetchError::OutOfRange)) => {}
            Response::Repacked(Ok(pack)) => {
                self.failures.remove(&job.number);
                (job.first, job.state) = (None, State::Pausing);
                job.packs_bytes += pack.len();
                job.packs.push(Replacement::Batch(pack));
            }
            Response::Repacked(Err(CodecError::Invalid)) => {
                let from = job.first.take().map_or(job.next, |it| it.base_offset);
                job.skip_unpackable(from, self.failures.entry(job.number).or_default());
            }
            Response::Replaced(Ok(_)) => (job.state, self.failed_jobs) = (State::Finished, 0),
            _ => {
                job.state = State::Abandoned;
                self.failed_jobs = self.failed_jobs.saturating_add(1);
            }
        }
        Request::Nothing
    }
}
