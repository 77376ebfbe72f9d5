//! Replays: a subscription to `$replay/SINCE/FILTER` gets what the users' topics have stored since
//! then, partition by partition, and then continues like a subscription to FILTER.
//!
//! SINCE is an age such as `90s`, `15m`, `1h` or `2d`, or a time in seconds since 1970; `0` is the
//! beginning.

const PREFIX: &str = "$replay/";

/// Splits a subscription into its filter and the start time of its replay, if any. Returns `None`
/// if the prefix is malformed.
pub(crate) fn split(path: &str, wall_ms: i64) -> Option<(&str, Option<i64>)> {
    let Some(rest) = path.strip_prefix(PREFIX) else { return Some((path, None)) };
    let (since, filter) = rest.split_once('/')?;
    let digits = since.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let number: i64 = digits.parse().ok().filter(|number| *number >= 0)?;
    let ago = |seconds: i64| Some(wall_ms.saturating_sub(number.checked_mul(seconds * 1_000)?));
    let since = match &since[digits.len()..] {
        "" => number.checked_mul(1_000),
        "s" => ago(1),
        "m" => ago(60),
        "h" => ago(3_600),
        "d" => ago(86_400),
        _ => None,
    }?;
    (!filter.is_empty()).then_some((filter, Some(since)))
}

/// Returns the filter without any replay prefix.
pub(crate) fn filter(path: &str) -> &str {
    let rest = path.strip_prefix(PREFIX).and_then(|rest| rest.split_once('/'));
    rest.map_or(path, |(_, filter)| filter)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replay_starts_at_an_age_or_a_timestamp() {
        let now = 1_000_000_000_000;
        for (path, wanted) in [
            ("a/#", Some(("a/#", None))),
            ("$replay/90s/a/#", Some(("a/#", Some(now - 90_000)))),
            ("$replay/15m/a", Some(("a", Some(now - 900_000)))),
            ("$replay/2d/#", Some(("#", Some(now - 172_800_000)))),
            ("$replay/1700000000/#", Some(("#", Some(1_700_000_000_000)))),
            ("$replay/0/#", Some(("#", Some(0)))),
            ("$replay/1h", None),
            ("$replay/1h/", None),
            ("$replay/1y/#", None),
            ("$replay/-1h/#", None),
            ("$replay/h/#", None),
            ("$replay/9223372036854775807d/#", None),
        ] {
            assert_eq!(split(path, now), wanted, "{path}");
        }
    }
}
