//! The contents of the records in `__mirrors`. Fields are encoded by position.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use weir_protocol::small::{SmallMap, SmallSet};
use weir_protocol::types::TopicId;

use super::{TOKENS_MAX, site_prefix};
use crate::placement::Placement;
use crate::progress::Progress;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RouteRecord {
    /// Appended to the route's identity after another gateway was found to use the same one. Empty
    /// until then.
    pub suffix: String,
    /// The tokens with which this site's processes have marked their positions on the target.
    pub tokens: Vec<u64>,
    /// The route's topic patterns when it last ran.
    pub patterns: Vec<String>,
    #[serde(skip)]
    pub history: RouteHistory,
    #[serde(skip)]
    pub floor: Floor,
    /// The site's name in the route's identity (see [`crate::resume::identity`]).
    #[serde(skip)]
    pub site: Option<String>,
}

impl RouteRecord {
    /// The route's transactional id, which is also the group that holds its positions.
    pub fn identity(&self, cluster: &str, route: &str) -> String {
        let prefix = self.site.as_deref().map_or("weir.".into(), site_prefix);
        format!("{prefix}{cluster}.{route}{}", self.suffix)
    }

    /// Adds the tokens of an earlier record. Two gateways that start the route at the same time
    /// each save a list without the other's token.
    pub(super) fn with_tokens(mut self, mut earlier: Vec<u64>) -> RouteRecord {
        earlier.retain(|token| !self.tokens.contains(token));
        earlier.drain(..earlier.len().saturating_sub(TOKENS_MAX));
        self.tokens.splice(..0, earlier);
        self
    }
}

/// The raw offsets that thinning must not skip, because rows that cover them may never reach
/// the target.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Floor {
    /// The table that the route has watched for lost rows. Empty if there is none.
    pub table: String,
    /// Whether rows were lost and `offsets` is yet to be raised.
    pub is_outdated: bool,
    pub input_id: TopicId,
    /// By partition of the input: its end when rows were last found missing.
    pub offsets: Vec<i64>,
}

/// The restores that a route knows of, each by the first leader epoch after it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RouteHistory {
    pub last_restore: i32,
    /// The restores for which the route has not changed its identity yet, oldest first.
    pub pending_restores: Vec<i32>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TopicHistory {
    /// By partition: the leader epoch in which this site last held the route's identity at the
    /// target. A process that commits later has the same records up to the end of that epoch.
    pub epochs: Vec<i32>,
    /// By partition: the leader epoch when a session last began to send. Unlike `epochs`, it is
    /// saved before the first record leaves. While a restore has yet to be marked, it is the epoch
    /// just before that restore, once the record holds anything that was learned after it.
    pub sending_epochs: Vec<i32>,
    /// Partitions whose gap marker for a restore has not arrived yet.
    pub unmarked: SmallSet<i32>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TopicRecord {
    pub source_id: TopicId,
    /// The target topic's id; `TopicId::NONE` before the first contact.
    pub target_id: TopicId,
    /// Whether the topic predates the route's saved state, so that an earlier release may have
    /// mirrored some of it.
    pub predates_route: bool,
    /// By partition. A missing partition starts at offset 0.
    pub partitions: Vec<PartitionProgress>,
    #[serde(skip)]
    pub history: TopicHistory,
    /// By partition. Only partitions whose backlog was overtaken have an entry.
    #[serde(skip)]
    pub backfills: SmallMap<i32, Backfill>,
    #[serde(skip)]
    pub placement: Placement,
    #[serde(skip)]
    pub carrier: Carrier,
    /// By partition: a committed position that this record replaces, until the next commit does.
    #[serde(skip)]
    pub superseded: SmallMap<i32, Progress>,
    #[serde(skip)]
    pub backfilled: Backfilled,
    /// By partition, for a topic that was recreated.
    #[serde(skip)]
    pub predecessors: SmallMap<i32, Predecessor>,
}

/// The end of an earlier source topic with the same name, whose records have the same headers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Predecessor {
    pub position: i64,
    pub target_end: i64,
}

/// The route that has last sent a topic, and its destination. Empty in earlier releases.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Carrier {
    /// The target's cluster id.
    pub centre: String,
    pub route: String,
    /// The route's identity, and the value of its records' `weir.cluster` header.
    pub group: String,
    pub origin: String,
}

/// The source offsets that belong to the backfill topic (see [`crate::resume::refill`]).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Backfilled {
    pub target_id: TopicId,
    pub partitions: SmallMap<i32, BackfilledRanges>,
}

/// Ranges in ascending order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BackfilledRanges {
    /// Sent or not.
    pub all: Vec<Range<i64>>,
    /// To be sent again once the backlog is done, since a position holds only a few.
    pub lost: Vec<Range<i64>>,
    /// To be left out by the live lane, which is sending its own records again.
    pub skipped: Vec<Range<i64>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Backfill {
    /// See [`Progress::backlog`].
    pub backlog: Vec<Range<i64>>,
    /// The end of the backfill topic's partition before any of this backlog was sent.
    pub target_start: i64,
}

impl TopicRecord {
    /// Whether the target has confirmed any of its records.
    pub fn is_confirmed(&self) -> bool {
        self.partitions.iter().any(|stored| stored.target_next >= 0)
    }

    /// Whether no route has reached a target with it.
    pub fn is_unsent(&self) -> bool {
        self.target_id == TopicId::NONE && self.carrier.group.is_empty() && !self.is_confirmed()
    }

    /// Notes that a session begins to send, given the leader epoch of each partition.
    pub fn begin(&mut self, source_id: TopicId, epochs: Vec<i32>, target_id: TopicId) {
        self.backfilled.partitions.retain(|_, ranges| !ranges.all.is_empty());
        self.partitions.truncate(epochs.len());
        self.history.sending_epochs = epochs;
        self.source_id = source_id;
        self.target_id = target_id;
    }

    pub fn stored(&self, partition: i32) -> PartitionProgress {
        self.partitions.get(partition as usize).copied().unwrap_or_default()
    }

    pub fn progress(&self, partition: i32) -> Progress {
        let position = self.stored(partition).position;
        let backlog = self.backfills.get(&partition).map(|it| it.backlog.clone());
        Progress { position, backlog: backlog.unwrap_or_default() }
    }

    /// Returns the partition's entry, so that the rest of it can be set.
    pub fn set_progress(&mut self, partition: i32, progress: &Progress) -> &mut PartitionProgress {
        if progress.backlog.is_empty() {
            self.backfills.remove(&partition);
        } else {
            self.backfills.entry(partition).or_default().backlog.clone_from(&progress.backlog);
        }
        let index = partition as usize;
        if self.partitions.len() <= index {
            self.partitions.resize(index + 1, PartitionProgress::default());
        }
        self.partitions[index].position = progress.position;
        &mut self.partitions[index]
    }
}

/// The progress of a partition, as confirmed by the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PartitionProgress {
    /// The next source offset to be sent.
    pub position: i64,
    /// The first source offset that belongs to the route.
    pub first: i64,
    /// The target's offset after the last record that it confirmed; -1 before the first one.
    pub target_next: i64,
}

impl Default for PartitionProgress {
    fn default() -> PartitionProgress {
        PartitionProgress { position: 0, first: 0, target_next: -1 }
    }
}
