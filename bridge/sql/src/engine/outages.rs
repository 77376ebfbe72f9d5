//! The times in which a silence alarm could not hear its sensors, and which therefore do not count:
//! the gateway was off, or the gateway of a sensor was cut off from the site.
//!
//! All times are those of the query's steady clock.

use std::ops::Range;

use serde::{Deserialize, Serialize};

const OUTAGES_MAX: usize = 16;

/// The time that a device takes to connect again.
const RECONNECT_MS: i64 = 5_000;

/// The time until a site notices that a gateway is missing, and until one that is back has merged.
const MARGIN_MS: i64 = 10_000;

/// A gateway that has been missing for this long is dead, and its sensors are really silent.
const CUT_MS_MAX: i64 = 86_400_000;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Outages {
    /// A bit for the slot of each gateway that has received a reading, and is not missing.
    heard: u16,
    /// The oldest comes first.
    list: Vec<Outage>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Outage {
    from: i64,
    to: i64,
    /// The slot of a gateway, or 0 if it concerns all sensors.
    gateway: u8,
    is_open: bool,
}

impl Outages {
    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    pub fn is_default(&self) -> bool {
        self.is_empty() && self.heard == 0
    }

    /// Adds an outage of all sensors, or extends the one that has the same start.
    pub fn note_off(&mut self, time: Range<i64>) {
        match self.list.iter_mut().find(|it| it.gateway == 0 && it.from == time.start) {
            Some(outage) => outage.to = outage.to.max(time.end),
            None => self.add(Outage { from: time.start, to: time.end, gateway: 0, is_open: false }),
        }
    }

    /// Notes a time in which this gateway was cut off. All gateways may have been, so that none has
    /// run the query after its commit at `saved`.
    pub fn note_cut(&mut self, time: Range<i64>, saved: i64) {
        if time.end > saved {
            self.note_off((time.start - MARGIN_MS).max(saved)..time.end + MARGIN_MS);
        }
    }

    pub fn note_reading(&mut self, gateway: u8) {
        self.heard |= 1 << gateway & !1;
    }

    /// `serving` has a bit for the slot of each gateway that is in the site now.
    pub fn note_serving(&mut self, serving: u16, now: i64) {
        let mut missing = self.heard & !serving;
        self.heard &= serving;
        for outage in self.list.iter_mut().filter(|outage| outage.is_open) {
            let bit = 1 << (outage.gateway & 15);
            outage.to = now + MARGIN_MS;
            outage.is_open = serving & bit == 0 && now - outage.from < CUT_MS_MAX;
            self.heard |= serving & bit;
            missing &= !bit;
        }
        for gateway in (1..16).filter(|slot| missing >> slot & 1 == 1) {
            self.add(Outage { from: now - MARGIN_MS, to: now + MARGIN_MS, gateway, is_open: true });
        }
    }

    /// Drops the outages that can no longer postpone a timer of this duration.
    pub fn expire(&mut self, duration: i64, now: i64) {
        let lengths = self.list.iter().map(|it| it.to - it.from).sum::<i64>();
        self.list.retain(|it| now < it.to + 2 * (duration + MARGIN_MS) + lengths);
    }

    /// Returns the time by which the end of a timer is postponed for a sensor of a gateway.
    ///
    /// The sensor's next reading may have been lost in the outage. So the first one also gives back
    /// as much of the time before it as it has lasted, and a long one starts the timer over. Later
    /// ones do not, or a gateway that is off every night would never report a sensor.
    pub fn postponement(&self, timer: Range<i64>, gateway: u8) -> i64 {
        let (mut due, mut covered) = (timer.end, timer.start);
        for outage in self.list.iter().filter(|it| it.gateway == 0 || it.gateway == gateway) {
            let from = outage.from.max(covered);
            if from < due && covered < outage.to {
                let length = outage.to - from;
                let is_first = covered == timer.start;
                let repeated = if is_first { from - timer.start } else { 0 };
                due += length + repeated.min(length + RECONNECT_MS);
                covered = outage.to;
            }
        }
        due - timer.end
    }

    fn add(&mut self, outage: Outage) {
        if self.list.len() >= OUTAGES_MAX {
            self.list.remove(self.list.iter().position(|it| !it.is_open).unwrap_or(0));
        }
        self.list.insert(self.list.partition_point(|it| it.from <= outage.from), outage);
    }
}
