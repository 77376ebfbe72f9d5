//! The accounts of a budget: the bytes in use, the queues, and the process's measured memory.

use std::collections::VecDeque;
use std::task::Waker;
use std::time::{Duration, Instant};

use weir_protocol::limits::{LOG_TARGET, Memory};

use super::{Pool, Probe, Shortage, Usage};
use crate::runtime;

/// The age up to which a measurement is used, together with the bytes granted since.
const MEASUREMENT_AGE_MAX: Duration = Duration::from_millis(100);

/// Shorter waits are ordinary turn-taking, and are not logged.
const WAIT_LOGGED: Duration = Duration::from_secs(1);
const LOG_INTERVAL: Duration = Duration::from_secs(60);

const POOLS: [Pool; 5] = [Pool::Fetch, Pool::Section, Pool::Work, Pool::State, Pool::Clocks];

pub(super) struct MemoryLedger {
    memory: Memory,
    /// Bytes in use by pool, for ordinary and for large reservations.
    used: [[usize; 2]; POOLS.len()],
    waiters: VecDeque<Waiter>,
    next_id: u64,
    probe: Option<Probe>,
    /// The time of the last measurement, and its result plus the bytes granted since.
    measured: Option<(Instant, usize)>,
    refusals: u64,
    refused_at: Option<Instant>,
    logged_at: Option<Instant>,
}

/// The entry of one reservation.
#[derive(Debug)]
pub(super) struct Holding {
    pub bytes: usize,
    lane: Lane,
}

/// A pool's ordinary or large reservations, which have separate queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Lane {
    pool: Pool,
    is_large: bool,
}

struct Waiter {
    id: u64,
    lane: Lane,
    bytes: usize,
    since: Instant,
    waker: Option<Waker>,
    /// Whether its lane has room and the process has none. That may last, so others go ahead.
    is_set_aside: bool,
}

impl Holding {
    pub fn empty(pool: Pool) -> Holding {
        Holding { bytes: 0, lane: Lane { pool, is_large: false } }
    }

    fn has_turn(&self) -> bool {
        self.lane.is_large && self.bytes > 0
    }

    pub fn split(&mut self, bytes: usize) -> Holding {
        let bytes = bytes.min(self.bytes);
        self.bytes -= bytes;
        Holding { bytes, lane: self.lane }
    }
}

impl Waiter {
    fn holds_up(&self, lane: Lane) -> bool {
        self.lane == lane && !self.is_set_aside
    }
}

impl MemoryLedger {
    pub fn new(memory: Memory, probe: Option<Probe>) -> MemoryLedger {
        MemoryLedger {
            memory,
            used: Default::default(),
            waiters: VecDeque::new(),
            next_id: 0,
            probe,
            measured: None,
            refusals: 0,
            refused_at: None,
            logged_at: None,
        }
    }

    pub fn capacity(&self, pool: Pool) -> usize {
        match pool {
            Pool::Fetch | Pool::Section | Pool::Work => self.memory.pool_bytes(),
            Pool::State | Pool::Clocks => self.memory.state_bytes(),
        }
    }

    pub fn bytes_max(&self, pool: Pool) -> usize {
        match pool {
            Pool::Fetch | Pool::Section => self.memory.read_bytes_max(),
            Pool::Work => self.memory.work_bytes_max(),
            Pool::State | Pool::Clocks => self.memory.state_bytes(),
        }
    }

    pub fn has_waiters(&self) -> bool {
        !self.waiters.is_empty()
    }

    /// Whether releasing a holding would help a waiting task.
    pub fn is_awaited(&self, holding: &Holding) -> bool {
        self.waiters.iter().any(|waiter| waiter.lane == holding.lane || waiter.is_set_aside)
    }

    pub fn ordinary_bytes(&self, pool: Pool) -> usize {
        self.used[pool as usize][0]
    }

    /// Like [`Self::take`], unless a task is waiting in the same lane.
    pub fn take_in_turn(&mut self, holding: &mut Holding, more: usize) -> Result<(), Shortage> {
        let bytes = holding.bytes.saturating_add(more);
        let lane = self.lane(holding.lane.pool, bytes);
        if more == 0 {
            return Ok(());
        }
        if self.waiters.iter().any(|waiter| waiter.holds_up(lane)) {
            return Err(Shortage { bytes, is_permanent: bytes > self.bytes_max(lane.pool) });
        }
        self.take(holding, more)
    }

    /// Like [`Self::take`], but a holding becomes large only in its turn.
    pub fn grow(&mut self, holding: &mut Holding, more: usize) -> Result<(), Shortage> {
        let lane = self.lane(holding.lane.pool, holding.bytes.saturating_add(more));
        match lane.is_large && !holding.has_turn() {
            true => self.take_in_turn(holding, more),
            false => self.take(holding, more),
        }
    }

    /// Adds `more` bytes to a holding if they are free.
    fn take(&mut self, holding: &mut Holding, more: usize) -> Result<(), Shortage> {
        let (pool, bytes) = (holding.lane.pool, holding.bytes.saturating_add(more));
        let lane = if holding.has_turn() { holding.lane } else { self.lane(pool, bytes) };
        let fits = match holding.has_turn() {
            true => self.used(lane).saturating_add(more) <= self.bytes_max(pool),
            false => self.lane_has_room(lane, if lane.is_large { bytes } else { more }),
        };
        if !fits || !self.process_has_room(more) {
            if pool.is_lasting() {
                self.count_refusal(pool, more);
            }
            return Err(Shortage { bytes, is_permanent: bytes > self.bytes_max(pool) });
        }
        self.book(holding, Holding { bytes, lane });
        Ok(())
    }

    pub fn force(&mut self, holding: &mut Holding, more: usize) {
        self.book(holding, Holding { bytes: holding.bytes + more, lane: holding.lane });
    }

    pub fn shrink(&mut self, holding: &mut Holding, bytes: usize) {
        // A reservation that is no longer large ends its turn if the pool has room for it.
        let ordinary = Lane { is_large: false, ..holding.lane };
        let fits = self.lane(ordinary.pool, bytes) == ordinary
            && *self.used(ordinary) + bytes <= self.capacity(ordinary.pool);
        self.book(holding, Holding { bytes, lane: if fits { ordinary } else { holding.lane } });
    }

    pub fn enqueue(&mut self, pool: Pool, bytes: usize) -> u64 {
        self.next_id += 1;
        let (id, lane) = (self.next_id, self.lane(pool, bytes));
        let since = runtime::now();
        self.waiters.push_back(Waiter { id, lane, bytes, since, waker: None, is_set_aside: false });
        id
    }

    /// Grants a waiter's bytes if it is the first of its lane and they are free.
    pub fn claim(&mut self, id: u64, waker: &Waker) -> Option<Holding> {
        let index = self.waiters.iter().position(|waiter| waiter.id == id)?;
        let Waiter { lane, bytes, since, .. } = self.waiters[index];
        let is_first = !self.waiters.range(..index).any(|waiter| waiter.holds_up(lane));
        let mut holding = Holding::empty(lane.pool);
        if !is_first || self.take(&mut holding, bytes).is_err() {
            let is_set_aside = is_first && self.lane_has_room(lane, bytes);
            let waiter = &mut self.waiters[index];
            (waiter.waker, waiter.is_set_aside) = (Some(waker.clone()), is_set_aside);
            if is_set_aside {
                self.wake_first(lane);
            }
            return None;
        }
        if runtime::elapsed(since) >= WAIT_LOGGED {
            self.log(lane.pool, bytes);
        }
        Some(holding)
    }

    pub fn dequeue(&mut self, id: u64) {
        let index = self.waiters.iter().position(|waiter| waiter.id == id);
        if let Some(waiter) = index.and_then(|index| self.waiters.remove(index)) {
            self.wake_first(waiter.lane);
        }
    }

    pub fn count_refusal(&mut self, pool: Pool, bytes: usize) {
        self.refusals += 1;
        self.refused_at = Some(runtime::now());
        self.log(pool, bytes);
    }

    pub fn usage(&self) -> Usage {
        let first = self.waiters.front();
        Usage {
            limit_bytes: POOLS.iter().map(|pool| self.capacity(*pool)).sum(),
            used_bytes: self.used.as_flattened().iter().sum(),
            state_limit_bytes: self.capacity(Pool::State),
            state_used_bytes: self.ordinary_bytes(Pool::State),
            waiting: self.waiters.len(),
            longest_wait: first.map_or(Duration::ZERO, |waiter| runtime::elapsed(waiter.since)),
            refusals: self.refusals,
            since_refusal: self.refused_at.map(runtime::elapsed),
        }
    }

    fn lane(&self, pool: Pool, bytes: usize) -> Lane {
        Lane { pool, is_large: !pool.is_lasting() && bytes > self.capacity(pool) / 2 }
    }

    fn lane_has_room(&mut self, lane: Lane, bytes: usize) -> bool {
        let used = *self.used(lane);
        match lane.is_large {
            true => used == 0 && bytes <= self.bytes_max(lane.pool),
            false => used.saturating_add(bytes) <= self.capacity(lane.pool),
        }
    }

    fn used(&mut self, lane: Lane) -> &mut usize {
        &mut self.used[lane.pool as usize][usize::from(lane.is_large)]
    }

    fn book(&mut self, holding: &mut Holding, new: Holding) {
        *self.used(holding.lane) -= holding.bytes;
        *self.used(new.lane) += new.bytes;
        if holding.bytes > 0 && (new.bytes < holding.bytes || new.lane != holding.lane) {
            self.wake_first(holding.lane);
        }
        *holding = new;
    }

    fn wake_first(&mut self, lane: Lane) {
        let first = self.waiters.iter_mut().find(|waiter| waiter.holds_up(lane));
        if let Some(waker) = first.and_then(|waiter| waiter.waker.take()) {
            waker.wake();
        }
    }

    /// Checks that `bytes` leave the broker its headroom, and counts them as used if so.
    fn process_has_room(&mut self, bytes: usize) -> bool {
        let Some(probe) = &self.probe else { return true };
        let fits = |used: usize| used.saturating_add(bytes) <= self.memory.granting_bytes_max();
        // The estimate ignores releases, so only a new measurement can refuse.
        let recent = |(at, used): &(Instant, usize)| {
            fits(*used) && runtime::elapsed(*at) < MEASUREMENT_AGE_MAX
        };
        let measured = self.measured.filter(recent).or_else(|| Some((runtime::now(), probe()?)));
        let Some((at, used)) = measured else { return true };
        self.measured = Some((at, if fits(used) { used + bytes } else { used }));
        fits(used)
    }

    fn log(&mut self, pool: Pool, bytes: usize) {
        if self.logged_at.is_some_and(|at| runtime::elapsed(at) < LOG_INTERVAL) {
            return;
        }
        self.logged_at = Some(runtime::now());
        let (purpose, effect) = match pool {
            Pool::Fetch => ("fetched records", "Readers are delayed, and skip nothing"),
            Pool::Section => ("a decompressed batch", "Readers are delayed, and skip nothing"),
            Pool::Work => ("results or requests", "Readers are delayed, and skip nothing"),
            Pool::State => ("query state or schemas", "The query or request fails"),
            Pool::Clocks => ("clocks of a query's keys", "The query fails"),
        };
        let Usage { used_bytes, limit_bytes, .. } = self.usage();
        let process = self.measured.map(|(_, used)| format!(", and {} MiB in use", used >> 20));
        log::warn!(
            target: LOG_TARGET,
            "the memory for queries, sinks, exports and schemas had no room for {} KiB of \
             {purpose} ({} of {} MiB are reserved{}). {effect}. If this continues, run fewer \
             queries or sinks, or give the gateway more memory",
            bytes.div_ceil(1024),
            used_bytes >> 20,
            limit_bytes >> 20,
            process.unwrap_or_default(),
        );
    }
}
