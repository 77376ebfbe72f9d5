//! The wall clock that coordinators use for record timestamps.

use weir_protocol::types::{Time, WallTime};

#[derive(Clone, Copy, Debug, Default)]
pub struct Clock {
    reading: Option<Reading>,
}

#[derive(Clone, Copy, Debug)]
struct Reading {
    wall_ms: i64,
    at: Time,
    first_ms: i64,
}

impl Clock {
    /// Sets the wall clock, or `None` while it is not trusted.
    pub fn set(&mut self, now: Time, wall: Option<WallTime>) {
        let first_ms = self.first_ms();
        self.reading = wall.map(|WallTime(wall_ms)| Reading {
            wall_ms,
            at: now,
            first_ms: first_ms.unwrap_or(wall_ms),
        });
    }

    /// Milliseconds since 1970, or -1 while the clock is not trusted.
    pub fn wall_ms(&self, now: Time) -> i64 {
        self.reading.map_or(-1, |reading| {
            let passed = now.since(reading.at).0 / 1_000_000;
            reading.wall_ms.saturating_add(i64::try_from(passed).unwrap_or(i64::MAX))
        })
    }

    /// The first trusted time. Records without a timestamp age from then.
    pub fn first_ms(&self) -> Option<i64> {
        self.reading.map(|reading| reading.first_ms)
    }
}
