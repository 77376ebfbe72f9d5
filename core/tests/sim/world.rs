//! The simulated world: a clock that jumps from event to event, and the only source of randomness.
//!
//! A run is fully determined by its seed: two runs with the same seed are identical. No simulation
//! code may therefore depend on the real clock or on hash map order.

use crate::trace::Trace;
use std::cmp::Ordering;
use std::collections::BinaryHeap;
use weir_protocol::rng::Rng;
use weir_protocol::types::{Nanos, Time};

/// A clock, an event heap and a seeded generator.
pub struct World<E> {
    pub now: Time,
    pub rng: Rng,
    heap: BinaryHeap<Scheduled<E>>,
    sequence: u64,
    pub trace: Trace,
    /// The time that [`World::skip`] has let pass.
    pub skipped: Nanos,
}

/// An event and its time. Simultaneous events run in the order in which they were scheduled.
struct Scheduled<E> {
    at: Time,
    sequence: u64,
    event: E,
}

impl<E> World<E> {
    pub fn new(seed: u64) -> World<E> {
        // A clock that does not start at zero exposes code that confuses times with durations.
        let now = Time(1_000_000_000);
        let (rng, heap) = (Rng::new(seed), BinaryHeap::new());
        World { now, rng, heap, sequence: 0, trace: Trace::default(), skipped: Nanos(0) }
    }

    pub fn at(&mut self, at: Time, event: E) {
        self.sequence += 1;
        self.heap.push(Scheduled { at: at.max(self.now), sequence: self.sequence, event });
    }

    pub fn after(&mut self, delay: Nanos, event: E) {
        self.at(self.now + delay, event);
    }

    /// Advances the clock to the next event and returns it.
    pub fn next(&mut self) -> Option<E> {
        let Scheduled { at, event, sequence } = self.heap.pop()?;
        self.now = at;
        self.trace.note(at.0);
        self.trace.note(sequence);
        Some(event)
    }

    /// Lets time pass in which nothing happens, as if every machine were suspended.
    pub fn skip(&mut self, time: Nanos) {
        (self.now, self.skipped) = (self.now + time, Nanos(self.skipped.0 + time.0));
        let later = |it: Scheduled<E>| Scheduled { at: it.at + time, ..it };
        self.heap = std::mem::take(&mut self.heap).into_iter().map(later).collect();
    }

    /// A delay between `low` and `high` microseconds, short ones more often than long ones.
    pub fn delay_us(&mut self, low: u64, high: u64) -> Nanos {
        let span = self.rng.below(high.saturating_sub(low)) + 1;
        Nanos((low + self.rng.below(span)) * 1_000)
    }
}

impl<E> Ord for Scheduled<E> {
    fn cmp(&self, other: &Self) -> Ordering {
        (other.at, other.sequence).cmp(&(self.at, self.sequence))
    }
}

impl<E> PartialOrd for Scheduled<E> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<E> PartialEq for Scheduled<E> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl<E> Eq for Scheduled<E> {}
