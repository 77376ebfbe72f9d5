//! Shares the link between routes by their priorities.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use weir_net::runtime;

/// Share of the bytes that a route keeps while one with a higher priority has records to send, so
/// that it never starves.
const SHARE_MIN: f64 = 0.1;

/// Half-life of the count of recently sent bytes.
const HALF_LIFE: Duration = Duration::from_secs(5);

/// Maximum time that a route without a backlog yields to others.
pub(crate) const YIELD_MAX: Duration = Duration::from_secs(1);

/// The link's scheduler, shared by all routes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Scheduler(Rc<RefCell<Vec<Share>>>);

#[derive(Debug)]
struct Share {
    priority: i32,
    /// Whether the route has records to send.
    waiting: bool,
    /// Bytes sent recently, with exponential decay up to `decayed`.
    sent: f64,
    decayed: Instant,
}

/// One route's access to the scheduler.
pub(crate) struct Turn {
    scheduler: Scheduler,
    route: usize,
}

impl Turn {
    /// Adds a route to the scheduler.
    pub fn new(scheduler: &Scheduler, priority: i32) -> Turn {
        let mut shares = scheduler.0.borrow_mut();
        shares.push(Share { priority, waiting: false, sent: 0.0, decayed: runtime::now() });
        Turn { scheduler: scheduler.clone(), route: shares.len() - 1 }
    }

    /// Sets whether the route has records to send.
    pub fn set_waiting(&self, waiting: bool) {
        self.scheduler.0.borrow_mut()[self.route].waiting = waiting;
    }

    /// Whether the route may send: no route with a higher priority is waiting, or this one has had
    /// less than its minimum share.
    pub fn may_send(&self, now: Instant) -> bool {
        let mut shares = self.scheduler.0.borrow_mut();
        for share in shares.iter_mut() {
            let passed = now.saturating_duration_since(share.decayed).as_secs_f64();
            share.sent *= 0.5f64.powf(passed / HALF_LIFE.as_secs_f64());
            share.decayed = now;
        }
        let own = &shares[self.route];
        let more_important = |share: &Share| share.waiting && share.priority > own.priority;
        let all: f64 = shares.iter().map(|share| share.sent).sum();
        !shares.iter().any(more_important) || own.sent <= all * SHARE_MIN
    }

    pub fn sent(&self, bytes: usize) {
        self.scheduler.0.borrow_mut()[self.route].sent += bytes as f64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_less_important_route_keeps_a_tenth() {
        let scheduler = Scheduler::default();
        let (low, high) = (Turn::new(&scheduler, 0), Turn::new(&scheduler, 5));
        low.set_waiting(true);
        high.set_waiting(true);
        let start = Instant::now();
        let mut sent = [0; 2];
        for step in 0..10_000 {
            let now = start + Duration::from_millis(step);
            for turn in [&low, &high] {
                if turn.may_send(now) {
                    turn.sent(1_000);
                    sent[turn.route] += 1;
                }
            }
        }
        assert_eq!(sent[high.route], 10_000);
        assert!((900..1_300).contains(&sent[low.route]), "{sent:?}");
        high.set_waiting(false);
        assert!(low.may_send(start + Duration::from_secs(11)));
    }
}
