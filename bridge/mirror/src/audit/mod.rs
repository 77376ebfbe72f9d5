//! Proves that the centre has what the gateway has, and moves consumer groups between the two.
//!
//! ```text
//! sides       the clients of both clusters, and how far each partition has been mirrored
//! cursor      reads a partition as entries: offsets and hashes instead of records
//! search      finds an offset at the centre by bisection
//! align       pairs the centre's records with the gateway's
//! verify      names the first difference in a partition
//! missing     separates missing records from ones that compaction may have removed
//! translate   finds a group's next record on the other side
//! ```
//!
//! Nothing here touches a running mirror. The position is read first, then the end of the target
//! and then the end of the source, so each covers what the one before refers to.
//!
//! Records are compared directly, and not by checksums that the mirror commits. A checksum proves
//! only that a record was sent, not that the centre still has it, and it does not survive retention
//! or compaction.

mod align;
mod checkpoint;
mod coverage;
mod cursor;
mod entry;
mod group;
mod missing;
mod report;
mod search;
mod sides;
mod translate;
mod verify;

pub use report::{
    Destination, Difference, DifferenceKind, GapMarker, Moved, OffsetPair, PartitionReport,
    Progress, Verification,
};

use std::sync::{Arc, Mutex, PoisonError};

use weir_protocol::error::ErrorCode;

use super::Route;
use sides::Sides;
use weir_client::{Bootstrap, Client, Error, Meter};

/// An error is a message for the operator.
pub type Result<T> = std::result::Result<T, String>;

/// The mirror to work on, and the means to connect to its two clusters.
pub struct Access {
    pub route: Route,
    pub gateway: Bootstrap,
    /// Counts and paces the traffic to the centre.
    pub meter: Meter,
}

/// The records to compare.
#[derive(Clone, Debug, Default)]
pub struct Verify {
    /// Topics on the gateway. If empty, all topics of the mirror.
    pub topics: Vec<String>,
    /// Timestamps in milliseconds. Each selects the first offset that reaches it.
    pub since: Option<i64>,
    pub until: Option<i64>,
}

/// The group to move.
#[derive(Clone, Debug, Default)]
pub struct Move {
    pub group: String,
    pub to: Destination,
    /// Topics on the gateway. If empty, all topics of the mirror.
    pub topics: Vec<String>,
    /// Translates the offsets without committing them.
    pub dry_run: bool,
}

/// Lets another thread watch an operation. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct Watch(Arc<Mutex<Progress>>);

/// Compares the committed records on both sides, up to the mirror's committed position. Hashing
/// runs on the calling thread.
pub async fn verify(access: Access, request: &Verify, watch: Watch) -> Result<Verification> {
    let sides = Sides::connect(access, watch.clone()).await?;
    let mirrored = sides.partitions(&request.topics).await?;
    let mut partitions = Vec::new();
    for (index, partition) in mirrored.iter().enumerate() {
        sides.report_progress(index, mirrored.len());
        partitions.push(verify::compare(&sides, partition, request).await?);
    }
    Ok(Verification {
        mirror: sides.route.name.clone(),
        agrees: partitions.iter().all(|partition| partition.difference.is_none()),
        bytes_read: watch.progress().bytes_read,
        partitions,
    })
}

/// Commits a group's offsets on the other side, at the same records.
pub async fn move_group(access: Access, request: &Move, watch: Watch) -> Result<Moved> {
    let sides = Sides::connect(access, watch.clone()).await?;
    let moved = group::move_group(&sides, request).await?;
    Ok(Moved { bytes_read: watch.progress().bytes_read, ..moved })
}

impl Watch {
    pub fn progress(&self) -> Progress {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn update(&self, change: impl FnOnce(&mut Progress)) {
        change(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner));
    }
}

/// One of the two clusters.
struct Side {
    client: Client,
    is_centre: bool,
    watch: Watch,
}

impl Side {
    fn name(&self) -> &'static str {
        if self.is_centre { "the centre" } else { "the gateway" }
    }

    fn count(&self, bytes: usize) {
        if self.is_centre {
            self.watch.update(|progress| progress.bytes_read += bytes as u64);
        }
    }

    fn explain(&self, error: &Error) -> String {
        let advice = match error.code() {
            Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED) => {
                ". The mirror's user needs Read on the mirrored topics, and Create and Write on \
                 the checkpoints topic"
            }
            Some(ErrorCode::GROUP_AUTHORIZATION_FAILED) => {
                ". The mirror's user needs Read on this group"
            }
            Some(ErrorCode::UNKNOWN_MEMBER_ID) => ". The group has active members: stop them first",
            _ => "",
        };
        format!("{}: {error}{advice}", self.name())
    }
}
