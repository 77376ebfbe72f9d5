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
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use weir_protocol::restore::{RESTORE_POINT, restore_epochs};
use weir_protocol::types::{NodeId, WallTime};

/// The jump in leader epochs at a restore: as far as [`epoch_by_clock`] moves in 48 days, in case
/// the restored gateway's clock is slow. The epoch range allows about 500 jumps.
const EPOCHS_SKIPPED: i32 = 1 << 22;

/// The jump in producer ids at a restore. It skips the thousands of blocks that a newer backup of
/// another gateway may know of.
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
    /// The number of restores in this site's history.
    pub restores: i32,
}

impl RestorePoint {
    /// Parses the value of [`RESTORE_POINT`].
    fn parse(value: &str) -> Option<RestorePoint> {
        let producer_id = value.split(',').next()?.parse().ok()?;
        let (restores, leader_epoch) = (1..).zip(restore_epochs(value)).last()?;
        Some(RestorePoint { leader_epoch, producer_id, restores })
    }

    /// Shifts an [`epoch_by_clock`] past the jumps of all restores so far.
    pub(super) fn shifted(self, clock_epoch: i32) -> i32 {
        clock_epoch.saturating_add(self.restores.saturating_mul(EPOCHS_SKIPPED))
    }

    /// A point beyond all epochs and ids in the image. If one backup is restored twice, the clock
    /// makes the second point higher. Without a clock, `random` at least makes it different.
    pub(super) fn beyond(image: &Image, clock_epoch: i32, random: u64) -> RestorePoint {
        let before = image.restore_point();
        let epochs = image.states().map(|(_, state)| state.leader_epoch);
        let highest = epochs.fold(before.leader_epoch, i32::max);
        let least = EPOCHS_SKIPPED / 2 + (random % (EPOCHS_SKIPPED as u64 / 4)) as i32;
        let mut point = RestorePoint {
            leader_epoch: highest.saturating_add(least),
            producer_id: image.next_producer_id().saturating_add(PRODUCER_IDS_SKIPPED),
            restores: before.restores.saturating_add(1),
        };
        if clock_epoch > 0 {
            point.leader_epoch = point.leader_epoch.max(point.shifted(clock_epoch));
        }
        point
    }

    /// The record that appends this point to the image's earlier restores.
    pub(super) fn record(self, image: &Image, node: NodeId) -> Record {
        let earlier = image.restore_config().into_iter().flat_map(restore_epochs);
        let epochs: Vec<String> =
            earlier.chain([self.leader_epoch]).map(|it| it.to_string()).collect();
        let value = Some(format!("{},{}", self.producer_id, epochs.join(",")));
        Record::BrokerConfig { node, name: RESTORE_POINT.into(), value }
    }
}

impl Image {
    pub fn restore_point(&self) -> RestorePoint {
        self.restore_config().and_then(RestorePoint::parse).unwrap_or_default()
    }

    /// The newest value of [`RESTORE_POINT`]. Gateways that joined after the restore have none.
    pub fn restore_config(&self) -> Option<&str> {
        let values = self.brokers().filter_map(|broker| broker.configs.get(RESTORE_POINT));
        values.map(String::as_str).max_by_key(|value| RestorePoint::parse(value))
    }
}

/// A leader epoch that grows by one each second. A gateway that starts from an old copy of its
/// card cannot know which epochs it used since, but they are below this one if its clock is right.
pub fn epoch_by_clock(wall: Option<WallTime>) -> i32 {
    let seconds = wall.map_or(0, |wall| wall.0 / 1_000 - CLOCK_ORIGIN_S);
    if (0..CLOCK_SECONDS_MAX).contains(&seconds) { seconds as i32 } else { 0 }
}
