//! The partition of the target that holds a topic's records.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use weir_protocol::small::SmallMap;

/// A site's partition in a shared topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SitePartition {
    /// The hash of the name for which it was chosen.
    pub site_hash: u32,
    pub index: i32,
}

/// The location of a topic's records at the target, as saved by the site.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Placement {
    /// The target topic. Empty in the records of earlier releases.
    pub topic: String,
    /// `None` if each partition goes to the one with the same number.
    pub shared: Option<SitePartition>,
    /// By source partition: earlier offsets may have gone to another partition of the target.
    pub since: Vec<i64>,
    /// By lane: the offsets of the shared partition that hold every record which the saved
    /// positions do not cover. A lost position is searched for there, and not among all the records
    /// of other sites.
    pub unconfirmed: [Range<i64>; 2],
    /// By source partition: where it stood in each partition that it has left, the oldest first.
    #[serde(skip)]
    pub former: SmallMap<i32, Vec<Confirmed>>,
}

/// The last record that a partition of the target has confirmed for a source partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Confirmed {
    pub partition: i32,
    /// The offsets after that record, at the target and at the source.
    pub target_next: i64,
    pub position: i64,
}

impl Placement {
    pub fn partition(&self, source: i32) -> i32 {
        self.shared.map_or(source, |shared| shared.index)
    }

    pub fn since(&self, source: i32) -> i64 {
        self.since.get(source as usize).copied().unwrap_or(0)
    }

    /// Whether the route wrote to a topic with another name, as before a change of its prefix.
    pub fn is_for_other_topic(&self, target_topic: &str) -> bool {
        !self.topic.is_empty() && self.topic != target_topic
    }
}

/// Whether two choices put records into different partitions.
pub(super) fn differ(one: Option<SitePartition>, other: Option<SitePartition>) -> bool {
    one.map(|it| it.index) != other.map(|it| it.index)
}
