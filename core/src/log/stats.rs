//! Statistics for status, console and metrics.

use crate::types::Nanos;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::Write;

/// Counters and levels for status, console and metrics.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct Stats {
    /// The number of the last commit group on flash. It never goes back, not even at a start.
    #[serde(skip)]
    pub durable_group: u64,
    pub slot_bytes: u64,
    pub slots: u32,
    pub slots_free: u32,
    /// Bytes of record batches that were appended since startup.
    pub payload_bytes: u64,
    /// Bytes that were written for them and for everything else, zeroing left out.
    pub written_bytes: u64,
    pub zeroed_bytes: u64,
    /// Bytes of frames in memory that wait for the next commits.
    pub pending_bytes: u64,
    pub groups: u64,
    pub flushes: u64,
    pub flush_ns_last: u64,
    pub flush_ns_max: u64,
    pub flush_ns_total: u64,
    /// How long a commit waits for more records at present.
    pub window_ns: u64,
    /// Commits that waited for the flush cap, and for how long in all.
    pub cap_waits: u64,
    pub cap_wait_ns_total: u64,
    pub checkpoints: u64,
    pub write_failures: u64,
    /// Ranges of offsets that are lost to damage now: not those that have come back or expired.
    pub damaged_ranges: u32,
    /// Those that were known before startup.
    pub quarantined_ranges: u32,
    /// Groups that had been acknowledged and were not found, or not whole, at startup.
    pub damaged_groups: u64,
    /// Groups after the last acknowledged one that a power cut tore: nothing that was promised is
    /// in them.
    pub torn_groups_dropped: u64,
    pub start_bytes_read: u64,
    pub index: super::IndexStats,
    /// Bytes of record batches that count, but for an estimate where a slot is in part expired.
    pub live_bytes: u64,
    /// What is written for a byte that is appended, over the life of the medium.
    pub write_amplification: f64,
    pub slots_cleaned: u64,
    /// Bytes of frames that cleaning and recovery moved, that key compaction wrote, and that took
    /// the place of what was lost.
    pub cleaned_bytes: u64,
    pub rewritten_bytes: u64,
    pub repaired_bytes: u64,
    pub compaction: CompactionStats,
    /// Times that the wall clock jumped, ahead or back; retention does not delete for it.
    pub clock_jumps: u64,
    /// How short the disk budget is, and how many free slots its next states begin at.
    pub pressure: Pressure,
    pub slots_expire_below: u32,
    pub slots_refuse_below: u32,
    /// Batches refused because the disk budget is used up, or the disk is full.
    pub full_refusals: u64,
    /// Others have filled the disk: user data is refused until there is room again.
    pub disk_full: bool,
    /// Offsets that were expired before their time because the disk budget ran out.
    pub expired_early_records: u64,
    /// Whole flash pages that the writes cost since startup, and at what rate of late.
    pub programmed_bytes: u64,
    pub programmed_bytes_per_second: u64,
    /// Flushes a second on average that are allowed at present.
    pub cap_per_second: Option<u32>,
    pub life: Life,
    pub card: Option<Card>,
    /// How long the card lasts from its first day on, if it goes on like this.
    pub forecast_days: Option<u64>,
    pub scrub: ScrubStats,
}

#[derive(Clone, Copy, Debug, Default, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct CompactionStats {
    /// Compactions of a partition that came to their end and got further.
    pub jobs: u64,
    /// Bytes of batches that were read for it; what was written is `rewritten_bytes`.
    pub read_bytes: u64,
    pub removed_records: u64,
    /// Keys in the map of the running job or the last one, and how many it takes.
    pub map_keys: u32,
    pub map_keys_max: u32,
}

/// What the index takes in memory.
#[derive(Clone, Copy, Debug, Default, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct IndexStats {
    /// Which slots hold what of each partition: 16 to 24 bytes each. All of it is in memory.
    pub runs: u64,
    pub runs_bytes: u64,
    /// How many there may be, and how many were rewritten so that they are fewer.
    pub runs_max: u64,
    pub runs_gathered: u64,
    /// What of a slot belongs to which partition, for the slots that were looked into last.
    pub extents: u64,
    pub extents_bytes: u64,
    pub extents_bytes_max: u64,
}

#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    serde::Serialize,
    serde::Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum Pressure {
    #[default]
    Roomy,
    Low,
    Expiring,
    Refusing,
}

impl Pressure {
    pub const ALL: [Pressure; 4] =
        [Pressure::Roomy, Pressure::Low, Pressure::Expiring, Pressure::Refusing];

    pub fn name(self) -> &'static str {
        match self {
            Pressure::Roomy => "roomy",
            Pressure::Low => "low",
            Pressure::Expiring => "expiring",
            Pressure::Refusing => "refusing",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScrubPlan {
    /// How long one pass over everything takes; 0 is as fast as it goes, for tools.
    pub pass: Nanos,
    /// The slot to begin with.
    pub slot: u32,
    /// Quarantine what the device cannot read, too.
    pub quarantine_unreadable: bool,
}

#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct ScrubStats {
    pub passes: u64,
    /// The slot that comes next.
    pub slot: u32,
    pub slots: u64,
    pub groups: u64,
    pub bytes: u64,
    /// Places that were found damaged.
    pub damages: u64,
    /// Offsets that were lost with them.
    pub lost_offsets: u64,
    /// Slots of which the device could not read something.
    pub unreadable: u64,
}

/// Damage that was not known before.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Damage {
    pub slot: u32,
    /// Where in the slot, and how many bytes.
    pub at: u32,
    pub bytes: u32,
    pub what: Part,
    /// The range of commit groups (`group_seq`) that the damage may affect, from the footer.
    /// Without a footer: all between the intact groups around it, including groups of other lanes,
    /// which are in other slots.
    pub groups: Option<(u64, u64)>,
    pub unreadable: bool,
    /// Partition, first offset that is lost, and the first that is not.
    pub lost: Vec<(u32, i64, i64)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Part {
    Header,
    Groups,
    Footer,
    /// Groups of the slot that the next restart would read first.
    Checkpoint,
}

impl core::fmt::Display for Damage {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        let what = match self.what {
            Part::Header => "the slot header",
            Part::Groups => "commit groups",
            Part::Footer => "the slot footer",
            Part::Checkpoint => "a checkpoint in commit groups",
        };
        let how = if self.unreadable { "unreadable" } else { "damaged" };
        write!(f, "slot {}, byte {}: {what}", self.slot, self.at)?;
        if let Some((first, last)) = self.groups {
            write!(f, " {first} to {last}")?;
        }
        write!(f, ", {} bytes, {how}", self.bytes)?;
        let mut lost = String::new();
        for (partition, from, until) in &self.lost {
            write!(lost, "; partition {partition}, offsets {from} to {}", until - 1)?;
        }
        match (self.lost.is_empty(), self.what) {
            (true, _) => f.write_str("; no live records were lost"),
            (false, _) => write!(f, "; lost{}", &lost[1..]),
        }
    }
}

/// Seconds of a year of 365.25 days.
pub const YEAR_SECONDS: u64 = 31_557_600;

/// What the card's maker states, and how long it should last, in time that the gateway runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Card {
    pub endurance_bytes: u64,
    pub wanted_seconds: u64,
}

/// Counters over the life of the medium, which the owner keeps over restarts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct Life {
    /// Time that the log was open.
    pub seconds: u64,
    /// Whole flash pages that were programmed for everything below.
    pub programmed_bytes: u64,
    pub payload_bytes: u64,
    pub written_bytes: u64,
    pub zeroed_bytes: u64,
    pub flushes: u64,
}

impl Life {
    /// Bytes written for each byte of record batches, zeroing left out.
    pub fn write_amplification(&self) -> f64 {
        self.written_bytes as f64 / self.payload_bytes.max(1) as f64
    }
}
