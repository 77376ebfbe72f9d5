//! The memory that queries, sinks, exports, the console and the schema registry share.
//!
//! Ingest, MQTT delivery and mirrors have limits of their own and never wait for this budget.
//!
//! A reader holds a response while it decompresses a batch, and both while it builds results. To
//! rule out deadlocks, each of these has its own [`Pool`], and a task waits for a pool only while
//! it holds nothing of that pool or of a later one. Every wait also ends after [`WAIT_MAX`], upon
//! which the task releases what it holds and starts again.
//!
//! One batch can be larger than a whole pool. So reservations of more than half a pool do not
//! count against it, and take turns in a queue of their own, where they delay no small ones. A task
//! for which the process as a whole has no room keeps its place, but delays no other task.

mod ledger;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::FutureExt;
use weir_protocol::limits::Memory;

use crate::runtime::{self, Boxed, lock};
use ledger::{Holding, MemoryLedger};

/// The longest wait for a reservation.
pub const WAIT_MAX: Duration = Duration::from_secs(10);

/// The interval at which a waiting task checks for changes that nothing announces.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Measures the bytes of memory that the process uses.
pub type Probe = Box<dyn Fn() -> Option<usize> + Send>;

/// A part of the budget. Tasks wait for the pools in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pool {
    /// Fetch responses.
    Fetch,
    /// Decompressed batches, and their decoders.
    Section,
    /// Decoded values, results, and the bodies of requests and responses.
    Work,
    /// Long-lived state, which is granted or refused without waiting.
    State,
    /// The clocks of the queries' keys. They are state, but leave it its full capacity.
    Clocks,
}

impl Pool {
    fn is_lasting(self) -> bool {
        matches!(self, Pool::State | Pool::Clocks)
    }
}

/// A handle to the budget. Clones share it, and the default is unlimited.
#[derive(Clone, Default)]
pub struct Budget {
    ledger: Option<Arc<Mutex<MemoryLedger>>>,
}

/// Reserved bytes, which return to the budget when this is dropped.
#[derive(Debug)]
pub struct Reservation {
    budget: Budget,
    holding: Holding,
}

/// A reservation that was not granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shortage {
    pub bytes: usize,
    /// Whether the size exceeds [`Budget::bytes_max`], so that no later attempt can succeed.
    pub is_permanent: bool,
}

/// The state of the budget, for the status.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The size of all pools. Large reservations can take `used_bytes` above it.
    pub limit_bytes: usize,
    pub used_bytes: usize,
    /// The part of those two figures that is [`Pool::State`].
    pub state_limit_bytes: usize,
    pub state_used_bytes: usize,
    /// The tasks that are waiting, and the time for which the first of them has waited.
    pub waiting: usize,
    pub longest_wait: Duration,
    /// The waits that have timed out, and the refusals of state.
    pub refusals: u64,
    pub since_refusal: Option<Duration>,
}

/// A place in a queue, which is given up when this is dropped.
struct Ticket<'a> {
    ledger: &'a Mutex<MemoryLedger>,
    id: u64,
}

struct Attached {
    bytes: Bytes,
    _reservation: Reservation,
}

impl Budget {
    /// With a probe, the budget also grants nothing that would bring the process near its limit.
    pub fn new(memory: Memory, probe: Option<Probe>) -> Budget {
        Budget { ledger: Some(Arc::new(Mutex::new(MemoryLedger::new(memory, probe)))) }
    }

    pub const fn unlimited() -> Budget {
        Budget { ledger: None }
    }

    /// Waits for the bytes in order of arrival, for up to [`WAIT_MAX`]. The caller must hold
    /// nothing of this pool or of a later one, except state. Cancel-safe.
    pub fn reserve(&self, pool: Pool, bytes: usize) -> Boxed<'_, Result<Reservation, Shortage>> {
        Box::pin(async move {
            let (shortage, ledger) = match (self.try_reserve(pool, bytes), &self.ledger) {
                (Err(it), Some(ledger)) if !it.is_permanent && !pool.is_lasting() => (it, ledger),
                (result, _) => return result,
            };
            let id = lock(ledger).enqueue(pool, bytes);
            let (ticket, deadline) = (Ticket { ledger, id }, runtime::now() + WAIT_MAX);
            while runtime::now() < deadline {
                let turn = std::future::poll_fn(|context| {
                    let holding = lock(ledger).claim(ticket.id, context.waker());
                    holding.map_or(Poll::Pending, |holding| Poll::Ready(Some(holding)))
                });
                let pause = async {
                    runtime::sleep(POLL_INTERVAL).await;
                    None
                };
                if let Some(holding) = turn.or(pause).await {
                    return Ok(Reservation { budget: self.clone(), holding });
                }
            }
            lock(ledger).count_refusal(pool, bytes);
            Err(shortage)
        })
    }

    /// Reserves the bytes if they are free and no task is waiting for them.
    pub fn try_reserve(&self, pool: Pool, bytes: usize) -> Result<Reservation, Shortage> {
        let mut reservation = self.empty(pool);
        match &self.ledger {
            Some(ledger) => lock(ledger).take_in_turn(&mut reservation.holding, bytes)?,
            None => reservation.holding.bytes = bytes,
        }
        Ok(reservation)
    }

    /// Returns a reservation of no bytes, which can grow.
    pub fn empty(&self, pool: Pool) -> Reservation {
        Reservation { budget: self.clone(), holding: Holding::empty(pool) }
    }

    /// The size of a pool.
    pub fn capacity(&self, pool: Pool) -> usize {
        self.ledger.as_ref().map_or(usize::MAX, |ledger| lock(ledger).capacity(pool))
    }

    /// The bytes that count against a pool's size.
    pub fn used_bytes(&self, pool: Pool) -> usize {
        self.ledger.as_ref().map_or(0, |ledger| lock(ledger).ordinary_bytes(pool))
    }

    /// The largest reservation that a pool can grant.
    pub fn bytes_max(&self, pool: Pool) -> usize {
        self.ledger.as_ref().map_or(usize::MAX, |ledger| lock(ledger).bytes_max(pool))
    }

    /// Whether any task is waiting for memory.
    pub fn is_contended(&self) -> bool {
        self.ledger.as_ref().is_some_and(|ledger| lock(ledger).has_waiters())
    }

    /// Completes once a task is waiting for memory. A task that holds buffers during a slow
    /// operation races it against this, and then drops them.
    pub async fn contended(&self) {
        if self.ledger.is_none() {
            return std::future::pending().await;
        }
        while !self.is_contended() {
            runtime::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns `None` if the budget is unlimited.
    pub fn usage(&self) -> Option<Usage> {
        self.ledger.as_ref().map(|ledger| lock(ledger).usage())
    }
}

impl Reservation {
    pub fn bytes(&self) -> usize {
        self.holding.bytes
    }

    /// Whether a task is waiting for the memory that this holds.
    pub fn is_awaited(&self) -> bool {
        self.budget.ledger.as_ref().is_some_and(|ledger| lock(ledger).is_awaited(&self.holding))
    }

    /// Adds bytes if they are free. It overtakes waiting tasks, so that work in progress can end,
    /// unless the reservation would become a large one.
    pub fn try_grow(&mut self, bytes: usize) -> Result<(), Shortage> {
        match &self.budget.ledger {
            Some(ledger) if bytes > 0 => lock(ledger).grow(&mut self.holding, bytes)?,
            _ => self.holding.bytes = self.holding.bytes.saturating_add(bytes),
        }
        Ok(())
    }

    /// Grows as [`Self::try_grow`] does, or shrinks.
    pub fn try_resize(&mut self, bytes: usize) -> Result<(), Shortage> {
        self.shrink_to(bytes);
        self.try_grow(bytes - self.bytes())
    }

    /// Grows or shrinks even beyond the limit, for stored state that must be loaded regardless.
    pub fn force_resize(&mut self, bytes: usize) {
        self.shrink_to(bytes);
        let more = bytes - self.bytes();
        match &self.budget.ledger {
            Some(ledger) => lock(ledger).force(&mut self.holding, more),
            None => self.holding.bytes = bytes,
        }
    }

    /// Releases all but `bytes`.
    pub fn shrink_to(&mut self, bytes: usize) {
        match &self.budget.ledger {
            _ if bytes >= self.holding.bytes => {}
            Some(ledger) => lock(ledger).shrink(&mut self.holding, bytes),
            None => self.holding.bytes = bytes,
        }
    }

    /// Moves up to `bytes` into a new reservation.
    pub fn split(&mut self, bytes: usize) -> Reservation {
        Reservation { budget: self.budget.clone(), holding: self.holding.split(bytes) }
    }

    /// Ties the reservation to a buffer, until its last clone or slice is dropped.
    pub fn attach(self, bytes: Bytes) -> Bytes {
        match self.budget.ledger {
            Some(_) => Bytes::from_owner(Attached { bytes, _reservation: self }),
            None => bytes,
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        lock(self.ledger).dequeue(self.id);
    }
}

impl AsRef<[u8]> for Attached {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl fmt::Debug for Budget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Budget").field(&self.usage()).finish()
    }
}

impl fmt::Display for Shortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kib = self.bytes.div_ceil(1024);
        match self.is_permanent {
            true => write!(f, "{kib} KiB of memory are needed, more than this gateway can spare"),
            false => write!(f, "the gateway is short of memory ({kib} KiB are needed)"),
        }
    }
}

impl std::error::Error for Shortage {}
