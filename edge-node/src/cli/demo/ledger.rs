//! Tracks which readings were published, acknowledged and read, to verify that none is lost or
//! duplicated. Its size does not depend on how long the demo runs.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::{Duration, Instant};

/// The number of latency samples kept for the percentiles.
const LATENCIES_KEPT: usize = 4_096;
/// The number of unread readings per sensor whose latency is measured.
const TIMED_MAX: usize = 256;

/// Identifies a reading. Each sensor numbers its readings from 0.
#[derive(Clone, Copy)]
pub struct Id {
    pub sensor: usize,
    pub number: u64,
}

#[derive(Default)]
pub struct ReadingLedger {
    sensors: Vec<Sensor>,
    pub connected: usize,
    pub published: u64,
    pub acked: u64,
    /// Readings whose MQTT exchange is not complete.
    pub in_flight: u64,
    /// The reads of the consumer group on the gateway.
    pub group: Reads,
    pub centre: Reads,
    /// Records at the centre whose payload is not the one that was published.
    pub altered: u64,
    pub ack_latency: Latencies,
    pub read_latency: Latencies,
    pub last: String,
}

#[derive(Default)]
struct Sensor {
    acked: Numbers,
    /// The publish times of readings that the group has not read yet, oldest first.
    timed: VecDeque<(u64, Instant)>,
}

/// The readings that one reader has seen.
#[derive(Default)]
pub struct Reads {
    sensors: Vec<Numbers>,
    /// Readings that were read at least once.
    pub read: u64,
    /// Readings that were read again.
    pub repeated: u64,
}

/// A set of numbers, as ascending ranges that do not touch. Without losses, there is one range.
#[derive(Default)]
struct Numbers(Vec<Range<u64>>);

impl ReadingLedger {
    pub fn new(sensors: usize) -> ReadingLedger {
        let mut ledger = ReadingLedger::default();
        ledger.sensors.resize_with(sensors, Sensor::default);
        ledger.group.sensors.resize_with(sensors, Numbers::default);
        ledger.centre.sensors.resize_with(sensors, Numbers::default);
        ledger
    }

    pub fn published(&mut self, id: Id, now: Instant) {
        self.published += 1;
        self.in_flight += 1;
        let timed = &mut self.sensors[id.sensor].timed;
        if timed.len() < TIMED_MAX {
            timed.push_back((id.number, now));
        }
    }

    pub fn acked(&mut self, id: Id, latency: Duration) {
        if self.sensors[id.sensor].acked.insert(id.number) {
            self.acked += 1;
            self.ack_latency.add(latency);
        }
    }

    pub fn read_by_group(&mut self, id: Id, now: Instant) {
        self.group.add(id);
        let Some(sensor) = self.sensors.get_mut(id.sensor) else { return };
        while let Some(&(number, at)) = sensor.timed.front()
            && number <= id.number
        {
            sensor.timed.pop_front();
            if number == id.number {
                self.read_latency.add(now - at);
            }
        }
    }

    /// Counts the readings that were acknowledged but that a reader has not seen.
    pub fn missing(&self, reads: &Reads) -> u64 {
        let sensors = self.sensors.iter().zip(&reads.sensors);
        self.acked - sensors.map(|(sensor, read)| sensor.acked.common(read)).sum::<u64>()
    }
}

impl Reads {
    /// Ignores sensors that this demo does not have.
    pub fn add(&mut self, id: Id) {
        match self.sensors.get_mut(id.sensor).map(|numbers| numbers.insert(id.number)) {
            Some(true) => self.read += 1,
            Some(false) => self.repeated += 1,
            None => {}
        }
    }
}

impl Numbers {
    /// Returns whether the number is new.
    fn insert(&mut self, number: u64) -> bool {
        let ranges = &mut self.0;
        let at = ranges.partition_point(|range| range.end <= number);
        if ranges.get(at).is_some_and(|range| range.start <= number) {
            return false;
        }
        let mut new = number..number.saturating_add(1);
        if ranges.get(at).is_some_and(|next| next.start == new.end) {
            new.end = ranges.remove(at).end;
        }
        match ranges[..at].last_mut() {
            Some(previous) if previous.end == number => previous.end = new.end,
            _ => ranges.insert(at, new),
        }
        true
    }

    /// Counts the numbers that are in both sets.
    fn common(&self, other: &Numbers) -> u64 {
        let pairs = self.0.iter().flat_map(|a| other.0.iter().map(move |b| (a, b)));
        pairs.map(|(a, b)| a.end.min(b.end).saturating_sub(a.start.max(b.start))).sum()
    }
}

/// The most recent latency samples.
#[derive(Debug, Default)]
pub struct Latencies(VecDeque<Duration>);

impl Latencies {
    fn add(&mut self, latency: Duration) {
        if self.0.len() == LATENCIES_KEPT {
            self.0.pop_front();
        }
        self.0.push_back(latency);
    }

    /// The median and the 99th percentile; `None` without samples.
    pub fn percentiles(&self) -> Option<(Duration, Duration)> {
        let mut sorted = Vec::from(self.0.clone());
        sorted.sort_unstable();
        let at = |percent: usize| sorted.get(sorted.len() * percent / 100).copied();
        at(50).zip(at(99))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_duplicate_does_not_make_up_for_a_loss() {
        let mut ledger = ReadingLedger::new(2);
        let now = Instant::now();
        let id = |number| Id { sensor: 1, number };
        for number in 0..100 {
            ledger.published(id(number), now);
            ledger.acked(id(number), Duration::from_millis(number));
        }
        assert_eq!(ledger.missing(&ledger.group), 100);
        for number in (0..100).filter(|number| *number != 64).chain([3]) {
            ledger.read_by_group(id(number), now);
        }
        ledger.read_by_group(Id { sensor: 7, number: 0 }, now);
        let group = &ledger.group;
        assert_eq!((ledger.missing(group), group.read, group.repeated), (1, 99, 1));
        assert_eq!(ledger.missing(&ledger.centre), 100);
        let (p50, p99) = ledger.ack_latency.percentiles().unwrap();
        assert_eq!((p50.as_millis(), p99.as_millis()), (50, 99));
    }

    #[test]
    fn numbers_in_any_order_merge_into_one_range() {
        let mut numbers = Numbers::default();
        assert!((0..101).all(|number| numbers.insert(number * 37 % 101)));
        assert!((0..101).all(|number| !numbers.insert(number)));
        assert_eq!((numbers.0.len(), numbers.common(&numbers)), (1, 101));
    }
}
