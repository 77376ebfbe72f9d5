//! Decides whether a record has expired, and how long it may still wait for a device.
//!
//! A record's lifetime counts from its timestamp at the centre. Its copy carries the lifetime in
//! `mqtt.expiry`, which downlinks count from the copy's timestamp.
//!
//! Kafka does not tell its clients the time, so the gateway's clock must be used. But a board
//! without a battery starts with the time of its last shutdown, which makes old commands look
//! fresh. The newest waiting record reveals that, and its timestamp then replaces the clock.

use std::time::Duration;

use weir_client::headers;
use weir_protocol::batch::Record;

/// Kafka 4 rejects timestamps that are further ahead of its own clock than this (KIP-1030,
/// `message.timestamp.after.max.ms`). So a larger difference is the gateway's fault.
const PRODUCER_AHEAD_MS_MAX: i64 = 3_600_000;

/// Clocks that differ by less than this are considered equal.
const TOLERANCE_MS: i64 = 5_000;

/// The current time on both sides, in milliseconds since 1970.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clocks {
    gateway_ms: i64,
    centre_ms: i64,
}

/// The timestamp of a copy, and its lifetime from then on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Timing {
    pub timestamp: i64,
    pub expiry_seconds: Option<u32>,
}

impl Clocks {
    /// `newest_ms` is the highest timestamp among the records that wait at the centre.
    pub fn new(gateway_ms: i64, newest_ms: i64) -> Clocks {
        let is_behind = newest_ms.saturating_sub(gateway_ms) > PRODUCER_AHEAD_MS_MAX;
        Clocks { gateway_ms, centre_ms: if is_behind { newest_ms } else { gateway_ms } }
    }

    pub fn is_gateway_behind(&self) -> bool {
        self.centre_ms > self.gateway_ms
    }

    /// Returns `None` if the record has expired.
    pub fn timing(&self, timestamp: i64, lifetime: Option<u32>) -> Option<Timing> {
        let unchanged = Timing { timestamp, expiry_seconds: lifetime };
        let Some(lifetime) = lifetime else { return Some(unchanged) };
        // A record without a timestamp counts from its arrival.
        let age_ms = if timestamp < 0 { 0 } else { self.centre_ms.saturating_sub(timestamp) };
        let left = lifetime.checked_sub(seconds(age_ms)).filter(|left| *left > 0)?;
        let is_comparable = !self.is_gateway_behind() && timestamp >= 0 && age_ms > -TOLERANCE_MS;
        let restamped = Timing { timestamp: self.gateway_ms, expiry_seconds: Some(left) };
        Some(if is_comparable { unchanged } else { restamped })
    }
}

impl Timing {
    /// The same deadline, counted from another timestamp.
    pub fn restamped(self, timestamp: i64) -> Timing {
        let age = seconds(timestamp.saturating_sub(self.timestamp));
        Timing { timestamp, expiry_seconds: self.expiry_seconds.map(|it| it.saturating_sub(age)) }
    }
}

/// The shorter of the route's `expire_after` and the record's own `mqtt.expiry`, in seconds.
pub(super) fn lifetime(record: &Record<'_>, expire_after: Option<Duration>) -> Option<u32> {
    let values = record.headers.iter().filter(|(name, _)| *name == headers::EXPIRY);
    let mut own = values.filter_map(|(_, value)| std::str::from_utf8(value?).ok()?.parse().ok());
    let route = expire_after.map(|after| seconds(after.as_millis() as i64));
    own.next().into_iter().chain(route).min()
}

fn seconds(ms: i64) -> u32 {
    (ms / 1_000).clamp(0, u32::MAX.into()) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_800_000_000_000;

    fn check(clocks: Clocks, timestamp: i64) -> Option<(i64, Option<u32>)> {
        clocks.timing(timestamp, Some(60)).map(|it| (it.timestamp, it.expiry_seconds))
    }

    #[test]
    fn a_lifetime_counts_from_the_timestamp_at_the_centre() {
        let clocks = Clocks::new(NOW, NOW + 1_800_000);
        assert_eq!(check(clocks, NOW - 59_000), Some((NOW - 59_000, Some(60))));
        assert_eq!(check(clocks, NOW - 60_000), None);
        assert_eq!(check(clocks, -1), Some((NOW, Some(60))));
        assert_eq!(check(clocks, NOW + 1_800_000), Some((NOW, Some(60))));
    }

    #[test]
    fn the_newest_record_replaces_a_clock_that_is_not_set() {
        let clocks = Clocks::new(5_000, NOW);
        assert_eq!(check(clocks, NOW - 86_400_000), None);
        assert_eq!(check(clocks, NOW - 20_000), Some((5_000, Some(40))));
        assert_eq!(clocks.timing(7, None), Some(Timing { timestamp: 7, expiry_seconds: None }));
    }
}
