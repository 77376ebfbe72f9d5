//! Decides which records of a [cut](crate::cut) enter the site, and who must not get them.
//!
//! ```text
//! duplicates  records that the site has already
//! conflicts   messages that a newer one has overtaken
//! delivered   entries that local subscribers have had from the site
//! ```
//!
//! They compare the local store with what the site has stored around the time of the cut, and keep
//! hashes, never payloads. [`crate::cut::tasks::merge`] reads and writes for them.

mod conflicts;
mod delivered;
mod duplicates;

pub(crate) use conflicts::Conflicts;
pub(crate) use delivered::{Delivered, LAST_ENTRIES, RecentPublishes};
pub(crate) use duplicates::{Duplicates, is_resent, is_unreleased, topic_of};

/// The number of hashes in each table, which is far more than a gateway has sensors.
const TRACKED_MAX: usize = 100_000;

/// Whether a table of this size takes another hash.
fn has_room(len: usize) -> bool {
    if len >= TRACKED_MAX {
        weir_net::incident!(
            repeats,
            weir_protocol::limit_reached!(
                "mqtt: the merge has compared {TRACKED_MAX} topics and publishes, which is its \
                 limit. Further messages are all stored, but may be repeated or follow newer ones"
            )
        );
    }
    len < TRACKED_MAX
}
