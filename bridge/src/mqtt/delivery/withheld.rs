//! Messages of a shared subscription that no connected member may read.
//!
//! They wait for a member that may. Dropping them would let any user who can read a part of the
//! filter, or who has lost a permission, drain the group while its workers are offline. Only their
//! offsets are kept, and the group's other messages go past them.

use super::groups::{Group, Held};
use crate::mqtt::connection::access::Access;
use std::sync::Arc;
use std::time::{Duration, Instant};
use weir_core::auth::Rights;

/// The number of withheld messages, about 25 bytes each, at which a group stops reading.
const COUNT_MAX: usize = 10_000;

/// Multiplied by a gateway's lowest stripe, the time before it leaves the group to other gateways.
/// If two of them yielded together, the stripes would be divided as before.
const YIELD_STEP: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(super) struct Withheld {
    count: usize,
    /// When the first message was withheld, and under which permissions.
    first: Option<(Instant, Arc<Rights>)>,
    /// Whether the warning about withheld messages has been logged.
    is_logged: bool,
}

impl Withheld {
    pub fn is_full(&self) -> bool {
        self.count >= COUNT_MAX
    }
}

impl Group {
    /// Sets a message aside. It stays unfinished, so the group's offset does not pass it.
    pub fn withhold(&mut self, name: &str, held: &Held, rights: Arc<Rights>, now: Instant) {
        let Some(progress) = self.partitions.get_mut(&held.place) else { return };
        progress.withheld.push(held.offset);
        self.withheld.first.get_or_insert((now, rights));
        self.withheld.count += 1;
        if !std::mem::replace(&mut self.withheld.is_logged, true) {
            log::warn!(
                "mqtt: no member of {name} on this gateway may read {:?}. Such messages wait for \
                 one that may; if none is going to join, subscribe with a narrower filter",
                held.topic
            );
        }
        if self.withheld.count == COUNT_MAX {
            log::warn!(
                "mqtt: {COUNT_MAX} messages of {name} wait for a member that may read them. The \
                 group is paused until one joins or is granted the permission"
            );
        }
    }

    /// Has the withheld messages read again if the permissions have changed since.
    pub fn retry_if_changed(&mut self, access: &mut Access) {
        let first = self.withheld.first.as_ref();
        if first.is_some_and(|(_, rights)| !Arc::ptr_eq(rights, &access.rights())) {
            self.retry_withheld();
        }
    }

    /// Has the withheld messages read again.
    pub fn retry_withheld(&mut self) {
        (self.withheld.count, self.withheld.first) = (0, None);
        for progress in self.partitions.values_mut() {
            progress.again.extend(std::mem::take(&mut progress.withheld));
        }
    }

    /// Whether the members on other gateways should get their turn at the withheld messages.
    pub fn yields_withheld(&self, now: Instant) -> bool {
        let stripe = self.partitions.values().next().map_or(0, |one| one.stripes.first());
        self.withheld.first.as_ref().is_some_and(|(since, _)| *since + YIELD_STEP * stripe <= now)
    }
}
