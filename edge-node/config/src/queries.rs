//! Reads `[queries]`: the limits of stream SQL.

use super::section::Section;
use std::time::Duration;
use weir_machine::memory;
use weir_sql::Settings;

const STATE_BYTES: u64 = 8 << 20;

const TIMEOUT: Duration = Duration::from_secs(600);

/// Persistent queries together may use four times the limit of one, which is then half of the
/// memory budget's pool for state.
const MEMORY_SHARE: u64 = 64;

pub fn queries(mut section: Section) -> Settings {
    let by_memory = STATE_BYTES.min(memory::available() / MEMORY_SHARE);
    let state_bytes = section.bytes_or("state_bytes", 64 << 10..=256 << 20, by_memory);
    let range = Duration::from_secs(1)..=Duration::from_secs(86_400);
    let timeout = section.duration_or("timeout", range, TIMEOUT);
    section.finish();
    Settings { state_bytes, timeout }
}
