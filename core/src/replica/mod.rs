//! Replication of one partition, as in Kafka, with one difference: records count only once they are
//! on flash.
//!
//! [`Leader`] and [`Follower`] are state machines with no log, clock or connection. Their owner
//! passes in the state of the log ([`LogState`]), looks up epoch end offsets, performs the
//! requested steps, and delivers the messages between gateways:
//!
//! | from | message | to | response |
//! |---|---|---|---|
//! | follower | [`Fetch`]: log end, durable end, last epoch | leader | [`FetchReply`] |
//! | damaged replica | [`RangeFetch`]: the lost offsets | any other replica | [`RangeReply`] |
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
//! Deleted records stay deleted whichever replica leads next. To join the in-sync set, a replica
//! must have durably deleted what the leader had at the start of its epoch, and what clients have
//! deleted since. A deletion is acknowledged once this holds for the whole set
//! ([`Leader::is_deleted_below`]). Records that a full log has *evicted* are not deleted: they stay
//! on the replicas that have space for them.
//!
//! Why durable end offsets: Kafka counts the records that a follower has fetched, which a site-wide
//! power cut can lose. Followers do not delay their next fetch until their flush completes; they
//! report again afterwards, so that the leader and the followers flush in parallel.

mod follower;
mod leader;
mod remote;
mod repair;

pub use follower::{Follower, FollowerSettings, Step, Throttle};
pub use leader::{Decided, FetchAction, FollowerStatus, Leader, LeaderSettings};
pub use repair::{InvalidRange, RepairPlanner, RepairStep, check_range};

use alloc::vec::Vec;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use weir_protocol::error::ErrorCode;
use weir_protocol::types::{LeaderEpoch, NodeId, Offset, PartitionNumber};

/// The offsets of a partition's log on one gateway.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct LogState {
    pub start: Offset,
    pub end: Offset,
    /// Records below this offset are on flash and survive a power cut. At most `end`, and lowered
    /// immediately by a truncation. After [`Step::RestartAt`], nothing is durable until the restart
    /// itself is on flash, because a power cut would bring back the old log, whose records may be
    /// missing or different. Until then this is the old log's start offset, which is below `start`.
    pub durable: Offset,
    /// The lowest log start offset that a power cut can leave. At most `start`.
    pub durable_start: Offset,
    /// Retention or a client has deleted the records below this offset. At most `start`.
    pub deleted: Offset,
    /// The same after a power cut.
    pub durable_deleted: Offset,
    /// The epoch of the last record. `None` in a log that never had one.
    pub last_epoch: Option<LeaderEpoch>,
}

/// A follower's request: the fields of Kafka's `Fetch`, plus the durable end offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Fetch {
    /// The epoch that the follower follows (KIP-320).
    pub leader_epoch: LeaderEpoch,
    /// The follower's incarnation (KIP-903).
    pub broker_epoch: i64,
    /// Increases with each fetch of an incarnation, so that a delayed fetch is not mistaken for a
    /// log that has shrunk.
    pub sequence: u64,
    /// The follower's log end.
    pub fetch_offset: Offset,
    pub durable_offset: Offset,
    /// The epoch of the follower's last record (KIP-279).
    pub last_epoch: Option<LeaderEpoch>,
    /// The last high watermark that the follower received. The leader responds when it has moved.
    pub high_watermark: Offset,
    /// `None` if the follower's release does not send it. Encoded after the other fields, where
    /// such a release ignores it.
    #[serde(skip)]
    pub starts: Option<Starts>,
    /// The same, after `starts`.
    #[serde(skip)]
    pub copying: Option<Copying>,
}

/// The fields that a follower adds since level 12.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Copying {
    /// See [`LogState::durable_deleted`].
    pub deleted: Offset,
    pub takes_packs: bool,
    /// Whether it needs the producers' sequences, which packs do not show.
    pub lacks_sequences: bool,
}

/// Log start offsets, as reported by a follower.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Starts {
    /// [`FetchReply::log_start`] of the last response. The leader responds when more is deleted.
    pub leader: Offset,
    /// The follower's durable log start offset.
    pub own: Offset,
}

impl Fetch {
    /// Encodes the payload of a peer message.
    pub fn encode(&self, number: PartitionNumber) -> Vec<u8> {
        let encoded = match (self.starts, self.copying) {
            (Some(starts), Some(more)) => postcard::to_allocvec(&(number, self, starts, more)),
            (Some(starts), None) => postcard::to_allocvec(&(number, self, starts)),
            (None, _) => postcard::to_allocvec(&(number, self)),
        };
        encoded.expect("a fetch has no type that postcard lacks")
    }

    pub fn decode(bytes: &[u8]) -> Result<(PartitionNumber, Fetch), postcard::Error> {
        let ((number, fetch), rest) = postcard::take_from_bytes::<(PartitionNumber, Fetch)>(bytes)?;
        let (starts, rest) = trailing(rest)?;
        Ok((number, Fetch { starts, copying: trailing(rest)?.0, ..fetch }))
    }
}

/// Takes a field that older releases do not send.
pub fn trailing<T: DeserializeOwned>(bytes: &[u8]) -> postcard::Result<(Option<T>, &[u8])> {
    match bytes {
        [] => Ok((None, bytes)),
        _ => postcard::take_from_bytes(bytes).map(|(field, rest)| (Some(field), rest)),
    }
}

/// A leader's response to a [`Fetch`]. The batches are sent alongside it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FetchReply {
    pub leader_epoch: LeaderEpoch,
    /// The sequence number of the fetch.
    pub sequence: u64,
    /// The offset below which records are deleted. With [`Content::OutOfRange`], the first offset
    /// that the leader has.
    pub log_start: Offset,
    pub high_watermark: Offset,
    pub content: Content,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Content {
    /// Batches that begin at `from`, the fetch offset; zero bytes when there is nothing new.
    Batches { from: Offset, bytes: u64 },
    /// The logs diverge at or below `end`, the end offset of the leader's highest epoch that does
    /// not exceed the follower's last one.
    Diverging { epoch: LeaderEpoch, end: Offset },
    /// The follower's log end is outside the range that the leader can serve.
    OutOfRange,
    /// One of Kafka's error codes.
    Refused(i16),
}

/// A request for offsets that a replica has lost to damage. Both sides must be in the same leader
/// epoch, in which both logs are known to be prefixes of the leader's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RangeFetch {
    pub leader_epoch: LeaderEpoch,
    /// Identifies the request within its connection.
    pub sequence: u64,
    /// The base offset of a lost batch. `until` is that of an intact one.
    pub from: Offset,
    pub until: Offset,
}

/// Another replica's response to a [`RangeFetch`]. The batches are sent alongside it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RangeReply {
    pub leader_epoch: LeaderEpoch,
    pub sequence: u64,
    pub content: RangeContent,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum RangeContent {
    /// All batches below `until`. Offsets that no batch covers no longer have records.
    Batches { until: Offset },
    /// The responder does not have the offsets below `until` either.
    Lost { until: Offset },
    /// One of Kafka's error codes.
    Refused(i16),
}

impl Content {
    pub fn refused(code: ErrorCode) -> Content {
        Content::Refused(code.0)
    }
}

/// A member of an in-sync set, with the incarnation that the leader refers to (KIP-903).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct IsrMember {
    pub node: NodeId,
    /// -1 if the leader has not heard from the member in this epoch, which skips the check.
    pub broker_epoch: i64,
}

/// A leader's request to change the in-sync set: Kafka's `AlterPartition`. The controller rejects
/// it unless both epochs are current and no member is fenced, draining or a different incarnation.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct AlterPartition {
    pub leader_epoch: LeaderEpoch,
    pub partition_epoch: i32,
    pub isr: Vec<IsrMember>,
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
