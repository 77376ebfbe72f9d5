//! Timers that a thread keeps for its own tasks.
//!
//! Why not only async-io's: its thread wakes once when a timer is set and once when it expires, and
//! then wakes the task's thread. A thread that knows its own deadlines wakes once.

use super::lock;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Instant;

thread_local! {
    static CURRENT: RefCell<Option<Arc<Mutex<Queue>>>> = const { RefCell::new(None) };
}

/// A deadline, and a number that tells timers with the same deadline apart.
type Key = (Instant, u64);

#[derive(Debug, Default)]
struct Queue {
    wakers: BTreeMap<Key, Waker>,
    last_number: u64,
}

/// Takes the timers that are polled on this thread until it is dropped. Its owner must call
/// [`Timers::fire`] before the thread sleeps, so a task on this thread must wait for a timer with
/// [`block_on`](super::block_on), never with smol's.
#[derive(Debug)]
pub struct Timers {
    queue: Arc<Mutex<Queue>>,
    outer: Option<Arc<Mutex<Queue>>>,
}

impl Timers {
    pub fn of_this_thread() -> Timers {
        let queue = Arc::default();
        Timers { outer: CURRENT.replace(Some(Arc::clone(&queue))), queue }
    }

    /// Wakes the tasks whose timers have expired, and returns the next deadline.
    pub fn fire(&self) -> Option<Instant> {
        loop {
            let mut queue = lock(&self.queue);
            let first = queue.wakers.first_entry()?;
            if first.key().0 > Instant::now() {
                return Some(first.key().0);
            }
            let waker = first.remove();
            drop(queue);
            waker.wake();
        }
    }
}

impl Drop for Timers {
    /// A task that lives on sets its timers again wherever it is polled next.
    fn drop(&mut self) {
        CURRENT.set(self.outer.take());
        let wakers = std::mem::take(&mut lock(&self.queue).wakers);
        wakers.into_values().for_each(Waker::wake);
    }
}

/// Resolves at a time of the system's monotonic clock.
#[derive(Debug)]
pub struct Timer {
    at: Instant,
    queued: Option<(Arc<Mutex<Queue>>, Key)>,
    /// Serves on a thread without [`Timers`].
    shared: Option<smol::Timer>,
}

impl Timer {
    pub fn at(at: Instant) -> Timer {
        Timer { at, queued: None, shared: None }
    }

    pub fn deadline(&self) -> Instant {
        self.at
    }

    fn dequeue(&mut self) {
        if let Some((queue, key)) = self.queued.take() {
            // Dropping a waker can drop a task with its timers, so the lock is released first.
            let waker = lock(&queue).wakers.remove(&key);
            drop(waker);
        }
    }

    /// Whether the queue will wake this very task.
    fn is_queued(&self, current: &Arc<Mutex<Queue>>, waker: &Waker) -> bool {
        let own = self.queued.as_ref().filter(|(queue, _)| Arc::ptr_eq(queue, current));
        own.is_some_and(|(queue, key)| {
            lock(queue).wakers.get(key).is_some_and(|it| it.will_wake(waker))
        })
    }
}

impl Future for Timer {
    type Output = ();

    fn poll(mut self: Pin<&mut Timer>, cx: &mut Context<'_>) -> Poll<()> {
        let at = self.at;
        if at <= Instant::now() {
            return Poll::Ready(());
        }
        let Some(current) = CURRENT.with_borrow(Clone::clone) else {
            let shared = self.shared.get_or_insert_with(|| smol::Timer::at(at));
            return Pin::new(shared).poll(cx).map(drop);
        };
        if !self.is_queued(&current, cx.waker()) {
            self.dequeue();
            let mut queue = lock(&current);
            queue.last_number += 1;
            let key = (at, queue.last_number);
            queue.wakers.insert(key, cx.waker().clone());
            drop(queue);
            self.queued = Some((current, key));
        }
        Poll::Pending
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        self.dequeue();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::block_on;
    use futures_lite::future::poll_once;
    use std::time::Duration;

    fn soon() -> Timer {
        Timer::at(Instant::now() + Duration::from_millis(30))
    }

    #[test]
    fn a_dropped_timer_leaves_no_deadline() {
        let (timers, mut timer) = (Timers::of_this_thread(), soon());
        timer.at += Duration::from_secs(60);
        assert!(smol::block_on(poll_once(&mut timer)).is_none());
        assert_eq!(timers.fire(), Some(timer.deadline()));
        drop(timer);
        assert_eq!(timers.fire(), None);
    }

    #[test]
    fn a_timer_expires_wherever_it_is_polled_last() {
        let waits: [fn(&mut Timer); 3] = [
            |timer| block_on(timer),
            |timer| smol::block_on(timer),
            |timer| block_on(async { block_on(timer) }),
        ];
        for wait in waits {
            let mut timer = soon();
            block_on(poll_once(&mut timer));
            wait(&mut timer);
            assert!(timer.deadline() <= Instant::now());
        }
    }
}
