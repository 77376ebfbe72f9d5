//! Decides whether a record has expired, and how long it may still wait for a device.
//!
//! A record's lifetime counts from its timestamp at the centre, by the
//! [true time](weir_client::TrueTime). Its copy carries the rest of it in `mqtt.expiry`, which
//! local consumers count from the copy's timestamp.
//!
//! | the true time | the timestamp | the record |
//! |---|---|---|
//! | is known | is in the past | is as old as it says |
//! | is known | is missing or in the future | is as old as it can be; without a limit, expired |
//! | is unknown | any | is held, until it has been held for its lifetime |

use std::time::Duration;

use weir_client::headers;
use weir_protocol::batch::Record;

/// Clocks that differ by less than this are considered equal.
pub(super) const TOLERANCE_MS: i64 = 5_000;

/// The present, in milliseconds since 1970.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clocks {
    pub gateway_ms: i64,
    pub true_ms: Option<i64>,
}

/// The limits on a record's age that need no wall clock.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Age {
    /// The time since the gateway first saw it.
    pub min: Duration,
    /// The time since the gateway last saw its partition without it.
    pub max: Option<Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Fresh(Timing),
    Expired,
    Unknown,
}

/// The timestamp of a copy, its lifetime from then on, and the true time at which that ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Timing {
    pub timestamp: i64,
    pub expiry_seconds: Option<u32>,
    pub deadline_ms: Option<i64>,
}

impl Clocks {
    pub fn judge(&self, timestamp: i64, lifetime: Option<u32>, age: Age) -> Verdict {
        let unchanged = Timing { timestamp, expiry_seconds: lifetime, deadline_ms: None };
        let Some(lifetime) = lifetime else { return Verdict::Fresh(unchanged) };
        if age.min.as_secs() >= lifetime.into() {
            return Verdict::Expired;
        }
        let Some(now_ms) = self.true_ms else { return Verdict::Unknown };
        let is_plausible = (0..=now_ms + TOLERANCE_MS).contains(&timestamp);
        let earliest = age.max.map(|age| now_ms - age.as_millis() as i64);
        let written_ms = if is_plausible { Some(timestamp.min(now_ms)) } else { earliest };
        let deadline_ms = written_ms.map(|ms| ms + i64::from(lifetime) * 1_000);
        let Some(left_ms) = deadline_ms.map(|ms| ms - now_ms).filter(|ms| *ms > 0) else {
            return Verdict::Expired;
        };
        let expiry_seconds = Some(seconds(left_ms).max(1));
        Verdict::Fresh(match is_plausible && (self.gateway_ms - now_ms).abs() < TOLERANCE_MS {
            true => Timing { deadline_ms, ..unchanged },
            false => Timing { timestamp: self.gateway_ms, expiry_seconds, deadline_ms },
        })
    }
}

impl Timing {
    /// The same deadline, counted from another timestamp.
    pub fn restamped(self, timestamp: i64) -> Timing {
        let age = seconds(timestamp.saturating_sub(self.timestamp));
        let expiry_seconds = self.expiry_seconds.map(|it| it.saturating_sub(age));
        Timing { timestamp, expiry_seconds, ..self }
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

    fn fresh(timestamp: i64, seconds: u32, deadline_ms: i64) -> Verdict {
        let (expiry_seconds, deadline_ms) = (Some(seconds), Some(deadline_ms));
        Verdict::Fresh(Timing { timestamp, expiry_seconds, deadline_ms })
    }

    #[test]
    fn a_lifetime_counts_from_the_timestamp_by_the_true_time() {
        let judge = |gateway_ms, timestamp| {
            Clocks { gateway_ms, true_ms: Some(NOW) }.judge(timestamp, Some(60), Age::default())
        };
        assert_eq!(judge(NOW, NOW - 59_000), fresh(NOW - 59_000, 60, NOW + 1_000));
        assert_eq!(judge(NOW, NOW - 60_000), Verdict::Expired);
        assert_eq!(judge(5_000, NOW - 86_400_000), Verdict::Expired);
        assert_eq!(judge(5_000, NOW - 20_000), fresh(5_000, 40, NOW + 40_000));
    }

    #[test]
    fn a_record_without_a_plausible_timestamp_is_as_old_as_it_can_be() {
        let clocks = Clocks { gateway_ms: NOW, true_ms: Some(NOW) };
        for timestamp in [-1, NOW + 1_800_000] {
            let judge = |max| clocks.judge(timestamp, Some(60), Age { max, ..Age::default() });
            assert_eq!(judge(Some(Duration::from_secs(10))), fresh(NOW, 50, NOW + 50_000));
            assert_eq!(judge(Some(Duration::from_secs(60))), Verdict::Expired);
            assert_eq!(judge(None), Verdict::Expired);
        }
    }

    #[test]
    fn without_the_true_time_a_record_is_held_for_its_lifetime() {
        let clocks = Clocks { gateway_ms: NOW, true_ms: None };
        let held = |seconds| Age { min: Duration::from_secs(seconds), max: None };
        assert_eq!(clocks.judge(NOW, Some(60), held(59)), Verdict::Unknown);
        assert_eq!(clocks.judge(NOW, Some(60), held(60)), Verdict::Expired);
        assert!(matches!(clocks.judge(7, None, held(60)), Verdict::Fresh(_)));
    }
}
