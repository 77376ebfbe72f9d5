//! Converts `Timestamp` and `Duration`, as seconds and nanoseconds, to and from their JSON text.

use std::ops::RangeInclusive;

use jiff::SignedDuration;
use jiff::civil::{DateTime, datetime};

/// `jiff::Timestamp` ends a day before Protobuf's largest value, so this module uses civil time.
const EPOCH: DateTime = datetime(1970, 1, 1, 0, 0, 0, 0);
/// The years 1 to 9999.
const TIMESTAMP_SECONDS: RangeInclusive<i64> = -62_135_596_800..=253_402_300_799;
/// 10,000 years.
const DURATION_SECONDS_MAX: u64 = 315_576_000_000;
const NANOS_MAX: u32 = 999_999_999;

pub fn format_timestamp(seconds: i64, nanos: i32) -> Option<String> {
    let nanos = u32::try_from(nanos).ok().filter(|nanos| *nanos <= NANOS_MAX)?;
    TIMESTAMP_SECONDS.contains(&seconds).then_some(())?;
    let time = EPOCH.checked_add(SignedDuration::from_secs(seconds)).ok()?;
    Some(format!("{time}{}Z", format_fraction(nanos)))
}

pub fn format_duration(seconds: i64, nanos: i32) -> Option<String> {
    let sign = if seconds < 0 || nanos < 0 { "-" } else { "" };
    let is_valid = seconds.signum() * i64::from(nanos.signum()) >= 0
        && seconds.unsigned_abs() <= DURATION_SECONDS_MAX
        && nanos.unsigned_abs() <= NANOS_MAX;
    let fraction = format_fraction(nanos.unsigned_abs());
    is_valid.then(|| format!("{sign}{}{fraction}s", seconds.unsigned_abs()))
}

/// Parses RFC 3339, such as `2026-03-01T12:00:00.5+01:00`.
pub fn parse_timestamp(text: &str) -> Option<(i64, i32)> {
    let (time, rest) = text.split_at_checked("2026-03-01T12:00:00".len())?;
    let (fraction, zone) = rest.split_at(rest.find(['Z', 'z', '+', '-'])?);
    let offset = match zone.split_at(1) {
        ("Z" | "z", "") => 0,
        (sign @ ("+" | "-"), offset) if offset.len() == 5 => {
            let (hours, minutes) = offset.split_once(':')?;
            let hours = digits(hours).filter(|hours| *hours < 24)?;
            let minutes = digits(minutes).filter(|minutes| *minutes < 60)?;
            (hours * 60 + minutes) * if sign == "-" { -60 } else { 60 }
        }
        _ => return None,
    };
    (time.as_bytes().get(16) == Some(&b':')).then_some(())?;
    let seconds = time.parse::<DateTime>().ok()?.duration_since(EPOCH).as_secs() - offset;
    TIMESTAMP_SECONDS.contains(&seconds).then_some((seconds, parse_fraction(fraction)?))
}

/// Parses seconds with a unit, such as `-1.5s`.
pub fn parse_duration(text: &str) -> Option<(i64, i32)> {
    let text = text.strip_suffix('s')?;
    let (sign, text) = text.strip_prefix('-').map_or((1, text), |rest| (-1, rest));
    let (seconds, fraction) = text.split_at(text.find('.').unwrap_or(text.len()));
    let seconds = digits(seconds).filter(|n| n.unsigned_abs() <= DURATION_SECONDS_MAX)?;
    Some((seconds * i64::from(sign), parse_fraction(fraction)? * sign))
}

fn format_fraction(nanos: u32) -> String {
    match nanos {
        0 => String::new(),
        _ => format!(".{}", format!("{nanos:09}").trim_end_matches("000")),
    }
}

fn parse_fraction(text: &str) -> Option<i32> {
    if text.is_empty() {
        return Some(0);
    }
    let fraction = text.strip_prefix('.').filter(|fraction| fraction.len() <= 9)?;
    i32::try_from(digits(fraction)? * 10_i64.pow(9 - fraction.len() as u32)).ok()
}

fn digits(text: &str) -> Option<i64> {
    text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse().ok())?
}
