//! The results of a verification and of a move. Their serialized form is the published JSON.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Verification {
    pub mirror: String,
    /// Whether no partition has a difference.
    pub agrees: bool,
    /// The bytes of record batches that were fetched from the centre.
    pub bytes_read: u64,
    pub partitions: Vec<PartitionReport>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PartitionReport {
    pub topic: String,
    pub partition: i32,
    pub target_topic: String,
    /// The source offsets that were compared, `to` excluded.
    pub from: i64,
    pub to: i64,
    /// Records that are the same on both sides.
    pub verified: u64,
    /// Records that are not at the centre, without an explanation.
    pub missing: u64,
    /// Records that the centre may have removed or does not show yet, or that another replica may
    /// have compacted away before they were sent.
    pub unchecked: u64,
    /// Records before `to` that newer ones have overtaken, and that are still to be sent.
    pub unsent: u64,
    /// Records that were skipped to break a loop.
    pub loops: u64,
    /// Records at the centre that have no original in the gateway's log.
    pub others: u64,
    /// The number of gap markers. `gaps` lists the first 100.
    pub gap_count: u64,
    pub gaps: Vec<GapMarker>,
    /// The checks that were skipped, each with its reason.
    pub notes: Vec<String>,
    /// The difference with the lowest source offset.
    pub difference: Option<Difference>,
}

/// A loss that the mirror has reported at the centre.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GapMarker {
    pub from: i64,
    pub to: i64,
    pub reason: String,
    pub target_offset: i64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Difference {
    pub kind: DifferenceKind,
    /// The record's offset on the gateway.
    pub offset: i64,
    /// The copy's topic and offset at the centre, unless the record is missing.
    pub target_topic: Option<String>,
    pub target_offset: Option<i64>,
    /// For a changed record: `key`, `value`, `headers` or `timestamp`.
    pub fields: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DifferenceKind {
    Missing,
    Duplicated,
    Reordered,
    Changed,
    /// The centre has a record for an offset at which the gateway has no committed record.
    Unexpected,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Destination {
    #[default]
    Centre,
    Gateway,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Moved {
    pub mirror: String,
    pub group: String,
    pub to: Destination,
    pub dry_run: bool,
    pub offsets: Vec<OffsetPair>,
    /// The topic that MirrorMaker 2 checkpoints were written to, if any were.
    pub checkpoints_topic: Option<String>,
    pub notes: Vec<String>,
    pub bytes_read: u64,
}

/// The offsets of a group's next record on the gateway and at the centre.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct OffsetPair {
    pub topic: String,
    pub partition: i32,
    pub offset: i64,
    pub target_topic: String,
    pub target_offset: i64,
    /// The metadata that the group committed with the offset.
    pub metadata: String,
}

/// The progress of a running operation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Progress {
    pub partitions: usize,
    pub partitions_done: usize,
    pub bytes_read: u64,
}
