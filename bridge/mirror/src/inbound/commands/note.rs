//! The note at the centre of the commands that a site has taken from one partition.
//!
//! It is an offset of a consumer group, and is committed before a device can get those commands.
//! So it outlasts the card, and is never behind what devices have received.
//!
//! ```text
//! offset     the offset after the last command that was taken
//! metadata   wc1:<base64url of the other fields of `Note`, encoded with postcard>
//! ```

use std::ops::Range;

use base64ct::{Base64UrlUnpadded, Encoding};
use serde::{Deserialize, Serialize};
use weir_client::CommittedOffset;
use weir_protocol::types::TopicId;

use crate::store::site_prefix;

const MAGIC: &str = "wc1:";

/// Event Hubs allows 1,024 characters of metadata. Older commands count as closed.
const RANGES_MAX: usize = 50;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Note {
    /// A hash of the site's cluster id, and its last restore.
    pub writer: (u32, i32),
    pub topic_id: TopicId,
    /// Counts the writer's notes, which shows when a card has gone back in time.
    pub serial: u32,
    /// The commands without an outcome.
    pub open: Vec<Range<i64>>,
    #[serde(skip)]
    pub taken: i64,
}

impl Note {
    pub fn encode(&self, topic: &str, partition: i32) -> CommittedOffset {
        let open = self.open[self.open.len().saturating_sub(RANGES_MAX)..].to_vec();
        let bytes =
            postcard::to_allocvec(&Note { open, ..self.clone() }).expect("a note has a size");
        let metadata = format!("{MAGIC}{}", Base64UrlUnpadded::encode_string(&bytes));
        CommittedOffset::new(topic, partition, self.taken, metadata)
    }

    pub fn decode(committed: &CommittedOffset) -> Option<Note> {
        let bytes = Base64UrlUnpadded::decode_vec(committed.metadata.strip_prefix(MAGIC)?).ok()?;
        Some(Note { taken: committed.offset, ..postcard::from_bytes(&bytes).ok()? })
    }
}

/// The group for a named site whose ACLs do not include [`crate::store::notes_group`]. Those of
/// its upward mirrors cover this one.
pub(super) fn fallback_group(site: &str) -> String {
    format!("{}commands", site_prefix(site))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_note_keeps_its_format_and_fits_the_metadata() {
        let open = vec![3..5, 7..8];
        let note = Note { writer: (9, 1), topic_id: TopicId([0; 16]), serial: 2, open, taken: 8 };
        let committed = note.encode("t", 0);
        assert_eq!(
            (committed.offset, &*committed.metadata),
            (8, "wc1:CQIAAAAAAAAAAAAAAAAAAAAAAgIGCg4Q")
        );
        assert_eq!(Note::decode(&committed), Some(note));
        let open = (0..1_000).map(|it| (1 << 47) + it * 2..(1 << 47) + it * 2 + 1).collect();
        assert!(Note { open, ..Note::default() }.encode("t", 0).metadata.len() <= 1_024);
    }
}
