//! Parses and formats sizes and durations, such as "8GiB" and "30s".

use std::time::Duration;

/// A single letter is a binary unit, as in systemd and `df -h`.
const SIZES: [(&str, u64); 13] = [
    ("KiB", 1 << 10),
    ("MiB", 1 << 20),
    ("GiB", 1 << 30),
    ("TiB", 1 << 40),
    ("kB", 1_000),
    ("MB", 1_000_000),
    ("GB", 1_000_000_000),
    ("TB", 1_000_000_000_000),
    ("B", 1),
    ("K", 1 << 10),
    ("M", 1 << 20),
    ("G", 1 << 30),
    ("T", 1 << 40),
];

/// In microseconds.
const DURATIONS: [(&str, u64); 7] = [
    ("us", 1),
    ("ms", 1_000),
    ("s", 1_000_000),
    ("min", 60_000_000),
    ("m", 60_000_000),
    ("h", 3_600_000_000),
    ("d", 86_400_000_000),
];

/// Parses a size such as "8GiB", "1.5 MiB" or "4096".
pub fn parse_bytes(text: &str) -> Option<u64> {
    parse(text, &SIZES, 1)
}

/// Parses a duration such as "800us", "500ms", "30s", "10min", "2h" or "7d". A number without a
/// unit is rejected as ambiguous.
pub fn parse_duration(text: &str) -> Option<Duration> {
    if text.trim().chars().all(|c| c.is_ascii_digit()) {
        return None;
    }
    parse(text, &DURATIONS, 0).map(Duration::from_micros)
}

/// Converts a value such as `7d` or `1GiB` to the milliseconds or bytes that a Kafka config
/// expects. Any other value is returned unchanged.
pub fn config_value(name: &str, text: &str) -> String {
    let is_number = text.parse::<i64>().is_ok();
    let number = match name {
        _ if is_number => None,
        name if name.ends_with(".ms") => parse_duration(text).map(|it| it.as_millis() as u64),
        name if name.ends_with(".bytes") => parse_bytes(text),
        _ => None,
    };
    number.map_or_else(|| text.to_string(), |number| number.to_string())
}

fn parse(text: &str, units: &[(&str, u64)], bare: u64) -> Option<u64> {
    let text = text.trim();
    let digits = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at(digits);
    let unit = unit.trim();
    let factor = match units.iter().find(|(name, _)| name.eq_ignore_ascii_case(unit)) {
        Some((_, factor)) => *factor,
        None if unit.is_empty() && bare > 0 => bare,
        None => return None,
    };
    if let Ok(whole) = number.parse::<u64>() {
        return whole.checked_mul(factor);
    }
    let value = number.parse::<f64>().ok()? * factor as f64;
    (value.is_finite() && value < u64::MAX as f64).then_some(value as u64)
}

/// Formats a size: 1.4 GiB, 312 KiB, 17 B.
pub fn format_bytes(bytes: u64) -> String {
    let mut value = bytes as f64;
    for unit in ["B", "KiB", "MiB", "GiB"] {
        if value < 1024.0 {
            let digits = usize::from(unit != "B" && value < 100.0 && value.fract() >= 0.05);
            return format!("{value:.digits$} {unit}");
        }
        value /= 1024.0;
    }
    format!("{value:.1} TiB")
}

pub fn format_age(age: Duration) -> String {
    format_seconds(age.as_secs())
}

/// Formats an age: 12 s, 5 min, 3 h, 2 d.
pub fn format_seconds(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min", seconds / 60),
        7_200..172_800 => format!("{} h", seconds / 3_600),
        _ => format!("{} d", seconds / 86_400),
    }
}

/// Formats the lag of a group on one partition, which is negative if it is unknown.
pub fn format_lag(lag: i64) -> String {
    u64::try_from(lag).map_or("-".into(), format_count)
}

/// Formats the lag of a group as a time: "0 s" if it has caught up, "-" if the time is unknown.
pub fn format_time_lag(lag: i64, oldest_waiting_ms: Option<u64>) -> String {
    match oldest_waiting_ms {
        _ if lag == 0 => "0 s".into(),
        Some(age) => format_age(Duration::from_millis(age)),
        None => "-".into(),
    }
}

/// Formats a number with thousands separators: 1,234,567.
pub fn format_count(count: u64) -> String {
    let digits = count.to_string();
    let mut out = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_durations_are_read_as_people_write_them() {
        assert_eq!(parse_bytes("8GiB"), Some(8 << 30));
        assert_eq!(parse_bytes("1.5 MiB"), Some(3 << 19));
        assert_eq!(parse_bytes("32gb"), Some(32_000_000_000));
        assert_eq!((parse_bytes("4096"), parse_bytes("8G")), (Some(4096), Some(8 << 30)));
        for bad in ["", "GiB", "8 apples", "-1", "1e9", "99999999999 TiB", "1.2.3 GB"] {
            assert_eq!(parse_bytes(bad), None, "{bad}");
        }
        assert_eq!(parse_duration("1.5s"), Some(Duration::from_millis(1500)));
        assert_eq!(parse_duration("10min"), Some(Duration::from_secs(600)));
        assert_eq!(parse_duration("10"), None);
    }

    #[test]
    fn configs_of_kafka_get_the_numbers_that_they_want() {
        for (name, text, value) in [
            ("retention.ms", "7d", "604800000"),
            ("retention.ms", "-1", "-1"),
            ("retention.bytes", "1GiB", "1073741824"),
            ("retention.ms", "long", "long"),
            ("cleanup.policy", "1d", "1d"),
        ] {
            assert_eq!(config_value(name, text), value);
        }
    }

    #[test]
    fn sizes_and_counts_are_written_short() {
        assert_eq!(format_bytes(17), "17 B");
        assert_eq!(format_bytes(1536), "1.5 KiB");
        assert_eq!(format_bytes(8 << 30), "8 GiB");
        assert_eq!(format_count(1_234_567), "1,234,567");
        assert_eq!(format_count(12), "12");
    }
}
