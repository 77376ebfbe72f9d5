//! The broker config from which clients learn that a gateway was restored from a backup.

/// The broker config that holds the restore point, as `PRODUCER_ID,EPOCH,EPOCH,...`: the first
/// leader epoch after each restore, the latest last.
pub const RESTORE_POINT: &str = "weir.restore.point";

/// The first leader epoch after each restore in a value of [`RESTORE_POINT`], the oldest first.
pub fn restore_epochs(value: &str) -> impl Iterator<Item = i32> {
    value.split(',').skip(1).filter_map(|epoch| epoch.parse().ok())
}
