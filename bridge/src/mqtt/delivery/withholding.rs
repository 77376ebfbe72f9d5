//! Sets aside the messages of a shared subscription that no member may read, and retries them.

use super::groups::{Group, Held};
use crate::mqtt::connection::access::Access;
use std::sync::Arc;
use std::time::{Duration, Instant};
use weir_core::auth::Rights;

/// Multiplied by a gateway's lowest stripe, the time before it leaves the group to other gateways.
/// If two of them yielded together, the stripes would be divided as before.
const YIELD_STEP: Duration = Duration::from_millis(250);

impl Group {
    /// Sets a message aside. It stays unfinished, so the group's offset does not pass it.
    pub fn withhold(&mut self, name: &str, held: &Held, rights: Arc<Rights>, now: Instant) {
        let Some(progress) = self.partitions.get_mut(&held.place) else { return };
        progress.withheld.push(held.offset);
        self.withheld.add(name, &held.topic, rights, now);
    }

    /// Has the withheld messages read again if the permissions have changed since.
    pub fn retry_if_changed(&mut self, access: &mut Access) {
        if self.withheld.is_outdated(access) {
            self.retry_withheld();
        }
    }

    /// Has the withheld messages read again.
    pub fn retry_withheld(&mut self) {
        self.withheld.clear();
        for progress in self.partitions.values_mut() {
            progress.again.extend(std::mem::take(&mut progress.withheld));
        }
    }

    /// Whether the members on other gateways should get their turn at the withheld messages.
    pub fn yields_withheld(&self, now: Instant) -> bool {
        let stripe = self.partitions.values().next().map_or(0, |one| one.stripes.first());
        self.withheld.since().is_some_and(|since| since + YIELD_STEP * stripe <= now)
    }
}
