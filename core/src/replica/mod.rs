//! Replication of one partition, as in Kafka, with one difference: records count only once they are
//! on flash.
//!
//! [`Leader`] and [`Follower`] are state machines with no log, clock or connection. Their owner
//! passes in the state of the log ([`LogState`]), looks up epoch end offsets, performs the
//! requested steps, and delivers the messages between gateways:
//!
//! | from | message | to | response |
//! |---|---|---|---|
//! | follower | [`Fetch`]: log end, durable end, last epoch | leader | [`Answer`] |
//! | damaged replica | [`RangeFetch`]: the lost offsets | any other replica | [`RangeAnswer`] |
//! | leader | [`AlterPartition`]: the new in-sync set | controller | the new state, or an error |
//! | controller | [`PartitionState`](crate::metadata::PartitionState) | all | |
//!
//! The high watermark is the lowest *durable* end offset in the maximal in-sync set: the committed
//! set plus every replica that the leader has asked to add. Any in-sync replica that the controller
//! elects therefore has all committed records, even after a site-wide power cut.
//!
//! The owner must follow these rules:
//!
//! - A restarted gateway is a new incarnation with a new broker epoch (KIP-903). It neither leads
//!   nor fetches until the controller has registered it, and it never leads in an epoch that it led
//!   before, because followers may have records that its log has lost.
//! - The controller increases the partition epoch with every request that it grants, even if the
//!   set is unchanged, so that requests made under the older epoch can no longer succeed.
//! - Consumers see a new leader's high watermark only once [`Leader::is_settled`] (KIP-207).
//!
//! Deleted records stay deleted whichever replica leads next. To join the in-sync set, a replica's
//! durable log start offset must be at least the leader's at the start of its epoch, and must cover
//! all deletions since. A deletion is acknowledged once this holds for the whole set
//! ([`Leader::is_deleted_below`]).
//!
//! Why durable end offsets: Kafka counts the records that a follower has fetched, which a site-wide
//! power cut can lose. Followers do not delay their next fetch until their flush completes; they
//! report again afterwards, so that the leader and the followers flush in parallel.

mod follower;
mod leader;
mod mender;
mod remote;

pub use follower::{Follower, FollowerSettings, Step};
pub use leader::{Decided, FollowerStatus, Leader, LeaderSettings, Verdict};
pub use mender::{Mender, Next, Unfit, check_range};

use crate::error::ErrorCode;
use crate::types::{LeaderEpoch, NodeId, Offset, PartitionNumber};
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// Where a partition's log stands on one gateway.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct LogState {
    pub start: Offset,
    pub end: Offset,
    /// What is below is on flash: what a power cut now leaves at least. At most `end`. A truncation
    /// takes it back at once. When the log has started over ([`Step::RestartAt`]), nothing is
    /// durable before that itself is on flash: a cut would bring the old log back, which may lack
    /// records or have others in their place. So until then this is the old log's start, below
    /// `start`.
    pub durable: Offset,
    /// Where the log begins after a power cut now, at least. At most `start`.
    pub durable_start: Offset,
    /// The epoch of the last record. `None` in a log that never had one.
    pub last_epoch: Option<LeaderEpoch>,
}

/// A follower's request. It carries what Kafka's `Fetch` does, and the durable end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Fetch {
    /// The epoch that the follower follows (KIP-320).
    pub leader_epoch: LeaderEpoch,
    /// The follower's incarnation (KIP-903).
    pub broker_epoch: i64,
    /// Rises with each fetch of an incarnation, so that a late one is told from a shorter log.
    pub sequence: u64,
    /// The follower's log end.
    pub fetch_offset: Offset,
    pub durable_offset: Offset,
    /// The epoch of the follower's last record (KIP-279).
    pub last_epoch: Option<LeaderEpoch>,
    /// The leader's high watermark as the follower knows it: an answer is due when it has moved.
    pub high_watermark: Offset,
    /// `None`: the follower is of a release that does not say. Travels behind the other fields,
    /// where such a release reads nothing.
    #[serde(skip)]
    pub starts: Option<Starts>,
}

/// Where logs begin, as a follower knows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Starts {
    /// The leader's log, by the last answer: another one is due when more was deleted.
    pub leader: Offset,
    /// The follower's own, on flash.
    pub own: Offset,
}

impl Fetch {
    /// The payload of a peer's message.
    pub fn encode(&self, number: PartitionNumber) -> Vec<u8> {
        let encoded = match self.starts {
            Some(starts) => postcard::to_allocvec(&(number, self, starts)),
            None => postcard::to_allocvec(&(number, self)),
        };
        encoded.expect("a fetch has no type that postcard lacks")
    }

    pub fn decode(bytes: &[u8]) -> Result<(PartitionNumber, Fetch), postcard::Error> {
        let ((number, fetch), rest) = postcard::take_from_bytes::<(PartitionNumber, Fetch)>(bytes)?;
        let starts = match rest {
            [] => None,
            rest => Some(postcard::from_bytes(rest)?),
        };
        Ok((number, Fetch { starts, ..fetch }))
    }
}

/// What a leader says to a [`Fetch`]. The batches themselves travel beside it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Answer {
    pub leader_epoch: LeaderEpoch,
    /// Of the fetch that is answered.
    pub sequence: u64,
    pub log_start: Offset,
    pub high_watermark: Offset,
    pub content: Content,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Content {
    /// Batches that begin at `from`, the fetch offset; zero bytes when there is nothing new.
    Batches { from: Offset, bytes: u64 },
    /// The logs part ways at or below `end`, where the leader's last epoch up to the follower's
    /// last one ends.
    Diverging { epoch: LeaderEpoch, end: Offset },
    /// The leader has nothing that could follow what the follower has.
    OutOfRange,
    /// One of Kafka's error codes.
    Refused(i16),
}

/// A request for offsets that a replica has lost to damage. Both sides are of one leader epoch, in
/// which their logs are known to be a beginning of the leader's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RangeFetch {
    pub leader_epoch: LeaderEpoch,
    /// Of this request, among those of a connection.
    pub sequence: u64,
    /// Where a batch begins that is lost, and where one begins that is not.
    pub from: Offset,
    pub until: Offset,
}

/// What another replica says to a [`RangeFetch`]. The batches travel beside it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RangeAnswer {
    pub leader_epoch: LeaderEpoch,
    pub sequence: u64,
    pub content: RangeContent,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum RangeContent {
    /// All batches below `until`; offsets that are in none have no records any more.
    Batches { until: Offset },
    /// It is lost there, too, or not held, up to there.
    Lost { until: Offset },
    /// One of Kafka's error codes.
    Refused(i16),
}

impl Content {
    pub fn refused(code: ErrorCode) -> Content {
        Content::Refused(code.0)
    }
}

/// A member of an in-sync set, and the incarnation that the leader means (KIP-903).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct IsrMember {
    pub node: NodeId,
    /// -1: the leader has not heard of it in this epoch, and does not judge.
    pub broker_epoch: i64,
}

/// What a leader asks of the controller, Kafka's `AlterPartition`. A controller refuses it unless
/// both epochs are the current ones and no member is fenced, draining or another incarnation.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct AlterPartition {
    pub leader_epoch: LeaderEpoch,
    pub partition_epoch: i32,
    pub isr: Vec<IsrMember>,
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
