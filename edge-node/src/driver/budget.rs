//! A shared memory limit for all requests that are being received or handled.
//!
//! Unfinished frames count too, and a budget that is full of unfinished frames would let none of
//! them finish. So one connection at a time may go beyond it to finish its frame, and the next one
//! only when finished frames are within the budget again. Memory is bounded by twice the budget
//! plus one frame, and some connection always makes progress.
//!
//! A frame that is larger than the budget needs that turn in any case, so it waits for it early
//! instead of filling the budget with its first half.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::task::{Context, Waker};
use weir_core::types::ConnId;

#[derive(Debug)]
pub struct Budget {
    bytes_max: usize,
    used: Cell<usize>,
    /// The part of `used` that is in unfinished frames.
    partial: Cell<usize>,
    overdraft: Cell<Option<ConnId>>,
    waiting: RefCell<BTreeMap<ConnId, Waker>>,
}

impl Budget {
    pub fn new(bytes_max: usize) -> Budget {
        Budget {
            bytes_max,
            used: Cell::new(0),
            partial: Cell::new(0),
            overdraft: Cell::new(None),
            waiting: RefCell::default(),
        }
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

    /// Whether `conn` may read on, given the declared size of its unfinished frame if it has one.
    /// If not, its task is woken when that may have changed.
    pub fn may_read(&self, conn: ConnId, frame_bytes: Option<usize>, cx: &Context<'_>) -> bool {
        let is_oversized = frame_bytes.is_some_and(|bytes| bytes > self.bytes_max);
        if self.used.get() < self.bytes_max / if is_oversized { 8 } else { 1 } {
            return true;
        }
        let has_turn = self.overdraft.get().map_or(!self.is_backlogged(), |holder| holder == conn);
        if frame_bytes.is_some() && has_turn {
            self.overdraft.set(Some(conn));
            return true;
        }
        weir_core::limit_reached!(
            "Kafka requests have reached their limit of {} MiB of memory: clients are throttled \
             until earlier requests complete",
            self.bytes_max >> 20
        );
        self.waiting.borrow_mut().insert(conn, cx.waker().clone());
        false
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

    /// Gives bytes back: their request is answered, or their connection is gone.
    pub fn release(&self, bytes: usize) {
        let (used, was_full, was_backlogged) =
            (self.used.get(), self.is_full(), self.is_backlogged());
        assert!(bytes <= used - self.partial.get(), "bytes are given back once");
        self.used.set(used - bytes);
        if was_full && !self.is_full() || was_backlogged && !self.is_backlogged() {
            self.wake_all();
        }
    }

    /// `conn` has no unfinished frame any more: another may go beyond the budget.
    pub fn end_overdraft(&self, conn: ConnId) {
        if self.overdraft.get() == Some(conn) {
            self.overdraft.set(None);
            self.wake_all();
        }
    }

    fn wake_all(&self) {
        for waker in self.waiting.take().into_values() {
            waker.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_budget_lets_one_unfinished_frame_finish() {
        let cx = Context::from_waker(Waker::noop());
        let budget = Budget::new(100);
        budget.resize_partial(0, 100);
        assert!(!budget.may_read(ConnId(1), None, &cx));
        assert!(budget.may_read(ConnId(2), Some(50), &cx));
        assert!(!budget.may_read(ConnId(3), Some(50), &cx));
        assert!(budget.may_read(ConnId(2), Some(50), &cx));
        budget.end_overdraft(ConnId(2));
        assert!(budget.may_read(ConnId(3), Some(50), &cx));
        budget.resize_partial(100, 99);
        assert!(budget.may_read(ConnId(1), None, &cx));
    }

    #[test]
    fn frames_larger_than_the_budget_take_turns_and_leave_it_to_others() {
        let cx = Context::from_waker(Waker::noop());
        let budget = Budget::new(100);
        budget.resize_partial(0, 20);
        assert!(budget.may_read(ConnId(1), Some(200), &cx) && !budget.is_contended());
        assert!(!budget.may_read(ConnId(2), Some(200), &cx) && budget.is_contended());
        assert!(budget.may_read(ConnId(3), Some(50), &cx));
        budget.end_overdraft(ConnId(1));
        assert!(budget.may_read(ConnId(2), Some(200), &cx));
    }

    #[test]
    fn no_frame_exceeds_the_budget_while_finished_ones_fill_it() {
        let cx = Context::from_waker(Waker::noop());
        let budget = Budget::new(100);
        budget.resize_partial(0, 100);
        budget.take(200);
        assert!(!budget.may_read(ConnId(1), Some(50), &cx));
        budget.release(200);
        assert!(budget.waiting.borrow().is_empty(), "it is woken");
        assert!(budget.may_read(ConnId(1), Some(50), &cx));
    }
}
