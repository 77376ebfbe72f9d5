//! The point at which a site continued after it was restored from a backup.
//!
//! Clients and the centre may have seen any number of offsets, leader epochs and producer ids
//! between the backup and the loss of the gateway. A restored site therefore continues with leader
//! epochs and producer ids far beyond those of the backup. Consumers then detect the truncation
//! (KIP-320), and so does the mirror.
//!
//! Why a broker config and not a record of its own: a new record needs a new cluster level, and
//! that cannot be raised while a gateway of the site is still missing.

use super::{Image, Record};
use crate::types::{NodeId, WallTime};
use alloc::format;

/// The broker config that holds the restore point, as `LEADER_EPOCH,PRODUCER_ID`.
pub const RESTORE_POINT: &str = "weir.restore.point";

/// How far leader epochs jump: as far as [`epoch_by_clock`] moves in 48 days, in case the clock of
/// the restored gateway is behind. There is room for about 500 jumps.
const EPOCHS_SKIPPED: i32 = 1 << 22;

/// How far producer ids jump: past thousands of blocks that a newer backup of another gateway of
/// the site may know of.
const PRODUCER_IDS_SKIPPED: i64 = 1 << 44;

/// 2026-01-01 in seconds since 1970.
const CLOCK_ORIGIN_S: i64 = 1_767_225_600;

/// A clock more than 50 years past the origin is ignored: it would use up the epochs.
const CLOCK_SECONDS_MAX: i64 = 50 * 365 * 86_400;

/// The first leader epoch and producer id after the last restore; zero if there was none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct RestorePoint {
    pub leader_epoch: i32,
    pub producer_id: i64,
}

impl RestorePoint {
    /// Parses the value of [`RESTORE_POINT`].
    pub fn parse(value: &str) -> Option<RestorePoint> {
        let (leader_epoch, producer_id) = value.split_once(',')?;
        let (leader_epoch, producer_id) = (leader_epoch.parse().ok()?, producer_id.parse().ok()?);
        Some(RestorePoint { leader_epoch, producer_id })
    }

    /// A point beyond everything that the image knows, and beyond `clock_epoch`.
    pub(super) fn beyond(image: &Image, clock_epoch: i32) -> RestorePoint {
        let epochs = image.states().map(|(_, state)| state.leader_epoch);
        let highest = epochs.fold(clock_epoch.max(image.restore_point().leader_epoch), i32::max);
        RestorePoint {
            leader_epoch: highest.saturating_add(EPOCHS_SKIPPED),
            producer_id: image.next_producer_id().saturating_add(PRODUCER_IDS_SKIPPED),
        }
    }

    pub(super) fn record(self, node: NodeId) -> Record {
        let value = Some(format!("{},{}", self.leader_epoch, self.producer_id));
        Record::BrokerConfig { node, name: RESTORE_POINT.into(), value }
    }
}

impl Image {
    pub fn restore_point(&self) -> RestorePoint {
        let values = self.brokers().filter_map(|broker| broker.configs.get(RESTORE_POINT));
        values.filter_map(|value| RestorePoint::parse(value)).max().unwrap_or_default()
    }
}

/// A leader epoch that grows by one each second. A gateway that starts from an old copy of its
/// card cannot know which epochs it used since, but they are below this one if its clock is right.
pub fn epoch_by_clock(wall: Option<WallTime>) -> i32 {
    let seconds = wall.map_or(0, |wall| wall.0 / 1_000 - CLOCK_ORIGIN_S);
    if (0..CLOCK_SECONDS_MAX).contains(&seconds) { seconds as i32 } else { 0 }
}
