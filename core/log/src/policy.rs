//! The policy of a partition: retention, cleanup, and the lane that its records are written to.

use weir_protocol::batch::Codec;
use weir_protocol::types::{Offset, PartitionNumber};

/// The lane that a frame is written to. Partitions whose data expires together share a lane, so
/// that entire slots become free.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum RetentionClass {
    /// Records that expire within [`RetentionClass::SHORT_MS_MAX`].
    Short = 0,
    /// Records that are kept longer.
    Long = 1,
    /// Compacted topics, records that survived cleaning, and records that expire within
    /// [`RetentionClass::MEDIUM_MS_MAX`]. Mixed with records that are kept for a week, the last
    /// would leave slots half dead.
    Compacted = 2,
    /// The node's own records, and checkpoints. This lane may use slots that user data may not.
    Meta = 3,
}

impl RetentionClass {
    pub(crate) const ALL: [RetentionClass; 4] = [
        RetentionClass::Short,
        RetentionClass::Long,
        RetentionClass::Compacted,
        RetentionClass::Meta,
    ];
    pub const SHORT_MS_MAX: i64 = 6 * 3_600_000;
    /// The longest `retention.ms` that uses the compacted lane: two days.
    pub const MEDIUM_MS_MAX: i64 = 48 * 3_600_000;

    /// Chooses the lane of a user topic.
    pub fn of_policy(retention: Retention, cleanup: Cleanup) -> RetentionClass {
        let within = |ms_max| cleanup.delete && (0..=ms_max).contains(&retention.ms);
        match cleanup.compact {
            Some(_) => RetentionClass::Compacted,
            None if within(RetentionClass::SHORT_MS_MAX) => RetentionClass::Short,
            None if within(RetentionClass::MEDIUM_MS_MAX) => RetentionClass::Compacted,
            None => RetentionClass::Long,
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            RetentionClass::Short => "short",
            RetentionClass::Long => "long",
            RetentionClass::Compacted => "compacted",
            RetentionClass::Meta => "meta",
        }
    }

    pub(crate) fn of(byte: u8) -> Option<RetentionClass> {
        RetentionClass::ALL.into_iter().find(|&lane| lane as u8 == byte)
    }

    /// Converts a lane byte that was validated when it was read.
    pub(crate) fn checked(byte: u8) -> RetentionClass {
        RetentionClass::of(byte).expect("what names another lane is not taken from flash")
    }
}

/// Kafka's `retention.ms` and `retention.bytes`. -1 means unlimited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    pub ms: i64,
    pub bytes: i64,
    /// Whether records may expire early when the disk budget runs out.
    pub yields_to_pressure: bool,
}

impl Retention {
    pub const FOREVER: Retention = Retention { ms: -1, bytes: -1, yields_to_pressure: false };
}

/// Keeps the records from `from` onwards beyond their retention, while the disk budget allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hold {
    pub from: Offset,
    pub rank: Rank,
}

/// The order in which records are deleted when the disk budget runs out, lowest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rank {
    /// No mirror is waiting for them.
    Unheld,
    /// A mirror of this priority has not delivered them.
    Unsent(i32),
    /// The mirrors have not reported on the partition yet.
    Unknown,
}

/// Kafka's `cleanup.policy`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cleanup {
    /// `delete`: records expire by retention.
    pub delete: bool,
    /// `compact`: a record is removed when a later one has the same key.
    pub compact: Option<Compaction>,
}

impl Cleanup {
    pub const DELETE: Cleanup = Cleanup { delete: true, compact: None };
}

/// The compaction settings of a partition's topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compaction {
    /// `min.cleanable.dirty.ratio`, in thousandths.
    pub dirty_ratio_per_mille: u32,
    /// `max.compaction.lag.ms`: the longest that a record waits for compaction.
    pub max_lag_ms: i64,
    /// `min.compaction.lag.ms`: younger records are not compacted.
    pub min_lag_ms: i64,
    /// `delete.retention.ms`: how long a tombstone stays.
    pub delete_retention_ms: i64,
    /// `compression.type`; `None` keeps the producer's codec.
    pub codec: Option<Codec>,
}

/// The settings of a partition, supplied by the log's owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    /// The lane of new records. Existing records stay in theirs.
    pub lane: RetentionClass,
    pub retention: Retention,
    pub cleanup: Cleanup,
    /// Whether the newest records stay when the disk budget runs out: see
    /// [`kept_tail_bytes`](weir_protocol::limits::kept_tail_bytes).
    pub keeps_tail: bool,
    /// Whether records that are older than `retention.ms` stay until their space is needed.
    pub keeps_until_full: bool,
    /// The first partition of the topic. A full log weighs a topic's partitions together.
    pub topic: Option<PartitionNumber>,
}

impl Policy {
    /// Creates the policy of a user topic, deriving the lane from retention and cleanup.
    pub fn new(retention: Retention, cleanup: Cleanup) -> Policy {
        let lane = RetentionClass::of_policy(retention, cleanup);
        Policy { retention, cleanup, ..Policy::forever(lane) }
    }

    /// The age at which records expire although there is space, or -1.
    pub(crate) fn expiry_ms(&self) -> i64 {
        if self.keeps_until_full { -1 } else { self.retention.ms }
    }

    /// Whether the records stay unchanged until they expire, and belong to a user.
    pub(crate) fn may_pack(&self) -> bool {
        self.cleanup == Cleanup::DELETE && !self.keeps_tail && self.lane != RetentionClass::Meta
    }

    /// The policy of the node's own partitions, and of a partition found during recovery until its
    /// policy is known: nothing expires.
    pub const fn forever(lane: RetentionClass) -> Policy {
        let cleanup = Cleanup { delete: false, compact: None };
        Policy {
            lane,
            retention: Retention::FOREVER,
            cleanup,
            keeps_tail: false,
            keeps_until_full: false,
            topic: None,
        }
    }
}
