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
