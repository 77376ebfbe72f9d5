//! Messages of a shared subscription that no connected member may read.
//!
//! They wait for an authorized member. Dropping them would let any user who can read only part of
//! the filter, or who has lost a permission, drain the group while its workers are offline. Only
//! their offsets are kept, and they do not block the group's other messages.

use crate::connection::access::Access;
use std::sync::Arc;
use std::time::Instant;
use weir_protocol::auth::Authorizer;

/// The number of withheld messages, about 25 bytes each, at which a group stops reading.
const COUNT_MAX: usize = 10_000;

#[derive(Debug, Default)]
pub(super) struct Withheld {
    count: usize,
    /// Time at which the first message was withheld, and the permissions then.
    first: Option<(Instant, Arc<Authorizer>)>,
    /// Whether the warning about withheld messages has been logged.
    is_logged: bool,
}

impl Withheld {
    pub fn is_full(&self) -> bool {
        self.count >= COUNT_MAX
    }

    /// Counts a message of the group `name`.
    pub fn add(&mut self, name: &str, topic: &str, rights: Arc<Authorizer>, now: Instant) {
        self.first.get_or_insert((now, rights));
        self.count += 1;
        if !std::mem::replace(&mut self.is_logged, true) {
            log::warn!(
                "mqtt: no member of {name} on this gateway may read {topic:?}. Such messages wait \
                 for an authorized member; if none will join, subscribe with a narrower filter"
            );
        }
        if self.count == COUNT_MAX {
            log::warn!(
                "mqtt: {COUNT_MAX} messages of {name} wait for a member that may read them. The \
                 group is paused until one joins or is granted the permission"
            );
        }
    }

    /// Whether the permissions have changed since the first message was withheld.
    pub fn is_outdated(&self, access: &mut Access) -> bool {
        self.first.as_ref().is_some_and(|(_, rights)| !Arc::ptr_eq(rights, &access.rights()))
    }

    pub fn since(&self) -> Option<Instant> {
        self.first.as_ref().map(|(since, _)| *since)
    }

    pub fn clear(&mut self) {
        (self.count, self.first) = (0, None);
    }
}
