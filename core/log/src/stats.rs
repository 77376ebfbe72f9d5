//! Statistics for status, console and metrics.

use alloc::string::String;
use alloc::vec::Vec;
use weir_protocol::types::{Nanos, PartitionNumber};

/// Counters and gauges for status, console and metrics.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct Stats {
    /// The sequence number of the last durable group. It never decreases, even across restarts.
    #[serde(skip)]
    pub durable_group: u64,
    pub slot_bytes: u64,
    pub slots: u32,
    pub slots_free: u32,
    /// Bytes of record batches that were appended since startup, also those within copied packs.
    pub payload_bytes: u64,
    /// Bytes written since startup, including overhead and rewrites but not zeroing.
    pub written_bytes: u64,
    pub zeroed_bytes: u64,
    /// Bytes of frames that are buffered in memory for the next commits.
    pub pending_bytes: u64,
    pub groups: u64,
    pub flushes: u64,
    pub flush_ns_last: u64,
    pub flush_ns_max: u64,
    pub flush_ns_total: u64,
    /// The time that a commit currently waits for more records.
    pub window_ns: u64,
    /// Commits that were delayed by the flush cap or the flush budget, and their total delay.
    pub cap_waits: u64,
    pub cap_wait_ns_total: u64,
    pub checkpoints: u64,
    pub write_failures: u64,
    /// Offset ranges that are currently lost to damage. Restored and expired ranges do not count.
    pub damaged_ranges: u32,
    /// Damaged ranges that were already known before startup.
    pub quarantined_ranges: u32,
    /// Acknowledged groups that were missing or damaged at startup.
    pub damaged_groups: u64,
    /// Groups dropped at startup because a power cut tore their commit. None was acknowledged.
    pub torn_groups_dropped: u64,
    pub start_bytes_read: u64,
    pub index: super::IndexStats,
    /// Bytes of live record batches. An estimate for slots that have partly expired.
    pub live_bytes: u64,
    /// Bytes written per byte appended, over the device's lifetime.
    pub write_amplification: f64,
    pub slots_cleaned: u64,
    /// Bytes of frames moved by cleaning and recovery, written by key compaction, and restored
    /// after damage, respectively.
    pub cleaned_bytes: u64,
    pub rewritten_bytes: u64,
    pub repaired_bytes: u64,
    pub compaction: CompactionStats,
    pub packing: PackingStats,
    pub history: HistoryStats,
    /// Jumps of the wall clock in either direction. They do not affect retention.
    pub clock_jumps: u64,
    /// The state of the disk budget, and the numbers of free slots at which early expiry and
    /// rejection start.
    pub pressure: Pressure,
    pub slots_expire_below: u32,
    pub slots_refuse_below: u32,
    /// Batches rejected because the disk budget is exhausted or the disk is full.
    pub full_refusals: u64,
    /// Other files have filled the disk. User data is rejected until space is freed.
    pub disk_full: bool,
    /// Nothing can be written: the device has failed or is read-only, or the disk is full and the
    /// reserved space is used up.
    pub read_only: bool,
    /// Offsets that expired early because the disk budget ran out.
    pub expired_early_records: u64,
    /// Bytes of flash pages programmed since startup, and the recent rate.
    pub programmed_bytes: u64,
    pub programmed_bytes_per_second: u64,
    /// The limit on the average flush rate, or the rate that the flush budget affords.
    pub cap_per_second: Option<u32>,
    /// A client that the flush cap has recently held back.
    pub held_back: Option<String>,
    /// Whether the card is programmed faster than its budget allows, and so will wear out early.
    pub is_over_budget: bool,
    pub life: LifetimeCounters,
    pub card: Option<Card>,
    /// The card's predicted total lifetime at the current write rate.
    pub forecast_days: Option<u64>,
    /// The same for a card whose flushes are not budgeted, from its estimated endurance.
    pub unbudgeted_days: Option<u64>,
    pub scrub: ScrubStats,
}

#[derive(Clone, Copy, Debug, Default, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct CompactionStats {
    /// Compactions that completed and made progress.
    pub jobs: u64,
    /// Bytes of batches read by compaction. Its writes are counted in `rewritten_bytes`.
    pub read_bytes: u64,
    pub removed_records: u64,
    /// The number of keys in the current or last job's map, and the map's capacity.
    pub map_keys: u32,
    pub map_keys_max: u32,
}

/// How far back a topic's records reach. In [`Stats`], the topic with the most records.
#[derive(Clone, Copy, Debug, Default, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct HistoryStats {
    /// The time since the oldest record arrived, at least.
    pub seconds: Option<u64>,
    /// The age that the oldest record will have in the long run, at the last day's rate.
    pub forecast_seconds: Option<u64>,
    /// Whether that is set by retention, and not by the size of the log.
    pub is_limited_by_retention: bool,
    /// Whether there are records beyond their retention, which give way when the log is full.
    pub has_spare: bool,
    /// In [`Stats`], the time until records expire early for lack of space, at the last day's rate.
    /// `None` if retention makes room in time.
    #[serde(skip)]
    pub early_expiry_in_seconds: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct PackingStats {
    /// False until the cluster level allows packs.
    pub is_enabled: bool,
    /// Bytes of the batches that were packed since startup, and of their packs.
    pub plain_bytes: u64,
    pub packed_bytes: u64,
    /// Whether records arrive faster than they are packed while space is short.
    pub is_outrun: bool,
    /// The jobs in a row that have failed for lack of memory or space.
    pub failures: u32,
}

/// Memory usage of the index.
#[derive(Clone, Copy, Debug, Default, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct IndexStats {
    /// Runs in the index, 16 to 24 bytes each. All are held in memory.
    pub runs: u64,
    pub runs_bytes: u64,
    /// The limit on runs, and the number merged by defragmentation.
    pub runs_max: u64,
    pub runs_gathered: u64,
    /// Extents in the footer cache.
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
    /// The duration of one full pass. 0 means as fast as possible, for tools.
    pub pass: Nanos,
    /// The slot to start with.
    pub slot: u32,
    /// Also quarantine data that the device fails to read.
    pub quarantine_unreadable: bool,
}

#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct ScrubStats {
    pub passes: u64,
    /// The next slot to verify.
    pub slot: u32,
    pub slots: u64,
    pub groups: u64,
    pub bytes: u64,
    /// Damaged regions found.
    pub damages: u64,
    /// Offsets lost in those regions.
    pub lost_offsets: u64,
    /// Slots with unreadable blocks.
    pub unreadable: u64,
}

/// Newly found damage.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Damage {
    pub slot: u32,
    /// The position in the slot, and the length.
    pub at: u32,
    pub bytes: u32,
    pub what: Part,
    /// The range of commit groups (`group_seq`) that the damage may affect, from the footer.
    /// Without a footer: all between the intact groups around it, including groups of other lanes,
    /// which are in other slots.
    pub groups: Option<(u64, u64)>,
    pub unreadable: bool,
    /// Lost offsets, as (partition, first offset, exclusive end).
    pub lost: Vec<(u32, i64, i64)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Part {
    Header,
    Groups,
    Footer,
    /// Groups in a slot that holds a checkpoint, which the next recovery would read first.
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
        if self.lost.is_empty() {
            return f.write_str("; no live records were lost");
        }
        for (index, (partition, from, until)) in self.lost.iter().enumerate() {
            let lead = if index == 0 { "; lost" } else { ";" };
            write!(f, "{lead} partition {partition}, offsets {from} to {}", until - 1)?;
        }
        Ok(())
    }
}

/// Seconds of a year of 365.25 days.
pub const YEAR_SECONDS: u64 = 31_557_600;

/// A card's rated endurance, and its target lifetime in seconds of gateway uptime.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Card {
    pub endurance_bytes: u64,
    pub wanted_seconds: u64,
}

/// The cause of a commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Spender {
    /// A client that could not go on without it.
    Client(String),
    /// The partition that has the most bytes in it.
    Partition(PartitionNumber),
}

/// Counters over the device's lifetime. The log's owner persists them across restarts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct LifetimeCounters {
    /// Time that the log was open.
    pub seconds: u64,
    /// Bytes of flash pages programmed by all writes and zeroing.
    pub programmed_bytes: u64,
    pub payload_bytes: u64,
    pub written_bytes: u64,
    pub zeroed_bytes: u64,
    pub flushes: u64,
}

impl LifetimeCounters {
    /// Bytes written per byte of record batches, excluding zeroing.
    pub fn write_amplification(&self) -> f64 {
        self.written_bytes as f64 / self.payload_bytes.max(1) as f64
    }
}
