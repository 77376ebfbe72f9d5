//! Values as people read and write them: sizes, durations, times and plurals.

pub mod moment;
pub mod units;

use units::format_count;

/// Decodes bytes for display, replacing invalid UTF-8.
pub fn lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// A count with its noun: "1 partition", "2 partitions".
pub fn counted(count: usize, noun: &str) -> String {
    let plural = if count == 1 { "" } else { "s" };
    format!("{} {noun}{plural}", format_count(count as u64))
}

/// Joins the first eight names and counts the rest: "a, b, ... and 3 more".
pub fn abridged(names: &[String]) -> String {
    const SHOWN: usize = 8;
    let more = names.len().saturating_sub(SHOWN);
    let shown = names[..names.len() - more].join(", ");
    if more == 0 { shown } else { format!("{shown} and {more} more") }
}
