//! Moments as people write them: how long ago, or a date and time in UTC.

use crate::text::units::parse_duration;
use std::time::{SystemTime, UNIX_EPOCH};
use weir_bridge::calendar;

const DAY_MS: u64 = 86_400_000;

/// Milliseconds since 1970, as Kafka's timestamps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Moment(pub i64);

impl Moment {
    pub fn now() -> Moment {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Moment(since.as_millis() as i64)
    }

    /// For clap.
    pub fn parse(text: &str) -> Result<Moment, String> {
        Moment::read(text, Moment::now()).ok_or_else(|| {
            "write how long ago, as in 90min or 7d, or a time in UTC, as in 06:00 or \
             2026-12-23T06:00"
                .into()
        })
    }

    /// Bare numbers of ten digits and more are milliseconds.
    fn read(text: &str, now: Moment) -> Option<Moment> {
        let text = text.trim();
        if let Some(ago) = parse_duration(text) {
            return Some(Moment(now.0.saturating_sub(i64::try_from(ago.as_millis()).ok()?).max(0)));
        }
        if text.len() >= 10 && text.bytes().all(|byte| byte.is_ascii_digit()) {
            return text.parse().ok().map(Moment);
        }
        let text = text.strip_suffix(['Z', 'z']).unwrap_or(text);
        let (date, time) = match text.split_once(['T', 't', ' ']) {
            Some((date, time)) => (Some(date), time),
            None if text.contains(':') => (None, text),
            None => (Some(text), "00:00"),
        };
        let day = match date {
            Some(date) => day(date)?,
            None => now.0 as u64 / DAY_MS,
        };
        Some(Moment((day * DAY_MS + time_of_day(time)?) as i64))
    }
}

fn day(text: &str) -> Option<u64> {
    let mut parts = text.split('-').map(|part| part.parse().ok());
    let (year, month, day) = (parts.next()??, parts.next()??, parts.next()??);
    if parts.next().is_some() { None } else { calendar::days(year, month, day) }
}

fn time_of_day(text: &str) -> Option<u64> {
    let mut parts = text.split(':');
    let (hour, minute) = (parts.next()?.parse::<u64>().ok()?, parts.next()?.parse::<u64>().ok()?);
    let second = parts.next().map_or(Some(0.0), |part| part.parse::<f64>().ok())?;
    let is_time = hour < 24 && minute < 60 && (0.0..60.0).contains(&second);
    (is_time && parts.next().is_none())
        .then_some(hour * 3_600_000 + minute * 60_000 + (second * 1_000.0) as u64)
}

/// Milliseconds since 1970 as `2026-11-21T10:05:34.123Z`.
pub fn format_time(ms: u64) -> String {
    let (days, ms_of_day) = (ms / 86_400_000, ms % 86_400_000);
    let (year, month, day) = calendar::date(days);
    let (hour, minute) = (ms_of_day / 3_600_000, ms_of_day / 60_000 % 60);
    let (second, ms) = (ms_of_day / 1_000 % 60, ms_of_day % 1_000);
    format!("{year}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{ms:03}Z")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_written_as_utc() {
        assert_eq!(format_time(0), "1970-01-01T00:00:00.000Z");
        assert_eq!(format_time(951_782_400_001), "2000-02-29T00:00:00.001Z");
        assert_eq!(format_time(1_795_255_534_123), "2026-11-21T10:05:34.123Z");
    }

    #[test]
    fn moments_are_read_as_people_write_them() {
        let now = Moment(1_795_255_534_123); // 2026-11-21T10:05:34.123Z
        let read = |text| Moment::read(text, now).map(|moment| format_time(moment.0 as u64));
        for (text, time) in [
            ("90min", "2026-11-21T08:35:34.123Z"),
            ("06:00", "2026-11-21T06:00:00.000Z"),
            ("2026-12-23", "2026-12-23T00:00:00.000Z"),
            ("2026-12-23 06:30:15.5", "2026-12-23T06:30:15.500Z"),
            ("2026-12-23T06:30Z", "2026-12-23T06:30:00.000Z"),
            ("1795255534123", "2026-11-21T10:05:34.123Z"),
        ] {
            assert_eq!(read(text).as_deref(), Some(time), "{text}");
        }
        for bad in ["", "yesterday", "12", "25:00", "06:60", "2026-02-30", "2026-12-23T6", "-1h"] {
            assert_eq!(read(bad), None, "{bad}");
        }
    }
}
