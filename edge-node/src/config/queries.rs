//! Reads `[queries]`: the limits of stream SQL.

use super::section::Section;
use crate::machine::memory;
use weir_sql::Settings;

const STATE_BYTES: u64 = 8 << 20;

/// All queries together may use six times the limit of one, which is then a tenth of the memory.
const MEMORY_SHARE: u64 = 64;

pub fn queries(mut section: Section) -> Settings {
    let state_bytes = section.bytes("state_bytes", 64 << 10..=256 << 20);
    section.finish();
    let by_memory = || STATE_BYTES.min(memory::available() / MEMORY_SHARE);
    Settings { state_bytes: state_bytes.unwrap_or_else(by_memory) }
}
