//! A shared memory limit for all requests that are being received or handled.
//!
//! Unfinished frames count too, and a budget that is full of unfinished frames would let none of
//! them finish. So one connection at a time may go beyond it to finish its frame, and the next one
//! only when finished frames are within the budget again. Memory is bounded by twice the budget
//! plus one frame, and some connection always makes progress.
//!
//! A frame that is larger than the budget needs that turn in any case, so it waits for it early
//! instead of filling the budget with its first half.
//!
//! Waiting connections are served in order of arrival, so that busy producers cannot monopolize the
//! budget. A connection keeps its position until its frame is complete, however many reads that
//! takes. A small request does not wait at all if it is its connection's only one. Heartbeats
//! therefore get through while the flash is slow, at a cost of 1 KiB per connection.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::task::{Context, Waker};
use weir_protocol::types::ConnId;

const SMALL_FRAME_BYTES_MAX: usize = 1 << 10;

/// A connection's request to read.
#[derive(Clone, Copy, Debug)]
pub struct Demand {
    pub conn: ConnId,
    /// The declared size of the frame, once that has arrived.
    pub frame_bytes: Option<usize>,
    pub has_requests_in_flight: bool,
}

/// The amount that a connection may read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Allowance {
    Nothing,
    /// Only the frame's size, or the rest of the frame if the size is known.
    Frame,
    Anything,
}

#[derive(Debug)]
struct Waiter {
    frame_bytes: usize,
    waker: Waker,
}

#[derive(Debug, Default)]
pub struct Budget {
    bytes_max: usize,
    used: Cell<usize>,
    /// The part of `used` that is in unfinished frames.
    partial: Cell<usize>,
    overdraft: Cell<Option<ConnId>>,
    /// Keyed by ticket, which is the order of arrival.
    waiting: RefCell<BTreeMap<u64, Waiter>>,
    /// The tickets of connections whose current frame has waited, even if they are not waiting now.
    tickets: RefCell<BTreeMap<ConnId, u64>>,
    next_ticket: Cell<u64>,
}

impl Budget {
    pub fn new(bytes_max: usize) -> Budget {
        Budget { bytes_max, ..Budget::default() }
    }

    pub fn used(&self) -> usize {
        self.used.get()
    }

    pub fn is_full(&self) -> bool {
        self.used.get() >= self.bytes_max
    }

    /// Whether finished frames alone fill the budget, so that clients wait for the node.
    pub fn is_backlogged(&self) -> bool {
        self.used.get() - self.partial.get() >= self.bytes_max
    }

    /// Whether connections wait for others to finish their frames.
    pub fn is_contended(&self) -> bool {
        (self.is_full() || !self.waiting.borrow().is_empty()) && !self.is_backlogged()
    }

    /// Decides how much a connection may read, and queues it if that is nothing. Whenever its task
    /// is woken, it must call this again or call [`Budget::stop_waiting`], as others may be queued
    /// behind it.
    pub fn allow(&self, demand: Demand, cx: &Context<'_>) -> Allowance {
        let Demand { conn, frame_bytes, has_requests_in_flight } = demand;
        let is_next = self.next_waiter().is_none_or(|next| self.ticket(conn) <= next);
        let allowance = match frame_bytes {
            _ if is_next && self.has_capacity(frame_bytes.unwrap_or(0)) => Allowance::Anything,
            None => Allowance::Frame,
            Some(..=SMALL_FRAME_BYTES_MAX) if !has_requests_in_flight => Allowance::Frame,
            Some(_) if self.overdraft.get() == Some(conn) || is_next && self.may_overdraw() => {
                self.overdraft.set(Some(conn));
                Allowance::Frame
            }
            Some(frame_bytes) => {
                self.enqueue(conn, Waiter { frame_bytes, waker: cx.waker().clone() });
                return Allowance::Nothing;
            }
        };
        self.stop_waiting(conn);
        allowance
    }

    /// Removes `conn` from the queue. It keeps its ticket, so it can return to the same position.
    pub fn stop_waiting(&self, conn: ConnId) {
        if self.waiting.borrow_mut().remove(&self.ticket(conn)).is_some() {
            self.wake_next();
        }
    }

    /// The ticket that `conn` holds, or would be given now.
    fn ticket(&self, conn: ConnId) -> u64 {
        self.tickets.borrow().get(&conn).copied().unwrap_or(self.next_ticket.get())
    }

    fn enqueue(&self, conn: ConnId, waiter: Waiter) {
        weir_protocol::limit_reached!(
            "Kafka requests have reached their limit of {} MiB of memory: clients are throttled \
             until earlier requests complete",
            self.bytes_max >> 20
        );
        let draw = || self.next_ticket.replace(self.next_ticket.get() + 1);
        let ticket = *self.tickets.borrow_mut().entry(conn).or_insert_with(draw);
        self.waiting.borrow_mut().insert(ticket, waiter);
        self.wake_next();
    }

    fn has_capacity(&self, frame_bytes: usize) -> bool {
        self.used.get() < self.bytes_max / if frame_bytes > self.bytes_max { 8 } else { 1 }
    }

    fn may_overdraw(&self) -> bool {
        self.overdraft.get().is_none() && !self.is_backlogged()
    }

    /// The ticket of the earliest waiter that could read now.
    fn next_waiter(&self) -> Option<u64> {
        if self.is_full() && !self.may_overdraw() {
            return None;
        }
        let could_read = |it: &Waiter| self.may_overdraw() || self.has_capacity(it.frame_bytes);
        self.waiting.borrow().iter().find_map(|(ticket, it)| could_read(it).then_some(*ticket))
    }

    /// Counts a connection's unfinished frame, which had `before` bytes and now has `after`.
    pub fn resize_partial(&self, before: usize, after: usize) {
        let was_full = self.is_full();
        self.partial.set(self.partial.get() + after - before);
        self.used.set(self.used.get() + after - before);
        if was_full && !self.is_full() {
            self.wake_all();
        }
    }

    /// Counts the bytes of finished frames.
    pub fn take(&self, bytes: usize) {
        self.used.set(self.used.get() + bytes);
    }

    /// Releases the bytes of requests that have completed, or whose connection has closed.
    pub fn release(&self, bytes: usize) {
        let (used, was_full, was_backlogged) =
            (self.used.get(), self.is_full(), self.is_backlogged());
        assert!(bytes <= used - self.partial.get(), "bytes are given back once");
        self.used.set(used - bytes);
        if was_full && !self.is_full() || was_backlogged && !self.is_backlogged() {
            self.wake_all();
        }
    }

    /// Releases the ticket and the overdraft of `conn`, which has completed or abandoned its frame.
    pub fn end_frame(&self, conn: ConnId) {
        self.stop_waiting(conn);
        self.tickets.borrow_mut().remove(&conn);
        if self.overdraft.get() == Some(conn) {
            self.overdraft.set(None);
            self.wake_all();
        }
    }

    fn wake_next(&self) {
        if let Some(next) = self.next_waiter() {
            self.waiting.borrow()[&next].waker.wake_by_ref();
        }
    }

    /// Also wakes the waiters that cannot read yet, so that they record that they have not stalled.
    pub fn wake_all(&self) {
        for waiter in self.waiting.borrow().values() {
            waiter.waker.wake_by_ref();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Allowance::{Anything, Frame, Nothing};
    use super::*;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::task::Wake;
    use weir_protocol::rng::Rng;

    fn demand(conn: u8, frame_bytes: Option<usize>) -> Demand {
        Demand { conn: ConnId(conn.into()), frame_bytes, has_requests_in_flight: true }
    }

    fn request(budget: &Budget, conn: u8, frame_bytes: usize) -> Allowance {
        budget.allow(demand(conn, Some(frame_bytes)), &Context::from_waker(Waker::noop()))
    }

    #[test]
    fn a_full_budget_lets_one_unfinished_frame_finish() {
        let budget = Budget::new(100);
        budget.resize_partial(0, 100);
        assert_eq!([2, 3, 2].map(|conn| request(&budget, conn, 50)), [Frame, Nothing, Frame]);
        budget.end_frame(ConnId(2));
        assert_eq!([2, 3].map(|conn| request(&budget, conn, 50)), [Nothing, Frame]);
        budget.resize_partial(100, 99);
        assert_eq!(request(&budget, 2, 50), Anything);
    }

    #[test]
    fn frames_larger_than_the_budget_take_turns_and_leave_it_to_others() {
        let budget = Budget::new(100);
        budget.resize_partial(0, 20);
        assert!(request(&budget, 1, 200) == Frame && !budget.is_contended());
        assert!(request(&budget, 2, 200) == Nothing && budget.is_contended());
        assert_eq!(request(&budget, 3, 50), Anything);
        budget.end_frame(ConnId(1));
        assert_eq!(request(&budget, 2, 200), Frame);
    }

    #[test]
    fn connections_wait_in_order_of_arrival_while_finished_frames_fill_the_budget() {
        let budget = Budget::new(100);
        budget.take(200);
        assert_eq!([3, 2, 3].map(|conn| request(&budget, conn, 50)), [Nothing; 3]);
        budget.release(200);
        assert_eq!([1, 2, 3].map(|conn| request(&budget, conn, 50)), [Nothing, Nothing, Anything]);
        budget.stop_waiting(ConnId(2));
        budget.end_frame(ConnId(3));
        assert_eq!([3, 1].map(|conn| request(&budget, conn, 50)), [Nothing, Anything]);
    }

    #[test]
    fn a_connection_keeps_its_position_until_its_frame_is_complete() {
        let budget = Budget::new(100);
        budget.take(100);
        assert_eq!([1, 2, 3].map(|conn| request(&budget, conn, 50)), [Nothing; 3]);
        budget.release(20);
        assert_eq!([1, 1].map(|conn| request(&budget, conn, 50)), [Anything; 2]);
        budget.resize_partial(0, 20);
        // While the first is waiting for the network, the second takes the overdraft.
        assert_eq!([2, 1].map(|conn| request(&budget, conn, 50)), [Frame, Nothing]);
        budget.end_frame(ConnId(2));
        assert_eq!([2, 3, 1].map(|conn| request(&budget, conn, 50)), [Nothing, Nothing, Frame]);
    }

    #[test]
    fn one_small_request_per_connection_never_waits() {
        let budget = Budget::new(100);
        budget.take(200);
        let alone = |frame_bytes| {
            let demand = Demand { has_requests_in_flight: false, ..demand(1, frame_bytes) };
            budget.allow(demand, &Context::from_waker(Waker::noop()))
        };
        assert_eq!([None, Some(1_024), Some(1_025)].map(alone), [Frame, Frame, Nothing]);
        assert_eq!(request(&budget, 2, 10), Nothing);
    }

    #[derive(Default)]
    struct Asleep(AtomicBool);

    impl Wake for Asleep {
        fn wake(self: Arc<Self>) {
            self.0.store(false, Ordering::Relaxed);
        }
    }

    #[test]
    fn no_frame_exceeds_the_budget_while_finished_ones_fill_it() {
        let asleep = Arc::new(Asleep(AtomicBool::new(true)));
        let (budget, waker) = (Budget::new(100), Waker::from(asleep.clone()));
        budget.resize_partial(0, 100);
        budget.take(200);
        assert_eq!(budget.allow(demand(1, Some(50)), &Context::from_waker(&waker)), Nothing);
        assert!(asleep.0.load(Ordering::Relaxed));
        budget.release(200);
        assert!(!asleep.0.load(Ordering::Relaxed), "it is woken");
        assert_eq!(request(&budget, 1, 50), Frame);
    }

    /// Connections run in random order, and one that may not read sleeps until it is woken.
    #[test]
    fn every_frame_is_read_in_the_end_and_memory_stays_bounded() {
        for seed in 0..200 {
            let (budget, mut rng) = (Budget::new(100), Rng::new(seed));
            let mut sizes = || (0..5).map(|_| 1 + rng.below(150) as usize).collect::<Vec<_>>();
            let mut conns: Vec<_> =
                (0..8).map(|_| (sizes(), 0, Arc::<Asleep>::default())).collect();
            let mut finished = Vec::new();
            for _ in 0..10_000 {
                if rng.below(20) == 0 {
                    budget.release(finished.pop().unwrap_or(0));
                }
                let conn = rng.below(8) as u8;
                let (frames, read, asleep) = &mut conns[usize::from(conn)];
                let Some(&size) = frames.last() else { continue };
                let (demand, waker) = (demand(conn, Some(size)), Waker::from(asleep.clone()));
                if asleep.0.swap(true, Ordering::Relaxed)
                    || budget.allow(demand, &Context::from_waker(&waker)) == Nothing
                {
                    continue;
                }
                waker.wake();
                let after = if *read + 10 < size { *read + 10 } else { 0 };
                budget.take(if after == 0 { size } else { 0 });
                budget.resize_partial(std::mem::replace(read, after), after);
                if after == 0 {
                    finished.extend(frames.pop());
                    budget.end_frame(demand.conn);
                }
                assert!(budget.used() <= 2 * 100 + 150 + 10, "seed {seed}: {budget:?}");
            }
            assert!(conns.iter().all(|(frames, ..)| frames.is_empty()), "seed {seed}: {budget:?}");
            assert!(budget.tickets.borrow().is_empty(), "seed {seed}: {budget:?}");
        }
    }
}
