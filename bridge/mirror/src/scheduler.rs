//! Shares the link between routes by their priorities.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use weir_net::runtime;

/// Share of the bytes that a route keeps while one with a higher priority has records to send, so
/// that it never starves.
const SHARE_MIN: f64 = 0.1;

/// Half-life of the count of recently sent bytes.
const HALF_LIFE: Duration = Duration::from_secs(5);

/// Maximum time that a route without a backlog yields to others.
pub(super) const YIELD_MAX: Duration = Duration::from_secs(1);

/// The link's scheduler, shared by all routes.
#[derive(Clone, Debug, Default)]
pub(super) struct Scheduler(Arc<Mutex<Vec<Share>>>);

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
        Turn { scheduler: scheduler.clone(), route: scheduler.register(priority) }
    }

    pub fn set_waiting(&self, waiting: bool) {
        self.scheduler.set_waiting(self.route, waiting);
    }

    pub fn may_send(&self, now: Instant) -> bool {
        self.scheduler.may_send(self.route, now)
    }

    pub fn sent(&self, bytes: usize) {
        self.scheduler.sent(self.route, bytes);
    }
}

impl Scheduler {
    /// Adds a route, and returns its index.
    fn register(&self, priority: i32) -> usize {
        let mut shares = self.lock();
        shares.push(Share { priority, waiting: false, sent: 0.0, decayed: runtime::now() });
        shares.len() - 1
    }

    /// Sets whether a route has records to send.
    fn set_waiting(&self, route: usize, waiting: bool) {
        self.lock()[route].waiting = waiting;
    }

    /// Whether a route may send: no route with a higher priority is waiting, or this one has had
    /// less than its minimum share.
    fn may_send(&self, route: usize, now: Instant) -> bool {
        let mut shares = self.lock();
        for share in shares.iter_mut() {
            share.decay(now);
        }
        let priority = shares[route].priority;
        let more_important = |share: &Share| share.waiting && share.priority > priority;
        if !shares.iter().any(more_important) {
            return true;
        }
        let all: f64 = shares.iter().map(|share| share.sent).sum();
        shares[route].sent <= all * SHARE_MIN
    }

    fn sent(&self, route: usize, bytes: usize) {
        self.lock()[route].sent += bytes as f64;
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Share>> {
        // The state is plain numbers, which stay valid after a panic.
        self.0.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }
}

impl Share {
    fn decay(&mut self, now: Instant) {
        let passed = now.saturating_duration_since(self.decayed).as_secs_f64();
        self.sent *= 0.5f64.powf(passed / HALF_LIFE.as_secs_f64());
        self.decayed = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_less_important_route_keeps_a_tenth() {
        let scheduler = Scheduler::default();
        let (low, high) = (scheduler.register(0), scheduler.register(5));
        scheduler.set_waiting(low, true);
        scheduler.set_waiting(high, true);
        let start = Instant::now();
        let mut sent = [0; 2];
        for step in 0..10_000 {
            let now = start + Duration::from_millis(step);
            for route in [low, high] {
                if scheduler.may_send(route, now) {
                    scheduler.sent(route, 1_000);
                    sent[route] += 1;
                }
            }
        }
        assert_eq!(sent[high], 10_000);
        assert!((900..1_300).contains(&sent[low]), "{sent:?}");
        scheduler.set_waiting(high, false);
        assert!(scheduler.may_send(low, start + Duration::from_secs(11)));
    }
}
