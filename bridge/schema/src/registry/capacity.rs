//! Limits what the registry stores, so that schemas take neither the memory of queries nor the room
//! of readings in the log. The limit applies only to changes: everything that is stored is loaded.

use serde::{Deserialize, Serialize};
use weir_net::budget::{Budget, Pool};
use weir_protocol::limit_reached;

use super::Registry;
use crate::rest::Response;
use crate::state::{Record, State};

/// The figures of a registry, for the gateway's status.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    /// The size of all schemas and settings. `None` while they are not loaded.
    pub bytes: Option<u64>,
    pub bytes_max: u64,
    /// Including soft-deleted versions. `None` while they are not loaded.
    pub versions: Option<u64>,
    pub versions_max: u64,
    /// The versions that were deleted together with their topic since startup.
    pub versions_lost: u64,
    /// Whether the central registry works. `None` without one, and until it has been tried.
    pub upstream_up: Option<bool>,
    /// The reason why it does not.
    pub upstream_error: Option<String>,
    /// Ids in mirrored records that this site has assigned, and the centre has not confirmed.
    pub local_ids_mirrored: Vec<u32>,
}

/// The most that a registry stores on the largest machine.
const BYTES_MAX: usize = 64 << 20;

/// Leaves most of the log to readings even while compaction has yet to remove the records of
/// deleted schemas.
pub fn bytes_max(budget: &Budget, log_bytes: u64) -> usize {
    let log_share = usize::try_from(log_bytes / 16).unwrap_or(usize::MAX);
    BYTES_MAX.min(budget.capacity(Pool::State) / 4).min(log_share)
}

impl Registry {
    /// Rejects a change that grows the state beyond the limit. Deleting is always possible.
    pub(super) fn check_capacity(&self, state: &State, records: &[Record]) -> Result<(), Response> {
        if records.is_empty() {
            return Ok(());
        }
        let mut after = state.clone();
        records.iter().for_each(|record| after.apply(&record.key, record.value.as_deref()));
        if after.bytes() <= self.0.bytes_max.max(state.bytes()) {
            return Ok(());
        }
        let message = format!(
            "The registry has reached its limit of {} KiB of schemas, which depends on the \
             gateway's memory and on flash.bytes. Permanently delete unused versions.",
            self.0.bytes_max >> 10
        );
        limit_reached!("schemas: a change was rejected. {message}");
        Err(Response::error(42205, message))
    }
}
