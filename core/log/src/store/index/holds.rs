//! Holds: the records of a partition that a mirror has not delivered yet.
//!
//! Holds exist only in memory. The log's owner sets them together with the partition's policy, so
//! no retention pass runs without them.

use crate::policy::Rank;
use crate::store::index::partition::Partition;
use weir_protocol::types::Offset;

impl Partition {
    /// The highest rank of the holds on the record at `offset`.
    pub fn rank_at(&self, offset: Offset) -> Rank {
        let covering = self.holds.iter().filter(|hold| hold.from <= offset);
        covering.map(|hold| hold.rank).max().unwrap_or(Rank::Unheld)
    }

    /// The first offset that has a higher rank than `rank`; beyond any log end if there is none.
    pub fn held_above(&self, rank: Rank) -> Offset {
        let higher = self.holds.iter().filter(|hold| hold.rank > rank);
        higher.map(|hold| hold.from).min().unwrap_or(Offset(i64::MAX))
    }
}
